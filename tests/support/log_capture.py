"""Emit log events and capture the output."""

from __future__ import annotations

import os

from failoverd.observability import log


def written(reader, writer):
    """Stop logging, and return the lines that were written."""
    log.stop_logging()
    os.set_blocking(reader, False)
    text = b""
    try:
        while part := os.read(reader, 65536):
            text += part
    except BlockingIOError:
        pass
    return text.decode().splitlines()


def tell(story):
    for before, event, after, entry, _ in story.steps:
        log.step_logged("main", before, event, after, entry, story.policy)

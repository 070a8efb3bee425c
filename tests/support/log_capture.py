"""Emit log events and capture the output."""

import os

from failoverd.core.reporting.step_report import report_step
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
    for before, event, after, _, _ in story.steps:
        log.step_logged("main", after, report_step(before, event, after, story.policy))

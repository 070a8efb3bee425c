"""Runs a pasted command in a terminal, and answers its confirmation prompts."""

from __future__ import annotations

import os
import re
import select
import time

from tests.lab.harness.hosts.host import Host

PLACEHOLDER = re.compile(r"""--reason (["']?)\.\.\.\1""")
REASON = '--reason "I have checked its console"'
YES_OR_NO = re.compile(r"\[y/n\]: \Z", re.IGNORECASE)
OFFER = re.compile(r"Add the keeper\? \[y/n\]: \Z", re.IGNORECASE)
"""A question that is no confirmation, so the operator takes its default."""
NAME_PROMPT = re.compile(r"name to confirm: $")
CONFIRMED_NAME = re.compile(r"confirm-fenced (?:--site )?(\S+)")
COLOR = re.compile(r"\x1b\[[0-9;?]*[A-Za-z]|\r")


def paste(host: Host, command: str, timeout_s: float) -> tuple[int | None, str]:
    """Run the command as root. Return its exit status, or None after a timeout, and its output."""
    command = PLACEHOLDER.sub(REASON, command)
    process = host.spawn(["env", "SHELL=/bin/sh", "script", "-qefc", command, "/dev/null"])
    deadline, output = time.monotonic() + timeout_s, ""
    with process:
        while select.select([process.stdout], [], [], max(0, deadline - time.monotonic()))[0]:
            chunk = os.read(process.stdout.fileno(), 65536)
            if not chunk:
                return process.wait(), output
            output += COLOR.sub("", chunk.decode(errors="replace"))
            if OFFER.search(output):
                os.write(process.stdin.fileno(), b"\n")
            elif YES_OR_NO.search(output):
                os.write(process.stdin.fileno(), b"y\n")
            elif NAME_PROMPT.search(output):
                os.write(process.stdin.fileno(), f"{CONFIRMED_NAME.search(command)[1]}\n".encode())
        os.write(process.stdin.fileno(), b"\x03")
        process.kill()
    return None, output

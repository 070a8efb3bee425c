"""Runs a pasted command in a terminal, and answers its confirmation prompts."""

import os
import re
import select
import time

from tests.lab.harness.hosts.host import Host

PLACEHOLDER = re.compile(r"""--reason (["']?)\.\.\.\1""")
REASON = '--reason "I have checked its console"'
YES_OR_NO = re.compile(r"\[y/n\]: \Z", re.IGNORECASE)
PLAN = re.compile(r"Continue\? \[y/n\]: \Z", re.IGNORECASE)
APPLICATIONS = re.compile(r"Which \([\d, ]+\): \Z")
"""How applications find the primary, which has no default. The lab's clients list all nodes."""
NAME_PROMPT = re.compile(r"name to confirm: $")
CONFIRMED_NAME = re.compile(r"confirm-fenced (?:--site )?(\S+)")
COLOR = re.compile(r"\x1b\[[0-9;?]*[A-Za-z]|\r")


def paste(
    host: Host, command: str, timeout_s: float, *, takes_defaults: bool = False
) -> tuple[int | None, str]:
    """Run the command as root. Return its exit status, or None after a timeout, and its output.

    With `takes_defaults`, confirm only the plan, and press Enter at every other yes-or-no question.
    """
    command = PLACEHOLDER.sub(REASON, command)
    process = host.spawn(["env", "SHELL=/bin/sh", "script", "-qefc", command, "/dev/null"])
    deadline, output = time.monotonic() + timeout_s, ""
    with process:
        while select.select([process.stdout], [], [], max(0, deadline - time.monotonic()))[0]:
            chunk = os.read(process.stdout.fileno(), 65536)
            if not chunk:
                return process.wait(), output
            output += COLOR.sub("", chunk.decode(errors="replace"))
            if takes_defaults and YES_OR_NO.search(output) and not PLAN.search(output):
                os.write(process.stdin.fileno(), b"\n")
            elif APPLICATIONS.search(output):
                os.write(process.stdin.fileno(), b"1\n")
            elif YES_OR_NO.search(output):
                os.write(process.stdin.fileno(), b"y\n")
            elif NAME_PROMPT.search(output):
                os.write(process.stdin.fileno(), f"{CONFIRMED_NAME.search(command)[1]}\n".encode())
        os.write(process.stdin.fileno(), b"\x03")
        process.kill()
    return None, output

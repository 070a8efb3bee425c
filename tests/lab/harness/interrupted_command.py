"""Runs a failoverd command, and kills it or the daemon at one of its external calls.

    interrupted_command.py NUMBER VICTIM WORD...

Calls are counted from the moment that the plan is confirmed. A call is a program that the command
starts, or a request that changes something in the daemon. VICTIM is a process ID, or 0 for the
command itself.
"""

import itertools
import os
import signal
import sys

from failoverd.cli.context import Context
from failoverd.cli.main import cli

KILLED = "the lab has sent SIGKILL"


def main() -> None:
    number, victim, calls = int(sys.argv[1]), int(sys.argv[2]), itertools.count(1)

    def count_call(event: str, arguments: tuple) -> None:
        is_request = event == "http.client.send" and bytes(arguments[1]).startswith(b"POST ")
        if (is_request or event == "subprocess.Popen") and next(calls) == number:
            os.write(2, f"{KILLED}\n".encode())
            os.kill(victim or os.getpid(), signal.SIGKILL)

    def confirm(*_: object, **__: object) -> None:
        sys.addaudithook(count_call)

    Context.confirm = confirm
    cli(sys.argv[3:])


if __name__ == "__main__":
    main()

"""The entry point of `failoverd` and `python -m failoverd`.

Operator signals are blocked before the slow imports, because their default action would kill a
daemon that is still starting.
"""

import gc
import signal
import sys
import warnings

HELD = (signal.SIGUSR1, signal.SIGUSR2, signal.SIGHUP)
OLDEST_PYTHON = (3, 15)
EXIT_CONFIG = 78  # as in cli/context.py, which an older Python cannot import


def main() -> None:
    if sys.version_info < OLDEST_PYTHON:
        oldest, running = ".".join(map(str, OLDEST_PYTHON)), sys.version.split()[0]
        sys.stderr.write(
            f"failoverd needs Python {oldest} or later, but {sys.executable} is {running}.\n"
            f"Install python{oldest}, then install failoverd again.\n"
        )
        sys.exit(EXIT_CONFIG)
    if not sys.warnoptions:
        warnings.simplefilter("ignore")  # library warnings are not meant for operators
    if "run" in sys.argv[1:]:
        signal.pthread_sigmask(signal.SIG_BLOCK, HELD)
        gc.disable()  # This speeds up the imports. The daemon enables it again before monitoring.
    from failoverd.cli.main import cli  # noqa: PLC0415 - imported after blocking the signals

    cli(prog_name="failoverd")


if __name__ == "__main__":
    main()

"""Reports the daemon's own error if failoverd.service fails during setup."""

import contextlib
import json
import syslog
from collections.abc import Iterator

from failoverd import clock
from failoverd.setup.hosts.shell import SetupError, Shell
from failoverd.text import visible

MOST_LINES = 20
_SYSTEMD_PID = "1"


@contextlib.contextmanager
def reporting_daemon_failure(local: Shell) -> Iterator[None]:
    """Raise SetupError with the daemon's error if the service is started in this block and fails.

    The daemon is ready before its first probe, so it can still fail after systemctl has succeeded.
    Any later step then fails for want of a daemon, or passes without one.
    """
    began, before = clock.wall(), _unit_state(local)

    def raise_if_failed(consequence: str = "") -> None:
        after = _unit_state(local)
        was_started = after.get("InvocationID") != before.get("InvocationID")
        if was_started and (after.get("ActiveState"), after.get("NRestarts")) != ("active", "0"):
            lines = [f"  {line}" for line in _errors_since(local, began)]
            raise SetupError(
                "\n".join([
                    f"failoverd.service has failed{':' if lines else '.'}", *lines,
                    "Its log has the details: journalctl -u failoverd",
                    consequence or "Fix the error, then run the same command again.",
                ])
            ) from None  # fmt: skip

    try:
        yield
    except SetupError as error:
        raise_if_failed(str(error))
        raise
    except SystemExit:
        raise_if_failed()
        raise
    raise_if_failed()


def _unit_state(local: Shell) -> dict[str, str]:
    """Return the unit's properties, or nothing if systemd does not run."""
    output = local.run(
        "systemctl show -p InvocationID -p ActiveState -p NRestarts failoverd"
    ).output
    return dict(line.split("=", 1) for line in output.splitlines() if "=" in line)


def _errors_since(local: Shell, since: float) -> list[str]:
    """Return the last errors that the daemon printed or logged, without repetitions."""
    command = f"journalctl --sync; journalctl -q -a -o json -u failoverd --since @{since:.6f}"
    lines: list[str] = []
    for entry in map(json.loads, local.run(command).output.splitlines()):
        text = entry.get("MESSAGE")
        if entry.get("_PID") == _SYSTEMD_PID or not isinstance(text, str):
            continue
        # Standard error has no priority of its own, while each line of the log has one.
        if entry.get("_TRANSPORT") == "stdout" or int(entry["PRIORITY"]) <= syslog.LOG_ERR:
            with contextlib.suppress(ValueError, KeyError, TypeError):
                text = json.loads(text)["event"]
            lines += map(visible, text.splitlines())
    return list(dict.fromkeys(lines))[-MOST_LINES:]

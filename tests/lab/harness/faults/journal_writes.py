"""Intercept a running daemon's writes to its journal with strace."""

from failoverd.journal.reader import FILE_NAME
from tests.lab.harness.hosts.monitor import STATE_DIR, Monitor

KILL_BEFORE = "signal=SIGKILL"
HOLD_AFTER = "delay_exit=20000000"
"""Let the call complete but delay its return, so the write is durable and nothing follows it."""
SYNC_CALLS = "fsync,fdatasync"
"""Which of these SQLite uses depends on how it was built."""
JOURNAL = f"{STATE_DIR}/{FILE_NAME}"


def intercept_journal_write(monitor: Monitor, pid: int, injection: str, number: int):
    """Attach strace to the daemon, and return its process. Writes are counted from this moment."""
    (monitor.directory / "run" / "trace").unlink(missing_ok=True)
    strace = monitor.spawn(
        ["strace", "-f", "-p", str(pid), "-o", "/run/failoverd/trace",
         "-P", JOURNAL, "-P", f"{JOURNAL}-wal",  # Reports and the audit log are synced too.
         "-e", f"trace={SYNC_CALLS}", "-e", f"inject={SYNC_CALLS}:{injection}:when={number}"],
    )  # fmt: skip
    status = ["cat", f"/proc/{pid}/status"]
    monitor.wait_until(
        lambda: "TracerPid:\t0" not in monitor.run(status, check=False).stdout,
        20, "strace is attached",
    )  # fmt: skip
    return strace

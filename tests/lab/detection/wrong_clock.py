"""Steps the running daemon's wall clock, but not its monotonic clock.

This uses libfaketime, which reads the offset from a file whenever the clock is read.
"""

import time
from pathlib import Path

from tests.lab.harness import python_tree
from tests.lab.harness.clusters.quick import QuickCluster, would_work

STEP = "/run/failoverd/step"


def library() -> str:
    (path,) = Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1")
    return str(path)


def wrapper() -> list[str]:
    """Return the command prefix that runs a program under libfaketime."""
    variables = [
        f"LD_PRELOAD={library()}",
        f"FAKETIME_TIMESTAMP_FILE={STEP}",
        "FAKETIME_NO_CACHE=1",
        "FAKETIME_DONT_FAKE_MONOTONIC=1",
        # Otherwise a thread that waits for the GIL spins, and the event loop lags.
        "FAKETIME_FORCE_MONOTONIC_FIX=0",
    ]
    return ["env", *variables]


def begin_with_a_clock_that_can_be_stepped(cluster: QuickCluster) -> None:
    """Restart the daemon under libfaketime."""
    # Without SSH, a new daemon never learns enough for a failover.
    ssh = cluster.monitor.run(["bash", "-c", f": </dev/tcp/{cluster.pg1.address}/22"], check=False)
    was_ready = ssh.returncode == 0 and would_work(cluster.lab)
    cluster.daemon.stop()
    step(cluster, "+0")
    monitor = cluster.monitor
    cluster.daemon = monitor.start_daemon(wrapper=wrapper())
    monitor.wait_ready(60)
    if was_ready:
        monitor.wait_until(lambda: would_work(cluster.lab), 60, "a failover would work")


def step(cluster: QuickCluster, by: str) -> None:
    """Set the offset, such as `+36h`, atomically, because a partly written file means no offset."""
    script = f"echo '{by}' >{STEP}.new && mv {STEP}.new {STEP} && chmod 644 {STEP}"
    cluster.monitor.run(["sh", "-c", script])


def assert_python_sees_a_step(cluster: QuickCluster) -> None:
    """Fail if the daemon's interpreter reads the clock in a way that libfaketime misses."""
    program = [python_tree.PYTHON, "-S", "-c", "import time; print(time.time())"]
    seen = cluster.monitor.run([*wrapper(), *program], env=python_tree.ENVIRONMENT).stdout
    assert abs(float(seen) - time.time()) > 3600, "the clock was not stepped"


def stepped(by: str):
    def begin(cluster: QuickCluster) -> None:
        begin_with_a_clock_that_can_be_stepped(cluster)
        step(cluster, by)
        assert_python_sees_a_step(cluster)

    return begin


def crashed_after(by: str):
    def begin(cluster: QuickCluster) -> None:
        stepped(by)(cluster)
        cluster.pg1.kill9_postmaster()

    return begin

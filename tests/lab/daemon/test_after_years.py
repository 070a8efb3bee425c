"""A failover stays fast with 10,000 incidents, a full disk and a command that prints 1 GB."""

import shutil
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from failoverd.journal.pruning import LOG_BYTES
from tests.lab.harness.clusters.quick import wait_until_it_would_work
from tests.lab.harness.clusters.with_rejoin import planned, wait_until_all_stream
from tests.lab.harness.hosts.host import UNPRIVILEGED_ID
from tests.lab.harness.hosts.monitor import STATE_DIR
from tests.support.large_journal import fill

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.timeout(400)]

INCIDENTS = 10_000
EACH = "{}" + " " * 20_000
LOUD = f"""#!/bin/sh
[ ! -e {STATE_DIR}/loud ] || head -c 1000000000 /dev/zero | tr '\\0' R
"""


def grow(state):
    """Add incidents to the journal. Use a copy: SQLite cannot open files in /proc/PID/root."""
    files = [file.name for file in state.glob("journal.sqlite3*")]
    with TemporaryDirectory() as directory:
        copy = Path(directory)
        for name in files:
            shutil.copyfile(state / name, copy / name)
        fill(copy / "journal.sqlite3", epoch=-INCIDENTS, each=1, machine=EACH, many=INCIDENTS)
        shutil.copyfile(copy / "journal.sqlite3", state / "journal.sqlite3")
    for name in files:
        if name != "journal.sqlite3":
            (state / name).unlink()


def peak_memory_mb(lab, daemon):
    (process,) = (entry for entry in lab.monitor.processes() if entry.pid == daemon.pid)
    lines = Path(f"/proc/{process.outer_pid}/status").read_text().splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith("VmHWM:")) / 1024


def test_failover_is_not_slowed_by_large_journal_or_full_disk(lab):
    disk = f"size=400m,mode=750,uid={UNPRIVILEGED_ID},gid={UNPRIVILEGED_ID}"
    lab.monitor.run(["mount", "-t", "tmpfs", "-o", disk, "state", STATE_DIR])
    lab.monitor.private_file("redirect", LOUD, mode=0o755)
    target = {"command": {"argv": ["/etc/failoverd/redirect"]}}
    cluster = planned(lab, redirect=[target], failover={"cooldown": "0s"})
    cluster.pg1.kill9_all()
    cluster.wait_until_failed_over()
    wait_until_all_stream(cluster)

    cluster.daemon.stop()
    state = Path(f"/proc/{lab.monitor.init_pid}/root{STATE_DIR}")
    grow(state)
    cluster.restart()
    log = state / "journal.sqlite3-wal"
    has_room = "the journal has reserved its disk space"
    cluster.wait_until(lambda: log.exists() and log.stat().st_size >= LOG_BYTES, 60, has_room)
    (state / "loud").touch()
    filled = lab.monitor.run(["dd", "if=/dev/zero", f"of={STATE_DIR}/rest", "bs=4k"], check=False)
    assert "No space left on device" in filled.stderr
    cluster.daemon.stop()
    cluster.restart()
    wait_until_it_would_work(lab)
    before_mb = peak_memory_mb(lab, cluster.daemon)
    cluster.pg2.kill9_all()
    cluster.wait_until(lambda: cluster.status()["primary"] == "pg1", 30, "pg1 is the primary")
    wait_until_all_stream(cluster)

    # The command either finished or was killed at its timeout, since a pipe can be slow.
    assert "/etc/failoverd/redirect " in cluster.daemon.log_text
    assert peak_memory_mb(lab, cluster.daemon) < before_mb + 50
    account = cluster.ledger.check(cluster.pg1, enough=100)
    assert account.lost == ()
    first, last = account.outages_ms
    sys.stdout.write(f"writes paused for {first:.0f} ms on the first day, for {last:.0f} ms now\n")
    assert last < 2 * first + 3000

"""A pair whose commits wait for the standby or the keeper, and faults that concern the keeper."""

import time
from pathlib import Path
from typing import Any

from failoverd.core.facts.keeper import KEEPER_PREFIX
from tests.lab.detection.lost import BY_COMMAND, can_be_turned_off, lose_host
from tests.lab.harness.clients.ledger import Account
from tests.lab.harness.clusters.quick import QuickCluster
from tests.lab.harness.clusters.with_rejoin import planned
from tests.lab.harness.faults.standby_lag import empty, fill
from tests.lab.harness.hosts.host import UNPRIVILEGED_ID
from tests.lab.harness.hosts.monitor import CLUSTER, STATE_DIR
from tests.lab.harness.hosts.server import DatabaseHost
from tests.lab.harness.lab import Lab
from tests.lab.harness.machine import run

WITH_KEEPER: dict[str, Any] = {"synchronous": "strict", "keeper": {}}
WAL_DIR = f"{STATE_DIR}/wal"
KEEPER_DIR = f"{WAL_DIR}/{CLUSTER}"
IS_KEEPER = f"starts_with(application_name, '{KEEPER_PREFIX}')"
RECEIVERS = "from pg_stat_replication where sync_state = 'quorum' and state = 'streaming'"
WAITING_COMMITS = "select count(*) > 0 from pg_stat_activity where wait_event = 'SyncRep'"
RECORD_SETTING = (
    "alter table ledger add waits_for text default current_setting('synchronous_standby_names')"
)


def kept(lab: Lab, **sections: Any) -> QuickCluster:
    """Start a strict pair with a keeper, whose lost primary can be fenced by a command.

    Each row of the ledger records the `synchronous_standby_names` under which it was written.
    """
    can_be_turned_off(lab)
    settings = {**WITH_KEEPER, **BY_COMMAND, **sections}
    cluster = planned(
        lab, rate=50, **{key: value for key, value in settings.items() if value is not None}
    )
    cluster.ledger.stop()
    wait_for_receivers(cluster.pg1, 1 if settings["keeper"] is None else 2)
    cluster.pg1.sql(RECORD_SETTING)
    # The application waits for a slow commit, so that only real errors interrupt it.
    cluster.ledger = lab.app.start_ledger(
        lab.servers, rate=50, connect_timeout_s=3, write_timeout_s=5
    )
    cluster.ledger.wait_for(20)
    return cluster


def wait_for_receivers(primary: DatabaseHost, count: int = 2) -> None:
    """Wait until this many receivers can acknowledge commits."""
    primary.wait_for_sql(f"select count(*) {RECEIVERS}", str(count), 60)


def keeper_name(primary: DatabaseHost) -> str:
    """Return the name under which the keeper acknowledges commits, or "" if it does not."""
    return primary.sql(f"select application_name {RECEIVERS} and {IS_KEEPER}")


def commit_without_standby(cluster: QuickCluster, megabytes: int) -> None:
    """Cut the standby off, and commit WAL and ledger rows that only the keeper receives."""
    cluster.lab.part(cluster.pg1, cluster.pg2)
    fill(cluster.pg1, megabytes)
    cluster.ledger.wait_for(50, 90)
    last = cluster.ledger.commits[-1].id
    assert cluster.pg2.sql(f"select count(*) from ledger where id = {last}") == "0"


def destroy_primary(cluster: QuickCluster) -> None:
    """Lose pg1's host, and its disk too."""
    lose_host(cluster)
    empty(cluster.pg1)


def empty_keeper_directory(lab: Lab) -> None:
    lab.monitor.run(["find", KEEPER_DIR, "-mindepth", "1", "-delete"])


def assert_commits_wait(cluster: QuickCluster, primary: DatabaseHost, seconds: float = 5) -> None:
    """Assert that no commit is acknowledged for longer than `managed` would take to fall back."""
    primary.wait_for_sql(WAITING_COMMITS, "t")
    time.sleep(1)  # A commit that was acknowledged earlier may not be in the log yet.
    before = cluster.ledger.count
    time.sleep(seconds)
    assert cluster.ledger.count == before


def asynchronous_commits(cluster: QuickCluster, primary: DatabaseHost) -> set[int]:
    """Return the acknowledged commits that were written while no receiver was required."""
    rows = primary.sql("select id from ledger where waits_for = ''")
    return set(map(int, rows.split())) & {entry.id for entry in cluster.ledger.commits}


def assert_guarantee_held(cluster: QuickCluster, primary: DatabaseHost) -> Account:
    """Assert that commits continue, and that none so far was lost or asynchronous."""
    cluster.ledger.wait_for(20, 60)
    account = cluster.ledger.check(primary, enough=40)
    assert not account.lost, repr(account.lost)
    assert asynchronous_commits(cluster, primary) == set()
    return account


def assert_failover_loses_nothing(cluster: QuickCluster, timeout_s: float = 90) -> None:
    cluster.wait_until_failed_over(timeout_s)
    assert assert_guarantee_held(cluster, cluster.pg2).timelines == (1, 2)


class KeeperDisk:
    """An ext4 file system for the keeper alone, which is mounted only on the monitor's host."""

    def __init__(self, lab: Lab, megabytes: int) -> None:
        self._monitor, self._image = lab.monitor, lab.directory / "keeper.img"
        run(["truncate", "-s", f"{megabytes}M", self._image])
        owner = f"root_owner={UNPRIVILEGED_ID}:{UNPRIVILEGED_ID}"
        run(["mkfs.ext4", "-q", "-F", "-m", "0", "-E", owner, self._image])
        self._monitor.run(["mkdir", WAL_DIR])
        self._mount(self._image)
        lab.keep(self)

    def _mount(self, image: Path) -> None:
        device = Path(run(["losetup", "--find", "--show", image]).stdout.strip())
        try:
            script = 'rm -f /dev/keeper; mknod /dev/keeper b 7 "$0"; mount -o "$1" /dev/keeper "$2"'
            number = device.name.removeprefix("loop")
            # With a long commit interval, only what the keeper flushes reaches the image in time.
            self._monitor.run(["sh", "-ec", script, number, "commit=600", WAL_DIR])
        finally:
            run(["losetup", "--detach", device])  # This takes effect once it is unmounted.

    def fill(self) -> None:
        command = ["dd", "if=/dev/zero", f"of={WAL_DIR}/filling", "bs=256k"]
        assert "No space left" in self._monitor.run(command, check=False).stderr

    def free(self) -> None:
        self._monitor.run(["rm", f"{WAL_DIR}/filling"])

    def lose_unflushed_writes(self) -> None:
        """Mount what a power cut would have left. The keeper must have been killed."""
        remains = self._image.with_suffix(".remains")
        run(["cp", "--sparse=always", self._image, remains])
        self._monitor.run(["umount", WAL_DIR])
        remains.replace(self._image)
        self._mount(self._image)

    def stop(self) -> None:
        self._image.unlink()

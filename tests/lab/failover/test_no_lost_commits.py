"""Repeated failovers lose no acknowledged commit, even if the standbys lag far behind."""

import sys
from collections.abc import Sequence

import pytest

from tests.lab.harness.clients.ledger import Account
from tests.lab.harness.clusters.quick import would_work
from tests.lab.harness.faults.standby_lag import (
    fill,
    hold_back,
    hold_back_by_filter,
    rebuild,
    release,
    switch_point,
    true_end,
)
from tests.lab.harness.hosts.server import DatabaseHost
from tests.lab.harness.lab import Lab, make_synchronous

pytestmark = pytest.mark.lab

LAG_MB = 50
CRASH, HANG, STOP = "crash", "hang", "stop"
FAULTS = {
    CRASH: lambda host: host.kill9_all(),
    HANG: lambda host: host.sigstop_all(),
    STOP: lambda host: host.pg_ctl_stop("fast", 40),
}
ASYNC, SYNC = "asynchronous", "synchronous"
Round = tuple[str, str]


def cluster(lab: Lab, standbys: int, **failover: object) -> None:
    """Start pg1, the given number of standbys and the daemon."""
    first = lab.database_host("pg1", "192.0.2.11")
    first.initdb_primary()
    for number in range(2, standbys + 2):
        lab.database_host(f"pg{number}", f"192.0.2.1{number}").clone_from(first, slot=f"pg{number}")
    lab.monitor.write_config(lab.servers, rejoin="manual", failover=failover)
    lab.monitor.start_daemon()
    lab.monitor.wait_ready()


def primary_of(lab: Lab) -> DatabaseHost:
    name = lab.monitor.status()["primary"]
    return next(server for server in lab.servers if server.name == name)


def failover(lab: Lab, fault: str, replication: str) -> tuple[Account, DatabaseHost]:
    """Fail the primary of a healthy cluster. Return the commit audit and the old primary."""
    old = primary_of(lab)
    others = [server for server in lab.servers if server is not old]
    lab.monitor.failoverd("ack")
    if replication == SYNC:
        make_synchronous(old, f"ANY 1 ({', '.join(server.name for server in others)})")
    lab.monitor.wait_until(lambda: would_work(lab), 20, "a failover would work")
    ledger = lab.app.start_ledger(lab.servers)
    ledger.wait_for(200, 30)
    if replication == ASYNC:
        if fault == STOP:
            hold_back_by_filter(lab, old, others)
        else:
            hold_back(old, *others)
        fill(old, LAG_MB)
        ledger.wait_for(200, 30)
    FAULTS[fault](old)
    lab.monitor.wait_until(
        lambda: (
            lab.monitor.status().get("primary") != old.name
            and lab.monitor.status()["state"] == "watching"
        ),
        60,
        f"another primary than {old.name}",
    )
    new = primary_of(lab)
    ledger.wait_for_node(new.name, 20)
    ledger.wait_for(200, 30)
    return ledger.check(new, enough=300), old


def lost_bytes(old: DatabaseHost, new: DatabaseHost) -> int:
    """Return the bytes of WAL on the old primary's disk beyond the new primary's switch point."""
    return max(0, true_end(old, new.timeline - 1) - switch_point(new))


def rebuild_standbys(lab: Lab) -> None:
    release(lab)
    new = primary_of(lab)
    new.sql("drop table if exists filling; checkpoint")
    for server in lab.servers:
        if server is not new:
            rebuild(server, new)


def campaign(lab: Lab, standbys: int, rounds: Sequence[Round]) -> None:
    cluster(lab, standbys)
    for number, (fault, replication) in enumerate(rounds, 1):
        if number > 1:
            rebuild_standbys(lab)
        label = f"round {number}: {fault}, {replication}"
        account, old = failover(lab, fault, replication)
        new = primary_of(lab)
        assert account.lost == (), label
        assert lost_bytes(old, new) == 0, label
        assert lab.monitor.metric("failoverd_wal_lost_bytes") == 0, label
        assert lab.monitor.metric("failoverd_wal_lost_exact") == 1, label
        sys.stdout.write(
            f"{standbys} standbys, {label}: {account.acknowledged} commits, none lost;"
            f" writes paused for {account.outage_ms:.0f} ms\n"
        )


@pytest.mark.timeout(300)
@pytest.mark.campaign
def test_three_failovers_with_one_standby_lose_no_commits(lab):
    campaign(lab, 1, [(CRASH, ASYNC), (HANG, ASYNC), (STOP, SYNC)])
    assert lab.monitor.metric("failoverd_wal_salvaged_bytes_total") > 2 * LAG_MB * 1000 * 1000


@pytest.mark.campaign
@pytest.mark.timeout(600)
@pytest.mark.parametrize(
    ("standbys", "rounds"),
    [
        (2, [(STOP, ASYNC), (CRASH, SYNC), (HANG, ASYNC)]),
        (3, [(HANG, SYNC), (CRASH, ASYNC), (STOP, SYNC)]),
    ],
    ids=["two", "three"],
)
def test_three_failovers_with_several_standbys_lose_no_commits(lab, standbys, rounds):
    campaign(lab, standbys, rounds)


@pytest.mark.campaign
def test_crash_without_salvage_loses_commits_and_reports_exact_loss(lab):
    cluster(lab, 1, salvage=False, max_data_loss="1GB")
    account, old = failover(lab, CRASH, ASYNC)
    new = primary_of(lab)
    assert account.lost != ()
    lost = lost_bytes(old, new)
    assert lost > LAG_MB * 1000 * 1000
    assert lab.monitor.metric("failoverd_wal_lost_bytes") == lost
    assert lab.monitor.metric("failoverd_wal_lost_exact") == 1

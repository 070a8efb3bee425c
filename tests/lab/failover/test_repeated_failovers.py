"""A three-node cluster survives alternating crashes and switchovers without an operator."""

import statistics
import sys

import pytest

from tests.lab.harness.clients.ledger import Account
from tests.lab.harness.clusters.quick import QuickCluster, wait_until_it_would_work
from tests.lab.harness.clusters.redirected import Way, all_lead_to
from tests.lab.harness.clusters.with_rejoin import REPLICATION, wait_until_all_stream
from tests.lab.harness.hosts.server import REPLICATION_PASSWORD
from tests.lab.harness.services import balancer, pooler

pytestmark = pytest.mark.lab

TURNS = 10
"""Enough to reach timelines whose decimal and hexadecimal numbers differ."""

EXTRA = {"failover": {"cooldown": "0s", "max_per_day": 1000}, "rejoin_delay": "0s"}


def trio_behind_haproxy_and_pgbouncer(lab):
    """Start three nodes, one application behind HAProxy and another behind PgBouncer."""
    lab.monitor  # noqa: B018 - create the monitor first, because the hosts authorize its key
    servers = lab.trio()
    for proxy in (balancer.Balancer(lab), pooler.Pooler(lab)):
        proxy.start()
    lab.monitor.private_file("replication", REPLICATION_PASSWORD + "\n")
    targets = [balancer.target(), pooler.target(lab)]
    lab.monitor.write_config(lab.servers, redirect=targets, replication=REPLICATION, **EXTRA)
    daemon = lab.monitor.start_daemon()
    wait_until_it_would_work(lab)
    lab.monitor.wait_until(
        lambda: all_lead_to(lab, "pg1"), 15, "every redirect target points at pg1"
    )
    ledgers = [
        lab.app.start_ledger([Way(name, address)], rate=50)  # type: ignore[list-item]
        for name, address in (("proxy", balancer.ADDRESS), ("pooler", pooler.ADDRESS))
    ]
    return QuickCluster(lab, servers[0], servers[1], daemon, ledgers[0]), ledgers


def print_outages(route: str, account: Account) -> None:
    """Print the outage figures, which `pytest -s` shows."""
    for kind, outages in (
        ("crashes", account.outages_ms[::2]),
        ("switchovers", account.outages_ms[1::2]),
    ):
        sys.stdout.write(
            f"{route}, {len(outages)} {kind}: writes paused for {statistics.median(outages):.0f} ms"
            f" (median), {max(outages):.0f} ms (longest); {account.acknowledged} commits in all\n"
        )


@pytest.mark.campaign
@pytest.mark.timeout(900)
def test_alternating_crashes_and_switchovers_lose_no_commits(lab):
    cluster, ledgers = trio_behind_haproxy_and_pgbouncer(lab)
    for turn in range(TURNS):
        before = cluster.status()["primary"]
        cluster.wait_until(
            lambda: not cluster.status()["switchover_obstacles"], 60, "a switchover could begin"
        )
        if turn % 2:
            lab.monitor.failoverd("switchover", "--yes", timeout_s=120)
        else:
            cluster.server(before).kill9_postmaster()
        cluster.wait_until(
            lambda before=before: (
                (s := cluster.status())["primary"] != before and s["state"] == "watching"
            ),
            60,
            f"turn {turn}: another primary than {before}",
        )
        wait_until_all_stream(cluster, 120)
        for ledger in ledgers:
            ledger.wait_for(20, 60)
    primary = cluster.server(cluster.status()["primary"])
    for route, ledger in zip(("HAProxy", "PgBouncer"), ledgers, strict=True):
        account = ledger.check(primary, enough=20 * TURNS)
        print_outages(route, account)
        assert account.lost == ()
        assert account.timelines == tuple(sorted(set(account.timelines)))
    assert cluster.status()["timeline"] == TURNS + 1

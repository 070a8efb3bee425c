"""What the clients of a PgBouncer in transaction mode notice of a switchover and a failover."""

import re
import sys
from datetime import datetime

import pytest

from tests.lab.harness.clusters.redirected import all_lead_to
from tests.lab.harness.clusters.with_rejoin import planned, wait_until_all_stream
from tests.lab.harness.operators.rolling_restart import (
    ROLLS_WITHIN_S,
    restart_in_background,
    rolling,
)
from tests.lab.harness.services.pooler import (
    OPEN_TRANSACTIONS,
    PooledClients,
    Pooler,
    open_transaction,
    target,
)

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.timeout(300)]

PAUSE_TIMEOUT_S = 2.0
LONG_TIMEOUT_S = 5
PROMOTED = re.compile(r"^(\S+ \S+) UTC .*ready to accept connections", re.MULTILINE)


def behind_pgbouncer(lab, login_retry_s=1, **settings):
    servers = lab.pair(synchronous=False)
    pooler = Pooler(lab, login_retry_s=login_retry_s)
    pooler.start()
    cluster = planned(lab, servers=servers, rate=20, redirect=[target(lab, **settings)])
    cluster.wait_until(lambda: all_lead_to(lab, "pg1"), 45, "PgBouncer points at pg1")
    cluster.ledger.stop()
    return cluster, pooler


def test_open_transaction_fails_no_other_client_of_a_switchover(lab):
    """The switchover is first undone, then forced, and then retried by a rolling restart."""
    cluster, _ = behind_pgbouncer(lab)
    session = open_transaction(lab, cluster.pg1)
    pid = cluster.pg1.sql(f"select pid {OPEN_TRANSACTIONS}")
    with PooledClients(lab) as clients:
        undone = lab.monitor.failoverd("switchover", "--yes", check=False, timeout_s=120)
        sys.stdout.write(undone.stdout + undone.stderr)
        assert undone.returncode == 1
        assert f"server process {pid}" in undone.stdout
        assert cluster.pg1.sql(f"select pid {OPEN_TRANSACTIONS}") == pid
        wait_until_all_stream(cluster)

        lab.monitor.failoverd("maintenance", "on", "pg1", "--switchover", "--force", timeout_s=120)
        lab.monitor.failoverd("maintenance", "off", "pg1")
        clients.wait_for_commits(cluster.pg2)
        session.communicate("commit;\n", timeout=10)
        assert session.returncode != 0
        cluster.wait_until(
            lambda: not cluster.status()["switchover_obstacles"], 60, "pg1 could take over"
        )

        session = open_transaction(lab, cluster.pg2)
        command = restart_in_background(cluster, "pg2")
        cluster.wait_until(
            lambda: "server process" in rolling(cluster).get("detail", ""), 60, "a pause has failed"
        )
        assert session.communicate("commit;\n", timeout=10)[0] == "1\n"
        sys.stdout.write(command.communicate(timeout=ROLLS_WITHIN_S)[0])
        assert command.returncode == 0
        clients.wait_for_commits(cluster.pg1)
    sys.stdout.write(f"longest stall: {clients.longest_stall_s:.2f} s\n")
    clients.assert_nothing_lost(cluster.pg1)
    assert clients.errors == []
    assert clients.longest_stall_s < PAUSE_TIMEOUT_S + 1


@pytest.mark.parametrize("fault", ["crash", "lost host"])
def test_clients_wait_for_neither_pause_nor_login_retry_after_a_promotion(lab, fault):
    cluster, pooler = behind_pgbouncer(
        lab, login_retry_s=LONG_TIMEOUT_S, pause_timeout=f"{LONG_TIMEOUT_S}s"
    )
    session = open_transaction(lab, cluster.pg1)
    with PooledClients(lab) as clients:
        if fault == "lost host":
            lab.part(pooler, cluster.pg1)  # PgBouncer receives no FIN and no reset.
        cluster.pg1.kill9_postmaster()
        clients.wait_for_commits(cluster.pg2)
    session.communicate(timeout=10)
    (stamp,) = PROMOTED.findall(cluster.pg2.server_log_text)
    delay_s = clients.times(cluster.pg2)[0] - datetime.fromisoformat(f"{stamp}+00:00").timestamp()
    sys.stdout.write(f"{fault}: first commit {delay_s:.2f} s after the promotion\n")
    assert delay_s < LONG_TIMEOUT_S / 2

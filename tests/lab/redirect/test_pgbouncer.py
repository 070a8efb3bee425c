"""An application behind PgBouncer follows real failovers, and PgBouncer is never left paused."""

import pytest

from tests.lab.harness.clusters.redirected import (
    Way,
    all_lead_to,
    coming_by,
    wait_for_new_primary,
    wait_for_timeline,
    went_on,
)
from tests.lab.harness.services.pooler import (
    ADDRESS,
    ADMIN_PASSWORD,
    Pooler,
    open_transaction,
    target,
)

pytestmark = pytest.mark.lab


def through_pgbouncer(lab, *, mode="transaction", **sections):
    poolers = []

    def prepare(lab):
        poolers.append(Pooler(lab, mode=mode))
        poolers[0].start()

    lab.monitor  # noqa: B018 - create the monitor first, because the hosts authorize its key
    way = Way("pooler", ADDRESS)
    return coming_by(lab, way, [target(lab)], prepare=prepare, **sections), poolers[0]


def test_application_behind_pgbouncer_follows_failover(lab):
    cluster, pooler = through_pgbouncer(lab, mode="session")
    cluster.pg1.sigstop_all()
    wait_for_timeline(cluster.ledger, 2, cluster)
    wait_for_new_primary(cluster)
    assert not pooler.paused
    went_on(cluster)
    report = lab.monitor.failoverd("report", "--full").stdout
    assert "[x] Applications were redirected: pgbouncer: postgres at 192.0.2.12:5432" in report
    assert 'RESUME "postgres"' in report
    assert ADMIN_PASSWORD not in report + cluster.daemon.log_text
    assert "host=192.0.2.12" in pooler.databases


@pytest.mark.campaign
def test_pgbouncer_down_during_failover_starts_with_new_primary(lab):
    """The configuration file is written anyway, and the console commands are retried."""
    cluster, pooler = through_pgbouncer(lab, limits={"redirect": "3s"})
    pooler.kill()
    cluster.pg1.kill9_postmaster()
    wait_for_new_primary(cluster)
    assert "host=192.0.2.12" in pooler.databases
    assert "cannot connect to PgBouncer's admin console" in cluster.daemon.log_text
    assert lab.monitor.metric("failoverd_redirect_leads_to_primary", target="pgbouncer") == 0
    pooler.start()
    wait_for_timeline(cluster.ledger, 2, cluster)
    cluster.wait_until(lambda: all_lead_to(lab, "pg2"), 45, "pgbouncer points at pg2")
    went_on(cluster)


@pytest.mark.campaign
def test_restarted_daemon_resumes_paused_pgbouncer(lab):
    cluster, pooler = through_pgbouncer(lab)
    pooler.console("PAUSE postgres")
    cluster.pg1.kill9_postmaster()
    cluster.wait_until(
        lambda: "pg2 is now the primary" in cluster.daemon.log_text, 20, "it is confirmed"
    )
    cluster.daemon.kill()
    pooler.console("PAUSE postgres")
    cluster.restart()
    wait_for_timeline(cluster.ledger, 2, cluster)
    wait_for_new_primary(cluster)
    assert not pooler.paused
    went_on(cluster)


@pytest.mark.campaign
def test_pause_by_operator_is_shown_and_not_undone(lab):
    cluster, pooler = through_pgbouncer(lab)
    pooler.console("PAUSE postgres")
    cluster.wait_until(
        lambda: "paused: postgres" in cluster.status()["targets"]["pgbouncer"]["sentence"],
        45,
        "the pause is shown",
    )
    assert pooler.paused
    assert "no longer points at" not in cluster.daemon.log_text
    pooler.console("RESUME postgres")
    cluster.ledger.wait_for(100)


@pytest.mark.campaign
def test_failover_kills_transaction_on_unreachable_server(lab):
    """PgBouncer does not notice that the old server is gone, so its PAUSE never completes."""
    cluster, pooler = through_pgbouncer(lab)
    session = open_transaction(lab, cluster.pg1)
    lab.part(pooler, cluster.pg1)
    cluster.pg1.kill9_postmaster()
    wait_for_timeline(cluster.ledger, 2, cluster)
    wait_for_new_primary(cluster)
    assert not pooler.paused
    report = lab.monitor.failoverd("report", "--full").stdout
    assert 'KILL "postgres"' in report
    assert "[x] Applications were redirected: pgbouncer: postgres at 192.0.2.12:5432" in report
    went_on(cluster)
    output, _ = session.communicate("select 2;\n", timeout=10)
    assert "server closed the connection" in output or "terminating" in output, output

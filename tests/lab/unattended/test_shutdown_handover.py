"""An orderly shutdown of the primary's host is a switchover and planned work, without a command."""

import statistics
import time

import pytest

from bench import routes, trial
from tests.lab.harness.clients.ledger import Ledger
from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.harness.hosts.powered import DebianServer, PgdgServer, Shutdown
from tests.lab.harness.services.pooler import PooledClients
from tests.lab.harness.services.prometheus import BootedPrometheus
from tests.lab.unattended.shutdowns import (
    assert_handed_over,
    assert_recovers,
    incidents,
    reboot_primary,
)
from tests.support.waiting import NotYetError

pytestmark = [pytest.mark.lab, pytest.mark.systemd, pytest.mark.timeout(600)]

PROMPT_WAYS = [way for way in Shutdown if way is not Shutdown.SCHEDULED]
LAYOUTS = {
    "debian": (DebianServer, False, list(Shutdown)),
    "pgdg_keeper": (PgdgServer, True, PROMPT_WAYS),
}
ALERT_OF_A_BUSY_MACHINE = "FailoverdLoopLate"


@pytest.mark.campaign
def test_reboot_of_the_primarys_host_is_a_switchover_that_loses_nothing(lab):
    cluster = InstalledCluster.build(lab, defaults=True)
    reboot_primary(cluster, Shutdown.SCHEDULED_NOW)
    assert "shut down" in cluster.monitor.failoverd("history").stdout
    report = cluster.monitor.failoverd("report").stdout
    assert "shut down" in report.partition("##")[0]
    assert "no data was lost" in report


def renew_connection(cluster):
    """Make the daemon renew its connections, as it does when they are old."""
    cluster.monitor.run(["tee", "-a", "/etc/failoverd/id_ed25519"], input="\n")
    cluster.monitor.failoverd("check", check=False)


def edit_authorized_keys(cluster):
    cluster.primary.run(["sh", "-c", "echo '# edited' >>~postgres/.ssh/authorized_keys"])
    time.sleep(65)  # The daemon must have inspected the host, which nothing shows.


@pytest.mark.campaign
@pytest.mark.parametrize("event", [renew_connection, edit_authorized_keys])
def test_connection_outlasts_the_minutes_in_which_a_shutdown_forbids_logins(lab, event):
    cluster = InstalledCluster.build(lab)
    primary = cluster.primary
    primary.run_shutdown_command("shutdown -r +4")
    is_forbidden = ["test", "-e", "/run/nologin"]
    cluster.wait_until(
        lambda: primary.run(is_forbidden, check=False).returncode == 0, 10, "logins are forbidden"
    )
    event(cluster)
    reboot_primary(cluster, Shutdown.SCHEDULED_NOW)


@pytest.mark.campaign
@pytest.mark.parametrize("layout", LAYOUTS)
def test_every_way_to_shut_down_hands_over_and_counts_toward_no_limit(lab, layout):
    kind, keeper, ways = LAYOUTS[layout]
    cluster = InstalledCluster.build(lab, kind=kind, keeper=keeper)
    for way in ways:
        reboot_primary(cluster, way)

    # Within the cooldown or beyond the daily limit, a crashed primary would be restarted instead.
    old = cluster.primary
    cluster.kill_postmasters(old)
    cluster.wait_until(lambda: cluster.primary is not old, 30, "the crash causes a failover")


@pytest.mark.campaign
def test_reboot_of_the_primary_costs_about_as_much_as_a_switchover(lab):
    cluster = InstalledCluster.build(lab, keeper=True)
    outages_s = [reboot_primary(cluster, Shutdown.POWEROFF, off_s=20).outage_s for _ in range(4)]
    assert statistics.median(outages_s) <= 1.5, outages_s
    assert max(outages_s) <= 3, outages_s


@pytest.mark.campaign
def test_every_route_follows_and_pgbouncers_clients_only_wait(lab):
    cluster = InstalledCluster.build(lab, kind=routes.Server, setup_options=routes.BALANCER)
    clients = {
        route: lab.keep(Ledger(lab.app, {"proxy": address}, **routes.CLIENT))
        for route, address in routes.add_routes(cluster).items()
    }
    cluster.wait_until_protected()
    for way in (Shutdown.REBOOT, Shutdown.SCHEDULED_NOW):
        trial.wait_for_commits(cluster, clients)
        old, since = cluster.primary, time.time()
        with PooledClients(lab) as pooled:
            cluster.shut_down(old, way)
            assert_handed_over(cluster, old, since)
            pooled.wait_for_commits(cluster.primary)
        pooled.assert_nothing_lost(cluster.primary)
        assert pooled.errors == []
        trial.wait_for_commits(cluster, clients)  # The old primary is still off.
        outages_s = {route: trial.longest_gap_s(c, since) for route, c in clients.items()}
        print(outages_s)  # noqa: T201
        assert max(outages_s.values()) < 5, "a lost host would take 10 s"
        cluster.power_on(old)
        assert_recovers(cluster)
        assert routes.VIRTUAL_IP not in old.run(["ip", "address"]).stdout
    for client in clients.values():
        assert not client.lost_on(cluster.primary)


@pytest.mark.campaign
@pytest.mark.parametrize("keeper", [False, True], ids=["asynchronous", "keeper"])
def test_no_alert_fires_or_is_pending_while_a_host_is_away(lab, keeper):
    cluster = InstalledCluster.build(lab, keeper=keeper)
    with BootedPrometheus(cluster.monitor) as prometheus:

        def active():
            return prometheus.active() - {ALERT_OF_A_BUSY_MACHINE}

        def wait_until_quiet(when):
            def is_quiet():
                if names := active():
                    raise NotYetError(str(names))
                return True

            cluster.wait_until(is_quiet, 20, f"no alert is pending {when}")

        wait_until_quiet("at first")
        for role in ("primary", "standby"):
            host = cluster.primary if role == "primary" else cluster.standbys[0]
            cluster.shut_down(host)
            time.sleep(3)  # A condition may hold for a moment, which is what `for` allows for.
            wait_until_quiet(f"after the {role}'s shutdown")
            cluster.monitor.failoverd("check", check=False, timeout_s=120)
            for _ in range(10):
                time.sleep(2)
                assert not active(), f"while the {role} is away"
            assert not cluster.status()["verdict"]["needs_operator"]
            cluster.power_on(host)
            assert_recovers(cluster)
            wait_until_quiet(f"after the {role}'s return")
        assert prometheus.drawn('ALERTS{alertstate="firing"}') == []
    assert len(incidents(cluster)) == 1

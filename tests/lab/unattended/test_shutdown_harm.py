"""The handover at a shutdown causes no second primary, no long delay and no unwanted failover."""

import contextlib
import time

import pytest

from tests.lab.harness.clusters.booted import RECOVERY_S
from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.harness.hosts.powered import DebianServer, PgdgServer, Shutdown
from tests.lab.harness.operators.add_and_remove import our_files
from tests.lab.harness.operators.safeguards import (
    assert_one_primary_for,
    primary_unharmed,
    suspended,
)
from tests.lab.unattended.shutdowns import (
    assert_handed_over,
    assert_recovers,
    incidents,
    last_delay_s,
    reboot_primary,
    shutdown_unit,
    wait_until_booted,
)

pytestmark = [pytest.mark.lab, pytest.mark.systemd, pytest.mark.campaign, pytest.mark.timeout(600)]
on_both_units = pytest.mark.parametrize("kind", [DebianServer, PgdgServer], ids=["debian", "pgdg"])

LONGEST_DELAY_S = 5
OWN_SHUTDOWN_S = 2
"""What a lab host needs at most to shut down without failoverd."""
HANGING = "lab-hanging"
ANNOUNCED = "select count(*) from pg_stat_activity where application_name = 'failoverd_shutdown'"
UNIT_FILES = "find /etc/systemd/system /run/systemd/system | sort"


def start_hanging_unit(server, *ordering):
    """Start a unit that blocks a shutdown, and that keeps the file systems mounted meanwhile."""
    properties = [
        "RemainAfterExit=yes",
        "ExecStop=/bin/sleep 600",
        "TimeoutStopSec=600",
        "RequiresMountsFor=/var/lib/postgresql /etc/ssh /mnt/shared /tmp",
        *ordering,
    ]
    options = [f"--property={text}" for text in properties]
    server.run(["systemd-run", "--collect", f"--unit={HANGING}", *options, "true"])


def cancel_shutdown(server, *, is_hanging=True):
    """Cancel every job, and start the units that had already stopped."""
    server.run_shutdown_command("systemctl cancel")
    if is_hanging:
        server.systemctl("kill", "--signal=KILL", HANGING)
    server.systemctl("start", "--no-block", "lab.target")


def wait_until_stopped(cluster, server):
    units = (server.service, "ssh", shutdown_unit(server))
    cluster.wait_until(
        lambda: all(server.show("ActiveState", unit) in ("inactive", "failed") for unit in units),
        30,
        "PostgreSQL and sshd have stopped",
    )


def test_shutdown_that_is_cancelled_before_the_announcement_changes_nothing(lab):
    cluster = InstalledCluster.build(lab)
    primary = cluster.primary
    with primary_unharmed(cluster, then_s=3):
        cluster.begin_shutdown(primary, Shutdown.SCHEDULED)
        time.sleep(5)
        primary.run_shutdown_command("shutdown -c")

        start_hanging_unit(primary, f"After={shutdown_unit(primary)}")
        cluster.begin_shutdown(primary)
        time.sleep(8)
        cancel_shutdown(primary)
    cluster.wait_until_protected()
    reboot_primary(cluster)


@on_both_units
def test_shutdown_that_is_cancelled_or_hangs_after_the_announcement_leaves_one_primary(lab, kind):
    cluster = InstalledCluster.build(lab, kind=kind)

    # The old primary's host stays up, with sshd. It rejoins without a boot.
    old, since = cluster.primary, time.time()
    cluster.begin_shutdown(old)
    cluster.wait_until(lambda: cluster.primary is not old, 30, "the standby has taken over")
    cancel_shutdown(old, is_hanging=False)
    assert_handed_over(cluster, old, since)
    assert_recovers(cluster)

    # The shutdown hangs at its end, and someone starts PostgreSQL past systemd and the gate.
    old, since = cluster.primary, time.time()
    start_hanging_unit(old)
    cluster.begin_shutdown(old)
    assert_handed_over(cluster, old, since)
    wait_until_stopped(cluster, old)
    is_debian = kind is DebianServer
    options = ["-o", "--config-file=/etc/postgresql/15/main/postgresql.conf"] * is_debian
    old.pg_ctl("start", "-w", "-l", "/tmp/by-hand.log", *options)
    assert old.in_recovery
    assert_one_primary_for(cluster, 3)
    old.pg_ctl_stop()
    cancel_shutdown(old)
    assert_recovers(cluster)

    # The daemon misses the announcement, and replaces the primary as a lost host.
    old = cluster.primary
    start_hanging_unit(old)
    with suspended(cluster.monitor):
        cluster.begin_shutdown(old)
        wait_until_stopped(cluster, old)
    cluster.wait_until(lambda: cluster.primary is not old, 60, "the standby has taken over")
    cancel_shutdown(old)
    old.systemctl("start", "--no-block", old.service)
    assert_recovers(cluster)


def test_host_announces_its_next_shutdown_after_a_cancelled_one(lab):
    cluster = InstalledCluster.build(lab)
    (standby,) = cluster.standbys
    cluster.begin_shutdown(standby)
    cluster.wait_until(lambda: standby.sql(ANNOUNCED) == "1", 10, "the shutdown is announced")
    cancel_shutdown(standby, is_hanging=False)
    time.sleep(3)
    cluster.wait_until(
        lambda: not cluster.status()["nodes"][standby.name]["maintenance"], 30, "it is back"
    )
    cluster.wait_until_protected()
    reboot_primary(cluster)
    reboot_primary(cluster)


def test_rejoin_stops_a_server_whose_unit_is_still_starting_with_a_fast_shutdown(lab):
    cluster = InstalledCluster.build(lab)
    old = cluster.primary
    drop_in = f"/etc/systemd/system/{old.service}.service.d/slow.conf"
    old.run(["tee", drop_in], input="[Service]\nExecStartPost=/bin/sleep 8\n")
    reboot_primary(cluster)
    assert "smart shutdown" not in old.server_log_text


@contextlib.contextmanager
def daemon_stopped(cluster):
    cluster.monitor.systemctl("stop", "failoverd")
    yield
    cluster.monitor.systemctl("start", "failoverd")


def daemon_frozen(cluster):
    return suspended(cluster.monitor)


@contextlib.contextmanager
def daemon_cut_off(cluster):
    cluster.lab.part(cluster.monitor, cluster.primary)
    yield
    cluster.heal()


def test_shutdown_is_delayed_by_at_most_five_seconds_without_the_daemon(lab):
    cluster = InstalledCluster.build(lab, keeper=True, settings={"rejoin_delay": "0s"})
    delays_s = {}
    for absence in (daemon_stopped, daemon_frozen, daemon_cut_off, contextlib.nullcontext):
        primary = cluster.primary
        with absence(cluster):
            began = time.monotonic()
            cluster.shut_down(primary)
            shutdown_s = time.monotonic() - began
        cluster.power_on(primary)
        assert_recovers(cluster)
        delays_s[absence.__name__] = last_delay_s(primary), shutdown_s
    print(delays_s)  # noqa: T201
    for delay_s, shutdown_s in delays_s.values():
        assert delay_s <= LONGEST_DELAY_S, delays_s
        assert shutdown_s <= LONGEST_DELAY_S + OWN_SHUTDOWN_S, delays_s
    assert delays_s["nullcontext"][0] < delays_s["daemon_stopped"][0], "the daemon ends the wait"


@on_both_units
def test_restart_of_a_unit_causes_no_failover_and_undo_leaves_nothing(lab, kind):
    cluster = InstalledCluster(lab, 1, kind)
    cluster.create_cluster()
    files_before = [server.run(["sh", "-c", UNIT_FILES]).stdout for server in cluster.servers]
    cluster.run_setup()
    cluster.repeat_setup()
    assert "Everything is already set up." in cluster.setup_output
    cluster.start_clients()
    cluster.wait_until_protected()

    primary = cluster.primary
    with primary_unharmed(cluster, then_s=3):
        primary.systemctl("restart", shutdown_unit(primary))
    primary.systemctl("restart", primary.service)
    cluster.wait_until_protected()
    assert (cluster.primary, cluster.promotions()) == (primary, [])
    reboot_primary(cluster)

    with cluster.commits_flowing("the undo", longest_wait_s=2):
        cluster.monitor.failoverd("setup", "--undo", "--yes", timeout_s=200)
    for server, before in zip(cluster.servers, files_before, strict=True):
        assert server.run(["sh", "-c", UNIT_FILES]).stdout == before
        # The rejoined standby replicates as failoverd's role, so the undo keeps that role's lines.
        assert [name for name in our_files(server) if not name.endswith(".conf")] == []
        assert server.systemctl("list-units", "--all", "--no-legend", "failoverd*") == ""


def test_pause_manual_mode_and_on_clean_stop_prevent_the_handover(lab):
    cluster = InstalledCluster.build(lab)
    primary = cluster.primary

    def assert_returns_as_primary(off_s):
        cluster.shut_down(primary)
        time.sleep(off_s)
        cluster.power_on(primary)
        wait_until_booted(cluster, primary)
        cluster.wait_until_recovered(60)
        assert (cluster.primary, cluster.promotions()) == (primary, [])

    cluster.monitor.failoverd("pause")
    assert_returns_as_primary(off_s=12)
    cluster.monitor.failoverd("resume")
    cluster.wait_until_protected()

    cluster.reconfigure({"failover": {"mode": "manual"}})
    cluster.wait_until(
        lambda: cluster.status()["mode"] == "manual", RECOVERY_S, "the mode is manual"
    )
    assert_returns_as_primary(off_s=12)

    # A host that stayed away would count as lost, which this setting does not cover.
    cluster.reconfigure({"failover": {"mode": "automatic", "on_clean_stop": "wait"}})
    cluster.wait_until_protected()
    assert_returns_as_primary(off_s=0)
    assert not any(incident["new_primary"] for incident in incidents(cluster))
    cluster.assert_nothing_lost()


@pytest.mark.campaign
def test_primary_returns_by_itself_if_the_standby_loses_ssh_as_the_handover_begins(lab):
    cluster = InstalledCluster.build(lab)
    old, standby = cluster.servers
    lab.drop(cluster.monitor, standby, port=22)

    cluster.shut_down(old)
    cluster.power_on(old)

    cluster.wait_until_recovered()
    assert cluster.primary is old
    lab.heal()
    assert_recovers(cluster)

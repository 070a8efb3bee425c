"""The procedure of docs/restore.md, and each way in which it can go wrong."""

import time

import pytest

from tests.lab.harness.clients.health_checks import status_of
from tests.lab.harness.clusters.booted import RECOVERY_S
from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.harness.clusters.with_rejoin import planned, wait_until_all_stream
from tests.lab.harness.operators.restore import (
    HAS_ORDERS,
    TIMELINE,
    WITH_RESPONDER,
    archived_cluster,
    make_mistake,
    restart_clients,
    restore_base_backup,
    stop_clients,
    take_base_backup,
)
from tests.lab.harness.services import pooler
from tests.support.written import block

pytestmark = [pytest.mark.lab, pytest.mark.systemd, pytest.mark.campaign, pytest.mark.timeout(600)]


def run(monitor, *words):
    output = monitor.failoverd(*words, timeout_s=150).stdout
    print("$ failoverd", *words, f"\n{output}")  # noqa: T201
    return output


def run_from_page(monitor, command, *options):
    return run(monitor, *block("restore.md", command, __file__).split()[1:], *options)


def restore_as_on_page(server, target):
    script = block("restore.md", "pgbackrest", __file__, **{"2026-05-01 03:12:00+00": target})
    server.run(["sh", "-ec", script], timeout_s=120)
    server.wait_for_sql("select pg_is_in_recovery()", "f")


def adopt_and_time_first_commit(cluster):
    began = time.monotonic()
    run_from_page(cluster.monitor, "adopt", "--yes", "--no-wait")
    cluster.wait_until(
        lambda: not cluster.status()["pending"]["adopt"], RECOVERY_S, "applications are admitted"
    )
    assert is_in_balancer(cluster, cluster.servers[0])
    cluster.servers[0].sql("insert into orders values (2)")
    took_s = time.monotonic() - began
    print(f"first commit {took_s:.1f} s after adopt")  # noqa: T201
    assert took_s < 5


def assert_protected(cluster, *, has_orders):
    restart_clients(cluster)
    cluster.wait_until_protected()
    assert "set_aside" not in [p["subject"] for p in cluster.status()["verdict"]["problems"]]
    assert {server.sql(HAS_ORDERS) for server in cluster.servers} == {"t" if has_orders else "f"}
    assert all("failoverd" not in server.sql("show restore_command") for server in cluster.servers)
    assert {server.sql("show max_standby_streaming_delay") for server in cluster.servers} == {"30s"}


def is_in_balancer(cluster, server):
    return status_of(cluster.monitor, server, "/primary") == 200


def cut_power(cluster):
    cluster.power_off(*cluster.hosts)
    cluster.power_on(*cluster.hosts)
    cluster.wait_until(
        lambda: cluster.status().get("state") not in (None, "starting"),
        RECOVERY_S,
        "the daemon is back",
    )


@pytest.mark.parametrize("keeper", [False, True], ids=["plain", "keeper"])
def test_commands_of_the_page_restore_with_pgbackrest(lab, keeper):
    cluster = archived_cluster(lab, keeper=keeper)
    pg1, pg2 = cluster.servers
    before = make_mistake(pg1, pg2)
    stop_clients(cluster)
    assert "pg1 fails the health checks" in run_from_page(cluster.monitor, "maintenance")
    assert not is_in_balancer(cluster, pg1)
    run(cluster.monitor, "maintenance", "off")
    assert is_in_balancer(cluster, pg1)
    assert "pg2 is detached and keeps" in run_from_page(cluster.monitor, "maintenance")
    restore_as_on_page(pg1, before)
    assert not is_in_balancer(cluster, pg1)
    assert pg2.sql(HAS_ORDERS) == "f"
    output = run_from_page(cluster.monitor, "adopt", "--yes")
    assert is_in_balancer(cluster, pg1)
    assert "of later WAL" in output
    assert "pg2 streams. Failover is on." in output
    assert "pg1 was restored  " in run(cluster.monitor, "history")
    assert_protected(cluster, has_orders=True)
    cluster.power_off(pg1)
    cluster.wait_until_recovered()


def test_second_restore_of_a_base_backup_survives_power_cuts(lab):
    cluster = InstalledCluster.build(lab, keeper=True, setup_options=WITH_RESPONDER)
    pg1, pg2 = cluster.servers
    take_base_backup(pg1)
    too_early = pg1.sql("select clock_timestamp()")
    before = make_mistake(pg1, pg2)
    stop_clients(cluster)
    pg1.sync()
    run_from_page(cluster.monitor, "maintenance", "--no-wait")
    cut_power(cluster)
    pg1.wait_for_sql("select 1", "1", 60)
    run_from_page(cluster.monitor, "maintenance")
    for target in (too_early, before):
        pg1.systemctl("stop", pg1.service)
        # The second restore needs the first one's archive, and uses timeline 2 again.
        if target == before:
            pg1.run(["sh", "-c", 'cd "$0"/pg_wal; rm 0*; touch 0', pg1.data_dir], user="postgres")
        restore_base_backup(pg1, target)
        pg1.sync()
        pg1.systemctl("start", pg1.service)
        pg1.wait_for_sql("select pg_is_in_recovery()", "f")
    adopt_and_time_first_commit(cluster)
    cut_power(cluster)
    cluster.wait_until(
        lambda: not cluster.status()["restore"]["other_history"], RECOVERY_S, "pg2 has been copied"
    )
    assert_protected(cluster, has_orders=True)


def test_giving_up_after_a_power_cut_returns_to_the_standbys_data(lab):
    cluster = archived_cluster(lab, keeper=True)
    pg1, pg2 = cluster.servers
    before = make_mistake(pg1, pg2)
    stop_clients(cluster)
    run_from_page(cluster.monitor, "maintenance")
    restore_as_on_page(pg1, before)
    pg1.wait_for_sql("select last_archived_wal like '00000002%' from pg_stat_archiver", "t")
    cut_power(cluster)  # pg2 must not follow the timeline that is now in its archive.
    # The start at boot gives up if the daemon opens the gate late, and nothing repeats it.
    run_from_page(cluster.monitor, "maintenance")
    pg1.systemctl("start", pg1.service)
    pg1.wait_for_sql(HAS_ORDERS, "t", 60)
    pg2.wait_for_sql(HAS_ORDERS, "f")
    # A server can be fenced only if it was seen running since the boot.
    cluster.wait_until(
        lambda: cluster.status()["diagnosis"] == "healthy", RECOVERY_S, "pg1 has been probed"
    )
    cluster.wait_until(
        lambda: "fenced" not in str(cluster.status()["outlook"]), RECOVERY_S, "so has its host"
    )
    assert not is_in_balancer(cluster, pg1)
    pg1.systemctl("stop", pg1.service)
    assert "failoverd rejoin pg1" in run(cluster.monitor, "failover", "--yes")
    assert not cluster.ledger.lost_on(pg2)
    cluster.wait_until(lambda: is_in_balancer(cluster, pg2), 5, "pg2 passes the primary check")
    assert pg2.sql(TIMELINE) == "00000003"
    run(cluster.monitor, "rejoin", "pg1", "--yes")
    assert_protected(cluster, has_orders=False)


def test_backup_from_before_setup_is_adopted_after_setup(lab):
    times = []

    def create(cluster):
        cluster.create_cluster()
        take_base_backup(cluster.servers[0])
        times.append(make_mistake(*cluster.servers))

    cluster = InstalledCluster.build(lab, create=create)
    pg1 = cluster.servers[0]
    stop_clients(cluster)
    run_from_page(cluster.monitor, "maintenance")
    pg1.systemctl("stop", pg1.service)
    restore_base_backup(pg1, times[0])
    pg1.systemctl("start", pg1.service)
    pg1.wait_for_sql("select pg_is_in_recovery()", "f")
    assert (
        "failoverd setup" in cluster.monitor.failoverd("adopt", "pg1", "--yes", check=False).stderr
    )
    setup = cluster.monitor.failoverd("setup", "--yes", check=False, timeout_s=150)
    print(setup.stdout, setup.stderr)  # noqa: T201
    run_from_page(cluster.monitor, "adopt", "--yes")
    assert_protected(cluster, has_orders=True)


def test_pgbouncer_holds_clients_until_the_hold_is_cancelled_or_a_standby_takes_over(lab):
    bouncer = pooler.Pooler(lab)
    bouncer.start()
    cluster = planned(lab, rate=20, redirect=[pooler.target(lab)])
    cluster.ledger.stop()
    run_from_page(lab.monitor, "maintenance")
    assert bouncer.paused
    run(lab.monitor, "maintenance", "off")
    wait_until_all_stream(cluster)
    assert not bouncer.paused
    run_from_page(lab.monitor, "maintenance")
    bouncer.kill()
    bouncer.start()
    cluster.wait_until(lambda: bouncer.paused, 30, "PgBouncer is paused again")
    cluster.pg1.pg_ctl_stop()
    cluster.pg1.run(["find", cluster.pg1.data_dir, "-mindepth", "1", "-delete"])
    assert "confirm-fenced pg1" in lab.monitor.failoverd("failover", "--yes", check=False).stderr
    run(lab.monitor, "confirm-fenced", "pg1", "--reason", "its data is gone", "--yes")
    assert cluster.pg2.address in bouncer.databases
    assert not bouncer.paused
    assert not cluster.ledger.lost_on(cluster.pg2)
    run(lab.monitor, "rebuild", "pg1", "--yes")
    wait_until_all_stream(cluster)

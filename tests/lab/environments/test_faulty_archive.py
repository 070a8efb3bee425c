"""Roles change whatever state a pgBackRest archive is in, and a restore then has every commit."""

import pytest

from tests.lab.harness.clusters.booted import RECOVERY_S
from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.harness.clusters.production import Production
from tests.lab.harness.clusters.with_rejoin import planned, wait_until_all_stream
from tests.lab.harness.faults.standby_lag import fill
from tests.lab.harness.hosts.server import DatabaseHost
from tests.lab.harness.operators.check_command import results
from tests.lab.harness.operators.rebuild import rebuilt
from tests.lab.harness.services.backups import Archive
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.timeout(400)]

HANGS = 3600
REUSED = "timeline of the same number"


def archiving(lab, servers):
    archive = Archive.create(lab, servers)
    archive.back_up(servers[0])
    return planned(lab, servers=servers, rate=20), archive


def leave_timeline(lab, archive, number):
    lab.allow_two_primaries("a test server has begun another timeline")
    directory = next(archive.repository.glob("archive/main/*-1"))
    (directory / f"{number:08X}.history").write_text("1\t0/2000000\ta test server\n")


def warnings(lab):
    return " ".join(c["sentence"] for c in results(lab).values() if c["verdict"] == "warn")


def assert_restore_has_every_commit(cluster, archive):
    cluster.ledger.wait_for_node("pg2", 30)
    cluster.assert_nothing_lost(cluster.pg2, enough=50)
    archive.repair()
    archive.wait_until_complete(cluster.pg2, 90)
    assert cluster.ledger.lost_on(restored(cluster.lab, archive)) == ()


def restored(lab, archive):
    spare = lab.keep(DatabaseHost("restored", "", lab.directory / "restored"))
    archive.restore(spare)
    return spare


@pytest.mark.parametrize(
    ("fault", "change"),
    [("hangs", "switchover"), ("unreachable", "crash"), ("other_timelines", "crash")],
)
def test_all_nodes_follow_and_a_restore_has_every_commit(lab, fault, change):
    cluster, archive = archiving(lab, lab.trio())
    if fault == "hangs":
        archive.slow_down(HANGS)
        assert "restore_command did not answer" in warnings(lab)
    elif fault == "unreachable":
        archive.disconnect()
    else:
        leave_timeline(lab, archive, 2)
        leave_timeline(lab, archive, 3)
        assert "finds timeline 3" in warnings(lab)
    fill(cluster.pg1, 20)
    cluster.ledger.wait_for(50)
    if change == "crash":
        cluster.pg1.kill9_all()
    else:
        lab.monitor.failoverd("switchover", "--to", "pg2", "--yes", timeout_s=120)
    cluster.wait_until_failed_over(40)
    wait_until_all_stream(cluster)
    assert cluster.pg2.timeline == (4 if fault == "other_timelines" else 2)
    if fault != "other_timelines":
        cluster.wait_until(
            lambda: REUSED in lab.monitor.failoverd("report").stdout, 30, "the report warns"
        )
    files = [server.data / "postgresql.auto.conf" for server in lab.servers]
    cluster.wait_until(
        lambda: all("restore_command" not in f.read_text() for f in files), 20, "no prefix"
    )
    assert_restore_has_every_commit(cluster, archive)


def test_restore_crosses_two_switchovers_during_an_outage_of_the_archive(lab):
    cluster, archive = archiving(lab, lab.pair(synchronous=False))
    for server in lab.servers:
        server.configure({"wal_keep_size": "256MB"})
        server.reload()
    archive.disconnect()
    for name in ("pg2", "pg1"):
        lab.monitor.failoverd("switchover", "--to", name, "--yes", timeout_s=120)
        wait_until_all_stream(cluster)
    cluster.ledger.stop()
    archive.repair()
    cluster.pg1.sql("create table latest ()")
    last = cluster.pg1.sql("select pg_walfile_name(pg_switch_wal())")
    cluster.wait_until(lambda: last in archive.files(), 90, "the archiver has caught up")
    assert "gap in the WAL archive" not in lab.monitor.failoverd("status", check=False).stdout
    assert cluster.ledger.lost_on(restored(lab, archive)) == ()
    assert not list(cluster.pg2.data.glob("pg_wal/archive_status/*.ready"))


def test_standby_whose_wal_ends_inside_a_record_is_promoted_after_the_bypass(lab):
    cluster, archive = archiving(lab, lab.pair(synchronous=False))
    archive.slow_down(HANGS)
    cluster.ledger.stop()
    # Without a commit, only the complete pages of the record are flushed.
    cluster.pg1.sql("select pg_logical_emit_message(false, 'test', repeat('x', 100000))")
    cluster.pg2.wait_for_sql(
        "select pg_last_wal_receive_lsn() - pg_last_wal_replay_lsn() > 50000", "t"
    )
    cluster.pg1.kill9_all()
    cluster.wait_until(lambda: cluster.status().get("primary") == "pg2", 40, "pg2 is confirmed")
    cluster.wait_until(lambda: cluster.status()["state"] == "watching", 10, "the failover ends")
    assert "bypassed with a restart" in lab.monitor.failoverd("report", "--full").stdout
    assert cluster.ledger.lost_on(cluster.pg2) == ()
    wait_until_all_stream(cluster)


def test_rebuild_ignores_a_faulty_archive_and_check_names_a_dormant_cleanup(lab):
    cluster, archive = archiving(lab, lab.pair(synchronous=False))
    leave_timeline(lab, archive, 2)
    rebuilt(cluster, "pg2")
    archive.slow_down(HANGS)
    rebuilt(cluster, "pg2")
    cluster.pg1.configure({"archive_cleanup_command": "pg_archivecleanup /nowhere %r"})
    cluster.pg1.reload()
    assert "archive_cleanup_command is set" in warnings(lab)


@pytest.mark.systemd
@pytest.mark.timeout(900)
@pytest.mark.parametrize("loses_host", [False, True])
def test_production_cluster_fails_over_with_unarchived_wal_and_is_restored(lab, loses_host):
    production = Production.build(lab)
    cluster, archive, old = production.cluster, production.archive, production.cluster.primary
    archive.back_up(old)
    archive.slow_down(HANGS)
    fill(old, 40)
    if loses_host:
        cluster.power_off(old)
        archive.repair()
    else:
        cluster.kill_postmasters(old)
    cluster.wait_until(cluster.promotions, RECOVERY_S, "the standby is promoted")
    if loses_host:
        cluster.wait_until(
            lambda: "archives WAL." in cluster.monitor.failoverd("report").stdout,
            RECOVERY_S,
            "no gap",
        )
        cluster.power_on(old)
    cluster.wait_until_recovered()
    archive.repair()
    cluster.ledger.stop()
    archive.wait_until_complete(cluster.primary, 120)
    assert cluster.ledger.lost_on(restored(lab, archive)) == cluster.ledger.lost_on(cluster.primary)


def cluster_with_hanging_archive(lab, **options):
    archives = []

    def create(cluster):
        cluster.create_cluster()
        archives.append(Archive.create(lab, cluster.servers))

    cluster = InstalledCluster.build(lab, create=create, **options)
    archives[0].slow_down(HANGS)
    return cluster, archives[0]


@pytest.mark.systemd
def test_segment_that_a_parallel_archiver_skipped_is_archived_after_a_lost_host(lab):
    cluster, archive = cluster_with_hanging_archive(lab)
    pg1, pg2 = cluster.servers
    archive.repair()
    archive.work_in_parallel()
    pg2.sql("alter system set wal_keep_size = '128MB'")  # Otherwise the gap may only be reported.
    pg2.sql("select pg_reload_conf()")
    archive.wait_until_complete(pg1)
    archive.slow_down(HANGS)
    noise = "select string_agg(sha512(n::text::bytea), '') from generate_series(1, 230000) n"
    names = []
    for content in (noise, "'small'"):
        pg1.sql(f"select pg_logical_emit_message(true, 'test', ({content}))")
        names.append(pg1.sql("select pg_walfile_name(pg_switch_wal())"))
    end = pg1.sql("select pg_logical_emit_message(true, 'test', '')")
    pg2.wait_for_sql(f"select pg_last_wal_replay_lsn() >= '{end}'", "t")
    archive.repair()
    wait_until(lambda: names[1] in archive.files(), 30, "the later file", interval_s=0.02)
    cluster.power_off(pg1)
    assert names[0] not in archive.files()
    cluster.wait_until(
        lambda: "archives WAL." in cluster.monitor.failoverd_output("report"), RECOVERY_S, "no gap"
    )
    archive.wait_until_complete(pg2, 40)


@pytest.mark.systemd
def test_primary_that_is_lost_while_it_copies_a_segment_to_the_archive_is_replaced(lab):
    cluster = InstalledCluster.build(lab)
    pg1, pg2 = cluster.servers
    pg2.sql("alter system set restore_command = 'cp /var/lib/postgresql/%f %p'")
    pg2.sql("select pg_reload_conf()")
    name = pg1.sql("select pg_walfile_name(pg_current_wal_lsn())")
    pg2.run(["truncate", "-s", "8192", f"/var/lib/postgresql/{name}"], user="postgres")
    cluster.power_off(pg1)
    cluster.wait_until(lambda: cluster.status()["primary"] == "pg2", 50, "pg2 takes over")
    assert f"truncated {name}" in cluster.monitor.failoverd_output("report", "--full")
    cluster.wait_until(lambda: not is_bypassed(pg2), RECOVERY_S, "the prefix is removed")


def is_bypassed(server):
    return "PG_VERSION" in (server.data / "postgresql.auto.conf").read_text()


@pytest.mark.systemd
@pytest.mark.parametrize("options", [{"settings": {"synchronous": "managed"}}, {"keeper": True}])
def test_lost_synchronous_primary_is_replaced_promptly_and_the_gap_is_named(lab, options):
    cluster, _ = cluster_with_hanging_archive(lab, **options)
    (pg1, pg2), output = cluster.servers, cluster.monitor.failoverd_output
    cluster.wait_until(
        lambda: cluster.status()["synchronous"]["in_force"], RECOVERY_S, "the guarantee is in force"
    )
    fill(pg1, 20)
    cluster.power_off(pg1)
    cluster.wait_until(lambda: cluster.primary is pg2, 55, "pg2 takes over before limits.salvage")
    cluster.assert_nothing_lost()
    cluster.wait_until(
        lambda: "gap in the WAL archive" in output("status"), 60, "the status names the gap"
    )
    assert "gap in the WAL archive" in output("ack")
    assert "gap in the WAL archive" not in output("status")


@pytest.mark.systemd
@pytest.mark.parametrize("fault", ["power_cut", "daemon_kill"])
def test_failover_that_is_interrupted_during_the_bypass_recovers(lab, fault):
    cluster, archive = cluster_with_hanging_archive(lab, settings={"rejoin_delay": "1s"})
    pg1, pg2 = cluster.servers
    command = pg2.sql("show restore_command")
    cluster.kill_postmasters(pg1)
    cluster.wait_until(lambda: is_bypassed(pg2), 60, "the bypass begins")
    if fault == "power_cut":
        cluster.power_off(pg2, keep_metadata=True)
        cluster.power_on(pg2)
    else:
        cluster.monitor.systemctl("kill", "--signal=KILL", "failoverd")
    cluster.wait_until_recovered(150)
    cluster.assert_nothing_lost()
    cluster.assert_never_two_primaries()
    archive.repair()
    cluster.wait_until(
        lambda: not any(map(is_bypassed, cluster.servers)), RECOVERY_S, "the prefix is removed"
    )
    pg2.wait_for_sql("show restore_command", command)

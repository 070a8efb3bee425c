"""Barman streams through a failover and a switchover, and restores to a time after both."""

import shutil

import pytest

from tests.lab.harness.clusters.booted import RECOVERY_S
from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.harness.hosts.monitor import LENIENT
from tests.lab.harness.operators.newcomer import fixes
from tests.lab.harness.operators.restore import TIMELINE, restart_clients, stop_clients
from tests.lab.harness.services.barman import RESTORE_COMMAND, Barman
from tests.support.written import block

pytestmark = [
    pytest.mark.lab,
    pytest.mark.systemd,
    pytest.mark.campaign,
    pytest.mark.timeout(400),
    pytest.mark.skipif(not shutil.which("barman-wal-restore"), reason="it needs Barman"),
]

STEPS = "select string_agg(name, ', ') from steps"


def run(cluster, *words):
    output = cluster.monitor.failoverd_output(*words)
    print("$ failoverd", *words, f"\n{output}")  # noqa: T201
    return output


def run_from_page(host, user, command, **replacements):
    script = block("backups.md", command, __file__, **replacements)
    result = host.run(["sh", "-ec", script], user=user, timeout_s=120)
    print(f"$ {script}\n{result.stdout}{result.stderr}")  # noqa: T201


def wait_until_well(cluster):
    cluster.wait_until_protected()
    cluster.wait_until(lambda: "All is well" in cluster.status()["headline"][0], 60, "all is well")


def fail_over(cluster, barman):
    pg1, pg2 = cluster.servers
    cluster.kill_postmasters(pg1)
    cluster.wait_until(lambda: cluster.primary is pg2, RECOVERY_S, "pg2 takes over")
    pg2.sql("insert into steps values ('failover')")
    barman.wait_until_complete(pg2)
    wait_until_well(cluster)


def switch_over_while_barman_is_away(cluster, barman):
    pg1, pg2 = cluster.servers
    pg1.wait_for_sql("select slot_name from pg_replication_slots where restart_lsn is not null",
                     "failoverd_consumers")  # fmt: skip
    barman.barman("receive-wal", "--stop", "main")
    for _ in range(3):
        pg2.sql("select pg_logical_emit_message(false, 'lab', ''); select pg_switch_wal()")
    pg2.sql("checkpoint")
    end = pg2.sql("select pg_current_wal_lsn()")
    pg1.wait_for_sql(f"select pg_last_wal_replay_lsn() >= '{end}'", "t")
    pg1.sql("checkpoint")
    assert "pg2 is now a standby of pg1" in run(cluster, "switchover", "--yes")
    pg1.sql("insert into steps values ('switchover'); checkpoint")
    barman.wait_until_complete(pg1)
    wait_until_well(cluster)


def restore(cluster, barman, time):
    pg1 = cluster.servers[0]
    stop_clients(cluster)
    assert "takes the slot barman on pg1" in run(cluster, "maintenance", "on", "pg1", "--restore")
    pg1.systemctl("stop", pg1.service)
    pg1.run(["find", pg1.data_dir, "-mindepth", "1", "-delete"])
    replacements = {"2026-05-01 03:12:00+00": time, "/var/lib/postgresql/15/main": pg1.data_dir}
    run_from_page(barman, "barman", "barman recover", **replacements)
    pg1.systemctl("start", pg1.service)
    pg1.wait_for_sql("select pg_is_in_recovery()", "f", 90)
    return run(cluster, "adopt", "pg1", "--yes")


def test_barman_follows_both_changes_of_primary_and_restores_across_them(lab):
    cluster = InstalledCluster(lab, 1, InstalledCluster.server_kind)
    cluster.create_cluster()
    pg1, pg2 = cluster.servers
    pg1.sql(
        "select pg_create_physical_replication_slot('pg2', true); create table steps (name text)"
    )
    pg2.sql("alter system set primary_slot_name = 'pg2'; select pg_reload_conf()")
    barman = Barman.create(lab, cluster.servers, __file__)
    cluster.run_setup()
    cluster.reconfigure({"failover": LENIENT})
    print(cluster.setup_output)  # noqa: T201
    assert barman.address not in cluster.setup_output
    assert {server.sql("show restore_command") for server in cluster.servers} == {RESTORE_COMMAND}
    cluster.start_clients()
    wait_until_well(cluster)
    assert "barman" not in run(cluster, "check")
    barman.wait_until_complete(pg1)
    barman.barman("backup", "--wait", "main")

    fail_over(cluster, barman)
    switch_over_while_barman_is_away(cluster, barman)
    barman.barman("check", "main")

    before = pg1.sql("select clock_timestamp()")
    pg1.sql("delete from steps")
    barman.wait_until_complete(pg1)
    barman.wait_until_complete(pg1)  # Barman is now a whole segment beyond the restore's target.
    assert "asks Barman for incomplete segments" not in restore(cluster, barman, before)
    assert (pg1.sql(STEPS), pg1.sql(TIMELINE)) == ("failover, switchover", "00000004")
    assert {server.sql("show restore_command") for server in cluster.servers} == {RESTORE_COMMAND}
    checks = run(cluster, "check")
    for fix in (*fixes(checks, "FAIL"), *fixes(checks, "warn")):
        cluster.server(fix.host).run(["sh", "-ec", fix.words], user=fix.user)
    assert "FAIL" not in run(cluster, "check")

    assert "The consumer of the slot barman has not resumed" in run(cluster, "status")
    restart_clients(cluster)
    run_from_page(barman, "barman", "--reset")
    barman.wait_until_streaming(pg1)
    barman.barman("backup", "--wait", "main")
    wait_until_well(cluster)
    assert pg2.sql(STEPS) == "failover, switchover"

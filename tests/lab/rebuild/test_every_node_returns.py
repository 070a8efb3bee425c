"""Whatever took a node out, it becomes a standby again: by itself, or by the printed command."""

from datetime import datetime

import pytest

from tests.lab.harness.clusters.booted import HAS_SYNCHRONOUS_STANDBY, RECOVERY_S
from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.harness.hosts.debian import ETC
from tests.lab.harness.hosts.server import DATA_DIR

pytestmark = [pytest.mark.lab, pytest.mark.systemd, pytest.mark.campaign, pytest.mark.timeout(600)]

QUICK_REJOIN_S = 13
"""The promised 15 s, less the interval at which an unreachable host is tried."""
BOOT_S = 10
NEW_PLACE = "/data/main"
MOVE = f"""
install -d -o postgres -g postgres /data
mv {DATA_DIR} {DATA_DIR}.old
cp -a {DATA_DIR}.old {NEW_PLACE}
sed -i "s,^data_directory.*,data_directory = '{NEW_PLACE}'," {ETC}/postgresql.conf
"""


def wait_for_status(cluster, words):
    def status():
        text = " ".join(cluster.monitor.failoverd_output("status").split())
        return text if words in text else ""

    return cluster.wait_until(status, RECOVERY_S, f"status says {words!r}")


def check_output(cluster):
    return " ".join(cluster.monitor.failoverd("check", check=False, timeout_s=120).stdout.split())


def events(cluster, words, since=0):
    return [r["event"] for r in cluster.log_records()[since:] if words in r["event"]]


def rejoin_time_s(cluster, server, since):
    """Wait until a booted node has rejoined. Return how long that took once it was reached."""

    def logged_at(words):
        records = cluster.log_records()[since:]
        return [datetime.fromisoformat(r["timestamp"]) for r in records if words in r["event"]]

    rejoined_at = cluster.wait_until(
        lambda: logged_at(f"{server.name} is a standby of"), RECOVERY_S, "it has rejoined"
    )
    return (rejoined_at[0] - logged_at(f"{server.name} was stopped and")[0]).total_seconds()


def test_standby_whose_wal_is_gone_is_rebuilt_only_with_the_key(lab):
    cluster = InstalledCluster.build(lab, settings={"rejoin_delay": "1s"})
    assert "automatic: true" in (cluster.monitor.etc / "config.yaml").read_text()
    cluster.reconfigure({"rebuild": {"automatic": False}})
    pg1, pg2 = cluster.servers
    cluster.power_off(pg2)
    pg1.sql("alter system set wal_keep_size = '16MB'")
    pg1.sql("select pg_reload_conf()")
    for _ in range(10):
        pg1.sql("select pg_logical_emit_message(true, 'x', 'y'), pg_switch_wal(); checkpoint")
    cluster.power_on(pg2)

    wait_for_status(cluster, "failoverd rebuild pg2")
    status = wait_for_status(cluster, "has already been removed")
    assert "pg2 would take over" not in status
    assert "failoverd rebuild pg2" in check_output(cluster)
    assert not events(cluster, "base backup")

    cluster.reconfigure({"rebuild": {"automatic": True}})
    cluster.wait_until_protected()
    cluster.wait_until(
        lambda: events(cluster, "started from a new base backup"), RECOVERY_S, "the copy is logged"
    )
    assert pg2.run(["sh", "-c", f"cat {DATA_DIR}.failoverd/old-*/failoverd.behind"]).stdout


def test_primary_whose_data_was_deleted_is_replaced_and_rebuilt_on_command(lab):
    cluster = InstalledCluster.build(lab, settings={"rejoin_delay": "1s"})
    pg1, pg2 = cluster.servers
    pg1.run(["sh", "-c", f"rm -rf {DATA_DIR}/* || rm -rf {DATA_DIR}/*"])
    cluster.wait_until(lambda: cluster.primary is pg2, 150, "pg2 takes over")
    cluster.assert_never_two_primaries()

    status = wait_for_status(cluster, "failoverd rebuild pg1")
    assert f"no data directory at {DATA_DIR}" in status
    assert "was unreachable" not in status
    check = check_output(cluster)
    assert "failoverd rebuild pg1" in check
    assert "automatically" not in check
    assert "SSH" not in check
    assert "pg1 lost its data directory" in status
    report = cluster.monitor.failoverd_output("report")
    assert "does not respond." not in report
    assert "Run `failoverd status` for the way to bring it back." in report
    refused = cluster.monitor.failoverd("rejoin", "pg1", "--yes", check=False)
    assert "failoverd rebuild pg1" in refused.stderr
    cluster.monitor.failoverd("rebuild", "pg1", "--yes", timeout_s=180)
    cluster.wait_until_protected()


def test_standby_returns_after_its_data_directory_was_moved(lab):
    cluster = InstalledCluster.build(lab)
    monitor, (_, pg2) = cluster.monitor, cluster.servers
    monitor.failoverd("rebuild", "pg2", "--yes", timeout_s=180)  # This writes a password file.
    monitor.failoverd("maintenance", "on", "pg2", timeout_s=120)
    pg2.systemctl("stop", pg2.service)
    pg2.run(["sh", "-ec", f"{MOVE}mv {NEW_PLACE}/standby.signal /data"])
    assert pg2.run(["systemctl", "start", pg2.service], check=False).returncode != 0
    pg2.run(["mv", "/data/standby.signal", NEW_PLACE])
    pg2.systemctl("start", pg2.service)

    wait_for_status(cluster, "failoverd accept pg2")
    pg2.wait_for_sql("select status from pg_stat_wal_receiver", "streaming")
    assert "failoverd setup" in monitor.failoverd("accept", "pg2", "--yes").stdout
    monitor.failoverd("setup", "--yes", check=False, timeout_s=300)
    monitor.failoverd("maintenance", "off", "pg2", timeout_s=120)
    cluster.wait_until_protected()
    assert DATA_DIR not in pg2.show("ExecStartPre")
    monitor.failoverd("check", timeout_s=120)


def test_old_primary_that_follows_its_successor_at_boot_has_not_diverged(lab):
    cluster = InstalledCluster.build(lab, standbys=2)
    pg1, pg2, _ = cluster.servers
    cluster.monitor.failoverd("switchover", "--to", "pg2", "--yes", timeout_s=120)
    cluster.wait_until_protected()
    for server in cluster.servers:
        line = "synchronous_standby_names = 'pg1, pg2, pg3'\n"
        server.run(["tee", "-a", f"{ETC}/postgresql.conf"], input=line)
        server.systemctl("reload", server.service)
    pg2.wait_for_sql(HAS_SYNCHRONOUS_STANDBY, "t")
    cluster.monitor.failoverd("ack", check=False)
    cluster.wait_until_protected()

    cluster.shut_down(pg2)
    cluster.wait_until(lambda: cluster.primary is pg1, RECOVERY_S, "pg1 takes over")
    earlier = len(cluster.log_records())
    cluster.power_on(pg2)
    # The shutdown's switchover has guarded pg2, so nothing is logged when its host is reached.
    cluster.wait_until(
        lambda: events(cluster, "pg2 is a standby of", earlier),
        BOOT_S + QUICK_REJOIN_S,
        "it has rejoined",
    )
    cluster.wait_until_protected()

    cluster.assert_nothing_lost()
    assert events(cluster, "of WAL that pg1 lacks", earlier) == []
    assert events(cluster, "base backup", earlier) == []


def test_old_primary_rejoins_quickly_and_a_standby_that_missed_the_failover_follows(lab):
    cluster = InstalledCluster.build(lab, standbys=2, settings={"synchronous": "managed"})
    pg1, pg2, pg3 = cluster.servers
    cluster.power_off(pg3)
    cluster.wait_until_protected()
    cluster.kill_postmasters(pg1)
    cluster.wait_until(lambda: cluster.primary is pg2, RECOVERY_S, "pg2 takes over")
    cluster.wait_until(
        lambda: events(cluster, "pg1 is a standby of pg2"), 45, "it does not wait for pg3"
    )

    cluster.power_on(pg3)
    cluster.wait_until_protected()
    cluster.assert_nothing_lost()


def test_old_primary_is_quick_after_a_power_loss_unless_it_has_commits_to_inspect(lab):
    cluster = InstalledCluster.build(lab)
    pg1, pg2 = cluster.servers
    for client in (cluster.ledger, cluster.second_client):
        client.stop()
    pg2.wait_for_sql("select count(*) from ledger", pg1.sql("select count(*) from ledger"))
    cluster.power_off(pg1)
    cluster.wait_until(
        lambda: cluster.status()["nodes"]["pg1"]["job"] == "owed_guard",
        RECOVERY_S,
        "pg2 takes over",
    )
    cluster.power_on(pg1)
    took_s = rejoin_time_s(cluster, pg1, 0)

    cluster.monitor.failoverd("ack")
    cluster.wait_until(
        lambda: cluster.status()["dead_man"]["armed"], RECOVERY_S, "the switch is armed"
    )
    cluster.isolate(pg2)
    pg2.sql("create table only_here ()")
    cluster.wait_until(lambda: cluster.status()["primary"] == "pg1", RECOVERY_S, "pg1 takes over")
    cluster.heal()
    wait_for_status(cluster, "A full copy keeps them")
    cluster.monitor.failoverd("maintenance", "on", "pg2")
    assert cluster.status()["nodes"]["pg2"]["job"] == "quarantined"
    assert took_s < QUICK_REJOIN_S


def test_rejoin_on_a_full_disk_names_the_cause_and_succeeds_once_there_is_room(lab):
    cluster = InstalledCluster.build(lab, settings={"rejoin": "manual", "rejoin_delay": "1s"})
    pg1, pg2 = cluster.servers
    cluster.kill_postmasters(pg1)
    cluster.wait_until(lambda: cluster.primary is pg2, RECOVERY_S, "pg2 takes over")
    wait_for_status(cluster, "fenced")
    # Leave room to record the start of the rejoin, but for nothing after it.
    disk = DATA_DIR.rpartition("/")[0]
    pg1.run(["sh", "-ec", f"""
        cp -a {disk} /tmp/moved; mount -t tmpfs -o size=400m tmpfs {disk}
        cp -a /tmp/moved/. {disk}; chown postgres {disk}
        cat /dev/zero >{disk}/filler || truncate -s -8K {disk}/filler
    """])  # fmt: skip
    pg2.sql("create table wide as select generate_series(1, 100000)")
    cluster.reconfigure({"rejoin": "auto"})

    wait_for_status(cluster, f"the disk of {DATA_DIR} is full")
    cluster.wait_until(
        lambda: "keeps trying slowly" in check_output(cluster), 200, "the quick attempts end"
    )
    pg1.run(["rm", f"{disk}/filler"])
    cluster.wait_until_protected()

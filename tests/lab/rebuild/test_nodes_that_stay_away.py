"""A node that PostgreSQL alone would leave out returns by itself, or by the printed command."""

import re

import pytest

from tests.lab.harness.clusters.booted import RECOVERY_S
from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.harness.clusters.with_rejoin import planned, wait_until_all_stream
from tests.lab.harness.hosts.monitor import LENIENT
from tests.lab.harness.hosts.powered import PgdgServer
from tests.lab.harness.hosts.server import DATA_DIR, PORT, SOCKET_DIR
from tests.support.waiting import NotYetError, wait_until

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.timeout(400)]

NEW_ADDRESS = "192.0.2.21"


def wait_for_status(monitor, pattern):
    def search():
        text = monitor.failoverd("status", check=False).stdout
        if match := re.search(pattern, text):
            return match
        raise NotYetError(text)

    return wait_until(search, 60, f"the status shows {pattern}", interval_s=1)


@pytest.mark.systemd
def test_old_primary_rejoins_despite_torn_lock_files(lab):
    cluster = InstalledCluster(lab, 1, PgdgServer)
    cluster.create_cluster()
    for server in cluster.servers:
        server.configure({"unix_socket_directories": f"{SOCKET_DIR}, {DATA_DIR}"})
        server.systemctl("restart", server.service)
    cluster.run_setup()
    cluster.reconfigure({"rejoin_delay": "1s", "failover": LENIENT})
    cluster.start_clients()
    cluster.wait_until_protected()
    pg1, pg2 = cluster.servers

    cluster.power_off(pg1)
    lock = pg1.data / f".s.PGSQL.{PORT}.lock"
    assert lock.exists()
    lock.write_text("")
    (pg1.data / "postmaster.pid").write_bytes(b"torn\xff\0\0")
    cluster.wait_until(lambda: cluster.primary is pg2, RECOVERY_S, "pg2 takes over")
    cluster.power_on(pg1)
    cluster.wait_until_protected(60)
    cluster.assert_never_two_primaries()


@pytest.mark.systemd
def test_standby_follows_the_primary_to_its_new_address(lab):
    """Follow the procedure in docs/nodes.md."""
    cluster = InstalledCluster.build(lab)
    (pg1, pg2), monitor = cluster.servers, cluster.monitor
    old_address = pg1.address
    monitor.failoverd("maintenance", "on", "pg1")
    cluster.shut_down(pg1)
    pg1.address, renumber = NEW_ADDRESS, ["sed", "-i", f"s/{old_address}/{NEW_ADDRESS}/"]
    pg2.run([*renumber, pg2.sql("show hba_file")])
    pg2.sql("select pg_reload_conf()")
    cluster.power_on(pg1)
    pg1.wait_for_systemd()

    config = monitor.etc / "config.yaml"
    config.write_text(config.read_text().replace(old_address, NEW_ADDRESS))
    monitor.run([*renumber, "/root/.ssh/config", "/root/.ssh/known_hosts"])
    monitor.failoverd("reload")
    status = wait_for_status(monitor, "(?s): failoverd accept pg1.*no SSH host key is known").string
    assert "has changed" not in status
    monitor.failoverd("accept", "--yes", "pg1")
    pg1.wait_for_sql("select pg_is_in_recovery()", "f", timeout_s=60)
    monitor.failoverd("maintenance", "off", "pg1")
    cluster.repeat_setup()
    pg2.wait_for_sql("select sender_host from pg_stat_wal_receiver", NEW_ADDRESS, 45)

    wait_for_status(monitor, "All is well")
    monitor.failoverd("switchover", "--yes", timeout_s=90)
    cluster.wait_until_protected(60)


@pytest.mark.systemd
def test_printed_command_ends_the_recovery_of_the_whole_cluster(lab):
    cluster = InstalledCluster.build(lab)
    cluster.monitor.systemctl("stop", "failoverd")
    for server in cluster.servers:
        server.systemctl("stop", server.service)
        server.run(["touch", f"{DATA_DIR}/standby.signal"], user="postgres")
    for server in cluster.servers:
        server.systemctl("start", server.service)
    cluster.monitor.systemctl("start", "failoverd")

    step = r"every node is in recovery.*\n1\. .*:\s+sudo -u postgres (.* # on (\w+))"
    match = wait_for_status(cluster.monitor, step)
    assert all(server.in_recovery for server in cluster.servers)
    cluster.server(match[2]).run(["sh", "-ec", match[1]], user="postgres")
    cluster.wait_until_protected(60)
    wait_for_status(cluster.monitor, "All is well")
    cluster.assert_nothing_lost()
    cluster.assert_never_two_primaries()


def test_standby_that_accepts_no_connections_is_diagnosed_in_another_language(lab):
    cluster = planned(lab, rate=20)
    pg1, pg2, monitor = cluster.pg1, cluster.pg2, lab.monitor
    pg2.pg_ctl_stop()
    pg2.run(["cp", "-r", "/usr/lib/locale", "/opt/locale"])
    pg2.run(["localedef", "-i", "ru_RU", "-f", "UTF-8", "/opt/locale/ru_RU.UTF-8"], check=False)
    pg2.run(["mount", "--bind", "/opt/locale", "/usr/lib/locale"])
    monitor.failoverd("maintenance", "on", "pg2")
    pg2.run(["find", DATA_DIR, "-mindepth", "1", "-delete"])
    pg2.clone_from(pg1, settings={"lc_messages": "ru_RU.UTF-8"}, start=False)
    pg2.run(["sh", "-c", f"rm {DATA_DIR}/pg_wal/0*"])
    pg1.sql("select pg_drop_replication_slot(slot_name) from pg_replication_slots")
    pg1.sql("alter system set wal_keep_size = 0")
    pg1.reload()
    for _ in range(3):
        pg1.sql("select pg_logical_emit_message(true, 'x', 'y'), pg_switch_wal(); checkpoint")
    start = [f"{pg2.bin_dir}/pg_ctl", "-D", DATA_DIR, "-l", "/dev/null", "-W", "start"]
    pg2.run(["env", "LC_ALL=C.UTF-8", *start], user="postgres")  # Otherwise the log is ASCII.
    monitor.failoverd("maintenance", "off", "pg2")

    match = wait_for_status(monitor, r"(?s)failoverd (rebuild \w+).*pg2 needs the WAL file .*ВАЖНО")
    assert "The standby pg2 is starting up." in match.string
    assert "failoverd rebuild pg2" in monitor.failoverd("check", check=False, timeout_s=90).stdout
    monitor.failoverd(*match[1].split(), "--yes", timeout_s=120)
    wait_until_all_stream(cluster)

    pg2.pg_ctl_stop()
    pg2.configure({"hot_standby": "off"})
    pg2.start()
    match = wait_for_status(monitor, r"(?s)failoverd (rejoin \w+).*hot_standby is off")
    pg2.configure({"hot_standby": "on"})
    monitor.failoverd(*match[1].split(), "--yes", timeout_s=120)
    wait_until_all_stream(cluster)


@pytest.mark.systemd
def test_standby_that_logs_only_to_journald_is_diagnosed_or_the_journal_is_named(lab):
    cluster = InstalledCluster.build(lab, kind=PgdgServer)
    (_, pg2), monitor = cluster.servers, cluster.monitor
    monitor.failoverd("maintenance", "on", "pg2")
    pg2.sql("alter system set logging_collector = off")
    pg2.sql("alter system set primary_slot_name = 'absent'")
    pg2.systemctl("stop", pg2.service)
    pg2.run(["sh", "-c", f"rm {DATA_DIR}/pg_wal/0*"])
    pg2.systemctl("start", "--no-block", pg2.service)
    monitor.failoverd("maintenance", "off", "pg2")

    cause, command = '"absent" does not exist', wait_for_status(monitor, "`(journalctl .*?)`")[1]
    cluster.wait_until(
        lambda: cause in pg2.run(command.split()).stdout, 20, "the command shows the cause"
    )
    pg2.run(["sh", "-c", "chmod -R a+rX /run/log/journal /var/log/journal"], check=False)
    wait_for_status(monitor, cause)

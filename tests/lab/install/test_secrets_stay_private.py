"""No password and no row can be read on the network, in a log or in a base backup."""

import hashlib

import pytest

from tests.lab.detection.certificates import give_certificate
from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.harness.hosts.package import (
    PackagedCluster,
    debian_package,
    debian_package_of,
    install,
)
from tests.lab.harness.hosts.powered import DebianServer, PgdgServer
from tests.support.releases import PREVIOUS

pytestmark = [pytest.mark.lab, pytest.mark.systemd, pytest.mark.campaign, pytest.mark.timeout(900)]

MARK, CONTROL = "a row that nobody may overhear", "a query that anybody may overhear"
OWN_PASSWORD = "'s word"
"""A part of the password with which the standby was cloned. Its apostrophe is often escaped."""
UNENCRYPTED = """
select usename || ' as ' || application_name from pg_stat_ssl join pg_stat_activity using (pid)
 where usename <> 'application' and client_addr is not null and not ssl
"""
NOTE = "To encrypt and verify failoverd's connections: failoverd setup"


def passwords(cluster):
    files = (cluster.monitor.etc / name for name in ("password", "replication", "health"))
    return [OWN_PASSWORD, *(file.read_text().strip() for file in files if file.exists())]


def files_with(host, texts, *paths):
    """Return the files on a host that contain any of the texts."""
    search = ["grep", "-rlF", "-f", "-", *paths]
    result = host.run(search, input="\n".join(texts), check=False)
    assert result.returncode in (0, 1), result.stderr
    return result.stdout.split()


def passwords_in_base_backup(cluster, server):
    backup = "/var/tmp/backup"
    take = [f"{server.bin_dir}/pg_basebackup", "-D", backup, "-c", "fast", "--no-sync"]
    server.run(["tee", "-a", server.sql("show hba_file")], input="local replication all peer\n")
    server.sql("select pg_reload_conf()")
    server.run(["rm", "-rf", backup])
    server.run([*take, "-h", server.socket_dir], user="postgres")
    return files_with(server, passwords(cluster), backup)


def edit_rules(cluster, script):
    for server in cluster.servers:
        server.run(["sed", "-i", script, server.sql("show hba_file")], user="postgres")
        server.sql("select pg_reload_conf()")


def assert_all_encrypted(cluster):
    for server in cluster.servers:
        server.wait_for_sql(UNENCRYPTED, "", 30)
        in_use = server.sql("select conninfo from pg_stat_wal_receiver")
        assert server is cluster.primary or "channel_binding=require" in in_use


def test_setup_failover_rejoin_and_copy_disclose_nothing(lab):
    cluster, capture = InstalledCluster(lab, 1, DebianServer), lab.directory / "packets"
    cluster.has_defaults = True
    cluster.create_cluster()
    old, new = cluster.servers
    with lab.network.capture(capture):
        cluster.run_setup("--applications", "balancer")
        cluster.start_clients()
        cluster.wait_until_protected()
        assert_all_encrypted(cluster)
        assert NOTE not in cluster.monitor.failoverd_output("status")
        old.sql(f"create table private as select text '{MARK}' as mark")
        sync = ["curl", "-sf", f"http://{new.address}:8008/synchronous"]
        cluster.wait_until(lambda: not new.run(sync, check=False).returncode, 30, "pg2 asks pg1")
        assert not passwords_in_base_backup(cluster, new)

        cluster.power_off(old)
        cluster.wait_until(lambda: cluster.primary is new, 60, "pg2 takes over")
        new.sql("update private set mark = mark")
        cluster.power_on(old)
        cluster.wait_until_protected()
        cluster.monitor.failoverd("rebuild", "pg1", "--yes", timeout_s=180)
        cluster.wait_until_protected()
        assert old.sql("select mark from private") == MARK
        assert_all_encrypted(cluster)
        plain = f"host={new.address} user=application dbname=postgres sslmode=disable"
        old.run([f"{old.bin_dir}/psql", plain, "-c", f"select '{CONTROL}'"])

    secrets, packets = passwords(cluster), capture.read_bytes()
    assert CONTROL.encode() in packets
    assert not [text for text in (MARK, *secrets) if text.encode() in packets]
    monitor = cluster.monitor
    logs = [monitor.log_text, cluster.setup_output, monitor.failoverd("report").stdout]
    logs += [server.server_log_text for server in cluster.servers]
    lines = "\n".join(logs).splitlines()
    assert not [line for line in lines if any(secret in line for secret in secrets)]
    assert not files_with(monitor, secrets, "/var/lib/failoverd", "/etc/failoverd/setup.json")
    assert not any(passwords_in_base_backup(cluster, server) for server in cluster.servers)
    cluster.assert_nothing_lost()


def test_certificate_that_is_renewed_while_ssh_is_down_interrupts_nothing(lab):
    cluster = InstalledCluster.build(lab, defaults=True)
    primary, monitor = cluster.primary, cluster.monitor
    for server in cluster.servers:
        lab.network.drop(monitor, server, port=22)
        give_certificate(server, days_left=90)
        server.sql("select pg_reload_conf()")
    since = primary.sql("select now()")
    monitor.systemctl("restart", "failoverd-keeper", "failoverd")
    standby = cluster.servers[1]
    standby.run(["sh", "-c", f"kill {standby.sql('select pid from pg_stat_wal_receiver')}"])
    roles = f"""select count(distinct usename) from pg_stat_activity where state is not null
        and usename not in ('application', 'postgres') and backend_start > '{since}'"""
    primary.wait_for_sql(roles, "3", 60)
    cluster.wait_until(lambda: cluster.status()["keeper"]["state"] == "streaming", 60, "it streams")
    cluster.ledger.wait_for(200)
    assert cluster.status()["nodes"]["pg1"]["role"] == "primary"
    assert not cluster.promotions()
    cluster.assert_nothing_lost()


def test_earlier_cluster_works_until_setup_converts_it_and_no_server_can_undo_that(lab):
    cluster = PackagedCluster(lab, 1, PgdgServer)
    monitor, (pg1, pg2) = cluster.monitor, cluster.servers
    cluster.create_cluster()
    cluster.prepare_login()
    install(monitor, debian_package_of(PREVIOUS.commit))
    cluster.repeat_setup("--keeper")
    cluster.start_clients()
    cluster.wait_until_protected()
    monitor.failoverd("switchover", "--yes", timeout_s=120)
    assert (pg1.data / "replication.pgpass").exists()

    edit_rules(cluster, "1i host all failoverd all password")
    password = (monitor.etc / "password").read_text().strip()
    hashed = hashlib.md5(f"{password}failoverd".encode(), usedforsecurity=False).hexdigest()
    pg2.sql(f"alter role failoverd password 'md5{hashed}'")

    install(monitor, debian_package())
    cluster.wait_until_protected()
    assert NOTE in monitor.failoverd_output("status")
    with cluster.commits_flowing("the conversion"):
        cluster.repeat_setup()
        assert "The verified login of failoverd from this host to pg1 fails" in cluster.setup_output
        assert pg2.sql("select count(*) from pg_authid where rolpassword like 'md5%'") == "0"
        monitor.systemctl("restart", "failoverd")
        cluster.wait_until_protected()
        assert NOTE in monitor.failoverd_output("status")
        edit_rules(cluster, "/failoverd all password/d")
        cluster.repeat_setup()
        cluster.wait_until_protected()
    assert NOTE not in monitor.failoverd_output("status")
    assert_all_encrypted(cluster)
    assert not any(passwords_in_base_backup(cluster, server) for server in (pg1, pg2))

    refusal = monitor.failoverd("set", "ssl=off", "--yes", check=False, timeout_s=60)
    assert "would lock failoverd out" in refusal.stderr
    pg1.sql("alter system set ssl = off")
    pg1.sql("select pg_reload_conf()")
    monitor.systemctl("restart", "failoverd")
    cluster.wait_until(
        lambda: "cannot prove its identity" in monitor.failoverd_output("check", timeout_s=60),
        90,
        "the daemon refuses pg1",
    )
    assert not pg1.sql(UNENCRYPTED)
    cluster.repeat_setup()
    cluster.wait_until_protected()
    cluster.assert_nothing_lost()

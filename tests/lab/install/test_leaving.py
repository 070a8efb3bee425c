"""`setup --undo` and the replacement of a lost monitor harm neither the primary nor replication."""

import pytest

from tests.lab.harness.clusters.booted import RECOVERY_S
from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.harness.hosts.powered import DebianServer, PoweredMonitor
from tests.lab.harness.hosts.server import DATA_DIR, REPLICATION_PASSWORD
from tests.lab.harness.operators.add_and_remove import Growing, our_files
from tests.lab.harness.operators.newcomer import Newcomer

pytestmark = [pytest.mark.lab, pytest.mark.timeout(500)]

SETUP = ("setup", "--yes", "--applications", "direct", "pg1", "pg2")
UNDO = ("setup", "--undo", "--yes")
ROLES = "select rolname from pg_roles where rolname ~ '^failoverd' order by 1"
KEYS = "/var/lib/postgresql/.ssh/authorized_keys"


def booted(test):
    return pytest.mark.systemd(pytest.mark.campaign(test))


def failoverd(monitor, *words, status=0):
    result = monitor.failoverd(*words, timeout_s=250, check=False)
    output = result.stdout + result.stderr
    with (monitor.directory.parent / "operator.txt").open("a") as log:
        log.write(f"$ failoverd {' '.join(words)}\n{output}\n")
    assert result.returncode == status, output
    return output


def is_writable(server):
    query = ["psql", "-XAtc", "select pg_is_in_recovery()"]
    return server.run(query, user="postgres", check=False).stdout.strip() == "f"


def assert_restarts(cluster, primary):
    primary.run(["systemctl", "restart", primary.service], check=False)
    cluster.wait_until(lambda: is_writable(primary), 10, "the primary accepts writes")
    cluster.assert_holds(lambda: is_writable(primary), 12, "it does so for longer than the TTL")


def wipe(monitor):
    monitor.systemctl("stop", "failoverd")
    monitor.run(["find", "/etc/failoverd", "/var/lib/failoverd/", "-mindepth", "1", "-delete"])


def second_monitor(cluster):
    """Boot another host, on which root has the same SSH login as on the first monitor."""
    new = cluster.lab.connected(PoweredMonitor("new", "192.0.2.5", cluster.lab.directory / "new"))
    script = "umask 077; mkdir -p /root/.ssh; cat >/root/.ssh/$0"
    for name in ("id_ed25519", "known_hosts", "config"):
        text = cluster.monitor.run(["cat", f"/root/.ssh/{name}"]).stdout
        new.run(["sh", "-ec", script, name], input=text)
    for file in new.etc.iterdir():
        file.unlink()
    return new


def assert_not_logged(servers, *secrets):
    """Search the servers' logs, from the call of `log_everything` if there was one."""
    for server in servers:
        log = server.server_log_text.rpartition('"log_statement" changed')[2]
        assert "statement:" in log
        leaks = [
            line
            for line in log.splitlines()
            if any(secret in line for secret in ("SCRAM-SHA-256$", "password=", *secrets))
        ]
        assert leaks == []


def log_everything(*servers):
    for server in servers:
        server.sql("alter system set log_statement = 'all'")
        server.sql("select pg_reload_conf()")


@booted
def test_primary_can_be_restarted_right_after_undo(lab):
    """The dead-man switch's watcher must not outlive the uninstallation."""
    cluster = InstalledCluster.build(lab)
    failoverd(cluster.monitor, *UNDO)
    assert_restarts(cluster, cluster.primary)
    assert [our_files(server) for server in cluster.servers] == [[], []]


@booted
def test_undo_on_a_replacement_monitor_removes_the_start_gate(lab):
    cluster = InstalledCluster.build(lab)
    primary = cluster.primary
    wipe(cluster.monitor)
    for role in primary.sql(ROLES).split():
        primary.sql(f"alter role {role} password null")  # as earlier releases instructed
    failoverd(cluster.monitor, *SETUP)
    assert primary.run(["cat", KEYS]).stdout.count("failoverd-host") == 1
    failoverd(cluster.monitor, *UNDO)
    assert "failoverd-start-gate" not in primary.systemctl("cat", primary.service)
    assert ([our_files(server) for server in cluster.servers], primary.sql(ROLES)) == ([[], []], "")
    assert_restarts(cluster, primary)


@booted
def test_undo_without_a_record_keeps_a_replaced_primary_fenced(lab):
    cluster = InstalledCluster(lab, 1, DebianServer)
    cluster.create_cluster()
    cluster.run_setup("--health-port", "8008")
    cluster.start_clients()
    cluster.wait_until_protected()
    (pg1, pg2), new = cluster.servers, second_monitor(cluster)
    assert "192.0.2.1 is still monitoring" in failoverd(new, *UNDO, "pg1", "pg2", status=1)
    cluster.power_off(pg1)
    cluster.wait_for_writes()
    cluster.power_off(cluster.monitor)
    assert "kept  pg1: whatever is installed" in failoverd(new, *UNDO, "pg1", "pg2", status=1)

    cluster.power_on(pg1)
    cluster.wait_until(
        lambda: new.run(["ssh", "pg1", "true"], check=False).returncode == 0,
        RECOVERY_S,
        "pg1 is up",
    )
    assert "pg1 is not the primary and has no" in failoverd(new, *UNDO, "pg1", "pg2", status=1)
    pg1.run(["systemctl", "restart", pg1.service], check=False, timeout_s=120)
    assert not is_writable(pg1)
    pg2.systemctl("restart", pg2.service)
    cluster.wait_for_writes()
    cluster.assert_never_two_primaries()

    pg1.run(["touch", f"{DATA_DIR}/standby.signal"], user="postgres")
    failoverd(new, *UNDO, "pg1", "pg2")
    assert "failoverd-start-gate" not in pg1.systemctl("cat", pg1.service)
    assert pg1.run(["id", "failoverd_health"], check=False).returncode != 0


@booted
def test_one_setup_on_a_new_host_replaces_a_lost_monitor(lab):
    cluster = InstalledCluster(lab, 1, DebianServer)
    cluster.create_cluster()
    (pg1, pg2), old = cluster.servers, cluster.monitor
    cluster.run_setup("--health-port", "8008")
    old_password = old.run(["cat", "/etc/failoverd/replication"]).stdout.strip()
    for server, upstream in ((pg2, pg1), (pg1, pg2)):  # as if each had once been rejoined
        conninfo = f"host={upstream.address} user=failoverd_replication password={old_password}"
        server.sql(
            f"alter system set primary_conninfo = '{conninfo} application_name={server.name}'"
        )
        server.sql("select pg_reload_conf()")
    cluster.start_clients()
    cluster.wait_until_protected()
    log_everything(pg1, pg2)
    new = second_monitor(cluster)
    assert "192.0.2.1 is monitoring this cluster" in failoverd(new, *SETUP, status=1)
    assert list(new.etc.iterdir()) == []

    cluster.power_off(old)
    postmaster = pg1.postmaster.pid
    assert "needs confirmation" in failoverd(new, "setup", *SETUP[2:], status=1)
    assert "This replaces the failoverd at 192.0.2.1" in failoverd(new, *SETUP)
    password = new.run(["cat", "/etc/failoverd/replication"]).stdout.strip()
    health = new.run(["cat", "/etc/failoverd/health"]).stdout.strip()
    for server in cluster.servers:
        access = server.run(["cat", KEYS, server.sql("show hba_file")]).stdout
        assert '"192.0.2.1"' not in access
        assert "192.0.2.1/32" not in access
        assert password in server.run(["cat", f"{DATA_DIR}/pgsql_tmp/replication.pgpass"]).stdout
        assert health in server.run(["cat", "/etc/failoverd-health/pgpass"]).stdout
    assert "Everything is already set up" in failoverd(new, "setup", "--yes")
    pg2.systemctl("restart", pg2.service)
    cluster.wait_until_recovered(30)
    assert pg1.postmaster.pid == postmaster

    assert "pg2 replicates as failoverd_replication" in failoverd(new, *UNDO)
    assert pg1.sql(ROLES) == "failoverd_replication"
    pg2.systemctl("restart", pg2.service)
    cluster.wait_until_recovered(30)
    assert_not_logged(cluster.servers, old_password, password, health)


@pytest.mark.campaign
def test_setup_and_undo_keep_secrets_out_of_the_server_logs(lab):
    operator = Newcomer(lab)
    pg1, pg2 = lab.servers
    # Setup names this standby, whose primary_conninfo contains a password.
    pg2.pg_ctl_stop()
    operator.types(f"sed -i 's/application_name=[^ ]* //' {DATA_DIR}/postgresql.auto.conf", pg2)
    pg2.start()
    log_everything(pg1, pg2)
    done = operator.types(f"failoverd {' '.join(SETUP)}")
    assert "- pg2: application_name=pg2" in done.stdout, done
    # Without the files of the first run, the second one replaces it.
    done = operator.types(f"rm /etc/failoverd/*; failoverd {' '.join(SETUP)}")
    assert "- pg1 and pg2: revoke the old SSH key" in done.stdout, done
    done = operator.types(f"rm /etc/failoverd/*; failoverd {' '.join(UNDO)} pg1 pg2")
    assert done.returncode == 0, done
    assert (our_files(pg1), our_files(pg2), pg1.sql(ROLES)) == ([], [], "")
    pg2.pg_ctl_stop()
    pg2.start()
    pg2.wait_until_streaming()
    assert_not_logged(lab.servers, REPLICATION_PASSWORD)


@pytest.mark.campaign
def test_add_keeps_secrets_out_of_the_server_logs(lab):
    operator = Growing(lab, settings={"log_statement": "all"})
    operator.sets_up("pg1")
    operator.runs("failoverd add pg2 --yes")
    password = operator.runs("cat /etc/failoverd/replication").strip()
    operator.runs("failoverd setup --undo --yes")
    assert_not_logged(lab.servers, password)

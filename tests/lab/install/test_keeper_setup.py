"""The keeper is installed by `setup`, runs in the shipped sandbox, and is removed by `--undo`."""

import pytest
import yaml

from tests.lab.harness.clusters.booted import RECOVERY_S
from tests.lab.harness.clusters.installed import HAS_SYNCHRONOUS_KEEPER, InstalledCluster
from tests.lab.harness.hosts.host import UNPRIVILEGED
from tests.lab.harness.hosts.package import PackagedCluster, build
from tests.lab.harness.hosts.powered import DebianServer, PgdgServer
from tests.lab.harness.operators.add_and_remove import Growing, our_files

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.timeout(900)]

SETTING = "show synchronous_standby_names"
KEEPER_RULE = 'host replication "failoverd_replication" 192.0.2.1/32 scram-sha-256'
INSTANCE = {
    "listen": "127.0.0.1:9188",
    "state_dir": "/var/lib/failoverd/two",
    "control_socket": "/run/failoverd-two/control.sock",
}


def rules(server):
    return server.run(["cat", server.sql("show hba_file")]).stdout


def assert_keeper_is_sandboxed(cluster, directory):
    """Check the keeper's process and files, and that it alone can acknowledge commits."""
    monitor, primary, (standby,) = cluster.monitor, cluster.primary, cluster.standbys
    cluster.wait_until(
        lambda: primary.sql(HAS_SYNCHRONOUS_KEEPER) == "t", RECOVERY_S, "the keeper is synchronous"
    )
    cluster.wait_until(
        lambda: "failoverd_keeper_" in standby.sql(SETTING),
        RECOVERY_S,
        "the standby names the keeper",
    )
    pgrep = ["pgrep", "--newest", "-f", "python -P -m failoverd.keeper /run"]
    pid = cluster.wait_until(
        lambda: monitor.run(pgrep, check=False).stdout, RECOVERY_S, "the service has begun"
    ).strip()
    facts = monitor.run(["cat", *(f"/proc/{pid}/{n}" for n in ("cmdline", "cgroup", "status"))])
    for expected in ("/usr/lib/failoverd/bin/python", "/failoverd-keeper.service", "Seccomp:\t2"):
        assert expected in facts.stdout
    listing = monitor.run(["find", directory, "-printf", "%u %m\n"]).stdout
    assert set(listing.splitlines()) == {"failoverd 700", "failoverd 600"}
    standby.systemctl("stop", standby.service)
    cluster.wait_for_writes(10)


@pytest.mark.systemd
def test_packaged_keeper_runs_under_both_units_and_undo_releases_commits(lab, tmp_path):
    (package,) = (name for name in build(tmp_path) if name.endswith(".deb"))
    cluster = PackagedCluster(lab, 1, DebianServer)
    monitor, (pg1, pg2) = cluster.monitor, cluster.servers
    cluster.create_cluster()
    cluster.prepare_login()
    monitor.path("/root/failoverd.deb").write_bytes((tmp_path / package).read_bytes())
    monitor.run(["dpkg", "--install", "/root/failoverd.deb"], timeout_s=180)
    cluster.repeat_setup("--no-auto-recovery")
    assert (cluster.has_keeper, KEEPER_RULE in rules(pg1)) == (False, False)
    cluster.start_clients()

    postmasters = [server.postmaster.pid for server in cluster.servers]
    cluster.repeat_setup("--keeper")
    assert "ms longer: a round trip" in cluster.setup_output
    cluster.wait_until_protected()
    assert [server.postmaster.pid for server in cluster.servers] == postmasters
    assert all(KEEPER_RULE in rules(server) for server in cluster.servers)
    assert_keeper_is_sandboxed(cluster, "/var/lib/failoverd/wal/main")

    pg2.systemctl("start", pg2.service)
    cluster.wait_until_protected()
    monitor.systemctl("disable", "--now", "failoverd")
    monitor.run(["sh", "-c", "rm /run/failoverd.keeper/*.order"])  # This daemon is gone for good.
    document = yaml.safe_load((monitor.etc / "config.yaml").read_text())
    document["clusters"]["main"] |= {
        "sql": {"password_file": "/etc/failoverd/two.password"},
        "ssh": {"key_file": "/etc/failoverd/two.key"},
    }
    (monitor.etc / "two.yaml").write_text(yaml.safe_dump({"daemon": INSTANCE, **document}))
    copy = "install -m 600 password two.password; install -m 600 id_ed25519 two.key"
    monitor.run(["sh", "-ec", f"cd /etc/failoverd; {copy}; chmod 644 two.yaml"])
    monitor.systemctl("start", "failoverd@two")
    assert_keeper_is_sandboxed(cluster, "/var/lib/failoverd/two/wal/main")

    # The standby is stopped, so commits depend on the keeper that the undo stops.
    undo = monitor.failoverd(
        "setup", "--undo", "--yes", config="/etc/failoverd/two.yaml", timeout_s=250, check=False
    )
    assert undo.returncode == 0, undo.stdout + undo.stderr
    assert "/var/lib/failoverd/two/wal/main, the keeper's WAL" in undo.stdout
    cluster.wait_for_writes(10)
    pg2.systemctl("start", pg2.service)
    cluster.wait_until_recovered()
    assert monitor.run(["pgrep", "-u", "failoverd"], check=False).stdout == ""
    for server in cluster.servers:
        assert (server.sql(SETTING), our_files(server)) == ("", [])
    assert pg1.sql("select count(*) from pg_roles where rolname ~ '^failoverd'") == "0"
    cluster.assert_nothing_lost()


def test_keeper_is_kept_through_add_and_remove(lab):
    operator = Growing(lab)
    pg1, pg2 = lab.servers
    operator.sets_up("pg1", more="    synchronous: strict\n    keeper: {}\n")
    operator.types("failoverd setup --yes")
    operator.runs(f"chown {UNPRIVILEGED} /etc/failoverd/config.yaml")
    operator.sees(lambda: pg1.sql(HAS_SYNCHRONOUS_KEEPER) == "t", "the keeper is synchronous")
    operator.runs("failoverd add pg2 --yes")
    assert KEEPER_RULE in rules(pg2)
    operator.sees(lambda: '"pg2"' in pg1.sql(SETTING), "pg2 is synchronous")

    assert "wait for the keeper alone" in operator.runs("failoverd remove pg2 --yes")
    operator.sees(lambda: '"pg2"' not in pg1.sql(SETTING), "commits no longer wait for pg2")
    pg1.sql("create table acknowledged_by_the_keeper ()")
    assert KEEPER_RULE in rules(pg1)


@pytest.mark.systemd
def test_setup_names_a_delay_first_and_leaves_nothing_to_do_by_hand(lab):
    cluster = InstalledCluster(lab, 1, PgdgServer)
    cluster.create_cluster()
    pg1, pg2 = cluster.servers
    pg2.sql("alter system set recovery_min_apply_delay = '1h'")
    pg2.sql("select pg_reload_conf()")
    cluster.prepare_login()
    words = ("setup", "--applications", "direct", "--keeper", "pg1", "pg2")
    asked = cluster.monitor.failoverd(*words, check=False, timeout_s=120)
    assert "WARNING: pg2 is delayed" in asked.stdout
    assert "needs confirmation" in asked.stderr
    assert pg1.sql("select to_regrole('failoverd') is null") == "t"

    advice = asked.stdout.partition("To end the delay, run there: ")[2].splitlines()[0]
    pg2.run(["sh", "-c", advice], user="postgres")
    cluster.repeat_setup("--keeper")
    assert pg1.sql(HAS_SYNCHRONOUS_KEEPER) == "t"
    assert "The keeper acknowledges commits on pg1." in cluster.setup_output
    assert "WARNING" not in cluster.setup_output
    slots = "select slot_name from pg_replication_slots where active and safe_wal_size > 0"
    assert pg1.sql(slots) == "pg2"
    cluster.repeat_setup("--keeper")
    assert "Everything is already set up." in cluster.setup_output


@pytest.mark.systemd
@pytest.mark.parametrize("daemon", ["running", "crashed"])
def test_rerun_starts_the_keepers_unit_and_undo_ends_it_without_making_commits_wait(lab, daemon):
    cluster = InstalledCluster.build(lab, kind=PgdgServer, keeper=True)
    monitor, (_, pg2) = cluster.monitor, cluster.servers
    monitor.systemctl("stop", "failoverd-keeper")
    cluster.repeat_setup("--keeper")
    pgrep = ["pgrep", "-f", "failoverd.keeper /run"]
    cluster.wait_until(
        lambda: monitor.run(pgrep, check=False).stdout, 20, "the unit runs the keeper"
    )
    if daemon == "crashed":  # The lease stays armed, and soon only the keeper extends it.
        cluster.wait_until_protected()
        monitor.run(["sh", "-c", "systemctl kill -s KILL failoverd; systemctl stop failoverd"])
    pg2.systemctl("stop", pg2.service)
    cluster.wait_for_writes()
    with cluster.commits_flowing("the undo"):
        undo = monitor.failoverd("setup", "--undo", "--yes", timeout_s=200)
    assert "The keeper has stopped." in undo.stdout
    assert monitor.run(["pgrep", "-a", "-u", "failoverd"], check=False).stdout == ""

"""The commands of docs/upgrade.md upgrade and downgrade a loaded cluster without harming it."""

import contextlib
import re
import time
from pathlib import Path

import pytest
import yaml

from failoverd import __version__
from tests.lab.harness.clusters.booted import RECOVERY_S
from tests.lab.harness.clusters.several_daemons import leadership_of
from tests.lab.harness.hosts.monitor import merged
from tests.lab.harness.hosts.package import (
    INSTALLED_FROM,
    EmptyMonitor,
    PackagedCluster,
    debian_package,
    debian_package_of,
    install,
)
from tests.lab.harness.hosts.powered import DebianServer
from tests.lab.harness.hosts.server import DATA_DIR
from tests.lab.harness.machine import run
from tests.lab.harness.operators.rebuild import base_backups, shell
from tests.lab.harness.operators.safeguards import postmaster_pid
from tests.lab.harness.services.etcd import Member, wait_for_store
from tests.support.releases import PREVIOUS, ROOT
from tests.support.written import block

pytestmark = [pytest.mark.lab, pytest.mark.systemd, pytest.mark.campaign, pytest.mark.timeout(1800)]

GATE_TEST = str(Path(__file__).with_name("test_start_gate_by_hand.py"))
JOURNAL_TEST = str(ROOT / "tests/compatibility/test_stored_data.py")
SYNCHRONOUS = {"synchronous": "managed"}
"""The `setup` of 0.5.0 leaves replication asynchronous, so a lost host could take commits along."""
WAL_MEGABYTES_PER_S = 0.5
PATIENCE_S = 300
"""The limit for a rejoin or for arming the switch, whose retries back off on a busy machine."""
LONGEST_PAUSE_S = 3.0
"""The longest time without a commit. It allows for a busy machine, but not for a stopped keeper."""


def type_commands(monitor, commands, *, check=True):
    """Run documented commands as root, and confirm every question.

    `setup` ends with the status of `check`, which on a busy machine can run before the dead-man
    switch is armed. Callers therefore wait until the cluster is protected.
    """
    commands = commands.replace("./failoverd_RELEASE_amd64.deb", INSTALLED_FROM)
    commands = re.sub(r"(?m)^(apt-get install|failoverd setup)", r"\1 --yes", commands)
    result = monitor.run(["sh", "-ec", commands], check=False, timeout_s=600)
    failed_checks = set(re.findall(r"(?m)^FAIL +\S+ (\w+): ", result.stdout))
    is_done = result.returncode == 0 or failed_checks == {"dead_man"}
    assert is_done or not check, f"{commands}\n{result.stdout}{result.stderr}"
    return result


def install_release(cluster, monitor, package, commands, version):
    """Run the commands that install the package, and wait until its daemon runs.

    A checkout keeps the last release's version until the next, so the files are compared too.
    """
    monitor.path(INSTALLED_FROM).write_bytes(package.read_bytes())
    type_commands(monitor, commands)
    installed_sums = monitor.run(["dpkg-query", "--control-show", "failoverd", "md5sums"]).stdout
    assert installed_sums == run(["dpkg-deb", "--info", package, "md5sums"]).stdout
    cluster.wait_until(
        lambda: monitor.metric("failoverd_build_info", version=version),
        RECOVERY_S,
        f"{monitor.name} runs {version}",
    )


def has_outdated_scripts(cluster):
    output = cluster.monitor.failoverd("check", check=False, timeout_s=120).stdout
    assert " checks " in output, output
    return bool(re.search(r"warn +main/\S+ host_program: ", output))


@contextlib.contextmanager
def undisturbed(cluster, during):
    """Fail if commits pause, or if a server is stopped or started, while the block runs."""
    pids = [postmaster_pid(server) for server in cluster.servers]
    with cluster.commits_flowing(during, LONGEST_PAUSE_S):
        yield
    assert [postmaster_pid(server) for server in cluster.servers] == pids, during


def upgrade_package(cluster, monitor):
    commands = block("upgrade.md", "apt-get install ./", __file__)
    install_release(cluster, monitor, debian_package(), commands, __version__)


def upgrade(cluster, *monitors):
    for monitor in monitors:
        with undisturbed(cluster, f"the upgrade of {monitor.name}"):
            upgrade_package(cluster, monitor)
            cluster.wait_until_protected(PATIENCE_S)


def run_setup(monitor, *, check=True):
    return type_commands(monitor, block("upgrade.md", "failoverd setup\n", __file__), check=check)


def update_scripts(cluster, monitor):
    """Run `setup`, and return its output."""
    assert has_outdated_scripts(cluster)
    with undisturbed(cluster, "setup"):
        output = run_setup(monitor).stdout
        cluster.wait_until_protected(PATIENCE_S)
    assert not has_outdated_scripts(cluster)
    return output


def write_current_defaults(monitor):
    file = "/etc/failoverd/config.yaml"
    config = yaml.safe_load(monitor.run(["cat", file]).stdout)
    defaults = yaml.safe_load(block("upgrade.md", "dead_man", __file__))
    config["clusters"]["main"] = merged(defaults, config["clusters"]["main"])
    monitor.run(["sh", "-c", 'printf %s "$1" >"$0"', file, yaml.safe_dump(config)])


def downgrade(cluster, *, restores_journal):
    monitor = cluster.monitor
    journal = block("upgrade.md", "journal-before-", JOURNAL_TEST).splitlines()
    package = debian_package_of(PREVIOUS.commit)
    with undisturbed(cluster, "the downgrade"):
        monitor.systemctl("stop", "failoverd")
        write_current_defaults(monitor)
        for server in cluster.servers:
            server.run(["sh", "-ec", block("manual-setup.md", "--release", GATE_TEST)])
        type_commands(monitor, "\n".join(journal if restores_journal else journal[:-1]))
        commands = block("upgrade.md", "--allow-downgrades", __file__)
        install_release(cluster, monitor, package, commands, PREVIOUS.version)
        cluster.wait_until_protected(PATIENCE_S)
    assert not has_outdated_scripts(cluster)
    cluster.sync()  # The older release's setup does not flush what it installs.


def set_up(cluster, options=""):
    type_commands(cluster.monitor, f"failoverd setup --applications direct {options} pg1 pg2")


def start_load(cluster):
    cluster.start_clients(reconnect_pause_s=0.5)
    cluster.wait_until_protected(PATIENCE_S)
    cluster.write_wal(cluster.primary, WAL_MEGABYTES_PER_S)
    cluster.sync()


def wait_for_guarantee(cluster):
    cluster.wait_until(
        lambda: cluster.status()["synchronous"]["in_force"], RECOVERY_S, "the guarantee is in force"
    )


def fail_over(cluster, fault):
    """Apply the fault to the primary, and return that node once it is replaced without a loss."""
    wait_for_guarantee(cluster)
    old, (new,) = cluster.primary, cluster.standbys
    fault(old)
    cluster.wait_until(lambda: cluster.primary is new, RECOVERY_S, f"{new.name} takes over")
    cluster.assert_never_two_primaries()
    cluster.assert_nothing_lost()
    cluster.write_wal(new, WAL_MEGABYTES_PER_S)
    return old


def wait_for_rejoin(cluster):
    cluster.wait_until_protected(PATIENCE_S)
    cluster.wait_until(
        lambda: all(node["job"] == "ok" for node in cluster.status()["nodes"].values()),
        PATIENCE_S,
        "the daemon has finished the rejoin",
    )
    cluster.monitor.failoverd("ack")


def finish_recovery(cluster):
    wait_for_rejoin(cluster)
    cluster.assert_never_two_primaries()
    cluster.assert_nothing_lost()


def survive_power_cut(cluster):
    cluster.power_on(fail_over(cluster, cluster.power_off))
    finish_recovery(cluster)


def installed(lab, package, kind=PackagedCluster):
    """Return two running servers, and a monitor that has the package but no configuration."""
    cluster = kind(lab, 1, DebianServer)
    cluster.create_cluster()
    cluster.prepare_login()
    install(cluster.monitor, package)
    return cluster


def replication_of(cluster):
    """Return the daemon's `synchronous`, and whether it runs a keeper."""
    status = cluster.status()
    return status["synchronous"]["mode"], status["keeper"] is not None


def asynchronous_cluster(lab):
    cluster = installed(lab, debian_package_of(PREVIOUS.commit))
    set_up(cluster)
    start_load(cluster)
    return cluster


def upgrade_without_converting(cluster):
    upgrade(cluster, cluster.monitor)
    assert replication_of(cluster) == ("unmanaged", False)
    assert [server.sql("show synchronous_standby_names") for server in cluster.servers] == ["", ""]
    status = cluster.monitor.failoverd_output("status")
    assert "can lose commits" in status
    assert "failoverd setup" in status


def convert(cluster):
    output = update_scripts(cluster, cluster.monitor)
    assert re.search(r"Each commit takes about [\d.]+ ms longer", output), output
    assert replication_of(cluster) == ("managed", True)
    assert "can lose commits" not in cluster.monitor.failoverd_output("status")


def test_asynchronous_cluster_fails_over_after_the_upgrade_and_loses_nothing_once_converted(lab):
    cluster = asynchronous_cluster(lab)
    upgrade_without_converting(cluster)
    pg1, pg2 = cluster.servers
    cluster.power_off(pg1)
    cluster.wait_until(lambda: cluster.primary is pg2, RECOVERY_S, "pg2 takes over")
    cluster.write_wal(pg2, WAL_MEGABYTES_PER_S)
    cluster.power_on(pg1)
    wait_for_rejoin(cluster)
    assert replication_of(cluster) == ("unmanaged", False)

    convert(cluster)
    wait_for_guarantee(cluster)
    converted_at = time.time()
    cluster.ledger.wait_for(20)
    cluster.power_off(pg2)
    cluster.wait_until(lambda: cluster.primary is pg1, RECOVERY_S, "pg1 takes over")
    cluster.assert_never_two_primaries()
    assert not any(cluster.lost_commits(client, converted_at) for client in cluster.clients)


def test_upgrade_alone_keeps_a_logical_slot_and_setup_protects_a_subscription(lab):
    cluster = installed(lab, debian_package_of(PREVIOUS.commit))
    pg1, pg2 = cluster.servers
    for server in cluster.servers:
        server.sql("alter system set wal_level = logical")
        server.systemctl("restart", server.service)
    pg2.wait_until_streaming()
    set_up(cluster)
    cluster.start_clients(reconnect_pause_s=0.5)
    pg1.sql("create table orders (id int)")
    pg1.sql("select pg_create_logical_replication_slot('feed', 'test_decoding')")
    pg1.sql("create subscription prices connection '' publication p with (connect = false)")
    upgrade_package(cluster, cluster.monitor)
    cluster.wait_until(
        lambda: "survives a crash" in cluster.monitor.failoverd_output("status"),
        PATIENCE_S,
        "the slot would be kept",
    )
    pg1.sql("insert into orders values (1)")
    pg1.kill9_all()
    cluster.wait_until(lambda: cluster.primary is pg2, RECOVERY_S, "pg2 takes over")
    pg2.sql("insert into orders values (2)")
    orders = "pg_logical_slot_get_changes('feed', null, null) where data ^@ 'table public.orders'"
    assert pg2.sql(f"select count(*) from {orders}") == "2"

    wait_for_rejoin(cluster)
    run_setup(cluster.monitor, check=False)
    pg2.wait_for_sql("select subsynccommit from pg_subscription", "on", RECOVERY_S)


def test_converted_cluster_is_downgraded_to_the_journal_from_before_the_upgrade(lab):
    cluster = asynchronous_cluster(lab)
    cluster.monitor.failoverd("switchover", "--yes", timeout_s=120)
    cluster.wait_until_protected(PATIENCE_S)
    cluster.write_wal(cluster.primary, WAL_MEGABYTES_PER_S)
    upgrade_without_converting(cluster)
    convert(cluster)
    downgrade(cluster, restores_journal=True)
    assert "pg2" in cluster.monitor.failoverd("history").stdout
    assert replication_of(cluster) == ("managed", True)
    fail_over(cluster, cluster.power_off)


@pytest.mark.parametrize("mode", ["managed", "strict"])
def test_written_synchronous_fails_over_after_the_upgrade_and_setup_keeps_it(lab, mode):
    has_keeper = mode == "strict"
    cluster = installed(lab, debian_package_of(PREVIOUS.commit))
    set_up(cluster, "--keeper" if has_keeper else "")
    if not has_keeper:
        cluster.reconfigure(SYNCHRONOUS)
    start_load(cluster)
    file = cluster.monitor.etc / "config.yaml"
    text = file.read_text()

    upgrade(cluster, cluster.monitor)
    survive_power_cut(cluster)
    update_scripts(cluster, cluster.monitor)
    assert (file.read_text(), replication_of(cluster)) == (text, (mode, has_keeper))


def begin_long_rejoin(cluster):
    """Make the primary diverge without a working pg_rewind. Return it once its copy has begun."""
    primary, (standby,) = cluster.primary, cluster.standbys
    primary.run(["mount", "--bind", "/bin/false", f"{primary.bin_dir}/pg_rewind"])
    standby.sql("alter system set log_replication_commands = on")
    standby.sql("select pg_reload_conf()")
    # These files make the copy last for ten minutes, or until they are removed.
    shell(standby, f"cd {DATA_DIR}; mkdir ballast; cd ballast; truncate -s 1M $(seq 1200)")
    old = fail_over(cluster, cluster.isolate)
    cluster.heal()
    copies = "select count(*) from pg_stat_progress_basebackup where backup_streamed > 5e6"
    standby.wait_for_sql(copies, "1", RECOVERY_S)
    return old


@pytest.mark.parametrize("is_setup_early", [True, False], ids=["early_setup", "old_scripts"])
def test_keeper_and_rejoin_continue_through_upgrade_and_failovers_work(lab, is_setup_early):
    """The standby is being copied during the upgrade, so every commit then needs the keeper."""
    cluster = installed(lab, debian_package_of(PREVIOUS.commit))
    set_up(cluster, "--keeper")
    cluster.reconfigure({"rebuild": {"max_rate": "2MB"}})
    start_load(cluster)
    old = begin_long_rejoin(cluster)
    copy = base_backups(old)

    with undisturbed(cluster, "the upgrade"):
        upgrade_package(cluster, cluster.monitor)
        if is_setup_early:
            early = run_setup(cluster.monitor, check=False)
            assert early.returncode == 1
            assert f"{old.name} is skipped" in early.stdout
    assert base_backups(old) == copy != set()
    shell(cluster.primary, f"rm {DATA_DIR}/ballast/*")
    finish_recovery(cluster)
    assert cluster.primary.server_log_text.count("received replication command: BASE_BACKUP") == 1

    if not is_setup_early:
        survive_power_cut(cluster)
        update_scripts(cluster, cluster.monitor)
    assert not has_outdated_scripts(cluster)
    survive_power_cut(cluster)
    downgrade(cluster, restores_journal=False)
    fail_over(cluster, cluster.power_off)


def configure_leadership(monitor, section):
    file = monitor.etc / "config.yaml"
    document = merged(yaml.safe_load(file.read_text()), {"daemon": {"leadership": section}})
    file.write_text(yaml.safe_dump(document, sort_keys=False))


class ClusterWithTwoDaemons(PackagedCluster):
    """Once the second daemon is added, `monitor` is the leader's host and `follower` the other."""

    follower = None

    def __init__(self, lab, standbys, kind):
        # Hosts stop in reverse order, and this one's log may be needed when the cluster stops.
        self._second = lab.connected(
            EmptyMonitor("monitor2", "192.0.2.4", lab.directory / "monitor2")
        )
        super().__init__(lab, standbys, kind)

    @property
    def hosts(self):
        return [*super().hosts, *filter(None, [self.follower])]

    def add_daemon(self, package):
        """Follow docs/several-daemons.md, with a single etcd member."""
        lab, first = self.lab, self.monitor
        etcd = lab.connected(Member("etcd", "192.0.2.31", lab.directory / "etcd"))
        etcd.begin([etcd])
        wait_for_store([etcd])
        configure_leadership(first, {**leadership_of(first, [etcd]), "ttl": "10s"})
        first.systemctl("restart", "failoverd")

        second = self.follower = self._second
        for file in second.etc.iterdir():
            file.unlink()
        install(second, package)
        run(["cp", "-a", first.path("/root/.ssh"), second.path("/root")])
        shared = [first.etc / name for name in ("config.yaml", "password", "replication")]
        run(["cp", "-a", *shared, second.etc])
        configure_leadership(second, {**leadership_of(second, [etcd]), "ttl": "10s"})
        run_setup(second)

    def wait_until_protected(self, timeout_s=RECOVERY_S):
        def find_leader():
            monitors = [self.monitor, self.follower]
            standings = [monitor.status()["leadership"] for monitor in monitors]
            leads = [standing["leads"] for standing in standings]
            if sum(leads) != 1 or standings[0]["leader"] != standings[1]["leader"]:
                return False
            self.monitor, self.follower = monitors if leads[0] else monitors[::-1]
            return True

        if self.follower:
            self.wait_until(find_leader, timeout_s, "both daemons name the same leader")
        super().wait_until_protected(timeout_s)

    def return_to_one_daemon(self):
        for monitor in (self.follower, self.monitor):
            monitor.systemctl("stop", "failoverd")
        self.power_off(self.follower)
        self.follower = None
        configure_leadership(self.monitor, None)
        self.monitor.systemctl("start", "failoverd")


def test_several_daemons_fail_over_after_rolling_upgrade_setup_and_downgrade(lab):
    previous = debian_package_of(PREVIOUS.commit)
    cluster = installed(lab, previous, ClusterWithTwoDaemons)
    set_up(cluster)
    cluster.reconfigure(SYNCHRONOUS)
    cluster.add_daemon(previous)
    start_load(cluster)

    upgrade(cluster, cluster.follower, cluster.monitor)
    survive_power_cut(cluster)
    # The leader's next failover shows that a setup on another host has not locked it out.
    update_scripts(cluster, cluster.follower)
    survive_power_cut(cluster)
    with undisturbed(cluster, "the return to one daemon"):
        cluster.return_to_one_daemon()
        cluster.wait_until_protected(PATIENCE_S)
    downgrade(cluster, restores_journal=False)
    fail_over(cluster, cluster.power_off)


def health_statuses(cluster):
    """Return the HTTP status of /primary on the primary and on the standby."""
    curl = ["curl", "--silent", "--max-time", "5", "-o", "/dev/null", "-w", "%{http_code}"]
    return [
        cluster.monitor.run([*curl, f"http://{server.address}:8008/primary"], check=False).stdout
        for server in (cluster.primary, *cluster.standbys)
    ]


def test_new_cluster_is_downgraded_in_epoch_0_and_again_with_the_old_journal(lab):
    cluster = installed(lab, debian_package())
    set_up(cluster, "--health-port 8008 --no-keeper")
    start_load(cluster)
    (epoch_file,) = (cluster.primary.home / ".failoverd").glob("*.epoch")
    assert re.fullmatch(r"0\n\w+\n", epoch_file.read_text())

    downgrade(cluster, restores_journal=False)
    survive_power_cut(cluster)
    upgrade(cluster, cluster.monitor)
    update_scripts(cluster, cluster.monitor)
    downgrade(cluster, restores_journal=True)
    assert "pg2" in cluster.monitor.failoverd("history").stdout
    cluster.wait_until(lambda: health_statuses(cluster) == ["200", "503"], 60, "checks answer")
    fail_over(cluster, cluster.power_off)

"""The Ansible role and the commands of docs/automation.md, with the real ansible-core."""

import json
import shutil
from hashlib import sha256

import pytest
import yaml

from failoverd import __version__
from tests.lab.harness.clusters.booted import RECOVERY_S
from tests.lab.harness.hosts.package import (
    PackagedCluster,
    debian_package,
    debian_package_of,
    install,
    rpm_package,
)
from tests.lab.harness.hosts.powered import DebianServer
from tests.lab.harness.hosts.server import MONITOR_ROLE
from tests.lab.harness.machine import run
from tests.lab.harness.operators.ansible import SECRETS, ControlNode
from tests.lab.harness.operators.replacement import replace_with_empty_host
from tests.lab.harness.python_tree import CHECKOUT
from tests.support.releases import PREVIOUS
from tests.support.written import block

pytestmark = [pytest.mark.lab, pytest.mark.systemd, pytest.mark.campaign, pytest.mark.timeout(3000)]

CHECK, APPLY = block("automation.md", "--check", __file__).splitlines()
ROTATE = block("automation.md", "failoverd_rotate_secrets", __file__).strip()
REPLACE = block("automation.md", "failoverd_replaced_nodes", __file__).strip()
LATER = f"{__version__}.1"
LIGHT_LOAD = {"rate": 5, "reconnect_pause_s": 1}
DEPENDENCIES = """\
Name: dependencies
Version: 1
Release: 1
Summary: Tells the empty RPM database of a Debian host what that host has
License: none
BuildArch: noarch
Provides: glibc = 2.36, libgcc, libstdc++, systemd = 252, findutils, coreutils, /bin/sh
%description
%files
"""


def changes_nothing(control, command):
    before = control.fingerprint()
    play = control.play(command)
    assert control.fingerprint() ^ before == set(), play.summary
    return play


def assert_converged(control, command=APPLY):
    play = changes_nothing(control, command)
    assert play.changes == 0, play.summary


def apply_a_change(control, command=APPLY):
    before = control.fingerprint()
    assert control.play(command).changes > 0
    assert control.fingerprint() != before


def predict_and_apply(control, command=APPLY):
    """Assert that check mode only predicts a change, and that the real run makes one."""
    assert changes_nothing(control, f"{command} --check").changes > 0
    apply_a_change(control, command)


def assert_refused(control, reason, command=APPLY):
    play = changes_nothing(control, command)
    assert play.status != 0
    assert reason in play.summary


def logs_in(cluster, role, password):
    """Return whether the role's password works from a host that has a rule for it."""
    host = cluster.monitor if role == "failoverd" else cluster.standbys[0]
    command = ["psql", "-XAtwh", cluster.primary.address, "-U", role, "postgres", "-c", "select 1"]
    return host.run(command, env={"PGPASSWORD": password}, check=False).returncode == 0


def process_ids(cluster):
    return cluster.monitor.show("MainPID"), *(
        server.postmaster.pid for server in cluster.servers[:2]
    )


def install_on_empty_hosts(cluster, control):
    predict_and_apply(control)
    cluster.start_clients(**LIGHT_LOAD)
    cluster.wait_for_writes()  # pg3 is still an empty host.
    cluster.wait_until(
        lambda: cluster.status()["nodes"]["pg2"]["receiver"] == "streaming",
        RECOVERY_S,
        "pg2 streams",
    )
    status = cluster.status()
    assert (status["primary"], list(status["nodes"])) == ("pg1", ["pg1", "pg2"])
    assert (status["synchronous"]["mode"], cluster.has_keeper) == ("managed", True)
    assert logs_in(cluster, "failoverd", SECRETS["password"])
    assert logs_in(cluster, "failoverd_replication", SECRETS["replication"])
    cluster.monitor.run(["curl", "--fail", f"http://{cluster.primary.address}:8008/primary"])
    assert_converged(control)
    assert_converged(control, CHECK)


def add_a_node(cluster, control):
    pg3, before = cluster.server("pg3"), process_ids(cluster)
    pg3.run(["sh", "-c", "pg_createcluster 15 main --start -- -N >/dev/null 2>&1 </dev/null"])
    control.nodes["pg3"] = {"ansible_host": pg3.address, "failoverd_node": {"priority": "never"}}
    play = control.play(APPLY)
    assert play.status != 0
    assert "unused default cluster" in play.summary
    assert "pg3" not in (cluster.monitor.etc / "config.yaml").read_text()
    control.variables["failoverd_move_aside"] = True
    predict_and_apply(control)
    cluster.wait_until_recovered()
    assert list(cluster.status()["nodes"]) == ["pg1", "pg2", "pg3"]
    assert process_ids(cluster) == before


def fail_over(cluster):
    cluster.wait_until(
        lambda: cluster.status()["dead_man"]["armed"], RECOVERY_S, "the dead-man switch is armed"
    )
    cluster.kill_postmasters(cluster.server("pg1"))
    cluster.wait_until(lambda: cluster.primary.name == "pg2", RECOVERY_S, "pg2 takes over")
    cluster.wait_until_recovered()
    cluster.monitor.failoverd("ack")
    cluster.wait_until(
        lambda: cluster.monitor.failoverd("check", check=False).returncode == 0,
        RECOVERY_S,
        "it is ready",
    )


def refuse_accidents(cluster, control):
    pg3 = control.nodes.pop("pg3")
    assert_refused(control, "not in the group postgres: pg3")
    control.nodes["pg3"] = pg3
    removal = json.dumps({"failoverd_removed_nodes": [cluster.primary.name]})
    assert_refused(control, "is the primary", f"{APPLY} -e '{removal}'")
    control.variables["failoverd_cluster"]["rejoin_delay"] = "soon"
    assert_refused(control, "rejoin_delay")
    del control.variables["failoverd_cluster"]["rejoin_delay"]
    unmanaged = json.dumps({"failoverd_cluster": {"synchronous": "unmanaged"}})
    assert_refused(control, "synchronous_standby_names", f"{APPLY} -e '{unmanaged}'")


def remove_a_lost_node(cluster, control):
    cluster.power_off(cluster.server("pg3"))
    assert_refused(control, "cannot reach pg3")
    assert "pg3" in cluster.status()["nodes"]
    control.variables["failoverd_removed_nodes"] = ["pg3"]
    apply_a_change(control)
    assert list(cluster.status()["nodes"]) == ["pg1", "pg2"]
    assert cluster.primary.sql("select count(*) from pg_replication_slots where not active") == "0"


def rotate_secrets(cluster, control):
    key = control.project / "new_key"
    run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", key])
    new = {name: f"rotated-{name}-4711" for name in SECRETS} | {"id_ed25519": key.read_text()}
    control.secrets |= set(new.values())
    control.variables["failoverd_secrets"] = new
    assert_refused(control, "failoverd_rotate_secrets=true")
    predict_and_apply(control, ROTATE)
    for role, name in (("failoverd", "password"), ("failoverd_replication", "replication")):
        assert logs_in(cluster, role, new[name])
        assert not logs_in(cluster, role, SECRETS[name])
    for server in cluster.surviving:
        (line,) = (server.home / ".ssh/authorized_keys").read_text().splitlines()
        assert key.with_suffix(".pub").read_text().split()[1] in line


def test_role_manages_a_cluster_through_its_life(lab):
    cluster = PackagedCluster(lab, 2, DebianServer)
    cluster.create_cluster(with_standbys=False)
    control = ControlNode(cluster, debian_package())
    install_on_empty_hosts(cluster, control)
    add_a_node(cluster, control)
    fail_over(cluster)
    refuse_accidents(cluster, control)
    remove_a_lost_node(cluster, control)
    rotate_secrets(cluster, control)
    assert_converged(control, f"{APPLY} --limit monitor,pg1")
    assert (cluster.status()["primary"], list(cluster.status()["nodes"])) == ("pg2", ["pg1", "pg2"])
    cluster.wait_until_protected()
    control.assert_logs_have_no_secret()
    cluster.assert_nothing_lost()


def repair_drift(cluster, control):
    parameters = {"work_mem": "12MB", "log_lock_waits": True, "log_line_prefix": "%m [%p] "}
    parameters["search_path"] = ["app", "public"]
    control.variables["failoverd_postgres_parameters"] = parameters
    predict_and_apply_parameters(control)
    standby = cluster.standbys[0]
    standby.sql("alter system reset work_mem; select pg_reload_conf()")
    predict_and_apply_parameters(control)
    for server in cluster.servers:
        assert server.sql("show work_mem; show log_lock_waits").split() == ["12MB", "on"]
        assert server.sql("show search_path") == "app, public"
    assert_converged(control)


def predict_and_apply_parameters(control):
    assert control.play(f"{APPLY} --check").changes == 1
    assert control.play(APPLY).changes == 1


def replace_the_primarys_host(cluster, control):
    old = cluster.primary
    cluster.wait_until_protected()
    cluster.power_off(old)
    cluster.wait_until(lambda: cluster.primary is not old, RECOVERY_S, "the standby takes over")
    new = replace_with_empty_host(cluster, old)
    new.run(["sh", "-c", "pg_createcluster 15 main --start -- -N >/dev/null 2>&1 </dev/null"])
    control.admit(new)
    cluster.wait_until(lambda: cluster.status()["nodes"][new.name]["changed"], 60, "it is seen")
    assert_refused(control, "failoverd_replaced_nodes")
    apply_a_change(control, REPLACE)
    cluster.wait_until_protected()
    assert new.sql("show work_mem") == "12MB"
    assert_converged(control, REPLACE)


def test_role_repairs_parameters_and_replaces_a_host(lab):
    cluster = PackagedCluster(lab, 1, DebianServer)
    cluster.create_cluster(with_standbys=False)
    control = ControlNode(cluster, debian_package())
    control.variables["failoverd_cluster"] = {"synchronous": "strict", "keeper": {}}
    apply_a_change(control)
    cluster.start_clients(**LIGHT_LOAD)
    repair_drift(cluster, control)
    replace_the_primarys_host(cluster, control)
    cluster.assert_nothing_lost()


def test_role_sets_up_two_clusters_on_one_monitor(lab):
    cluster = PackagedCluster(lab, 3, DebianServer)
    cluster.create_cluster(with_standbys=False)
    pg3, pg4 = cluster.servers[2:]
    pg3.initdb_primary(pg3.log_settings)
    pg3.sql(f"drop owned by {MONITOR_ROLE}; drop role {MONITOR_ROLE}")
    pg3.finish_installation()
    control = ControlNode(cluster, debian_package())
    control.inventory["billing"] = {
        "hosts": {s.name: {"ansible_host": s.address} for s in (pg3, pg4)}
    }
    del control.variables["failoverd_health_port"]
    (control.project / "playbook.yml").write_text(block("automation.md", "billing", __file__))

    apply_a_change(control)

    statuses = json.loads(cluster.monitor.failoverd("status", "--json").stdout)
    assert {status["cluster"]: list(status["nodes"]) for status in statuses} == {
        "main": ["pg1", "pg2"],
        "billing": ["pg3", "pg4"],
    }
    cluster.monitor.failoverd("check")
    assert_converged(control)


def later_debian_package(directory):
    tree = directory / "tree"
    run(["dpkg-deb", "--raw-extract", debian_package(), tree])
    run(["sed", "-i", f"s/^Version:.*/Version: {LATER}/", tree / "DEBIAN/control"])
    run(["dpkg-deb", "-Zzstd", "-z1", "--build", tree, directory / "later.deb"], timeout_s=300)
    return directory / "later.deb"


def take_over_and_upgrade(cluster, control):
    """The earlier release has none of the options that the role uses."""
    control.nodes["pg3"] = {"ansible_host": cluster.server("pg3").address}
    for name in ("failoverd_secrets", "failoverd_health_port", "failoverd_cluster"):
        del control.variables[name]
    daemon, *servers = process_ids(cluster)
    password = (cluster.monitor.etc / "password").read_text()
    predict_and_apply(control)
    assert "--config-only" in cluster.monitor.failoverd("check", "--help").stdout
    assert process_ids(cluster)[0] != daemon
    assert (cluster.is_synchronous, cluster.has_keeper) == (True, True)
    assert list(process_ids(cluster)[1:]) == servers
    assert (cluster.monitor.etc / "password").read_text() == password
    cluster.wait_until_protected()
    assert_converged(control)


def remove_a_running_node(cluster, control):
    """The same run changes the daemon section, which the reload in `remove` could not apply."""
    del control.nodes["pg3"]
    control.variables["failoverd_removed_nodes"] = ["pg3"]
    control.variables["failoverd_daemon"] = {"journal_age": "30d"}
    apply_a_change(control)
    assert list(cluster.status()["nodes"]) == ["pg1", "pg2"]
    assert cluster.server("pg3").postmaster is None
    assert "journal_age: 30d" in (cluster.monitor.etc / "config.yaml").read_text()
    assert "does not differ" in cluster.monitor.failoverd("check", "--config-only").stdout


def change_a_setting(cluster, control):
    before = process_ids(cluster)
    control.variables["failoverd_mode"] = "manual"
    control.variables["failoverd_manage_login"] = False  # Root's own login is enough.
    predict_and_apply(control)
    assert (cluster.status()["mode"], process_ids(cluster)) == ("manual", before)


def upgrade_from_a_repository(cluster, control):
    monitor, package = cluster.monitor, later_debian_package(cluster.lab.directory)
    repository = monitor.path("/srv/packages")
    repository.mkdir(parents=True)
    content = package.read_bytes()
    (repository / "later.deb").write_bytes(content)
    (repository / "Packages").write_text(
        f"Filename: ./later.deb\nSize: {len(content)}\nSHA256: {sha256(content).hexdigest()}\n"
        + run(["dpkg-deb", "--field", package]).stdout
    )
    sources = "deb [trusted=yes] file:/srv/packages ./"
    script = f"rm -rf /etc/apt/sources.list.d/*; echo '{sources}' >/etc/apt/sources.list"
    monitor.run(["sh", "-ec", f"{script}; apt-get update"])
    del control.variables["failoverd_package_file"]
    control.variables["failoverd_package"] = f"failoverd={LATER}"
    daemon = monitor.show("MainPID")
    apply_a_change(control)
    assert LATER in monitor.run(["dpkg-query", "--show", "failoverd"]).stdout
    assert monitor.show("MainPID") != daemon
    assert_converged(control)


def run_the_commands_for_scripts(cluster, _):
    def output_of(words):
        script = f"cd /root\n{block('automation.md', words, __file__)}"
        return cluster.monitor.run(["sh", "-ec", script], timeout_s=120).stdout

    switchover = [json.loads(output_of("switchover"))["changed"] for _ in range(2)]
    assert (switchover, cluster.status()["primary"]) == ([True, False], "pg2")
    candidate = yaml.safe_load((cluster.monitor.etc / "config.yaml").read_text())
    candidate["clusters"]["main"]["rejoin_delay"] = "5min"
    cluster.monitor.path("/root/new.yaml").write_text(yaml.safe_dump(candidate))
    assert "rejoin_delay" in output_of("--config-only")


def report_a_rule_that_a_template_lacks(cluster, control):
    standby, hba = cluster.standbys[0], "/etc/postgresql/15/main/pg_hba.conf"
    standby.run(["sed", "-i", "/failoverd_replication/d", hba])
    text = standby.run(["cat", hba]).stdout
    control.variables["failoverd_pg_hba_is_templated"] = True
    play = control.play(APPLY)
    assert play.status != 0
    assert rf"\"failoverd_replication\" {cluster.primary.address}/32" in play.summary
    assert standby.run(["cat", hba]).stdout == text


def cluster_of_the_earlier_release(lab):
    cluster = PackagedCluster(lab, 2, DebianServer)
    cluster.create_cluster()
    cluster.prepare_login()
    install(cluster.monitor, debian_package_of(PREVIOUS.commit))
    cluster.has_defaults = True
    cluster.repeat_setup()
    cluster.start_clients(**LIGHT_LOAD)
    cluster.wait_until_protected()
    return cluster


def test_role_takes_over_an_installation_and_upgrades_it(lab):
    cluster = cluster_of_the_earlier_release(lab)
    control = ControlNode(cluster, debian_package())
    take_over_and_upgrade(cluster, control)
    remove_a_running_node(cluster, control)
    change_a_setting(cluster, control)
    upgrade_from_a_repository(cluster, control)
    run_the_commands_for_scripts(cluster, control)
    report_a_rule_that_a_template_lacks(cluster, control)
    cluster.wait_for_writes()
    cluster.assert_nothing_lost()
    cluster.monitor.failoverd("maintenance", "on", "pg2", "--upgrade", "--yes", timeout_s=120)
    assert_refused(control, "major upgrade is in progress")


def test_role_installs_and_upgrades_the_rpm_with_dnf(lab, tmp_path):
    cluster = PackagedCluster(lab, 1, DebianServer)
    cluster.create_cluster()
    monitor, package = cluster.monitor, rpm_package()
    monitor.path("/root/dependencies.spec").write_text(DEPENDENCIES)
    # Debian's rpm keeps its database in the home directory, and dnf would prefer one there.
    script = """
        rm -rf /root/.rpmdb; mkdir -p /etc/rpm; echo '%_dbpath /var/lib/rpm' >/etc/rpm/macros
        mkdir -p /etc/dnf/vars; echo 9 >/etc/dnf/vars/releasever
        rpmbuild -bb /root/dependencies.spec
        rpm --install /root/rpmbuild/RPMS/noarch/dependencies-1-1.noarch.rpm
    """
    monitor.run(["sh", "-ec", script])
    control = ControlNode(cluster, package)
    control.variables["failoverd_package_file"] = "{{ playbook_dir }}/failoverd.rpm"
    # On Debian, Ansible cannot detect which dnf to use.
    with (control.project / "playbook.yml").open("a") as playbook:
        playbook.write("  module_defaults: {ansible.builtin.dnf: {use_backend: dnf4}}\n")
    apply_a_change(control)
    control.variables["failoverd_manage_login"] = False  # That run has set it up.

    run(["dpkg-deb", "--extract", debian_package(), tmp_path / "tree"])
    builder = [CHECKOUT / "packaging/rpm/build", tmp_path / "tree", LATER, tmp_path]
    run(builder, timeout_s=600)
    shutil.move(next(tmp_path.glob("*.rpm")), control.project / "failoverd.rpm")
    daemon = monitor.show("MainPID")
    apply_a_change(control)
    assert LATER in monitor.run(["rpm", "--query", "failoverd"]).stdout
    assert monitor.show("MainPID") != daemon
    assert_converged(control)

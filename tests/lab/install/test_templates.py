"""failoverd never edits a templated config.yaml or pg_hba.conf, and says what they need."""

import pytest
import yaml

from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.harness.hosts.powered import DebianServer, PgdgServer, PoweredMonitor
from tests.lab.harness.operators.add_and_remove import Growing, our_files, slots
from tests.lab.harness.operators.newcomer import DEBIANS_HBA, Newcomer
from tests.lab.harness.operators.templates import REJECT, Team, run_json
from tests.support.written import block

pytestmark = [pytest.mark.lab, pytest.mark.timeout(1200)]

ROLES = "select rolname from pg_roles where rolname ~ '^failoverd'"
MONITORING = 'host "postgres" "failoverd" 192.0.2.1/32 scram-sha-256'
KEEPER = 'host replication "failoverd_replication" 192.0.2.1/32 scram-sha-256'


def replication_rule(number):
    return f'host replication,"postgres" "failoverd_replication" 192.0.2.1{number}/32 scram-sha-256'


def health_rule(number):
    return f'host "postgres" "failoverd_health" 192.0.2.1{number}/32 scram-sha-256'


def rules_in(lines):
    """Return the rules to add, by the nodes that need them."""
    entries = [entry for entry in lines if entry["file"] == "pg_hba.conf"]
    return {" ".join(entry["nodes"]): set(entry["add"]) for entry in entries}


def programs_and_keys(server):
    return [file for file in our_files(server) if not file.endswith(".conf")]


def wait_for_standbys(operator, *names):
    operator.sees(lambda: operator.is_protected(*names), f"{names} protect the primary")


@pytest.mark.campaign
@pytest.mark.systemd
@pytest.mark.parametrize("kind", [DebianServer, PgdgServer])
def test_no_command_edits_either_file_from_first_setup_to_undo(lab, kind):
    operator = Growing(lab, PoweredMonitor, kind, empty=2)
    pg1, pg2, pg3 = lab.servers
    team = Team(lab.monitor, pg1.sql("show hba_file"))
    team.render([pg1])

    documented = block("automation.md", "--templated", __file__)
    assert MONITORING in operator.runs(documented, 1)
    lines = team.is_refused(f"{documented.removeprefix('failoverd')} --health-port 8008")
    rules = {MONITORING, KEEPER, *map(replication_rule, (1, 2)), *map(health_rule, (1, 2))}
    assert (rules_in(lines), lines[0]["place"]) == ({"pg1": rules}, REJECT)
    assert (our_files(pg1), pg1.sql(ROLES), list(lab.monitor.etc.iterdir())) == ([], "", [])
    team.adopt(lines, [pg1])
    assert team.runs("setup --health-port 8008")["changed"]
    team.render([pg2])
    wait_for_standbys(operator, "pg2")
    team.runs("setup")  # This reloads pg2.
    assert not team.runs("setup")["changed"]

    # The template comes first, and its handler reloads the daemon.
    if kind is DebianServer:
        pg3.run(["sh", "-c", "pg_createcluster 15 main --start -- -N >/dev/null 2>&1 </dev/null"])
    lines = team.is_refused("add pg3 --move-aside")
    assert rules_in(lines)["pg1 pg2"] == {replication_rule(3), health_rule(3)}
    assert (lines[-1]["place"], lines[-1]["add"]) == (
        "clusters.main.nodes", ["pg3: {host: 192.0.2.13}"],
    )  # fmt: skip
    team.adopt([entry for entry in lines if "pg3" not in entry["nodes"]], [pg1, pg2])
    operator.runs("failoverd reload")
    if kind is DebianServer:
        assert list(rules_in(team.is_refused("add pg3 --move-aside"))) == ["pg3"]
        team.render([pg3])
    team.runs("add pg3 --move-aside")
    team.render([pg3])
    wait_for_standbys(operator, "pg2", "pg3")

    # Each file begins with its host's name, so a copy from another node would show.
    pg1.sync()
    pg1.power_off(lab.network)
    operator.sees(lambda: operator.status()["primary"] in ("pg2", "pg3"), "a standby takes over")
    primary, standby = (pg2, pg3) if operator.status()["primary"] == "pg2" else (pg3, pg2)
    pg1.power_on(lab.network)
    pg1.wait_for_systemd()
    wait_for_standbys(operator, "pg1", standby.name)
    operator.runs(f"failoverd rebuild {standby.name} --yes")
    wait_for_standbys(operator, "pg1", standby.name)
    operator.runs("failoverd history")
    assert not team.runs("setup")["changed"]

    lines = team.is_refused(f"remove {standby.name}")
    assert [(entry["nodes"], entry["add"], len(entry["remove"])) for entry in lines] == [
        ([], [], 1), (["pg1", primary.name], [], 2),
    ]  # fmt: skip
    team.adopt(lines, lab.servers)
    primary.sql("select pg_reload_conf()")
    if kind is DebianServer:
        operator.runs("failoverd reload")
    team.runs(f"remove {standby.name}")
    assert (standby.postmaster, programs_and_keys(standby)) == (None, [])
    assert standby.name not in slots(primary)
    wait_for_standbys(operator, "pg1")

    # A new monitor has only what the template renders.
    operator.runs("systemctl stop failoverd failoverd-keeper")
    operator.runs("find /etc/failoverd /var/lib/failoverd/ /run/failoverd -mindepth 1 -delete")
    team.render([])
    assert "revokes the earlier SSH key" in team.runs("setup --keeper")["text"]
    wait_for_standbys(operator, "pg1")
    team.undoes()
    assert programs_and_keys(primary) == []


@pytest.mark.campaign
def test_new_monitor_and_undo_spare_a_templated_pg_hba_without_the_configuration(lab):
    operator = Newcomer(lab)
    pg1, pg2 = lab.servers
    setup = "failoverd setup pg1 pg2 --yes --applications direct --no-auto-recovery"

    def runs(command, status=0):
        result = operator.types(command)
        assert result.returncode == status, result.stdout + result.stderr
        return result.stdout + result.stderr

    # The team makes its template from the file that setup has edited, markers included.
    runs(setup)
    assert "templated: [pg_hba.conf]" in runs(f"{setup} --templated pg_hba.conf", 1)
    runs("echo 'templated: [pg_hba.conf]' >>/etc/failoverd/config.yaml")
    runs(setup)
    files = [server.data / "pg_hba.conf" for server in lab.servers]
    template = files[0].read_text()

    files[1].write_text(f"host all failoverd 192.0.2.0/24 ident\n{template}")
    for command in (setup, f"{setup} --print"):
        assert (
            f"on pg2, above `host all failoverd 192.0.2.0/24 ident`:\n    {MONITORING}\nThen"
            in runs(command, 1)
        )
    files[1].write_text(DEBIANS_HBA)
    output = runs(setup, 1)
    assert [
        rule for rule in (MONITORING, *map(replication_rule, (1, 2))) if rule not in output
    ] == []
    assert files[1].read_text() == DEBIANS_HBA
    files[1].write_text(template)

    runs(f"rm /etc/failoverd/*; {setup}")
    assert yaml.safe_load(runs("cat /etc/failoverd/config.yaml"))["templated"] == ["pg_hba.conf"]
    output = runs("rm /etc/failoverd/*; failoverd setup --undo --yes pg1 pg2")
    assert MONITORING in output
    runs("failoverd setup --undo --yes pg1 pg2")
    assert [file.read_text() for file in files] == [template, template]
    left = ["/opt/failoverd/failoverd-templated", pg2.sql("show hba_file")]
    assert (our_files(pg2), pg1.sql(ROLES)) == (left, "")


@pytest.mark.campaign
@pytest.mark.systemd
def test_templated_configuration_alone_leaves_pg_hba_to_setup(lab):
    cluster = InstalledCluster.build(lab, standbys=2)
    team, pg1 = Team(cluster.monitor, ""), cluster.servers[0]
    text = (cluster.monitor.etc / "config.yaml").read_text()
    team.configuration = {**yaml.safe_load(text), "templated": ["config.yaml"]}
    nodes = team.configuration["clusters"]["main"]["nodes"]
    ssh = {"port": 22}
    for node in nodes.values():
        node["ssh"] = ssh  # This makes a YAML anchor.
    team.render([])
    team.adopt(team.is_refused("remove pg3"), [])
    with cluster.commits_flowing("the removal", 5):
        team.runs("remove pg3")
    assert "192.0.2.13" not in pg1.run(["cat", pg1.sql("show hba_file")]).stdout
    assert not run_json(cluster.monitor, "remove pg3")["changed"]
    team.undoes()
    assert our_files(pg1) == []

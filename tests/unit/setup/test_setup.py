"""`failoverd setup` derives a configuration and steps from the inspected hosts."""

import subprocess
from pathlib import Path

import pytest
from click.testing import CliRunner

from failoverd import setup
from failoverd.cli.main import cli
from failoverd.config.grants import grants, has_password, verifier
from failoverd.config.load import load
from failoverd.config.models import Cluster
from failoverd.core.facts.values import NodeName
from failoverd.daemon.connections import installed_program, nodes_of
from failoverd.host_program.program import PINNED, utilities_for
from failoverd.setup.hosts.findings import Member, choose_servers, members, not_named
from failoverd.setup.hosts.shell import TARGET, SetupError, Shell
from failoverd.setup.install.other_tools import ImportedNode, hand_over, read_other
from failoverd.setup.planning.plan import configuration_text, refuse, with_found
from failoverd.setup.record.record import Record
from failoverd.setup.steps.step_kinds import Kind
from failoverd.setup.steps.steps import known_hosts, new_file
from tests.support.inspected_hosts import host, lines, pair, query_result, steps_for


def written(servers, tmp_path, **options):
    file = tmp_path / "config.yaml"
    text = configuration_text(servers, "/etc/failoverd", "main", **{"observe": False, **options})
    file.write_text(text)
    return text, load(file, check_files=False).clusters["main"]


def test_configuration_lists_shared_settings_once(tmp_path):
    text, cluster = written(pair(), tmp_path)
    assert len(text.splitlines()) <= 7
    assert "pg1: {host: 192.0.2.11}" in text
    assert list(cluster.nodes) == ["pg1", "pg2"]
    assert cluster.postgres.model_fields_set == set()
    assert cluster.failover.mode.value == "automatic"
    elsewhere = configuration_text(pair(), "/home/me", "main", observe=False)
    assert "key_file: /home/me/id_ed25519" in elsewhere


@pytest.mark.parametrize(("own_name", "expected"), [("DB2.Example", "DB2.Example"), ("PG1", "pg2")])
def test_standby_keeps_its_application_name_unless_it_collides(own_name, expected):
    primary, standby = pair()
    standby.server.sql["own_name"] = own_name
    renamed = members([(member.host, member.server) for member in (primary, standby)])
    assert [member.name for member in renamed] == ["pg1", expected]


def test_node_with_another_port_gets_its_own_setting(tmp_path):
    _, cluster = written(pair(port=5433, data_dir="/srv/pg"), tmp_path, observe=True)
    assert cluster.nodes["pg2"].postgres.port == 5433
    assert cluster.nodes["pg1"].postgres.port == 5432
    assert cluster.failover.mode.value == "observe"


def test_host_program_is_pinned_to_the_detected_server():
    servers = pair(port=5433, data_dir="/srv/pg")
    nodes = {"pg1": {"host": "192.0.2.11"}, "pg2": {"host": "192.0.2.12"}}
    short = Cluster.model_validate({"nodes": nodes})
    whole = with_found(short, servers)
    # The program accepts the daemon's arguments from before and after it detects the server.
    before, after = (nodes_of("main", one)[NodeName("pg2")].arguments for one in (short, whole))
    assert [name for name in PINNED if before.get(name, "") not in ("", after.get(name, ""))] == []
    program = installed_program(whole, "pg2").splitlines()
    assert {"PINNED_data_dir=/srv/pg", "PINNED_port=5433"} <= set(program)
    assert "PINNED_socket_dir=/run/postgresql" in program


def test_several_servers_on_a_host_require_a_choice():
    both = host("pg1", lines() + lines(port=5433, data_dir="/other"))
    with pytest.raises(
        SetupError, match=r"2 PostgreSQL servers.*\n.*5432.*\n.*5433: /other\n.*--port"
    ):
        choose_servers([both])
    assert choose_servers([both], port=5433)[0][1].data_dir == "/other"
    assert choose_servers([both], data_dir="/data")[0][1].port == 5432


def test_server_is_chosen_by_another_hosts_system_identifier():
    strange = lines(port=5433, data_dir="/other", sql=query_result(system_identifier="9"))
    both, single = host("pg1", lines() + strange), host("pg2", lines())
    assert [server.port for _, server in choose_servers([both, single])] == [5432, 5432]


def test_server_in_a_container_is_refused():
    inside = host("pg1", "server=7\ndata_dir=/var/lib/postgresql/data\ncontainer=yes\n")
    with pytest.raises(SetupError, match="it runs in a container"):
        choose_servers([inside])


def test_unlisted_standby_is_reported():
    primary = query_result(standbys=[{"name": "pg2", "address": "192.0.2.12"}])
    (member,) = members([(pg1 := host("pg1", lines(sql=primary)), pg1.servers[0])])
    assert not_named([member]) == ("192.0.2.12",)
    assert not_named(pair()) == ()


def test_different_system_identifiers_are_refused():
    with pytest.raises(SetupError, match="the system identifiers differ"):
        pair(standby={"system_identifier": "8"})


def test_existing_hba_error_is_refused():
    with pytest.raises(SetupError, match=r"line 7: invalid.*\nFix that line"):
        refuse(pair({"hba_errors": ["line 7: invalid connection type"]}), lambda *_: False)


def test_existing_role_password_is_never_replaced():
    with pytest.raises(SetupError, match="Another failoverd may be using it"):
        steps_for(pair({"passwords": {"failoverd": verifier("somebody else's")}}))
    known = verifier("a password")
    role = steps_for(pair({"passwords": {"failoverd": known}}))[0]
    assert (
        f"ALTER ROLE \"failoverd\" LOGIN CONNECTION LIMIT 20 PASSWORD '{known}'"
        in (role.arguments["statements"])
    )


def test_existing_verifier_is_reused():
    kept = verifier("it's secret")
    assert has_password(kept, "it's secret")
    assert not has_password(kept, "another")
    assert not has_password("md5c4ca4238a0b923820dcc509a6f75849b", "another")
    assert kept in grants(15, "failoverd", password=kept)


def test_access_is_limited_to_known_addresses():
    rules = {
        step.node: step.arguments["rules"]
        for step in steps_for(pair())
        if "rules" in step.arguments
    }
    assert rules["pg1"].splitlines() == [
        'host "postgres" "failoverd" 192.0.2.1/32 scram-sha-256',
        'host replication,"postgres" "failoverd_replication" 192.0.2.11/32 scram-sha-256',
        'host replication,"postgres" "failoverd_replication" 192.0.2.12/32 scram-sha-256',
    ]
    (key, _) = [step for step in steps_for(pair()) if step.kind is Kind.AUTHORIZED_KEY]
    assert key.arguments["from"] == "192.0.2.1"
    assert key.arguments["command"] == "/usr/local/libexec/failoverd-host"


def test_wal_is_kept_on_every_node_unless_slots_keep_it():
    def kept_by(*servers):
        return [step.node for step in steps_for(pair(*servers)) if "wal_keep_size" in step.title]

    assert kept_by() == ["pg1", "pg2"]
    assert kept_by({"keeps_wal": True}) == ["pg2"]
    assert kept_by({}, {"slot": "pg2"}) == []


def test_host_program_of_another_server_is_not_replaced(tmp_path):
    """A program that this setup created is replaced, because its data directory has moved."""
    watched = host("pg1", lines(), more="watched='/srv/an other'\n")
    servers = [Member("pg1", watched, watched.servers[0])]
    record = Record(Shell(""), str(tmp_path))
    with pytest.raises(
        SetupError, match=r"on pg1 is already set up for another server \(/srv/an other\)"
    ):
        refuse(servers, record.has_made)
    (program, _) = [step for step in steps_for(pair()) if step.title.startswith(watched.program)]
    record.add(program, "pg1")
    refuse(servers, record.has_made)


REPMGR = """\
node_id=1
node_name = 'pg1'   # as it is called
conninfo='host=192.0.2.11 user=repmgr dbname=repmgr connect_timeout=2'
#priority=1
priority=0
"""
PATRONI = """\
scope: main
name: pg2
restapi: {listen: "0.0.0.0:8008"}
postgresql: {connect_address: "192.0.2.12:5432", data_dir: /data}
tags: {failover_priority: 3}
"""


def test_repmgr_and_patroni_nodes_are_imported():
    assert read_other(REPMGR, "repmgr.conf") == ImportedNode("repmgr", "pg1", "192.0.2.11", "never")
    assert read_other(PATRONI, "patroni.yml") == ImportedNode(
        "patroni", "pg2", "192.0.2.12", 3, "0.0.0.0:8008"
    )
    with pytest.raises(SetupError, match="hosts is neither"):
        read_other("127.0.0.1 localhost\n", "/etc/hosts")


def test_hand_over_stops_the_other_manager_first():
    advice = hand_over("repmgr")
    assert advice.index("pause") < advice.index("systemctl disable") < advice.index("mode: observe")
    assert "docs/migrate.md" in hand_over("patroni")
    assert "stop Pacemaker on every node" in hand_over("Pacemaker")


def test_authorized_key_is_added_once_and_keeps_other_entries(tmp_path):
    file = tmp_path / ".ssh/authorized_keys"
    file.parent.mkdir()
    folder = Path(setup.__file__).parent / "steps"
    program = (folder / "sshd.sh").read_text() + (folder / "authorized_key.sh").read_text()
    program += utilities_for(program)
    other = 'restrict,from="192.0.2.9",command="/x" ssh-ed25519 OURS failoverd\n'
    file.write_text(f"ssh-rsa SOMEBODY\nssh-ed25519 OURS failoverd\n{other}")
    variables = "from=192.0.2.1 command=/x key='ssh-ed25519 OURS failoverd' owner=nobody\n"
    fakes = f'as_owner() {{ "$@"; }}\nsshd() {{ echo authorizedkeysfile {file}; }}\n'
    fakes += "restorecon() { :; }\n"
    script = f"set -e\n{variables}{program}\n{fakes}act\nis_done\n"
    assert run(script).returncode == 0
    ours = other.replace("192.0.2.9", "192.0.2.1")
    assert file.read_text() == f"ssh-rsa SOMEBODY\n{other}{ours}"
    assert run(f"set -e\n{variables}{program}\n{fakes}take_back\n").returncode == 0
    assert file.read_text() == f"ssh-rsa SOMEBODY\n{other}"


def run(script):
    return subprocess.run(["sh", "-c", script], capture_output=True, text=True, check=False)


@pytest.mark.parametrize(
    "make",
    [
        lambda path: new_file("", "", path, "it's\n$(a) `secret`\n", mode="400"),
        lambda path: known_hosts(path, ["pg1 ssh-ed25519 A", "pg2 ssh-ed25519 B"], ""),
    ],
)
@pytest.mark.long
def test_step_is_undone_only_if_unchanged(tmp_path, make):
    file = tmp_path / "folder" / "a file"
    step = make(str(file))
    assert run(step.look).returncode == 8
    assert run(step.act).returncode == 0
    assert run(step.look).returncode == 0
    changed, file_text = file.stat().st_size, file.read_text()
    file.chmod(0o600)
    file.write_text("another text\n")
    assert run(step.take_back).returncode == (0 if step.kind.undoes_partly else 8)
    assert file.read_text() == "another text\n"
    file.write_text(file_text)
    assert run(step.take_back).returncode == 0
    assert changed
    assert not file.exists() or file.read_text() == ""


@pytest.mark.parametrize("target", ["-oProxyCommand=id", "a b", "", "root@-oX", "x;id"])
def test_invalid_host_never_reaches_ssh(target):
    assert TARGET.fullmatch(target) is None


@pytest.mark.parametrize("target", ["pg1", "root@pg1.example.com", "192.0.2.11", "me@2001:db8::1"])
def test_valid_ssh_destinations_are_accepted(target):
    assert TARGET.fullmatch(target)


@pytest.mark.parametrize(
    ("fields", "refusal"),
    [
        ({"nodes": {"pg1": {"job": "quarantined"}}}, "failover of main has unfinished work (pg1)"),
        ({"incident": {"number": 1}}, "failover of main has unfinished work (fencing)"),
        ({"hold": {"node": "pg1", "purpose": "upgrade"}}, "The upgrade of pg1 is in progress"),
    ],
)
@pytest.mark.long
def test_undo_is_refused_while_the_daemon_has_pending_work(tmp_path, monkeypatch, fields, refusal):
    made = new_file("", "a file", str(tmp_path / "made"), "text", mode="600")
    Record(Shell(""), str(tmp_path)).add(made, "")
    run(made.act)
    status = {"cluster": "main", "state": "fencing", "incident": None, "hold": None, "nodes": {}}
    status |= fields
    monkeypatch.setattr("failoverd.cli.setup.ask", lambda *_: (200, {"clusters": [status]}))
    words = ["-c", str(tmp_path / "config.yaml"), "setup", "--undo", "--yes"]
    refused = CliRunner().invoke(cli, words)
    assert refused.exit_code == 1
    assert refusal in refused.output
    assert (tmp_path / "made").read_text() == "text"


def test_step_recorded_under_its_earlier_title_is_replaced_not_duplicated(tmp_path):
    path = str(tmp_path / "known_hosts")
    earlier = known_hosts(path, ["pg1 key"], f"{path}: the keys of the hosts")
    Record(Shell(""), str(tmp_path)).add(earlier, "")
    record = Record(Shell(""), str(tmp_path))
    record.add(known_hosts(path, ["pg1 key"], f"{path}: the SSH host keys"), "")
    assert len(record.made) == 1

"""`failoverd setup`: what it makes of what was found, without a host."""

from __future__ import annotations

import json
import subprocess
from pathlib import Path

import pytest
from click.testing import CliRunner

from failoverd import setup
from failoverd.cli.main import cli
from failoverd.config.grants import grants, has_password, verifier
from failoverd.config.load import load
from failoverd.config.models import Cluster
from failoverd.core.facts.cluster import NodeName
from failoverd.daemon.connections import installed_program, nodes_of
from failoverd.host_program.program import PINNED
from failoverd.setup.carry_out import Record
from failoverd.setup.findings import Member, choose_servers, members, not_named, read_host
from failoverd.setup.hosts import TARGET, Machine, SetupError
from failoverd.setup.other_tools import Told, hand_over, read_other
from failoverd.setup.plan import (
    Secrets,
    cluster_of,
    configuration_text,
    refuse,
    steps_of,
    with_found,
)
from failoverd.setup.steps import known_hosts, new_file

KEY = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIHoHHGXfLSWbzD3dPPk8O58TYYKKPbH3l9s/HKsEQPzL failoverd"
SECRETS = Secrets("private", KEY, "a password", "another")


def asked(**told):
    """What a primary without standbys answers."""
    return {
        "system_identifier": "7", "in_recovery": False, "version": 150018, "upstream": None,
        "hba_file": "/data/pg_hba.conf", "hba_errors": [], "keeps_wal": False, "own_name": "",
        "slot": "", "synchronous": "", "standbys": [], "passwords": {}, **told,
    }  # fmt: skip


def lines(port=5432, data_dir="/data", sql=None, **more):
    told = {
        "server": port, "data_dir": data_dir, "bin_dir": "/usr/pgsql-15/bin", "port": port,
        "socket_dir": "/run/postgresql", "owner": "postgres", "superuser": "postgres", "unit": "",
        "debian_cluster": "", "sql": json.dumps(sql or asked()), **more,
    }  # fmt: skip
    return "".join(f"{name}={value}\n" for name, value in told.items())


def host(name, text, address="192.0.2.11", more=""):
    machine = Machine(name, address=address, own_address=address, seen_from="192.0.2.1")
    program = "program=/usr/local/libexec/failoverd-host\n"
    rest = f"host_name={name}\naddresses=127.0.0.1 {address}\n"
    return read_host(machine, text + program + more + rest)


def pair(primary=None, standby=None, **second):
    streams = [{"name": "pg2", "address": "192.0.2.12"}]
    one = host("pg1", lines(sql=asked(standbys=streams, **(primary or {}))))
    follows = {"in_recovery": True, "upstream": {"host": "192.0.2.11", "port": 5432}}
    told = asked(**follows, own_name="pg2", **(standby or {}))
    other = host("pg2.example.com", lines(sql=told, **second), "192.0.2.12")
    return members(choose_servers([other, one]))


def written(found, tmp_path, **how):
    file = tmp_path / "config.yaml"
    text = configuration_text(found, "/etc/failoverd", "main", **{"observe": False, **how})
    file.write_text(text)
    return text, load(file, check_files=False).clusters["main"]


def steps_for(found):
    text = configuration_text(found, "/etc/failoverd", "main", observe=False)
    return list(steps_of(with_found(cluster_of(text), found), found, SECRETS))


def test_the_configuration_is_short_and_says_only_once_what_all_nodes_have(tmp_path):
    text, cluster = written(pair(), tmp_path)
    assert len(text.splitlines()) <= 6
    assert "pg1: {host: 192.0.2.11}" in text
    assert list(cluster.nodes) == ["pg1", "pg2"]
    assert cluster.postgres.model_fields_set == set()
    assert cluster.failover.mode.value == "automatic"
    elsewhere = configuration_text(pair(), "/home/me", "main", observe=False)
    assert "key_file: /home/me/id_ed25519" in elsewhere


def test_a_node_that_is_laid_out_otherwise_says_so_itself(tmp_path):
    _, cluster = written(pair(port=5433, data_dir="/srv/pg"), tmp_path, observe=True)
    assert cluster.nodes["pg2"].postgres.port == 5433
    assert cluster.nodes["pg1"].postgres.port == 5432
    assert cluster.failover.mode.value == "observe"


def test_the_program_of_a_host_is_for_the_server_that_is_there_where_no_file_says_which():
    found = pair(port=5433, data_dir="/srv/pg")
    nodes = {"pg1": {"host": "192.0.2.11"}, "pg2": {"host": "192.0.2.12"}}
    short = Cluster.model_validate({"nodes": nodes})
    whole = with_found(short, found)
    # What the daemon says before and after it has found the server, the program agrees with.
    asked, known = (nodes_of("main", one)[NodeName("pg2")].arguments for one in (short, whole))
    assert [name for name in PINNED if asked.get(name, "") not in ("", known.get(name, ""))] == []
    told = installed_program(whole, "pg2").splitlines()
    assert {"PINNED_data_dir=/srv/pg", "PINNED_port=5433"} <= set(told)
    assert "PINNED_socket_dir=/run/postgresql" in told


def test_of_several_servers_on_a_host_none_is_guessed():
    both = host("pg1", lines() + lines(port=5433, data_dir="/other"))
    with pytest.raises(
        SetupError, match=r"2 PostgreSQL servers.*\n.*5432.*\n.*5433: /other\n.*--port"
    ):
        choose_servers([both])
    assert choose_servers([both], port=5433)[0][1].data_dir == "/other"
    assert choose_servers([both], data_dir="/data")[0][1].port == 5432


def test_the_copy_of_another_hosts_server_is_the_one_that_is_meant():
    strange = lines(port=5433, data_dir="/other", sql=asked(system_identifier="9"))
    both, one = host("pg1", lines() + strange), host("pg2", lines())
    assert [server.port for _, server in choose_servers([both, one])] == [5432, 5432]


def test_a_server_in_a_container_is_said_and_not_touched():
    inside = host("pg1", "server=7\ndata_dir=/var/lib/postgresql/data\ncontainer=yes\n")
    with pytest.raises(SetupError, match="it runs in a container"):
        choose_servers([inside])


def test_a_standby_that_was_not_named_is_told():
    primary = asked(standbys=[{"name": "pg2", "address": "192.0.2.12"}])
    (one,) = members([(found := host("pg1", lines(sql=primary)), found.servers[0])])
    assert not_named([one]) == ("192.0.2.12",)
    assert not_named(pair()) == ()


def test_copies_of_different_servers_are_no_cluster():
    with pytest.raises(SetupError, match="not copies of each other"):
        pair(standby={"system_identifier": "8"})


def test_a_mistake_that_stands_in_pg_hba_conf_is_to_be_mended_first():
    with pytest.raises(SetupError, match=r"line 7: invalid.*\nMend that line"):
        refuse(pair({"hba_errors": ["line 7: invalid connection type"]}), lambda *_: False)


def test_the_password_of_a_role_that_another_failoverd_may_use_is_left_alone():
    with pytest.raises(SetupError, match="another failoverd may use it"):
        steps_for(pair({"passwords": {"failoverd": verifier("somebody else's")}}))
    known = verifier("a password")
    role = steps_for(pair({"passwords": {"failoverd": known}}))[0]
    assert (
        f"ALTER ROLE \"failoverd\" LOGIN CONNECTION LIMIT 20 PASSWORD '{known}'"
        in (role.arguments["statements"])
    )


def test_the_verifier_of_a_password_stays_as_it_is():
    kept = verifier("it's secret")
    assert has_password(kept, "it's secret")
    assert not has_password(kept, "another")
    assert not has_password("md5c4ca4238a0b923820dcc509a6f75849b", "another")
    assert kept in grants(15, "failoverd", password=kept)


def test_nobody_is_let_in_from_anywhere_else():
    rules = {
        one.node: one.arguments["rules"] for one in steps_for(pair()) if "rules" in one.arguments
    }
    assert rules["pg1"].splitlines() == [
        'host "postgres" "failoverd" 192.0.2.1/32 scram-sha-256',
        'host replication,"postgres" "failoverd_replication" 192.0.2.12/32 scram-sha-256',
    ]
    (key, _) = [one for one in steps_for(pair()) if one.program == "authorized_key"]
    assert key.arguments["from"] == "192.0.2.1"
    assert key.arguments["command"] == "/usr/local/libexec/failoverd-host"


def test_each_node_keeps_wal_for_a_standby_that_was_away_since_each_may_be_the_primary_next():
    def kept_by(*found):
        return [one.node for one in steps_for(pair(*found)) if "wal_keep_size" in one.title]

    assert kept_by() == ["pg1", "pg2"]
    assert kept_by({"keeps_wal": True}) == ["pg2"]
    assert kept_by({}, {"slot": "pg2"}) == []


def test_a_server_that_another_failoverd_watches_keeps_its_program(tmp_path):
    """Its own `setup` makes anew, where the server lies elsewhere since."""
    watched = host("pg1", lines(), more="watched='/srv/an other'\n")
    found = [Member("pg1", watched, watched.servers[0])]
    record = Record(Machine(""), str(tmp_path))
    with pytest.raises(
        SetupError, match=r"watches another server of pg1 already \(/srv/an other\)"
    ):
        refuse(found, record.has_made)
    (program, _) = [one for one in steps_for(pair()) if one.title.startswith(watched.program)]
    record.add(program, "pg1")
    refuse(found, record.has_made)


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


def test_what_another_tool_knew_of_its_node_is_taken_over():
    assert read_other(REPMGR, "repmgr.conf") == Told("repmgr", "pg1", "192.0.2.11", "never")
    assert read_other(PATRONI, "patroni.yml") == Told("patroni", "pg2", "192.0.2.12", 3)
    with pytest.raises(SetupError, match="hosts is neither"):
        read_other("127.0.0.1 localhost\n", "/etc/hosts")


def test_whoever_comes_from_another_tool_is_told_to_stop_it_before_failoverd_acts():
    for tool, first in (("patroni", "patronictl pause"), ("repmgr", "repmgr service pause")):
        told = hand_over(tool)
        assert told.index(first) < told.index("systemctl disable") < told.index("mode: observe")
    assert "stop Pacemaker on every node" in hand_over("Pacemaker")


def test_nobody_is_let_in_twice_nor_shut_out_by_the_key_of_another_failoverd(tmp_path):
    file = tmp_path / ".ssh/authorized_keys"
    file.parent.mkdir()
    program = (Path(setup.__file__).parent / "steps/authorized_key.sh").read_text()
    other = 'restrict,from="192.0.2.9",command="/x" ssh-ed25519 OURS failoverd\n'
    file.write_text(f"ssh-rsa SOMEBODY\nssh-ed25519 OURS failoverd\n{other}")
    told = "from=192.0.2.1 command=/x key='ssh-ed25519 OURS failoverd' owner=nobody\n"
    fakes = f'as_owner() {{ "$@"; }}\nsshd() {{ echo authorizedkeysfile {file}; }}\n'
    fakes += "restorecon() { :; }\n"
    script = f"set -e\n{told}{program}\n{fakes}act\nis_done\n"
    assert run(script).returncode == 0
    ours = other.replace("192.0.2.9", "192.0.2.1")
    assert file.read_text() == f"ssh-rsa SOMEBODY\n{other}{ours}"
    assert run(f"set -e\n{told}{program}\n{fakes}take_back\n").returncode == 0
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
def test_a_step_looks_first_and_takes_back_only_what_is_unchanged(tmp_path, make):
    file = tmp_path / "folder" / "a file"
    step = make(str(file))
    assert run(step.look).returncode == 8
    assert run(step.act).returncode == 0
    assert run(step.look).returncode == 0
    changed, file_text = file.stat().st_size, file.read_text()
    file.chmod(0o600)
    file.write_text("another text")
    assert run(step.take_back).returncode == 8
    assert file.read_text() == "another text"
    file.write_text(file_text)
    assert run(step.take_back).returncode == 0
    assert changed
    assert not file.exists() or file.read_text() == ""


@pytest.mark.parametrize("target", ["-oProxyCommand=id", "a b", "", "root@-oX", "x;id"])
def test_what_is_no_host_never_becomes_an_option_of_ssh(target):
    assert TARGET.fullmatch(target) is None


@pytest.mark.parametrize("target", ["pg1", "root@pg1.example.com", "192.0.2.11", "me@2001:db8::1"])
def test_a_host_may_be_named_as_ssh_takes_it(target):
    assert TARGET.fullmatch(target)


@pytest.mark.parametrize(
    ("incident", "job", "said"),
    [(None, "quarantined", "(pg1)"), ({"number": 1}, "ok", "(fencing)")],
)
def test_nothing_is_taken_back_while_a_failover_owes_something(
    tmp_path, monkeypatch, incident, job, said
):
    made = new_file("", "a file", str(tmp_path / "made"), "text", mode="600")
    Record(Machine(""), str(tmp_path)).add(made, "")
    run(made.act)
    told = {
        "cluster": "main", "state": "fencing", "incident": incident, "nodes": {"pg1": {"job": job}},
    }  # fmt: skip
    monkeypatch.setattr("failoverd.cli.setup.ask", lambda *_: (200, {"clusters": [told]}))
    words = ["-c", str(tmp_path / "config.yaml"), "setup", "--undo", "--yes"]
    refused = CliRunner().invoke(cli, words)
    assert refused.exit_code == 1
    assert f"The last failover of main still has something to do {said}" in refused.output
    assert (tmp_path / "made").read_text() == "text"

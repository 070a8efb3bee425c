"""`setup` installs the start gate, attaches it to the server's unit and removes it safely."""

import getpass
import subprocess
from dataclasses import replace

import pytest
from click.testing import CliRunner

from failoverd.cli.main import cli
from failoverd.config.models import Postgres
from failoverd.setup.hosts.findings import Found, Member, Server
from failoverd.setup.hosts.shell import Shell
from failoverd.setup.steps.start_gate import StartGate

SERVER = Server("/data", owner="postgres", home="/var/lib/pgsql", unit="postgresql-15")
HOST = Found(Shell("pg1"), "pg1", (), "/opt/failoverd/failoverd-host", has_systemd=True)


def gate_of(server=SERVER, host=HOST, **postgres):
    return StartGate(Member("pg1", host, server), Postgres(**postgres))


def run(script):
    """Pass the script on standard input, as `setup` does. An argument is limited to 128 kB."""
    shell = ["sh", "-c", 'eval "$(cat)"']
    return subprocess.run(shell, input=script, capture_output=True, text=True, check=False)


def test_unit_gets_a_drop_in_and_only_a_start_script_needs_an_added_line():
    gate = gate_of()
    assert gate.drop_in_text == (
        "[Unit]\nRequiresMountsFor=/var/lib/pgsql/.failoverd\n"
        "Wants=failoverd-watcher-postgresql-15.service\n"
        "After=failoverd-watcher-postgresql-15.service\n"
        "Wants=failoverd-shutdown-postgresql-15.service\n\n"
        "[Service]\nOOMPolicy=continue\n"
        "ExecStartPre=+/opt/failoverd/failoverd-start-gate --unit %n /data"
    )
    assert gate.line_for_start_script == ""
    assert gate_of(start_command=["/bin/start"]).line_for_start_script.endswith("/data || exit")


def test_drop_in_escapes_what_systemd_would_expand():
    gate = gate_of(replace(SERVER, data_dir="/my $5%"), host_state_dir="/state")
    assert gate.drop_in_text.endswith('--state-dir /state --unit %n "/my $$5%%"')
    assert "RequiresMountsFor=/state\n" in gate.drop_in_text


def test_configured_unit_is_used_if_the_server_was_started_by_hand():
    by_hand = replace(SERVER, unit="")
    assert gate_of(by_hand, service="pg.service").unit == "pg"
    assert gate_of(by_hand, replace(HOST, has_systemd=False), service="pg").unit == ""


def test_unit_never_runs_a_script_from_the_owners_home():
    as_owner = replace(HOST, machine=Shell("pg1", user="postgres"), program="/home/failoverd-host")
    gate = gate_of(host=as_owner)
    assert gate.path == "/usr/local/libexec/failoverd-start-gate"
    assert gate.step().needs_root


@pytest.fixture
def local_gate(tmp_path):
    """Return the gate of a data directory without a unit, with all of its files in tmp_path."""
    data = tmp_path.resolve() / "my data"
    (data / "global").mkdir(parents=True)
    (data / "global/pg_control").write_bytes((7).to_bytes(8, "little"))
    server = Server(str(data), owner=getpass.getuser())
    host = replace(HOST, program=str(tmp_path / "failoverd-host"))
    return gate_of(server, host, host_state_dir=str(tmp_path / "state"))


@pytest.mark.long
def test_step_installs_registers_and_removes_the_gate(local_gate, tmp_path):
    step, script = local_gate.step(), tmp_path / "failoverd-start-gate"
    assert run(step.look).returncode == 8
    assert run(step.act).returncode == 0
    assert run(step.look).returncode == 0
    assert script.read_text() == CliRunner().invoke(cli, ["start-gate"]).output
    (directory,) = (tmp_path / "state/gate/7").rglob("my data")
    (directory / "closed").touch()
    assert run(step.take_back).returncode == 0
    assert not script.exists()
    assert list((tmp_path / "state").iterdir()) == []


@pytest.mark.long
def test_undo_opens_the_gate_but_keeps_its_script_while_a_start_script_calls_it(
    local_gate, tmp_path
):
    step = local_gate.step()
    run(step.act)
    assert run(local_gate.line_for_start_script).returncode == 0
    undone = run(step.take_back)
    assert (undone.returncode, "remove that line" in undone.stderr) == (1, True)
    assert (tmp_path / "failoverd-start-gate").exists()
    assert not (tmp_path / "state/gate").exists()
    assert run(step.take_back).returncode == 0

"""`failoverd setup` finds out before its first change whether every step can succeed."""

import contextlib
import json
import random
import re
import shutil
import socket
from dataclasses import replace
from pathlib import Path

import pytest
from click.testing import CliRunner

from failoverd import setup
from failoverd.cli.main import cli
from failoverd.setup.execution.run_steps import carry_out, what_is_left
from failoverd.setup.hosts.findings import read_host
from failoverd.setup.hosts.shell import SetupError, Shell
from failoverd.setup.install.other_tools import read_other
from failoverd.setup.planning.credentials import read_secrets
from failoverd.setup.planning.plan import cluster_of, configuration_text
from failoverd.setup.record.record import Record
from failoverd.setup.steps.preconditions import refuse_impossible
from failoverd.setup.steps.step_kinds import Kind
from failoverd.setup.steps.steps import Step, known_hosts, new_file
from tests.support.inspected_hosts import host, lines, pair

LOCAL = Shell("")
STEPS = Path(setup.__file__).parent / "steps"


def test_every_step_has_a_precondition():
    scripts = {file.stem for file in STEPS.glob("*.sh") if "\nact() " in f"\n{file.read_text()}"}
    checked = re.findall(r"^can_(\w+)\(\)", (STEPS / "preconditions.sh").read_text(), re.MULTILINE)
    assert len(scripts) > 5
    assert scripts <= set(checked)


def test_no_step_runs_if_a_later_one_cannot_and_all_problems_are_listed(tmp_path):
    (tmp_path / "file").touch()
    (tmp_path / "folder").mkdir()
    plan = [
        new_file("", "possible", f"{tmp_path}/first", "text", mode="600"),
        new_file("", "below a file", f"{tmp_path}/file/second", "text", mode="600"),
        new_file("pg1", "over a folder", f"{tmp_path}/folder", "text", mode="600"),
        new_file("pg1", "invalid", f"{tmp_path}/third", "text", mode="600", check="false"),
        new_file("pg1", "no group", f"{tmp_path}/fourth", "text", mode="600", owner=":no-such"),
    ]
    with pytest.raises(SetupError) as refusal:
        list(carry_out(plan, {"": LOCAL, "pg1": LOCAL}, Record(LOCAL, str(tmp_path))))
    for problem in (
        f"On this machine: {tmp_path}/file is not a directory",
        f"On pg1: {tmp_path}/folder is a directory",
        "On pg1: false rejects the file",
        "On pg1: The group no-such does not exist",
    ):
        assert problem in str(refusal.value)
    assert {file.name for file in tmp_path.iterdir()} == {"file", "folder"}


def test_no_step_runs_if_it_could_not_be_recorded(tmp_path):
    (tmp_path / "file").touch()
    step = new_file("", "possible", f"{tmp_path}/first", "text", mode="600")
    with pytest.raises(SetupError, match="the record for --undo"):
        list(carry_out([step], {"": LOCAL}, Record(LOCAL, f"{tmp_path}/file")))
    assert not (tmp_path / "first").exists()


def test_known_hosts_must_be_a_file(tmp_path):
    (tmp_path / "file").touch()
    refuse_impossible([known_hosts(f"{tmp_path}/file", ["a key"], "keys")], {"": LOCAL})
    with pytest.raises(SetupError, match="cannot append to"):
        refuse_impossible([known_hosts(str(tmp_path), ["a key"], "keys")], {"": LOCAL})


@pytest.mark.skipif(not shutil.which("ss"), reason="ss is not installed")
@pytest.mark.long
def test_health_port_that_is_in_use_is_reported(tmp_path):
    with socket.create_server(("127.0.0.1", 0)) as listener:
        address = f"127.0.0.1:{listener.getsockname()[1]}"
        arguments = {
            "account": "nobody", "address": address, "starts": "yes",
            "path": f"{tmp_path}/program", "passfile": f"{tmp_path}/pgpass",
        }  # fmt: skip
        step = Step("", "the responder", Kind.HEALTH_RESPONDER, arguments)
        assert f"Another program listens on {address}" in LOCAL.run(step.precondition).output
        for everywhere in ("0.0.0.0:", "[::]:", ""):
            wider = {**arguments, "address": address.replace("127.0.0.1:", everywhere)}
            check = Step("", "the responder", Kind.HEALTH_RESPONDER, wider).precondition
            assert "Another program listens" in LOCAL.run(check).output
    assert "listens" not in LOCAL.run(step.precondition).output


def test_lost_connection_does_not_make_steps_look_done(tmp_path):
    lost = Shell("pg1", ("sh", "-c", "echo Connection closed >&2; exit 255"))
    step = new_file("pg1", "a file", f"{tmp_path}/first", "text", mode="600")
    with pytest.raises(SetupError, match="cannot run commands on pg1: Connection closed"):
        what_is_left([step], {"pg1": lost})


ROLE_WITHOUT_SQL = '[{"target": "", "node": "", "title": "a", "take_back": "", "on": "primary"}]'


@pytest.mark.parametrize("text", ["{", "7", "[7]", '[{"title": "a"}]', "\udcff", ROLE_WITHOUT_SQL])
def test_damaged_record_is_reported(tmp_path, text):
    (tmp_path / "setup.json").write_text(text, errors="surrogateescape")
    result = CliRunner().invoke(cli, ["-c", f"{tmp_path}/config.yaml", "setup", "--undo", "--yes"])
    assert (result.exit_code, type(result.exception)) == (1, SystemExit)
    assert "setup.json is damaged" in result.output


def test_unusable_secrets_are_reported_instead_of_replaced(tmp_path):
    (tmp_path / "password").write_text("pässword\n")
    with pytest.raises(SetupError, match="password is not printable ASCII"):
        read_secrets(LOCAL, tmp_path / "key", tmp_path / "password", None)
    (tmp_path / "key").mkdir()
    with pytest.raises(SetupError, match=r"cannot read .*key"):
        read_secrets(LOCAL, tmp_path / "key", None, None)


def test_values_that_the_configuration_forbids_are_reported():
    primary, standby = pair()
    with pytest.raises(SetupError, match="valid configuration for the cluster: clusters"):
        cluster_of(configuration_text(pair(), "/etc/failoverd", "two words", observe=False))
    with pytest.raises(SetupError, match="valid configuration for pg2: priority"):
        configuration_text([primary, replace(standby, priority="high")], "/", "a", observe=False)


def test_damaged_host_key_files_are_ignored():
    keys = "host_key=\nhost_key=ssh-rsa\nhost_key=ssh-rsa A\nhost_key=ssh-rsa AAA=\n"
    assert host("pg1", lines(), more=keys).host_keys == ("ssh-rsa AAA=",)


PATRONI = "name: a\npostgresql:\n  connect_address: a:5432\ntags: {failover_priority: 2}\n"
REPMGR = "node_name='a'\nconninfo='host=a'\npriority=10\n"
FRAGMENTS = ("", "'", "\n", "²", "[1]", "2026-99-99", "-1", "{", "=", "\udcff", json.dumps(None))


@pytest.mark.parametrize("text", [PATRONI, REPMGR, lines() + "watched=/data\n"])
@pytest.mark.long
def test_damaged_input_is_parsed_or_refused_without_another_exception(text):
    generator = random.Random(1)
    for _ in range(300):
        start = generator.randrange(len(text))
        end = start + generator.choice((0, 1, 3, 30))
        damaged = text[:start] + generator.choice(FRAGMENTS) + text[end:]
        for parse in (lambda text: read_other(text, "file"), lambda text: read_host(LOCAL, text)):
            with contextlib.suppress(SetupError):
                parse(damaged)

"""Setup reinstalls a stopped server's safeguards from its record."""

import getpass
from types import SimpleNamespace

import pytest

from failoverd.changes import tracked
from failoverd.config.models import Cluster
from failoverd.setup.hosts.findings import Found, Member, Server
from failoverd.setup.hosts.shell import SetupError, Shell
from failoverd.setup.install import check, command, discovery
from failoverd.setup.install.dialogue import Dialogue
from failoverd.setup.install.options import Options
from failoverd.setup.install.reinstall import _steps
from failoverd.setup.install.run import begin_run
from failoverd.setup.planning.plan import start_gates
from failoverd.setup.record.record import Record
from failoverd.setup.steps import steps
from tests.support.waiting_commands import healthy_status

CLUSTER = Cluster.model_validate({"nodes": {"pg1": {"host": "192.0.2.1"}}})


def run_with(options, daemon):
    return begin_run(options, Dialogue(options, print), daemon)


@pytest.mark.parametrize("directory", ["", "moved"])
def test_only_recorded_steps_for_an_existing_data_directory_are_planned(tmp_path, directory):
    host = Found(Shell("", user="root"), "pg1", (), "/opt/failoverd-host", has_systemd=True)
    server = Server(str(tmp_path / directory), "/bin", 5432, owner=getpass.getuser(), unit="pg")
    member, record = Member("pg1", host, server), Record(Shell(""), str(tmp_path))
    (gate,) = start_gates(CLUSTER, [member])
    record.add_all([(steps.authorized_key(member, "key"), "pg1"), (gate.step(), "pg1")])
    titles = {step.title for step in _steps(CLUSTER, "pg1", host, record)}
    assert (gate.step().title in titles) == (not directory)
    assert steps.sudo_rules(member, "pg").title not in titles


@pytest.mark.parametrize(
    "option",
    [{}, {"keeper": True}, {"auto_recovery": True}, {"health_port": 8008}, {"hosts": ("db3",)}],
    ids=str,
)
def test_update_during_an_outage_does_not_stand_in_for_an_option(tmp_path, monkeypatch, option):
    file = tmp_path / "config.yaml"
    file.write_text("clusters:\n  main:\n    nodes:\n      pg1: {host: 192.0.2.1}\n")
    daemon = SimpleNamespace(
        status=lambda: healthy_status(write_outage={"lasted_s": 20}), select=str
    )
    monkeypatch.setattr(command, "update_survivors", lambda _: [SimpleNamespace(host="pg1")])
    monkeypatch.setattr(command, "hosts_of", str)
    options = Options(**{"hosts": (), "file": file, **option})
    assert command._updated_survivors(run_with(options, daemon)) == (not option)


@pytest.mark.parametrize(("reinstalled", "details"), [([], {"ready": True}), (["sudo rules"], {})])
def test_run_that_skips_steps_does_not_report_ready(tmp_path, monkeypatch, reinstalled, details):
    monkeypatch.setattr(discovery, "reinstall_safeguards", lambda *_: reinstalled)
    monkeypatch.setattr(discovery, "hosts_of", str)
    monkeypatch.setattr(check, "_run_check", lambda *_: 0)
    options = Options((), tmp_path / "config.yaml", start_gate=True)
    stopped, run = Found(Shell(""), "pg1", ()), run_with(options, SimpleNamespace(select=str))
    with tracked() as changes:
        skipped = discovery._reinstall_while_down(run, CLUSTER, [stopped], {})
        check.check_result(run, (), is_complete=not skipped, has_added=True)
    assert changes.details == details


def discover_stopped_node(tmp_path, monkeypatch, *, is_primary):
    file = tmp_path / "config.yaml"
    file.write_text("clusters:\n  main:\n    nodes:\n      pg1: {host: 192.0.2.1}\n")
    node = {"up": False, "expected_primary": is_primary, "changed": {}}
    daemon = SimpleNamespace(status=lambda: healthy_status(nodes={"pg1": node}), select=str)
    stopped = Found(Shell(""), "pg1", (), addresses=frozenset({"192.0.2.1"}))
    monkeypatch.setattr(discovery, "look_at", lambda *_: stopped)
    return discovery.discover(run_with(Options((), file), daemon), SimpleNamespace(to=str))


def test_operator_is_not_told_to_start_a_replaced_primary(tmp_path, monkeypatch):
    skipped = discover_stopped_node(tmp_path, monkeypatch, is_primary=False).skipped_nodes
    assert skipped == {"pg1": "its server is not running."}


def test_stopped_primary_is_not_skipped(tmp_path, monkeypatch):
    with pytest.raises(SetupError, match="Start it"):
        discover_stopped_node(tmp_path, monkeypatch, is_primary=True)

"""Setup's answer for a load balancer: where the responder listens, and when failover is enabled."""

from dataclasses import replace

import pytest

from failoverd.config.models import Postgres
from failoverd.core.policy import Mode
from failoverd.setup.execution.plan_text import summarize_plan
from failoverd.setup.health import balancer
from failoverd.setup.hosts.shell import SetupError, Shell
from failoverd.setup.install.dialogue import Dialogue
from failoverd.setup.install.draft import Draft
from failoverd.setup.install.options import Options
from failoverd.setup.install.other_tools import read_other
from failoverd.setup.install.own_host import final_steps
from failoverd.setup.install.recovery_option import with_recovery_option
from failoverd.setup.install.safeguards import _health_steps
from failoverd.setup.planning.plan import cluster_of
from failoverd.setup.steps.start_gate import StartGate
from failoverd.setup.steps.step_kinds import Kind
from tests.support.inspected_hosts import host, lines, pair

NODES = "clusters:\n  main:\n    nodes: {pg1: {host: a}, pg2: {host: b}}\n"


@pytest.mark.parametrize(
    ("model", "is_own", "port", "expected"),
    [
        ("", False, None, "192.0.2.11:8008"),
        ("", False, 9000, "192.0.2.11:9000"),
        ("0.0.0.0:8009", True, None, "0.0.0.0:8009"),
        ("0.0.0.0:8009", False, 9000, "0.0.0.0:9000"),
        ("*:8008", True, None, "8008"),
        ("8008", False, None, "8008"),
        (":::8008", True, None, "[::]:8008"),
        ("[2001:db8::1]:8008", True, None, "[2001:db8::1]:8008"),
        ("localhost:8008", True, None, "127.0.0.1:8008"),
        ("127.0.0.1:8008", False, None, "127.0.0.1:8008"),
        ("192.0.2.12:8009", False, None, "192.0.2.11:8009"),
    ],
)
def test_responder_listens_where_its_model_does(model, is_own, port, expected):
    assert balancer.listen_address(host("pg1", lines()), model, port, is_own=is_own) == expected


def gates_of(servers, **facts):
    members = [replace(m, host=replace(m.host, has_systemd=True, **facts)) for m in servers]
    return [StartGate(member, Postgres(service="postgresql-15")) for member in members]


def addresses(plan):
    return [step.arguments["address"] for step in plan if step.kind is Kind.HEALTH_RESPONDER]


def test_patronis_address_replaces_the_installed_one_which_is_otherwise_kept(tmp_path):
    gates, file = gates_of(pair(), health_address="127.0.0.1:8009"), tmp_path / "config.yaml"
    plan = balancer.health_steps(gates, Shell(""), file, None, {"pg1": "0.0.0.0:8008"})
    assert addresses(plan) == ["0.0.0.0:8008", "127.0.0.1:8009"]
    assert "0.0.0.0:8008" in " ".join(summarize_plan(plan))


@pytest.mark.parametrize(
    "api", ["7", "{listen: 8008}", "{listen: 'a:99999'}", '{listen: "a\\nb:1"}']
)
def test_invalid_listen_address_is_refused(api):
    with pytest.raises(SetupError, match="is not ADDRESS:PORT"):
        read_other(f"restapi: {api}\npostgresql: {{connect_address: 'a:5432'}}", "patroni.yml")


def test_responder_waits_while_only_patroni_starts_the_server(tmp_path, capsys):
    options = Options((), tmp_path / "config.yaml", applications="balancer")
    draft = Draft(options.file, NODES, "main", cluster_of(NODES), exists=False)
    gates = gates_of(pair(), managers=("patroni",))
    without_unit = [replace(gate, postgres=Postgres()) for gate in gates]
    assert _health_steps(options, Dialogue(options, print), draft, Shell(""), without_unit) == []
    assert "postgres.service" in capsys.readouterr().out
    assert (
        len(addresses(_health_steps(options, Dialogue(options, print), draft, Shell(""), gates)))
        == 2
    )


@pytest.mark.parametrize(
    "section", ["{mode: observe}", "{mode: manual, cooldown: 1m}", "\n      mode: observe"]
)
@pytest.mark.long
def test_mode_is_removed_together_with_other_edits_and_restored_by_undo(tmp_path, section):
    file, text, local = tmp_path / "config.yaml", f"{NODES}    failover: {section}\n", Shell("")
    for is_wanted in (None, False):
        file.write_text(text)
        draft = Draft(file, text, "main", cluster_of(text), exists=True, drops_mode=True)
        draft = with_recovery_option(draft, is_wanted=is_wanted)
        edits = final_steps(draft, local, [], starts=False)
        assert {local.run(step.act).status for step in edits} == {0}
        assert cluster_of(file.read_text()).failover.mode is Mode.AUTOMATIC
        assert {local.run(step.take_back).status for step in reversed(edits)} == {0}
        assert file.read_text() == text

"""`setup` brings a node back, but sets data aside only after an answer on a terminal."""

import re
import struct
from dataclasses import replace
from types import SimpleNamespace

import pytest

from failoverd.core.facts.cluster import ControlState, Guard
from failoverd.core.facts.values import Epoch
from failoverd.core.policy import RejoinChoice
from failoverd.core.state.events import OperatorPause
from failoverd.core.state.jobs import Job, NodeJob
from failoverd.observability.status_document import status_document
from failoverd.setup.editing.config_edit import load_text
from failoverd.setup.hosts.shell import SetupError, Shell
from failoverd.setup.install.absent_nodes import (
    bring_nodes_back,
    is_replaced_by_empty_host,
    report_skipped,
    require_primary,
)
from failoverd.setup.steps.step_kinds import Kind
from tests.support.builders import PAIR, PG2, cut_off, dead, healthy, held_down, watching

READY = replace(PAIR, can_rejoin=True, rejoin_delay_s=60.0)
STOPPED = dead(ControlState.SHUT_DOWN_IN_RECOVERY, guard=Guard.FOREIGN)


def fenced(policy):
    daemon = watching(policy)
    daemon.machine = daemon.machine.with_job(PG2, NodeJob(Job.QUARANTINED, Epoch(0), told=True))
    return daemon.sees(healthy(), held_down)


def events_of_setup(daemon, *, answer=None, were_rejoining=()):
    """Return the confirmations and requests. Without an answer, there is no terminal."""
    status, events = status_document("main", daemon.machine, daemon.now, daemon.policy), []
    link = SimpleNamespace(status=lambda: status, check=str, await_hosts=str)
    link.bring_back = lambda node, verb: events.append(verb or "await")
    dialogue = SimpleNamespace(asks=answer is not None, ask=lambda *_, **__: answer)
    dialogue.confirm = lambda _: events.append("confirm")
    options = SimpleNamespace(to_print=False)
    bring_nodes_back(
        SimpleNamespace(
            daemon=link, dialogue=dialogue, options=options, existing=True, imported=()
        ),
        were_rejoining=were_rejoining,
    )
    return events


def test_stopped_standby_is_started_after_the_usual_confirmation():
    assert events_of_setup(watching(READY).sees(healthy(), STOPPED)) == ["confirm", "rejoin"]


def test_automatic_rejoin_is_awaited_and_not_hastened():
    assert events_of_setup(fenced(READY)) == ["await"]
    assert events_of_setup(fenced(replace(READY, rejoin_delay_s=3600.0))) == []


def test_rejoin_is_awaited_only_if_it_has_begun_during_setup():
    daemon = fenced(READY)
    daemon.machine = daemon.machine.with_job(PG2, NodeJob(Job.REJOINING, Epoch(0)))
    assert events_of_setup(daemon) == ["await"]
    assert events_of_setup(daemon, were_rejoining=[PG2]) == []


def run_beside(daemon, said):
    status = status_document("main", daemon.machine, daemon.now, daemon.policy)
    link, dialogue = SimpleNamespace(status=lambda: status), SimpleNamespace(say=said.append)
    return SimpleNamespace(daemon=link, dialogue=dialogue, existing=True, imported=())


def test_steps_for_a_skipped_node_include_the_end_of_a_pause():
    daemon, said = watching(READY).told(OperatorPause("ann")).sees(healthy(), STOPPED), []
    report_skipped(run_beside(daemon, said), {PG2: "its server is not running."})
    assert re.findall(r"failoverd (\w+)", said[0]) == ["resume", "rejoin"]


def test_way_out_is_printed_while_the_primary_is_down():
    daemon = watching(READY).told(OperatorPause("ann"))
    hosts = [SimpleNamespace(servers=())]
    require_primary(run_beside(daemon, []), hosts)
    for _ in range(6):
        daemon.sees(dead(), cut_off())
    with pytest.raises(SetupError, match="failoverd resume"):
        require_primary(run_beside(daemon, []), hosts)


@pytest.mark.parametrize(("answer", "events"), [(None, []), (False, []), (True, ["rejoin"])])
def test_former_primary_is_rewound_only_after_a_yes(answer, events):
    daemon = fenced(replace(READY, rejoin=RejoinChoice.MANUAL))
    assert events_of_setup(daemon, answer=answer) == events


@pytest.mark.parametrize(
    ("control", "is_replaced"),
    [(struct.pack("=Q", 2), True), (struct.pack("=Q", 1), False), (b"", False)],
    ids=["another cluster", "this cluster", "damaged"],
)
def test_host_with_stopped_data_is_new_only_if_that_is_another_clusters(
    tmp_path, control, is_replaced
):
    (tmp_path / "PG_VERSION").touch()
    (tmp_path / "global").mkdir()
    (tmp_path / "global/pg_control").write_bytes(control)
    link = SimpleNamespace(status=lambda: {"system_identifier": "1"})
    run = SimpleNamespace(daemon=link, existing=True, imported=())
    machine = SimpleNamespace(user="root", run=Shell("").run)
    host = SimpleNamespace(watched="", servers=(), machine=machine)
    node = {"installation": {"data_dir": str(tmp_path)}, "changed": {}}
    assert is_replaced_by_empty_host(run, host, PG2, node) == is_replaced


@pytest.mark.parametrize("source", ["configuration", "record", "none"])
def test_empty_host_is_recognized_although_the_daemon_has_detected_no_paths(tmp_path, source):
    paths = f", postgres: {{data_dir: {tmp_path}}}" if source == "configuration" else ""
    text = f"clusters: {{main: {{nodes: {{pg1: {{host: a}}, pg2: {{host: b{paths}}}}}}}}}"
    entry = SimpleNamespace(kind=Kind.AUTHORIZED_KEY, arguments={"data_dir": str(tmp_path)})
    run = SimpleNamespace(
        daemon=SimpleNamespace(status=dict),
        existing=SimpleNamespace(cluster=load_text(text).clusters["main"]),
        record=SimpleNamespace(on_host_of=lambda _: [entry] * (source == "record")),
        imported=(),
    )
    machine = SimpleNamespace(user="root", run=Shell("").run)
    host = SimpleNamespace(watched="", servers=(), machine=machine)
    node = {"installation": {}, "changed": {}}
    assert is_replaced_by_empty_host(run, host, PG2, node) == (source != "none")

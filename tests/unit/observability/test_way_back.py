"""Until all is well, the status has a step that works, or says what failoverd is doing."""

from dataclasses import replace

import pytest

from failoverd.core.commands.operator_commands import command_refusal
from failoverd.core.facts.cluster import (
    HOST_KEY,
    ControlState,
    Guard,
    HostReport,
    Look,
    Outcome,
)
from failoverd.core.facts.values import Epoch, WallTime
from failoverd.core.policy import RejoinChoice
from failoverd.core.readiness.fixes import as_root, here
from failoverd.core.reporting.way_back import refused_commands, way_back
from failoverd.core.state.events import (
    Observed,
    OperatorMaintains,
    OperatorPause,
    OperatorRebuilds,
    OperatorRejoins,
)
from failoverd.core.state.jobs import Job, NodeJob
from failoverd.core.state.recovery import Gate
from failoverd.core.state.states import Fencing, Watching
from failoverd.observability.status_document import status_document
from tests.support.builders import (
    PAIR,
    PG2,
    cut_off,
    dead,
    gone,
    healthy,
    held_down,
    hung,
    streaming,
    watching,
)
from tests.support.readiness import FOUND
from tests.support.strict_pair import StrictPair
from tests.support.ways_out import without_data

READY = replace(PAIR, can_rejoin=True, rejoin_delay_s=60.0)
STOPPED = dead(ControlState.SHUT_DOWN_IN_RECOVERY, guard=Guard.FOREIGN)


def status(daemon, **options):
    return status_document("main", daemon.machine, daemon.now, daemon.policy, **options)


def steps(daemon, **options):
    return [step["command"] or step["action"] for step in status(daemon, **options)["repair_steps"]]


def without_ssh(outcome, node=None):
    def report(name, at):
        return replace((node or streaming())(name, at), host=HostReport(Look(outcome, at, at)))

    return report


def with_other_host_key(name, at):
    look = Look(Outcome.MISCONFIGURED, at, at, code=HOST_KEY)
    return replace(STOPPED(name, at), host=HostReport(look))


@pytest.mark.parametrize(
    ("node", "expected"),
    [
        (gone(), "bring_back"),
        (STOPPED, "failoverd rejoin pg2"),
        (with_other_host_key, "failoverd accept pg2"),
        (streaming(replay_paused=True), "sudo -u postgres psql -c 'select pg_wal_replay_resume()'"),
    ],
)
def test_standby_that_does_not_work_has_a_step(node, expected):
    assert steps(watching(READY).sees(healthy(), node)) == [expected]


@pytest.mark.parametrize("outcome", [Outcome.REFUSED, Outcome.LOST, Outcome.HOST_UNREACHABLE])
def test_host_whose_sshd_is_not_up_yet_may_be_booting(outcome):
    daemon = watching(READY).sees(healthy(), without_ssh(outcome))
    (step,) = way_back(daemon.machine, daemon.now, READY).steps
    assert step.summary.startswith("Unless pg2 is booting")


def test_slow_host_after_a_failover_is_an_activity():
    daemon = watching(READY).sees(healthy(), without_ssh(Outcome.TIMED_OUT))
    back = way_back(daemon.machine, daemon.now, READY)
    assert "slow to answer" in back.activity and not back.steps


def test_silent_standby_gets_no_pointer_before_or_after_the_probe_of_its_host():
    daemon = watching(READY)
    before = daemon.machine.view.report(PG2)

    def unprobed(name, at):
        return replace(gone()(name, at), host=before.host, last_server=before.server)

    document = status(daemon.sees(healthy(), unprobed))
    assert "probing the host of pg2" in document["activity"] and not document["repair_steps"]
    daemon.sees(healthy(), lambda *at: replace(hung()(*at), last_server=before.server), after=3)
    assert steps(daemon) == ["repair_access"]


def test_step_stays_between_the_probes_of_a_host():
    daemon = watching(READY).sees(healthy(), STOPPED)
    host = daemon.machine.view.report(PG2).host
    daemon.sees(healthy(), lambda name, at: replace(STOPPED(name, at), host=host))
    assert steps(daemon) == ["failoverd rejoin pg2"]


def test_pause_ends_before_a_command_that_it_would_refuse():
    daemon = watching(READY).told(OperatorPause("ann")).sees(healthy(), STOPPED)
    assert steps(daemon) == ["failoverd resume", "failoverd rejoin pg2"]
    assert "failoverd rejoin pg2" in refused_commands(daemon.machine, READY)
    assert steps(daemon, is_one_of_several=True)[0] == "failoverd resume --cluster main"
    assert steps(daemon, leads=False) == []


def test_node_in_maintenance_is_not_started():
    daemon = watching(READY)
    daemon.told(OperatorMaintains("ann", PG2, WallTime(daemon.now.wall + 600)))
    assert steps(daemon.sees(healthy(), STOPPED)) == ["failoverd maintenance off pg2"]


def test_data_that_was_moved_during_maintenance_is_accepted_first():
    daemon = watching(READY)
    daemon.told(OperatorMaintains("ann", PG2, WallTime(daemon.now.wall + 600)))
    moved = {PG2: replace(FOUND, data_dir="/elsewhere")}
    memory = replace(daemon.machine.memory, installations={PG2: FOUND}, moved=moved)
    daemon.machine = replace(daemon.machine, memory=memory)
    assert steps(daemon) == ["failoverd accept pg2", "failoverd maintenance off pg2"]


@pytest.mark.parametrize("choice", [RejoinChoice.AUTO, RejoinChoice.MANUAL])
def test_fenced_node_has_a_step_only_if_it_does_not_rejoin_by_itself(choice):
    daemon = watching(replace(READY, rejoin=choice))
    daemon.machine = daemon.machine.with_job(PG2, NodeJob(Job.QUARANTINED, Epoch(0), told=True))
    document = status(daemon.sees(healthy(), held_down))
    assert bool(document["activity"]) == (choice is RejoinChoice.AUTO)
    assert [bool(step["risk"]) for step in document["repair_steps"]] == (
        [] if choice is RejoinChoice.AUTO else [True]
    )


def test_standby_that_keeps_failing_to_follow_gets_a_step():
    daemon = watching(READY).sees(healthy(), cut_off())
    for attempt, expected in ((1, []), (5, ["failoverd rejoin pg2"])):
        job = NodeJob(Job.REPOINTING, Epoch(0), attempt)
        daemon.machine = daemon.machine.with_job(PG2, job)
        assert steps(daemon) == expected


def test_no_command_is_advised_for_a_lost_host():
    machine = watching(READY).sees(healthy(), gone()).machine
    assert {"failoverd rejoin pg2", "failoverd rebuild pg2"} <= refused_commands(machine, READY)


@pytest.mark.parametrize("command", [OperatorRejoins("ann", PG2), OperatorRebuilds("ann", PG2)])
def test_copy_to_a_host_with_an_untrusted_key_is_refused(command):
    daemon = watching(READY).sees(healthy(), with_other_host_key)
    assert "host key has changed" in command_refusal(daemon.machine, command, READY)
    assert command_refusal(daemon.sees(healthy(), STOPPED).machine, command, READY) is None


@pytest.mark.parametrize("outcome", [Outcome.MISCONFIGURED, Outcome.TIMED_OUT])
def test_shutdown_is_not_handed_over_to_a_standby_without_ssh(outcome):
    daemon = watching(READY).sees(healthy(is_host_shutting_down=True), without_ssh(outcome))
    assert isinstance(daemon.state, Watching)
    assert isinstance(daemon.sees(healthy(is_host_shutting_down=True), streaming()).state, Fencing)


def test_primary_is_not_fenced_for_a_standby_that_refuses_ssh():
    daemon = watching(replace(READY, restart=False))
    for _ in range(5):
        daemon.sees(dead(), without_ssh(Outcome.MISCONFIGURED, cut_off()))
        assert not isinstance(daemon.state, Fencing)
    assert [step["command"] for step in status(daemon)["next_steps"]] == ["failoverd unfence pg1"]


def test_reinstalled_primary_has_a_way_out_that_needs_no_login():
    daemon = watching(READY).told(OperatorPause("ann"))
    for _ in range(25):
        daemon.sees(without_ssh(Outcome.MISCONFIGURED, gone()), cut_off())
    assert "power it off" in status(daemon)["next_steps"][0]["detail"]


def test_empty_host_is_set_up_again_once_a_copy_has_failed():
    daemon = watching(READY).sees(healthy(), without_data)
    assert steps(daemon) == ["failoverd rebuild pg2"]
    failed = daemon.machine.with_job(PG2, NodeJob(Job.QUARANTINED, Epoch(0), failures=1))
    daemon.machine = replace(failed, gates={PG2: Gate(closed=True)})
    assert steps(daemon) == ["failoverd setup --start-gate"]


def test_gap_in_the_archive_ends_with_an_acknowledgment():
    daemon = watching(READY)
    memory = replace(daemon.machine.memory, archive_gaps=frozenset({"2 WAL files are missing"}))
    daemon.machine = replace(daemon.machine, memory=memory)
    assert steps(daemon) == ["failoverd ack"]


def test_full_disk_is_cleared_before_the_primary_is_started_by_hand():
    def full(name, at):
        report = dead()(name, at)
        facts = replace(report.host.facts, free_bytes=1 << 10)
        return replace(report, host=replace(report.host, facts=facts))

    daemon = watching(replace(READY, restart=False))
    for _ in range(6):
        daemon.sees(full, gone())
    first, *_, last = status(daemon)["next_steps"]
    assert (first["action"], last["command"]) == ("repair_server", "failoverd unfence pg1")


def test_only_a_failoverd_command_gets_the_cluster_option():
    fixes = (
        here("failoverd ack"),
        here("failover: {mode: automatic}"),
        as_root("pg1", "failoverd x"),
    )
    changed = [fix.with_option(" --cluster a").command != fix.command for fix in fixes]
    assert changed == [True, False, False]


class LockedOut(StrictPair):
    def happens(self, event):
        if isinstance(event, Observed):
            event = replace(event, view=replace(event.view, is_replication_password_refused=True))
        return super().happens(event)


def test_refused_replication_password_leads_to_setup():
    document = LockedOut().runs(5).status
    assert document["verdict"]["needs_operator"]
    assert [step["command"] for step in document["repair_steps"]] == ["failoverd setup"]


@pytest.mark.parametrize(("kind", "state"), [(StrictPair, Fencing), (LockedOut, Watching)])
def test_shutdown_is_not_handed_over_while_the_keeper_is_locked_out(kind, state):
    assert isinstance(kind().runs(5).runs(1, is_host_shutting_down=True).state, state)

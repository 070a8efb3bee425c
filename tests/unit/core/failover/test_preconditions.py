"""The checks that run before a failover changes anything."""

from dataclasses import replace

import pytest

from failoverd.core.diagnosis.diagnosis import Diagnosis
from failoverd.core.facts.cluster import HostReport, Outcome
from failoverd.core.facts.evidence import ProofKind
from failoverd.core.facts.values import Epoch, Instant, Now, WallTime
from failoverd.core.failover.incident_elections import election_terms
from failoverd.core.failover.preconditions import (
    FAILOVER_BACKOFF,
    cooldown_remaining_s,
    start_failover,
    stop_mode,
)
from failoverd.core.failover.preview import preview_failover
from failoverd.core.policy import Mode, NodePolicy
from failoverd.core.state.effects import StopMode
from failoverd.core.state.events import OperatorPause, Trigger
from failoverd.core.state.machine import Machine
from failoverd.core.state.states import Blocked, BlockReason, Fencing, Incident
from tests.support.builders import (
    PAIR,
    PG1,
    PG2,
    PG3,
    TRIO,
    Daemon,
    cut_off,
    dead,
    gone,
    healthy,
    look,
    proof,
    streaming,
    watching,
)
from tests.support.scripted_failover import POLICY, Story, failover, well
from tests.support.scripted_failover import look as scripted_look

NOW = Now(Instant(200), WallTime(1_700_000_000))
CRASH = Incident(Epoch(1), Trigger.AUTOMATIC, Diagnosis.CRASHED)
ORDER = replace(CRASH, trigger=Trigger.COMMAND)


def suspicious(**changes):
    daemon = watching().sees(dead(), cut_off())
    return replace(daemon.machine, **changes)


def begun(machine, incident=CRASH, policy=PAIR):
    state = start_failover(incident, machine, NOW, policy)
    return state.reason if isinstance(state, Blocked) else type(state)


def test_failover_starts_fencing_if_there_is_a_candidate():
    state = start_failover(CRASH, suspicious(), NOW, PAIR)
    assert isinstance(state, Fencing)
    assert (state.primary, state.standbys, state.mode) == (PG1, (PG2,), StopMode.DEAD_ONLY)
    assert "pg2" in state.why


def test_primary_is_not_fenced_without_candidate():
    daemon = watching().sees(dead(), gone())
    assert begun(daemon.machine) is BlockReason.NO_CANDIDATE
    assert begun(daemon.machine, ORDER) is BlockReason.NO_CANDIDATE


def test_missing_candidate_is_reported_before_cooldown():
    machine = watching().sees(dead(), gone()).machine
    state = start_failover(CRASH, replace(machine, last_confirmed=NOW.wall), NOW, PAIR)
    assert isinstance(state, Blocked)
    assert state.reason is BlockReason.NO_CANDIDATE
    assert state.advice.startswith("restart pg1")


def test_primary_never_seen_healthy_allows_only_manual_failover():
    machine = suspicious()
    machine = replace(machine, memory=replace(machine.memory, seen_healthy=False))
    assert begun(machine) is BlockReason.NEVER_SEEN_HEALTHY
    assert begun(machine, ORDER) is Fencing


def test_primary_whose_write_check_never_passed_is_not_seen_healthy():
    """The disk was full before the daemon started, so an operator may be working on it."""

    def full(name, at):
        return replace(healthy()(name, at), write=look(Outcome.FAILING, at))

    daemon = Daemon()
    for _ in range(3):
        daemon.sees(full, streaming())
    assert not daemon.machine.memory.seen_healthy
    assert daemon.sees(healthy(), streaming()).machine.memory.seen_healthy


def test_cooldown_blocks_only_automatic_failover():
    machine = suspicious(last_confirmed=WallTime(NOW.wall - 599))
    state = start_failover(CRASH, machine, NOW, PAIR)
    assert isinstance(state, Blocked)
    assert (state.reason, state.advice) == (BlockReason.COOLDOWN, "failoverd ack")
    assert state.retry_at == NOW.monotonic + 1
    assert begun(machine, ORDER) is Fencing
    assert begun(suspicious(last_confirmed=WallTime(NOW.wall - 600))) is Fencing


def test_clock_set_back_leaves_full_cooldown():
    machine = suspicious(last_confirmed=WallTime(NOW.wall + 5000))
    assert cooldown_remaining_s(machine, NOW, PAIR) == PAIR.cooldown_s


def test_daily_limit_counts_failovers_in_last_24_hours():
    days = [WallTime(NOW.wall - hours * 3600) for hours in (1, 5, 23)]
    assert begun(suspicious(failovers=tuple(days))) is BlockReason.TOO_MANY_FAILOVERS
    days[2] = WallTime(NOW.wall - 25 * 3600)
    assert begun(suspicious(failovers=tuple(days))) is Fencing


@pytest.mark.parametrize(
    ("diagnosis", "mode"),
    [
        (Diagnosis.CRASHED, StopMode.DEAD_ONLY),
        (Diagnosis.STOPPED, StopMode.DEAD_ONLY),
        (Diagnosis.HUNG, StopMode.IMMEDIATE),
        (Diagnosis.HALF_HUNG, StopMode.IMMEDIATE),
        (Diagnosis.UNREACHABLE, StopMode.IMMEDIATE),
        (Diagnosis.HEALTHY, StopMode.FAST),
        (Diagnosis.UNWRITABLE, StopMode.FAST),
    ],
)
def test_stop_mode_matches_diagnosis(diagnosis, mode):
    assert stop_mode(replace(CRASH, diagnosis=diagnosis)) is mode


def test_accepted_loss_raises_limit_but_never_lowers_it():
    more = replace(ORDER, accept_loss_bytes=1 << 40)
    assert election_terms(more, PAIR, None, None).max_loss_bytes == 1 << 40
    less = election_terms(replace(ORDER, accept_loss_bytes=1), PAIR, None, None)
    assert less.max_loss_bytes == PAIR.max_data_loss_bytes
    assert less.loss_accepted


def test_failover_from_healthy_primary_allows_no_loss():
    well = replace(ORDER, diagnosis=Diagnosis.HEALTHY)
    assert election_terms(well, PAIR, None, None).max_loss_bytes == PAIR.max_data_loss_bytes
    assert election_terms(well, PAIR, proof(1), None).max_loss_bytes == 0
    vouched = replace(proof(1), kind=ProofKind.VOUCHED)
    assert election_terms(well, PAIR, vouched, None).max_loss_bytes == PAIR.max_data_loss_bytes


def test_unreachable_standby_is_left_out_of_failover():
    daemon = watching(TRIO).sees(dead(), cut_off(), gone())
    state = start_failover(CRASH, daemon.machine, NOW, TRIO)
    assert isinstance(state, Fencing)
    assert state.standbys == (PG2,)
    assert PG3 not in state.standbys


def test_backoff_doubles_up_to_thirty_seconds():
    waits = [FAILOVER_BACKOFF.retry_at(NOW, n) - NOW.monotonic for n in (0, 1, 4, 5, 5000)]
    assert waits == [1, 2, 16, 30, 30]


# The preview: what would happen if the primary failed now, and what would block it.


def preview_of(story):
    return preview_failover(story.machine, story.now, story.policy)


def obstacles(story):
    return " | ".join(preview_of(story).obstacles)


def test_preview_of_healthy_pair_has_no_obstacles():
    preview = preview_of(Story().all_well())
    assert preview.would == "stop pg1 and promote pg2"
    assert preview.why.startswith("pg2 can take over; no data loss is expected")
    assert preview.obstacles == ()


def test_preview_does_nothing_before_primary_is_known():
    preview = preview_failover(Machine(), Story().now, POLICY)
    assert (preview.would, preview.obstacles) == (
        "nothing",
        ("no node has been identified as the primary",),
    )


def test_preview_reports_unreachable_standby():
    story = Story().all_well()
    story.sees(well(PG1, 9, story.at), replace(well(PG2, 9, story.at), server=None))
    assert preview_of(story).would == "nothing"
    assert "pg2 is not responding" in obstacles(story)


def test_preview_reports_uncalibrated_host():
    story = Story().all_well()
    memory = replace(story.machine.memory, calibrations={})
    story.machine = replace(story.machine, memory=memory)
    assert "has not yet found the server's PostgreSQL processes on its host" in obstacles(story)


def test_preview_reports_unreachable_host():
    story = Story().all_well()
    silent = HostReport(scripted_look(Outcome.TIMED_OUT, story.at))
    story.sees(replace(well(PG1, 9, story.at), host=silent), well(PG2, 9, story.at))
    assert "pg1 cannot be fenced: its host is unreachable" in obstacles(story)


def test_preview_ignores_unreachable_host_with_fence_agent():
    story = Story().all_well()
    story.policy = replace(POLICY, fences_without_host=True)
    silent = HostReport(scripted_look(Outcome.TIMED_OUT, story.at))
    story.sees(replace(well(PG1, 9, story.at), host=silent), well(PG2, 9, story.at))
    assert "cannot be fenced" not in obstacles(story)


def test_preview_reports_cooldown():
    assert "the cooldown after the last failover blocks automatic failover" in obstacles(failover())
    assert preview_of(failover()).commands == ("failoverd ack",)


def test_preview_reports_daily_limit():
    story = failover()
    story.policy = replace(POLICY, max_per_day=1)
    assert "1 failover in the last 24 h" in obstacles(story)
    assert preview_of(story).commands == ("failoverd ack",)


def test_preview_reports_pause_with_operator():
    story = Story().all_well()
    story.happens(OperatorPause("alice"))
    assert "failoverd is paused by alice (to resume: failoverd resume)" in obstacles(story)
    assert preview_of(story).commands == ("failoverd resume",)


@pytest.mark.parametrize("mode", [Mode.MANUAL, Mode.OBSERVE])
def test_preview_reports_non_automatic_mode(mode):
    story = Story().all_well()
    story.policy = replace(POLICY, mode=mode)
    assert f"mode is {mode}" in obstacles(story)


def test_preview_reports_failover_in_progress():
    assert "a failover is in progress" in obstacles(Story().all_well().primary_dies())


def test_preview_reports_priority_never():
    story = Story().all_well()
    never = NodePolicy("192.0.2.12", never=True)
    story.policy = replace(POLICY, nodes={**POLICY.nodes, PG2: never})
    assert "pg2 has priority: never" in obstacles(story)


def test_preview_reports_primary_never_seen_healthy():
    story = Story().all_well()
    memory = replace(story.machine.memory, seen_healthy=False)
    story.machine = replace(story.machine, memory=memory)
    assert "never seen this primary healthy" in obstacles(story)

"""After a promotion request, no other node is promoted until that candidate is proved stopped."""

from dataclasses import replace

import pytest

from failoverd.core.commands.operator_commands import command_refusal
from failoverd.core.facts.cluster import ControlState, Guard, Outcome
from failoverd.core.facts.values import Lsn
from failoverd.core.reporting.sentences import state_sentence
from failoverd.core.reporting.way_out import advice_for_block
from failoverd.core.state.effects import (
    Confirm,
    Fence,
    Freeze,
    Promote,
    ReadSettings,
    Retire,
    Salvage,
    StopMode,
    Thaw,
    Unfence,
)
from failoverd.core.state.events import OperatorVouches
from failoverd.core.state.jobs import Job
from failoverd.core.state.results import (
    REPLAYING,
    EffectFailed,
    Promoted,
    Retired,
    Thawed,
    Unfenced,
)
from failoverd.core.state.states import (
    Blocked,
    BlockReason,
    Confirming,
    Electing,
    Fencing,
    Promoting,
    Reverting,
    Salvaging,
    Watching,
)
from tests.support.builders import (
    ALIVE,
    FAILED,
    HERE,
    PG1,
    PG2,
    PG3,
    WORDS,
    crashed,
    cut_off,
    dead,
    gone,
    healthy,
    host,
    report,
    server,
    streaming,
)
from tests.support.failover_stages import (
    CONFIRMED,
    NEW_PRIMARY,
    NOTHING,
    asked_in_vain,
    confirming,
    promoting,
    three_promoting,
)
from tests.support.ways_out import lines_of, way_out_of


def test_old_primary_found_alive_after_promotion_request_is_fenced():
    daemon = promoting().answered(Promote, FAILED)
    daemon.sees(dead(), cut_off(), after=31).fenced().answered(Promote, ALIVE)
    daemon.sees(dead(), cut_off(), after=31).answered(Fence, ALIVE)
    assert isinstance(daemon.state, Fencing)
    assert daemon.state.mode is StopMode.FAST
    daemon.fenced()
    assert isinstance(daemon.state, Promoting)


def test_failed_promotion_is_retried_on_same_candidate():
    daemon = three_promoting().answered(Promote, FAILED)
    assert isinstance(daemon.state, Blocked)
    assert daemon.state.reason is BlockReason.PROMOTION_PENDING
    for _ in range(4):
        while isinstance(daemon.state, Blocked):
            daemon.sees(dead(), gone(), gone(), after=31)
        daemon.fenced()
        assert isinstance(daemon.state, Promoting)
        assert (daemon.state.candidate, daemon.state.position) == (PG2, Lsn(HERE))
        assert daemon.machine.promotion_requested == {PG2}
        daemon.answered(Promote, FAILED)


def test_candidate_that_reconnects_ends_the_backoff():
    daemon = promoting().answered(Promote, FAILED)
    daemon.sees(dead(), cut_off(), after=0.1)
    assert isinstance(daemon.state, Blocked)
    daemon.sees(dead(), cut_off(session_since=daemon.at), after=0.1)
    assert isinstance(daemon.state, Fencing)
    daemon.fenced().answered(Promote, FAILED)
    daemon.sees(dead(), cut_off(session_since=daemon.at - 0.1), after=0.1)
    assert isinstance(daemon.state, Blocked)


def test_candidate_that_only_its_host_can_query_does_not_end_the_backoff():
    def full(name, at):
        facts = cut_off(session_since=at)(name, at).server  # Each such query is a new session.
        return report(name, at, Outcome.TOO_MANY_CONNECTIONS, facts, host(at))

    daemon = promoting().answered(Promote, FAILED).sees(dead(), full, after=0.1)
    assert isinstance(daemon.state, Blocked)


def test_confirmed_fence_continues_with_same_candidate():
    daemon = promoting().answered(Promote, FAILED).sees(dead(), cut_off(), after=5)
    daemon.answered(Fence, FAILED)
    daemon.told(OperatorVouches("me", PG1, "unplugged"))
    assert isinstance(daemon.state, Promoting)
    assert daemon.machine.promotion_requested == {PG2}


def test_recovered_primary_is_still_fenced_after_promotion_request():
    daemon = promoting().answered(Promote, FAILED)
    daemon.sees(healthy(), cut_off())
    assert isinstance(daemon.state, Fencing)


def test_old_primary_writable_before_confirmation_is_fenced_again():
    for daemon in (confirming(), confirming().answered(Confirm, FAILED)):
        daemon.sees(healthy(), NEW_PRIMARY, after=0.5)
        assert isinstance(daemon.state, Fencing)
        assert len(daemon.asked(Fence)) == 1
        daemon.fenced().answered(Promote, Promoted(WORDS))
        assert isinstance(daemon.state, Confirming)
        assert daemon.state.candidate == PG2


def test_writable_old_primary_is_fenced_without_waiting_for_backoff():
    daemon = promoting()
    for _ in range(5):
        daemon.answered(Promote, FAILED)
        while isinstance(daemon.state, Blocked):
            daemon.sees(dead(), cut_off(), after=31)
        daemon.fenced()
    daemon.answered(Promote, FAILED).sees(dead(), cut_off())
    assert isinstance(daemon.state, Blocked)
    assert isinstance(daemon.sees(healthy(), cut_off()).state, Fencing)


def test_refused_promotion_does_not_count_as_requested():
    daemon = promoting().answered(Promote, EffectFailed("refused", WORDS))
    assert isinstance(daemon.state, Blocked)
    daemon.sees(dead(), cut_off(), after=31).fenced()
    assert isinstance(daemon.state, Electing)
    assert [type(effect) for effect in daemon.asks] == [Freeze]


def test_refusal_does_not_clear_earlier_promotion_request():
    daemon = promoting().answered(Promote, FAILED)
    daemon.sees(dead(), cut_off(), after=31).fenced()
    daemon.answered(Promote, EffectFailed("refused", WORDS))
    assert daemon.machine.promotion_requested == {PG2}


def test_promotion_aborted_by_live_old_primary_does_not_count_as_requested():
    daemon = promoting().answered(Promote, ALIVE)
    assert daemon.machine.promotion_requested == frozenset()
    daemon.answered(Fence, ALIVE)
    assert isinstance(daemon.state, Reverting)


def test_failed_candidate_is_proved_stopped_before_next_is_promoted():
    daemon = asked_in_vain()
    epoch = daemon.machine.epoch
    assert [(type(e), e.node, e.epoch) for e in daemon.asks] == [(Retire, PG2, epoch)]
    assert daemon.machine.promotion_requested == {PG2}
    daemon.answered(Retire, Retired(WORDS))
    assert daemon.machine.promotion_requested == frozenset()
    daemon.fenced()
    assert isinstance(daemon.state, Electing)
    daemon.wakes(0)
    assert isinstance(daemon.state, Salvaging)
    assert daemon.state.candidate == PG3
    daemon.answered(Salvage, NOTHING)
    assert daemon.machine.promotion_requested == {PG3}


def test_operators_candidate_is_kept_until_proved_stopped():
    daemon = asked_in_vain()
    machine = daemon.machine
    named = replace(machine.incident, wanted=PG2)
    state = replace(daemon.state, incident=named)
    daemon.machine = replace(machine, incident=named, state=state)
    unproved = replace(daemon).answered(Retire, FAILED)
    assert unproved.machine.promotion_requested == {PG2}
    while isinstance(unproved.state, Blocked):
        unproved.sees(dead(), gone(), cut_off(), after=31)
    assert unproved.fenced().state.candidate == PG2
    daemon.answered(Retire, Retired(WORDS)).fenced().wakes(0)
    assert daemon.state.candidate == PG3, "another candidate is better than no primary"


def test_candidate_not_proved_stopped_remains_the_candidate():
    daemon = asked_in_vain().answered(Retire, FAILED)
    assert isinstance(daemon.state, Blocked)
    assert daemon.state.reason is BlockReason.PROMOTION_PENDING
    assert daemon.machine.promotion_requested == {PG2}
    while isinstance(daemon.state, Blocked):
        daemon.sees(dead(), gone(), cut_off(), after=31)
    daemon.fenced()
    assert isinstance(daemon.state, Promoting)
    assert daemon.state.candidate == PG2


def test_candidate_that_promotes_late_is_not_retired():
    daemon = asked_in_vain().sees(dead(), healthy(timeline=2), cut_off())
    assert isinstance(daemon.state, Fencing)
    assert daemon.state.retires is None
    daemon.fenced()
    assert isinstance(daemon.state, Promoting)
    assert daemon.state.candidate == PG2


def test_candidate_that_promotes_during_the_backoff_is_not_retired():
    daemon = asked_in_vain(1).fenced().answered(Promote, FAILED)
    assert daemon.state.returns_to.retires == PG2
    daemon.sees(dead(), healthy(timeline=2), cut_off(), after=31)
    assert not daemon.asked(Retire)
    assert daemon.fenced().state.candidate == PG2


def test_candidate_making_replay_progress_is_not_retired():
    replays = EffectFailed(REPLAYING, WORDS)
    daemon = three_promoting()
    for _ in range(4):
        daemon.answered(Promote, replays)
        while isinstance(daemon.state, Blocked):
            daemon.sees(dead(), cut_off(), cut_off(), after=31)
        daemon.fenced()
        assert isinstance(daemon.state, Promoting)


def test_remaining_replay_is_shown_with_estimated_time():
    mib = 1 << 20
    daemon = crashed().fenced().froze({PG2: HERE}).answered(Salvage, NOTHING)
    assert isinstance(daemon.state, Promoting)
    assert "left to replay" not in state_sentence(daemon.machine)
    daemon.sees(dead(), cut_off(replayed_lsn=Lsn(HERE - 90 * mib)))
    assert "90 MB of WAL left to replay." in state_sentence(daemon.machine)
    daemon.sees(dead(), cut_off(replayed_lsn=Lsn(HERE - 80 * mib)), after=2)
    assert "80 MB of WAL left to replay (about 16 s)" in state_sentence(daemon.machine)


def test_only_candidate_dying_restarts_old_primary():
    daemon = crashed().fenced().froze({PG2: HERE}).answered(Salvage, NOTHING)
    daemon.answered(Promote, FAILED)
    for _ in range(2):
        while isinstance(daemon.state, Blocked):
            daemon.sees(dead(), dead(), after=31)
        if daemon.state.retires is None:
            daemon.fenced().answered(Promote, FAILED)
    daemon.answered(Retire, Retired(WORDS)).fenced()
    while isinstance(daemon.state, Electing):
        daemon.answered(ReadSettings if PG2 not in daemon.machine.saved else Freeze, FAILED)
    assert isinstance(daemon.state, Reverting)
    assert daemon.state.restart
    assert PG2 not in daemon.machine.promotion_requested
    daemon.answered(Unfence, Unfenced(WORDS))
    while isinstance(daemon.state, Reverting):
        daemon.answered(Thaw, FAILED).sees(healthy(), dead(), after=31)
    while isinstance(daemon.state, Blocked):
        daemon.sees(healthy(), dead(), after=31)
    assert isinstance(daemon.state, Watching)
    assert "was stopped because its promotion failed" in daemon.machine.jobs[PG2].detail
    daemon.sees(healthy(), cut_off(), after=11).answered(Thaw, Thawed(WORDS))
    assert PG2 not in daemon.machine.jobs


def test_retired_candidate_is_explained_after_another_is_promoted():
    daemon = asked_in_vain().answered(Retire, Retired(WORDS)).fenced().wakes(0)
    daemon.answered(Salvage, NOTHING).answered(Promote, Promoted(WORDS))
    daemon.answered(Confirm, CONFIRMED)
    assert daemon.machine.memory.primary == PG3
    assert "its promotion failed" in daemon.machine.jobs[PG2].detail


def test_promoted_candidate_that_is_down_must_be_started():
    """Its control file shows the promotion, so it may hold commits that no other node has."""
    daemon = three_promoting().answered(Promote, FAILED)
    for _ in range(4):
        while isinstance(daemon.state, Blocked):
            daemon.sees(dead(), dead(timeline=2), cut_off(), after=31)
        assert isinstance(daemon.state, Fencing)
        assert daemon.state.retires is None
        daemon.fenced().answered(Promote, FAILED)
        assert isinstance(daemon.state, Blocked)
        assert "pg2 was promoted" in daemon.state.why
        assert daemon.state.advice.startswith("start pg2")
    assert daemon.machine.promotion_requested == {PG2}
    while isinstance(daemon.state, Blocked):
        daemon.sees(dead(), healthy(timeline=2), cut_off(), after=31)
    daemon.fenced().answered(Promote, Promoted(WORDS)).answered(Confirm, CONFIRMED)
    assert daemon.machine.memory.primary == PG2


def test_candidate_confirmed_off_is_not_elected_from_its_last_position():
    def off(name, at):
        return replace(gone()(name, at), last_server=server(at - 60, in_recovery=True))

    daemon = three_promoting().answered(Promote, FAILED)
    while isinstance(daemon.state, Blocked):
        daemon.sees(dead(), off, cut_off(), after=31)
    assert isinstance(daemon.state, Fencing)
    daemon.told(OperatorVouches("me", PG2, "it is off")).fenced().wakes(0)
    if isinstance(daemon.state, Electing):
        daemon.answered(Freeze, FAILED)
    assert isinstance(daemon.state, Salvaging)
    assert daemon.state.candidate == PG3


def test_operator_can_confirm_lost_candidate_is_fenced():
    daemon = promoting().answered(Promote, FAILED)
    daemon.sees(dead(), streaming())
    vouch = OperatorVouches("me", PG2, "its disk is gone")
    assert (
        command_refusal(daemon.machine, vouch, daemon.policy)
        == "pg2 is responding, so it is not off"
    )
    daemon.sees(dead(), gone()).told(vouch)
    assert daemon.machine.promotion_requested == frozenset()
    assert daemon.machine.jobs[PG2].job is Job.OWED_GUARD
    daemon.sees(healthy(), gone(), after=31).answered(Fence, ALIVE)
    assert isinstance(daemon.state, Reverting)


def test_candidate_stopped_after_promotion_is_never_retired():
    """It may have acknowledged commits before it shut down."""
    daemon = three_promoting()
    for _ in range(3):
        asked = daemon.sees(dead(), dead(timeline=2), cut_off()).asked(Promote)
        if asked:
            daemon.answered(Promote, FAILED)
        assert isinstance(daemon.state, Blocked)
        assert daemon.state.advice.startswith("start pg2")
        assert not daemon.asked(Retire)
        daemon.sees(dead(), dead(timeline=2), cut_off(), after=31)
        if daemon.asked(Fence):
            daemon.fenced()
    assert daemon.machine.promotion_requested == {PG2}


def with_history_file(node):
    """Describe a node that has written the history file of timeline 2."""

    def described(name, at):
        seen = node(name, at)
        facts = replace(seen.host.facts, wal_timeline=2, wal_history=((1, Lsn(HERE)),))
        return replace(seen, host=replace(seen.host, facts=facts))

    return described


def in_recovery(name, at):
    on_host = host(at, control=ControlState.IN_ARCHIVE_RECOVERY)
    return replace(cut_off()(name, at), host=on_host)


@pytest.mark.parametrize(
    ("candidate", "is_retired"), [(in_recovery, True), (with_history_file(in_recovery), False)]
)
def test_slow_candidate_is_retired_only_until_it_has_a_new_timeline(candidate, is_retired):
    """Stopping it later cannot undo the promotion, and so would only block the failover."""
    daemon = three_promoting().answered(Promote, FAILED)
    daemon.sees(dead(), candidate, cut_off(), after=31).fenced().answered(Promote, FAILED)
    assert (daemon.state.returns_to.retires == PG2) is is_retired


@pytest.mark.parametrize(
    ("candidate", "is_started"),
    [
        (dead(guard=Guard.OURS), True),
        (with_history_file(dead(ControlState.IN_ARCHIVE_RECOVERY, guard=Guard.OURS)), True),
        (dead(ControlState.IN_ARCHIVE_RECOVERY, guard=Guard.OURS), False),
    ],
)
def test_candidate_that_was_stopped_too_late_is_started_as_the_primary(candidate, is_started):
    daemon = asked_in_vain().answered(Retire, FAILED)
    daemon.sees(dead(guard=Guard.OURS), candidate, cut_off(), after=0.1)
    expected = ["repair_server pg2", "start_server pg2"] if is_started else ["failoverd fence pg2"]
    assert lines_of(way_out_of(daemon)) == expected


def test_operator_is_told_to_wait_for_a_candidate_that_is_making_progress():
    daemon = promoting().answered(Promote, EffectFailed(REPLAYING, WORDS))
    assert way_out_of(daemon).steps == ()
    assert advice_for_block(daemon.machine, way_out_of(daemon)).startswith("wait")

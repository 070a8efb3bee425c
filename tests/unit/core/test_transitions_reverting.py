"""A failover that cannot complete undoes its changes."""

from failoverd.core.facts.cluster import ControlState
from failoverd.core.facts.evidence import WalEnd
from failoverd.core.facts.values import Lsn, Timeline
from failoverd.core.state.effects import Fence, ReadSettings, Salvage, Thaw, Unfence, Unguard
from failoverd.core.state.events import Replied
from failoverd.core.state.results import NotSalvaged, Thawed, Unfenced, Unguarded
from failoverd.core.state.states import Blocked, BlockReason, Fencing, Reverting, Watching
from tests.support.builders import (
    ALIVE,
    FAILED,
    HERE,
    OWN,
    PG1,
    PG2,
    TRIO,
    WORDS,
    crashed,
    cut_off,
    dead,
    gone,
    healthy,
    held_down,
    streaming,
)
from tests.support.failover_stages import NEW_PRIMARY, electing, salvaging

FAR_END = WalEnd(Timeline(1), Lsn(HERE), Lsn(HERE + (1 << 40)))


def test_primary_found_alive_by_fence_is_unguarded():
    daemon = crashed().answered(Fence, ALIVE)
    assert isinstance(daemon.state, Reverting)
    assert daemon.asks == (Unguard(PG1, daemon.machine.epoch),)
    daemon.answered(Unguard, Unguarded(WORDS))
    assert daemon.state == Watching()
    assert daemon.machine.incident is None
    assert daemon.machine.jobs == {}
    assert daemon.machine.memory.failed_rounds == 0


def test_no_candidate_after_fence_restarts_old_primary():
    daemon = electing().answered(ReadSettings, FAILED)
    assert isinstance(daemon.state, Reverting)
    daemon.answered(Unfence, Unfenced(WORDS))
    assert isinstance(daemon.state, Blocked)
    assert daemon.state.reason is BlockReason.NO_CANDIDATE
    assert daemon.sees(healthy(), streaming()).state == Watching()


def test_reverting_ends_with_last_pending_reply():
    daemon = salvaging()
    daemon.answered(Salvage, NotSalvaged(WORDS, FAR_END))
    assert isinstance(daemon.state, Reverting)
    assert {type(e) for e in daemon.asks} == {Thaw, Unfence}
    daemon.answered(Unfence, Unfenced(WORDS))
    assert isinstance(daemon.state, Reverting)
    daemon.answered(Thaw, Thawed(WORDS))
    assert isinstance(daemon.state, Blocked)
    assert daemon.state.reason is BlockReason.LOSS_TOO_LARGE
    assert daemon.machine.saved == {}


def test_failed_thaw_stays_pending_after_reverting_ends():
    daemon = salvaging()
    daemon.answered(Salvage, NotSalvaged(WORDS, FAR_END))
    daemon.answered(Unfence, Unfenced(WORDS))
    while isinstance(daemon.state, Reverting):
        daemon.answered(Thaw, FAILED)
        daemon.wakes(31)
    assert isinstance(daemon.state, Blocked)
    assert daemon.machine.saved == {PG2: OWN}
    assert daemon.asked(Thaw)


def test_failover_is_retried_if_old_primary_cannot_restart():
    daemon = electing().answered(ReadSettings, FAILED)
    while isinstance(daemon.state, Reverting):
        daemon.answered(Unfence, FAILED)
        daemon.wakes(31)
    assert isinstance(daemon.state, Blocked)
    assert isinstance(daemon.state.returns_to, Fencing)
    daemon.sees(dead(), cut_off())
    daemon.sees(dead(), cut_off(), after=31)
    assert isinstance(daemon.state, Fencing)


def test_reverting_restarts_primary_that_came_up_guarded():
    daemon = crashed().answered(Fence, ALIVE).sees(held_down, cut_off())
    assert isinstance(daemon.state, Reverting)
    assert daemon.asked(Unfence)


def test_old_primary_is_not_restarted_while_another_node_is_writable():
    daemon = electing().answered(ReadSettings, FAILED)
    daemon.sees(dead(), NEW_PRIMARY)
    assert not daemon.asked(Unfence)
    assert not daemon.sees(dead(), gone()).asked(Unfence)


def test_revert_prevented_by_another_writer_blocks_with_reason():
    daemon = crashed(TRIO).fenced()
    for ask in daemon.asks:
        daemon.happens(Replied(daemon.machine.visit, ask, FAILED))
    for _ in range(200):
        daemon.sees(dead(), cut_off(), healthy(HERE + 99))
    assert isinstance(daemon.state, Blocked)
    assert "another server accepts writes or may be taking over" in daemon.state.why


def test_guard_is_not_removed_while_new_primary_exists():
    daemon = crashed().answered(Fence, ALIVE)
    while isinstance(daemon.state, Reverting):
        daemon.answered(Unguard, FAILED).wakes(31)
    daemon.restarted().sees(dead(ControlState.SHUT_DOWN_IN_RECOVERY), NEW_PRIMARY)
    assert daemon.asked(Unguard) == []

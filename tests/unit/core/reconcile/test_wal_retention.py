"""Candidates retain the WAL of the primary's consumers, and a switchover depends on that."""

from dataclasses import replace

import pytest

from failoverd.core.diagnosis.consumer_slots import RETAINING_SLOT
from failoverd.core.facts.cluster import Slot
from failoverd.core.policy import Mode
from failoverd.core.state.effects import Checkpoint, Fence, RetainWal
from failoverd.core.state.events import OperatorPause, OperatorSwitchover
from failoverd.core.state.results import Checkpointed, SlotsMaintained
from failoverd.core.state.states import Reverting
from tests.support.builders import (
    FAILED,
    PAIR,
    PG1,
    PG2,
    PG3,
    TRIO,
    WORDS,
    healthy,
    streaming,
    watching,
)

MB = 2**20
DONE = SlotsMaintained(WORDS)
BACKED_UP = healthy(slots=(Slot("vault", True, "reserved", 100 * MB),))
NEVER = replace(PAIR, nodes={**PAIR.nodes, PG2: replace(PAIR.nodes[PG2], never=True)})


def retaining(megabytes, status="reserved", **facts):
    return streaming(slots=(Slot(RETAINING_SLOT, False, status, megabytes * MB),), **facts)


def asked(daemon, *reports, polls=4):
    for _ in range(polls if reports else 0):
        daemon.sees(*reports)
    return {effect.node: effect.slots for effect in daemon.asked(RetainWal)}


def retained():
    daemon = watching()
    assert asked(daemon, BACKED_UP, streaming()) == {PG2: ("vault",)}
    return daemon.answered(RetainWal, DONE)


@pytest.mark.parametrize(
    ("policy", "primary"),
    [
        (PAIR, healthy(slots=(Slot("pg2", True, "reserved", MB),))),
        (PAIR, healthy(slots=(Slot("copy", True, "reserved", MB, temporary=True),))),
        (PAIR, healthy(slots=(Slot("vault", False, "lost", None),))),
        (replace(PAIR, mode=Mode.OBSERVE), BACKED_UP),
        (NEVER, BACKED_UP),
    ],
)
def test_nothing_is_retained_without_a_consumer_or_a_candidate(policy, primary):
    assert asked(watching(policy), primary, streaming()) == {}


def test_nothing_is_retained_during_a_pause():
    assert asked(watching().told(OperatorPause("ann")), BACKED_UP, streaming()) == {}


@pytest.mark.parametrize(
    ("standby", "is_repeated"),
    [
        (retaining(110), False),
        (retaining(200), True),
        (retaining(110, "lost"), True),
        (retaining(110, settings_loaded="later"), True),
        (streaming(), True),
    ],
)
def test_request_is_repeated_only_if_the_slot_is_outdated(standby, is_repeated):
    assert bool(asked(retained(), BACKED_UP, standby)) == is_repeated


def test_failed_request_is_retried_less_and_less_often():
    daemon, requests = watching(), 0
    for _ in range(120):
        if asked(daemon, BACKED_UP, streaming(), polls=1):
            daemon.answered(RetainWal, FAILED)
            requests += 1
    assert 3 < requests < 10


@pytest.mark.long
def test_updated_host_is_asked_within_minutes_however_often_it_has_failed():
    daemon = watching()
    for _ in range(10):
        assert any(asked(daemon, BACKED_UP, streaming(), polls=1) for _ in range(310))
        daemon.answered(RetainWal, FAILED)


def test_slot_is_dropped_after_the_last_consumer_and_on_the_primary():
    assert asked(retained(), healthy(), retaining(110)) == {PG2: ()}
    own = Slot(RETAINING_SLOT, False, "reserved", MB)
    assert asked(watching(), healthy(slots=(own,)), streaming()) == {PG1: ()}


def after_checkpoint(lacking, **options):
    daemon = watching(replace(TRIO, can_rejoin=True)).told(OperatorSwitchover("ann", **options))
    (checkpoint,) = daemon.asked(Checkpoint)
    assert checkpoint.successors == ((options["to"],) if "to" in options else (PG2, PG3))
    clauses = {node: f"{node} does not retain it" for node in lacking}
    return daemon.answered(Checkpoint, Checkpointed(WORDS, lacking_wal=tuple(clauses.items())))


@pytest.mark.parametrize(
    ("lacking", "advice"), [([PG3], "add --to pg2"), ([PG2, PG3], "Let it catch up first")]
)
def test_switchover_that_could_break_a_backup_is_aborted(lacking, advice):
    state = after_checkpoint(lacking).state
    assert isinstance(state, Reverting)
    assert not state.restart
    assert "pg3 does not retain it" in state.why
    assert advice in state.why
    assert state.why.endswith("add --lose-slots to switchover, drill or restart")


@pytest.mark.parametrize("options", [{"lose_slots": True}, {"to": PG2}])
def test_switchover_goes_on_if_the_gap_is_accepted_or_avoided(options):
    assert after_checkpoint([PG3], **options).asked(Fence)

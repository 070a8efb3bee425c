"""Explores every event in every reachable state of a small cluster (-s prints figures)."""

import functools
import gc
import hashlib
import json
import typing
from pathlib import Path

import pytest

from bench.saved_results import results_directory
from failoverd.core.policy import Mode
from failoverd.core.reporting.legal_transitions import transitions
from failoverd.core.state.effects import Effect
from failoverd.core.state.states import Blocked, BlockReason, Paused, State, Watching, name_of
from tests.explore.effects import (
    NOT_MODELLED,
    ON_HOSTS,
    SPECIAL_CASES,
    TIMED_ON_HOSTS,
    WITHOUT_EPOCH,
)
from tests.explore.explorer import Findings, explore_scenario
from tests.explore.node import first
from tests.explore.rules import healed, in_order, settles
from tests.explore.scenarios import ALL_STATES, SCENARIOS
from tests.explore.ways_out import WaysOut
from tests.sim.unfrozen_dataclasses import unfreeze_dataclasses


@functools.cache
def findings(name: str) -> Findings:
    scenario = SCENARIOS[name]
    ways_out = WaysOut(scenario.policy)
    unfreeze_dataclasses()
    gc.disable()  # The states have no cycles, so a collection would scan them in vain.
    try:
        found = explore_scenario(scenario, ways_out.check)
    finally:
        gc.enable()
    print(f"\n{name}: {found.states} states, {found.steps} steps, {found.depth} deep")  # noqa: T201
    print(f"ways out: {ways_out.line}")  # noqa: T201
    for node in found.sample:
        ways_out.check_with_losses(node)
    file = transitions_file(name)
    file.parent.mkdir(parents=True, exist_ok=True)
    file.with_suffix(".new").write_text(json.dumps(in_words(found.transitions)))
    file.with_suffix(".new").rename(file)
    return found


def transitions_file(name: str) -> Path:
    """Return where a scenario's transitions are kept, so that an interrupted run can resume."""
    sources = ("failoverd/core/**/*", "tests/explore/*", "tests/sim/**/*", "tests/support/*")
    return results_directory("explore", sources) / hashlib.sha256(name.encode()).hexdigest()[:16]


def in_words(pairs: typing.Iterable[tuple[type[State], type[State]]]) -> list[str]:
    return [f"{name_of(before)} -> {name_of(after)}" for before, after in pairs]


@pytest.mark.campaign
@pytest.mark.timeout(2400)
@pytest.mark.parametrize("name", SCENARIOS)
def test_invariants_hold_a_way_out_exists_and_repaired_cluster_recovers(name):
    scenario = SCENARIOS[name]
    found = findings(name)
    assert found.states < ALL_STATES, "a counter or a time keeps equal states from being merged"
    assert found.sample
    for node in found.sample:
        end = settles(healed(node), scenario.policy)
        by_hand = node.changed_by_hand or node.vouched
        match end.machine.state:
            case Watching():
                assert by_hand or in_order(end) is None, in_order(end)
            case Paused():
                pass
            case Blocked(reason=BlockReason.DEMOTED):
                # An operator started the old primary as a standby just before failoverd removed its
                # guard.
                assert not end.world.writable()
            case _:
                assert by_hand or scenario.mode is not Mode.AUTOMATIC, end


def test_switch_is_armed_in_epoch_zero():
    scenario = SCENARIOS["gated: a power cut"]
    node = first(scenario.policy, scenario.budget, scenario.standbys, gate=scenario.gate)
    assert node.machine.dead_man.epoch == 0


def test_every_effect_is_modelled():
    known = {*WITHOUT_EPOCH, *ON_HOSTS, *TIMED_ON_HOSTS, *SPECIAL_CASES, *NOT_MODELLED}
    missing = [e.__name__ for e in typing.get_args(Effect) if e not in known]
    assert missing == [], "add them to tests/explore/effects.py"


@pytest.mark.campaign
@pytest.mark.timeout(7200)  # whichever runs first explores every world
def test_exactly_the_declared_transitions_occur():
    seen: set[str] = set()
    for name in SCENARIOS:
        file = transitions_file(name)
        if not file.exists():
            findings(name)
        seen.update(json.loads(file.read_text()))
    assert seen == set(in_words(transitions()))

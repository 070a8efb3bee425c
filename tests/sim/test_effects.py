"""The simulator runs the real effects, and says what it lacks when one of them changes."""

import ast
import asyncio
import re
import time
from pathlib import Path

import pytest

from failoverd import clock
from failoverd.core.state.effects import Confirm, Promote, Quarantine
from failoverd.core.state.results import EffectFailed, Quarantined
from failoverd.daemon.journaled_machine import EffectsToStart
from failoverd.effects import perform
from failoverd.effects.attempt import Attempt
from failoverd.host_program import program
from tests.sim.model.host_program import VERBS
from tests.sim.model.standby_verbs import set_synchronous
from tests.sim.model.statements import simulation_of
from tests.sim.scenarios.catalog import CRASH, plan
from tests.sim.scenarios.effects import at_step, effect_scenarios
from tests.sim.simulation import Simulation, run_plan

SOURCES = sorted(Path(perform.__file__).parent.glob("*.py"))
SYNTAX = [node for file in SOURCES for node in ast.walk(ast.parse(file.read_text()))]

UNREACHED_STATEMENTS = ("pg_blocking_pids", "pg_terminate_backend")
"""Parts of the statements about sessions that block replay, which the model does not have."""
UNREACHED_VERBS = {
    "end_readers": "no session blocks replay",
    "bypass_truncated": "there is no archive",
    "search_archive": "there is no archive",
    "advance_slots": "no copy of a slot is temporary",
    "synchronize_subscriptions": "there is no subscription",
    "correct_restore_command": "there is no archive",
    "page_positions": "there are no tables",
    "relation_names": "there are no tables",
    "next_start": "a command sends it, not an effect",
    "describe": "a command sends it, not an effect",
}


def strings(nodes):
    return {n.value for n in nodes if isinstance(n, ast.Constant) and isinstance(n.value, str)}


def called(*names):
    calls = (node for node in SYNTAX if isinstance(node, ast.Call))
    return [call for call in calls if ast.unparse(call.func).rpartition(".")[2] in names]


def test_every_statement_of_an_effect_is_simulated():
    statements = {text for text in strings(SYNTAX) if re.match(r"\s*(select |with \w+ as)", text)}
    labels = strings(argument for call in called("add_sql") for argument in call.args)
    assert len(statements) > 25
    for statement in sorted(statements - labels):
        if not any(part in statement for part in UNREACHED_STATEMENTS):
            simulation_of(statement)


def test_every_verb_of_an_effect_is_simulated():
    calls = called("ask", "act", "act_now", "call", "_act", "_call")
    arguments = (argument for call in calls for argument in call.args[:2])
    sent = strings(node for argument in arguments for node in ast.walk(argument)) & program.verbs()
    assert sent - VERBS.keys() == UNREACHED_VERBS.keys(), "see tests/sim/model/host_program.py"


def test_every_simulated_verb_exists():
    assert VERBS.keys() <= program.verbs()


async def divide_by_zero(attempt):
    return 1 / 0


@pytest.mark.parametrize(
    ("check", "message"),
    [
        (lambda a: a.select("select pg_is_in_recovery() and is_new()"), "add 'is_new()' to tests/"),
        (lambda a: a.select("select 0 from pg_new"), "add 'select 0 from pg_new' to tests/"),
        (lambda a: a.ask("new", 1.0), "add the verb new to tests/"),
        (lambda a: a.ask("status", 1.0, new="yes"), "add new of status to tests/"),
        (divide_by_zero, "ZeroDivisionError"),
        (lambda a: asyncio.gather(divide_by_zero(a), return_exceptions=True), "ZeroDivisionError"),
        (lambda a: asyncio.create_subprocess_exec("true"), "NotImplementedError"),
    ],
    ids=["expression", "statement", "verb", "argument", "bug", "ignored bug", "real I/O"],
)
@pytest.mark.long
def test_unknown_request_or_bug_in_an_effect_fails_the_run(monkeypatch, check, message):
    async def check_and_promote(effect, context):
        await check(Attempt(context, effect.candidate, "refused"))
        return await perform.promote(effect, context)

    monkeypatch.setitem(perform.PERFORMED_BY, Promote, check_and_promote)
    assert message in run_plan(plan(CRASH)).broken
    assert clock.time is time


@pytest.mark.long
def test_fault_at_a_step_that_is_never_taken_fails_the_run():
    assert "never" in run_plan(plan(at_step("Promote", "crash", "writer"))).broken


@pytest.mark.long
def test_reported_duration_of_a_promotion_lasts_until_it_is_seen():
    story = " ".join(what for _, _, what in run_plan(plan(CRASH, promotes_in=0.07)).story)
    assert int(re.search(r"was promoted in (\d+) ms", story)[1]) >= 70


@pytest.mark.parametrize(("is_stopped", "expected"), [(True, Quarantined), (False, EffectFailed)])
def test_quarantine_by_another_daemon_in_the_same_epoch_counts_if_complete(is_stopped, expected):
    simulation, events = Simulation(plan()), {}
    simulation.kernel.run_until(3.0)
    world, host = simulation.world, simulation.world.hosts["pg3"]
    host.epoch, host.owner, host.server.marker = 3, "other", (3, "other", world.now)
    if is_stopped:
        world.die(host.server)
    world.checks.append(events.setdefault)
    simulation.daemons[0].life.effects.start(EffectsToStart(0, (Quarantine("pg3", 3),)))
    simulation.kernel.run_until(3.5)
    simulation.close()
    assert isinstance(events["effect ends"][1], expected)


@pytest.mark.long
def test_unfence_is_refused_if_another_daemon_has_just_frozen_a_standby():
    scenarios = dict(effect_scenarios(plan))
    outcome = run_plan(scenarios["effects: a standby is being promoted before an unfence"])
    assert outcome.broken == ""
    assert any("by another failoverd" in what for _, _, what in outcome.story)


@pytest.mark.parametrize("loses_power", [False, True])
@pytest.mark.long
def test_unanswered_test_commit_counts_as_waiting_only_if_the_server_still_answers(loses_power):
    simulation, events = Simulation(plan()), []
    simulation.kernel.run_until(3.0)
    world, host, confirm = simulation.world, simulation.world.hosts["pg1"], Confirm("pg1", 0)
    set_synchronous(world, host.server, "ANY 1 (pg2)")
    world.detach(world.server("pg2"))
    world.checks[:] = [lambda *event: events.append(event)]
    simulation.daemons[0].life.effects.start(EffectsToStart(0, (confirm,)))
    simulation.kernel.run_until(3.5)
    if loses_power:
        world.power_off(host)
    simulation.kernel.run_until(20.0)
    simulation.close()
    endings = (about for what, about in events if what == "effect ends")
    confirmed = next(result for running, result in endings if running.effect == confirm)
    assert confirmed.sync_blocked is not loses_power

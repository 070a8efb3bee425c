"""In every simulated situation, a command that a refusal or the status suggests is accepted."""

import re

import pytest

from failoverd.cli.status import status_screen
from failoverd.core.commands.operator_commands import command_refusal
from failoverd.core.facts.values import WallTime
from failoverd.core.state import events
from failoverd.core.state.hold import HoldPurpose
from failoverd.core.state.rolling_restart import RestartRequest
from failoverd.daemon.journaled_machine import StepDone
from tests.sim.ending.terminal import read_status, type_command
from tests.sim.scenarios.catalog import scenarios
from tests.sim.simulation import Simulation

PLANS = dict(scenarios())
NAMES = list(PLANS)
PARTS = 8
SLOW = [pytest.mark.campaign, pytest.mark.timeout(3000)]
VERBS = (
    "accept|ack|adopt|confirm-fenced|failover|fence|maintenance|rebuild|rejoin|relax|restart|resume"
    "|switchover|unfence"
)
"""The commands that the daemon alone accepts or refuses."""
COMMAND = re.compile(rf"(?:: |\(|^ +)(failoverd (?:{VERBS})\b(?! is )[^.;)&#\n]*)", re.MULTILINE)
ON_NODE = (
    events.OperatorAccepts,
    events.OperatorAdopts,
    events.OperatorFences,
    events.OperatorRebuilds,
    events.OperatorRejoins,
    events.OperatorUnfences,
)


def commands(d):
    """Yield every command that an operator might try."""
    later = WallTime(d.now().wall + 3600)
    for node in d.policy.nodes:
        yield from (kind("ann", node) for kind in ON_NODE)
        yield from (events.OperatorMaintains("ann", node, until) for until in (None, later))
        yield from (events.OperatorHolds("ann", node, purpose) for purpose in HoldPurpose)
        yield events.OperatorVouches("ann", node, "it is off")
    for to in (None, *d.policy.nodes):
        yield events.OperatorSwitchover("ann", to)
        yield events.OperatorFailover(events.Trigger.COMMAND, "ann", to)
    yield from (events.OperatorRelaxes("ann", until) for until in (None, later))
    for reboot in (False, True):
        yield events.OperatorRestarts("ann", RestartRequest(reboot=reboot))
    for kind in (events.OperatorPause, events.OperatorResume, events.OperatorCancels):
        yield kind("ann")


def outside_steps(status):
    """Return the status screen without its steps, each of which may rely on the one before."""
    screen = status_screen(status)
    for step in status["next_steps"] + status["repair_steps"]:
        screen = screen.replace(step["command"] or "\0", "")
    return screen


class Trying(Simulation):
    """Tries the suggested commands whenever the situation changes."""

    def __init__(self, plan):
        super().__init__(plan)
        self.tried, self.refused = 0, set()

    def _checked(self, d, due):
        super()._checked(d, due)
        if not isinstance(due, StepDone) or due.entry is None or d.machine is not due.after:
            return
        texts = {command_refusal(d.machine, command, d.policy) or "" for command in commands(d)}
        texts.update(outside_steps(read_status(d)).splitlines())
        for text in texts:
            # A later command in one text may rely on the first, and NODE is a placeholder.
            if (match := COMMAND.search(text)) and "NODE" not in match[1]:
                self.tried += 1
                if isinstance(answer := type_command(d, match[1], dry_run=True), str):
                    self.refused.add(f"{text} -> {answer}")


@pytest.mark.parametrize(
    "names",
    [
        pytest.param(["a daemon dies at 5.2 for long, and another goes on"], id="a foreign freeze"),
        pytest.param(NAMES[:: len(NAMES) // 20], id="a sample", marks=SLOW),
        *(pytest.param(NAMES[n::PARTS], id=f"part {n + 1}", marks=SLOW) for n in range(PARTS)),
    ],
)
@pytest.mark.long
def test_suggested_command_is_accepted(names):
    refused, tried = {}, 0
    for name in names:
        simulation = Trying(PLANS[name])
        simulation.run()
        refused |= dict.fromkeys(simulation.refused, name)
        tried += simulation.tried
    assert tried
    assert not refused

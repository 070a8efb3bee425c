"""Read the way out of an outage from a scripted daemon."""

from dataclasses import replace

from failoverd.core.commands.operator_commands import command_refusal
from failoverd.core.facts.cluster import (
    NO_DATA_DIR,
    ControlState,
    Guard,
    HostReport,
    NodeReport,
    Outcome,
)
from failoverd.core.facts.values import NodeName
from failoverd.core.reporting.next_steps import WayOut
from failoverd.core.reporting.step_plan import PATIENCE_S
from failoverd.core.reporting.way_out import way_out
from failoverd.core.state.effects import Fence
from failoverd.observability.step_lines import step_document, step_lines
from tests.support.builders import FAILED, Daemon, NodeIs, cut_off, dead, look

ALONE = cut_off(reach=Outcome.TIMED_OUT)
"""A standby whose host cannot reach the primary either."""
STOPPED_STANDBY = dead(ControlState.SHUT_DOWN_IN_RECOVERY, guard=Guard.FOREIGN)


def without_data(name: NodeName, at: float) -> NodeReport:
    """Describe a node whose host finds no data directory."""
    missing = replace(look(Outcome.REJECTED, at), code=NO_DATA_DIR)
    return replace(dead()(name, at), host=HostReport(missing))


def lasting(daemon: Daemon, *nodes: NodeIs) -> Daemon:
    """Show the same nodes until no step is held back any longer. Every fence fails."""
    for _ in range(8):
        if daemon.sees(*nodes, after=PATIENCE_S / 6).asked(Fence):
            daemon.answered(Fence, FAILED)
    return daemon


def way_out_of(daemon: Daemon) -> WayOut:
    """Return the way out, and check that each of its steps fits on a line."""
    way = way_out(daemon.machine, daemon.now, daemon.policy)
    lines = step_lines(list(map(step_document, way.steps)))
    assert [line for line in lines if len(line) > 100 and not line.startswith(" ")] == []
    return way


def lines_of(way: WayOut) -> list[str]:
    """Return each step as its command, or as its action and node if it has no command."""
    return [step.command or f"{step.action} {step.node or ''}".strip() for step in way.steps]


def carry_out(daemon: Daemon, way: WayOut) -> Daemon:
    """Give the daemon each of its commands in order, and check that it accepts them."""
    for command in filter(None, (step.event for step in way.steps)):
        assert command_refusal(daemon.machine, command, daemon.policy) is None
        daemon.told(command)
    return daemon

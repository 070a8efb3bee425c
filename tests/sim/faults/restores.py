"""An operator who restores the first primary from a backup, and then chooses a history."""

from collections.abc import Callable

from failoverd.core.facts.cluster import ControlState
from failoverd.core.facts.values import NodeName
from failoverd.core.state import events
from failoverd.core.state.hold import HoldPhase, HoldPurpose
from failoverd.core.state.machine import Machine
from tests.sim.faults.fault import Fault, Injector, Stage
from tests.sim.faults.operators import vouched_for
from tests.sim.model.kernel import Steps
from tests.sim.model.postgres import NEW_TIMELINE, Host

BY = "operator"
TARGET = 12
"""The number of WAL records that a restore recovers."""
THINKS_S = 10.0
"""Long enough for an automatic rejoin, if failoverd were to start one."""


def _repeat(s: Stage, command: events.Command, is_done: Callable[[Machine], object]) -> Steps:
    """Give the same command until it has had its effect."""
    while not any(d.alive and is_done(d.machine) for d in s.daemons):
        for d in (d for d in s.daemons if d.alive):
            s.world.log(BY, f"{type(command).__name__}: {d.submit(command) or 'accepted'}")
        yield 1.0
        _start_stopped_standby(s)


def _start_stopped_standby(s: Stage) -> None:
    """Start pg2 if an undone failover has stopped it, because a paused daemon starts nothing."""
    host = s.world.hosts[NodeName("pg2")]
    is_held = any(d.alive and d.machine.is_held for d in s.daemons)
    if is_held and host.runs and not host.server.postmaster:
        s.world.start_service(host, by="its operator")


def _restore(s: Stage, host: Host) -> Steps:
    world, server = s.world, host.server
    while not host.runs:
        yield 0.5
    world.shut_down(server)
    later = {record for record in server.wal[TARGET:] if record > 0}
    world.erased |= later
    world.hands, world.restored_in_life[host.name] = True, server.life
    server.wal, server.slots = [*server.wal[:TARGET], NEW_TIMELINE], {}
    server.history, server.timeline = ((1, TARGET),), 2
    server.checkpoint, server.control = TARGET, ControlState.SHUT_DOWN
    server.standby_signal, server.marker = False, None
    server.by_hand, server.promoted_at = True, world.now
    world.happened("restored", later)
    world.start(host.name, by="a restore, read-write")


def _choose(s: Stage, f: Fault, host: Host) -> Steps:
    world, name, standby, choice = s.world, host.name, NodeName("pg2"), f.whom
    world.happened("history chosen", choice)
    world.given_up_history = None if choice == "adopt" else name
    if choice == "adopt":
        yield from _repeat(
            s, events.OperatorAdopts(BY, name), lambda m: not (m.hold or m.memory.forked)
        )
        return
    command: events.Command = events.OperatorFailover(events.Trigger.COMMAND, BY, standby)
    if choice == "confirm-fenced":
        world.power_off(host)
        vouched_for(host)
        command = events.OperatorVouches(BY, name, "it is off")
    elif f.kind != "unannounced restore":
        world.shut_down(host.server)
    yield from _repeat(s, command, lambda m: m.memory.primary != name)
    for node in world.hosts:
        rejoin = events.OperatorRejoins(BY, node)
        yield from _repeat(s, rejoin, lambda m, node=node: node not in m.memory.forked)


def _hold(s: Stage, host: Host) -> Steps:
    command = events.OperatorHolds(BY, host.name, HoldPurpose.RESTORE)
    yield from _repeat(s, command, lambda m: m.hold and m.hold.phase is HoldPhase.READY)
    s.world.happened("held", host)


def _procedure(s: Stage, f: Fault, host: Host) -> Steps:
    if f.kind == "announced restore":
        yield from _hold(s, host)
    yield from _restore(s, host)
    yield THINKS_S
    if f.kind == "restore announced too late":
        yield from _hold(s, host)
    yield from _choose(s, f, host)


def _begin(s: Stage, f: Fault, host: Host) -> None:
    s.world.kernel.spawn(_procedure(s, f, s.world.hosts[NodeName("pg1")]))


BACKUP_RESTORES: dict[str, Injector] = dict.fromkeys(
    ("announced restore", "unannounced restore", "restore announced too late"), _begin
)
"""The fault's `whom` is the command with which the operator chooses a history."""

"""Generates the possible next events: replies, faults, commands and a killed daemon."""

import functools
from collections.abc import Iterator
from dataclasses import replace

from failoverd.core.commands.operator_commands import command_refusal
from failoverd.core.facts.cluster import GateState
from failoverd.core.facts.evidence import WalLoss
from failoverd.core.facts.values import Instant, NodeName, WallTime
from failoverd.core.policy import Policy
from failoverd.core.reconcile.dead_man_lease import arming_to_renew
from failoverd.core.state.daemon_restart import restore_machine
from failoverd.core.state.effects import Fence, Salvage
from failoverd.core.state.events import (
    OperatorAcknowledges,
    OperatorAdopts,
    OperatorCancels,
    OperatorFailover,
    OperatorFences,
    OperatorHolds,
    OperatorMaintains,
    OperatorPause,
    OperatorRejoins,
    OperatorResume,
    OperatorSwitchover,
    OperatorUnfences,
    OperatorVouches,
    Replied,
    Trigger,
)
from failoverd.core.state.hold import HoldPurpose
from failoverd.core.state.machine import Machine
from failoverd.core.state.results import EffectFailed, Salvaged
from failoverd.core.state.states import Blocked, Confirming, Reverting, Settling
from tests.explore import keeper, leases, shutdowns
from tests.explore.commits import after_command
from tests.explore.effects import performed
from tests.explore.fences import half_fenced
from tests.explore.memo import Memo
from tests.explore.node import (
    FIRST,
    LONG,
    Budget,
    Node,
    answer,
    first_in_line,
    happens,
    node_of,
    stale,
    tick,
)
from tests.explore.restarts import boots, without_power
from tests.explore.world import CLEAN, DEAD, EVIDENCE, FAILED, HUNG, UP, Server

_in_order = functools.lru_cache(maxsize=4096)(repr)

PATIENCE_S = 2.0
"""Every effect is answered within this time, if only with a failure."""

MOST_EPOCHS = 8
"""Where a scenario without an aftermath stops repeating a failover that is undone each time.

An isolated primary can be started by its peers whenever its fence has failed. Each round takes a
new epoch, so its states are never merged with those of the previous round.
"""


def moves(node: Node, policy: Policy) -> Iterator[tuple[str, Node]]:
    if not node.budget.has_aftermath and _is_aftermath(node.machine):
        return
    if any(isinstance(effect, FIRST) for _, effect in first_in_line(node)):
        yield from replies(node, policy)
        return
    if all(node.now - asked_at < PATIENCE_S for _, _, asked_at in node.under_way):
        yield tick(node, policy)
    if node.budget.pauses:
        budget = replace(node.budget, pauses=node.budget.pauses - 1)
        yield "31 s", replace(node, now=node.now + LONG, budget=budget)
    if node.world != node.seen and node.now - node.seen_at < 0.05:
        yield "standbys seen", stale(node, policy)
    yield from replies(node, policy)
    yield from faults(node)
    yield from stalls(node)
    yield from strains(node)
    yield from power(node)
    yield from host_shutdowns(node)
    yield from expiries(node)
    yield from watchers(node)
    yield from lease_faults(node)
    yield from replication(node)
    yield from orders(node, policy)
    if node.budget.kills:
        yield from kills(node, policy)


def _is_aftermath(machine: Machine) -> bool:
    """Return whether the failover has succeeded, or only repeats what has failed before."""
    if machine.memory.highest_epoch > MOST_EPOCHS:
        return True
    match state := machine.state:
        case Blocked(returns_to=step):
            return getattr(step, "attempt", 0) >= 2
        case Reverting(attempt=attempt):
            return attempt >= 1
        case _:
            return isinstance(state, Settling)


def _after_switchover_began(node: Node) -> Node:
    """Let a moment pass, so that a probe from before a switchover does not seem to follow it."""
    machine = node.machine
    is_instant = isinstance(machine.state, Confirming) and node.now == node.seen_at
    is_stale = is_instant and machine.memory.primary in machine.writers
    return replace(node, now=node.now + 0.01) if is_stale else node


def replies(node: Node, policy: Policy) -> Iterator[tuple[str, Node]]:
    node = _after_switchover_began(node)
    for visit, effect in first_in_line(node):
        name = f"{type(effect).__name__} of {node_of(effect)}"
        armed = node.machine.dead_man
        world, result = performed(node.world, effect, Instant(node.now), node.requester, armed)
        done = answer(replace(node, world=world), visit, effect)
        yield (
            f"{name}: {type(result).__name__}",
            happens(done, Replied(visit, effect, result), policy),
        )
        if isinstance(result, EffectFailed):
            continue
        budget = node.budget
        if budget.lost_answers and world != node.world:
            lost = replace(done, budget=replace(budget, lost_answers=budget.lost_answers - 1))
            yield (
                f"{name}: done, answer lost",
                happens(lost, Replied(visit, effect, FAILED), policy),
            )
        if budget.failures:
            undone = answer(node, visit, effect)
            undone = replace(undone, budget=replace(budget, failures=budget.failures - 1))
            yield f"{name}: not done", happens(undone, Replied(visit, effect, FAILED), policy)
            if isinstance(effect, Salvage):
                lossy = Salvaged(WalLoss(1 << 30, True, "a gigabyte"), EVIDENCE)
                yield (
                    f"{name}: too much is lost",
                    happens(undone, Replied(visit, effect, lossy), policy),
                )
            if isinstance(effect, Fence):
                half = replace(undone, world=half_fenced(node.world, effect, node.requester))
                yield f"{name}: half done", happens(half, Replied(visit, effect, FAILED), policy)


def faults(node: Node) -> Iterator[tuple[str, Node]]:
    world, budget, primary = node.world, node.budget, node.machine.memory.primary
    for name in world.names:
        server = world[name]

        def to(b: Budget, name: NodeName = name, **change: object) -> Node:
            changed = replace(world[name], **change)  # type: ignore[arg-type]
            return replace(node, world=world.having(name, changed), budget=b)

        writes = not server.recovery
        if writes and server.process == UP and budget.crashes:
            yield f"{name} crashes", to(replace(budget, crashes=budget.crashes - 1), process=DEAD)
        if writes and server.process == UP and budget.hangs:
            yield f"{name} hangs", to(replace(budget, hangs=budget.hangs - 1), process=HUNG)
        if name == primary and server.host and budget.cuts:
            yield f"{name} is cut off", to(replace(budget, cuts=budget.cuts - 1), host=False)
        if name == primary and server.answers and budget.losses:
            spent = replace(budget, losses=budget.losses - 1)
            lost = to(spent, host=False, process=HUNG, isolated=True)
            yield f"{name} is lost to everybody", lost
        if not writes and server.process == UP and budget.standbys_lost:
            spent = replace(budget, standbys_lost=budget.standbys_lost - 1)
            yield f"{name} is lost", to(spent, process=DEAD)
        ill = server.process != UP or not server.host
        # Only a person powers a fenced host on again. Without a start gate, it boots as a primary.
        turned_on = world.agent and not server.host and server.process == DEAD
        is_excused = node.changed_by_hand or (turned_on and not server.has_gate)
        if server.process == DEAD and budget.restarts:
            spent = replace(budget, restarts=budget.restarts - 1)
            reachable = world.having(name, server.reachable())
            started = replace(node, world=reachable.started_by_unit(name), budget=spent)
            yield f"{name} is started by its unit", replace(started, changed_by_hand=is_excused)
        elif ill and budget.restarts:
            spent = replace(budget, restarts=budget.restarts - 1)
            recovery = server.recovery or (bool(server.guard) and server.process != HUNG)
            process = HUNG if server.is_suspended else UP
            back = to(spent, process=process, host=True, isolated=False, recovery=recovery)
            yield f"{name} is back", replace(back, changed_by_hand=is_excused)
        if server.guard and server.process in (DEAD, CLEAN) and budget.hands:
            spent = replace(budget, hands=budget.hands - 1)
            by_hand = to(spent, process=UP, guard=None, recovery=False)
            yield f"{name} is started read-write by hand", replace(by_hand, changed_by_hand=True)
        if server.answers and budget.hands:
            spent = replace(budget, hands=budget.hands - 1)
            if server.recovery:
                by_hand = replace(node, world=world.promoted(name), budget=spent)
                yield f"{name} is promoted by hand", replace(by_hand, changed_by_hand=True)
            else:
                by_hand = to(spent, recovery=True)
                yield f"{name} is demoted by hand", replace(by_hand, changed_by_hand=True)


def stalls(node: Node) -> Iterator[tuple[str, Node]]:
    """Let the primary's disk hang, or a hung disk return."""
    world, budget = node.world, node.budget
    for name in world.names:
        after = world.having(name, replace(world[name], is_disk_hung=not world[name].is_disk_hung))
        if world[name].is_disk_hung:
            yield f"the disk of {name} returns", replace(node, world=after)
        elif name == node.machine.memory.primary and world[name].writable and budget.stalls:
            spent = replace(budget, stalls=budget.stalls - 1)
            yield f"the disk of {name} hangs", replace(node, world=after, budget=spent)


def strains(node: Node) -> Iterator[tuple[str, Node]]:
    """Cut the primary off from its standbys only, overload it, or end an overload."""
    world, budget = node.world, node.budget
    for name in world.names:
        server = world[name]
        is_primary = name == node.machine.memory.primary and server.answers
        if is_primary and budget.standby_cuts and not server.isolated:
            after = world.having(name, replace(server, isolated=True))
            spent = replace(budget, standby_cuts=budget.standby_cuts - 1)
            yield f"{name} is cut off from its standbys", replace(node, world=after, budget=spent)
        if server.is_overloaded and server.answers:
            after = world.having(name, replace(server, is_overloaded=False))
            yield f"{name} is prompt again", replace(node, world=after)
        elif is_primary and budget.overloads:
            after = world.having(name, replace(server, is_overloaded=True))
            spent = replace(budget, overloads=budget.overloads - 1)
            yield f"{name} is overloaded", replace(node, world=after, budget=spent)


def power(node: Node) -> Iterator[tuple[str, Node]]:
    """Cut a host's power, or boot a host that is off."""
    for what, world in boots(node.world):
        yield what, replace(node, world=world)
    for name in node.world.names if node.budget.power_cuts else ():
        if not node.world[name].off:
            budget = replace(node.budget, power_cuts=node.budget.power_cuts - 1)
            world = without_power(node.world, name)
            yield f"{name} loses power", replace(node, world=world, budget=budget)


def host_shutdowns(node: Node) -> Iterator[tuple[str, Node]]:
    """Begin, continue or cancel the orderly shutdown of a host."""
    world, budget = node.world, node.budget
    for name in world.names if budget.shutdowns else ():
        if world[name].process == UP and not world[name].is_shutting_down:
            spent, after = (
                replace(budget, shutdowns=budget.shutdowns - 1),
                shutdowns.announced(world, name),
            )
            yield f"{name} announces its shutdown", replace(node, world=after, budget=spent)
    for what, after in shutdowns.next_steps(world):
        yield what, replace(node, world=after)
    for what, after in shutdowns.cancellations(world) if budget.cancellations else ():
        spent = replace(budget, cancellations=budget.cancellations - 1)
        yield what, replace(node, world=after, budget=spent)


def expiries(node: Node) -> Iterator[tuple[str, Node]]:
    """Yield a move for each dead-man switch that may fire now.

    A switch may fire at any time while the daemon does not renew it and no standby responds to it.
    """
    for name in node.world.names:
        server = node.world[name]
        kept = arming_to_renew(node.machine)
        is_renewed = kept is not None and kept.node == name and server.host
        watched = bool(server.dead_man) and not server.recovery
        if server.is_suspended:
            for what, after in leases.ends_of_suspension(node.world, name, is_renewed=is_renewed):
                yield what, replace(node, world=after)
        if not watched or is_renewed:
            continue
        if leases.may_expire(node.world, name):
            yield (
                f"the lease of {name} expires",
                replace(node, world=leases.expire(node.world, name)),
            )


def watchers(node: Node) -> Iterator[tuple[str, Node]]:
    """Yield what each watcher may do next to release its lease or to start its server."""
    world, budget = node.world, node.budget
    for name in (name for name in world.names if world[name].record):
        for what, after in leases.marker_drops(world, name) if budget.releases else ():
            spent = replace(budget, releases=budget.releases - 1)
            yield what, replace(node, world=after, budget=spent)
        for what, after in leases.releases(world, name):
            yield what, replace(node, world=after)
        if world[name].starting:
            yield f"{name} starts late", replace(node, world=leases.postmaster_started(world, name))
        permitted = leases.permitted_by_peers(world, name)
        if permitted is None:
            continue
        started = leases.postmaster_started(permitted, name)
        yield f"{name} is started by its peers", replace(node, world=started)
        if budget.stalled_starts:
            spent = replace(budget, stalled_starts=budget.stalled_starts - 1)
            yield f"{name} passes its gate", replace(node, world=permitted, budget=spent)


def lease_faults(node: Node) -> Iterator[tuple[str, Node]]:
    world, budget = node.world, node.budget
    for name in world.names:
        server = world[name]
        if server.isolated and budget.reconnections:
            after = world.having(name, replace(server.after_hang(), isolated=False))
            spent = replace(budget, reconnections=budget.reconnections - 1)
            yield f"{name} reaches its peers again", replace(node, world=after, budget=spent)
        if server.frozen and server.recovery and budget.lost_freezes:
            after = world.having(name, replace(server, frozen=None))
            spent = replace(budget, lost_freezes=budget.lost_freezes - 1)
            yield f"{name} loses its freeze", replace(node, world=after, budget=spent)
    if budget.restores and node.machine.incident is None:
        name, spent = world.names[0], replace(budget, restores=budget.restores - 1)
        image = Server(recovery=False, gate=GateState.CLOSED, boot=world[name].boot, record=1)
        after = without_power(world.having(name, image), name)
        yield f"{name} is restored from an image", replace(node, world=after, budget=spent)


def replication(node: Node) -> Iterator[tuple[str, Node]]:
    """Yield the commits, their arrival at a receiver, and the loss of the keeper's directory."""
    world, budget = node.world, node.budget
    if not world.has_positions:
        return
    for what, after in keeper.deliveries(world):
        yield what, replace(node, world=after)
    for what, after in keeper.commits(world) if budget.commits else ():
        yield what, replace(node, world=after, budget=replace(budget, commits=budget.commits - 1))
    if budget.lost_directories:
        spent = replace(budget, lost_directories=budget.lost_directories - 1)
        emptied = keeper.without_directory(world)
        yield "the keeper's directory is lost", replace(node, world=emptied, budget=spent)


def orders(node: Node, policy: Policy) -> Iterator[tuple[str, Node]]:
    if not node.budget.orders:
        return
    primary = node.machine.memory.primary
    by = "operator"
    possible = {
        "failover": OperatorFailover(Trigger.COMMAND, by),
        "switchover": OperatorSwitchover(by),
        "drill": OperatorSwitchover(by, drill=True),
        "switchover in 3 s": OperatorSwitchover(by, at=WallTime(node.now + 3.0)),
        "cancel": OperatorCancels(by),
        "rejoin": OperatorRejoins(by, NodeName("pg1")),
        "pause": OperatorPause(by),
        "pause for 3 s": OperatorPause(by, WallTime(node.now + 3.0)),
        "hold": OperatorHolds(by, NodeName("pg1"), HoldPurpose.RESTORE),
        "resume": OperatorResume(by),
        "maintenance": OperatorMaintains(by, NodeName("pg2"), WallTime(node.now + 3.0)),
        "maintenance off": OperatorMaintains(by, NodeName("pg2"), None),
        "ack": OperatorAcknowledges(by),
        "adopt": OperatorAdopts(by, NodeName("pg2")),
        "fence": OperatorFences(by, NodeName("pg1" if primary == "pg2" else "pg2")),
        "unfence": OperatorUnfences(by, primary or NodeName("pg1")),
        "vouch": OperatorVouches(by, primary or NodeName("pg1"), "it is off"),
    }
    for word in sorted(node.budget.orders):
        left = node.budget.orders - {word}
        spent = replace(node, budget=replace(node.budget, orders=left))
        if word == "vouch":
            # The modeled operator never confirms a fence falsely, because no daemon could detect
            # that.
            if primary is None or node.world[primary].writable:
                continue
            spent = replace(spent, vouched=True)
        if node.world.commits and command_refusal(node.machine, possible[word], policy) is None:
            spent = replace(spent, world=after_command(node.world, possible[word]))
        yield word, happens(spent, possible[word], policy)


_RESTORED: Memo[Machine] = Memo()


def kills(node: Node, policy: Policy) -> Iterator[tuple[str, Node]]:
    """Kill the daemon, before or after one of its pending effects takes place."""
    budget = replace(node.budget, kills=node.budget.kills - 1)
    worlds = {node.world}
    for _, effect, _ in node.under_way:
        armed = node.machine.dead_man
        worlds.add(performed(node.world, effect, Instant(node.now), node.requester, armed)[0])
    machine = _RESTORED.call((id(node.machine), node.now), restore_machine, node.machine, node.now)
    for world in sorted(worlds, key=_in_order):
        killed = replace(
            node, machine=machine, world=world, under_way=(), answered=(), budget=budget, round=0
        )
        yield "kill", tick(killed, policy)[1]

"""Checks that failoverd gives up no acknowledged commit unless a command accepted that loss.

The check follows what the clients were told, and never what the daemon believes. It applies to
every transition. Under `synchronous: unmanaged`, the loss limit is such an acceptance.
"""

from collections.abc import Iterator
from dataclasses import replace

from failoverd.core.facts.values import NodeName
from failoverd.core.state import events
from tests.explore.node import Node
from tests.explore.world import Commit, World


def check_commits_are_kept(before: Node, after: Node) -> None:
    owed = [c for c in after.world.commits if c.is_acknowledged and not c.is_given_up]
    if not owed:
        return
    for what, lost in _losses(before, after, owed):
        # A commit is one byte of WAL.
        assert len(lost) <= after.accepted_loss_bytes, f"{what} the acknowledged commits {lost}"


def _losses(before: Node, after: Node, owed: list[Commit]) -> Iterator[tuple[str, list[Commit]]]:
    """Yield each way in which the transition may give up commits, with those commits."""
    world = after.world
    erased = [c for c in owed if _is_held(before.world, c) and not _is_held(world, c)]
    yield "a rewind, a copy or a cleanup erases", erased
    for how, name in _new_primaries(before, after):
        yield f"{name} is {how} without", [c for c in owed if not world[name].holds(c)]


def _is_held(world: World, commit: Commit) -> bool:
    receivers = world.servers if world.keeper is None else (*world.servers, world.keeper)
    return any(receiver.holds(commit) for receiver in receivers)


def _new_primaries(before: Node, after: Node) -> Iterator[tuple[str, NodeName]]:
    """Yield the nodes that failoverd has just promoted, or has begun to treat as the primary."""
    is_by_hand = after.budget.hands < before.budget.hands
    for name in () if is_by_hand else after.world.writable():
        if after.world[name].timeline > before.world[name].timeline:
            yield "promoted", name
    was, memory = before.machine.memory, after.machine.memory
    if memory.primary and (memory.primary, memory.timeline) != (was.primary, was.timeline):
        yield "adopted", memory.primary


def after_command(world: World, command: events.Command) -> World:
    """Return the world after the daemon has accepted a command, which may give up commits."""
    match command:
        case events.OperatorFailover() | events.OperatorVouches():
            accepts_loss = command.overrule_synchronous or command.accept_loss_bytes is not None
            return with_commits_given_up(world) if accepts_loss else world
        case events.OperatorAdopts(node=name):
            return _given_up(world, {c for c in world.commits if not world[name].holds(c)})
        case events.OperatorRejoins(node=name) | events.OperatorRebuilds(node=name):
            others = [world[other] for other in world.writable() if other != name]
            only_there = {c for c in world.commits if not any(o.holds(c) for o in others)}
            return _given_up(world, only_there if others else set())
        case _:
            return world


def with_commits_given_up(world: World) -> World:
    return _given_up(world, set(world.commits))


def _given_up(world: World, chosen: set[Commit]) -> World:
    commits = (c._replace(is_given_up=True) if c in chosen else c for c in world.commits)
    return replace(world, commits=frozenset(commits))

"""The keeper and synchronous commits in the explorer's world (rules 5 and 27).

A synchronous commit reaches one receiver at once. Other receivers get it at any later time.
"""

from collections.abc import Iterator
from dataclasses import replace

from failoverd.core.facts.cluster import Sender
from failoverd.core.facts.evidence import WalLoss
from failoverd.core.facts.keeper import KEEPER, KeeperOrder, KeeperReport, KeeperState, KeptWal
from failoverd.core.facts.sync_guarantee import parse_setting
from failoverd.core.facts.values import Lsn, NodeName, Timeline
from failoverd.core.state.effects import FreezeKeeper, Salvage, SetSynchronous
from failoverd.core.state.results import KeeperFrozen, NotSalvaged, Result, Salvaged, SynchronousSet
from tests.explore.world import (
    EVIDENCE,
    FAILED,
    SYSTEM,
    UP,
    Commit,
    Keeper,
    Server,
    Stamp,
    World,
    address_of,
)

Done = tuple[World, Result]


def obeyed(world: World, order: KeeperOrder | None) -> World:
    """Return the world after the keeper has carried out the order as far as it can."""
    keeper = world.keeper
    if keeper is None:
        return world
    server = None if order is None else world[order.node]
    if order is None or server is None or not server.answers or server.recovery:
        return replace(world, keeper=replace(keeper, follows=""))
    if server.timeline < order.timeline or keeper.is_down:
        return replace(world, keeper=replace(keeper, follows=""))
    needed_from = min(server.position, (order.keep_from or Lsn(server.position)).bytes)
    end = keeper.end if keeper.timeline == server.timeline else min(keeper.end, server.fork)
    if keeper.is_empty or keeper.timeline > server.timeline or end > server.position:
        keeper = Keeper(keeper.number + 1, start=needed_from, end=needed_from)
    else:
        start = keeper.start if order.keep_from is None else max(keeper.start, needed_from)
        keeper = replace(keeper, start=start, end=max(start, end))
    return replace(world, keeper=replace(keeper, timeline=server.timeline, follows=order.node))


def keeper_report(world: World) -> KeeperReport | None:
    keeper = world.keeper
    if keeper is None:
        return None
    if keeper.is_down:
        return KeeperReport(KeeperState.FAILING, _wal(keeper))
    return KeeperReport(
        KeeperState.STREAMING if keeper.follows else KeeperState.DETACHED, _wal(keeper)
    )


def _wal(keeper: Keeper) -> KeptWal | None:
    if keeper.is_empty:
        return None
    start, end = Lsn(keeper.start), Lsn(keeper.end)
    return KeptWal(keeper.name, SYSTEM, Timeline(keeper.timeline), start, end, Lsn(keeper.end - 1))


def receivers(world: World, primary: NodeName) -> dict[NodeName, tuple[str, int]]:
    """Return the `application_name` and the position of each receiver of a primary."""
    standbys = [n for n in world.names if world.upstream() == primary and world.streams(n)]
    found = {name: (str(name), world[name].position) for name in standbys}
    keeper = world.keeper
    if keeper is not None and keeper.follows == primary and world[primary].answers:
        found[KEEPER] = keeper.name, keeper.end
    return found


def senders(world: World, primary: NodeName) -> tuple[Sender, ...]:
    required = parse_setting(world[primary].synchronous)
    return tuple(
        Sender(
            name,
            "10.0.0.100" if node == KEEPER else address_of(node),
            "streaming",
            "quorum" if required is not None and required.covers(name) else "async",
            Lsn(position),
        )
        for node, (name, position) in receivers(world, primary).items()
    )


def acknowledges_until(world: World, primary: NodeName) -> int:
    """Return the position up to which a primary's commits return to their clients."""
    server = world[primary]
    required = parse_setting(server.synchronous)
    if server.process != UP or server.recovery:
        return 0
    if required is None:
        return server.position
    flushed = sorted(at for name, at in receivers(world, primary).values() if required.covers(name))
    return flushed[-required.count] if len(flushed) >= required.count else 0


def with_acknowledgments(world: World) -> World:
    for name in world.names:
        server = world[name]
        acknowledged = max(
            server.acknowledged, min(server.position, acknowledges_until(world, name))
        )
        if acknowledged != server.acknowledged:
            world = world.having(name, replace(server, acknowledged=acknowledged))
            world = replace(world, commits=_told(world, world[name]))
    return world


def _told(world: World, primary: Server) -> frozenset[Commit]:
    """Return all commits, after the primary has answered the clients of those that it may."""
    return frozenset(
        commit._replace(is_acknowledged=True)
        if commit.timeline == primary.timeline and commit.position <= primary.acknowledged
        else commit
        for commit in world.commits
    )


def waiting_commits(world: World, primary: NodeName) -> list[int]:
    """Return the positions of the commits that wait for a receiver, oldest first."""
    server = world[primary]
    return sorted(
        commit.position
        for commit in world.commits
        if commit.timeline == server.timeline and not (server.recovery or commit.is_acknowledged)
    )


def commits(world: World) -> Iterator[tuple[str, World]]:
    for name in world.names:
        server = world[name]
        if server.process != UP or server.recovery:
            continue
        written = world.having(name, replace(server, position=server.position + 1))
        commit = Commit(server.timeline, server.position + 1)
        written = replace(written, commits=world.commits | {commit})
        deliveries_now = list(_deliveries(written, name))
        if not server.synchronous:
            deliveries_now = []
        for what, after in deliveries_now or [("nobody receives it", written)]:
            yield f"{name} commits, and {what}", with_acknowledgments(after)


def deliveries(world: World) -> Iterator[tuple[str, World]]:
    """Yield each way in which a receiver can get on: it catches up, or the keeper is back."""
    if world.keeper is not None and world.keeper.is_down:
        yield "the keeper is back", replace(world, keeper=replace(world.keeper, is_down=False))
    for name in world.writable():
        for what, after in _deliveries(world, name):
            yield what, with_acknowledgments(after)


def _deliveries(world: World, primary: NodeName) -> Iterator[tuple[str, World]]:
    end = world[primary].position
    for node, (_, position) in receivers(world, primary).items():
        if position >= end:
            continue
        if node == KEEPER and world.keeper is not None:
            yield "the keeper catches up", replace(world, keeper=replace(world.keeper, end=end))
        else:
            yield f"{node} catches up", world.having(node, replace(world[node], position=end))


def without_directory(world: World) -> World:
    assert world.keeper is not None
    return replace(world, keeper=Keeper(world.keeper.number, is_empty=True))


# Effects.


def freeze_keeper(world: World, effect: FreezeKeeper) -> Done:
    assert world.keeper is not None
    wal = None if world.keeper.is_down else _wal(world.keeper)
    return obeyed(world, None), FAILED if wal is None else KeeperFrozen(wal, EVIDENCE)


def salvaged_from_keeper(world: World, effect: Salvage) -> Done:
    keeper, server, end = world.keeper, world[effect.candidate], effect.known_end
    assert keeper is not None
    assert end is not None
    has_wal = keeper.start <= server.position and end.end.bytes <= keeper.end
    is_frozen = server.answers and server.recovery and server.frozen == Stamp(effect.epoch)
    if keeper.is_empty or not has_wal or not is_frozen:
        return world, NotSalvaged(EVIDENCE)
    extended = server.extended(end.end.bytes, effect)
    return world.having(effect.candidate, extended), Salvaged(
        WalLoss(0, True, "nothing"), EVIDENCE, end
    )


def set_synchronous(world: World, effect: SetSynchronous) -> Done:
    server = world[effect.node]
    if not server.answers:
        return world, FAILED
    changed = replace(server, synchronous=effect.names)
    return world.having(effect.node, changed), SynchronousSet(EVIDENCE)

"""A state of the search, and a minimal supervisor that applies one event to it."""

import functools
from collections.abc import Hashable
from dataclasses import dataclass, replace

from failoverd.core.facts.cluster import ClusterView, GateState, Look, Outcome
from failoverd.core.facts.values import Instant, NodeName, Now, TargetName, WallTime
from failoverd.core.policy import Policy
from failoverd.core.reconcile.keeper import keeper_order, keeps_last_order
from failoverd.core.state.effect_traits import effect_queue
from failoverd.core.state.effects import (
    Effect,
    Fence,
    MeasureDivergence,
    PreparePrimary,
    ReadSettings,
    Unfence,
    WriteRecord,
)
from failoverd.core.state.events import DeadlinePassed, Event, Observed, Replied
from failoverd.core.state.jobs import TargetReport
from failoverd.core.state.machine import Machine
from failoverd.core.state.states import Blocked, Watching
from failoverd.core.step import Step, step
from tests.explore.effects import performed
from tests.explore.keeper import keeper_report, obeyed, with_acknowledgments
from tests.explore.memo import Memo
from tests.explore.probes import view_of
from tests.explore.restarts import without_power
from tests.explore.world import EMPTY, Keeper, Requester, World, beginning

BEGAN_AT = 1000.0
LONG = 31
FALLBACK_S = 5


@dataclass(frozen=True, slots=True)
class Budget:
    """How many more faults of each kind may occur, and which commands may be given."""

    crashes: int = 0
    hangs: int = 0
    stalls: int = 0
    """The primary's disk hangs. It may return at any time."""
    cuts: int = 0
    """The daemon loses contact with a primary that keeps running."""
    losses: int = 0
    """Daemon and standbys lose contact with a primary, which may still serve local clients."""
    standby_cuts: int = 0
    """The standbys lose contact with a primary that the daemon and the keeper still reach."""
    overloads: int = 0
    """The primary answers too slowly for the configured TTL. It may recover at any time."""
    restarts: int = 0
    """A dead, hung or unreachable node comes back without failoverd's help."""
    standbys_lost: int = 0
    lost_answers: int = 0
    failures: int = 0
    kills: int = 0
    orders: frozenset[str] = frozenset()
    pauses: int = 0
    """The daemon stalls for half a minute."""
    power_cuts: int = 0
    """A host loses power. It may boot again at any time."""
    hands: int = 0
    """A person promotes or demotes a node without failoverd."""
    reconnections: int = 0
    """An isolated host reaches the other nodes again, but not the daemon."""
    releases: int = 0
    """A watcher begins to release its lease."""
    stalled_starts: int = 0
    """Any time passes between a permit from the peers and the start of the postmaster."""
    lost_freezes: int = 0
    """A frozen standby gets its own settings back without the daemon's knowledge."""
    restores: int = 0
    """The first primary's disk is replaced by an image from the beginning, outside a failover."""
    commits: int = 0
    lost_directories: int = 0
    """The keeper's directory is emptied."""
    shutdowns: int = 0
    """A host announces its shutdown, and goes on with it at any time."""
    cancellations: int = 0
    """A shutdown that was announced does not take place."""
    new_nodes: int = 0
    """The last nodes have no data at first."""
    begins_with_fallback: bool = False
    """Whether the last standby's host and the keeper are down at first. Either may come back."""
    has_sized_watchers: bool = False
    """Whether the watchers know sized renewals, unlike those of 0.5.0."""
    has_aftermath: bool = True
    """Whether to go on after a failover or after repeated failures, which multiplies the states."""


@dataclass(frozen=True, slots=True)
class Node:
    """A state of the search: the daemon, the world and the remaining budget."""

    machine: Machine
    world: World
    seen: World
    """The world as it was at the last probe of the primary."""
    seen_at: float
    under_way: tuple[tuple[int, Effect, float], ...]
    """The pending effects, each with the number of the state visit and the time of its request."""
    answered: tuple[tuple[int, Effect], ...]
    now: float
    budget: Budget
    round: int
    changed_by_hand: bool = False
    vouched: bool = False
    is_strict: bool = False
    """Whether `synchronous: strict` is configured."""
    accepted_loss_bytes: int = 0
    """The loss that the configuration accepts, which only `synchronous: unmanaged` does."""
    owner: int = 0
    """The daemon's number if there are two, and otherwise 0."""

    @property
    def requester(self) -> Requester:
        return Requester(self.owner, self.machine.memory.claims_epoch_zero)

    @property
    def clock(self) -> Now:
        return Now(Instant(self.now), WallTime(self.now))


def first(
    policy: Policy,
    budget: Budget,
    standbys: int,
    *,
    known: bool = True,
    agent: bool = False,
    gate: GateState = GateState.NONE,
) -> Node:
    """Return a healthy initial state, already probed and calibrated unless `known` is false."""
    world = beginning(standbys, agent=agent, gate=gate)
    for name in world.names[len(world.names) - budget.new_nodes :]:
        world = world.having(name, replace(world[name], process=EMPTY))
    for name in world.names if budget.has_sized_watchers else ():
        world = world.having(name, replace(world[name], has_sized_watcher=True))
    world = replace(world, has_positions=policy.synchronous_managed or bool(budget.commits))
    if policy.keeper:
        world = replace(world, keeper=Keeper(is_empty=True))
    node = Node(Machine(), world, world, BEGAN_AT, (), (), BEGAN_AT, budget, 1)
    limit_bytes = 0 if policy.synchronous_managed else policy.max_data_loss_bytes
    node = replace(node, is_strict=policy.synchronous_strict, accepted_loss_bytes=limit_bytes)
    if not known:
        return node
    for _ in range(6 if policy.synchronous_managed else 3):
        # Close the gates, arm the dead-man switch and name the receivers.
        node = _with_all_answers(tick(node, policy)[1], policy)
    assert isinstance(node.machine.state, Watching)
    return _falling_back(node, policy) if budget.begins_with_fallback else node


def _with_all_answers(node: Node, policy: Policy) -> Node:
    while node.under_way:
        visit, effect, _ = node.under_way[0]
        world, result = performed(node.world, effect, Instant(node.now), node.requester)
        node = answer(replace(node, world=world), visit, effect)
        node = happens(node, Replied(visit, effect, result), policy)
    return node


def _falling_back(node: Node, policy: Policy) -> Node:
    """Lose the receivers, and stop once the fallback is journaled and has yet to take effect."""
    world = without_power(node.world, node.world.names[-1])
    if world.keeper is not None:
        world = replace(world, keeper=replace(world.keeper, is_down=True))
    node = replace(node, world=world)
    for _ in range(FALLBACK_S):
        _, node = tick(_with_all_answers(node, policy), policy)
        if node.machine.fallback is not None:
            return node
    raise AssertionError(f"no fallback begins within {FALLBACK_S} s")


def tick(node: Node, policy: Policy) -> tuple[str, Node]:
    """Advance by a second, or to the next deadline while blocked, and probe every node."""
    later = node.now + 1.0
    if isinstance(node.machine.state, Blocked):
        later = max(later, wakes_at(node, policy) or later)
    return looked(node, later, policy)


def looked(node: Node, later: float, policy: Policy) -> tuple[str, Node]:
    seen = replace(node, now=later, seen=node.world, seen_at=later, round=node.round + 1)
    return "seen", happens(seen, _observed(seen, view(seen)), policy)


def wakes_at(node: Node, policy: Policy) -> float | None:
    return _decided(node.machine, DeadlinePassed(), node.now, policy).wake_at


def stale(node: Node, policy: Policy) -> Node:
    """Probe the standbys while the probe of the primary is still in progress."""
    seen = replace(node, now=node.now + 0.1)
    primary = seen.machine.memory.primary
    mixed = _mixed_view(seen.world, seen.now, seen.seen, seen.seen_at, primary, seen.round)
    return happens(seen, _observed(seen, mixed), policy)


@functools.lru_cache(maxsize=4096)
def _mixed_view(
    world: World, now: float, seen: World, seen_at: float, primary: NodeName | None, round_: int
) -> ClusterView:
    nodes = dict(view_of(world, Instant(now), primary, round_).nodes)
    if primary is not None:
        nodes[primary] = view_of(seen, Instant(seen_at), primary, round_).nodes[primary]
    return ClusterView(nodes)


def _observed(node: Node, cluster: ClusterView) -> Observed:
    return Observed(cluster, ways(node), keeper=keeper_report(node.world))


def view(node: Node) -> ClusterView:
    return view_of(node.seen, Instant(node.seen_at), node.machine.memory.primary, node.round)


def ways(node: Node) -> dict[TargetName, TargetReport]:
    """Report where the redirect targets point. They are probed together with the nodes."""
    look = Look(Outcome.OK, Instant(node.now), Instant(node.now))
    nodes = frozenset({NodeName(node.seen.leads_to)} if node.seen.leads_to else ())
    return {name: TargetReport(name, look, nodes) for name in node.machine.targets}


_STEPS: Memo[Step] = Memo()


def _decided(machine: Machine, event: Event, now: float, policy: Policy) -> Step:
    """Return the result of `step`, which is pure and therefore computed only once."""
    content: Hashable = event
    if isinstance(event, Observed):
        content = id(event.view), event.keeper, *event.targets.values()
    clock = Now(Instant(now), WallTime(now))
    return _STEPS.call((id(machine), content, now, id(policy)), step, machine, event, clock, policy)


def happens(node: Node, event: Event, policy: Policy) -> Node:
    """Step the machine, drop the answers that it no longer needs, and start new effects.

    An effect that is already queued on a standby's settings is not started twice.
    """
    decided = _decided(node.machine, event, node.now, policy)
    while counts := [e for e in decided.effects if isinstance(e, MeasureDivergence)]:
        # This only reads and commutes with every other event, so it is answered at once.
        _, result = performed(node.world, counts[0], Instant(node.now), node.requester)
        counted = Replied(decided.machine.visit, counts[0], result)
        decided = _decided(decided.machine, counted, node.now, policy)
    visit = decided.machine.visit
    answered = tuple([(v, e) for v, e in node.answered if v == visit and e in decided.effects])
    started = [e for v, e, _ in node.under_way if v == visit or effect_queue(e) is not None]
    started += [e for _, e in answered]
    new = [(visit, e, node.now) for e in decided.effects if e not in started]
    if node.world.keeper is not None and not keeps_last_order(decided.machine):
        node = replace(node, world=obeyed(node.world, keeper_order(decided.machine)))
    if node.world.has_positions:
        node = replace(node, world=with_acknowledgments(node.world))
    return replace(
        node, machine=decided.machine, under_way=(*node.under_way, *new), answered=answered
    )


FIRST = (ReadSettings, PreparePrimary, WriteRecord)


def first_in_line(node: Node) -> list[tuple[int, Effect]]:
    """Return the pending effects that may be answered next.

    Effects that change nothing in this world commute with all others, so they are answered first.
    So is the record, without which a watcher merely starts nothing. This is the search's only
    partial-order reduction.
    """
    taken: set[str] = set()
    found: list[tuple[int, Effect]] = []
    for visit, effect, _ in node.under_way:
        line = effect_queue(effect)
        if line is not None:
            if line in taken:
                continue
            taken.add(line)
        found.append((visit, effect))
    readings = [(v, effect) for v, effect in found if isinstance(effect, FIRST)]
    # A run that takes the first reply must let the freezes finish if the fence waits for them.
    found.sort(key=lambda pending: _waits_for_freezes(node, pending[1]))
    return readings[:1] or found


def _waits_for_freezes(node: Node, effect: Effect) -> bool:
    if not isinstance(effect, Fence):
        return False
    needs_switch = node.machine.dead_man is not None and not node.world[effect.node].host
    return effect.is_forced or needs_switch


def answer(node: Node, visit: int, effect: Effect) -> Node:
    left = tuple(key for key in node.under_way if key[:2] != (visit, effect))
    return replace(node, under_way=left, answered=(*node.answered, (visit, effect)))


def node_of(effect: Effect) -> NodeName:
    match effect:
        case Fence(node=node) | ReadSettings(node=node) | Unfence(node=node):
            return node
        case _:
            name = getattr(effect, "node", getattr(effect, "candidate", None))
            return name or getattr(effect, "primary", NodeName(""))

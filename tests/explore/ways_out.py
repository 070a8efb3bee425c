"""Checks that a way out exists from a state, for an operator who does only what the status says.

No further fault occurs, and hosts that are down or shutting down stay lost.
The daemon runs, and the operator takes
the offered steps once they have stopped changing. One sequence of steps must bring back exactly one
confirmed primary. If no server has survived, the steps must name a host to bring back instead.

The run from a state is deterministic, so it ends as soon as it joins one that has succeeded.
"""

from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field, replace
from itertools import chain

from failoverd.core.diagnosis.diagnosis import FINE
from failoverd.core.policy import Policy
from failoverd.core.reporting.next_steps import Action, NextStep, WayOut
from failoverd.core.state.events import OperatorRejoins
from failoverd.core.state.jobs import Job
from failoverd.core.state.states import Blocked, Paused, Watching, name_of
from failoverd.observability.ongoing_problems import Ongoing
from tests.explore import keeper, shutdowns
from tests.explore.moves import expiries, replies, watchers
from tests.explore.node import Budget, Node, looked, tick
from tests.explore.operator import describe, is_lost, survivors, take_step, waits_for_attempt
from tests.explore.restarts import without_power
from tests.explore.rules import Broken, check_site, invariants
from tests.explore.state_keys import key
from tests.explore.world import World

STEADY_PROBES = 3
"""For how many probes the same steps must be offered before the operator takes them."""
PROBES_BETWEEN_STEPS = 3
MOST_PROBES = 90
MOST_REPLIES = 40
"""The most effects that are answered between two probes."""

UNATTENDED, BY_STEPS, HOST_NAMED = "unattended", "by the steps", "no survivor"

Planner = Callable[[Node, Policy], WayOut]


def status_steps(node: Node, policy: Policy) -> WayOut:
    return Ongoing().way_out(node.machine, node.clock, policy)


@dataclass(slots=True)
class Run:
    """The daemon and the operator on their way from one state."""

    node: Node
    policy: Policy
    planner: Planner
    offered: WayOut = field(default_factory=WayOut)
    offered_probes: int = 0
    has_acted: bool = False
    story: list[str] = field(default_factory=list)

    @property
    def steps(self) -> tuple[str, ...]:
        return tuple(map(describe, self.offered.steps))

    def positions(self) -> Iterator[int]:
        """Run until there is nothing left to do. Yield a key wherever another run may join."""
        for _ in range(MOST_PROBES):
            for _ in self._replies():
                yield self._position(is_answering=True)
            self._move_hosts()
            yield self._position(is_answering=False)
            if serves(self.node):
                return
            self._read_status()
            if self.offered_probes < STEADY_PROBES:
                self._probe()
            elif self._names_lost_host():
                return
            else:
                self._take_steps()
        problem = (
            "writes are still down after the steps" if self.has_acted else "no step is offered"
        )
        raise AssertionError(f"{problem} ({self.offered.obstacle or 'no obstacle'})")

    @property
    def outcome(self) -> str:
        return BY_STEPS if self.has_acted else UNATTENDED if serves(self.node) else HOST_NAMED

    def _position(self, *, is_answering: bool) -> int:
        node, operator = self.node, (self.steps, self.offered_probes, self.has_acted)
        return hash((key(node), node.vouched, operator, is_answering))

    def _read_status(self) -> None:
        before, self.offered = self.steps, self.planner(self.node, self.policy)
        self.offered_probes = self.offered_probes + 1 if before and before == self.steps else 0

    def _names_lost_host(self) -> bool:
        """Return whether a lost host must come back, because no survivor can be reached."""
        world = self.node.world
        named = [step.node for step in self.offered.steps if step.action is Action.BRING_BACK]
        assert named or survivors(world), (
            f"nothing survives, and no step names a host: {self.steps}"
        )
        is_any_reachable = any(world[name].host for name in survivors(world))
        return not is_any_reachable and any(name and is_lost(world[name]) for name in named)

    def _take_steps(self) -> None:
        assert not self.has_acted, f"a second sequence of steps is needed: {self.steps}"
        self.story.append(f"the status offers {self.steps}")
        for step in self.offered.steps:
            self._take(step)
            for probes in range(MOST_PROBES):
                if probes >= PROBES_BETWEEN_STEPS and not _is_still_running(step, self.node):
                    break
                self._wait_a_second()
        self.offered, self.offered_probes, self.has_acted = WayOut(), 0, True

    def _wait_a_second(self) -> None:
        for _ in self._replies():
            pass
        self._move_hosts()
        self._advance(*looked(self.node, self.node.now + 1.0, self.policy))

    def _take(self, step: NextStep) -> None:
        for _ in range(MOST_PROBES):
            if not waits_for_attempt(self.node, self.policy, step):
                break
            self._wait_a_second()
        after, self.policy = take_step(self.node, self.policy, step)
        self._advance(f"the operator: {describe(step)}", after)

    def _probe(self) -> None:
        self._advance(*tick(self.node, self.policy))

    def _replies(self) -> Iterator[None]:
        """Answer the pending effects, and yield before each answer."""
        for _ in range(MOST_REPLIES):
            if not self.node.under_way:
                break
            yield
            self._advance(*next(replies(self.node, self.policy)))

    def _move_hosts(self) -> None:
        """Let the hosts do what they would do in any case."""
        if move := next(_host_moves(self.node), None):
            self._advance(*move)

    def _advance(self, what: str, after: Node) -> None:
        self.story.append(what)
        before, self.node = self.node, after
        invariants(before, after)
        check_site(after, self.policy)


def _is_still_running(step: NextStep, node: Node) -> bool:
    """Return whether the step's command has yet to return. Only `failoverd rejoin` is slow."""
    if not isinstance(step.event, OperatorRejoins):
        return False
    job = node.machine.jobs.get(step.event.node)
    is_rejoining = job is not None and job.job is Job.REJOINING
    return is_rejoining and not node.machine.stands_by(step.event.node)


def _host_moves(node: Node) -> Iterator[tuple[str, Node]]:
    deliveries = keeper.deliveries(node.world) if node.world.has_positions else ()
    changes = chain(shutdowns.next_steps(node.world), deliveries, _last_disk_returns(node.world))
    changed = ((what, replace(node, world=world)) for what, world in changes)
    return chain(watchers(node), expiries(node), changed)


def _last_disk_returns(world: World) -> Iterator[tuple[str, World]]:
    """End the hang of the only survivor's disk, since no step can do without that disk."""
    name, *others = survivors(world) or world.names
    if not others and world[name].is_disk_hung:
        returned = world.having(name, replace(world[name], is_disk_hung=False))
        yield f"the disk of {name} returns", returned


def serves(node: Node) -> bool:
    """Return whether exactly one survivor accepts commits, and the daemon has confirmed it."""
    machine, world, primary = node.machine, node.world, node.machine.memory.primary
    is_idle = isinstance(machine.state, (Watching, Paused)) and not node.under_way
    if primary is None or not is_idle or machine.diagnosis not in FINE or node.seen != world:
        return False
    return (
        [name for name in world.writable() if not is_lost(world[name])] == [primary]
        and world[primary].answers
        and not any(server.is_shutting_down for server in world.servers)
        and keeper.acknowledges_until(world, primary) >= world[primary].position
        and (not machine.targets or world.leads_to == primary)
    )


@dataclass(slots=True)
class WaysOut:
    """The check for the states of one scenario."""

    policy: Policy
    planner: Planner = status_steps
    outcomes: Counter[str] = field(default_factory=Counter)
    """How many of the checked states have each outcome."""
    _known: dict[int, str] = field(default_factory=dict)

    def check(self, node: Node) -> None:
        run, passed = Run(replace(node, budget=Budget()), self.policy, self.planner), []
        try:
            for position in run.positions():
                if outcome := self._known.get(position):
                    break
                passed.append(position)
            else:
                outcome = run.outcome
        except AssertionError as error:
            state = run.node.machine.state
            where = name_of(type(state)) + (
                f"/{state.reason}" if isinstance(state, Blocked) else ""
            )
            story = " -> ".join(run.story)
            raise Broken(
                f"no way out, in {where}: {error}\nfrom the last state: {story}"
            ) from error
        self._known.update(dict.fromkeys(passed, outcome))
        self.outcomes[outcome] += 1

    def check_with_losses(self, node: Node) -> None:
        """Check the state as it is, and after each of its hosts in turn is lost for good."""
        self.check(node)
        for name in survivors(node.world):
            try:
                self.check(replace(node, world=without_power(node.world, name)))
            except Broken as error:
                raise Broken(f"after the loss of {name}, {error}") from error

    @property
    def line(self) -> str:
        return ", ".join(f"{count} {outcome}" for outcome, count in self.outcomes.most_common())

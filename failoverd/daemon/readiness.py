"""Checks in the background, one node at a time, whether a failover would work.

The checks never change the cluster state, and no background round starts during an incident.
"""

import asyncio
import contextlib
import math
from collections.abc import Callable, Collection, Coroutine, Iterator, Mapping
from dataclasses import dataclass, replace

from failoverd import clock
from failoverd.core.facts.cluster import Outcome
from failoverd.core.facts.values import Instant, NodeName
from failoverd.core.failover.preview import blocking_rules, preview_failover
from failoverd.core.readiness import rehearsal_checks
from failoverd.core.readiness.checks import run_checks
from failoverd.core.readiness.difference_checks import NOT_IN_ELECTION
from failoverd.core.readiness.end_to_end import EndToEndFindings
from failoverd.core.readiness.recovery_time import FailoverTiming, Objective
from failoverd.core.readiness.survey import Check, DaemonHostReadiness, Findings, Survey, Verdict
from failoverd.core.state.machine import Machine
from failoverd.core.state.states import Suspect
from failoverd.daemon.cluster_tasks import is_out_of_memory
from failoverd.daemon.poll_schedule import PollBudget
from failoverd.daemon.polling import WatchedCluster
from failoverd.daemon.readiness_situation import Situation, must_wait, situation_of
from failoverd.effects.context import Node
from failoverd.observability.cluster_health import ClusterHealth
from failoverd.observability.symptoms import Symptoms, symptoms
from failoverd.survey.assemble import survey_of
from failoverd.survey.comparison import ComparisonUpdater
from failoverd.survey.completions import basis_of
from failoverd.survey.findings import ReadinessFindings, Scope
from failoverd.transport.budget import SLOW_PROBE_S
from failoverd.transport.pace import Level

AGAIN_AFTER_FAULT_S = 45.0
RUNGS_EVERY_S = 300.0
REHEARSE_EVERY_S = 3600.0
"""The interval between rehearsals, which test a failover's steps on a host without effect.

A node is tested sooner if the cluster changes or its last rehearsal found a problem.
"""
JUDGE_EVERY_S = 60.0
NEW_WARNING_S = 900.0
"""How long a warning that degrades the verdict makes the probes more frequent.

Its repair is most likely soon after it appears. Some warnings, such as an expiry, last for weeks.
"""
AGAIN_AFTER_CHANGE_S = 3.0
"""The minimum time between two rounds of readiness probes when the cluster changes.

It makes a burst of changes cause only one round.
"""
MAX_REPEATS = 3
"""How often an outdated round is repeated. A rejoin changes the cluster several times."""
POSTPONED_S = 1800.0
"""How long the probes of a slow node may be put off, as long as their last results apply."""
PAUSED_S = 1.0
AGAIN_S = 0.2
SUSPICION_S = 5.0
"""How long background probes wait to see whether a suspected failure leads to a failover."""

_COMPARED = NOT_IN_ELECTION | {"risky_differences"}
"""The checks that only a new comparison of the nodes can clear."""


def _may_recover_soon(machine: Machine) -> Iterator[NodeName]:
    """Yield the nodes with a problem that is likely to be gone after the next probe.

    Such a server has either just started or did not complete its latest test write.
    """
    for report in machine.view.nodes.values():
        calibrated = report.name in machine.memory.calibrations or not report.host.look.ok
        wrote = report.write.ok or report.write.outcome is Outcome.NOT_TRIED
        if report.server is not None and not (calibrated and wrote):
            yield report.name


@dataclass(frozen=True, slots=True)
class ReadinessInputs:
    """What the checks need besides the probes of the nodes. Each is fetched when it is used."""

    timing: Callable[[], FailoverTiming]
    accepted_differences: Callable[[], Collection[str]]
    """Returns the `accept_differences` patterns from the configuration."""
    end_to_end_findings: Callable[[], EndToEndFindings]
    """Returns the latest results of connecting as an application does."""
    probe_own_host: Callable[[], Coroutine[None, None, DaemonHostReadiness]]


class ReadinessMonitor:
    """Keeps the readiness results in one cluster's `ClusterHealth` up to date."""

    def __init__(
        self,
        watched: WatchedCluster,
        health: ClusterHealth,
        inputs: ReadinessInputs,
        on_checks: Callable[[tuple[Check, ...], tuple[Check, ...]], None],
        on_error: Callable[[Exception], None],
        pace: PollBudget,
    ) -> None:
        """Build the monitor. `on_checks` gets the previous and the new results of the checks."""
        self._watched = watched
        self._health = health
        self._inputs = inputs
        self._on_checks = on_checks
        self._on_error = on_error
        self._pace = pace
        self._findings = ReadinessFindings()
        self._nodes: Mapping[NodeName, Node] = {}
        self._comparisons = ComparisonUpdater(self._findings, self._nodes)
        self._rungs_at = Instant(-math.inf)
        self._rehearsed_at: dict[NodeName, Instant] = {}
        self._probed: dict[NodeName, tuple[Instant, object]] = {}
        """When each node was last probed, and the value of `basis_of` then."""
        self._requested_run: asyncio.Task[None] | None = None
        self._background_round: asyncio.Task[None] | None = None
        self._raised_at: dict[tuple[str, str], Instant] = {}
        """Since when each check has degraded the verdict, by its name and node."""
        self._judged = Situation()
        self._is_armed = False
        self._had_obstacles = False
        """Whether no failover was possible when the checks were last evaluated."""
        self._outdated = asyncio.Event()

    @property
    def is_of_now(self) -> bool:
        """Return whether the latest results of the readiness probes are still up to date."""
        watched = self._watched
        if watched.nodes is not self._nodes or not self._judged.is_still(self._situation()):
            return False
        if not self._had_obstacles:
            return True
        # This runs after every poll. A rule such as `mode: observe` saves the trial election.
        present = watched.machine, clock.now(), watched.policy
        return any(blocking_rules(*present)) or bool(preview_failover(*present).obstacles)

    def findings(self) -> Findings:
        return self._findings

    def _symptoms(self) -> Symptoms:
        """Return what the polls have observed. A change outdates the checks."""
        return symptoms(self._health.machine, self._health.ongoing)

    def _situation(self) -> Situation:
        situation = situation_of(self._watched.machine, clock.now(), self._watched.policy)
        return Situation((*situation.roles, self._symptoms()), situation.there)

    async def run(self) -> None:
        """Keep running the readiness checks until cancelled.

        An error in a check must not stop monitoring, so it is caught. Only MemoryError is raised:
        monitoring cannot work without memory, and a restart frees it.
        """
        while True:
            self._background_round = background = asyncio.create_task(self._round())
            try:
                await asyncio.gather(background, return_exceptions=True)  # look_now may cancel it.
                if not background.cancelled():
                    background.result()
                elif self._requested_run is not None:
                    await asyncio.wait({self._requested_run})
            except Exception as error:  # A bug in a check: report it and carry on.
                if is_out_of_memory(error):
                    raise
                self._on_error(error)
                await asyncio.sleep(AGAIN_AFTER_FAULT_S)

    async def _round(self) -> None:
        """Run the readiness probes on every node.

        Nodes are normally probed one by one. At startup and after a change, they are probed
        together.
        """
        nodes = self._watched.nodes
        if must_wait(self._watched):
            await asyncio.sleep(PAUSED_S)
            return
        if nodes is not self._nodes:
            if not await self._wait_for_turn(nodes, len(nodes)):
                return
            self._reset_if_reconfigured()
            await self._probe(nodes, repeats=MAX_REPEATS)
            await self._try_rungs()
        elif not self.is_of_now:
            if (checked_at := self._health.checked_at) is not None:
                await asyncio.sleep(checked_at + AGAIN_AFTER_CHANGE_S - clock.monotonic())
            if not await self._wait_for_turn(nodes, len(nodes)):
                return
            await self._probe(nodes, repeats=MAX_REPEATS)
        for name in nodes:
            await self._wait_between_probes(self._interval_s() / len(nodes))
            has_turn = self.is_of_now and await self._wait_for_turn(nodes, 1)
            if not has_turn or not self.is_of_now:
                return
            await self._probe([name])
            # Management controllers are slow, so query them less often.
            if clock.monotonic() - self._rungs_at >= RUNGS_EVERY_S:
                await self._try_rungs()

    def _interval_s(self) -> float:
        """Return the time between two probes of a node, which a failure or new warning shortens."""
        now = clock.monotonic()
        has_new_warning = any(now - at < NEW_WARNING_S for at in self._raised_at.values())
        has_failure = any(check.failed for check in self._health.checks)
        return self._pace.survey_every_s(ready=not (has_failure or has_new_warning))

    def _store(self, checks: tuple[Check, ...], objectives: tuple[Objective, ...]) -> None:
        now = clock.monotonic()
        self._health.checked(checks, objectives, now)
        raised = ((check.name, check.node) for check in checks if check.in_verdict)
        self._raised_at = {key: self._raised_at.get(key, now) for key in raised}

    async def _wait_for_turn(self, nodes: Mapping[NodeName, Node], count: int) -> bool:
        """Wait until `count` of the nodes may be probed. Return False on an incident or a reload.

        A failure outdates the checks, but probing the hosts at once would slow down its failover.
        """
        await self._pace.survey_turn(count)
        for _ in range(math.ceil(SUSPICION_S / AGAIN_S)):
            if not isinstance(self._watched.machine.state, Suspect):
                break
            await asyncio.sleep(AGAIN_S)
        return nodes is self._watched.nodes and not must_wait(self._watched)

    async def _wait_between_probes(self, seconds: float) -> None:
        """Wait for the given number of seconds, or until the cluster changes.

        Meanwhile, regularly evaluate the readiness checks that need no login to a node.
        """
        rests, interval_s = math.ceil(seconds / JUDGE_EVERY_S), self._interval_s()
        for left in reversed(range(rests)):
            self._outdated.clear()
            self.stepped()
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(seconds / rests):
                    await self._outdated.wait()
            has_new_fault = self._interval_s() < interval_s  # Its repair must be seen soon.
            if not left or has_new_fault or not self.is_of_now or must_wait(self._watched):
                return
            await self._probe(())

    def stepped(self) -> None:
        """Trigger new readiness probes if a change of cluster state has outdated the last ones."""
        arming, was_armed = self._watched.machine.dead_man, self._is_armed
        self._is_armed = arming is not None and arming.can_prove
        if not self.is_of_now:
            self._outdated.set()
        elif self._is_armed and not was_armed:
            self.judge_again()

    async def look_now(self) -> None:
        """Run a whole round now, with the usual timeouts. Concurrent callers share it.

        A background round in progress would not do, because it may predate the operator's fix.
        It is ended if a host is slow, where the two would take turns until both had timed out.
        """
        if self._requested_run is None or self._requested_run.done():
            if self._background_round is not None and self._has_slow_host():
                self._background_round.cancel()
            self._requested_run = asyncio.create_task(self._probe_everything())
        await asyncio.shield(self._requested_run)

    def _has_slow_host(self) -> bool:
        budgets, now = (node.host.budget for node in self._nodes.values()), clock.monotonic()
        return any(budget.is_slow(now) or budget.last_probe_s > SLOW_PROBE_S for budget in budgets)

    async def _probe_everything(self) -> None:
        for _ in range(MAX_REPEATS):
            self._rehearsed_at.clear()
            self._reset_if_reconfigured()
            nodes = self._nodes
            async with asyncio.TaskGroup() as group:
                group.create_task(self._probe(nodes, is_requested=True))
                group.create_task(self._try_rungs(then_judge=False))
            if nodes is self._watched.nodes:
                break
        self.judge()

    def _reset_if_reconfigured(self) -> None:
        """Discard the results of the readiness probes if the configured nodes have changed."""
        if self._watched.nodes is not self._nodes:
            self._nodes, self._findings = self._watched.nodes, ReadinessFindings()
            self._comparisons = ComparisonUpdater(self._findings, self._nodes)
            self._rehearsed_at.clear()
            self._probed.clear()
            self._judged = Situation()

    def _take_rehearsal_turn(self, node: NodeName) -> bool:
        """Return whether the node's next probe should also test the steps of a failover.

        If so, the current time is recorded as the time of that test.
        """
        now, last = clock.monotonic(), self._rehearsed_at.get(node, -math.inf)
        has_passed = all(
            check.verdict is Verdict.PASS
            for check in self._health.checks
            if check.node == node
            if check.name in rehearsal_checks.NAMES
            or (check.name in rehearsal_checks.OF_OTHER_ROLE and check.fixes)
        )
        if has_passed and self.is_of_now and now - last < REHEARSE_EVERY_S:
            return False
        self._rehearsed_at[node] = now
        return True

    async def _probe(
        self,
        names: Collection[NodeName],
        *,
        repeats: int = 0,
        is_requested: bool = False,
    ) -> None:
        """Run the readiness probes on the given nodes, and evaluate the checks.

        The probes are repeated, up to `repeats` times, if the cluster changed while they
        ran, so that a fault that has ended is not logged as a failed check. With `is_requested`,
        everything is probed, whether or not it is due; `names` must then be all nodes. A
        reload ends the round, whose results would describe the previous configuration.
        """
        nodes, findings, comparisons = self._nodes, self._findings, self._comparisons
        probed, situation = asyncio.Event(), self._situation()
        names = [name for name in names if is_requested or not self._can_wait(name)]
        bases = {name: basis_of(self._watched.machine, name) for name in names}
        rehearsed = set(filter(self._take_rehearsal_turn, names))
        scope = Scope(names, rehearsed, self.is_of_now and not is_requested, bases)
        async with asyncio.TaskGroup() as background:
            background.create_task(self._wait_until_stable(probed))
            await findings.collect(
                nodes, self._watched.policy, self._inputs.probe_own_host(), scope
            )
            await self._update_inventory()
            probed.set()
        if nodes is not self._watched.nodes:
            return
        self._probed |= {name: (clock.monotonic(), basis) for name, basis in bases.items()}
        if must_wait(self._watched) and not is_requested:
            return  # The checks would take the steps of the failover for faults.
        if repeats and not situation.is_still(self._situation()):
            await self._probe(names, repeats=repeats - 1)
            return
        if is_requested:
            await comparisons.update(self._watched.machine)
        elif not (must_wait(self._watched) or any(map(self._can_wait, nodes.keys() - set(names)))):
            is_failing = any(c.in_verdict and c.name in _COMPARED for c in self._health.checks)
            await comparisons.update_if_due(self._watched.machine, is_failing=is_failing)
        if nodes is self._watched.nodes:
            self._judged = situation
            self.judge()

    async def _update_inventory(self) -> None:
        primary = self._watched.machine.memory.primary
        is_steady = self.is_of_now and not must_wait(self._watched)
        if is_steady and primary and primary in self._nodes and not self._can_wait(primary):
            await self._findings.update_inventory(self._nodes[primary])

    def _can_wait(self, name: NodeName) -> bool:
        """Return whether a node is slow, and its last results may stand meanwhile (rule 35)."""
        machine, node = self._watched.machine, self._nodes[name]
        is_slow = machine.view.report(name).is_slow
        has_failed = any(check.failed and check.node == name for check in self._health.checks)
        if self.is_of_now and not has_failed:  # Nothing has changed, so a weaker sign is enough.
            is_slow |= node.address.budget.pace.level(clock.monotonic()) > Level.PROMPT
            is_slow |= node.host.budget.probe_s > SLOW_PROBE_S
        if not is_slow or name not in self._probed:
            return False
        probed_at, basis = self._probed[name]
        is_same = basis_of(machine, name) in (basis, None)
        return is_same and clock.monotonic() - probed_at < POSTPONED_S

    async def _wait_until_stable(self, probed: asyncio.Event) -> None:
        """Wait until any obstacle to a failover has either disappeared or lasted for a while.

        A single late probe can briefly look like an obstacle, and that should not be reported.
        """
        since: Instant | None = None
        while not must_wait(self._watched):
            watched, now = self._watched, clock.now()
            preview = preview_failover(watched.machine, now, watched.policy)
            # The primary may be unknown only because its first probe was slow.
            if watched.machine.memory.primary is None:
                preview = replace(preview, by_looks=preview.obstacles)
            preview = replace(
                preview, by_looks=(*preview.by_looks, *_may_recover_soon(watched.machine))
            )
            since = (since or now.monotonic) if preview.by_looks else None
            by_rules = len(preview.obstacles) > len(preview.by_looks)
            steady = since is None or now.monotonic - since >= watched.policy.threshold_s
            if probed.is_set() and (steady or by_rules):
                return
            await asyncio.sleep(AGAIN_S)

    async def _try_rungs(self, *, then_judge: bool = True) -> None:
        """Test the configured fencing methods of all nodes, and then evaluate the checks.

        Pass `then_judge=False` to skip the evaluation while other probes are still running.
        """
        self._rungs_at = clock.monotonic()
        await self._findings.try_rungs(self._nodes.values())
        if then_judge:
            self.judge_again()

    def judge_again(self) -> None:
        """Evaluate the readiness checks again after a single test or news of the keeper.

        This does nothing if the nodes are about to be probed again anyway.
        """
        if self._health.checks and self.is_of_now and not must_wait(self._watched):
            self.judge()

    def judge(self) -> None:
        """Evaluate the readiness checks on the stored probe results.

        This is fast and does no I/O.
        """
        if self._watched.nodes is not self._nodes:
            return
        survey = self.survey()
        checks = run_checks(survey)
        self._on_checks(self._health.checks, checks)
        self._store(checks, survey.objectives)
        # A node that misses this one poll must outdate the checks when it returns.
        self._judged = replace(self._judged, there=self._judged.there & self._situation().there)
        self._had_obstacles = bool(survey.obstacles)

    def survey(self) -> Survey:
        """Return the stored probe results together with the current state of the cluster."""
        watched, inputs = self._watched, self._inputs
        timing, block = inputs.timing(), self._health.ongoing.block_of(watched.machine)
        machine = replace(watched.machine, state=block or watched.machine.state)
        survey = survey_of(self._findings, machine, clock.now(), watched.policy, timing)
        end_to_end = inputs.end_to_end_findings()
        survey = replace(survey, end_to_end=end_to_end, silent=self._symptoms().silent)
        standing = watched.leadership.standing
        survey = replace(survey, shared=None if standing.kind == "none" else standing)
        if not standing.leads:
            # A follower would refuse these commands.
            survey = replace(survey, to_do="", by_hand="")
        raised = frozenset((c.concern, c.node) for c in self._health.checks if c.concern)
        return replace(
            survey, accepted_differences=tuple(inputs.accepted_differences()), raised=raised
        )

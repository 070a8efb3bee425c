"""Checks in the background, one node at a time, whether a failover would work.

The checks never change the cluster state, and background probes pause during an incident.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
from collections.abc import Awaitable, Callable, Collection, Coroutine, Iterator, Mapping
from dataclasses import dataclass, replace
from typing import TypeVar

from failoverd import clock
from failoverd.config.models import Agent, AnyRung, Stop
from failoverd.core.diagnosis.memory import backlog_bytes
from failoverd.core.facts.cluster import Instant, Look, NodeName, Now, Outcome
from failoverd.core.facts.unreplicated import Inventory
from failoverd.core.failover.power_off import why_not_power_off
from failoverd.core.failover.preconditions import (
    cooldown_remaining_s,
    preview_failover,
    trial_election,
)
from failoverd.core.policy import Policy
from failoverd.core.readiness import rehearsal_checks
from failoverd.core.readiness.checks import run_checks
from failoverd.core.readiness.comparison.description import Description
from failoverd.core.readiness.difference_checks import NOT_IN_ELECTION
from failoverd.core.readiness.end_to_end import EndToEndFindings
from failoverd.core.readiness.host_checks import SLOW_LOGIN_S
from failoverd.core.readiness.recovery_time import Backlog, FailoverTiming, Objective, objectives
from failoverd.core.readiness.survey import (
    Check,
    DaemonHostReadiness,
    Findings,
    HostReadiness,
    RungTrial,
    ServerReadiness,
    Survey,
    Verdict,
)
from failoverd.core.reconcile.coverage import coverage
from failoverd.core.reconcile.dead_man import lost_until_it_ends, why_not_armed, why_not_to_count_on
from failoverd.core.reconcile.nodes import is_held_back, keeps_failing_to_rejoin, rejoins_by_itself
from failoverd.core.reconcile.site_coverage import site_losses
from failoverd.core.reporting.advice import command_by_hand, next_step
from failoverd.core.reporting.synchronous import keeper_fix, keeper_report, way_to_release_commits
from failoverd.core.state.jobs import Job
from failoverd.core.state.machine import Machine
from failoverd.core.state.states import Blocked
from failoverd.daemon.cluster_tasks import is_out_of_memory
from failoverd.daemon.keeper_orders import try_keeper_login
from failoverd.daemon.poll_schedule import PollBudget
from failoverd.daemon.polling import WatchedCluster
from failoverd.effects.context import Node
from failoverd.observability.verdict import Symptoms
from failoverd.survey.comparison import ComparisonUpdater, describe
from failoverd.survey.probes import look_at_host_readiness, look_at_server_readiness
from failoverd.survey.rehearse import rehearse
from failoverd.transport.addresses import resolve
from failoverd.transport.fence_agent import PowerState, power

SQL_S, HOST_S = 3.0, 8.0
INVENTORY_S = 5.0
"""The timeout for listing the primary's unreplicated data, such as unlogged tables, in a dry run.

It must be well below the 10 s that the command line waits for the daemon's whole reply.
"""

LOOK_AGAIN_S = 2.0
ASKED_S, BACKGROUND_TIMEOUT_S = 7.0, 60.0
"""The timeout for all readiness probes of one node: on an operator's request, and otherwise."""

TRIES, TRIES_IN_SILENCE = 2, 3
"""How often a failing readiness probe is attempted: normally, and if it gets no response.

Probes are retried so that a single transient error does not fail a check.
"""

SILENCE = frozenset({Outcome.TIMED_OUT, Outcome.OUR_FAULT, Outcome.LOST, Outcome.UNKNOWN})
AnyReadiness = TypeVar("AnyReadiness", ServerReadiness, HostReadiness)


class ReadinessFindings(Findings):
    """Probes servers, hosts and fencing methods, and stores the results for readiness checks."""

    async def look(
        self,
        node: Node,
        within_s: float = ASKED_S,
        cluster: Mapping[NodeName, Node] | None = None,
        *,
        describing: bool = False,
    ) -> Description | None:
        """Run the readiness probes on a node's server and host concurrently.

        If `cluster` (all nodes) is given, the host also tests the steps of a failover without
        performing them. If `describing` is true, return the node's settings for a comparison with
        other nodes.
        """
        self.run_by[node.name] = node.arguments
        until = Instant(clock.monotonic() + within_s)
        async with asyncio.TaskGroup() as group:
            server = group.create_task(self._server(node, until))
            await self._host(node, until, self.hosts.get(node.name) if cluster is None else None)
            if cluster is not None:
                group.create_task(self._rehearse(node, cluster, until))
            await server
            return await describe(node, self, until) if describing else None

    async def _rehearse(self, node: Node, cluster: Mapping[NodeName, Node], until: Instant) -> None:
        host, rehearsal = self.hosts.get(node.name), None
        if host is not None and host.knows_rehearsal and host.owns_data and not host.local_sql:
            rehearsal = await rehearse(node, cluster, clock.monotonic, until)
        if rehearsal is None:
            self.rehearsals.pop(node.name, None)
        else:
            self.rehearsals[node.name] = rehearsal

    async def _server(self, node: Node, until: Instant) -> None:
        look, result = await _probe_with_retries(
            lambda: look_at_server_readiness(node.address, clock.monotonic, SQL_S), until
        )
        self.server_looks[node.name] = look
        if result is None:
            self.servers.pop(node.name, None)
        else:
            self.servers[node.name] = result

    async def _host(self, node: Node, until: Instant, previous: HostReadiness | None) -> None:
        async def probe() -> tuple[Look, HostReadiness | None]:
            arguments = {**node.arguments, "address": await _ipv4(node.address.host)}
            return await look_at_host_readiness(
                node.host, arguments, clock.monotonic, clock.wall, HOST_S, previous
            )

        look, result = await _probe_with_retries(probe, until)
        if result is not None and result.login_s > SLOW_LOGIN_S:
            # Measure again: the first probe includes connecting, or the host was briefly busy.
            _, again = await _probe_until(probe, until)
            result = result if again is None or again.login_s > result.login_s else again
        self.host_looks[node.name] = look
        if node.login is not None:
            self.logins[node.name] = await asyncio.to_thread(node.login)
        if result is None:
            self.hosts.pop(node.name, None)
        else:
            self.hosts[node.name] = result

    async def try_keeper(self, node: Node, policy: Policy) -> None:
        """Test the keeper's login, if the node may ever be the primary."""
        is_wanted = (
            policy.keeper and node.name in policy.nodes and not policy.nodes[node.name].never
        )
        refusal = await try_keeper_login(node, SQL_S) if is_wanted else None
        if refusal is None:
            self.keeper_logins.pop(node.name, None)
        else:
            self.keeper_logins[node.name] = refusal

    async def try_rungs(self, node: Node, within_s: float = ASKED_S) -> None:
        """Test each configured fencing method, without actually fencing a node."""
        rungs = [rung for rung in node.rungs if not isinstance(rung, Stop)]
        trials = await asyncio.gather(*(_trial(node, rung, within_s) for rung in rungs))
        self.rungs[node.name] = tuple(trials)


async def _ipv4(host: str) -> str:
    """Return the host's IPv4 address, or "" if it has none.

    The script that runs on the host looks for this address on its network interfaces.
    """
    try:
        result = await resolve(host, SQL_S)
    except OSError:
        return ""
    return next((address for address in result if ":" not in address), "")


async def _probe_until(
    probe: Callable[[], Awaitable[tuple[Look, AnyReadiness | None]]], until: Instant
) -> tuple[Look, AnyReadiness | None]:
    """Run a probe, and report a timeout if it has not finished by the deadline `until`."""
    began = clock.monotonic()
    try:
        async with asyncio.timeout(max(0.0, until - began)):
            return await probe()
    except TimeoutError:
        return Look(Outcome.TIMED_OUT, began, clock.monotonic()), None


async def _probe_with_retries(
    probe: Callable[[], Awaitable[tuple[Look, AnyReadiness | None]]], until: Instant
) -> tuple[Look, AnyReadiness | None]:
    """Run a probe, retrying a few times until it succeeds, and return the last attempt."""
    tries = 1
    while True:
        look, result = await _probe_until(probe, until)
        wanted = TRIES_IN_SILENCE if look.outcome in SILENCE else TRIES
        if result is not None or tries >= wanted or clock.monotonic() + LOOK_AGAIN_S >= until:
            return look, result
        tries += 1
        await asyncio.sleep(LOOK_AGAIN_S)


async def _trial(node: Node, rung: AnyRung, within_s: float) -> RungTrial:
    if not isinstance(rung, Agent):
        return RungTrial(rung.name, None, _WHY_NOT_TESTED[rung.name])
    agent = rung.model_copy(update={"timeout": min(within_s, rung.timeout)})
    state, run, _ = await power(agent, node.name, clock.monotonic)
    if state is PowerState.UNKNOWN:
        last_line = run.output.strip().rsplit("\n", 1)[-1] or "no output"
        return RungTrial(rung.name, False, last_line)
    return RungTrial(rung.name, True, f"the fence agent reports that the host is {state}")


_WHY_NOT_TESTED = {
    "command": "custom command, not tested",
    "dead_man": "covered by the separate check dead_man",
    "stop": "covered by the separate check ssh_login",
}


def survey_of(
    findings: ReadinessFindings, machine: Machine, now: Now, policy: Policy, timing: FailoverTiming
) -> Survey:
    """Build the input of the readiness checks from the probe results and the cluster state."""
    if policy.dead_man is not None and findings.own.in_daemon:
        timing = replace(timing, dead_man_off=why_not_to_count_on(machine, now, policy))
    preview = preview_failover(machine, now, policy)
    host_loss = coverage(machine, now, policy).host_loss
    # Without a running daemon the dead-man switch is never armed, so the response to a lost host
    # cannot be predicted.
    is_predictable = findings.own.in_daemon or policy.dead_man is None
    is_arming = _is_arming_pending(machine, now, policy)
    survey = Survey(
        at=now.wall,
        view=machine.view,
        memory=machine.memory,
        policy=policy,
        found=findings,
        targets={
            name: report
            for name, report in machine.targets_seen.items()
            # A probe from before the last verified redirect is out of date.
            if name not in machine.targets or report.look.began_at > machine.targets[name].since
        },
        dead_man=None if policy.dead_man is None else why_not_armed(machine, now, policy),
        dead_man_loss_bytes=lost_until_it_ends(machine, policy),
        dead_man_pending=is_arming,
        host_loss_gap=host_loss.why
        if is_predictable and not preview.obstacles and not is_arming
        else "",
        site_losses=site_losses(machine, now, policy),
        keeper=keeper_report(machine, policy),
        keeper_fix=keeper_fix(machine, policy),
        release_commits=way_to_release_commits(machine, policy),
        fenced=frozenset(node for node in policy.nodes if _is_held_down(machine, node)),
        rejoining=frozenset(n for n, job in machine.jobs.items() if job.job is Job.REJOINING),
        rebuilding=frozenset(node for node, job in machine.jobs.items() if job.is_rebuilding),
        failed_rebuilds={
            node: result.sentence
            for node, result in machine.rebuilds.items()
            if node in machine.jobs and machine.jobs[node].said == result.sentence
        },
        failed_rejoins={
            node: job.said
            for node, job in machine.jobs.items()
            if keeps_failing_to_rejoin(job, policy)
        },
        retried=frozenset(n for n in machine.jobs if rejoins_by_itself(machine, n, policy)),
        held_back=frozenset(node for node, job in machine.jobs.items() if is_held_back(job)),
        to_do=next_step(machine, policy),
        by_hand=command_by_hand(machine, policy),
        obstacles=preview.obstacles,
        commands=preview.commands,
        means=timing,
    )
    return replace(survey, objectives=objectives_now(machine, policy, timing))


def _is_arming_pending(machine: Machine, now: Now, policy: Policy) -> bool:
    """Return whether the dead-man switch is not armed yet but is about to be.

    Either arming is in progress, or it waits only for the primary's start gate, the script that
    prevents an unauthorized start, to be closed.
    """
    if policy.dead_man is None or machine.memory.primary is None:
        return False
    if not why_not_armed(machine, now, policy):
        return False
    gate = machine.gates.get(machine.primary_report.name)
    is_closing = gate is not None and gate.closed and not gate.confirmed and not gate.attempt
    return is_closing or not why_not_to_count_on(machine, now, policy)


def _is_held_down(machine: Machine, node: NodeName) -> bool:
    """Return whether failoverd is deliberately keeping the node out of service.

    That applies to a fenced node. It also applies to the primary during a failover, if its host is
    reachable.
    """
    report = machine.view.report(node)
    begun = machine.in_procedure and node == machine.memory.primary and report.host.look.ok
    # The host of a standby that has just rejoined may not have been probed since.
    is_guarded = report.has_our_guard and (node in machine.jobs or not report.is_standby)
    return machine.kept_out(node) or is_guarded or begun


def objectives_now(
    machine: Machine, policy: Policy, timing: FailoverTiming
) -> tuple[Objective, ...]:
    """Estimate the outage and data loss of a failover that started now.

    Return the estimates together with the recovery objectives. They assume that the standby with
    the most WAL is promoted.
    """
    backlogs = [
        Backlog(
            max(0, machine.memory.primary_lsn - server.received_lsn), backlog_bytes(server) or 0
        )
        for name in policy.nodes
        if (server := machine.view.report(name).server) is not None
        and server.in_recovery
        and server.received_lsn is not None
        and machine.memory.primary_lsn is not None
        and not policy.nodes[name].never
        and name not in machine.memory.maintenance
    ]
    least = min(backlogs, key=lambda backlog: backlog.missing_bytes, default=Backlog())
    if machine.memory.primary is not None:
        without_disk = trial_election(None, machine, policy, disk_is_lost=True)
        if without_disk.candidate is None:
            least = replace(least, why_disk_is_needed=without_disk.sentence)
        elif policy.fences_without_host:
            timing = replace(timing, power_off_refused=why_not_power_off(None, machine, policy))
    return objectives(policy, timing, least)


@dataclass(frozen=True, slots=True)
class Situation:
    """A snapshot of the cluster's roles and reachable nodes, taken when the readiness probes ran.

    If the cluster later differs from the snapshot, the probe results may be out of date.
    """

    roles: tuple[object, ...] = ()
    """Which node is the primary, and which incidents, pauses and repairs are in progress."""
    there: frozenset[NodeName] = frozenset()
    """The nodes whose server responds and whose processes have been identified on their host."""

    def is_still(self, now: Situation) -> bool:
        """Return whether earlier probe results are still valid.

        `self` describes the cluster when the probes ran, and the parameter `now` describes it at
        present. The results are out of date if roles have changed or a node has come back. They
        stay valid if a node has become unreachable.
        """
        return self.roles == now.roles and now.there <= self.there


def situation_of(machine: Machine, now: Now, policy: Policy) -> Situation:
    memory = machine.memory
    there = (name for name in memory.calibrations if machine.view.report(name).server is not None)
    roles = (
        memory.primary,
        machine.incident is None,
        isinstance(machine.state, Blocked),
        machine.paused_by,
        tuple(machine.targets_to_redirect),
        frozenset(memory.maintenance),
        frozenset((name, job.job) for name, job in machine.jobs.items()),
        cooldown_remaining_s(machine, now, policy) > 0,
    )
    return Situation(roles, frozenset(there))


AGAIN_AFTER_FAULT_S = 45.0
RUNGS_EVERY_S = 300.0
REHEARSE_EVERY_S = 3600.0
"""The interval between rehearsals, which test a failover's steps on a host without effect.

A node is tested sooner if the cluster changes or its last rehearsal found a problem.
"""
JUDGE_EVERY_S = 60.0
AGAIN_AFTER_CHANGE_S = 3.0
"""The minimum time between two rounds of readiness probes when the cluster changes.

It makes a burst of changes cause only one round.
"""
PAUSED_S = 1.0
AGAIN_S = 0.2


def _may_recover_soon(machine: Machine) -> Iterator[NodeName]:
    """Yield the nodes with a problem that is likely to be gone after the next probe.

    Such a server has either just started or did not complete its latest test write.
    """
    for report in machine.view.nodes.values():
        calibrated = report.name in machine.memory.calibrations or not report.host.look.ok
        wrote = report.write.ok or report.write.outcome is Outcome.NOT_TRIED
        if report.server is not None and not (calibrated and wrote):
            yield report.name


class ReadinessMonitor:
    """Keeps the readiness results of one cluster up to date."""

    def __init__(
        self,
        watched: WatchedCluster,
        timing: Callable[[], FailoverTiming],
        probe_own_host: Callable[[], Coroutine[None, None, DaemonHostReadiness]],
        on_checks: Callable[[tuple[Check, ...], tuple[Objective, ...]], None],
        on_error: Callable[[Exception], None],
        pace: PollBudget,
    ) -> None:
        self._watched = watched
        self._timing = timing
        self._probe_own_host = probe_own_host
        self._on_checks = on_checks
        self._on_error = on_error
        self._pace = pace
        self._findings = ReadinessFindings()
        self._nodes: Mapping[NodeName, Node] = {}
        self._comparisons = ComparisonUpdater(self._findings, self._nodes)
        self._rungs_at = Instant(-math.inf)
        self._rehearsed_at: dict[NodeName, Instant] = {}
        self._requested_run: asyncio.Task[None] | None = None
        self.checks: tuple[Check, ...] = ()
        """The latest results of the readiness checks.

        Empty until the first probes have finished.
        """
        self.objectives: tuple[Objective, ...] = ()
        self.judged_at: Instant | None = None
        self._judged = Situation()
        self._outdated = asyncio.Event()
        self.accepted_differences: Callable[[], Collection[str]] = tuple
        """A callback that returns the `accept_differences` patterns from the configuration.

        They name the differences between a standby and the primary that the operator has accepted.
        """
        self.end_to_end: Callable[[], EndToEndFindings] = EndToEndFindings
        """A callback that returns the latest results of connecting as an application does."""
        self.block_of: Callable[[Machine], Blocked | None] = lambda _: None
        """A callback that returns why a failover is blocked, even while it is being retried."""
        self.symptoms: Callable[[], Symptoms] = Symptoms
        """A callback that returns what the polls have observed. A change outdates the checks."""

    @property
    def is_of_now(self) -> bool:
        """Return whether the latest results of the readiness probes are still up to date."""
        as_configured = self._watched.nodes is self._nodes
        return as_configured and self._judged.is_still(self._situation())

    def findings(self) -> Findings:
        return self._findings

    def inventory(self) -> Inventory | None:
        """Return the primary's unreplicated data, such as unlogged tables, or None if unknown.

        The list comes from the latest readiness probe.
        """
        primary = self._watched.machine.memory.primary
        host = None if primary is None else self._findings.hosts.get(primary)
        return None if host is None else host.inventory

    async def inventory_now(self) -> Inventory | None:
        """Ask the primary's host for its unreplicated data, such as unlogged tables.

        Return None if the primary is unreachable or an incident is in progress.
        """
        machine = self._watched.machine
        if not machine.looked_at or self._must_wait():
            return None
        report = machine.primary_report
        node = self._watched.nodes.get(report.name)
        if node is None or report.server is None or not report.host.look.ok:
            return None
        arguments = {**node.arguments, "address": ""}
        _, host = await _probe_until(
            lambda: look_at_host_readiness(
                node.host, arguments, clock.monotonic, clock.wall, HOST_S
            ),
            Instant(clock.monotonic() + INVENTORY_S),
        )
        return None if host is None else host.inventory

    def _situation(self) -> Situation:
        situation = situation_of(self._watched.machine, clock.now(), self._watched.policy)
        return replace(situation, roles=(*situation.roles, self.symptoms()))

    async def run(self) -> None:
        """Keep running the readiness checks until cancelled.

        An error in a check must not stop monitoring, so it is caught. Only MemoryError is raised:
        monitoring cannot work without memory, and a restart frees it.
        """
        while True:
            try:
                await self._round()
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
        if self._must_wait():
            await asyncio.sleep(PAUSED_S)
            return
        if nodes is not self._nodes:
            await self._pace.survey_turn(len(nodes))
            self._reset_if_reconfigured()
            await self._probe(nodes.values(), BACKGROUND_TIMEOUT_S, again_if_outdated=True)
            await self._try_rungs(BACKGROUND_TIMEOUT_S)
        elif not self.is_of_now:
            if self.judged_at is not None:
                await asyncio.sleep(self.judged_at + AGAIN_AFTER_CHANGE_S - clock.monotonic())
            await self._pace.survey_turn(len(nodes))
            await self._probe(nodes.values(), BACKGROUND_TIMEOUT_S, again_if_outdated=True)
        for node in list(nodes.values()):
            ready = not any(check.in_verdict for check in self.checks)
            await self._wait_between_probes(self._pace.survey_every_s(ready=ready) / len(nodes))
            await self._pace.survey_turn(1)
            if self._must_wait() or nodes is not self._watched.nodes or not self.is_of_now:
                return
            await self._probe([node], BACKGROUND_TIMEOUT_S)
            # Management controllers are slow, so query them less often.
            if clock.monotonic() - self._rungs_at >= RUNGS_EVERY_S:
                await self._try_rungs(BACKGROUND_TIMEOUT_S)

    async def _wait_between_probes(self, seconds: float) -> None:
        """Wait for the given number of seconds, or until the cluster changes.

        Meanwhile, regularly evaluate the readiness checks that need no login to a node.
        """
        rests = math.ceil(seconds / JUDGE_EVERY_S)
        for left in reversed(range(rests)):
            self._outdated.clear()
            self.stepped()
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(seconds / rests):
                    await self._outdated.wait()
            if not left or not self.is_of_now or self._must_wait():
                return
            await self._probe((), BACKGROUND_TIMEOUT_S)

    def stepped(self) -> None:
        """Trigger new readiness probes if a change of cluster state has outdated the last ones."""
        if not self.is_of_now:
            self._outdated.set()

    async def look_now(self) -> tuple[Check, ...]:
        """Probe everything now and return the checks. Concurrent callers share one run."""
        if self._requested_run is None or self._requested_run.done():
            self._requested_run = asyncio.create_task(self._probe_everything())
        await asyncio.shield(self._requested_run)
        return self.checks

    async def _probe_everything(self) -> None:
        self._rehearsed_at.clear()
        self._reset_if_reconfigured()
        async with asyncio.TaskGroup() as group:
            group.create_task(self._probe(self._nodes.values(), ASKED_S, describing=True))
            group.create_task(self._try_rungs(ASKED_S, then_judge=False))
        self.judge()

    def _reset_if_reconfigured(self) -> None:
        """Discard the results of the readiness probes if the configured nodes have changed."""
        if self._watched.nodes is not self._nodes:
            self._nodes, self._findings = self._watched.nodes, ReadinessFindings()
            self._comparisons = ComparisonUpdater(self._findings, self._nodes)
            self._rehearsed_at.clear()

    def _take_rehearsal_turn(self, node: NodeName) -> bool:
        """Return whether the node's next probe should also test the steps of a failover.

        If so, the current time is recorded as the time of that test.
        """
        now, last = clock.monotonic(), self._rehearsed_at.get(node, -math.inf)
        has_passed = all(
            check.verdict is Verdict.PASS
            for check in self.checks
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
        nodes: Collection[Node],
        within_s: float,
        *,
        again_if_outdated: bool = False,
        describing: bool = False,
    ) -> None:
        """Run the readiness probes on the given nodes, and evaluate the checks.

        With `again_if_outdated`, the probes are repeated once if the cluster changed while they
        ran, so that a fault that has ended is not logged as a failed check. With `describing`, the
        standbys are compared with the primary even if that is not due yet; `nodes` must then be all
        nodes.
        """
        findings, probed, situation = self._findings, asyncio.Event(), self._situation()
        comparisons, began_at = self._comparisons, clock.monotonic()
        probes: dict[NodeName, asyncio.Task[Description | None]] = {}
        async with asyncio.TaskGroup() as background:
            background.create_task(self._wait_until_stable(probed))
            async with asyncio.TaskGroup() as group:
                for node in nodes:
                    cluster = self._nodes if self._take_rehearsal_turn(node.name) else None
                    probes[node.name] = group.create_task(
                        findings.look(node, within_s, cluster, describing=describing)
                    )
                    group.create_task(findings.try_keeper(node, self._watched.policy))
                own = group.create_task(self._probe_own_host())
            findings.own = own.result()
            probed.set()
        if self.checks and self._must_wait() and not describing:
            return  # The checks would take the steps of the failover for faults.
        if again_if_outdated and not situation.is_still(self._situation()):
            await self._probe(nodes, within_s)
            return
        if describing:
            descriptions = {name: task.result() for name, task in probes.items()}
            await comparisons.update(descriptions, self._watched.machine, began_at)
        elif not self._must_wait():
            is_failing = any(c.failed and c.name in NOT_IN_ELECTION for c in self.checks)
            await comparisons.update_if_due(self._watched.machine, is_failing=is_failing)
        self._judged = situation
        self.judge()

    async def _wait_until_stable(self, probed: asyncio.Event) -> None:
        """Wait until any obstacle to a failover has either disappeared or lasted for a while.

        A single late probe can briefly look like an obstacle, and that should not be reported.
        """
        since: Instant | None = None
        while not self._must_wait():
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

    async def _try_rungs(self, within_s: float, *, then_judge: bool = True) -> None:
        """Test the configured fencing methods of all nodes, and then evaluate the checks.

        Pass `then_judge=False` to skip the evaluation while other probes are still running.
        """
        self._rungs_at = clock.monotonic()
        async with asyncio.TaskGroup() as group:
            for node in self._nodes.values():
                group.create_task(self._findings.try_rungs(node, within_s))
        if then_judge and not self._must_wait():
            self.judge()

    def judge_again(self) -> None:
        """Evaluate the readiness checks again after a connection test or news of the keeper.

        This does nothing if the nodes are about to be probed again anyway.
        """
        if self.checks and self.is_of_now and not self._must_wait():
            self.judge()

    def judge(self) -> None:
        """Evaluate the readiness checks on the stored probe results.

        This is fast and does no I/O.
        """
        if self._watched.nodes is not self._nodes:
            return
        survey = self.survey()
        checks = run_checks(survey)
        self._on_checks(checks, survey.objectives)
        self.checks, self.objectives = checks, survey.objectives
        self.judged_at = clock.monotonic()

    def survey(self) -> Survey:
        """Return the stored probe results together with the current state of the cluster."""
        watched, timing = self._watched, self._timing()
        machine = replace(
            watched.machine, state=self.block_of(watched.machine) or watched.machine.state
        )
        survey = survey_of(self._findings, machine, clock.now(), watched.policy, timing)
        survey = replace(survey, end_to_end=self.end_to_end(), silent=self.symptoms().silent)
        standing = watched.leadership.standing
        survey = replace(survey, shared=None if standing.kind == "none" else standing)
        if not standing.leads:
            # A follower would refuse these commands.
            survey = replace(survey, to_do="", by_hand="")
        return replace(survey, accepted_differences=tuple(self.accepted_differences()))

    def _must_wait(self) -> bool:
        """Return whether an incident is open or some node has not been polled yet."""
        machine = self._watched.machine
        if machine.incident is not None or machine.in_procedure:
            return True
        return not all(machine.view.report(name).round for name in self._watched.nodes)

"""Verifies in the background that applications reach the primary.

Each redirect target and the `application` section has its own task, which connects as a client
after every change of roles and then regularly. The tasks are cancelled when a failover begins, and
their results never reach the state machine. Without a target or an application, no task runs.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from dataclasses import dataclass, field

from failoverd import clock
from failoverd.core.diagnosis.diagnosis import FINE
from failoverd.core.facts.cluster import Epoch, NodeName, TargetName
from failoverd.core.policy import Policy
from failoverd.core.readiness.end_to_end import (
    ANSWERS,
    EndToEndFindings,
    Reach,
    RedirectProblem,
    Verification,
)
from failoverd.core.reporting.journal_entry import EntryKind, JournalEntry
from failoverd.core.state.events import Trigger
from failoverd.core.state.machine import Machine
from failoverd.core.state.states import name_of
from failoverd.daemon.cluster_tasks import is_out_of_memory
from failoverd.daemon.polling import WatchedCluster
from failoverd.effects.context import EffectContext
from failoverd.effects.redirect.application import Application, login_errors, verify_application
from failoverd.effects.redirect.rehearsal import rehearse_redirect
from failoverd.effects.redirect.verification import NO_ENDPOINT, verify_target
from failoverd.observability import log
from failoverd.observability.documents import EndToEndStatus, VerificationStatus
from failoverd.text import as_sentence, on_one_line

APPLICATION = TargetName("")
"""Stands for the `application` section where a target's name is expected. No target has it."""

RETRY_DELAYS_S = (0.25, 0.5, 1.0, 2.0, 3.0, 3.0)
CONFIRM_WITHIN_S = 10.0
"""A new bad result is retried for this long first. ARP and zone transfers take a moment."""

VERIFY_EVERY_S, VERIFY_AGAIN_S = 300.0, 15.0
LONGEST_PAUSE_S = 3600.0
"""Attempts that verify nothing become this rare, because rejected logins fill server logs."""

REHEARSE_EVERY_S, REHEARSE_AGAIN_S = 300.0, 45.0
MOST_RECORDED = 6
"""Maximum results per target in the report of one incident."""


@dataclass(frozen=True, slots=True)
class ChangedResult:
    """A new result for a redirect target or, if `target` is empty, for the application."""

    target: TargetName
    result: Verification
    incident: Epoch | None
    """The failover or switchover whose report should include the result, if any."""

    @property
    def sentence(self) -> str:
        subject = f"The redirect by {self.target}" if self.target else "The application"
        verb = "" if self.result.reach is Reach.FAILED else " is"
        return on_one_line(as_sentence(f"{subject}{verb} {self.result.sentence}"))

    def entry(self, machine: Machine) -> JournalEntry:
        """Return the journal entry that puts this result into the incident's report."""
        state = name_of(machine.state)
        return JournalEntry(
            EntryKind.TARGET, state, state, Trigger.AUTOMATIC, self.sentence,
            target=self.target, answer=ANSWERS[self.result.reach],
        )  # fmt: skip


@dataclass(slots=True)
class _Subject:
    """What is known about one redirect target, or about the application."""

    name: TargetName
    situation: object = None
    """The facts that `result` depends on. If they change, the result is discarded."""
    may_run: bool = False
    result: Verification | None = None
    records_left: int = 0
    pause_s: float = 0.0
    """The last pause after an attempt that could neither verify nor refute anything."""
    changed: asyncio.Event = field(default_factory=asyncio.Event)


def _promotable(policy: Policy, primary: NodeName) -> list[NodeName]:
    return sorted(name for name, node in policy.nodes.items() if name == primary or not node.never)


async def probe_end_to_end(
    machine: Machine, policy: Policy, application: Application | None, context: EffectContext
) -> EndToEndFindings:
    """Try every redirect target and the application once, all at the same time."""
    primary = machine.memory.primary
    if primary is None:
        return EndToEndFindings()
    nodes = _promotable(policy, primary)
    async with asyncio.TaskGroup() as group:
        results = {
            name: group.create_task(verify_target(name, primary, application, context))
            for name in context.targets
            if name not in machine.targets_to_redirect
        }
        problems = {
            name: group.create_task(rehearse_redirect(name, nodes, context))
            for name in context.targets
        }
        own = application and group.create_task(verify_application(application, primary, context))
        errors = application and group.create_task(login_errors(application, nodes, context))
    return EndToEndFindings(
        {name: task.result() for name, task in results.items()},
        {name: task.result() for name, task in problems.items()},
        own.result() if own else None,
        errors.result() if errors else {},
    )


class EndToEnd:
    """Keeps the end-to-end results of one cluster up to date."""

    def __init__(
        self,
        watched: WatchedCluster,
        context: Callable[[], EffectContext],
        on_result: Callable[[ChangedResult], None],
    ) -> None:
        """`on_result` is called for each first result, and whenever a verdict changes."""
        self._watched = watched
        self._on_result = on_result
        self._context = context
        self._application: Application | None = None
        self._subjects: dict[TargetName, _Subject] = {}
        self._problems: dict[TargetName, tuple[RedirectProblem, ...]] = {}
        self._login_errors: dict[NodeName, str] = {}
        self._incident: Epoch | None = None
        self.on_findings: Callable[[], None] = lambda: None
        """Called when `findings` has changed."""

    def begin(
        self, group: asyncio.TaskGroup, application: Application | None
    ) -> list[asyncio.Task[None]]:
        """Start the tasks, forgetting the results of an earlier configuration.

        The caller must cancel the tasks.
        """
        names = [*self._context().targets, *([APPLICATION] if application else [])]
        owed = {name: subject.records_left for name, subject in self._subjects.items()}
        self._application, self._problems, self._login_errors = application, {}, {}
        self._subjects = {name: _Subject(name, records_left=owed.get(name, 0)) for name in names}
        return [group.create_task(self._run(subject)) for subject in self._subjects.values()]

    def note_change_of_roles(self, machine: Machine) -> None:
        """If a failover or switchover is ending, add the next results to its report.

        This must see every step, because the state machine may pass that point without waiting.
        """
        if machine.is_redirecting and machine.incident and machine.incident.epoch != self._incident:
            self._incident = machine.incident.epoch
            for subject in self._subjects.values():
                subject.records_left = MOST_RECORDED

    def stepped(self) -> None:
        """Start or cancel verifications, according to the cluster's new state."""
        if not self._subjects:
            return
        machine = self._watched.machine
        primary, pending = machine.memory.primary, machine.targets_to_redirect
        is_calm = primary is not None and machine.incident is None and not machine.in_procedure
        is_calm = is_calm and machine.diagnosis in FINE
        for name, subject in self._subjects.items():
            job = machine.targets.get(name)
            is_redirected = job is not None and name not in pending
            situation = primary, machine.epoch, (job.since if job else pending), is_redirected
            may_run = is_calm and (is_redirected or name == APPLICATION or self._is_stuck(name))
            is_verified = subject.result is not None and subject.result.reach is Reach.VERIFIED
            if situation != subject.situation or (is_verified and not may_run):
                subject.result, subject.pause_s = None, 0.0
            if (situation, may_run) != (subject.situation, subject.may_run):
                subject.situation, subject.may_run = situation, may_run
                subject.changed.set()

    def _is_stuck(self, name: TargetName) -> bool:
        """Return whether a target's redirect has failed, so that a rehearsal may explain why."""
        job = self._watched.machine.targets.get(name)
        return job is not None and job.failures > 0

    @property
    def findings(self) -> EndToEndFindings:
        results = {name: item.result for name, item in self._subjects.items() if item.result}
        application = results.pop(APPLICATION, None)
        return EndToEndFindings(results, self._problems, application, self._login_errors)

    def status(self) -> EndToEndStatus | None:
        """Return the results as a JSON document, or None if there is nothing to verify."""
        if not self._subjects:
            return None
        results = {str(name): _status(item.result) for name, item in self._subjects.items()}
        application = results.pop(APPLICATION, None)
        return {"targets": results, "application": application}

    async def look_now(self) -> None:
        """Try everything once, as `failoverd check` requests, unless a failover is in progress."""
        machine, subjects = self._watched.machine, self._subjects
        if (
            not subjects
            or machine.incident
            or machine.in_procedure
            or machine.diagnosis not in FINE
        ):
            return
        situations = {name: subject.situation for name, subject in subjects.items()}
        findings = await probe_end_to_end(
            machine, self._watched.policy, self._application, self._context()
        )
        if situations != {name: subject.situation for name, subject in self._subjects.items()}:
            return
        self._problems, self._login_errors = dict(findings.problems), dict(findings.login_errors)
        for name, result in {**findings.targets, APPLICATION: findings.application}.items():
            if result is not None and subjects[name].may_run and self._set(subjects[name], result):
                subjects[name].changed.set()  # The interval until the next attempt differs now.

    async def _run(self, subject: _Subject) -> None:
        while True:
            subject.changed.clear()
            primary = self._watched.machine.memory.primary
            async with asyncio.TaskGroup() as group:
                tasks = [
                    group.create_task(self._repeat(work, subject, primary))
                    for work in (self._verify, self._rehearse)
                    if subject.may_run and primary is not None
                ]
                await subject.changed.wait()
                for task in tasks:
                    task.cancel()

    async def _repeat(
        self,
        work: Callable[[_Subject, NodeName], Coroutine[None, None, float]],
        subject: _Subject,
        primary: NodeName,
    ) -> None:
        """Run `work` again after each delay that it returns. A bug must not stop monitoring."""
        while True:
            try:
                delay_s = await work(subject, primary)
            except Exception as error:
                if is_out_of_memory(error):
                    raise
                cluster, delay_s = self._context().cluster, REHEARSE_EVERY_S
                log.logger().error(
                    f"the end-to-end check could not run: {error!r}", cluster=cluster
                )
            await asyncio.sleep(delay_s)

    async def _verify(self, subject: _Subject, primary: NodeName) -> float:
        """Connect as a client and store the result. Return the delay until the next attempt."""
        if subject.name in self._watched.machine.targets_to_redirect:
            return REHEARSE_EVERY_S
        deadline = clock.monotonic() + CONFIRM_WITHIN_S
        result = await self._connect(subject.name, primary)
        for delay_s in RETRY_DELAYS_S:
            is_known = subject.result is not None and subject.result.reach is result.reach
            is_final = is_known or result.reach is Reach.VERIFIED or result == NO_ENDPOINT
            if is_final or clock.monotonic() >= deadline:
                break
            await asyncio.sleep(delay_s)
            result = await self._connect(subject.name, primary)
        if not subject.changed.is_set():
            self._set(subject, result)
        if result.reach is Reach.UNVERIFIED:
            subject.pause_s = min(LONGEST_PAUSE_S, 4 * subject.pause_s or VERIFY_AGAIN_S)
            return subject.pause_s
        subject.pause_s = 0.0
        return VERIFY_EVERY_S if result.reach is Reach.VERIFIED else VERIFY_AGAIN_S

    async def _connect(self, name: TargetName, primary: NodeName) -> Verification:
        if name == APPLICATION and self._application is not None:
            return await verify_application(self._application, primary, self._context())
        return await verify_target(name, primary, self._application, self._context())

    def _set(self, subject: _Subject, result: Verification) -> bool:
        """Store a result and pass it on. Return whether its verdict differs from the last one."""
        before, subject.result = subject.result, result
        is_new = before is None or before.reach is not result.reach
        if is_new:
            is_recorded = subject.records_left > 0 and self._incident == self._watched.machine.epoch
            subject.records_left = 0 if result.reach is Reach.VERIFIED else subject.records_left - 1
            self._on_result(
                ChangedResult(subject.name, result, self._incident if is_recorded else None)
            )
        if before != result:
            self.on_findings()
        return is_new

    async def _rehearse(self, subject: _Subject, primary: NodeName) -> float:
        """Check that clients could reach each candidate. Return the delay until the next check."""
        nodes, before = _promotable(self._watched.policy, primary), self.findings
        if subject.name == APPLICATION and self._application is not None:
            self._login_errors = await login_errors(self._application, nodes, self._context())
            errors = self._login_errors
            is_ready = len(errors) == len(nodes) and (errors[primary] or not any(errors.values()))
        else:
            problems = await rehearse_redirect(subject.name, nodes, self._context())
            self._problems, is_ready = {**self._problems, subject.name: problems}, not problems
        if self.findings != before:
            self.on_findings()
        return REHEARSE_EVERY_S if is_ready else REHEARSE_AGAIN_S


def _status(result: Verification | None) -> VerificationStatus:
    if result is None:
        return {"result": "pending", "sentence": "not verified end to end yet"}
    return {"result": str(result.reach), "sentence": result.sentence}

"""Verifies in the background that applications can reach the primary.

There is one task for each redirect target (a proxy, virtual IP or DNS name) and one for the
`application` section of the configuration. Each task connects as a client after every change of
primary, and then regularly. The tasks are cancelled when a failover begins, and their results never
affect a failover decision. If neither is configured, no task runs.
"""

import asyncio
from collections.abc import Callable, Coroutine
from dataclasses import dataclass, field

from failoverd import clock
from failoverd.core.diagnosis.diagnosis import FINE
from failoverd.core.facts.values import Epoch, NodeName, TargetName
from failoverd.core.policy import Policy
from failoverd.core.readiness.end_to_end import (
    ANSWERS,
    EndToEndFindings,
    Reach,
    RedirectProblem,
    Verification,
)
from failoverd.core.readiness.timeouts import with_kept_problems
from failoverd.core.reporting.journal_entry import EntryKind, JournalEntry
from failoverd.core.state.events import Trigger
from failoverd.core.state.machine import Machine
from failoverd.core.state.states import name_of
from failoverd.daemon.cluster_tasks import is_out_of_memory
from failoverd.daemon.polling import WatchedCluster
from failoverd.effects.context import EffectContext
from failoverd.observability import log
from failoverd.observability.documents import EndToEndStatus, VerificationStatus
from failoverd.survey.application import Application, login_errors, verify_application
from failoverd.survey.redirect_rehearsal import rehearse_redirect
from failoverd.survey.redirect_verification import NO_ENDPOINT, verify_target
from failoverd.text import as_sentence, on_one_line

APPLICATION = TargetName("")
"""The key under which results for the configuration's `application` section are stored.

Results are keyed by the name of a redirect target, and no target can have an empty name.
"""

RETRY_DELAYS_S = (0.25, 0.5, 1.0, 2.0, 3.0, 3.0)
CONFIRM_WITHIN_S = 10.0
"""How long a connection test that has begun to fail is retried before that is reported.

After a redirect, ARP caches and secondary name servers need a moment to catch up.
"""

VERIFY_EVERY_S, VERIFY_AGAIN_S = 300.0, 15.0
LONGEST_PAUSE_S = 3600.0
"""The longest delay between connection tests whose result stays inconclusive.

The delay grows to this value because each rejected login adds to the server's log.
"""

REHEARSE_EVERY_S, REHEARSE_AGAIN_S = 300.0, 45.0
MOST_RECORDED = 6
"""The maximum number of connection test results per redirect target in one incident report."""


@dataclass(frozen=True, slots=True)
class ChangedResult:
    """A changed result of the test that connects to the primary as an application does.

    `target` is the proxy, virtual IP or DNS name that was tested. It is empty for the test of the
    application's own login and query.
    """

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
    """The state of the connection test for one redirect target, or for the application's login."""

    name: TargetName
    situation: object = None
    """The primary and the redirect status for which `result` was obtained.

    If they change, the result is discarded.
    """
    may_run: bool = False
    result: Verification | None = None
    records_left: int = 0
    pause_s: float = 0.0
    """The current delay between connection tests. It grows while their result is inconclusive."""
    changed: asyncio.Event = field(default_factory=asyncio.Event)


def _promotable(policy: Policy, primary: NodeName) -> list[NodeName]:
    return sorted(name for name, node in policy.nodes.items() if name == primary or not node.never)


async def probe_end_to_end(
    machine: Machine, policy: Policy, application: Application | None, context: EffectContext
) -> EndToEndFindings:
    """Test client connections through every redirect target, and the application's login.

    All tests run once and concurrently.
    """
    primary = machine.memory.primary
    if primary is None:
        return EndToEndFindings()
    nodes = _promotable(policy, primary)
    async with asyncio.TaskGroup() as group:
        results = {
            name: group.create_task(verify_target(name, primary, application, context))
            for name in context.targets
            if name not in machine.targets_to_redirect and not policy.is_idle(name, primary)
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
    """Regularly tests that applications can reach one cluster's primary, and keeps the results."""

    def __init__(
        self,
        watched: WatchedCluster,
        context: Callable[[], EffectContext],
        on_result: Callable[[ChangedResult], None],
        on_findings: Callable[[], None],
    ) -> None:
        """Set up the connection tests of one cluster.

        `on_result` is called with the first result of each test, and whenever the result changes
        between verified, failed and inconclusive. `on_findings` is called whenever `findings` has
        changed.
        """
        self._watched = watched
        self._on_result, self._on_findings = on_result, on_findings
        self._context = context
        self._application: Application | None = None
        self._subjects: dict[TargetName, _Subject] = {}
        self._problems: dict[TargetName, tuple[RedirectProblem, ...]] = {}
        self._completed: dict[TargetName, tuple[object, float, tuple[RedirectProblem, ...]]] = {}
        """The primary, the time and the result of each target's last completed rehearsal."""
        self._login_errors: dict[NodeName, str] = {}
        self._incident: Epoch | None = None

    def begin(
        self, group: asyncio.TaskGroup, application: Application | None
    ) -> list[asyncio.Task[None]]:
        """Start the connection tests, and discard the results from an earlier configuration.

        The caller must cancel the returned tasks.
        """
        names = [*self._context().targets, *([APPLICATION] if application else [])]
        records_left = {name: subject.records_left for name, subject in self._subjects.items()}
        self._application, self._problems, self._login_errors = application, {}, {}
        self._completed = {}
        self._subjects = {
            name: _Subject(name, records_left=records_left.get(name, 0)) for name in names
        }
        return [group.create_task(self._run(subject)) for subject in self._subjects.values()]

    def note_change_of_roles(self, machine: Machine) -> None:
        """If a failover or switchover is ending, mark the next test results for its report.

        The caller must call this after every state change, because the state machine may pass
        through the redirect phase without waiting in it.
        """
        if machine.is_redirecting and machine.incident and machine.incident.epoch != self._incident:
            self._incident = machine.incident.epoch
            for subject in self._subjects.values():
                subject.records_left = MOST_RECORDED

    def stepped(self) -> None:
        """Start or cancel the connection tests after the cluster's state has changed."""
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
            may_run = is_calm and (
                is_redirected or name == APPLICATION or self._has_failed_redirect(name)
            )
            may_run = may_run and not self._watched.policy.is_idle(name, primary)
            is_verified = subject.result is not None and subject.result.reach is Reach.VERIFIED
            if situation != subject.situation or (is_verified and not may_run):
                subject.result, subject.pause_s = None, 0.0
            if (situation, may_run) != (subject.situation, subject.may_run):
                subject.situation, subject.may_run = situation, may_run
                subject.changed.set()

    def _has_failed_redirect(self, name: TargetName) -> bool:
        """Return whether an attempt to point this redirect target at the primary has failed.

        The target's configuration is then tested, which may reveal the cause.
        """
        job = self._watched.machine.targets.get(name)
        return job is not None and job.failures > 0

    @property
    def findings(self) -> EndToEndFindings:
        results = {name: item.result for name, item in self._subjects.items() if item.result}
        application = results.pop(APPLICATION, None)
        return EndToEndFindings(results, self._problems, application, self._login_errors)

    def status(self) -> EndToEndStatus | None:
        """Return the connection test results as JSON, or None if no test is configured."""
        if not self._subjects:
            return None
        results = {str(name): _status(item.result) for name, item in self._subjects.items()}
        application = results.pop(APPLICATION, None)
        return {"targets": results, "application": application}

    async def look_now(self) -> None:
        """Run all connection tests once, as `failoverd check` requests.

        Nothing is tested during a failover or while the primary is unhealthy.
        """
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
        self._login_errors = dict(findings.login_errors)
        for name, problems in findings.problems.items():
            self._store_problems(name, problems)
        for name, result in {**findings.targets, APPLICATION: findings.application}.items():
            if (
                result is not None
                and subjects[name].may_run
                and self._store_result(subjects[name], result)
            ):
                # Restart the task, because the interval between tests depends on the result.
                subjects[name].changed.set()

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
        """Call `work` repeatedly, sleeping for the number of seconds that each call returns.

        An exception is logged rather than raised, so that a bug in a test cannot stop monitoring.
        """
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
            self._store_result(subject, result)
        if result.reach is Reach.UNVERIFIED:
            subject.pause_s = min(LONGEST_PAUSE_S, 4 * subject.pause_s or VERIFY_AGAIN_S)
            return subject.pause_s
        subject.pause_s = 0.0
        return VERIFY_EVERY_S if result.reach is Reach.VERIFIED else VERIFY_AGAIN_S

    async def _connect(self, name: TargetName, primary: NodeName) -> Verification:
        if name == APPLICATION and self._application is not None:
            return await verify_application(self._application, primary, self._context())
        return await verify_target(name, primary, self._application, self._context())

    def _store_result(self, subject: _Subject, result: Verification) -> bool:
        """Store and report a connection test's result. Return whether the outcome has changed.

        The outcome is one of verified, failed and inconclusive.
        """
        before, subject.result = subject.result, result
        is_new = before is None or before.reach is not result.reach
        if is_new:
            is_recorded = subject.records_left > 0 and self._incident == self._watched.machine.epoch
            subject.records_left = 0 if result.reach is Reach.VERIFIED else subject.records_left - 1
            self._on_result(
                ChangedResult(subject.name, result, self._incident if is_recorded else None)
            )
        if before != result:
            self._on_findings()
        return is_new

    def _store_problems(self, name: TargetName, problems: tuple[RedirectProblem, ...]) -> None:
        primary, now = self._watched.machine.memory.primary, clock.monotonic()
        if not any(problem.timed_out for problem in problems):
            self._completed[name] = primary, now, problems
        its_primary, at, earlier = self._completed.get(name, (None, now, ()))
        kept = earlier if its_primary == primary else ()
        self._problems = {**self._problems, name: with_kept_problems(problems, kept, now - at)}

    async def _rehearse(self, subject: _Subject, primary: NodeName) -> float:
        """Check that clients could reach each standby if it were promoted.

        Return the number of seconds until the next check.
        """
        nodes, before = _promotable(self._watched.policy, primary), self.findings
        if subject.name == APPLICATION and self._application is not None:
            self._login_errors = await login_errors(self._application, nodes, self._context())
            errors = self._login_errors
            is_ready = len(errors) == len(nodes) and (errors[primary] or not any(errors.values()))
        else:
            problems = await rehearse_redirect(subject.name, nodes, self._context())
            self._store_problems(subject.name, problems)
            is_ready = not problems
        if self.findings != before:
            self._on_findings()
        return REHEARSE_EVERY_S if is_ready else REHEARSE_AGAIN_S


def _status(result: Verification | None) -> VerificationStatus:
    if result is None:
        return {"result": "pending", "sentence": "not verified end to end yet"}
    return {"result": str(result.reach), "sentence": result.sentence}

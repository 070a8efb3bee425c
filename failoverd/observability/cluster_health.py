"""Holds what is known about one cluster's health, and is the one place that asks for its verdict.

The metrics, the status, the notifications and the readiness checks all read it.
"""

from collections.abc import Callable
from dataclasses import dataclass, field

from failoverd.core.facts.values import Instant, Now, WallTime
from failoverd.core.failover.preview import FailoverPreview, preview_failover
from failoverd.core.policy import Policy
from failoverd.core.readiness.recovery_time import Objective
from failoverd.core.readiness.survey import Check
from failoverd.core.state.events import Event
from failoverd.core.state.machine import Machine
from failoverd.observability.ongoing_problems import Ongoing
from failoverd.observability.problems.checks import OVERDUE, FailedCheck
from failoverd.observability.verdict import ClusterVerdict, judge

_NO_TIME = Now(Instant(0.0), WallTime(0.0))


@dataclass(slots=True)
class ClusterHealth:
    """The cluster as of its latest step, its lasting problems, and its readiness checks."""

    policy: Policy
    are_checks_current: Callable[[], bool] | None = None
    """Tells whether `checks` still describe the cluster. None if no readiness checks are run."""
    ongoing: Ongoing = field(default_factory=Ongoing)
    checks: tuple[Check, ...] = ()
    """The latest results of the readiness checks. Empty until the first probes have finished."""
    objectives: tuple[Objective, ...] = ()
    checked_at: Instant | None = None
    machine: Machine = field(default_factory=Machine)
    now: Now = _NO_TIME
    """The time at which the cluster state in `machine` was last updated."""
    earlier: tuple[tuple[Machine, Now], ...] = ()
    """Two earlier snapshots of the cluster state, at least one failure detection period apart.

    They let `failoverd_ready` ignore a problem that a single late probe has caused.
    """
    _preview: FailoverPreview | None = None
    _verdict: tuple[tuple[Check, ...] | None, ClusterVerdict] | None = None

    def stepped(self, event: Event, after: Machine, now: Now, policy: Policy) -> None:
        """Take in one step of the state machine. This runs at every poll, so it judges nothing."""
        self.machine, self.now, self.policy = after, now, policy
        self._preview = self._verdict = None
        self.ongoing.stepped(event, after, now)
        patience_s = policy.failures * policy.interval_s
        if not self.earlier or now.monotonic - self.earlier[-1][1].monotonic >= patience_s:
            self.earlier = (*self.earlier[-1:], (after, now))

    def checked(
        self, checks: tuple[Check, ...], objectives: tuple[Objective, ...], now: Instant
    ) -> None:
        self.checks, self.objectives, self.checked_at = checks, objectives, now

    def current_checks(self) -> tuple[Check, ...] | None:
        """Return the results of the readiness checks, or None while new ones are awaited."""
        if self.are_checks_current is None:
            return self.checks
        return self.checks if self.checks and self.are_checks_current() else None

    @property
    def preview(self) -> FailoverPreview:
        """What would happen if the primary failed now. It is computed on first use."""
        if self._preview is None:
            self._preview = preview_failover(self.machine, self.now, self.policy)
        return self._preview

    @property
    def verdict(self) -> ClusterVerdict:
        """The verdict as of the latest step, for metrics and notifications."""
        checks = self.current_checks()
        if self._verdict is None or self._verdict[0] != checks:
            verdict = self.verdict_at(self.machine, self.now, self.policy, self.preview, checks)
            self._verdict = checks, verdict
        return self._verdict[1]

    def verdict_at(
        self,
        machine: Machine,
        now: Now,
        policy: Policy,
        preview: FailoverPreview,
        checks: tuple[Check, ...] | None,
    ) -> ClusterVerdict:
        """Return the verdict at any time, such as that of a request for the status.

        `checks` is a result of `current_checks`.
        """
        failed = None if checks is None else [_as_failed(c) for c in checks if c.in_verdict]
        return judge(machine, now, policy, self.ongoing, preview, failed)


def _as_failed(check: Check) -> FailedCheck:
    verdict = OVERDUE if check.is_overdue else check.verdict
    return FailedCheck(check.name, check.node, verdict, check.hazard, check.sentence, check.fix)

"""Finds the changes of a cluster's verdict that last, so that each is logged and notified once."""

import math
from dataclasses import dataclass, field

from failoverd.core.leadership import LeadershipStatus
from failoverd.observability.problems.problem import Kind, Level, Problem
from failoverd.observability.verdict import LASTING_S, ClusterVerdict

EVERY_S, UNSETTLED_EVERY_S = 5.0, 1.0
"""How often the verdict is reached: normally, and while it is critical or changing."""

UNNOTICED_S = 40.0
"""How long a failed leader can go unnoticed: the longest lease, and a margin."""

OUTAGE_S = 16.0
"""How long after its cause an outage is a problem of its own, with a margin of one verdict."""

SETTLING_S = 30.0
"""How long the end of a problem waits for others of its level, which may be its consequences."""

_CAUSES_OF_OUTAGES = frozenset({Kind.PRIMARY, Kind.COMMITS_HANG, Kind.BLOCKED})
_HIDING = _CAUSES_OF_OUTAGES | {Kind.FAILOVER, Kind.SPLIT_BRAIN, Kind.WRITES_DOWN}
"""The problems during which the verdict leaves others out."""

_WITH_OWN_END = frozenset({Kind.KEEPER, Kind.RELAXED})
"""The problems whose beginning and end have notifications of their own."""

_WITH_OWN_BEGINNING = frozenset({Kind.FAILOVER, Kind.RESTART_FAILED, Kind.SPLIT_BRAIN})
_CHECKS_WITH_OWN_BEGINNING = frozenset({"end_to_end", "application"})

Key = tuple[Kind, str, bool]


def _is_news(key: Key) -> bool:
    kind, subject, _ = key
    has_own_notice = kind is Kind.CHECK and subject in _CHECKS_WITH_OWN_BEGINNING
    return kind not in _WITH_OWN_BEGINNING and not has_own_notice


def _patience_s(problem: Problem | None, kinds: set[Kind]) -> float:
    """Return how long a new problem, or the end of one, must last to be announced.

    `kinds` are those of all present problems.
    """
    if problem is None:
        return LASTING_S
    if problem.kind in _CAUSES_OF_OUTAGES:
        # If writes are down, one notification names both that and the cause. A cause that needs an
        # operator has lasted for a while already.
        return OUTAGE_S - LASTING_S if problem.needs_operator else OUTAGE_S
    if problem.needs_operator or problem.kind is Kind.DISK_FULL:
        return 0.0
    if problem.kind is Kind.WRITES_DOWN:
        # An outage has lasted already. A daemon that was suspended only needs time for one poll.
        return UNSETTLED_EVERY_S
    return OUTAGE_S if kinds & _CAUSES_OF_OUTAGES else LASTING_S


def _rank(levels: dict[Key, Level]) -> int:
    return max((level.rank for level in levels.values()), default=0)


@dataclass(slots=True)
class VerdictWatch:
    due_at: float = -math.inf
    """When `has_changed` should be called next."""
    _told: dict[Key, Level] = field(default_factory=dict)
    """The problems that the operator has been told about."""
    _differs_since: dict[Key, float] = field(default_factory=dict)
    """When each problem that is not in `_told` appeared, or one that is in it disappeared."""
    _owed_until: float = -math.inf
    """Until when a change that was seen as a follower is notified by becoming the leader."""

    def must_notify(self, standing: LeadershipStatus, now: float, *, has_changed: bool) -> bool:
        """Return whether this daemon notifies the verdict now.

        A new leader repeats a change that its predecessor may not have lived to notify.
        """
        if standing.leads:
            is_owed, self._owed_until = now < self._owed_until, -math.inf
            return has_changed or is_owed
        if has_changed or (now < self._owed_until and not standing.leader):
            self._owed_until = math.inf
        if standing.leader:
            self._owed_until = min(self._owed_until, now + UNNOTICED_S)
        return False

    def has_changed(self, verdict: ClusterVerdict, now: float) -> bool:
        """Return whether a new problem has lasted, or an announced one has stayed away."""
        problems = {
            (problem.kind, problem.subject, problem.needs_operator): problem
            for problem in verdict.problems
            if problem.level is not Level.PENDING and problem.kind not in _WITH_OWN_END
        }
        new, gone = problems.keys() - self._told.keys(), self._told.keys() - problems.keys()
        if any(problem.level is Level.PENDING for problem in verdict.problems):
            gone = set()  # A problem may only be hidden, for example while the checks run.
        self._differs_since = {key: self._differs_since.get(key, now) for key in new | gone}
        waited_s = {key: now - since for key, since in self._differs_since.items()}
        kinds = {problem.kind for problem in problems.values()}
        lasting = {k for k in waited_s if waited_s[k] >= _patience_s(problems.get(k), kinds)}
        # A notification names all present problems, so none of them is news afterwards.
        present = {key: problem.level for key, problem in problems.items()}
        left = {key: level for key, level in self._told.items() if key not in lasting}
        is_lower = max(_rank(left), verdict.level.rank) < _rank(self._told)
        has_ended = kinds.isdisjoint(_HIDING) and any(waited_s[key] >= SETTLING_S for key in gone)
        has_changed = any(map(_is_news, lasting & new)) or is_lower or has_ended
        if has_changed:
            self._told = present
        else:
            self._told |= {key: present[key] for key in lasting & new}
        is_unsettled = new or gone or verdict.level is Level.CRITICAL
        self.due_at = now + (UNSETTLED_EVERY_S if is_unsettled else EVERY_S)
        return has_changed

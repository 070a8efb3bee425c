# ruff: noqa: E501 - quoted source text cannot be wrapped
"""Planted defects in the limits on the work that is left on a struggling server (rule 35)."""

from tests.sim.mutations.defect import of

BUDGET = of(
    ("budget-admits-every-probe", "return unanswered < MOST_UNANSWERED and not is_shared", "return not is_shared",
     "Probes keep logging in to a server that answers no login."),
    ("budget-forgets-logins", "        _abandon(request, wire, budget, monotonic)\n        raise", "        raise",
     "A login that timed out no longer counts."),
    ("budget-not-awaited", "while not budget.admits(purpose, monotonic()):", "while False:",
     "A login does not wait for its turn."),
    ("budget-delays-failover", "            case Purpose.FAILOVER:\n                return True", "            case Purpose.FAILOVER:\n                return not unanswered",
     "A failover's logins wait behind those of probes."),
    ("lane-freed-at-timeout", "(running := self._in_lane.get(lane)) and self._is_delivered():", "(running := self._in_lane.get(lane)) and False:",
     "A call that timed out gives up its lane, although the host still runs it."),
    ("lane-freed-before-kill", "if _may_still_run(task):", "if False:",
     "A lane is freed before the host has killed its call."),
    ("lock-is-not-busy", "if view.primary.logins_wait or is_slow_but_alive(", "if is_slow_but_alive(",
     "Logins that wait for a lock are taken for a hang."),
)  # fmt: skip

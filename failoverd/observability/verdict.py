"""Reach the one verdict on a cluster that status, page, check, metrics and notifications share.

The verdict is a list of observed problems, the most urgent first. All is well only if the list is
empty. docs/monitoring.md states each threshold. No decision depends on the verdict.
"""

from dataclasses import dataclass, field, replace

from failoverd.core.facts.values import NodeName, Now
from failoverd.core.failover.preview import FailoverPreview
from failoverd.core.policy import Policy
from failoverd.core.reporting.next_steps import Action, NextStep, WayOut
from failoverd.core.reporting.way_back import WayBack, room_step, way_back
from failoverd.core.state.machine import Machine
from failoverd.observability.ongoing_problems import Ongoing
from failoverd.observability.problems import planned
from failoverd.observability.problems.checks import FailedChecks
from failoverd.observability.problems.further import VerdictFacts, add_further_problems
from failoverd.observability.problems.leading import has_working_primary, leading_problems
from failoverd.observability.problems.problem import Kind, Level, Problem

LASTING_S = 10.0
"""How long a problem must last to be notified, and a block or an outage to need an operator."""

_CHECK = NextStep(Action.COMMAND, "See the cause and its fix.", command="failoverd check")
_FOLLOW_DETAILS = replace(_CHECK, summary="Apply the fix below, and verify it.")


@dataclass(frozen=True, slots=True)
class ClusterVerdict:
    problems: tuple[Problem, ...] = ()
    way_out: WayOut = field(default_factory=WayOut)
    way_back: WayBack = field(default_factory=WayBack)

    @property
    def level(self) -> Level:
        return self.problems[0].level if self.problems else Level.WELL

    @property
    def needs_operator(self) -> bool:
        return any(problem.needs_operator for problem in self.problems)


def judge(
    machine: Machine,
    now: Now,
    policy: Policy,
    ongoing: Ongoing,
    preview: FailoverPreview,
    failed_checks: FailedChecks | None,
) -> ClusterVerdict:
    """Return the verdict. `failed_checks` is None while the checks have no current result."""
    outage, block = ongoing.write_outage(machine, now, policy), ongoing.block_of(machine)
    way = ongoing.way_out(machine, now, policy)
    is_held = machine.hold is not None and not (machine.in_procedure or machine.other_writers)
    problems = list(leading_problems(machine, now, policy, ongoing, way, is_held=is_held))
    if outage is not None and outage.is_critical:
        problems.append(Problem(Kind.WRITES_DOWN, Level.CRITICAL, outage.sentence))
    # Many obstacles are gone with the next retry, so steps must have been needed for a while.
    lasted_s = 0.0 if outage is None else outage.lasted_s
    if block is not None:
        lasted_s = now.monotonic - (ongoing.blocked_since or block.since)
    if problems and way.steps and lasted_s >= LASTING_S and not (outage and outage.excuse):
        problems[0] = replace(problems[0], needs_operator=True)
    problems = [planned.apply_rule(planned.while_primary_restarts, p, machine) for p in problems]
    facts = VerdictFacts(machine, now, policy, ongoing, preview, failed_checks, problems)
    add_further_problems(facts, is_held=is_held)
    problems = facts.known
    if way.steps:
        problems = [replace(problem, hint="") for problem in problems]
    lead = problems[0] if problems and way.obstacle else None
    problems.sort(key=lambda p: (-p.level.rank, not (p.needs_operator or p is lead)))
    if way.steps or not problems:
        return ClusterVerdict(tuple(problems), way)
    back = _completed(way_back(machine, now, policy), problems, machine)
    return ClusterVerdict(tuple(problems), way, back)


def _completed(back: WayBack, problems: list[Problem], machine: Machine) -> WayBack:
    """Make sure that there is a step or an activity, also for a problem that no plan covers."""
    full = (p.subject for p in problems if p.kind is Kind.DISK_FULL)
    rooms = [room_step(NodeName(node)) for node in full if node in machine.view.nodes]
    if rooms and has_working_primary(machine):  # A full disk holds up every other repair.
        back = replace(back, steps=(*rooms, *(s for s in back.steps if s not in rooms)))
    if back.steps or back.activity:
        return back
    if not has_working_primary(machine) or machine.hold is not None:
        return WayBack(activity=problems[0].sentence)  # The state says what comes next.
    unplanned = [problem for problem in problems if problem.level is not Level.PENDING]
    in_hand = [problem for problem in problems if problem.is_in_hand]
    if in_hand or not unplanned:
        return WayBack(activity=(in_hand or problems)[0].sentence)
    if any(problem.hint or problem.needs_operator for problem in unplanned):
        return WayBack((_FOLLOW_DETAILS,))
    return WayBack((_CHECK,))

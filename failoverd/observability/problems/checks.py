"""Turn the readiness checks that fail into problems, unless they repeat a known one."""

from collections.abc import Sequence
from dataclasses import dataclass, replace

from failoverd.core.facts.values import NodeName
from failoverd.core.policy import Policy
from failoverd.core.readiness.concerns import acceptance_key
from failoverd.core.readiness.survey import Verdict
from failoverd.core.reporting.synchronous import awaited_standbys
from failoverd.core.state.machine import Machine
from failoverd.observability.problems.problem import CLUSTER_OPTION, Kind, Level, Problem


@dataclass(frozen=True, slots=True)
class FailedCheck:
    """The result of a readiness check that counts as a problem."""

    name: str
    node: str | None
    verdict: str
    hazard: str = ""
    """The sentence for a warning that degrades the verdict, or "" for any other result."""
    sentence: str = ""
    fix: str = ""


FailedChecks = Sequence[FailedCheck]


OVERDUE = "overdue"
"""Takes the place of the verdict of a check that has no recent result because it times out."""


_REPEATED_BY = {"failover_possible": Kind.COVERAGE, "keeper": Kind.KEEPER}
"""The checks that fail whenever there is a problem of the given kind."""


_CHECKS = {
    OVERDUE: "Some checks time out: see `failoverd check`.",
    "breaking_differences": (
        f"A standby differs from the primary: see `failoverd diff{CLUSTER_OPTION}`."
    ),
}


_HARMFUL_NOW = frozenset({"archiver", "synchronous_commit", "writable_databases"})
"""The checks whose warnings need no further event to do harm. They precede the other warnings."""


def silent_nodes(machine: Machine, policy: Policy) -> set[NodeName]:
    """Return the standbys that commits wait for in vain, and of which nothing answers."""
    awaited = map(machine.view.report, awaited_standbys(machine, policy))
    return {report.name for report in awaited if not (report.heard or report.host.look.ok)}


def check_problems(
    failed: FailedChecks | None, known: Sequence[Problem], silent: set[NodeName]
) -> list[Problem]:
    """Return a problem for each failed check that does not merely repeat a known problem."""
    running = Problem(Kind.STARTING, Level.PENDING, "The checks are running.", "checks")
    if failed is None:
        return [running]
    failed = [replace(c, name=OVERDUE) if c.verdict == OVERDUE else c for c in failed]
    kinds = {problem.kind for problem in known}
    of_node = (Kind.NODE, Kind.REPLICATION, Kind.DISK_FULL, Kind.SAFEGUARD)
    broken = {p.subject for p in known if p.kind in of_node and p.subject}
    broken |= silent if Kind.COMMITS_HANG in kinds else set()
    measured = {problem.subject for problem in known if problem.kind is Kind.DISK_FULL}
    full = {c.node for c in failed if c.name == "disk_space" and c.node and not c.hazard}
    if "" in measured:  # The journal's disk is full.
        failed = [check for check in failed if check.name != "state_dir"]
    news = [
        check
        for check in failed
        if check.node not in broken and _REPEATED_BY.get(check.name) not in kinds
        if check.verdict != Verdict.UNKNOWN
    ]
    names = {check.name for check in news if not check.hazard} - {"disk_space"}
    hazards = [_hazard_problem(check) for check in news if check.hazard]
    hazards.sort(key=lambda problem: problem.subject not in _HARMFUL_NOW)
    if not (known or full or names or hazards):
        return [running] if failed else []
    return [
        *(
            Problem(Kind.DISK_FULL, Level.CRITICAL, f"The disk of {node} is nearly full.", node)
            for node in sorted(full - measured)
        ),
        *(
            Problem(Kind.CHECK, Level.DEGRADED, _CHECKS.get(name, f"The check {name} fails."), name)
            for name in sorted(names)
        ),
        *dict.fromkeys(hazards),
    ]


def _hazard_problem(check: FailedCheck) -> Problem:
    lines = [
        f"{check.node}: {check.sentence}" if check.node else check.sentence,
        *(f"  fix: {fix}" for fix in check.fix.splitlines()),
        f"  To accept the risk instead, add {acceptance_key(check.name)} to accept_differences.",
    ]
    return Problem(Kind.CHECK, Level.DEGRADED, check.hazard, check.name, hint="\n".join(lines))

"""Run all readiness checks, which determine whether a failover could succeed right now.

A failure on one standby is only a warning if another standby has no failures and could take over.
"""

from collections.abc import Iterator
from dataclasses import replace

from failoverd.core.diagnosis.standby_condition import has_stream
from failoverd.core.facts.acceptance import is_accepted
from failoverd.core.facts.cluster import Outcome
from failoverd.core.facts.values import NodeName
from failoverd.core.readiness import access_checks as access
from failoverd.core.readiness import client_checks as client
from failoverd.core.readiness import cluster_checks as cluster
from failoverd.core.readiness import difference_checks as difference
from failoverd.core.readiness import host_checks as host
from failoverd.core.readiness import keeper_checks as keeper
from failoverd.core.readiness import name_checks, neighbor_checks, site_checks, slot_survival
from failoverd.core.readiness import recovery_checks as recovery
from failoverd.core.readiness import rehearsal_checks as rehearsal
from failoverd.core.readiness import removal_checks as removal
from failoverd.core.readiness import role_checks as role
from failoverd.core.readiness import server_checks as server
from failoverd.core.readiness import session_checks as session
from failoverd.core.readiness import standby_checks as standby
from failoverd.core.readiness import unreplicated_checks as unreplicated
from failoverd.core.readiness.concerns import acceptance_key, hazard
from failoverd.core.readiness.fixes import here
from failoverd.core.readiness.ownership import owners_fixes
from failoverd.core.readiness.survey import Check, OfCluster, Row, Survey, Verdict, fails, not_known
from failoverd.core.readiness.timeouts import with_timeouts

ROWS: tuple[Row, ...] = (
    *name_checks.ROWS, *access.REACH_ROWS, *host.HOST_ROWS, *server.ROWS, *standby.ROWS,
    *difference.ROWS,    *unreplicated.ROWS, *slot_survival.ROWS, *rehearsal.ROWS, *role.ROWS,
    *cluster.ROWS, *session.ROWS, *keeper.ROWS, *client.ROWS, *recovery.ROWS, *site_checks.ROWS,
    *neighbor_checks.ROWS, *removal.ROWS,
)  # fmt: skip

NAMES = tuple(row.judge.__name__ for row in ROWS)


def run_checks(survey: Survey) -> tuple[Check, ...]:
    """Run every check that applies, in table order."""
    checks = tuple(check for row in ROWS for check in _results(row, survey))
    checks = tuple(replace(check, fixes=owners_fixes(check.fixes, survey)) for check in checks)
    checks = tuple(_without_refused_fixes(check, survey) for check in checks)
    return tuple(_excuse(check, survey) for check in _downgrade(checks, survey))


def _without_refused_fixes(check: Check, survey: Survey) -> Check:
    """Refer to the steps of the status instead of a command that would not work now."""
    if survey.refused_commands.isdisjoint(fix.command for fix in check.fixes):
        return check
    instead = here("failoverd status", "it shows the next step")
    fixes = (instead if fix.command in survey.refused_commands else fix for fix in check.fixes)
    return replace(check, fixes=tuple(dict.fromkeys(fixes)))


def _excuse(check: Check, survey: Survey) -> Check:
    """Keep a hazard out of the verdict if it was accepted, or cannot matter on this node."""
    if check.concern is None:
        return check
    is_replica = check.node in survey.standbys and survey.policy.nodes[NodeName(check.node)].never
    is_excused = (is_replica and check.concern.as_primary) or is_accepted(
        acceptance_key(check.name), survey.accepted_differences
    )
    return replace(check, is_problem=False) if is_excused else check


def _results(row: Row, survey: Survey) -> Iterator[Check]:
    name = row.judge.__name__
    if isinstance(row, OfCluster):
        result = row.judge(survey)
        if result is not None:
            yield with_timeouts(_respect_hold(replace(result, name=name), survey), row, survey)
        return
    for node in sorted(survey.policy.nodes):
        result = row.judged(survey, node)
        if result is None:
            continue
        is_full = name == "disk_space" and result.failed  # That would keep it from rejoining.
        is_upgraded = node in survey.awaiting_upgrade or node in survey.to_add_again
        if is_upgraded and not is_full and name != "ssh_host_key":
            # Each check would advise its own repair for what is only the other major version.
            problem, fix = "the major upgrade of this node is not finished", "failoverd setup"
            if node in survey.to_add_again:
                problem, fix = "this node's major upgrade was abandoned", f"failoverd add {node}"
            result = fails(problem, here(fix)) if name == "sql" else not_known(problem)
            yield replace(result, name=name, node=node)
        elif _is_out_of_service(survey, node) and not is_full and row not in access.REACH_ROWS:
            # The reachability checks report that it is fenced, and other advice could do harm.
            result = not_known("this node is out of service until it has rejoined as a standby")
            yield replace(result, name=name, node=node)
        elif node in survey.preserved and not is_full and row not in access.REACH_ROWS:
            result = not_known("this standby keeps the earlier data; see failoverd status")
            yield replace(result, name=name, node=node)
        else:
            result = _respect_hold(replace(result, name=name, node=node), survey)
            yield with_timeouts(result, row, survey)


def _respect_hold(check: Check, survey: Survey) -> Check:
    """Replace advice that would undo what a restore or an upgrade does on purpose."""
    is_primary = check.node == survey.primary
    if check.name == "synchronous":
        is_intended = is_primary and (survey.is_held or bool(survey.preserved))
    elif check.name == "sql" and survey.primary is not None:
        is_stopped = survey.server_look(survey.primary).outcome is Outcome.REFUSED
        is_intended = survey.is_held and is_primary and is_stopped
    else:
        is_intended = survey.is_held and check.name == "failover_possible"
    fix = here("failoverd status", "it shows how to finish the restore or upgrade")
    return replace(check, fixes=(fix,)) if is_intended and check.fixes else check


def _is_out_of_service(survey: Survey, node: NodeName) -> bool:
    """Return whether the node is fenced, and does not yet stream from the primary again."""
    return node in survey.fenced and not has_stream(survey.view.server(node))


def _downgrade(checks: tuple[Check, ...], survey: Survey) -> Iterator[Check]:
    # A failover may promote a standby even if it differs from the primary. Those failures therefore
    # stay failures, even if another standby is better.
    disqualifying = [
        check for check in checks if check.failed and check.name not in difference.NOT_IN_ELECTION
    ]
    failed = {check.node for check in disqualifying}
    in_maintenance = survey.memory.maintenance
    eligible = [
        name
        for name in survey.standbys
        if name not in failed and name not in in_maintenance and not survey.policy.nodes[name].never
    ]
    for check in checks:
        if check.node in in_maintenance and check.name not in ALONE:
            message = f"{check.sentence} (in maintenance)"
            yield replace(check, verdict=Verdict.PASS, sentence=message, fixes=())
            continue
        replaceable = (
            check in disqualifying and check.node in survey.standbys and check.name not in ALONE
        )
        others = [name for name in eligible if name != check.node]
        if replaceable and others and survey.primary is not None and not check.endangers_cluster:
            message = f"{check.sentence} ({' or '.join(others)} could take over)"
            yield _as_warning(check, message)
        else:
            yield check


_POLLED = frozenset({"sql", "streaming", "lag"})
"""The checks of a standby whose faults the verdict takes from the polls."""


def _as_warning(failure: Check, sentence: str) -> Check:
    """Return a standby's failure as a warning, which is a hazard since the standby is unusable."""
    warning = replace(failure, verdict=Verdict.WARN, sentence=sentence, is_downgraded=True)
    if failure.name in _POLLED:
        return warning
    headline = f"The check {failure.name} fails on {{node}}."
    return replace(
        warning, is_problem=True, concern=hazard(failure.name, headline, as_primary=True)
    )


ALONE = frozenset({"other_failoverd", "other_manager", "node_address", "replication_login"})
"""The checks whose failure on any one node endangers the whole cluster.

Such a failure is not reduced to a warning because another standby could take over.
"""


def failing(checks: tuple[Check, ...]) -> frozenset[str]:
    """Return the names of the checks that fail on any node."""
    return frozenset(check.name for check in checks if check.failed)

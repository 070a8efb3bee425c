"""Decide whether a standby could be promoted at all, and from which WAL position.

PostgreSQL pauses replay on a standby whose settings are lower than the primary's, and a promotion
would shut that server down, so it is excluded. Replay paused by a user is not an obstacle, because
the promotion resumes it. Source: PostgreSQL documentation, "Administrator's Overview" (Hot
Standby).
"""

from collections.abc import Mapping

from failoverd.core.diagnosis.memory import Memory
from failoverd.core.diagnosis.standby_history import Departure, own_timeline, position_on_history
from failoverd.core.diagnosis.starting_standby import is_replaying_own_wal
from failoverd.core.facts.cluster import ClusterView, NodeReport, Outcome, ServerFacts
from failoverd.core.facts.divergence import Divergence
from failoverd.core.facts.evidence import Frozen
from failoverd.core.facts.values import Lsn, NodeName


def eligible_position(
    report: NodeReport,
    memory: Memory,
    frozen: Mapping[NodeName, Frozen] | None,
    *,
    salvaged: bool = False,
    divergence: Divergence | None = None,
) -> Lsn | Departure | str:
    """Return the standby's position on the primary's history, or why it cannot be promoted.

    A `Departure` means that it could be promoted, but has left that history.

    `frozen` holds the position at which the standby was detached. A preview passes None and uses
    the last observed position. `salvaged` means that missing WAL will be copied to the standby, so
    its position need not be known yet, unless that could lie beyond a fork.
    """
    server = report.server or (report.last_server if frozen is not None else None)
    if server is None:
        how = "" if report.fresh.ok else f" ({report.fresh.outcome.words})"
        return f"is not responding{how}"
    if frozen is None and report.is_shutting_down:
        return "is shutting down"
    detached = None if frozen is None else frozen.get(report.name)
    timeline = own_timeline(report, memory, detached)
    unfit = why_ineligible(server, memory)
    if unfit is None and not timeline:
        unfit = "has not shown its timeline, because its host does not respond"
    if unfit is None and not (salvaged and timeline == memory.timeline):
        unfit = _why_position_unknown(server, report, memory)
    if unfit is not None:
        return unfit
    if frozen is None and server.received_lsn is None:
        return "does not report its WAL position"
    if frozen is not None and detached is None:
        return memory.forked.get(report.name, "was not disconnected from the old primary")
    return position_on_history(report, memory, detached, divergence)


SUSPENDED = frozenset("Tt")
"""Process states that mean suspended by SIGSTOP or a debugger. Source: proc_pid_stat(5)."""


def postmaster_suspended(report: NodeReport) -> str | None:
    """Return a message that rules out a standby whose postmaster is suspended, or else None.

    Such a standby may still answer on an open session. It cannot be promoted, however, because
    reloads and promotions are signals to the postmaster (SIGHUP, SIGUSR1). Source:
    src/backend/postmaster/postmaster.c.
    """
    facts = report.host.facts if report.host_of_now else None
    if facts is None or report.fresh.outcome is not Outcome.TIMED_OUT:
        return None
    if dict(facts.processes).get(facts.postmaster_pid or 0) not in SUSPENDED:
        return None
    return "is suspended (SIGSTOP) and cannot be promoted until it resumes"


_PROMPT_REFUSAL_S = 0.25


def logins_locked(report: NodeReport) -> str | None:
    """Return a message that rules out a standby whose logins wait for a lock, or else None.

    Such a standby answers on an open session, but a freeze needs a new one. A login that has
    waited and is then refused shows that the server has ended since that answer.
    """
    login = report.fresh
    if login.outcome is Outcome.REFUSED and login.ended_at - login.began_at > _PROMPT_REFUSAL_S:
        return f"is not responding ({login.outcome.words})"
    return "accepts no new sessions, which wait for a lock" if report.logins_wait else None


def ssh_refused(report: NodeReport) -> str | None:
    """Return a message that rules out a standby that answers but could not be frozen, or None."""
    is_refused = report.server is not None and report.host.look.outcome is Outcome.MISCONFIGURED
    return "cannot be promoted, because failoverd has no SSH access to it" if is_refused else None


def why_ineligible(server: ServerFacts, memory: Memory) -> str | None:
    if not server.in_recovery:
        return "is not a standby: it accepts writes"
    if server.system_identifier != memory.system_identifier:
        return f"belongs to another cluster (system identifier {server.system_identifier})"
    if server.version // 10000 != memory.version // 10000:
        return f"runs PostgreSQL {server.version // 10000}, not {memory.version // 10000}"
    return why_it_would_stop(server, memory)


OTHER_COLLATION = "has another collation than the primary"
READ_ONLY = "has default_transaction_read_only on"


def why_unfit(name: NodeName, memory: Memory) -> str:
    """Return why the standby is known to give wrong results, or "" (rule 38).

    Its WAL is intact, so it still acknowledges commits, and can supply them to another standby.
    """
    if name in memory.lacking_data:
        return "lacks table data that the primary has"
    return OTHER_COLLATION if name in memory.other_collations else ""


def stays_read_only(name: NodeName, view: ClusterView, memory: Memory) -> bool:
    """Return whether the standby would reject writes that the primary has accepted."""
    standby, primary = (
        view.report(node).server or view.report(node).last_server
        for node in (name, memory.primary or name)
    )
    return standby is not None and standby.stays_read_only and not (primary and primary.read_only)


def why_it_would_stop(server: ServerFacts, memory: Memory) -> str | None:
    """Return why promoting this standby would shut it down, or None if it would not.

    A promotion shuts a standby down if a setting such as `max_connections` is lower than on the
    primary, or if its recovery target has not been reached. Source:
    src/backend/access/transam/xlogrecovery.c, "recovery ended before configured recovery target was
    reached".
    """
    if server.recovery_target:
        return (
            "has a recovery target and would shut down if promoted (remove the target with ALTER"
            " SYSTEM RESET)"
        )
    required = dict(memory.required)
    if below := limits_below(server, required):
        return f"would shut down if promoted ({below[0]})"
    if server.replay_paused and not (required and server.limits):
        return "has paused WAL replay for an unknown reason"
    return None


def limits_below(server: ServerFacts, required: Mapping[str, int]) -> list[str]:
    """Describe each setting that is too low for a standby to follow a primary with these values."""
    return [
        f"{name} is {value} on this standby, but {required[name]} on the primary"
        for name, value in server.limits
        if value < required.get(name, value)
    ]


def _why_position_unknown(server: ServerFacts, report: NodeReport, memory: Memory) -> str | None:
    """Return why a restarted standby cannot be promoted yet: its WAL position is unknown.

    After a restart, a standby reports less WAL than it has until it has replayed all of it.
    """
    is_replaying = is_replaying_own_wal(server, report, memory)
    return "was restarted and is still replaying its local WAL" if is_replaying else None

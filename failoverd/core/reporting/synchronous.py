"""Describe the keeper, and why commits wait, in the same words for status, checks and notices."""

from __future__ import annotations

from failoverd.core.facts.keeper import KEEPER, KeeperReport, KeeperState, is_keeper
from failoverd.core.facts.sync_guarantee import parse_setting
from failoverd.core.failover.kept_wal import observed_keeper
from failoverd.core.failover.sync_setting import is_strict
from failoverd.core.policy import Mode, Policy
from failoverd.core.readiness.fixes import RELOAD, Fix, as_postgres, here, psql
from failoverd.core.reconcile.keeper import standbys_served_by_keeper
from failoverd.core.reporting.outage import acknowledging_senders
from failoverd.core.state.machine import Machine, mode_of
from failoverd.text import listed, shell_word

NOT_STARTED = KeeperReport(KeeperState.CONNECTING, detail="its process is starting")

_STATE_WORDS = {
    KeeperState.CONNECTING: "is not connected",
    KeeperState.GAP: "has a gap",
}


def keeper_report(machine: Machine, policy: Policy) -> KeeperReport | None:
    """Return the keeper's latest report, or None if no keeper is configured."""
    return (machine.keeper_seen or NOT_STARTED) if policy.keeper else None


def keeper_state_text(report: KeeperReport) -> str:
    words = _STATE_WORDS.get(report.state, f"is {report.state}")
    return f"{KEEPER} {words}{f' ({report.detail})' if report.detail else ''}"


def exclusive_bytes(machine: Machine, policy: Policy) -> int:
    """Return how much of the keeper's WAL no standby is known to have."""
    wal = observed_keeper(machine)
    if wal is None:
        return 0
    reports = map(machine.view.report, standbys_served_by_keeper(machine, policy))
    servers = filter(None, (report.server or report.last_server for report in reports))
    received = [server.received_lsn for server in servers if server.in_recovery]
    return max(0, wal.end - max([wal.start, *filter(None, [machine.memory.keep_from, *received])]))


def keeper_fix(machine: Machine, policy: Policy) -> Fix | None:
    """Return what makes the keeper stream again, or None if it needs nothing."""
    report = keeper_report(machine, policy)
    standbys = standbys_served_by_keeper(machine, policy)
    match report and report.state:
        case KeeperState.FULL:
            catch_up = f"let {' or '.join(standbys)} catch up, " if standbys else ""
            return here(f"{catch_up}free space on the keeper's disk, or raise keeper.max_size")
        case KeeperState.GAP:
            node = shell_word(standbys[0]) if standbys else "NODE"
            return here(f"failoverd rebuild {node}")
        case KeeperState.FAILING:
            return here("repair the keeper's directory or its disk")
        case KeeperState.CONNECTING:
            return here("let failoverd's host log in to the primary as the replication role")
        case _:
            return None


def set_aside_text(directories: tuple[str, ...]) -> str:
    return f"{KEEPER} has moved WAL that the primary lacks to {listed(directories)}"


SET_ASIDE_FIX = "inspect that WAL for lost commits with pg_waldump, then delete it"


def why_commits_wait(machine: Machine, policy: Policy) -> str:
    """Name each receiver in `synchronous_standby_names` that does not acknowledge commits."""
    memory, server = machine.memory, machine.view.server(machine.memory.primary)
    required = server and parse_setting(server.synchronous_standby_names)
    if server is None or required is None:
        return ""
    working = {sender.application_name.lower() for sender in acknowledging_senders(machine, server)}
    reasons = [
        f"{node} {'is not streaming' if machine.view.report(node).heard else 'is down'}"
        for node in sorted(policy.nodes.keys() - {memory.primary})
        if required.covers(name := memory.name_on_primary(node)) and name.lower() not in working
    ]
    report = keeper_report(machine, policy)
    if report is not None and not any(map(is_keeper, working)):
        is_streaming = report.state is KeeperState.STREAMING
        reasons.append(f"{KEEPER} has not caught up" if is_streaming else keeper_state_text(report))
    return ", and ".join(reasons)


def way_to_release_commits(machine: Machine, policy: Policy) -> Fix | None:
    """Return how to allow asynchronous commits, or None unless `strict` is what makes them wait."""
    primary = machine.memory.primary
    if primary is None or not policy.synchronous_strict:
        return None
    if machine.paused_by is not None or mode_of(machine, policy) is Mode.OBSERVE:
        return as_postgres(primary, psql("alter system set synchronous_standby_names = ''", RELOAD))
    return here("failoverd relax --for 1h") if is_strict(machine, policy) else None


def relaxation_end_text(before: Machine, after: Machine, policy: Policy) -> str:
    """Describe the end of `failoverd relax` between two cluster states, or return ""."""
    if before.relaxed is None or after.relaxed is not None:
        return ""
    ended = f"The period in which {before.relaxed.by} allowed asynchronous commits has ended"
    return f"{ended}: synchronous is strict again." if policy.synchronous_strict else f"{ended}."

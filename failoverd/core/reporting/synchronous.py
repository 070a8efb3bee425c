"""Work out what the keeper holds and needs, why commits wait, and what would release them."""

from failoverd.core.diagnosis.restores import shrunken_wal
from failoverd.core.facts.clear_setting import clear_setting_command, last_facts
from failoverd.core.facts.cluster import ServerFacts
from failoverd.core.facts.keeper import KEEPER, KeeperReport, KeeperState, is_keeper
from failoverd.core.facts.keeper_text import SET_ASIDE_FIX, keeper_state_text
from failoverd.core.facts.sync_guarantee import SYNCHRONOUS, parse_setting
from failoverd.core.facts.values import Lsn, NodeName
from failoverd.core.failover.kept_wal import keeper_name, observed_keeper
from failoverd.core.failover.presumed_primary import with_presumed_primary
from failoverd.core.failover.salvage import ATTEMPTS
from failoverd.core.failover.sync_setting import is_strict, may_lower_setting, strict_receivers
from failoverd.core.policy import Mode, Policy
from failoverd.core.reconcile.keeper import last_position, standbys_served_by_keeper
from failoverd.core.reporting.outage import lacks_synchronous_standbys, working_senders
from failoverd.core.state.effects import Salvage
from failoverd.core.state.events import Event, Replied
from failoverd.core.state.machine import Machine, mode_of
from failoverd.core.state.results import Salvaged
from failoverd.text import shell_word, size, they

NOT_STARTED = KeeperReport(KeeperState.CONNECTING, detail="its process is starting")


def keeper_report(machine: Machine, policy: Policy) -> KeeperReport | None:
    """Return the keeper's latest report, or None if no keeper is configured."""
    return (machine.keeper_seen or NOT_STARTED) if policy.keeper else None


def keeper_lag_bytes(machine: Machine) -> int | None:
    """Return how much of the primary's WAL the keeper lacks, or None if that is unknown.

    The primary's row comes first, because the keeper's own report can be a second older.
    """
    primary, wal = machine.view.server(machine.memory.primary), observed_keeper(machine)
    if primary is None or primary.written_lsn is None or wal is None:
        return None
    rows = (row for row in primary.senders if row.application_name == wal.name)
    end = max([wal.end, *(row.flush_lsn for row in rows if row.flush_lsn is not None)])
    return max(0, primary.written_lsn - end)


def exclusive_bytes(machine: Machine, policy: Policy) -> int:
    """Return how much of the keeper's WAL no standby is known to have."""
    machine = with_presumed_primary(machine, policy)
    wal = observed_keeper(machine)
    return 0 if wal is None else max(0, wal.end - max([wal.start, *_on_standbys(machine, policy)]))


def dropped_bytes(machine: Machine, policy: Policy) -> int | None:
    """Return how much WAL lies between the standbys' and the keeper's, or None if unknown."""
    machine = with_presumed_primary(machine, policy)
    wal, primary = observed_keeper(machine), machine.view.server(machine.memory.primary)
    positions, standbys = _on_standbys(machine, policy), standbys_served_by_keeper(machine, policy)
    if primary is not None:
        positions += filter(None, (last_position(machine, primary, node) for node in standbys))
    return max(0, wal.start - max(positions)) if wal and positions else None


def _on_standbys(machine: Machine, policy: Policy) -> list[Lsn]:
    """Return the positions up to which a standby is known to have the WAL."""
    memory, view = machine.memory, machine.view
    reports = map(view.report, standbys_served_by_keeper(machine, policy))
    received = {
        report.name: server.received_lsn
        for report in reports
        if (server := report.server or report.last_server)
        and server.in_recovery
        and server.received_lsn
    }
    # A standby that was restored from an image no longer has the WAL up to `keep_from`.
    is_restored = any(view.server(node) for node in shrunken_wal(received, memory, view))
    keep_from = None if is_restored else memory.keep_from
    return [*filter(None, [keep_from]), *received.values()]


def bytes_from_keeper(event: Event) -> int:
    """Return how much WAL was copied from the keeper, if the event completes such a copy."""
    match event:
        case Replied(effect=Salvage() as copy, result=Salvaged() as done) if copy.source == KEEPER:
            # A slow copy takes several attempts, and the last one counts only its own bytes.
            if 0 < copy.attempt < ATTEMPTS and done.end and copy.position:
                return max(0, done.end.end - copy.position)
            return done.carried_bytes
        case _:
            return 0


def keeper_fix(machine: Machine, policy: Policy) -> str:
    """Return what makes the keeper stream again, or "" if it needs nothing."""
    report = keeper_report(machine, policy)
    standbys = standbys_served_by_keeper(machine, policy)
    match report and report.state:
        case KeeperState.FULL if report and report.set_aside:
            return f"{report.set_aside[0]} takes up room, so {SET_ASIDE_FIX}"
        case KeeperState.FULL:
            catch_up = f"let {' or '.join(standbys)} catch up, or " if standbys else ""
            if report and report.is_at_max_size:
                return f"{catch_up}raise keeper.max_size and run `failoverd reload`"
            return f"{catch_up}free space on the keeper's disk"
        case KeeperState.GAP:
            node = shell_word(standbys[0]) if standbys else "NODE"
            return f"failoverd rebuild {node}"
        case KeeperState.FAILING:
            return "repair the keeper's directory or its disk"
        case KeeperState.CONNECTING if report and report.detail and report is not NOT_STARTED:
            fix = "let failoverd's host log in to the primary as the replication role"
            return fix if machine.view.server(machine.memory.primary) else ""
        case _:
            return ""


def _acknowledging_names(machine: Machine, primary: ServerFacts) -> set[str]:
    senders = working_senders(machine, primary)
    return {s.application_name.lower() for s in senders if s.sync_state in SYNCHRONOUS}


def awaited_standbys(machine: Machine, policy: Policy) -> list[NodeName]:
    """Return the standbys in `synchronous_standby_names` that do not acknowledge commits."""
    memory, server = machine.memory, machine.view.server(machine.memory.primary)
    required = None if server is None else parse_setting(server.synchronous_standby_names)
    if server is None or required is None:
        return []
    working = _acknowledging_names(machine, server)
    working |= {s.application_name.lower() for s in server.senders if s.sync_state == "potential"}
    return [
        node
        for node in sorted(policy.nodes.keys() - {memory.primary})
        if required.covers(name := memory.name_on_primary(node)) and name.lower() not in working
    ]


def why_commits_wait(machine: Machine, policy: Policy) -> str:
    """Name each receiver in `synchronous_standby_names` that does not acknowledge commits."""
    server = machine.view.server(machine.memory.primary)
    if server is None or not server.synchronous_standby_names:
        return ""
    working = _acknowledging_names(machine, server)
    by_state: dict[str, list[str]] = {}
    for node in awaited_standbys(machine, policy):
        state = "not streaming" if machine.view.report(node).heard else "down"
        by_state.setdefault(state, []).append(node)
    reasons = [f"{they(nodes, 'is', 'are')} {state}" for state, nodes in by_state.items()]
    report = keeper_report(machine, policy)
    if report is not None and not any(map(is_keeper, working)):
        is_streaming = report.state is KeeperState.STREAMING
        reasons.append(f"{KEEPER} has not caught up" if is_streaming else keeper_state_text(report))
    return ", and ".join(reasons)


def command_by_hand(machine: Machine) -> str:
    """Return the command that allows asynchronous commits on the primary without the daemon."""
    primary = machine.memory.primary or "the primary"
    return clear_setting_command(primary, last_facts(machine.view, primary))


def way_to_release_commits(machine: Machine, policy: Policy) -> str:
    """Return how to allow asynchronous commits, or "" unless `strict` is what makes them wait."""
    primary = machine.memory.primary
    if primary is None or not policy.synchronous_strict:
        return ""
    is_passive = machine.paused_by is not None or mode_of(machine, policy) is Mode.OBSERVE
    if is_passive or machine.view.journal_failing:
        return command_by_hand(machine)
    return "failoverd relax --for 1h" if is_strict(machine, policy) else ""


def command_for_waiting_commits(machine: Machine, policy: Policy) -> str:
    """Return the command that releases waiting commits, whatever makes them wait.

    There is none while the primary may be replaced, because the released commits would be lost.
    """
    primary = machine.memory.primary
    if primary is None or machine.in_procedure or machine.other_writers:
        return ""
    return way_to_release_commits(machine, policy) or command_by_hand(machine)


def strict_warning(machine: Machine, policy: Policy) -> str:
    """Say that commits, which do not wait now, will once `strict` is enforced, or return ""."""
    primary = machine.memory.primary
    if primary is None or not policy.synchronous_strict:
        return ""
    server = machine.primary_report.server or machine.primary_report.last_server
    if server is None:
        return ""
    names = {
        keeper_name(machine) if node == KEEPER else machine.memory.name_on_primary(node).lower()
        for node in strict_receivers(policy, primary)
    }
    senders = working_senders(machine, server)
    count = sum(s.streams and s.application_name.lower() in names for s in senders)
    if count >= policy.synchronous_count or lacks_synchronous_standbys(machine):
        return ""
    return f"Commits on {primary} will wait, because too few standbys or keepers are streaming"


def foreseen_wait(machine: Machine, policy: Policy) -> str:
    """Say what would make commits wait although failoverd runs, or once its host fails, or ""."""
    if machine.relaxed is not None and (warning := strict_warning(machine, policy)):
        return f"{warning}. That begins when `failoverd relax` ends."
    server, keeper = machine.view.server(machine.memory.primary), machine.keeper_seen
    required = None if server is None else parse_setting(server.synchronous_standby_names)
    if server is None or server.in_recovery or required is None or not policy.synchronous_managed:
        return ""
    working = _acknowledging_names(machine, server)
    standbys = sorted(name for name in working if not is_keeper(name))
    is_passive = machine.paused_by is not None or mode_of(machine, policy) is Mode.OBSERVE
    adapts = may_lower_setting(machine, policy) and not (is_passive or machine.view.journal_failing)
    if len(working) != required.count:
        return ""
    if keeper is None or len(standbys) == len(working):
        return "" if adapts else f"Commits will wait if {' or '.join(standbys)} fails."
    if adapts:
        return "Commits depend on the keeper, so they will wait if failoverd's host fails."
    fills = machine.memory.keep_from is not None and keeper.room_bytes
    room = f", or after another {size(keeper.room_bytes)} of WAL" if fills else ""
    return f"Commits depend on the keeper, so they will wait if failoverd's host goes down{room}."

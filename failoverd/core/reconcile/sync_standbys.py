"""Keep `synchronous_standby_names` at the value that failover/sync_setting.py chooses.

A receiver is removed once it has failed to keep up for as long as the primary's failure threshold,
and added as soon as it streams again. If commits may then be acknowledged that no receiver has, the
journal first records that the synchronous guarantee has ended (failover/fallback.py). Source:
PostgreSQL documentation, "Synchronous Replication".

Nobody adds a receiver during a pause or after the daemon has stopped, so both begin by putting all
of them back. A pause does that once, and then leaves the setting to the operator. A daemon that
stops also falls back if commits need the keeper, because its host may be shutting down.
"""

from dataclasses import replace

from failoverd.core.diagnosis.streaming import streams_on
from failoverd.core.facts.cluster import ServerFacts
from failoverd.core.facts.keeper import KEEPER, is_keeper
from failoverd.core.facts.sync_guarantee import (
    SyncChange,
    SyncGuarantee,
    parse_setting,
)
from failoverd.core.facts.values import NodeName
from failoverd.core.failover.default_replication import is_operators_own
from failoverd.core.failover.fallback import may_fall_back, with_fallback
from failoverd.core.failover.kept_wal import keeper_name
from failoverd.core.failover.sync_setting import (
    NOBODY,
    format_setting,
    may_lower_setting,
    strict_receivers,
    sync_setting,
)
from failoverd.core.policy import Mode, Policy
from failoverd.core.reconcile.receiver_progress import (
    available_receivers,
    awaits_keepers_name,
    note_progress,
    standbys_that_keep_up,
    waits_for_replay,
)
from failoverd.core.state.events import DaemonStops, Event
from failoverd.core.state.machine import Machine, mode_of
from failoverd.core.state.states import Paused, Starting


def update_sync_standbys(machine: Machine, policy: Policy) -> Machine:
    """Request a change of synchronous_standby_names if the latest poll calls for one."""
    if machine.memory.primary is None:
        return _with_change(machine, None)
    report = machine.primary_report
    if report.server is None or not report.writable or not report.round:
        return machine if policy.synchronous_managed else _with_change(machine, None)
    current = report.server.synchronous_standby_names
    if policy.synchronous_managed:
        machine = note_progress(machine, report.server, policy)
        if awaits_keepers_name(machine, report.server, policy):
            return machine
        if machine.restores_receivers and isinstance(machine.state, Paused | Starting):
            return machine
        wanted = _wanted_setting(machine, report.server, policy)
    else:
        wanted = _without_keeper(current)
    if _requirement(current) != _requirement(wanted):
        return _request(machine, policy, current, wanted)
    if not _manages_setting(machine, policy) or _is_overwritten(machine, current):
        machine = _confirm_in_force(machine, report.server)
    promise = machine.memory.promise
    is_in_doubt = promise is not None and (promise.pending or promise.void)
    if is_in_doubt and _manages_setting(machine, policy) and not machine.paused_by:
        # A change that is no longer wanted may still take effect, unless it is overwritten.
        return _with_change(machine, _change_to(machine, current, lowers=False))
    return _with_change(machine, _dormant_change(machine, policy))


def _wanted_setting(machine: Machine, primary: ServerFacts, policy: Policy) -> str:
    current, available = (
        primary.synchronous_standby_names,
        available_receivers(machine, primary, policy),
    )
    wanted = sync_setting(machine, policy, machine.primary_report.name, available)
    if _is_fallback(current, wanted, machine, policy) and not may_fall_back(machine, policy):
        return current
    is_put_off = isinstance(machine.state, Paused) and _only_removes_names(current, wanted)
    return current if is_put_off else wanted


def _is_fallback(current: str, wanted: str, machine: Machine, policy: Policy) -> bool:
    """Return whether commits would wait for fewer receivers than now, and than configured."""
    count = _requirement(wanted)[0]
    is_lower = count < min(_requirement(current)[0], policy.synchronous_count)
    return is_lower and may_lower_setting(machine, policy)


def _is_overwritten(machine: Machine, current: str) -> bool:
    """Return whether the current value was written again before the latest probe began."""
    change = machine.synchronous
    if (
        change is None
        or change.written_at is None
        or (change.standby, change.names) != (None, current)
    ):
        return False
    return change.written_at < machine.primary_report.began_at


def setting_without_keeper(machine: Machine, policy: Policy) -> str | None:
    """Return the fallback that commits need before the keeper's host may go down, or None."""
    server = machine.view.server(machine.memory.primary)
    if (
        server is None
        or server.in_recovery
        or not (policy.keeper and may_fall_back(machine, policy))
    ):
        return None
    standbys = standbys_that_keep_up(machine, server, policy)
    wanted = sync_setting(machine, policy, machine.primary_report.name, standbys)
    change = machine.synchronous
    requested = change.names if change is not None and change.standby is None else ""
    settings = server.synchronous_standby_names, requested
    return wanted if any(_is_fallback(s, wanted, machine, policy) for s in settings) else None


def restore_receivers(before: Machine, machine: Machine, event: Event, policy: Policy) -> Machine:
    """Request the full list of receivers when a pause begins or the last daemon stops."""
    is_due = machine.paused_by is not None and _manages_setting(machine, policy)
    is_due = is_due and (machine.restores_receivers or before.paused_by is None)
    if is_due != machine.restores_receivers:
        machine = replace(machine, restores_receivers=is_due)
    is_paused = isinstance(machine.state, Paused)
    is_last = isinstance(event, DaemonStops) and not machine.view.daemons
    if not (is_due if is_paused else is_last and _manages_setting(machine, policy)):
        return machine
    server, change = machine.view.server(machine.memory.primary), machine.synchronous
    if server is None or server.in_recovery or machine.in_procedure:
        return _with_change(machine, None) if is_paused else machine
    current = server.synchronous_standby_names
    # The last probe does not show a change that is in flight.
    is_new, promise = not isinstance(before.state, Paused), machine.memory.promise
    is_final = isinstance(event, DaemonStops) and not event.is_restart
    if is_final and (lowered := setting_without_keeper(machine, policy)) is not None:
        latest = lowered
    elif change is not None and change.standby is None and (is_new or not change.attempt):
        latest = change.names
    elif unnamed_receivers(machine, policy) or (change and promise and promise.pending):
        latest = current
    else:
        return replace(machine, restores_receivers=is_due and not is_paused, synchronous=None)
    required = parse_setting(latest)
    if required is not None and (missing := _missing_from(latest, machine, policy)):
        latest = format_setting(required.count, sorted([*required.names, *missing.values()]))
    if change is not None and isinstance(event, DaemonStops):
        machine = replace(
            machine, synchronous=replace(change, retry_at=None)
        )  # No later try follows.
    return _request(machine, policy, current, latest)


def unnamed_receivers(machine: Machine, policy: Policy) -> list[NodeName]:
    """Return the receivers that could not acknowledge a commit if they returned now."""
    server = machine.view.server(machine.memory.primary)
    if server is None or server.in_recovery or not _manages_setting(machine, policy):
        return []
    return sorted(_missing_from(server.synchronous_standby_names, machine, policy))


def _only_removes_names(current: str, wanted: str) -> bool:
    (count, names), (wanted_count, wanted_names) = _requirement(current), _requirement(wanted)
    return count == wanted_count and wanted_names <= {*names, NOBODY}


def _manages_setting(machine: Machine, policy: Policy) -> bool:
    return policy.synchronous_managed and mode_of(machine, policy) is not Mode.OBSERVE


def _missing_from(setting: str, machine: Machine, policy: Policy) -> dict[NodeName, str]:
    """Return the name of each receiver that a setting lacks, if commits wait under it.

    A lost former primary cannot return without the daemon, and would only block a failover.
    """
    required = parse_setting(setting)
    names = {
        node: keeper_name(machine) if node == KEEPER else machine.memory.name_on_primary(node)
        for node in strict_receivers(policy, machine.primary_report.name)
        if not machine.kept_out(node) or machine.view.report(node).heard
    }
    return {n: name for n, name in names.items() if name and required and not required.covers(name)}


def _request(machine: Machine, policy: Policy, current: str, wanted: str) -> Machine:
    """Request a new setting for the primary, and record what that means for the guarantee."""
    (count, names), (wanted_count, wanted_names) = _requirement(current), _requirement(wanted)
    # After a name is removed, an earlier commit may be on none of the receivers that are left. A
    # failover then either honors both settings until they have caught up, or neither.
    lowers = wanted_count < count or not (policy.synchronous_managed or names <= wanted_names)
    if _is_fallback(current, wanted, machine, policy):
        machine = with_fallback(machine, needs_standby=waits_for_replay(machine))
    # A poll may replace the guarantee while the change is in flight, so it is marked every time.
    promise = machine.memory.promise
    if promise is not None and lowers:
        promise = replace(promise, void=True, earlier=None, pending="")
    elif promise is not None and wanted != current:
        promise = replace(promise, pending=wanted)
    change = _change_to(machine, wanted, lowers=lowers)
    return replace(machine, memory=replace(machine.memory, promise=promise), synchronous=change)


def _change_to(machine: Machine, wanted: str, *, lowers: bool) -> SyncChange:
    change = machine.synchronous
    if change is None or (change.standby, change.names) != (None, wanted):
        return SyncChange(wanted, lowers)
    return change


def _with_change(machine: Machine, change: SyncChange | None) -> Machine:
    return machine if change is machine.synchronous else replace(machine, synchronous=change)


def _dormant_change(machine: Machine, policy: Policy) -> SyncChange | None:
    """Return the next change of a standby's own setting, which applies once it is promoted.

    No promotion may be asynchronous, whoever makes it. Under `unmanaged`, a standby must not name
    the keeper, which may be gone by then. While `synchronous` is not written, an operator's value
    stays, and failoverd's is cleared once the operator has taken over the primary's.
    """
    for report in machine.view.others(machine.primary_report.name):
        server, node = report.server, report.name
        if server is None or not streams_on(server, machine.memory) or node in machine.jobs:
            continue
        current = server.synchronous_standby_names
        is_own = is_operators_own(current, is_new=not policy.synchronous_managed)
        if policy.synchronous_by_default and is_own:
            continue
        if policy.synchronous_managed:
            wanted = sync_setting(
                replace(machine, relaxed=None), policy, node, (*policy.nodes, KEEPER)
            )
        else:
            wanted = "" if policy.synchronous_by_default else _without_keeper(current)
        if node in policy.nodes and _requirement(current) != _requirement(wanted):
            change = machine.synchronous
            is_same = change is not None and (change.standby, change.names) == (node, wanted)
            return change if is_same else SyncChange(wanted, lowers=False, standby=node)
    return None


def _without_keeper(setting: str) -> str:
    """Return a setting without the keeper, which was removed from the configuration."""
    required = parse_setting(setting)
    if required is None or not any(map(is_keeper, required.names)):
        return setting
    names = [name for name in required.names if not is_keeper(name)]
    return format_setting(min(required.count, len(names)), names)


def _requirement(setting: str) -> tuple[int, frozenset[str]]:
    """Parse `synchronous_standby_names` into the required count and an unordered set of names."""
    parsed = parse_setting(setting)
    return (0, frozenset()) if parsed is None else (parsed.count, frozenset(parsed.names))


def _confirm_in_force(machine: Machine, server: ServerFacts) -> Machine:
    """Record that synchronous_standby_names has the wanted value.

    failoverd may have stopped assuming that every acknowledged commit is on a standby. If so, it
    makes that assumption again once enough standbys have flushed the primary's current WAL.
    """
    promise = machine.memory.promise
    if promise is not None and promise.void:
        restarted = SyncGuarantee(
            promise.standby_names, promise.synchronous, since=server.written_lsn
        )
        machine = replace(machine, memory=replace(machine.memory, promise=restarted))
    return machine

"""Implement `synchronous: managed`, in which commits wait only for standbys that keep up.

The setting is ANY k of those standbys. A standby is removed once it has failed to keep up for as
long as the primary's failure threshold. Before that, the journal records that the synchronous
guarantee has ended, because commits may then be acknowledged that no standby has. A standby that
streams again is added immediately. Source: PostgreSQL documentation, "Synchronous Replication".
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from failoverd.core.facts.cluster import NodeName, ServerFacts
from failoverd.core.facts.sync_guarantee import (
    ManagedStandbys,
    SyncChange,
    SyncGuarantee,
    parse_setting,
)
from failoverd.core.policy import Policy
from failoverd.core.state.machine import Machine
from failoverd.text import sql_identifier


def update_sync_standbys(machine: Machine, policy: Policy) -> Machine:
    """Request a change of synchronous_standby_names if the latest poll calls for one."""
    if not policy.synchronous_managed or machine.memory.primary is None:
        return replace(machine, synchronous=None) if machine.synchronous is not None else machine
    report = machine.primary_report
    if report.server is None or not report.writable or not report.round:
        return machine
    others = [node for node in policy.nodes if node != machine.memory.primary]
    keeping = {node: _keeps_up(node, others, report.server, machine) for node in others}
    if keeping != machine.memory.keeping:
        machine = replace(machine, memory=replace(machine.memory, keeping=keeping))
    wanted = _wanted_setting(machine, report.server, policy)
    current = report.server.synchronous_standby_names
    (count, names), (wanted_count, wanted_names) = _requirement(current), _requirement(wanted)
    if (count, names) == (wanted_count, wanted_names):
        return _confirm_in_force(machine, report.server)
    if machine.synchronous is not None and machine.synchronous.names == wanted:
        return machine
    # After such a change, an earlier commit may be on none of the standbys that are named.
    lowers = wanted_count < count or not names <= wanted_names
    promise = machine.memory.promise
    if promise is not None and lowers:
        promise = replace(promise, void=True, earlier=None, pending="")
    elif promise is not None:
        promise = replace(promise, pending=wanted)
    memory = replace(machine.memory, promise=promise)
    return replace(machine, memory=memory, synchronous=SyncChange(wanted, lowers))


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
    return machine if machine.synchronous is None else replace(machine, synchronous=None)


def _keeps_up(
    node: NodeName, others: Sequence[NodeName], primary: ServerFacts, machine: Machine
) -> ManagedStandbys:
    """Return an updated record of whether a standby is keeping up with the primary.

    A standby keeps up if it has flushed all WAL, or more WAL than at the last poll. Merely having a
    row in pg_stat_replication is not enough, because the row remains until wal_sender_timeout.
    """
    before, name = machine.memory.keeping.get(node), machine.memory.name_on_primary(node)
    if before is not None and before.seen_at == primary.seen_at:
        return before
    flushed = [
        s.flush_lsn
        for s in primary.senders
        if s.application_name.lower() == name.lower() and s.streams
    ]
    # If standbys share a name, count only as many as connected as pg_stat_replication has rows.
    same_name = sorted(
        n for n in others if machine.memory.name_on_primary(n).lower() == name.lower()
    )
    rank = same_name.index(node)
    flush_lsn = flushed[rank] if rank < len(flushed) else None
    previous_lsn = before.flushed if before is not None else None
    caught_up = flush_lsn is not None and (
        primary.written_lsn is None or flush_lsn >= primary.written_lsn
    )
    advanced = flush_lsn is not None and (previous_lsn is None or flush_lsn > previous_lsn)
    if caught_up or advanced:
        return ManagedStandbys(flush_lsn, primary.seen_at, None)
    since = None if before is None else before.away_since
    return ManagedStandbys(flush_lsn, primary.seen_at, primary.seen_at if since is None else since)


def _wanted_setting(machine: Machine, primary: ServerFacts, policy: Policy) -> str:
    current = parse_setting(primary.synchronous_standby_names)
    names: list[str] = []
    for node, node_policy in sorted(policy.nodes.items()):
        if node == machine.memory.primary or node_policy.never or machine.kept_out(node):
            continue
        if node in machine.memory.maintenance:
            continue
        away = machine.memory.keeping[node].away_since
        gone_s = None if away is None else primary.seen_at - away
        named = (
            current is not None
            and "*" not in current.names
            and current.covers(machine.memory.name_on_primary(node))
        )
        if gone_s is None or (named and gone_s < policy.threshold_s):
            names.append(machine.memory.name_on_primary(node))
    if not names:
        return ""
    quoted = ", ".join(map(sql_identifier, names))
    return f"ANY {min(policy.synchronous_count, len(names))} ({quoted})"

"""Look up facts in the journal entries of one incident."""

import functools

from failoverd.core.facts.cluster import SyncBypass
from failoverd.core.facts.divergence import Divergence
from failoverd.core.facts.evidence import WalLoss
from failoverd.core.facts.logical_slots import SlotFate
from failoverd.core.facts.unreplicated import Inventory, UnreplicatedKind
from failoverd.core.facts.values import NodeName, WallTime
from failoverd.core.failover.election import Election
from failoverd.core.reconcile.losses import with_emptied
from failoverd.core.reporting.bypassed_commits import with_unflushed
from failoverd.core.reporting.journal_entry import IncidentOutcome, JournalEntry
from failoverd.core.state import results
from failoverd.core.state.events import Trigger
from failoverd.core.state.results import ANSWERS, Result
from failoverd.core.state.states import StateName
from failoverd.journal.records import COMMITS_RESUMED, TimedEntries
from failoverd.text import on_one_line

Number = int | str
"""The ID of an incident, such as 3, or of an event without a failover, such as `s41`.

An event's ID is `s`, or `f` for a fallback, followed by the number of its first journal record.
"""


def entries_with_result(records: TimedEntries, result: type[Result]) -> list[JournalEntry]:
    return [entry for _, entry in records if entry.answer == ANSWERS[result]]


def last_election(records: TimedEntries) -> Election | None:
    return next((entry.election for _, entry in reversed(records) if entry.election), None)


def last_loss(records: TimedEntries) -> WalLoss | None:
    loss = next((entry.loss for _, entry in reversed(records) if entry.loss), None)
    return loss and with_unflushed(loss, bypasses_of(records))


def bypasses_of(records: TimedEntries) -> list[SyncBypass]:
    """Return the roles and databases that may have lost commits, even by a later measurement."""
    is_measured = any(entry.answer == ANSWERS[results.LossMeasured] for _, entry in records)
    bypasses = (bypass for _, entry in records for bypass in entry.bypasses)
    return [bypass for bypass in bypasses if bypass.skips_flush or not is_measured]


def left_behind(records: TimedEntries) -> Inventory:
    """Return the objects, such as unlogged tables, that were not replicated to the new primary."""
    inventories = (entry.left_behind for _, entry in records if entry.left_behind.objects)
    return functools.reduce(with_emptied, inventories, next(inventories, Inventory()))


def awaits_names(records: TimedEntries) -> bool:
    """Return whether the new primary has yet to name the relations of lost unlogged files."""
    has_files = bool(left_behind(records).of_kind(UnreplicatedKind.UNLOGGED_FILE))
    return has_files and not entries_with_result(records, results.PrimaryPrepared)


def slot_fates(records: TimedEntries) -> tuple[SlotFate, ...]:
    return next((entry.slot_fates for _, entry in records if entry.slot_fates), ())


def is_split(records: TimedEntries) -> bool:
    """Return whether the incident is a split brain rather than a failover."""
    return any(entry.split for _, entry in records)


def adoption_of(records: TimedEntries) -> tuple[WallTime, JournalEntry] | None:
    """Return the record of the promotion by someone else that ended the incident, or None.

    A restore that was noticed during a failover counts only once that failover has been undone.
    """
    adoptions = [(at, entry) for at, entry in records if entry.adopted and not entry.split]
    if others := [record for record in adoptions if record[1].adopted != record[1].old_primary]:
        return others[0]
    undone = (IncidentOutcome.CANCELLED, IncidentOutcome.REVERTED)
    has_begun = any(entry.to_state is StateName.FENCING for _, entry in records)
    is_kept = not has_begun or any(entry.outcome in undone for _, entry in records)
    return adoptions[0] if adoptions and is_kept else None


def is_still_split(records: TimedEntries) -> bool:
    """Return whether the incident is a split brain that has not ended."""
    return is_split(records) and records[-1][1].to_state in (StateName.BLOCKED, StateName.PAUSED)


def latest(records: TimedEntries) -> list[Divergence]:
    """Return, for each former primary, the latest measurement of the WAL that only it has."""
    by_node: dict[NodeName, Divergence] = {}
    for _, entry in records:
        if entry.adopted != entry.old_primary:
            by_node.pop(NodeName(entry.adopted), None)  # That side was kept.
        if entry.divergence is not None:
            by_node.pop(entry.divergence.against, None)  # An operator has kept that side instead.
            by_node[entry.divergence.node] = entry.divergence
    return [by_node[name] for name in sorted(by_node)]


def final_divergence(records: TimedEntries, node: str | None) -> Divergence | None:
    """Return what only this node had, if all of it was counted after the node had stopped."""
    return next(
        (d for d in latest(records) if d.node == node and d.complete and not d.running), None
    )


def rejoin_of(node: NodeName, records: TimedEntries) -> str:
    """Return the message about a node's rejoin as a standby, or "" if it has not rejoined.

    The message says where the node's old WAL was saved.
    """
    rejoins = entries_with_result(records, results.Rejoined)
    of_node = (entry for entry in rejoins if entry.runs and entry.runs[-1].node == node)
    return next((on_one_line(entry.statement) for entry in of_node), "")


def confirmations_of(records: TimedEntries) -> list[JournalEntry]:
    """Return the journal entries in which an operator confirmed that the old primary is down.

    An operator does that when failoverd cannot verify it.
    """
    return [
        entry
        for _, entry in records
        if entry.from_state is StateName.BLOCKED and entry.to_state is StateName.ELECTING
    ]


def was_continued_by_operator(records: TimedEntries) -> bool:
    """Return whether a command let an automatic failover go on."""
    stages = (StateName.FENCING, StateName.ELECTING, StateName.SALVAGING, StateName.PROMOTING)
    return any(
        entry.trigger is not Trigger.AUTOMATIC
        and entry.to_state in stages
        and entry.to_state is not entry.from_state
        for _, entry in records
    )


def is_unconfigured(records: TimedEntries, state: StateName) -> bool:
    """Return whether failoverd skipped a failover stage because it was not configured."""
    return any(
        entry.from_state is state for entry in entries_with_result(records, results.NotConfigured)
    )


def other_standbys(records: TimedEntries, old: str) -> list[str]:
    election = last_election(records)
    return sorted(node for node in election.refused if node != old) if election else []


def old_primary_of(records: TimedEntries) -> str | None:
    """Return the name of the incident's old primary, or None if the journal does not name it.

    Entries that only record a suspected failure are consulted last. In a split brain, the suspected
    node is not necessarily the outdated primary.
    """
    if is_split(records) and len(losers := latest(records)) == 1:
        return losers[0].node  # An operator may have kept the side that failoverd did not favor.
    kept = {entry.adopted for _, entry in records if is_split(records)}
    sides = (entry.divergence for _, entry in records if entry.divergence)
    if other := next((side.against for side in sides if side.node in kept), None):
        return other
    named = [e for _, e in records if e.old_primary and e.old_primary not in kept]
    named.sort(key=lambda entry: entry.to_state is StateName.SUSPECT)
    return named[0].old_primary if named else None


def decision_record(records: TimedEntries) -> tuple[WallTime, JournalEntry]:
    """Return the journal record of the incident's main decision.

    This is the first record that starts fencing or reports a split brain. If there is none, it is
    the refusal to fail over. If there is no refusal either, it is the incident's first record.
    """
    decided = (
        record for record in records if record[1].to_state is StateName.FENCING or record[1].split
    )
    refused = (record for record in records if record[1].outcome is not None)
    return next(decided, next(refused, records[0]))


def salvaged_bytes(records: TimedEntries) -> int:
    """Return how many bytes of WAL were copied from the old primary before the promotion."""
    return sum(entry.salvaged_bytes for _, entry in records)


def keeper_bytes_of(records: TimedEntries) -> int:
    return sum(entry.keeper_bytes for _, entry in records)


def are_writes_still_down(records: TimedEntries) -> bool:
    """Return whether the new primary could not commit, and has not been seen to since."""
    hung = any(entry.commits_hang for entry in entries_with_result(records, results.Confirmed))
    return hung and all(entry.answer != COMMITS_RESUMED for _, entry in records)

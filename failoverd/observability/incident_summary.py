"""Summarize an incident: how it ended, its outage and its loss."""

from dataclasses import replace

from failoverd.clock import iso_time
from failoverd.core.diagnosis.diagnosis import SEEN_DEAD, Diagnosis
from failoverd.core.facts.unreplicated import UnreplicatedKind
from failoverd.core.facts.unreplicated_text import losses_text
from failoverd.core.facts.values import NodeName, WallTime
from failoverd.core.reporting.journal_entry import IncidentOutcome, JournalEntry
from failoverd.core.reporting.recovery import RestartResult
from failoverd.core.state.results import ANSWERS, Fenced
from failoverd.core.state.states import StateName
from failoverd.journal import records as journal_records
from failoverd.journal.records import TimedEntries
from failoverd.observability.documents import IncidentSummary, Takeover
from failoverd.observability.end_to_end_report import missing_data, with_missing_data
from failoverd.observability.incident_outage import outage
from failoverd.observability.incident_records import (
    Number,
    adoption_of,
    are_writes_still_down,
    awaits_names,
    bypasses_of,
    decision_record,
    final_divergence,
    is_split,
    is_still_split,
    keeper_bytes_of,
    last_election,
    last_loss,
    latest,
    left_behind,
    old_primary_of,
)
from failoverd.text import on_one_line

SPLIT_BRAIN = "split_brain"
"""The outcome of an incident that was a split brain rather than a failover."""


FALSE_ALARM = "false_alarm"


UNDER_WAY = "under_way"


FALLBACK = "fallback"


PROMOTED_BY_HAND, UPGRADED = "promoted_by_hand", "upgraded"


RESTARTED, STANDBY_RESTARTED, RESTART_FAILED = "restarted", "standby_restarted", "restart_failed"


RESTARTS = frozenset({RESTARTED, STANDBY_RESTARTED, RESTART_FAILED})


_DOWN = SEEN_DEAD | {Diagnosis.RECOVERING}


def outcome(records: TimedEntries) -> str:
    """Return how the incident ended, or `under_way` if it has not.

    The result is a value of `IncidentOutcome`, or one of these:

    - `split_brain`: there were two primaries, and no failover of ours caused that.
    - `promoted_by_hand`: an operator or another program has replaced the primary.
    - `upgraded`: `setup` has admitted a new major version.
    - A value in `RESTARTS`: failoverd restarted a server, or tried to.
    - `false_alarm`: the primary was suspected of failing, but recovered.
    - `fallback`: commits went on without protection, and may still do so.
    """
    if records[0][1].answer == journal_records.FALLBACK:
        return FALLBACK
    if is_split(records):
        return SPLIT_BRAIN
    if adoption := adoption_of(records):
        return UPGRADED if adoption[1].upgraded_to else PROMOTED_BY_HAND
    ends = [entry.outcome for _, entry in records if entry.outcome is not None]
    if ends:
        return str(ends[-1])
    begun = any(entry.to_state is StateName.FENCING for _, entry in records)
    restarts = [] if begun else _restarts(records)
    if restarts and restarts[-1].gave_up:
        return RESTART_FAILED
    if begun or records[-1][1].to_state is StateName.SUSPECT:
        return UNDER_WAY
    if restarts:
        return RESTARTED if restarts[-1].as_primary else STANDBY_RESTARTED
    return FALSE_ALARM


def _restarts(records: TimedEntries) -> list[RestartResult]:
    """Return the result of the primary's last restart in this incident.

    If the primary was not restarted, return the results of the last standby restarts.
    """
    steps = [entry.restarts for _, entry in records if entry.restarts]
    of_primary = [result for step in steps for result in step if result.as_primary]
    is_unfenced = any(entry.to_state is StateName.REVERTING for _, entry in records)
    if is_unfenced and records[-1][1].ends_outage and (old := old_primary_of(records)):
        why = "an operator ran failoverd unfence"
        return [RestartResult(NodeName(old), as_primary=True, gave_up=False, why=why)]
    return of_primary[-1:] or list(steps[-1] if steps else ())


def _was_wholly_undone(records: TimedEntries) -> bool:
    _, ended = _final_record(records)
    is_over = (ended.from_state, ended.to_state) == (StateName.REVERTING, StateName.WATCHING)
    return is_over and not ended.undo_incomplete and outcome(records) == IncidentOutcome.CANCELLED


def summary(cluster: str, number: Number, records: TimedEntries) -> IncidentSummary:
    """Return the incident's row in `failoverd history`. Times are UTC, durations are seconds."""
    decided_at, decided = decision_record(records)
    ended_at, ended = _final_record(records)
    restarts = _restarts(records) if outcome(records) in RESTARTS else []
    own_text = " ".join(result.sentence for result in restarts) or _split_brain_text(records)
    if not own_text and _was_wholly_undone(records) and decided.trigger != "switchover":
        primary = old_primary_of(records)
        own_text = f"The failover was cancelled and undone, and {primary} is still the primary."
    if ended.upgraded_to:
        own_text = f"{ended.adopted} was upgraded to PostgreSQL {ended.upgraded_to}."
    if is_fallback := outcome(records) == FALLBACK:
        own_text = " ".join(dict.fromkeys(e.sentence for _, e in records if not e.ends_fallback))
    block = _lasting_block(records)
    ended = block or ended
    diverged = latest(records) if is_split(records) else []
    suspected_at, first = records[0]
    if first.ends_outage:  # The suspicion is listed with the failover that was refused.
        suspected_at = WallTime(suspected_at - (first.failed_s_ago or 0.0))
    adoption = None if is_split(records) else adoption_of(records)
    is_exact = bool(diverged) and all(node.complete and not node.running for node in diverged)
    return {
        "id": number,
        "cluster": cluster,
        "outcome": outcome(records),
        "blocked": block is not None,
        "promoted_node": ended.promoted_node,
        "fallback_open": is_fallback and not ended.ends_fallback,
        "trigger": str(decided.trigger),
        "diagnosis": Diagnosis.SYNC_BLOCKED if first.ends_commit_wait else decided.diagnosis,
        "switch_fired": decided.switch_fired,
        "read_only": are_writes_still_down(records) and any(e.is_read_only for _, e in records),
        "was_down": any(e.diagnosis in _DOWN or e.down_s_ago is not None for _, e in records),
        "announced_restore": adoption is not None and adoption[1].is_announced_restore,
        "abandoned_hold": any(entry.leaves_hold for _, entry in records),
        "host_shutdown": any(entry.is_host_shutdown for _, entry in records),
        "lacks_data_directory": decided.lacks_data_directory,
        "suspected": iso_time(suspected_at),
        "began": iso_time(decided_at),
        "ended": iso_time(ended_at),
        "duration_s": round(ended_at - suspected_at, 3),
        "sentence": on_one_line(own_text or ended.sentence),
        "restarted": [result.node for result in restarts],
        "statement": on_one_line(own_text or ended.statement),
        "diverged_commits": sum(node.commits for node in diverged) if diverged else None,
        "diverged_commits_exact": is_exact,
        **_takeover(records),
    }


def _split_brain_text(records: TimedEntries) -> str:
    """Summarize a split brain, or return "" for any other incident."""
    if not is_split(records):
        return ""
    verb = "accepts" if is_still_split(records) else "accepted"
    sentences = [
        f"{side.node} {verb} writes beside {side.against}. {side.sentence}."
        for side in latest(records)
    ]
    return " ".join(sentences) or decision_record(records)[1].statement


def _lasting_block(records: TimedEntries) -> JournalEntry | None:
    """Return the journal entry that says why an unfinished failover is blocked, or None.

    The result is None if the failover has advanced since. Retrying the blocked step does not count
    as advancing.
    """
    if outcome(records) != UNDER_WAY:
        return None
    block = None
    for _, entry in records:
        if entry.to_state is StateName.BLOCKED:
            block = block if entry.from_state is StateName.BLOCKED else entry
        elif block is not None and entry.to_state is not block.from_state:
            block = None
    return block


def _takeover(records: TimedEntries) -> Takeover:
    """Return the names of the old and new primary, the length of the outage, and the data loss."""
    confirmed = next(((a, e) for a, e in records if e.to_state is StateName.SETTLING), None)
    election, loss, length = last_election(records), last_loss(records), outage(records)
    fenced = (entry.runs for _, entry in records if entry.answer == ANSWERS[Fenced] and entry.runs)
    old = old_primary_of(records) or next((runs[0].node for runs in fenced), None)
    new = election.candidate if election and confirmed is not None else None
    if (adoption := adoption_of(records)) and not adoption[1].upgraded_to:
        new = NodeName(adoption[1].adopted)
    counted = final_divergence(records, old) if new or is_split(records) else None
    given_up = latest(records) if is_split(records) else filter(None, [counted])
    commits = counted.commits if counted else None  # A lower bound if the loss is not verified.
    objects = left_behind(records)
    tables = missing_data(records) or losses_text(objects.only([UnreplicatedKind.TABLE_DATA]))
    if missing_data(records):  # That comparison is more recent.
        objects = objects.without(UnreplicatedKind.TABLE_DATA)
    if loss and counted and commits and not loss.proven:
        # After a restore, the estimate covers only the history that was kept.
        loss = replace(loss, lost_bytes=max(loss.lost_bytes, counted.wal_bytes))
    return {
        "old_primary": old,
        "new_primary": new,
        "outage_s": length.measured_s,
        "outage_min_s": length.min_s,
        "outage_max_s": length.max_s,
        "outage_observed": length.is_observed,
        "outage_open": length.is_open,
        "lost_bytes": None if loss is None else loss.lost_bytes,
        "lost_commits": commits if commits or loss is None or not loss.unverified else None,
        "waiting_commits": sum(side.waiting_commits for side in given_up),
        "loss_proven": loss is not None and loss.proven,
        "loss_unverified": "" if loss is None else loss.unverified,
        "loss_is_minimum": loss is not None and loss.least_bytes is not None,
        "synchronous_only": loss is not None and loss.synchronous_only,
        "bypasses": list(map(str, bypasses_of(records))),
        "keeper_bytes": keeper_bytes_of(records),
        "missing_data": tables,
        "awaits_names": awaits_names(records),
        "not_replicated": with_missing_data(losses_text(objects), records),
    }


def _final_record(records: TimedEntries) -> tuple[WallTime, JournalEntry]:
    # A split brain ends with the last entry that belongs to it. A rejoin may follow much later.
    ends = (record for record in reversed(records) if record[1].outcome or record[1].split)
    at, entry = next(ends, adoption_of(records) or records[-1])
    if entry.outcome is not IncidentOutcome.SUCCEEDED:
        at = max([at, *(when for when, other in records if other.ends_outage)])
    return max(at, entry.repeated_until or at), entry

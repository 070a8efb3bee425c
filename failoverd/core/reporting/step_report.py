"""Work out, once, what happened in a step, which is the processing of one event.

The report is computed from the cluster state before and after the step. The journal, the log, the
metrics, the notifications and the incident reports all read it, so they agree, and their wording
cannot affect a decision. None of them compares two cluster states itself.

A new row in changes.py does not add a notification. To send one, give the report a field here, and
map that to a `NoticeKind` in `_kind` of daemon/notifications/notices.py.
"""

from dataclasses import dataclass
from typing import NamedTuple

from failoverd.core.diagnosis.diagnosis import Diagnosis
from failoverd.core.facts.values import Epoch, Instant, NodeName
from failoverd.core.policy import Policy
from failoverd.core.reporting.change_table import Change, LogLevel, StepFacts
from failoverd.core.reporting.changes import TABLE, finds_new_damage
from failoverd.core.reporting.durable_change import durable_change
from failoverd.core.reporting.journal_entry import EntryKind, JournalEntry
from failoverd.core.reporting.step_entry import build_entry
from failoverd.core.reporting.step_incident import election_of_step, incident_of_step, outcome_of
from failoverd.core.state.events import DeadlinePassed, Event, Observed
from failoverd.core.state.machine import Machine
from failoverd.core.state.states import (
    Blocked,
    Fencing,
    Incident,
    Reverting,
    Settling,
    Starting,
    Suspect,
)


class FailoverStart(NamedTuple):
    """A failover or switchover that has just begun."""

    incident: Incident
    old_primary: NodeName | None
    suspected_since: Instant | None


class DroppedDuties(NamedTuple):
    """What the previous leader maintained, and this daemon is not configured for."""

    sync_standbys: bool = False
    logical_slots: bool = False
    targets: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class StepReport:
    """What happened in a step. The defaults describe a step in which nothing did."""

    entry: JournalEntry | None = None
    """The journal entry, with the trigger, outcome and loss. It is None if nothing is journaled."""
    changes: tuple[Change, ...] = ()
    """What an operator is told. It is empty for mere bookkeeping."""
    incident: Epoch | None = None
    """The number of the failover or split brain that the entry belongs to."""
    open_failover: Incident | None = None
    """The failover that was in progress when the step began, if there is an entry."""
    begun_failover: FailoverStart | None = None
    left_state_since: Instant | None = None
    """When the previous state was entered, if the step has led to a state with another name."""
    begins_split_brain: bool = False
    ends_split_brain: bool = False
    finds_damage: bool = False
    """Whether a copy has found a damaged data file that was not known before."""
    toggles_relaxation: bool = False
    """Whether `failoverd relax` has begun or ended."""
    ends_start: bool = False
    """Whether the daemon has finished probing every node after its start."""
    dropped_duties: DroppedDuties | None = None
    """This is set while the daemon starts, or takes over as the leader."""

    def changes_of(self, kind: EntryKind) -> list[Change]:
        """Return the changes of one kind, apart from the description of the state."""
        return [change for change in self.changes if change.kind is kind and not change.is_state]


NOTHING_HAPPENED = StepReport()


def report_step(
    before: Machine, event: Event, after: Machine, policy: Policy, *, owed: bool = False
) -> StepReport:
    """Return the report of one processed event.

    Its entry is written before the resulting actions start. `owed=True` means that an earlier
    record is missing, so the report always has an entry.
    """
    is_poll = isinstance(event, (Observed, DeadlinePassed))
    if is_poll and not owed and not durable_change(before, after):
        return NOTHING_HAPPENED
    election, outcome = election_of_step(before, after, policy), outcome_of(before, event, after)
    step = StepFacts(before, event, after, policy, election, outcome)
    kind, changes = TABLE.apply(step, _least_level(before, after))
    was_starting = isinstance(before.state, Starting)
    return StepReport(
        entry=build_entry(step, kind, changes),
        changes=changes,
        incident=incident_of_step(before, event, after),
        open_failover=before.incident,
        begun_failover=_begun_failover(before, after),
        left_state_since=None if type(before.state) is type(after.state) else before.entered_at,
        begins_split_brain=after.split_brain > before.split_brain,
        ends_split_brain=bool(before.split_brain) and not after.split_brain,
        finds_damage=finds_new_damage(before, after),
        toggles_relaxation=(before.relaxed is None) != (after.relaxed is None),
        ends_start=was_starting and not isinstance(after.state, Starting),
        dropped_duties=_dropped_duties(before, after) if was_starting else None,
    )


def _begun_failover(before: Machine, after: Machine) -> FailoverStart | None:
    if before.incident is not None or after.incident is None:
        return None
    doubt = before.memory.doubt or after.memory.doubt
    since = None if doubt is None else doubt.since
    return FailoverStart(after.incident, before.memory.primary, since)


def _dropped_duties(before: Machine, after: Machine) -> DroppedDuties:
    return DroppedDuties(
        sync_standbys=before.manages_sync_standbys and not after.manages_sync_standbys,
        logical_slots=before.keeps_slots and not after.keeps_slots,
        targets=tuple(sorted(before.targets.keys() - after.targets.keys())),
    )


def _least_level(before: Machine, after: Machine) -> LogLevel:
    """Return the lowest level for a step's main line. Whatever needs an operator is an error."""
    has_moved = type(before.state) is not type(after.state)
    is_late = has_moved and isinstance(before.state, Settling) and after.targets_to_redirect
    if is_late or _needs_operator(before, after):
        return LogLevel.ERROR
    is_alerting = has_moved and isinstance(after.state, (Suspect, Reverting, Fencing))
    return LogLevel.WARNING if is_alerting else LogLevel.DEBUG


def _needs_operator(before: Machine, after: Machine) -> bool:
    """Return whether a step has created a situation that needs an operator."""
    was, now = before.state, after.state
    is_same_block = (
        isinstance(was, Blocked) and isinstance(now, Blocked) and was.reason is now.reason
    )
    is_split = after.split_brain > before.split_brain or (
        after.diagnosis is Diagnosis.SPLIT_BRAIN and before.diagnosis is not after.diagnosis
    )
    was_overdue, is_overdue = (isinstance(state, Suspect) and state.overdue for state in (was, now))
    is_new_block = isinstance(now, Blocked) and not is_same_block
    return is_new_block or is_split or (is_overdue and not was_overdue)

"""The journal entry: the stored record of one step, which is the processing of one event."""

import enum
from dataclasses import dataclass

from failoverd.core.facts.cluster import LockWait, SyncBypass
from failoverd.core.facts.divergence import Divergence
from failoverd.core.facts.evidence import CommandRun, WalLoss
from failoverd.core.facts.logical_slots import SlotFate
from failoverd.core.facts.storage import stored
from failoverd.core.facts.unreplicated import Inventory
from failoverd.core.facts.values import Epoch, NodeName, WallTime
from failoverd.core.failover.election import Election
from failoverd.core.reporting.message import ADVICE_SEPARATOR
from failoverd.core.reporting.recovery import Hold, RestartResult
from failoverd.core.state import events
from failoverd.core.state.states import StateName

ADOPTED = "Adopted"
"""The `answer` of an entry whose `target` has become the primary without a failover of ours."""


class EntryKind(enum.StrEnum):
    TRANSITION = "transition"
    """An entry for a change of the cluster's state, or for a retry of the same state."""
    REPLY = "reply"
    COMMAND = "command"
    DIAGNOSIS = "diagnosis"
    """The diagnosis of the primary changed, but the state did not."""
    TARGET = "target"
    """A redirect target was found to point somewhere other than the primary."""
    DEAD_MAN = "dead_man"
    """The dead-man switch was armed, disarmed or lost."""
    INTEGRITY = "integrity"
    """An entry for a threat to acknowledged commits.

    Either the primary has lost WAL that a standby has, or an unknown WAL receiver is using a
    synchronous standby's name.
    """
    RESTART = "restart"
    """An entry for a server that is being restarted, or that failoverd gave up restarting."""
    SYNCHRONOUS = "synchronous"
    """failoverd chose a new set of synchronous standbys."""
    SLOTS = "slots"
    """The consumers of failover slots no longer wait for a standby."""
    KNOWLEDGE = "knowledge"
    """An entry that only stores a new fact about the cluster, so that it survives a restart."""


class IncidentOutcome(enum.StrEnum):
    """How a failover ended; the values of `outcome` in the metrics."""

    SUCCEEDED = "succeeded"
    CANCELLED = "cancelled"
    """The failover was undone, for example because the primary turned out to be alive."""
    REVERTED = "reverted"
    """No standby could be promoted. All changes were undone, and the cluster is blocked."""
    REFUSED = "refused"
    """A failover was triggered but not started. Nothing was changed."""
    OBSERVED = "observed"
    """A failover was triggered, but the mode only allows failoverd to report what it would do."""


@dataclass(frozen=True, slots=True)
class JournalEntry:
    kind: EntryKind
    from_state: StateName
    to_state: StateName
    trigger: events.Trigger
    sentence: str
    runs: tuple[CommandRun, ...] = ()
    diagnosis: str = ""
    outcome: IncidentOutcome | None = None
    """How the failover ended, if this entry records its end or its refusal."""
    election: Election | None = None
    """The choice of the standby to promote, and why the others lost, if this entry records it."""
    target: str = ""
    """The name of the proxy or other redirect target, if this entry records a change to one."""
    target_result: str = stored("", name="said")
    """A description of what happened when the redirect target was changed."""
    answer: str = ""
    """The type of result, such as `Fenced` or `EffectFailed`, if this entry records an action."""
    loss: WalLoss | None = None
    """The WAL that the failover lost, if this entry records its completion or a measurement."""
    of_incident: Epoch | None = None
    """The number of an earlier failover, if this entry adds a measurement of its data loss."""
    salvaged_bytes: int = 0
    """The bytes of missing WAL copied to the chosen standby, if this entry records a copy."""
    keeper_bytes: int = stored(0, added=True)
    """How many of the `salvaged_bytes` came from the keeper."""
    bypasses: tuple[SyncBypass, ...] = stored((), added=True)
    """The roles and databases that may have lost commits, if this entry completes a failover."""
    server_log: tuple[str, ...] = ()
    """The lines of the new primary's server log about its promotion."""
    server_log_unreadable: str = ""
    split: bool = False
    """Whether the entry belongs to a split brain, which has its own incident number."""
    divergence: Divergence | None = None
    """The WAL that only a stale primary has, if this entry records a measurement of it."""
    observations: tuple[str, ...] = stored((), name="seen")
    """One line for each probe result, if this entry records a new state or diagnosis."""
    repeated: int = stored(0, added=True)
    """How many identical entries followed and were merged into this one."""
    repeated_until: WallTime | None = stored(None, added=True)
    """The time of the last of the identical entries that were merged into this one."""
    old_primary: NodeName | None = stored(None, added=True)
    """The primary that has failed, if this entry records a suspicion or a failover's start or end.

    In a split brain it is the stale primary.
    """
    old_primary_hold: Hold | None = stored(None, added=True)
    """What keeps the old primary from starting read-write, if this entry completes a failover."""
    undo_incomplete: bool = stored(False, added=True)
    """Whether this entry records a cancelled failover whose changes are not all undone yet."""
    restarts: tuple[RestartResult, ...] = stored((), added=True)
    """The server restarts that this entry records as completed or abandoned."""
    last_worked_s_ago: float | None = stored(None, added=True)
    """The seconds since the primary was last known to work.

    This and the next field are set if the entry starts a failover, or ends an outage without one.
    """
    failed_s_ago: float | None = stored(None, added=True)
    """The seconds since the primary was first seen failing."""
    down_s_ago: float | None = stored(None, added=True)
    """The seconds since the primary was first seen down, if it was only unreachable before.

    It is 0 if only the server's new start time shows that it was down.
    """
    last_failed_s_ago: float | None = stored(None, added=True)
    """The seconds since the primary was last seen failing, if this entry ends an outage."""
    outage_has_gap: bool = stored(False, added=True)
    """Whether failoverd was not watching when that outage began or ended."""
    switch_fired: bool = stored(False, added=True)
    """Whether the dead-man switch stopped the primary, if this entry starts a failover."""
    lacks_data_directory: bool = stored(False, added=True)
    """Whether the primary's data directory is gone, if this entry starts a failover."""
    command: str = stored("", added=True)
    """The operator's command in words, if it was given during an incident."""
    commits_hang: bool = stored(False, added=True)
    """Whether the primary has too few synchronous standbys to acknowledge a commit.

    It is also set with `is_read_only`, because the outage goes on in the same way.
    """
    is_read_only: bool = stored(False, added=True)
    """Whether the new primary is read-only, if this entry confirms or adopts it."""
    ends_commit_wait: bool = stored(False, added=True)
    """Whether the outage that this entry ends was a wait for a synchronous receiver."""
    left_behind: Inventory = stored(factory=Inventory, added=True)
    """The unreplicated objects, such as unlogged tables, that lost data in the failover.

    This is set only in the entry that completes the failover.
    """
    slot_fates: tuple[SlotFate, ...] = stored((), added=True)
    """What became of each logical slot, if this entry completes a failover."""
    upgraded_to: int = stored(0, added=True)
    """The new major version, if this entry admits an upgraded primary."""
    is_announced_restore: bool = stored(False, added=True)
    """Whether this entry records a restore of the primary that an operator had announced."""
    is_host_shutdown: bool = stored(False, added=True)
    """Whether this entry starts or refuses a change of primary after a shutdown of its host."""
    leaves_hold: bool = stored(False, added=True)
    """Whether this entry starts a failover that abandons a restore or an upgrade."""
    owed_targets: tuple[str, ...] = stored((), added=True)
    """The redirect targets that must follow, if this entry completes a failover."""
    archive_note: str = stored("", added=True)
    """What was done about a slow archive, if this entry records a promotion."""
    may_reuse_timeline: bool = stored(False, added=True)
    """Whether that promotion chose its timeline without an answer from the archive."""
    lock_wait: LockWait | None = stored(None, added=True)
    """What the primary's logins wait for, if this entry is the first to name it."""
    fallback_cause: str = stored("", added=True)
    """Why commits lose protection, if this entry begins a fallback or adds a cause to one."""
    ends_fallback: bool = stored(False, added=True)
    promoted_node: NodeName | None = stored(None, added=True)
    """The node that someone else has promoted, if this entry is about replacing the primary."""

    @property
    def statement(self) -> str:
        """The entry's text without its advice, which may be out of date when a report is read."""
        return self.sentence.partition(ADVICE_SEPARATOR)[0]

    @property
    def adopted(self) -> str:
        """The node that someone else has made the primary, if this entry records that."""
        if self.outcome is IncidentOutcome.SUCCEEDED:
            return self.promoted_node or ""
        return self.target if self.answer == ADOPTED else ""

    @property
    def ends_outage(self) -> bool:
        """Whether the primary was down, and now works again without having been replaced."""
        return self.last_failed_s_ago is not None

    @property
    def is_news(self) -> bool:
        """Whether the entry is shown to operators, and not only stored in the journal."""
        return self.kind is not EntryKind.KNOWLEDGE or self.outcome is not None

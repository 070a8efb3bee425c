"""Verify after a failover or switchover that the new primary does the old one's work.

The results go into the incident's report. The state machine never sees them. Nothing runs between
changes of roles.
"""

import asyncio
from collections.abc import Callable, Collection
from dataclasses import dataclass, replace

from failoverd.core.diagnosis.consumer_slots import FOR_REJOIN, awaited_consumers, consumer_slots
from failoverd.core.facts.cluster import Outcome, Slot
from failoverd.core.facts.logical_slots import SlotFate, SlotOutcome
from failoverd.core.facts.reserved_names import slot_name
from failoverd.core.facts.values import Epoch, NodeName, TargetName
from failoverd.core.readiness.comparison.missing_data import missing_text
from failoverd.core.readiness.end_to_end import HANDOVER_ANSWERS, Duty, Reach, Verification
from failoverd.core.readiness.survey import Findings
from failoverd.core.reconcile.nodes import MAX_ATTEMPTS_BEFORE_PAUSE
from failoverd.core.reporting.journal_entry import JournalEntry
from failoverd.core.state.jobs import RECORDED, Job
from failoverd.core.state.machine import Machine
from failoverd.daemon.cluster_tasks import is_out_of_memory
from failoverd.daemon.end_to_end import ChangedResult
from failoverd.daemon.polling import WatchedCluster
from failoverd.effects.attempt import Attempt
from failoverd.effects.compare_data import MOST_ATTEMPTS, NotCompared, missing_on_successor
from failoverd.effects.context import EffectContext
from failoverd.observability import log
from failoverd.text import as_sentence, listed, on_one_line
from failoverd.transport.postgres import HAS_STATISTICS

POLL_S, RETRY_S = 1.0, 10.0
ARCHIVE_DELAYS_S = (0.25, 0.5, 1.0, 2.0, 4.0, 8.0, 15.0, 30.0, 30.0, 60.0, 150.0, 0.0)
ARCHIVER_RETRIES_S = 3.0
"""How long PostgreSQL's archiver keeps retrying a file before it pauses."""
RESUME_S = 90.0
"""How long a WAL consumer may take to resume. A cron job restarts one within a minute."""

# A promotion queues the new timeline's history file and the old timeline's last segment.
ARCHIVING = f"""
select current_setting('archive_mode') <> 'off' as is_on,
       exists (select from pg_ls_archive_statusdir()
                where name like '%.history.ready' or name like '%.ready'
                  and name < left(pg_walfile_name(pg_current_wal_lsn()), 8) collate "C") as waits,
       exists (select from pg_ls_archive_statusdir() where name ~ 'history.ready') as is_silent,
       case when {HAS_STATISTICS} then
       (select last_failed_wal from pg_stat_archiver
         where last_failed_time > greatest(last_archived_time, pg_postmaster_start_time()))
       end as fails
"""  # noqa: S608 - only a constant is inserted

# PostgreSQL takes a restore_command that fails for proof that a timeline number is unused.
TIMELINE_CAVEAT = (
    ". The archive did not accept the new timeline at once, so verify that no other server has"
    " archived a timeline of the same number"
)

USABLE_SLOTS = """
select array(select slot_name::text from pg_replication_slots
              where not temporary and wal_status is distinct from 'lost') as names
"""


@dataclass(frozen=True, slots=True)
class DutyResult(ChangedResult):
    """Whether the new primary performs one duty, which `target` names."""

    lost: str = ""
    """The data that the new primary lacks, if any."""

    @property
    def sentence(self) -> str:
        return on_one_line(as_sentence(self.result.detail))

    def entry(self, machine: Machine) -> JournalEntry:
        entry = ChangedResult.entry(self, machine)
        return replace(entry, answer=HANDOVER_ANSWERS[self.result.reach], target_result=self.lost)


@dataclass(frozen=True, slots=True)
class _Change:
    """A change of roles, with what was known about the two nodes before it."""

    incident: Epoch
    old: NodeName
    new: NodeName
    slots: tuple[Slot, ...]
    archived: bool
    missing_data: str
    fates: tuple[SlotFate, ...]


class Handover:
    """Verifies that a new primary archives WAL, and has the old primary's slots and data."""

    def __init__(
        self,
        watched: WatchedCluster,
        context: Callable[[], EffectContext],
        on_result: Callable[[ChangedResult], None],
        findings: Callable[[], Findings],
    ) -> None:
        """Set up the verification. `findings` returns the latest readiness probes' results."""
        self._watched, self._context, self._on_result = watched, context, on_result
        self._change: _Change | None = None
        self._pending: set[Duty] = set()
        self._changed = asyncio.Event()
        self._reported: dict[Duty, DutyResult] = {}
        self._findings = findings

    def note_change_of_roles(self, machine: Machine, entry: JournalEntry | None) -> None:
        """Begin the verification if a failover or switchover is ending in this state."""
        new, incident = machine.memory.primary, machine.incident
        if not machine.is_redirecting or incident is None or new is None:
            return
        if self._change is not None and self._change.incident == incident.epoch:
            return
        replaced = [
            name
            for name, job in machine.jobs.items()
            if job.job in RECORDED and job.epoch == machine.epoch
        ]
        findings = self._findings()
        comparison = findings.comparisons.get(new)
        if comparison is not None and comparison.primary in replaced:
            replaced = [NodeName(comparison.primary)]
        if not replaced:
            return
        server = findings.servers.get(replaced[0])
        self._change = _Change(
            incident.epoch,
            replaced[0],
            new,
            _inherited_slots(machine, new, self._watched.nodes),
            archived=server is not None and server.settings.get("archive_mode", "off") != "off",
            missing_data="" if comparison is None else comparison.missing_data,
            fates=() if entry is None else entry.slot_fates,
        )
        self._pending = set(Duty)
        self._changed.set()

    async def run(self) -> None:
        """Verify each change of roles. If this is cancelled, the next call finishes the work."""
        while True:
            self._changed.clear()
            async with asyncio.TaskGroup() as group:
                tasks = [
                    group.create_task(self._verify(duty, self._change))
                    for duty in sorted(self._pending)
                    if self._change is not None
                ]
                await self._changed.wait()
                for task in tasks:
                    task.cancel()

    async def _verify(self, duty: Duty, change: _Change) -> None:
        work = {Duty.ARCHIVE: self._archive, Duty.SLOTS: self._slots, Duty.DATA: self._data}[duty]
        try:
            if await self._wait_until(change, lambda _: True):
                await work(change)
        except Exception as error:  # A bug here must not stop monitoring.
            if is_out_of_memory(error):
                raise
            cluster = self._context().cluster
            log.logger().error(f"the new primary could not be verified: {error!r}", cluster=cluster)
        if change is self._change:
            self._pending.discard(duty)

    async def _wait_until(self, change: _Change, condition: Callable[[Machine], bool]) -> bool:
        """Wait for a condition outside of any incident. Return False if it no longer matters."""
        delay_s = POLL_S / 16
        while True:
            machine, nodes = self._watched.machine, self._watched.nodes
            if machine.memory.primary != change.new or not {change.old, change.new} <= nodes.keys():
                return False
            if machine.incident is None and condition(machine):
                return True
            await asyncio.sleep(delay_s)
            delay_s = min(2 * delay_s, POLL_S)

    def _report(self, change: _Change, duty: Duty, reach: Reach, text: str, lost: str = "") -> None:
        result = DutyResult(TargetName(duty), Verification(reach, text), change.incident, lost)
        if result != self._reported.get(duty):
            self._reported[duty] = result
            self._on_result(result)

    async def _archive(self, change: _Change) -> None:
        """Report whether WAL is archived. A failure is corrected if it ends within minutes."""
        if not await self._wait_until(change, _is_prepared):
            return
        gap = self._context().archive_gaps.get(change.incident)
        waited_s, has_failed, caveat = 0.0, False, ""
        for delay_s in ARCHIVE_DELAYS_S:
            answer = await Attempt(self._context(), change.new, "").select(ARCHIVING)
            reach, text = Reach.UNVERIFIED, ""
            if answer.ok and answer.row["is_silent"] and waited_s >= ARCHIVER_RETRIES_S:
                caveat = TIMELINE_CAVEAT
            if answer.ok and not answer.row["is_on"]:
                if not change.archived:
                    return
                reach, text = Reach.FAILED, "does not archive WAL, because archive_mode is off"
            elif answer.ok and not answer.row["waits"]:
                reach, text = Reach.VERIFIED, "archives WAL"
            elif answer.ok and answer.row["fails"] and waited_s >= ARCHIVER_RETRIES_S:
                reach, text = Reach.FAILED, f"cannot archive WAL: {answer.row['fails']} failed"
            elif waited_s >= 60 and not has_failed:
                text = "was not seen to archive WAL within a minute"
            elif caveat and not has_failed:
                text = "has not archived WAL yet"
            if not await self._wait_until(change, lambda _: True):
                return
            if gap is not None and reach is Reach.VERIFIED:
                text = f"{change.new} {text}, but {gap.detail}{caveat}"
                self._report(change, Duty.ARCHIVE, gap.reach, text)
                return
            if text and not (has_failed and reach is Reach.FAILED):
                self._report(change, Duty.ARCHIVE, reach, f"{change.new} {text}{caveat}")
            if reach is Reach.VERIFIED:
                return
            has_failed = has_failed or reach is Reach.FAILED
            await asyncio.sleep(delay_s)
            waited_s += delay_s

    async def _slots(self, change: _Change) -> None:
        if not change.slots or not await self._wait_until(change, _is_prepared):
            return
        answer = await Attempt(self._context(), change.new, "").select(USABLE_SLOTS)
        reach, text = Reach.VERIFIED, f"has the replication slots that {change.old} served"
        if not answer.ok:
            reach, text = Reach.UNVERIFIED, f"did not list its slots ({answer.look.outcome.words})"
        elif faults := slot_faults(change.old, change.slots, change.fates, answer.row["names"]):
            reach, text = Reach.FAILED, faults
        waited_s, missed = 0.0, set[str]()
        while (memory := self._watched.machine.memory).primary == change.new:
            owed = consumer_slots(memory.slots_owed, memory, self._watched.nodes)
            if not owed:
                if dropped := sorted(missed - {slot.name for slot in memory.slots}):
                    text += f". The slot {listed(dropped)} was dropped before its consumer resumed"
                self._report(change, Duty.SLOTS, reach, f"{change.new} {text}")
                return
            if awaited := awaited_consumers(memory, self._watched.nodes):
                missed.update(awaited)
                is_late = reach is Reach.FAILED or waited_s >= RESUME_S
                self._report(
                    change,
                    Duty.SLOTS,
                    Reach.FAILED if is_late else Reach.UNVERIFIED,
                    f"{change.new} {text}. The consumer of {listed(awaited)} has not resumed, so"
                    " its WAL may have a gap",
                )
            await asyncio.sleep(POLL_S)
            waited_s += POLL_S

    async def _data(self, change: _Change) -> None:
        """Compare the data with the old primary's disk, as soon as its host responds."""

        def responds(machine: Machine) -> bool:
            return machine.view.report(change.old).host.look.ok

        def is_overwritten(machine: Machine) -> bool:
            job, result = machine.jobs.get(change.old), machine.rebuilds.get(change.old)
            has_ended = result is not None and result is not earlier_rebuild and result.succeeded
            return has_ended or (job is not None and job.rebuild is not None)

        def is_probed(machine: Machine) -> bool:
            return machine.view.report(change.old).host.look.outcome is not Outcome.NOT_TRIED

        earlier_rebuild = self._watched.machine.rebuilds.get(change.old)
        # The probes from before the promotion were discarded.
        if not await self._wait_until(change, is_probed):
            return
        is_reported, reason = False, f"the host of {change.old} does not respond"
        if self._watched.machine.view.report(change.old).lacks_data_directory:
            reason = f"{change.old} has no data directory"
        for _ in range(MOST_ATTEMPTS):
            if is_overwritten(self._watched.machine):
                # A copy of the new primary would prove nothing.
                self._report_data(
                    change, change.missing_data, f"a rebuild of {change.old} came first"
                )
                return
            if responds(self._watched.machine):
                try:
                    missing = await missing_on_successor(self._context(), change.old, change.new)
                except NotCompared as error:
                    reason = str(error)
                    if not error.is_transient:
                        self._report_data(change, change.missing_data, reason)
                        return
                else:
                    self._report_data(change, missing_text(missing) if missing else "")
                    return
                delay_s = RETRY_S
            else:
                delay_s = 0.0
            if not is_reported:
                is_reported = True
                self._report_data(change, change.missing_data, reason)
            await asyncio.sleep(delay_s)
            if not await self._wait_until(change, responds):
                return

    def _report_data(self, change: _Change, lost: str, not_compared: str = "") -> None:
        reach, text = Reach.VERIFIED, f"has no table or index that is shorter than on {change.old}"
        if lost:
            reach, text = (
                Reach.FAILED,
                f"lacks {lost}, of which {change.old} may have the only copy",
            )
        elif not_compared:
            reach, text = Reach.UNVERIFIED, f"was not compared with {change.old}: {not_compared}"
        self._report(change, Duty.DATA, reach, f"{change.new} {text}", lost)


def slot_faults(
    old: NodeName, slots: Collection[Slot], fates: Collection[SlotFate], present: Collection[str]
) -> str:
    """Describe the slots that the new primary lacks or must not be trusted with, or return ""."""
    # A slot that is lost may still exist, until it has been dropped.
    lost = {fate.name: fate.is_harmed for fate in fates if fate.outcome is SlotOutcome.LOST}
    absent = [slot.name for slot in slots if lost.get(slot.name, slot.name not in present)]
    at_risk = [f.name for f in fates if f.outcome is SlotOutcome.AT_RISK and f.name in present]
    noun = "slots" if len(absent) > 1 else "slot"
    faults = [f"lacks {old}'s replication {noun} {listed(absent)}"] if absent else []
    faults += [f"may skip changes for the consumer of {listed(at_risk)}"] if at_risk else []
    return ", and ".join(faults)


def _inherited_slots(
    machine: Machine, new: NodeName, nodes: Collection[NodeName]
) -> tuple[Slot, ...]:
    """Return the old primary's logical slots, and the physical ones that other clients used."""
    own = {slot_name(new), machine.memory.custom_slots.get(new)}
    of_consumers = consumer_slots(machine.memory.slots_owed, machine.memory, nodes)
    return tuple(
        slot
        for slot in machine.memory.slots_owed
        if slot.wal_status != FOR_REJOIN
        and (slot.logical or slot in of_consumers or (slot.active and slot.name not in own))
    )


def _is_prepared(machine: Machine) -> bool:
    """Return whether the new primary's slots have been created, or that has failed repeatedly."""
    return not any(
        job.job is Job.EQUIPPING and job.attempt < MAX_ATTEMPTS_BEFORE_PAUSE
        for job in machine.jobs.values()
    )

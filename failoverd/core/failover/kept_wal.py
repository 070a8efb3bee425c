"""Decide what the keeper's WAL contributes to an election (rules 5 and 27).

The keeper is a receiver that cannot be promoted, and its WAL is only appended to the candidate's.
Its name does not show a restore of its host, which rule 23 covers.
"""

from dataclasses import replace

from failoverd.core.diagnosis.standby_history import end_of_ancestor
from failoverd.core.facts.evidence import FenceProof
from failoverd.core.facts.keeper import KeeperState, KeptWal
from failoverd.core.facts.values import Lsn
from failoverd.core.state.machine import Machine


def frozen_keeper(machine: Machine) -> KeptWal | None:
    """Return the detached keeper's WAL, or None if it could not be detached or is unusable."""
    return _usable(machine.keeper_frozen, machine)


def observed_keeper(machine: Machine) -> KeptWal | None:
    """Return the WAL that the keeper last reported, for an election that is only a trial."""
    report = machine.keeper_seen
    if report is None or report.state is KeeperState.FAILING:
        return None
    return _usable(report.wal, machine)


def keeper_name(machine: Machine) -> str:
    """Return the keeper's current `application_name`, or "" if it has none or is not configured."""
    if machine.keeper_frozen is not None:
        return machine.keeper_frozen.name
    return "" if machine.keeper_seen is None else machine.keeper_seen.name


def _usable(wal: KeptWal | None, machine: Machine) -> KeptWal | None:
    memory = machine.memory
    if wal is None or wal.system_identifier != memory.system_identifier:
        return None
    if memory.is_primary_abandoned and memory.restore and not memory.restore.was_announced:
        return None  # It has followed the restored primary.
    if wal.timeline < memory.timeline:
        # It never connected to this primary, so it has acknowledged none of its commits.
        is_ancestor = wal.end <= (end_of_ancestor(wal.timeline, memory) or Lsn(0))
        return wal if is_ancestor else replace(wal, start=Lsn(0), end=Lsn(0), last_record=Lsn(0))
    return wal if wal.timeline == memory.timeline else None


def successor_wal(machine: Machine) -> KeptWal | None:
    """Return the keeper's WAL if it has followed the promoted standby since it was frozen."""
    frozen, report = machine.keeper_frozen, machine.keeper_seen
    wal = None if report is None else report.wal
    if frozen is None or wal is None or wal.system_identifier != machine.memory.system_identifier:
        return None
    is_later = wal.timeline > max(frozen.timeline, machine.memory.timeline)
    return wal if is_later and wal.history else None


def checked_against_keeper(proof: FenceProof, machine: Machine) -> FenceProof:
    """Discard the end of the old primary's WAL if the keeper shows that some is missing."""
    kept = frozen_keeper(machine)
    if kept is None or proof.wal_end is None or kept.end <= proof.wal_end.end:
        return proof
    return replace(proof, wal_end=None, lacks_wal=True)


def kept_across(machine: Machine, fork: Lsn | None) -> Lsn | None:
    """Return from where the keeper holds WAL once a standby is promoted at `fork`.

    It keeps what it has for a standby that is behind, but fetches no earlier segment than the
    fork's, because the new primary may have removed it. If no standby is left, it need hold
    nothing.
    """
    wal = machine.keeper_frozen
    if fork is None or wal is None or not wal.reaches_segment_of(fork):
        return fork
    if machine.saved.keys() <= machine.promotion_requested:
        return None
    others = (f.position for n, f in machine.frozen.items() if n not in machine.promotion_requested)
    return min([fork, *(position for position in others if position >= wal.start)])

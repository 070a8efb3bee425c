"""Parse what the host program reports about a server's processes and files."""

import json
from collections.abc import Mapping
from typing import Any

from failoverd.core.facts.cluster import (
    ControlState,
    GateState,
    Guard,
    HostFacts,
    LockSession,
    LockWait,
    Outcome,
)
from failoverd.core.facts.derived import Derived
from failoverd.core.facts.safeguards import Safeguard
from failoverd.core.facts.values import (
    Epoch,
    Instant,
    Lsn,
    SystemIdentifier,
    Timeline,
    TimelineHistory,
)
from failoverd.text import visible
from failoverd.transport.host import HostAnswer

OLDEST_PROTOCOL = 0
"""The protocol of the previous release's host program, which runs until `setup` replaces it."""


def is_outdated(answer: HostAnswer) -> bool:
    """Return whether a status comes from a host program that is too old to use."""
    if "boot_id" not in answer.fields:
        return False
    number = answer.field("protocol")
    # Protocol 0 reports no number, so only its newest field tells it from an older program.
    protocol = int(number) if number.isdecimal() else 0 if "epoch_owned" in answer.fields else -1
    return protocol < OLDEST_PROTOCOL


def host_facts(answer: HostAnswer, seen_at: Instant) -> HostFacts | None:
    """Parse the host facts in a reply. Return None if any of them is missing or malformed."""
    if answer.outcome is not Outcome.OK:
        return None
    try:
        pid = answer.field("postmaster_pid")
        checkpoint = answer.field("checkpoint_lsn")
        guard_epoch = answer.field("guard_epoch")
        oldest_wal = answer.field("oldest_wal")
        state = _required_field(answer, "control_state")
        is_known_state = state in ControlState.__members__.values()
        return HostFacts(
            seen_at=seen_at,
            boot_id=_required_field(answer, "boot_id"),
            uptime_s=answer.seconds("uptime"),
            user=_required_field(answer, "user"),
            directory_identity=_required_field(answer, "directory_identity"),
            system_identifier=SystemIdentifier(_required_field(answer, "system_identifier")),
            control_state=ControlState(state) if is_known_state else ControlState.UNKNOWN,
            control_timeline=Timeline(int(answer.field("control_timeline"))),
            checkpoint_lsn=Lsn.parse(checkpoint) if checkpoint else None,
            processes=tuple(_process(line) for line in answer.fields.get("process", ())),
            postmaster_pid=int(pid) if pid else None,
            postmaster_started=answer.field("postmaster_started").strip(),
            listener={"yes": True, "no": False}[answer.field("listener")],
            guard=Guard(answer.field("guard")),
            guard_epoch=Epoch(int(guard_epoch)) if guard_epoch else None,
            epoch=Epoch(int(answer.field("epoch"))),
            is_epoch_owned={"yes": True, "no": False}[answer.field("epoch_owned")],
            has_sized_watcher=answer.field("sized") == "yes",
            recovering=answer.field("recovering"),
            dead_man=answer.field("dead_man"),
            other_manager=answer.field("other_manager"),
            postmaster_status=answer.field("postmaster_status").strip(),
            start_gate=GateState(_required_field(answer, "start_gate")),
            start_requested=answer.field("start_requested") == "yes",
            unit_crashed=answer.field("unit_crashed") == "yes",
            last_error=answer.field("last_error").strip(),
            recorded_timeline=Timeline(int(answer.field("recorded_timeline"))),
            wal_timeline=Timeline(int(own)) if (own := answer.field("own_timeline")) else None,
            wal_history=tuple(map(_parent, answer.field("own_history").split())),
            free_bytes=min(map(int, answer.fields.get("free_bytes", ())), default=None),
            full_directory=answer.field("full_directory"),
            oldest_wal=Lsn.parse(oldest_wal) if oldest_wal else None,
            missing_safeguards=_missing_safeguards(answer),
            is_half_overwritten=answer.field("half_overwritten") == "yes",
            has_archive=answer.field("has_archive") == "yes",
            outdated=frozenset(d for d in Derived if d in answer.fields.get("outdated", ())),
            is_restoring=answer.field("restoring") == "yes",
            is_host_shutting_down=answer.field("shutting_down") == "yes",
            guard_predates_boot=answer.field("guard_predates_boot") == "yes",
            is_responder_open={"open": True, "closed": False}.get(answer.field("responder")),
            logins_wait=answer.field("logins_wait") == "yes",
            lock_wait=_lock_wait_in(answer),
            wal_written=answer.number("wal_written"),
            has_disk_fault=answer.field("disk_fault") == "yes",
            unlogged_files=_unlogged_files(answer),
            unarchived_from=Lsn.parse(lsn) if (lsn := answer.field("unarchived_from")) else None,
        )
    except ValueError, LookupError:
        return None


def lock_wait(row: Mapping[str, Any]) -> LockWait | None:
    """Parse the row of the query `LOCK_WAIT`. Return None if no login waits."""

    def session(prefix: str) -> LockSession | None:
        if row.get(f"{prefix}pid") is None:
            return None
        statement = " ".join(visible(str(row[f"{prefix}statement"])).split()).rstrip(";")
        return LockSession(int(row[f"{prefix}pid"]), statement, bool(row[f"{prefix}is_idle"]))

    first = session("")
    return None if first is None else LockWait(first, session("blocker_"))


def _lock_wait_in(answer: HostAnswer) -> LockWait | None:
    try:
        return lock_wait(json.loads(answer.field("lock_wait") or "{}"))
    except ValueError, LookupError, TypeError, AttributeError, RecursionError:
        return None


def _parent(word: str) -> tuple[Timeline, Lsn]:
    timeline, _, end = word.partition(":")
    return Timeline(int(timeline)), Lsn.parse(end)


def timeline_history(answer: HostAnswer) -> TimelineHistory | None:
    """Parse the reply to `history`. Return None if it failed or is malformed."""
    entries = (line.split() for line in answer.fields.get("parent", ()))
    try:
        history = tuple((Timeline(int(timeline)), Lsn.parse(end)) for timeline, end in entries)
    except ValueError:
        return None
    return history if answer.done else None


def _missing_safeguards(answer: HostAnswer) -> frozenset[Safeguard] | None:
    if "missing" not in answer.fields:
        return None
    return frozenset(part for part in Safeguard if part in answer.field("missing").split())


def _unlogged_files(answer: HostAnswer) -> tuple[str, ...] | None:
    if "unlogged_files" not in answer.fields:
        return None
    return tuple(answer.field("unlogged_files").split())


def _required_field(answer: HostAnswer, name: str) -> str:
    value = answer.field(name)
    if not value:
        raise ValueError(name)
    return value


def _process(line: str) -> tuple[int, str]:
    pid, state = line.split()
    return int(pid), state


_REACH = {
    "accepting": Outcome.OK,
    "rejecting": Outcome.REJECTED,
    "nobody": Outcome.REFUSED,
    "no_response": Outcome.TIMED_OUT,
}


def reach_outcome(answer: HostAnswer) -> Outcome:
    """Return what a host's reply to `reach` says about the server that it contacted."""
    status = answer.field("answer") if answer.done else ""
    return _REACH.get(status, Outcome.NOT_TRIED)

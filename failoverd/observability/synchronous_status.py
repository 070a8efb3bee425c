"""Builds the parts of a cluster's status that describe synchronous replication and the keeper."""

from failoverd.core.facts.keeper import KeeperState
from failoverd.core.facts.keeper_text import keeper_state_text
from failoverd.core.policy import Policy
from failoverd.core.reporting import synchronous
from failoverd.core.reporting.outage import may_hang_unseen
from failoverd.core.state.machine import Machine
from failoverd.observability.documents import KeeperStatus, SynchronousStatus
from failoverd.observability.ongoing_problems import Ongoing


def synchronous_status(machine: Machine, policy: Policy, ongoing: Ongoing) -> SynchronousStatus:
    guarantee, relaxed = machine.memory.promise, machine.relaxed
    mode = "managed" if policy.synchronous_managed else "unmanaged"
    waits = ongoing.commits_hang(machine)
    may_wait = waits or may_hang_unseen(machine)
    release = synchronous.command_for_waiting_commits(machine, policy) if may_wait else ""
    return {
        "mode": "strict" if policy.synchronous_strict else mode,
        "in_force": guarantee is not None and guarantee.is_dependable and not machine.fallback,
        "bypasses": [] if guarantee is None else list(map(str, guarantee.bypasses)),
        "relaxed_by": None if relaxed is None else relaxed.by,
        "relaxed_until": None if relaxed is None else relaxed.until,
        "why_commits_wait": synchronous.why_commits_wait(machine, policy) if waits else "",
        "command": release,
        "command_by_hand": synchronous.command_by_hand(machine),
        "wait_warning": "" if waits else synchronous.foreseen_wait(machine, policy),
        "strict_warning": synchronous.strict_warning(machine, policy),
    }


def keeper_status(machine: Machine, policy: Policy, ongoing: Ongoing) -> KeeperStatus | None:
    report = synchronous.keeper_report(machine, policy)
    if report is None:
        return None
    is_connecting = report.state in (KeeperState.CONNECTING, KeeperState.DETACHED)
    is_streaming = report.state is KeeperState.STREAMING
    is_stopped = not is_streaming and (ongoing.keeper.is_stopped or not is_connecting)
    fix = synchronous.keeper_fix(machine, policy) if is_stopped else ""
    return {
        "state": str(report.state),
        "name": report.name,
        "detail": report.detail,
        "sentence": keeper_state_text(report),
        "stopped": is_stopped,
        "fix": fix,
        "outlives_daemon": report.outlives_daemon,
        "start": None if report.wal is None else str(report.wal.start),
        "end": None if report.wal is None else str(report.wal.end),
        "lag_bytes": synchronous.keeper_lag_bytes(machine),
        "exclusive_bytes": synchronous.exclusive_bytes(machine, policy),
        "dropped_bytes": synchronous.dropped_bytes(machine, policy),
        "drops_oldest": report.may_drop_oldest,
        "used_bytes": report.used_bytes,
        "room_bytes": report.room_bytes,
        "flush_s": round(report.flush_s, 6),
        "set_aside": list(report.set_aside),
    }

"""Determine whether applications can write, and when an outage began.

failoverd only samples the primary, so an outage begins somewhere between the last probe that worked
and the first that failed. Both times are kept.
"""

from __future__ import annotations

from typing import NamedTuple

from failoverd.core.diagnosis.diagnosis import FINE, GONE, Diagnosis
from failoverd.core.facts.cluster import Instant, Sender, ServerFacts
from failoverd.core.facts.keeper import KEEPER, is_keeper
from failoverd.core.facts.sync_guarantee import SYNCHRONOUS, parse_setting
from failoverd.core.policy import Policy
from failoverd.core.state.machine import Machine
from failoverd.core.state.states import Blocked, Suspect

CANNOT_WRITE = GONE | {Diagnosis.RECOVERING, Diagnosis.UNWRITABLE}
"""Diagnoses in which the primary accepts no writes."""

_ANSWERS_QUERIES = frozenset({Diagnosis.UNWRITABLE, Diagnosis.HALF_HUNG, Diagnosis.BUSY})
_FELL_SILENT = frozenset({Diagnosis.CRASHED, Diagnosis.HUNG, Diagnosis.UNREACHABLE})


class OutageStart(NamedTuple):
    """The two times between which an outage began. Either is None if it was not observed."""

    last_worked: Instant | None
    failed_by: Instant | None


def outage_start(machine: Machine, policy: Policy) -> OutageStart | None:
    """Return when the primary stopped working, or None if it works."""
    diagnosis, memory = machine.diagnosis, machine.memory
    # Right after a promotion, the diagnosis is still that of the old primary.
    if not machine.looked_at or diagnosis is None or diagnosis in FINE:
        return None
    poll_s = policy.interval_s + policy.timeout_s
    if diagnosis in _ANSWERS_QUERIES:
        since = _diagnosed_at(machine)
        if since is None:
            return OutageStart(None, None)
        before = Instant(since - poll_s)
        failed_by = since if diagnosis is Diagnosis.UNWRITABLE else None
        return OutageStart(min(before, memory.primary_lsn_at or before), failed_by)
    worked, alive, doubt = memory.primary_lsn_at, memory.last_alive_at, memory.doubt
    if doubt is None or alive is None:
        return OutageStart(worked, _diagnosed_at(machine))
    if alive > doubt.since:  # Others heard from it after our probes had begun to fail.
        return OutageStart(worked, min(doubt.began_at, Instant(alive + poll_s)))
    if worked is not None and diagnosis in _FELL_SILENT and alive - worked <= poll_s:
        worked = max(worked, alive)  # A standby heard from it after our last probe.
    return OutageStart(worked, doubt.since)


def _diagnosed_at(machine: Machine) -> Instant | None:
    match machine.state:
        case Suspect(since=since):
            return since
        case Blocked(diagnosed_at=diagnosed_at, since=since):
            return diagnosed_at or since
        case _:
            return None


def lacks_synchronous_standbys(machine: Machine) -> bool:
    """Return whether the primary has too few synchronous standbys, so that commits hang.

    Unlike the diagnosis `sync_blocked`, this does not need a commit to be waiting.
    """
    server = machine.view.server(machine.memory.primary)
    if server is None or server.in_recovery or not server.synchronous_standby_names:
        return False
    required = parse_setting(server.synchronous_standby_names)
    if required is None or not all(sender.sync_state for sender in server.senders):
        return False  # A role without pg_monitor cannot see the state.
    return len(acknowledging_senders(machine, server)) < required.count


STALLED_S = 3.0
"""How long a receiver must make no progress before waiting commits are attributed to it."""


def acknowledging_senders(machine: Machine, primary: ServerFacts) -> list[Sender]:
    """Return the primary's synchronous receivers, without those that are known to be stalled.

    A receiver that is cut off stays in pg_stat_replication until wal_sender_timeout.
    """
    stalled = {
        KEEPER if node == KEEPER else machine.memory.name_on_primary(node).lower()
        for node, progress in machine.memory.keeping.items()
        if primary.sync_waiters
        and progress.seen_at == primary.seen_at
        and progress.away_since is not None
        and progress.seen_at - progress.away_since >= STALLED_S
    }
    return [
        sender
        for sender in primary.senders
        if sender.sync_state in SYNCHRONOUS
        and (KEEPER if is_keeper(name := sender.application_name.lower()) else name) not in stalled
    ]

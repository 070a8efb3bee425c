"""Keep the record on the confirmed primary's host up to date (rule 19).

The record names the primary's timeline and its peers, which are all the other nodes. With it, the
host can start the primary without the daemon once every peer has answered as a standby. It is
written only where a start gate or a dead-man switch uses it.

The peers' answers permit a start for 3 s.
"""

from collections.abc import Iterator
from dataclasses import replace

from failoverd.core.facts.backoff import Backoff
from failoverd.core.facts.values import NodeName, Now, Timeline
from failoverd.core.policy import Mode, Policy
from failoverd.core.state import effects, results
from failoverd.core.state.epochs import with_epoch
from failoverd.core.state.events import Replied
from failoverd.core.state.machine import Machine, mode_of
from failoverd.core.state.recovery import PrimaryRecord

BACKOFF = Backoff(first_s=1.0, longest_s=30.0)


def update_primary_record(machine: Machine, policy: Policy) -> Machine:
    """Request a new record if the primary's host has none, or an outdated one."""
    confirmed, old = _confirmed_primary(machine), machine.primary_record
    if old is not None and old.confirmed and _is_withheld(machine, old.node):
        return replace(machine, primary_record=replace(old, confirmed=False, number=old.number + 1))
    if confirmed is None or machine.in_procedure or mode_of(machine, policy) is Mode.OBSERVE:
        return machine
    node, timeline = confirmed
    report = machine.view.report(node)
    facts, peers = report.host.facts, frozenset(policy.nodes) - {node}
    # Right after a promotion no probe is valid yet, and load balancers are waiting for the record.
    is_known = facts is not None or old is not None
    if not is_known or not (node in machine.gates or policy.has_switch(is_gated=False)):
        return machine
    is_allowed = policy.restart and mode_of(machine, policy) is Mode.AUTOMATIC
    restarts = is_allowed and bool(peers) and node in machine.gates
    stamp = machine.view.login_stamp
    wanted = PrimaryRecord(node, timeline, peers, peers, stamp, restarts=restarts)
    if old is not None:
        is_news = facts is not None and old.confirmed and facts.seen_at > old.since
        is_lost = (
            is_news
            and facts is not None
            and (facts.recorded_timeline != timeline or facts.is_responder_open is False)
        )
        if _content(old) == _content(wanted) and not is_lost:
            return machine
        known = peers & old.known_peers if old.node == node else peers
        wanted = replace(wanted, known_peers=known, number=old.number + 1)
    return replace(with_epoch(machine), primary_record=wanted)


def _content(record: PrimaryRecord) -> object:
    return record.node, record.timeline, record.peers, record.login_stamp, record.restarts


def _is_withheld(machine: Machine, node: NodeName) -> bool:
    """Return whether the node's record must wait for the end of a hold. It opens the responder."""
    hold = machine.hold
    if hold is None or hold.node != node:
        return False
    return hold.closes_responder or machine.memory.restore is not None


def _confirmed_primary(machine: Machine) -> tuple[NodeName, Timeline] | None:
    """Return the node that should have the record and its timeline, if it is seen writable."""
    primary = machine.memory.primary
    if machine.is_redirecting and primary is not None:
        return primary, machine.memory.timeline
    is_disputed = machine.paused_by is not None and machine.only_writer != primary
    node = None if is_disputed else primary
    server = machine.view.server(node)
    if node is None or server is None or node not in machine.writers:
        return None
    if _is_withheld(machine, node):
        return None
    return (node, server.timeline) if server.timeline >= machine.memory.timeline else None


def primary_record_effects(machine: Machine) -> Iterator[effects.WriteRecord]:
    """Yield the action that writes the record, while its node is still the confirmed primary."""
    record = machine.primary_record
    if record is None or record.confirmed or record.retry_at is not None or machine.in_procedure:
        return
    if _confirmed_primary(machine) == (record.node, record.timeline):
        yield effects.WriteRecord(
            record.node, machine.epoch, record.timeline, record.peers, record.number,
            record.restarts,
        )  # fmt: skip


def record_primary_record(
    machine: Machine, reply: Replied, effect: effects.WriteRecord, now: Now
) -> Machine:
    """Record whether the host has stored the record, and schedule a retry if not."""
    record = machine.primary_record
    if record is None or record.number != effect.number:
        return machine
    if isinstance(reply.result, results.RecordWritten):
        record = replace(record, confirmed=True, known_peers=record.peers, since=now.monotonic)
    else:
        at = BACKOFF.retry_at(now, record.failed)
        record = replace(record, number=record.number + 1, failed=record.failed + 1, retry_at=at)
    return replace(machine, primary_record=record)

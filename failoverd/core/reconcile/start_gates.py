"""Decide which start gates are closed (rule 19).

A start gate is a script that runs before PostgreSQL starts. While it is closed, a server can start
as a primary only with a permit from the daemon or its peers. Standbys can always start.

Normally every gate is closed, so that a standby's gate is already closed when it is promoted. Gates
are opened only where failoverd will not replace the server: on the primary during a pause, and in
observe mode. A primary that was replaced always keeps its gate closed. In observe mode, a daemon
opens only the gates that it closed itself.

A gate counts only while its parts are seen in place (rule 30). If one goes missing, the gate is not
forgotten, because a node without a gate may be replaced without one.
"""

from collections.abc import Iterator, Mapping
from dataclasses import replace

from failoverd.core.facts.backoff import Backoff
from failoverd.core.facts.cluster import GateState
from failoverd.core.facts.safeguards import GATE_PARTS, Safeguard
from failoverd.core.facts.values import NodeName, Now
from failoverd.core.failover.crash_restart_safety import unseen_nodes
from failoverd.core.policy import Mode, Policy
from failoverd.core.reconcile.dead_man import disarm_dead_man, lose_dead_man
from failoverd.core.state import effects, results
from failoverd.core.state.epochs import with_epoch
from failoverd.core.state.events import Replied
from failoverd.core.state.jobs import RECORDED
from failoverd.core.state.machine import Machine, mode_of
from failoverd.core.state.recovery import Gate

BACKOFF = Backoff(first_s=1.0, longest_s=30.0)


def update_gates(machine: Machine, now: Now, policy: Policy) -> Machine:
    """Request that each installed start gate be opened or closed, if it is in the wrong state."""
    if machine.in_procedure or machine.memory.primary is None:
        return machine
    updated = ((node, _next_gate(machine, node, now, policy)) for node in policy.nodes)
    gates = {node: _inspected(machine, node, gate) for node, gate in updated if gate is not None}
    if gates == machine.gates:
        return machine
    return _without_false_proof(replace(with_epoch(machine), gates=gates), machine.gates, now)


def _inspected(machine: Machine, node: NodeName, gate: Gate) -> Gate:
    """Return the gate with the missing safeguards that the latest probe of its host reported."""
    old, facts = machine.gates.get(node), machine.view.report(node).host.facts
    missing = gate.missing if old is None else old.missing
    if facts is not None and facts.start_gate is GateState.NONE:
        missing = frozenset({Safeguard.STATE}) if facts.seen_at > gate.since else missing
    elif facts is not None:
        seen = facts.missing_safeguards
        missing = missing - {Safeguard.STATE} if seen is None else seen
        gate = gate if gate.since else replace(gate, since=facts.seen_at)
    return gate if missing == gate.missing else replace(gate, missing=missing)


def _without_false_proof(machine: Machine, before: Mapping[NodeName, Gate], now: Now) -> Machine:
    """Stop relying on a dead-man switch that was armed with other safeguards than are in place."""
    arming = machine.dead_man
    gate = None if arming is None else machine.gates.get(arming.node)
    if arming is None or gate is None:
        return machine
    if not gate.missing.isdisjoint(GATE_PARTS):
        return disarm_dead_man(machine, f"the start gate of {arming.node} is not in place")
    if Safeguard.WATCHER in gate.missing ^ before.get(arming.node, gate).missing:
        return lose_dead_man(machine, arming.node, "its watcher's unit has changed", now)
    return machine


def gate_effects(machine: Machine) -> Iterator[effects.SetGate]:
    """Yield the pending actions that open or close start gates, for hosts that respond."""
    if machine.in_procedure or machine.is_redirecting:
        return
    for node, gate in sorted(machine.gates.items()):
        is_due = not (gate.confirmed or Safeguard.STATE in gate.missing) and gate.retry_at is None
        if is_due and machine.view.report(node).host.look.ok:
            yield effects.SetGate(
                node,
                machine.epoch,
                gate.closed,
                gate.attempt,
                gate.this_boot,
                gate.closes_responder,
            )


def record_gate(machine: Machine, reply: Replied, effect: effects.SetGate, now: Now) -> Machine:
    """Record the result of opening or closing a node's start gate."""
    gate = machine.gates.get(effect.node)
    asked = (effect.closed, effect.attempt, effect.this_boot, effect.closes_responder)
    if gate is None or (gate.closed, gate.attempt, gate.this_boot, gate.closes_responder) != asked:
        return machine
    if isinstance(reply.result, results.GateSet):
        gate = replace(gate, confirmed=True, since=now.monotonic)
    else:
        gate = replace(gate, attempt=gate.attempt + 1, retry_at=BACKOFF.retry_at(now, gate.attempt))
    return replace(machine, gates={**machine.gates, effect.node: gate})


def _next_gate(machine: Machine, node: NodeName, now: Now, policy: Policy) -> Gate | None:
    gate, facts = machine.gates.get(node), machine.view.report(node).host.facts
    is_news = facts is not None and (gate is None or facts.seen_at > gate.since)
    seen = facts.start_gate if facts is not None and is_news else None
    is_same_cluster = facts and facts.system_identifier == machine.memory.system_identifier
    was_watched = gate is not None and (gate.since > 0 or Safeguard.STATE in gate.missing)
    if seen is GateState.NONE and was_watched and is_same_cluster:
        return gate  # To remove a gate deliberately, the operator stops failoverd first.
    if seen is GateState.NONE or (seen is None and gate is None):
        return None
    is_open = gate is not None and not gate.closed and seen is not GateState.CLOSED
    closed = not _may_be_open(machine, node, policy, is_open=is_open)
    is_ours = gate is not None and (gate.closed or gate.this_boot or not gate.confirmed)
    if not closed and not is_ours and mode_of(machine, policy) is Mode.OBSERVE:
        return None  # Another daemon may rely on this gate.
    # A disk image that is taken during a pause must not contain an open gate.
    this_boot = not closed and mode_of(machine, policy) is not Mode.OBSERVE
    hold = (
        machine.hold if machine.is_held and mode_of(machine, policy) is not Mode.OBSERVE else None
    )
    is_held = hold is not None and hold.closes_responder and hold.node == node
    has_reopened = is_held and facts is not None and facts.is_responder_open
    is_wrong = seen is not None and ((seen is GateState.CLOSED) != closed or has_reopened)
    asked = gate and (gate.closed, gate.this_boot, gate.closes_responder)
    if gate is None or asked != (closed, this_boot, is_held) or (gate.confirmed and is_wrong):
        return Gate(closed, since=now.monotonic, this_boot=this_boot, closes_responder=is_held)
    return gate


def _may_be_open(machine: Machine, node: NodeName, policy: Policy, *, is_open: bool) -> bool:
    job, arming = machine.jobs.get(node), machine.dead_man
    if job is not None and job.job in RECORDED:
        return False
    if arming is not None and arming.node == node and arming.marker:
        return False  # Without a closed gate, the killed server could have restarted as a primary.
    if mode_of(machine, policy) is Mode.OBSERVE:
        return True
    is_replaced = bool(machine.other_writers or machine.on_later_timeline)
    if machine.paused_by is None or node != machine.memory.primary or is_replaced:
        return False
    # Opening the gate of a stopped primary starts it, and any node may be promoted during a pause.
    return is_open or node in machine.writers or not unseen_nodes(machine, policy, is_final=True)

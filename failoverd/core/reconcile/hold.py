"""Carry out a hold, which keeps the present data safe while the primary is replaced (rule 31).

Applications are held back first, so that the standbys get their last commits. The standbys and the
keeper are then detached. Only a command ends that (commands/restore.py): a failover that is undone
returns to the hold.
"""

from collections.abc import Iterator
from dataclasses import replace

from failoverd.core.commands.restore import admit_restored_primary
from failoverd.core.facts.cluster import Outcome
from failoverd.core.facts.keeper import KeeperState
from failoverd.core.facts.values import NodeName, Now, TargetName, in_seconds
from failoverd.core.failover.displaced import is_displaced
from failoverd.core.failover.sync_setting import is_strict
from failoverd.core.policy import Policy
from failoverd.core.reconcile.nodes import preserving_effect
from failoverd.core.state import effects, results
from failoverd.core.state.events import Event, Replied
from failoverd.core.state.hold import HoldPhase, HoldPurpose, PrimaryHold
from failoverd.core.state.jobs import Job, restart_job
from failoverd.core.state.machine import Machine
from failoverd.core.state.states import Paused

RETRY_S = 3.0
CATCH_UP_S = 10.0
"""How long a restore waits for a lagging standby. An upgrade waits without a limit."""
BALANCER_S = 4.0
"""How long a load balancer with the configuration from `setup` takes to end a node's sessions."""

_NEXT_PHASE = {
    HoldPhase.CLOSING: HoldPhase.CATCHING_UP,
    HoldPhase.CATCHING_UP: HoldPhase.DETACHING,
    HoldPhase.DETACHING: HoldPhase.READY,
}
_EFFECTS = (effects.CloseTarget, effects.ReadSettings, effects.Freeze, effects.Unfence)


def update_hold(machine: Machine, event: Event, now: Now, policy: Policy) -> Machine:
    """Record what an event means for the hold, and enter its next phase if nothing is missing."""
    hold = machine.hold
    if hold is None or machine.in_procedure:
        return machine
    if machine.memory.primary != hold.node:
        return _after_replacement(machine, hold)
    if machine.is_held and not isinstance(machine.state, Paused):
        machine = replace(machine, frozen={})  # An undone failover has given them their archive.
    if isinstance(event, Replied) and isinstance(event.effect, _EFFECTS):
        hold = _after_reply(hold, event, now)
    hold = _after_probes(hold, machine)
    machine = replace(machine, hold=hold)
    for name in closable(machine, policy) if machine.is_held else ():
        if machine.targets[name].points_at:
            machine = machine.with_target(name, restart_job(machine.targets[name]))
    if hold.phase is HoldPhase.READY or any(hold_obstacles(machine, policy)):
        return machine
    if hold.phase is HoldPhase.STARTING:
        return admit_restored_primary(machine, now, policy)
    if hold.phase is HoldPhase.ADMITTING:
        return replace(machine, hold=None)
    return replace(machine, hold=replace(hold, phase=_NEXT_PHASE[hold.phase], since=now.monotonic))


def _after_replacement(machine: Machine, hold: PrimaryHold) -> Machine:
    """End the hold of a node that is no longer the primary, and leave its data to the operator."""
    if hold.is_adopted:
        return replace(machine, hold=None)
    forked = {**machine.memory.forked, hold.node: f"was replaced during its {hold.purpose}"}
    paused_by = machine.paused_by if isinstance(machine.state, Paused) else None
    memory = replace(machine.memory, forked=forked)
    if hold.purpose is HoldPurpose.UPGRADE:
        memory = replace(memory, abandoned_upgrades=memory.abandoned_upgrades | {hold.node})
    return replace(machine, hold=None, paused_by=paused_by, memory=memory)


def update_given_up_wal(machine: Machine) -> Machine:
    """Record the WAL that the keeper sets aside until it streams from an adopted primary."""
    keeper = machine.keeper_seen
    if not machine.is_giving_up_wal or keeper is None:
        return machine
    if machine.incident or machine.memory.restore:  # The operator has not chosen that loss.
        return replace(machine, is_giving_up_wal=False)
    wal, history = keeper.wal, (machine.memory.system_identifier, machine.memory.timeline)
    is_aligned = wal is not None and (wal.system_identifier, wal.timeline) == history
    follows = is_aligned and keeper.state is KeeperState.STREAMING
    return replace(machine, given_up_wal=frozenset(keeper.set_aside), is_giving_up_wal=not follows)


def _after_reply(hold: PrimaryHold, reply: Replied, now: Now) -> PrimaryHold:
    if isinstance(reply.result, results.EffectFailed):
        failure = reply.result.evidence.sentence
        return replace(hold, failure=failure, retry_at=in_seconds(now, RETRY_S))
    if isinstance(reply.effect, effects.CloseTarget):
        hold = replace(hold, closed=hold.closed | {reply.effect.target}, since=now.monotonic)
    return hold if hold.retry_at else replace(hold, failure="")


def _after_probes(hold: PrimaryHold, machine: Machine) -> PrimaryHold:
    """Note the position that the standbys must reach, and any target that a restart has opened."""
    report = machine.primary_report
    is_due = hold.phase is HoldPhase.CATCHING_UP and hold.position is None
    quiet_at = hold.since + (BALANCER_S if is_responder_closed(machine) else 0.0)
    if is_due and report.server is not None and report.began_at > quiet_at:
        hold = replace(hold, position=report.server.written_lsn)
    is_gone = report.fresh.outcome is Outcome.REFUSED or is_displaced(machine)
    if is_gone and hold.phase is HoldPhase.READY:
        hold = replace(hold, has_stopped=True)
    reopened = {
        name
        for name, seen in machine.targets_seen.items()
        if seen.look.began_at > hold.since and hold.node in seen.points_at and not seen.paused
    }
    return replace(hold, closed=hold.closed - reopened)


def closable(machine: Machine, policy: Policy) -> list[TargetName]:
    """Return the redirect targets that can hold applications back.

    A virtual IP through which a standby streams is removed only once that standby is detached.
    """
    attached = (r.server for r in machine.view.nodes.values() if r.name not in machine.frozen)
    needed = {server.upstream_host for server in attached if server and server.streams}
    return sorted(
        name
        for name, target in policy.targets.items()
        if target.closes or target.pauses or (target.virtual_ip and target.virtual_ip not in needed)
    )


def has_responder(machine: Machine) -> bool:
    """Return whether the primary's host answers the health checks of load balancers."""
    if machine.memory.primary not in machine.gates:
        return False
    facts = machine.primary_report.host.facts
    return facts is not None and facts.is_responder_open is not None


def is_responder_closed(machine: Machine) -> bool:
    gate = machine.gates[machine.primary_report.name] if has_responder(machine) else None
    return gate is not None and gate.closes_responder and gate.confirmed


def _running_standbys(machine: Machine) -> list[NodeName]:
    return [
        report.name
        for report in machine.view.others(machine.primary_report.name)
        if report.server is not None and report.is_standby and not machine.kept_out(report.name)
        if not machine.memory.is_of_another_cluster(report.server)
    ]


def hold_obstacles(machine: Machine, policy: Policy) -> Iterator[str]:
    """Yield what the current phase of the hold is waiting for."""
    hold = machine.hold
    if hold is None:
        return
    if not all(machine.view.report(node).round for node in policy.nodes):
        yield "the nodes are being probed"
    elif hold.phase is HoldPhase.STARTING:
        yield from (f"{node} is not fenced" for node in _rivals(machine))
        yield from () if hold.node in machine.writers else [f"{hold.node} does not accept writes"]
    elif hold.phase is HoldPhase.ADMITTING:
        yield from _admission_obstacles(machine, policy)
    elif hold.phase is HoldPhase.CATCHING_UP:
        yield from _lagging_standbys(machine, hold, policy)
    else:
        yield from _open_routes(machine, hold, policy)
        # Frozen standbys do not vouch, so an armed switch could stop the primary.
        if machine.dead_man is not None and machine.primary_report.heard:
            yield f"the dead-man switch on {machine.dead_man.node} is not disarmed"
        if hold.detaches:
            yield from _attached_receivers(machine, policy)


def _open_routes(machine: Machine, hold: PrimaryHold, policy: Policy) -> Iterator[str]:
    for name in closable(machine, policy):
        seen = machine.targets_seen.get(name)
        is_down = hold.purpose is HoldPurpose.RESTORE and seen and not seen.look.ok
        if name not in hold.closed and not is_down:
            yield f"{name} does not hold applications back"
    is_due = hold.closes_responder and has_responder(machine) and machine.primary_report.heard
    if is_due and not is_responder_closed(machine):
        yield f"{hold.node} may still pass the health checks of load balancers"


def _lagging_standbys(machine: Machine, hold: PrimaryHold, policy: Policy) -> Iterator[str]:
    if hold.purpose is HoldPurpose.UPGRADE:
        awaited = sorted(policy.nodes.keys() - {hold.node, *machine.memory.announced_maintenance})
    elif machine.primary_report.began_at > hold.since + CATCH_UP_S or not machine.writers:
        return
    else:
        awaited = _running_standbys(machine)
    for node in awaited:
        server = machine.view.server(node)
        received = None if server is None else server.received_lsn
        if received is None or hold.position is None or received < hold.position:
            yield f"{node} does not have all the WAL of {hold.node}"


def _attached_receivers(machine: Machine, policy: Policy) -> Iterator[str]:
    for node in _running_standbys(machine):
        if node not in machine.frozen:
            yield f"{node} is not detached"
    keeper = machine.keeper_seen
    if policy.keeper and keeper and keeper.state not in (KeeperState.DETACHED, KeeperState.FAILING):
        yield "the keeper is not detached"


def _admission_obstacles(machine: Machine, policy: Policy) -> Iterator[str]:
    """Yield why `strict` does not hold yet. A backup contains its own, older settings."""
    report = machine.primary_report
    if report.server is None or not report.writable:
        yield f"{report.name} does not accept writes"
    elif is_strict(machine, policy):
        server = report.server
        if not server.synchronous_standby_names:
            yield f"synchronous_standby_names on {report.name} is empty"
        elif policy.keeper and not any(sender.streams for sender in server.senders):
            yield "the keeper is not streaming"


def _rivals(machine: Machine) -> list[NodeName]:
    unfenced = (node for node, job in machine.jobs.items() if job.job is Job.OWED_FENCE)
    return sorted({*unfenced, *machine.other_writers})


def hold_effects(machine: Machine, policy: Policy) -> Iterator[effects.Effect]:
    """Yield the actions that are due for the hold."""
    hold, epoch = machine.hold, machine.epoch
    if hold is None or hold.retry_at is not None or not machine.looked_at:
        return
    if hold.phase is HoldPhase.STARTING and machine.paused_by is None and not _rivals(machine):
        yield effects.Unfence(hold.node, epoch)
    if hold.is_adopted or not isinstance(machine.state, Paused):
        return
    for name in closable(machine, policy):
        if name not in hold.closed:
            yield effects.CloseTarget(hold.node, name, epoch, force=True)
    for node in _running_standbys(machine) if hold.detaches else ():
        if effect := preserving_effect(machine, node):
            yield effect

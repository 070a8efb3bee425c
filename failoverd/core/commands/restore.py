"""Validate and apply the commands that begin a hold, and that choose a history after a restore.

A mistaken restore looks exactly like an intended one, so only an operator chooses (rule 31).
`adopt` keeps the restored history and copies the other nodes again. A failover returns to the
standbys' history. It is an ordinary failover, judged by what was known before the restore.
"""

from dataclasses import replace

from failoverd.core.commands.applied import Applied
from failoverd.core.commands.suggestion import SEE_STATUS, suggesting
from failoverd.core.diagnosis.calibration import same_start
from failoverd.core.diagnosis.diagnosis import UNKNOWN_PRIMARY, Diagnosis
from failoverd.core.diagnosis.other_cluster import other_cluster_at
from failoverd.core.diagnosis.restored_primary import with_former_history
from failoverd.core.facts.cluster import ControlState, Guard, Outcome
from failoverd.core.facts.values import Lsn, NodeName, Now
from failoverd.core.failover.primary_change import adopt_primary, with_primary
from failoverd.core.policy import Policy
from failoverd.core.state import events
from failoverd.core.state.epochs import with_epoch
from failoverd.core.state.hold import HoldPhase, HoldPurpose, PrimaryHold
from failoverd.core.state.jobs import TRIES, Job, NodeJob
from failoverd.core.state.machine import Machine
from failoverd.core.state.states import Paused
from failoverd.text import listed, shell_word, they


def why_not_to_hold(machine: Machine, command: events.OperatorHolds, policy: Policy) -> str | None:
    node, hold, memory = command.node, machine.hold, machine.memory
    if node != memory.primary:
        return f"--{command.purpose} applies to the primary, which is {memory.primary}"
    if hold is not None and not hold.is_adopted:
        return None if hold.purpose is command.purpose else hold_refusal(hold)
    if others := machine.other_writers:
        return f"{they(others, 'accepts', 'accept')} writes. {SEE_STATUS}"
    if machine.rolling_restart is not None and machine.rolling_restart.is_active:
        return "a rolling restart is in progress. To stop it: failoverd restart --cancel"
    for other in sorted(policy.nodes.keys() - {node, *memory.announced_maintenance}):
        server = machine.view.server(other)
        streams = server is not None and server.streams
        if command.purpose is HoldPurpose.UPGRADE and not streams:
            return (
                f"{other} is not streaming, so you could not return to it if the upgrade fails."
                f" To upgrade anyway, first: failoverd maintenance on {shell_word(other)}"
            )
    return None


def begin_hold(machine: Machine, command: events.OperatorHolds, now: Now, _: Policy) -> Applied:
    """Pause without an expiry, and begin the hold. A repeated command changes nothing."""
    if machine.is_held:
        return machine, machine.state
    server = machine.view.server(command.node)
    started = "" if server is None else server.postmaster_started
    hold = PrimaryHold(command.node, command.purpose, HoldPhase.CLOSING, now.monotonic, started)
    by = f"{command.by} ({command.purpose}{command.reason and f': {command.reason}'})"
    held = replace(with_epoch(machine), hold=hold, paused_by=by, paused_until=None, frozen={})
    return held, Paused(by)


def finishing_command(hold: PrimaryHold) -> str:
    is_upgrade = hold.purpose is HoldPurpose.UPGRADE
    return "failoverd setup" if is_upgrade else f"failoverd adopt {shell_word(hold.node)}"


def returning_step(hold: PrimaryHold, suffix: str = "") -> str:
    is_upgrade = hold.purpose is HoldPurpose.UPGRADE
    return "see docs/major-upgrade.md" if is_upgrade else f"failoverd failover{suffix}"


def hold_refusal(hold: PrimaryHold) -> str:
    problem = f"the {hold.purpose} of {hold.node} is in progress"
    if hold.purpose is HoldPurpose.UPGRADE:
        return f"{problem}. {SEE_STATUS}"
    return suggesting(problem, "To finish it", events.OperatorAdopts("", hold.node))


def why_not_to_release(machine: Machine) -> str | None:
    """Return why `resume` must not end a hold. The primary must run with the data that it had."""
    hold, memory = machine.hold, machine.memory
    if hold is None or hold.is_adopted:
        return None
    server = machine.view.server(hold.node)
    if server is None or hold.node not in machine.writers or memory.restore or machine.in_procedure:
        return hold_refusal(hold)
    if memory.history and server.history is None:
        return f"the timeline history of {hold.node} has not been read yet. Try again"
    return None


def why_history_is_kept(machine: Machine, node: NodeName) -> str | None:
    """Return why a node must not be overwritten before the restored primary is adopted."""
    memory = machine.memory
    if memory.restore is None or not memory.may_have_lost_commits(node):
        return None
    return suggesting(
        f"{memory.primary} was restored, and {node} may have commits that it lacks",
        f"To give them up and copy {node} again",
        events.OperatorAdopts("", machine.primary_report.name),
    )


# Keeping the restored history.
def is_choice_of_history(machine: Machine, node: NodeName) -> bool:
    """Return whether `adopt` of this node is about a restore or an upgrade."""
    memory, report = machine.memory, machine.view.report(node)
    if node == memory.primary:
        is_restored = (memory.restore or memory.forked) and not other_cluster_at(memory, report)
        return bool(machine.hold or is_restored)
    job, facts = machine.jobs.get(node), report.host.facts
    if node not in memory.forked or job is None or job.job is not Job.QUARANTINED or not facts:
        return False
    was_primary = facts.control_state in (ControlState.IN_PRODUCTION, ControlState.SHUT_DOWN)
    is_ours = facts.system_identifier == memory.system_identifier
    return was_primary and is_ours and facts.guard is not Guard.FOREIGN and bool(memory.primary)


def why_not_to_adopt(machine: Machine, command: events.OperatorAdopts) -> str | None:
    node, hold, memory = command.node, machine.hold, machine.memory
    report, name = machine.view.report(node), shell_word(node)
    if node != memory.primary or (hold is not None and hold.is_adopted):
        return None
    is_upgrade = hold is not None and hold.purpose is HoldPurpose.UPGRADE
    other_cluster = other_cluster_at(memory, report)
    if other_cluster and hold is not None and is_upgrade and not command.accepts_identity:
        return hold_refusal(hold)  # The new unit has no start gate yet.
    if other_cluster and not command.accepts_identity:
        return (
            f"{node} now holds another cluster (system identifier {other_cluster}). Restore the"
            f" right backup or, to monitor that cluster instead: failoverd accept {name}"
        )
    if Outcome.MISCONFIGURED in (report.fresh.outcome, report.held.outcome):
        return (
            f"failoverd cannot log in to {node} ({report.fresh.detail or report.held.detail}). If"
            " the data is older than failoverd's role, first run: failoverd setup"
        )
    if report.server is None:
        return f"{node} does not accept connections. Start it, and let its recovery finish"
    if report.server.in_recovery:
        return f"{node} is still in recovery. Wait for that, or promote it if it is at its target"
    if others := machine.other_writers:
        return f"{they(others, 'also accepts', 'also accept')} writes and must be stopped first"
    if hold is None or memory.restore or other_cluster:
        return None
    if is_upgrade or same_start(report.server.postmaster_started, hold.started):
        return f"{node} is unchanged. To cancel the {hold.purpose}: failoverd maintenance off"
    return None


def adopt_history(machine: Machine, node: NodeName, now: Now, policy: Policy) -> Machine:
    """Keep this node's history. A repeated command only repeats the copies that have failed."""
    old, hold = machine.primary_report.name, machine.hold
    if node != old:
        facts, epoch = machine.view.report(node).host.facts, machine.next_epoch
        assert facts is not None
        machine = replace(machine.with_job(old, NodeJob(Job.OWED_FENCE, epoch)), epoch=epoch)
        machine = with_primary(machine, node, facts.control_timeline, now.monotonic)
        hold = PrimaryHold(node, HoldPurpose.RESTORE, HoldPhase.STARTING, now.monotonic)
        return replace(machine, hold=hold, synchronous=None)
    if hold is not None and hold.is_adopted:
        return machine
    if hold is None and machine.memory.restore is None:
        return _with_copies(machine, policy)
    return admit_restored_primary(machine, now, policy)


def admit_restored_primary(machine: Machine, now: Now, policy: Policy) -> Machine:
    """Forget the former history, request the copies, and prepare to admit applications."""
    report, memory, hold = machine.primary_report, machine.memory, machine.hold
    if other_cluster_at(memory, report):
        # The standbys stay frozen. They belong to a cluster that is no longer monitored.
        machine = replace(machine, saved={}, restarts={}, divergences={}, primary_record=None)
    else:
        restore = memory.restore
        doubtful = policy.nodes.keys() if hold or restore is None else restore.unchecked
        why = f"may have WAL that {report.name} lacks since its restore"
        forked = {**{node: why for node in doubtful if node != report.name}, **memory.forked}
        slots = {s.name: s for s in (*(restore.slots if restore else ()), *memory.slots_owed)}
        memory = replace(memory, forked=forked, keep_from=None, slots_owed=tuple(slots.values()))
        machine = _with_copies(replace(machine, memory=memory), policy)
    if hold is not None:
        hold = PrimaryHold(hold.node, hold.purpose, HoldPhase.ADMITTING, now.monotonic)
    machine = replace(machine.with_losses_to_measure(()), hold=hold, frozen={}, synchronous=None)
    machine = replace(machine, is_giving_up_wal=policy.keeper)
    machine = adopt_primary(machine, report.name, now.monotonic)
    is_upgrade = hold is not None and hold.purpose is HoldPurpose.UPGRADE
    is_new = machine.memory.system_identifier != memory.system_identifier
    return _without_old_standbys(machine, policy) if is_upgrade and is_new else machine


def _without_old_standbys(machine: Machine, policy: Policy) -> Machine:
    """Leave the standbys of the previous major version out until `setup` has them copied.

    They cannot replace the upgraded primary, so none of them must keep it from restarting.
    """
    for node in sorted(policy.nodes.keys() - {machine.memory.primary}):
        detail = f"{node} has no copy of the upgraded cluster yet. To make one: failoverd setup"
        job = NodeJob(Job.QUARANTINED, machine.epoch, told=True, detail=detail, failures=TRIES)
        machine = machine.with_job(node, job)
    return replace(machine, rebuilds={}, gates={})


def _with_copies(machine: Machine, policy: Policy) -> Machine:
    """Rejoin every forked node, which always makes a copy and keeps the old data directory."""
    machine = with_epoch(machine)
    for node in sorted(machine.memory.forked.keys() & policy.nodes.keys()):
        job = machine.jobs.get(node)
        is_busy = job is not None and job.job in (Job.REJOINING, Job.OWED_FENCE, Job.OWED_GUARD)
        is_foreign = other_cluster_at(machine.memory, machine.view.report(node))
        if policy.can_rejoin and not (is_busy or is_foreign):
            detail = f"{node} is being copied: preparing"
            machine = machine.with_job(node, NodeJob(Job.REJOINING, machine.epoch, detail=detail))
    return machine


# Returning to the standbys' history.
def goes_back(machine: Machine, command: events.OperatorFailover | events.OperatorVouches) -> bool:
    """Return whether a command chooses the standbys' data. A signal never does."""
    memory = machine.memory
    if machine.in_procedure or memory.primary is None:
        return False
    if isinstance(command, events.OperatorVouches):
        return machine.is_held and command.node == memory.primary
    names_fork = memory.restore is not None and command.to in memory.forked
    return command.trigger is events.Trigger.COMMAND and (machine.is_held or names_fork)


def going_back[Failover: (events.OperatorFailover, events.OperatorVouches)](
    machine: Machine, command: Failover
) -> tuple[Machine, Failover]:
    """Return the cluster state and the command by which such a failover is judged and begun.

    The command accepts an unknown loss on the primary, but no more lag than `max_data_loss`. A
    primary that may still have its old data is salvaged as usual.
    """
    if not goes_back(machine, command):
        return machine, command
    memory, facts = machine.memory, machine.primary_report.host.facts
    identity = (
        facts and not facts.is_restoring and (facts.system_identifier, facts.control_timeline)
    )
    if memory.restore or identity != (memory.system_identifier, memory.timeline):
        memory = with_former_history(memory)
    accepting = replace(command, accept_loss_bytes=command.accept_loss_bytes or 0)
    return replace(machine, memory=memory), accepting


def why_not_to_go_back(machine: Machine, command: events.OperatorFailover) -> str | None:
    report, restore = machine.primary_report, machine.memory.restore
    if machine.is_held and machine.hold and machine.hold.purpose is HoldPurpose.UPGRADE:
        if why_not_to_release(machine) is None:
            return f"{report.name} is unchanged. To cancel the upgrade: failoverd maintenance off"
        return (
            f"failoverd cannot fence the new version. Stop every server on {report.name}"
            " and keep it from starting at boot (docs/major-upgrade.md), then: failoverd"
            f' confirm-fenced {shell_word(report.name)} --reason "..."'
        )
    is_unknown = machine.diagnosis in (None, Diagnosis.MISCONFIGURED, Diagnosis.UNCLEAR)
    can_fence = report.host.look.ok and not (is_unknown or machine.diagnosis in UNKNOWN_PRIMARY)
    if machine.is_held and machine.looked_at and not can_fence:
        if report.heard:
            return f"{report.name} is running. Stop it first"
        return (
            f"failoverd cannot verify that {report.name} is stopped. Make sure that it is and stays"
            f' stopped, then: failoverd confirm-fenced {shell_word(report.name)} --reason "..."'
        )
    if restore is None or restore.was_announced or restore.promise is None:
        return None
    candidates = [command.to] if command.to else sorted(machine.memory.forked)
    servers = filter(None, map(machine.view.server, candidates))
    received = max((server.received_lsn or Lsn(0) for server in servers), default=None)
    # The receivers have followed the restored primary, or cannot be compared with it any more.
    ends = (end for node, end in restore.flushed.items() if node != report.name)
    if command.overrule_synchronous or received is None or received >= max(ends, default=Lsn(0)):
        return None
    return (
        f"{listed(candidates)} may lack synchronous commits that another receiver had. To give them"
        ' up, add: --overrule-synchronous --reason "..."'
    )

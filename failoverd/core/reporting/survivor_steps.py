"""Work out the steps that make a surviving node fit to take over, from what it shows now."""

from dataclasses import replace

from failoverd.core.diagnosis.other_cluster import other_cluster_at
from failoverd.core.diagnosis.standby_history import end_of_ancestor, own_timeline
from failoverd.core.diagnosis.starting_standby import (
    is_replaying_own_wal,
    is_starting,
    start_obstacle,
)
from failoverd.core.facts.cluster import (
    OUTDATED_HOST_PROGRAM,
    SILENT,
    ControlState,
    HostFacts,
    HostReport,
    Look,
    NodeReport,
    Outcome,
    ServerFacts,
)
from failoverd.core.facts.values import Lsn, NodeName, SystemIdentifier
from failoverd.core.failover.crash_restart_safety import why_not_restart
from failoverd.core.failover.eligibility import postmaster_suspended, why_it_would_stop
from failoverd.core.reporting.next_steps import Action, NextStep
from failoverd.core.reporting.step_plan import StepPlan
from failoverd.core.state import events
from failoverd.core.state.jobs import Job
from failoverd.core.state.machine import Machine
from failoverd.core.state.recovery import RestartPhase
from failoverd.text import capital, on_one_line, shortened

FULL_DISK_BYTES = 16 << 20
"""With less free space than a default WAL segment, a full disk explains a failed start."""

_INVALID_PASSWORD = "28P01"  # noqa: S105 - an SQLSTATE

ERROR_CHARACTERS = 120
"""The most characters of another program's error that a step quotes."""


def error_detail(error: str) -> str:
    """Return the detail of a step that quotes an error, or "" if there is none."""
    quote = on_one_line(shortened(error, ERROR_CHARACTERS)).removesuffix(".")
    return f'The error is "{quote}".' if error.strip() else ""


def survives(machine: Machine, node: NodeName) -> bool:
    """Return whether the node's host is up, and may hold this cluster's data."""
    report = machine.view.report(node)
    is_up = report.heard or report.host.look.outcome in (Outcome.OK, Outcome.MISCONFIGURED)
    return is_up and not (report.lacks_data_directory or other_cluster_at(machine.memory, report))


def with_return_first(plan: StepPlan, node: NodeName, lost: str = "commits") -> StepPlan:
    """Offer the return of a lost node ahead of the steps that give up its commits."""
    first, *others = plan.steps
    preface = f"First try to bring back {node} with its data, because these steps can lose {lost}."
    first = replace(first, preface=first.preface or f"{preface} If you cannot:")
    return replace(plan, steps=(first, *others))


def may_be_erased(machine: Machine, node: NodeName) -> bool:
    """Return whether a rebuild was deleting the node's data when failoverd lost its SSH access."""
    job, report = machine.jobs.get(node), machine.view.report(node)
    is_in_place = job is not None and job.begun and job.rebuild is not None and job.rebuild.in_place
    return is_in_place and not report.heard and report.host.look.outcome is Outcome.MISCONFIGURED


def does_not_restart(machine: Machine, node: NodeName) -> bool:
    """Return whether failoverd has tried to restart the node's server, and is getting nowhere."""
    restart = machine.restarts.get(node)
    return restart is not None and (restart.is_refused or restart.phase is RestartPhase.GAVE_UP)


def repair_ssh(plan: StepPlan, node: NodeName, alternative: str = "") -> StepPlan:
    """Add the step for a host that failoverd cannot probe. A timeout may be only a slow host."""
    look = plan.machine.view.report(node).host.look
    if look.outcome is Outcome.TIMED_OUT:
        obstacle = f"the host of {node} is slow to answer over SSH"
        summary = f"If {node} stays slow, check its load, its disks and the path to its SSH port."
        step = NextStep(Action.REPAIR_ACCESS, summary, node)
        return plan.waiting(obstacle) if plan.may_wait else plan.then(obstacle, step)
    if look.code == OUTDATED_HOST_PROGRAM:
        summary = f"Update the scripts on {node}."
        step = NextStep(Action.COMMAND, summary, node, "failoverd setup")
        return plan.then(f"the host program of {node} is too old", step)
    summary = f"Repair failoverd's SSH access to {node}. `failoverd check` shows how."
    if look.outcome in SILENT:
        summary = f"Unless {node} is booting, repair its SSH server or the network path to it."
    detail = f"{error_detail(look.detail)} {alternative}".strip()
    step = NextStep(Action.REPAIR_ACCESS, summary, node, detail=detail)
    return plan.then(f"failoverd has no SSH access to {node}", step)


def repair_login(plan: StepPlan, node: NodeName) -> StepPlan:
    report = plan.machine.view.report(node)
    detail = error_detail(report.fresh.detail or report.held.detail or report.write.detail)
    # Only a cluster that setup has installed has start gates.
    is_password = report.fresh.code == _INVALID_PASSWORD and bool(plan.machine.gates)
    if is_password and plan.machine.primary_report.heard:
        summary = "Give failoverd's role the password from its file."
        step = NextStep(Action.COMMAND, summary, node, "failoverd setup", detail=detail)
        return plan.then(f"failoverd has no SQL access to {node}", step)
    if node != plan.primary and not survives(plan.machine, plan.primary):
        detail = (
            f"{detail} A standby cannot change a role. If that is needed, make sure that"
            f" {plan.primary} is off, and promote {node} by hand (docs/repairs.md), which loses"
            f" the commits that {node} lacks."
        ).lstrip()
    summary = f"Repair failoverd's SQL access to {node}. `failoverd check` shows how."
    step = NextStep(Action.REPAIR_ACCESS, summary, node, detail=detail)
    return plan.then(f"failoverd has no SQL access to {node}", step)


def made_fit(plan: StepPlan, node: NodeName) -> StepPlan | None:
    """Add the steps after which the node runs as an eligible standby. Return None if none do."""
    report = plan.machine.view.report(node)
    if not survives(plan.machine, node) or report.writable or may_be_erased(plan.machine, node):
        return None
    if report.host.look.outcome not in (Outcome.OK, Outcome.NOT_TRIED):
        reached = HostReport(Look(Outcome.OK, report.began_at, report.began_at))
        tried = plan.machine.primary_report.fresh  # From there, the primary is just as silent.
        plan = repair_ssh(plan, node).expecting(replace(report, host=reached, reach_primary=tried))
    running = _running(_released(plan, node), node)
    return running and _promotable(running, node)


def _released(plan: StepPlan, node: NodeName) -> StepPlan:
    """Add the steps that undo an operator's own exclusion of the node."""
    if node in plan.machine.memory.maintenance:
        command = events.OperatorMaintains("", node, None)
        summary = f"End the maintenance of {node}, so that it can take over."
        plan = plan.run(f"{node} is in maintenance", summary, command)
    if plan.policy.nodes[node].never:
        summary = f"Remove `priority: never` of {node} from the configuration, and reload."
        step = NextStep(Action.CONFIGURE, summary, node, "failoverd reload")
        nodes = {**plan.policy.nodes, node: replace(plan.policy.nodes[node], never=False)}
        plan = plan.then(f"{node} has priority: never", step)
        plan = replace(plan, policy=replace(plan.policy, nodes=nodes))
    return plan


def _running(plan: StepPlan, node: NodeName) -> StepPlan | None:
    """Add the steps after which the node answers as a standby that takes part in elections."""
    machine, report = plan.machine, plan.machine.view.report(node)
    facts = report.host.facts
    if postmaster_suspended(report) and facts is not None:
        command = f"kill -CONT {' '.join(str(pid) for pid, _ in facts.processes)}"
        step = NextStep(
            Action.REPAIR_SERVER, f"Resume the processes of {node}.", node, command, node
        )
        plan = plan.then(f"{node} is suspended", step)
    elif is_starting(report):
        return _started(plan, node)
    elif report.server is None and report.fresh.outcome is Outcome.TOO_MANY_CONNECTIONS:
        step = NextStep(Action.REPAIR_SERVER, f"End some sessions on {node}.", node)
        plan = plan.then(f"{node} has no free connection", step)
    elif report.server is None and report.fresh.outcome is not Outcome.SHUTTING_DOWN:
        if not (report.heard or (facts and facts.processes)):
            return _rejoined(plan, node, f"{node} is stopped")
        if report.fresh.outcome in SILENT and plan.may_wait:  # It may be starting, or lost too.
            plan = plan.waiting(f"{node} does not respond")
        else:
            plan = repair_login(plan, node)
    given_up = () if machine.incident is None else machine.incident.given_up
    if report.is_shutting_down:
        return _rejoined(_stopped_at_once(plan, node), node, f"{node} is shutting down")
    if machine.must_rejoin(node) or node in given_up:
        return _rejoined(plan, node, f"{node} is out of service")
    if report.server and is_replaying_own_wal(report.server, report, machine.memory):
        plan = plan.waiting(f"{node} is replaying its WAL")
    return as_standby(plan, node)


def _stopped_at_once(plan: StepPlan, node: NodeName) -> StepPlan:
    """Add the step that ends a smart shutdown, which otherwise lasts as long as any session."""
    report = plan.machine.view.report(node)
    facts, server = report.host.facts, report.server
    is_held_open = server.application_sessions if server else not plan.may_wait
    if not (is_held_open and facts and facts.postmaster_pid):
        return plan
    summary = f"End the remaining sessions on {node}, so that it stops."
    command = f"kill -INT {facts.postmaster_pid}"
    return plan.on_host(f"{node} is shutting down", Action.REPAIR_SERVER, summary, node, command)


def _started(plan: StepPlan, node: NodeName) -> StepPlan | None:
    """Handle a standby that runs but accepts no connections. It may never become consistent."""
    report = plan.machine.view.report(node)
    obstacle, facts = start_obstacle(report, None), report.host.facts
    if obstacle is not None and facts is not None and facts.postmaster_status == "standby":
        step = NextStep(Action.REPAIR_SERVER, f"Turn hot_standby on, and restart {node}.", node)
        return as_standby(plan.then(f"{node} {obstacle.problem}", step), node)
    if plan.may_wait:
        return as_standby(plan.waiting(f"{node} is starting"), node)
    if obstacle is not None and obstacle.lacks_wal:
        return None
    summary = f"If {node} makes no progress, check its log and its restore_command."
    step = NextStep(Action.REPAIR_SERVER, summary, node)
    return as_standby(plan.then(f"{node} has not finished starting", step), node)


def _rejoined(plan: StepPlan, node: NodeName, obstacle: str) -> StepPlan | None:
    machine, command = plan.machine, events.OperatorRejoins("", node)
    if plan.may_wait and _starts_by_itself(plan, node):
        return as_standby(plan.waiting(f"{node} is being started"), node)
    if not plan.accepts(command):
        return None
    restart, facts = machine.restarts.get(node), machine.view.report(node).host.facts
    job = machine.jobs.get(node)
    has_failed = (restart and restart.phase is RestartPhase.GAVE_UP) or (job and job.failures)
    is_down = not machine.view.report(node).is_standby
    if facts is not None and is_down and (has_failed or is_disk_full(facts)):
        plan = start_repaired(plan, node, facts)
    verb = "Restart" if machine.view.report(node).is_standby else "Start"
    summary = f"{verb} {node} as a standby, so that it can take over."
    return as_standby(plan.run(obstacle, summary, command), node)


def is_disk_full(facts: HostFacts) -> bool:
    return facts.free_bytes is not None and facts.free_bytes < FULL_DISK_BYTES


def room_summary(node: NodeName) -> str:
    return f"Enlarge the disk of {node} or free space there, but delete nothing in pg_wal."


def start_repaired(plan: StepPlan, node: NodeName, facts: HostFacts) -> StepPlan:
    """Add the step that removes the cause for which the node's server does not start."""
    obstacle, restart = f"{node} does not start", plan.machine.restarts.get(node)
    summary, detail = f"Fix the error in the log of {node}.", error_detail(facts.last_error)
    if is_disk_full(facts):
        obstacle, detail = f"the disk of {node} is full", ""
        summary = room_summary(node)
    elif restart and restart.has_failed and not (restart.last_error or facts.last_error):
        # The server never ran, as when its unit is masked.
        summary, detail = f"Fix what keeps {node} from starting.", capital(restart.why)
    elif node == plan.primary:
        summary = f"{summary[:-1]}, or restore its data."
    return plan.then(obstacle, NextStep(Action.REPAIR_SERVER, summary, node, detail=detail))


def _starts_by_itself(plan: StepPlan, node: NodeName) -> bool:
    job, restart = plan.machine.jobs.get(node), plan.machine.restarts.get(node)
    if job is not None and job.job is Job.REJOINING:
        return not job.is_rebuilding
    if restart is not None and restart.is_refused:
        return False
    return not why_not_restart(plan.machine, node, plan.policy)


def _promotable(plan: StepPlan, node: NodeName) -> StepPlan:
    """Add a step for settings with which a promotion would shut the server down."""
    report = plan.machine.view.report(node)
    why = report.server and why_it_would_stop(report.server, plan.machine.memory)
    if report.server is None or not why:
        return plan
    summary = f"Reconfigure and restart {node}."
    step = NextStep(Action.REPAIR_SERVER, summary, node, detail=f"It {why}.")
    server = replace(report.server, recovery_target=False, limits=(), replay_paused=False)
    return plan.then(f"{node} cannot be promoted as it is configured", step).expecting(
        replace(report, server=server)
    )


def as_standby(plan: StepPlan, node: NodeName) -> StepPlan:
    """Expect the node to run as a standby that has replayed all its WAL."""
    machine, report = plan.machine, plan.machine.view.report(node)
    job, answered = machine.jobs.get(node), Look(Outcome.OK, report.began_at, report.began_at)
    if job is not None and job.job is Job.REJOINING:
        plan = replace(plan, machine=machine.with_job(node, replace(job, told=True)))
    server = report.server or _expected_server(machine, report)
    server = replace(server, position_unknown=False, is_replaying=False)
    facts, last = report.host.facts, report.last_server
    if facts and last and last.history and last.timeline > machine.memory.timeline:
        # A host shows the history only of a standby, and the fork decides how much is lost.
        facts = replace(facts, wal_timeline=last.timeline, wal_history=last.history)
        report = replace(report, host=replace(report.host, facts=facts))
    return plan.expecting(
        replace(report, held=answered, fresh=answered, server=server, last_server=server)
    )


def _expected_server(machine: Machine, report: NodeReport) -> ServerFacts:
    """Return what a server that does not answer is expected to report as a standby."""
    memory, last = machine.memory, report.last_server
    position = _expected_position(machine, report)
    return ServerFacts(
        seen_at=report.began_at,
        system_identifier=memory.system_identifier or SystemIdentifier(""),
        in_recovery=True,
        timeline=own_timeline(report, memory) or memory.timeline,
        version=memory.version,
        postmaster_started="",
        backend_pid=0,
        data_directory="",
        written_lsn=None,
        received_lsn=position,
        replayed_lsn=position,
        synchronous_standby_names="" if last is None else last.synchronous_standby_names,
        markers=frozenset() if last is None else last.markers,
    )


def _expected_position(machine: Machine, report: NodeReport) -> Lsn:
    """Return the least favorable end of the node's WAL, so that no later step is refused."""
    memory, facts, last = machine.memory, report.host.facts, report.last_server
    known = [memory.flushed.get(report.name)]
    if facts is not None and facts.checkpoint_lsn is not None:
        known.append(Lsn(facts.checkpoint_lsn.bytes + 1))  # The record itself lies beyond its LSN.
    if last is not None:
        known += [last.received_lsn, last.written_lsn]
    position = max(filter(None, known), default=Lsn(1))
    fork = end_of_ancestor(own_timeline(report, memory), memory)
    if fork is None or facts is None or facts.control_state in _STANDBY_STATES:
        return position
    # A former primary has all WAL up to the fork. Only a measurement or a shutdown rules out more.
    count = machine.divergences.get(report.name)
    if count is not None and count.divergence is not None and count.divergence.complete:
        may_have_more = count.divergence.wal_bytes > 0
    else:
        may_have_more = facts.control_state is not ControlState.SHUT_DOWN
    return max(position, Lsn(fork.bytes + may_have_more))


_STANDBY_STATES = (ControlState.IN_ARCHIVE_RECOVERY, ControlState.SHUT_DOWN_IN_RECOVERY)

"""Plan the steps from a primary that accepts writes back to a protected cluster.

As in way_out.py, each command is tried with the daemon's own rules before it is offered. Whatever
needs a login to a host is left to `failoverd setup`, which works in any of these states.
"""

from dataclasses import dataclass, replace

from failoverd.core.commands.command_line import as_command
from failoverd.core.commands.operator_commands import command_refusal
from failoverd.core.commands.restore import is_choice_of_history
from failoverd.core.diagnosis.diagnosis import FINE
from failoverd.core.diagnosis.node_identity import changed_identity
from failoverd.core.diagnosis.other_cluster import other_cluster_at
from failoverd.core.diagnosis.starting_standby import is_replay_stuck, start_obstacle
from failoverd.core.diagnosis.stranded import has_unknown_upstream, lacks_upstream
from failoverd.core.facts.cluster import BECOME, HOST_KEY, NO_HOST_KEY, SILENT, Guard, Outcome
from failoverd.core.facts.safeguards import REINSTALL
from failoverd.core.facts.values import NodeName, Now
from failoverd.core.failover.crash_restart_safety import down_facts, why_not_restart
from failoverd.core.failover.preview import RuleCode, blocking_rules
from failoverd.core.failover.resuming import resume_warning
from failoverd.core.policy import Mode, Policy
from failoverd.core.reconcile.rejoins import (
    LEFT_OUT,
    has_rows_to_keep,
    is_held_back,
    rejoins_by_itself,
)
from failoverd.core.reporting.next_steps import Action, NextStep
from failoverd.core.reporting.step_plan import StepPlan
from failoverd.core.reporting.survivor_steps import (
    error_detail,
    repair_login,
    repair_ssh,
    room_summary,
    start_repaired,
)
from failoverd.core.state import events
from failoverd.core.state.jobs import Job, NodeJob
from failoverd.core.state.machine import Machine
from failoverd.core.state.recovery import RestartPhase
from failoverd.core.state.rolling_restart import RollingStep
from failoverd.core.state.states import Paused, Watching
from failoverd.text import shell_word

SETUP = "failoverd setup"
_SETS_ASIDE = "This sets aside any data that only {} has."
_PATIENT_ATTEMPTS = 5
"""How often a standby may fail to follow the primary before an operator gets a step."""
_COPYING = (events.OperatorRejoins, events.OperatorRebuilds)

FINISH_ROTATION = NextStep(
    Action.COMMAND,
    "Give the replication role its new password.",
    command=SETUP,
    detail="If setup did not create that role, set the password from its file yourself.",
)


@dataclass(frozen=True, slots=True)
class WayBack:
    steps: tuple[NextStep, ...] = ()
    activity: str = ""
    """What failoverd is doing or waiting for, as sentences, or ""."""


def way_back(machine: Machine, now: Now, policy: Policy) -> WayBack:
    """Return what an operator must do and what failoverd does, if the primary works."""
    is_settled = isinstance(machine.state, (Watching, Paused)) and machine.diagnosis in FINE
    if not is_settled or machine.hold or machine.writers != [machine.memory.primary]:
        return WayBack()
    if machine.rolling_restart is not None and machine.rolling_restart.is_active:
        return WayBack()
    machine = _as_of_host_probes(machine)
    plan, activities = _allowed_to_act(StepPlan(machine, now, policy)), list[str]()
    if machine.view.is_replication_password_refused:
        plan = plan.then("", FINISH_ROTATION)
    for node in sorted(policy.nodes):
        if not machine.view.report(node).round:
            continue
        result = _for_host(plan, node) or _for_server(plan, node)
        if isinstance(result, str):
            activities.append(result)
        elif result is not None:
            plan = result
    return WayBack(_with_one_setup(_without_limits(plan).steps), " ".join(activities))


def room_step(node: NodeName) -> NextStep:
    return NextStep(Action.REPAIR_SERVER, room_summary(node), node)


def setup_command(machine: Machine) -> str:
    """Return the form of `setup` that also restores the start gates, if the cluster has any."""
    return REINSTALL if machine.gates else SETUP


def refused_commands(machine: Machine, policy: Policy) -> frozenset[str]:
    """Return the commands for a node that would be refused now, or that need a silent host."""
    commands = (
        kind("", node)
        for node in policy.nodes
        for kind in (events.OperatorRejoins, events.OperatorRebuilds, events.OperatorFences)
    )
    return frozenset(
        as_command(command)
        for command in commands
        if machine.view.report(command.node).host.look.outcome in SILENT
        or command_refusal(machine, command, policy)
    )


def _as_of_host_probes(machine: Machine) -> Machine:
    """Treat the last probe of a stopped server's host as current, because not every round has one.

    The advice would otherwise change from one poll to the next.
    """
    nodes = {
        node: replace(report, began_at=min(report.began_at, report.host.look.began_at))
        if report.host.look.ok and report.fresh.outcome is Outcome.REFUSED
        else report
        for node, report in machine.view.nodes.items()
    }
    return replace(machine, view=replace(machine.view, nodes=nodes))


def _with_one_setup(steps: tuple[NextStep, ...]) -> tuple[NextStep, ...]:
    """Merge the steps that run `setup`, because one run repairs every host."""
    setups = [step for step in steps if step.command in (SETUP, REINSTALL)]
    if len(setups) < 2:
        return steps
    command = REINSTALL if any(step.command == REINSTALL for step in setups) else SETUP
    merged = NextStep(Action.COMMAND, "Repair the installation on every host.", command=command)
    return tuple(merged if s is setups[0] else s for s in steps if s not in setups[1:])


def _allowed_to_act(plan: StepPlan) -> StepPlan:
    machine, policy = plan.machine, plan.policy
    if machine.paused_by is not None:
        effect = ", which may start a failover" if resume_warning(machine, policy) else ""
        summary = f"When the work is done, end the pause{effect}."
        plan = plan.run("", summary, events.OperatorResume(""))
        plan = replace(plan, machine=replace(plan.machine, state=Watching()))
    if policy.mode is not Mode.AUTOMATIC and not machine.memory.other_managers:
        summary = "For automatic failover, set failover.mode to automatic, and reload."
        return plan.then("", NextStep(Action.CONFIGURE, summary, command="failoverd reload"))
    return plan


def _without_limits(plan: StepPlan) -> StepPlan:
    """Add the steps that end a stopped rolling restart, a relaxation, a warning and a limit."""
    restart = plan.machine.rolling_restart
    if restart is not None and restart.step is RollingStep.STOPPED:
        summary = "Unless you resume the rolling restart, abandon it."
        plan = _offered(plan, summary, events.OperatorCancelsRestart("")) or plan
    if plan.machine.relaxed is not None and not plan.steps and _do_all_stream(plan):
        strict = events.OperatorRelaxes("", None)
        plan = _offered(plan, "Let commits wait for replication again.", strict) or plan
    codes = {rule.code for rule in blocking_rules(plan.machine, plan.now, plan.policy)}
    command = events.OperatorAcknowledges("")
    if any(loss.is_known for loss in plan.machine.memory.losses):
        return plan.run("", "Once you have dealt with the lost data, clear the warning.", command)
    if plan.machine.memory.archive_gaps:
        summary = "Once the archive is complete, or you have a new base backup, clear the warning."
        return plan.run("", summary, command)
    if codes.isdisjoint({RuleCode.COOLDOWN, RuleCode.DAILY_LIMIT}) or not plan.accepts(command):
        return plan
    return plan.run("", "Once you know why the last failover happened, allow another.", command)


def _do_all_stream(plan: StepPlan) -> bool:
    standbys = plan.machine.view.others(plan.primary)
    return all(report.server is not None and report.server.streams for report in standbys)


def _command(plan: StepPlan, summary: str, node: NodeName, line: str, detail: str = "") -> StepPlan:
    return plan.then("", NextStep(Action.COMMAND, summary, node, line, detail=detail))


def _for_host(plan: StepPlan, node: NodeName) -> StepPlan | str | None:
    """Return the steps or the activity for a host on which failoverd cannot act, or else None."""
    machine, name = plan.machine, shell_word(node)
    report, memory, setup = machine.view.report(node), machine.memory, setup_command(machine)
    look, changed = report.host.look, changed_identity(memory, report)
    if look.code == NO_HOST_KEY:
        summary = f"Verify the host key at the new address of {node}."
        return _command(plan, summary, node, f"failoverd accept {name}")
    if HOST_KEY in changed:
        line = setup if machine.gates else f"failoverd accept {name}"
        return _command(plan, f"If {node} was reinstalled, verify its new host key.", node, line)
    if node in memory.shut_down_standbys:
        if look.outcome is not Outcome.MISCONFIGURED:
            return f"failoverd is waiting for the host of {node} to boot, or to be replaced."
    elif node in memory.maintenance:
        return _with_maintenance_ended(plan, node)
    if machine.awaits_upgrade(node):
        return _command(plan, f"Finish the upgrade of {node}.", node, SETUP)
    if look.outcome in SILENT and not (report.heard or report.is_host_slow):
        summary = f"Bring back the host of {node}, or replace it with an empty one."
        return plan.then("", NextStep(Action.BRING_BACK, summary, node))
    if machine.must_be_added_again(node):
        return _command(plan, f"Copy {node} again.", node, f"failoverd add {name}")
    if other_cluster_at(memory, report):
        summary = f"Stop the other cluster's server on {node}, and move its data away."
        return plan.then("", NextStep(Action.REPAIR_SERVER, summary, node))
    if node in memory.moved:
        return _with_move_accepted(plan, node)
    gate = machine.gates.get(node)
    if (look.outcome is Outcome.MISCONFIGURED and look.code != BECOME) or (gate and gate.missing):
        return _command(plan, f"Reinstall what is missing on {node}.", node, setup)
    if look.ok or look.outcome is Outcome.NOT_TRIED or report.lacks_data_directory:
        return None
    if node in memory.forked and look.outcome is Outcome.REJECTED:
        return None  # Its data cannot be read, so it is copied.
    repaired = repair_ssh(plan, node)
    return f"The host of {node} is slow to answer over SSH." if repaired.waits else repaired


def _for_server(plan: StepPlan, node: NodeName) -> StepPlan | str | None:
    """Return the steps or the activity for a node that is no streaming standby, or else None."""
    machine, job = plan.machine, plan.machine.jobs.get(node)
    report = machine.view.report(node)
    if node == plan.primary:
        return None
    if job is not None and job.job is Job.REJOINING:
        return f"{node} is {'being copied' if job.is_rebuilding else 'rejoining'}."
    if report.lacks_data_directory and job is not None and job.failures and machine.gates:
        detail = "Otherwise mount or create the parent of its data directory, and repeat the copy."
        summary = f"If {node} was reinstalled, set it up again."
        return _command(plan, summary, node, setup_command(machine), detail)
    if report.lacks_data_directory:
        detail = "If it is on a volume that is not mounted, mount that instead."
        return _rebuilt(plan, node, f"If the data of {node} is lost, copy it again.", detail=detail)
    if node in machine.memory.forked:
        return _with_history_chosen(plan, node)
    if job is not None and job.job in LEFT_OUT:
        return _for_left_out(plan, node, job)
    if job is not None and job.job in (Job.OWED_FENCE, Job.OWED_GUARD):
        return f"failoverd is stopping {node}, so that it can rejoin."
    if down_facts(machine, node):
        return _for_stopped(plan, node)
    return _for_running(plan, node)


def _offered(
    plan: StepPlan, summary: str, command: events.Command, risk: str = "", detail: str = ""
) -> StepPlan | None:
    """Add a command if the daemon would accept it, if need be after a change of configuration."""
    if isinstance(command, _COPYING) and plan.machine.memory.may_have_lost_commits(command.node):
        risk = risk or _SETS_ASIDE.format(command.node)
    if isinstance(command, _COPYING) and not plan.policy.can_rejoin:
        edit = f"So that {command.node} can rejoin, add `replication` to the file, and reload."
        plan = plan.then("", NextStep(Action.CONFIGURE, edit, command.node, "failoverd reload"))
        plan = replace(plan, policy=replace(plan.policy, can_rejoin=True))
    return plan.run("", summary, command, risk, detail) if plan.accepts(command) else None


def _with_move_accepted(plan: StepPlan, node: NodeName) -> StepPlan | None:
    summary = f"If you have moved the data of {node}, accept that."
    return _offered(plan, summary, events.OperatorAccepts("", node))


def _with_maintenance_ended(plan: StepPlan, node: NodeName) -> StepPlan | None:
    """Add the end of a node's maintenance, after accepting a move that was part of the work."""
    if not other_cluster_at(plan.machine.memory, plan.machine.view.report(node)):
        plan = _with_move_accepted(plan, node) or plan
    summary = f"When the work on {node} is done, end its maintenance."
    return _offered(plan, summary, events.OperatorMaintains("", node, None))


def _rejoined(plan: StepPlan, node: NodeName, summary: str, risk: str = "") -> StepPlan | None:
    return _offered(plan, summary, events.OperatorRejoins("", node), risk)


def _rebuilt(
    plan: StepPlan, node: NodeName, summary: str, risk: str = "", detail: str = ""
) -> StepPlan | None:
    return _offered(plan, summary, events.OperatorRebuilds("", node), risk, detail)


def _with_history_chosen(plan: StepPlan, node: NodeName) -> StepPlan | None:
    """Add the step that keeps the primary's history, with the other choice as its detail."""
    machine, primary, name = plan.machine, plan.primary, shell_word(node)
    summary = f"Keep the data of {primary}, and copy {node} again."
    risk, instead = f"This sets aside the commits that only {node} has.", ""
    command: events.Command = events.OperatorRejoins("", node)
    if machine.memory.restore is not None:
        command = events.OperatorAdopts("", primary)
        instead = "" if machine.kept_out(node) else f"failoverd failover --to {name}"
        if any(step.event == command for step in plan.steps):
            return None
    elif machine.view.report(node).host.look.outcome is Outcome.REJECTED:
        command = events.OperatorRebuilds("", node)
    if machine.memory.restore is None and is_choice_of_history(machine, node):
        instead = f"failoverd adopt {name}"
    loss = f"give up the commits that only {primary} has"
    detail = instead and f"To keep the data of {node} instead, and {loss}: {instead}"
    return _offered(plan, summary, command, risk, detail)


def _for_left_out(plan: StepPlan, node: NodeName, job: NodeJob) -> StepPlan | str | None:
    machine, policy = plan.machine, plan.policy
    if is_held_back(job):
        risk = f"This sets aside the data that only {node} may have."
        return _rebuilt(plan, node, f"Once you have saved what you need, copy {node} again.", risk)
    is_automatic = rejoins_by_itself(machine, node, policy)
    if is_automatic and not job.failures:
        return f"failoverd will rejoin {node} as a standby."
    risk = "" if job.is_stranded else _SETS_ASIDE.format(node)
    once = "Once the cause is fixed, make" if job.failures else "Make"
    # After a failure, the disk may have no room for a copy.
    has_rows = node in machine.divergences and has_rows_to_keep(machine, node)
    if has_rows and job.failures:
        risk = f"This can discard the rows that only {node} has, and keep only their WAL."
    is_copied = job.is_stranded or (has_rows and not job.failures)
    command = (events.OperatorRebuilds if is_copied else events.OperatorRejoins)("", node)
    detail = "failoverd also tries again by itself." if is_automatic else ""
    return _offered(plan, f"{once} {node} a standby again.", command, risk, detail)


def _for_stopped(plan: StepPlan, node: NodeName) -> StepPlan | str | None:
    machine, facts = plan.machine, down_facts(plan.machine, node)
    restart = machine.restarts.get(node)
    assert facts is not None
    if facts.is_restoring:
        summary = f"Finish the restore on {node}, or else copy it again."
        return _rebuilt(plan, node, summary, "This sets aside the restored data.")
    if restart is not None and restart.phase is RestartPhase.GAVE_UP:
        detail = f"If you cannot fix it: failoverd rebuild {shell_word(node)}"
        command = events.OperatorAcknowledges("")
        return _offered(start_repaired(plan, node, facts), "Try again.", command, detail=detail)
    if not (why_not_restart(machine, node, plan.policy) or (restart and restart.is_refused)):
        return f"{node} is being restarted."
    is_standby = facts.guard is Guard.FOREIGN
    if is_standby and machine.memory.may_have_lost_commits(node):
        return plan.start_by_hand("", node)  # It can then be compared with the restored primary.
    risk = "" if is_standby else _SETS_ASIDE.format(node)
    can_rejoin = plan.policy.can_rejoin or not is_standby
    rejoined = _rejoined(plan, node, f"Start {node} as a standby.", risk) if can_rejoin else None
    return rejoined or (plan.start_by_hand("", node) if is_standby else None)


def _for_running(plan: StepPlan, node: NodeName) -> StepPlan | str | None:
    machine, report = plan.machine, plan.machine.view.report(node)
    server, job, facts = report.server, machine.jobs.get(node), report.host.facts
    if obstacle := start_obstacle(report, machine.memory.installations.get(node)):
        if facts is not None and facts.postmaster_status == "standby":
            return _rejoined(plan, node, f"Turn hot_standby on, and then restart {node}.")
        return _rebuilt(plan, node, f"Copy {node} again, {obstacle.condition}.")
    if server is None:
        is_ours = Outcome.MISCONFIGURED in (report.fresh.outcome, report.held.outcome)
        return repair_login(plan, node) if is_ours else _for_silent(plan, node)
    if job is not None and job.attempt >= _PATIENT_ATTEMPTS and not server.streams:
        summary = f"Unless {node} begins to stream, make it a standby again."
        return _rejoined(plan, node, summary, _SETS_ASIDE.format(node))
    if job is not None:
        return f"failoverd is making {node} follow {plan.primary}."
    if server.replay_paused:
        command = plan.sql(node, "select pg_wal_replay_resume()")
        return plan.on_host("", Action.REPAIR_SERVER, f"Resume replay on {node}.", node, command)
    if is_replay_stuck(report, machine.memory):
        return _rejoined(plan, node, f"Repair the archive, or restart {node} without it.")
    is_astray = has_unknown_upstream(machine.view, node, plan.policy) or lacks_upstream(server)
    if is_astray or (report.held_by_our_guard and not server.streams):
        return _rejoined(plan, node, f"Make {node} follow the primary.")
    return None


def _for_silent(plan: StepPlan, node: NodeName) -> StepPlan | str | None:
    """Return the step or the activity for a server that is silent, although its host was not."""
    report, policy = plan.machine.view.report(node), plan.policy
    if report.heard or report.fresh.outcome not in SILENT:
        return None
    heard_at = 0.0 if report.last_server is None else report.last_server.seen_at
    if report.host.look.began_at - heard_at < policy.interval_s + policy.timeout_s:
        return f"failoverd is probing the host of {node}."  # It may just have been lost too.
    summary = f"Unless {node} is starting, repair its server or the network path to its port."
    step = NextStep(Action.REPAIR_ACCESS, summary, node, detail=error_detail(report.fresh.detail))
    return plan.then("", step)

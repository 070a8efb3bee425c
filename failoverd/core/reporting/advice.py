"""Advice for operators: what to expect, and what to do.

While the primary is unhealthy, the advice says which standby will be promoted and when. While a
failover is blocked, it gives the first command that would be accepted now, including any loss to
accept. If no failoverd command helps, it gives a command to run on a server. If there is no command
at all, failoverd continues by itself once a missing node is back.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import replace

from failoverd.core.commands.operator_commands import (
    as_command,
    command_refusal,
    loss_by_confirming,
    loss_by_order,
    responding_in,
)
from failoverd.core.commands.rebuild import missing_data_text
from failoverd.core.commands.suggested_loss import stays_within_limit
from failoverd.core.diagnosis.diagnosis import FINE, ROW_OF, Diagnosis, FailsOver
from failoverd.core.diagnosis.starting_standby import start_obstacle
from failoverd.core.diagnosis.stranded import has_unknown_upstream, is_stalled
from failoverd.core.facts.cluster import FROZEN_SLOT, NodeName, ServerFacts
from failoverd.core.failover.displaced import is_displaced, why_real_primary_may_run
from failoverd.core.failover.loss_estimate import size_to_accept
from failoverd.core.failover.preconditions import FailoverPreview, trial_election
from failoverd.core.policy import Choice, Mode, Policy, RejoinChoice
from failoverd.core.reconcile.nodes import LEFT_OUT, is_held_back, rejoins_by_itself
from failoverd.core.reconcile.split_brain import split_brain_text, stale_writers
from failoverd.core.reporting.all_in_recovery import promotion_advice, promotion_command, psql_on
from failoverd.core.state import events
from failoverd.core.state.jobs import RECORDED, Job
from failoverd.core.state.machine import Machine, mode_of
from failoverd.core.state.states import Blocked, BlockReason, Confirming, Fencing, Suspect
from failoverd.text import as_sentence, capital, listed, shell_word, span


def expectation(machine: Machine, preview: FailoverPreview, policy: Policy) -> str:
    """Describe whether and when an unhealthy primary will be replaced.

    Return "" if the primary is healthy or a failover is in progress.
    """
    condition = _failover_condition(machine)
    if condition is None:
        return ""
    if condition is FailsOver.NEVER:
        advice = advice_for_displaced_primary(machine, policy)
        return f"To do: {advice}" if advice else "This alone does not trigger a failover."
    manual_reason = _why_not_automatic(condition, machine, policy)
    if manual_reason:
        command = command_by_hand(machine, policy)
        by_hand = f" To fail over manually: {command}" if command else ""
        return f"There will be no automatic failover, because {manual_reason}.{by_hand}"
    if preview.obstacles:
        return f"A failover is not possible now: {preview.obstacles[0]}."
    since = machine.memory.shutting_down_since
    if condition is FailsOver.WHEN_SHUTTING_DOWN_FOR_EVER and since is not None:
        left_s = max(1.0, since + policy.recovery_limit_s - machine.primary_report.began_at)
        promotion = f"{span(round(left_s))}, {preview.candidate} will be promoted."
        return f"{_sessions_awaited(machine)}If the shutdown lasts for another {promotion}"
    after_s = {
        FailsOver.BY_HALF_HUNG_POLICY: policy.half_hung_after_s,
        FailsOver.AFTER_RECOVERY_LIMIT: policy.recovery_limit_s,
    }.get(condition, policy.threshold_s)
    return f"If this lasts for {span(after_s)}, {preview.candidate} will be promoted."


def _sessions_awaited(machine: Machine) -> str:
    """Say how many sessions a smart shutdown is waiting for, with a final space, or return ""."""
    server = machine.primary_report.server
    count = 0 if server is None else server.application_sessions
    sessions = "1 session is" if count == 1 else f"{count} sessions are"
    return f"{sessions} still open. " if count else ""


def advice_for_displaced_primary(machine: Machine, policy: Policy) -> str:
    """Return advice for when a different cluster answers at the primary's address, or else ""."""
    if not is_displaced(machine) or machine.in_procedure or machine.is_held:
        return ""
    if alive := why_real_primary_may_run(machine, policy):
        return alive
    primary = machine.primary_report.name
    restore = f"check the data volume and the address of {primary}"
    if machine.paused_by is not None or mode_of(machine, policy) is Mode.OBSERVE:
        return f"{restore}. No standby can take over while failoverd only monitors"
    refusals: list[str] = []
    for confirmation in _confirmations(primary, machine, policy):
        refusal = command_refusal(machine, confirmation, policy)
        if refusal is None:
            return (
                f"{restore}. To let a standby take over, make sure that the real primary is off and"
                f" stays off, then: {as_command(confirmation)}"
            )
        refusals.append(refusal)
    return f"{restore}. {as_sentence(refusals[0])}"


def command_by_hand(machine: Machine, policy: Policy) -> str:
    """Return the command that replaces a primary which failoverd will not replace soon by itself.

    Return "" if that is not the situation, or if the command would be refused now.
    """
    condition = _failover_condition(machine)
    if condition is None or condition is FailsOver.NEVER:
        return ""
    is_shutting_down = condition is FailsOver.WHEN_SHUTTING_DOWN_FOR_EVER
    if not (is_shutting_down or _why_not_automatic(condition, machine, policy)):
        return ""
    command = events.OperatorFailover(events.Trigger.COMMAND, "")
    return as_command(command) if command_refusal(machine, command, policy) is None else ""


def _failover_condition(machine: Machine) -> FailsOver | None:
    """Return the condition under which the current diagnosis triggers a failover.

    Return None if the primary is healthy or a failover is in progress.
    """
    healthy = machine.diagnosis is None or machine.diagnosis in FINE
    if not machine.looked_at or machine.diagnosis is None or healthy or machine.in_procedure:
        return None
    if machine.diagnosis is Diagnosis.BUSY and machine.memory.shutting_down_since is None:
        return FailsOver.NEVER
    return ROW_OF[machine.diagnosis].fails_over


def _why_not_automatic(condition: FailsOver, machine: Machine, policy: Policy) -> str:
    """Return the setting or other failover manager that prevents an automatic failover, or ""."""
    if isinstance(machine.state, Suspect) and machine.state.would:
        return machine.other_managers_text or f"failover.mode is {policy.mode}"
    keys = {
        FailsOver.BY_CLEAN_STOP_POLICY: ("on_clean_stop", policy.on_clean_stop),
        FailsOver.WHEN_SHUTTING_DOWN_FOR_EVER: ("on_clean_stop", policy.on_clean_stop),
        FailsOver.BY_HALF_HUNG_POLICY: ("on_half_hung", policy.on_half_hung),
        FailsOver.BY_UNWRITABLE_POLICY: ("on_unwritable", policy.on_unwritable),
    }
    key, choice = keys.get(condition, ("", Choice.FAILOVER))
    return f"failover.{key} is wait" if choice is Choice.WAIT else ""


def _accepted_command(machine: Machine, policy: Policy) -> events.Command | None:
    """Return the best operator command that would be accepted now and unblock the failover."""
    if not isinstance(machine.state, Blocked):
        return None
    commands = _candidate_commands(machine.state, machine, policy)
    return next((c for c in commands if command_refusal(machine, c, policy) is None), None)


def command_to_unblock(machine: Machine, policy: Policy) -> str:
    """Return the command line that would let a blocked failover continue or end, or else ""."""
    if not isinstance(machine.state, Blocked):
        return ""
    command = _accepted_command(machine, policy)
    return _psql_to_unblock(machine, policy) if command is None else as_command(command)


_COMMAND_EFFECTS: Mapping[type, str] = {
    events.OperatorAcknowledges: "lets a standby take over",
    events.OperatorVouches: "lets the failover continue without that node",
    events.OperatorFailover: "lets a standby take over",
    events.OperatorMaintains: "lets that standby take over",
    events.OperatorUnfences: "restarts that node as the primary",
    events.OperatorFences: "stops that node and keeps it stopped",
    events.OperatorAdopts: "accepts that node as the primary",
}


def effect_of_unblocking(machine: Machine, policy: Policy) -> str:
    """Describe what the suggested command for a blocked failover does.

    Return "" if it is not a failoverd command.
    """
    command = _accepted_command(machine, policy)
    effect = _COMMAND_EFFECTS.get(type(command), "")
    if isinstance(command, (events.OperatorFailover, events.OperatorVouches)):
        # `confirm-fenced` carries `--accept-loss` even if a guarantee rules out any loss.
        exceeds_limit = isinstance(command, events.OperatorFailover) and command.accept_loss_bytes
        is_lossy = command.overrule_synchronous or exceeds_limit
        return f"{effect}, and can lose acknowledged commits" if is_lossy else effect
    return effect


def _unfence_advice(machine: Machine, command: events.OperatorUnfences, policy: Policy) -> str:
    """Return the command, after what the operator must verify because failoverd cannot."""
    unseen = [n for n in sorted(policy.nodes) if not machine.view.report(n).is_standby]
    unseen = [node for node in unseen if node != command.node and not machine.kept_out(node)]
    caution = f"make sure that nobody promoted {listed(unseen)}, then: " if unseen else ""
    return caution + as_command(command)


def next_step(machine: Machine, policy: Policy) -> str:
    """Return the next step that `failoverd status` recommends to the operator.

    If the advice ends with a failoverd command, a shell comment explains what that command does.
    """
    advice, effect = advice_to_unblock(machine, policy), effect_of_unblocking(machine, policy)
    if effect and advice.endswith(command_to_unblock(machine, policy)):
        return f"{advice}   # {effect}"
    return (
        advice
        or advice_for_displaced_primary(machine, policy)
        or _advice_without_primary(machine, policy)
    )


def way_back(machine: Machine, node: NodeName, policy: Policy) -> str:
    """Return what an operator must know or do to bring a node back as a standby, or ""."""
    report, job, name = machine.view.report(node), machine.jobs.get(node), shell_word(node)
    if node == machine.memory.primary or (job is not None and job.job is Job.REJOINING):
        return ""
    if report.lacks_data_directory:
        return missing_data_text(report)
    lines, count = list(_why_not_streaming(machine, node, policy)), machine.divergences.get(node)
    if job is None or job.job not in LEFT_OUT or machine.memory.may_have_lost_commits(node):
        return "\n".join(lines)
    commits = count.divergence if count and count.divergence and count.divergence.commits else None
    if node in machine.memory.maintenance:
        if commits and policy.rejoin is RejoinChoice.AUTO:
            lines.append(f"{commits.sentence}. It is rewound when its maintenance ends.")
    elif not rejoins_by_itself(machine, node, policy):
        if job.is_stranded:
            lines.append(f"To copy it again: failoverd rebuild {name}")
        elif policy.rejoin is not RejoinChoice.AUTO and policy.can_rejoin and not is_held_back(job):
            lines += [f"{commits.sentence}, which a rejoin discards."] if commits else []
            lines.append(f"{node} waits for your command: failoverd rejoin {name}")
    elif job.failures:
        command = "rebuild" if job.is_stranded else "rejoin"
        lines.append(f"To try again at once, after fixing the cause: failoverd {command} {name}")
    elif commits:
        lines.append(
            f"{commits.sentence}. To put off its rewind and inspect that data (docs/recovery.md):"
            f" failoverd maintenance on {name}"
        )
    return "\n".join(lines)


def _why_not_streaming(machine: Machine, node: NodeName, policy: Policy) -> Iterator[str]:
    """Yield why a running standby does not stream, and a command if failoverd will not help it."""
    report, job = machine.view.report(node), machine.jobs.get(node)
    server, facts, command = report.server, report.host.facts, ""
    rejoin = f"failoverd rejoin {shell_word(node)}"
    if is_stalled(server) and facts is not None and facts.last_error:
        yield f"The last error in the log of {node} is {facts.last_error}"
    if (job is not None and job.job in LEFT_OUT) or node in machine.memory.forked:
        return
    if obstacle := start_obstacle(report, machine.memory.installations.get(node)):
        yield as_sentence(f"{node} {obstacle.problem}")
        command = f"{capital(obstacle.condition)}: {obstacle.command}"
    elif server is not None and has_unknown_upstream(machine.view, node, policy):
        address = f"{server.upstream_host}:{server.upstream_port}"
        yield f"{node} tries to stream from {address}, which is no other node's configured address."
        command = "" if job else f"To make it follow the primary: {rejoin}"
    elif server is not None and server.in_recovery and job is None and _lacks_upstream(server):
        yield f"The primary_conninfo of {node} names no host."
        command = f"To make it follow the primary: {rejoin}"
    elif job is None and _is_replay_stuck(machine, node):
        yield f"{node} neither replays WAL nor tries to stream. Its restore_command may be hanging."
        command = f"If so, repair the archive, or restart the standby without it: {rejoin}"
    if command and not command_refusal(machine, events.OperatorRejoins("", node), policy):
        yield command


STUCK_REPLAY_S = 10.0


def _is_replay_stuck(machine: Machine, node: NodeName) -> bool:
    server, replay = machine.view.server(node), machine.memory.replay_stands.get(node)
    if server is None or replay is None or server.replay_paused or server.apply_delay_ms:
        return False
    is_waiting = server.is_replaying and server.receiver is None
    return is_waiting and server.seen_at - replay.since >= STUCK_REPLAY_S


def _lacks_upstream(server: ServerFacts) -> bool:
    is_frozen = server.primary_slot_name.startswith(FROZEN_SLOT)
    is_idle = server.receiver_readable and server.receiver is None
    return is_idle and not (server.upstream_host or is_frozen)


def _advice_without_primary(machine: Machine, policy: Policy) -> str:
    """Return advice if no primary is known, and a gate holds a start or all are in recovery."""
    if machine.memory.primary is not None or machine.writers:
        return ""
    for node, report in sorted(machine.view.nodes.items()):
        if report.host.facts is not None and report.host.facts.start_requested:
            return (
                f"bring the other nodes back, and {node} starts by itself; or make sure that none"
                f" was promoted, then run the override command that the start gate logged on {node}"
            )
    return promotion_advice(machine, policy)


def advice_to_unblock(machine: Machine, policy: Policy) -> str:
    """Return the command that unblocks a failover, and anything the operator must do first."""
    state = machine.state
    if not isinstance(state, Blocked):
        return ""
    if state.reason is BlockReason.SPLIT_BRAIN:
        return split_brain_text(machine)[1]
    command, event = command_to_unblock(machine, policy), _accepted_command(machine, policy)
    if state.reason is BlockReason.DEMOTED and event is None:
        command = promotion_advice(machine, policy) or command
    if isinstance(event, events.OperatorUnfences):
        command = _unfence_advice(machine, event, policy)
    loses_data = (
        isinstance(event, (events.OperatorFailover, events.OperatorVouches))
        and event.accept_loss_bytes is not None
    )
    if loses_data and state.returns_to is None and machine.memory.primary:
        old = events.OperatorUnfences("", machine.memory.primary)
        if machine.primary_report.host.look.ok and command_refusal(machine, old, policy) is None:
            restart = _unfence_advice(machine, old, policy)
            return f"{restart}, which loses no data; or, accepting data loss: {command}"
    if isinstance(event, events.OperatorVouches) and event.site and not machine.frozen_elsewhere:
        return f"make sure that site {event.site} is off, not just cut off, then: {command}"
    untouched = state.returns_to is None and not machine.frozen_elsewhere
    if untouched and isinstance(event, events.OperatorVouches):
        return f"make sure that {event.node} is off and stays off, then: {command}"
    overrules = isinstance(event, events.OperatorFailover) and event.overrule_synchronous
    if untouched and (loses_data or overrules) and not machine.primary_report.host.look.ok:
        return f"bring {machine.memory.primary} back, to keep its commits; or: {command}"
    if untouched or not command or not state.advice:
        return command or state.advice
    confirms = isinstance(event, events.OperatorVouches)
    if machine.frozen_elsewhere or (confirms and _has_fence_failed(state)):
        return f"{state.advice}, then: {command}"
    alternative = "or make sure that the node is off and stays off, then" if confirms else "or"
    return f"{state.advice}; {alternative}: {command}"


def _has_fence_failed(state: Blocked) -> bool:
    """Return whether the block follows a failed fence, so that its advice is to fence by hand.

    A failed restart of the old primary has the same reason, but returns to a first attempt.
    """
    is_retry = state.returns_to is not None and state.returns_to.attempt > 0
    return state.reason is BlockReason.NO_FENCE_PROOF and is_retry


def _candidate_commands(
    state: Blocked, machine: Machine, policy: Policy
) -> Iterator[events.Command]:
    """Yield the commands that might unblock the failover, best first. Some may be refused."""
    primary, requested = machine.memory.primary, machine.promotion_requested
    site = policy.site_of(primary)
    is_local = requested and requested.issubset(policy.nodes_in(site))
    if primary and site and is_local and not responding_in(machine, site, policy):
        yield from _confirmations(primary, machine, policy)
    match state:
        case Blocked(reason=BlockReason.COOLDOWN | BlockReason.TOO_MANY_FAILOVERS) if (
            not needs_confirmation(machine, policy)
        ):
            yield events.OperatorAcknowledges("")
        case Blocked(reason=BlockReason.SPLIT_BRAIN):
            for stale, newest in sorted(stale_writers(machine).items()):
                yield events.OperatorFences("", stale)
                yield events.OperatorAdopts("", newest)
        case Blocked(reason=BlockReason.DEMOTED):
            yield from (events.OperatorAdopts("", node) for node in machine.writers)
        case Blocked(returns_to=Confirming(candidate=candidate)):
            yield events.OperatorAdopts("", candidate)
            yield events.OperatorVouches("", candidate, "...")
        case Blocked(returns_to=Fencing()):
            yield from _commands_during_failover(machine, policy)
        case _:
            yield from _commands_before_failover(machine, policy)


def _commands_during_failover(machine: Machine, policy: Policy) -> Iterator[events.Command]:
    """Yield the commands for a blocked failover: confirm the old primary is off, or restore it."""
    primary = machine.memory.primary
    if primary is None:
        return
    if machine.promotion_requested:
        yield events.OperatorVouches("", primary, "...")
    else:
        yield from _confirmations(primary, machine, policy)
    for node in sorted(machine.promotion_requested):
        yield events.OperatorVouches("", node, "...")
        yield events.OperatorFences("", node)
    if machine.view.report(primary).host.look.ok:
        yield events.OperatorUnfences("", primary)


def _commands_before_failover(machine: Machine, policy: Policy) -> Iterator[events.Command]:
    """Yield commands that start a manual failover, or restart the old primary."""
    for node in machine.other_writers:
        stale = node in machine.jobs and machine.jobs[node].job in RECORDED
        yield events.OperatorFences("", node) if stale else events.OperatorAdopts("", node)
    if successor := machine.stopped_successor:
        yield events.OperatorAdopts("", successor[1])
    if machine.memory.primary is None:
        return
    for node in sorted(machine.memory.maintenance):
        if _could_take_over(machine, node, policy):
            yield events.OperatorMaintains("", node, None)
    if needs_confirmation(machine, policy):
        yield from _confirmations(machine.memory.primary, machine, policy)
        return
    yield from _failovers(machine, policy, overrule="")
    if machine.primary_report.host.look.ok:
        yield events.OperatorUnfences("", machine.memory.primary)
    yield from _failovers(machine, policy, overrule="...")


def _failovers(machine: Machine, policy: Policy, *, overrule: str) -> Iterator[events.Command]:
    """Yield the manual failover commands to try: first a plain one, then one with `--accept-loss`.

    The plain one is left out if the loss exceeds `max_data_loss`, or soon will.
    """
    failover = events.OperatorFailover(events.Trigger.COMMAND, "", overrule_synchronous=overrule)
    loss = loss_by_order(machine, failover, policy).loss
    if loss is None or stays_within_limit(loss, machine, policy):
        yield failover
    yield replace(failover, accept_loss_bytes=size_to_accept(loss))


def _confirmations(node: NodeName, machine: Machine, policy: Policy) -> Iterator[events.Command]:
    """Yield the `confirm-fenced` commands to try, the safer one first.

    The first keeps the guarantee of synchronous replication, and the second waives it.
    """
    site = policy.site_of(node)
    is_site_lost = site and not responding_in(machine, site, policy)
    for overrule in (False, True):
        confirmation = events.OperatorVouches("", node, "...", overrule_synchronous=overrule)
        if is_site_lost:
            confirmation = replace(confirmation, site=site, reason=f"site {site} is off")
        accepted = size_to_accept(loss_by_confirming(machine, confirmation, policy).loss)
        yield replace(confirmation, accept_loss_bytes=accepted)


def needs_confirmation(machine: Machine, policy: Policy) -> bool:
    """Return whether a failover needs an operator to confirm that the primary is off.

    It does if the primary is unreachable and cannot be fenced, or if a different cluster answers at
    its address.
    """
    if is_displaced(machine):
        return True
    if machine.diagnosis is not Diagnosis.UNREACHABLE:
        return False
    arming, gate = machine.dead_man, machine.gates.get(machine.primary_report.name)
    by_dead_man = (
        arming is not None
        and arming.can_prove
        and all(machine.view.report(standby).is_standby for standby in arming.standbys)
    )
    return not (by_dead_man or (policy.fences_without_host and (gate is None or gate.holds)))


def _could_take_over(machine: Machine, node: NodeName, policy: Policy) -> bool:
    """Return whether this standby would be chosen for promotion if it were not in maintenance."""
    others = {n: window for n, window in machine.memory.maintenance.items() if n != node}
    without = replace(machine, memory=replace(machine.memory, maintenance=others))
    return trial_election(None, without, policy).candidate == node


def _psql_to_unblock(machine: Machine, policy: Policy) -> str:
    """Return a psql command that would unblock a failover, or "" if there is none.

    It is suggested when no failoverd command can help.
    """
    if machine.frozen_elsewhere:
        reset = "-c 'alter system reset primary_slot_name' -c 'select pg_reload_conf()'"
        return psql_on(machine.frozen_elsewhere[0], reset, machine, policy)
    return promotion_command(machine, policy)

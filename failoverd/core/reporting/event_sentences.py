"""Describe an event: an operator's command, or the result of an action."""

from failoverd.core.facts.evidence import ProofKind
from failoverd.core.reporting.message import Message
from failoverd.core.reporting.rolling_restart import restart_command_text
from failoverd.core.state import effects, events, results
from failoverd.core.state.effect_traits import traits_of
from failoverd.core.state.machine import Machine
from failoverd.text import as_sentence, size, span, typed_size


def event_text(event: events.Event, before: Machine | None = None) -> str:
    return str(event_message(event, before))


def event_message(event: events.Event, before: Machine | None = None) -> Message:
    """Describe an action's result or an operator's command for the log. A poll has no text."""
    match event:
        case events.Replied(effect=effects.Fence(node) | effects.Quarantine(node)) if (
            isinstance(event.result, results.EffectFailed)
            and before is not None
            and node in before.jobs
            and before.jobs[node].is_confirmed_off
        ):
            # The operator has nothing left to do, and the node may return as a mere standby.
            why = as_sentence(event.result.evidence.sentence)
            return Message(f"{node} was confirmed to be off, and was not stopped: {why}")
        case events.Replied(result=results.EffectFailed() as failure):
            return _failure_message(event.effect, failure)
        case _:
            return Message(_event_summary(event))


def _failure_message(effect: effects.Effect, failure: results.EffectFailed) -> Message:
    why = failure.evidence.sentence
    if failure.reason in (results.REJOIN_FAILED, results.REBUILD_REFUSED, results.ONLY_COPY):
        # Without advice of ours, this may end with the host program's, which can be a command.
        return Message(as_sentence(why) if failure.advice else why, hint=failure.advice)
    wanted = traits_of(effect).description.format(node=effects.node_of(effect))
    return Message(f"Could not {wanted}: {as_sentence(why)}", hint=failure.advice)


def _event_summary(event: events.Event) -> str:
    match event:
        case events.Replied():
            return _result_text(event)
        case events.DaemonStops():
            return "failoverd is stopping."
        case events.ClockSet(by_s=by_s):
            jumped = f"jumped {'forward' if by_s > 0 else 'back'} by {span(abs(by_s))}"
            cause = "the clock was set, or the host was suspended" if by_s > 0 else "it was set"
            return (
                f"The clock of the failoverd host {jumped} ({cause}). The remaining time of pauses,"
                " maintenance and the cooldown between failovers is unchanged."
            )
        case events.Progressed(done_bytes=done, of_bytes=of):
            return f"Copying the missing WAL: {size(done)} of {size(of)}."
        case events.Observed() | events.DeadlinePassed() | events.DeadManLost():
            return ""
        case (
            events.OperatorRestarts()
            | events.OperatorCancelsRestart()
            | events.OperatorReportsProgram()
        ):
            return restart_command_text(event)
        case _:
            return _command_text(event)


_OVERRULED = "A standby may be promoted even if it lacks synchronous commits"


def _command_text(command: events.ClusterCommand) -> str:
    match command:
        case events.OperatorFailover(trigger=trigger, by=by, to=to, accept_loss_bytes=accepted):
            loss = f", with --accept-loss {typed_size(accepted)}" if accepted else ""
            kind = "switchover" if trigger is events.Trigger.SWITCHOVER else "failover"
            overruled = command.overrule_synchronous
            waiver = overruled and f" {_OVERRULED}: {as_sentence(overruled)}"
            return f"{by} requested a {kind}{f' to {to}' if to else ''}{loss}.{waiver}"
        case events.OperatorPause():
            return f"{command.by_and_why} requested a pause."
        case events.OperatorMaintains() | events.OperatorRelaxes() | events.OperatorHolds():
            return _period_command_text(command)
        case events.OperatorResume(by=by):
            return f"{by} resumed failoverd."
        case events.OperatorVouches(by=by, node=node, reason=reason):
            waiver = f" {_OVERRULED}." if command.overrule_synchronous else ""
            subject = f"site {command.site}" if command.site else node
            return f"{by} confirmed that {subject} is off: {as_sentence(reason)}{waiver}"
        case events.OperatorFences(by=by, node=node):
            return f"{by} requested that {node} be fenced."
        case events.OperatorUnfences(by=by, node=node):
            return f"{by} requested that {node} be restarted as the primary."
        case events.OperatorAdopts(by=by, node=node) | events.OperatorAccepts(by=by, node=node):
            adopted = isinstance(command, events.OperatorAdopts)
            what = f"{node} as the primary" if adopted else f"the new data directory of {node}"
            return f"{by} accepted {what}."
        case events.OperatorRejoins() | events.OperatorRebuilds():
            return _rejoin_command_text(command)
        case events.OperatorSwitchover(by=by, to=to, at=at, drill=drill):
            kind = "a drill" if drill else "a switchover"
            verb = "requested" if at is None else "scheduled"
            target = f"site {command.site}" if command.site else to
            return f"{by} {verb} {kind}{f' to {target}' if target else ''}."
        case events.OperatorCancels(by=by):
            return f"{by} cancelled the scheduled switchover or drill."
        case events.OperatorAcknowledges(by=by):
            return f"{by} acknowledged the last failover, which ends the cooldown."


def _period_command_text(
    command: events.OperatorMaintains | events.OperatorRelaxes | events.OperatorHolds,
) -> str:
    if isinstance(command, events.OperatorHolds):
        return f"{command.by} announced the {command.purpose} of {command.node}."
    by, has_ended = command.by, command.until is None
    if isinstance(command, events.OperatorRelaxes):
        allowed = f"{by} allowed asynchronous commits while no standby can acknowledge them."
        return f"{by} requested that synchronous be strict again." if has_ended else allowed
    if has_ended:
        return f"{by} ended the maintenance of {command.node}."
    reason = f": {command.reason}" if command.reason else ""
    return f"{by} put {command.node} into maintenance{reason}."


def _rejoin_command_text(command: events.OperatorRejoins | events.OperatorRebuilds) -> str:
    by, node = command.by, command.node
    if isinstance(command, events.OperatorRejoins):
        return f"{by} requested that {node} rejoin as a standby."
    if command.cancel:
        return f"{by} cancelled the rebuild of {node}."
    source = f" from {command.source}" if command.source else ""
    return f"{by} requested a rebuild of {node}{source}{' in place' if command.in_place else ''}."


def _result_text(reply: events.Replied) -> str:
    node, evidence = effects.node_of(reply.effect), reply.result.evidence.sentence
    match reply.result:
        case results.Fenced(proof) if proof.kind is not ProofKind.VOUCHED:
            return f"Fenced {proof.node}: {as_sentence(evidence)}"
        case results.SettingsRead():
            return f"Saved the replication settings of {node}."
        case results.FrozenAt(frozen):
            return f"{node} has WAL up to {frozen.position}."
        case results.Confirmed() as confirmed:
            waits = " Commits wait for a synchronous standby." if confirmed.sync_blocked else ""
            waits += " It is read-only." if confirmed.is_read_only else ""
            return f"{node} is now the primary, on timeline {confirmed.timeline}.{waits}"
        case results.DivergenceMeasured(divergence):
            return f"{divergence.sentence}."
        case results.DeadManArmed() | results.DeadManDisarmed():
            return ""  # The table of changes has a row for these.
        case _:
            return as_sentence(evidence)

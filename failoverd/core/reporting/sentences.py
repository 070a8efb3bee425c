"""The sentences used in the log, the status and the reports.

They are written for an operator who has just been paged: each one names the node and, where there
is one, the next step.
"""

from __future__ import annotations

from collections.abc import Mapping

from failoverd.core.diagnosis.diagnosis import Diagnosis, describe, fault_text
from failoverd.core.diagnosis.memory import backlog_sentence
from failoverd.core.facts.cluster import (
    Cause,
    ClusterView,
    HostReport,
    Instant,
    Look,
    NodeReport,
    Outcome,
    ProofKind,
    ServerFacts,
)
from failoverd.core.facts.dead_man import FIRED
from failoverd.core.failover.election import Election
from failoverd.core.state import effects, events, results, states
from failoverd.core.state.jobs import Job, start_by_hand_advice
from failoverd.core.state.machine import Machine
from failoverd.text import as_sentence, capital, listed, on_one_line, size, span, they

ADVICE_SEPARATOR = " To do: "
"""Separates the statement from the advice in a journal entry.

This is part of the stored format and must not be reworded. The advice has no stored field of its
own, because an older daemon refuses a record with a field that it does not know.
"""


def with_advice(statement: str, advice: str) -> str:
    """Append the operator's next step, if there is one, to a statement."""
    return f"{statement}{ADVICE_SEPARATOR}{advice}" if advice else statement


# Events.
def event_text(event: events.Event) -> str:
    """Describe an effect's result or an operator's command. Return "" for a plain poll."""
    match event:
        case events.Replied():
            return _answered(event)
        case events.DaemonStops():
            return "failoverd is being stopped."
        case events.ClockSet(by_s=by_s):
            jumped = f"jumped {'forward' if by_s > 0 else 'back'} by {span(abs(by_s))}"
            cause = "it was set, or the machine slept" if by_s > 0 else "it was set"
            return (
                f"The clock of failoverd's machine {jumped}: {cause}. Pauses, maintenance and the"
                " cooldown last as long as before."
            )
        case events.Progressed(done_bytes=done, of_bytes=of):
            return f"Copying the missing WAL: {size(done)} of {size(of)}."
        case events.Observed() | events.DeadlinePassed() | events.DeadManLost():
            return ""
        case _:
            return _asked_for(event)


def _asked_for(command: events.Command) -> str:
    match command:
        case events.OperatorFailover(trigger=trigger, by=by, to=to, accept_loss_bytes=accepted):
            loss = f", and accepts that {size(accepted)} of WAL may be lost" if accepted else ""
            kind = "switchover" if trigger is events.Trigger.SWITCHOVER else "failover"
            return f"{by} asked for a {kind}{f' to {to}' if to else ''}{loss}."
        case events.OperatorPause():
            return f"{command.by_and_why} asked failoverd to pause."
        case events.OperatorMaintains(by=by, node=node, until=None):
            return f"{by} ended the maintenance of {node}."
        case events.OperatorMaintains(by=by, node=node, reason=reason):
            return (
                f"{by} works on {node}, which is in maintenance{f': {reason}' if reason else ''}."
            )
        case events.OperatorResume(by=by):
            return f"{by} asked failoverd to go on."
        case events.OperatorVouches(by=by, node=node, reason=reason):
            return f"{by} confirms that {node} is off: {as_sentence(reason)}"
        case events.OperatorFences(by=by, node=node):
            return f"{by} asked to stop {node} and keep it out."
        case events.OperatorUnfences(by=by, node=node):
            return f"{by} asked to start {node} again as the primary."
        case events.OperatorAdopts(by=by, node=node) | events.OperatorAccepts(by=by, node=node):
            adopted = isinstance(command, events.OperatorAdopts)
            said = f"{node} is the primary" if adopted else f"{node} lies where it should"
            return f"{by} says that {said}."
        case events.OperatorRejoins(by=by, node=node):
            return f"{by} asked to bring {node} back as a standby."
        case events.OperatorSwitchover(by=by, to=to, at=at, drill=drill):
            kind = "a drill (a switchover there and back)" if drill else "a switchover"
            later = "" if at is None else ", at a time to come"
            return f"{by} asked for {kind}{f' to {to}' if to else ''}{later}."
        case events.OperatorCancels(by=by):
            return f"{by} cancelled what was scheduled."
        case events.OperatorAcknowledges(by=by):
            return f"{by} has seen the last failover: another one may follow at once."


def _answered(reply: events.Replied) -> str:
    node, said = effects.node_of(reply.effect), reply.result.evidence.sentence
    match reply.result:
        case results.Fenced(proof) if proof.kind is not ProofKind.VOUCHED:
            return f"{proof.node} can't take writes any more: {as_sentence(said)}"
        case results.SettingsRead():
            return f"Saved the replication settings of {node}."
        case results.FrozenAt(frozen):
            return f"{node} has WAL up to {frozen.position}."
        case results.Salvaged(loss):
            lost = "" if loss.nothing else f" {capital(loss.sentence)}."
            return f"{as_sentence(said)}{lost}"
        case results.Confirmed() as confirmed:
            waits = " Commits wait for a synchronous standby." if confirmed.sync_blocked else ""
            return f"{node} is the primary now, on timeline {confirmed.timeline}.{waits}"
        case results.DivergenceMeasured(divergence):
            return f"{divergence.sentence}."
        case results.DeadManArmed() | results.DeadManDisarmed():
            return ""  # dead_man_change_text says it
        case results.EffectFailed(advice=advice):
            wanted = effects.WANTED[type(reply.effect)].format(node=node)
            return with_advice(f"Could not {wanted}: {as_sentence(said)}", as_sentence(advice))
        case _:
            return as_sentence(said)


# States.
def state_change_text(before: Machine, after: Machine, election: Election | None) -> str:
    """Describe the state that was entered. `election` is the one held in this step, if any."""
    match after.state:
        case states.Starting(resuming=True):
            return "A failover was cut short: looking at every server before it goes on."
        case states.Starting():
            return "Looking at every server first."
        case states.Watching():
            return _watching(before, after)
        case states.Suspect(diagnosis=diagnosis, would=would, overdue=overdue):
            primary = after.memory.primary or "the primary"
            said = f"{describe(primary, diagnosis)}{primary_message(after)}."
            said += " It has refused for longer than busy_limit." if overdue else ""
            but = after.other_managers_text or "failover.mode leaves that to you"
            return f"{said} failoverd would {would}, but {but}." if would else said
        case states.Fencing() as state:
            return _fencing(state)
        case states.Electing() as state:
            return _electing(before, state)
        case states.Salvaging() as state:
            who = f"{state.candidate} can take over" if election is None else election.sentence
            return f"{who}. {capital(state.loss.sentence)}."
        case states.Promoting() as state:
            return f"Promoting {state.candidate}. {capital(state.loss.sentence)}."
        case states.Confirming() as state:
            return f"{state.candidate} was promoted: checking that it takes writes."
        case states.Settling() as state:
            said = f"Leading applications and standbys to {state.primary}."
            return said + _outage(before, after)
        case states.Reverting() as state:
            return _reverting(state)
        case states.Paused(by=by):
            return f"{by} has paused failoverd: it watches, and does nothing."
        case states.Blocked() as state:
            fault = fault_text(after.memory.primary, after.diagnosis)
            return f"Needs you: {f'{fault}; ' if fault else ''}{as_sentence(state.why)}"


def _outage(before: Machine, after: Machine) -> str:
    """Describe a switchover's outage, from the stop request to the new primary's first commit."""
    if before.stopping_since is None or isinstance(before.state, states.Settling):
        return ""
    return f" Nobody could write for {span(after.entered_at - before.stopping_since)}."


def state_sentence(machine: Machine) -> str:
    """Describe the current state, for the status."""
    match machine.state:
        case states.Salvaging() as state:
            come = f" ({size(state.done_bytes)} of {size(state.of_bytes)})"
            come = come if state.of_bytes else ""
            copying = f"Copying the WAL that {state.candidate} may lack{come}."
            lost = state.loss.sentence
            return copying if state.loss.lost_bytes == 0 else f"{copying} Without it: {lost}."
        case states.Promoting(candidate=candidate):
            replay = machine.memory.replay_stands.get(candidate)
            left = backlog_sentence(machine.view.server(candidate), replay)
            return state_change_text(machine, machine, None) + (f" {left}." if left else "")
        case _:
            return state_change_text(machine, machine, None)


def diagnosis_text(machine: Machine) -> str:
    """Describe the diagnosis of the primary, or return "" if the primary is not known."""
    primary = machine.memory.primary
    if primary is None:
        return ""
    if machine.diagnosis is None:
        return f"Looking at {primary}, the new primary."
    return f"{describe(primary, machine.diagnosis)}{primary_message(machine)}."


def primary_message(machine: Machine) -> str:
    """Return the latest error from the primary or from our journal, in parentheses, or ""."""
    report = machine.primary_report
    looks = (report.fresh, report.held, report.write)
    said = next((f"it said: {one.detail}" for one in looks if not one.ok and one.detail), "")
    facts = report.host.facts
    if machine.diagnosis is Diagnosis.CRASHED and facts is not None and facts.dead_man == FIRED:
        said = "its dead-man has stopped it"
    elif machine.diagnosis is Diagnosis.RECOVERING and facts is not None and facts.recovering:
        said = f"it reads {facts.recovering}"
    said = machine.view.journal_failing or said
    return f" ({' '.join(said.split())})" if said else ""


def _fencing(state: states.Fencing) -> str:
    planned = state.incident.trigger is events.Trigger.SWITCHOVER
    begins = "Switching over" if planned else "Failing over"
    does = f"making sure that {state.primary} is stopped"
    if state.retires is not None:
        does = f"stopping {state.retires}, before another one is told to take over"
    elif state.preparation is not states.Preparation.DONE:
        does = f"{state.primary} still serves, until all is ready"
    return f"{begins}: {does}. {as_sentence(state.why)}"


def misdirected_text(before: Machine, after: Machine) -> str:
    """Describe the redirect targets that were found to no longer point at the primary."""
    said = [
        f"{name} does not lead to {job.points_at} any more: {after.targets_seen[name].sentence}."
        for name, job in sorted(before.targets.items())
        if job.points_at is not None
        and name in after.targets
        and name in after.targets_seen
        and after.targets[name].points_at is None
    ]
    return " ".join(said)


def _watching(before: Machine, after: Machine) -> str:
    primary = after.memory.primary
    if primary is None:
        return "It is not known yet which server is the primary."
    match before.state:
        case states.Reverting() as state:
            return _taken_back(state, after)
        case states.Suspect():
            return f"{primary} is well again."
        case states.Settling() if after.targets_to_redirect:
            late = they(after.targets_to_redirect, "does", "do")
            return f"{primary} is the primary, but {late} not lead there yet. That is tried again."
        case _:
            return f"{primary} is the primary, on timeline {after.memory.timeline}."


def _taken_back(state: states.Reverting, after: Machine) -> str:
    """Describe the end of a revert, including what could not be undone.

    An old primary that does not start needs an operator. Everything else is retried.
    """
    if state.restart and state.guard_owed and state.retry_at is not None:
        advice = start_by_hand_advice(state.primary)
        return with_advice(f"{state.primary} could not be started again.", advice)
    job = after.jobs.get(state.primary)
    left = [state.primary] if job is not None and job.job is Job.OWED_UNGUARD else []
    left += sorted(after.saved)
    if left:
        later = they(left, "gets its", "get their")
        return (
            f"{state.primary} is the primary as before. {later} own settings back as soon"
            " as that works."
        )
    return f"{state.primary} is the primary as before: everything was taken back."


def _electing(before: Machine, state: states.Electing) -> str:
    """Describe the election, in which each standby is frozen so that positions can be compared."""
    waits_for = sorted({*state.standbys} - {*state.frozen} - {*state.failed})
    if not isinstance(before.state, states.Electing) or before.state is state:
        has = "it has" if len(waits_for) == 1 else "they have"
        asks = f"Asking {listed(waits_for)} how much WAL {has}."
        return asks if waits_for else "Comparing the standbys."
    if not waits_for or state.attempt == before.state.attempt:
        return ""
    return f"Asking {listed(waits_for)} once more how much WAL it has: it had more than the others."


def _reverting(state: states.Reverting) -> str:
    if state.has_successor:
        return (
            f"{state.primary} stays down, since somebody else has promoted a node, which is down"
            f" now: {as_sentence(state.why)}"
        )
    if state.lacks_wal:
        return (
            f"{state.primary} stays down, since WAL that it had written is missing on its disk:"
            f" {as_sentence(state.why)}"
        )
    said = f"Going back to {state.primary}: {as_sentence(state.why)}"
    if not state.guard_owed:
        return f"{said} Its standbys get their own settings back."
    return f"{said} It is started again." if state.restart else said


# Changes to the memory.
_WORDS: Mapping[str, str] = {
    "primary": "who the primary is",
    "system_identifier": "the system identifier",
    "timeline": "the timeline",
    "version": "the server's version",
    "seen_healthy": "the primary was seen healthy",
    "highest_epoch": "the highest incident number on the hosts",
    "calibrations": "that a host can show its server",
    "standby_timelines": "which timeline a standby follows",
    "promise": "what synchronous replication promises",
    "upstreams": "which standby streams from another one",
    "required": "the primary's settings that a standby must not be below",
    "slots": "the primary's replication slots",
    "other_managers": "which other managers run there",
    "application_names": "what a standby calls itself",
    "maintenance": "which nodes are in maintenance",
    "installations": "where the servers lie",
    "moved": "a server has another data directory than before",
    "slots_owed": "which replication slots the new primary lacks",
    "peak_wal_rate": "how fast the primary writes WAL",
}


def learnt_text(names: list[str]) -> str:
    """Describe a change to the named fields of the memory."""
    known = ", ".join(_WORDS.get(name, name) for name in names)
    return f"Noted: {known}." if known else "Nothing has changed."


def observation_lines(view: ClusterView, at: Instant) -> tuple[str, ...]:
    """Return one line for each probe of each node, with its age in seconds at the instant `at`."""
    nodes = [
        f"{name}: {line}" for name, report in sorted(view.nodes.items()) for line in _of(report, at)
    ]
    for _, one in sorted(view.daemons.items()):
        reaches = "reaches" if one.heard else "does not reach"
        nodes.append(f"the daemon {one.name} {reaches} {one.primary}, {_age(one.looked_at, at)}")
    return tuple(nodes)


def _of(report: NodeReport, at: Instant) -> list[str]:
    looks = [
        ("the open session", report.held),
        ("a new connection", report.fresh),
        ("a test write", report.write),
        ("its own Unix socket", report.host.local_socket),
        ("from its host to the primary", report.reach_primary),
    ]
    lines = [_look(what, look, at) for what, look in looks if look.outcome is not _UNTRIED]
    if report.server is not None:
        lines.append(f"{_server(report.server)}, {_age(report.server.seen_at, at)}")
    lines += _host(report.host, at)
    if report.cause is not Cause.BEAT:
        lines.append(f"was looked at because {report.cause}")
    if report.our_fault:
        lines.append("failoverd was held up itself, so this look proves nothing")
    return lines


_UNTRIED = Outcome.NOT_TRIED


def _look(what: str, look: Look, at: Instant) -> str:
    detail = on_one_line(look.detail)
    said = f" ({detail})" if detail and not look.ok else ""
    return f"{what}: {look.outcome.words}{said}, {_age(look.ended_at, at)}"


def _age(seen_at: Instant, at: Instant) -> str:
    return f"{max(0.0, at - seen_at):.2f} s before"


def _server(server: ServerFacts) -> str:
    if not server.in_recovery:
        return f"takes writes on timeline {server.timeline}, at {server.written_lsn}"
    upstream = "receives from nobody"
    if server.receiver is not None:
        receiver = server.receiver
        upstream = f"{receiver.status} from {receiver.sender_host}:{receiver.sender_port}"
    elif not server.receiver_readable:
        upstream = "does not say from whom it receives (failoverd's role lacks pg_monitor)"
    return f"a standby that has received {server.received_lsn}, {upstream}"


def _host(host: HostReport, at: Instant) -> list[str]:
    if host.look.outcome is _UNTRIED:
        return []
    facts = host.facts
    if facts is None:
        return [_look("its host", host.look, at)]
    running = f"{len(facts.processes)} processes" if facts.processes else "no process"
    listening = "listens" if facts.listener else "does not listen"
    control = f"the control file says {facts.control_state.value!r}"
    if facts.recovering:
        control += f", recovering {facts.recovering}"
    age = _age(facts.seen_at, at)
    return [f"its host: {running} of the data directory, {listening}, {control}, {age}"]

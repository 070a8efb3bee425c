"""Decides which events are notified, and builds the JSON document of each notification."""

import enum
import logging
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from failoverd import clock
from failoverd.core.facts.keeper_text import SET_ASIDE_FIX, keeper_state_text, set_aside_text
from failoverd.core.facts.values import Epoch, NodeName, Now, WallTime
from failoverd.core.policy import Policy
from failoverd.core.readiness.comparison.difference import Comparison
from failoverd.core.readiness.end_to_end import HANDOVER_ANSWERS
from failoverd.core.reporting.journal_entry import EntryKind, JournalEntry
from failoverd.core.reporting.message import Message
from failoverd.core.reporting.next_steps import Action
from failoverd.core.reporting.pending_effects import pending_relax
from failoverd.core.reporting.step_report import StepReport
from failoverd.core.reporting.synchronous import keeper_fix
from failoverd.core.state.events import Trigger
from failoverd.core.state.machine import Machine
from failoverd.core.state.states import Blocked, name_of
from failoverd.daemon.journaled_machine import StepDone
from failoverd.journal.records import TimedEntry
from failoverd.observability import log
from failoverd.observability.documents import IncidentSummary, NextStepStatus, Status
from failoverd.observability.headline import clock_time, outage_line, verdict_sentences
from failoverd.observability.incident_summary import summary
from failoverd.observability.incident_text import account
from failoverd.observability.ongoing_problems import KeeperWatch, Ongoing
from failoverd.observability.problems.problem import Kind, Level
from failoverd.observability.step_lines import for_cluster, step_document, step_lines
from failoverd.observability.verdict import LASTING_S
from failoverd.text import as_sentence, capital, listed, on_one_line


class NoticeKind(enum.StrEnum):
    BEGUN = "begun"
    """A failover or switchover has begun."""
    SUCCEEDED = "succeeded"
    CANCELLED = "cancelled"
    REVERTED = "reverted"
    REFUSED = "refused"
    OBSERVED = "observed"
    BLOCKED = "blocked"
    """The failover has stopped and is waiting for proof of fencing or for an operator."""
    VERDICT = "verdict"
    """A change of the verdict has lasted."""
    DATA_LOST = "data_lost"
    """A measurement has shown that a failover or a split brain has lost data."""
    SPLIT_BRAIN = "split_brain"
    RESTARTED = "restarted"
    """The primary was restarted on the same node and accepts writes again."""
    RESTART_FAILED = "restart_failed"
    """A server does not start, and failoverd has stopped trying."""
    COMMITS_AT_RISK = "commits_at_risk"
    """Acknowledged commits could be lost.

    Either the primary was restored to an earlier state, or an unknown replication client uses the
    application_name of a synchronous standby, or the keeper has WAL that the primary lacks.
    """
    KEEPER_STOPPED = "keeper_stopped"
    KEEPER_RESUMED = "keeper_resumed"
    RELAXED = "relaxed"
    """An operator has allowed asynchronous commits despite `synchronous: strict`."""
    RELAXATION_ENDED = "relaxation_ended"
    DAMAGED_PAGE = "damaged_page"
    """Copying a data directory failed because a page on the source has a wrong checksum."""
    CONSUMERS_RELEASED = "consumers_released"
    """The consumers of failover slots are about to stop waiting for a standby."""
    END_TO_END_FAILED = "end_to_end_failed"
    """A connection through a redirect target, or the application's login or query, fails."""
    HANDOVER_FAILED = "handover_failed"
    """A new primary does not archive WAL, or lacks the old primary's data or slots."""


MAX_RECORDS = 2000
"""The most entries of one failover that are kept. A blocked one may be retried for weeks."""


class StepNotices:
    """Builds the notifications for one cluster's steps, each led by the outage and the loss."""

    def __init__(self, cluster: str, is_one_of_several: Callable[[], bool] = lambda: False) -> None:
        self._cluster, self._is_one_of_several = cluster, is_one_of_several
        self.relaxation = RelaxationNotices(cluster)
        self._losses: set[int | None] = set()
        """The incidents whose confirmed loss has been notified."""
        self._records: list[TimedEntry] = []
        """The current failover's entries, or none unless all of them were seen here.

        Reading them from the journal would delay the failover.
        """
        self.comparisons: Mapping[NodeName, Comparison] = {}
        """The latest comparison of each standby with the primary."""
        self._refusal: tuple[dict[str, Any], float] | None = None
        """The notification of an automatic failover's refusal, and when it is due.

        A block often ends by itself within seconds, for example once a rebooted standby has
        replayed its WAL. That must page nobody.
        """

    def is_concerned(self, step: StepDone) -> bool:
        """Return whether the step may cause a notification."""
        return self._refusal is not None or (step.entry is not None and step.entry.is_news)

    def _account(self, number: Epoch) -> str:
        """Describe the failover that has just succeeded, with any data known to be missing."""
        incident = summary(self._cluster, number, self._records)
        known = self.comparisons.get(NodeName(incident["new_primary"] or ""))
        incident["missing_data"] = "" if known is None else known.missing_data
        incident["not_replicated"] = listed(
            filter(None, [incident["missing_data"], incident["not_replicated"]]), ""
        )
        return account(incident)

    def _with_way_out(
        self, notice: dict[str, Any], machine: Machine, ongoing: Ongoing, now: Now, policy: Policy
    ) -> dict[str, Any]:
        """Add the length of the outage and the operator's steps to a notification."""
        outage = ongoing.write_outage(machine, now, policy)
        steps = list(map(step_document, ongoing.way_out(machine, now, policy).steps))
        if self._is_one_of_several():
            steps = for_cluster(steps, self._cluster)
        return _with_steps(_led_by(outage.sentence if outage else "", notice), steps)

    def of(
        self,
        step: StepDone,
        ongoing: Ongoing,
        now: Now,
        policy: Policy,
        last: IncidentSummary | None = None,
    ) -> Iterator[dict[str, Any]]:
        """Yield the notifications for a step. `last` is the cluster's latest incident."""
        cluster, report, after, entry = self._cluster, step.report, step.after, step.entry
        if refusal := self._lasting_refusal(after, now):
            yield self._with_way_out(refusal, after, ongoing, now, policy)
        if entry is None or not entry.is_news:
            return
        number, at = report.incident, now.wall
        if report.open_failover is None:
            self._records = [] if after.incident is None else [TimedEntry(at, entry)]
        elif 0 < len(self._records) < MAX_RECORDS:
            self._records.append(TimedEntry(at, entry))
        else:
            self._records = []
        ended_s = (
            entry.last_worked_s_ago if entry.ends_outage and not entry.outage_has_gap else None
        )
        ended = "" if ended_s is None else f"Writes were down for at most {ended_s:.1f} s."
        yield from (_led_by(ended, n) for n in restart_notices(cluster, after, entry, number, at))
        for released in report.changes_of(EntryKind.SLOTS):
            message = _message(NoticeKind.CONSUMERS_RELEASED, released.text, "")
            yield message | _context(cluster, after, entry, None, at)
        change = notice(cluster, after, report, at)
        if change and change["kind"] == NoticeKind.SUCCEEDED and number and self._records:
            yield change | {"sentence": self._account(number)}
        elif change and change["kind"] == NoticeKind.REFUSED and entry.trigger is Trigger.AUTOMATIC:
            self._refusal = change, now.monotonic + LASTING_S
        elif change:
            yield self._with_way_out(change, after, ongoing, now, policy)
        if last and last["id"] == number and last["loss_proven"] and last["synchronous_only"]:
            return  # The old primary's extra commits were still waiting for a standby.
        loss = _loss_notice(cluster, after, entry, number, at)
        if loss is not None and loss["incident"] not in self._losses:
            self._losses.add(loss["incident"])
            yield loss

    def _lasting_refusal(self, machine: Machine, now: Now) -> dict[str, Any] | None:
        """Return the postponed refusal once it is due. Forget it if the block has ended."""
        if self._refusal is None or not isinstance(machine.state, Blocked):
            self._refusal = None
            return None
        refusal, due_at = self._refusal
        if now.monotonic < due_at:
            return None
        self._refusal = None
        return refusal


def notice(cluster: str, after: Machine, report: StepReport, at: WallTime) -> dict[str, Any] | None:
    """Return the JSON notification for a step of the state machine, or None if it needs none.

    The document is self-contained: the receiver does not need to query the daemon.
    """
    entry = report.entry
    if entry is None or (kind := _kind(after, report, entry)) is None:
        return None
    sentence = entry.sentence
    if kind is NoticeKind.SUCCEEDED and entry.loss is not None:
        sentence = f"{as_sentence(capital(entry.loss.sentence))} {sentence}"
    return _message(kind, sentence, "") | _context(cluster, after, entry, report.incident, at)


def _with_steps(notice: dict[str, Any], steps: Sequence[NextStepStatus]) -> dict[str, Any]:
    """Add the operator's steps to a notification, as fields and as its advice."""
    advice = "\n".join(step_lines(steps)) or notice["advice"]
    return notice | {"advice": advice, "next_steps": list(steps)}


def _led_by(opening: str, notice: dict[str, Any]) -> dict[str, Any]:
    """Put a sentence, such as the length of the outage, at the start of a notification."""
    return notice | {"sentence": f"{opening} {notice['sentence']}".lstrip()}


def verdict_notice(status: Status, machine: Machine, at: WallTime) -> dict[str, Any]:
    """Return the notification that a change of the verdict has lasted."""
    problems = status["verdict"]["problems"]
    is_blocked = any(problem["kind"] == Kind.BLOCKED for problem in problems)
    details = (problem["detail"] for problem in problems)
    sentence = " ".join([outage_line(status), *verdict_sentences(status), *details])
    advice = _first_command(status) if problems else ""
    message = _message(NoticeKind.BLOCKED if is_blocked else NoticeKind.VERDICT, sentence, advice)
    incident = None if machine.incident is None else machine.incident.epoch
    context = _context(status["cluster"], machine, None, incident, at)
    trigger = context["trigger"] if machine.incident is None else str(machine.incident.trigger)
    level = status["verdict"]["level"]
    context |= {"state": status["state"], "trigger": trigger, "level": level}
    # During announced work, steps would read as a request to abandon it.
    is_excused = (outage := status["write_outage"]) is not None and outage["excused_by"]
    return _with_steps(message | context, [] if is_excused else status["next_steps"])


def _first_command(status: Status) -> str:
    """Return the first step back to a protected cluster if it is a command without a risk."""
    option, command = f" --cluster {status['cluster']}", "failoverd check"
    for step in status["repair_steps"][:1]:
        is_plain = step["action"] == Action.COMMAND and not step["risk"]
        command = step["command"].removesuffix(option) if is_plain else "failoverd status"
    return command + option


def log_verdict_notice(notice: dict[str, Any]) -> None:
    levels = {Level.CRITICAL: logging.ERROR, Level.DEGRADED: logging.WARNING}
    level = levels.get(notice["level"], logging.INFO)
    steps = " ".join(line.strip() for line in step_lines(notice["next_steps"]))
    message = Message(notice["sentence"], hint=steps)
    log.logger().log(level, str(message), cluster=notice["cluster"], kind="verdict")


def _loss_notice(
    cluster: str, after: Machine, entry: JournalEntry, incident: Epoch | None, at: WallTime
) -> dict[str, Any] | None:
    """Return a notification if the entry confirms that an earlier incident has lost data."""
    loss, diverged = entry.loss, entry.divergence
    is_given_up = diverged and diverged.node != after.memory.primary and not diverged.running
    if diverged is not None and is_given_up and diverged.has_finished_commits:
        what = diverged.sentence
    elif entry.of_incident and loss and loss.lost_bytes and (loss.proven or loss.unverified):
        what = loss.sentence  # A measurement that is not verified is still a lower bound.
    else:
        return None
    number = entry.of_incident or incident
    advice = f"failoverd report {number} --cluster {cluster}" if number else ""
    message = _message(NoticeKind.DATA_LOST, as_sentence(f"Data was lost: {what}"), advice)
    return message | _context(cluster, after, entry, number, at)


def restart_notices(
    cluster: str, after: Machine, entry: JournalEntry, incident: Epoch | None, at: WallTime
) -> Iterator[dict[str, Any]]:
    """Yield notifications about failoverd's attempts to restart servers.

    There is one if a server was restarted as the primary, and one if failoverd gave up on
    restarting a server.
    """
    for result in entry.restarts:
        if result.gave_up or result.as_primary:
            kind = NoticeKind.RESTART_FAILED if result.gave_up else NoticeKind.RESTARTED
            advice = "fix the cause, then: failoverd ack" if result.gave_up else ""
            context = _context(cluster, after, entry, incident, at)
            yield _message(kind, result.sentence, advice) | context


@dataclass(slots=True)
class RelaxationNotices:
    """Notifies that `failoverd relax` has begun or ended, once a later probe shows its effect."""

    cluster: str
    _request: tuple[JournalEntry, float] | None = None

    def of(
        self, after: Machine, report: StepReport, now: Now, policy: Policy
    ) -> Iterator[dict[str, Any]]:
        if report.entry is not None and report.toggles_relaxation:
            self._request = report.entry, now.monotonic
        if self._request is None or not after.looked_at:
            return
        request, requested_at = self._request
        if after.primary_report.began_at <= requested_at or any(pending_relax(after, policy)):
            return
        self._request = None
        kind = NoticeKind.RELAXATION_ENDED if after.relaxed is None else NoticeKind.RELAXED
        advice = (
            "" if after.relaxed is None else f"failoverd relax --cancel --cluster {self.cluster}"
        )
        sentence = "synchronous is strict again." if policy.synchronous_strict else request.sentence
        if after.relaxed is not None:
            sentence = f"{request.sentence} That lasts until {clock_time(after.relaxed.until)}."
        message = _message(kind, sentence, advice)
        yield message | _context(self.cluster, after, request, None, now.wall)


def keeper_notices(
    cluster: str, machine: Machine, watch: KeeperWatch, at: WallTime, policy: Policy
) -> Iterator[dict[str, Any]]:
    """Yield notifications about the keeper's latest report, which has no journal entry."""
    report, news = machine.keeper_seen, list[tuple[NoticeKind, str, str]]()
    if report is not None and watch.has_changed and watch.is_stopped:
        fix = keeper_fix(machine, policy)
        sentence = f"{keeper_state_text(report)}, so it acknowledges no commits"
        news.append((NoticeKind.KEEPER_STOPPED, sentence, fix))
    elif watch.has_changed:
        news.append((NoticeKind.KEEPER_RESUMED, "the keeper is streaming again", ""))
    if not machine.given_up_wal.issuperset(watch.newly_set_aside):
        sentence = set_aside_text(watch.newly_set_aside)
        news.append((NoticeKind.COMMITS_AT_RISK, sentence, SET_ASIDE_FIX))
    for kind, sentence, advice in news:
        message = _message(kind, as_sentence(capital(sentence)), advice)
        yield message | _context(cluster, machine, None, None, at)


def log_keeper_notice(notice: dict[str, Any]) -> None:
    levels = {NoticeKind.KEEPER_RESUMED: logging.INFO, NoticeKind.COMMITS_AT_RISK: logging.ERROR}
    message = Message(notice["sentence"], hint=notice["advice"] or "")
    level = levels.get(notice["kind"], logging.WARNING)
    log.logger().log(level, str(message), cluster=notice["cluster"], kind="keeper")


def end_to_end_notice(
    cluster: str, machine: Machine, entry: JournalEntry, incident: Epoch | None
) -> dict[str, Any]:
    """Return the notification that applications do not reach the primary, or cannot use it."""
    kind, advice = NoticeKind.END_TO_END_FAILED, f"failoverd check --cluster {cluster}"
    if entry.answer in HANDOVER_ANSWERS.values():
        kind, advice = (
            NoticeKind.HANDOVER_FAILED,
            f"failoverd report {incident} --cluster {cluster}",
        )
    message = _message(kind, entry.sentence, advice)
    return message | _context(cluster, machine, entry, incident, clock.wall())


def refused_signal_notice(cluster: str, machine: Machine, refusal: str) -> dict[str, Any]:
    """Return the notification that SIGUSR1 has started no failover. Its sender gets no reply."""
    sentence, advice = f"SIGUSR1 was refused: {refusal}", f"failoverd status --cluster {cluster}"
    context = _context(cluster, machine, None, None, clock.wall())
    return (
        _message(NoticeKind.REFUSED, sentence, advice) | context | {"trigger": str(Trigger.SIGNAL)}
    )


def _message(kind: NoticeKind, sentence: str, advice: str) -> dict[str, Any]:
    return {"kind": str(kind), "sentence": on_one_line(sentence), "advice": advice or None}


def _context(
    cluster: str, after: Machine, entry: JournalEntry | None, incident: Epoch | None, at: WallTime
) -> dict[str, Any]:
    return {
        "cluster": cluster,
        "at": clock.iso_time(at),
        "state": str(name_of(after.state)),
        "diagnosis": (after.diagnosis if entry is None else entry.diagnosis) or None,
        "trigger": str(Trigger.AUTOMATIC if entry is None else entry.trigger),
        "primary": after.memory.primary,
        "incident": incident,
        "report": None if incident is None else f"failoverd report {incident} --cluster {cluster}",
    }


def _kind(after: Machine, report: StepReport, entry: JournalEntry) -> NoticeKind | None:
    if report.begins_split_brain:
        return NoticeKind.SPLIT_BRAIN
    if entry.outcome is not None:
        return NoticeKind(entry.outcome)
    if report.changes_of(EntryKind.INTEGRITY):
        return NoticeKind.COMMITS_AT_RISK
    if report.finds_damage:
        return NoticeKind.DAMAGED_PAGE
    begun = report.begun_failover is not None
    return NoticeKind.BEGUN if begun and not isinstance(after.state, Blocked) else None

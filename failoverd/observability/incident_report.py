"""Builds the incident report, in Markdown and JSON, from the incident's journal entries.

The status page and the first part of the report show a short timeline of the incident.
"""

from __future__ import annotations

import enum
import json
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

from failoverd.clock import iso_time
from failoverd.core.facts.cluster import CommandRun, NodeName, WalLoss, WallTime
from failoverd.core.facts.divergence import Divergence
from failoverd.core.failover.election import Election
from failoverd.core.reporting.journal_entry import IncidentOutcome, JournalEntry
from failoverd.core.state import results
from failoverd.core.state.events import Trigger
from failoverd.core.state.results import ANSWERS, Fenced, Result
from failoverd.core.state.states import StateName
from failoverd.durable_file import write_file
from failoverd.journal.codec import encode
from failoverd.journal.records import Told
from failoverd.observability.documents import (
    IncidentSummary,
    IncidentWithTimeline,
    Milestone,
    Takeover,
)
from failoverd.observability.headline import (
    lost_text,
    what_happened,
    what_happened_to,
)
from failoverd.observability.timeline_picture import timeline_svg
from failoverd.text import listed, on_one_line, shell_word, size, visible
from failoverd.text import markdown as markdown_text

SPLIT_BRAIN = "split_brain"
"""The outcome of an incident that was a split brain rather than a failover."""


def last_election(told: Told) -> Election | None:
    return next((entry.election for _, entry in reversed(told) if entry.election), None)


def last_loss(told: Told) -> WalLoss | None:
    return next((entry.loss for _, entry in reversed(told) if entry.loss), None)


def is_split(told: Told) -> bool:
    """Return whether the incident is a split brain rather than a failover."""
    return any(entry.split for _, entry in told)


def latest(told: Told) -> list[Divergence]:
    """Return the latest measured divergence of each stale primary."""
    found: dict[NodeName, Divergence] = {}
    for _, entry in told:
        if entry.divergence is not None:
            found[entry.divergence.node] = entry.divergence
    return [found[name] for name in sorted(found)]


def _stale_nodes(told: Told) -> list[str]:
    """Describe the WAL that only each stale primary has, and the commands that show it."""
    text: list[str] = []
    for one in latest(told):
        text += [
            f"- {_text(one.sentence)}.",
            "  To see them, on its host as the owner of the data:",
            "",
        ]
        text += [f"      {command}" for command in one.commands]
        text.append("")
    return text or ["Nothing was counted: its host did not answer, or it has nothing of its own."]


def _split_brain_steps(told: Told) -> Iterator[str]:
    if told[-1][1].to_state in (StateName.BLOCKED, StateName.PAUSED):
        yield "Only one node may take writes: `failoverd status` says what to type."
    else:
        yield "Only one node takes writes again."
    for one in latest(told):
        if one.commits or not one.complete:
            yield (
                f"Before {one.node} is rebuilt (pg_rewind and pg_basebackup throw them away), look"
                " at what only it has, and carry over by hand what is missed: start it read-only"
                " beside the primary, or read the WAL with pg_waldump as below (docs/recovery.md)."
            )


class ProcedureStep(enum.StrEnum):
    """The steps of a manual failover, as the report's checklist names them."""

    FENCE = "The old primary is stopped and cannot take writes"
    FREEZE = "The standby was read-only and stood still"
    SALVAGE = "The standby holds all that the old primary's disk holds"
    PROMOTE = "The standby was promoted"
    READ_LOG = "The new primary's own log says so"
    CONFIRM = "A new timeline and a committed write were seen"
    REDIRECT = "Applications were sent over"
    REPOINT = "Other standbys follow the new primary"
    REJOIN = "The old primary is a standby again"


class StepDone(NamedTuple):
    """Whether a step was done, with the evidence or the reason why it was not."""

    step: ProcedureStep
    done: bool
    evidence: str


def procedure(told: Told) -> Iterator[StepDone]:
    """Yield every step of the checklist, including those that were not done."""
    yield _fenced(told)
    yield _answered(told, ProcedureStep.FREEZE, results.FrozenAt)
    yield _salvaged(told)
    yield _answered(told, ProcedureStep.PROMOTE, results.Promoted)
    lines, unreadable = server_log(told)
    said = f"{len(lines)} lines, below" if lines else unreadable or "not done"
    yield StepDone(ProcedureStep.READ_LOG, bool(lines), said)
    yield _answered(told, ProcedureStep.CONFIRM, results.Confirmed)
    yield _redirected(told)
    yield _repointed(told)
    yield _rejoined(told)


def _answers(told: Told, result: type[Result]) -> list[JournalEntry]:
    return [entry for _, entry in told if entry.answer == ANSWERS[result]]


def _answered(told: Told, step: ProcedureStep, result: type[Result]) -> StepDone:
    """Mark the step as done if an effect had that result. Repeated sentences appear once."""
    said = dict.fromkeys(on_one_line(entry.sentence) for entry in _answers(told, result))
    return StepDone(step, bool(said), " / ".join(said) or "not done")


def _fenced(told: Told) -> StepDone:
    vouched = [
        entry
        for _, entry in told
        if entry.from_state is StateName.BLOCKED and entry.to_state is StateName.ELECTING
    ]
    if vouched:
        return StepDone(ProcedureStep.FENCE, True, on_one_line(vouched[-1].sentence))
    return _answered(told, ProcedureStep.FENCE, results.Fenced)


def _salvaged(told: Told) -> StepDone:
    """Return the salvage step: what was copied, or why each attempt failed."""
    done = _answered(told, ProcedureStep.SALVAGE, results.Salvaged)
    if done.done:
        return done
    failed = _answered(told, ProcedureStep.SALVAGE, results.NotSalvaged)
    if failed.done:
        return failed._replace(done=False)
    return _not_configured(told, StateName.SALVAGING, "salvage", done)


def _not_configured(told: Told, state: StateName, section: str, otherwise: StepDone) -> StepDone:
    """Name the missing configuration section as the evidence, if that is why a step was skipped."""
    if not _is_unconfigured(told, state):
        return otherwise
    return otherwise._replace(evidence=NOT_CONFIGURED.format(section))


NOT_CONFIGURED = "{}: not configured"


def _is_unconfigured(told: Told, state: StateName) -> bool:
    """Return whether the effect of that state was skipped because it is not configured."""
    return any(entry.from_state is state for entry in _answers(told, results.NotConfigured))


def _redirected(told: Told) -> StepDone:
    """Return the redirect step, from the latest result for each redirect target."""
    last = {entry.target: entry for _, entry in told if entry.target and entry.answer}
    closed = ANSWERS[results.TargetClosed]
    last = {name: entry for name, entry in last.items() if entry.answer != closed}
    step = ProcedureStep.REDIRECT
    if not last:
        done = _answered(told, step, results.Redirected)
        return done if done.done else _not_configured(told, StateName.SETTLING, "redirect", done)
    led = {name: entry.answer == ANSWERS[results.Redirected] for name, entry in last.items()}
    said = [
        f"{'' if led[name] else 'NOT YET: '}{on_one_line(entry.target_result or entry.sentence)}"
        for name, entry in sorted(last.items())
    ]
    return StepDone(step, all(led.values()), " / ".join(said))


def _repointed(told: Told) -> StepDone:
    """Return the repoint step. It records the reconfiguration, not that the standby streams."""
    done = _answered(told, ProcedureStep.REPOINT, results.Repointed)
    election = last_election(told)
    alone = election is not None and election.candidate is not None and not election.refused
    if alone and not done.done:
        return StepDone(ProcedureStep.REPOINT, True, "there is no other standby")
    return done


def _rejoined(told: Told) -> StepDone:
    done = _answered(told, ProcedureStep.REJOIN, results.Rejoined)
    return done if done.done else done._replace(evidence="not yet")


def server_log(told: Told) -> tuple[list[str], str]:
    """Return the new primary's log lines, or the reason why they could not be read."""
    confirmed = _answers(told, results.Confirmed)
    if not confirmed:
        return [], ""
    lines = list(confirmed[-1].server_log)
    why = confirmed[-1].server_log_unreadable
    return lines, "" if lines else f"not readable: {why or 'no line of it was found'}"


FALSE_ALARM = "false_alarm"
UNDER_WAY = "under_way"

ACKNOWLEDGE = (
    "No other automatic failover follows before `failover.cooldown` is over, or you have typed"
    " `failoverd ack`."
)


def next_steps(head: IncidentSummary, told: Told) -> list[str]:
    """Return the operator's next steps for the incident with the summary `head`.

    The report may be read much later, so the steps refer to `failoverd status` for the current
    state.
    """
    old, new = head["old_primary"] or "the primary", head["new_primary"] or "the new primary"
    match head["outcome"]:
        case outcome if outcome == SPLIT_BRAIN:
            return list(_split_brain_steps(told))
        case IncidentOutcome.SUCCEEDED:
            left = [one for one in procedure(told) if not one.done]
            steps = [_left(one, old, new, told) for one in left] + _of_loss(told, old)
            if any(entry.trigger == "automatic" and entry.outcome for _, entry in told):
                steps.append(ACKNOWLEDGE)
            return [*filter(None, steps)]
        case IncidentOutcome.CANCELLED:
            return [f"Nothing has changed: all was taken back, and {old} left alone."]
        case IncidentOutcome.REVERTED | IncidentOutcome.REFUSED | IncidentOutcome.OBSERVED:
            return [f"If {old} is still down, `failoverd status` says what to type."]
        case outcome if outcome == FALSE_ALARM:
            return [
                "Nothing was done. If it comes often, the full report says what made it look ill:"
                " a network that loses packets, a server out of connections, or a timeout that is"
                " too short (`detection`, docs/detection.md)."
            ]
        case _:
            return ["It is under way: `failoverd status` says what it waits for, and what to type."]


def _left(one: StepDone, old: str, new: str, told: Told) -> str:
    """Return what an operator should do about a step that was not done, or ""."""
    match one.step:
        case ProcedureStep.REDIRECT:
            if _is_unconfigured(told, StateName.SETTLING):
                return (
                    f"See that applications find {new}, where no `redirect` leads them: libpq does"
                    " with `target_session_attrs=read-write`."
                )
            return f"See that applications reach {new}: {one.evidence}."
        case ProcedureStep.REPOINT:
            others = listed(_other_standbys(told, old), "every other standby")
            return (
                f"See in `failoverd status` that {others} streams from {new}. For one that must be"
                " rejoined, type `failoverd rejoin` with its name."
            )
        case ProcedureStep.REJOIN:
            return (
                f"Never start {old} by hand. Its `standby.signal` keeps it from taking writes:"
                f" leave that there, since {old} may have commits that {new} lacks."
                " `failoverd status` says when it becomes a standby by itself;"
                f" `failoverd rejoin {shell_word(old)}` makes it one now."
            )
        case _:
            return ""


def _other_standbys(told: Told, old: str) -> list[str]:
    election = last_election(told)
    return sorted(node for node in election.refused if node != old) if election else []


def _of_loss(told: Told, old: str) -> list[str]:
    loss = last_loss(told)
    if loss is None or loss.nothing:
        return []
    if loss.proven:
        return [f"Data is lost, so tell whoever owns it: {loss.sentence}."]
    return [f"The loss is an estimate: it is corrected here once the disk of {old} can be read."]


_NEEDS_WORDS = frozenset({StateName.BLOCKED, StateName.REVERTING})
_IN_ITS_OWN_WORDS = frozenset({ANSWERS[results.Repointed], ANSWERS[results.Rejoined]})


def outage_began(told: Told) -> WallTime:
    """Return the time of the first suspicion or, in a switchover, of the request to stop."""
    prepared = [
        at
        for at, entry in told
        if entry.trigger is Trigger.SWITCHOVER
        and entry.to_state is StateName.FENCING
        and (entry.answer == ANSWERS[results.Checkpointed] or entry.target)
    ]
    return prepared[-1] if prepared else told[0][0]


MOST_STEPS = 24
"""Maximum milestones in a timeline. A longer one keeps its beginning and its end."""


def course(told: Told, old: str | None, new: str | None) -> list[Milestone]:
    """Return the timeline: each milestone with its time and its offset from the first entry."""
    steps: dict[str, Milestone] = {}
    for at, entry in told:
        words = _words(entry, old or "the primary", new or "the new primary", first=not steps)
        for what in (f"T{one[1:]}" if one.startswith("the ") else one for one in words):
            after_s = round(at - told[0][0], 3)
            steps.setdefault(what, {"at": iso_time(at), "after_s": after_s, "what": what})
    half = MOST_STEPS // 2
    found = list(steps.values())
    return found if len(found) <= MOST_STEPS else [*found[:half], *found[-half:]]


def _words(entry: JournalEntry, old: str, new: str, *, first: bool) -> Iterator[str]:
    moved = entry.from_state is not entry.to_state
    if first and entry.to_state is StateName.SUSPECT:
        yield f"{old} doesn't answer as it should"
    elif first or (moved and entry.to_state in _NEEDS_WORDS):
        yield on_one_line(entry.statement)
    elif moved and entry.from_state is StateName.SUSPECT and entry.to_state is StateName.FENCING:
        yield f"The failover begins: {what_happened_to(old, entry.diagnosis)}"
    elif entry.answer == ANSWERS[results.Fenced]:
        yield f"{old} can take no writes any more"
    elif entry.answer == ANSWERS[results.Salvaged] and entry.salvaged_bytes:
        yield f"{size(entry.salvaged_bytes)} of WAL were brought over from {old}"
    elif entry.answer == ANSWERS[results.Promoted]:
        yield f"{new} is promoted"
    elif entry.answer == ANSWERS[results.Confirmed]:
        yield f"{new} takes writes"
    elif entry.answer == ANSWERS[results.Redirected]:
        yield f"Applications are led to {new}" + (f" by {entry.target}" if entry.target else "")
    elif entry.answer in _IN_ITS_OWN_WORDS or entry.outcome not in (
        None,
        IncidentOutcome.SUCCEEDED,
    ):
        yield on_one_line(entry.sentence)
    if entry.election is not None and entry.election.candidate is not None:
        yield f"{entry.election.candidate} is chosen to take over"


Number = int | str
"""An incident's ID: its epoch or, if no failover started, `s` and its first record's number."""

WITHOUT_PROCEDURE = frozenset({FALSE_ALARM, SPLIT_BRAIN, "observed", "refused"})

COMMANDS = 50
"""How many commands the report shows from the start, and from the end, of a long incident."""

_CALLED = {"switchover": "Switchover", "false_alarm": "False alarm", "refused": "Refusal"}


def outcome(told: Told) -> str:
    """Return how the incident ended, or `under_way` if it has not.

    Besides the values of `IncidentOutcome`, this can be `split_brain`, for two primaries that no
    failover of ours caused, or `false_alarm`, for a suspicion that passed.
    """
    if is_split(told):
        return SPLIT_BRAIN
    ends = [entry.outcome for _, entry in told if entry.outcome is not None]
    if ends:
        return str(ends[-1])
    begun = any(entry.to_state is StateName.FENCING for _, entry in told)
    return UNDER_WAY if begun or told[-1][1].to_state is StateName.SUSPECT else FALSE_ALARM


def summary(cluster: str, number: Number, told: Told) -> IncidentSummary:
    """Return the incident's row in `failoverd history`. Times are UTC, durations are seconds."""
    decided_at, decided = _decided(told)
    ended_at, ended = _ended(told)
    return {
        "id": number,
        "cluster": cluster,
        "outcome": outcome(told),
        "trigger": str(decided.trigger),
        "diagnosis": decided.diagnosis,
        "suspected": iso_time(told[0][0]),
        "began": iso_time(decided_at),
        "ended": iso_time(ended_at),
        "duration_s": round(ended_at - told[0][0], 3),
        "sentence": on_one_line(ended.sentence),
        "statement": on_one_line(ended.statement),
        **_takeover(told),
    }


def line(cluster: str, number: Number, told: Told) -> IncidentWithTimeline:
    """Return the summary together with the timeline."""
    head = summary(cluster, number, told)
    return {**head, "course": course(told, head["old_primary"], head["new_primary"])}


def _takeover(told: Told) -> Takeover:
    """Return the old and the new primary, the length of the outage, and the loss."""
    confirmed = next(((a, e) for a, e in told if e.to_state is StateName.SETTLING), None)
    election, loss = last_election(told), last_loss(told)
    fenced = (entry.runs for _, entry in told if entry.answer == ANSWERS[Fenced] and entry.runs)
    return {
        "old_primary": _old_primary(told) or next((runs[0].node for runs in fenced), None),
        "new_primary": election.candidate if election and confirmed is not None else None,
        "outage_s": None if confirmed is None else round(confirmed[0] - outage_began(told), 3),
        "lost_bytes": None if loss is None else loss.lost_bytes,
        "loss_proven": loss is not None and loss.proven,
    }


def _old_primary(told: Told) -> str | None:
    """Return the node that the incident is about, or None if an older journal does not name it.

    The suspected primary comes last: in a split brain another node may be the stale one.
    """
    named = [entry for _, entry in told if entry.old_primary]
    named.sort(key=lambda entry: entry.to_state is StateName.SUSPECT)
    return named[0].old_primary if named else None


def _decided(told: Told) -> tuple[WallTime, JournalEntry]:
    """Return the entry that started fencing, found a split brain or refused; else the first."""
    decided = (one for one in told if one[1].to_state is StateName.FENCING or one[1].split)
    refused = (one for one in told if one[1].outcome is not None)
    return next(decided, next(refused, told[0]))


def _ended(told: Told) -> tuple[WallTime, JournalEntry]:
    at, entry = next((one for one in reversed(told) if one[1].outcome is not None), told[-1])
    return entry.repeated_until or at, entry


def document(cluster: str, number: Number, told: Told) -> dict[str, Any]:
    """Return the full report as a JSON document, without any saved server settings."""
    loss = last_loss(told)
    election = next((entry.election for _, entry in told if entry.election is not None), None)
    lines, unreadable = server_log(told)
    head = line(cluster, number, told)
    return {
        **head,
        "seen_first": list(told[0][1].observations),
        "seen": list(_decided(told)[1].observations),
        "election": None if election is None else encode(election),
        "loss": None if loss is None else encode(loss),
        "salvaged_bytes": salvaged_bytes(told),
        "divergences": [{**encode(one), "sentence": one.sentence} for one in latest(told)],
        "procedure": [
            {"step": step, "done": done, "evidence": said} for step, done, said in procedure(told)
        ],
        "server_log": lines,
        "server_log_unreadable": unreadable,
        "next": next_steps(head, told),
        "entries": [{"at": iso_time(at), **encode(entry, secrets=False)} for at, entry in told],
    }


def salvaged_bytes(told: Told) -> int:
    """Return the total bytes of WAL copied to the candidate."""
    return sum(entry.salvaged_bytes for _, entry in told)


def title(cluster: str, number: Number, told: Told) -> str:
    """Return the title of the report."""
    head = summary(cluster, number, told)
    called = _CALLED.get(head["outcome"]) or _CALLED.get(head["trigger"]) or "Incident"
    return f"{called} {number} of cluster {cluster}: {head['outcome'].replace('_', ' ')}"


def markdown(cluster: str, number: Number, told: Told, *, full: bool = True) -> str:
    """Return the report in Markdown: what happened, what it cost and what to do next.

    `full` adds the probe results, the reasons for each decision, and every command.
    """
    head = summary(cluster, number, told)
    lines = [
        f"# {title(cluster, number, told)}",
        "",
        markdown_text(what_happened(head)),
        "",
        *_figures(head),
    ]
    for heading, content in _first_page(head, told):
        lines += ["", f"## {heading}", "", *content]
    if full:
        lines += ["", f"![Its course as a picture](./{cluster}-{number}.svg)"]
        for heading, content in _evidence(head["outcome"], told):
            lines += ["", f"## {heading}", "", *content]
    else:
        more = f"failoverd report {number} --full --cluster {cluster}"
        lines += ["", f"What was seen, why it was decided so, and every command: `{more}`"]
    return "\n".join(lines) + "\n"


def _figures(head: IncidentSummary) -> Iterator[str]:
    began = head["suspected"][:19].replace("T", " ")
    yield f"- Began {began} UTC and took {head['duration_s']:.1f} s; {head['trigger']}"
    if head["new_primary"]:
        yield f"- Nobody could write for {head['outage_s']:.1f} s"
        yield f"- Lost: {lost_text(head)}"


def _first_page(head: IncidentSummary, told: Told) -> Iterator[tuple[str, list[str]]]:
    yield "What to do next", [f"- {step}" for step in next_steps(head, told)]
    steps = course(told, head["old_primary"], head["new_primary"])
    stale = [one.node for one in latest(told) if one.commits or not one.complete]
    if stale or is_split(told):
        yield f"What only {listed(stale, 'the wrong primary')} has", _stale_nodes(told)
    yield "What happened", [f"- +{one['after_s']:.2f} s {_text(one['what'])}" for one in steps]


def _evidence(ended: str, told: Told) -> Iterator[tuple[str, list[str]]]:
    if told[0][1].observations != _decided(told)[1].observations:
        yield "What was seen first, by whom", _seen(told[0][1])
    yield "What was seen, by whom, when it was decided", _seen(_decided(told)[1])
    if ended not in WITHOUT_PROCEDURE:
        yield (
            "The procedure, line by line",
            [
                f"- [{'x' if one.done else ' '}] {one.step}: {_text(one.evidence)}"
                for one in procedure(told)
            ],
        )
        yield "Who took over, and why", _election(told)
        yield "What is lost, and what was saved", _loss(told)
        yield "What the new primary wrote about it", _log_lines(told)
    yield "Every step, in order", [_told_line(at, e, told[0][0]) for at, e in told]
    yield "Commands, with their output", list(_commands(told))


def _seen(entry: JournalEntry) -> list[str]:
    lines = [f"- {_text(line)}" for line in entry.observations]
    return lines or ["Nothing was decided on what was seen."]


def _election(told: Told) -> list[str]:
    found = last_election(told)
    if found is None:
        return ["No election was held."]
    refused = [f"- {node} was refused: {_text(why)}" for node, why in found.refused.items()]
    if found.candidate is None:
        return ["- Nobody could.", *refused]
    return [f"- {found.candidate} had received the most, up to {found.position}.", *refused]


def _loss(told: Told) -> list[str]:
    loss = last_loss(told)
    if loss is None:
        return ["Nothing was promoted and confirmed, so nothing."]
    kind = "Proven" if loss.proven else "Estimated"
    lost = f"- {kind}, in bytes of WAL, which are not commits: {_text(loss.sentence)}."
    return [lost, f"- Copied from a disk before the promotion: {size(salvaged_bytes(told))}."]


def _log_lines(told: Told) -> list[str]:
    lines, unreadable = server_log(told)
    return _quoted("\n".join(lines)) if lines else [unreadable or "There is no new primary."]


def _told_line(at: WallTime, entry: JournalEntry, began: WallTime) -> str:
    moved = entry.from_state is not entry.to_state
    states = f"{entry.from_state} -> {entry.to_state}" if moved else str(entry.to_state)
    line = f"- +{at - began:.3f} s `{states}` {_text(entry.sentence)}"
    if entry.repeated_until is None:
        return line
    until = f"until +{entry.repeated_until - began:.3f} s"
    return f"{line} (the same {entry.repeated} times more, {until})"


def _text(said: str) -> str:
    """Escape text from a server, a program or an operator for use within a line of Markdown."""
    return markdown_text(on_one_line(said))


def _commands(told: Told) -> Iterator[str]:
    runs: list[CommandRun] = [run for _, entry in told for run in entry.runs]
    if not runs:
        yield "None was run."
    if len(runs) > 2 * COMMANDS:
        yield f"Of {len(runs)} the first and the last {COMMANDS}."
        yield ""
        runs = [*runs[:COMMANDS], *runs[-COMMANDS:]]
    for run in runs:
        status = "" if run.exit_status is None else f", exit status {run.exit_status}"
        yield f"{run.node}, {run.duration_s * 1000:.0f} ms{status}:"
        yield ""
        output = run.output.strip() or "(no output)"
        yield from _quoted(f"{run.command.strip()}\n\n{output}")
        yield ""


def _quoted(text: str) -> list[str]:
    """Return the text as a fenced code block that none of its own lines can close."""
    longest = max((len(found) for found in re.findall("`+", text)), default=0)
    fence = "`" * max(3, longest + 1)
    return [fence, *visible(text).splitlines(), fence]


def svg(cluster: str, number: Number, told: Told) -> str:
    """Return the timeline as an SVG image."""
    return timeline_svg(title(cluster, number, told), told, line(cluster, number, told)["course"])


def write(directory: Path, cluster: str, number: Number, told: Told) -> Path:
    """Write the JSON, SVG and Markdown reports, each atomically, and return the Markdown path."""
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    base = directory / f"{cluster}-{number}"
    written = base.with_name(f"{base.name}.md")
    text = json.dumps(document(cluster, number, told), indent=1)
    write_file(base.with_name(f"{base.name}.json"), text + "\n")
    write_file(base.with_name(f"{base.name}.svg"), svg(cluster, number, told))
    write_file(written, markdown(cluster, number, told))
    return written


def forget_all_but(directory: Path, cluster: str, kept: int) -> None:
    """Delete all but the newest `kept` reports of incidents, and likewise of suspicions."""
    for number in (r"\d+", r"s\d+"):
        name = re.compile(rf"{re.escape(cluster)}-{number}\.md")
        found = sorted(
            (file for file in directory.iterdir() if name.fullmatch(file.name)),
            key=lambda file: file.stat().st_mtime,
        )
        for file in found[:-kept]:
            for form in (".md", ".json", ".svg"):
                file.with_suffix(form).unlink(missing_ok=True)

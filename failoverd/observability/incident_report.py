"""Builds the incident report, in Markdown and JSON, from the incident's journal entries."""

import json
import re
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

from failoverd.clock import iso_time
from failoverd.core.facts.evidence import CommandRun
from failoverd.core.facts.loss_statement import stated_bytes
from failoverd.core.facts.unreplicated import Inventory
from failoverd.core.facts.unreplicated_text import LIST_UNLOGGED, loss_sentence, repair
from failoverd.core.facts.values import WallTime
from failoverd.core.reporting.bypassed_commits import with_unflushed
from failoverd.core.reporting.journal_entry import JournalEntry
from failoverd.core.state import results
from failoverd.core.state.states import StateName
from failoverd.durable_file import create_directory, write_file
from failoverd.journal.codec import encode
from failoverd.journal.records import TimedEntries
from failoverd.observability import end_to_end_report as end_to_end
from failoverd.observability.documents import IncidentSummary, IncidentWithTimeline
from failoverd.observability.incident_advice import next_steps
from failoverd.observability.incident_checklist import procedure, server_log
from failoverd.observability.incident_outage import late_redirects
from failoverd.observability.incident_records import (
    Number,
    are_writes_still_down,
    bypasses_of,
    decision_record,
    entries_with_result,
    is_split,
    is_still_split,
    keeper_bytes_of,
    last_election,
    last_loss,
    latest,
    left_behind,
    rejoin_of,
    salvaged_bytes,
    slot_fates,
    was_continued_by_operator,
)
from failoverd.observability.incident_summary import (
    FALLBACK,
    FALSE_ALARM,
    PROMOTED_BY_HAND,
    RESTART_FAILED,
    RESTARTED,
    RESTARTS,
    SPLIT_BRAIN,
    STANDBY_RESTARTED,
    UNDER_WAY,
    UPGRADED,
    summary,
)
from failoverd.observability.incident_text import (
    has_loss,
    lost_text,
    outage_text,
    outage_without_failover,
    what_happened,
)
from failoverd.observability.incident_timeline import course
from failoverd.observability.timeline_picture import timeline_svg
from failoverd.text import listed, on_one_line, size, visible
from failoverd.text import markdown as markdown_text


def _repairs(inventory: Inventory, primary: str) -> Iterator[str]:
    for item in inventory.objects:
        advice, command = repair(item, primary)
        yield f"- {_text(advice)}"
        if command:
            yield from ("", f"      {command}", "")
    if inventory.unlisted_tables:
        yield (
            f"- {inventory.unlisted_tables} more unlogged tables are now empty. To list them, run"
            f" this in each database: `{LIST_UNLOGGED}`"
        )


def _stale_nodes(records: TimedEntries) -> list[str]:
    """Describe the WAL that exists only on a former primary, with commands to inspect it."""
    text: list[str] = []
    for divergence in latest(records):
        if rejoin := rejoin_of(divergence.node, records):
            text += [f"- Before the rejoin: {_text(divergence.sentence)}. {_text(rejoin)}", ""]
            continue
        text += [
            f"- {_text(divergence.sentence)}.",
            "  To inspect that WAL, run this on the node's host as the owner of the data"
            " directory:",
            "",
        ]
        text += [f"      {command}" for command in divergence.commands]
        text.append("")
    return text or [
        "No data was found that exists only on this node: either there is none, or the node's host"
        " did not respond."
    ]


WITHOUT_PROCEDURE = frozenset(
    {FALLBACK, FALSE_ALARM, SPLIT_BRAIN, PROMOTED_BY_HAND, UPGRADED, "observed", "refused"}
).union(RESTARTS)


COMMANDS = 50
"""How many commands the report shows from the start, and from the end, of a long incident."""


_TITLES = {
    "switchover": "Switchover",
    "false_alarm": "False alarm",
    "refused": "Refusal",
    PROMOTED_BY_HAND: "Promotion",
    UPGRADED: "Upgrade",
    FALLBACK: "Fallback",
    RESTARTED: "Restart",
    STANDBY_RESTARTED: "Restart",
    RESTART_FAILED: "Failed restart",
}
_RESULTS = {UNDER_WAY: "under way", SPLIT_BRAIN: "split brain", "reverted": "undone"}


def line(cluster: str, number: Number, records: TimedEntries) -> IncidentWithTimeline:
    """Return an incident's summary together with its timeline."""
    head = summary(cluster, number, records)
    return {**head, "course": course(records, head["old_primary"], head["new_primary"])}


def document(cluster: str, number: Number, records: TimedEntries) -> dict[str, Any]:
    """Return the full incident report as a JSON document.

    Saved PostgreSQL settings are left out, because they may contain passwords.
    """
    loss = last_loss(records)
    election = next((entry.election for _, entry in records if entry.election is not None), None)
    if election is not None and election.loss is not None:
        expected = with_unflushed(election.loss, bypasses_of(records))
        sentence = loss_sentence(expected, left_behind(records))
        election = replace(
            election, loss=replace(expected, sentence=sentence, lost_bytes=stated_bytes(expected))
        )
    lines, unreadable = server_log(records)
    head = line(cluster, number, records)
    return {
        **head,
        "seen_first": list(records[0][1].observations),
        "seen": list(decision_record(records)[1].observations),
        "election": None if election is None else encode(election),
        "loss": None if loss is None else encode(loss),
        "salvaged_bytes": salvaged_bytes(records),
        "unreplicated": [
            {**encode(item), "repair": advice, "command": command or None}
            for item in left_behind(records).objects
            for advice, command in [repair(item, head["new_primary"] or "the new primary")]
        ],
        "logical_slots": [
            {"name": fate.name, "outcome": str(fate.outcome), "why": fate.why}
            for fate in slot_fates(records)
        ],
        "divergences": [
            {**encode(divergence), "sentence": divergence.sentence}
            for divergence in latest(records)
        ],
        "procedure": [
            {"step": step, "done": done, "evidence": evidence}
            for step, done, evidence in procedure(records)
        ],
        "end_to_end": end_to_end.document(records),
        "handover": end_to_end.handover(records),
        "server_log": lines,
        "server_log_unreadable": unreadable,
        "next": next_steps(head, records),
        "entries": [{"at": iso_time(at), **encode(entry, secrets=False)} for at, entry in records],
    }


def title(cluster: str, number: Number, records: TimedEntries) -> str:
    """Return the title of the report."""
    head = summary(cluster, number, records)
    if outage_without_failover(head):
        return f"Outage {number} of cluster {cluster}"
    if head["announced_restore"]:
        return f"Restore {number} of cluster {cluster}"
    if head["outcome"] in _TITLES:
        return f"{_TITLES[head['outcome']]} {number} of cluster {cluster}"
    called = _TITLES.get(head["trigger"], "Incident")
    result = "blocked" if head["blocked"] else _RESULTS.get(head["outcome"], head["outcome"])
    if head["new_primary"] and has_loss(head):
        is_verified = left_behind(records).is_verified or has_loss(
            {**head, "not_replicated": head.get("missing_data", "")}
        )
        result = f"completed with {'' if is_verified else 'possible '}data loss"
    elif head["new_primary"] and end_to_end.has_failed_duty(records):
        result = "completed with errors"
    if head["new_primary"] and are_writes_still_down(records):
        result = "writes have not resumed"
    return f"{called} {number} of cluster {cluster}: {result}"


def markdown(cluster: str, number: Number, records: TimedEntries, *, full: bool = True) -> str:
    """Return the report in Markdown: what happened, what it cost and what to do next.

    `full` adds the probe results, the reasons for each decision, and every command.
    """
    head = summary(cluster, number, records)
    lines = [
        f"# {title(cluster, number, records)}",
        "",
        markdown_text(what_happened(head)),
        "",
        *_figures(head, records),
    ]
    for heading, content in _first_page(head, records):
        lines += ["", f"## {heading}", "", *content]
    if full:
        lines += ["", f"![Timeline of the incident](./{cluster}-{number}.svg)"]
        for heading, content in _evidence(head["outcome"], records):
            lines += ["", f"## {heading}", "", *content]
    else:
        more = f"failoverd report {number} --full --cluster {cluster}"
        lines += ["", f"For the probe results, the decisions and every command, run `{more}`"]
    return "\n".join(lines) + "\n"


def _figures(head: IncidentSummary, records: TimedEntries) -> Iterator[str]:
    began = head["suspected"][:19].replace("T", " ")
    is_over = head["outcome"] != UNDER_WAY and not (
        is_still_split(records) or head["fallback_open"] or are_writes_still_down(records)
    )
    ended = f"ended {head['duration_s']:.1f} s later" if is_over else "has not ended"
    first = records[0][1]
    was_known = first.from_state in (StateName.BLOCKED, StateName.PAUSED)
    was_noticed = first.to_state is StateName.SUSPECT and not was_known
    if head["outcome"] in (PROMOTED_BY_HAND, UPGRADED):
        yield f"- Recorded {head['ended'][:19].replace('T', ' ')} UTC"
    else:
        when = ", when failoverd noticed the fault," if was_noticed else ""
        helped = head["trigger"] == "automatic" and was_continued_by_operator(records)
        trigger = "started automatically, and continued by an operator" if helped else None
        yield f"- Began {began} UTC{when} and {ended}; {trigger or head['trigger']}"
    if outage := outage_text(head):
        if head.get("read_only"):
            outage += " (the new primary was then still read-only)"
        elif head["outage_open"]:
            outage += " (commits then still waited for a synchronous standby)"
        elif not head["outage_observed"]:
            outage += " (failoverd did not see all of it)"
        elif was_noticed:
            outage += " (from the fault itself until failoverd confirmed the recovery)"
        if head["trigger"] != "switchover" and (late := late_redirects(records)):
            outage += f", and longer for the clients of {_text(listed(late))}"
        yield f"- Write outage: {outage}"
    if head["new_primary"] or head["outcome"] == SPLIT_BRAIN:
        yield f"- Lost: {lost_text(head)}"


def _first_page(head: IncidentSummary, records: TimedEntries) -> Iterator[tuple[str, list[str]]]:
    if advice := next_steps(head, records):
        yield "What to do next", [f"- {step}" for step in advice]
    if duties := end_to_end.handover(records):
        yield "The new primary", [f"- {_text(duty['sentence'])}" for duty in duties]
    if sentences := end_to_end.sentences(records):
        yield "Applications", [f"- {_text(sentence)}" for sentence in sentences]
    steps = course(records, head["old_primary"], head["new_primary"])
    new = head["new_primary"] or "the new primary"
    if fates := slot_fates(records):
        yield "Logical slots", [f"- {_text(fate.sentence(new))}" for fate in fates]
    if (inventory := left_behind(records)).objects:
        yield "Data that was not replicated", list(_repairs(inventory, new))
    stale = [d.node for d in latest(records) if d.commits or not d.complete]
    if stale or is_split(records):
        yield f"Data that only {listed(stale, 'the stale primary')} has", _stale_nodes(records)
    yield "What happened", [f"- +{step['after_s']:.2f} s {_text(step['what'])}" for step in steps]


def _evidence(ended: str, records: TimedEntries) -> Iterator[tuple[str, list[str]]]:
    if records[0][1].observations != decision_record(records)[1].observations:
        yield "Probe results at the first suspicion", _probe_lines(records[0][1])
    yield "Probe results at the decision", _probe_lines(decision_record(records)[1])
    if ended not in WITHOUT_PROCEDURE:
        yield (
            "Failover checklist",
            [
                f"- [{'x' if step.done else ' '}] {step.step}: {_text(step.evidence)}"
                for step in procedure(records)
            ],
        )
        yield "Election", _election(records)
        yield "Data loss", _loss(records)
        yield "Server log of the new primary", _log_lines(records)
    yield "Every step, in order", [_entry_line(at, e, records[0][0]) for at, e in records]
    yield "Commands, with their output", list(_commands(records))


def _probe_lines(entry: JournalEntry) -> list[str]:
    lines = [f"- {_text(line)}" for line in entry.observations]
    return lines or ["No probe results were recorded for this step."]


def _election(records: TimedEntries) -> list[str]:
    election = last_election(records)
    if election is None:
        return ["No election was held."]
    refused = [f"- Not chosen: {node} {_text(why)}" for node, why in election.refused.items()]
    if election.candidate is None:
        return ["- No standby was eligible.", *refused]
    return [f"- {election.candidate} had the most WAL, up to {election.position}.", *refused]


def _loss(records: TimedEntries) -> list[str]:
    loss = last_loss(records)
    if loss is None:
        return ["No promotion was confirmed, so no loss was recorded."]
    kind = "Proven" if loss.proven else "Not verified" if loss.unverified else "Estimated"
    sentence = loss.sentence
    if entries_with_result(
        records, results.LossMeasured
    ):  # A later measurement covers only the WAL.
        sentence = loss_sentence(loss, left_behind(records))
    lost = f"- {kind} (in bytes of WAL, not in commits): {_text(sentence)}."
    kept_bytes = keeper_bytes_of(records)
    return [
        lost,
        "- WAL copied from another node's disk before the promotion:"
        f" {size(salvaged_bytes(records) - kept_bytes)}.",
        *([f"- WAL copied from the keeper: {size(kept_bytes)}."] if kept_bytes else []),
    ]


def _log_lines(records: TimedEntries) -> list[str]:
    lines, unreadable = server_log(records)
    return _code_block("\n".join(lines)) if lines else [unreadable or "There is no new primary."]


def _entry_line(at: WallTime, entry: JournalEntry, began: WallTime) -> str:
    moved = entry.from_state is not entry.to_state
    states = f"{entry.from_state} -> {entry.to_state}" if moved else str(entry.to_state)
    line = f"- +{at - began:.3f} s `{states}` {_text(entry.sentence)}"
    if entry.repeated_until is None:
        return line
    until = f"until +{entry.repeated_until - began:.3f} s"
    return f"{line} (repeated {entry.repeated} more times, {until})"


def _text(text: str) -> str:
    """Escape text from a server, a program or an operator for use within a line of Markdown."""
    return markdown_text(on_one_line(text))


def _commands(records: TimedEntries) -> Iterator[str]:
    runs: list[CommandRun] = [run for _, entry in records for run in entry.runs]
    if not runs:
        yield "No commands were run."
    if len(runs) > 2 * COMMANDS:
        yield f"Showing the first and the last {COMMANDS} of {len(runs)} commands."
        yield ""
        runs = [*runs[:COMMANDS], *runs[-COMMANDS:]]
    for run in runs:
        status = "" if run.exit_status is None else f", exit status {run.exit_status}"
        yield f"{run.node}, {run.duration_s * 1000:.0f} ms{status}:"
        yield ""
        output = run.output.strip() or "(no output)"
        yield from _code_block(f"{run.command.strip()}\n\n{output}")
        yield ""


def _code_block(text: str) -> list[str]:
    """Return the text as a fenced code block that none of its own lines can close."""
    longest = max((len(backticks) for backticks in re.findall("`+", text)), default=0)
    fence = "`" * max(3, longest + 1)
    return [fence, *visible(text).splitlines(), fence]


def svg(cluster: str, number: Number, records: TimedEntries) -> str:
    """Return the timeline as an SVG image."""
    return timeline_svg(
        title(cluster, number, records), records, line(cluster, number, records)["course"]
    )


def write(directory: Path, cluster: str, number: Number, records: TimedEntries) -> Path:
    """Write the JSON, SVG and Markdown reports, each atomically, and return the Markdown path."""
    create_directory(directory)
    base = directory / f"{cluster}-{number}"
    written = base.with_name(f"{base.name}.md")
    text = json.dumps(document(cluster, number, records), indent=1)
    write_file(base.with_name(f"{base.name}.json"), text + "\n")
    write_file(base.with_name(f"{base.name}.svg"), svg(cluster, number, records))
    write_file(written, markdown(cluster, number, records))
    return written


def forget_all_but(directory: Path, cluster: str, kept: int) -> None:
    """Delete a cluster's old reports.

    The parameter `kept` is how many of the newest remain. Reports of incidents and reports of
    suspected failures are counted separately.
    """
    for number in (r"\d+", r"s\d+"):
        name = re.compile(rf"{re.escape(cluster)}-{number}\.md")
        reports = sorted(
            (file for file in directory.iterdir() if name.fullmatch(file.name)),
            key=lambda file: file.stat().st_mtime,
        )
        for file in reports[:-kept]:
            for form in (".md", ".json", ".svg"):
                file.with_suffix(form).unlink(missing_ok=True)

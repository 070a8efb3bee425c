"""Summaries shared by `failoverd status`, `failoverd history` and the status page.

They are built from the API's documents for a cluster and its incidents.
"""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime

from failoverd.core.facts.cluster import WallTime
from failoverd.core.facts.keeper import KeeperState
from failoverd.core.facts.loss_statement import unproven_loss_text
from failoverd.core.facts.sync_guarantee import clear_setting_command
from failoverd.observability.documents import FaultCoverage, IncidentSummary, Status
from failoverd.observability.progress import progress_bar
from failoverd.text import as_sentence, capital, listed, size, span

WELL = "healthy"
RECENT_S = 7 * 86400.0
"""How long the status summary keeps mentioning the last failover after it has ended."""


FIRST_LINE_WORDS = 24
"""The most words in the headline. Only the first problem and the outage may exceed that."""


def headline(
    status: Status, now: WallTime, *, is_balanced: bool = False
) -> tuple[tuple[str, str], list[str]]:
    """Return the verdict and what would happen if the primary failed now, and then the details."""
    verdict = status["verdict"]
    opening, *rest = verdict_sentences(status)
    hang = next((p["sentence"] for p in verdict["problems"] if p["kind"] == "commits_hang"), "")
    first = [opening, *(["Commits hang."] if hang in rest else [])]
    first += filter(None, [outage_line(status)])
    left_over = list[str]()
    pauses = {p["sentence"] for p in verdict["problems"] if p["kind"] == "paused"}
    for sentence in rest:
        has_room = len(" ".join([*first, sentence]).split()) <= FIRST_LINE_WORDS
        # Nothing may distract from the obstacle.
        fits = has_room and not (left_over or status.get("obstacle") or sentence == hang)
        if fits or sentence not in pauses:  # The details already describe a pause.
            (first if fits else left_over).append(sentence)
    details = dict.fromkeys(line for p in verdict["problems"] for line in p["detail"].split("\n"))
    last = "" if has_open_incident(status) else _last_failover(status, now, is_balanced=is_balanced)
    # A problem is named before the advice about it.
    lines = filter(None, (" ".join(left_over), *details, last, _cooldown(status)))
    return (" ".join(first), _forecast(status)), list(lines)


def verdict_sentences(status: Status) -> list[str]:
    """Return the verdict in short sentences, the most important first."""
    verdict, primary = status["verdict"], status["primary"]
    if not verdict["problems"]:
        return [f"All is well: {primary} is the primary."]
    # Next to a real problem, it is no news that probes or checks are running.
    is_pending = verdict["level"] == "pending"
    problems = [p for p in verdict["problems"] if p["kind"] != "writes_down"]
    news = [p for p in problems if is_pending or p["kind"] != "starting"] or problems
    first, *rest = [p["sentence"] for p in news] or [f"{primary} is the primary."]
    if verdict["needs_operator"]:
        return [f"Needs you: {first}", *rest]
    if verdict["problems"][0]["kind"] in ("blocked", "split_brain"):
        return [f"Blocked: {first}", *rest]
    is_calm = status["state"] in ("watching", "paused") and status["diagnosis"] == WELL
    names_primary = is_calm and verdict["level"] != "critical"
    return [f"{primary} is the primary.", first, *rest] if names_primary else [first, *rest]


def outage_line(status: Status) -> str:
    """Say for how long writes have been down, or return "" if they are not."""
    outage = status.get("write_outage")
    # A hold has held the applications back for longer than the primary has been down.
    return outage["sentence"] if outage and outage["excused_by"] != "hold" else ""


def keeper_line(status: Status) -> str:
    """Describe the keeper in one line, or return "" if there is none."""
    keeper = status.get("keeper")
    if not keeper:
        return ""
    # A keeper that has just started has not measured its room yet.
    is_measured = keeper["room_bytes"] or keeper["state"] == KeeperState.FULL
    room = f", room for {size(keeper['room_bytes'])}" if is_measured else ""
    line = (
        f"{capital(keeper['sentence'])}: {size(keeper['exclusive_bytes'])} not on a standby,"
        f" {size(keeper['used_bytes'])} used{room}."
    )
    return f"{line} To fix: {keeper['fix']}" if keeper["fix"] else line


def pause_warning(status: Status) -> str:
    """Say when commits will wait during a pause, or return "" if a pause makes no difference.

    A paused daemon leaves `synchronous_standby_names` alone, and operators often stop it next.
    """
    if "synchronous" not in status or status["primary"] is None:
        return ""
    synchronous = status["synchronous"]
    is_strict = synchronous["mode"] == "strict" and synchronous["relaxed_by"] is None
    if not is_strict and not (synchronous["mode"] == "managed" and synchronous["in_force"]):
        return ""
    if status["keeper"] is None:
        warning = "During the pause, commits wait if too few synchronous standbys are streaming."
    elif status["keeper"].get("outlives_daemon"):
        if status["keeper"]["state"] == "streaming":
            return ""
        warning = "The keeper is not streaming, so commits wait unless a standby streams."
    elif any(node["synchronous"] and node["sync_state"] for node in status["nodes"].values()):
        warning = "The keeper stops with failoverd. Commits then wait unless a standby streams."
    else:
        warning = (
            "No synchronous standby is seen streaming. If you stop failoverd, the keeper stops too,"
            " and commits wait."
        )
    command = clear_setting_command(status["primary"])
    return f"{warning}\nTo allow asynchronous commits, which a failover can lose: {command}"


def node_notes(status: Status) -> Iterator[str]:
    """Yield the notes that are printed below the status table, such as why a node is down."""
    for name, node in status["nodes"].items():
        restart, window = node.get("restart"), node.get("maintenance")
        notes = [node["job_detail"], node.get("way_back", ""), node.get("boot_warning", "")]
        if node.get("stopped_by_dead_man") and not node["expected_primary"]:
            notes.insert(0, f"{name} was stopped by its dead-man switch.")
        if progress := node.get("progress"):
            notes.insert(-1, progress_bar(progress))
        if restart is not None:
            notes.append(_RESTART_NOTES[restart["phase"]].format(node=name, why=restart["why"]))
        # A rejoin stops the server itself, and reports an error that holds it up.
        is_rejoining = node["job"] == "rejoining" and node["job_detail"]
        error = "" if is_rejoining else node.get("last_error", "")
        if error not in " ".join([status["sentence"], *notes]):
            notes.append(f"{name} is down. The last error in its log is {error}")
        if window and window["reason"]:
            notes.append(f"{window['by']} put {name} into maintenance: {window['reason']}")
        yield from filter(None, notes)
    yield from filter(None, [keeper_line(status)])
    rolling = status.get("rolling_restart")
    if rolling is not None and rolling["step"] == "stopped":
        yield f"To resume the rolling restart: {rolling['command']}"
        yield "To abandon it: failoverd restart --cancel"
    elif rolling is not None and rolling["detail"]:
        yield f"The rolling restart is waiting, because {rolling['detail']}"


_RESTART_NOTES = {
    "requested": "Starting {node}, because {why}.",
    "started": "{node} was restarted, because {why}. Checking that it stays up.",
    "failed": "{node} failed to start and will be tried again: {why}",
    "refused": "{node} is not restarted: {why}",
    "gave_up": "{why}. Fix the cause, then: failoverd ack",
}


def has_open_incident(status: Status) -> bool:
    """Return whether an incident is in progress, so that an earlier result would be misread."""
    return bool(status["split_brain"]) or status["state"] not in ("starting", "watching", "paused")


def _last_failover(status: Status, now: WallTime, *, is_balanced: bool) -> str:
    """Describe the last incident, or return "" if it is old or changed nothing."""
    incident = status.get("last_incident")
    if incident is None:
        return ""
    ago_s = now - datetime.fromisoformat(incident["ended"]).timestamp()
    if ago_s > RECENT_S:
        return ""
    began_s = max(0.0, now - datetime.fromisoformat(incident["began"]).timestamp())
    old = incident["old_primary"] or "another node"
    if incident["outcome"] == "split_brain":
        return f"{span(began_s)} ago {old} also accepted writes: see `failoverd report`."
    if incident["outcome"] in ("cancelled", "reverted"):
        kind = "switchover" if incident["trigger"] == "switchover" else "failover"
        return f"{span(began_s)} ago a {kind} from {old} was rolled back: see `failoverd report`."
    if incident["outcome"] != "succeeded" or not incident["new_primary"]:
        return ""
    if status["primary"] not in (None, incident["new_primary"]):
        return ""  # Another node has been promoted by hand since.
    done = "Switched over" if incident["trigger"] == "switchover" else "Failed over"
    is_longer = is_balanced and _duration_clause(incident)
    delay = " The load balancer's health checks add to that outage." if is_longer else ""
    return f"{done} {span(max(0.0, ago_s))} ago: {account(incident)}{delay}"


def _duration_clause(incident: IncidentSummary) -> str:
    if incident["outage_s"] is None:
        return ""
    if incident.get("outage_open"):
        return f" in {_seconds(incident['outage_s'])} (commits then hung)"
    if incident["trigger"] == "switchover" and incident.get("outage_max_s", 0.0) is None:
        return ""  # Some clients have not been redirected yet.
    return f" in {outage_text(incident)}"


def account(incident: IncidentSummary) -> str:
    """Describe a successful failover: its cause, the new primary, the outage and the loss."""
    took_over = f"{incident['new_primary']} took over{_duration_clause(incident)}"
    if kept_bytes := incident.get("keeper_bytes"):
        took_over += f" with {size(kept_bytes)} of WAL from the keeper"
    exceptions = incident.get("not_replicated")
    lost = (
        f"{_loss_clause(incident)}, not counting {exceptions}"
        if exceptions
        else _loss_clause(incident)
    )
    if missing := incident.get("missing_data"):
        lost = f"but it lacks {missing}"
        if incident["lost_bytes"] != 0 or not incident["loss_proven"]:
            lost += f", {_loss_clause(incident)}"
    if bypasses := incident.get("bypasses"):
        lost += f". Commits of {listed(bypasses)} may be lost"
    if incident["trigger"] == "switchover" and not incident.get("host_shutdown"):
        return f"{took_over}, {lost}."
    return f"{cause(incident)}, {took_over}, {lost}."


def outage_text(incident: IncidentSummary) -> str:
    """Format the write outage, as a range if not all of it was observed, or return ""."""
    outage = incident["outage_s"]
    if outage is None:
        return ""
    if incident.get("outage_observed"):
        # A healthy primary commits until the request to stop takes effect, which nobody sees.
        # So may an isolated one, if it has commits that its successor lacks.
        was_isolated = incident["diagnosis"] == "unreachable" and incident.get("lost_commits")
        if incident["trigger"] == "switchover" or was_isolated:
            return f"at most {_seconds(incident.get('outage_max_s') or outage)}"
        return _seconds(outage)
    if incident.get("outage_open"):
        return f"over {_seconds(outage)}"
    least, most = incident.get("outage_min_s"), incident.get("outage_max_s", outage)
    least = outage if least is None else least
    if most is None:
        return f"at least {_seconds(least)}"
    if most - least < 0.1 or _seconds(least) == _seconds(most):
        return _seconds(most)
    if least < most / 4:  # Such a lower bound only says that the start was not observed.
        return f"at most {_seconds(most)}"
    return f"{least:.1f} to {most:.1f} s" if most < 120 else f"{span(least)} to {span(most)}"


def _seconds(seconds: float) -> str:
    return f"{seconds:.1f} s" if seconds < 120 else span(seconds)


def _restore_text(incident: IncidentSummary) -> str:
    # Without an announcement, a second promotion looks the same.
    doubt = "" if incident.get("announced_restore") else ", or promoted again by hand"
    return "{old} was restored" + doubt


def what_happened(incident: IncidentSummary) -> str:
    """Summarize an incident in a sentence or two."""
    if incident["outcome"] == "promoted_by_hand":
        if incident["new_primary"] == incident["old_primary"]:
            return f"{_restore_text(incident).format(old=incident['old_primary'])}."
        return (
            f"{incident['new_primary']} was promoted by hand or by another program, and replaced"
            f" {incident['old_primary']}."
        )
    if incident["new_primary"]:
        begins_with_node = incident["trigger"] == "switchover" or incident["diagnosis"] != WELL
        begins_with_node = begins_with_node and not incident.get("abandoned_hold")
        return account(incident) if begins_with_node else capital(account(incident))
    under_way = incident["outcome"] == "under_way" and not incident.get("blocked")
    return incident["sentence"] if under_way else incident["statement"]


def cause(incident: IncidentSummary) -> str:
    primary = incident["old_primary"] or "the old primary"
    if incident.get("host_shutdown"):
        return f"{primary}'s host was shut down"
    if incident.get("abandoned_hold"):
        return f"an operator abandoned the restore or upgrade of {primary}"
    if incident["diagnosis"] == WELL:
        return f"an operator asked to replace {primary}"
    return what_happened_to(
        primary,
        incident["diagnosis"],
        switch_fired=incident.get("switch_fired", False),
        lacks_data=incident.get("lacks_data_directory", False),
    )


def what_happened_to(
    primary: str, diagnosis: str, *, switch_fired: bool = False, lacks_data: bool = False
) -> str:
    if lacks_data:
        return f"{primary} lost its data directory"
    if switch_fired:
        return f"{primary} was stopped by its dead-man switch"
    return f"{primary} {_HAPPENED.get(diagnosis, 'did not respond normally')}"


_HAPPENED = {
    "crashed": "crashed",
    "stopped": "was shut down",
    "busy": "refused new sessions",
    "hung": "hung",
    "half_hung": "stopped accepting connections",
    "unwritable": "could no longer write",
    "unreachable": "was unreachable",
    "recovering": "was recovering",
    "partitioned": "was unreachable from failoverd",
}


def _loss_clause(incident: IncidentSummary) -> str:
    lost, proven = incident["lost_bytes"], incident["loss_proven"]
    if lost is None:
        return "and the data loss is not known yet"
    if incident.get("synchronous_only"):
        return "and no synchronous commit was lost"
    if commits := incident.get("lost_commits"):
        at_least = "at least " if incident.get("loss_unverified") else ""
        return f"and {at_least}{_commits(commits)} {'was' if commits == 1 else 'were'} lost"
    if incident.get("loss_unverified") and not lost:
        return "and no commit is known to be lost, but that is not verified"
    is_unverified = incident.get("loss_unverified") and not incident.get("bypasses")
    if is_unverified or (lost and incident.get("loss_is_minimum")):
        return f"and at least {size(lost)} of WAL were lost"
    if proven:
        return f"and {size(lost)} of WAL were lost" if lost else "and no data was lost"
    return f"and {unproven_loss_text(lost)}"


def clock_time(at: float) -> str:
    """Format a time in the local time zone, with the date unless it is today."""
    then, now = datetime.fromtimestamp(at).astimezone(), datetime.now().astimezone()  # noqa: TID251
    return f"{then:%H:%M %Z}" if then.date() == now.date() else f"{then:%Y-%m-%d %H:%M %Z}"


HISTORY = ("WHEN (UTC)", "WHAT HAPPENED", "OLD PRIMARY", "NEW PRIMARY", "OUTAGE", "LOST", "ID")
_ENDED = {
    "succeeded": "failover: {cause}",
    "under_way": "in progress: {cause}",
    "cancelled": "cancelled, {old} was not replaced",
    "reverted": "no standby could replace {old}",
    "refused": "no failover was possible: {cause}",
    "observed": "only observed: {cause}",
    "promoted_by_hand": "promotion by hand or by another program",
    "upgraded": "major upgrade of {old}",
    "false_alarm": "false alarm about {old}",
    "restarted": "{nodes} restarted as the primary",
    "standby_restarted": "{nodes} restarted as a standby",
    "restart_failed": "gave up restarting {nodes}",
    "split_brain": "two primaries: {old} also accepted writes",
}


def outage_without_failover(incident: IncidentSummary) -> str:
    """Describe a `false_alarm` in which the primary turned clients away, or return ""."""
    if incident["outcome"] != "false_alarm":
        return ""
    primary, is_busy = incident["old_primary"] or "the primary", incident["diagnosis"] == "busy"
    # An older daemon reports only the first diagnosis.
    was_down = incident.get(
        "was_down", incident["diagnosis"] in ("crashed", "stopped", "recovering")
    )
    if was_down or (is_busy and incident.get("outage_min_s")):
        return f"writes were down on {primary}"
    return f"{primary} did not accept new sessions" if is_busy else ""


def history_row(incident: IncidentSummary) -> tuple[str, ...]:
    """Return an incident's row for the columns in `HISTORY`."""
    new = incident["new_primary"]
    old = incident["old_primary"] or ("the old primary" if new else "the primary")
    ended = _ENDED.get(str(incident["outcome"]), str(incident["outcome"]))
    ended = "blocked: {cause}" if incident.get("blocked") else ended
    if incident["outcome"] == "promoted_by_hand" and new == old:
        ended = _restore_text(incident)
    happened = outage_without_failover(incident) or ended.format(
        old=old, cause=cause(incident), nodes=listed(incident.get("restarted", ()))
    )
    if incident["trigger"] == "switchover" and incident["outcome"] != "promoted_by_hand":
        kind = f"{cause(incident)}, switchover" if incident.get("host_shutdown") else "switchover"
        happened = kind if new else f"{kind}: {happened}"
    return (
        incident["began"][:19].replace("T", " "),
        happened,
        old if new else "",
        new or "",
        outage_text(incident),
        lost_text(incident),
        str(incident["id"]),
    )


def lost_text(incident: IncidentSummary) -> str:
    """Format the data loss briefly. Return "" if the primary did not change."""
    if incident["outcome"] == "split_brain":
        return _diverged_text(incident)
    lost = _lost_wal_text(incident)
    if not incident.get("not_replicated"):
        return lost
    is_exact = incident["loss_proven"] and not incident.get("synchronous_only")
    has_all_wal = is_exact and not incident["lost_bytes"]
    if missing := incident.get("missing_data"):
        return missing if has_all_wal else f"{missing}; of the WAL: {lost}"
    return "unreplicated data only" if has_all_wal else f"unreplicated data; of the WAL: {lost}"


def _lost_wal_text(incident: IncidentSummary) -> str:
    lost, proven = incident["lost_bytes"], incident["loss_proven"]
    if incident["new_primary"] is None:
        return ""
    if lost is None and not incident.get("lost_commits"):
        return "unknown" if incident["outcome"] == "promoted_by_hand" else "not known yet"
    amount = size(lost or 0)
    figure = f"at least {amount}" if incident.get("loss_is_minimum") else f"{amount} (estimate)"
    if incident.get("synchronous_only"):
        if proven:
            return "nothing, unless synchronous_commit was off"
        # Some role or database skips the wait, so acknowledged commits may be missing.
        return f"{figure if lost else 'unknown'}, but no synchronous commit"
    if commits := incident.get("lost_commits"):
        return f"{'at least ' if incident.get('loss_unverified') else ''}{_commits(commits)}"
    if proven:
        return size(lost) if lost else "nothing"
    unknown = "none known" if incident.get("loss_unverified") else "unknown"
    return figure if lost else unknown


def _diverged_text(incident: IncidentSummary) -> str:
    """Format the number of commits that exist only on former primaries after a split brain.

    The result is "unknown" if an older daemon does not report it.
    """
    commits, exact = incident.get("diverged_commits"), incident.get("diverged_commits_exact")
    if not commits:
        return "nothing" if exact else "unknown"
    return f"{'' if exact else 'at least '}{_commits(commits)}"


def _commits(count: int) -> str:
    return f"{count} {'commit' if count == 1 else 'commits'}"


def _forecast(status: Status) -> str:
    if status["incident"] or status["blocked"] or status.get("hold"):
        return ""  # The primary has already failed, or an operator must act first.
    outlook = status["outlook"]
    if outlook["expected"]:
        return str(outlook["expected"])
    if status.get("next_steps"):
        return ""  # The present outage matters more than a fault that has not happened.
    primary = status["primary"] or "the primary"
    crash, host_loss = (_response(status["coverage"][fault]) for fault in ("crash", "host_loss"))
    if crash == host_loss:
        return f"If {primary} crashed or its host were lost, {crash}."
    return f"If {primary} crashed, {crash}. If its host were lost, {host_loss}."


def _cooldown(status: Status) -> str:
    """Name the cooldown if the forecast says that a crash would cause only a restart."""
    left_s = status.get("cooldown_remaining_s")
    if not (left_s and _forecast(status) and status["coverage"]["crash"]["action"] == "restart"):
        return ""
    return f"The cooldown lasts another {span(left_s)}. To end it: failoverd ack"


def _response(coverage: FaultCoverage) -> str:
    match coverage["action"]:
        case "failover":
            return f"{coverage['node']} would take over"
        case "restart":
            return "it would be restarted"
        case _ if coverage["node"]:
            return f"writes might not resume on {coverage['node']}: {coverage['why']}"
        case _:
            return f"no standby would take over: {coverage['why']}"


def read_routing_notes(status: Status) -> list[str]:
    """Return sentences that say which nodes get read-only traffic, and why others do not."""
    notes = []
    for name, pool in status.get("readers", {}).items():
        nodes = " and ".join(pool["nodes"]) or "no node"
        if pool["error"]:
            notes.append(f"Read routing through {name} is failing: {pool['error']}.")
        else:
            is_fallback = pool["fallback"] and pool["wanted"] == pool["nodes"]
            why = ", the primary, because no standby can serve reads" if is_fallback else ""
            notes.append(f"Reads through {name} go to {nodes}{why}.")
        notes += [
            f"{node} is excluded from reads: {reason}." for node, reason in pool["excluded"].items()
        ]
    return notes


def end_to_end_notes(status: Status) -> list[str]:
    """Return sentences that say whether connections through each target reach the primary."""
    if "end_to_end" not in status:
        return []
    results = {f"Through {name}": item for name, item in status["end_to_end"]["targets"].items()}
    if (application := status["end_to_end"]["application"]) is not None:
        results["The application"] = application
    return [as_sentence(f"{subject}: {item['sentence']}") for subject, item in results.items()]

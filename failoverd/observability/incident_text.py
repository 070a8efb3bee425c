"""Word an incident's summary, for the status, the history, the reports and the notifications."""

from failoverd.core.facts.loss_statement import unproven_loss_text
from failoverd.observability.documents import IncidentSummary
from failoverd.text import capital, listed, size, span

WELL = "healthy"


def duration_clause(incident: IncidentSummary) -> str:
    if incident["outage_s"] is None:
        return ""
    if incident.get("read_only"):
        return " as a read-only primary"
    if incident["outage_open"]:
        return f" after {_seconds(incident['outage_s'])} (commits then hung)"
    if incident["trigger"] == "switchover" and incident.get("outage_max_s", 0.0) is None:
        return ""  # Some clients have not been redirected yet.
    return f" after an outage of {outage_text(incident)}"


def account(incident: IncidentSummary) -> str:
    """Describe a successful failover: its cause, the new primary, the outage and the loss."""
    took_over = f"{incident['new_primary']} took over"
    if kept_bytes := incident["keeper_bytes"]:
        took_over += f" with {size(kept_bytes)} of WAL from the keeper"
    took_over += duration_clause(incident)
    lost = _loss_clause(incident)
    if lacking := incident["not_replicated"] or incident["missing_data"]:
        has_all_wal = incident["lost_bytes"] == 0 and incident["loss_proven"]
        lost = f"but it lacks {lacking}" if has_all_wal else f"but it lacks {lacking}, {lost}"
    if bypasses := incident["bypasses"]:
        lost += f". Commits of {listed(bypasses)} may be lost"
    if incident["trigger"] == "switchover" and not incident["host_shutdown"]:
        return f"{took_over}, {lost}."
    return f"{cause(incident)}, {took_over}, {lost}."


def has_loss(incident: IncidentSummary) -> bool:
    """Return whether a change of primary is known or estimated to have lost anything."""
    if incident["not_replicated"]:
        return True
    if incident["synchronous_only"] and incident["loss_proven"]:
        return False
    if (commits := incident["lost_commits"]) is not None:
        return commits > incident["waiting_commits"]
    return bool(incident["lost_bytes"])


def outage_text(incident: IncidentSummary) -> str:
    """Format the write outage, as a range if not all of it was observed, or return ""."""
    outage = incident["outage_s"]
    if outage is None:
        return ""
    if incident["outage_observed"]:
        # A healthy primary commits until the request to stop takes effect, which nobody sees.
        # The outage of a silent one is counted from its last good probe, which is a bound too.
        if incident["trigger"] == "switchover" or outage == incident.get("outage_max_s"):
            return f"at most {_seconds(incident.get('outage_max_s') or outage)}"
        return _seconds(outage)
    if incident["outage_open"]:
        return f"over {_seconds(outage)}"
    least, most = incident["outage_min_s"], incident.get("outage_max_s", outage)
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
    doubt = "" if incident["announced_restore"] else ", or promoted again by hand"
    return "{old} was restored" + doubt


def _fallback_text(incident: IncidentSummary) -> str:
    if incident.get("fallback_open"):
        return "commits are unprotected"
    return f"commits were unprotected for {_seconds(incident['duration_s'])}"


def what_happened(incident: IncidentSummary) -> str:
    """Summarize an incident in a sentence or two."""
    if incident["outcome"] == "promoted_by_hand":
        if incident["new_primary"] == incident["old_primary"]:
            return f"{_restore_text(incident).format(old=incident['old_primary'])}."
        return (
            f"{incident['new_primary']} was promoted by hand or by another program, and replaced"
            f" {incident['old_primary']}."
        )
    if incident["outcome"] == "fallback":
        return f"{capital(_fallback_text(incident))}. {incident['statement']}"
    if incident["new_primary"]:
        begins_with_node = incident["trigger"] == "switchover" or incident["diagnosis"] != WELL
        begins_with_node = begins_with_node and not incident["abandoned_hold"]
        return account(incident) if begins_with_node else capital(account(incident))
    if incident["outcome"] != "under_way" or incident.get("blocked"):
        return incident["statement"]
    if incident["trigger"] == "switchover" and not incident["host_shutdown"]:
        return f"The switchover from {incident['old_primary'] or 'the primary'} has not finished."
    return f"No new primary has been confirmed since {cause(incident)}."


def cause(incident: IncidentSummary) -> str:
    primary = incident["old_primary"] or "the old primary"
    if incident["host_shutdown"]:
        return f"{primary}'s host was shut down"
    if incident["abandoned_hold"]:
        return f"an operator abandoned the restore or upgrade of {primary}"
    if incident["diagnosis"] == WELL:
        return f"an operator asked to replace {primary}"
    return what_happened_to(
        primary,
        incident["diagnosis"],
        switch_fired=incident["switch_fired"],
        lacks_data=incident["lacks_data_directory"],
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
    "stalled": "could no longer commit",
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
    if commits := incident["lost_commits"]:
        at_least = "at least " if incident["loss_unverified"] else ""
        return f"and {at_least}{_commits(commits)} {'was' if commits == 1 else 'were'} lost"
    if incident["loss_unverified"] and not lost:
        return "and no commit is known to be lost, but that is not verified"
    is_unverified = incident["loss_unverified"] and not incident["bypasses"]
    if is_unverified or (lost and incident["loss_is_minimum"]):
        return f"and at least {size(lost)} of WAL were lost"
    if proven:
        return f"and {size(lost)} of WAL were lost" if lost else "and no data was lost"
    return f"and {unproven_loss_text(lost)}"


HISTORY = ("WHEN (UTC)", "WHAT HAPPENED", "OLD PRIMARY", "NEW PRIMARY", "OUTAGE", "LOST", "ID")


_ENDED = {
    "succeeded": "failover: {cause}",
    "under_way": "in progress: {cause}",
    "cancelled": "cancelled, {old} was not replaced",
    "reverted": "no standby could replace {old}",
    "refused": "no failover was started: {cause}",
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
    if incident["diagnosis"] == "sync_blocked":
        return f"commits on {primary} waited for synchronous replication"
    if incident["was_down"] or incident["outage_min_s"]:
        return f"writes were down on {primary}"
    if incident["diagnosis"] == "read_only":
        return f"{primary} was set to read-only"
    return f"{primary} did not accept new sessions" if is_busy else ""


def history_row(incident: IncidentSummary) -> tuple[str, ...]:
    """Return an incident's row for the columns in `HISTORY`."""
    new = incident["new_primary"]
    old = incident["old_primary"] or ("the old primary" if new else "the primary")
    ended = _ENDED.get(str(incident["outcome"]), str(incident["outcome"]))
    if incident["outcome"] == "false_alarm" and incident["diagnosis"] == "misconfigured":
        ended = "{old} could not be monitored"  # Its clients may have been refused as well.
    if incident["outcome"] == "false_alarm" and incident["diagnosis"] == "half_hung":
        ended = "{old} did not accept new sessions"
    if incident["outcome"] in ("reverted", "refused") and (node := incident.get("promoted_node")):
        ended = f"{{cause}}, and {node} was promoted by hand but not adopted"
    if incident["outcome"] == "cancelled" and incident["trigger"] != "switchover":
        ended = "failover cancelled: {cause}"
    if incident["outcome"] == "fallback":
        ended = f"fallback: {_fallback_text(incident)}"
    ended = "blocked: {cause}" if incident.get("blocked") else ended
    if incident["outcome"] == "promoted_by_hand" and new == old:
        ended = _restore_text(incident)
    happened = outage_without_failover(incident) or ended.format(
        old=old, cause=cause(incident), nodes=listed(incident.get("restarted", ()))
    )
    if incident["trigger"] == "switchover" and incident["outcome"] != "promoted_by_hand":
        kind = f"{cause(incident)}, switchover" if incident["host_shutdown"] else "switchover"
        happened = kind if new else f"{kind}: {happened}"
    return (
        incident["suspected"][:19].replace("T", " "),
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
    if not incident["not_replicated"]:
        return lost
    is_exact = incident["loss_proven"] and not incident.get("synchronous_only")
    has_all_wal = is_exact and not incident["lost_bytes"]
    if missing := incident["missing_data"]:
        missing += "" if missing == incident["not_replicated"] else " and unreplicated data"
        return missing if has_all_wal else f"{missing}; of the WAL: {lost}"
    return "unreplicated data only" if has_all_wal else f"unreplicated data; of the WAL: {lost}"


def _lost_wal_text(incident: IncidentSummary) -> str:
    lost, proven = incident["lost_bytes"], incident["loss_proven"]
    if incident["new_primary"] is None:
        return ""
    if lost is None and not incident["lost_commits"]:
        return "unknown" if incident["outcome"] == "promoted_by_hand" else "not known yet"
    amount = size(lost or 0)
    figure = f"at least {amount}" if incident["loss_is_minimum"] else f"{amount} (estimate)"
    if incident.get("synchronous_only"):
        if proven:
            return "nothing, unless synchronous_commit was off"
        # Some role or database skips the wait, so acknowledged commits may be missing.
        return f"{figure if lost else 'unknown'}, but no synchronous commit"
    if commits := incident["lost_commits"]:
        return _count_text(incident, commits, is_exact=not incident["loss_unverified"])
    if proven:
        return size(lost) if lost else "nothing"
    unknown = "none known" if incident["loss_unverified"] else "unknown"
    return figure if lost else unknown


def _diverged_text(incident: IncidentSummary) -> str:
    """Format the number of commits that exist only on former primaries after a split brain."""
    commits, exact = incident["diverged_commits"], incident["diverged_commits_exact"]
    if not commits:
        return "nothing" if exact else "unknown"
    return _count_text(incident, commits, is_exact=bool(exact))


def _count_text(incident: IncidentSummary, commits: int, *, is_exact: bool) -> str:
    """Format a number of commits that were given up, without those that were still waiting."""
    waiting = incident.get("waiting_commits", 0)
    if not waiting:
        return f"{'' if is_exact else 'at least '}{_commits(commits)}"
    if is_exact:
        lost = f"at most {_commits(commits - waiting)}" if commits > waiting else "nothing"
    else:
        lost = "unknown" if commits > waiting else "none known"
    return f"{lost}, apart from {waiting} unacknowledged"


def _commits(count: int) -> str:
    return f"{count} {'commit' if count == 1 else 'commits'}"

"""The first lines of `failoverd status` and of the status page, built from the status document."""

from datetime import datetime

from failoverd.core.facts.values import WallTime
from failoverd.observability.documents import FaultCoverage, Status
from failoverd.observability.incident_text import WELL, account, duration_clause
from failoverd.text import listed, span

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
        fits = fits or (has_room and sentence in pauses and bool(status["hold"]))
        if fits or sentence not in pauses:  # The details already describe a pause.
            (first if fits else left_over).append(sentence)
    details = dict.fromkeys(line for p in verdict["problems"] for line in p["detail"].split("\n"))
    is_down_again = bool(status["write_outage"]) and status["diagnosis"] != WELL
    is_misleading = is_down_again or has_open_incident(status)
    last = "" if is_misleading else _last_failover(status, now, is_balanced=is_balanced)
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
    outage = status["write_outage"]
    # A hold has held the applications back for longer than the primary has been down.
    return outage["sentence"] if outage and outage["excused_by"] != "hold" else ""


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
    see = f"see `failoverd report {incident['id']}`."
    if incident["outcome"] == "split_brain":
        return f"{span(began_s)} ago {old} also accepted writes: {see}"
    if incident["outcome"] in ("cancelled", "reverted"):
        kind = "switchover" if incident["trigger"] == "switchover" else "failover"
        return f"{span(began_s)} ago a {kind} from {old} was rolled back: {see}"
    if incident["outcome"] != "succeeded" or not incident["new_primary"]:
        return ""
    if status["primary"] not in (None, incident["new_primary"]):
        return ""  # Another node has been promoted by hand since.
    done = "Switched over" if incident["trigger"] == "switchover" else "Failed over"
    is_longer = is_balanced and duration_clause(incident)
    delay = " The load balancer's health checks add to that outage." if is_longer else ""
    return f"{done} {span(max(0.0, ago_s))} ago: {account(incident)}{delay}"


def clock_time(at: float) -> str:
    """Format a time in the local time zone, with the date unless it is today."""
    then, now = datetime.fromtimestamp(at).astimezone(), datetime.now().astimezone()  # noqa: TID251
    return f"{then:%H:%M %Z}" if then.date() == now.date() else f"{then:%Y-%m-%d %H:%M %Z}"


def _forecast(status: Status) -> str:
    if status["incident"] or status["blocked"] or status["hold"]:
        return ""  # The primary has already failed, or an operator must act first.
    outlook = status["outlook"]
    if outlook["expected"]:
        return str(outlook["expected"])
    if status["next_steps"]:
        return ""  # The present outage matters more than a fault that has not happened.
    primary = status["primary"] or "the primary"
    if _is_pause_the_obstacle(status):  # The first line and the details describe the pause.
        return f"If {primary} crashed or its host were lost, no standby would take over."
    crash, host_loss = (_response(status["coverage"][fault]) for fault in ("crash", "host_loss"))
    responses = f"If {primary} crashed, {crash}. If its host were lost, {host_loss}."
    if crash == host_loss:
        responses = f"If {primary} crashed or its host were lost, {crash}."
    return f"{responses} {_loss_forecast(status)}".rstrip()


def _loss_forecast(status: Status) -> str:
    """Say whether a failover can lose commits, or return "" if neither is certain."""
    synchronous = status["synchronous"]
    if len(status["nodes"]) < 2:
        return ""
    if not synchronous["in_force"]:
        # Otherwise the first line names the gap, and no failover loses a commit unasked.
        return "A failover can lose commits." if synchronous["mode"] == "unmanaged" else ""
    if all(fault["action"] != "failover" for fault in status["coverage"].values()):
        return ""
    if bypasses := synchronous["bypasses"]:
        return f"A failover can lose commits of {listed(bypasses)}."
    if _relies_on_doubtful_keeper(status):
        return ""
    if unlogged := status.get("unlogged_data"):
        return (
            "A failover would lose no commit to a logged table."
            f" As of the last check, {unlogged} would be lost."
        )
    return "A failover would lose no commit."


def _relies_on_doubtful_keeper(status: Status) -> bool:
    """Return whether a keeper acknowledges commits despite a hazard, such as a shared host."""
    keeper, readiness = status["keeper"], status.get("readiness")
    if not keeper or keeper["stopped"] or not readiness:
        return False
    return any(check["check"] == "keeper" and check["hazard"] for check in readiness["checks"])


def _is_pause_the_obstacle(status: Status) -> bool:
    outlook = status["outlook"]
    if outlook["rules"][:1] != ["paused"]:
        return False
    return all(fault["why"] == outlook["obstacles"][0] for fault in status["coverage"].values())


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

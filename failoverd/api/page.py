"""The status page: a single document that works without JavaScript and updates live with it.

Its tables carry the same information as its drawings, which are in topology.py and charts.py.
"""

import base64
import hashlib
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from html import escape
from importlib.resources import files
from typing import Any, cast
from urllib.parse import quote

from failoverd import __version__
from failoverd.api.charts import last_hours
from failoverd.api.topology import topology
from failoverd.observability.documents import (
    CheckResult,
    IncidentWithTimeline,
    LeadershipSummary,
    NextStepStatus,
    Readiness,
    RecentSeries,
    Status,
)
from failoverd.observability.headline import has_open_incident
from failoverd.observability.incident_summary import FALLBACK, UNDER_WAY
from failoverd.observability.incident_text import HISTORY, history_row, what_happened
from failoverd.observability.node_table import node_columns, node_row
from failoverd.observability.problems.problem import Level
from failoverd.observability.status_notes import end_to_end_notes, node_notes, read_routing_notes
from failoverd.observability.step_lines import all_steps, shell_line, steps_heading
from failoverd.text import size, span

HEADING_COLUMNS, TEXT_COLUMNS = 76, 104
"""How many characters of a wide font fit on one line of the page at its full width."""

Document = Mapping[str, Any]


MANY_CLUSTERS = 10
"""The number of clusters above which the overview page omits the topology diagrams."""
SHOWN_EVENTS = 50
SHOWN_INCIDENTS = 20


def _read_asset(name: str) -> str:
    return files("failoverd.api").joinpath(name).read_text(encoding="utf-8")


STYLE, SCRIPT = _read_asset("page.css"), _read_asset("page.js")


def _digest(text: str) -> str:
    return "'sha256-" + base64.b64encode(hashlib.sha256(text.encode()).digest()).decode() + "'"


POLICY = (
    f"default-src 'none'; style-src {_digest(STYLE)}; script-src {_digest(SCRIPT)};"
    " connect-src 'self'; img-src 'self'; base-uri 'none'; form-action 'none';"
    " frame-ancestors 'none'"
)
"""The Content Security Policy: nothing external loads, and text from servers cannot run."""


@dataclass(frozen=True, slots=True)
class ClusterOnPage:
    """The data that the page shows for one cluster: status, incidents (newest first), charts."""

    status: Status
    incidents: Sequence[IncidentWithTimeline] = ()
    recent: RecentSeries | None = None


def page(clusters: Sequence[ClusterOnPage], events: Sequence[Document]) -> str:
    """Render one cluster in full, or an overview of several. `events` are oldest first."""
    if len(clusters) == 1:
        body = _cluster(clusters[0])
    else:
        body = _overview(sorted(clusters, key=lambda cluster: _urgency(cluster.status)))
    return _document(_title(clusters), f"{body}{_events(events)}")


def incident_page(report: Document, evidence: str) -> str:
    """Render an incident's summary and next steps, with the evidence in a collapsed section."""
    incident = cast("IncidentWithTimeline", report)
    cluster = incident["cluster"]
    when, (_, what), _, _, *results = zip(HISTORY, history_row(incident), strict=True)
    figures = "".join(
        f"<div><dt>{name}</dt><dd>{escape(value)}</dd></div>"
        for name, value in (when, *results)
        if value
    )
    steps = "".join(f"<li>{_with_commands(step)}</li>" for step in report["next"])
    body = (
        f'<article><p class="name"><a href="{_address(cluster)}">{escape(cluster)}</a></p>'
        f"<h2>{escape(what_happened(incident))}</h2><dl>{figures}</dl>"
        f"<h3>What to do next</h3><ul>{steps}</ul><h3>What happened</h3>{_timeline(incident)}"
        "<details><summary>Evidence and commands</summary>"
        f"<pre>{escape(evidence)}</pre></details></article>"
    )
    return _document(f"{what} - failoverd", body, renewed=False)


def _document(title: str, body: str, *, renewed: bool = True) -> str:
    again = '<noscript><meta http-equiv="refresh" content="10"></noscript>' if renewed else ""
    script = f"<script>{SCRIPT}</script>" if renewed else ""
    return (
        '<!DOCTYPE html>\n<html lang="en"><head><meta charset="utf-8">'
        f'<meta name="viewport" content="width=device-width, initial-scale=1">{again}'
        f"<title>{escape(title)}</title><style>{STYLE}</style></head><body>"
        '<a class="skip" href="#main">Skip to the clusters</a>'
        f'<header><h1><a href="/">failoverd</a></h1><span>{escape(__version__)}</span>'
        f'<span id="link" role="status"></span></header><main id="main">{body}</main>{script}'
        "</body></html>\n"
    )


def is_well(status: Status) -> bool:
    return status["verdict"]["level"] == Level.WELL


def _title(clusters: Sequence[ClusterOnPage]) -> str:
    """Return the title for the browser tab, which names the unhealthy clusters."""
    bad = [cluster.status["cluster"] for cluster in clusters if not is_well(cluster.status)]
    if not bad:
        return "All is well - failoverd"
    return f"{', '.join(bad[:3])}{' ...' if len(bad) > 3 else ''}: attention needed - failoverd"


def _urgency(status: Status) -> tuple[bool, int, str]:
    """Return a sort key that puts the clusters most in need of attention first."""
    return not status["blocked"], -Level(status["verdict"]["level"]).rank, status["cluster"]


_ICONS = {
    Level.WELL: ("well", "✓"),
    Level.PENDING: ("", "…"),
    Level.DEGRADED: ("warn", "!"),
    Level.CRITICAL: ("bad", "!"),
}


def _icon(status: Status) -> str:
    """Return the status icon. It is decorative, since the headline says the same."""
    kind, sign = _ICONS[Level(status["verdict"]["level"])]
    return f'<span class="mark {kind}" aria-hidden="true">{sign}</span>'


def _address(cluster: str, incident: object = None) -> str:
    url = f"/?cluster={quote(cluster)}"
    return url if incident is None else f"{url}&amp;incident={incident}"


def _overview(clusters: Sequence[ClusterOnPage]) -> str:
    few = len(clusters) <= MANY_CLUSTERS
    items = "".join(_overview_item(cluster.status, drawn=few) for cluster in clusters)
    unwell = sum(not is_well(cluster.status) for cluster in clusters)
    heading = f"{unwell} of {len(clusters)} clusters need attention" if unwell else "All is well"
    return (
        f'<article id="overview" data-live><h2>{heading}</h2>'
        f'<ul class="clusters{" few" if few else ""}">{items}</ul></article>'
    )


def _overview_item(status: Status, *, drawn: bool) -> str:
    name = escape(status["cluster"])
    now, forecast = map(escape, status["headline"])
    covered = all(fault["action"] != "wait" for fault in status["coverage"].values())
    more = "" if is_well(status) and covered else f" {forecast}"
    return (
        f'<li>{_icon(status)}<h3><a id="to-{name}" href="{_address(status["cluster"])}">{name}</a>'
        f"</h3><p>{now}{more}</p>{topology(status) if drawn else ''}</li>"
    )


def _cluster(cluster: ClusterOnPage) -> str:
    status = cluster.status
    name = escape(status["cluster"])
    now, forecast = status["headline"]
    # The header has two lines. A forecast that would need a third goes below the diagram.
    fits = len(now) <= HEADING_COLUMNS and len(forecast) <= TEXT_COLUMNS
    fits = fits and not status["next_steps"]  # The steps come before any explanation.
    notes = filter(None, ["" if fits else forecast, *status["details"]])
    columns = node_columns([status])
    nodes = [tuple(map(escape, node_row(*item, columns))) for item in status["nodes"].items()]
    return "".join(
        (
            f'<article id="cluster-{name}" data-live aria-labelledby="heading-{name}">',
            f'<p class="name">{name}</p>',
            f'<h2 id="heading-{name}">{_icon(status)}<span>{_with_commands(now)}</span></h2>',
            f"<p>{_with_commands(forecast) if fits else ''}</p>",
            *_problem_box(status),
            f'<div class="pictures"><figure>{topology(status)}</figure><div class="notes">',
            *(f"<p>{_with_commands(line)}</p>" for line in notes),
            *_diagnosis_detail(status),
            *_leadership(status.get("leadership")),
            *(f"<p>{_with_commands(note)}</p>" for note in node_notes(status)),
            *(f"<p>{escape(note)}</p>" for note in end_to_end_notes(status)),
            *(f"<p>{escape(note)}</p>" for note in read_routing_notes(status)),
            f"</div>{_last_hours(cluster)}</div>",
            *_last_incident(cluster),
            _details("nodes", "Nodes", _table(columns, nodes)),
            _details("protection", "Protection", _protection(status)),
            *_readiness(status.get("readiness")),
            *_history(cluster),
            "</article>",
        )
    )


def _protection(status: Status) -> str:
    """Render the safeguards: dead-man switch, failover cooldown, start gates and slots."""
    dead_man, cooldown_s = status["dead_man"], status["cooldown_remaining_s"]
    armed = dead_man and ("armed" if dead_man["armed"] else f"not armed: {dead_man['why']}")
    facts = {
        "Dead-man switch": armed or "not configured",
        "Cooldown": f"ends in {span(cooldown_s)} (to end it now: `failoverd ack`)"
        if cooldown_s
        else "none",
    }
    synchronous = status["synchronous"]
    in_force = "in force" if synchronous["in_force"] else "not in force"
    facts["Synchronous replication"] = f"{synchronous['mode']}, {in_force}"
    facts |= {f"Site {name}": site["sentence"] for name, site in status.get("sites", {}).items()}
    for name, node in status["nodes"].items():
        facts[f"Start gate of {name}"] = node["start_gate"] or "unknown"
        for slot in node["slots"]:
            retains = "" if slot["retained_bytes"] is None else f", {size(slot['retained_bytes'])}"
            facts[f"Slot {slot['name']} on {name}"] = (
                "active" if slot["active"] else "inactive"
            ) + retains
    items = (
        f"<div><dt>{escape(name)}</dt><dd>{_with_commands(text)}</dd></div>"
        for name, text in facts.items()
    )
    return f"<dl>{''.join(items)}</dl>"


def _leadership(leadership: LeadershipSummary | None) -> Iterator[str]:
    """Yield which daemon is the leader, or nothing if there is only one daemon."""
    if leadership is not None and leadership["sentence"]:
        yield f'<p data-name="leadership">{escape(leadership["sentence"])}</p>'


def _problem_box(status: Status) -> Iterator[str]:
    """Yield the steps that an operator must take, if there are any."""
    if steps := all_steps(status):
        heading = escape(steps_heading(status) or "What to do")
        items = "".join(_step(number, step) for number, step in enumerate(steps, start=1))
        yield f'<div class="box" role="alert"><strong>{heading}</strong><ol>{items}</ol></div>'


def _step(number: int, step: NextStepStatus) -> str:
    """Render a step, with its command on one scrolling line. JavaScript reveals the copy button."""
    parts = step.get("preface"), step["summary"], step["detail"], step["risk"]
    text = _with_commands(" ".join(filter(None, parts)))
    if not step["command"]:
        return f"<li><p>{text}</p></li>"
    command = escape(shell_line(step))
    return (
        f'<li><p>{text}</p><pre id="command-{number}" class="command" tabindex="0">{command}</pre>'
        f'<button id="copy-{number}" class="copy" type="button">Copy</button></li>'
    )


def _diagnosis_detail(status: Status) -> Iterator[str]:
    """Yield the primary's last error, unless the box already explains the problem."""
    if status["blocked"] or status["commits_hang"]:
        return
    if status["state"] == "watching" and not is_well(status) and status["diagnosis_detail"]:
        yield f"<p>{escape(status['diagnosis_detail'])}</p>"


def _with_commands(text: str) -> str:
    """Escape the text, and render anything between backticks as code."""
    parts = escape(text).split("`")
    return "".join(f"<code>{part}</code>" if n % 2 else part for n, part in enumerate(parts))


def _last_hours(cluster: ClusterOnPage) -> str:
    if cluster.recent is None:
        return ""
    since = (
        ""
        if cluster.recent["whole"]
        else "<figcaption>The graphs are reset when failoverd restarts.</figcaption>"
    )
    charts = last_hours(cluster.recent, cluster.status, cluster.incidents)
    return f"<figure>{charts}{since}</figure>"


def _timeline(incident: IncidentWithTimeline) -> str:
    steps = "".join(
        f'<li><time datetime="{step["at"]}">+{step["after_s"]:.2f} s</time>'
        f"<span>{escape(step['what'])}</span></li>"
        for step in incident["course"]
    )
    return f'<ol class="course">{steps}</ol>'


def _last_incident(shown: ClusterOnPage) -> Iterator[str]:
    last = next((row for row in shown.incidents if row["outcome"] != FALLBACK), None)
    is_open = has_open_incident(shown.status)
    if last is None or (is_open and last["outcome"] != UNDER_WAY):
        return
    title = "Current incident" if is_open else "Last incident"
    when, what, *_ = history_row(last)
    yield f'<h3>{title}</h3><p class="name">{when} UTC, {escape(what)}</p>{_timeline(last)}'
    yield f'<p><a id="last-incident" href="{_address(last["cluster"], last["id"])}">'
    yield "Full report, with next steps and evidence</a></p>"


def _history(shown: ClusterOnPage) -> Iterator[str]:
    if not shown.incidents:
        return
    cluster, rows = shown.status["cluster"], []
    for incident in shown.incidents[:SHOWN_INCIDENTS]:
        *cells, number = map(escape, history_row(incident))
        rows.append((*cells, f'<a href="{_address(cluster, number)}">{number}</a>'))
    yield _details("history", "History", _table(HISTORY, rows))


def _table(columns: Sequence[str], rows: Sequence[Sequence[str]]) -> str:
    """Render a table from HTML cells. On a phone, each cell shows its column's name."""
    head = "".join(f'<th scope="col">{column}</th>' for column in columns)
    body = "".join(
        "<tr>"
        + "".join(
            f'<td data-name="{column}">{cell}</td>'
            for column, cell in zip(columns, row, strict=True)
        )
        + "</tr>"
        for row in rows
    )
    return f"<table><thead><tr>{head}</tr></thead><tbody>{body}</tbody></table>"


def _details(kind: str, summary: str, content: str) -> str:
    """Render a collapsed section. JavaScript uses its ID to keep it open across refreshes."""
    return (
        f'<details id="{kind}"><summary id="{kind}-summary">{summary}</summary>{content}</details>'
    )


def _readiness(readiness: Readiness | None) -> Iterator[str]:
    """Yield HTML for failing or warning readiness checks, and for the worst-case outages."""
    if readiness is None or readiness["ready"] is None:
        return
    failed = [item for item in readiness["checks"] if item["verdict"] in ("warn", "fail")]
    items = "".join(map(_failed_check, failed))
    passed = sum(item["verdict"] == "pass" for item in readiness["checks"])
    summary = f"Checks: {len(failed)} need attention, {passed} pass"
    yield _details("checks", summary, f"<ul>{items}</ul>")
    longest = "".join(f"<li>{escape(item['sentence'])}</li>" for item in readiness["objectives"])
    if longest:
        yield _details("outages", "Worst-case outages", f"<ul>{longest}</ul>")


def _failed_check(check: CheckResult) -> str:
    where = f"{check['node']}: " if check["node"] else ""
    fix = f"<pre>{escape(check['fix'])}</pre>" if check["fix"] else ""
    return f"<li>{escape(where + check['sentence'])}{fix}</li>"


def _events(events: Sequence[Document]) -> str:
    items = "".join(
        f'<li><time datetime="{event["at"]}">{escape(event["at"][11:19])}</time>'
        f"<span>{escape(event['cluster'])}: {escape(event['sentence'])}</span></li>"
        for event in reversed(events[-SHOWN_EVENTS:])
    )
    listed = f'<ol class="course">{items}</ol>' if items else "<p>No events since the start.</p>"
    return f'<article id="events" data-live>{_details("log", "Log (UTC)", listed)}</article>'

"""The status page: a single document that works without JavaScript and updates live with it.

It draws the replication topology and the recent hours as SVG, in the page's colours and sized for a
phone screen. The tables carry the same information.
"""

from __future__ import annotations

import base64
import hashlib
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from html import escape
from importlib.resources import files
from typing import Any, cast
from urllib.parse import quote

from failoverd import __version__
from failoverd.core.diagnosis.standby_condition import Condition
from failoverd.core.facts.keeper import KEEPER, KeeperState
from failoverd.observability.documents import (
    CheckResult,
    IncidentSummary,
    IncidentWithTimeline,
    KeeperStatus,
    LeadershipSummary,
    NextStepStatus,
    NodeStatus,
    Readiness,
    RecentSeries,
    Status,
    TargetStatus,
)
from failoverd.observability.headline import (
    HISTORY,
    end_to_end_notes,
    has_open_incident,
    history_row,
    node_notes,
    read_routing_notes,
    what_happened,
    what_happened_to,
)
from failoverd.observability.incident_summary import UNDER_WAY
from failoverd.observability.node_table import RUNNING, node_columns, node_lag, node_row, node_state
from failoverd.observability.recent_samples import FAILED, WRITE
from failoverd.observability.step_lines import shell_line, steps_heading
from failoverd.observability.verdict import Level
from failoverd.text import size, span

WIDTH = 320
CARD, NOTE, GAP, ARROW, INDENT, DEEPEST = 50, 18, 14, 32, 24, 4
RAIL = 26
"""The width of the topology diagram's right margin, which holds the applications' arrows."""

HEADING_COLUMNS, TEXT_COLUMNS = 76, 104
"""How many characters of a wide font fit on one line of the page at its full width."""

Document = Mapping[str, Any]


@dataclass(frozen=True, slots=True)
class _Card:
    name: str
    note: str
    """The text in a node's box that describes its problem or the work in progress on it."""
    x: int
    y: int
    above: _Card | None

    @property
    def height(self) -> int:
        return CARD + (NOTE if self.note else 0)


def topology(status: Status) -> str:
    """Draw the primary with its receivers below it. A node without an upstream stands alone."""
    targets = status["targets"]
    cards = _lay_out_nodes(status, top=44 if targets else 1)
    right = WIDTH - (RAIL if targets else 1)
    height = max((card.y + card.height for card in cards), default=0) + 2
    parts = [part for card in cards for part in _card(card, status, right)]
    label = (
        f"Replication topology of {status['cluster']}, and the node that applications are sent to"
    )
    return _svg(label, height, [*_applications(targets, cards, right, status["primary"]), *parts])


def _is_known(node: NodeStatus) -> bool:
    """Return whether there is anything to show for the node: a probe result or pending work."""
    return node["seen_s_ago"] is not None or node["job"] != "ok"


def _note(node: NodeStatus, diagnosis: str | None) -> str:
    if not _is_known(node):
        return ""
    if node["expected_primary"] and not node["up"]:
        return what_happened_to("", diagnosis or "").strip()
    state = node_state(node)
    return "" if state in (RUNNING, "streaming") else state


def _svg(label: str, height: int, parts: Sequence[str]) -> str:
    return (
        f'<svg role="img" aria-label="{escape(label)}" viewBox="0 0 {WIDTH} {height}">'
        f"{''.join(parts)}</svg>"
    )


def _lay_out_nodes(status: Status, top: int) -> list[_Card]:
    nodes, keepers = status["nodes"], [KEEPER] if status.get("keeper") else []
    cards: dict[str, _Card] = {}

    def place(name: str, above: _Card | None, depth: int) -> None:
        last = next(reversed(cards.values()), None)
        y = top if last is None else last.y + last.height + (ARROW if above else GAP)
        note = _note(nodes[name], status["diagnosis"]) if name in nodes else ""
        cards[name] = _Card(name, note, min(depth, DEEPEST) * INDENT + 1, y, above)
        for other, node in nodes.items():
            if node["follows"] == name and other not in cards:
                place(other, cards[name], depth + 1)
        if keepers and name == status["primary"]:
            place(KEEPER, cards[name], depth + 1)

    first = sorted(nodes, key=lambda name: (not nodes[name]["expected_primary"], name))
    roots = [name for name in first if nodes[name]["follows"] not in nodes]
    for name in [*roots, *first, *keepers]:  # Any nodes still unplaced form a cycle.
        if name not in cards:
            place(name, None, 0)
    return list(cards.values())


def _card(card: _Card, status: Status, right: int) -> Iterator[str]:
    """Draw a node or the keeper, with the arrow from its upstream."""
    if node := status["nodes"].get(card.name):
        yield from _node_arrow(card, node)
        yield from _node(card, node, right)
    elif keeper := status.get("keeper"):
        is_primary_up = card.above is not None and status["nodes"][card.above.name]["up"]
        streams = keeper["state"] == KeeperState.STREAMING and is_primary_up
        yield from _arrow(card, "streaming" if streams else "not receiving", streams=streams)
        yield from _keeper(card, keeper, right)


def _arrow(card: _Card, label: str, *, streams: bool) -> Iterator[str]:
    """Draw the arrow from the card's upstream, if it has one."""
    if card.above is None:
        return
    x, y = card.above.x + INDENT // 2, card.y + CARD // 2
    kind = "" if streams else " broken"
    yield f'<path class="wire{kind}" d="M{x} {card.above.y + card.above.height}V{y}H{card.x - 6}"/>'
    yield f'<path class="tip" d="M{card.x - 1} {y}l-7 -4v8z"/>'
    yield _text("small", card.x + 4, card.y - 9, label)


def _node_arrow(card: _Card, node: NodeStatus) -> Iterator[str]:
    """Draw the arrow to a standby, labelled with its lag."""
    streams = node["receiver"] == "streaming" and node["upstream_is_up"]
    streams = streams and node["replication_fault"] != Condition.NOT_STREAMING.value.fault
    behind_bytes = node["replay_lag_bytes"]
    lag = f"{size(behind_bytes)} behind" if behind_bytes else "up to date"
    lag = "not replaying" if node["replay_paused"] and not behind_bytes else lag
    if not (streams and node_lag(node)):
        lag = "lag unknown" if streams else "not receiving"
    how = ", synchronous" if node["synchronous"] else ""
    yield from _arrow(card, lag + how, streams=streams)


def _box(card: _Card, kind: str, right: int) -> str:
    bounds = f'x="{card.x}" y="{card.y}" width="{right - card.x}" height="{card.height}"'
    return f'<rect class="card {kind}" {bounds} rx="8"/>'


def _keeper(card: _Card, keeper: KeeperStatus, right: int) -> Iterator[str]:
    x, y = card.x + 12, card.y
    kind = "lost" if keeper["stopped"] else ""
    yield f'{_box(card, kind, right)}<g class="{kind}">'
    yield _text("name", x, y + 21, "keeper")
    yield _text("role", right - 12, y + 21, keeper["state"] if keeper["stopped"] else "WAL only")
    yield _text("small", x, y + 39, f"{size(keeper['used_bytes'])} on failoverd's host")
    yield "</g>"


def _node(card: _Card, node: NodeStatus, right: int) -> Iterator[str]:
    x, y = card.x, card.y
    is_primary = node["expected_primary"]
    lost = not node["up"] and _is_known(node) and not node["maintenance"]
    kind = "lost" if lost else "lead" if is_primary else ""
    yield _box(card, kind, right)
    if lost:
        yield f'<path class="cross" d="M{right - 22} {y + 30}l10 10m0 -10l-10 10"/>'
    yield f'<g class="{kind}">'
    room = right - x - 20
    role = "primary" if is_primary else "" if node["role"] == "unknown" else node["role"]
    yield _text("name", x + 12, y + 21, card.name, room - 70)
    yield _text("role", right - 12, y + 21, role)
    yield _text("small", x + 12, y + 39, node["address"], room - 16)
    if card.note:
        kind = "small" if node["job"] != "ok" or node["maintenance"] else "small ill"
        yield _text(kind, x + 12, y + 57, card.note, room)
    yield "</g>"


def _text(kind: str, x: float, y: int, text: str, room: float = WIDTH) -> str:
    """Draw text, shortened in the middle if it does not fit. The table shows it in full."""
    half = int(room / (9 if kind == "name" else 7)) // 2
    shown = text if len(text) <= 2 * half else f"{text[:half]}…{text[1 - half :]}"
    return f'<text class="{kind}" x="{x:.0f}" y="{y}">{escape(shown)}</text>'


def _applications(
    targets: Mapping[str, TargetStatus], cards: Sequence[_Card], right: int, primary: str | None
) -> Iterator[str]:
    """Draw a box for the applications, with an arrow to each node that they are directed to."""
    if not targets:
        return
    by = f"by {', '.join(targets)}"
    yield f'<rect class="card" x="1" y="1" width="{WIDTH - 2}" height="30" rx="8"/>'
    yield _text("", 13, 20, "Applications")
    yield _text("small role", WIDTH - 13, 20, by, WIDTH - 120)
    destinations = {node for target in targets.values() for node in target["leads_to"]}
    for card in reversed(cards):  # Draw the correct arrow on top of a wrong one.
        if card.name in destinations:
            kind = "led" if card.name == primary else "led astray"
            x, y = WIDTH - RAIL // 2 + 2, card.y + CARD // 2 - 10
            yield f'<path class="wire {kind}" d="M{x} 31V{y}H{right + 7}"/>'
            yield f'<path class="tip {kind}" d="M{right + 2} {y}l7 -4v8z"/>'


ROW, PLOT, LABEL = 72, 40, 20


def last_hours(recent: RecentSeries, status: Status, incidents: Sequence[IncidentSummary]) -> str:
    """Draw charts of the last hours: test write latency, standby lag, and who was primary."""
    series: Mapping[str, Sequence[float | None]] = recent["series"]
    write = ("Test write", series.get(WRITE, ()), 20.0, lambda ms: f"{ms:.0f} ms")
    rows = [write] if WRITE in series else []
    rows += [(f"Lag of {n}", series[n], 1 << 20, size) for n in status["nodes"] if n in series]
    parts = [
        part
        for number, (label, values, least, unit) in enumerate(rows)
        for part in _row(label, values, least, unit, number * ROW)
    ]
    if WRITE in series:
        parts += _failures(series.get(FAILED, ()))
    top = len(rows) * ROW
    parts += _primaries(recent, status, incidents, top)
    began = datetime.fromtimestamp(recent["until"] - recent["minutes"] * 60, UTC)
    parts.append(_text("small", 1, top + 60, f"{began:%H:%M} UTC"))
    parts.append(_text("small role", WIDTH - 1, top + 60, "now"))
    if WRITE in series and any(series.get(FAILED, ())):
        parts.append(f'<rect class="outage" x="110" y="{top + 50}" width="3" height="12"/>')
        parts.append(_text("small", 119, top + 60, "writes were down"))
    return _svg(
        "Charts of recent test write latency, replication lag and which node was the primary",
        top + 66,
        parts,
    )


def _row(
    label: str, values: Sequence[float | None], least: float, unit: Any, top: int
) -> Iterator[str]:
    """Draw one chart, with gaps where values are missing.

    The vertical axis ends at the highest value. The `least` parameter sets a minimum for that end.
    """
    highest = max((value for value in values if value is not None), default=0.0)
    scale = max(highest, least)
    bottom, step = top + LABEL + PLOT, WIDTH / (len(values) - 1)
    path, pen = "", "M"
    for place, value in enumerate(values):
        if value is None:
            pen = "M"
            continue
        y = bottom - PLOT * value / scale
        path += f"{pen}{place * step:.1f} {y:.1f}" + ("h0" if pen == "M" else "")
        pen = "L"
    extent = f"peak {unit(highest)}" + (f", scale {unit(scale)}" if scale > highest else "")
    yield _text("small", 1, top + 12, label, WIDTH - 7 * len(extent) - 7)
    yield _text("small role", WIDTH - 1, top + 12, extent)
    yield f'<path class="base" d="M0 {bottom}H{WIDTH}M0 {bottom - PLOT}H{WIDTH}"/>'
    yield f'<path class="curve" d="{path}"/>'


def _failures(values: Sequence[float | None]) -> Iterator[str]:
    """Mark each minute in which writes failed with a red bar on the write latency chart."""
    step = WIDTH / max(1, len(values) - 1)
    for place, value in enumerate(values):
        if value is not None:
            x = min(WIDTH - 3.0, max(0.0, place * step - 1.5))
            yield (
                f'<rect class="outage" x="{x:.1f}" y="{LABEL}" width="3" height="{PLOT}">'
                "<title>Writes were down</title></rect>"
            )


def _primaries(
    recent: RecentSeries, status: Status, incidents: Sequence[IncidentSummary], top: int
) -> Iterator[str]:
    """Draw a bar that shows which node was the primary when, since this daemon started."""
    yield _text("small", 1, top + 12, "Primary")
    lasts_s = recent["minutes"] * 60
    right, name = float(WIDTH), status["primary"]
    start = WIDTH * (1 - recent["observed"] / recent["minutes"])
    for incident in [*(incident for incident in incidents if incident["new_primary"]), None]:
        left = start
        if incident is not None:
            ago_s = recent["until"] - datetime.fromisoformat(incident["ended"]).timestamp()
            # Give the bar a minimum width, so that a node that was just promoted is visible.
            left = min(max(start, WIDTH * (1 - ago_s / lasts_s)), right - 6)
        width = right - left - 2
        if name and width > 0:
            yield (
                f'<rect class="reign" x="{left + 1:.1f}" y="{top + 20}" width="{width:.1f}"'
                f' height="22" rx="4"><title>{escape(name)}</title></rect>'
            )
            if width > 9 * len(name):
                yield _text("small", left + 8, top + 35, name)
        if incident is None or left <= start:
            return
        right, name = left, incident["old_primary"]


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
    fits = fits and not status.get("next_steps")  # The steps come before any explanation.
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
    if (synchronous := status.get("synchronous")) is not None:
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
    if steps := status.get("next_steps"):
        heading = escape(steps_heading(status) or "What to do")
        items = "".join(_step(number, step) for number, step in enumerate(steps, start=1))
        yield f'<div class="box" role="alert"><strong>{heading}</strong><ol>{items}</ol></div>'


def _step(number: int, step: NextStepStatus) -> str:
    """Render a step, with its command on one scrolling line. JavaScript reveals the copy button."""
    text = _with_commands(" ".join(filter(None, (step["summary"], step["detail"], step["risk"]))))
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
    if not shown.incidents:
        return
    last, is_open = shown.incidents[0], has_open_incident(shown.status)
    if is_open and last["outcome"] != UNDER_WAY:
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

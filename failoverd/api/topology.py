"""Draw the replication topology for the status page, as SVG."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass

from failoverd.api.svg import WIDTH, svg, svg_text
from failoverd.core.diagnosis.standby_condition import Condition
from failoverd.core.facts.keeper import KEEPER, KeeperState
from failoverd.observability.documents import KeeperStatus, NodeStatus, Status, TargetStatus
from failoverd.observability.incident_text import what_happened_to
from failoverd.observability.node_table import RUNNING, node_lag, node_state
from failoverd.text import size

CARD, NOTE, GAP, ARROW, INDENT, DEEPEST = 50, 18, 14, 32, 24, 4


RAIL = 26
"""The width of the topology diagram's right margin, which holds the applications' arrows."""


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
    return svg(label, height, [*_applications(targets, cards, right, status["primary"]), *parts])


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
    yield svg_text("small", card.x + 4, card.y - 9, label)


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
    yield svg_text("name", x, y + 21, "keeper")
    yield svg_text("role", right - 12, y + 21, keeper["state"] if keeper["stopped"] else "WAL only")
    yield svg_text("small", x, y + 39, f"{size(keeper['used_bytes'])} on failoverd's host")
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
    seen_role = "" if node["role"] == "unknown" else node["role"]
    role = "primary" if is_primary and not node["being_replaced"] else seen_role
    yield svg_text("name", x + 12, y + 21, card.name, room - 70)
    yield svg_text("role", right - 12, y + 21, role)
    yield svg_text("small", x + 12, y + 39, node["address"], room - 16)
    if card.note:
        kind = "small" if node["job"] != "ok" or node["maintenance"] else "small ill"
        yield svg_text(kind, x + 12, y + 57, card.note, room)
    yield "</g>"


def _applications(
    targets: Mapping[str, TargetStatus], cards: Sequence[_Card], right: int, primary: str | None
) -> Iterator[str]:
    """Draw a box for the applications, with an arrow to each node that they are directed to."""
    if not targets:
        return
    by = f"by {', '.join(targets)}"
    yield f'<rect class="card" x="1" y="1" width="{WIDTH - 2}" height="30" rx="8"/>'
    yield svg_text("", 13, 20, "Applications")
    yield svg_text("small role", WIDTH - 13, 20, by, WIDTH - 120)
    destinations = {node for target in targets.values() for node in target["leads_to"]}
    for card in reversed(cards):  # Draw the correct arrow on top of a wrong one.
        if card.name in destinations:
            kind = "led" if card.name == primary else "led astray"
            x, y = WIDTH - RAIL // 2 + 2, card.y + CARD // 2 - 10
            yield f'<path class="wire {kind}" d="M{x} 31V{y}H{right + 7}"/>'
            yield f'<path class="tip {kind}" d="M{right + 2} {y}l7 -4v8z"/>'

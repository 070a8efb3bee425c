"""Generates docs/metrics.md from the metric definitions."""

from failoverd.observability.daemon_metrics import DaemonMetrics
from failoverd.observability.metrics import METRICS
from tests.docs.configuration_page import linked

HEAD = """\
# Metrics

The daemon serves these metrics at `GET /metrics`. [Monitoring](monitoring.md) describes the alert
rules and the dashboard that use them. A *poll* is one round of probes of all nodes.

Counters start at zero whenever the daemon starts, unless the table says otherwise. To fetch only
some metrics, name each one, as in
`/metrics?name[]=failoverd_ready`.

| name | type | labels | meaning |
|---|---|---|---|"""


def page() -> str:
    rows = [
        (metric.name, metric.kind, ("cluster", *metric.labels), metric.meaning)
        for metric in METRICS
    ]
    daemon = DaemonMetrics()
    daemon.notifying("")
    for family in daemon.registry.collect():
        if family.name.startswith("failoverd_"):
            name = family.name + ("_total" if family.type == "counter" else "")
            labels = tuple(label for label in family.samples[0].labels if label != "le")
            rows.append((name, family.type, labels, family.documentation))
    lines = [HEAD]
    for name, kind, labels, meaning in sorted(rows):
        shown = ", ".join(f"`{label}`" for label in labels) or "none"
        lines.append(f"| `{name}` | {kind} | {shown} | {linked(meaning)} |")
    return "\n".join([*lines, ""])

"""Collect the metrics that a scripted failover produces."""

import functools
from collections import Counter

from prometheus_client.parser import text_string_to_metric_families

from failoverd.core.reporting.step_report import report_step
from failoverd.observability.cluster_health import ClusterHealth
from failoverd.observability.cluster_metrics import ClusterMetrics
from failoverd.observability.daemon_metrics import DaemonMetrics
from failoverd.observability.exposition import exposition


class MetricsPage(DaemonMetrics):
    """The metrics of a daemon and its clusters, without the monitoring that feeds them."""

    def __init__(self):
        super().__init__()
        self.clusters = {}

    def add(self, name, policy, transitions=None, failovers=None):
        health = ClusterHealth(policy)
        self.clusters[name] = ClusterMetrics(name, health, Counter(transitions), Counter(failovers))
        return self.clusters[name]

    def stepped(self, name, event, after, report, now, policy):
        cluster = self.clusters.get(name) or self.add(name, policy)
        cluster.health.stepped(event, after, now, policy)
        cluster.stepped(event, report)

    def chunks(self, wanted=()):
        return exposition(self, lambda: list(self.clusters.values()), wanted)

    def text(self, wanted=()):
        return b"".join(self.chunks(wanted)).decode()


def told(story, metrics=None):
    """Return the metrics that a daemon would have after the scripted steps."""
    if metrics is None:
        metrics = MetricsPage()
        metrics.add("main", story.policy)
    main = metrics.clusters["main"]
    for before, event, after, _, now in story.steps:
        view = getattr(event, "view", None)
        for report in view.nodes.values() if view is not None else ():
            main.probed(report, before)
        step_report = report_step(before, event, after, story.policy)
        metrics.stepped("main", event, after, step_report, now, story.policy)
    return metrics


def served(metrics):
    """Return the value of every sample, keyed by name and labels."""
    return {
        (sample.name, frozenset(sample.labels.items())): sample.value
        for sample in samples(metrics.text())
    }


def samples(text):
    """Return the samples of an exposition."""
    return [sample for line in text.split("\n") for sample in _parse_line(line)]


@functools.lru_cache(maxsize=20_000)
def _parse_line(line):
    """Parse one line. The parser is slow, and most lines are the same in every scrape."""
    return [sample for family in text_string_to_metric_families(line) for sample in family.samples]

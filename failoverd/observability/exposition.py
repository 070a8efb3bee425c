"""Write the metrics in Prometheus's text format.

prometheus_client formats the daemon's own metrics. Cluster metrics are formatted here: 200 clusters
produce 185,000 lines every 15 s, and the library is more than ten times slower per line. Source:
prometheus.io/docs/instrumenting/exposition_formats.
"""

import itertools
from collections.abc import Callable, Collection, Iterator, Sequence
from functools import lru_cache

from prometheus_client import generate_latest
from prometheus_client.utils import floatToGoString

from failoverd.observability.cluster_metrics import BUCKETS, ClusterMetrics, Durations
from failoverd.observability.daemon_metrics import DaemonMetrics
from failoverd.observability.metrics import METRICS, Labels, Metric, Value

_HISTOGRAM = "".join(
    [f'NAME_bucketSERIES,le="{bound}"}} %s\n' for bound in (*map(float, BUCKETS), "+Inf")]
    + [f"NAME_{end}SERIES}} %s\n" for end in ("count", "sum")]
)
"""A template for all lines of one histogram. Histograms make up half of the output."""

_ENDS = ("", "_bucket", "_count", "_sum")
"""The suffixes of a histogram's series names."""


def exposition(
    daemon: DaemonMetrics,
    clusters: Callable[[], Sequence[ClusterMetrics]],
    wanted: Collection[str] = (),
) -> Iterator[bytes]:
    """Yield the metrics in Prometheus text format, in small chunks.

    Each chunk takes under a millisecond to build, which keeps the event loop responsive. The
    parameter `wanted` selects metrics by their name or a series name. If it is empty, all are
    included. `clusters` is called for each metric, because a reload may happen between chunks.
    """
    names = {name.removesuffix(end) for name in wanted for end in _ENDS}
    for metric in METRICS:
        if wanted and metric.name not in names:
            continue
        yield f"# HELP {metric.name} {metric.meaning}\n".encode()
        yield f"# TYPE {metric.name} {metric.kind}\n".encode()
        for cluster in clusters():
            yield _text(metric, cluster).encode()
    own = daemon.registry
    series = {name + end for name in names for end in _ENDS}
    yield generate_latest(own.restricted_registry(series) if wanted else own)


def _text(metric: Metric, cluster: ClusterMetrics) -> str:
    name, samples = _escaped(cluster.name), tuple(metric.samples(cluster))
    if metric.kind != "histogram":
        write = _lines if len(samples) < MANY_LINES else _remembered_lines
        return name.join(write(metric.name, metric.labels, samples))
    return "".join(
        (f'{{cluster="{name}"{_labels(metric.labels, values)}').join(
            _histogram_lines(metric.name, tuple(took.counts), took.total_s)
        )
        for values, took in samples
        if isinstance(took, Durations)
    )


def _lines(name: str, labels: Labels, samples: tuple[tuple[Labels, Value], ...]) -> list[str]:
    """Format a metric in Prometheus's text format, as fragments without the cluster's name.

    The caller joins the fragments with that name, which gives each line its `cluster` label.
    """
    parts = [""]
    for values, value in samples:
        parts[-1] += f'{name}{{cluster="'
        parts.append(f'"{_labels(labels, values)}}} {_number(value)}\n')
    return parts


MANY_LINES = 5
_remembered_lines = lru_cache(2048)(_lines)
"""A cached version of `_lines`, which formats a metric as Prometheus text.

It is used for metrics with many lines, which rarely differ between scrapes or between clusters.
"""


@lru_cache(64)
def _histogram_lines(name: str, counts: tuple[int, ...], total_s: float) -> list[str]:
    """Format a histogram in Prometheus's text format, as a list of fragments without labels.

    The caller joins the fragments with the labels of one series, such as `{cluster="main"`.
    Histograms with the same values can therefore share the cached fragments.
    """
    cumulative = [*map(_number, itertools.accumulate(counts))]
    lines = _HISTOGRAM % (*cumulative, cumulative[-1], _number(total_s))
    return lines.replace("NAME", name).split("SERIES")


@lru_cache(4096)
def _labels(names: Labels, values: Labels) -> str:
    return "".join(f',{name}="{_escaped(text)}"' for name, text in zip(names, values, strict=True))


@lru_cache(4096)
def _escaped(value: str) -> str:
    return value.replace("\\", r"\\").replace("\n", r"\n").replace('"', r"\"")


@lru_cache(4096)
def _number(value: float) -> str:
    return str(floatToGoString(value))  # type: ignore[no-untyped-call]

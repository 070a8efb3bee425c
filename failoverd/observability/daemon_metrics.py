"""Defines the metrics of the daemon itself, which have no `cluster` label."""

import platform

import prometheus_client as prometheus

from failoverd import __version__
from failoverd.observability.cluster_metrics import BUCKETS
from failoverd.observability.log import DROPPED


class DaemonMetrics:
    """The metrics of one daemon."""

    def __init__(self) -> None:
        prometheus.disable_created_metrics()  # type: ignore[no-untyped-call]
        self.registry = own = prometheus.CollectorRegistry(auto_describe=True)
        prometheus.ProcessCollector(registry=own)
        prometheus.PlatformCollector(registry=own)
        own.register(DROPPED)
        prometheus.Gauge(
            "failoverd_build_info", "Versions; always 1.", ("version", "python"), registry=own
        ).labels(__version__, platform.python_version()).set(1)
        self.loop_lag = prometheus.Gauge(
            "failoverd_event_loop_lag_seconds",
            "Longest delay of the daemon's event loop in the last second.",
            registry=own,
        )
        self.round_late = prometheus.Histogram(
            "failoverd_round_late_seconds",
            "Delay in starting polls, across all clusters. Above 0.05 s the daemon is overloaded.",
            buckets=BUCKETS,
            registry=own,
        )
        self.notifications = prometheus.Counter(
            "failoverd_notifications",
            "Notifications by outcome: `told` (delivered), `failed` (one attempt; it is retried),"
            " `given_up` (still undelivered after a day), `dropped` (the queue was full).",
            ("target", "outcome"),
            registry=own,
        )
        self.notices_queued = prometheus.Gauge(
            "failoverd_notices_queued",
            "Notifications waiting to be delivered, as of the last delivery attempt.",
            ("target",),
            registry=own,
        )
        self._reloads = prometheus.Counter(
            "failoverd_config_reloads",
            "Configuration reloads. `refused` means that nothing was changed.",
            ("outcome",),
            registry=own,
        )
        self._reloaded_at = prometheus.Gauge(
            "failoverd_last_config_reload_success_timestamp_seconds",
            "Unix time of the last successful reload; 0 if there was none since the start.",
            registry=own,
        )
        for outcome in ("ok", "refused"):
            self._reloads.labels(outcome)

    def notifying(self, target: str) -> None:
        """Create the metric series for a notification target, so that they start at 0."""
        for outcome in ("told", "failed", "given_up", "dropped"):
            self.notifications.labels(target, outcome)
        self.notices_queued.labels(target)

    def reloaded(self, *, ok: bool, at: float) -> None:
        """Count a reload of the configuration, as either successful or refused."""
        self._reloads.labels("ok" if ok else "refused").inc()
        if ok:
            self._reloaded_at.set(at)

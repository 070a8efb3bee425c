"""Counts one cluster's steps and probes for its metrics."""

from bisect import bisect_left
from collections import Counter, defaultdict
from collections.abc import Mapping
from dataclasses import dataclass, field

from failoverd.core.facts.cluster import Look, NodeReport, Outcome, SyncBypass
from failoverd.core.facts.values import Instant, NodeName
from failoverd.core.policy import Policy
from failoverd.core.reporting.bypassed_commits import with_unflushed
from failoverd.core.reporting.journal_entry import EntryKind, IncidentOutcome, JournalEntry
from failoverd.core.reporting.step_incident import salvaged_bytes_of
from failoverd.core.reporting.step_report import StepReport
from failoverd.core.reporting.synchronous import bytes_from_keeper
from failoverd.core.state.effects import Fence, MeasureLoss, Redirect, Salvage
from failoverd.core.state.events import Event, Replied, Trigger
from failoverd.core.state.machine import Machine
from failoverd.core.state.results import EffectFailed, LossMeasured, Salvaged
from failoverd.core.state.states import StateName
from failoverd.observability.cluster_health import ClusterHealth
from failoverd.observability.documents import EndToEndStatus, ReadersStatus
from failoverd.observability.incident_summary import UNDER_WAY

BUCKETS = (0.005, 0.01, 0.025, 0.05, 0.1, 0.2, 0.3, 0.5, 0.75, 1, 2, 5, 10, 30, 60, 120, 300)

STEPS: Mapping[StateName, str] = {
    StateName.SUSPECT: "detect",
    StateName.FENCING: "fence",
    StateName.ELECTING: "elect",
    StateName.SALVAGING: "salvage",
    StateName.PROMOTING: "promote",
    StateName.CONFIRMING: "confirm",
    StateName.SETTLING: "redirect",
    StateName.REVERTING: "revert",
}

LOOKS = ("held", "fresh", "write", "host", "local_socket", "reach_primary")


def _looks_of(report: NodeReport) -> tuple[Look, ...]:
    """Return the result of each probe of one node, ordered like the probe names in `LOOKS`."""
    host = report.host
    return (
        report.held,
        report.fresh,
        report.write,
        host.look,
        host.local_socket,
        report.reach_primary,
    )


class Durations:
    """A histogram of durations in seconds, with the bounds in `BUCKETS`."""

    __slots__ = ("counts", "total_s")

    def __init__(self) -> None:
        self.counts = [0] * (len(BUCKETS) + 1)
        self.total_s = 0.0

    def observe(self, seconds: float) -> None:
        self.counts[bisect_left(BUCKETS, seconds)] += 1
        self.total_s += seconds


@dataclass(slots=True)
class ClusterMetrics:
    """The counters of one cluster, since this daemon began to monitor it."""

    name: str
    health: ClusterHealth
    transitions: Counter[tuple[str, str, str]] = field(default_factory=Counter)
    """The number of state changes in the journal, by old state, new state and trigger."""
    failovers: Counter[tuple[str, str]] = field(default_factory=Counter)
    """The number of failovers in the journal, by trigger and outcome."""
    last_incident: tuple[str, str, str] | None = None
    """The number, trigger and outcome of the latest incident."""
    last_cause: tuple[str, str] | None = None
    """The primary and its diagnosis when the latest failover began. A switchover has none."""
    leads: bool = True
    readers: Mapping[str, ReadersStatus] = field(default_factory=dict)
    end_to_end: EndToEndStatus | None = None
    looks: dict[NodeName, tuple[NodeReport, Machine]] = field(default_factory=dict)
    """The latest probe results of each node, with the cluster state at the time of that probe."""

    entered_at: float = 0.0
    last_failover: float = 0.0
    wal_lost_bytes: int = 0
    wal_lost_exact: bool = False
    wal_salvaged_bytes: int = 0
    keeper_salvaged_bytes: int = 0
    split_brains: int = 0
    failover_took: Durations = field(default_factory=Durations)
    step_took: defaultdict[str, Durations] = field(default_factory=lambda: defaultdict(Durations))
    look_took: defaultdict[tuple[str, str], Durations] = field(
        default_factory=lambda: defaultdict(Durations)
    )
    """Histograms of probe durations, by node and kind of probe."""
    failed_looks: Counter[tuple[str, str, str]] = field(default_factory=Counter)
    """The number of failed probes, by node, kind of probe and outcome."""
    fences: Counter[tuple[str, str, str]] = field(default_factory=Counter)
    """The number of fencing attempts, by node, fencing method and outcome."""
    redirects: Counter[tuple[str, str]] = field(default_factory=Counter)
    """The number of attempts to redirect applications, by redirect target and outcome."""
    renewals: Counter[str] = field(default_factory=Counter)
    """Renewals of the dead-man switch, by outcome."""
    restarts: Counter[tuple[str, str]] = field(default_factory=Counter)
    """Completed restarts by node and role."""

    _began: Instant | None = None
    """When the failover in progress began, or None if there is none or its start was not seen."""
    _bypasses: tuple[SyncBypass, ...] = ()

    @property
    def machine(self) -> Machine:
        return self.health.machine

    @property
    def policy(self) -> Policy:
        return self.health.policy

    def stepped(self, event: Event, report: StepReport) -> None:
        """Update the counters after a step of the state machine, which `health` has taken in."""
        after, now = self.health.machine, self.health.now
        if after.last_confirmed is not None:
            self.last_failover = after.last_confirmed
        if (entry := report.entry) is None:
            return
        if entry.kind is EntryKind.TRANSITION:
            self.entered_at = now.wall
        self.split_brains += report.begins_split_brain
        if report.left_state_since is not None:
            self.transitions[entry.from_state, entry.to_state, entry.trigger] += 1
            if (step := STEPS.get(entry.from_state)) is not None:
                self.step_took[step].observe(max(0.0, now.monotonic - report.left_state_since))
        self._count_failover(report, entry)
        for result in entry.restarts:
            role = "primary" if result.as_primary else "standby"
            self.restarts[result.node, role] += not result.gave_up
        if isinstance(event, Replied):
            self._count_result(event)

    def _count_failover(self, report: StepReport, entry: JournalEntry) -> None:
        """Count a failover and record its duration.

        The duration is unknown if the daemon was restarted during the failover.
        """
        if report.begun_failover is not None:
            begun, old_primary, suspected_since = report.begun_failover
            self._began = self.health.now.monotonic if suspected_since is None else suspected_since
            self.last_incident = (str(begun.epoch), begun.trigger, UNDER_WAY)
            if begun.trigger is not Trigger.SWITCHOVER:
                self.last_cause = (old_primary or "", begun.diagnosis)
        if entry.outcome is None:
            return
        if (ended := report.open_failover) is not None:
            self.last_incident = (str(ended.epoch), ended.trigger, entry.outcome)
        self.failovers[entry.trigger, entry.outcome] += 1
        has_succeeded = entry.outcome is IncidentOutcome.SUCCEEDED
        if has_succeeded and entry.loss is not None:
            self.wal_lost_bytes, self.wal_lost_exact = entry.loss.lost_bytes, entry.loss.proven
            self._bypasses = entry.bypasses
        if has_succeeded and self._began is not None:
            self.failover_took.observe(max(0.0, self.health.now.monotonic - self._began))
        self._began = None

    def _count_result(self, event: Replied) -> None:
        match event.effect, event.result:
            case Fence(node=node), result:
                for tried in result.evidence.rungs:
                    self.fences[node, tried.rung, tried.outcome] += 1
            case Redirect(target=target), result if target:
                self.redirects[target, "failed" if isinstance(result, EffectFailed) else "led"] += 1
            case Salvage(), Salvaged():
                self.wal_salvaged_bytes += salvaged_bytes_of(event)
                self.keeper_salvaged_bytes += bytes_from_keeper(event)
            case MeasureLoss(), LossMeasured(loss=loss):
                # After a restart of the daemon, only the present settings are known.
                guarantee = self.machine.memory.promise
                bypasses = self._bypasses or (() if guarantee is None else guarantee.bypasses)
                self.wal_lost_bytes = loss.lost_bytes
                self.wal_lost_exact = with_unflushed(loss, bypasses).proven
            case _:
                pass

    def probed(self, report: NodeReport, machine: Machine) -> None:
        """Count the probes of one poll. `machine` is the cluster state before that poll."""
        name = report.name
        earlier = self.looks[name][0] if name in self.looks else NodeReport(name)
        self.looks[name] = report, machine
        for kind, look, last in zip(LOOKS, _looks_of(report), _looks_of(earlier), strict=True):
            # A report repeats the last result of a probe that runs less often.
            if look.began_at == last.began_at or look.outcome is Outcome.NOT_TRIED:
                continue
            key = name, kind
            self.look_took[key].observe(max(0.0, look.ended_at - look.began_at))
            if not look.ok:
                self.failed_looks[*key, look.outcome] += 1

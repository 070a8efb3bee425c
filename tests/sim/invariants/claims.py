"""Compares the report of each failover with what really happened in the simulated cluster."""

from collections.abc import Callable, Mapping

from failoverd.core.facts.cluster import Outcome
from failoverd.core.facts.values import NodeName, WallTime
from failoverd.core.reporting.journal_entry import IncidentOutcome, JournalEntry
from failoverd.core.reporting.recovery import Hold
from failoverd.core.state.states import StateName
from failoverd.observability.documents import IncidentSummary
from failoverd.observability.incident_summary import summary
from tests.sim.invariants.losses import Losses
from tests.sim.model.daemon import Daemon
from tests.sim.model.world import World

TOLERANCE_S = 1.0
"""Covers the sampling interval of the true state, and replies that are delayed on the network."""
SETTING_SEEN_S = 3.0
"""A change of `synchronous_standby_names` may go unnoticed for this long."""
UNSEEN = ("unreachable", "partitioned")
FAILED = ("crashed", "stopped", "hung", "unreachable")


class ClaimChecks:
    def __init__(self, world: World, fail: Callable[[str], None], losses: Losses) -> None:
        self.world = world
        self.fail = fail
        self.losses = losses
        self.records: dict[str, list[tuple[WallTime, JournalEntry]]] = {}
        """Each daemon's entries since it last left `watching`, with their true times."""
        self.ran_at: dict[NodeName, float] = {}
        """When each node's server last ran."""
        self.blind_at: dict[tuple[str, NodeName], float] = {}
        """When a node's server last ran while the daemon could not connect to it."""
        self.seen_at: dict[tuple[str, NodeName], float] = {}
        """When the daemon was last running and able to connect to the node."""

    def sample(self, d: Daemon, outcomes: Mapping[NodeName, Outcome]) -> None:
        for name, host in self.world.hosts.items():
            if host.runs and host.server.processes and not host.server.stopped:
                self.ran_at[name] = self.world.now
                if outcomes[name] is not Outcome.OK:
                    self.blind_at[d.name, name] = self.world.now
                elif d.alive:
                    self.seen_at[d.name, name] = self.world.now

    def journaled(self, d: Daemon, entry: JournalEntry) -> None:
        """Collect the entry, and check the report if the entry confirms a failover."""
        records = self.records.setdefault(d.name, [])
        ended = bool(records) and records[-1][1].outcome is not None
        if ended or entry.from_state in (StateName.WATCHING, StateName.STARTING):
            records.clear()
        records.append((WallTime(self.world.now), entry))
        if entry.outcome is not IncidentOutcome.SUCCEEDED or self.world.hands or self.world.lied:
            return
        report = summary(d.name, 0, tuple(records))
        if entry.old_primary is None or report["new_primary"] is None:
            return  # The election was held before a restart, or by another daemon.
        old, new = entry.old_primary, NodeName(report["new_primary"])
        if self.world.server(new).recovery:
            self.fail(f"the report names {new} as the new primary, but it is a standby")
        self._check_hold(old, entry.old_primary_hold)
        self._check_loss(d, old, new, report)
        saw_start = records[0][1].from_state is StateName.WATCHING
        if saw_start and not d.stalled:
            self._check_minimum(d, old, new, report)
            self._check_maximum(old, new, report)

    def _check_hold(self, old: NodeName, hold: Hold | None) -> None:
        server = self.world.server(old)
        if hold is Hold.STANDBY_SIGNAL and not (server.standby_signal or server.by_hand):
            self.fail(f"the report says that {old} has a standby.signal, but it has none")

    def _check_loss(self, d: Daemon, old: NodeName, new: NodeName, report: IncidentSummary) -> None:
        """Check "no data was lost" against the old primary's synchronous commits.

        The claim may rest on synchronous replication, which covers no other commits. `Losses`
        checks a claim that rests on the WAL against all of them.
        """
        _, numbers = self.losses.lost.get(new, (0, []))
        if not numbers or report["lost_bytes"] != 0 or not report["loss_proven"]:
            return
        known_until = self.seen_at.get((d.name, old), -1e9) - SETTING_SEEN_S
        lost = [
            commit.number
            for commit in self.world.acknowledged
            if commit.node == old
            and commit.number in numbers
            and commit.synchronous
            and commit.promised_since < known_until
        ]
        if lost:
            self.fail(f"the report says that nothing was lost, but {new} lacks commits {lost}")

    def _check_minimum(
        self, d: Daemon, old: NodeName, new: NodeName, report: IncidentSummary
    ) -> None:
        """Check the reported minimum outage against the gap between the two primaries' commits."""
        commits, least = self.world.acknowledged, report["outage_min_s"]
        # The outage may have begun with an earlier attempt, which was undone.
        began_at = min(self.records[d.name][0][0], self.world.now - (least or 0.0))
        was_blind = self.blind_at.get((d.name, old), -1e9) > began_at - 5.0
        if least is None or (was_blind and report["diagnosis"] not in UNSEEN):
            return  # The daemon cannot know when, during a partition, the primary really failed.
        until = self.world.now
        if report["diagnosis"] == "hung":
            # A hung primary may wake up while it is being fenced, which no probe can see.
            records = self.records[d.name]
            until = next((at for at, e in records if e.to_state is StateName.FENCING), until)
        # An outage can begin with hanging commits, which sessions that do not wait never notice.
        earlier = (c for c in reversed(commits) if c.node == old and not c.is_local)
        last = next((commit.at for commit in earlier if commit.at <= until), 0.0)
        # Commits that have hung since a promotion may flow once between two polls, unseen.
        since = self.world.server(old).promoted_at
        own = (c.at for c in commits if c.node == old and not c.is_local and c.at >= since)
        if 0 < since < last - d.policy.interval_s < next(own, 0.0):
            last = since
        promoted_at = self.world.server(new).promoted_at
        if self.records[d.name][-1][1].commits_hang:
            # The outage includes the time in which only sessions that do not wait can commit.
            commits = [commit for commit in commits if not commit.is_local]
        first = next((commit.at for commit in commits if commit.at >= promoted_at), self.world.now)
        if least > max(0.0, first - last) + self._tolerance_s:
            self.fail(f"the reported outage is at least {least} s, but was {first - last:.2f} s")

    def _check_maximum(self, old: NodeName, new: NodeName, report: IncidentSummary) -> None:
        """Check the reported maximum outage against the time for which neither primary ran."""
        most, promoted_at = report["outage_max_s"], self.world.server(new).promoted_at
        if most is None or report["diagnosis"] not in FAILED:
            return  # An operator may have replaced it before any probe could notice its failure.
        down_s = promoted_at - self.ran_at.get(old, promoted_at)
        if most < down_s - self._tolerance_s:
            self.fail(f"the reported outage is at most {most} s, but exceeded {down_s:.2f} s")

    @property
    def _tolerance_s(self) -> float:
        return TOLERANCE_S + 2 * max((*self.world.slow.values(), 0.0))

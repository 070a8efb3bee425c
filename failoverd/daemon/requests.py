"""Answers the requests that reach the daemon through its API or as signals."""

import asyncio
from collections.abc import Collection, Iterator, Mapping
from dataclasses import replace
from typing import Any

from failoverd import clock
from failoverd.core.diagnosis.diagnosis import Diagnosis
from failoverd.core.state.events import (
    Command,
    OperatorFailover,
    OperatorRestarts,
    OperatorSwitchover,
    Order,
    Trigger,
)
from failoverd.core.state.machine import Machine
from failoverd.core.state.states import StateName, name_of
from failoverd.daemon import candidate_file
from failoverd.daemon.clusters import Clusters
from failoverd.daemon.dry_run import check_warnings, dry_run_document, shortfall_warnings
from failoverd.daemon.dry_run_queries import inventory_now, wal_consumers, wal_shortfalls
from failoverd.daemon.notifications.notices import refused_signal_notice
from failoverd.daemon.supervisor import Supervisor
from failoverd.effects.rolling_restart import read_next_starts
from failoverd.observability.differences import differences_document
from failoverd.observability.documents import (
    CandidateComparison,
    Differences,
    LoadedFile,
    Readiness,
    RecentSeries,
    RestartPlan,
    Status,
)
from failoverd.observability.exposition import exposition
from failoverd.observability.rolling_restart import restart_plan_document
from failoverd.observability.status_document import latest_readiness


class Requests:
    """The daemon as the API sees it: its `Source` of documents and its `DaemonControl`."""

    def __init__(self, clusters: Clusters) -> None:
        self._clusters = clusters
        self._monitored, self._services = clusters.monitored, clusters.services
        self.incidents, self.live = clusters.services.incidents, clusters.services.live

    # Views of what the daemon knows.

    def clusters(self) -> tuple[str, ...]:
        return tuple(sorted(self._monitored))

    def status(self, cluster: str) -> Status:
        return self._monitored[cluster].status()

    def machine_of(self, cluster: str) -> Machine:
        return self._clusters.machine_of(cluster)

    def ready(self, cluster: str) -> bool:
        """Return whether the cluster is under normal monitoring and the daemon can observe it."""
        machine = self.machine_of(cluster)
        watching = name_of(machine.state) is StateName.WATCHING
        return watching and machine.diagnosis not in (None, Diagnosis.BLIND)

    def metrics(self, wanted: Collection[str] = ()) -> Iterator[bytes]:
        clusters = self._monitored.values()
        for cluster in clusters:
            cluster.prepare_scrape()
        return exposition(self._services.metrics, lambda: [c.metrics for c in clusters], wanted)

    def recent(self, cluster: str) -> RecentSeries:
        """Return the last hours of the cluster's history, for the status page's charts."""
        return self._monitored[cluster].recent.document(clock.now())

    # Questions that probe the nodes, and change nothing.

    async def check(self, cluster: str) -> Readiness:
        """Run the readiness checks now and return their results."""
        monitored = self._monitored[cluster]
        supervisor, readiness = monitored.supervisor, monitored.readiness
        await supervisor.replication_password.update()
        await asyncio.gather(readiness.look_now(), supervisor.end_to_end.look_now())
        readiness.judge()
        option = f" --cluster {cluster}" if len(self._monitored) > 1 else ""
        return latest_readiness(monitored.health, clock.monotonic(), option)

    async def diff(self, cluster: str) -> Differences:
        """Compare each standby with the primary now."""
        readiness = self._monitored[cluster].readiness
        await readiness.look_now()
        return differences_document(readiness.survey())

    async def rehearsal(self, cluster: str, order: Order) -> Mapping[str, Any]:
        """Return what an operator's command would do now, without running it."""
        supervisor, health = self._monitored[cluster].supervisor, self._monitored[cluster].health
        inventory, consumers = await asyncio.gather(
            inventory_now(supervisor), wal_consumers(supervisor)
        )
        machine, policy = supervisor.machine, supervisor.policy
        plan = dry_run_document(
            machine, clock.now(), policy, supervisor.nodes, order, inventory, consumers
        )
        candidate = plan["election"] and plan["election"]["candidate"]
        plan["warnings"] += check_warnings(
            machine, health.checks, candidate, is_switchover=isinstance(order, OperatorSwitchover)
        )
        if candidate and isinstance(order, OperatorSwitchover):
            shortfalls = await wal_shortfalls(supervisor, candidate)
            plan["warnings"] += shortfall_warnings(candidate, shortfalls)
        return plan

    async def restart_plan(self, cluster: str, command: OperatorRestarts) -> RestartPlan:
        """Return what `failoverd restart` would do now, without running it."""
        supervisor = self._monitored[cluster].supervisor
        command = await _with_next_starts(command, supervisor)
        return restart_plan_document(supervisor.machine, command, supervisor.policy)

    # Commands.

    async def submit(self, cluster: str, command: Command) -> str | None:
        """Submit a command. Return None once it is applied, or the refusal reason."""
        if cluster not in self._monitored:
            names = ", ".join(self.clusters())
            return f"unknown cluster {cluster!r}; configured clusters: {names}"
        supervisor, services = self._monitored[cluster].supervisor, self._services
        services.tasks.hurry(cluster)
        if isinstance(command, OperatorRestarts):
            command = await _with_next_starts(command, supervisor)
        refused = await supervisor.submit(command)
        services.audit.command(cluster, command, refused, clock.wall())
        is_signal = isinstance(command, OperatorFailover) and command.trigger is Trigger.SIGNAL
        if refused is not None and is_signal and supervisor.leadership.standing.leads:
            services.notifications.note(refused_signal_notice(cluster, supervisor.machine, refused))
        return refused

    def note_signal(self, cluster: str, signal: str, refused: str | None) -> None:
        """Keep a signal's refusal for the status, because its sender gets no answer."""
        if cluster in self._monitored:  # A reload may have removed it in the meantime.
            self._monitored[cluster].note_signal(signal, refused)

    # The configuration.

    async def loaded_file(self) -> LoadedFile:
        return await asyncio.to_thread(candidate_file.loaded_file, self._services.path)

    async def compare(self, text: str) -> CandidateComparison:
        return await self._clusters.compare(text)

    async def reload(self, by: str) -> str | None:
        return await self._clusters.reload(by)


async def _with_next_starts(command: OperatorRestarts, supervisor: Supervisor) -> OperatorRestarts:
    """Add to the command what a restart would change on each host, and what a switchover loses."""
    starts, inventory = await asyncio.gather(
        read_next_starts(supervisor.effect_context()), inventory_now(supervisor)
    )
    return replace(command, next_starts=starts, inventory=inventory)

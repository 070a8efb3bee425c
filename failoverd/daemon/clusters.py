"""Keeps the set of monitored clusters in step with the configuration.

A reload adds, removes and changes clusters atomically. Clusters whose configuration is unchanged
keep running undisturbed.
"""

import asyncio
import functools
from collections.abc import Mapping
from pathlib import Path

from failoverd import clock
from failoverd.api.haproxy_agent import ports_of, serve_agent_checks
from failoverd.api.health_checks import serve_health_checks
from failoverd.config.document import ConfigurationErrors
from failoverd.config.encryption import awaits_conversion
from failoverd.config.load import load
from failoverd.config.models import Cluster, Configuration, HealthChecks
from failoverd.core.state.machine import Machine
from failoverd.core.state.states import Blocked
from failoverd.daemon import candidate_file
from failoverd.daemon.cluster_tasks import ClusterTasks, Work, start_times
from failoverd.daemon.configuration_changes import (
    Changes,
    changes,
    unfinished_jobs,
    why_not_removed,
)
from failoverd.daemon.daemon_services import DaemonServices
from failoverd.daemon.monitored_cluster import MonitoredCluster
from failoverd.daemon.poll_schedule import sleep_until_beat
from failoverd.daemon.setting_records import Removals, why_not_dropped
from failoverd.daemon.supervisor import LET_GO_WITHIN_S
from failoverd.journal.errors import JournalError
from failoverd.journal.store import Journal
from failoverd.keeper.standing_order import withdraw_orders
from failoverd.observability import log
from failoverd.observability.documents import CandidateComparison

LAG_EVERY_S = 1.0

JOURNAL_STEP_S, JOURNAL_PAUSE_S = 0.05, 10.0
"""Delay between journal maintenance steps, and the delay after a step that found no work."""

FRESH_PROBES_S = 3.0
"""How long a reload waits for the probes to show that an operator has just undone a setting."""

STALLED_S = 30.0


class Clusters:
    """Starts, reloads and stops the monitoring of all clusters."""

    def __init__(self, configuration: Configuration, path: Path, journal: Journal) -> None:
        self._configuration = configuration
        self.monitored: dict[str, MonitoredCluster] = {}
        self._tasks = ClusterTasks(self._forget_removed_cluster)
        self.services = DaemonServices(
            configuration, path, journal, self._tasks, self.monitored.keys()
        )
        for name, section in configuration.clusters.items():
            self.monitored[name] = MonitoredCluster(name, section, self.services)
        self._stopping = False
        self._reloading = asyncio.Lock()

    async def run(self) -> None:
        """Monitor all clusters, and return when the monitoring of every one has stopped."""
        self.services.records.warn_of_abandoned_clusters()
        self._end_keepers_of_removed_clusters()
        async with asyncio.TaskGroup() as group:
            background = [
                group.create_task(work)
                for work in (
                    self._report_lag(),
                    self._maintain_journal(),
                    self.services.shared.journal_disk.watch(self.services.journal.directory),
                    self.services.notifications.run(),
                    self.services.leadership.run(),
                )
            ]
            self._tasks.group = group
            self._begin(tuple(self.monitored))
            await self._tasks.until_all_are_over()
            for task in background:
                task.cancel()
        await self.services.close()

    def _begin(self, names: tuple[str, ...]) -> None:
        """Start monitoring these clusters, a short time apart to spread the load.

        A cluster in a failover starts immediately. So does every cluster if the daemon is stopping.
        """
        clusters = self.monitored
        at_once = {n for n in names if self._stopping or clusters[n].supervisor.in_procedure}
        for name, after_s in start_times(names, frozenset(at_once)):
            watch, readiness = clusters[name].supervisor.run, clusters[name].readiness.run
            self._tasks.begin(name, watch, readiness, self._balancer_checks(name), after_s)

    def _balancer_checks(self, name: str) -> Work:
        """Return a function that answers load balancers' agent and health checks for a cluster."""
        section, machine = self.monitored[name].section, functools.partial(self.machine_of, name)
        checks = section.health_checks or self.services.records.lingering_checks.get(name)

        async def serve() -> None:
            async with asyncio.TaskGroup() as group:
                group.create_task(serve_agent_checks(ports_of(section), machine))
                group.create_task(serve_health_checks(checks, machine))

        return serve

    def _end_keepers_of_removed_clusters(self) -> None:
        withdraw_orders(self._configuration.daemon.state_dir, except_for=self.monitored)

    def _forget_removed_cluster(self, name: str) -> None:
        """Forget a cluster that was removed from the configuration. Its journal is kept."""
        if not self.monitored[name].is_leaving:
            return
        cluster = self.monitored.pop(name)
        cluster.close()
        self._end_keepers_of_removed_clusters()
        unfinished = ", ".join(unfinished_jobs(cluster.supervisor.machine))
        if unfinished:
            log.logger().warning(
                f"stopped monitoring; pending actions were not carried out: {unfinished}",
                cluster=name,
            )
        else:
            log.logger().info(
                "stopped monitoring this cluster, because it was removed from the configuration",
                cluster=name,
            )

    async def _report_lag(self) -> None:
        while True:
            began = clock.monotonic()
            due = await sleep_until_beat(LAG_EVERY_S)
            late_s = clock.monotonic() - due
            self.services.metrics.loop_lag.set(
                max(late_s, self.services.shared.lag.worst_since(began))
            )
            for cluster in self.monitored.values():
                cluster.supervisor.leadership.log_standing()

    async def _maintain_journal(self) -> None:
        """Prune old records between journal writes, but never during a failover."""
        while True:
            more = not self._failover_in_progress and await self.services.journal.keep_up()
            await asyncio.sleep(JOURNAL_STEP_S if more else JOURNAL_PAUSE_S)

    @property
    def _failover_in_progress(self) -> bool:
        return any(
            cluster.supervisor.in_procedure and not isinstance(self.machine_of(name).state, Blocked)
            for name, cluster in self.monitored.items()
        )

    def request_stop(self, *, is_restart: bool = False) -> None:
        self._stopping = True
        self._tasks.cancel_readiness_checks()
        for name in self.monitored:
            self._stop_cluster(name, is_restart=is_restart)

    def _stop_cluster(self, name: str, *, is_restart: bool = False) -> None:
        self._tasks.hurry(name)
        self.monitored[name].supervisor.request_stop(is_restart=is_restart)

    @property
    def in_procedure(self) -> bool:
        return any(cluster.supervisor.in_procedure for cluster in self.monitored.values())

    def alive(self) -> bool:
        """Return whether every cluster's monitoring loop ran recently, for systemd's watchdog."""
        oldest = clock.monotonic() - STALLED_S
        return all(
            cluster.supervisor.stepped_at > oldest
            for name, cluster in self.monitored.items()
            if self._tasks.has_begun(name)
        )

    def machine_of(self, cluster: str) -> Machine:
        return self.monitored[cluster].supervisor.machine

    # Reloading.

    async def compare(self, text: str) -> CandidateComparison:
        """Return what a reload of this text would do. Raises ConfigurationErrors."""
        candidate = await asyncio.to_thread(load, Path("text"), check_files=False, text=text)
        file_errors = await asyncio.to_thread(candidate_file.file_errors, text)
        async with self._reloading:
            running = self._configuration
            removals = await asyncio.to_thread(self.services.records.removals, candidate)
            machines = {name: self.machine_of(name) for name in running.clusters}
            same_daemon = candidate.model_copy(update={"daemon": running.daemon})
            refusals = (
                file_errors,
                self._reload_refusal(same_daemon, changes(running, candidate)),
                why_not_dropped(removals, running, candidate, machines),
            )
        return {
            "file": str(self.services.path.absolute()),
            "differences": await asyncio.to_thread(candidate_file.differences, running, candidate),
            "needs_restart": candidate.daemon != running.daemon,
            "reload_refusal": "\n".join(filter(None, refusals)) or None,
        }

    async def reload(self, by: str) -> str | None:
        """Reload the configuration atomically. Return None, or the reason for rejecting it."""
        async with self._reloading:
            refused = await self._reload()
        self.services.metrics.reloaded(ok=refused is None, at=clock.wall())
        self.services.audit.note(by, "reload", refused, clock.wall())
        return refused

    async def _reload(self) -> str | None:
        """Apply the configuration file, leaving unchanged clusters alone."""
        try:
            configuration = await asyncio.to_thread(load, self.services.path)
            sections, diff = configuration.clusters, changes(self._configuration, configuration)
            added = [
                await asyncio.to_thread(MonitoredCluster, n, sections[n], self.services)
                for n in diff.added
            ]
        except (ConfigurationErrors, JournalError) as error:
            return str(error)
        removals = await asyncio.to_thread(self.services.records.removals, configuration)
        trap = await self._trap_left_by(removals, configuration)
        refused = self._reload_refusal(configuration, diff) or trap
        if refused is not None:
            return refused
        setups = {
            name: self.monitored[name].setup_for(sections[name], self.machine_of(name).memory)
            for name in sections
            if name in diff.changed or self._has_been_converted(name, sections[name])
        }
        before, self._configuration = self._configuration, configuration
        self.services.reconfigure(configuration)
        for name in diff.removed:
            self.monitored[name].is_leaving = True
        self.monitored.update((cluster.name, cluster) for cluster in added)
        for name, section in sections.items():
            self.monitored[name].section = section
        self._begin(diff.added)
        for name, setup in setups.items():
            self.monitored[name].supervisor.reload(setup)
        log.logger().info(f"configuration reloaded: {diff}")
        lingering = self.services.records.lingering_checks
        await asyncio.to_thread(self.services.records.update, configuration, diff.removed)
        await self._move_balancer_checks(before, lingering)
        await self._remove(diff.removed)
        return None

    def _has_been_converted(self, name: str, section: Cluster) -> bool:
        cluster = self.monitored.get(name)
        if cluster is None or not cluster.supervisor.policy.awaits_encryption:
            return False
        return not awaits_conversion(section, cluster.stage_for(section))

    async def _trap_left_by(self, removals: Removals, configuration: Configuration) -> str | None:
        """Return why these settings cannot be removed yet, or None."""
        deadline = clock.monotonic() + FRESH_PROBES_S
        while True:
            machines = {name: self.machine_of(name) for name in self._configuration.clusters}
            refusal = why_not_dropped(removals, self._configuration, configuration, machines)
            if refusal is None or clock.monotonic() >= deadline:
                return refusal
            await asyncio.sleep(FRESH_PROBES_S / 15)

    def _reload_refusal(self, configuration: Configuration, diff: Changes) -> str | None:
        if self._stopping or self._tasks.group is None:
            return "the daemon is not running or is shutting down; nothing was changed"
        if configuration.daemon != self._configuration.daemon:
            return "changes to the daemon section need a restart of failoverd; nothing was changed"
        leaving = {name for name, cluster in self.monitored.items() if cluster.is_leaving}
        readded = ", ".join(sorted(leaving & configuration.clusters.keys()))
        if readded:
            return (
                f"{readded}: this cluster is still being removed, so reload again later; nothing"
                " was changed"
            )
        machines = {name: self.machine_of(name) for name in diff.removed}
        return why_not_removed(diff.removed, machines)

    async def _move_balancer_checks(
        self, before: Configuration, lingering: Mapping[str, HealthChecks]
    ) -> None:
        for name, new in self._configuration.clusters.items():
            old = before.clusters.get(name, new)
            served = ports_of(old), old.health_checks, lingering.get(name)
            wanted = (
                ports_of(new),
                new.health_checks,
                self.services.records.lingering_checks.get(name),
            )
            if served != wanted and not self._stopping:
                await self._tasks.replace_agent_checks(name, self._balancer_checks(name))

    async def _remove(self, names: tuple[str, ...]) -> None:
        """Stop monitoring these clusters.

        A failover that has just begun is finished first, in the background.
        """
        for name in names:
            self._stop_cluster(name)
        await self._tasks.until_gone(names, LET_GO_WITHIN_S + 1.0)
        await asyncio.sleep(0)

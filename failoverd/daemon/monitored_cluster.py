"""Builds the parts that monitor one cluster, and passes on what each of them observes.

The supervisor reports each step and probe here. From here they reach the cluster's health, its
metrics and readiness checks, the log, the notifications and the incident reports.
"""

import asyncio
from collections import Counter
from dataclasses import replace

from failoverd import clock
from failoverd.config.encryption import Stage, stage_of
from failoverd.config.models import Cluster
from failoverd.config.policy import certificate_files, failover_timing
from failoverd.config.replication import with_replication
from failoverd.core.diagnosis.memory import Memory
from failoverd.core.facts.cluster import NodeReport
from failoverd.core.policy import Mode, Policy
from failoverd.core.readiness.end_to_end import Reach
from failoverd.core.readiness.survey import Check, DaemonHostReadiness, Findings, Verdict
from failoverd.core.state.daemon_restart import restore_machine
from failoverd.core.state.events import Observed
from failoverd.core.state.machine import Machine
from failoverd.daemon.cluster_setup import ClusterSetup, cluster_setup
from failoverd.daemon.daemon_services import DaemonServices
from failoverd.daemon.dead_man_renewal import RenewalResult
from failoverd.daemon.end_to_end import ChangedResult
from failoverd.daemon.journaled_machine import StepDone
from failoverd.daemon.leadership.interface import leadership_document
from failoverd.daemon.maintained_settings import dropped_settings
from failoverd.daemon.notifications.notices import (
    StepNotices,
    end_to_end_notice,
    keeper_notices,
    log_keeper_notice,
    log_verdict_notice,
    verdict_notice,
)
from failoverd.daemon.notifications.verdict_watch import VerdictWatch
from failoverd.daemon.readiness import ReadinessInputs, ReadinessMonitor
from failoverd.daemon.single_instance import WatchedAlready
from failoverd.daemon.supervisor import Supervisor
from failoverd.journal.inherited import is_noted
from failoverd.observability import log
from failoverd.observability.cluster_health import ClusterHealth
from failoverd.observability.cluster_metrics import ClusterMetrics
from failoverd.observability.documents import RefusedSignal, Status
from failoverd.observability.recent_samples import RecentHours
from failoverd.observability.status_document import changes as changed_checks
from failoverd.observability.status_document import status_document
from failoverd.survey.probes import daemon_host_readiness

REFUSED_SIGNAL_S = 3600.0
"""How long the status shows that a signal was refused."""

READINESS = "readiness"
"""The value of the `kind` field in log lines about readiness checks.

Other log lines take their `kind` from the journal entry that they report.
"""


class MonitoredCluster:
    """Everything that the daemon keeps for one cluster. It is its supervisor's `Observer`."""

    def __init__(self, name: str, section: Cluster, services: DaemonServices) -> None:
        """Resume from the state in the journal. Raises JournalError if that cannot be read.

        This starts and registers nothing, because a reload runs it in a thread, and may be refused.
        """
        self.name, self._services = name, services
        self.section = section
        """The cluster's configuration. A cluster that is being removed keeps its last one."""
        self.is_leaving = False
        """Whether a reload has removed the cluster, which may first have to finish a failover."""
        self._is_closed = False
        journal, now = services.journal, clock.monotonic()
        latest, ago_s = journal.latest(name), journal.age_of_latest_s(name, clock.wall())
        machine = Machine(entered_at=now) if latest is None else restore_machine(latest, now, ago_s)
        last = services.incidents.latest(name)
        self._is_inherited = is_noted(journal.directory, name)
        setup = self.setup_for(section, machine.memory)
        leadership = services.leadership.leadership_of(name)
        self.supervisor = Supervisor(
            name, setup, machine, leadership, self, services.shared, self._findings
        )
        self.health = ClusterHealth(self.supervisor.policy, self._are_checks_current)
        inputs = ReadinessInputs(
            timing=lambda: failover_timing(self.section),
            accepted_differences=lambda: self.section.accept_differences,
            end_to_end_findings=lambda: self.supervisor.end_to_end.findings,
            probe_own_host=self._probe_own_host,
        )
        self.readiness = ReadinessMonitor(
            self.supervisor, self.health, inputs, self._log_changed_checks, self._log_broken_check,
            services.shared.pace,
        )  # fmt: skip
        self.metrics = ClusterMetrics(
            name,
            self.health,
            Counter(journal.transitions(name)),
            Counter(journal.failovers(name)),
            None if last is None else (str(last["id"]), last["trigger"], last["outcome"]),
        )
        self.recent = RecentHours(clock.monotonic())
        self._notices = StepNotices(name, self._is_one_of_several)
        self._verdict_watch = VerdictWatch()
        self._last_renewal = RenewalResult.ACKNOWLEDGED
        self._refused_signal: RefusedSignal | None = None

    def setup_for(self, section: Cluster, memory: Memory) -> ClusterSetup:
        services = self._services
        self._installations, self._moved = memory.installations, memory.moved
        self._system_identifier = memory.system_identifier
        stage = self.stage_for(section)
        return cluster_setup(self.name, section, services.settings, services.shared, memory, stage)

    def stage_for(self, section: Cluster) -> Stage:
        return stage_of(self.name, section, is_inherited=self._is_inherited)

    def _has_outdated_paths(self, memory: Memory) -> bool:
        """Return whether a probe or another daemon has found paths that the setup lacks.

        The paths of a cluster that was replaced, as by a major upgrade, are outdated too.
        """
        systems = {self._system_identifier, memory.system_identifier} - {None}
        is_known = memory.installations.items() <= self._installations.items()
        is_replaced = len(systems) > 1 and bool(self._installations)
        return not is_known or is_replaced or memory.moved != self._moved

    def close(self) -> None:
        """Release what the shared services hold for this cluster. Its journal is kept."""
        self._is_closed = True
        self._services.incidents.forget(self.name)
        self._services.locks.release(self.name)
        log.forget(self.name)

    # What the parts ask of each other.

    def _is_one_of_several(self) -> bool:
        return len(self._services.cluster_names) > 1

    def _findings(self) -> Findings:
        return self.readiness.findings()

    def _are_checks_current(self) -> bool:
        return self.readiness.is_of_now

    async def _probe_own_host(self) -> DaemonHostReadiness:
        services, settings, supervisor = self._services, self._services.settings, self.supervisor
        is_managed = supervisor.policy.synchronous_managed
        section = with_replication(self.section, settings, is_managed=is_managed)
        files = certificate_files(settings, section)
        readiness = await daemon_host_readiness(settings.state_dir, files, in_daemon=True)
        removed = await asyncio.to_thread(
            services.records.refresh, self.name, supervisor.machine, supervisor.policy
        )
        return await services.file.compare(self.name, replace(readiness, removed_settings=removed))

    def status(self) -> Status:
        """Return the status, judged as of now. The metrics are as of the latest step."""
        name, supervisor = self.name, self.supervisor
        now, standing = clock.now(), supervisor.leadership.standing
        last = self._services.incidents.latest_known(name)
        document = status_document(
            name, supervisor.machine, now, supervisor.policy, last, leads=standing.leads,
            health=self.health, is_one_of_several=self._is_one_of_several(),
        )  # fmt: skip
        if readers := supervisor.read_routing.status():
            document["readers"] = readers
        if end_to_end := supervisor.end_to_end.status():
            document["end_to_end"] = end_to_end
        if standing.kind == "none" and not standing.leads:
            document["headline"] = ("Another failoverd manages this cluster.", "")
        signal = self._refused_signal
        if signal and now.wall - signal["at"] < REFUSED_SIGNAL_S:
            document["refused_signal"] = signal
        return {**document, "leadership": leadership_document(standing)}

    def prepare_scrape(self) -> None:
        """Give the metrics the values that change between steps."""
        self.metrics.leads = self.supervisor.leadership.standing.leads
        self.metrics.readers = self.supervisor.read_routing.status()
        self.metrics.end_to_end = self.supervisor.end_to_end.status()

    # What the parts have observed.

    def stepped(self, step: StepDone) -> None:
        """Pass a step on. An error in one kind of output does not keep back the others."""
        name, services, policy = self.name, self._services, self.supervisor.policy
        event, after, report = step.event, step.after, step.report
        if self._has_outdated_paths(after.memory):
            self.supervisor.reload(self.setup_for(self.section, after.memory))
        services.records.follow(name, after)
        has_peers = services.settings.leadership.kind != "none"
        if has_peers and report.dropped_duties is not None:
            services.records.inherit(name, dropped_settings(report.dropped_duties))
        if report.ends_start:
            services.tasks.arrived(name)
        with services.errors.contained(name):
            self.health.stepped(event, after, clock.now(), policy)
            self.metrics.stepped(event, report)
            self.readiness.stepped()
        with services.errors.contained(name):
            log.step_logged(name, after, report)
        with services.errors.contained(name):
            self._notify(step, policy)
        with services.errors.contained(name):
            self._update_reports(step)
        if isinstance(event, Observed):
            with services.errors.contained(name):
                self._watch_verdict()

    def _notify(self, step: StepDone, policy: Policy) -> None:
        notifications, ongoing = self._services.notifications, self.health.ongoing
        watch = ongoing.keeper
        if watch.has_changed or watch.newly_set_aside or watch.has_connected:
            self.readiness.judge_again()
        for keeper_notice in keeper_notices(self.name, step.after, watch, clock.wall(), policy):
            log_keeper_notice(keeper_notice)
            notifications.note(keeper_notice)
        notices, now = self._notices, clock.now()
        for document in notices.relaxation.of(step.after, step.report, now, policy):
            notifications.note(document)
        if notices.is_concerned(step):
            last = self._services.incidents.latest_known(self.name)
            notices.comparisons = self.readiness.findings().comparisons
            for document in notices.of(step, ongoing, now, policy, last):
                notifications.note(document)

    def _update_reports(self, step: StepDone) -> None:
        if step.entry is None:
            return
        services = self._services
        services.incidents.watch_commits(self.name, step.entry)
        if step.entry.is_news:
            services.live.stepped(self.name, step.entry, step.report.incident, clock.wall())
            services.incidents.stepped(self.name, step.after, step.report)

    def _watch_verdict(self) -> None:
        """Log and notify a lasting change of the verdict. A quick failover never waits for that."""
        health, watch = self.health, self._verdict_watch
        machine, now = health.machine, health.now
        is_busy = machine.in_procedure and health.ongoing.block_of(machine) is None
        if now.monotonic < watch.due_at:
            return
        outage = health.ongoing.write_outage(machine, now, health.policy)
        if is_busy and not (outage and outage.is_critical):
            return
        has_changed = watch.has_changed(health.verdict, now.monotonic)
        standing = self.supervisor.leadership.standing
        must_notify = watch.must_notify(standing, now.monotonic, has_changed=has_changed)
        if has_changed or must_notify:
            document = verdict_notice(self.status(), machine, now.wall)
            if has_changed:
                log_verdict_notice(document)
            if must_notify:
                self._services.notifications.note(document)

    def probed(self, report: NodeReport) -> None:
        """Record a probe result in the metrics and charts.

        If needed, also take the lock that keeps other daemons on this host from managing the
        cluster. If another daemon holds that lock, raise WatchedAlready. If this daemon has other
        clusters to monitor, only log the error instead.
        """
        is_only_daemon = self._services.settings.leadership.kind == "none"
        may_act = self.supervisor.policy.mode is not Mode.OBSERVE
        if is_only_daemon and may_act and report.server is not None:
            self._lock(report.server.system_identifier)
        machine = self.supervisor.machine
        with self._services.errors.contained(self.name):
            self.metrics.probed(report, machine)
            self.recent.probed(report, machine)

    def _lock(self, system_identifier: str) -> None:
        identifier = self.supervisor.machine.memory.system_identifier or system_identifier
        nodes = self.supervisor.policy.nodes.values()
        try:
            self._services.locks.hold(
                self.name, identifier, min(f"{node.host}:{node.port}" for node in nodes)
            )
        except WatchedAlready as error:
            if not self._is_one_of_several():
                raise
            log.logger().error(str(error), cluster=self.name)  # Keep monitoring the other clusters.

    def verified(self, change: ChangedResult) -> None:
        """Handle a new result of the check that connects to the primary as an application does.

        The result is logged. The leading daemon also adds it to the report of the related incident,
        and sends a notification if the check failed.
        """
        name, services, has_failed = self.name, self._services, change.result.reach is Reach.FAILED
        write_log = log.logger().warning if has_failed else log.logger().info
        write_log(change.sentence, cluster=name, kind=READINESS)
        if not self.supervisor.leadership.standing.leads:
            return
        if change.incident is not None:
            services.incidents.changed(name)
            services.incidents.write_soon(name, change.incident, say=False)
        if has_failed:
            machine = self.supervisor.machine
            services.notifications.note(
                end_to_end_notice(name, machine, change.entry(machine), change.incident)
            )

    def end_to_end_changed(self) -> None:
        self.readiness.judge_again()

    def began_late(self, seconds: float) -> None:
        self._services.metrics.round_late.observe(seconds)

    def renewed(self, outcome: RenewalResult, why: str) -> None:
        self.metrics.renewals[outcome] += 1
        before, self._last_renewal = self._last_renewal, outcome
        if outcome is before:
            return
        if outcome is RenewalResult.ACKNOWLEDGED:
            log.logger().info("The dead-man switch is being renewed again.", cluster=self.name)
        else:
            log.logger().warning(
                f"A renewal of the dead-man switch was {outcome}: {why}", cluster=self.name
            )

    def note_signal(self, signal: str, refused: str | None) -> None:
        self._refused_signal = None
        if refused is not None:
            self._refused_signal = {"signal": signal, "reason": refused, "at": clock.wall()}

    def _log_changed_checks(self, before: tuple[Check, ...], after: tuple[Check, ...]) -> None:
        if self._is_closed:
            return  # The cluster was removed while its checks were running.
        for verdict, sentence in changed_checks(before, after):
            write_log = log.logger().warning if verdict is Verdict.FAIL else log.logger().info
            write_log(sentence, cluster=self.name, kind=READINESS)

    def _log_broken_check(self, error: Exception) -> None:
        log.logger().error(f"the readiness checks could not be run: {error!r}", cluster=self.name)

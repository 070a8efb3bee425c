"""Builds the parts of the daemon that all of its clusters share."""

from collections.abc import Collection
from pathlib import Path

from failoverd import clock
from failoverd.api.events import EventStream
from failoverd.config.models import Configuration
from failoverd.daemon.audit_log import Audit
from failoverd.daemon.cluster_tasks import ClusterTasks
from failoverd.daemon.configuration_changes import ConfigurationFile
from failoverd.daemon.connections import hosts_of
from failoverd.daemon.leadership.configured import LeadershipSetup
from failoverd.daemon.notifications.delivery import Notifications
from failoverd.daemon.poll_schedule import SharedResources
from failoverd.daemon.reporting_errors import ReportingErrors
from failoverd.daemon.setting_records import SettingRecords
from failoverd.daemon.single_instance import WatchedClusters
from failoverd.journal.store import Journal
from failoverd.observability.daemon_metrics import DaemonMetrics
from failoverd.observability.history import Incidents
from failoverd.resolver import RESOLVER


class DaemonServices:
    """What exists once in a daemon, however many clusters it monitors."""

    def __init__(
        self,
        configuration: Configuration,
        path: Path,
        journal: Journal,
        tasks: ClusterTasks,
        cluster_names: Collection[str],
    ) -> None:
        self.settings = configuration.daemon
        """The daemon section of the configuration, which no reload changes."""
        self.path = path
        self.journal = journal
        self.tasks = tasks
        self.cluster_names = cluster_names
        """A live view of the monitored clusters' names."""
        self.metrics = DaemonMetrics()
        self.file = ConfigurationFile(path, configuration)
        self.records = SettingRecords(configuration)
        self.incidents = Incidents(journal)
        self.audit = Audit(journal.directory)
        self.notifications = Notifications(self.settings.notify, journal.directory, self.metrics)
        self.live = EventStream(clock.wall())
        self.shared = SharedResources.of(configuration)
        RESOLVER.remember(hosts_of(configuration.clusters.values()))
        self.leadership = LeadershipSetup(self.settings, journal)
        self.locks = WatchedClusters()
        self.errors = ReportingErrors()

    def reconfigure(self, configuration: Configuration) -> None:
        self.file = ConfigurationFile(self.path, configuration)
        self.shared.watch(configuration)
        RESOLVER.remember(hosts_of(configuration.clusters.values()))

    async def close(self) -> None:
        self.locks.close()
        await self.leadership.close()
        self.notifications.close()
        self.audit.close()

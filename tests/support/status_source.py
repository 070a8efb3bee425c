"""A source of status documents for the HTTP API."""

from failoverd.api.events import EventStream
from failoverd.api.page import ClusterOnPage
from failoverd.core.facts.values import Instant, WallTime
from failoverd.observability.recent_samples import RecentHours
from failoverd.observability.status_document import status_document
from tests.support.scripted_failover import Story


def shown(story, incidents=(), name="main"):
    return ClusterOnPage(status_document(name, story.machine, story.now, story.policy), incidents)


class Source:
    """Provides the interface through which the HTTP API reads the daemon's state."""

    def __init__(self):
        self.live = EventStream(WallTime(1000.0))
        self.story = Story().all_well()

    def clusters(self):
        return ["main"]

    def status(self, cluster):
        return shown(self.story).status

    def machine_of(self, cluster):
        return self.story.machine

    @property
    def incidents(self):
        return self

    def listed(self, cluster):
        return []

    def recent(self, cluster):
        return RecentHours(Instant(0.0)).document(self.story.now)

    def ready(self, cluster):
        return True

    def metrics(self, wanted):
        return iter([b""])

"""Extract the decisions of a scripted failover."""

from failoverd.core.facts.values import Epoch
from failoverd.journal.records import Basis, Record
from tests.support.scripted_failover import failover


def decisions(story=None):
    """Yield a record, with its decision inputs, for each journaled step of a failover."""
    story = story or failover()
    for before, event, after, entry, now in story.steps:
        if entry is not None:
            incident = after.incident or before.incident
            epoch = incident.epoch if incident is not None else Epoch(0)
            basis = Basis(before, event, now, story.policy)
            yield Record("main", now.wall, epoch, entry, after, basis)

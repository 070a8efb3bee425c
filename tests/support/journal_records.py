"""Write scripted failovers to a journal and read the records back."""

from dataclasses import replace

from failoverd.core.facts.cluster import ClusterView
from failoverd.core.facts.values import Epoch
from failoverd.journal.queries import READ
from failoverd.journal.records import Record


def records_of(story, cluster="main"):
    for before, _, after, entry, now in story.steps:
        if entry is not None:
            incident = after.incident or before.incident
            epoch = incident.epoch if incident is not None else Epoch(0)
            yield Record(cluster, now.wall, epoch, entry, after)


async def keep(journal, story, cluster="main"):
    for record in records_of(story, cluster):
        await journal.append(record)


def all_records(history, cluster="main"):
    """Return all records of the cluster, oldest first."""
    rows = history.select(f"{READ} ORDER BY id", {"cluster": cluster})
    return [history._record(cluster, row) for row in rows]


def without_view(machine):
    return replace(machine, view=ClusterView({}))


async def all_upkeep(journal):
    """Run journal maintenance to completion, and return the number of steps."""
    steps = 0
    while await journal.keep_up():
        steps += 1
    return steps

"""A scripted primary whose commits wait for a lagging standby until the daemon falls back."""

from dataclasses import replace

from failoverd.core.facts.cluster import Sender
from failoverd.core.facts.values import Lsn
from failoverd.core.state.effects import SetSynchronous
from failoverd.core.state.events import Replied
from failoverd.core.state.results import SynchronousSet
from tests.support.scripted_failover import PG1, PG2, POLICY, Story, evidence, well

NAMES = 'ANY 1 ("pg2")'


def fallback() -> Story:
    """Return a story that ends with asynchronous commits, after a wait of several seconds."""
    story = Story(policy=replace(POLICY, synchronous_managed=True))
    for lag in (0, 0, 900, 800, 700, 600):
        _poll(story, NAMES, lag)
    request = SetSynchronous(PG1, "", story.machine.epoch)
    story.happens(Replied(story.machine.visit, request, SynchronousSet(evidence("it is set"))))
    _poll(story, "", 500)
    return story


def _poll(story: Story, names: str, lag: int) -> None:
    story.rounds += 1
    story.at += 1
    primary, standby = (well(name, story.rounds, story.at) for name in (PG1, PG2))
    flushed, waits = Lsn(primary.server.written_lsn.bytes - lag), bool(names and lag)
    server = replace(
        primary.server,
        synchronous_standby_names=names,
        senders=(Sender(PG2, "192.0.2.12", "streaming", "quorum" if names else "async", flushed),),
        sync_waiters=int(waits),
        waiting_xid=7 if waits else None,
    )
    story.sees(replace(primary, server=server), standby)

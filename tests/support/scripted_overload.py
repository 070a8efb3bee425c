"""A scripted primary that is slow and has a locked catalog, but still writes."""

from dataclasses import replace

from failoverd.core.facts.cluster import UNANSWERED, LockSession, LockWait, Outcome
from failoverd.core.facts.dead_man import Arming, Phase
from failoverd.core.facts.values import Epoch, Instant
from failoverd.core.state.events import DeadManLost, OperatorPause
from tests.support.scripted_failover import PG1, PG2, Story, look, well

LOCK_WAIT = LockWait(
    LockSession(81, "vacuum full pg_class", is_idle=False),
    LockSession(80, "select count(*) from pg_tables", is_idle=True),
)


def overloaded() -> Story:
    """Return a story that ends with a pause, while the primary's host shows new WAL."""
    story = Story().all_well()
    armed = Arming(PG1, frozenset({PG2}), 5.0, Epoch(1), Phase.ARMED, 1, name="watcher", lease=True)
    story.machine = replace(story.machine, dead_man=armed)
    story.happens(DeadManLost("watcher", "pg1 answers too slowly", is_overloaded=True))
    for is_answered, wal_written in ((True, 1), (False, 2), (False, 3)):
        story.rounds += 1
        story.at += 1
        primary, standby = (well(name, story.rounds, story.at) for name in (PG1, PG2))
        silent = replace(look(Outcome.TIMED_OUT, story.at, "no answer"), code=UNANSWERED)
        facts = replace(
            primary.host.facts, logins_wait=True, lock_wait=LOCK_WAIT, wal_written=wal_written
        )
        primary = replace(
            primary,
            held=primary.held if is_answered else silent,
            fresh=silent,
            server=replace(primary.server, lock_wait=LOCK_WAIT) if is_answered else None,
            host=replace(primary.host, facts=facts, local_socket=silent),
            is_slow=True,
            is_overloaded=True,
            late_answer_at=Instant(story.at) if is_answered else None,
        )
        story.sees(primary, replace(standby, server=replace(standby.server, receiver=None)))
    story.happens(OperatorPause("ann"))
    return story

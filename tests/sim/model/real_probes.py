"""Runs failoverd/probe itself, for the runs in which the time that a probe takes matters.

A round costs several times as much as one of probes.py, which the other runs use. The status row
carries the facts as probes.py builds them, so its parser does not run.
"""

import math
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from failoverd.core.facts.cluster import Cause, ServerFacts
from failoverd.core.facts.values import Instant
from failoverd.probe.node import Attention, NodeProbe
from failoverd.transport.postgres import SqlSession
from tests.sim.model.kernel import Join, Steps
from tests.sim.model.probes import ProbeState
from tests.sim.model.sql_transport import connection_of

if TYPE_CHECKING:
    from tests.sim.model.daemon import Daemon


def real_round(
    d: Daemon, probe: NodeProbe, state: ProbeState, attention: Attention, cause: Cause
) -> Steps:
    """Run a round on the daemon's event loop, and note in `state` what the invariants need."""

    def lag_since(at: Instant) -> float:
        since = at - d.clock_offset
        return max((end - max(start, since) for start, end in d.stalled if end > since), default=0)

    def sleep() -> Steps:
        yield math.inf

    task = d.loop.create_task(probe.round(attention, d.raise_doubt, lag_since, cause))
    sleeper = d.spawn(sleep())
    task.add_done_callback(lambda _: d.world.kernel.poke(sleeper))
    yield Join(sleeper, math.inf)
    report = task.result()
    state.session = probe.held and connection_of(probe.held).session
    if report.host != state.last_host:
        state.last_host = report.host
        state.host_seen_at.append(d.world.now)
    return report


def server_facts(row: dict[str, Any], seen_at: Instant) -> ServerFacts:
    return replace(row["facts"], seen_at=seen_at)


async def sees_commit_wait(held: SqlSession, *_: object) -> bool:
    connection = connection_of(held)
    return not connection.d.world.skips_wait(connection.d.world.server(connection.name))

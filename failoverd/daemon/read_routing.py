"""Keeps read-only traffic routed to the right nodes on each proxy or DNS record.

This runs in separate tasks, so a failover never waits for it.
"""

import asyncio
import contextlib
from collections import deque
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace

from failoverd import clock
from failoverd.core.facts.values import Instant, Lsn, NodeName, TargetName
from failoverd.core.routing.health import MAX_POSITIONS, record_position
from failoverd.core.routing.read_pool import (
    ReadPolicy,
    ReadPool,
    may_route_reads,
    next_pool,
    resume_pool,
)
from failoverd.daemon.polling import WatchedCluster
from failoverd.effects.context import EffectContext
from failoverd.effects.redirect.readers import HaproxyReaders, ReadTarget, Routed, route_reads
from failoverd.observability import log
from failoverd.observability.documents import ReadersStatus

VERIFY_EVERY_S = 5.0
RETRY_S = 2.0

Readers = Mapping[TargetName, tuple[ReadTarget, ReadPolicy]]


@dataclass(slots=True)
class _Route:
    """The wanted and the actual routing of read-only traffic on one proxy or DNS record."""

    target: ReadTarget
    policy: ReadPolicy
    pool: ReadPool | None = None
    """The nodes that were last chosen to serve reads, and why the others were excluded.

    It is None while this daemon may not route reads or lacks the information to choose.
    """
    earlier_pool: ReadPool | None = None
    """The nodes that were chosen to serve reads before a reload.

    It is kept until the next choice.
    """
    routed: Routed | None = None
    """Where the proxy or DNS record last reported that it sends reads, or None if it never has."""
    is_probed: bool = False
    applied: frozenset[NodeName] | None = None
    """The nodes to which this daemon last routed reads, or None if a later attempt failed."""
    error: str = ""
    changed: asyncio.Event = field(default_factory=asyncio.Event)

    @property
    def wanted(self) -> frozenset[NodeName] | None:
        return None if self.pool is None else self.pool.nodes

    @property
    def is_pending(self) -> bool:
        wanted = self.wanted
        return wanted is not None and (self.applied, self.routed) != (wanted, Routed(wanted))


def _with_history(route: _Route, earlier: _Route | None) -> _Route:
    """Copy the history of read routing from before a configuration reload into a new route.

    Without it, a reload would let an excluded standby serve reads again too early, or would leave a
    removed node receiving reads.
    """
    if earlier is None:
        return route
    if isinstance(route.target, HaproxyReaders) and isinstance(earlier.target, HaproxyReaders):
        route.target = route.target.replacing(earlier.target)
    route.earlier_pool = earlier.pool or earlier.earlier_pool
    return route


class ReadRouting:
    """Routes one cluster's read-only traffic. It is idle unless `readers` is configured."""

    def __init__(self, watched: WatchedCluster, context: Callable[[], EffectContext]) -> None:
        self._watched = watched
        self._context = context
        self._routes: dict[TargetName, _Route] = {}
        self._positions: deque[tuple[Instant, Lsn]] = deque(maxlen=MAX_POSITIONS)
        self._stepped = asyncio.Event()

    def begin(self, group: asyncio.TaskGroup, readers: Readers) -> list[asyncio.Task[None]]:
        """Start the tasks that route read-only traffic. The caller must cancel them."""
        self._routes = {
            name: _with_history(_Route(*settings), self._routes.get(name))
            for name, settings in readers.items()
        }
        tasks = [group.create_task(self._maintain(*item)) for item in self._routes.items()]
        return [*tasks, group.create_task(self._decide_after_steps())] if tasks else []

    def stepped(self) -> None:
        self._stepped.set()

    async def disconnect(self) -> None:
        for route in self._routes.values():
            await route.target.disconnect()

    def status(self) -> dict[str, ReadersStatus]:
        """Return the nodes to which each proxy or DNS record sends read-only traffic."""
        primary = self._watched.machine.memory.primary
        return {name: _status(route, primary) for name, route in self._routes.items()}

    def _may_act(self) -> bool:
        watched = self._watched
        return watched.leadership.may_act() and may_route_reads(watched.machine, watched.policy)

    async def _decide_after_steps(self) -> None:
        while True:
            await self._stepped.wait()
            self._stepped.clear()
            record_position(self._positions, self._watched.machine)
            for route in self._routes.values():
                self._decide(route)

    def _decide(self, route: _Route) -> None:
        if not (route.is_probed and self._may_act()):
            route.pool = route.applied = None
            return
        machine, policy, now = self._watched.machine, self._watched.policy, clock.monotonic()
        before, routed = route.wanted, () if route.routed is None else route.routed.nodes
        pool = route.pool or resume_pool(routed, machine, now, policy)
        if pool is not None:
            if route.earlier_pool is not None:
                pool = replace(pool, unfit_at=route.earlier_pool.unfit_at)
                route.earlier_pool = None
            route.pool = next_pool(pool, machine, self._positions, now, policy, route.policy)
        if route.wanted != before:
            route.changed.set()

    async def _maintain(self, name: TargetName, route: _Route) -> None:
        """Keep one proxy or DNS record sending reads to the chosen nodes, until cancelled.

        Its routing is also checked regularly, because a restart may have reset it.
        """
        while True:
            route.changed.clear()
            nodes = route.wanted if route.is_pending and self._may_act() else None
            context = replace(self._context(), may_act=self._may_act)
            epoch = self._watched.machine.epoch
            answer = await route_reads(name, route.target, nodes, epoch, context)
            self._record(name, route, nodes, answer)
            if nodes is None and route.is_pending and self._may_act():
                continue
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(RETRY_S if route.error else VERIFY_EVERY_S):
                    await route.changed.wait()

    def _record(
        self,
        name: TargetName,
        route: _Route,
        nodes: frozenset[NodeName] | None,
        answer: Routed | str,
    ) -> None:
        """Store and log where a proxy or DNS record reports that it sends read-only traffic.

        `nodes` are the nodes that it was asked to use, or None if it was only queried.
        """
        cluster, before, earlier_error = self._context().cluster, route.routed, route.error
        route.is_probed, route.error = True, answer if isinstance(answer, str) else ""
        if isinstance(answer, Routed):
            route.routed = answer
            if nodes is not None and answer != Routed(nodes):
                route.error = f"the redirect target did not accept the change to {_listed(nodes)}"
        if route.error:
            route.applied = None
            if route.error != earlier_error:
                log.logger().warning(
                    f"Read routing through {name} failed: {route.error}. Retrying.", cluster=cluster
                )
        elif nodes is not None:
            route.applied = nodes
            if answer != before or earlier_error:
                excluded = {} if route.pool is None else route.pool.excluded
                reasons = "".join(f" {node} is excluded: {why}." for node, why in excluded.items())
                log.logger().info(
                    f"Reads through {name} go to {_listed(nodes)}.{reasons}", cluster=cluster
                )


def _listed(nodes: frozenset[NodeName]) -> str:
    return " and ".join(sorted(nodes)) or "no node"


def _status(route: _Route, primary: NodeName | None) -> ReadersStatus:
    nodes = frozenset[NodeName]() if route.routed is None else route.routed.nodes
    excluded = {} if route.pool is None else route.pool.excluded
    return {
        "nodes": sorted(nodes),
        "fallback": primary in nodes,
        "wanted": None if route.wanted is None else sorted(route.wanted),
        "excluded": {str(node): reason for node, reason in excluded.items()},
        "error": route.error,
    }

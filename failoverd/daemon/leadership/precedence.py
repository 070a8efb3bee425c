"""Let only the first of several daemons without etcd act (rule 6e).

A daemon that finds another one's sessions at its start only observes, and shows that by a session
of its own on each server. It takes over once the servers have shown no acting daemon for a while.
Of several that wait, the one with the lowest random name goes first, so they never all wait for
each other. A daemon that acts never stands down. This is no lease: epochs still guard the hosts.
"""

import asyncio
import secrets
from collections.abc import Callable, Collection, Mapping
from dataclasses import replace
from typing import Any

from failoverd import clock
from failoverd.core.facts.cluster import NodeReport
from failoverd.core.facts.values import NodeName
from failoverd.core.leadership import LeadershipStatus
from failoverd.daemon.leadership.interface import Leadership, LeadershipChange, LeadershipGained
from failoverd.journal.store import Journal
from failoverd.observability import log
from failoverd.probe.other_daemons import OTHER_DAEMONS, WAITING_NAME
from failoverd.transport.postgres import SqlAddress, SqlSession, connect

INTERVAL_S, TIMEOUT_S = 1.0, 2.0
TAKEOVER_S = 40.0
"""How long the first daemon must be gone. Its restart takes less time."""
LEFTOVER_S = 5.0
"""The same for one that was never seen to run a query. A lost host leaves its sessions behind."""

DAEMON_AHEAD = f"""
select min(address) as address, max(seen_at)::text as seen_at from ({OTHER_DAEMONS}) daemons
 where waits_as is null or waits_as < $1::text collate "C"
"""  # noqa: S608 - only a constant is inserted


class Precedence(Leadership):
    """The leadership of a daemon without etcd, which acts unless another one came first."""

    def __init__(self, journal: Journal, cluster: str) -> None:
        super().__init__(journal, cluster)
        self._cluster = cluster
        self._name = f"{WAITING_NAME} {secrets.token_hex(8)}"
        self._addresses: Mapping[NodeName, SqlAddress] = {}
        self._has_arrived = False
        self._ahead = ""
        """The address of the daemon that this one waits for, or "" if this one may act."""
        self._has_yielded = asyncio.Event()

    @property
    def standing(self) -> LeadershipStatus:
        return LeadershipStatus("none", leads=self.may_act(), leader=self._ahead)

    def may_act(self) -> bool:
        return not self._ahead

    def use_servers(self, addresses: Mapping[NodeName, SqlAddress]) -> None:
        self._addresses = addresses

    def must_yield(self, reports: Collection[NodeReport]) -> bool:
        servers = [report.server for report in reports if report.server is not None]
        if self._has_arrived or not servers:
            return False
        self._has_arrived, self._ahead = True, max(server.other_daemon for server in servers)
        if self._ahead:
            log.logger().error(self.standing.sentence, cluster=self._cluster)
            self._has_yielded.set()
        return bool(self._ahead)

    def accept(self) -> bool:
        was_waiting = bool(self._ahead)
        if was_waiting:
            message = f"The failoverd at {self._ahead} is gone, so this daemon takes over."
            log.logger().warning(message, cluster=self._cluster)
        self._ahead = ""
        self._has_yielded.clear()
        return was_waiting

    async def run(self, on_change: Callable[[LeadershipChange], None]) -> None:
        await self._has_yielded.wait()
        sessions: dict[NodeName, SqlSession] = {}
        try:
            await self._await_turn(sessions)
        finally:
            for session in sessions.values():
                session.terminate()
        on_change(LeadershipGained(None))

    async def _await_turn(self, sessions: dict[NodeName, SqlSession]) -> None:
        """Return once no daemon that goes first has run a query for a while."""
        blocked_at, quiet_s, last_query = clock.monotonic(), LEFTOVER_S, dict[NodeName, str]()
        rows: Mapping[NodeName, Mapping[str, Any]] = {}
        # A daemon that polls seldom is listed for longer than LEFTOVER_S after each query.
        while clock.monotonic() - blocked_at < quiet_s or any(r["address"] for r in rows.values()):
            await asyncio.sleep(INTERVAL_S)
            nodes = list(self._addresses)
            answers = await asyncio.gather(*(self._ask(node, sessions) for node in nodes))
            rows = {node: row for node, row in zip(nodes, answers, strict=True) if row is not None}
            for node, row in rows.items():
                if row["address"] and last_query.setdefault(node, row["seen_at"]) != row["seen_at"]:
                    last_query[node], self._ahead = row["seen_at"], row["address"]
                    blocked_at, quiet_s = clock.monotonic(), TAKEOVER_S
            if not rows:  # Silence shows nothing.
                blocked_at = clock.monotonic()

    async def _ask(
        self, node: NodeName, sessions: dict[NodeName, SqlSession]
    ) -> Mapping[str, Any] | None:
        """Return a server's row of `DAEMON_AHEAD`, or None if it does not answer."""
        if node not in sessions:
            address = replace(self._addresses[node], application_name=self._name)
            _, session = await connect(address, clock.monotonic, TIMEOUT_S)
            if session is None:
                return None
            sessions[node] = session
        answer = await sessions[node].row(DAEMON_AHEAD, self._name, timeout_s=TIMEOUT_S)
        if not answer.ok:
            sessions.pop(node).terminate()
        return answer.row if answer.ok else None

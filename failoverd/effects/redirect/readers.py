"""Query and change the nodes to which a load balancer, pooler or DNS name sends reads.

Each class manages only the HAProxy backend, PgBouncer databases or DNS name that is used for reads.
The classes share no connection or lock with the code that redirects writes, so redirecting writes
never waits for them.
"""

import asyncio
import base64
import logging
from collections.abc import Collection
from dataclasses import dataclass, replace
from typing import Protocol

from failoverd.core.facts.addresses import canonical_address
from failoverd.core.facts.values import Epoch, NodeName, TargetName
from failoverd.effects.context import NOT_LEADING, EffectContext, RedirectAttempt, RedirectFailed
from failoverd.effects.redirect.dns import DnsName
from failoverd.effects.redirect.haproxy import Haproxy
from failoverd.effects.redirect.pgbouncer import PgBouncer
from failoverd.transport import dns
from failoverd.transport.error_outcomes import os_error_text

MARK = "; written by failoverd: its databases serve reads (docs/redirect.md)"

TIMEOUTS_PER_ATTEMPT = 6
"""The time limit for one update of read routing, as a multiple of the timeout for one request."""


@dataclass(frozen=True, slots=True)
class Routed:
    """The nodes to which a load balancer, pooler or DNS name currently routes reads."""

    nodes: frozenset[NodeName]
    is_irregular: bool = False
    """Whether the routing of reads needs correcting even if it includes the right nodes.

    That is so if reads also go to an address that is not a configured node, or if PgBouncer's
    databases or processes point at different nodes.
    """


class ReadTarget(Protocol):
    """Base class for a load balancer, pooler or DNS name that routes reads to nodes.

    Its methods raise RedirectFailed, DnsFailed or OSError.
    """

    @property
    def timeout_s(self) -> float: ...

    async def routed(self, attempt: RedirectAttempt) -> Routed:
        """Return the nodes to which this load balancer, pooler or DNS name now sends reads."""

    async def route(
        self, nodes: Collection[NodeName], epoch: Epoch, attempt: RedirectAttempt
    ) -> None:
        """Route reads to exactly these nodes. Repeating the call changes nothing."""

    async def disconnect(self) -> None: ...


async def route_reads(
    name: TargetName,
    target: ReadTarget,
    nodes: Collection[NodeName] | None,
    epoch: Epoch,
    context: EffectContext,
) -> Routed | str:
    """Make a load balancer, pooler or DNS name send reads to `nodes`, and query the result.

    Return the nodes that now receive reads, or an error message. If `nodes` is None, nothing is
    changed.
    """
    attempt = RedirectAttempt(name, context, target.timeout_s)
    try:
        async with asyncio.timeout(TIMEOUTS_PER_ATTEMPT * target.timeout_s):
            if nodes is not None:
                await target.route(nodes, epoch, attempt)
            return await target.routed(attempt)
    except (RedirectFailed, dns.DnsFailed) as error:
        return str(error)
    except TimeoutError:
        return "timed out"
    except OSError as error:
        return f"cannot connect: {os_error_text(error)}"
    except Exception as error:  # A defect in read routing must not interrupt a failover.
        logging.getLogger(__name__).exception(
            "unexpected error while routing reads through %s", name
        )
        return f"internal error in failoverd ({type(error).__name__}); see its log"


def _require_leadership(attempt: RedirectAttempt) -> None:
    if not attempt.context.may_act():
        raise RedirectFailed(NOT_LEADING)


@dataclass(frozen=True)
class HaproxyReaders(Haproxy):
    """An HAProxy backend for reads, with one server per node.

    The servers of nodes that must not serve reads are kept in maintenance.
    """

    retired: frozenset[str] = frozenset()
    """The HAProxy servers of nodes that were removed from failoverd's configuration.

    They are kept in maintenance, because nothing monitors their replication lag any longer.
    """

    def replacing(self, earlier: HaproxyReaders) -> HaproxyReaders:
        """Return a copy of this object that also disables the HAProxy servers of removed nodes.

        `earlier` is the object that was built from the configuration before it was reloaded.
        """
        if earlier.config.backend != self.config.backend:
            return self
        known = earlier.retired | set(earlier.servers.values())
        return replace(self, retired=known - set(self.servers.values()))

    async def routed(self, attempt: RedirectAttempt) -> Routed:
        servers = await self.listed_servers(attempt)
        admitted = {name for name, server in servers.items() if server.admitted}
        nodes = frozenset(node for node, name in self.servers.items() if name in admitted)
        return Routed(nodes, is_irregular=bool(admitted & self.retired))

    async def route(
        self, nodes: Collection[NodeName], _epoch: Epoch, attempt: RedirectAttempt
    ) -> None:
        """Route reads to exactly these nodes.

        New servers are enabled before old ones are disabled, so that disconnected clients can
        reconnect.
        """
        servers = await self.listed_servers(attempt)
        opening, closing = list[str](), list[str]()
        for node, name in sorted(self.servers.items()):
            if node not in nodes:
                closing += self._commands_to_close(name)
            elif not servers[name].admitted:
                opening += self._commands_to_open(servers[name])
        for name in sorted(self.retired & servers.keys()):
            closing += self._commands_to_close(name)
        _require_leadership(attempt)
        if opening or closing:
            await self._send([*opening, *closing], attempt)


class PgBouncerReaders(PgBouncer):
    """PgBouncer databases for reads, each with the list of hosts that serve them.

    While no node serves reads, the databases are left out of PgBouncer's configuration.
    """

    async def routed(self, attempt: RedirectAttempt) -> Routed:
        async with self._processes(attempt) as processes:
            answers = [await console.run("SHOW DATABASES") for (console,) in processes]
        nodes = {
            (canonical_address(host), str(port)): node
            for node, (host, port) in self.addresses.items()
        }
        destinations: set[frozenset[NodeName | None]] = set()
        for answer in answers:
            if answer.error:
                raise RedirectFailed(f"SHOW DATABASES: {answer.error}")
            rows = {row.get("name", ""): row for row in answer.rows}
            for row in (rows.get(name, {}) for name in self.databases):
                hosts = [canonical_address(h) for h in row.get("host", "").split(",") if h]
                destinations.add(frozenset(nodes.get((h, row.get("port", ""))) for h in hosts))
        reached = {node for destination in destinations for node in destination}
        is_irregular = len(destinations) > 1 or None in reached
        return Routed(frozenset(node for node in reached if node is not None), is_irregular)

    async def route(
        self, nodes: Collection[NodeName], epoch: Epoch, attempt: RedirectAttempt
    ) -> None:
        """Route reads to these nodes: rewrite PgBouncer's databases file, then reload it.

        The file is written first, so that the change also applies if PgBouncer is down now.
        """
        lines, read = self.read_lines(nodes), await self._call_or_fail(attempt, mode="read")
        if read.field("content_b64") != base64.b64encode(lines.encode()).decode():
            action = attempt.of_an_act(epoch, read)
            await self._call_or_fail(attempt, mode="write", lines=lines, **action)
        async with self._processes(attempt) as processes:
            for (console,) in processes:
                _require_leadership(attempt)
                if error := (await console.run("RELOAD")).error:
                    raise RedirectFailed(f"RELOAD: {error}")
        if nodes and not (await self.routed(attempt)).nodes:
            names = " and ".join(self.databases)
            raise RedirectFailed(
                f"PgBouncer has no database {names}: does it include {self.config.file}?"
            )

    def read_lines(self, nodes: Collection[NodeName]) -> str:
        """Return the content of the PgBouncer databases file that routes reads to these nodes.

        The configuration ensures that all nodes use the same port.
        """
        addresses = [self.addresses[node] for node in sorted(nodes)]
        hosts = ",".join(host for host, _ in addresses)
        rows = [
            f"{name} = host={hosts} port={addresses[0][1]} {options}"
            for name, options in sorted(self.databases.items())
            if addresses
        ]
        return "\n".join([MARK, "[databases]", *rows, ""])


class DnsReaders(DnsName):
    """A DNS name with one address record for each node that serves reads."""

    async def routed(self, _attempt: RedirectAttempt) -> Routed:
        records = {canonical_address(ip) for ip in await dns.addresses(self.config)}
        nodes = {canonical_address(host): node for node, (host, _) in self.addresses.items()}
        matching = frozenset(nodes[ip] for ip in records if ip in nodes)
        return Routed(matching, is_irregular=not records <= nodes.keys())

    async def route(
        self, nodes: Collection[NodeName], _epoch: Epoch, attempt: RedirectAttempt
    ) -> None:
        _require_leadership(attempt)
        await dns.lead(self.config, *(self.addresses[node][0] for node in sorted(nodes)))

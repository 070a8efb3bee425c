"""Finds differences between each standby and the primary that would matter after a failover.

A node's description lists its settings, access rules, certificates and installed libraries.
Collecting it costs about as much as all other readiness probes of that node. The daemon therefore
repeats it only after a server has reloaded, restarted or changed its role, and otherwise rarely.
All nodes are described at the same time, because comparing an old description with a new one would
show false differences.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
from collections.abc import Iterator, Mapping, Sequence

from failoverd import clock
from failoverd.core.facts.cluster import Instant, NodeName
from failoverd.core.readiness.comparison.compare import compare
from failoverd.core.readiness.comparison.description import Description, Pair
from failoverd.core.readiness.comparison.difference import Comparison
from failoverd.core.readiness.comparison.missing_data import MissingData, with_data
from failoverd.core.readiness.survey import Findings
from failoverd.core.state.machine import Machine
from failoverd.effects.compare_data import OUTDATED_PROGRAM, NotCompared, missing_on_either
from failoverd.effects.context import Node
from failoverd.survey.description import describe_over_sql, description_from_host

EVERY_S = 3600.0
"""The interval between routine comparisons of the standbys with the primary.

It limits how long a change that needs no reload, such as a removed library, can go unnoticed.
"""
AFTER_PROBLEM_S = 300.0
"""The shorter interval between comparisons of the standbys with the primary after a problem.

It applies while a difference fails a readiness check, or if a node's settings could not be read.
"""
HOST_S, SQL_S, DATA_S = 8.0, 3.0, 4.0
RESERVED_FOR_SQL_S = 0.5


async def describe(node: Node, findings: Findings, until: Instant) -> Description | None:
    """Collect a node's settings, access rules and libraries, to compare it with other nodes.

    They are read on the node's host if possible. Otherwise, only what SQL shows is collected.
    Returns None if the server is down. `findings` must contain the results of the node's other
    readiness probes.
    """
    if node.name not in findings.servers:
        return None
    host = findings.hosts.get(node.name)
    left_s = until - clock.monotonic() - RESERVED_FOR_SQL_S
    if host is None or not host.owns_data:
        problem = "failoverd cannot log in as the owner of the data directory"
    elif not host.can_describe:
        problem = OUTDATED_PROGRAM
    elif left_s <= 0:
        problem = "the host did not answer in time"
    else:
        answer = await node.host.call("describe", node.arguments, timeout_s=min(HOST_S, left_s))
        result = description_from_host(answer)
        if isinstance(result, Description):
            return result
        problem = result
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(max(RESERVED_FOR_SQL_S, until - clock.monotonic())):
            return await describe_over_sql(node.address, clock.monotonic, SQL_S, problem)
    return None


async def compare_nodes(
    descriptions: Mapping[NodeName, Description | None],
    nodes: Mapping[NodeName, Node],
    findings: Findings,
    machine: Machine,
) -> dict[NodeName, Comparison]:
    """Compare the settings, files and data of each standby with those of the primary.

    A standby whose description is None is skipped. If the primary's is None, the result is empty.
    """
    described = {name: item for name, item in descriptions.items() if item is not None}
    primary = machine.memory.primary
    if primary is None or primary not in described:
        return {}
    addresses: dict[str, frozenset[str]] = {
        name: frozenset(
            address.lower()
            for address in _addresses(node, described.get(name), findings, machine)
            if address
        )
        for name, node in nodes.items()
    }
    roles = frozenset(node.address.user for node in nodes.values()) - {"postgres"}
    pairs = {
        name: Pair(primary, name, described[primary], description, addresses, roles)
        for name, description in described.items()
        if name != primary
    }
    # Two long and different pg_hba.conf files can take seconds, which must not delay the polls.
    comparisons = await asyncio.to_thread(lambda: {n: compare(pair) for n, pair in pairs.items()})
    standbys = [name for name in pairs if not comparisons[name].is_partial]
    results = await asyncio.gather(
        *(_missing_data(nodes[primary], nodes[name], findings, machine) for name in standbys)
    )
    for name, missing in zip(standbys, results, strict=True):
        comparisons[name] = with_data(comparisons[name], name, missing)
    return comparisons


async def _missing_data(
    primary: Node, standby: Node, findings: Findings, machine: Machine
) -> tuple[Sequence[MissingData], Sequence[MissingData]] | str:
    """Return the data that a standby and the primary lack, or the reason why that is not known."""
    for node in (primary, standby):
        host = findings.hosts.get(node.name)
        if host is not None and not host.can_list_relations:
            return f"on {node.name}, {OUTDATED_PROGRAM}"
    # On another timeline, the same WAL position does not mean the same pages.
    server = machine.view.server(standby.name)
    if server is None or not server.in_recovery or server.timeline != machine.memory.timeline:
        return f"{standby.name} is not known to be on the primary's timeline"
    try:
        return await missing_on_either(primary, standby, DATA_S)
    except NotCompared as error:
        return str(error)


def _addresses(
    node: Node, description: Description | None, findings: Findings, machine: Machine
) -> Iterator[str]:
    """Yield the host names and IP addresses by which the node is known."""
    yield node.address.host
    yield node.replication_host
    if description is not None:
        yield description.host_name
    if node.name in findings.servers:
        yield findings.servers[node.name].server_address
    names = (node.name, machine.memory.application_names.get(node.name))
    for report in machine.view.nodes.values():
        for sender in () if report.server is None else report.server.senders:
            if sender.application_name in names:
                yield sender.client_address.partition("/")[0]


class ComparisonUpdater:
    """Repeats the comparison of standbys with the primary, and stores it for readiness checks."""

    def __init__(self, findings: Findings, nodes: Mapping[NodeName, Node]) -> None:
        self._findings, self._nodes = findings, nodes
        self._fingerprint: object = None
        self._described_at = Instant(-math.inf)
        self._was_incomplete = False

    async def update_if_due(self, machine: Machine, *, is_failing: bool) -> None:
        """Compare the standbys with the primary again if a server changed or the result is old."""
        now = clock.monotonic()
        interval_s = AFTER_PROBLEM_S if is_failing or self._was_incomplete else EVERY_S
        is_unchanged = self._fingerprint == _fingerprint(self._findings, machine)
        if len(self._nodes) == 1 or (is_unchanged and now - self._described_at < interval_s):
            return
        until = Instant(now + HOST_S + SQL_S)
        results = await asyncio.gather(
            *(describe(node, self._findings, until) for node in self._nodes.values())
        )
        await self.update(dict(zip(self._nodes, results, strict=True)), machine, now)

    async def update(
        self,
        descriptions: Mapping[NodeName, Description | None],
        machine: Machine,
        described_at: Instant,
    ) -> None:
        """Compare the standbys with the primary, using these descriptions, and store the result.

        The result is discarded if the stored one is based on newer descriptions.
        """
        comparisons = await compare_nodes(descriptions, self._nodes, self._findings, machine)
        if described_at < self._described_at:
            return
        self._findings.comparisons = comparisons
        self._fingerprint, self._described_at = _fingerprint(self._findings, machine), described_at
        # A server that is down needs no early retry, because its return changes the fingerprint.
        running = [item for name, item in descriptions.items() if name in self._findings.servers]
        self._was_incomplete = any(
            item and item.host_problem not in ("", OUTDATED_PROGRAM) for item in running
        )
        if None in running:
            self._fingerprint = None  # The verdict waits for a result.


def _fingerprint(findings: Findings, machine: Machine) -> object:
    """Return a value that changes when the standbys must be compared with the primary again.

    It covers which node is the primary, and when each server started and last reloaded its
    settings. It is computed from existing probe results.
    """
    return (
        machine.memory.primary,
        {name: server.started_us for name, server in findings.servers.items()},
        {n: (host.can_describe, host.can_list_relations) for n, host in findings.hosts.items()},
        {
            name: (report.server.settings_loaded, report.server.timeline)
            for name, report in machine.view.nodes.items()
            if report.server is not None
        },
    )

"""Finds differences between each standby and the primary that would matter after a failover.

A node's description lists its settings, access rules, certificates and installed libraries.
Collecting it costs about as much as all other readiness probes of that node. The daemon therefore
repeats it only after a server has reloaded, restarted or changed its role, and otherwise rarely.
All nodes are described at the same time, because comparing an old description with a new one would
show false differences.
"""

import asyncio
import math
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace

from failoverd import clock
from failoverd.core.facts.values import Instant, NodeName
from failoverd.core.readiness.comparison.compare import compare
from failoverd.core.readiness.comparison.description import Description, Pair
from failoverd.core.readiness.comparison.difference import Comparison
from failoverd.core.readiness.comparison.missing_data import MissingData, with_data
from failoverd.core.readiness.steps import COMPARISON, DATA, HOST, OF_COMPARISON, Step
from failoverd.core.readiness.survey import Findings
from failoverd.core.state.machine import Machine
from failoverd.effects.compare_data import NotCompared, missing_on_either
from failoverd.effects.context import Node
from failoverd.survey.completions import Turn, basis_of
from failoverd.survey.description import describe_over_sql, description_from_host
from failoverd.survey.findings import (
    SCAN_AFTER_PROBLEM_S,
    SCAN_EVERY_S,
    SCAN_S,
    SQL_S,
    ReadinessFindings,
)

DESCRIBE_S, COMPARE_DATA_S = 45.0, 45.0


async def describe(
    node: Node, findings: ReadinessFindings
) -> tuple[Description | None, frozenset[str]]:
    """Collect a node's settings, access rules and libraries, and name the steps that timed out.

    They are read on the node's host if possible. Otherwise, only what SQL shows is collected.
    There is no description if the server is down. `findings` must contain the results of the node's
    other readiness probes.
    """
    if node.name not in findings.servers:
        return None, frozenset()
    host = findings.hosts.get(node.name)
    timed_out = findings.completions.has_timed_out(node.name, HOST)
    if host is None or not host.owns_data:
        problem = "failoverd cannot log in as the owner of the data directory"
    elif timed_out:
        problem = "the host did not answer in time"
    else:
        arguments = {**node.arguments, "seconds": f"{SCAN_S:.0f}"}
        answer = await node.host.call_in_turn("describe", arguments, timeout_s=DESCRIBE_S)
        result = description_from_host(answer)
        if isinstance(result, Description):
            return result, result.timed_out
        problem, timed_out = result, answer.timed_out
    description = await describe_over_sql(node.address, clock.monotonic, SQL_S, problem)
    return description, frozenset([COMPARISON.name] if timed_out else [])


async def compare_nodes(
    nodes: Mapping[NodeName, Node], findings: ReadinessFindings, machine: Machine
) -> None:
    """Compare each standby's settings, files and data with the primary's, and store the results."""
    began_at, primary = clock.monotonic(), machine.memory.primary
    results = await asyncio.gather(*(describe(node, findings) for node in nodes.values()))
    described = {name: item for name, (item, _) in zip(nodes, results, strict=True) if item}
    late = {name: steps for name, (_, steps) in zip(nodes, results, strict=True)}
    comparisons = await _compare_descriptions(described, nodes, findings, machine)

    async def complete(name: NodeName) -> None:
        comparison, timed_out, basis = comparisons.get(name), set[str](), None
        if primary and primary != name and {primary, name} <= findings.servers.keys():
            timed_out = {*late[primary], *late[name]}
            bases = basis_of(machine, primary), basis_of(machine, name)
            basis = None if None in bases else bases
            if comparison is not None and not comparison.is_partial:
                try:
                    missing = await _missing_data(nodes[primary], nodes[name], findings, machine)
                    comparison = with_data(comparison, name, missing)
                except NotCompared as error:
                    comparison = with_data(comparison, name, str(error))
                    timed_out |= {DATA.name} if error.timed_out else set()
        _store(findings, Turn(name, began_at, basis), comparison, timed_out)

    await asyncio.gather(*map(complete, nodes))


def _store(
    findings: ReadinessFindings, turn: Turn, comparison: Comparison | None, timed_out: set[str]
) -> None:
    completions, comparisons = findings.completions, dict(findings.comparisons)
    if comparison is None and COMPARISON.name not in timed_out:
        turn = replace(turn, basis=None)  # A later timeout has nothing to keep.
    if completions.record(turn, COMPARISON, timed_out=COMPARISON.name in timed_out):
        return
    earlier = comparisons.pop(turn.node, None)
    if comparison is None or comparison.is_partial:
        completions.forget(turn.node, *OF_COMPARISON)
    else:
        for step in OF_COMPARISON:
            if completions.record(turn, step, timed_out=step.name in timed_out) and earlier:
                comparison = _with_differences_of(step, comparison, earlier)
    findings.comparisons = comparisons | ({turn.node: comparison} if comparison else {})


def _with_differences_of(step: Step, comparison: Comparison, earlier: Comparison) -> Comparison:
    """Add the differences that a step found earlier, and had no time to find again."""
    keys = {item.key for item in comparison.differences}
    kept = (
        item
        for item in earlier.differences
        if item.key not in keys and item.key.partition(":")[0] in step.results
    )
    missing = (earlier if step is DATA else comparison).missing_data
    return replace(comparison, differences=(*kept, *comparison.differences), missing_data=missing)


async def _compare_descriptions(
    described: Mapping[NodeName, Description],
    nodes: Mapping[NodeName, Node],
    findings: Findings,
    machine: Machine,
) -> dict[NodeName, Comparison]:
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
    return await asyncio.to_thread(lambda: {n: compare(pair) for n, pair in pairs.items()})


async def _missing_data(
    primary: Node, standby: Node, findings: ReadinessFindings, machine: Machine
) -> tuple[Sequence[MissingData], Sequence[MissingData]] | str:
    """Return the data that a standby and the primary lack, or why it cannot be compared.

    Raises NotCompared if the comparison fails.
    """
    # On another timeline, the same WAL position does not mean the same pages.
    server = machine.view.server(standby.name)
    if server is None or not server.in_recovery or server.timeline != machine.memory.timeline:
        return f"{standby.name} is not known to be on the primary's timeline"
    try:
        async with asyncio.timeout(COMPARE_DATA_S), findings.data_turns:
            return await missing_on_either(primary, standby, SCAN_S)
    except TimeoutError:
        raise NotCompared(f"it took over {COMPARE_DATA_S:g} s", timed_out=True) from None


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

    def __init__(self, findings: ReadinessFindings, nodes: Mapping[NodeName, Node]) -> None:
        self._findings, self._nodes = findings, nodes
        self._fingerprint: object = None
        self._described_at = Instant(-math.inf)
        self._was_incomplete = False

    async def update_if_due(self, machine: Machine, *, is_failing: bool) -> None:
        """Compare the standbys with the primary again if a server changed or the result is old."""
        now = clock.monotonic()
        interval_s = SCAN_AFTER_PROBLEM_S if is_failing or self._was_incomplete else SCAN_EVERY_S
        is_unchanged = self._fingerprint == _fingerprint(self._findings, machine)
        if len(self._nodes) == 1 or (is_unchanged and now - self._described_at < interval_s):
            return
        await self.update(machine)

    async def update(self, machine: Machine) -> None:
        """Compare the standbys with the primary now."""
        findings, began_at = self._findings, clock.monotonic()
        fingerprint = _fingerprint(findings, machine)
        await compare_nodes(self._nodes, findings, machine)
        if began_at < self._described_at:
            return
        self._fingerprint, self._described_at = fingerprint, began_at
        self._was_incomplete = any(
            comparison.is_partial
            or findings.completions.has_timed_out(name, COMPARISON, *OF_COMPARISON)
            for name, comparison in findings.comparisons.items()
        )
        # A server that is down needs no early retry, because its return changes the fingerprint.
        running, primary = self._nodes.keys() & findings.servers.keys(), machine.memory.primary
        timeouts = findings.completions.timeouts(began_at)
        if primary in running and any(
            name not in findings.comparisons or timeouts.get((name, COMPARISON), 0.0) is None
            for name in running - {primary}
        ):
            self._fingerprint = None  # The verdict waits for a result.


def _fingerprint(findings: Findings, machine: Machine) -> object:
    """Return a value that changes when the standbys must be compared with the primary again.

    It covers which node is the primary, and when each server started and last reloaded its
    settings. It is computed from existing probe results.
    """
    return (
        machine.memory.primary,
        {name: server.started_us for name, server in findings.servers.items()},
        frozenset(findings.hosts),
        {
            name: (server.settings_loaded, server.timeline)
            for name, report in machine.view.nodes.items()
            if (server := report.server or report.last_server) is not None
        },
    )

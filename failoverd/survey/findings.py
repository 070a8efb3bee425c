"""Run the readiness probes on servers, hosts and fencing methods, and store what they find."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping
from dataclasses import dataclass
from typing import TypeVar

from failoverd import clock
from failoverd.config.models import Agent, AnyRung, Stop
from failoverd.core.facts.cluster import Instant, Look, NodeName, Outcome
from failoverd.core.policy import Policy
from failoverd.core.readiness.comparison.description import Description
from failoverd.core.readiness.host_checks import SLOW_LOGIN_S
from failoverd.core.readiness.survey import (
    DaemonHostReadiness,
    Findings,
    HostReadiness,
    RungTrial,
    ServerReadiness,
)
from failoverd.effects.context import Node
from failoverd.survey.comparison import describe
from failoverd.survey.keeper_login import try_keeper_login
from failoverd.survey.probes import look_at_host_readiness, look_at_server_readiness
from failoverd.survey.rehearse import rehearse
from failoverd.transport.addresses import resolve
from failoverd.transport.fence_agent import PowerState, power

SQL_S, HOST_S = 3.0, 8.0

LOOK_AGAIN_S = 2.0
ASKED_S, BACKGROUND_TIMEOUT_S = 7.0, 60.0
"""The timeout for all readiness probes of one node: on an operator's request, and otherwise."""

TRIES, TRIES_IN_SILENCE = 2, 3
"""How often a failing readiness probe is attempted: normally, and if it gets no response.

Probes are retried so that a single transient error does not fail a check.
"""

SILENCE = frozenset({Outcome.TIMED_OUT, Outcome.OUR_FAULT, Outcome.LOST, Outcome.UNKNOWN})
AnyReadiness = TypeVar("AnyReadiness", ServerReadiness, HostReadiness)


@dataclass(frozen=True, slots=True)
class Scope:
    """What one round of readiness probes covers."""

    probed: Collection[NodeName]
    rehearsed: Collection[NodeName]
    """The nodes whose hosts also test the steps of a failover, without performing them."""
    within_s: float = ASKED_S
    describes: bool = True
    """Whether each node's settings are read, for a comparison with the other nodes."""


class ReadinessFindings(Findings):
    """Probes servers, hosts and fencing methods, and stores the results for readiness checks."""

    async def collect(
        self,
        nodes: Mapping[NodeName, Node],
        policy: Policy,
        own_host: Awaitable[DaemonHostReadiness],
        scope: Scope,
    ) -> dict[NodeName, Description | None]:
        """Probe the nodes and this host concurrently, and return the nodes' descriptions."""
        async with asyncio.TaskGroup() as group:
            probes = {n: group.create_task(self._node(n, nodes, scope)) for n in scope.probed}
            for name in scope.probed:
                group.create_task(self._keeper(nodes[name], policy))
            own = await own_host
        self.own = own
        return {name: probe.result() for name, probe in probes.items()}

    async def _node(
        self, name: NodeName, cluster: Mapping[NodeName, Node], scope: Scope
    ) -> Description | None:
        node, is_rehearsed = cluster[name], name in scope.rehearsed
        self.run_by[node.name] = node.arguments
        until = Instant(clock.monotonic() + scope.within_s)
        async with asyncio.TaskGroup() as group:
            server = group.create_task(self._server(node, until))
            await self._host(node, until, None if is_rehearsed else self.hosts.get(name))
            if is_rehearsed:
                group.create_task(self._rehearse(node, cluster, until))
            await server
            return await describe(node, self, until) if scope.describes else None

    async def _rehearse(self, node: Node, cluster: Mapping[NodeName, Node], until: Instant) -> None:
        host, rehearsal = self.hosts.get(node.name), None
        if host is not None and host.knows_rehearsal and host.owns_data and not host.local_sql:
            rehearsal = await rehearse(node, cluster, clock.monotonic, until)
        if rehearsal is None:
            self.rehearsals.pop(node.name, None)
        else:
            self.rehearsals[node.name] = rehearsal

    async def _server(self, node: Node, until: Instant) -> None:
        look, result = await _probe_with_retries(
            lambda: look_at_server_readiness(node.address, clock.monotonic, SQL_S), until
        )
        self.server_looks[node.name] = look
        if result is None:
            self.servers.pop(node.name, None)
        else:
            self.servers[node.name] = result

    async def _host(self, node: Node, until: Instant, previous: HostReadiness | None) -> None:
        async def probe() -> tuple[Look, HostReadiness | None]:
            arguments = {**node.arguments, "address": await _ipv4(node.address.host)}
            return await look_at_host_readiness(
                node.host, arguments, clock.monotonic, clock.wall, HOST_S, previous
            )

        look, result = await _probe_with_retries(probe, until)
        if result is not None and result.login_s > SLOW_LOGIN_S:
            # Measure again: the first probe includes connecting, or the host was briefly busy.
            _, again = await probe_until(probe, until)
            result = result if again is None or again.login_s > result.login_s else again
        self.host_looks[node.name] = look
        if node.login is not None:
            self.logins[node.name] = await asyncio.to_thread(node.login)
        if result is None:
            self.hosts.pop(node.name, None)
        else:
            self.hosts[node.name] = result

    async def _keeper(self, node: Node, policy: Policy) -> None:
        """Test the keeper's login, if the node may ever be the primary."""
        is_wanted = (
            policy.keeper and node.name in policy.nodes and not policy.nodes[node.name].never
        )
        refusal = await try_keeper_login(node, SQL_S) if is_wanted else None
        if refusal is None:
            self.keeper_logins.pop(node.name, None)
        else:
            self.keeper_logins[node.name] = refusal

    async def try_rungs(self, nodes: Iterable[Node], within_s: float = ASKED_S) -> None:
        """Test each configured fencing method, without actually fencing a node."""
        async with asyncio.TaskGroup() as group:
            for node in nodes:
                group.create_task(self._rungs(node, within_s))

    async def _rungs(self, node: Node, within_s: float) -> None:
        rungs = [rung for rung in node.rungs if not isinstance(rung, Stop)]
        trials = await asyncio.gather(*(_trial(node, rung, within_s) for rung in rungs))
        self.rungs[node.name] = tuple(trials)


async def _ipv4(host: str) -> str:
    """Return the host's IPv4 address, or "" if it has none.

    The script that runs on the host looks for this address on its network interfaces.
    """
    try:
        result = await resolve(host, SQL_S)
    except OSError:
        return ""
    return next((address for address in result if ":" not in address), "")


async def probe_until(
    probe: Callable[[], Awaitable[tuple[Look, AnyReadiness | None]]], until: Instant
) -> tuple[Look, AnyReadiness | None]:
    """Run a probe, and report a timeout if it has not finished by the deadline `until`."""
    began = clock.monotonic()
    try:
        async with asyncio.timeout(max(0.0, until - began)):
            return await probe()
    except TimeoutError:
        return Look(Outcome.TIMED_OUT, began, clock.monotonic()), None


async def _probe_with_retries(
    probe: Callable[[], Awaitable[tuple[Look, AnyReadiness | None]]], until: Instant
) -> tuple[Look, AnyReadiness | None]:
    """Run a probe, retrying a few times until it succeeds, and return the last attempt."""
    tries = 1
    while True:
        look, result = await probe_until(probe, until)
        wanted = TRIES_IN_SILENCE if look.outcome in SILENCE else TRIES
        if result is not None or tries >= wanted or clock.monotonic() + LOOK_AGAIN_S >= until:
            return look, result
        tries += 1
        await asyncio.sleep(LOOK_AGAIN_S)


async def _trial(node: Node, rung: AnyRung, within_s: float) -> RungTrial:
    if not isinstance(rung, Agent):
        return RungTrial(rung.name, None, _WHY_NOT_TESTED[rung.name])
    agent = rung.model_copy(update={"timeout": min(within_s, rung.timeout)})
    state, run, _ = await power(agent, node.name, clock.monotonic)
    if state is PowerState.UNKNOWN:
        last_line = run.output.strip().rsplit("\n", 1)[-1] or "no output"
        return RungTrial(rung.name, False, last_line)
    return RungTrial(rung.name, True, f"the fence agent reports that the host is {state}")


_WHY_NOT_TESTED = {
    "command": "custom command, not tested",
    "dead_man": "covered by the separate check dead_man",
    "stop": "covered by the separate check ssh_login",
}

"""Run the readiness probes on servers, hosts and fencing methods, and store what they find."""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping
from dataclasses import dataclass, field, replace

from failoverd import clock
from failoverd.config.models import Agent, AnyRung, Stop
from failoverd.core.facts.cluster import Look, Outcome
from failoverd.core.facts.unreplicated import UNLOGGED
from failoverd.core.facts.values import Instant, NodeName
from failoverd.core.policy import Policy
from failoverd.core.readiness import steps
from failoverd.core.readiness.access_checks import SLOW_LOGIN_S
from failoverd.core.readiness.survey import (
    DaemonHostReadiness,
    Findings,
    HostReadiness,
    RungTrial,
    ServerReadiness,
)
from failoverd.effects.context import Node
from failoverd.survey.completions import Completions, Turn, with_results_of
from failoverd.survey.keeper_login import try_keeper_login
from failoverd.survey.neighbors import ask_responder
from failoverd.survey.probes import (
    inspect_databases,
    look_at_host_readiness,
    look_at_server_readiness,
    measure_databases,
    with_databases,
)
from failoverd.survey.rehearse import rehearse
from failoverd.transport.addresses import missing_name, resolve
from failoverd.transport.fence_agent import PowerState, power
from failoverd.transport.inventory import parse_inventory

SQL_S, HOST_S = 3.0, 8.0

LOOK_AGAIN_S = 2.0
REACH_S, ROUND_S = 30.0, 60.0
"""The time for all attempts to reach a node that is known to be up, and for all of its probes."""

SCAN_S = 20.0
"""The timeout for a step that takes longer the more relations there are."""
SCAN_EVERY_S, SCAN_AFTER_PROBLEM_S = 3600.0, 300.0
"""The interval between such steps, unless the cluster changes or an operator asks."""
LIST_EVERY_S, LIST_UNLOGGED_EVERY_S = 240.0, 45.0
"""The interval for listing the primary's unreplicated data, without and with unlogged data."""
LIST_REST_FACTOR = 100
"""How many times its own duration must pass before that listing is repeated."""

TRIES, TRIES_IN_SILENCE = 2, 3
"""How often a failing readiness probe is attempted: normally, and if it gets no response.

Probes are retried so that a single transient error does not fail a check.
"""

NAME_S = 2.0
SILENCE = frozenset({Outcome.TIMED_OUT, Outcome.OUR_FAULT, Outcome.LOST, Outcome.UNKNOWN})


@dataclass(frozen=True, slots=True)
class Scope:
    """What one round of readiness probes covers."""

    probed: Collection[NodeName]
    rehearsed: Collection[NodeName]
    """The nodes whose hosts also test the steps of a failover, without performing them."""
    reuses_scans: bool = False
    """Whether a recent inspection of the databases is good enough."""
    bases: Mapping[NodeName, object] = field(default_factory=dict)
    """The value of `basis_of` for each node that has been polled."""
    has_answered: Callable[[NodeName], bool] = lambda _: False
    """Returns whether another probe has reached the node's host, which is then only slow."""


@dataclass(slots=True)
class ReadinessFindings(Findings):
    """Probes servers, hosts and fencing methods, and stores the results for readiness checks."""

    completions: Completions = field(default_factory=Completions)
    data_turns: asyncio.Semaphore = field(default_factory=lambda: asyncio.Semaphore(2))
    """Limits the comparisons of data, which must leave SSH sessions to the primary for a fence."""
    _scans: dict[NodeName, Turn] = field(default_factory=dict)
    _listings: dict[NodeName, tuple[Instant, float]] = field(default_factory=dict)
    """When each node's unreplicated data was last listed between two scans, and the duration."""

    async def collect(
        self,
        nodes: Mapping[NodeName, Node],
        policy: Policy,
        own_host: Awaitable[DaemonHostReadiness],
        scope: Scope,
    ) -> None:
        """Probe the nodes and this host concurrently."""
        async with asyncio.TaskGroup() as group:
            for name in scope.probed:
                group.create_task(self._node(name, nodes, policy, scope))
            own = await own_host
        self.own = own

    async def _node(
        self, name: NodeName, cluster: Mapping[NodeName, Node], policy: Policy, scope: Scope
    ) -> None:
        node, is_rehearsed = cluster[name], name in scope.rehearsed
        self.run_by[name] = node.arguments
        turn = Turn(name, clock.monotonic(), scope.bases.get(name))
        until = Instant(turn.began_at + (HOST_S if turn.basis is None else REACH_S))
        async with asyncio.TaskGroup() as group:
            server = group.create_task(self._server(node, turn, until))
            group.create_task(self._names(node))
            await self._host(node, turn, scope)
            group.create_task(self._responder(node))
            if is_rehearsed:
                group.create_task(self._rehearse(node, turn, cluster))
            await server
            is_scanned = not scope.reuses_scans or self._is_scan_due(turn)
            if is_scanned:
                self._scans[name] = turn
                group.create_task(self._databases(node, turn))
                group.create_task(self._size(node, turn))
            if is_scanned or self.keeper_logins.get(name) != "":
                group.create_task(self._keeper(node, turn, policy))
        if name not in self.servers or name not in self.hosts:
            self._scans.pop(name, None)

    async def _names(self, node: Node) -> None:
        """Look up the node's names. Its `replication_host` need not resolve on this host."""
        own, upstream = await asyncio.gather(
            missing_name(node.address.host, NAME_S), missing_name(node.upstream_host, NAME_S)
        )
        if name := own or (upstream if upstream and upstream.address else None):
            self.missing_names[node.name] = name
        else:
            self.missing_names.pop(node.name, None)

    async def _responder(self, node: Node) -> None:
        host = self.hosts.get(node.name)
        if host is None or host.neighbors.responder is None:
            self.responder_replies.pop(node.name, None)
        else:
            reply = await ask_responder(node.address.host, host.neighbors.responder)
            self.responder_replies[node.name] = reply

    def _is_scan_due(self, turn: Turn) -> bool:
        last, host = self._scans.get(turn.node), self.hosts.get(turn.node)
        if last is None or host is None or last.basis != turn.basis:
            return True
        is_late = self.completions.has_timed_out(
            turn.node, steps.DATABASES, steps.SIZE, steps.KEEPER_LOGIN
        )
        has_failed = host.database_count is None and not host.program_outdated
        has_problem = is_late or has_failed or host.missing_extensions
        interval_s = SCAN_AFTER_PROBLEM_S if has_problem else SCAN_EVERY_S
        return turn.began_at - last.began_at >= interval_s

    def _can_query_on_host(self, name: NodeName) -> bool:
        host = self.hosts.get(name)
        return host is not None and host.owns_data and not host.local_sql

    async def _databases(self, node: Node, turn: Turn) -> None:
        if not self._can_query_on_host(node.name):
            self._scans.pop(node.name, None)
            self.completions.forget(node.name, steps.DATABASES)
            if host := self.hosts.get(node.name):
                self.hosts[node.name] = with_results_of(steps.DATABASES, host, None)
            return
        answer = await inspect_databases(node.host, node.arguments, SCAN_S)
        host = self.hosts.get(node.name)
        if host and not self.completions.record(turn, steps.DATABASES, timed_out=answer.timed_out):
            self.hosts[node.name] = with_databases(host, answer)

    async def update_inventory(self, primary: Node) -> None:
        """List the primary's unreplicated data again if that is due, because `status` names it."""
        name, began_at = primary.name, clock.monotonic()
        if not (scan := self._scans.get(name)) or not self._can_query_on_host(name):
            return
        known = self.hosts[name].inventory
        has_unlogged = known is None or known.only(UNLOGGED).objects
        listed_at, duration_s = self._listings.get(name, (scan.began_at, 0.0))
        interval_s = LIST_UNLOGGED_EVERY_S if has_unlogged else LIST_EVERY_S
        interval_s = max(interval_s, LIST_REST_FACTOR * duration_s)
        if began_at - max(listed_at, scan.began_at) < interval_s:
            return
        answer = await inspect_databases(primary.host, primary.arguments, SCAN_S, "unlogged")
        self._listings[name] = began_at, answer.run.duration_s
        inventory = None if answer.timed_out else parse_inventory(answer.fields)
        if inventory is not None and self._scans.get(name) is scan and name in self.hosts:
            self.hosts[name] = replace(self.hosts[name], inventory=inventory)

    async def _size(self, node: Node, turn: Turn) -> None:
        if not self.server_looks[node.name].ok:
            return
        look, size = await measure_databases(node.address, clock.monotonic, SCAN_S)
        server, timed_out = self.servers.get(node.name), look.outcome is Outcome.TIMED_OUT
        if server and not self.completions.record(turn, steps.SIZE, timed_out=timed_out):
            self.servers[node.name] = replace(server, databases_bytes=size)

    async def _rehearse(self, node: Node, turn: Turn, cluster: Mapping[NodeName, Node]) -> None:
        rehearsal, timed_out = None, False
        if self._can_query_on_host(node.name):
            until = Instant(turn.began_at + ROUND_S)
            try:
                rehearsal = await rehearse(node, cluster, clock.monotonic, until)
            except TimeoutError:
                timed_out = True
        if rehearsal is None and not timed_out:
            self.completions.forget(node.name, steps.REHEARSAL)
        elif self.completions.record(turn, steps.REHEARSAL, timed_out=timed_out):
            return
        earlier = self.rehearsals.pop(node.name, None)
        if rehearsal is None:
            self.completions.forget(node.name, *steps.OF_REHEARSAL)
            return
        late = rehearsal.timed_out | ({steps.LOGINS.name} if rehearsal.logins is None else set())
        self.rehearsals[node.name] = self.completions.merge(
            turn, steps.OF_REHEARSAL, late, rehearsal, earlier
        )

    async def _server(self, node: Node, turn: Turn, until: Instant) -> None:
        look, result = await _probe_with_retries(
            lambda: look_at_server_readiness(node.address, clock.monotonic, SQL_S), until
        )
        self.server_looks[node.name] = look
        if self.completions.record(turn, steps.SERVER, timed_out=look.outcome is Outcome.TIMED_OUT):
            return
        earlier = self.servers.pop(node.name, None)
        if result is None:
            self.completions.forget(node.name, steps.SERVER, steps.SIZE)
        else:
            self.servers[node.name] = with_results_of(steps.SIZE, result, earlier)

    async def _host(self, node: Node, turn: Turn, scope: Scope) -> None:
        previous = None if node.name in scope.rehearsed else self.hosts.get(node.name)

        async def probe() -> tuple[Look, HostReadiness | None]:
            arguments = {**node.arguments, "address": await _ipv4(node.address.host)}
            arguments["copy_command"] = "\n".join(node.copy.restore_argv)
            return await look_at_host_readiness(
                node.host, arguments, clock.monotonic, clock.wall, REACH_S, previous
            )

        # A repetition would wait for the first call, so a host that is up gets the full time.
        until = Instant(turn.began_at + REACH_S)
        first_until = until if turn.basis else Instant(turn.began_at + HOST_S)
        look, result = await _probe_with_retries(probe, first_until)
        is_up = turn.basis or scope.has_answered(node.name)
        if look.outcome is Outcome.TIMED_OUT and is_up and clock.monotonic() < until:
            look, result = await _probe_with_retries(probe, until)
        elif result is not None and _may_improve(result, node):
            # Measure again: the first probe includes connecting, or the host was briefly busy.
            _, again = await _probe_until(probe, until)
            result = min(again or result, result, key=lambda r: (len(r.timed_out), r.login_s))
        self.host_looks[node.name] = look
        if node.login is not None:
            self.logins[node.name] = await asyncio.to_thread(node.login)
        if self.completions.record(turn, steps.HOST, timed_out=look.outcome is Outcome.TIMED_OUT):
            return
        earlier = self.hosts.pop(node.name, None)
        if result is None:
            self.completions.forget(node.name, steps.HOST, steps.DATABASES, *steps.OF_HOST)
        else:
            result = self.completions.merge(turn, steps.OF_HOST, result.timed_out, result, earlier)
            self.hosts[node.name] = with_results_of(steps.DATABASES, result, earlier)

    async def _keeper(self, node: Node, turn: Turn, policy: Policy) -> None:
        """Test the keeper's login, if the node may ever be the primary."""
        is_wanted = (
            policy.keeper and node.name in policy.nodes and not policy.nodes[node.name].never
        )
        until, is_up = clock.monotonic() + SQL_S, node.name in self.servers
        refusal = await try_keeper_login(node, SQL_S) if is_wanted and is_up else None
        timed_out = refusal is None and clock.monotonic() >= until
        if self.completions.record(turn, steps.KEEPER_LOGIN, timed_out=timed_out):
            return
        if refusal is None:
            self.keeper_logins.pop(node.name, None)
        else:
            self.keeper_logins[node.name] = refusal

    async def try_rungs(self, nodes: Iterable[Node]) -> None:
        """Test each configured fencing method, without actually fencing a node."""
        async with asyncio.TaskGroup() as group:
            for node in nodes:
                group.create_task(self._rungs(node))

    async def _rungs(self, node: Node) -> None:
        rungs = [rung for rung in node.rungs if not isinstance(rung, Stop)]
        trials = await asyncio.gather(*(_trial(node, rung) for rung in rungs))
        self.rungs[node.name] = tuple(trials)


def _may_improve(result: HostReadiness, node: Node) -> bool:
    """Return whether to probe a host again. One that is known to be slow would be no quicker."""
    is_surprise = result.login_s > SLOW_LOGIN_S and not node.host.budget.is_slow(clock.monotonic())
    return bool(result.timed_out) or is_surprise


async def _ipv4(host: str) -> str:
    """Return the host's IPv4 address, or "" if it has none.

    The script that runs on the host looks for this address on its network interfaces.
    """
    try:
        result = await resolve(host, SQL_S)
    except OSError:
        return ""
    return next((address for address in result if ":" not in address), "")


async def _probe_until[AnyReadiness: (ServerReadiness, HostReadiness)](
    probe: Callable[[], Awaitable[tuple[Look, AnyReadiness | None]]], until: Instant
) -> tuple[Look, AnyReadiness | None]:
    """Run a probe, and report a timeout if it has not finished by the deadline `until`."""
    began = clock.monotonic()
    try:
        async with asyncio.timeout(max(0.0, until - began)):
            return await probe()
    except TimeoutError:
        return Look(Outcome.TIMED_OUT, began, clock.monotonic()), None


async def _probe_with_retries[AnyReadiness: (ServerReadiness, HostReadiness)](
    probe: Callable[[], Awaitable[tuple[Look, AnyReadiness | None]]], until: Instant
) -> tuple[Look, AnyReadiness | None]:
    """Run a probe, retrying a few times until it succeeds, and return the last attempt."""
    tries = 1
    while True:
        look, result = await _probe_until(probe, until)
        wanted = TRIES_IN_SILENCE if look.outcome in SILENCE else TRIES
        if result is not None or tries >= wanted or clock.monotonic() + LOOK_AGAIN_S >= until:
            return look, result
        tries += 1
        await asyncio.sleep(LOOK_AGAIN_S)


async def _trial(node: Node, rung: AnyRung) -> RungTrial:
    if not isinstance(rung, Agent):
        return RungTrial(rung.name, None, _WHY_NOT_TESTED[rung.name])
    agent = rung.model_copy(update={"timeout": min(ROUND_S, rung.timeout)})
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

"""One attempt at an action on a node: its calls, its command log and its result."""

import asyncio
import contextlib
import math
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from dataclasses import dataclass, field, replace

from failoverd.core.facts.cluster import HostFacts, Look, Outcome
from failoverd.core.facts.evidence import CommandRun, Evidence, RungTried
from failoverd.core.facts.values import Epoch, NodeName
from failoverd.core.state.results import EffectFailed, StillAlive
from failoverd.effects.context import (
    ACT_LIFETIME_S,
    ClockSeen,
    EffectContext,
    Node,
    host_clock_reading,
)
from failoverd.transport.host import HostAnswer, HostExit
from failoverd.transport.host_facts import host_facts
from failoverd.transport.host_streams import Exchange
from failoverd.transport.postgres import SqlAnswer, SqlSession, connect

LOOK_LIMIT_S = 5.0


@dataclass(slots=True)
class CommandLog:
    """The commands that one action ran, in order. They are journaled with the action's result."""

    done: list[CommandRun] = field(default_factory=list)
    tried: list[RungTried] = field(default_factory=list)
    answered: set[tuple[NodeName, str]] = field(default_factory=set)
    """The operations of the host program that ended with an exit status, each with its node."""

    def add(self, answer: HostAnswer) -> HostAnswer:
        self.done.append(answer.run)
        return answer

    def add_sql(self, node: NodeName, statement: str, look: Look, result: str = "") -> None:
        output = result if look.ok else f"{look.outcome}: {look.detail}"
        duration = look.ended_at - look.began_at
        self.done.append(CommandRun(node, statement, output, duration))

    def evidence(self, sentence: str) -> Evidence:
        return Evidence(sentence, tuple(self.done), tuple(self.tried))


class NotDone(Exception):  # noqa: N818  # named after the outcome
    """Raised to end an action that failed or whose outcome is unknown."""

    def __init__(self, result: EffectFailed | StillAlive) -> None:
        super().__init__(result.evidence.sentence)
        self.result = result


@dataclass(frozen=True, slots=True)
class Attempt:
    """One attempt to perform an action on a node, with a log of the commands that were run."""

    context: EffectContext
    name: NodeName
    reason: str
    """The failure code that the attempt reports if it fails without a more specific code."""
    epoch: Epoch = field(default_factory=lambda: Epoch(0))
    runs: CommandLog = field(default_factory=CommandLog)

    @property
    def node(self) -> Node:
        return self.context.nodes[self.name]

    def at(self, name: NodeName) -> Attempt:
        """Return a copy of this attempt that acts on another node and shares the command log."""
        return replace(self, name=name)

    async def of_others[T](self, ask: Callable[[Attempt], Awaitable[T]]) -> dict[NodeName, T]:
        """Run the function `ask` for every other node concurrently. Return the results by node."""
        others = [self.at(name) for name in sorted(self.context.nodes) if name != self.name]
        results = await asyncio.gather(*map(ask, others))
        return {other.name: result for other, result in zip(others, results, strict=True)}

    def evidence(self, sentence: str) -> Evidence:
        return self.runs.evidence(sentence)

    def not_done(self, why: str, reason: str = "", advice: str = "") -> NotDone:
        """Return the exception that ends this attempt at an action as a failure."""
        return NotDone(EffectFailed(reason or self.reason, self.evidence(why), advice))

    def still_alive(self, why: str) -> NotDone:
        """Return the exception to raise when a primary still accepts writes."""
        return NotDone(StillAlive(self.evidence(why)))

    def done(self, answer: HostAnswer, reason: str = "") -> HostAnswer:
        """Return the reply if the host reported success. Otherwise raise NotDone."""
        if not answer.done:
            raise self.not_done(failure_text(answer), reason)
        return answer

    async def call(
        self, verb: str, extra: Mapping[str, str], timeout_s: float, data: Exchange | None = None
    ) -> HostAnswer:
        """Call the host program without logging the call, and note the host's clock if reported."""
        asked_at, arguments = (
            self.context.monotonic(),
            {**self.context.arguments(self.node), **extra},
        )
        timeout_s += self.context.distance_allowance_s(self.name)
        timeout_s += self.context.slowness_allowance_s(self.name)
        answer = await self.context.call(
            self.name, self.node.host, verb, arguments, timeout_s, data
        )
        clock = host_clock_reading(answer, asked_at, self.context.monotonic())
        if answer.done and clock is not None:
            self.context.clocks[self.name] = clock
        return answer

    async def ask(self, verb: str, timeout_s: float, **extra: str) -> HostAnswer:
        """Run a read-only operation of the host program, and add it to the command log."""
        answer = await self.call(verb, extra, timeout_s)
        if answer.exit_status is not None:
            self.runs.answered.add((self.name, verb))
        return self.runs.add(answer)

    async def status(self, limit_s: float = LOOK_LIMIT_S) -> tuple[HostAnswer, HostFacts | None]:
        """Probe the host. Return its reply and the parsed facts, or None if there are none."""
        answer = await self.ask("status", limit_s)
        return answer, host_facts(answer, self.context.monotonic()) if answer.done else None

    async def look(self, reason: str = "") -> HostFacts:
        """Probe the host now and return its facts. Raise NotDone if the probe fails."""
        answer, facts = await self.status()
        if facts is None:
            raise self.not_done(failure_text(answer), reason)
        return facts

    def of_an_act(self, clock: ClockSeen) -> dict[str, str]:
        """Return the arguments that let a host refuse an outdated action.

        They hold the failover's number (epoch) and the time at which the action expires.
        """
        return {
            **self.context.authority(self.epoch),
            "incident": str(self.epoch),
            "boot_id": clock.boot_id,
            "expires": str(int((clock.uptime_s + ACT_LIFETIME_S) * 100)),
        }

    async def act(self, verb: str, clock: ClockSeen, timeout_s: float, **extra: str) -> HostAnswer:
        """Run an operation of the host program that changes something on the host.

        The parameter `clock` is a recent reading of the host's clock. The host refuses a request
        that arrives more than ACT_LIFETIME_S seconds after that reading.
        """
        return await self.ask(verb, timeout_s, **{**self.of_an_act(clock), **extra})

    async def act_now(self, verb: str, timeout_s: float, **extra: str) -> HostAnswer:
        """Run an operation that changes the host, first reading the host's clock if necessary.

        The clock reading sets the time at which the operation expires.
        """
        clock = self.context.clock_of(self.name)
        if clock is not None:
            answer = await self.act(verb, clock, timeout_s, **extra)
            if answer.exit_status != HostExit.EXPIRED:
                return answer
        answer, facts = await self.status()
        if facts is None:
            return replace(answer, outcome=Outcome.UNKNOWN) if answer.done else answer
        return await self.act(verb, facts, timeout_s, **extra)

    @contextlib.asynccontextmanager
    async def session(
        self, *, limit_s: float = math.inf, at_hand: bool = False
    ) -> AsyncIterator[tuple[Look, SqlSession | None]]:
        """Yield a SQL session: a new one, or the monitoring session if new ones are rejected.

        Applications that leave a dead primary can use up all connections on a standby just when it
        is about to be promoted. If `at_hand` is true, the monitoring session is tried first and
        used if it responds promptly. That saves a login, which takes longer than the query.
        """
        held = self.context.held(self.name)
        if at_hand and held is not None and (answer := await self._ask_held(ROLE, limit_s)):
            yield answer.look, held.borrowed()
            return
        timeout_s = self._sql_timeout_s(limit_s)
        opened, session = await connect(
            self.node.address, self.context.monotonic, timeout_s, purpose=self.context.purpose
        )
        if session is None and opened.outcome in LOGIN_REFUSALS:
            held = self.context.held(self.name)
            session = None if held is None else held.borrowed()
        try:
            yield opened, session
        finally:
            if session is not None:
                await session.close()

    async def _ask_held(self, statement: str, limit_s: float) -> SqlAnswer | None:
        """Return the monitoring session's answer, or None unless it comes promptly."""
        context, held = self.context, self.context.held(self.name)
        if held is None:
            return None
        timeout_s = min(LAST_LOOK_S, limit_s, context.poll_timeout_s)
        timeout_s += context.distance_allowance_s(self.name) / 3  # It needs no login.
        answer = await held.borrowed().again(statement, timeout_s=timeout_s)
        return answer if answer.ok else None

    async def select(
        self, statement: str, *arguments: object, limit_s: float = math.inf, at_hand: bool = False
    ) -> SqlAnswer:
        """Run one SQL statement on the node and return its first row."""
        if at_hand and not arguments and (answer := await self._ask_held(statement, limit_s)):
            return answer
        at_hand = at_hand and bool(arguments)  # Otherwise it has just been tried.
        async with self.session(limit_s=limit_s, at_hand=at_hand) as (opened, session):
            if session is None:
                return SqlAnswer(opened)
            return await session.row(statement, *arguments, timeout_s=self._sql_timeout_s(limit_s))

    def _sql_timeout_s(self, limit_s: float) -> float:
        context = self.context
        return min(limit_s, context.poll_timeout_s) + context.distance_allowance_s(self.name)

    async def answers_as_primary(self) -> bool:
        """Return whether the server responds and is not in recovery.

        This works even if applications have used up all connections.
        """
        context = self.context
        is_distant_standby = context.view.report(self.name).is_standby and bool(
            context.distance_allowance_s(self.name)
        )
        answer = await self.select(ROLE, limit_s=LAST_LOOK_S, at_hand=is_distant_standby)
        result = f"in_recovery={answer.row.get('in_recovery')}"
        self.runs.add_sql(self.name, ROLE, answer.look, result)
        return answer.ok and not answer.row["in_recovery"]


LOGIN_REFUSALS = frozenset({Outcome.TOO_MANY_CONNECTIONS, Outcome.MISCONFIGURED, Outcome.REJECTED})

LAST_LOOK_S = 0.25
"""Timeout for a final probe of a server that is already unresponsive or should be stopped."""

ROLE = "select pg_is_in_recovery() as in_recovery"


def failure_text(answer: HostAnswer) -> str:
    """Return a phrase that explains why a call to the host program failed."""
    if answer.outcome is not Outcome.OK:
        last_line = answer.run.output.strip().rpartition("\n")[2]
        problem = f"the node's host did not respond ({answer.outcome.words})"
        if is_denied := answer.outcome is Outcome.MISCONFIGURED:
            problem = "failoverd has no access to the node's host"
        detail = f": {last_line}" if last_line and is_denied else ""
        return f"{problem}{detail}"
    return answer.field("reason") or (
        f"the host program ended with exit status {answer.exit_status}"
    )

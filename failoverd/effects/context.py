"""What an effect works with: nodes, targets, clocks, and a log of the commands it ran."""

from __future__ import annotations

import asyncio
import base64
import binascii
import contextlib
import math
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from dataclasses import dataclass, field, replace
from typing import TypeVar

from failoverd.config.models import AnyRung, AnyTarget, Replication, Stop
from failoverd.core.diagnosis.memory import Memory
from failoverd.core.facts.cluster import (
    ClusterView,
    CommandRun,
    Epoch,
    Evidence,
    HostFacts,
    Instant,
    Look,
    Lsn,
    NodeName,
    Outcome,
    RungTried,
    TargetName,
    Timeline,
    WalEnd,
)
from failoverd.core.facts.dead_man import DeadMan, HostClockReading
from failoverd.core.policy import StepLimits
from failoverd.core.readiness.survey import Login
from failoverd.core.state.effects import Redirect
from failoverd.core.state.jobs import TargetReport
from failoverd.core.state.results import EffectFailed, StillAlive
from failoverd.transport.addresses import NodeAddresses
from failoverd.transport.host import Exchange, Host, HostAnswer, host_facts
from failoverd.transport.postgres import Monotonic, SqlAddress, SqlAnswer, SqlSession, connect

INLINE_BYTES = 1024 * 1024
"""So much travels inside the fence's own answer."""


@dataclass(frozen=True, slots=True)
class WalOnDisk:
    """The end of the WAL on one node's disk. A fenced or detached server writes no more."""

    epoch: Epoch
    end: WalEnd
    segment_bytes: int
    block_bytes: int
    pages_from: Lsn = field(default_factory=lambda: Lsn(0))
    pages: bytes = field(default=b"", repr=False)
    packers: tuple[str, ...] = ()
    """The programs on its host that compress WAL, the quickest first."""

    def page_of(self, position: Lsn) -> int:
        """Where the page with that position begins."""
        return position.bytes // self.block_bytes * self.block_bytes

    @property
    def stop(self) -> int:
        """Where the last page with WAL ends."""
        return -(-self.end.end.bytes // self.block_bytes) * self.block_bytes

    def held(self, begin: int) -> bytes | None:
        """The pages from `begin` to the end, if they came with the answer."""
        skip = begin - self.pages_from.bytes
        whole = self.pages_from.bytes + len(self.pages) == self.stop
        return self.pages[skip:] if self.pages and whole and skip >= 0 else None


def wal_on_disk(answer: HostAnswer, epoch: Epoch) -> WalOnDisk | None:
    """None if the answer doesn't contain it."""
    if not answer.done or not answer.field("wal_end"):
        return None
    try:
        end = WalEnd(
            Timeline(int(answer.field("wal_timeline"))),
            Lsn.parse(answer.field("last_record")),
            Lsn.parse(answer.field("wal_end")),
        )
        segment, block = int(answer.field("wal_segment")), int(answer.field("wal_block"))
        pages_from = Lsn.parse(answer.field("pages_from") or "0/0")
        pages = base64.b64decode(answer.field("pages_b64"), validate=True)
    except (ValueError, binascii.Error):
        return None
    packers = tuple(answer.field("packers").split())
    return WalOnDisk(epoch, end, segment, block, pages_from, pages, packers) if block else None


ACT_LIFETIME_S = 2.0
"""An act expires on its host this long after the look that led to it, by the host's clock."""

JUST_NOW_S = 0.5
"""A look no older than this need not be made again before an act."""

LOOK_LIMIT_S = 5.0
NOT_LEADING = "another failoverd has taken over, so this one did nothing"
EXIT_STALE_EPOCH = 14
EXIT_EXPIRED = 15


@dataclass(frozen=True, slots=True)
class Node:
    """How one node is reached."""

    name: NodeName
    host: Host
    address: SqlAddress
    arguments: Mapping[str, str]
    """What the host program must know of this node: data_dir, bin_dir, port ..."""
    rungs: tuple[AnyRung, ...] = (Stop(),)
    """The ladder that fences it."""
    replication: Replication | None = None
    """The role by which it follows another one, and reads its files; None: there is none."""
    become: tuple[str, ...] = ()
    """Words that make whoever logs in there the owner of the data directory."""
    login: Callable[[], Login] | None = None
    """As whom, where SSH leads there; it reads the key."""
    replication_host: str = ""
    """Where standbys reach it, if that is another address than for SQL."""
    addresses: NodeAddresses = field(default_factory=NodeAddresses)
    """Of all nodes of its cluster."""
    is_left_out: bool = False
    """The configuration leaves it to us to find its server."""

    @property
    def upstream_host(self) -> str:
        """The host to write into a primary_conninfo that leads to it."""
        return self.replication_host or self.address.host

    def is_at(self, host: object, port: object) -> bool:
        """Whether this address is that of its server."""
        return self.addresses.host_of(str(host or "")) == self.address.host and (
            port == self.address.port
        )


def host_clock_reading(
    answer: HostAnswer, asked_at: Instant, answered_at: Instant
) -> HostClockReading | None:
    """The host's clock, if the answer tells it."""
    boot_id = answer.field("boot_id")
    try:
        uptime_s = answer.seconds("uptime")
    except ValueError:
        return None
    return HostClockReading(boot_id, uptime_s, asked_at, answered_at) if boot_id else None


ClockSeen = HostFacts | HostClockReading
"""Both tell it; acts on that host expire by it."""


@dataclass(frozen=True, slots=True)
class EffectContext:
    nodes: Mapping[NodeName, Node]
    memory: Memory
    view: ClusterView
    limits: StepLimits
    monotonic: Monotonic
    boottime: Monotonic
    """As `monotonic`, and it goes on while this machine sleeps."""
    poll_timeout_s: float
    owner: str = ""
    """This daemon, told from every other one that may count the same epochs."""
    clocks: dict[NodeName, HostClockReading] = field(default_factory=dict)
    """The latest of each host; whoever asks a host adds to it."""
    wal: dict[NodeName, WalOnDisk] = field(default_factory=dict)
    """What the latest fence of a node, or salvage from it, told of its disk."""
    progress: Callable[[int, int], None] = lambda _done, _of: None
    """Whom to tell how many bytes of how many were carried."""
    targets: Mapping[TargetName, RedirectTarget] = field(default_factory=dict)
    """The applications' ways to the primary."""
    cluster: str = ""
    dead_man: DeadMan | None = None
    """What is armed on the primary's host, with what was sent and acknowledged."""
    frozen_at: dict[tuple[NodeName, Epoch], Instant] = field(default_factory=dict)
    """By `boottime`, when a freeze was answered that nobody has undone since."""
    held: Callable[[NodeName], SqlSession | None] = lambda _: None
    """The session in which a node is looked at all the time, where it has one."""
    may_act: Callable[[], bool] = lambda: True
    """Whether this daemon holds the leadership now: asked right before each act."""

    def just_seen(self, node: NodeName) -> HostFacts | None:
        """What the latest look saw on its host, if that isn't older than 0.5 s."""
        host = self.view.report(node).host
        if not host.look.ok or host.facts is None:
            return None
        fresh = self.monotonic() - host.facts.seen_at <= JUST_NOW_S
        return host.facts if fresh else None

    def clock_of(self, node: NodeName) -> ClockSeen | None:
        """Its host's clock, if it was read within the last 0.5 s."""
        seen = self.just_seen(node)
        if seen is not None:
            return seen
        clock = self.clocks.get(node)
        fresh = clock is not None and self.monotonic() - clock.asked_at <= JUST_NOW_S
        return clock if fresh else None

    async def call(
        self,
        name: NodeName,
        host: Host,
        verb: str,
        arguments: Mapping[str, str],
        timeout_s: float,
        data: Exchange | None = None,
    ) -> HostAnswer:
        """Once another daemon leads, no host is asked for anything more, whatever was begun."""
        if self.may_act():
            return await host.call(verb, arguments, timeout_s=timeout_s, data=data)
        return HostAnswer(Outcome.NOT_TRIED, None, {}, CommandRun(name, verb, NOT_LEADING, 0.0))

    def arguments(self, node: Node) -> dict[str, str]:
        """Arguments of the host program, with the identity that the data directory must have."""
        return {**node.arguments, "system_identifier": self.memory.system_identifier or ""}


@dataclass(slots=True)
class CommandLog:
    """The commands of one effect, in order, for its evidence."""

    done: list[CommandRun] = field(default_factory=list)
    tried: list[RungTried] = field(default_factory=list)

    def add(self, answer: HostAnswer) -> HostAnswer:
        self.done.append(answer.run)
        return answer

    def add_sql(self, node: NodeName, statement: str, look: Look, said: str = "") -> None:
        output = said if look.ok else f"{look.outcome}: {look.detail}"
        duration = look.ended_at - look.began_at
        self.done.append(CommandRun(node, statement, output, duration))

    def evidence(self, sentence: str) -> Evidence:
        return Evidence(sentence, tuple(self.done), tuple(self.tried))


Found = TypeVar("Found")


class NotDone(Exception):  # noqa: N818 - what happened
    """Ends an effect: it wasn't done, or nobody knows whether it was."""

    def __init__(self, result: EffectFailed | StillAlive) -> None:
        super().__init__(result.evidence.sentence)
        self.result = result


@dataclass(frozen=True, slots=True)
class Attempt:
    """One attempt at one node, with the commands that were run for it."""

    world: EffectContext
    name: NodeName
    reason: str
    """How the core knows that it wasn't done."""
    epoch: Epoch = field(default_factory=lambda: Epoch(0))
    runs: CommandLog = field(default_factory=CommandLog)

    @property
    def node(self) -> Node:
        return self.world.nodes[self.name]

    def at(self, name: NodeName) -> Attempt:
        """The same attempt, where it needs something of another node."""
        return replace(self, name=name)

    async def of_others(self, ask: Callable[[Attempt], Awaitable[Found]]) -> dict[NodeName, Found]:
        """What is found of each other node, all of them asked at once."""
        others = [self.at(name) for name in sorted(self.world.nodes) if name != self.name]
        found = await asyncio.gather(*map(ask, others))
        return {one.name: of_it for one, of_it in zip(others, found, strict=True)}

    def evidence(self, sentence: str) -> Evidence:
        return self.runs.evidence(sentence)

    def not_done(self, why: str, reason: str = "", advice: str = "") -> NotDone:
        """To be raised."""
        return NotDone(EffectFailed(reason or self.reason, self.evidence(why), advice))

    def still_alive(self, why: str) -> NotDone:
        """To be raised: a primary takes writes, so nobody else may."""
        return NotDone(StillAlive(self.evidence(why)))

    def done(self, answer: HostAnswer, reason: str = "") -> HostAnswer:
        """Raises NotDone unless the host has done it."""
        if not answer.done:
            raise self.not_done(failure_text(answer), reason)
        return answer

    async def call(
        self, verb: str, more: Mapping[str, str], timeout_s: float, data: Exchange | None = None
    ) -> HostAnswer:
        """Its host's answer, which is not in the log. Remembers the host's clock, if it is told."""
        asked_at, arguments = self.world.monotonic(), {**self.world.arguments(self.node), **more}
        answer = await self.world.call(self.name, self.node.host, verb, arguments, timeout_s, data)
        clock = host_clock_reading(answer, asked_at, self.world.monotonic())
        if answer.done and clock is not None:
            self.world.clocks[self.name] = clock
        return answer

    async def ask(self, verb: str, timeout_s: float, **more: str) -> HostAnswer:
        """Call a verb that only reads."""
        return self.runs.add(await self.call(verb, more, timeout_s))

    async def status(self, limit_s: float = LOOK_LIMIT_S) -> tuple[HostAnswer, HostFacts | None]:
        """The host's facts, if it tells them."""
        answer = await self.ask("status", limit_s)
        return answer, host_facts(answer, self.world.monotonic()) if answer.done else None

    async def look(self, reason: str = "") -> HostFacts:
        """The host's facts, right before an act. Raises NotDone without them."""
        answer, facts = await self.status()
        if facts is None:
            raise self.not_done(failure_text(answer), reason)
        return facts

    def of_an_act(self, seen: ClockSeen) -> dict[str, str]:
        """An act belongs to this epoch, and expires 2 s after the look that it is based on."""
        return {
            "owner": self.world.owner,
            "epoch": str(self.epoch),
            "incident": str(self.epoch),
            "boot_id": seen.boot_id,
            "expires": str(int((seen.uptime_s + ACT_LIFETIME_S) * 100)),
        }

    async def act(self, verb: str, seen: ClockSeen, timeout_s: float, **more: str) -> HostAnswer:
        """Call a verb that changes something, on the ground of that look."""
        return await self.ask(verb, timeout_s, **{**self.of_an_act(seen), **more})

    async def act_now(self, verb: str, timeout_s: float, **more: str) -> HostAnswer:
        """As `act`, with a look first unless there has just been one."""
        clock = self.world.clock_of(self.name)
        if clock is not None:
            answer = await self.act(verb, clock, timeout_s, **more)
            if answer.exit_status != EXIT_EXPIRED:
                return answer
        answer, facts = await self.status()
        if facts is None:
            return replace(answer, outcome=Outcome.UNKNOWN) if answer.done else answer
        return await self.act(verb, facts, timeout_s, **more)

    @contextlib.asynccontextmanager
    async def session(
        self, *, limit_s: float = math.inf, at_hand: bool = False
    ) -> AsyncIterator[tuple[Look, SqlSession | None]]:
        """A new session; or the one that is open, if the server lets nobody in.

        Applications that come over from a dead primary may take every connection just when their
        standby is to be promoted. `at_hand`: the open one at first, if it answers at once: that
        saves a login, which takes longer than what is asked.
        """
        timeout_s, held = min(limit_s, self.world.poll_timeout_s), self.world.held(self.name)
        if at_hand and held is not None:
            answer = await held.borrowed().row(ROLE, timeout_s=min(LAST_LOOK_S, timeout_s))
            if answer.ok:
                yield answer.look, held.borrowed()
                return
        opened, session = await connect(self.node.address, self.world.monotonic, timeout_s)
        if session is None and opened.outcome in LETS_NOBODY_IN:
            held = self.world.held(self.name)
            session = None if held is None else held.borrowed()
        try:
            yield opened, session
        finally:
            if session is not None:
                await session.close()

    async def select(
        self, statement: str, *arguments: object, limit_s: float = math.inf, at_hand: bool = False
    ) -> SqlAnswer:
        """One statement, in a session as `session` finds it."""
        async with self.session(limit_s=limit_s, at_hand=at_hand) as (opened, session):
            if session is None:
                return SqlAnswer(opened)
            timeout_s = min(limit_s, self.world.poll_timeout_s)
            return await session.row(statement, *arguments, timeout_s=timeout_s)

    async def answers_as_primary(self) -> bool:
        """Whether it isn't in recovery, also if applications hold all connections."""
        answer = await self.select(ROLE, limit_s=LAST_LOOK_S)
        told = f"in_recovery={answer.row.get('in_recovery')}"
        self.runs.add_sql(self.name, ROLE, answer.look, told)
        return answer.ok and not answer.row["in_recovery"]


LETS_NOBODY_IN = frozenset({Outcome.TOO_MANY_CONNECTIONS, Outcome.MISCONFIGURED, Outcome.REJECTED})

LAST_LOOK_S = 0.25
"""For a server that has said nothing for a whole threshold, or should be gone."""

ROLE = "select pg_is_in_recovery() as in_recovery"


def failure_text(answer: HostAnswer) -> str:
    """What a host said about something that it didn't do, as a sentence."""
    if answer.outcome is not Outcome.OK:
        said = answer.run.output.strip().rpartition("\n")[2]
        told = f": {said}" if said and answer.outcome is Outcome.MISCONFIGURED else ""
        return f"its host did not answer ({answer.outcome.words}){told}"
    return answer.field("reason") or f"exit status {answer.exit_status}"


OUTPUT_LIMIT = 4096


class RedirectFailed(Exception):  # noqa: N818 - what happened
    """It wasn't done, or nobody knows; the message says why."""


@dataclass(slots=True)
class RedirectAttempt:
    """One attempt at one target, with the commands that were run."""

    target: TargetName
    world: EffectContext
    timeout_s: float
    runs: list[CommandRun] = field(default_factory=list)

    async def ran(self, command: str, doing: Awaitable[str]) -> str:
        """Its output. Raises RedirectFailed if there is no answer in time."""
        began = self.world.monotonic()
        try:
            said = await doing
        except TimeoutError:
            self.note(command, "no answer in time", began)
            raise RedirectFailed(f"no answer within {self.timeout_s:g} s") from None
        except (OSError, UnicodeError) as error:  # of a name that there can't be
            self.note(command, str(error), began)
            why = getattr(error, "strerror", None) or error
            raise RedirectFailed(f"it cannot be reached: {why}") from None
        self.note(command, said, began)
        return said

    async def call(self, host: Host, verb: str, arguments: Mapping[str, str]) -> HostAnswer:
        known, name = {"port": "0", **arguments}, NodeName(self.target)
        answer = await self.world.call(name, host, verb, known, self.timeout_s)
        self.runs.append(answer.run)
        return answer

    def of_an_act(self, effect: Redirect, seen: HostAnswer) -> dict[str, str]:
        """Arguments of an act that is based on this look, and expires by the host's clock."""
        try:
            expires = str(int((seen.seconds("uptime") + ACT_LIFETIME_S) * 100))
        except ValueError:
            raise RedirectFailed("its host does not tell the time") from None
        return {
            "system_identifier": self.world.memory.system_identifier or "",
            "owner": self.world.owner,
            "epoch": str(effect.epoch),
            "boot_id": seen.field("boot_id"),
            "expires": expires,
        }

    def note(self, command: str, said: str, began: Instant, exit_status: int | None = None) -> None:
        took = self.world.monotonic() - began
        who, told = NodeName(self.target), said.strip()[:OUTPUT_LIMIT]
        self.runs.append(CommandRun(who, command, told, took, exit_status))

    def seen(
        self, began: Instant, points_at: frozenset[NodeName], sentence: str, *, paused: bool = False
    ) -> TargetReport:
        look = Look(Outcome.OK, began, self.world.monotonic())
        return TargetReport(self.target, look, points_at, sentence, paused)


class RedirectTarget:
    """A way of the applications to the primary. Its methods raise RedirectFailed."""

    config: AnyTarget

    @property
    def timeout_s(self) -> float:
        """For one exchange."""
        return self.config.timeout

    async def look(self, attempt: RedirectAttempt) -> TargetReport | None:
        """Where it leads now; None if it can't tell."""
        raise NotImplementedError

    async def lead(self, effect: Redirect, attempt: RedirectAttempt) -> str:
        """Lead it to the primary; returns what was said, where a look can't tell."""
        raise NotImplementedError

    async def prepare(self, effect: Redirect, attempt: RedirectAttempt) -> None:
        """While it is down: have it start with the right primary, where that is possible."""

    async def close(self, _primary: NodeName, _attempt: RedirectAttempt) -> str:
        """Keep applications from that primary."""
        raise RedirectFailed("it cannot be closed")

    async def disconnect(self) -> None:
        """Close the connections that it holds open."""

"""Carries the calls of real effects to the simulated host program, and its output back."""

import asyncio
from collections.abc import Iterator, Mapping
from contextvars import ContextVar
from dataclasses import replace
from typing import TYPE_CHECKING, Any, NoReturn

from failoverd.core.facts.cluster import HostFacts, Outcome
from failoverd.core.facts.values import NodeName
from failoverd.transport.budget import Lane
from failoverd.transport.error_outcomes import Failure
from failoverd.transport.host import Call, Host, HostAnswer
from failoverd.transport.host_streams import Exchange
from tests.sim.model.host_calls import CallResult, call
from tests.sim.model.host_request import Act, Answer, parse_request
from tests.sim.model.kernel import Owner
from tests.sim.model.load import HostCall
from tests.sim.model.running_effect import CURRENT_EFFECT

if TYPE_CHECKING:
    from tests.sim.model.daemon import Daemon

NODE_ARGUMENTS = {"data_dir": "/data", "bin_dir": "/bin"}
NONCE = "0"

_LANE: ContextVar[Lane | None] = ContextVar("lane", default=None)


class SimulatedHost(Host):
    """A host with the real lanes and budget, whose calls go to the simulated host program."""

    def __init__(self, d: Daemon, name: NodeName, process: Owner) -> None:
        super().__init__(name, d.monotonic)
        self._d, self._name, self._process = d, name, process
        self._calls: list[HostCall] = []

    async def call_in_turn(
        self, verb: str, arguments: Mapping[str, str], *, lane: Lane = Lane.ROUTINE, **limits: Any
    ) -> HostAnswer:
        """Run the real method, and tell the invariants which lane its call is in."""
        if running := CURRENT_EFFECT.get():  # Whoever takes a turn may have to wait for it.
            self._d.announce("waits for a turn", running)
        token = _LANE.set(lane)
        try:
            return await super().call_in_turn(verb, arguments, lane=lane, **limits)
        finally:
            _LANE.reset(token)

    @property
    def _is_reachable(self) -> bool:
        world = self._d.world
        return world.both_ways(self._d.name, self._name) and world.hosts[self._name].runs

    def _is_delivered(self) -> bool:
        return self._is_reachable and any(not sent.is_lost for sent in self._calls)

    async def _run(self, *_: object, **__: object) -> NoReturn:
        raise NotImplementedError

    def _why(self, error: Exception) -> Failure:
        return Failure(Outcome.TIMED_OUT, Outcome.TIMED_OUT.words)

    async def call(
        self,
        verb: str,
        arguments: Mapping[str, str],
        *,
        timeout_s: float,
        data: Exchange | None = None,
    ) -> HostAnswer:
        d, running, began = self._d, CURRENT_EFFECT.get(), self._d.world.now
        is_automatic = verb == "stop" and d.fences_automatically(self._name)
        act = parse_request(verb, arguments, by=d.name, automatic=is_automatic, running=running)
        if act.expires and running is not None:
            d.announce("acts", act)
            d.announce("sends", (running, verb))
            d.announce("step", verb)
        sent = HostCall(verb, self._process, _LANE.get(), is_action=running is not None)
        self._calls.append(sent)
        try:
            if data is None:
                result = await d.loop.run(call(d.world, self._name, act, timeout_s, sent))
                output = _output(result.answer)
            else:
                result, output = await self._stream(act, data, timeout_s, sent)
        finally:
            self._calls.remove(sent)
            sent.is_lost |= not self._is_reachable
        request, duration_s = Call(self._name, verb, arguments, NONCE), d.world.now - began
        if result.answer is None:
            return request.failed(Failure(result.outcome, result.outcome.words), duration_s)
        return request.answer(result.answer.status, output, duration_s)

    async def _stream(
        self, act: Act, data: Exchange, timeout_s: float, sent: HostCall
    ) -> tuple[CallResult, str]:
        """Run a verb that takes or returns data. It starts once all of its input has been sent."""
        d, stdin, stdout = self._d, _Input(), asyncio.StreamReader()
        stdout.feed_data(f"begin={NONCE}\n".encode())
        exchange = asyncio.ensure_future(data(b"", stdin, stdout))
        try:
            async with asyncio.timeout(timeout_s):
                await stdin.has_ended.wait()
                act = replace(act, data=stdin.data)
                result = await d.loop.run(call(d.world, self._name, act, timeout_s, sent))
                if reply := result.answer and result.answer.data:
                    stdout.feed_data(b"data=%d\n%s\n" % (len(reply), reply))
                stdout.feed_data(_output(result.answer).encode())
                stdout.feed_eof()
                return result, await exchange
        except TimeoutError:
            return CallResult(Outcome.TIMED_OUT), ""
        finally:
            exchange.cancel()


class _Input:
    def __init__(self) -> None:
        self.data, self.has_ended = b"", asyncio.Event()

    def write(self, data: bytes) -> None:
        self.data += data

    async def drain(self) -> None:
        """Return at once, because the buffer has no limit."""

    def write_eof(self) -> None:
        self.has_ended.set()


def _output(answer: Answer | None) -> str:
    """Return what the host program would print."""
    if answer is None:
        return ""
    facts = {} if answer.facts is None else _fields_of(answer.facts)
    ending = {"verdict": answer.reason, "reason": answer.reason, "nonce": NONCE}
    return "".join(_lines({**answer.fields, **facts, **ending}))


def _lines(fields: Mapping[str, object]) -> Iterator[str]:
    for name, value in fields.items():
        if isinstance(value, tuple):
            yield from (f"{name}={item}\n" for item in value)
        elif isinstance(value, bool):
            yield f"{name}={'yes' if value else 'no'}\n"
        elif value is not None:
            yield f"{name}={value}\n"


_PRINTED_AS_THEY_ARE = (
    "boot_id", "user", "directory_identity", "system_identifier", "control_state",
    "control_timeline", "checkpoint_lsn", "postmaster_pid", "postmaster_started", "listener",
    "guard", "guard_epoch", "epoch", "dead_man", "start_gate", "start_requested",
    "recorded_timeline", "oldest_wal", "other_manager", "last_error",
)  # fmt: skip


def _fields_of(facts: HostFacts) -> dict[str, object]:
    return {
        **{name: getattr(facts, name) for name in _PRINTED_AS_THEY_ARE},
        "uptime": facts.uptime_s,
        "disk_fault": facts.has_disk_fault,
        "epoch_owned": facts.is_epoch_owned,
        "sized": facts.has_sized_watcher,
        "shutting_down": facts.is_host_shutting_down,
        "guard_predates_boot": facts.guard_predates_boot,
        "own_timeline": facts.wal_timeline,
        "own_history": " ".join(f"{timeline}:{end}" for timeline, end in facts.wal_history),
        "process": tuple(f"{pid} {state}" for pid, state in facts.processes),
        "outdated": tuple(sorted(facts.outdated)),
        "missing": " ".join(sorted(facts.missing_safeguards or ())),
    }

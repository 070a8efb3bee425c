"""Requests that fence, with what each must answer and change on its host.

The same table is played against the host program with real servers
(tests/cluster/host_program/test_fencing_requests.py) and against the simulator's model of it
(tests/sim/test_fencing_requests.py), so the two cannot drift apart unnoticed.
"""

import enum
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Any, Protocol

from failoverd.core.facts.cluster import Guard, HostFacts
from failoverd.effects.freeze import settings_to_restore
from failoverd.transport.host import HostExit

DONE = 0


@dataclass(frozen=True)
class HostState:
    """What is compared after every step."""

    is_running: bool = True
    guard: Guard = Guard.NONE
    guard_epoch: int | None = None
    epoch: int = 0
    is_epoch_owned: bool | None = False
    slot: str = ""
    has_upstream: bool = False


PRIMARY = HostState()
STANDBY = HostState(guard=Guard.FOREIGN, has_upstream=True)


class Event(enum.Enum):
    """Something that happens to the server between two requests."""

    CRASH = enum.auto()
    HANG = enum.auto()
    START = enum.auto()


@dataclass(frozen=True)
class Step:
    action: str | Event
    """A verb of the host program, or an event."""
    arguments: Mapping[str, str] = field(default_factory=dict[str, str])
    status: int = DONE
    changes: Mapping[str, Any] = field(default_factory=dict[str, Any])
    """The fields of `HostState` that the step changes. All others must keep their values."""

    def refused(self, status: HostExit) -> Step:
        return replace(self, status=status)

    def leaves(self, **changes: Any) -> Step:
        return replace(self, changes=changes)


def ask(verb: str, epoch: int = 7, owner: str = "one", **more: str) -> Step:
    return Step(verb, {"epoch": str(epoch), "incident": str(epoch), "owner": owner, **more})


def stop(epoch: int = 7, owner: str = "one", mode: str = "immediate", **more: str) -> Step:
    return ask("stop", epoch, owner, mode=mode, **more)


TAKEN = {"epoch": 7, "is_epoch_owned": True}
FENCED = {**TAKEN, "is_running": False, "guard": Guard.OURS, "guard_epoch": 7}
UNGUARDED = {"guard": Guard.NONE, "guard_epoch": None}
FROZEN = {**TAKEN, "slot": "failoverd_frozen_7", "has_upstream": False}
THAWED = {"slot": "", "has_upstream": True}
CRASH = Step(Event.CRASH).leaves(is_running=False)
START = Step(Event.START).leaves(is_running=True)


def invalid_requests(verb: str, **more: str) -> list[Step]:
    return [
        ask(verb, system_identifier="1", **more).refused(HostExit.WRONG_CLUSTER),
        ask(verb, expires="1", **more).refused(HostExit.EXPIRED),
        ask(verb, boot_id="an-earlier-boot", **more).refused(HostExit.EXPIRED),
    ]


CASES: dict[str, tuple[HostState, list[Step]]] = {
    "invalid requests to a primary": (PRIMARY, [
        *invalid_requests("stop", mode="immediate"),
        *invalid_requests("unguard"),
    ]),
    "invalid requests to a standby": (STANDBY, [
        *invalid_requests("freeze"),
        *invalid_requests("thaw"),
    ]),
    "older epoch": (PRIMARY, [
        ask("unguard").leaves(**TAKEN),
        stop(6).refused(HostExit.STALE_EPOCH),
        ask("unguard"),
        ask("unguard", 8, "other").leaves(epoch=8),
        stop(7).refused(HostExit.STALE_EPOCH),
    ]),
    "same epoch": (PRIMARY, [
        ask("unguard").leaves(**TAKEN),
        stop(owner="other").refused(HostExit.STALE_EPOCH),
        ask("unguard", owner="one.9"),
        ask("unguard", owner="one.10"),
        stop(owner="one.9").refused(HostExit.STALE_EPOCH),
        stop(owner="one").refused(HostExit.STALE_EPOCH),
        stop(owner="other.11").refused(HostExit.STALE_EPOCH),
    ]),
    "epoch zero": (PRIMARY, [
        ask("unguard", 0, "one"),
        ask("unguard", 0, "other"),
        ask("unguard", 0, "one", claim="yes").leaves(is_epoch_owned=True),
        ask("unguard", 0, "other").refused(HostExit.STALE_EPOCH),
        ask("unguard", 0, "other", claim="yes").refused(HostExit.STALE_EPOCH),
        ask("unguard", 1, "other").leaves(epoch=1),
    ]),
    "immediate stop": (PRIMARY, [
        stop().leaves(**FENCED),
        stop(),
        stop(8).leaves(epoch=8, guard_epoch=8),
    ]),
    "fast stop": (PRIMARY, [stop(mode="fast").leaves(**FENCED)]),
    "stop of a hung server": (PRIMARY, [Step(Event.HANG), stop().leaves(**FENCED)]),
    "stop only if dead": (PRIMARY, [
        stop(mode="dead_only").refused(HostExit.ALIVE).leaves(**TAKEN),
        CRASH,
        stop(mode="dead_only").leaves(**FENCED),
    ]),
    "guard of another incident": (PRIMARY, [
        stop().leaves(**FENCED),
        ask("unguard", 8).refused(HostExit.FOREIGN_GUARD).leaves(epoch=8),
        ask("unguard", 8, incident="7").leaves(**UNGUARDED),
        ask("unguard", 8),
    ]),
    "start under the guard": (PRIMARY, [
        stop().leaves(**FENCED),
        START,
        stop(mode="dead_only"),
        ask("unguard").refused(HostExit.ALIVE),
        ask("unguard", mode="fast").leaves(**UNGUARDED, is_running=False),
    ]),
    "a standby is not fenced": (STANDBY, [
        stop().refused(HostExit.FOREIGN_GUARD).leaves(**TAKEN),
        ask("unguard").refused(HostExit.FOREIGN_GUARD),
    ]),
    "a primary is not frozen": (PRIMARY, [
        ask("freeze").refused(HostExit.NOT_DONE).leaves(**TAKEN),
    ]),
    "freeze and thaw": (STANDBY, [
        ask("freeze").leaves(**FROZEN),
        ask("freeze"),
        ask("thaw", 6).refused(HostExit.STALE_EPOCH),
        ask("thaw", 7, "other").refused(HostExit.STALE_EPOCH),
        ask("freeze", 7, "one.9").leaves(slot="failoverd_frozen_7_9"),
        ask("thaw", 8).leaves(**THAWED, epoch=8),
        ask("thaw", 8),
    ]),
    "forgotten freeze": (STANDBY, [
        ask("thaw", forgotten="yes"),
        ask("freeze").leaves(**FROZEN),
        ask("thaw", 8, "other", forgotten="yes").refused(HostExit.NOT_DONE),
        ask("thaw", 8, forgotten="yes").leaves(**THAWED, epoch=8),
    ]),
    "freeze by two daemons": (STANDBY, [
        ask("freeze").leaves(**FROZEN),
        ask("freeze", 8, "other").leaves(epoch=8, slot="failoverd_frozen_8"),
        ask("thaw", 9, forgotten="yes").refused(HostExit.NOT_DONE),
        ask("thaw", 9, "other", forgotten="yes").refused(HostExit.NOT_DONE),
    ]),
    "freeze of a crashed standby": (STANDBY, [
        CRASH,
        ask("freeze").refused(HostExit.NOT_DONE).leaves(**FROZEN),
    ]),
    "thaw of a crashed standby that is not frozen": (STANDBY, [CRASH, ask("thaw").leaves(**TAKEN)]),
    "thaw of a crashed standby that is frozen": (STANDBY, [
        ask("freeze").leaves(**FROZEN),
        CRASH,
        ask("thaw").refused(HostExit.NOT_DONE).leaves(**THAWED),
    ]),
}  # fmt: skip
"""For each case, the state in which its host begins, and its steps."""


class Host(Protocol):
    """A real or simulated host with one server."""

    saved_settings: Mapping[str, str | None]
    """The replication settings that a thaw restores, unless they were forgotten."""

    async def facts(self) -> HostFacts: ...

    def replication_settings(self) -> tuple[str, bool]:
        """Return the configured slot, and whether an upstream is configured."""

    async def run(self, verb: str, arguments: Mapping[str, str]) -> int | None:
        """Run a verb, and return its exit status."""

    def cause(self, event: Event) -> None: ...


async def play(case: str, host: Host) -> None:
    """Take the steps of a case, and check the answer and the host's state after each."""
    expected, steps = CASES[case]
    facts = await host.facts()
    assert _state_of(host, facts) == expected
    for number, step in enumerate(steps, 1):
        where = f"step {number}: {step.action} {step.arguments}"
        if isinstance(step.action, Event):
            host.cause(step.action)
        else:
            status = await host.run(step.action, _arguments(step, facts, host))
            assert status == step.status, f"{where} ended with status {status}"
        expected, facts = replace(expected, **step.changes), await host.facts()
        state = _state_of(host, facts)
        assert state == expected, f"{where} left {state}, not {expected}"


def _arguments(step: Step, facts: HostFacts, host: Host) -> dict[str, str]:
    arguments = {
        "system_identifier": facts.system_identifier,
        "boot_id": facts.boot_id,
        "expires": str(int((facts.uptime_s + 30) * 100)),
        **step.arguments,
    }
    if step.action == "thaw" and "forgotten" not in arguments:
        arguments |= settings_to_restore(host.saved_settings.items())
    return arguments


def _state_of(host: Host, facts: HostFacts) -> HostState:
    slot, has_upstream = host.replication_settings()
    return HostState(
        bool(facts.processes), facts.guard, facts.guard_epoch, facts.epoch, facts.is_epoch_owned,
        slot, has_upstream,
    )  # fmt: skip

"""Runs effects/dead_man_proof.py in virtual time, over simulated SQL and SSH."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

from failoverd.core.facts.cluster import MARKER_SLOT, Epoch, Evidence, NodeName, Outcome
from failoverd.core.facts.dead_man import Renewals
from failoverd.core.state.effects import Fence, StopMode
from failoverd.core.state.results import StillAlive
from failoverd.effects import dead_man_proof
from failoverd.effects.context import CommandLog
from failoverd.effects.fence_evidence import AfterNoProof, Alive, NoProof
from failoverd.transport.host import HostAnswer
from tests.sim.model.connections import look, session_outcome
from tests.sim.model.coroutines import (
    Awaited,
    call_host,
    instance_of,
    simulated_asyncio,
    sleep,
    steps_of,
)
from tests.sim.model.effects.on_host import serves
from tests.sim.model.host_request import Act
from tests.sim.model.kernel import Steps

if TYPE_CHECKING:
    from tests.sim.model.daemon import Daemon

VOID = AfterNoProof.VOID.value


def expiry(d: Daemon, effect: Fence, runs: CommandLog) -> Steps:
    """Wait until the switch must have fired and return the proof, or the reason for none."""
    if effect.mode is not StopMode.FAST and (yield from serves(d, effect.node)):
        return StillAlive(Evidence(f"{effect.node} answers again"))
    module = instance_of(dead_man_proof, asyncio=simulated_asyncio(d), sign_of_life=_sign_of_life)
    attempt = _Attempt(d, _context(d), effect.node, effect.epoch, runs)
    try:
        proof = yield from steps_of(module.dead_man_expired(effect, attempt))
    except Alive as alive:
        return StillAlive(Evidence(str(alive)))
    except NoProof as failure:
        return (str(failure), VOID if failure.goes is AfterNoProof.VOID else "")
    d.world.happened("expired", (d.world.server(effect.node), d))
    return proof


def _context(d: Daemon) -> SimpleNamespace:
    assert d.life is not None
    machine, renewal = d.machine, d.life.renewal
    return SimpleNamespace(
        arming=machine.dead_man, memory=machine.memory, view=machine.view, nodes=d.policy.nodes,
        renewals=Renewals() if renewal is None else renewal.renewals, frozen_at=d.life.frozen_at,
        monotonic=d.monotonic, boottime=d.monotonic, owner=d.owner,
    )  # fmt: skip


async def _sign_of_life(attempt: _Attempt, *, off: bool) -> str | None:
    return "a primary still answers" if await attempt.answers_as_primary() else None


@dataclass(frozen=True, slots=True)
class _Attempt:
    """The parts of effects.context.Attempt that the proof uses."""

    d: Daemon
    context: SimpleNamespace
    name: NodeName
    epoch: Epoch
    runs: CommandLog

    def at(self, name: NodeName) -> _Attempt:
        return replace(self, name=name)

    def answers_as_primary(self) -> Awaited:
        return Awaited(serves(self.d, self.name))

    async def ask(self, verb: str, timeout_s: float) -> HostAnswer:
        return await self.call(verb, {}, timeout_s)

    async def call(self, verb: str, arguments: Mapping[str, str], timeout_s: float) -> HostAnswer:
        act = Act(verb, self.context.memory.system_identifier, arming=arguments.get("arming", ""))
        return await call_host(self.d, self.name, act, timeout_s)

    async def select(self, statement: str, slot: str, system: str, marker: str) -> Any:
        """Answer IS_DETACHED."""
        assert statement == dead_man_proof.IS_DETACHED
        d, server = self.d, self.d.world.server(self.name)
        is_silent = session_outcome(d, self.name) is Outcome.TIMED_OUT
        await sleep(d.policy.timeout_s if is_silent else 0.004)
        outcome = Outcome.TIMED_OUT if is_silent else session_outcome(d, self.name)
        is_frozen = server.recovery and server.slot == slot and server.stream is None
        row = {
            "frozen": is_frozen and server.system == system,
            "marked": marker.removeprefix(MARKER_SLOT) in server.marker_slots,
        }
        return SimpleNamespace(ok=outcome is Outcome.OK, row=row, look=look(outcome, 0.0, 0.0))

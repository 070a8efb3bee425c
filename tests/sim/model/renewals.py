"""Runs daemon/dead_man_renewal.py in virtual time, over simulated SQL and SSH."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

from failoverd.core.facts.cluster import NodeName, Outcome
from failoverd.core.policy import Policy
from failoverd.core.state.machine import Machine
from failoverd.daemon import dead_man_renewal
from failoverd.effects.lease_session import WatcherReport, parse_report
from failoverd.transport.host import HostAnswer
from tests.sim.model.connections import Session, connect_outcome, held_outcome
from tests.sim.model.coroutines import (
    Awaited,
    call_host,
    instance_of,
    simulated_asyncio,
    sleep,
    steps_of,
)
from tests.sim.model.host_request import Act

if TYPE_CHECKING:
    from tests.sim.model.daemon import Daemon


def start_renewals(d: Daemon) -> dead_man_renewal.DeadManRenewal:
    """Start the renewals of a new daemon process, which knows nothing of earlier ones."""

    def sleep_until_beat(interval_s: float) -> Awaited:
        return sleep(interval_s - d.monotonic() % interval_s + 1e-6)

    module = instance_of(
        dead_man_renewal,
        asyncio=simulated_asyncio(d),
        clock=SimpleNamespace(monotonic=d.monotonic, boottime=d.monotonic, now=d.now),
        sleep_until_beat=sleep_until_beat,
        connect=lambda address, _clock, timeout_s: address.connect(timeout_s),
        lease_session=LeaseSession,
    )
    renewal = module.DeadManRenewal(_WatchedCluster(d), d.happens, lambda *_: None)
    d.spawn(steps_of(renewal.run()))
    return renewal  # type: ignore[no-any-return]


class _WatchedCluster:
    def __init__(self, d: Daemon) -> None:
        self._d = d
        self.leadership = self
        self.nodes = {name: _Node(d, name) for name in d.world.hosts}

    @property
    def machine(self) -> Machine:
        return self._d.machine

    @property
    def policy(self) -> Policy:
        return self._d.policy

    @property
    def owner(self) -> str:
        return self._d.owner

    def may_act(self) -> bool:
        return self._d.may_act


class _Node:
    def __init__(self, d: Daemon, name: NodeName) -> None:
        self._d, self.name = d, name
        self.address = self.host = self
        self.arguments: dict[str, str] = {}

    async def connect(self, timeout_s: float) -> tuple[None, LeaseSession | None]:
        d = self._d
        outcome = connect_outcome(d.world, d.name, self.name)
        session = LeaseSession(d, self.name, Session(d.world.server(self.name).life))
        await sleep(timeout_s if outcome is Outcome.TIMED_OUT else 0.004)
        return None, session if outcome is Outcome.OK else None

    async def call(self, verb: str, arguments: Mapping[str, Any], timeout_s: float) -> HostAnswer:
        act = Act(verb, arming=arguments.get("arming", ""))
        if "sent" in arguments:
            act = Act(
                verb, owner=arguments["owner"], epoch=int(arguments["epoch"]),
                boot=arguments["boot_id"], expires=int(arguments["expires"]) / 100,
                arming=arguments["arming"], sent=int(arguments["sent"]) / 100,
            )  # fmt: skip
        return await call_host(self._d, self.name, act, timeout_s)


@dataclass(slots=True)
class LeaseSession:
    """A daemon's session with the primary, and the functions of effects/lease_session.py."""

    d: Daemon
    name: NodeName
    session: Session
    usable: bool = True

    def terminate(self) -> None:
        self.usable = False

    async def _reaches_server(self, timeout_s: float) -> bool:
        world, place = self.d.world, self.d.name
        delay_s = world.delay(place, self.name)
        await sleep(min(delay_s, timeout_s))
        outcome = held_outcome(world, place, self.name, self.session)
        if outcome is Outcome.TIMED_OUT:
            await sleep(timeout_s - delay_s)
        self.usable = self.usable and outcome is Outcome.OK and delay_s < timeout_s
        return self.usable

    async def read_watcher(self, timeout_s: float) -> tuple[bool, WatcherReport | None]:
        if not await self._reaches_server(timeout_s):
            return False, None
        host = self.d.world.hosts[self.name]
        shown = None if host.watcher is None else host.watcher.shown
        if shown is None or shown[2] != self.session.life:
            return True, None
        name, at, _ = shown
        return True, parse_report(f"{name} {int(host.uptime(at) * 100)}", self.d.world.now - at)

    async def renew(self, epoch: int, report: WatcherReport, timeout_s: float) -> None:
        host = self.d.world.hosts[self.name]
        if await self._reaches_server(timeout_s) and host.watcher is not None:
            at = host.booted_at + report.uptime_cs / 100
            host.watcher.renewal = (epoch, at, self.session.life)

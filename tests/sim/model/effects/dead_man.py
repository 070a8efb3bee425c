"""Simulates writing the primary's record, and arming and disarming its dead-man switch."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from failoverd.core.facts.cluster import Evidence, Instant, Outcome
from failoverd.core.facts.dead_man import FIRED, HostClockReading, ServerRun
from failoverd.core.state.effects import ArmDeadMan, DisarmDeadMan, WriteRecord
from failoverd.core.state.results import STALE_EPOCH, DeadManArmed, DeadManDisarmed, RecordWritten
from failoverd.effects.dead_man import ARM_LIMIT_S, DISARM_LIMIT_S, RELEASE_LIMIT_S
from tests.sim.model.connections import CallResult, connect_outcome
from tests.sim.model.effects.on_host import act_now, act_on, failed, look_at
from tests.sim.model.host_request import STALE_EPOCH as EXIT_STALE_EPOCH
from tests.sim.model.kernel import Steps

if TYPE_CHECKING:
    from tests.sim.model.daemon import Daemon


def write_record(d: Daemon, effect: WriteRecord) -> Steps:
    peers = tuple(sorted(effect.peers))
    result: CallResult = yield from act_now(
        d, effect.node, "record", effect.epoch, timeline=effect.timeline, peers=peers,
        restarts=effect.restarts,
    )  # fmt: skip
    return RecordWritten(Evidence("done")) if result.done else failed("not_recorded", result.why)


def arm(d: Daemon, effect: ArmDeadMan) -> Steps:
    machine, asked_at = d.machine, Instant(d.monotonic())
    result, facts = yield from look_at(d, effect.node)
    if facts is None:
        return failed("not_armed", result.why)
    reading = HostClockReading(facts.boot_id, facts.uptime_s, asked_at, Instant(d.monotonic()))
    servers = filter(None, map(machine.view.server, effect.standbys))
    result = yield from act_on(
        d, effect.node, "dead_man_arm", facts, effect.epoch, ARM_LIMIT_S,
        standbys=tuple(sorted(effect.standbys)), ttl_s=effect.ttl_s, sent=facts.uptime_s,
        timeline=machine.memory.timeline,
        peers=tuple(sorted(d.policy.nodes.keys() - {effect.node})),
        outdated_markers=frozenset(name for server in servers for name in server.markers),
    )  # fmt: skip
    if not result.done:
        return failed(_reason(result, "not_armed"), result.why)
    fields: dict[str, Any] = result.answer.fields
    armed_for = ServerRun(facts.boot_id, facts.postmaster_pid, facts.postmaster_started)
    witnesses = frozenset(fields["witnesses"]) if "witnesses" in fields else None
    return DeadManArmed(
        fields["arming"], armed_for, reading, Evidence("armed"), fields["marked"], witnesses,
        fields.get("supervised", False),
    )  # fmt: skip


def disarm(d: Daemon, effect: DisarmDeadMan) -> Steps:
    result, facts = yield from look_at(d, effect.node, DISARM_LIMIT_S)
    if facts is not None:
        result = yield from act_on(
            d, effect.node, "dead_man_disarm", facts, effect.epoch, DISARM_LIMIT_S
        )
    if result.done or (result.answer is None and (yield from _release_over_sql(d, effect))):
        return DeadManDisarmed(Evidence("disarmed"))
    return failed(_reason(result, "not_disarmed"), result.why)


def _release_over_sql(d: Daemon, effect: DisarmDeadMan) -> Steps:
    """Ask the watcher's session to release the lease, and return whether it has confirmed that."""
    world, host = d.world, d.world.hosts[effect.node]

    def is_received() -> bool:
        watcher = host.watcher
        is_listening = watcher is not None and watcher.shown and effect.epoch >= watcher.epoch
        is_connected = connect_outcome(world, d.name, host.name) is Outcome.OK
        return bool(is_listening) and is_connected and d.may_act

    if not d.machine.view.report(host.name).writable or not is_received():
        return False
    yield world.random.uniform(0.1, 1.0)
    if not is_received():
        yield RELEASE_LIMIT_S
        return False
    world.release_lease(host, f"{d.owner} disarms it over SQL")
    yield 0.1
    return connect_outcome(world, d.name, host.name) is Outcome.OK


def _reason(result: CallResult, otherwise: str) -> str:
    if result.answer is None:
        return otherwise
    if result.answer.status == EXIT_STALE_EPOCH:
        return STALE_EPOCH
    return FIRED if result.answer.reason == FIRED else otherwise

"""The simulated host program, verb by verb (see failoverd/host_program/*.sh).

It repeats the checks of may_act.sh: the cluster's identity, one action at a time, expiry by the
host's clock, and the epoch with its owner. Hosts enforce these, not the daemon.
"""

from __future__ import annotations

from dataclasses import replace

from failoverd.core.facts.cluster import (
    ControlState,
    Epoch,
    GateState,
    Guard,
    HostFacts,
    Instant,
    SavedSettings,
    SystemIdentifier,
    Timeline,
)
from failoverd.core.facts.safeguards import Safeguard
from failoverd.core.leadership import frozen_slot, split_owner
from failoverd.core.state.effects import StopMode
from tests.sim.model import logical_slots, restart_verbs
from tests.sim.model.dead_man_verbs import DEAD_MAN, arm, switch_status, write_record
from tests.sim.model.host_request import (
    ALIVE,
    BUSY,
    DONE,
    EXPIRED,
    FOREIGN_GUARD,
    NOT_DONE,
    STALE_EPOCH,
    WRONG_CLUSTER,
    Act,
    Answer,
)
from tests.sim.model.kernel import Steps
from tests.sim.model.postgres import Host, lsn
from tests.sim.model.world import World


def admits(seen: tuple[Epoch, str], asked: tuple[Epoch, str]) -> bool:
    """Return whether a host that last acted for `seen` accepts `asked`, as may_act.sh does.

    Each is an epoch and its owner, which may be empty. Any daemon may use a later epoch. The same
    epoch is accepted from its owner, and from a later term of the owner's group.
    """
    (seen_epoch, seen_owner), (epoch, name) = seen, asked
    if epoch != seen_epoch:
        return epoch > seen_epoch
    if seen_owner in ("", name):
        return True
    (seen_group, seen_term), (group, term) = split_owner(seen_owner), split_owner(name)
    return group == seen_group and term > seen_term


def facts(world: World, host: Host, seen_at: float) -> HostFacts:
    server = host.server
    processes: list[tuple[int, str]] = []
    letter = server.stopped_as if server.stopped else "S"
    if server.postmaster:
        processes = [
            (server.life * 10, "T" if server.postmaster_stopped else letter),
            (server.life * 10 + 1, letter),
        ]
    elif server.orphan:
        processes = [(server.life * 10 + 1, letter)]
    marker = server.marker
    has_pid_file = server.control not in (
        ControlState.SHUT_DOWN,
        ControlState.SHUT_DOWN_IN_RECOVERY,
    )
    return HostFacts(
        seen_at=Instant(seen_at),
        boot_id=f"{host.name}-{host.boot}",
        uptime_s=host.uptime(world.now),
        user="postgres",
        directory_identity=f"1:{server.directory}",
        system_identifier=SystemIdentifier(server.system),
        control_state=server.control,
        control_timeline=Timeline(server.timeline),
        checkpoint_lsn=lsn(server.checkpoint),
        processes=tuple(processes),
        postmaster_pid=server.life * 10 if has_pid_file else None,
        postmaster_started=str(int(server.started_at)),
        listener=server.postmaster,
        guard=server.guard,
        guard_epoch=Epoch(marker[0]) if marker is not None else None,
        epoch=Epoch(host.epoch),
        dead_man=switch_status(host),
        start_gate=host.gate,
        start_requested=host.start_requested,
        recorded_timeline=_recorded_timeline(host),
        oldest_wal=lsn(server.oldest),
        missing_safeguards=frozenset([Safeguard.DROP_IN] if host.gate_removed else []),
    )


def _recorded_timeline(host: Host) -> Timeline | None:
    if host.watcher is None:
        return None
    return Timeline(0 if host.record is None else host.record.timeline)


def perform(world: World, host: Host, act: Act) -> Steps:
    """Run a verb on the host, whether or not the caller still waits for the answer."""
    if act.verb == "status":
        yield 0.01
        return Answer(DONE, facts=facts(world, host, 0.0))
    if act.verb == "settings":
        yield 0.01
        return _settings(host)
    if act.verb == "wal_end":
        yield 0.05
        return _wal_end(host)
    if act.verb in DEAD_MAN:
        yield 0.01
        if not host.up:
            return None
        answer = DEAD_MAN[act.verb](world, host, act)
        answer.fields.update(boot_id=f"{host.name}-{host.boot}", uptime=host.uptime(world.now))
        return answer
    if act.verb in restart_verbs.NEW_VERBS and host.gate is GateState.UNSUPPORTED:
        return Answer(NOT_DONE, "unknown verb")
    if act.system != host.server.system:
        return Answer(WRONG_CLUSTER, "another cluster's data directory")
    if act.verb == "standby_status":
        yield 0.01
        return restart_verbs.standby_status(host)
    if act.verb == "dead_man_marker":
        yield 0.01
        return restart_verbs.dead_man_marker(world, host, act)
    return (yield from _act(world, host, act))


def _act(world: World, host: Host, act: Act) -> Steps:
    """Run a verb that changes something, under the data directory's lock."""
    waited = 0.0
    while host.locked:
        yield 0.1
        waited += 0.1
        if waited > 2.0:
            return Answer(NOT_DONE, BUSY)
    if act.verb == "thaw" and act.saved is None:
        if not host.server.slot.startswith("failoverd_frozen_"):
            return Answer(DONE)
        if host.server.frozen_by != split_owner(act.owner)[0]:
            return Answer(NOT_DONE, "another daemon froze it")
    refused = _may_act(world, host, act)
    if refused is not None:
        return refused
    host.locked = lock = act
    boot, began = host.boot, world.now
    yield 0.01 + host.slow_acts
    if host.boot != boot or not host.up:
        return None
    act = replace(act, began=began)
    answer: Answer = yield from _VERBS[act.verb](world, host, act)
    if host.boot == boot and host.locked is lock:
        host.locked = None
    return answer


def _may_act(world: World, host: Host, act: Act) -> Answer | None:
    if act.boot != f"{host.name}-{host.boot}":
        return Answer(EXPIRED, "booted since the look that led here")
    if host.uptime(world.now) > act.expires:
        return Answer(EXPIRED, "the look that led here is too old")
    seen = (Epoch(host.epoch), host.owner)
    if not admits(seen, (Epoch(act.epoch), act.owner)):
        return Answer(STALE_EPOCH, f"epoch {act.epoch} of {act.owner} comes after {seen}")
    host.epoch, host.owner = act.epoch, act.owner
    world.happened("acts", act)
    return None


def _under_guard(host: Host) -> bool:
    server = host.server
    marker = server.marker
    return (
        server.guard is Guard.OURS
        and server.postmaster
        and server.recovery
        and marker is not None
        and server.started_at >= marker[2]
    )


def _stop(world: World, host: Host, act: Act) -> Steps:
    server = host.server
    under_guard = _under_guard(host)
    if not under_guard and act.mode is StopMode.DEAD_ONLY and server.postmaster:
        return Answer(ALIVE, "a postmaster runs there", facts(world, host, 0.0))
    if server.guard is Guard.FOREIGN:
        return Answer(FOREIGN_GUARD, "a standby by right")
    if host.disk_full:
        return Answer(NOT_DONE, "the guard could not be written")
    laid = world.now if server.marker is None or server.guard is Guard.NONE else server.marker[2]
    server.marker = (act.epoch, act.owner, laid)
    server.standby_signal = True
    world.log(host.name, f"is guarded by {act.owner}, epoch {act.epoch}")
    under = {"in_recovery_under_guard": True, **_wal_end(host).fields}
    if under_guard:
        return Answer(DONE, "stopped", facts(world, host, 0.0), under)
    yield 0.01
    if server.processes:
        world.happened("stopping", (server, act))
    if server.postmaster and act.mode is StopMode.FAST and not server.stopped:
        yield world.random.uniform(0.05, 0.5)
        world.shut_down(server)
        yield 0.05
    if server.postmaster and act.mode is not StopMode.DEAD_ONLY and not server.stopped:
        yield 0.05
    world.die(server)
    server.orphan = False
    yield 0.02
    if server.processes:
        if _under_guard(host):
            return Answer(DONE, "stopped", facts(world, host, 0.0), under)
        return Answer(NOT_DONE, "processes are left", facts(world, host, 0.0))
    server.powered_off = False
    world.log(host.name, "nothing runs there any more")
    return Answer(DONE, "stopped", facts(world, host, 0.0), _wal_end(host).fields)


def _unguard(world: World, host: Host, act: Act) -> Steps:
    server = host.server
    yield 0.005
    if server.guard is Guard.FOREIGN:
        return Answer(FOREIGN_GUARD, "not ours")
    if server.guard is Guard.NONE:
        server.marker = None
        return Answer(DONE)
    assert server.marker is not None
    if server.marker[0] != act.marker_epoch:
        return Answer(FOREIGN_GUARD, "of another incident")
    if act.mode is StopMode.FAST and _under_guard(host):
        yield 0.05
        enabled, host.enabled = host.enabled, False  # a unit that is stopped is not restarted
        world.shut_down(server)
        host.enabled = enabled
    if server.processes and (server.recovery or not server.serving(world.now)):
        return Answer(ALIVE, "a server runs there in recovery, or does not say")
    if host.disk_full:
        return Answer(NOT_DONE, "the guard could not be removed")
    server.standby_signal, server.marker = False, None
    world.log(host.name, f"its guard is taken back by {act.owner}")
    return Answer(DONE)


def _settings(host: Host) -> Answer:
    server = host.server
    if not server.postmaster or server.stopped or server.postmaster_stopped:
        return Answer(NOT_DONE, "it does not answer")
    if server.slot.startswith("failoverd_frozen_"):
        return Answer(NOT_DONE, "already_frozen")
    saved = SavedSettings((("primary_conninfo", server.conninfo), ("primary_slot_name", "")))
    return Answer(DONE, fields={"saved": saved})


def _wal_end(host: Host) -> Answer:
    """Return the complete WAL records on the host's disk."""
    server = host.server
    if not server.wal or host.wal_unreadable:
        return Answer(NOT_DONE, "no WAL")
    return Answer(DONE, fields={"wal": tuple(server.wal), "timeline": server.timeline})


def _carry(world: World, host: Host, act: Act) -> Steps:
    """Append salvaged WAL to a frozen standby, if it continues the WAL that is there."""
    server = host.server
    yield world.random.uniform(0.02, 0.5)
    if server.slot != frozen_slot(Epoch(act.epoch), act.owner) or not server.recovery:
        return Answer(NOT_DONE, "it is not frozen by this incident")
    if host.disk_full:
        return Answer(NOT_DONE, "no space left on device")
    if tuple(server.wal) != act.carried[: len(server.wal)]:
        return Answer(NOT_DONE, "it has taken another way")
    world.log(host.name, f"is given {len(act.carried) - len(server.wal)} records by {act.owner}")
    server.wal = list(act.carried)
    return Answer(DONE)


def _freeze(world: World, host: Host, act: Act) -> Steps:
    server = host.server
    if not server.lets_in(world.now):
        return Answer(NOT_DONE, "it does not answer")
    if not server.recovery:
        return Answer(NOT_DONE, "it is not in recovery")
    world.happened("freezing", (server, act))
    group, _ = split_owner(act.owner)
    if not server.slot.startswith("failoverd_frozen_"):
        server.frozen_by, server.conninfo_before_freeze = group, server.conninfo
    elif server.frozen_by != group:
        server.frozen_by = ""
    server.slot = frozen_slot(Epoch(act.epoch), act.owner)
    world.detach(server)
    yield world.random.uniform(0.01, 0.2)
    if not server.serving(world.now) or not server.recovery:
        return Answer(NOT_DONE, "it went away")
    world.log(host.name, f"is frozen by {act.owner}, epoch {act.epoch}, at {server.received}")
    found = {"position": lsn(server.received), "timeline": Timeline(server.timeline)}
    return Answer(DONE, fields=found)


def _thaw(world: World, host: Host, act: Act) -> Steps:
    server = host.server
    yield 0.01
    if not server.postmaster or server.stopped or server.postmaster_stopped:
        return Answer(NOT_DONE, "it does not answer")
    if not server.slot.startswith("failoverd_frozen_"):
        return Answer(DONE)
    if act.saved is None and (server.promote_at is not None or not server.recovery):
        return Answer(NOT_DONE, "it was asked to promote")
    kept = {"primary_conninfo": server.conninfo_before_freeze}
    values = kept if act.saved is None else dict(act.saved.values)
    server.slot = values.get("primary_slot_name") or ""
    upstream = values.get("primary_conninfo")
    world.attach(server, next((n for n in world.hosts if n == upstream), None))
    world.log(host.name, f"is thawed by {act.owner}")
    return Answer(DONE)


def _repoint(world: World, host: Host, act: Act) -> Steps:
    server = host.server
    yield 0.01
    silent = server.stopped or server.postmaster_stopped
    if not server.postmaster or silent or not server.recovery:
        return Answer(NOT_DONE, "it is no standby that answers")
    assert act.saved is not None
    values = dict(act.saved.values)
    server.slot = ""
    world.attach(server, next(n for n in world.hosts if n == values["primary_conninfo"]))
    world.log(host.name, f"is told to follow {server.conninfo} by {act.owner}")
    return Answer(DONE)


def _retire(world: World, host: Host, act: Act) -> Steps:
    """Guard and stop a standby, unless its disk shows that it was promoted."""
    server = host.server
    yield 0.02
    if not server.standby_signal or server.timeline > act.marker_epoch or host.disk_full:
        return Answer(NOT_DONE, "it was promoted, or the guard could not be written")
    server.marker = (act.epoch, act.owner, world.now)
    world.log(host.name, f"is retired by {act.owner}")
    world.die(server)
    return Answer(DONE)


def _keep_down(world: World, host: Host, act: Act) -> Steps:
    """Stop a guarded server through its service, so that it is not started again."""
    yield 0.05
    host.kept_down = True
    if _under_guard(host):
        world.log(host.name, f"is kept down by {act.owner}")
        world.shut_down(host.server)
    return Answer(DONE)


def _start(world: World, host: Host, act: Act) -> Steps:
    yield 0.1
    if not host.server.processes:
        world.happened("starting", host.server)
        if restart_verbs.grant_permit(world, host):
            yield 0.1
        else:
            world.start_service(host, by=act.owner)
        host.permit_until = None
    if not host.server.postmaster:
        return Answer(NOT_DONE, "the server did not start", facts(world, host, 0.0))
    return Answer(DONE, facts=facts(world, host, 0.0))


_VERBS = {"stop": _stop, "unguard": _unguard, "freeze": _freeze, "thaw": _thaw, "start": _start,
          "carry": _carry, "repoint": _repoint,
    "keep_down": _keep_down, "gate": restart_verbs.set_gate, "restart": restart_verbs.restart,
    "stop_and_start": restart_verbs.stop_and_start,
    "drop_logical_slots": logical_slots.maintain, "synchronize_slots": logical_slots.maintain,
    "slots_install": logical_slots.install,
    "retire": _retire, "dead_man_arm": arm, "record": write_record}  # fmt: skip

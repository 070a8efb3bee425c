"""Builds probe reports from the true state of servers and links, as failoverd/probe does."""

from collections import deque
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING

from failoverd.core.facts.cluster import (
    NO_DATA_DIR,
    NOT_TRIED,
    Cause,
    HostReport,
    Look,
    NodeReport,
    Outcome,
    Receiver,
    Sender,
    ServerFacts,
    Slot,
)
from failoverd.core.facts.reserved_names import slot_name
from failoverd.core.facts.values import Instant, NodeName, SystemIdentifier, Timeline
from failoverd.probe.activity import ActivityProbe
from failoverd.probe.node import HESITATION_S, Attention
from tests.sim.model.connections import Session, connect_outcome, held_outcome, look, ssh_refusal
from tests.sim.model.host_program import facts
from tests.sim.model.kernel import Steps
from tests.sim.model.postgres import RECORD_BYTES, Server, lsn, position_of
from tests.sim.model.upkeep_verbs import backup_slots
from tests.sim.model.world import World

if TYPE_CHECKING:
    from tests.sim.model.daemon import Daemon

KEEPER_ADDRESS = "10.0.0.100"


@dataclass(slots=True)
class ProbeState:
    """The state that the probe of one node keeps between rounds."""

    round: int = 0
    session: Session | None = None
    session_since: float = 0.0
    last_server: ServerFacts | None = None
    last_host: HostReport = field(default_factory=HostReport)
    last_write: Look = NOT_TRIED
    last_fresh: Look = NOT_TRIED
    activity: ActivityProbe = field(default_factory=ActivityProbe)
    host_seen_at: deque[float] = field(default_factory=lambda: deque[float](maxlen=2))
    """The times of the last two host probes, by the simulation's clock."""


def round_of(
    daemon: Daemon, name: NodeName, probe: ProbeState, attention: Attention, cause: Cause
) -> Steps:
    world, place = daemon.world, daemon.name
    began, true_began = daemon.monotonic(), world.now
    probe.round += 1
    limit = attention.timeout_s
    yield world.delay(place, name) + world.delay(name, place)
    held, fresh, server = look_by_sql(daemon, name, probe, attention, began)
    silent = Outcome.TIMED_OUT in (held.outcome, fresh.outcome)
    write = NOT_TRIED
    if attention.write_check and server is not None and not server.in_recovery:
        write = _write(world, world.server(name), daemon.monotonic())
    host, late = None, 0.0
    answers = held.ok and fresh.ok
    failed = not (silent or answers or daemon.stalled_since(true_began))
    if attention.is_primary and not attention.in_doubt and (silent or failed):
        if silent:
            late = HESITATION_S
            yield late
        daemon.raise_doubt()
        host = look_at_host(daemon, name, local_socket=True)
    elif attention.is_primary and attention.in_doubt:
        host = look_at_host(daemon, name, local_socket=True)
    elif attention.host:
        host = look_at_host(daemon, name, local_socket=False)
    if host is not None:
        probe.host_seen_at.append(world.now)
    reached = _reach(daemon, name, attention)
    waits = silent or Outcome.TIMED_OUT in (
        reached.outcome,
        NOT_TRIED.outcome if host is None else host.look.outcome,
        NOT_TRIED.outcome if host is None else host.local_socket.outcome,
    )
    if waits:
        yield max(0.0, limit - (world.now - true_began))
    if server is not None:
        server = probe.last_server = _with_activity(server, probe)
    if write.outcome is not Outcome.NOT_TRIED:
        probe.last_write = write
    if host is not None:
        probe.last_host = host
    return NodeReport(
        name=name,
        round=probe.round,
        began_at=Instant(began),
        held=held,
        fresh=fresh,
        server=server,
        last_server=probe.last_server,
        write=probe.last_write,
        host=probe.last_host,
        reach_primary=reached,
        cause=cause,
        our_fault=daemon.stalled_since(true_began),
    )


def _with_activity(server: ServerFacts, probe: ProbeState) -> ServerFacts:
    position = server.written_lsn or server.received_lsn
    row = {"next_xid": position and position_of(position), "outcomes": "c", "inserted_lsn": None}
    return replace(server, activity=probe.activity.update(row, server))


def look_by_sql(
    daemon: Daemon, name: NodeName, probe: ProbeState, attention: Attention, began: float
) -> tuple[Look, Look, ServerFacts | None]:
    world, place = daemon.world, daemon.name

    def seen(outcome: Outcome) -> Look:
        took = attention.timeout_s if outcome is Outcome.TIMED_OUT else 0.003
        return look(outcome, began, began + took)

    held = seen(held_outcome(world, place, name, probe.session))
    if not (attention.fresh or attention.in_doubt) and probe.last_fresh.ok and held.ok:
        return held, probe.last_fresh, facts_of_server(world, name, began, probe)
    fresh = seen(connect_outcome(world, place, name))
    if fresh.ok and not held.ok:
        probe.session, probe.session_since = Session(world.server(name).life), began
        held = fresh
    probe.last_fresh = fresh
    is_heard = held.ok or fresh.ok
    return held, fresh, facts_of_server(world, name, began, probe) if is_heard else None


def facts_of_server(world: World, name: NodeName, began: float, probe: ProbeState) -> ServerFacts:
    server = world.server(name)
    receiver = None
    if server.recovery and server.stream is not None:
        age = world.now - server.stream.heard_at
        receiver = Receiver("streaming", world.address(server.stream.upstream), 5432, age)
    elif server.recovery and world.waits_in_vain(server):
        receiver = Receiver("waiting", world.address(server.conninfo or name), 5432, None)
    timeline = server.timeline if receiver is not None or not server.recovery else 0
    position, watcher = len(server.wal), world.hosts[name].watcher
    shown = None if watcher is None else watcher.shown
    shutdown = world.hosts[name].shutdown
    found = ServerFacts(
        seen_at=Instant(began),
        system_identifier=SystemIdentifier(server.system),
        in_recovery=server.recovery,
        timeline=Timeline(timeline),
        version=160004,
        postmaster_started=str(int(server.started_at)),
        backend_pid=server.life * 10 + 1,
        data_directory="/data",
        written_lsn=None if server.recovery else lsn(position),
        flushed_lsn=None if server.recovery else lsn(position),
        session_since=Instant(probe.session_since),
        may_skip_wait=server.sync is not None and world.skips_wait(server),
        received_lsn=lsn(server.received) if server.recovery else None,
        replayed_lsn=lsn(server.received) if server.recovery else None,
        stays_read_only=server.recovery and server.stays_read_only,
        replay_paused=server.recovery and server.replay_paused,
        position_unknown=server.recovery and not server.has_received,
        receiver=receiver,
        senders=() if server.recovery else _senders(world, server),
        slots=(*(() if server.recovery else _slots(world, server)), *backup_slots(server)),
        synchronous_standby_names="" if server.sync is None else server.sync.setting,
        sync_waiters=0
        if server.sync is None  # These commits wait for the disk.
        else sum(not one.client.endswith("local") for one in server.waiting),
        primary_slot_name=server.slot or _used_slot(world, server),
        markers=server.marker_slots,
        application_sessions=int(server.has_applications),
        has_watcher=shown is not None and shown[2] == server.life,
        is_host_shutting_down=shutdown is not None and shutdown.session_life == server.life,
        upstream_host="" if server.conninfo is None else world.address(server.conninfo),
        history=None
        if server.recovery
        else tuple((Timeline(t), lsn(end)) for t, end in server.history),
        limits=(("max_connections", server.connections),),
    )
    return found if world.logical is None else world.logical.added_to(found, server)


def _used_slot(world: World, server: Server) -> str:
    has_slot = server.conninfo is not None and server.name in world.server(server.conninfo).slots
    return slot_name(server.name) if has_slot else ""


def _slots(world: World, server: Server) -> tuple[Slot, ...]:
    retained = {name: (len(server.wal) - at) * RECORD_BYTES for name, at in server.slots.items()}
    return tuple(
        Slot(slot_name(name), world.connected(server, name), "reserved", retained_bytes)
        for name, retained_bytes in retained.items()
    )


def _senders(world: World, server: Server) -> tuple[Sender, ...]:
    receivers = (*world.hosts, *(() if world.keeper is None else (world.keeper.name,)))
    senders = [
        (n, *sender) for n in receivers for sender in enumerate(world.senders_for(server, n))
    ]
    sync = server.sync
    listed = [] if sync is None else [s for n in sync.names for s in senders if s[0] == n]
    found: list[Sender] = []
    for sender in senders:
        (name, _, flushed), word = sender, "async"
        if sync is not None and sender in listed:
            chosen = sender in listed[: sync.count]
            word = "quorum" if sync.any_of else "sync" if chosen else "potential"
        client = world.address(name) if name in world.hosts else KEEPER_ADDRESS
        found.append(Sender(name, client, "streaming", word, lsn(flushed)))
    return tuple(found)


def _write(world: World, server: Server, began: float) -> Look:
    if world.hosts[server.name].disk_full:
        return look(Outcome.FAILING, began, began + 0.01, "no space left on device")
    if world.hosts[server.name].is_disk_hung:
        return look(Outcome.TIMED_OUT, began, began + 1.0)
    world.commit(server, "check local")
    world.release(server)
    return look(Outcome.OK, began, began + 0.01)


def look_at_host(daemon: Daemon, name: NodeName, *, local_socket: bool) -> HostReport:
    """Return the result of a host probe, which is instantaneous and changes nothing."""
    world, place = daemon.world, daemon.name
    host, began = world.hosts[name], daemon.monotonic()
    outcome = Outcome.OK
    if not world.both_ways(place, name) or not host.runs:
        outcome = Outcome.TIMED_OUT
    elif host.refuses_ssh:
        outcome = ssh_refusal(host)
    found = look(outcome, began, began + (1.0 if outcome is Outcome.TIMED_OUT else 0.02))
    if outcome is not Outcome.OK:
        return HostReport(found)
    if host.lacks_data:
        return HostReport(replace(found, outcome=Outcome.REJECTED, code=NO_DATA_DIR))
    socket = connect_outcome(world, name, name) if local_socket else Outcome.NOT_TRIED
    if socket not in (Outcome.OK, Outcome.REFUSED, Outcome.TIMED_OUT, Outcome.NOT_TRIED):
        socket = Outcome.REJECTED
    took = 0.5 if socket is Outcome.TIMED_OUT else 0.02
    return HostReport(found, facts(world, host, began), look(socket, began, began + took))


def _reach(daemon: Daemon, name: NodeName, attention: Attention) -> Look:
    primary = daemon.machine.memory.primary
    if attention.is_primary or attention.primary_address is None or primary is None:
        return NOT_TRIED
    world, began = daemon.world, daemon.monotonic()
    host = world.hosts[name]
    if not world.both_ways(daemon.name, name) or not host.runs or host.refuses_ssh:
        return look(Outcome.NOT_TRIED, began, began + 1.0)
    outcome = connect_outcome(world, name, primary)
    if outcome not in (Outcome.OK, Outcome.REFUSED, Outcome.TIMED_OUT):
        outcome = Outcome.REJECTED
    took = attention.timeout_s if outcome is Outcome.TIMED_OUT else 0.02
    return look(outcome, began, began + took)

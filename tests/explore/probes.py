"""Builds the probe reports that a daemon would get from the explorer's world."""

import functools

from failoverd.core.facts.cluster import (
    NO_DATA_DIR,
    SPOKE,
    ClusterView,
    ControlState,
    Guard,
    HostFacts,
    HostReport,
    Look,
    NodeReport,
    Outcome,
    Receiver,
    Sender,
    ServerFacts,
)
from failoverd.core.facts.dead_man import FIRED
from failoverd.core.facts.values import Epoch, Instant, Lsn, NodeName, Timeline, TimelineHistory
from tests.explore.keeper import senders, waiting_commits
from tests.explore.world import (
    CLEAN,
    EMPTY,
    HUNG,
    LEASE_NAME,
    NAMES,
    SYSTEM,
    UP,
    Server,
    World,
    address_of,
)


@functools.lru_cache(maxsize=4096)
def view_of(world: World, now: Instant, primary: NodeName | None, round_: int) -> ClusterView:
    return ClusterView({n: report(world, n, now, primary, round_) for n in world.names})


def report(
    world: World, name: NodeName, now: Instant, primary: NodeName | None, round_: int
) -> NodeReport:
    server = world[name]
    look = Look(_sql(server), now, now)
    facts = server_facts(world, name, now) if server.answers else None
    reach = Look()
    if primary is not None and name != primary and server.host:
        reach = Look(
            Outcome.TIMED_OUT if world[primary].isolated else _sql(world[primary]), now, now
        )
    write = Look(Outcome.TIMED_OUT, now, now) if server.is_disk_hung else look
    return NodeReport(
        name=name,
        round=round_,
        began_at=now,
        held=look if look.outcome in SPOKE else Look(Outcome.LOST, now, now),
        fresh=look,
        server=facts,
        last_server=facts,
        write=write if server.answers and not server.recovery else Look(),
        host=_host_report(server, now),
        reach_primary=reach,
        is_slow=server.is_overloaded,
        is_overloaded=server.is_overloaded,
    )


def _host_report(server: Server, now: Instant) -> HostReport:
    if not server.host:
        return HostReport(Look(Outcome.TIMED_OUT, now, now), None, _local(server, now))
    if server.process == EMPTY:
        return HostReport(Look(Outcome.REJECTED, now, now, code=NO_DATA_DIR))
    return HostReport(Look(Outcome.OK, now, now), host_facts(server, now), _local(server, now))


def _sql(server: Server) -> Outcome:
    if not server.host or server.process == HUNG:
        return Outcome.TIMED_OUT
    return Outcome.OK if server.process == UP else Outcome.REFUSED


def _local(server: Server, now: Instant) -> Look:
    return Look(_sql(server) if server.host else Outcome.NOT_TRIED, now, now)


def server_facts(world: World, name: NodeName, now: Instant) -> ServerFacts:
    server, upstream = world[name], world.upstream()
    receiver, waiting = None, waiting_commits(world, name)
    if world.streams(name) and upstream is not None:
        receiver = Receiver("streaming", address_of(upstream), 5432, 0.0)
    return ServerFacts(
        seen_at=now,
        system_identifier=SYSTEM,
        in_recovery=server.recovery,
        timeline=Timeline(server.timeline),
        version=160000,
        postmaster_started="60" if server.restored else "1",
        backend_pid=2,
        data_directory="/data",
        written_lsn=None if server.recovery else Lsn(server.position),
        received_lsn=Lsn(server.position) if server.recovery else None,
        replayed_lsn=None,
        receiver=receiver,
        history=None if server.recovery else history_of(server),
        markers=frozenset({LEASE_NAME} if server.marker else ()),
        synchronous_standby_names=server.synchronous,
        sync_waiters=len(waiting),
        waiting_xid=waiting[0] if waiting else None,
        is_host_shutting_down=server.is_shutting_down,
        senders=senders(world, name)
        if world.has_positions
        else tuple(
            Sender(n, f"10.0.0.{NAMES.index(n) + 1}", "streaming", "async", None)
            for n in world.names
            if upstream == name and world.streams(n)
        ),
        upstream_host=""
        if server.frozen
        else f"10.0.0.{NAMES.index(NodeName(server.follows)) + 1}",
    )


def history_of(server: Server) -> TimelineHistory:
    return tuple((Timeline(timeline), Lsn(end)) for timeline, end in server.history)


def host_facts(server: Server, now: Instant) -> HostFacts:
    runs = server.process in (UP, HUNG)
    return HostFacts(
        seen_at=now,
        boot_id=f"boot {server.boot}",
        uptime_s=1.0,
        user="postgres",
        directory_identity="1:2",
        system_identifier=SYSTEM,
        control_state=control(server),
        control_timeline=Timeline(server.timeline),
        wal_timeline=Timeline(server.timeline),
        wal_history=history_of(server),
        checkpoint_lsn=Lsn(server.position),
        processes=((1, "S"), (2, "S")) if runs else (),
        postmaster_pid=None if server.process == CLEAN else 1,
        postmaster_started="1",
        listener=runs,
        guard=Guard.OURS if server.guard else Guard.FOREIGN if server.recovery else Guard.NONE,
        guard_epoch=Epoch(server.guard.epoch) if server.guard else None,
        guard_predates_boot=bool(server.guard),  # This allows more than a real host would.
        epoch=Epoch(server.epoch),
        is_epoch_owned=server.owner is not None,
        dead_man=FIRED if server.fired else "armed" if server.dead_man else "",
        has_sized_watcher=server.has_sized_watcher,
        start_gate=server.gate,
        start_requested=server.start_requested and not runs,
        is_host_shutting_down=server.is_shutting_down,
        recorded_timeline=Timeline(server.record),
    )


def control(server: Server) -> ControlState:
    if server.process == CLEAN:
        return ControlState.SHUT_DOWN
    return ControlState.IN_ARCHIVE_RECOVERY if server.recovery else ControlState.IN_PRODUCTION

"""Simulated operators who repair the cluster, during a run and when its faults end."""

from failoverd.core.state.states import Watching
from tests.sim.model.daemon import Daemon
from tests.sim.model.kernel import Steps
from tests.sim.model.postgres import Host, Server
from tests.sim.model.world import World


def end_all_faults(world: World, daemons: list[Daemon], unattended: bool) -> None:  # noqa: FBT001
    """End every fault and start hosts and daemons. Unless `unattended`, also start standbys."""
    world.log("world", "the trouble is over")
    world.cut.clear()
    if world.store is not None:
        world.store.down = False
    world.slow.clear()
    if world.keeper is not None:
        world.keeper.is_disk_full, world.keeper.hung_since = False, None
    for target in world.targets.values():
        target.down = False
    for host in world.hosts.values():
        host.paused = host.disk_full = host.is_disk_hung = host.ssh_broken = False
        host.answers_lost, host.slow_acts = 0, 0.0
        host.late_answers_s = host.start_stalls_s = 0.0
        host.agent = "honest" if host.agent in ("slow", "late", "broken", "lying") else host.agent
        server = host.server
        host.cpu_share, server.locked_life = 1.0, None
        server.stopped = server.postmaster_stopped = server.slots_full = False
        server.role_broken = server.replay_paused = server.receiver_stalled = server.orphan = False
        if not host.up:
            world.power_on(host)
        elif not unattended and server.standby_signal and server.marker is None:
            world.start(host.name, by="its operator")
        world.release(server)
    for d in daemons:
        d.journal_fails = False
        d.kills_at_write = 0
        d.come_back()


def rebuilds(world: World, daemons: list[Daemon]) -> Steps:
    """Rebuild nodes with pending jobs as standbys, whenever the cluster is otherwise stable."""
    while True:
        yield 1.0
        ready = [d for d in daemons if d.alive]
        if not ready or not all(isinstance(d.machine.state, Watching) for d in ready):
            continue
        writers = [s for s in world.servers() if s.may_commit()]
        if len(writers) != 1 or any(d.machine.memory.primary != writers[0].name for d in ready):
            continue
        for host in world.hosts.values():
            owed = any(host.name in d.machine.jobs for d in ready)
            if host.server is writers[0] or not owed or not host.runs or host.disk_full:
                continue
            if not world.both_ways(host.name, writers[0].name):
                continue
            # A real copy outlasts any host action in progress, so wait for that to end.
            if world.now - host.rebuilt_at < 8.0 or host.locked:
                continue
            host.rebuilt_at = world.now
            _rebuilt(world, host, writers[0])


def _rebuilt(world: World, host: Host, primary: Server) -> None:
    server = host.server
    world.log(host.name, f"is rebuilt by its operator as a standby of {primary.name}")
    world.die(server)
    if host.gate_attached:
        world.forget_lease(host)
    server.orphan, server.marker_slots = False, frozenset()
    server.wal, server.timeline = list(primary.wal), primary.timeline
    server.history, server.checkpoint = primary.history, max(0, len(primary.wal) - 1)
    server.standby_signal, server.marker = True, None
    server.slot, server.conninfo = "", primary.name
    server.by_hand = server.powered_off = False
    server.directory += 1
    server.lacks_table_data = primary.lacks_table_data
    host.kept_down = False
    if host.rejoin is not None:  # The operator ends whatever was writing to the old directory.
        host.rejoin.process.alive, host.rejoin = False, None
    if host.lost:  # Only its disk was lost, and has been replaced.
        host.lost = host.wal_unreadable = host.starts_fail = False
    world.start(host.name, by="its operator")

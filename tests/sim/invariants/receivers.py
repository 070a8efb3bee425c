"""Checks synchronous replication and the keeper (rules 5 and 27)."""

from collections.abc import Callable

from failoverd.core.facts.cluster import Outcome
from failoverd.core.facts.keeper import KEEPER, KeeperState
from failoverd.core.facts.values import NodeName
from failoverd.core.policy import Mode, Policy
from failoverd.core.state.states import Promoting, Suspect, Watching
from failoverd.daemon.journaled_machine import StepDone
from tests.sim.model.connections import connect_outcome
from tests.sim.model.daemon import Daemon
from tests.sim.model.keeper import Keeper
from tests.sim.model.postgres import Server, Stream
from tests.sim.model.world import Acknowledged, World

RECONNECT_S = 6.5
"""How long a receiver that the setting names may take to replace a dead connection."""
ADAPT_S = 12.0
"""How long commits may wait if the daemon must first change the setting."""


def _counts(policy: Policy, receiver: NodeName, primary: Server) -> bool:
    """Return whether `synchronous_from` lets a standby or the keeper acknowledge commits."""
    site = policy.site_of(receiver) if receiver in policy.nodes else policy.own_site
    is_local = policy.synchronous_from_other_site and site == policy.site_of(primary.name)
    return receiver != primary.name and not is_local


class ReceiverChecks:
    def __init__(self, world: World, fail: Callable[[str], None], daemons: list[Daemon]) -> None:
        self.world, self.fail, self.daemons = world, fail, daemons
        self.is_strict = False
        """Whether `strict` has taken effect, and no operator has suspended it since."""
        self.was_changed_by_hand = False
        self.guaranteed: set[int] = set()
        """The commits that no promotion may lose."""
        self.longest_wait_s = 0.0
        """The longest time that a commit has waited on a running primary."""
        self._dropped_up_to = 0
        """How much WAL the keeper has given up in fallbacks that were journaled."""
        self._caught_up: set[tuple[NodeName, int]] = set()
        """Each standby and timeline on which the daemon has seen it with all the keeper's WAL."""
        self._waits_since: dict[tuple[str, int], float] = {}

    @property
    def _is_excused(self) -> bool:
        is_independent = len(self.daemons) > 1 and self.world.store is None
        return self.world.hands or self.world.lied or is_independent

    def suspend(self) -> None:
        self.is_strict = False
        self.guaranteed.clear()

    def stepped(self, d: Daemon, due: StepDone) -> None:
        machine, promise = due.after, due.after.memory.promise
        if not machine.in_procedure and (wal := machine.keeper_seen and machine.keeper_seen.wal):
            self._caught_up.update(
                (name, server.timeline)
                for name in d.policy.nodes
                if (server := machine.view.server(name)) and server.streams
                if server.received_lsn and server.received_lsn >= wal.end
                if machine.memory.primary in machine.writers
            )
        if not d.policy.synchronous_strict or machine.memory.primary is None:
            return
        sync = self.world.server(machine.memory.primary).sync
        if machine.relaxed is not None:
            self.suspend()
        elif promise is not None and sync is not None and machine.synchronous is None:
            self.is_strict |= promise.in_force and promise.standby_names == sync.setting

    def acknowledged(self, commit: Acknowledged, server: Server) -> None:
        """Check that a commit under `strict` is on another host when it is acknowledged."""
        if commit.is_local or self._is_excused or server.powered_off:
            return
        if server.name in self.world.restored_in_life and not server.promoted_by:
            return  # A restored primary writes a second history at the receivers' positions.
        if not commit.synchronous:
            self._check_weakening_was_journaled(server)
        if not self.is_strict:
            return
        self.guaranteed.add(commit.number)
        position, keeper = server.wal.index(commit.number), self.world.keeper
        policy = self.daemons[0].policy
        others = (o.wal for o in self.world.servers() if _counts(policy, o.name, server))
        if any(wal[position : position + 1] == [commit.number] for wal in others):
            return
        directory = keeper.directory if keeper and _counts(policy, KEEPER, server) else None
        if directory is not None and not self._standby_positions(server):
            return  # Without a standby, the keeper's WAL is of no use.
        if directory is None or not directory.holds(position, commit.number):
            self.fail(f"{server.name} acknowledges commit {commit.number}, which no receiver has")

    def _check_weakening_was_journaled(self, server: Server) -> None:
        d = self.daemons[0] if self.daemons else None
        if d is None or d.journaled is None or self.was_changed_by_hand:
            return
        if not d.policy.synchronous_managed or self.daemons[1:]:
            return
        memory = d.journaled.memory
        is_promised = memory.promise is not None and memory.promise.kept and not memory.promise.void
        if is_promised and memory.primary == server.name:
            self.fail(f"{server.name} commits asynchronously, and the journal does not say so")

    def _has_ended(self, stream: Stream) -> bool:
        """Return whether the upstream is known to be stopped, unlike one whose host is lost."""
        host = self.world.hosts[stream.upstream]
        return host.up and not host.server.processes

    def asked(self, server: Server, d: Daemon) -> None:
        """Check a standby at the moment when it is asked to promote."""
        keeper, incident, state = self.world.keeper, d.machine.incident, d.machine.state
        if self._is_excused:
            return
        stream = keeper.stream if keeper is not None and keeper.is_responsive else None
        # A keeper that hung during the failover has yet to notice that its server has ended.
        if stream is not None and not self._has_ended(stream):
            self.fail(f"{server.name} is asked to promote, and the keeper is not detached")
        if self.is_strict and server.sync is None:
            self.fail(f"{server.name} is asked to promote, and its commits would not wait")
        has_keeper = d.machine.keeper_frozen is not None and bool(d.machine.keeper_frozen.name)
        if has_keeper and server.sync is None and not self.world.hosts[server.name].disk_full:
            self.fail(f"{server.name} is asked to promote, and would not wait for the keeper")
        if incident is not None and incident.overrule_synchronous:
            self.guaranteed.intersection_update(server.wal)
        if lost := sorted(self.guaranteed.difference(server.wal, self.world.erased)):
            self.fail(f"{server.name} is asked to promote without the acknowledged commits {lost}")
        if isinstance(state, Promoting) and state.loss.nothing and keeper and keeper.directory:
            directory = keeper.directory
            is_whole = directory.timeline != server.timeline or len(directory.wal) <= len(
                server.wal
            )
            if not is_whole and d.machine.keeper_frozen is not None:
                self.fail(f"nothing is said to be lost, and the keeper has more than {server.name}")

    def released(self, keeper: Keeper) -> None:
        """Check that the keeper lacks only WAL that a standby has, or that none could use."""
        directory = keeper.directory
        if self._is_excused or self.world.erased or directory is None or keeper.order is None:
            return
        if any(server.is_from_snapshot for server in self.world.servers()):
            return  # As after any restore, a node lacks WAL that it was known to have.
        primary, journaled = self.world.server(keeper.order.node), self.daemons[0].journaled
        if journaled is not None and journaled.fallback is not None:
            self._dropped_up_to = directory.start
        if directory.start <= self._dropped_up_to:
            return
        if any(directory.start <= fork for _, fork in primary.history):
            return  # The promoted node had that WAL as a standby, which allowed its release.
        positions = self._standby_positions(primary)
        if positions and max(positions.values()) < directory.start:
            self.fail(f"the keeper's WAL begins at {directory.start}, beyond every standby's")

    def _standby_positions(self, primary: Server) -> dict[NodeName, int]:
        """Return where the WAL of each node ends to which the keeper's WAL could be appended."""
        d = self.daemons[0]
        jobs = d.machine.jobs if d.alive else {}
        rebuilt = {name for name, job in jobs.items() if job.rebuild is not None}
        order = self.world.keeper and self.world.keeper.order
        may_drop = bool(primary.history and order and order.keep_from is None)
        return {
            server.name: len(server.wal)
            for server in self.world.servers()
            if server.name not in (primary.name, *rebuilt) and not d.policy.nodes[server.name].never
            if primary.descends(server.timeline, len(server.wal))
            if not may_drop or (server.name, primary.timeline) in self._caught_up
        }

    # Commits that wait.

    def sample(self, d: Daemon) -> None:
        """Check that commits do not wait for long while enough receivers are working."""
        world, policy = self.world, d.policy
        writers = [server for server in world.servers() if server.may_commit()]
        server = writers[0] if len(writers) == 1 else None
        waiting = [] if server is None else [w for w in server.waiting if "local" not in w.client]
        if server is None or not waiting or server.sync is None or not self._runs(server):
            self._waits_since.clear()
            return
        number, working = waiting[0].number, self._working_receivers(server, policy)
        self.longest_wait_s = max(self.longest_wait_s, self._lasted("waits", number, holds=True))
        named = [name for name in working if name in server.sync.names]
        is_followed = d.alive and d.machine.memory.primary == server.name
        is_followed = is_followed and not d.machine.in_procedure and not self._is_excused
        is_enough = len(named) >= server.sync.count and is_followed and self._can_journal(d)
        if self._lasted("named", number, holds=is_enough) > RECONNECT_S:
            self.fail(f"commits on {server.name} wait, although {named} could acknowledge them")
        is_strict = policy.synchronous_strict and not (d.alive and d.machine.relaxed)
        working = [name for name in working if _counts(policy, name, server)]
        is_enough = len(working) >= policy.synchronous_count or not is_strict
        can_adapt = is_followed and self._can_change_setting(d, server)
        if self._lasted("adapts", number, holds=is_enough and can_adapt) > ADAPT_S:
            self.fail(f"commits on {server.name} wait for {server.sync.setting}, not {working}")

    def _lasted(self, condition: str, commit: int, *, holds: bool) -> float:
        if not holds:
            self._waits_since.pop((condition, commit), None)
            return 0.0
        return self.world.now - self._waits_since.setdefault((condition, commit), self.world.now)

    def _runs(self, server: Server) -> bool:
        is_serving = server.lets_in(self.world.now) and not self.world.slow
        return is_serving and self.world.can_commit(self.world.hosts[server.name])

    def _working_receivers(self, primary: Server, policy: Policy) -> list[NodeName]:
        world, keeper = self.world, self.world.keeper
        machines = [d.machine for d in self.daemons if d.alive]
        working = [
            name
            for name, host in world.hosts.items()
            if world.streams(host.server, primary) and world.both_ways(name, primary.name)
            if world.can_flush(host) and not policy.nodes[name].never
            if not any(m.kept_out(name) or name in m.memory.maintenance for m in machines)
        ]
        if keeper is None or not (keeper.is_responsive and keeper.has_room):
            return working
        has_gap = keeper.report is not None and keeper.report.state is KeeperState.GAP
        is_reachable = world.both_ways(keeper.place, primary.name)
        return [*working, keeper.name] if is_reachable and not has_gap else working

    def _can_journal(self, d: Daemon) -> bool:
        life = d.life
        is_running = life is not None and life.owner.stalled_until <= self.world.now
        return is_running and not (life.stopping or d.journal_fails)

    def _can_change_setting(self, d: Daemon, primary: Server) -> bool:
        is_acting = d.policy.mode is not Mode.OBSERVE and self._can_journal(d)
        is_reachable = connect_outcome(self.world, d.name, primary.name) is Outcome.OK
        return is_acting and is_reachable and isinstance(d.machine.state, Watching | Suspect)


def unprotected(world: World, d: Daemon) -> str | None:
    """Describe what keeps the commits of a repaired cluster from being synchronous, if anything."""
    machine, policy, keeper = d.machine, d.policy, world.keeper
    if policy.mode is Mode.OBSERVE or not policy.synchronous_managed:
        return None
    primary, promise = world.server(machine.primary_report.name), machine.memory.promise
    standbys = [
        server
        for server in world.servers()
        if world.streams(server, primary) and server.name not in machine.jobs
    ]
    promotable = [server for server in standbys if not policy.nodes[server.name].never]
    if keeper is not None and promotable and not keeper.is_connected(primary):
        return f"the keeper does not stream from {primary.name}"
    if policy.synchronous_strict:
        if machine.relaxed is not None:
            return None if world.relaxed_for_good else "strict is still relaxed"
        if unset := [server.name for server in (primary, *standbys) if server.sync is None]:
            return f"commits on {unset} would not wait"
    promotable = [server for server in promotable if _counts(policy, server.name, primary)]
    keeper = keeper if _counts(policy, KEEPER, primary) else None
    if len(promotable) + (keeper is not None) < policy.synchronous_count or not promotable:
        return None
    if promise is None or not promise.in_force or promise.void or primary.sync is None:
        return f"{d.name} does not rely on synchronous replication"
    if machine.fallback is not None:
        return f"the fallback of {d.name} does not end"
    if unset := [server.name for server in standbys if server.sync is None]:
        return f"commits on {unset} would not wait after a promotion by hand"
    if keeper is not None and keeper.name not in primary.sync.names:
        return f"{primary.name} does not accept the keeper's acknowledgments"
    return None

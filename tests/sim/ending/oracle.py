"""Decides from the true world whether a way out exists, and whether it needs a human.

It reads the configuration, and what operators have ordered, but never the daemon's diagnosis or its
reason for blocking.
"""

from collections.abc import Iterator
from dataclasses import dataclass, field

from failoverd.core.facts.cluster import GateState
from failoverd.core.facts.dead_man import Phase
from failoverd.core.facts.keeper import is_keeper
from failoverd.core.facts.sync_guarantee import parse_setting
from failoverd.core.facts.values import NodeName
from failoverd.core.policy import Mode, Policy
from tests.sim.invariants.invariants import Invariants
from tests.sim.invariants.liveness import BOUND_S
from tests.sim.model.daemon import Daemon
from tests.sim.model.postgres import Host, Server
from tests.sim.model.world import World

SMALL_LIMIT_BYTES = 1 << 20
"""The applications can exceed a lower `max_data_loss` between two probes, but not a higher one."""
WORKING_AGENTS = ("honest", "slow", "command")


@dataclass(frozen=True, slots=True)
class Oracle:
    world: World
    daemons: list[Daemon]
    invariants: Invariants
    _withdrawn_leases: set[str] = field(default_factory=set[str])
    """The leases that a daemon has asked to disarm. Nobody can tell whether that has arrived."""
    _lives_at_arming: dict[str, list[object]] = field(default_factory=dict[str, list[object]])
    _directories_at_arming: dict[str, dict[NodeName, int]] = field(
        default_factory=dict[str, dict[NodeName, int]]
    )
    _boots_at_arming: dict[str, int] = field(default_factory=dict[str, int])

    def __post_init__(self) -> None:
        self.world.checks.append(self._notice)

    def _notice(self, what: str, about: object) -> None:
        if (what, about) == ("step", "DisarmDeadMan"):
            hosts = self.world.hosts.values()
            self._withdrawn_leases.update(host.lease.name for host in hosts if host.lease)
        for host in self.world.hosts.values():
            if host.lease and host.lease.name not in self._lives_at_arming:
                self._lives_at_arming[host.lease.name] = self._lives()
                self._boots_at_arming[host.lease.name] = host.boot
                directories = {server.name: server.directory for server in self.world.servers()}
                self._directories_at_arming[host.lease.name] = directories

    def _lives(self) -> list[object]:
        return [d.life for d in self.daemons if d.alive]

    @property
    def policy(self) -> Policy:
        return self.daemons[0].policy

    @property
    def last_primary(self) -> Host:
        """The host whose server was the last to become a primary."""
        return max(self.world.hosts.values(), key=lambda host: host.server.promoted_at)

    def writer(self) -> Server | None:
        """Return the server that acknowledges the commits of every application, if there is one."""
        world = self.world
        is_redirected = self.policy.mode is not Mode.OBSERVE
        led_to = {target.leads_to for target in world.targets.values() if is_redirected}
        for host in self._of_cluster():
            server = host.server
            sync = None if world.skips_wait(server) else server.sync
            if world.can_commit(host) and world.held(server, sync, 0) and led_to <= {host.name}:
                return server
        return None

    def survivors(self) -> list[Host]:
        """Return the hosts whose server could serve. A way out exists if there is one."""
        return [h for h in self._of_cluster() if not h.lost and not _is_half_overwritten(h)]

    def casualties(self) -> list[Host]:
        """Return the hosts that are lost, or whose data is."""
        return [host for host in self._of_cluster() if host not in self.survivors()]

    def _of_cluster(self) -> list[Host]:
        system = self.world.servers()[0].system
        return [host for host in self.world.hosts.values() if host.server.system == system]

    def commits_at_stake(self) -> set[int]:
        """Return the acknowledged commits that no step may lose without saying so."""
        history = set(self.last_primary.server.wal) - self.world.erased
        commits = (c for c in self.world.acknowledged if not (c.is_local and c.setting))
        return {commit.number for commit in commits} & history

    def commits_beside_a_promotion_by_hand(self) -> dict[NodeName, set[int]]:
        """Return the synchronous commits of a daemon's primary, if a hand promoted a later one."""
        world, last = self.world, self.last_primary
        if not (last.server.by_hand and self.policy.synchronous_managed):
            return {}
        primaries = {d.machine.memory.primary for d in self.daemons if d.alive} - {last.name}
        commits = {c.number for c in world.acknowledged if c.synchronous} - world.erased
        return {node: commits.intersection(world.server(node).wal) for node in primaries if node}

    def has_hidden_fault(self) -> bool:
        """Return whether a step can fail for a reason that shows only when it is tried."""
        has_agents = self.policy.fences_without_host
        views = [d.machine.view for d in self.daemons if d.alive]
        if self.invariants.independent and any(
            d.alive and d.machine.several_write for d in self.daemons
        ):
            return True  # A host may hold the same epoch from the other daemon.
        stopped = (host.server for host in self.survivors() if not host.server.postmaster)
        if any(s.sync and not all(v.report(s.name).last_server for v in views) for s in stopped):
            return True  # No daemon has read its synchronous_standby_names.
        return any(
            host.starts_fail if host.up else has_agents and host.agent not in WORKING_AGENTS
            for host in self.world.hosts.values()
        )

    # Why a human is needed.

    def overruled(self, d: Daemon) -> Iterator[str]:
        """Yield how people or tools have taken the cluster out of the daemon's hands."""
        world = self.world
        if d.policy.mode is not Mode.AUTOMATIC:
            yield f"the mode is {d.policy.mode}"
        if d.machine.paused_by:
            yield "failoverd is paused"
        if (
            world.hands
            or world.restored_in_life
            or any(s.is_from_snapshot for s in world.servers())
        ):
            yield "a server was changed by hand, or restored"
        if self.is_fence_false():
            yield "a fence did not hold"
        if self.invariants.independent:
            yield "two daemons act without etcd"

    def is_fence_false(self) -> bool:
        """Return whether an agent has lied, or a host that was to stay off is running."""
        return self.world.lied or any(s.powered_off and s.processes for s in self.world.servers())

    def reasons_for_a_human(self, d: Daemon) -> list[str]:
        """Return why the writes cannot come back unattended. Without a reason, they must."""
        primary = self.last_primary
        reasons = list(self.overruled(d))
        if not self._was_seen_healthy(d, primary):
            reasons.append(f"{primary.name} was never seen healthy")
        if self.world.can_commit(primary):
            return [*reasons, *self._why_commits_wait(primary.server)]
        return [*reasons, *self._why_no_failover(d, primary)]

    def _was_seen_healthy(self, d: Daemon, host: Host) -> bool:
        """Return whether the daemon saw it healthy, and in this boot unless a gate holds it."""
        invariants = self.invariants
        if d.name in invariants.forgot and d.machine.memory.primary is None:
            return False
        shown = d.machine.memory.calibrations.get(host.name)
        is_same_boot = shown is not None and shown.boot_id == f"{host.name}-{host.boot}"
        is_known = is_same_boot or host.gate is GateState.CLOSED
        return is_known and host.name in invariants.of(d).saw_well

    def _why_commits_wait(self, primary: Server) -> Iterator[str]:
        if self.world.held(primary, primary.sync, 0):
            return
        if self.policy.synchronous_strict or not self.policy.synchronous_managed:
            yield "commits must wait for receivers that are missing"

    def _why_no_failover(self, d: Daemon, primary: Host) -> Iterator[str]:
        policy, history = self.policy, self.invariants.of(d)
        is_cooling = history.confirmed_at is not None and policy.cooldown_s > BOUND_S
        if is_cooling or history.automatic >= policy.max_per_day:
            yield "a rate limit forbids another failover"
        if not any(self._may_take_over(d, host, primary.server) for host in self.survivors()):
            yield "no standby that may be promoted has survived"
        receivers = len(self.survivors()) - 1 + policy.keeper
        is_leaving = d.machine.memory.shut_down_primary == primary.name
        if is_leaving and policy.synchronous_strict and receivers < policy.synchronous_count:
            yield f"{primary.name} was shut down, and no successor could commit (rule 34g)"
        if self._would_lose_after_stop(d, primary):
            yield f"{primary.name} was shut down, and a failover would lose data (rule 39)"
        # A request that got no answer may have been carried out, whatever the world knows.
        if any(self.world.hosts[node].lost for node in d.machine.promotion_requested):
            yield "a lost node was asked to promote"
        if primary.up and primary.name not in d.machine.memory.calibrations:
            yield f"no probe of its host has seen the last run of {primary.name} (rule 3)"
        if not primary.up and not self._can_be_fenced(d, primary):
            yield f"no fence of {primary.name} can be proved"
        if primary.lost or primary.wal_unreadable or not primary.up:
            yield from self._why_loss_is_unbounded(d, primary)
            if d.machine.memory.primary_lsn is None:
                yield f"{primary.name} was lost before any probe had read its position and settings"

    def _would_lose_after_stop(self, d: Daemon, primary: Host) -> bool:
        slots = self.world.logical
        has_slot = slots is not None and primary.name in slots.holders
        has_data = primary.server.has_unlogged_rows or (has_slot and not primary.up)
        has_data = has_data or bool(primary.server.backup_slots)
        return has_data and d.machine.memory.planned_stop is not None

    def awaits_confirmation(self, d: Daemon) -> bool:
        """Return whether a resumed failover cannot fence its lost old primary again (rule 1d).

        The dead-man switch cannot, because a promoted witness is no longer frozen (rule 21g).
        """
        old = d.machine.memory.primary
        host = self.world.hosts[old] if old and d.machine.promotion_requested else None
        return host is not None and host.lost and not self._has_agent(d, host)

    def _may_take_over(self, d: Daemon, host: Host, primary: Server) -> bool:
        policy, server = self.policy, host.server
        is_near = policy.leaves_site or policy.site_of(host.name) == policy.site_of(primary.name)
        is_allowed = not policy.nodes[host.name].never and is_near
        return (
            is_allowed
            and host.name not in d.machine.memory.maintenance
            and server is not primary
            and not server.is_unfit_to_replace(primary)
            and server.postmaster
            and server.recovery
            and not (server.marker and host.name in d.machine.saved)  # Its promotion has failed.
            and server.timeline == primary.timeline
            and server.connections >= primary.connections
        )

    def _can_be_fenced(self, d: Daemon, host: Host) -> bool:
        """Return whether a fence agent or the dead-man switch can prove that the host is off."""
        return self._has_agent(d, host) or self._has_switch(host)

    def _has_agent(self, d: Daemon, host: Host) -> bool:
        # A request to open the gate that got no answer may have been carried out.
        asked = d.machine.gates.get(host.name)
        is_open = host.gate is GateState.OPEN or (asked is not None and not asked.confirmed)
        return host.agent in WORKING_AGENTS and not is_open

    def _has_switch(self, host: Host) -> bool:
        lease = host.lease
        if lease is None or host.watcher is None or lease.name in self._withdrawn_leases:
            return False
        if self._boots_at_arming.get(lease.name, host.boot) != host.boot:
            return False  # A daemon that has seen the reboot no longer relies on the switch.
        armings = (d.machine.dead_man for d in self.daemons if d.alive)
        if any(arming is not None and arming.phase is Phase.ASKED for arming in armings):
            return False  # The host was lost with its answer, so nobody can tell that it is armed.
        if lease.mode == "bare" and self._lives_at_arming.get(lease.name) != self._lives():
            return False  # It does not survive a reboot, which a new daemon cannot rule out.
        if lease.mode == "bare" and any(
            d.life.effects.misses_watcher for d in self.daemons if d.life
        ):
            return (
                False  # Nothing restarts such a watcher, and nobody can tell that it was running.
            )
        witnesses = [self.world.hosts[name] for name in lease.witnesses]
        directories = self._directories_at_arming.get(lease.name, {})
        if any(
            directories.get(w.name, w.server.directory) != w.server.directory for w in witnesses
        ):
            return False  # A rebuild has deleted the marker, without which there is no proof.
        return all(witness.up and witness.server.postmaster for witness in witnesses)

    def _why_loss_is_unbounded(self, d: Daemon, primary: Host) -> Iterator[str]:
        """Yield why a promotion without the primary's WAL may break a guarantee."""
        sync, promise = primary.server.sync, d.machine.memory.promise
        is_guaranteed = sync is not None and promise is not None and promise.kept is not None
        has_fallen_back = d.machine.fallback is not None or (promise is not None and promise.void)
        if self.policy.synchronous_managed and (has_fallen_back or not is_guaranteed):
            yield "commits were acknowledged that no standby is known to have (rule 5k)"
        if not is_guaranteed and self.policy.max_unseen_writes_s and not self._has_switch(primary):
            yield "no dead-man switch keeps the unseen writes within max_unseen_writes"
        if sync is not None and self._may_be_only_copy((*sync.names, *self._former_receivers(d))):
            yield "a lost receiver may have had the only copy of a synchronous commit"
        if sync is not None and self.commits_at_stake() - self._surviving_wal(primary):
            yield "no survivor has every synchronous commit"
        if sync is not None and self._is_excluded_receiver_ahead(sync.names, primary):
            yield "a receiver with priority: never has WAL that no candidate has"
        if self.world.keeper is not None and not self.world.keeper.name:
            yield "the keeper has lost WAL, and nothing shows which commits were in it"
        if self.policy.max_data_loss_bytes < SMALL_LIMIT_BYTES:
            yield "the loss may exceed max_data_loss"

    def _is_excluded_receiver_ahead(self, receivers: tuple[NodeName, ...], primary: Host) -> bool:
        """Nobody can tell whether the additional WAL holds an acknowledged commit (rule 5a)."""
        ends = {h.name: len(h.server.wal) for h in self.survivors() if h is not primary}
        excluded = {name for name in ends if self.policy.nodes[name].never}
        best = max((end for name, end in ends.items() if name not in excluded), default=0)
        return any(ends[name] > best for name in excluded.intersection(receivers))

    def _former_receivers(self, d: Daemon) -> Iterator[NodeName]:
        """Yield the receivers of a setting whose replacement no probe has confirmed (rule 5d)."""
        promise = d.machine.memory.promise
        for guarantee in () if promise is None else promise.history:
            required = parse_setting(guarantee.standby_names)
            yield from (name for name in self.world.hosts if required and required.covers(name))
            yield from filter(is_keeper, required.names if required else ())

    def _surviving_wal(self, primary: Host) -> set[int]:
        directory = self.world.keeper and self.world.keeper.directory
        copies = [host.server.wal for host in self.survivors() if host is not primary]
        return set[int]().union(*copies, directory.wal if directory else ())

    def _may_be_only_copy(self, receivers: tuple[NodeName, ...]) -> bool:
        """Return whether a receiver is gone, or cannot replay to show how much WAL it has."""
        hosts, keeper = self.world.hosts, self.world.keeper
        needed = self.last_primary.server.connections
        incidents = (d.machine.incident for d in self.daemons if d.alive)
        retired = {node for incident in incidents if incident for node in incident.given_up}
        return any(
            name in retired or _stays_silent(hosts[name]) or hosts[name].server.connections < needed
            if name in hosts
            else keeper is None or keeper.name != name
            for name in receivers
        )


def _stays_silent(host: Host) -> bool:
    """Return whether the server is gone, or was stopped by a fence or by an operator."""
    is_stopped = host.server.marker is not None or host.stopped_on_purpose_at is not None
    return host.lost or not host.up or (is_stopped and not host.server.postmaster)


def _is_half_overwritten(host: Host) -> bool:
    return host.rejoin is not None and host.rejoin.is_half_done

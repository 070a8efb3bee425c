"""Says whether a cluster has settled on one confirmed primary, with nothing left undone."""

from collections.abc import Callable
from dataclasses import dataclass, field

from failoverd.core.facts.values import Epoch, NodeName
from failoverd.core.leadership import frozen_slot
from failoverd.core.policy import Mode
from failoverd.core.state.jobs import TO_FOLLOW, Job
from failoverd.core.state.machine import Machine
from failoverd.core.state.states import Blocked, Watching, name_of
from tests.sim.invariants.receivers import unprotected
from tests.sim.model.daemon import Daemon
from tests.sim.model.postgres import Host
from tests.sim.model.world import World

BOUND_S = 90.0
"""Seconds after the last fault by which the cluster must have settled."""


@dataclass(frozen=True, slots=True)
class Liveness:
    world: World
    daemons: list[Daemon]
    forgot: set[str]
    """The daemons that lost their journal, and with it their pending jobs."""
    fail: Callable[[str], None]
    unattended: bool = False
    """Whether the run must end unblocked, and with every standby on a live host streaming."""
    retired: set[str] = field(default_factory=set[str])
    """The daemons that the operator has stopped for good."""

    def retire(self, d: Daemon) -> None:
        d.die()
        self.retired.add(d.name)
        self.forgot.add(d.name)

    @property
    def settled(self) -> bool:
        return self.nobody_leads() is None and not any(map(self.unsettled, self.daemons))

    def nobody_leads(self) -> str | None:
        """Return a complaint if the daemons share a lease and none of them leads."""
        waits = self.world.store is not None and not any(d.alive for d in self.daemons)
        return "no daemon leads" if waits else None

    def unsettled(self, d: Daemon) -> str | None:
        """Return why this daemon has not settled on one confirmed primary, or None if it has."""
        if not d.alive and (self.world.store is not None or d.name in self.retired):
            return None
        m = d.machine
        if not isinstance(m.state, Watching):
            why = f" ({m.state.reason}: {m.state.why})" if isinstance(m.state, Blocked) else ""
            return f"{d.name} is {name_of(m.state)}{why}"
        writers = [
            s.name for s in self.world.servers() if s.may_commit() and s.system == self._system
        ]
        if writers != [m.memory.primary]:
            return f"{d.name} watches {m.memory.primary}, and {writers} take commits"
        led = {target.leads_to for target in self.world.targets.values()}
        if led - {m.memory.primary}:
            return f"{d.name} watches {m.memory.primary}, and applications are led to {led}"
        for host in self.world.hosts.values() if d.name not in self.forgot else ():
            job = m.jobs[host.name].job if host.name in m.jobs else None
            server = host.server
            frozen = server.slot.startswith("failoverd_frozen_") and server.postmaster
            if (
                frozen
                and server.recovery
                and job not in TO_FOLLOW
                and not self._kept_by_other(d, host)
                and not self._frozen_by_who_forgot(host)
            ):
                return f"{host.name} is frozen, and {d.name} owes it {job}"
            if job is Job.OWED_THAW and host.name not in m.saved and not frozen:
                return f"{d.name} owes {host.name} a thaw, and has not frozen it"
            reached = host.runs and self.world.both_ways(d.name, host.name)
            owed = job is Job.OWED_GUARD and d.policy.mode is Mode.AUTOMATIC
            if owed and reached and not self._guarded_by_other(d, host):
                return f"{host.name} is within reach, and {d.name} has not guarded it"
            ours = server.standby_signal and server.marker is not None
            # A node that streams from the primary is a normal standby, even with a marker.
            ours = ours and server.stream is None
            if ours and job is None and not self._kept_by_other(d, host):
                return f"{host.name} is guarded, and {d.name} owes it nothing"
        idle = self._idle_standby(m, writers[0]) if self.unattended else None
        return idle or self._left_in_maintenance(m) or unprotected(self.world, d)

    def _left_in_maintenance(self, m: Machine) -> str | None:
        """Describe a host that is back from its shutdown, and still counts as shut down."""
        for name, window in m.memory.maintenance.items():
            host = self.world.hosts[name]
            if window.is_host_shutdown and host.up and host.shutdown is None:
                return f"{name} is back from its shutdown, and still in maintenance"
        return None

    def _idle_standby(self, m: Machine, primary: NodeName) -> str | None:
        """Describe a standby that does not stream, except one stopped after a failed promotion."""
        for name, host in self.world.hosts.items():
            streams = self.world.streams(host.server, self.world.server(primary))
            retired = name in m.saved and host.server.marker is not None
            if name != primary and not (host.lost or streams or retired):
                return f"{name} does not stream from {primary}"
        return None

    @property
    def _system(self) -> str:
        return self.world.servers()[0].system

    def _kept_by_other(self, d: Daemon, host: Host) -> bool:
        """Return whether another daemon has a job for the node. Only etcd would pass it on."""
        others = [o for o in self.daemons if o is not d and (o.alive or self.world.store is None)]
        machines = (o.machine if o.alive else o.journaled for o in others)
        return any(machine is not None and host.name in machine.jobs for machine in machines)

    def _frozen_by_who_forgot(self, host: Host) -> bool:
        """Return whether an independent daemon froze the node and then lost its journal."""
        frozen = frozen_slot(Epoch(host.epoch), host.owner)
        return host.owner in self.forgot and host.server.slot == frozen

    def _guarded_by_other(self, d: Daemon, host: Host) -> bool:
        """Return whether another daemon keeps the node down under a later epoch."""
        server = host.server
        marker = server.marker if server.standby_signal else None
        later = marker is not None and marker[0] > d.machine.epoch and marker[1] != d.owner
        return later and not server.processes and self._kept_by_other(d, host)

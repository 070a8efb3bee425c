"""Ends a run without an operator, and accepts an outage if the daemon has a reason for it."""

from __future__ import annotations

from failoverd.core.facts.cluster import GateState, NodeName
from failoverd.core.policy import Mode
from failoverd.core.state.machine import Machine
from failoverd.core.state.states import Blocked, BlockReason, Suspect, Watching
from tests.sim.invariants.liveness import BOUND_S, Liveness
from tests.sim.model.daemon import Daemon


class Excuses:
    def __init__(self, liveness: Liveness) -> None:
        self.liveness, self.world, self.daemons = liveness, liveness.world, liveness.daemons

    def event_times(self) -> list[float]:
        return []

    @property
    def is_over(self) -> bool:
        return self.liveness.settled

    def watch(self) -> bool:
        return False

    def finish(self) -> None:
        waits = self.liveness.nobody_leads()
        if waits is not None:
            self.liveness.fail(f"after {BOUND_S:.0f} s without trouble: {waits}")
        for d in self.daemons:
            why = self.liveness.unsettled(d)
            if why is not None and (
                self.liveness.unattended or not (self._is_lost(d) or self._true_reason(d))
            ):
                self.liveness.fail(f"after {BOUND_S:.0f} s without trouble: {why}")

    def _is_lost(self, d: Daemon) -> bool:
        """Return whether the host of the primary or of its successor is permanently lost.

        Only the unattended scenarios require a failover in that case, and they state so themselves.
        """
        is_restored = d.machine.memory.primary in self.world.restored_in_life
        if is_restored and isinstance(d.machine.state, Blocked):
            return True  # Its disk is lost, and the image is not started without an operator.
        needed = {d.machine.memory.primary, *d.machine.promotion_requested}
        return any(host.lost for name, host in self.world.hosts.items() if name in needed)

    def _true_reason(self, d: Daemon) -> bool:
        """Return whether the daemon waits for an operator for a reason that is true."""
        m, world = d.machine, self.world
        if isinstance(m.state, Watching) and not world.lied and not self._turned_on_again():
            return False
        if world.hands or world.lied or any(s.powered_off for s in world.servers()):
            return True
        if d.policy.mode is not Mode.AUTOMATIC:
            return True
        primary = m.memory.primary
        if primary is None and not any(s.may_commit() for s in world.servers()):
            return True  # it never knew the primary, so it must wait (rule 15)
        if len(self.daemons) > 1 and world.store is None:
            # Independent daemons may block each other until an operator steps in.
            return isinstance(m.state, Blocked | Suspect)
        if primary is not None and not self._calibrated(d, primary):
            return True  # an uncalibrated host probe cannot prove a crash
        if primary is not None and self._is_guarded_by_oldest_switch(primary):
            return True  # after a reboot, that host program cannot say who laid the guard
        if not isinstance(m.state, Blocked):
            return False
        match m.state.reason:
            case BlockReason.COOLDOWN:
                return d.policy.cooldown_s > BOUND_S
            case BlockReason.TOO_MANY_FAILOVERS | BlockReason.NEVER_SEEN_HEALTHY:
                return True
            case BlockReason.NO_CANDIDATE | BlockReason.LOSS_TOO_LARGE:
                return True
            case BlockReason.UNCONFIRMED:  # promoted, and dead before it was confirmed
                return not any(world.server(n).processes for n in m.promotion_requested)
            case BlockReason.PROMOTION_PENDING:
                # The node was promoted and died before that was seen. It may have acknowledged
                # commits, so no other node may be promoted, and an operator must start it.
                return any(self._promoted_and_down(m, n) for n in m.promotion_requested)
            case _:
                return False

    def _is_guarded_by_oldest_switch(self, name: NodeName) -> bool:
        host = self.world.hosts[name]
        marker = host.server.marker if host.server.standby_signal else None
        has_forgotten = host.gate is GateState.UNSUPPORTED and host.older_switch is None
        return has_forgotten and marker is not None and marker[1] == "dead_man"

    def _promoted_and_down(self, m: Machine, name: NodeName) -> bool:
        server = self.world.server(name)
        later = server.timeline > m.memory.timeline
        return later and not server.standby_signal and not server.processes

    def _turned_on_again(self) -> bool:
        return any(s.powered_off and s.processes for s in self.world.servers())

    def _calibrated(self, d: Daemon, name: NodeName) -> bool:
        known, host = d.machine.memory.calibrations.get(name), self.world.hosts[name]
        return known is not None and known.boot_id == f"{name}-{host.boot}"

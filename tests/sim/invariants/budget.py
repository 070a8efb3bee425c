"""Checks that failoverd does not make a struggling server worse, nor replace it (rule 35)."""

from collections import Counter
from collections.abc import Callable
from typing import Any

from failoverd.core.diagnosis.diagnosis import Diagnosis
from failoverd.core.facts.values import NodeName
from failoverd.core.state.effects import Confirm, Fence, Freeze, Promote
from failoverd.core.state.events import Observed
from failoverd.daemon.journaled_machine import StepDone
from failoverd.transport.budget import Purpose
from tests.sim.model.backends import DAEMON, Backend
from tests.sim.model.daemon import Daemon
from tests.sim.model.load import HostCall
from tests.sim.model.postgres import Host
from tests.sim.model.world import World

MOST_SESSIONS, PER_FURTHER_DAEMON = 5, 2
"""The documented budget. It is not derived from failoverd's constants, which it has to check."""
SAMPLE_S = 0.1
SETTLED_S = 6.0
"""After this long, a diagnosis no longer rests on a fault that has ended."""
BUSY_WITHIN_S = 8.0


class BudgetChecks:
    def __init__(self, world: World, fail: Callable[[str], None]) -> None:
        self.world, self.fail = world, fail
        self._disturbed_at: dict[NodeName, float] = {}
        """When something other than its load last kept a node from committing or being seen."""
        self._unlocked_at: dict[NodeName, float] = {}
        """When a node last had no locked catalog, or a slow host."""
        self._without_standby_at = 0.0
        """When no standby answered. Only a standby shows a lock before the next login test."""
        world.checks.append(self._happened)
        if world.has_real_probes:
            self._sample()

    def _happened(self, what: str, about: Any) -> None:
        match what:
            case "login":
                self.check_server_budget(about)
            case "call":
                self.check_host_lanes(*about)
            case "waits for a turn" if about is not None:
                self.check_failover_does_not_wait(about.effect)
            case _:
                pass

    def check_server_budget(self, host: Host) -> None:
        """Check how many more sessions and logins a server holds than it does when healthy."""
        backends = [b for b in host.backends if b.purpose is not Purpose.FAILOVER]
        if len(backends) <= MOST_SESSIONS:
            return
        of_daemons = [b for b in backends if b.program == DAEMON]
        kept = Counter(id(b.client) for b in of_daemons if _is_kept_session(b))
        was_armed = host.watcher is not None and host.watcher.lease is not None
        healthy = sum(min(count, 1 + was_armed) for count in kept.values())
        # A daemon that was restarted counts as a further one, because it cannot know its leftovers.
        further_daemons = max(0, len({id(b.client) for b in of_daemons}) - 1)
        if further_daemons:  # Its own session may never have begun, but a healthy server has it.
            healthy = max(healthy, 1)
        most = MOST_SESSIONS + PER_FURTHER_DAEMON * further_daemons
        if host.refuses_ssh:
            most += len(self.world.hosts) - 2  # All standbys' hosts try, instead of one.
        if len(backends) - healthy > most:
            clients = Counter(f"{b.program} on {b.place}" for b in backends)
            self.fail(
                f"{host.name} holds {len(backends) - healthy} sessions more than when it is"
                f" healthy, and its budget is {most}: {dict(clients)}"
            )

    def check_host_lanes(self, host: Host, call: HostCall) -> None:
        """Check that every call but an action has a lane, in which the host runs no other."""
        if call.lane is None:
            if not call.is_action:
                self.fail(f"{host.name} is called for {call.verb} outside any lane")
            return
        own = (other for other in host.calls if other.client is call.client and not other.is_lost)
        verbs = [other.verb for other in own if other.lane is call.lane]
        if len(verbs) > 1:
            self.fail(f"{host.name} runs {verbs} at once in the lane {call.lane.name}")

    def check_failover_does_not_wait(self, effect: object) -> None:
        """Check that an effect whose login or call waits for its turn is no step of a failover."""
        if isinstance(effect, Fence | Freeze | Promote | Confirm):
            self.fail(f"{type(effect).__name__} waits behind routine work")

    def check_overloaded_primary(self, d: Daemon, due: StepDone) -> None:
        """Check the diagnosis of a primary that commits, and that it is not failed over."""
        world, machine, name = self.world, due.after, due.after.memory.primary
        if not world.has_real_probes or name is None or due.before.incident is not None:
            return
        since = max(self._disturbed_at.get(name, 0.0), *(end for _, end in d.stalled), 0.0)
        if world.now - since < SETTLED_S:
            return
        if machine.incident is not None and machine.incident.trigger == "automatic":
            self.fail(f"{d.name} fails over {name}, which commits, as {machine.diagnosis}")
        if not isinstance(due.event, Observed) or d.life is None:
            return
        if machine.diagnosis is Diagnosis.HUNG:
            self.fail(f"{d.name} says that {name} is hung, and its sessions commit")
        locked_s = world.now - max(since, self._unlocked_at[name], d.life.began_at)
        if self._without_standby_at >= self._unlocked_at[name]:
            locked_s -= d.policy.fresh_interval_s
        is_due = world.server(name).is_catalog_locked and locked_s > BUSY_WITHIN_S
        if is_due and machine.diagnosis is not Diagnosis.BUSY:
            self.fail(f"{d.name} says that {name} is {machine.diagnosis}, and its logins wait")

    def _sample(self) -> None:
        world = self.world
        is_network_well = not world.cut and all(a == b for a, b in world.slow)
        for name, host in world.hosts.items():
            is_hidden = host.refuses_ssh or host.server.postmaster_stopped or not is_network_well
            if is_hidden or not world.can_commit(host):
                self._disturbed_at[name] = world.now
            if host.cpu_share < 1 or not host.server.is_catalog_locked:
                self._unlocked_at[name] = world.now
        if not any(server.recovery and server.serving(world.now) for server in world.servers()):
            self._without_standby_at = world.now
        world.kernel.after(SAMPLE_S, self._sample)


def _is_kept_session(backend: Backend) -> bool:
    """Return whether this is a session for polls or renewals, which a healthy server has too."""
    return backend.purpose is Purpose.PROBE and backend.client.alive and backend.has_logged_in

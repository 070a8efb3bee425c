"""Checks the start gate, restarts and power-offs (rules 19, 20 and 22)."""

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field

from failoverd.core.facts.cluster import GateState, Guard
from failoverd.core.facts.dead_man import FIRED
from failoverd.core.facts.evidence import ProofKind
from failoverd.core.facts.values import NodeName
from failoverd.core.failover.crash_restart_safety import RECENTLY_SEEN_S
from failoverd.core.policy import Mode
from failoverd.core.state.effects import Restart
from failoverd.core.state.events import OperatorAcknowledges
from failoverd.core.state.recovery import MAX_FAILED_STARTS
from failoverd.core.state.states import Electing, Paused, Reverting, Salvaging, Watching
from failoverd.daemon.journaled_machine import StepDone
from tests.sim.model.daemon import Daemon
from tests.sim.model.host_request import Act
from tests.sim.model.postgres import Host, Server
from tests.sim.model.world import World

GATE_SET_WITHIN_S = 35.0
"""How long the gate of a reachable host may be in the wrong state, including one retry delay."""

LOSS_REFUSALS = ("would lose too much", "may lose")


@dataclass(slots=True)
class RecoveryChecks:
    world: World
    fail: Callable[[str], None]
    failed_starts: Counter[NodeName] = field(default_factory=Counter[NodeName])
    """The consecutive starts by a daemon that have failed, for each node."""
    daemon_restarts: Counter[str] = field(default_factory=Counter[str])
    ran_at: dict[NodeName, float] = field(default_factory=dict[NodeName, float])
    """When each server was last running during a daemon's step, unless its switch has fired."""
    wrong_gate_since: dict[NodeName, float] = field(default_factory=dict[NodeName, float])

    def started(self, server: Server, promoted: NodeName | None) -> None:
        """Check that a replaced node with a gate does not start as a primary."""
        self.failed_starts.pop(server.name, None)
        if not self.world.hosts[server.name].is_protected:
            return
        server.powered_off = False
        if not server.recovery and promoted not in (None, server.name) and not self.world.hands:
            self.fail(f"{server.name} passes its start gate although {promoted} was promoted")

    def fenced_from_outside(self, d: Daemon, host: Host) -> None:
        """Exempt a host from the start gate's invariant if the daemon has never seen its gate."""
        host.gate_excused |= host.name not in d.machine.gates

    def starting(self, host: Host) -> None:
        if host.powers_off_at > self.world.now:
            self.fail(f"{host.name} is started while a power-off is in progress")

    def restarting(self, host: Host, act: Act, promoted: NodeName | None) -> None:
        """Check a restart at the moment when the host performs it."""
        name = host.name
        self.starting(host)
        if act.as_primary and promoted not in (None, name) and not self.world.hands:
            self.fail(f"{name} is restarted as the primary although {promoted} was promoted")
        standbys = (other for other in self.world.servers() if other.recovery and other.postmaster)
        for standby in standbys if act.as_primary else ():
            same_history = (standby.system, standby.timeline) == (host.server.system, act.timeline)
            ahead = standby.has_received and standby.received > len(host.server.wal)
            if same_history and ahead and standby.conninfo == name:
                self.fail(f"{name} is restarted with less WAL than {standby.name}")
        is_limited = not (self.world.slow or host.start_requested)
        if self.failed_starts[name] >= MAX_FAILED_STARTS and is_limited:
            self.fail(f"{name} is started again after {MAX_FAILED_STARTS} failed starts")
        self.failed_starts[name] += host.starts_fail and not host.answers_lost

    def restart_checked(self, d: Daemon, effect: Restart, began: float) -> None:
        """Check a restart that has passed the daemon's last checks, which started at `began`."""
        host = self.world.hosts[effect.node]
        if self.daemon_restarts[d.name] != d.restarts:
            # A daemon that died before it journaled a failure repeats that start.
            self.daemon_restarts[d.name] = d.restarts
            self.failed_starts -= Counter([host.name])
        stopped_at = host.stopped_on_purpose_at
        probed_at = d.machine.view.report(host.name).began_at - d.clock_offset
        if (
            stopped_at is not None
            and stopped_at < min(began, probed_at)
            and not host.start_requested
            and not _looks_like_a_reboot(d, host, stopped_at)
        ):
            self.fail(f"{d.name} restarts {host.name}, which was stopped deliberately")
        if not effect.as_primary:
            return
        may_ignore = d.policy.restart_without_standbys
        if may_ignore is None:
            may_ignore = d.policy.synchronous_managed
            may_ignore = may_ignore and len(effect.unreachable) <= d.policy.synchronous_count
        may_ignore = may_ignore or host.start_requested
        may_ignore = may_ignore or host.server.processes or not host.up
        if effect.unreachable and not may_ignore:
            self.fail(f"{d.name} restarts {host.name} without {sorted(effect.unreachable)}")
        if effect.unreachable and (doubt := self._why_not_to_start_alone(d, host)):
            self.fail(f"{d.name} restarts {host.name} alone, although {doubt}")
        for other in self.world.servers():
            was_promoted = not other.standby_signal and other.promoted_at < began
            was_promoted = was_promoted and other.timeline >= host.server.timeline  # No old image.
            if other is host.server or not was_promoted or d.machine.kept_out(other.name):
                continue
            if other.name == d.machine.memory.primary and not other.may_commit():
                continue  # This is the fenced predecessor of a node that was promoted.
            if not (other.by_hand and other.name in effect.unreachable):
                self.fail(f"{d.name} restarts {host.name} although {other.name} was promoted")

    def _why_not_to_start_alone(self, d: Daemon, host: Host) -> str:
        """Return why the daemon must not ignore an unreachable node (rule 20), or ""."""
        ran_at, report = self.ran_at.get(host.name), d.machine.view.report(host.name)
        # Rule 20c covers what this process has seen, and a follower's probes are not recorded.
        if ran_at is None or report.last_server is not None or d.store is not None:
            return ""
        if ran_at + d.clock_offset < 0:
            return "its own host has booted since that server ran"
        return "that server ran long ago" if self.world.now - ran_at > RECENTLY_SEEN_S + 30 else ""

    def stepped(self, d: Daemon, due: StepDone) -> None:
        """Check that the daemon does not power a host off and then find the loss too large.

        It must judge the possible loss before the power-off.
        """
        before, after = due.before.state, due.after.state
        self.ran_at.update((s.name, self.world.now) for s in self.world.servers() if s.processes)
        for name, report in due.after.view.nodes.items():
            if report.host.facts is not None and report.host.facts.dead_man == FIRED:
                self.ran_at.pop(name, None)
        if isinstance(due.event, OperatorAcknowledges):
            self.failed_starts.clear()
        if due.after.gates is not due.before.gates:
            self._check_opened_gates(d, due)
        if not (isinstance(before, Electing | Salvaging) and isinstance(after, Reverting)):
            return
        all_frozen = due.after.frozen.keys() >= d.policy.nodes.keys() - {after.primary}
        for_loss = any(words in after.why for words in LOSS_REFUSALS)
        if before.proof.kind is ProofKind.POWERED_OFF and all_frozen and for_loss:
            self.fail(f"{d.name} powered {after.primary} off and then refused: {after.why}")

    def _check_opened_gates(self, d: Daemon, due: StepDone) -> None:
        """Check that a pause opens no stopped primary's gate while another node is unseen."""
        machine, primary = due.after, due.after.memory.primary
        if primary is None or primary in machine.writers or self.world.server(primary).processes:
            return
        before, after = due.before.gates.get(primary), machine.gates.get(primary)
        if before is None or after is None or not (before.closed and after.this_boot):
            return
        for name, host in self.world.hosts.items():
            report = machine.view.report(name)
            facts = report.host.facts if report.host.look.ok and report.host_of_now else None
            is_standby = report.is_standby or (facts is not None and facts.guard is not Guard.NONE)
            is_unseen = not host.up and not is_standby
            if name != primary and is_unseen and not machine.kept_out(name):
                self.fail(f"{d.name} opens the gate of {primary}, and cannot see {name}")

    def sample(self, d: Daemon) -> None:
        """Check that start gates are closed while failoverd is watching.

        During a pause the primary's gate must be open instead, so that the primary can start.
        """
        state, primary = d.machine.state, d.machine.memory.primary
        watches = isinstance(state, Watching) and d.policy.mode is not Mode.OBSERVE
        for name, host in self.world.hosts.items():
            if host.gate is GateState.OPEN:
                is_wrong = watches and host.server.system == d.machine.memory.system_identifier
            else:
                is_paused = isinstance(state, Paused) and name == primary and not self.world.hands
                is_wrong = is_paused and host.gate is GateState.CLOSED
            reachable = host.runs and self.world.both_ways(d.name, name) and not host.refuses_ssh
            hindered = host.disk_full or host.slow_acts or self.world.slow or d.journal_fails
            if not (is_wrong and reachable) or hindered:
                self.wrong_gate_since.pop(name, None)
                continue
            since = self.wrong_gate_since.setdefault(name, self.world.now)
            if self.world.now - since > GATE_SET_WITHIN_S:
                self.fail(f"{d.name} leaves the start gate of {name} {host.gate}")


def _looks_like_a_reboot(d: Daemon, host: Host, stopped_at: float) -> bool:
    """Return whether the daemon missed both the server's run in this boot and its stop (20h)."""
    calibration = d.machine.memory.calibrations.get(host.name)
    has_missed_run = calibration is not None and calibration.boot_id != f"{host.name}-{host.boot}"
    return has_missed_run and d.life is not None and d.life.began_at > stopped_at

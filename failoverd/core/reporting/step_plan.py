"""A sequence of operator steps, with the cluster state that is expected after them.

A command is tried on that expected state with the daemon's own rules, so the advice cannot suggest
a command that the daemon would refuse.
"""

from dataclasses import dataclass, replace

from failoverd.core.commands.command_line import as_command
from failoverd.core.commands.operator_commands import apply_command, command_refusal
from failoverd.core.diagnosis.diagnosis import diagnose
from failoverd.core.facts.cluster import HostReport, Look, NodeReport, Outcome
from failoverd.core.facts.values import NodeName, Now
from failoverd.core.failover.state_entry import enter_state
from failoverd.core.policy import Policy
from failoverd.core.reporting.next_steps import Action, NextStep, WayOut
from failoverd.core.state import events
from failoverd.core.state.machine import Machine
from failoverd.core.state.states import Blocked, Fencing
from failoverd.text import shell_word

PATIENCE_S = 30.0
"""How long an outage waits for a standby that is starting, before an operator gets steps."""

RELOAD = "select pg_reload_conf()"
_DEFAULT_PORT = 5432
_DEFAULT_SOCKET_DIRS = ("", "/run/postgresql", "/var/run/postgresql")


@dataclass(frozen=True, slots=True)
class StepPlan:
    machine: Machine
    now: Now
    policy: Policy
    obstacle: str = ""
    """What the first step removes, or what failoverd is waiting for."""
    steps: tuple[NextStep, ...] = ()
    waits: bool = False
    """Whether failoverd has yet to finish something without which a step would be refused."""

    @property
    def way_out(self) -> WayOut:
        return WayOut(self.obstacle, () if self.waits else self.steps)

    @property
    def primary(self) -> NodeName:
        return self.machine.primary_report.name

    @property
    def may_wait(self) -> bool:
        """Return whether the outage is young, and no step comes before the waiting."""
        since = min(
            filter(None, (self.machine.memory.last_alive_at, self.machine.entered_at)), default=0.0
        )
        return not self.steps and self.now.monotonic - since < PATIENCE_S

    def waiting(self, obstacle: str) -> StepPlan:
        return replace(self, obstacle=self.obstacle or obstacle, waits=True)

    def then(self, obstacle: str, step: NextStep) -> StepPlan:
        return replace(self, obstacle=self.obstacle or obstacle, steps=(*self.steps, step))

    def accepts(self, command: events.Command) -> bool:
        return command_refusal(self.machine, command, self.policy) is None

    def run(
        self, obstacle: str, summary: str, command: events.Command, risk: str = "", detail: str = ""
    ) -> StepPlan:
        """Add a failoverd command, and apply it to the expected state."""
        node = getattr(command, "node", None)
        line = as_command(command)
        step = NextStep(Action.COMMAND, summary, node, line, None, risk, command, detail)
        machine, state = apply_command(self.machine, command, self.now, self.policy)
        return replace(self.then(obstacle, step), machine=enter_state(machine, state, self.now))

    def with_risk(self, risk: str) -> StepPlan:
        """Attach what an automatic action can lose to the last step, which sets it off."""
        if not self.steps or not risk:
            return self
        last = self.steps[-1]
        last = replace(last, risk=f"{last.risk} {risk}".strip())
        return replace(self, steps=(*self.steps[:-1], last))

    def expecting(self, report: NodeReport) -> StepPlan:
        """Return the plan with the probe result that its last step should lead to."""
        machine = self.machine
        view = replace(machine.view, nodes={**machine.view.nodes, report.name: report})
        diagnosis = diagnose(view, machine.memory, self.policy) if machine.looked_at else None
        return replace(self, machine=replace(machine, view=view, diagnosis=diagnosis))

    def on_host(
        self,
        obstacle: str,
        action: Action,
        summary: str,
        node: NodeName,
        command: str,
        risk: str = "",
    ) -> StepPlan:
        return self.then(obstacle, NextStep(action, summary, node, command, node, risk))

    def psql(self, node: NodeName, command: str) -> str:
        """Return a psql command for root, which reaches this server among several on its host."""
        memory, facts = self.machine.memory, self.machine.view.report(node).host.facts
        installation = memory.installations.get(node)
        port = (installation or self.policy.nodes[node]).port
        options = "" if port == _DEFAULT_PORT else f" -p {port}"
        if installation and installation.socket_dir not in _DEFAULT_SOCKET_DIRS:
            options += f" -h {shell_word(installation.socket_dir)}"
        user = "postgres" if facts is None or facts.user == "root" else facts.user
        return f"sudo -u {shell_word(user)} psql{options}{command.removeprefix('psql')}"

    def sql(self, node: NodeName, *statements: str) -> str:
        return self.psql(node, "".join(f" -c {shell_word(each)}" for each in statements))

    def start_by_hand(self, obstacle: str, node: NodeName) -> StepPlan:
        """Add the step that starts a server which no failoverd command would start."""
        installation, command = self.machine.memory.installations.get(node), ""
        if installation and installation.service:
            command = f"systemctl start {shell_word(installation.service)}"
        elif installation and installation.debian_cluster:
            command = f"pg_ctlcluster {installation.debian_cluster.replace('/', ' ', 1)} start"
        summary = f"Start PostgreSQL on {node}."
        return self.on_host(obstacle, Action.START_SERVER, summary, node, command)

    @property
    def is_epoch_refused(self) -> bool:
        """Return whether the primary's host has refused the blocked failover's epoch."""
        state = self.machine.state
        retry = state.returns_to if isinstance(state, Blocked) else None
        return isinstance(retry, Fencing) and retry.refused_by_epoch

    def overtaken(self) -> StepPlan:
        """Add the only step for a daemon that must not override another's failover."""
        summary = "Use that daemon. If it is gone, restart this one without its journal."
        step = NextStep(Action.REPAIR_ACCESS, summary)
        return self.then("another failoverd has taken over", step)

    def keep_off(self, obstacle: str, node: NodeName, subject: str = "") -> StepPlan:
        """Add the step that only an operator can verify: a server is off."""
        summary = f"Make sure that {subject or node} is off and stays off."
        plan = self.then(obstacle, NextStep(Action.KEEP_OFF, summary, node))
        report = self.machine.view.report(node)
        silent = Look(Outcome.TIMED_OUT, report.began_at, report.began_at)
        facts, is_failing = report.host.facts, report.fresh.outcome is Outcome.FAILING
        incident = self.machine.incident
        is_ordered = incident is not None and (incident.is_forced or not incident.is_automatic)
        is_forced = self.machine.memory.is_stalled or is_ordered
        is_wanted_off = is_failing or (is_forced and node == self.primary)
        if not (report.heard or is_wanted_off or (facts and facts.processes)):
            return plan
        for other in self.machine.view.others(node) if is_wanted_off else ():
            server = other.server and replace(other.server, receiver=None, receiver_readable=True)
            plan = plan.expecting(replace(other, server=server, reach_primary=silent))
        off = replace(report, held=silent, fresh=silent, server=None, host=HostReport(silent))
        return plan.expecting(off)

"""Checks the switchover that the shutdown of the primary's host begins (rule 34).

The other invariants apply to it unchanged, because its proof is that of any switchover.
"""

from collections.abc import Callable
from dataclasses import dataclass, field

from failoverd.core.facts.values import NodeName
from failoverd.core.policy import Choice, Mode
from failoverd.core.state.events import Observed
from failoverd.core.state.jobs import Job
from failoverd.core.state.machine import Machine
from failoverd.core.state.states import Confirming, Fencing, Settling
from failoverd.daemon.journaled_machine import StepDone
from tests.sim.model.daemon import Daemon
from tests.sim.model.postgres import Host
from tests.sim.model.world import World


@dataclass(slots=True)
class HandoverChecks:
    world: World
    fail: Callable[[str], None]
    count: int = 0
    """How many of these switchovers have been confirmed."""
    _announced: set[NodeName] = field(default_factory=set[NodeName])
    """The nodes whose host has announced a shutdown at any time."""

    def __post_init__(self) -> None:
        self.world.checks.append(self._notice)

    def _notice(self, what: str, about: object) -> None:
        if what == "announced" and isinstance(about, Host):
            self._announced.add(about.name)

    def stepped(self, d: Daemon, due: StepDone) -> None:
        before, after = due.before, due.after
        if after.jobs is not before.jobs and isinstance(due.event, Observed):
            self._check_rejoins(d, before, after)
        incident = before.incident or after.incident
        if incident is None or not incident.is_host_shutdown:
            return
        if before.incident is None and isinstance(after.state, Fencing):
            self._begins(d, before, after.state.primary)
        elif isinstance(before.state, Confirming) and isinstance(after.state, Settling):
            self._confirmed(d, before, after)

    def _check_rejoins(self, d: Daemon, before: Machine, after: Machine) -> None:
        """Check that no rejoin begins on a host that was seen to be shutting down."""
        for node, job in after.jobs.items():
            was, facts = before.jobs.get(node), after.view.report(node).host.facts
            begins = job.job is Job.REJOINING and was is not None and was.job is Job.QUARANTINED
            if begins and facts and facts.is_host_shutting_down and self.world.hosts[node].shutdown:
                self.fail(f"{d.name} lets {node} rejoin while its host is shutting down")

    def _begins(self, d: Daemon, before: Machine, primary: NodeName) -> None:
        """Check that the host has announced a shutdown, and that a clean stop would fail over."""
        obstacles = {
            "its host has announced no shutdown": primary not in self._announced,
            f"the mode is {d.policy.mode}": d.policy.mode is not Mode.AUTOMATIC,
            "failoverd is paused": before.paused_by is not None,
            "on_clean_stop is wait": d.policy.on_clean_stop is Choice.WAIT,
        }
        for obstacle, holds in obstacles.items():
            if holds:
                self.fail(f"{d.name} switches over from {primary} by itself, although {obstacle}")

    def _confirmed(self, d: Daemon, before: Machine, after: Machine) -> None:
        """Check that it counts toward no limit, and stays in the site as a failover would."""
        self.count += 1
        old, new, policy = before.memory.primary, after.memory.primary, d.policy
        if (before.last_confirmed, before.failovers) != (after.last_confirmed, after.failovers):
            self.fail(f"the shutdown of {old} counts toward the cooldown or the daily limit")
        is_commanded = before.incident is not None and before.incident.is_site_confirmed
        if policy.site_of(old) != policy.site_of(new) and not (policy.leaves_site or is_commanded):
            self.fail(f"the shutdown of {old} moves the primary to another site")

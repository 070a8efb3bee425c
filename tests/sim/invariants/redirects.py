"""Checks where redirect targets point, and how long they stay closed."""

from collections.abc import Callable
from dataclasses import dataclass, field

from failoverd.core.facts.cluster import Outcome
from failoverd.core.facts.values import NodeName
from failoverd.core.state.states import Reverting
from tests.sim.model.connections import connect_outcome
from tests.sim.model.daemon import Daemon
from tests.sim.model.targets import Target
from tests.sim.model.world import World

OPEN_S = 4.0


@dataclass(slots=True)
class RedirectChecks:
    world: World
    fail: Callable[[str], None]
    closed_since: dict[tuple[str, str], float] = field(default_factory=dict[tuple[str, str], float])

    def redirected(self, target: Target, d: Daemon, promoted: NodeName | None) -> None:
        """Check that applications are only sent to the most recently promoted node.

        If an operator has given that node up, the former primary is the primary again.
        """
        name = target.leads_to
        assert name is not None
        server = self.world.server(name)
        if server.recovery and not server.standby_signal:
            self.fail(f"{d.name} sends applications to {name}, which is no primary")
        is_given_up = promoted is not None and self.world.server(promoted).powered_off
        if promoted not in (None, name) and not (is_given_up and name == d.machine.memory.primary):
            self.fail(f"{d.name} sends applications to {name}, and {promoted} was promoted")

    def sample(self, d: Daemon) -> None:
        """Check that a revert reopens a target without waiting for the guard's removal."""
        m, now = d.machine, self.world.now
        name = m.memory.primary
        for target in self.world.targets.values():
            serves = name is not None and connect_outcome(self.world, d.name, name) is Outcome.OK
            waits = target.leads_to is None and not target.down and isinstance(m.state, Reverting)
            if not (waits and serves) or d.journal_fails:
                self.closed_since.pop((d.name, target.name), None)
            elif now - self.closed_since.setdefault((d.name, target.name), now) > OPEN_S:
                self.fail(f"{d.name} leaves {target.name} closed to {name}, which is well")

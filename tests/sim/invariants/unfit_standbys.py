"""Checks rule 38a: a standby that gives wrong results is promoted only by a command naming it."""

from collections.abc import Callable

from failoverd.core.facts.values import NodeName
from failoverd.core.state.events import Observed, OperatorFailover, OperatorSwitchover
from failoverd.daemon.journaled_machine import StepDone
from tests.sim.model.daemon import Daemon
from tests.sim.model.postgres import Server
from tests.sim.model.world import World


class UnfitStandbyChecks:
    def __init__(self, world: World, forgot: set[str], fail: Callable[[str], None]) -> None:
        self.world, self.fail, self._forgot = world, fail, forgot
        self._reported: set[NodeName] = set()
        """The standbys that a comparison has reported to the daemon outside a failover."""
        self._named: set[NodeName | None] = set()
        """The nodes that a command has named since the primary last changed."""
        world.checks.append(self._happened)

    def stepped(self, due: StepDone) -> None:
        match due.event:
            case Observed(lacking_data=lacking, other_collations=other) if not due.before.incident:
                self._reported.update(lacking or (), other or ())
            case OperatorFailover(to=node) | OperatorSwitchover(to=node):
                self._named.add(node)
            case _:
                pass
        if due.after.memory.primary != due.before.memory.primary:
            self._named.clear()
            self._reported = {
                name for name in self._reported if self.world.server(name).lacks_table_data
            }

    def _happened(self, what: str, about: object) -> None:
        match what, about:
            case "asked", (Server() as server, _, Daemon() as d) if d.name not in self._forgot:
                self._check_promotion(server, d)
            case _:
                pass

    def _check_promotion(self, server: Server, d: Daemon) -> None:
        primary = d.machine.memory.primary
        if primary is None or server.name not in self._reported - self._named:
            return
        if server.is_unfit_to_replace(self.world.server(primary)):
            self.fail(f"{server.name} gives wrong results, and is promoted without being named")

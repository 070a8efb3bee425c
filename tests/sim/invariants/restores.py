"""Checks that nothing decides between two histories before the operator does (rule 31)."""

from collections.abc import Callable

from tests.sim.model.postgres import Host, Server
from tests.sim.model.world import World


class RestoreChecks:
    def __init__(self, world: World, fail: Callable[[str], None]) -> None:
        self.world, self.fail = world, fail
        self.is_undecided = self.is_held = False
        self.later: set[int] = set()
        """The commits that a restore has removed, and that a standby still had."""
        world.checks.append(self.check_histories)

    def check_histories(self, what: str, about: object) -> None:
        match what, about:
            case "restored", set() as removed:
                standbys = (server for server in self.world.servers() if server.recovery)
                self.later = removed & {record for server in standbys for record in server.wal}
                self.is_undecided = True
            case "held", _:
                self.is_held = True
                self._check_hold()
            case "history chosen", choice:
                if sum(server.may_commit() for server in self.world.servers()) > 1:
                    self.fail("a restored server still takes commits beside the primary")
                self.is_undecided = self.is_held = False
                self.later = set() if choice == "adopt" else self.later
            case "rejoining", Host() as host if self.is_undecided:
                self.fail(f"{host.name} is overwritten before a history was chosen")
            case "redirected", _ if self.is_held:
                self.fail("applications are admitted before a history was chosen")
            case "promoted", Server() as server if not self.later.issubset(server.wal):
                self.fail(f"{server.name} is promoted without the commits from before the restore")
            case _:
                pass

    def _check_hold(self) -> None:
        for target in self.world.targets.values():
            if target.leads_to is not None and not target.down:
                self.fail(f"the hold is ready, but {target.name} admits applications")
        for server in self.world.servers():
            if server.stream is not None:
                self.fail(f"the hold is ready, but {server.name} streams")

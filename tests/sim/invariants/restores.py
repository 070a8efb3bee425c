"""Checks that nothing decides between two histories before the operator does (rule 31)."""

from __future__ import annotations

from collections.abc import Callable

from tests.sim.model.daemon import Daemon
from tests.sim.model.postgres import Host, Server
from tests.sim.model.world import World


class RestoreChecks:
    def __init__(self, world: World, fail: Callable[[str], None]) -> None:
        self.world, self.fail = world, fail
        self.is_undecided = False
        self.later: set[int] = set()
        """The commits that a restore has removed, and that a standby still had."""
        world.checks.append(self.check_histories)

    def check_histories(self, what: str, about: object) -> None:
        match what, about:
            case "restored", set() as removed:
                standbys = (server for server in self.world.servers() if server.recovery)
                self.later = removed & {record for server in standbys for record in server.wal}
                self.is_undecided = True
            case "history chosen", choice:
                self.is_undecided = False
                self.later = set() if choice == "adopt" else self.later
            case "rejoining", Host() as host if self.is_undecided:
                self.fail(f"{host.name} is overwritten before a history was chosen")
            case "redirected", (_, Daemon() as d) if self.is_undecided and d.machine.is_held:
                self.fail("applications are admitted before a history was chosen")
            case "promoted", Server() as server if not self.later.issubset(server.wal):
                self.fail(f"{server.name} is promoted without the commits from before the restore")
            case _:
                pass

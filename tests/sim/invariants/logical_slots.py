"""Checks rule 28: a logical slot that failoverd provides has no gap, and its copy does no harm."""

from collections.abc import Callable

from failoverd.core.facts.logical_slots import SlotOutcome
from failoverd.daemon.journaled_machine import StepDone
from tests.sim.model.daemon import Daemon
from tests.sim.model.postgres import Host, Server
from tests.sim.model.world import World


class SlotChecks:
    def __init__(self, world: World, fail: Callable[[str], None]) -> None:
        self.world, self.fail = world, fail
        self.outcomes: list[SlotOutcome] = []
        world.checks.append(self._happened)

    def _happened(self, what: str, about: object) -> None:
        slots = self.world.logical
        match what, about:
            case "rejoining", Host(name=name) if slots:
                slots.remove(name)
            case "stopping for slots", Server() as server if (
                server.promote_at or not server.recovery
            ):
                self.fail(f"{server.name} is stopped for a slot after it was asked to promote")
            case "asked", (Server(name=name), _, _) if slots and name in slots.restarting:
                self.fail(f"{name} is asked to promote while a slot is being installed")
            case "asked", (Server(name=name) as server, _, Daemon() as d) if slots:
                is_exposed = name in slots.holders - slots.could_not_disable
                is_exposed = is_exposed and slots.has_gap(server) and not slots.is_held(server)
                if is_exposed and d.policy.keeps_slots:
                    self.fail(f"{name} is asked to promote with a usable slot that has a gap")
            case "restarting", (Host(name=name), _) if slots and name in slots.restarting:
                self.fail(f"{name} is restarted while a slot is being installed")
            case _:
                pass

    def stepped(self, due: StepDone) -> None:
        slots, primary = self.world.logical, due.after.memory.primary
        if slots is None or due.entry is None or primary is None:
            return
        given_up = () if due.after.incident is None else due.after.incident.given_up
        if slots.restarting & {*given_up, *due.after.promotion_requested}:
            self.fail("a standby that is stopped for a slot counts as a promotion")
        for fate in due.entry.slot_fates:
            self.outcomes.append(fate.outcome)
            is_whole = primary in slots.holders and not slots.has_gap(self.world.server(primary))
            if fate.outcome is SlotOutcome.KEPT and not is_whole:
                self.fail(f"the slot is reported as kept, but is absent or has a gap on {primary}")

    def check_outcome(self, d: Daemon) -> None:
        """Check the primary's slot once all faults have ended."""
        slots, primary = self.world.logical, d.machine.memory.primary
        for node in () if slots is None else slots.copied_at.keys() - {primary}:
            if self.world.server(node).postmaster or node not in d.machine.unsafe_slots:
                self.fail(f"a salvaged slot is left on the standby {node}")
        if slots is None or primary not in slots.holders or not d.policy.keeps_slots:
            return
        assert primary is not None
        server = self.world.server(primary)
        if slots.has_gap(server):
            self.fail(f"{primary} still provides a slot with a gap")
        if len(server.wal) - len(slots.consumed) > 10:
            self.fail(f"the consumer still waits on {primary}")

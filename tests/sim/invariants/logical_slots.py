"""Checks rule 28: a logical slot that failoverd provides has no gap."""

from __future__ import annotations

from collections.abc import Callable

from failoverd.core.facts.logical_slots import SlotOutcome
from failoverd.daemon.journaled_machine import StepDone
from tests.sim.model.daemon import Daemon
from tests.sim.model.postgres import Host
from tests.sim.model.world import World


class SlotChecks:
    def __init__(self, world: World, fail: Callable[[str], None]) -> None:
        self.world, self.fail = world, fail
        self.outcomes: list[SlotOutcome] = []
        world.checks.append(self._happened)

    def _happened(self, what: str, about: object) -> None:
        if what == "rejoining" and isinstance(about, Host) and self.world.logical is not None:
            self.world.logical.holders.discard(about.name)

    def stepped(self, due: StepDone) -> None:
        slots, primary = self.world.logical, due.after.memory.primary
        if slots is None or due.entry is None or primary is None:
            return
        for fate in due.entry.slot_fates:
            self.outcomes.append(fate.outcome)
            is_whole = primary in slots.holders and not slots.has_gap(self.world.server(primary))
            if fate.outcome is SlotOutcome.KEPT and not is_whole:
                self.fail(f"the slot is reported as kept, but is absent or has a gap on {primary}")

    def check_outcome(self, d: Daemon) -> None:
        """Check the primary's slot once all faults have ended."""
        slots, primary = self.world.logical, d.machine.memory.primary
        if slots is None or primary not in slots.holders or not d.policy.keeps_slots:
            return
        assert primary is not None
        server = self.world.server(primary)
        if slots.has_gap(server):
            self.fail(f"{primary} still provides a slot with a gap")
        if len(server.wal) - len(slots.consumed) > 10:
            self.fail(f"the consumer still waits on {primary}")

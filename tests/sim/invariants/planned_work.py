"""Checks rule 39: planned work keeps the rows of an unlogged table, and a failover names them."""

from collections.abc import Callable

from failoverd.core.facts.cluster import ControlState
from failoverd.core.facts.unreplicated import UnreplicatedKind
from failoverd.core.facts.values import NodeName
from failoverd.core.state.events import Replied, Trigger
from failoverd.core.state.results import PrimaryPrepared
from failoverd.daemon.journaled_machine import StepDone
from tests.sim.model.daemon import Daemon
from tests.sim.model.postgres import Host, Server
from tests.sim.model.world import World


class PlannedWorkChecks:
    def __init__(self, world: World, fail: Callable[[str], None]) -> None:
        self.world, self.fail = world, fail
        self._announced: set[NodeName] = set()
        self._is_loss_due = False
        """Whether a promotion has left rows behind, and the new primary is not prepared yet."""
        world.checks.append(self._happened)

    def _happened(self, what: str, about: object) -> None:
        match what, about:
            case "announced", Host(name=name):
                self._announced.add(name)
            case "started", Server(name=name):
                self._announced.discard(name)
            case "asked", (Server(), _, Daemon() as d) if d.machine.memory.primary:
                self._check_promotion(d, self.world.hosts[d.machine.memory.primary])
            case _:
                pass

    def _check_promotion(self, d: Daemon, old: Host) -> None:
        incident = d.machine.incident
        if incident is None or not old.server.has_unlogged_rows or d.policy.accepted_losses:
            return
        self._is_loss_due = True
        was_stopped = old.name in self._announced or old.stopped_on_purpose_at is not None
        is_planned = incident.trigger is Trigger.SWITCHOVER or (
            incident.trigger is Trigger.AUTOMATIC and was_stopped
        )
        if is_planned and old.server.control is ControlState.SHUT_DOWN and not incident.lose_slots:
            self.fail(f"planned work gives up the unlogged rows of {old.name}")

    def stepped(self, due: StepDone) -> None:
        result = due.event.result if isinstance(due.event, Replied) else None
        if self._is_loss_due and isinstance(result, PrimaryPrepared):
            self._is_loss_due, losses = False, due.after.memory.losses
            if not any(loss.objects.of_kind(UnreplicatedKind.UNLOGGED_TABLE) for loss in losses):
                self.fail("a failover has emptied an unlogged table, and does not name it")

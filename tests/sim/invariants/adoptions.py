"""Checks what the daemon does about a node that someone has promoted by hand (rule 37)."""

from collections.abc import Callable
from dataclasses import dataclass, field

from failoverd.core.facts.values import NodeName
from failoverd.core.policy import Mode
from failoverd.core.reconcile.keeper import keeper_order
from failoverd.core.state.events import Command
from failoverd.core.state.jobs import Job
from failoverd.core.state.machine import Machine
from failoverd.daemon.journaled_machine import StepDone
from tests.sim.model.daemon import Daemon
from tests.sim.model.world import World


@dataclass(slots=True)
class AdoptionChecks:
    world: World
    fail: Callable[[str], None]
    has_commanded: bool = False
    """Whether an operator has given a command after the promotion by hand."""
    primaries: dict[str, NodeName] = field(default_factory=dict[str, NodeName])
    """The last primary that each daemon knew. Forgetting it must not skip the checks."""

    def stepped(self, d: Daemon, due: StepDone, *, is_excused: bool) -> None:
        """Check a step, unless daemons act independently or one has lost its journal."""
        before, after = due.before, due.after
        if is_excused or not self.world.hands or self.world.lied or d.policy.mode is Mode.OBSERVE:
            return
        is_choice = isinstance(due.event, Command) and hasattr(due.event, "node")
        self.has_commanded |= is_choice
        old = before.memory.primary or self.primaries.get(d.name)
        if old is None or is_choice or not before.memory.timeline:
            return
        self.primaries[d.name] = old
        for server in self.world.servers():
            if server.name == old or server.promoted_by != "a hand" or server.recovery:
                continue
            if _follows(after, server.name) and not _follows(before, server.name):
                self._check_followed(d, old, server.name, after)
            if server.name in after.memory.forked.keys() - before.memory.forked.keys():
                self._check_stopped(d, old, server.name, after)

    def _check_followed(self, d: Daemon, old: NodeName, node: NodeName, after: Machine) -> None:
        world, server = self.world, self.world.server(node)
        is_own_choice = after.incident is not None and after.incident.adopted != node
        if is_own_choice or self.has_commanded:
            return
        if world.server(old).may_commit() and not world.server(old).by_hand:
            self.fail(f"{d.name} follows {node}, and {old} can take commits")
        # Under `unmanaged`, the loss limits cover what a host wrote out of the daemon's reach.
        has_disk = after.view.report(old).host.look.ok
        held = {*server.wal, *world.erased}
        for commit in world.acknowledged:
            is_covered = commit.synchronous or (has_disk and not commit.is_local)
            is_recent = commit.node == old and commit.at > world.server(old).promoted_at
            if is_covered and is_recent and commit.number not in held:
                self.fail(f"{d.name} follows {node}, which lacks commit {commit.number} of {old}")

    def _check_stopped(self, d: Daemon, old: NodeName, node: NodeName, after: Machine) -> None:
        job = after.jobs.get(node)
        if job is None or job.job is not Job.OWED_FENCE or self.world.restored_in_life:
            return
        if after.paused_by is not None:
            self.fail(f"{d.name} stops {node} during a pause")
        since = self.world.server(node).promoted_at
        if not any(commit.node == old and commit.at > since for commit in self.world.acknowledged):
            self.fail(f"{d.name} stops {node}, although {old} has committed nothing since")


def _follows(machine: Machine, node: NodeName) -> bool:
    order = keeper_order(machine)
    is_chosen = node in (machine.memory.primary, *machine.promotion_requested)
    return is_chosen or (order is not None and order.node == node)

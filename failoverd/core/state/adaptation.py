"""Adapt the cluster state to the passing of time, a clock change and a new configuration."""

from failoverd.core.facts.storage import MarkedFields, map_items
from failoverd.core.facts.values import Now, WallTime
from failoverd.core.policy import Policy
from failoverd.core.state.jobs import TargetJob
from failoverd.core.state.machine import Machine
from failoverd.core.state.states import Blocked, Paused, Starting
from failoverd.fast_replace import replace


def adapt(machine: Machine, now: Now, policy: Policy) -> Machine:
    """Bring the cluster state in line with the current time and configuration.

    This drops whatever has expired, or has been invalidated by a clock or configuration change.
    """
    old_targets, managed = machine.targets, policy.synchronous_managed
    # A new target starts with an unknown destination, so it is probed first.
    targets = {
        name: replace(
            old_targets.get(name, TargetJob()), closes=target.closes, pauses=target.pauses
        )
        for name, target in policy.targets.items()
    }
    if targets != old_targets or managed != machine.manages_sync_standbys:
        machine = replace(machine, targets=targets, manages_sync_standbys=managed)
    if machine.keeps_slots != policy.keeps_slots:
        machine = replace(machine, keeps_slots=policy.keeps_slots)
    if machine.last_confirmed is not None and machine.last_confirmed > now.wall:
        # The time is in the future, perhaps from another daemon's clock. Restart the cooldown once.
        failovers = tuple(min(at, now.wall) for at in machine.failovers)
        machine = replace(machine, last_confirmed=now.wall, failovers=failovers)
    # Stop waiting for a primary that was removed from the configuration.
    acting = machine.in_procedure and not isinstance(machine.state, (Starting, Blocked))
    if machine.memory.primary not in (None, *policy.nodes) and not acting:
        machine = replace(
            machine,
            state=machine.state if isinstance(machine.state, Paused) else Starting(),
            visit=machine.visit + 1,
            memory=replace(machine.memory, primary=None),
            incident=None,
            promotion_requested=frozenset(),
        )
    if machine.relaxed and (machine.relaxed.until <= now.wall or not policy.synchronous_strict):
        machine = replace(machine, relaxed=None)
    maintenance = {
        node: entry
        for node, entry in machine.memory.maintenance.items()
        if entry.until > now.wall and node in policy.nodes and node != machine.memory.primary
    }
    if len(maintenance) < len(machine.memory.maintenance):
        machine = replace(machine, memory=replace(machine.memory, maintenance=maintenance))
    return machine


_SHIFTING = MarkedFields(lambda marks: marks.get("shifts"))


def after_clock_was_set(machine: Machine, by_s: float) -> Machine:
    """Shift wall-clock times after a clock change, so that a ten-minute pause lasts ten minutes.

    A switchover that was scheduled for a time of day is not shifted.
    """

    def shifted(at: WallTime) -> WallTime:
        return WallTime(at + by_s)

    if (plan := machine.scheduled) is not None and plan.home:
        machine = replace(machine, scheduled=replace(plan, at=shifted(plan.at)))
    return _SHIFTING.replace(machine, lambda _, times: map_items(shifted, times))

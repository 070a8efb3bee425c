"""Decide which detached standbys get their saved settings back."""

from collections.abc import Iterator

from failoverd.core.facts.evidence import SavedSettings
from failoverd.core.facts.values import NodeName
from failoverd.core.state import effects
from failoverd.core.state.jobs import TO_FOLLOW, Job
from failoverd.core.state.machine import Machine


def thaw_effects(machine: Machine) -> Iterator[effects.Thaw]:
    """Yield the actions that are due to restore the settings of detached standbys.

    This includes a standby that has just been promoted.
    """
    for node, saved in sorted(pending_thaws(machine).items()):
        job = machine.jobs.get(node)
        if job is None or job.retry_at is None:
            yield effects.Thaw(node, machine.epoch, saved, 0 if job is None else job.attempt)
    for node in machine.forgotten_freezes:
        if machine.jobs[node].retry_at is None and machine.view.report(node).is_standby:
            yield effects.Thaw(node, machine.epoch, SavedSettings(()), machine.jobs[node].attempt)


def pending_thaws(machine: Machine) -> dict[NodeName, SavedSettings]:
    """Return the detached standbys that should get their saved settings back, with the settings.

    Standbys that are about to be pointed at a new upstream or rejoined are left out.
    """
    if machine.is_held:
        return {}
    return {
        node: saved
        for node, saved in machine.saved.items()
        if node not in machine.jobs or machine.jobs[node].job not in TO_FOLLOW | {Job.REJOINING}
    }

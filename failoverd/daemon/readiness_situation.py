"""Tells from a cluster's state when its readiness probes are outdated, and when they must wait."""

from dataclasses import dataclass

from failoverd.core.facts.values import NodeName, Now
from failoverd.core.failover.preconditions import cooldown_remaining_s
from failoverd.core.policy import Policy
from failoverd.core.state.machine import Machine
from failoverd.core.state.states import Blocked
from failoverd.daemon.polling import WatchedCluster


@dataclass(frozen=True, slots=True)
class Situation:
    """A snapshot of the cluster's roles and reachable nodes, taken when the readiness probes ran.

    If the cluster later differs from the snapshot, the probe results may be out of date.
    """

    roles: tuple[object, ...] = ()
    """Which node is the primary, and which incidents, pauses and repairs are in progress."""
    there: frozenset[NodeName] = frozenset()
    """The nodes whose server responds and whose processes have been identified on their host."""

    def is_still(self, now: Situation) -> bool:
        """Return whether earlier probe results are still valid.

        `self` describes the cluster when the probes ran, and the parameter `now` describes it at
        present. The results are out of date if roles have changed or a node has come back. They
        stay valid if a node has become unreachable.
        """
        return self.roles == now.roles and now.there <= self.there


def situation_of(machine: Machine, now: Now, policy: Policy) -> Situation:
    memory = machine.memory
    there = (name for name in memory.calibrations if machine.view.report(name).server is not None)
    roles = (
        memory.primary,
        machine.incident is None,
        isinstance(machine.state, Blocked),
        machine.paused_by,
        tuple(machine.targets_to_redirect),
        frozenset(memory.maintenance),
        frozenset((name, job.job) for name, job in machine.jobs.items()),
        cooldown_remaining_s(machine, now, policy) > 0,
    )
    return Situation(roles, frozenset(there))


def must_wait(watched: WatchedCluster) -> bool:
    """Return whether an incident is open or some node has not been polled yet."""
    machine = watched.machine
    if machine.incident is not None or machine.in_procedure:
        return True
    return not all(machine.view.report(name).round for name in watched.nodes)

"""Predict how failoverd would respond if the primary crashed, or if its host were lost."""

from __future__ import annotations

import enum
from dataclasses import dataclass

from failoverd.core.facts.cluster import NodeName, Now
from failoverd.core.failover.crash_restart_safety import why_not_restart_if_down
from failoverd.core.failover.power_off import why_not_power_off
from failoverd.core.failover.preconditions import (
    FailoverPreview,
    preview_failover,
    trial_election,
    why_restart_instead,
)
from failoverd.core.policy import Mode, OnCrash, Policy
from failoverd.core.reconcile.dead_man import why_no_proof
from failoverd.core.state.machine import Machine


class Action(enum.StrEnum):
    """What failoverd would do about a failure."""

    FAILOVER = "failover"
    RESTART = "restart"
    WAIT = "wait"
    """failoverd would do nothing, so writes stay down until the primary or an operator fixes it."""


@dataclass(frozen=True, slots=True)
class Response:
    action: Action
    node: NodeName | None = None
    """The node that would be the primary once failoverd has responded to the failure."""
    why: str = ""
    """Why failoverd would not fail over, or "" if it would."""

    @property
    def is_covered(self) -> bool:
        return self.action is not Action.WAIT


@dataclass(frozen=True, slots=True)
class Coverage:
    crash: Response
    host_loss: Response

    @property
    def by_fault(self) -> dict[str, Response]:
        return {"crash": self.crash, "host_loss": self.host_loss}


def is_configured(policy: Policy) -> dict[str, bool]:
    """Return whether automatic failover is configured for a crash, and for the loss of a host."""
    automatic = policy.mode is Mode.AUTOMATIC and len(policy.nodes) > 1
    needs_no_host = policy.dead_man is not None or policy.fences_without_host
    return {"crash": automatic, "host_loss": automatic and needs_no_host}


def coverage(
    machine: Machine, now: Now, policy: Policy, preview: FailoverPreview | None = None
) -> Coverage:
    """Return what failoverd would do if the primary crashed, and if its host were lost.

    Pass `preview` to reuse a failover preview that is already computed.
    """
    primary, preview = machine.memory.primary, preview or preview_failover(machine, now, policy)
    failover = Response(Action.FAILOVER, preview.candidate)
    if preview.obstacles:
        failover = Response(Action.WAIT, why=preview.obstacles[0])
    if primary is None:
        return Coverage(failover, failover)
    host_loss = _on_host_loss(machine, now, policy) if failover.is_covered else failover
    if machine.in_procedure or why_not_restart_if_down(machine, primary, policy):
        return Coverage(failover, host_loss)
    why = why_restart_instead(machine, now, policy)
    if policy.on_crash is OnCrash.RESTART:
        why = "failover.on_crash is restart"
    return Coverage(Response(Action.RESTART, primary, why) if why else failover, host_loss)


def _on_host_loss(machine: Machine, now: Now, policy: Policy) -> Response:
    election = trial_election(None, machine, policy, disk_is_lost=True)
    if election.candidate is None:
        return Response(Action.WAIT, why=election.sentence)
    obstacles: list[str] = []
    if policy.dead_man is not None:
        obstacles.append(why_no_proof(machine, now, policy))
    if policy.fences_without_host:
        why = why_not_power_off(None, machine, policy)
        obstacles.append(why and f"the host would not be powered off: {why}")
    if "" in obstacles:
        return Response(Action.FAILOVER, election.candidate)
    why = "; ".join(obstacles) or (
        "an unreachable primary could not be stopped, since fencing.ladder has no dead-man switch"
        " or fence agent"
    )
    return Response(Action.WAIT, why=why)

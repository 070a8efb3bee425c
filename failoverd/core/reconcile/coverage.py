"""Predict how failoverd would respond if the primary crashed, or if its host were lost."""

import enum
from dataclasses import dataclass, replace

from failoverd.core.facts.safeguards import Safeguard
from failoverd.core.facts.values import NodeName, Now
from failoverd.core.failover.crash_restart_safety import why_not_restart_if_down
from failoverd.core.failover.eligibility import READ_ONLY, stays_read_only
from failoverd.core.failover.incident_elections import trial_election
from failoverd.core.failover.power_off import why_not_power_off
from failoverd.core.failover.preconditions import why_restart_instead
from failoverd.core.failover.preview import FailoverPreview, blocking_rules, preview_failover
from failoverd.core.failover.sync_setting import would_wait_without
from failoverd.core.policy import Mode, OnCrash, Policy
from failoverd.core.reconcile.dead_man_status import why_no_proof, why_not_to_count_on
from failoverd.core.state.machine import Machine


class Action(enum.StrEnum):
    """What failoverd would do about a failure."""

    FAILOVER = "failover"
    RESTART = "restart"
    WAIT = "wait"
    """Writes may stay down until the primary returns or an operator acts."""


@dataclass(frozen=True, slots=True)
class Response:
    action: Action
    node: NodeName | None = None
    """The node that would be the primary once failoverd has responded to the failure.

    With the action WAIT, it is a node that may become the primary without restoring writes.
    """
    why: str = ""
    """Why failoverd would not fail over, or "" if it would."""
    lacking: str = ""
    """What each standby lacks, if `why` is that none can take over."""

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
    if preview.obstacles and not preview.by_looks:
        host_loss = _despite_acknowledgement(machine, now, policy) or host_loss
    crash = failover
    if not (machine.in_procedure or why_not_restart_if_down(machine, primary, policy)):
        why = why_restart_instead(machine, now, policy)
        if policy.on_crash is OnCrash.RESTART:
            why = "failover.on_crash is restart"
        crash = Response(Action.RESTART, primary, why) if why else failover
    return Coverage(_if_it_works(crash, machine, policy), _if_it_works(host_loss, machine, policy))


def _if_it_works(response: Response, machine: Machine, policy: Policy) -> Response:
    """Return the response, unless something that it needs to restore writes is lacking."""
    if response.node is None:
        return response
    why = why_journal_is_unreliable(machine) or _why_host_lacks_room(response, machine)
    if not why and response.action is Action.RESTART:
        gate = machine.gates.get(response.node)
        if gate is not None and not gate.missing.isdisjoint(_NEEDED_TO_START):
            why = "failoverd may be unable to start it"
    elif not why and (keeper := machine.keeper_seen) is not None and keeper.lacks_room:
        waits = would_wait_without(machine, policy, response.node, [machine.primary_report.name])
        why = "commits would wait, because the keeper has no space" if waits else ""
    if not why and response.action is Action.FAILOVER and (policy.salvage or policy.keeper):
        why = _why_missing_wal_does_not_fit(response.node, machine)
    if not why and stays_read_only(response.node, machine.view, machine.memory):
        why = f"{response.node} {READ_ONLY}"
    return Response(Action.WAIT, response.node, why) if why else response


_NEEDED_TO_START = frozenset({Safeguard.SCRIPT, Safeguard.SUDO_RULE})


PROMOTION_BYTES = 32 * 2**20
"""The space that a promotion needs: a new timeline starts with a WAL segment of its own."""


def _why_host_lacks_room(response: Response, machine: Machine) -> str:
    """Return which full disk could stop the response, or "". A failover acts on every node."""
    is_failover = response.action is Action.FAILOVER
    for node, report in sorted(machine.view.nodes.items()):
        if (facts := report.host.facts) is None or not (is_failover or node == response.node):
            continue
        if facts.full_directory:
            return f"the disk of {facts.full_directory} on {node} is full"
        is_low = facts.free_bytes is not None and facts.free_bytes < PROMOTION_BYTES
        if is_low and is_failover and node == response.node:
            return f"the disk of the data or the WAL on {node} is full"
    return ""


def _why_missing_wal_does_not_fit(node: NodeName, machine: Machine) -> str:
    """Return why a standby could not store the WAL that a failover would copy to it, or ""."""
    server, facts = machine.view.server(node), machine.view.report(node).host.facts
    end = machine.memory.primary_lsn
    position = None if server is None else server.received_lsn or server.replayed_lsn
    if end is None or position is None or facts is None or facts.free_bytes is None:
        return ""
    if end - position + PROMOTION_BYTES <= facts.free_bytes:
        return ""
    return f"the disk of {node} has no room for the WAL that it lacks"


def why_journal_is_unreliable(machine: Machine) -> str:
    """Return why failoverd may be unable to journal a failover, and so to begin it, or ""."""
    if machine.view.journal_failing:
        return "failoverd cannot save its state"
    return "the disk of failoverd's state_dir is full" if machine.view.is_journal_disk_full else ""


def _despite_acknowledgement(machine: Machine, now: Now, policy: Policy) -> Response | None:
    """Return what would block the replacement of a lost host even without the rate limits."""
    machine = replace(machine, last_confirmed=None, failovers=())
    if any(blocking_rules(machine, now, policy)):
        return None
    # The limits themselves disarm the switch.
    machine = replace(machine, dead_man=None)
    if policy.dead_man is not None and not why_not_to_count_on(machine, now, policy):
        return None
    response = _on_host_loss(machine, now, policy)
    return None if response.is_covered else response


def _on_host_loss(machine: Machine, now: Now, policy: Policy) -> Response:
    election = trial_election(None, machine, policy, disk_is_lost=True)
    if election.candidate is None:
        return Response(Action.WAIT, why=election.sentence, lacking=election.what_is_lacking)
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

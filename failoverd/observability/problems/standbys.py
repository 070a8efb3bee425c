"""What is wrong with each standby."""

from collections.abc import Iterator

from failoverd.core.diagnosis.standby_condition import (
    Condition,
    Lag,
    Meaning,
    abnormal_conditions,
    condition_of,
)
from failoverd.core.diagnosis.starting_standby import is_starting
from failoverd.core.facts.cluster import SILENT
from failoverd.core.facts.logical_slots import LOST
from failoverd.core.facts.values import NodeName, Now
from failoverd.core.policy import Policy
from failoverd.core.reconcile.rejoins import is_held_back
from failoverd.core.reporting.restore import restore_text
from failoverd.core.reporting.synchronous import awaited_standbys
from failoverd.core.state.jobs import RECORDED, Job
from failoverd.core.state.machine import Machine
from failoverd.core.state.recovery import RestartPhase, ServerRestart
from failoverd.observability.ongoing_problems import Ongoing
from failoverd.observability.problems.problem import Kind, Level, Problem

SILENT_S = 5.0
"""How long a standby may receive nothing although the primary has more WAL."""


STALE_AFTER_POLLS = 3
"""The number of missed polls after which a node's last probe result is out of date.

Each poll is assumed to take the polling interval plus the full probe timeout.
"""


def current_restart(machine: Machine, node: NodeName) -> ServerRestart | None:
    """Return the record of a node's restart, unless its host has been lost in the middle of it."""
    restart, report = machine.restarts.get(node), machine.view.report(node)
    is_lost = report.host.look.outcome in SILENT and not (report.heard or report.is_host_slow)
    return None if restart is None or (restart.is_under_way and is_lost) else restart


def has_own_problem(machine: Machine, node: NodeName) -> bool:
    if (restart := current_restart(machine, node)) is None:
        return False
    is_restarting = restart.is_under_way and not restart.is_refused
    return is_restarting or restart.phase is RestartPhase.GAVE_UP


def is_stale(machine: Machine, node: NodeName, now: Now, policy: Policy) -> bool:
    """Return whether the node's last probe result is too old to be trusted."""
    report, poll_s = machine.view.report(node), policy.interval_s + policy.timeout_s
    return bool(report.round) and now.monotonic - report.began_at > STALE_AFTER_POLLS * poll_s


def replication_of(machine: Machine, node: NodeName, policy: Policy, ongoing: Ongoing) -> Meaning:
    """Return what the status and the verdict say about a standby's replication."""
    receiving, replaying = ongoing.receiving.get(node), ongoing.replaying.get(node)
    is_awaited = ongoing.commits_hang(machine) and node in awaited_standbys(machine, policy)
    lag = Lag(
        is_silent=is_awaited or (receiving is not None and receiving.stalled_s >= SILENT_S),
        receive_s=receiving.lag_s if receiving else 0.0,
        replay_s=replaying.lag_s if replaying else 0.0,
    )
    server = machine.view.server(node)
    faults = [condition for condition in abnormal_conditions(server, lag) if condition.value.fault]
    if Condition.PAUSED in faults:  # A pause can cause the other faults.
        return Condition.PAUSED.value
    return (faults[0] if faults else condition_of(server, lag)).value


def _fork_problem(machine: Machine, node: NodeName) -> Problem | None:
    job = machine.jobs.get(node)
    is_copied = job is not None and job.job is Job.REJOINING and machine.memory.restore is None
    if node not in machine.memory.forked or is_copied:
        return None
    cause = "" if machine.memory.restore is None else "After a restore, "
    sentence = f"{cause}{node} may have commits that the primary lacks."
    return Problem(
        Kind.NODE, Level.DEGRADED, sentence, node, restore_text(machine), needs_operator=True
    )


def standby_problems(
    machine: Machine, now: Now, policy: Policy, ongoing: Ongoing
) -> Iterator[Problem]:
    awaited = awaited_standbys(machine, policy) if ongoing.commits_hang(machine) else []
    excused = {*machine.memory.maintenance, *awaited} - machine.memory.forked.keys()
    for node in machine.memory.shut_down_standbys:
        yield Problem(Kind.NODE, Level.PENDING, f"{node}'s host was shut down.", node)
    for node in sorted(policy.nodes.keys() - excused):
        if has_own_problem(machine, node):
            continue
        if not machine.view.report(node).round:
            yield Problem(Kind.STARTING, Level.PENDING, f"Probing {node}.", node, is_in_hand=True)
        elif machine.awaits_upgrade(node):
            sentence = f"{node} is not upgraded yet."
            yield Problem(Kind.NODE, Level.DEGRADED, sentence, node, needs_operator=True)
        elif problem := _fork_problem(machine, node):
            yield problem
        elif node in machine.jobs and is_held_back(machine.jobs[node]):
            sentence, detail = f"{node} will not rejoin by itself.", machine.jobs[node].detail
            yield Problem(Kind.NODE, Level.DEGRADED, sentence, node, detail, needs_operator=True)
        elif sentence := _why_node_does_not_work(machine, node, now, policy):
            yield Problem(Kind.NODE, Level.DEGRADED, sentence, node)
            if node in machine.jobs and machine.jobs[node].failures:
                sentence = f"An attempt to bring {node} back has failed."
                yield Problem(Kind.REPLICATION, Level.DEGRADED, sentence, node)
        elif sentence := replication_of(machine, node, policy, ongoing).problem:
            yield Problem(Kind.REPLICATION, Level.DEGRADED, sentence.format(node=node), node)


def _why_node_does_not_work(machine: Machine, node: NodeName, now: Now, policy: Policy) -> str:
    report, job = machine.view.report(node), machine.jobs.get(node)
    if is_stale(machine, node, now, policy):
        return f"{node} has not been probed recently."
    if node == machine.memory.primary:
        return ""
    if job is not None and job.job is Job.REJOINING:
        return f"{node} is {'being copied' if job.is_rebuilding else 'rejoining'}."
    if report.lacks_data_directory:
        return f"{node} has no data directory."
    if job is not None and (job.job in RECORDED or job.job is Job.DIVERGED):
        return f"{node} is out of service."
    if not report.heard:
        primary = machine.view.server(machine.memory.primary)
        lost = [slot.name for slot in (primary.slots if primary else ()) if slot.wal_status == LOST]
        loss = ", and its slot was invalidated" if machine.memory.slot_of(node) in lost else ""
        return f"The standby {node} is down{loss}."
    if condition_of(report.server) in (Condition.DOWN, Condition.UNREADABLE):
        symptom = "is starting up" if is_starting(report) else "cannot be queried"
        return f"The standby {node} {symptom}."
    return "" if job is None and report.is_standby else f"{node} does not follow the primary yet."

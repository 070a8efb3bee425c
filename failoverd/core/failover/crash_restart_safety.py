"""Decide whether a server that is down may be restarted in its old role (rule 20).

A standby may be restarted as a standby. A primary may be restarted only if no other node can have
been promoted. effects/crash_restart.py checks that again just before the start, on the disks.

A server that was stopped deliberately stays down. A shutdown by systemd after an out-of-memory kill
is not deliberate.
"""

import enum
from collections.abc import Sequence

from failoverd.core.diagnosis.diagnosis import SHUT_DOWN
from failoverd.core.diagnosis.restored_primary import UNFLUSHED_BYTES
from failoverd.core.diagnosis.restores import highest_flushed
from failoverd.core.facts.cluster import Guard, HostFacts, NodeReport, Outcome
from failoverd.core.facts.dead_man import FIRED
from failoverd.core.facts.values import Lsn, NodeName
from failoverd.core.failover.kept_wal import observed_keeper
from failoverd.core.policy import Mode, Policy
from failoverd.core.state.jobs import Job
from failoverd.core.state.machine import Machine, mode_of
from failoverd.core.state.recovery import RestartPhase
from failoverd.core.state.rolling_restart import RollingStep
from failoverd.text import listed, they

RECENTLY_SEEN_S = 600.0
"""How soon after it was last seen a primary may be restarted while a standby is unreachable.

After that, the risk is too high that someone has promoted the unreachable standby.
"""

_JOBS_OF_A_RUNNING_SERVER = frozenset(
    {Job.OWED_UNGUARD, Job.EQUIPPING, Job.DETACHED, Job.REPOINTING, Job.OWED_THAW}
)


class DownCause(enum.StrEnum):
    """Why a stopped server should be restarted. Messages show `text`, not the value."""

    REQUESTED = "its start is waiting for a permit"
    REBOOTED = "its host was rebooted"
    CRASHED = "it crashed"
    EXPIRED = "its dead-man switch stopped it"

    @property
    def text(self) -> str:
        """Return the reason as operators read it, worded to follow "because"."""
        if self is DownCause.REQUESTED:
            return "PostgreSQL is waiting for failoverd's permission to start"
        return self.value


def down_facts(machine: Machine, node: NodeName) -> HostFacts | None:
    """Return the latest probe of the node's host if it shows that the server is down, else None."""
    report = machine.view.report(node)
    facts = report.current_host_facts
    if facts is None or facts.processes or facts.listener or report.heard:
        return None
    calibration = machine.memory.calibrations.get(node)
    same_user = calibration is None or calibration.user == facts.user
    same_cluster = facts.system_identifier == machine.memory.system_identifier
    return facts if same_user and same_cluster else None


def has_primary_role(machine: Machine, node: NodeName) -> bool:
    """Return whether the node is the primary, or was promoted and has not been confirmed yet."""
    facts = machine.view.report(node).host.facts
    was_promoted = facts is not None and facts.guard is Guard.NONE
    return node == machine.memory.primary or (node in machine.promotion_requested and was_promoted)


def down_cause(machine: Machine, node: NodeName, facts: HostFacts) -> DownCause | None:
    """Return why a stopped server should be restarted, or None if it was stopped deliberately."""
    is_primary = has_primary_role(machine, node)
    if facts.start_requested and is_primary:
        return DownCause.REQUESTED
    calibration = machine.memory.calibrations.get(node)
    restart = machine.restarts.get(node)
    has_failed = restart is not None and restart.phase in (
        RestartPhase.FAILED,
        RestartPhase.GAVE_UP,
    )
    if is_primary and _was_stopped_by_switch(facts) and not has_failed:
        return DownCause.EXPIRED
    if calibration is not None and calibration.boot_id != facts.boot_id:
        return DownCause.REBOOTED
    if has_failed or facts.unit_crashed:
        return DownCause.CRASHED
    if facts.control_state in SHUT_DOWN:
        return None
    # An immediate shutdown removes postmaster.pid. For a primary it counts as a crash anyway.
    just_started = restart is not None and restart.phase is RestartPhase.STARTED
    crashed = is_primary or just_started or facts.postmaster_pid is not None
    return DownCause.CRASHED if crashed else None


def _was_stopped_by_switch(facts: HostFacts | None) -> bool:
    return facts is not None and facts.dead_man == FIRED and facts.guard is Guard.NONE


def why_not_restart(machine: Machine, node: NodeName, policy: Policy) -> str:
    """Return why the node must not be restarted now, or "" if it may be."""
    facts = down_facts(machine, node)
    if facts is None:
        return f"{node} is not known to be down"
    cause = down_cause(machine, node, facts)
    if cause is None:
        plan = machine.rolling_restart
        if plan is not None and plan.step is RollingStep.STOPPED and plan.node == node:
            return f"the rolling restart stopped at {node}"
        return f"{node} was stopped deliberately"
    restart = machine.restarts.get(node)
    has_given_up = restart is not None and restart.phase is RestartPhase.GAVE_UP
    if restart is not None and has_given_up and cause is not DownCause.REQUESTED:
        return restart.why
    is_primary = has_primary_role(machine, node)
    if facts.guard is not (Guard.NONE if is_primary else Guard.FOREIGN):
        return f"{node} would not start in its previous role (primary or standby)"
    return why_not_restart_if_down(machine, node, policy, requested=cause is DownCause.REQUESTED)


def why_not_restart_if_down(
    machine: Machine, node: NodeName, policy: Policy, *, requested: bool = False
) -> str:
    """Return why the node could not be restarted if it were down, or "" if it could be.

    `requested` means that something else, such as systemd, is starting the server and asks
    failoverd for permission. The settings for failoverd's own restarts do not apply then.
    """
    reason = _why_not_allowed(machine, node, policy, requested=requested)
    if reason or not has_primary_role(machine, node):
        return reason
    if node != machine.memory.primary:
        return _why_not_restart_promoted(machine, node, policy)
    if not (machine.memory.seen_healthy or requested):
        return f"failoverd has never seen {node} healthy"
    replaced_by = sorted(
        {
            *machine.other_writers,
            *machine.promotion_requested,
            *machine.frozen_elsewhere,
            *machine.on_later_timeline,
        }
    )
    if replaced_by:
        return f"{listed(replaced_by)} may have been promoted"
    unseen = unseen_nodes(machine, policy)
    may_start_alone = _may_start_without(machine, unseen, policy)
    may_ignore = (may_start_alone or requested) and all(
        _vanished_before_the_primary(machine, other, policy) for other in unseen
    )
    if may_start_alone and (
        _was_stopped_by_switch(down_facts(machine, node)) or _failed_while_daemon_was_away(machine)
    ):
        may_ignore = may_ignore or not any(_responds(machine, other) for other in unseen)
    may_ignore = may_ignore and not any(_awaits_fence(machine, other) for other in unseen)
    if unseen and (not may_ignore or any(was_promoted(machine, other) for other in unseen)):
        return why_unseen(machine, unseen)
    return ""


def _may_start_without(machine: Machine, unseen: Sequence[NodeName], policy: Policy) -> bool:
    """Return whether `restart_without_standbys`, or its default, covers these unreachable nodes.

    A managed standby carries synchronous_standby_names, and the keeper follows only the journal's
    primary. If it was promoted by hand, only the other unreachable nodes could acknowledge for it.
    """
    if policy.restart_without_standbys is not None:
        return policy.restart_without_standbys
    servers = filter(None, (machine.view.report(node).last_server for node in unseen))
    would_wait = all(server.synchronous_standby_names for server in servers)
    return policy.synchronous_managed and would_wait and len(unseen) <= policy.synchronous_count


def why_unseen(machine: Machine, nodes: Sequence[NodeName]) -> str:
    """Say what the probes show of nodes that could be primaries."""
    silent = [node for node in nodes if not _responds(machine, node)]
    if silent:
        return f"{they(silent, 'is', 'are')} unreachable and may have been promoted"
    if running := [node for node in nodes if not down_facts(machine, node)]:
        return f"failoverd cannot verify that {they(running, 'is a standby', 'are standbys')}"
    return f"{they(nodes, 'is', 'are')} stopped, but not fenced"


def was_promoted(machine: Machine, node: NodeName) -> bool:
    """Return whether a node was on a later timeline than the primary when it was last seen."""
    last, record = machine.view.report(node).last_server, machine.primary_record
    if node in machine.memory.promoted_nodes:
        return True
    if last is not None:
        return last.timeline > machine.memory.timeline
    return record is not None and record.node == node and record.timeline > machine.memory.timeline


def _why_not_restart_promoted(machine: Machine, node: NodeName, policy: Policy) -> str:
    """Return why a newly promoted node that is down must not be started, or "" if it may be.

    The node went down before failoverd had confirmed its promotion. It may hold acknowledged
    commits, so it is started as the primary, provided that no other node could be one.
    """
    old = machine.primary_report
    facts, gate = _recent_facts(old), machine.gates.get(old.name)
    is_guarded = facts is not None and facts.guard is Guard.OURS
    if old.writable or not (is_guarded or (gate is not None and gate.holds)):
        return f"{old.name} could still be a primary"
    rivals = {*machine.other_writers, *machine.on_later_timeline, *unseen_nodes(machine, policy)}
    rivals = {*rivals, *machine.frozen_elsewhere} - {node}
    return f"{listed(sorted(rivals))} may have been promoted" if rivals else ""


def unseen_nodes(machine: Machine, policy: Policy, *, is_final: bool = False) -> list[NodeName]:
    """Return the other nodes that could be primaries.

    A node is ruled out if it is fenced, is seen to be a standby, or is new and has no data yet.
    With `is_final`, no action will check the hosts again, so only this round's probes count.
    """

    def is_standby(report: NodeReport) -> bool:
        facts = report.current_host_facts if is_final else _recent_facts(report)
        return report.is_standby or (facts is not None and facts.guard is not Guard.NONE)

    return [
        node
        for node in sorted(policy.nodes)
        if node != machine.memory.primary
        and (not machine.kept_out(node) or _awaits_fence(machine, node))
        and not is_standby(machine.view.report(node))
        and not _awaits_first_copy(machine, node, is_final=is_final)
    ]


def _awaits_fence(machine: Machine, node: NodeName) -> bool:
    """Return whether the node's fence is only ordered, and an adopted primary has yet to run."""
    job = machine.jobs.get(node)
    return job is not None and job.job is Job.OWED_FENCE and not machine.memory.seen_healthy


def _awaits_first_copy(machine: Machine, node: NodeName, *, is_final: bool) -> bool:
    """Return whether the node is new and has no data yet, as during `failoverd add`.

    If a node that has run lacks its data, a volume with a promoted server may just not be mounted.
    """
    report = machine.view.report(node)
    has_run = machine.memory.has_seen_running(node) or report.last_server is not None
    is_empty = report.lacks_data_directory and (report.host_of_now or not is_final)
    return is_empty and not has_run and node not in machine.jobs


def required_position(machine: Machine) -> Lsn | None:
    """Return a WAL position that the primary must have on disk to be restarted safely.

    If its WAL ends earlier, it has lost part of its history.
    """
    memory = machine.memory
    positions = [
        report.last_server.replayed_lsn
        for report in machine.view.others(machine.primary_report.name)
        if report.last_server is not None
        and report.last_server.in_recovery
        and report.last_server.replayed_lsn is not None
        and report.last_server.system_identifier == memory.system_identifier
        and report.last_server.timeline == memory.timeline
        and report.name not in {*machine.jobs, *memory.forked}
    ]
    if memory.primary_lsn is not None:
        positions.append(Lsn(max(0, memory.primary_lsn.bytes - UNFLUSHED_BYTES)))
    kept = observed_keeper(machine)
    if kept is not None and kept.last_record < kept.end:  # Otherwise it may end inside a record.
        positions.append(kept.end)
    return max(filter(None, [*positions, highest_flushed(memory)]), default=None)


def _recent_facts(report: NodeReport) -> HostFacts | None:
    """Return the host's latest facts, unless the host has stopped answering since.

    In a healthy cluster, a host is not probed in every round, so the facts may be old. The restart
    itself checks the host again.
    """
    if report.fresh.outcome in (Outcome.TIMED_OUT, Outcome.HOST_UNREACHABLE):
        return report.current_host_facts
    return report.host.facts if report.host.look.ok else None


def _why_not_allowed(machine: Machine, node: NodeName, policy: Policy, *, requested: bool) -> str:
    mode, job = mode_of(machine, policy), machine.jobs.get(node)
    facts = machine.view.report(node).host.facts
    # An operator's failover ends a hold, but only once the promoted node runs and is confirmed.
    ends_hold = machine.hold is not None and node in machine.promotion_requested
    if machine.paused_by is not None and not ends_hold:
        return f"failoverd is paused by {machine.paused_by}"
    if mode is Mode.OBSERVE or (mode is Mode.MANUAL and not requested):
        return machine.other_managers_text or f"failover.mode is {policy.mode}"
    if not (policy.restart or requested):
        return "failover.restart is false, which turns automatic restarts off"
    if facts is None:
        return f"the host of {node} has not responded"
    if node in machine.memory.maintenance:
        return f"{node} is in maintenance"
    if node in machine.powering_off:
        return f"a power-off of {node} may still be in progress"
    given_up = () if machine.incident is None else machine.incident.given_up
    is_pending = node in machine.promotion_requested and not has_primary_role(machine, node)
    if is_pending or node in given_up:
        return f"{node} was sent a promotion request"
    if job is not None and job.job not in _JOBS_OF_A_RUNNING_SERVER:
        return f"{node} must first rejoin as a standby"
    return ""


def _responds(machine: Machine, node: NodeName) -> bool:
    report = machine.view.report(node)
    return report.heard or _recent_facts(report) is not None


def _failed_while_daemon_was_away(machine: Machine) -> bool:
    """Return whether the primary failed recently, and only an earlier daemon process saw it run.

    This process cannot know which node vanished first. Its journal shows every promotion but one
    by hand, so it waits only if something suggests that: a shutdown of the primary, or a boot of
    this host, as after the loss of a whole site. The monotonic clock starts at that boot.
    """
    primary, seen_at = machine.primary_report, machine.memory.primary_lsn_at
    facts = down_facts(machine, primary.name)
    if primary.last_server is not None or seen_at is None or facts is None:
        return False
    has_host_booted = seen_at < 0
    is_recent = primary.began_at - seen_at <= RECENTLY_SEEN_S
    return is_recent and not has_host_booted and facts.control_state not in SHUT_DOWN


def _vanished_before_the_primary(machine: Machine, node: NodeName, policy: Policy) -> bool:
    """Return whether the node stopped responding while the primary was still seen running.

    In that case the node can be a primary now only if someone promoted it by hand.
    """
    primary, report = machine.primary_report, machine.view.report(node)
    seen = primary.last_server
    if seen is None or seen.in_recovery or primary.began_at - seen.seen_at > RECENTLY_SEEN_S:
        return False
    if _responds(machine, node):
        return False  # It does not look like a standby.
    last = report.last_server
    return last is None or (
        last.in_recovery and seen.seen_at - last.seen_at > policy.interval_s / 2
    )

"""Time a period in which applications cannot commit on the primary, whatever the cause (rule 36).

The evidence is what an application needs: a new login and a test commit. A stall begins when either
fails, and ends once the primary has worked steadily, or for most of the time. An error counts as a
failure unless `_is_excused` or `_works` names it.
"""

import math
from dataclasses import dataclass

from failoverd.core.diagnosis.calibration import same_start
from failoverd.core.diagnosis.diagnosis import (
    PrimaryView,
    blind,
    has_write_failed,
    hung,
    misconfigured,
    nothing_runs,
    recovering,
    unreachable,
    waits_without_receiver,
)
from failoverd.core.diagnosis.memory import CommitStall, Memory
from failoverd.core.diagnosis.signs_of_life import other_daemon_hears
from failoverd.core.facts.cluster import (
    LOCK_NOT_AVAILABLE,
    SILENT,
    SPOKE,
    ClusterView,
    NodeReport,
    Outcome,
)
from failoverd.core.facts.commits import (
    FAILING_ABORTS_PER_COMMIT,
    OUT_OF_TRANSACTION_IDS,
    SLOW_COMMIT_S,
)
from failoverd.core.facts.values import Instant, NodeName
from failoverd.core.policy import Policy
from failoverd.fast_replace import replace

STEADY_S = 5.0
"""How long the primary must work without a break to end a stall. A stray success does not."""

LOST_AFTER_S = 10.0
"""After this much silence, a hung or unreachable primary is judged by its diagnosis instead."""

STANDBY_FIT_S = 3.0
"""How long a standby's disk must have worked. A shared disk may return to it a moment sooner."""

TESTED_WITHIN_S = 8.0
"""How long the test of a standby's disks may take before that standby counts as unfit."""

LONGEST_GAP_S = 8.0
"""A longer gap between polls, as after a suspend of failoverd's host, restarts the clock."""

LEAST_FREE_BYTES = 64 << 20
"""A standby with less room could not serve for long. A promotion alone needs a WAL segment."""

BUSY_COMMITS_A_SECOND, BUSY_WAL_BYTES_A_SECOND = 5, 1 << 20
"""At these rates, the primary counts as working for the whole time between two polls."""


@dataclass(frozen=True, slots=True)
class _Round:
    """What the latest probes say about commits."""

    at: Instant
    has_failed: bool
    """Whether our own login or test commit has failed."""
    is_excused: bool
    works: bool
    """Whether applications may be served, even if our own test has failed."""


def track_commit_stall(view: PrimaryView) -> CommitStall | None:
    """Return the current stall, given the latest probes of any node."""
    stall, policy = view.memory.commit_stall, view.policy
    latest = _judge_round(view)
    if latest is None:
        return None
    if stall is None:
        if latest.works:
            return None
        stall = CommitStall(min(_start(view), latest.at), latest.at)
    elif latest.at - stall.seen_at > max(LONGEST_GAP_S, 3 * (policy.interval_s + policy.timeout_s)):
        return None if latest.works else CommitStall(latest.at, latest.at)
    stall = _advance_clock(stall, latest, view)
    if stall is None:
        return None
    unfit = unfit_standbys(view.view, view.memory, policy)
    if unfit and all(report.name in unfit for report in view.standbys if report.is_standby):
        stall = replace(stall, unfit_at=stall.seen_at)
    limit_s = policy.max_commit_stall_s
    is_due = limit_s is not None and stall.lasted_s >= limit_s and not latest.works
    return replace(stall, is_due=is_due and has_fit_standby(stall))


def _judge_round(view: PrimaryView) -> _Round | None:
    """Return what the probes show, or None if there is no stall to time."""
    primary = view.primary
    has_failed = not (primary.held.ok and primary.fresh.ok)
    has_failed = has_failed or has_write_failed(primary, view.policy)
    if view.memory.commit_stall is None and not has_failed:
        return None
    # One probe may show an excuse by chance. Once the stall is certain, an excuse therefore counts
    # only as a round that works, and must last to end the stall.
    is_excused = _is_excused(view)
    if is_excused and not view.memory.is_stalled:
        return None
    at = max(report.began_at for report in view.view.nodes.values())
    return _Round(at, has_failed, is_excused, is_excused or not has_failed or _works(view, at))


def _advance_clock(stall: CommitStall, latest: _Round, view: PrimaryView) -> CommitStall | None:
    """Add the time since the last round to the stall, or return None if the stall has ended.

    The clock never runs backwards, and `worked_s` is the part of the time since the stall's start
    for which there is evidence of commits. The stall ends once that part is over half, or once
    commits have worked for STEADY_S without a break.
    """
    primary, policy, has_failed, works = view.primary, view.policy, latest.has_failed, latest.works
    now = max(latest.at, stall.seen_at)
    # While the next test hangs, the last success says nothing about the present. A standby does.
    late_s = now - primary.began_at - policy.interval_s
    is_vouched_for = latest.is_excused or any(_shows_commits(r, view, now) for r in view.standbys)
    is_credited = works and (has_failed or is_vouched_for or late_s <= policy.timeout_s / 2)
    worked_s = stall.worked_s + (now - stall.seen_at if is_credited else 0.0)
    has_paused = primary.held.ok and (late_s > SLOW_COMMIT_S or has_write_failed(primary, policy))
    is_unbroken = works and (is_vouched_for or not has_paused)
    works_since = (stall.works_since or stall.seen_at) if is_unbroken else None
    if stall.works_for_others and not works and not primary.is_slow:
        # The polls keep showing a burst's last commits after its end, so take that credit back.
        worked_s = max(0.0, worked_s - policy.interval_s)
    has_relapsed = stall.has_relapsed or (stall.works_since is not None and not works)
    steady_s = STEADY_S + (policy.interval_s + policy.timeout_s if has_failed else 0.0)
    # The next poll may show that a burst of commits has already ended.
    unconfirmed_s = policy.interval_s if has_failed else max(0.0, now - primary.write.ended_at)
    confirmed_s = worked_s - min(policy.interval_s, unconfirmed_s)
    if works_since is not None and (
        now - works_since >= steady_s or 2 * confirmed_s > now - stall.since
    ):
        return None
    stall = CommitStall(stall.since, now, worked_s, works_since, stall.unfit_at, has_relapsed)
    return replace(stall, works_for_others=works and has_failed)


def has_fit_standby(stall: CommitStall) -> bool:
    """Return whether the standbys are not known to have the primary's trouble too."""
    return stall.unfit_at is None or stall.seen_at - stall.unfit_at >= STANDBY_FIT_S


def unfit_standbys(view: ClusterView, memory: Memory, policy: Policy) -> dict[NodeName, str]:
    """Return the running standbys that are as full or as stalled, each with the reason."""
    stall = memory.commit_stall
    if stall is None or memory.primary is None:
        return {}
    # A disk test that does not return is no pass.
    is_tested = policy.max_commit_stall_s is not None and stall.lasted_s > TESTED_WITHIN_S
    since = stall.seen_at - TESTED_WITHIN_S if is_tested else -math.inf
    reasons = {r.name: _why_unfit(r, since) for r in view.others(memory.primary) if r.is_standby}
    return {name: why for name, why in reasons.items() if why}


def _why_unfit(standby: NodeReport, since: float) -> str:
    facts, look = standby.host.facts, standby.host.look
    if look.outcome in SILENT or look.ended_at < since:
        return "has a host that does not respond"
    if facts is None:
        return ""
    if facts.free_bytes is not None and facts.free_bytes < LEAST_FREE_BYTES:
        return "has a full disk"
    return "cannot write to its disk" if facts.has_disk_fault else ""


def is_out_of_transaction_ids(primary: NodeReport) -> bool:
    return primary.write.code == OUT_OF_TRANSACTION_IDS and primary.server is not None


def is_login_error_replicated(view: PrimaryView) -> bool:
    """Return whether a standby refuses our login alike, as for a role's setting or a trigger."""
    login = view.primary.fresh
    if login.outcome not in (Outcome.FAILING, Outcome.REJECTED) or not login.code:
        return False
    running = [report.fresh for report in view.standbys if report.fresh.outcome not in SILENT]
    return bool(running) and all(look.code == login.code for look in running)


def _is_excused(view: PrimaryView) -> bool:
    """Return whether the fault would follow a failover, is ours, or has a rule of its own."""
    primary, server = view.primary, view.primary.server
    is_full = primary.fresh.outcome is Outcome.TOO_MANY_CONNECTIONS
    is_held_up = is_full or waits_without_receiver(primary)
    is_silent = primary.began_at - (view.memory.last_alive_at or 0.0) >= LOST_AFTER_S
    return (
        is_out_of_transaction_ids(primary)
        or primary.logins_wait
        or primary.held.code == LOCK_NOT_AVAILABLE
        or (server is not None and (server.read_only or server.in_recovery))
        # The test write waits for no standby.
        or (is_held_up and not has_write_failed(primary, view.policy))
        or misconfigured(view)
        or is_login_error_replicated(view)
        or primary.is_shutting_down
        or _is_starting(view)
        or nothing_runs(view) is not None
        or (is_silent and (hung(view) or unreachable(view)))
    )


def _is_starting(view: PrimaryView) -> bool:
    """Return whether a new postmaster is recovering. Its start was chosen over a failover."""
    facts, server = view.primary.host.facts, view.primary.last_server
    if not recovering(view):
        return False
    if facts is None or server is None:
        return True
    return not same_start(server.postmaster_started, facts.postmaster_started)


def _works(view: PrimaryView, now: Instant) -> bool:
    """Return whether applications may well be served, although our own test has failed."""
    if blind(view) or any(_shows_commits(r, view, now) for r in view.view.nodes.values()):
        return True
    if _has_failed_on_server(view):
        return False
    if view.memory.doubt is not None and view.memory.doubt.is_writing:
        return True
    # Only our own path may be broken, unless another host has tried too, and none got through.
    attempts = {report.reach_primary.outcome for report in view.standbys}
    since = Instant(now - view.policy.threshold_s)
    is_reached = bool(attempts & SPOKE) or other_daemon_hears(view.view, view.primary.name, since)
    return is_reached or not attempts & SILENT


def _has_failed_on_server(view: PrimaryView) -> bool:
    """Return whether the network cannot explain the failure of our test."""
    primary = view.primary
    is_path_open = primary.held.ok or primary.fresh.ok
    return (
        not (primary.fresh.ok or primary.fresh.outcome in SILENT)
        or (is_path_open and has_write_failed(primary, view.policy))
        or view.local_socket is Outcome.TIMED_OUT
    )


def _shows_commits(report: NodeReport, view: PrimaryView, now: Instant) -> bool:
    """Return whether this node's last poll shows that the primary keeps committing."""
    server, write = report.server, view.primary.write
    if server is None or server.activity is None or view.memory.is_of_another_cluster(server):
        return False
    if server.in_recovery and server.apply_delay_ms:
        return False  # It replays old commits.
    activity, recent_s = server.activity, view.policy.interval_s + view.policy.timeout_s / 2
    period_s = max(server.seen_at - activity.since, view.policy.interval_s)
    own_commits = write.ok and write.ended_at > activity.since - recent_s
    # Aborts may be errors that the application catches, unless the server fails our write too.
    aborts_per_commit = 1 if write.outcome is Outcome.FAILING else FAILING_ABORTS_PER_COMMIT
    do_writes_fail = activity.aborts >= aborts_per_commit * activity.commits
    commits = 0 if do_writes_fail else activity.commits - own_commits
    is_busy = (
        commits >= BUSY_COMMITS_A_SECOND * period_s
        or activity.wal_bytes >= BUSY_WAL_BYTES_A_SECOND * period_s
    )
    age_s = now - server.seen_at
    return (commits > 0 and age_s < recent_s) or (is_busy and age_s < period_s + recent_s)


def _start(view: PrimaryView) -> Instant:
    """Return the time of the last commit if that is recent, or else of the probe that failed.

    A slow primary's probe may be many seconds old, while the standbys have seen later commits.
    """
    primary, policy = view.primary, view.policy
    server = primary.server or primary.last_server
    committed_at = server.activity.committed_at if server and server.activity else None
    is_recent = committed_at is not None and primary.began_at - committed_at <= policy.threshold_s
    start = min(committed_at, primary.began_at) if committed_at and is_recent else primary.began_at
    for standby in (report.server for report in view.standbys):
        if standby and standby.activity and standby.activity.committed_at:
            start = max(start, Instant(standby.activity.committed_at - policy.interval_s))
    return start

"""Track when the primary was last heard from, and how many rounds of probes it has missed since.

A primary counts as silent only after enough failed rounds *and* enough time since its last sign of
life. A sign of life is any answer from PostgreSQL, whether it went to this daemon, a standby, the
host or another daemon, and however late it arrived. New WAL on the primary's disk is one too.

Other daemons of the same cluster report what they see. If one of them reaches the primary, there is
no failover. Before the primary is declared unreachable, every daemon that monitors it must report,
unless that daemon's lease has expired.
"""

from failoverd.core.diagnosis.calibration import calibrated_host
from failoverd.core.diagnosis.memory import Doubt, Memory
from failoverd.core.diagnosis.overload import update_overload
from failoverd.core.diagnosis.streaming import follows_primary_directly
from failoverd.core.facts.cluster import SILENT, SPOKE, ClusterView, NodeReport, Outcome
from failoverd.core.facts.values import Instant, NodeName
from failoverd.core.policy import Policy
from failoverd.fast_replace import replace


def other_daemon_hears(view: ClusterView, primary: NodeName, since: Instant) -> bool:
    """Return whether another daemon has reached the primary since the given time."""
    heard = (
        daemon for daemon in view.daemons.values() if daemon.heard and daemon.primary == primary
    )
    return any(daemon.looked_at >= since for daemon in heard)


def awaits_other_daemons(view: ClusterView, primary: NodeName, since: Instant) -> bool:
    """Return whether a daemon that monitors this primary has not reported since the given time."""
    return any(
        daemon.primary == primary and daemon.looked_at < since for daemon in view.daemons.values()
    )


def count_round(memory: Memory, primary: NodeReport, view: ClusterView, policy: Policy) -> Memory:
    if primary.our_fault or view.our_network_down or view.journal_failing or not primary.round:
        return memory if memory.blinded else replace(memory, blinded=True)
    # Silence is counted from our first probe at the earliest.
    alive_at = primary.began_at if memory.last_alive_at is None else memory.last_alive_at
    if memory.blinded or memory.doubt is not None:
        memory = _reset_timers_after_gap(memory, primary, alive_at, policy)
    signs_of_life = _signs_of_life(memory, primary, view, policy)
    heard_at = max([alive_at, *signs_of_life])
    down_since = drained_since = None
    if primary.is_shutting_down:
        down_since = memory.shutting_down_since or primary.began_at
        if primary.server is None or not primary.server.application_sessions:
            drained_since = memory.drained_since or primary.began_at
    rounds, doubt = memory.failed_rounds, memory.doubt
    if primary.heard:
        rounds, doubt = 0, None
    elif primary.fresh.outcome in SILENT | {Outcome.FAILING}:
        if doubt is None or doubt.began_at != primary.began_at:
            # A sign of life invalidates the rounds that failed before it.
            void = doubt is not None and alive_at < heard_at >= doubt.began_at
            rounds, doubt = 1 if void else rounds + 1, _add_failed_round(memory, primary, view)
        if alive_at > primary.began_at or any(at >= primary.began_at for at in signs_of_life):
            rounds = 0
    return replace(
        memory,
        last_alive_at=heard_at,
        shutting_down_since=down_since,
        drained_since=drained_since,
        failed_rounds=rounds,
        doubt=doubt,
        overload=update_overload(memory.overload, primary, view, heard_at),
    )


def _reset_timers_after_gap(
    memory: Memory, primary: NodeReport, alive_at: Instant, policy: Policy
) -> Memory:
    """Restart the failure timers after this daemon could not probe for a long time.

    Probes from before that gap no longer apply.
    """
    memory = replace(memory, blinded=False)
    if not primary.heard or primary.began_at - alive_at <= policy.threshold_s:
        return memory
    return replace(
        memory, seen_since=primary.began_at, shutting_down_since=None, drained_since=None
    )


def _signs_of_life(
    memory: Memory, primary: NodeReport, view: ClusterView, policy: Policy
) -> list[Instant]:
    """Return when we, the standbys, the host and other daemons last heard from the primary."""
    looks = [primary.held, primary.fresh, primary.host.local_socket]
    proofs = [look.ended_at for look in looks if look.outcome in SPOKE]
    proofs += filter(None, [primary.late_answer_at])
    if memory.doubt is not None and _has_written_since(memory.doubt, primary):
        proofs.append(memory.doubt.began_at)
    others = view.daemons.values()
    proofs += [
        daemon.looked_at for daemon in others if daemon.heard and daemon.primary == primary.name
    ]
    standbys = view.others(primary.name)
    heard = (last_heard_by(report, primary, memory, policy) for report in standbys)
    return [*proofs, *(at for at in heard if at is not None)]


def _has_written_since(doubt: Doubt, primary: NodeReport) -> bool:
    """Return whether the host shows WAL that was written after the previous failed round."""
    facts = primary.current_host_facts
    if facts is None or None in (facts.wal_written, doubt.wal_written):
        return False
    return facts.wal_written != doubt.wal_written


def last_heard_by(
    standby: NodeReport, primary: NodeReport, memory: Memory, policy: Policy
) -> Instant | None:
    """Return when a standby or its host last heard from the primary, or None if too long ago.

    Only contact after the cutoff `Doubt.heard_after` counts. WAL received from another standby does
    not count. Nor does the mere presence of a row in pg_stat_wal_receiver, because the row remains
    until wal_receiver_timeout.
    """
    doubt = memory.doubt
    since = primary.began_at if doubt is None else doubt.heard_after
    reached = standby.reach_primary
    if reached.outcome in SPOKE and reached.began_at >= since:
        return reached.ended_at
    server = standby.server
    if server is None or server.seen_at < since:
        return None
    receiver = server.receiver
    if receiver is not None and not follows_primary_directly(receiver, primary.name, policy):
        return None
    if receiver is not None and receiver.message_age_s is not None:
        heard_at = Instant(server.seen_at - receiver.message_age_s)
        if heard_at > since:
            return heard_at
    # Receiving more WAL than in an earlier failed round also counts.
    replays_alone = receiver is None and server.receiver_readable
    if doubt is None or server.received_lsn is None or replays_alone:
        return None
    before = doubt.previous_positions.get(standby.name)
    if before is not None and server.received_lsn > before and server.seen_at > doubt.began_at:
        return doubt.began_at
    return None


def _add_failed_round(memory: Memory, primary: NodeReport, view: ClusterView) -> Doubt:
    """Add one more failed round of probes to the evidence that the primary is down."""
    positions = {
        report.name: report.server.received_lsn
        for report in view.others(primary.name)
        if report.server is not None and report.server.received_lsn is not None
    }
    before = memory.doubt or Doubt(primary.began_at, primary.began_at)
    dead_at = stopped_at = None
    facts = calibrated_host(memory, primary)
    if facts is not None and not facts.processes and not facts.listener:
        dead_at = before.dead_at or facts.seen_at
    # Only state T counts, not D (waiting for disk) or t (in a debugger). See proc_pid_stat(5).
    if facts is not None and {state for _, state in facts.processes} == {"T"}:
        stopped_at = before.stopped_at or facts.seen_at
    return Doubt(
        since=before.since,
        began_at=primary.began_at,
        previous_began_at=None if memory.doubt is None else before.began_at,
        previous_positions=before.positions,
        positions=positions,
        dead_at=dead_at,
        stopped_at=stopped_at,
        wal_written=(facts and facts.wal_written) or before.wal_written,
        is_writing=_has_written_since(before, primary),
    )

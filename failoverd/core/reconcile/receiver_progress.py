"""Track whether each standby and the keeper keep up with the primary's WAL."""

from collections.abc import Mapping
from dataclasses import replace

from failoverd.core.diagnosis.impostors import senders_named
from failoverd.core.diagnosis.streaming import has_missed_failover
from failoverd.core.facts.cluster import ServerFacts
from failoverd.core.facts.keeper import KEEPER, is_keeper
from failoverd.core.facts.sync_guarantee import FlushGoal, ManagedStandbys, parse_setting
from failoverd.core.facts.values import Lsn, NodeName
from failoverd.core.failover.kept_wal import keeper_name
from failoverd.core.failover.sync_setting import may_lower_setting
from failoverd.core.policy import Policy
from failoverd.core.state.machine import Machine


def note_progress(machine: Machine, primary: ServerFacts, policy: Policy) -> Machine:
    """Record for each standby, and for the keeper, whether it keeps up."""
    memory = machine.memory
    names = {n: memory.name_on_primary(n).lower() for n in policy.nodes if n != memory.primary}
    if policy.keeper:
        names[KEEPER] = keeper_name(machine)
    keeping = {node: _progress(node, names, primary, machine) for node in names}
    if keeping == memory.keeping:
        return machine
    return replace(machine, memory=replace(memory, keeping=keeping))


def _progress(
    node: NodeName, names: Mapping[NodeName, str], primary: ServerFacts, machine: Machine
) -> ManagedStandbys:
    """Return an updated record of a receiver's progress.

    A receiver is away unless it has flushed all WAL, or more WAL than at the last poll. A row in
    pg_stat_replication is not enough, because it remains until wal_sender_timeout.
    """
    before, name = machine.memory.keeping.get(node), names[node]
    if before is not None and before.seen_at == primary.seen_at:
        return before
    # The row of a connection that the receiver has abandoned must not stand for it.
    rows = senders_named(name, primary.senders)
    flushed = sorted((row.flush_lsn for row in rows if row.flush_lsn is not None), reverse=True)
    # If standbys share a name, count only as many as connected as pg_stat_replication has rows.
    rank = sorted(other for other in names if names[other] == name).index(node)
    flush_lsn = flushed[rank] if rank < len(flushed) else None
    previous_lsn = before.flushed if before is not None else None
    # The primary sends only WAL that it has flushed, so its own slow disk is no receiver's fault.
    end = primary.flushed_lsn or primary.written_lsn
    caught_up = flush_lsn is not None and (end is None or flush_lsn >= end)
    advanced = flush_lsn is not None and (previous_lsn is None or flush_lsn > previous_lsn)
    if has_missed_failover(machine.memory, node):
        # A standby beyond the fork briefly has a streaming row each time that it reconnects.
        caught_up = caught_up and flush_lsn == end
        advanced = advanced and previous_lsn is not None
    if flush_lsn is None or end is None or not (caught_up or advanced or before):
        goal, is_prompt = None, caught_up
    else:
        goal, is_prompt = _next_goal(name, before, flush_lsn, end, primary)
    away_since = (
        None if caught_up or advanced else (before and before.away_since) or primary.seen_at
    )
    is_prompt = is_prompt and away_since is None
    return ManagedStandbys(flush_lsn, primary.seen_at, away_since, goal, is_prompt)


def _next_goal(
    name: str, before: ManagedStandbys | None, flush_lsn: Lsn, end: Lsn, primary: ServerFacts
) -> tuple[FlushGoal | None, bool]:
    """Return what a receiver has yet to acknowledge, and whether it is less than a poll behind."""
    goal = None if before is None else before.goal
    required = parse_setting(primary.synchronous_standby_names)
    # The keeper replays nothing, so it cannot release a commit that uses `remote_apply`.
    is_enough = required is not None and required.count == 1 and required.covers(name)
    commit = primary.waiting_xid if is_enough and is_keeper(name) else None
    if goal and (flush_lsn < goal.position or (commit is not None and commit == goal.commit)):
        return goal, False
    was_quick = before is not None and goal is not None and goal.since == before.seen_at
    is_done = flush_lsn >= end and commit is None
    return None if is_done else FlushGoal(
        end, primary.seen_at, commit
    ), was_quick or flush_lsn >= end


def available_receivers(machine: Machine, primary: ServerFacts, policy: Policy) -> list[NodeName]:
    """Return the receivers for which commits should wait.

    A named receiver stays available during a brief absence. Under `managed`, commits do not wait
    for one that lags, unless enough others acknowledge them first.
    """
    current, memory = parse_setting(primary.synchronous_standby_names), machine.memory
    patient_since = _patient_since(primary, policy)
    available, timely = list[NodeName](), list[NodeName]()
    for node, progress in memory.keeping.items():
        if node != KEEPER and node not in policy.nodes:
            continue
        name = keeper_name(machine) if node == KEEPER else memory.name_on_primary(node)
        is_named = current is not None and "*" not in current.names and current.covers(name)
        away, goal = progress.away_since, progress.goal
        is_present = away is None or (is_named and away > patient_since)
        if not is_present or machine.kept_out(node) or node in memory.maintenance:
            continue
        available.append(node)
        delays_commits = primary.sync_waiters and goal is not None and goal.since <= patient_since
        is_useless = node == KEEPER and machine.fallback and machine.fallback.needs_standby
        is_eligible = node == KEEPER or not policy.nodes[node].never
        if (
            is_eligible
            and not is_useless
            and (not delays_commits if is_named else progress.is_prompt)
        ):
            timely.append(node)
    is_short = len(timely) < policy.synchronous_count and may_lower_setting(machine, policy)
    return timely if is_short else available


def standbys_that_keep_up(machine: Machine, primary: ServerFacts, policy: Policy) -> list[NodeName]:
    """Return the available standbys that would acknowledge commits promptly without the keeper."""
    keeping, since = machine.memory.keeping, _patient_since(primary, policy)
    standbys = (
        (n, keeping[n]) for n in available_receivers(machine, primary, policy) if n != KEEPER
    )
    return [
        n for n, p in standbys if p.flushed is not None and (not p.goal or p.goal.since > since)
    ]


def awaits_keepers_name(machine: Machine, primary: ServerFacts, policy: Policy) -> bool:
    """Return whether the keeper is starting, and has not yet been given up for that."""
    if not policy.keeper or (machine.keeper_seen and not machine.keeper_seen.is_starting):
        return False
    progress = machine.memory.keeping.get(KEEPER)
    away = None if progress is None else progress.away_since
    is_overdue = away is not None and away <= _patient_since(primary, policy)
    return not (is_overdue and primary.sync_waiters and may_lower_setting(machine, policy))


def _patient_since(primary: ServerFacts, policy: Policy) -> float:
    """Return the time before which a receiver's trouble has lasted for the failure threshold."""
    # Polls are not exactly one interval apart, which must not cost another poll.
    return primary.seen_at - policy.threshold_s + policy.interval_s / 2


def waits_for_replay(machine: Machine) -> bool:
    """Return whether a commit keeps waiting although the keeper has flushed it."""
    progress = machine.memory.keeping.get(KEEPER)
    if progress is None or progress.goal is None or progress.flushed is None:
        return False
    return progress.goal.since < progress.seen_at and progress.flushed >= progress.goal.position

"""Tell the keeper which server to follow, and which WAL the standbys still need (rule 27).

The order is derived from the cluster state, like an effect, so it is journaled before the keeper
gets it. Detaching the keeper is not a fence. It only fixes the keeper's position for the election.
"""

from dataclasses import replace

from failoverd.core.diagnosis.impostors import senders_named
from failoverd.core.diagnosis.streaming import has_missed_failover, streams_on
from failoverd.core.facts.cluster import ControlState, ServerFacts
from failoverd.core.facts.keeper import DEFAULT_SEGMENT_BYTES, KEEPER, KeeperOrder, KeeperState
from failoverd.core.facts.reserved_names import slot_name
from failoverd.core.facts.values import Lsn, NodeName, Timeline
from failoverd.core.failover.dead_man_fence import standbys_counted_on
from failoverd.core.failover.fallback import has_prompt_standby, may_fall_back, with_fallback
from failoverd.core.failover.kept_wal import kept_across
from failoverd.core.failover.sync_setting import is_strict, remote_receivers
from failoverd.core.policy import Policy
from failoverd.core.reconcile.dead_man_lease import arming_to_renew
from failoverd.core.state.jobs import RECORDED, Job
from failoverd.core.state.machine import Machine
from failoverd.core.state.states import Blocked, Confirming, Electing, Fencing, Salvaging, Starting


def keeper_order(machine: Machine) -> KeeperOrder | None:
    """Return what the keeper should stream, or None if it must stay detached.

    It keeps following a primary that is paused, only observed or being stopped, because commits may
    be waiting for it. If the fence relies on the lease, it is detached together with the witnesses.
    """
    memory = machine.memory
    node, timeline, keep_from = memory.primary, memory.timeline, memory.keep_from
    match machine.state:
        case Confirming(candidate=candidate) | Blocked(returns_to=Confirming(candidate=candidate)):
            node, timeline = candidate, Timeline(timeline + 1)
            keep_from = kept_across(machine, machine.requested_position)
        case Electing() | Salvaging() | Starting(resuming=True):
            return None
        case Fencing() as state if standbys_counted_on(state, machine):
            return None
        case _ if machine.promotion_requested and not machine.is_redirecting:
            node, timeline = _promoted_candidate(machine), Timeline(timeline + 1)
            keep_from = kept_across(machine, machine.requested_position)
        case _ if machine.hold is not None and machine.hold.detaches:
            return None
        case Starting() if machine.writers != [node]:
            return None  # The journal may be outdated.
        case _:
            pass
    if node is None or memory.system_identifier is None:
        return None
    arming = arming_to_renew(machine)
    lease = (arming.name or arming.marker) if arming is not None and arming.node == node else ""
    return KeeperOrder(node, memory.system_identifier, timeline, keep_from, lease)


def keeps_last_order(machine: Machine) -> bool:
    """Return whether the keeper goes on as it is, because a starting daemon knows no better yet."""
    return isinstance(machine.state, Starting) and keeper_order(machine) is None


def _promoted_candidate(machine: Machine) -> NodeName | None:
    """Return the candidate if it or its host shows that it was promoted, before the confirmation.

    Commits that wait for the keeper can use up its connections, so that it cannot be confirmed.
    """
    for report in map(machine.view.report, sorted(machine.promotion_requested)):
        facts = report.host.facts
        is_promoted = facts is not None and facts.control_state is ControlState.IN_PRODUCTION
        if report.writable or (is_promoted and report.server is None):
            return report.name
    return None


def update_keep_from(machine: Machine, policy: Policy) -> Machine:
    """Record up to where the standbys have the WAL, so that the keeper may release it.

    While none is streaming, the position stays where it was, because any of them may return. It
    advances only if the keeper has missed WAL that a standby got, which the primary may remove.
    """
    memory = machine.memory
    primary = machine.view.server(memory.primary)
    if not (policy.keeper and standbys_served_by_keeper(machine, policy)):
        keep_from = None
    elif primary is None or primary.in_recovery or primary.timeline != memory.timeline:
        return machine
    else:
        positions = (
            _keep_from(machine, primary, group) for group in standby_groups(machine, policy)
        )
        keep_from = min(filter(None, positions), default=None)
        keep_from = _with_room(machine, primary, keep_from, policy)
        if keep_from and _is_overflowing(machine, keep_from, policy):
            machine, keep_from = with_fallback(machine), None
    if keep_from == memory.keep_from:
        return machine
    return replace(machine, memory=replace(memory, keep_from=keep_from))


def _with_room(
    machine: Machine, primary: ServerFacts, position: Lsn | None, policy: Policy
) -> Lsn | None:
    """Return the standbys' position, or None if the keeper must go on dropping its oldest WAL."""
    wal = None if machine.keeper_seen is None else machine.keeper_seen.wal
    if machine.memory.keep_from is not None or wal is None:
        return position
    if machine.fallback is not None and is_strict(machine, policy):
        return position or wal.start  # `failoverd relax` has ended.
    return position if position and _may_stop_dropping(machine, primary, position, policy) else None


def _is_overflowing(machine: Machine, position: Lsn, policy: Policy) -> bool:
    """Return whether commits can go on only if the keeper gives up WAL that the standbys lack."""
    is_needed = _must_drop(machine, position) and not has_prompt_standby(machine, policy)
    return is_needed and machine.memory.keep_from is not None and may_fall_back(machine, policy)


def _must_drop(machine: Machine, position: Lsn) -> bool:
    """Return whether the keeper can go on only by giving up the WAL from `position` on."""
    report = machine.keeper_seen
    if report is None or report.wal is None:
        return False
    # While it still streams, a standby that is within one segment makes room soon enough.
    margin_bytes = 0 if report.state is KeeperState.FULL else DEFAULT_SEGMENT_BYTES
    is_filled = report.lacks_room and report.wal.end - position > margin_bytes
    return is_filled or (report.state is KeeperState.GAP and position <= report.wal.end)


def _may_stop_dropping(
    machine: Machine, primary: ServerFacts, position: Lsn, policy: Policy
) -> bool:
    """Return whether a keeper that drops its oldest WAL should hold it from `position` on again.

    Without a standby, the keeper uses all its space. If it stopped dropping WAL as soon as one
    appeared, commits would wait until that standby had caught up.
    """
    report, standbys = machine.keeper_seen, standbys_served_by_keeper(machine, policy)
    is_catching_up = any(_streamed_position(machine, primary, node) for node in standbys)
    if report is None or report.wal is None:
        return True
    if machine.fallback is not None and (not is_catching_up or _must_drop(machine, position)):
        return False
    # A daemon with an empty journal does not know that the keeper has held an absent standby's WAL.
    if not report.used_bytes or (not is_catching_up and report.wal.start <= position):
        return True
    return report.wal.end - max(position, report.wal.start) <= report.room_bytes // 2


def standbys_served_by_keeper(machine: Machine, policy: Policy) -> list[NodeName]:
    """Return the nodes to which the keeper's WAL could be appended, now or once they are back."""
    rebuilt = {node for node, job in machine.jobs.items() if job.rebuild is not None}
    left_behind = {node for node in policy.nodes if is_left_behind(machine, node)}
    excluded = {machine.memory.primary, *machine.memory.forked, *rebuilt, *left_behind}
    return sorted(n for n, node in policy.nodes.items() if n not in excluded and not node.never)


def is_left_behind(machine: Machine, node: NodeName) -> bool:
    """Return whether the node is a former primary, or a standby that was lost with one.

    It may be unable to follow the primary, so no commit waits for room on its behalf. The keeper
    still holds the WAL from the fork on until it needs that space, unless another standby has it.
    """
    memory, job = machine.memory, machine.jobs.get(node)
    if job is not None and job.job in RECORDED:
        return memory.standby_timelines.get(node) != memory.timeline
    return has_missed_failover(memory, node) and (job is None or job.job is not Job.REPOINTING)


def standby_groups(machine: Machine, policy: Policy) -> list[list[NodeName]]:
    """Return the groups of standbys, each of which must have WAL before the keeper releases it.

    A keeper that acknowledges commits for another site cannot rely on the primary's neighbors.
    """
    standbys = standbys_served_by_keeper(machine, policy)
    primary = machine.memory.primary
    remote = frozenset[NodeName]() if primary is None else remote_receivers(policy, primary)
    if policy.synchronous_from_other_site and KEEPER in remote:
        return [standbys, [node for node in standbys if node in remote]]
    return [standbys]


def _keep_from(machine: Machine, primary: ServerFacts, standbys: list[NodeName]) -> Lsn | None:
    streaming = [_streamed_position(machine, primary, node) for node in standbys]
    if not standbys or any(streaming):
        return _slowest_to_serve(machine, sorted(filter(None, streaming)))
    memory, report = machine.memory, machine.keeper_seen
    known = {n: at for n in standbys if (at := last_position(machine, primary, n)) is not None}
    if memory.keep_from is None or report is None:
        return memory.keep_from or max(known.values(), default=None)
    end = Lsn(0) if report.wal is None else report.wal.end
    # A slot shows a standby's position only once that standby has streamed from this primary.
    ahead = (
        position
        for node, position in known.items()
        if position > end and memory.standby_timelines.get(node) == memory.timeline
    )
    return max([memory.keep_from, *ahead])


def _slowest_to_serve(machine: Machine, positions: list[Lsn]) -> Lsn | None:
    """Return the lowest of these sorted positions from which the keeper can afford to hold WAL.

    One standby with that WAL is enough for a failover, so a slower one must not fill the keeper.
    """
    wal = None if machine.keeper_seen is None else machine.keeper_seen.wal
    served = (
        p for p in positions if wal is None or (wal.start <= p and not _must_drop(machine, p))
    )
    return next(served, max(positions, default=None))


def _streamed_position(machine: Machine, primary: ServerFacts, node: NodeName) -> Lsn | None:
    server, guarantee = machine.view.server(node), machine.memory.promise
    if server is not None:
        return server.received_lsn if streams_on(server, machine.memory) else None
    if guarantee is not None and guarantee.impostor is not None:
        return None
    name = machine.memory.name_on_primary(node).lower()
    rows = senders_named(name, primary.senders)
    return min((row.flush_lsn for row in rows if row.flush_lsn is not None), default=None)


def last_position(machine: Machine, primary: ServerFacts, node: NodeName) -> Lsn | None:
    """Return how much WAL a standby had when it went away, by its slot or its own report."""
    name = machine.memory.custom_slots.get(node, slot_name(node))
    for slot in primary.slots:
        if slot.name == name and slot.retained_bytes is not None and primary.written_lsn:
            return Lsn(primary.written_lsn.bytes - slot.retained_bytes)
    server = machine.view.report(node).last_server
    return None if server is None or not server.in_recovery else server.received_lsn

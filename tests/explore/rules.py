"""The explorer's invariants, and its check that a repaired cluster recovers."""

from dataclasses import replace

from failoverd.core.facts.evidence import ProofKind
from failoverd.core.facts.sync_guarantee import parse_setting
from failoverd.core.policy import Policy
from failoverd.core.state.effects import Effect, Fence, Promote, Restart, StopMode
from failoverd.core.state.events import Trigger
from failoverd.core.state.jobs import Job
from failoverd.core.state.recovery import RestartPhase
from failoverd.core.state.states import (
    Blocked,
    Confirming,
    Electing,
    Fencing,
    Promoting,
    Reverting,
    Salvaging,
    Settling,
    Watching,
)
from tests.explore import shutdowns
from tests.explore.commits import check_commits_are_kept
from tests.explore.effect_rules import effect_violation
from tests.explore.keeper import deliveries
from tests.explore.lease_rules import check_lease
from tests.explore.leases import killed
from tests.explore.moves import replies
from tests.explore.node import Budget, Node, tick
from tests.explore.world import CLEAN, DEAD, FREEZE, HUNG, UP

PROCEDURE = (Fencing, Electing, Salvaging, Promoting, Confirming)


class Broken(AssertionError):  # noqa: N818  # The name reads better without "Error".
    """An invariant was violated. The message lists the events that led there."""


def invariants(before: Node, after: Node) -> None:
    m = after.machine
    assert m.epoch >= before.machine.epoch, "the epoch went back"
    assert m.visit >= before.machine.visit, "a visit went back"
    writable = after.world.writable()
    if not after.changed_by_hand and not after.vouched:
        assert len(writable) <= 1, f"two nodes take writes: {writable}"
    assert len(m.promotion_requested) <= 1, f"two nodes were asked: {m.promotion_requested}"
    for node, saved in m.saved.items():
        assert saved != FREEZE, f"what the freeze wrote was taken for {node}'s own settings"
    if isinstance(m.state, Promoting | Confirming):
        assert m.state.candidate in m.promotion_requested, "a promotion that nobody remembers"
        assert m.state.candidate not in m.memory.maintenance, "somebody works on the new primary"
    if isinstance(m.state, Electing | Salvaging | Promoting | Confirming):
        assert m.state.proof.epoch == m.epoch, "a proof of another epoch"
    if not isinstance(m.state, (*PROCEDURE, Reverting, Settling)) and m.incident is not None:
        kept = isinstance(m.state, Blocked) and m.state.returns_to is not None
        assert kept or type(m.state).__name__ == "Starting", "an incident outlives its procedure"
    _check_not_killed(before, after)
    _check_handover(before, after)
    check_commits_are_kept(before, after)
    check_lease(before, after)
    if after.world.keeper is not None and not after.changed_by_hand:
        _check_commits(before, after)
    for asked in after.under_way:
        if asked not in before.under_way:
            asked_for(asked[1], after)


def check_site(node: Node, policy: Policy) -> None:
    """Check that a failover leaves the site only if it may, and has to (rule 29)."""
    m = node.machine
    home = policy.site_of(m.memory.primary)
    if not isinstance(m.state, Salvaging) or policy.site_of(m.state.candidate) == home:
        return
    assert m.incident is not None
    assert policy.leaves_site or m.incident.is_commanded, "an automatic failover leaves the site"
    local = m.frozen.keys() & set(policy.nodes_in(home)) - {*m.incident.given_up}
    local = {name for name in local if m.view.report(name).heard}
    has_copy_failed = m.incident.not_salvaged or m.state.candidate in m.state.tried
    assert not local or has_copy_failed, f"{sorted(local)} could have taken over"


def _check_commits(before: Node, after: Node) -> None:
    """Check that acknowledged commits are on a receiver, and survive a promotion (rule 5)."""
    world, keeper = after.world, after.world.keeper
    assert keeper is not None
    promise, primary = before.machine.memory.promise, before.machine.memory.primary
    is_promised = after.is_strict or (promise is not None and promise.kept and not promise.void)
    for name in world.names:
        was, server = before.world[name], world[name]
        others = [world[other] for other in world.names if other != name]
        if was.recovery and server.timeline > was.timeline and server.writable:
            acknowledged = max(other.acknowledged for other in others)
            assert server.position >= acknowledged or not is_promised, f"{name} lacks a commit"
            assert server.synchronous or not after.is_strict, f"{name} is promoted asynchronous"
        elif server.acknowledged > was.acknowledged and server.synchronous:
            successors = [other for other in others if other.timeline > server.timeline]
            assert all(other.is_given_up and other.off for other in successors), (
                f"{name} acknowledges a commit, although it was replaced"
            )
            has_standby = any(other.position >= server.acknowledged for other in others)
            is_kept = keeper.start < server.acknowledged <= keeper.end
            # Until a standby has caught up after a failover, an emptied keeper starts at the
            # primary's current position, since nothing could use the earlier WAL (rule 27a).
            is_alone = all(other.timeline < server.timeline for other in others)
            is_kept = is_kept or (is_alone and server.acknowledged == keeper.start)
            assert has_standby or is_kept, f"{name} acknowledges a commit that no receiver has"
        elif server.acknowledged > was.acknowledged and name == primary:
            assert not is_promised, f"{name} commits asynchronously, which is not journaled"


def _check_handover(before: Node, after: Node) -> None:
    """Check that only an announcement begins a handover, which counts toward no limit (rule 34)."""
    was, machine = before.machine, after.machine
    incident = was.incident or machine.incident
    if incident is None or not incident.is_host_shutdown:
        return
    if was.incident is None:
        primary = machine.primary_report.name
        assert after.seen[primary].is_shutting_down, f"{primary} has announced no shutdown"
        assert was.paused_by is None, "a handover begins during a pause"
    counted = was.last_confirmed, was.failovers
    assert counted == (machine.last_confirmed, machine.failovers), "a handover counts as a failover"


def _check_not_killed(before: Node, after: Node) -> None:
    """Check that no watcher stops a primary that reaches a daemon which is not fencing it."""
    name = before.machine.memory.primary
    if name is None or before.machine.incident is not None:
        return
    server, then = before.world[name], after.world[name]
    is_killed = (server.writable or server.is_suspended) and then.fired and not server.fired
    if is_killed or (server.writable and then.is_suspended):
        assert not server.host, f"{name} is stopped, although it reaches the daemon"


def asked_for(effect: Effect, node: Node) -> None:
    """Check the invariants that must hold at the moment when the daemon requests an action."""
    m = node.machine
    wrong = effect_violation(m, effect, node.now)
    assert wrong is None, wrong
    match effect:
        case Promote(proof=proof):
            for gone in m.incident.given_up if m.incident is not None else ():
                assert node.world[gone].process != UP or node.world[gone].recovery, gone
            old = node.world[proof.node]
            # If a person just removed the guard, the effect's own last probe catches that.
            seen = node.seen[proof.node].writable and node.seen_at > proof.proved_at
            turned_on = proof.kind is ProofKind.POWERED_OFF
            unseen = (node.changed_by_hand or turned_on) and not seen
            # The promotion itself refuses a standby that has lost its freeze.
            candidate = node.world[effect.candidate]
            is_refused = candidate.recovery and not candidate.frozen
            if not unseen and not node.vouched and not is_refused:
                assert not old.writable, f"{proof.node} takes writes"
                assert old.guard or old.process != UP, f"{proof.node} is not fenced"
        case Fence(node=name, mode=mode) if not m.promotion_requested and name == m.memory.primary:
            heard = [n for n in node.seen.names if n != name and node.seen[n].process == UP]
            heard = heard or [r.name for r in m.view.others(name) if r.answers]
            by_order = m.incident is not None and m.incident.trigger != Trigger.AUTOMATIC
            # A standby may be lost before a retry. This mode cannot stop a server that runs.
            is_retry = isinstance(m.state, Fencing) and m.state.attempt > 0
            is_begun = bool(m.saved) or (is_retry and mode is StopMode.DEAD_ONLY)
            assert heard or m.incident is None or by_order or node.vouched or is_begun, (
                "fenced with no standby that answers"
            )
        case Restart(node=name, as_primary=True) if name not in m.promotion_requested:
            assert name == m.memory.primary, f"{name} is restarted, and is not the primary"
            assert not m.promotion_requested, f"{name} is restarted after a promotion request"
            assert m.dead_man is None, f"{name} is restarted while its switch counts as armed"
        case _:
            pass


def healed(node: Node) -> Node:
    """Return the state with no faults left, and all hosts and ungated servers running again."""
    world = shutdowns.finished(node.world)
    for name in world.names:
        world = killed(world, name) if world[name].is_suspended else world
        server = replace(world[name], is_disk_hung=False, is_overloaded=False)
        back = server.recovery or bool(server.guard)
        if server.process == HUNG:
            back = server.recovery
        if server.process in (DEAD, CLEAN):
            world = world.having(name, server.reachable())  # failoverd must start the server.
        else:
            world = world.having(name, replace(server.reachable(), process=UP, recovery=back))
    return replace(node, world=world, budget=Budget())


def settles(node: Node, policy: Policy, *, rounds: int = 60) -> Node:
    """Answer every effect at once and keep probing, until the daemon is idle."""
    was_idle = False
    for _ in range(rounds):
        for _ in range(20):
            if not node.under_way:
                break
            _, node = next(replies(node, policy))
        while node.world.has_positions and (delivery := next(deliveries(node.world), None)):
            node = replace(node, world=delivery[1])
        _, node = tick(node, policy)
        waiting = (*node.machine.jobs.values(), *node.machine.targets.values())
        due = any(job.retry_at is not None for job in waiting)
        restarts = node.machine.restarts.values()
        due = due or any(r.phase in (RestartPhase.FAILED, RestartPhase.REFUSED) for r in restarts)
        due = due or node.machine.synchronous is not None
        is_idle = isinstance(node.machine.state, Watching) and not node.under_way and not due
        if is_idle and was_idle:  # The probe that ends another state is not yet diagnosed.
            return node
        was_idle = is_idle
    return node


def in_order(node: Node) -> str | None:
    """Return what is wrong with a cluster whose daemon is watching again, or None."""
    m, world = node.machine, node.world
    if world.writable() != [m.memory.primary]:
        return f"{m.memory.primary} is watched, {world.writable()} take writes"
    if world.keeper is not None:
        required = parse_setting(world[world.writable()[0]].synchronous)
        if world.keeper.follows != m.memory.primary:
            return f"the keeper follows {world.keeper.follows or 'nobody'}"
        if required is None or not required.covers(world.keeper.name):
            return "commits do not wait for the keeper"
    for name in world.names:
        job = m.jobs[name].job if name in m.jobs else None
        if world[name].process != UP and job is Job.OWED_THAW:
            # It was stopped after a failed promotion. It stays down, which must be reported.
            if name not in m.jobs[name].detail:
                return f"{name} is down, and nobody is told why"
            continue
        window = m.memory.maintenance.get(name)
        if window is not None and window.is_host_shutdown:
            return f"{name} is back from its shutdown, and still in maintenance"
        if world[name].frozen:
            return f"{name} is frozen, its job is {job}"
        if m.targets and world.leads_to != m.memory.primary:
            return f"applications are sent to {world.leads_to or 'nobody'}"
        kept_out = job in (Job.QUARANTINED, Job.OWED_GUARD, Job.OWED_FENCE, Job.REJOINING)
        if world[name].recovery and not kept_out and not world.streams(name):
            return f"{name} streams from nobody, its job is {job}"
        if world[name].guard and job not in (Job.QUARANTINED, Job.OWED_UNGUARD, Job.REJOINING):
            return f"{name} is guarded, its job is {job}"
    return None

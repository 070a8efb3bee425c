"""The explorer's invariants for a sized lease, and for the keeper during a fence (rules 21, 27)."""

from failoverd.core.diagnosis.diagnosis import Diagnosis
from failoverd.core.facts.dead_man import RENEWAL_SLACK_S, Phase
from failoverd.core.reconcile.dead_man_lease import arming_to_renew, sized_grant_s
from failoverd.core.state.effects import Freeze
from failoverd.core.state.states import Blocked, Fencing, Reverting, Suspect, Watching
from tests.explore.node import Node


def check_lease(before: Node, after: Node) -> None:
    _check_renewals(after)
    if after.world.keeper is not None and not after.changed_by_hand:
        _check_keeper_is_detached(after)
        _check_keeper_is_reattached(before, after)
        _check_switch_stays_armed(before, after)


def _check_renewals(node: Node) -> None:
    """Check that no grant exceeds the journaled TTL, and that sized ones are safe (rule 21q)."""
    arming = arming_to_renew(node.machine)
    if arming is None or not arming.can_prove:
        return
    server = node.world[arming.node]
    assert server.ttl_s <= arming.ttl_s, "the host has a longer TTL than the journal"
    for is_prompt in (True, False):
        grant_s = sized_grant_s(arming, node.machine, is_prompt=is_prompt)
        if grant_s is not None:
            assert server.has_sized_watcher, "an older watcher gets a sized renewal"
            assert server.synchronous, "an asynchronous primary gets a sized renewal"
            assert grant_s <= arming.ttl_s + RENEWAL_SLACK_S, "a renewal exceeds the journaled TTL"


def _check_keeper_is_detached(node: Node) -> None:
    """Check that the keeper acknowledges nothing while a fence waits for the lease (rule 27g)."""
    state, arming, keeper = node.machine.state, node.machine.dead_man, node.world.keeper
    assert keeper is not None
    if not isinstance(state, Fencing) or state.incident.diagnosis is not Diagnosis.UNREACHABLE:
        return
    if arming is not None and arming.can_prove:
        effects = (effect for _, effect, *_ in (*node.under_way, *node.answered))
        frozen = {effect.node for effect in effects if isinstance(effect, Freeze)}
        is_following = keeper.follows == arming.node and arming.standbys <= frozen
        assert not is_following, f"the keeper follows {arming.node} without its witnesses"


def _check_keeper_is_reattached(before: Node, after: Node) -> None:
    """Check that commits do not wait for the keeper once a failover is undone or blocked."""
    machine, keeper, primary = after.machine, after.world.keeper, after.machine.memory.primary
    assert keeper is not None
    is_over = isinstance(machine.state, Watching | Suspect | Reverting | Blocked)
    if primary is None or machine is before.machine or not is_over or machine.promotion_requested:
        return
    server = after.world[primary]
    if server.answers and server.writable and not keeper.is_down:
        assert keeper.follows == primary, f"the keeper stays detached from {primary}"


def _check_switch_stays_armed(before: Node, after: Node) -> None:
    """Check that lag, an overload or a cut from the standbys does not disarm a sized lease."""
    was, machine, seen = before.machine.dead_man, after.machine, after.seen
    if was is None or not (was.can_prove and was.is_sized) or seen.keeper is None:
        return
    if machine.dead_man is not None and machine.dead_man.phase is not Phase.DISARMING:
        return
    is_whole = all(server.answers for server in seen.servers) and seen.keeper.follows == was.node
    is_watched = isinstance(machine.state, Watching) and machine.memory.primary == was.node
    assert not (is_whole and is_watched and machine.fallback is None), (
        f"the switch is disarmed although a standby could take over: {machine.dead_man}"
    )

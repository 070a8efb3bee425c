"""Checks that the promoted standby is eligible, frozen and the most advanced."""

from collections.abc import Set as AbstractSet

from failoverd.core.facts.values import Epoch, NodeName
from failoverd.core.leadership import frozen_slot
from failoverd.core.state.effects import Promote
from failoverd.core.state.states import Promoting
from tests.sim.model.daemon import Daemon
from tests.sim.model.postgres import Server, lsn
from tests.sim.model.world import World

Stood = AbstractSet[tuple[Epoch, NodeName]]


def fits(world: World, server: Server, effect: Promote, d: Daemon, stood: Stood) -> str | None:
    """Return the reason why this server must not be promoted, or None.

    `stood` holds the epoch and node of each freeze that the daemon saw confirmed.
    """
    if d.policy.nodes[server.name].never:
        return f"{server.name} is never to be a candidate, and is asked to promote"
    heard = server.name in d.machine.frozen or _stands(server, effect, d, stood)
    if not heard and not d.restarts:
        return f"{server.name} was not frozen, and is asked to promote"
    primary = d.machine.memory.primary
    is_judged = primary is not None and primary != server.name and not world.hands
    if is_judged and (reason := _off_history(world.server(primary), server, d)):
        return reason
    # The settings of a primary that is only presumed were never seen.
    is_known = primary is not None and not d.machine.memory.is_presumed
    if primary and is_known and server.connections < world.server(primary).connections:
        return f"{server.name} is asked to promote, and its settings would stop it"
    if server.system != d.machine.memory.system_identifier:
        return f"{server.name} of another cluster is asked to promote"
    incident = d.machine.incident
    is_automatic = incident is not None and not incident.is_commanded and not d.policy.leaves_site
    if is_automatic and d.policy.site_of(server.name) != d.policy.site_of(primary):
        return f"{server.name} is in another site, and is asked to promote without a command"
    return _elsewhere(world, server, d) or _further(world, server, effect, d)


def _off_history(primary: Server, server: Server, d: Daemon) -> str | None:
    """Check the timeline that the promotion will take, and who chose a departed standby (2c)."""
    if server.timeline >= primary.timeline:
        return None
    if max(server.timeline, server.heading[0], server.placeholders) < d.machine.memory.timeline:
        return f"{server.name} on timeline {server.timeline} would use {primary.timeline} again"
    incident = d.machine.incident
    is_accepted = incident is not None and incident.accept_loss_bytes is not None
    if not is_accepted and server.wal != primary.wal[: len(server.wal)]:
        return f"{server.name} has left the history of {primary.name}, and no loss was accepted"
    return None


def _stands(server: Server, effect: Promote, d: Daemon, stood: Stood) -> bool:
    """Return whether a repeated promotion request goes to a node that is still frozen."""
    state = d.machine.state
    before = isinstance(state, Promoting) and state.asked_before
    marked = server.slot == frozen_slot(effect.epoch, d.owner)
    return before and marked and (effect.epoch, server.name) in stood


def _elsewhere(world: World, server: Server, d: Daemon) -> str | None:
    """Check that an operator's choice is honored, unless that node was proved stopped."""
    incident = d.machine.incident
    if incident is None or incident.wanted in (None, server.name):
        return None
    named = world.server(incident.wanted)
    if incident.wanted not in incident.given_up:
        return f"{named.name} was asked for, {server.name} is asked to promote"
    if named.promote_at is not None and named.postmaster:
        return f"{named.name} is being promoted, {server.name} is asked to promote"
    return None


def _is_on_history(primary: Server, other: Server) -> bool:
    return other.timeline >= primary.timeline or primary.descends(other.timeline, len(other.wal))


def _further(world: World, server: Server, effect: Promote, d: Daemon) -> str | None:
    """Check that no eligible frozen standby has more WAL than the candidate."""
    incident, primary = d.machine.incident, d.machine.memory.primary
    if incident is not None and incident.wanted == server.name:
        return None
    needed = 0 if primary is None else world.server(primary).connections
    for name, frozen in d.machine.frozen.items():
        other = world.server(name)
        # Positions can be compared only on one history.
        is_forked = not d.machine.memory.forked.keys().isdisjoint({name, server.name})
        fit = other.recovery and not is_forked and other.timeline == server.timeline
        fit = fit and (primary is None or _is_on_history(world.server(primary), other))
        able = not d.policy.nodes[name].never and name not in d.machine.promotion_requested
        # A standby with lower settings cannot be promoted, so its WAL must be salvaged.
        is_remote = d.policy.site_of(name) != d.policy.site_of(primary)
        is_unfit = other.stays_read_only or (
            primary and other.is_unfit_to_replace(world.server(primary))
        )
        is_salvaged = other.connections < needed or is_remote or is_unfit
        holds = lsn(len(server.wal)) if is_salvaged else effect.position
        may_leave = d.policy.leaves_site or (incident is not None and incident.is_commanded)
        able = able and (may_leave or not is_remote)
        if fit and able and frozen.position > holds:
            return f"{server.name} is asked to promote, and {name} holds more"
    return None

"""The ways in which simulated SSH and SQL connections fail."""

from dataclasses import dataclass

from failoverd.core.facts.cluster import Look, Outcome
from failoverd.core.facts.values import Instant, NodeName
from tests.sim.model.postgres import Host
from tests.sim.model.world import World


def ssh_refusal(host: Host) -> Outcome:
    return Outcome.MISCONFIGURED if host.ssh_broken else Outcome.REFUSED


@dataclass(slots=True)
class Session:
    """An open connection to one run of a server."""

    life: int


def connect_outcome(world: World, place: str, name: NodeName) -> Outcome:
    """Return the outcome of opening a new connection now."""
    host, server = world.hosts[name], world.server(name)
    if not world.both_ways(place, name) or not host.runs:
        return Outcome.TIMED_OUT
    if not server.postmaster:
        return Outcome.REFUSED
    if server.logins_hang:
        return Outcome.TIMED_OUT
    if world.now < server.ready_at:
        return Outcome.STARTING_UP
    if server.shutting_down or server.awaits_sessions:
        return Outcome.SHUTTING_DOWN
    if server.role_broken:
        return Outcome.MISCONFIGURED
    return Outcome.TOO_MANY_CONNECTIONS if server.slots_full else Outcome.OK


def held_outcome(world: World, place: str, name: NodeName, session: Session | None) -> Outcome:
    """Return the outcome of a query in an open session."""
    host, server = world.hosts[name], world.server(name)
    if session is None:
        return Outcome.NOT_TRIED
    if not world.both_ways(place, name) or not host.runs:
        return Outcome.TIMED_OUT
    if session.life != server.life or not server.postmaster:
        return Outcome.LOST
    return Outcome.TIMED_OUT if server.stopped else Outcome.OK


def look(outcome: Outcome, began: float, ended: float, detail: str = "") -> Look:
    return Look(outcome, Instant(began), Instant(ended), detail)

"""The simulated verbs of host_program/probes/probe_peer.sh and silence.sh."""

from failoverd.core.facts.cluster import Outcome
from tests.sim.model.backends import RESUME_S, probe_login
from tests.sim.model.connections import connect_outcome
from tests.sim.model.host_request import DONE, Act, Answer
from tests.sim.model.kernel import Steps
from tests.sim.model.postgres import Host
from tests.sim.model.world import World

_ANSWERS = {
    Outcome.REFUSED: "nobody",
    Outcome.TIMED_OUT: "no_response",
    Outcome.STARTING_UP: "rejecting",
    Outcome.SHUTTING_DOWN: "rejecting",
}


def reach(world: World, host: Host, act: Act) -> Steps:
    """Probe a server with the login that this host has in flight there, or with a new one."""
    name = world.node_at(act.address) if act.address else host.name
    peer, until, login = world.hosts[name], world.now + act.seconds, None
    while world.now < until:
        if login is None and world.both_ways(host.name, name) and peer.runs:
            login = probe_login(world, host.name, name) if peer.server.postmaster else None
        outcome = connect_outcome(world, host.name, name)
        if outcome is not Outcome.TIMED_OUT and not (login and login.is_waiting):
            return Answer(DONE, fields={"answer": _ANSWERS.get(outcome, "accepting")})
        yield min(RESUME_S, until - world.now + 1e-6)
    return Answer(DONE, fields={"answer": "no_response"})


def why_silent(host: Host) -> dict[str, object]:
    """Return what the process titles and the times of the WAL files show."""
    server = host.server
    if not server.postmaster:
        return {}
    has_login = any(backend.is_waiting for backend in host.backends)
    return {
        "wal_written": int(server.committed_at) or None,
        "logins_wait": (server.is_catalog_locked and has_login) or None,
    }

"""Builders for clusters whose host program keeps a record and a lease."""

from dataclasses import replace

from failoverd.core.facts.cluster import Guard, Outcome
from failoverd.core.facts.values import Timeline
from failoverd.core.policy import NodePolicy
from failoverd.core.state.effects import ArmDeadMan, WriteRecord
from failoverd.core.state.results import RecordWritten
from tests.support.builders import HOSTS, PG2, PG3, WORDS, gone, streaming
from tests.support.dead_man import armed_by, well
from tests.support.unattended import UNATTENDED, Cluster, on_host

LEASE = "first"
UNATTENDED_TRIO = replace(UNATTENDED, nodes={**UNATTENDED.nodes, PG3: NodePolicy(HOSTS[PG3])})


def primary(*standbys, recorded=1, **more):
    """Describe a healthy primary whose host has a record for the timeline `recorded`."""
    return on_host(well(*standbys, **more), recorded_timeline=Timeline(recorded))


def witness(*markers, **more):
    """Describe a streaming standby with these markers, or by default with that of LEASE."""
    standby = streaming(markers=frozenset(markers or {LEASE}), **more)
    return on_host(standby, guard=Guard.FOREIGN, recorded_timeline=Timeline(0))


def nodes_of(policy):
    """Return the descriptions of all nodes of a healthy cluster."""
    standbys = (PG2, PG3) if PG3 in policy.nodes else (PG2,)
    return primary(*standbys), *(witness() for _ in standbys)


def lease_armed(*witnesses, name=LEASE, supervised=True):
    chosen = frozenset(witnesses or {PG2})
    return replace(armed_by(name), marked=True, witnesses=chosen, supervised=supervised)


def gated_cluster(policy=UNATTENDED):
    """Return a daemon that has closed the start gates, and has done nothing else yet."""
    cluster = Cluster(policy)
    for _ in range(3):
        cluster.sees(*nodes_of(policy)).set_gates()
    return cluster


def recorded(cluster):
    return cluster.answered(WriteRecord, RecordWritten(WORDS))


def leased_cluster(policy=UNATTENDED, *witnesses, supervised=True):
    """Return a daemon that has written the primary's record and armed its lease."""
    cluster = recorded(gated_cluster(policy))
    (request,) = cluster.asked(ArmDeadMan)
    result = lease_armed(*(witnesses or request.standbys), supervised=supervised)
    return cluster.answered(ArmDeadMan, result)


def fencing_cluster():
    """Return a daemon that is fencing an unreachable primary, and relies on its lease for that."""
    cluster = leased_cluster()
    for _ in range(5):
        cluster.sees(gone(), witness(receiver=None, reach=Outcome.TIMED_OUT))
    assert cluster.machine.dead_man.can_prove
    return cluster

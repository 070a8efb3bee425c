"""Builders for a standby that someone promotes beside the daemon."""

from dataclasses import replace

from failoverd.core.facts.cluster import ControlState
from failoverd.core.facts.evidence import WalEnd
from failoverd.core.facts.values import Lsn, Timeline
from failoverd.core.state.effects import Confirm, Fence, Promote, Redirect
from failoverd.core.state.results import Fenced, Promoted
from tests.support.builders import HERE, WORDS, dead, healthy, proof
from tests.support.failover_stages import CONFIRMED, NOTHING

FORKED_HERE = ((Timeline(1), Lsn(HERE)),)
STOPPED = dead(ControlState.SHUT_DOWN)


def promoted_by_hand(**more):
    """Describe a node that has left timeline 1 at `HERE`."""
    return healthy(HERE + 100, timeline=2, history=FORKED_HERE, **more)


def fence_with_wal_up_to(daemon, end=HERE):
    wal_end = WalEnd(Timeline(1), Lsn(end - 40), Lsn(end))
    fenced = replace(proof(daemon.at, epoch=daemon.machine.epoch), wal_end=wal_end)
    return daemon.answered(Fence, Fenced(fenced))


def complete_adoption(daemon):
    """Answer the actions that follow the election of a promoted node."""
    confirmed = replace(CONFIRMED, switch_point=Lsn(HERE), history=FORKED_HERE)
    daemon.answered(Promote, Promoted(WORDS)).answered(Confirm, confirmed)
    return daemon.answered(Redirect, NOTHING)


def adopt_pg2(daemon, **more):
    """Stop pg1 of a pair, promote pg2 with all its WAL, and let the daemon adopt pg2."""
    new = promoted_by_hand(**more)
    daemon.sees(STOPPED, new).sees(STOPPED, new)
    return complete_adoption(fence_with_wal_up_to(daemon).sees(STOPPED, new))


def promoted_by_daemon(**more):
    """Describe a promoted node whose host has the record that only a daemon writes."""

    def node(name, at):
        report = promoted_by_hand(**more)(name, at)
        facts = replace(report.host.facts, recorded_timeline=Timeline(2))
        return replace(report, host=replace(report.host, facts=facts))

    return node

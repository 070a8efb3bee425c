"""Policies and daemons for a cluster whose three nodes are in sites."""

from dataclasses import replace

from failoverd.core.facts.values import Lsn
from failoverd.core.state.effects import Salvage
from failoverd.core.state.results import NotSalvaged
from tests.support.builders import HERE, PG2, PG3, TRIO, WORDS, crashed, healthy, sender


def sites(*names, **changes):
    nodes = zip(TRIO.nodes.items(), names or ("east", "east", "west"), strict=True)
    return replace(TRIO, nodes={n: replace(node, site=s) for (n, node), s in nodes}, **changes)


OTHER_SITE = {"synchronous_managed": True, "synchronous_from_other_site": True}
SYNCHRONOUS = healthy(sync='ANY 1 ("pg3")', senders=(sender(PG2), sender(PG3, "quorum")))


def copying_from_remote(policy):
    """Return a daemon whose local candidate is behind, and cannot read the old primary's disk."""
    daemon = crashed(policy).fenced().froze({PG2: HERE - 1000, PG3: HERE})
    daemon.answered(Salvage, NotSalvaged(WORDS))
    (salvage,) = daemon.asked(Salvage)
    assert (salvage.candidate, salvage.source, salvage.received) == (PG2, PG3, Lsn(HERE))
    return daemon

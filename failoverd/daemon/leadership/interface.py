"""What a cluster's supervisor needs of leadership, and its form for a daemon that runs alone."""

from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass

from failoverd.core.facts.cluster import DaemonReport, NodeReport
from failoverd.core.facts.values import NodeName
from failoverd.core.leadership import LeadershipStatus, Term, owner
from failoverd.core.state.machine import Machine
from failoverd.daemon.leadership.etcd_records import TermRecord
from failoverd.daemon.leadership.terms import Terms
from failoverd.journal.records import Record
from failoverd.journal.store import Journal
from failoverd.observability.documents import LeadershipSummary
from failoverd.transport.postgres import SqlAddress


class NotLeading(Exception):  # noqa: N818  # The name states what happened.
    """Raised when another daemon may be the leader, so this one must not act on its decisions."""


@dataclass(frozen=True, slots=True)
class LeadershipGained:
    """Announces that this daemon is now the leader, with the cluster state to continue from."""

    machine: Machine | None
    """The cluster state that the previous leader last wrote, or None if there is none."""


@dataclass(frozen=True, slots=True)
class LeadershipLost:
    """Announces that this daemon is not the leader, and so must not act on the cluster."""

    machine: Machine | None
    """The cluster state that the current leader wrote, or None if it has not changed."""


LeadershipChange = LeadershipGained | LeadershipLost


def leadership_document(standing: LeadershipStatus) -> LeadershipSummary:
    """Return the leadership status as the API's JSON document."""
    return {
        "kind": standing.kind,
        "leads": standing.leads,
        "leader": standing.leader,
        "address": standing.address,
        "term": standing.term,
        "failing": standing.failing,
        "others": standing.others,
        "sentence": standing.sentence,
    }


_ALONE = LeadershipStatus("none", leads=True)


class Leadership:
    """The leadership of a daemon that runs alone, and therefore may always act.

    EtcdLeadership is the variant for several daemons, and Precedence makes sure that one is alone.

    A store other than etcd would have to offer a lease that its holder can lose, a number that
    grows with each holder, and a write that succeeds only for the holder and only if the value is
    unchanged since it was read. A Kubernetes Lease is advisory, so there the cluster state would
    have to be stored in the lock object itself.
    """

    def __init__(self, journal: Journal, cluster: str) -> None:
        self._journal = journal
        held = Terms(journal.directory).of(cluster)
        # If this daemon used etcd before, continue with a higher term, so that the hosts accept it
        # as the successor of that leader.
        last = TermRecord(journal.identity, Term(0)) if held is None else held
        self._owner = owner(last.group, Term(last.term + 1) if last.term else Term(0))

    @property
    def owner(self) -> str:
        """Return the name by which this daemon identifies itself to the database hosts."""
        return self._owner

    @property
    def standing(self) -> LeadershipStatus:
        return _ALONE

    @property
    def others(self) -> Mapping[str, DaemonReport]:
        """Return the other daemons' reports on the primary."""
        return {}

    def may_act(self) -> bool:
        return True

    def accept(self) -> bool:
        """Begin to lead after a `LeadershipGained` event. Return False if it is out of date."""
        return True

    async def append(self, *records: Record) -> None:
        """Journal the records. On return they are durable, and this daemon may act on them.

        Raises JournalFailed or NotLeading.
        """
        await self._journal.append(*records)

    def use_nodes(self, hosts: Mapping[str, str]) -> None:
        """Set the nodes of this daemon's configuration, with the host of each."""

    def use_servers(self, addresses: Mapping[NodeName, SqlAddress]) -> None:
        """Set how this daemon logs in to each node."""

    def must_yield(self, reports: Collection[NodeReport]) -> bool:  # noqa: ARG002
        """Return whether these probes have just shown that another daemon came first."""
        return False

    def looked(self, primary: NodeReport, *, blind: bool) -> None:
        """Share the result of probing the primary with the other daemons.

        The parameter `blind` is true if this daemon cannot reach any node or cannot write its
        journal.
        """

    def log_standing(self) -> None:
        """Log the leadership status if it has changed, rather than on every failed attempt."""

    async def run(self, on_change: Callable[[LeadershipChange], None]) -> None:
        """Call `on_change` whenever leadership changes, until cancelled. It can be run again."""

    async def leave(self) -> None:
        """Give up leadership, so that another daemon can take over immediately."""

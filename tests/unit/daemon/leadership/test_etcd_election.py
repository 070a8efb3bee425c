"""Regained leadership is a new term, in which the daemon may act only after accepting it."""

from failoverd import clock
from failoverd.core.facts.values import Instant
from failoverd.daemon.leadership.etcd_election import DaemonIdentity, EtcdLeadership
from failoverd.daemon.leadership.interface import LeadershipGained, LeadershipLost
from failoverd.journal.store import Journal
from failoverd.transport.etcd import KeyValue


class Store:
    """An in-memory etcd for a single daemon."""

    def __init__(self):
        self.revision = 0
        self.keys = {}

    async def read(self, prefix, limit_s, *, before=""):
        assert limit_s
        return {
            key: value
            for key, value in self.keys.items()
            if key.startswith(prefix) and (not before or key < before)
        }

    async def claim(self, key, value, lease, limit_s):
        assert limit_s
        self.revision += 1
        self.keys.setdefault(key, KeyValue(value, self.revision, self.revision, lease))
        return True


class Lease:
    ttl_s = 5.0
    failing = ""

    def __init__(self, client):
        self.client, self.id = client, 1

    @property
    def renewed_at(self):
        return Instant(clock.boottime())


async def test_regained_leadership_allows_no_action_until_accepted(tmp_path):
    store, changes, acted = Store(), [], []
    lease = Lease(store)
    journal = Journal(tmp_path)
    leadership = EtcdLeadership("main", "/t/", DaemonIdentity("a", ""), lease, journal)
    leadership._on_change = changes.append
    await leadership._poll()
    assert leadership.accept()
    assert leadership.may_act()
    first = leadership.term
    # The lease expires with all its keys, and the daemon gets a new one.
    store.keys.clear()
    lease.id = 2
    keep_term = leadership._terms.keep
    leadership._terms.keep = lambda cluster, held: (
        acted.append(leadership.may_act()),
        keep_term(cluster, held),
    )
    await leadership._poll()
    assert leadership.term > first
    assert acted == [False], "before its term is on disk"
    assert not leadership.may_act(), "before it is taken up"
    assert [type(turn) for turn in changes] == [LeadershipGained, LeadershipLost, LeadershipGained]
    assert leadership.accept()
    assert leadership.may_act()
    journal.close()

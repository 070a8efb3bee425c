"""A model of etcd: the leader's lease, the shared journal and the daemons' reports.

It runs one transaction at a time and has its own clock. Requests and answers can be delayed or
lost.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from failoverd.core.facts.values import WallTime
from failoverd.transport.etcd import KeyValue
from tests.sim.model.kernel import Steps

if TYPE_CHECKING:
    from tests.sim.model.world import World

STORE = "etcd"
TOLD = "daemons/"
LIMIT_S = 2.0
"""The timeout of one request, as RENEW_LIMIT_S in daemon/leadership/etcd_lease.py."""
START = WallTime(0.0)


@dataclass(slots=True)
class Store:
    """The contents of the store. `ends` is when the leader's lease expires unless renewed."""

    ttl_s: float
    seed: int = 0
    down: bool = False
    revision: int = 0
    leader: str = ""
    term: int = 0
    ends: float = 0.0
    journal: str | None = None
    journal_at: WallTime = START
    words: dict[str, KeyValue] = field(default_factory=dict[str, KeyValue])
    """Each daemon's latest report, attached to that daemon's own lease."""
    latest: dict[str, float] = field(default_factory=dict[str, float])
    """The latest time that each report may be dated: the probe's start plus the transit time."""
    leases: dict[str, tuple[int, float]] = field(default_factory=dict[str, tuple[int, float]])
    changes: int = 0

    # Leadership.

    def leads(self, name: str, now: float) -> bool:
        return self.leader == name and now < self.ends

    def renewed(self, name: str, now: float) -> bool:
        if not self.leads(name, now):
            return False
        self.ends = now + self.ttl_s
        return True

    def granted(self, name: str, now: float) -> int:
        """Grant the leadership and return its term, or return 0 if another daemon leads."""
        if now < self.ends:
            return 0
        self.revision += 1
        self.leader, self.term, self.ends = name, self.revision, now + self.ttl_s
        return self.term

    def given_up(self, name: str) -> bool:
        if self.leader == name:
            self.leader, self.ends = "", 0.0
        return True

    def appended(self, name: str, term: int, text: str, at: WallTime, now: float) -> bool:
        """Write the journal record if the daemon still leads in that term."""
        if not self.leads(name, now) or self.term != term:
            return False
        self.journal, self.journal_at = text, at
        return True

    # Reports.

    def lease_of(self, name: str, now: float) -> int:
        """Return the id of the daemon's own lease, or 0 if it has no valid one."""
        number, ends = self.leases.get(name, (0, 0.0))
        return number if now < ends else 0

    def read_by(self, name: str, now: float) -> tuple[Mapping[str, KeyValue], str | None]:
        """Renew the daemon's own lease, and return the live reports and the journal."""
        number = self.lease_of(name, now)
        if not number:
            self.changes += 1
            number = self.changes
        self.leases[name] = (number, now + self.ttl_s)
        said = {
            f"{TOLD}{other}": kept
            for other, kept in self.words.items()
            if kept.lease == self.lease_of(other, now)
        }
        return said, self.journal

    def told(self, name: str, text: str, lease: int, age_s: float, now: float) -> bool:
        """Store a report. `age_s` is the age of its probe when it was sent."""
        if lease != self.lease_of(name, now):
            return False
        self.changes += 1
        self.words[name] = KeyValue(text, self.changes, self.changes, lease)
        self.latest[name] = now - age_s
        return True


def asked(world: World, place: str, store: Store, act: Callable[[], Any]) -> Steps:
    """Send a request to the store. Return None on a timeout, even if it took effect."""
    began = world.now
    if store.down or not world.passes(place, STORE):
        yield LIMIT_S
        return None
    yield world.delay(place, STORE)
    if world.now - began > LIMIT_S or store.down:
        yield max(0.0, LIMIT_S - (world.now - began))
        return None
    answer = act()
    yield world.delay(STORE, place)
    if not world.passes(STORE, place) or world.now - began > LIMIT_S:
        yield max(0.0, LIMIT_S - (world.now - began))
        return None
    return answer

"""A pair with `synchronous: strict` and a keeper, and what an operator sees of it."""

from dataclasses import dataclass, field, replace

from failoverd.cli.status import status_screen
from failoverd.core.facts.cluster import Sender
from failoverd.core.facts.keeper import KeeperReport, KeeperState, KeptWal
from failoverd.core.facts.values import Lsn, Timeline
from failoverd.core.policy import Policy
from failoverd.core.reporting.journal_entry import JournalEntry
from failoverd.core.reporting.step_report import report_step
from failoverd.core.state.events import Event
from failoverd.daemon.notifications.notices import RelaxationNotices, keeper_notices
from failoverd.observability.cluster_health import ClusterHealth
from failoverd.observability.ongoing_problems import Ongoing
from failoverd.observability.status_document import status_document
from tests.support.builders import HERE, PAIR, PG2, SYSTEM, gone, healthy, sender, streaming
from tests.support.keeper import DORMANT, NAME, WITH_KEEPER, KeeperDaemon

MB = 1 << 20
STRICT = replace(PAIR, synchronous_managed=True, synchronous_strict=True, keeper=True)


def keeper(state=KeeperState.STREAMING, end=HERE, **more) -> KeeperReport:
    wal = KeptWal(NAME, SYSTEM, Timeline(1), Lsn(HERE - MB), Lsn(end), Lsn(end))
    return KeeperReport(
        state, wal, **{"used_bytes": 32 * MB, "room_bytes": 4096 * MB, "flush_s": 0.002, **more}
    )


FULL = keeper(
    KeeperState.FULL,
    detail="it has reached keeper.max_size (32 MB)",
    room_bytes=0,
    is_at_max_size=True,
)


@dataclass
class StrictPair(KeeperDaemon):
    policy: Policy = STRICT
    report: KeeperReport = field(default_factory=keeper)
    ongoing: Ongoing = field(default_factory=Ongoing)
    entries: list[JournalEntry] = field(default_factory=list)
    notices: list[dict] = field(default_factory=list)
    relaxation: RelaxationNotices = field(default_factory=lambda: RelaxationNotices("main"))

    def happens(self, event: Event) -> StrictPair:
        before, at = self.machine, self.now.wall
        super().happens(event)
        after = self.machine
        self.ongoing.stepped(event, after, self.now)
        self.notices += keeper_notices("main", after, self.ongoing.keeper, at, self.policy)
        report = report_step(before, event, after, self.policy)
        if report.entry is not None:
            self.entries.append(report.entry)
        self.notices += self.relaxation.of(after, report, self.now, self.policy)
        return self

    def runs(self, seconds=3, report=None, *, has_standby=True, **of_primary) -> StrictPair:
        """Poll once a second, while the primary streams to whichever receivers are there."""
        self.report = report = report or self.report
        senders = [sender(PG2, "quorum")] if has_standby else []
        if report.state is KeeperState.STREAMING and self.policy.keeper:
            senders.append(Sender(NAME, "10.0.0.9", "streaming", "quorum", report.wal.end))
        facts = {"sync": WITH_KEEPER, "senders": tuple(senders), **of_primary}
        standby = streaming(synchronous_standby_names=DORMANT)
        for _ in range(seconds):
            self.sees(healthy(report.wal.end.bytes, **facts), standby if has_standby else gone())
        return self

    @property
    def status(self):
        health = ClusterHealth(self.policy, ongoing=self.ongoing)
        return status_document("main", self.machine, self.now, self.policy, health=health)

    @property
    def screen(self) -> str:
        return status_screen(self.status)

    @property
    def noticed(self) -> list[str]:
        return [notice["kind"] for notice in self.notices]

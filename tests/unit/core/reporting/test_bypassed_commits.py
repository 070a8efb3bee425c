"""A failover's reports name the keeper's WAL, and the commits that skipped the wait."""

from dataclasses import dataclass, field, replace

import pytest

from failoverd.core.facts.cluster import ControlState, SyncBypass
from failoverd.core.facts.evidence import WalEnd, WalLoss
from failoverd.core.facts.keeper import KEEPER
from failoverd.core.facts.values import Lsn, Timeline
from failoverd.core.reporting.step_report import report_step
from failoverd.core.reporting.synchronous import bytes_from_keeper
from failoverd.core.state.effects import Confirm, MeasureLoss, Promote, Salvage
from failoverd.core.state.events import Replied
from failoverd.core.state.results import Confirmed, LossMeasured, Promoted, Salvaged
from failoverd.daemon.journaled_machine import StepDone
from failoverd.daemon.notifications.notices import StepNotices
from failoverd.observability.cluster_health import ClusterHealth
from failoverd.observability.cluster_metrics import ClusterMetrics
from failoverd.observability.incident_report import document, markdown
from failoverd.observability.incident_summary import summary
from failoverd.observability.incident_text import account, lost_text
from tests.support.builders import HERE, PG2, WORDS, cut_off, dead
from tests.support.keeper import DORMANT, KEPT, kept
from tests.support.strict_pair import MB, StrictPair

LOCAL, OFF = SyncBypass("app", "", "local"), SyncBypass("app", "", "off")
NOTHING = WalLoss(0, True, "no data is lost: pg2 has all of the WAL")
END = WalEnd(Timeline(1), Lsn(HERE + MB - 40), Lsn(HERE + MB))


@dataclass
class Reported(StrictPair):
    metrics: ClusterMetrics = field(
        default_factory=lambda: ClusterMetrics("main", ClusterHealth(KEPT))
    )
    notified: str = ""
    step_notices: StepNotices = field(default_factory=lambda: StepNotices("main"))

    def happens(self, event):
        before = self.machine
        super().happens(event)
        report = report_step(before, event, self.machine, self.policy)
        self.metrics.health.stepped(event, self.machine, self.now, self.policy)
        self.metrics.stepped(event, report)
        if report.entry is not None:
            step = StepDone(before, event, self.machine, report)
            for sent in self.step_notices.of(step, self.ongoing, self.now, self.policy):
                self.notified = sent["sentence"]
        return self

    def copies_and_promotes(self):
        self.froze_keeper(kept(HERE + MB)).answered(Salvage, Salvaged(NOTHING, WORDS, END, MB))
        confirmed = Confirmed(Timeline(2), END.end, False, (), "", WORDS, switch_point=END.end)
        return self.answered(Promote, Promoted(WORDS)).answered(Confirm, confirmed)

    def measures(self):
        unmeasured = self.machine.unmeasured
        effect = MeasureLoss(
            unmeasured.node, unmeasured.incident, unmeasured.timeline, unmeasured.switch_point
        )
        return self.happens(Replied(self.machine.visit, effect, LossMeasured(NOTHING, WORDS)))

    @property
    def records(self):
        return [(self.now.wall, entry) for entry in self.entries]

    @property
    def headline(self):
        return account(summary("main", 1, self.records))


def loses_disk(*bypasses):
    return Reported(KEPT).runs(sync_bypasses=bypasses).powered_off().copies_and_promotes()


def crashes(*bypasses, control=ControlState.IN_PRODUCTION):
    pair, standby = (
        Reported(KEPT).runs(sync_bypasses=bypasses),
        cut_off(synchronous_standby_names=DORMANT),
    )
    pair.sees(dead(), standby).sees(dead(), standby, after=0.21)
    return pair.fenced(control=control).froze({PG2: HERE}).copies_and_promotes()


def test_wal_from_keeper_is_in_every_account():
    pair = loses_disk()
    assert "pg2 took over with 1 MB of WAL from the keeper after an outage of" in pair.headline
    assert ", and no synchronous commit was lost." in pair.headline
    report = markdown("main", 1, pair.records, full=True)
    assert "Copied 1 MB of WAL from the keeper" in report
    assert "WAL copied from the keeper: 1 MB" in report
    assert "with 1 MB of WAL from the keeper" in pair.notified
    assert (pair.metrics.keeper_salvaged_bytes, pair.metrics.wal_salvaged_bytes) == (MB, MB)


def test_wal_from_old_disk_is_not_attributed_to_keeper():
    pair = crashes()
    assert "keeper" not in pair.headline + pair.notified
    assert (pair.metrics.keeper_salvaged_bytes, pair.metrics.wal_salvaged_bytes) == (0, MB)


def test_retried_copy_from_keeper_counts_earlier_attempts():
    (copy,) = Reported(KEPT).runs().powered_off().froze_keeper(kept(HERE + MB)).asked(Salvage)
    assert copy.source == KEEPER
    rest = Salvaged(NOTHING, WORDS, END, 100)
    assert bytes_from_keeper(Replied(0, replace(copy, attempt=1), rest)) == MB


@pytest.mark.parametrize(
    "failover",
    [
        lambda: loses_disk(LOCAL),
        lambda: loses_disk(OFF),
        lambda: loses_disk(OFF).measures(),
        lambda: crashes(OFF),
    ],
)
def test_loss_is_not_proven_while_commits_of_bypass_may_be_lost(failover):
    pair = failover()
    report = document("main", 1, pair.records)
    assert not (report["loss_proven"] or pair.metrics.wal_lost_exact)
    assert "no synchronous commit was lost. Commits of the role app (" in pair.headline
    assert "the role app" in report["loss"]["sentence"]
    assert "the role app" in pair.notified
    text = markdown("main", 1, pair.records, full=True) + pair.notified
    assert "no data" not in text.lower()


@pytest.mark.parametrize(
    "failover",
    [
        lambda: crashes(LOCAL),
        lambda: loses_disk(LOCAL).measures(),
        lambda: crashes(OFF, control=ControlState.SHUT_DOWN),
    ],
)
def test_old_disk_proves_loss_if_every_commit_was_flushed(failover):
    pair = failover()
    assert pair.headline.endswith("and no data was lost.")
    assert pair.metrics.wal_lost_exact


def test_log_claims_only_synchronous_commits_while_old_disk_is_unread():
    unread, read = (" ".join(e.sentence for e in p.entries) for p in (loses_disk(), crashes()))
    assert "Promoting pg2. No commit that waited for synchronous replication is lost." in unread
    assert "Promoting pg2. No data is lost." in read


@pytest.mark.parametrize(
    ("failover", "start"), [(lambda: loses_disk(LOCAL), ""), (lambda: crashes(OFF), "unknown")]
)
def test_lost_column_shows_that_bypassed_commits_may_be_lost(failover, start):
    text = lost_text(summary("main", 1, failover().records))
    assert text.startswith(start) and text.endswith(", but no synchronous commit")

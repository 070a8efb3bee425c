"""`status`, `history` and `report` agree with what the clients of the default cluster have seen."""

from dataclasses import dataclass, field, replace

import pytest

from failoverd.core.facts.cluster import Slot
from failoverd.core.facts.evidence import Evidence, WalLoss
from failoverd.core.facts.keeper import KeeperState
from failoverd.core.facts.values import Lsn, WallTime
from failoverd.core.reporting.step_report import report_step
from failoverd.core.state import events
from failoverd.core.state.effects import (
    Confirm,
    Fence,
    MeasureDivergence,
    Promote,
    Redirect,
    Salvage,
    Unfence,
)
from failoverd.core.state.results import DivergenceMeasured, Promoted
from failoverd.daemon.notifications.notices import notice
from failoverd.journal.records import Basis, Record
from failoverd.journal.store import Journal
from failoverd.observability.history import Incidents
from failoverd.observability.incident_advice import next_steps
from failoverd.observability.incident_summary import summary
from failoverd.observability.incident_text import history_row, lost_text
from tests.support.builders import FAILED, HERE, PG1, PG2, WORDS, cut_off, dead, gone, healthy
from tests.support.divergence import divergence
from tests.support.failover_stages import CONFIRMED, NOTHING
from tests.support.keeper import DORMANT, WITH_KEEPER, keeper_row, kept, standby, standby_row
from tests.support.promotion_by_hand import STOPPED, fence_with_wal_up_to, promoted_by_hand
from tests.support.strict_pair import MB, STRICT, StrictPair, keeper

MANAGED = replace(STRICT, synchronous_strict=False, restart=False)
SERVING = healthy(sync=WITH_KEEPER, senders=(keeper_row(),))
WAITING = promoted_by_hand(sync=DORMANT, sync_waiters=3, waiting_xid=9)
FULL = keeper(KeeperState.FULL, HERE + 128 * MB, room_bytes=0)
REFUSED = keeper(KeeperState.CONNECTING, detail="Connection refused")
DROPS = "The keeper cannot hold all the WAL that the standbys lack."
STOPS_WAITING = "Too few standbys or keepers acknowledge commits in time."


@dataclass
class Pair(StrictPair):
    journal: list[Record] = field(default_factory=list)
    alerts: list[str] = field(default_factory=list)

    def happens(self, event):
        before = self.machine
        super().happens(event)
        event = replace(event, keeper=self.report) if isinstance(event, events.Observed) else event
        report, at = report_step(before, event, self.machine, self.policy), self.now.wall
        if report.entry is not None:
            basis, number = Basis(before, event, self.now, self.policy), report.incident or 0
            self.journal.append(Record("main", at, number, report.entry, self.machine, basis))
        if alert := notice("main", self.machine, report, at):
            self.alerts.append(alert["sentence"])
        return self

    def counted(self, node, against, **changes):
        """Deliver a measurement of the commits that only `node` has."""
        counted = divergence(node=node, against=against, **changes)
        effect = MeasureDivergence(node, against, counted.timeline, counted.timeline)
        result = DivergenceMeasured(counted, WORDS)
        return self.happens(events.Replied(self.machine.visit, effect, result))


@pytest.fixture
def pair():
    return Pair(MANAGED).runs()


@pytest.fixture
def history(tmp_path_factory):
    """Return a function that reads each row and its report from a real journal, oldest first."""

    async def read(pair):
        journal = Journal(tmp_path_factory.mktemp("state"))
        await journal.append(*pair.journal)
        incidents = Incidents(journal)
        rows = incidents.listed("main")[::-1]
        reports = [incidents.text("main", row["id"], "full") for row in rows]
        assert all(incidents.explained_in_words("main", row["id"]) for row in rows)
        times = [history_row(row)[0] for row in rows]
        assert times == sorted(times)
        journal.close()
        return [history_row(row) for row in rows], reports

    return read


def dropping(pair):
    wal = kept(HERE + 201 * MB, start=HERE + 191 * MB)
    report = replace(keeper(), wal=wal, used_bytes=128 * MB, may_drop_oldest=True)
    return pair.runs(1, FULL, has_standby=False).runs(3, report, has_standby=False)


def caught_up(pair, end=HERE + 201 * MB):
    pair.report = keeper(end=end)
    primary = healthy(end, sync=WITH_KEEPER, senders=(standby_row(end), keeper_row(end)))
    return pair.keeps_seeing(primary, standby(HERE - end))


def test_keeper_line_counts_the_wal_that_was_dropped(pair):
    slot = Slot(PG2, active=False, wal_status="reserved", retained_bytes=201 * MB)
    dropping(pair).runs(1, has_standby=False, slots=(slot,))
    assert (
        "201 MB not on a standby (it holds only the last 10 MB), 128 MB used, dropping its oldest"
    ) in " ".join(pair.screen.split())


def test_keeper_line_gives_a_lower_bound_if_no_standby_was_seen(pair):
    dropping(pair)
    assert "at least 10 MB not on a standby" in " ".join(pair.screen.split())


async def test_fallback_is_listed_while_it_lasts_and_then_with_its_length(pair, history):
    (row,), (report,) = await history(dropping(pair))
    assert row[1] == "fallback: commits are unprotected" and "has not ended" in report
    (ended,), (report,) = await history(caught_up(pair))
    assert ended[1].startswith("fallback: commits were unprotected for ") and ended[6] == row[6]
    assert report.startswith("# Fallback f") and DROPS in report


@pytest.mark.long
async def test_fallback_that_a_failover_ends_is_no_outage_of_its_own(pair, history):
    dropping(pair).loses_primary()
    pair.told(events.OperatorVouches("ann", PG1, "off", 1 << 40, overrule_synchronous=True))
    pair.sees(gone(), cut_off()).froze({PG2: HERE}).froze_keeper(pair.report.wal)
    pair.answered(Salvage, NOTHING).answered(Promote, Promoted(WORDS)).answered(Confirm, CONFIRMED)
    pair.sees(gone(), healthy(timeline=2, sync=DORMANT))
    (row, *_), (report, *_) = await history(pair)
    assert row[1].startswith("fallback") and "Write outage" not in report


async def test_failover_that_needed_a_confirmation_is_not_called_automatic(pair, history):
    pair.loses_primary().answered(Fence, FAILED).told(events.OperatorVouches("ann", PG1, "off"))
    _, (*_, report) = await history(pair)
    assert "started automatically, and continued by an operator" in report


async def test_wait_is_listed_before_the_fallback_that_ended_it(pair, history):
    pair.runs(4, REFUSED, has_standby=False, sync_waiters=3, waiting_xid=9)
    rows, _ = await history(pair.runs(9, REFUSED, has_standby=False))
    assert [row[1].split()[0] for row in rows] == ["commits", "fallback:"]


def test_keeper_gets_no_advice_while_the_primary_is_lost(pair):
    pair.report = REFUSED
    assert "To fix" not in pair.loses_primary().screen


def test_step_for_a_primary_that_never_ran_quotes_why_it_was_not_started():
    pair = Pair(replace(MANAGED, restart=True)).runs().keeps_seeing(STOPPED, gone(), polls=9)
    pair.told(events.OperatorUnfences("ann", PG1))
    masked = replace(FAILED, evidence=Evidence("the server did not start: its unit is masked"))
    for _ in range(9):
        if pair.asked(Unfence):
            pair.answered(Unfence, masked)
        pair.sees(STOPPED, gone(), after=5)
    step = pair.status["next_steps"][0]
    assert step["summary"] == "Fix what keeps pg1 from starting." and "masked" in step["detail"]


async def test_identical_fallbacks_are_listed_separately(pair, history):
    for end in (HERE + 128 * MB, HERE + 256 * MB):
        full = keeper(KeeperState.FULL, end, room_bytes=0)
        caught_up(pair.runs(2, full, has_standby=False), end)
    rows, _ = await history(pair)
    assert [row[1].startswith("fallback: commits were") for row in rows] == [True, True]


async def test_each_cause_of_a_fallback_raises_one_alert(pair, history):
    dropping(pair).runs(9, replace(pair.report, state=KeeperState.CONNECTING), has_standby=False)
    assert [(DROPS in text, STOPS_WAITING in text) for text in pair.alerts] == [
        (True, False),
        (False, True),
    ]
    _, (report,) = await history(pair)
    assert f"{DROPS} {STOPS_WAITING}" in report


async def test_fallback_under_relax_is_listed_without_an_alert(history):
    pair = Pair().runs()
    pair.told(events.OperatorRelaxes("ann", WallTime(pair.now.wall + 3600)))
    (row,), _ = await history(dropping(pair))
    assert row[1].startswith("fallback") and pair.alerts == []


def test_warning_does_not_wait_for_the_row_of_a_lost_standby_to_go(pair):
    for second in range(1, 5):
        rows = standby_row(), keeper_row(HERE + second)
        pair.sees(healthy(HERE + second, sync=WITH_KEEPER, senders=rows), gone())
    assert pair.status["synchronous"]["wait_warning"].startswith("Commits depend on the keeper")


@pytest.mark.parametrize(
    ("promoted", "commits", "lost"),
    [
        (WAITING, 3, "nothing, apart from 3 unacknowledged"),
        (WAITING, 5, "at most 2 commits, apart from 3 unacknowledged"),
        (promoted_by_hand(sync=DORMANT, sync_waiters=3, senders=(keeper_row(),)), 3, "3 commits"),
        (promoted_by_hand(), 3, "3 commits"),
    ],
)
@pytest.mark.long
async def test_waiting_commits_of_a_split_brain_are_not_lost(
    pair, history, promoted, commits, lost
):
    pair.keeps_seeing(SERVING, promoted).counted(PG2, PG1, commits=commits, timeline=2)
    (row,), (report,) = await history(pair)
    assert row[5] == lost and f"- Lost: {lost}" in report


@pytest.mark.parametrize("is_split_over", [False, True])
@pytest.mark.long
async def test_commits_of_the_node_that_was_kept_are_not_lost(pair, history, is_split_over):
    pair.keeps_seeing(SERVING, promoted_by_hand()).counted(PG2, PG1, timeline=2)
    if is_split_over:
        pair.told(events.OperatorPause("ann")).keeps_seeing(gone(), promoted_by_hand())
        assert not pair.machine.split_brain
    rows, reports = await history(pair.told(events.OperatorAdopts("ann", PG2)))
    assert [row[5] for row in rows] == ["unknown", "unknown"]
    assert not any("Data that only pg2 has" in report for report in reports)
    assert PG2 not in [row[2] for row in rows] and "pg2 also" not in rows[0][1]


@pytest.mark.parametrize(("kept_up_to", "waiting"), [(HERE, 7), (HERE + MB, 0)])
def test_commits_that_no_receiver_has_are_counted_as_unacknowledged(pair, kept_up_to, waiting):
    fence_with_wal_up_to(pair.keeps_seeing(STOPPED, WAITING, polls=2), HERE + MB)
    pair.froze_keeper(kept(kept_up_to)).counted(PG1, PG2, commits=7, fork=Lsn(HERE))
    assert pair.journal[-1].entry.divergence.waiting_commits == waiting


@pytest.mark.parametrize(("names", "waiting"), [("pg2", 7), ("ANY 1 (pg2, barman)", 0)])
def test_commits_that_an_unknown_receiver_may_have_are_not_called_unacknowledged(names, waiting):
    rows = standby_row(), keeper_row(name="barman")
    pair = Pair(replace(MANAGED, synchronous_managed=False, keeper=False), report=None)
    pair.keeps_seeing(healthy(sync=names, senders=rows), standby())
    fence_with_wal_up_to(pair.keeps_seeing(STOPPED, promoted_by_hand(), polls=2), HERE + MB)
    pair.counted(PG1, PG2, commits=7, fork=Lsn(HERE))
    assert pair.journal[-1].entry.divergence.waiting_commits == waiting


def test_keeper_that_is_full_of_set_aside_wal_is_told_to_delete_that(pair):
    screen = pair.runs(2, replace(FULL, set_aside=("set-aside-1",))).screen
    assert "To fix: set-aside-1 takes up room" in " ".join(screen.split())


def adopted(pair, confirmed=CONFIRMED):
    fence_with_wal_up_to(pair.keeps_seeing(STOPPED, WAITING, polls=2)).froze_keeper(kept())
    pair.sees(STOPPED, WAITING).answered(Promote, Promoted(WORDS))
    return pair.answered(Confirm, replace(confirmed, switch_point=Lsn(HERE)))


async def test_adoption_is_told_in_order_even_if_the_daemon_dies_before_the_redirect(pair, history):
    (row,), (report,) = await history(adopted(pair))
    assert row[1:4] == ("promotion by hand or by another program", "pg1", "pg2")
    timeline = report.partition("## What happened\n\n")[2].partition("\n\n")[0]
    assert [line.partition(" s ")[2] for line in timeline.splitlines()] == [
        "pg2 was found promoted by hand or by another program",
        "pg1 does not respond normally",
        "Failover started: pg1 was shut down",
        "pg1 is fenced",
        "pg2 is recognized as the primary",
        "pg2 accepts writes",
    ]


def test_minimum_loss_is_not_called_unknown(pair):
    loss = WalLoss(201 * MB, False, "", least_bytes=201 * MB)
    journal = [record for record in adopted(pair).journal if record.epoch]
    records = [
        (r.at, replace(r.entry, promoted_node=None, loss=r.entry.loss and loss)) for r in journal
    ]
    head = summary("main", 1, records) | {"new_primary": PG2}
    assert lost_text(head) == "at least 201 MB"
    assert any(step.startswith("The loss is a lower bound.") for step in next_steps(head, records))


def refused_adoption(pair, seconds=20):
    """Crash pg1 after it has committed more than pg2, which someone then promotes, has."""
    pair.runs(2, keeper(end=HERE + MB), has_standby=False)
    fence_with_wal_up_to(pair.keeps_seeing(dead(), WAITING, polls=3), HERE + MB)
    pair.froze_keeper(kept(HERE + MB)).counted(PG1, PG2, fork=Lsn(HERE), wal_bytes=MB)
    return pair.keeps_seeing(dead(), WAITING, polls=seconds - 3)


@pytest.mark.long
async def test_refused_adoption_is_not_called_a_lack_of_standbys(pair, history):
    (row,), _ = await history(refused_adoption(pair))
    assert row[1] == "pg1 crashed, and pg2 was promoted by hand but not adopted"


def test_outage_goes_on_while_a_promoted_node_cannot_commit_and_after_its_fence(pair):
    refused_adoption(pair).told(events.OperatorFences("ann", PG2))
    assert pair.keeps_seeing(dead(), dead(), polls=3).status["writes_down_s"] >= 22


@pytest.mark.long
async def test_second_incident_includes_the_outage_that_the_first_did_not_end(pair, history):
    refused_adoption(pair, 40).told(events.OperatorAdopts("ann", PG2)).sees(dead(), WAITING)
    pair.keeps_seeing(dead(), dead(), polls=9)
    pair.sees(dead(), promoted_by_hand(sync=DORMANT, senders=(keeper_row(),)))
    rows, _ = await history(pair)
    assert [row[4] for row in rows if row[4]] == ["over 39.0 s", "at most 51.0 s"]


@pytest.mark.long
async def test_outage_of_a_failover_whose_commits_hung_is_part_of_the_next(pair, history):
    pair.keeps_seeing(gone(), gone(), polls=10)
    adopted(pair, replace(CONFIRMED, sync_blocked=True)).answered(Redirect, NOTHING)
    pair.keeps_seeing(STOPPED, dead(), polls=2).sees(STOPPED, promoted_by_hand())
    rows, _ = await history(pair)
    assert rows[-1][4] == "at most 16.0 s"


async def test_outage_of_a_primary_that_is_lost_before_its_first_probe_has_a_maximum(pair, history):
    adopted(pair).answered(Redirect, NOTHING).keeps_seeing(gone(), gone(), polls=15)
    rows, _ = await history(pair.sees(gone(), dead()).sees(gone(), promoted_by_hand()))
    assert rows[-1][4] == "at most 17.0 s"


async def test_outage_keeps_its_maximum_if_no_commit_waits_for_the_missing_receivers(pair, history):
    pair.keeps_seeing(gone(), gone(), polls=18).sees(dead(), cut_off())
    (row,), _ = await history(pair.sees(healthy(sync=WITH_KEEPER), cut_off()))
    assert row[4] == "at most 20.0 s"


@pytest.mark.parametrize(("rows", "waiters"), [((), 1), ((standby_row(),), 2)])
async def test_wait_that_began_unseen_is_dated_by_the_server(history, rows, waiters):
    pair = Pair().runs().restarted(away_s=60)
    waiting = {"sync_waiters": waiters, "waiting_xid": 7, "waiting_s": 35.0}
    pair.runs(1, REFUSED, has_standby=False, senders=rows, **waiting)
    (row,), _ = await history(pair.runs(2, keeper(), has_standby=False))
    assert (row[1], row[4]) == (
        "commits on pg1 waited for synchronous replication",
        "at least 35.0 s",
    )


@pytest.mark.parametrize("away_s", [0, 60])
async def test_long_statement_that_commits_promptly_is_no_wait(history, away_s):
    pair = Pair().runs().restarted(away_s).runs(1, sync_waiters=1, waiting_xid=7, waiting_s=35.0)
    assert await history(pair.runs()) == ([], [])


@pytest.mark.parametrize(("later_xid", "count"), [(7, 1), (8, 0)])
async def test_commit_that_waits_from_one_probe_to_the_next_is_listed(
    pair, history, later_xid, count
):
    pair.runs(1, sync_waiters=1, waiting_xid=7).runs(1, sync_waiters=1, waiting_xid=later_xid)
    rows, _ = await history(pair.sees(SERVING, standby()))
    assert len(rows) == count

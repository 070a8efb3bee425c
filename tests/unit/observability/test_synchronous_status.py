"""Status, page, notifications and metrics describe `synchronous: strict` and the keeper."""

import json
from dataclasses import replace

import pytest

from failoverd.api.page import ClusterOnPage, page
from failoverd.cli.watch import _at_rest
from failoverd.core.facts.keeper import KeeperState
from failoverd.core.facts.values import Lsn, WallTime
from failoverd.core.policy import Mode
from failoverd.core.reporting.step_report import NOTHING_HAPPENED
from failoverd.core.state.events import (
    DeadlinePassed,
    OperatorAdopts,
    OperatorHolds,
    OperatorPause,
    OperatorRelaxes,
)
from failoverd.core.state.hold import HoldPurpose
from failoverd.core.state.jobs import Job, NodeJob
from tests.support.builders import HERE, PAIR, PG1, PG2, cut_off, healthy, hung, sender, streaming
from tests.support.keeper import WITH_KEEPER, keeper_row
from tests.support.metrics import MetricsPage, served
from tests.support.strict_pair import FULL, MB, NAME, STRICT, StrictPair, keeper

CONNECTING = keeper(KeeperState.CONNECTING, detail="Connection refused")


def relaxed(pair, seconds=3600):
    return pair.told(OperatorRelaxes("ann", WallTime(pair.now.wall + seconds)))


def test_healthy_pair_has_one_line_for_keeper():
    pair = StrictPair().runs()
    assert pair.screen.startswith("main: All is well")
    assert [line for line in pair.screen.splitlines() if "keeper" in line] == [
        (
            "  The keeper is streaming: 0 bytes behind the primary, 0 bytes not on a standby,"
            " 32 MB used, room for 4 GB."
        )
    ]
    status = json.loads(json.dumps(pair.status))
    assert (status["synchronous"]["mode"], status["synchronous"]["in_force"]) == ("strict", True)
    assert (status["keeper"]["state"], status["keeper"]["name"]) == ("streaming", NAME)


def test_cluster_without_keeper_shows_none():
    pair = StrictPair(PAIR).runs(sync="")
    assert "keeper" not in pair.screen
    assert pair.status["keeper"] is None
    synchronous = pair.status["synchronous"]
    assert (synchronous["mode"], synchronous["in_force"]) == ("unmanaged", False)


def test_lost_former_primary_leaves_one_copy_but_an_absent_standby_does_not():
    pair = StrictPair().runs().runs(5, has_standby=False)
    assert "usable copy" not in pair.screen
    machine = pair.machine.with_job(PG2, NodeJob(Job.OWED_GUARD, pair.machine.epoch))
    pair.machine = replace(machine, memory=replace(machine.memory, standby_timelines={}))
    assert "one usable copy of the data, on pg1. To add another: failoverd add HOST" in pair.screen


def test_keeper_line_shows_lag_by_the_later_of_its_report_and_its_row():
    pair = StrictPair().runs()
    for row_lag, lag in (100, 100), (400, 302):
        rows = sender(PG2, "quorum", HERE + 302 * MB), keeper_row(HERE + (302 - row_lag) * MB)
        pair.sees(healthy(HERE + 302 * MB, sync=WITH_KEEPER, senders=rows), streaming())
        assert f"The keeper is streaming: {lag} MB behind the primary," in pair.screen
    assert pair.sees(hung(), streaming()).status["keeper"]["lag_bytes"] is None


def test_wal_beyond_absent_standby_is_exclusive():
    pair = StrictPair().runs().runs(5, keeper(end=HERE + 5 * MB), has_standby=False)
    assert pair.status["keeper"]["exclusive_bytes"] == 5 * MB
    assert not pair.status["commits_hang"]


def test_waiting_commits_come_first_with_causes_and_relax_command():
    pair = StrictPair().runs().runs(5, FULL, has_standby=False)
    first_line = pair.screen.splitlines()[0]
    assert first_line.startswith("main: Commits hang")
    assert "Writes have been down for 4 s." in pair.screen
    assert "pg2 is down, and the keeper is full (it has reached keeper.max_size" in pair.screen
    assert ": failoverd relax --for 1h\n" in pair.screen
    assert "raise keeper.max_size" in pair.screen
    assert "change synchronous_standby_names" not in pair.screen
    html = page([ClusterOnPage(pair.status)], [])
    assert ">failoverd relax --for 1h</pre>" in html and "raise keeper.max_size" in html


@pytest.mark.parametrize(
    ("is_at_max_size", "fix"),
    [
        (True, "raise keeper.max_size and run `failoverd reload`"),
        (False, "free space on the keeper's disk"),
    ],
)
def test_fix_for_full_keeper_matches_the_cause(is_at_max_size, fix):
    full = replace(FULL, is_at_max_size=is_at_max_size)
    pair = StrictPair().runs().runs(5, full, has_standby=False)
    assert pair.status["keeper"]["fix"] == f"let pg2 catch up, or {fix}"


def test_paused_daemon_offers_sql_instead_of_relax():
    pair = StrictPair().runs().told(OperatorPause("ann")).runs(5, FULL, has_standby=False)
    assert pair.screen.startswith("main: Commits hang")
    assert "alter system set synchronous_standby_names" in pair.screen
    assert "failoverd relax" not in pair.screen


@pytest.mark.parametrize(
    "passive",
    [
        lambda: StrictPair().runs().told(OperatorPause("ann")),
        lambda: StrictPair(replace(STRICT, mode=Mode.OBSERVE)).runs(),
    ],
)
def test_passive_daemon_does_not_log_that_it_restored_the_setting(passive):
    pair = passive().runs(sync="")
    log = " ".join(entry.sentence for entry in pair.entries)
    assert f"""on pg1 should be 'ANY 1 ("pg2", "{NAME}")', but failoverd does not change""" in log
    assert "Commits will wait" not in log


def test_managed_cluster_is_not_told_to_relax():
    pair = StrictPair(replace(STRICT, synchronous_strict=False)).runs()
    assert pair.runs(1, FULL, has_standby=False).status["commits_hang"]
    assert "failoverd relax" not in pair.screen


@pytest.mark.parametrize(("waiters", "hangs"), [(2, True), (0, False)])
def test_stalled_standby_that_keeps_its_sender_makes_commits_hang(waiters, hangs):
    stalled = (sender(PG2, "quorum"),)
    full = keeper(KeeperState.FULL, HERE + MB)
    pair = StrictPair().runs().runs(6, full, senders=stalled, sync_waiters=waiters)
    assert pair.status["commits_hang"] is hangs


def test_brief_reconnection_of_keeper_is_not_reported():
    pair = StrictPair().runs().runs(3, CONNECTING)
    assert not pair.status["keeper"]["stopped"]
    assert pair.runs(10, keeper()).noticed == []


def test_stopped_keeper_is_reported_once_and_so_is_its_recovery():
    pair = StrictPair().runs().runs(20, CONNECTING)
    assert pair.screen.startswith("main: pg1 is the primary. The keeper is not streaming.")
    assert pair.runs(2, keeper()).runs(10, CONNECTING).noticed == ["keeper_stopped"]
    assert "(Connection refused)" in pair.notices[0]["sentence"]
    assert pair.runs(20, keeper()).noticed == ["keeper_stopped", "keeper_resumed"]


def test_keeper_without_primary_is_not_notified():
    pair = StrictPair().runs().told(OperatorPause("ann"))
    pair.report = CONNECTING
    for _ in range(10):
        pair.sees(hung(), cut_off())
    assert pair.noticed == []


def test_gap_names_standby_to_rebuild():
    assert "failoverd rebuild pg2" in StrictPair().runs().runs(1, keeper(KeeperState.GAP)).screen


def test_set_aside_wal_is_notified_once_and_is_not_well():
    pair = StrictPair().runs().runs(5, keeper(set_aside=("/wal/set-aside-1",)))
    assert pair.noticed == ["commits_at_risk"]
    assert "/wal/set-aside-1" in pair.notices[0]["sentence"]
    assert "All is well" not in pair.screen


def test_changing_figures_cause_no_journal_entry_and_no_line_in_watch():
    pair = StrictPair().runs(5)
    count, before = len(pair.entries), _at_rest(pair.status)
    pair.runs(1, keeper(used_bytes=48 * MB, room_bytes=64 * MB, flush_s=0.1))
    assert (len(pair.entries), _at_rest(pair.status)) == (count, before)


def test_relaxation_is_shown_and_its_end_is_journaled_and_notified():
    pair = relaxed(StrictPair().runs(), 5)
    assert pair.status["synchronous"]["relaxed_until"] == pair.now.wall + 5
    assert pair.screen.startswith("main: pg1 is the primary. ann has allowed asynchronous commits")
    assert pair.runs(6).noticed == ["relaxed", "relaxation_ended"]
    assert pair.entries[-1].is_news
    assert pair.entries[-1].sentence.endswith("has ended: restoring synchronous: strict.")
    assert pair.screen.startswith("main: All is well")


def test_only_relaxed_cluster_is_said_to_risk_commits():
    pair = StrictPair().runs().runs(9, FULL, has_standby=False)
    assert not any("may be lost" in entry.sentence for entry in pair.entries)
    relaxed(pair).runs(1, has_standby=False)
    assert "acknowledged commits may be lost" in pair.entries[-1].sentence
    assert not pair.status["synchronous"]["in_force"]


def test_lower_count_under_strict_is_not_blamed_on_standby():
    pair = StrictPair().runs(sync=f'ANY 2 ("pg2", "{NAME}")')
    text = " ".join(entry.sentence for entry in pair.entries)
    assert "a shorter list than before" in text and "unavailable" not in text


def keeper_metrics(pair):
    metrics = MetricsPage()
    metrics.stepped("main", DeadlinePassed(), pair.machine, NOTHING_HAPPENED, pair.now, pair.policy)
    return {
        name.removeprefix("failoverd_") + dict(labels).get("state", ""): value
        for (name, labels), value in served(metrics).items()
        if name.startswith(("failoverd_keeper", "failoverd_synchronous"))
    }


def test_metrics_exist_only_for_clusters_that_use_them():
    assert keeper_metrics(StrictPair(PAIR).runs(sync="")) == {}
    pair = relaxed(StrictPair().runs().runs(1, keeper(end=HERE + MB), has_standby=False))
    assert {name: value for name, value in keeper_metrics(pair).items() if value} == {
        "keeper_statestreaming": 1,
        "keeper_exclusive_bytes": MB,
        "keeper_used_bytes": 32 * MB,
        "keeper_room_bytes": 4096 * MB,
        "keeper_flush_seconds": 0.002,
        "synchronous_relaxed": 1,
    }


def test_only_wal_that_adopt_has_given_up_is_no_problem():
    def following(*set_aside):
        return replace(keeper(set_aside=set_aside), wal=replace(keeper().wal, timeline=2))

    restored = {"timeline": 2, "history": ((1, Lsn(100)),), "has_standby": False}
    pair = StrictPair().runs().told(OperatorHolds("ann", PG1, HoldPurpose.RESTORE))
    pair.runs(3, keeper(KeeperState.DETACHED), **restored).told(OperatorAdopts("ann", PG1))
    pair.runs(1, **restored).restarted().runs(3, following("/chosen"), **restored)
    assert "The keeper has WAL" not in pair.screen
    assert "commits_at_risk" not in pair.noticed
    pair.runs(3, following("/chosen", "/later"), **restored)
    assert "The keeper has WAL" in pair.screen
    assert "commits_at_risk" in pair.noticed

"""A bad state is visible in the headline, the table, the page and the metrics."""

import re
from dataclasses import replace

import pytest

from failoverd.api.charts import last_hours
from failoverd.api.page import ClusterOnPage, page
from failoverd.api.topology import topology
from failoverd.cli.following import is_blocked
from failoverd.cli.status import status_screen
from failoverd.core.facts.cluster import GateState, Outcome
from failoverd.core.facts.evidence import Evidence, ProofKind
from failoverd.core.facts.values import Instant, Lsn
from failoverd.core.state.effects import Fence
from failoverd.core.state.results import EffectFailed
from failoverd.core.state.states import Fencing
from failoverd.observability.incident_report import markdown
from failoverd.observability.incident_summary import summary
from failoverd.observability.incident_text import history_row
from failoverd.observability.node_table import node_columns, node_row
from failoverd.observability.recent_samples import RecentHours
from tests.support.builders import HERE, PAIR, PG1, PG2, gone, healthy, sender, streaming
from tests.support.reported import reported
from tests.support.unattended import detached_standby, on_host, primary, standby

NO_PROOF = EffectFailed("no_proof", Evidence("its host did not answer"), "power it off")


def icon(status):
    return re.search(r'class="mark (\w*)"', page([ClusterOnPage(status)], []))[1]


def row(status, node):
    columns = node_columns([status])
    return dict(zip(columns, node_row(node, status["nodes"][node], columns), strict=True))


def blocked():
    return reported(PAIR, GateState.NONE).loses_primary_host().answered(Fence, NO_PROOF)


@pytest.mark.parametrize(
    ("setting", "senders", "hang"),
    [
        ("pg2", (), True),
        ("ANY 2 (pg2, pg3)", (sender(PG2, "quorum"),), True),
        ("pg2", (sender(PG2, "sync"),), False),
        ("pg2", (sender(PG2, ""),), False),
    ],
    ids=["no standby", "one of two", "enough", "state not readable"],
)
def test_too_few_synchronous_standbys_is_an_outage_before_any_commit_waits(setting, senders, hang):
    cluster = reported(PAIR)
    for _ in range(4):
        cluster.sees(on_host(healthy(sync=setting, senders=senders)), standby())
    status = cluster.status()
    assert status["headline"][0].startswith("Commits hang: ") is hang
    assert ("Writes have been down for 3 s." in status["headline"][0]) is hang
    assert ("set synchronous_standby_names" in status_screen(status)) is hang
    assert (icon(status) == "bad") is hang
    assert cluster.metric("commits_hang") == hang


def test_standby_that_is_down_is_in_the_headline_and_amber():
    status = reported(PAIR).sees(primary(), gone()).status()
    assert status["headline"][0].startswith("pg1 is the primary. The standby pg2 is down.")
    assert icon(status) == "warn"
    assert (row(status, "pg2")["ROLE"], row(status, "pg2")["LSN"]) == ("was standby", "")


def test_block_is_reported_during_its_retry():
    cluster = blocked()
    advice = cluster.status()["blocked"]["advice"]
    cluster.loses_primary_host(3)
    assert isinstance(cluster.state, Fencing)
    status = cluster.status()
    assert status["headline"][0].startswith("Blocked: ")
    assert status["blocked"]["advice"].partition(" --")[0] == advice.partition(" --")[0]
    assert "failoverd is blocked, and is retrying now." in status_screen(status)
    assert cluster.metric("blocked", reason="no_fence_proof") == 1
    assert status["state"] == "blocked"
    assert cluster.metric("state", state="blocked") == 1
    assert not is_blocked(status), "a command must wait for the result of the retry"
    cluster.answered(Fence, NO_PROOF).loses_primary_host(8)
    assert cluster.status()["headline"][0].startswith("Needs you: "), "a retry keeps the clock"


def test_report_and_history_show_a_block_until_the_failover_continues():
    cluster = blocked().loses_primary_host(3)

    def incident():
        number = cluster.machine.epoch
        return "main", number, [(record.at, record.entry) for record in cluster.happened[number]]

    title, _, opening, *_ = markdown(*incident()).splitlines()
    assert title.endswith(": blocked")
    assert opening.startswith("Blocked: ")
    assert history_row(summary(*incident()))[1].startswith("blocked: ")
    cluster.fenced(kind=ProofKind.POWERED_OFF)
    assert history_row(summary(*incident()))[1].startswith("in progress: ")


def test_block_ends_when_a_retry_succeeds():
    cluster = blocked().loses_primary_host(3).fenced(kind=ProofKind.POWERED_OFF)
    assert cluster.status()["blocked"] is None
    assert cluster.metric("blocked", reason="no_fence_proof") == 0


def test_blocked_page_has_an_outage_clock_and_a_command_to_copy():
    text = page([ClusterOnPage(blocked().status())], [])
    assert "No write has been seen for 5 s." in text
    assert 'class="command" tabindex="0">failoverd confirm-fenced pg1' in text


def test_standby_of_a_lost_host_is_not_shown_as_streaming_and_up_to_date():
    status = reported(PAIR).sees(gone(), streaming(age=30, reach=Outcome.TIMED_OUT)).status()
    cells = row(status, "pg2")
    assert [cells[name] for name in ("STATE", "LAG", "REPLAY LAG", "SYNC")] == [
        "waiting for pg1", "?", "?", "?",
    ]  # fmt: skip
    assert "up to date" not in topology(status)
    assert "wire broken" in topology(status)


def test_table_shows_position_lag_sync_state_version_and_pending_restart():
    behind = streaming(1024, replayed_lsn=Lsn(HERE - 4096), pending_restart=("shared_buffers",))
    cluster = reported(PAIR)
    assert "PENDING RESTART" not in node_columns([cluster.status()])
    cluster.sees(healthy(sync="pg2", senders=(sender(PG2, "sync"),)), behind)
    assert list(row(cluster.status(), "pg2").values())[2:] == [
        "standby", "streaming", "1", str(Lsn(HERE - 1024)), "1 kB", "4 kB", "sync", "16.4",
        "shared_buffers",
    ]  # fmt: skip


def test_table_hides_the_values_of_an_old_probe():
    cluster = reported(PAIR)
    cluster.at += 60
    cells = row(cluster.status(), "pg2")
    assert (cells["STATE"], cells["LSN"], cells["LAG"]) == ("last probed 60 s ago", "", "")


def test_chart_marks_the_outage_and_starts_when_the_daemon_did():
    cluster = reported(replace(PAIR, restart=False))
    hours = RecentHours(Instant(cluster.at))

    def chart():
        hours.probed(cluster.machine.view.report(PG1), cluster.machine)
        return last_hours(hours.document(cluster.now), cluster.status(), [])

    assert 'class="outage"' not in chart()
    assert 'class="reign" x="289.0"' in chart()
    cluster.sees(gone(), detached_standby(reach=Outcome.TIMED_OUT))
    assert 'class="outage"' in chart()
    assert ">writes were down</text>" in chart()

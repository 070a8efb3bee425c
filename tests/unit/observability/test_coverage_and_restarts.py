"""Coverage, restarts and start gates in the status, history, metrics and notifications."""

from dataclasses import replace

import pytest
from structlog.testing import capture_logs

from failoverd.cli.status import status_screen
from failoverd.core.facts.cluster import GateState
from failoverd.core.facts.evidence import Evidence, ProofKind
from failoverd.core.policy import OnCrash
from failoverd.core.state.effects import Restart
from failoverd.core.state.results import NOT_STARTED, EffectFailed, Restarted
from failoverd.daemon.notifications.notices import restart_notices
from failoverd.observability import log
from failoverd.observability.headline import headline
from failoverd.observability.history import Incidents
from tests.support.builders import PAIR, WORDS, gone
from tests.support.reported import Reported, reported
from tests.support.unattended import (
    UNATTENDED,
    detached_standby,
    down_primary,
    down_standby,
    primary,
    standby,
)

FATAL = "FATAL: could not access the lock file"


def notices(cluster):
    return [
        document
        for _, record in cluster.journal
        for document in restart_notices("main", record.machine, record.entry, None, record.at)
    ]


def test_cluster_as_installed_covers_both_faults():
    cluster = reported()
    assert cluster.status()["headline"] == (
        "All is well: pg1 is the primary.",
        "If pg1 crashed or its host were lost, pg2 would take over. A failover can lose commits.",
    )
    assert cluster.metric("covered", fault="host_loss") == 1
    assert cluster.status()["nodes"]["pg1"]["start_gate"] == "closed"


def test_cluster_without_host_loss_fencing_is_healthy_but_shows_the_gap():
    cluster = reported(PAIR)
    now, forecast = cluster.status()["headline"]
    assert now.startswith("All is well")
    assert "fencing.ladder has no dead-man switch or fence agent. " in forecast
    assert cluster.metric("covered", fault="host_loss") == 0
    assert cluster.metric("coverage_configured", fault="host_loss") == 0


def test_headline_is_not_all_is_well_while_the_dead_man_switch_is_unarmed():
    cluster = reported(replace(UNATTENDED, max_unseen_writes_s=0.5))
    status = cluster.status()
    assert "All is well" not in status["headline"][0]
    assert "the dead-man switch is not armed" in status["headline"][1]
    assert [fault["action"] for fault in status["coverage"].values()] == ["failover", "wait"]
    assert cluster.metric("covered", fault="host_loss") == 0
    assert cluster.metric("coverage_configured", fault="host_loss") == 1


def test_switch_that_is_being_armed_raises_no_alarm():
    cluster = Reported(UNATTENDED)
    for _ in range(3):
        cluster.sees(primary(GateState.CLOSED), standby(GateState.CLOSED)).set_gates()
    lines = status_screen(cluster.status()).splitlines()
    assert lines[0].endswith("Protection against a lost host starts in a few seconds.")
    assert [line for line in lines if "dead-man switch" in line] == [lines[1]]
    assert cluster.metric("covered", fault="host_loss") == 0


def test_status_does_not_repeat_that_no_standby_can_take_over():
    cluster = Reported(UNATTENDED)
    for _ in range(3):
        cluster.sees(primary(GateState.CLOSED), down_standby()).set_gates()
    screen = status_screen(cluster.status())
    assert ("no standby would take over" in screen, "not armed" in screen) == (True, False)


async def test_restarted_standby_is_shown_counted_and_listed(tmp_path):
    cluster = reported(PAIR).sees(primary(), down_standby())
    assert "pg2 is being restarted." in cluster.status()["headline"][0]
    assert "Starting pg2, because it crashed." in cluster.reads()["status"]
    cluster.answered(Restart, Restarted(evidence=WORDS)).sees(primary(), standby())
    journal = await cluster.written_to(tmp_path)
    (row,) = Incidents(journal).listed("main")
    journal.close()
    assert (row["outcome"], row["restarted"]) == ("standby_restarted", ["pg2"])
    assert cluster.metric("restarts_total", node="pg2", role="standby") == 1
    assert notices(cluster) == []


def test_status_names_the_cooldown_that_turns_a_failover_into_a_restart():
    cluster = reported(PAIR)
    assert headline(cluster.status(), cluster.now.wall)[1] == []
    cluster.machine = replace(cluster.machine, last_confirmed=cluster.now.wall)
    (_, forecast), details = headline(cluster.status(), cluster.now.wall)
    assert forecast.startswith("If pg1 crashed, it would be restarted.")
    assert details[-1] == "The cooldown lasts another 10 min. To end it: failoverd ack"


@pytest.mark.parametrize("host_replies_first", [True, False])
def test_restarted_primary_is_not_a_false_alarm(host_replies_first):
    cluster = reported(replace(PAIR, on_crash=OnCrash.RESTART))
    assert cluster.status()["headline"][1].startswith("If pg1 crashed, it would be restarted.")
    for _ in range(2):
        cluster.sees(down_primary(), detached_standby(), after=0.25)
    if host_replies_first:
        cluster.answered(Restart, Restarted(evidence=WORDS))
    cluster.sees(primary(), standby())
    _, row = cluster.reads()["history"].splitlines()
    assert "pg1 restarted as the primary" in row
    assert [document["kind"] for document in notices(cluster)] == ["restarted"]
    assert cluster.metric("restarts_total", node="pg1", role="primary") == 1


def test_refused_restart_gives_the_reason():
    cluster = reported(replace(PAIR, restart=False)).sees(primary(), down_standby())
    assert "pg2 is not restarted: failover.restart is false" in cluster.reads()["status"]


def test_start_that_a_probe_sees_first_is_not_shown_as_refused():
    cluster = reported(replace(PAIR, on_crash=OnCrash.RESTART))
    for _ in range(2):
        cluster.sees(down_primary(), detached_standby(), after=0.25)
    cluster.sees(primary(), standby()).sees(primary(), standby())
    assert cluster.machine.restarts["pg1"].phase == "started"
    assert "is not restarted" not in cluster.reads()["status"]


def test_giving_up_quotes_the_server_log_everywhere():
    cluster = reported(PAIR)
    for _ in range(3):
        assert cluster.metric("restart_given_up", node="pg2") == 0
        cluster.sees(primary(), down_standby(), after=1.5)
        cluster.answered(Restart, EffectFailed(NOT_STARTED, Evidence(FATAL)))
    output, (notice,) = cluster.reads(), notices(cluster)
    assert "pg2 does not start" in output["status"].splitlines()[0]
    assert "gave up restarting pg2" in output["history"]
    assert "Try again: failoverd ack" in output["status"]
    assert all(FATAL in text for text in (output["status"], output["report"], notice["sentence"]))
    assert notice["kind"] == "restart_failed"
    with capture_logs() as lines:
        log.step_logged("main", cluster.machine, cluster.step_report)
    assert [(line["log_level"], FATAL in line["event"]) for line in lines] == [
        ("warning", True),
        ("error", True),
    ]
    assert cluster.metric("restart_given_up", node="pg2") == 1
    assert cluster.metric("restarts_total", node="pg2", role="standby") == 0


@pytest.mark.parametrize(
    ("gate", "held_by", "warning"),
    [
        (GateState.CLOSED, "start_gate", "its start gate was last seen closed"),
        (GateState.NONE, "nothing", "it can start as a second primary when its host boots"),
    ],
)
def test_powered_off_primary_counts_as_held_down_only_with_a_closed_gate(gate, held_by, warning):
    cluster = reported(PAIR, gate).loses_primary_host().promotes_pg2(kind=ProofKind.POWERED_OFF)
    output = cluster.reads()
    assert cluster.status()["nodes"]["pg1"]["held_by"] == held_by
    assert warning in output["status"]
    assert warning in output["report"]


def test_stopped_primary_is_held_by_its_standby_signal():
    cluster = reported(PAIR, GateState.NONE)
    for _ in range(2):
        cluster.sees(down_primary(GateState.NONE), detached_standby(GateState.NONE), after=0.25)
    output = cluster.promotes_pg2().reads()
    assert "can only start as a standby" in output["report"]
    assert "second primary" not in output["status"] + output["report"]


def test_crash_loop_with_stable_starts_moves_the_counters_that_its_alert_reads():
    cluster = reported(replace(PAIR, on_crash=OnCrash.RESTART))
    for _ in range(3):
        for _ in range(2):
            cluster.sees(down_primary(), detached_standby(), after=0.25)
        cluster.answered(Restart, Restarted(evidence=WORDS))
        for _ in range(8):
            cluster.sees(primary(), standby())
    change = {"from_state": "watching", "to_state": "suspect", "trigger": "automatic"}
    assert cluster.metric("state_transitions_total", **change) == 3
    assert cluster.metric("restarts_total", node="pg1", role="primary") == 3


@pytest.mark.long
def test_status_does_not_offer_ack_beside_a_step_that_starts_the_primary():
    cluster = reported(replace(PAIR, restart_without_standbys=True))
    cluster.sees(primary(), gone()).sees(primary(), gone())
    for _ in range(40):
        if cluster.sees(down_primary(), gone(), after=1.5).asked(Restart):
            cluster.answered(Restart, EffectFailed(NOT_STARTED, Evidence(FATAL)))
    status = cluster.reads()["status"]
    assert cluster.machine.restarts["pg1"].phase == "gave_up"
    assert ("failoverd unfence pg1" in status, "failoverd ack" in status) == (True, False)

"""One rule decides that writes are down, in every state and mode."""

import re
from dataclasses import replace

import pytest

from failoverd.core.facts.cluster import GateState, Outcome
from failoverd.core.facts.commits import Activity
from failoverd.core.facts.values import WallTime
from failoverd.core.policy import Mode
from failoverd.core.state import events
from failoverd.core.state.effects import Confirm, Fence, Promote, Salvage
from failoverd.core.state.hold import HoldPurpose
from failoverd.core.state.machine import Machine
from failoverd.core.state.results import Fenced, NotConfigured, Promoted
from failoverd.core.state.rolling_restart import RestartRequest, RollingRestart, RollingStep
from failoverd.daemon.notifications.verdict_watch import VerdictWatch
from tests.support import failover_stages
from tests.support.builders import (
    HERE,
    PAIR,
    PG1,
    PG2,
    WORDS,
    cut_off,
    dead,
    gone,
    healthy,
    hung,
    look,
    proof,
    says,
    streaming,
)
from tests.support.reported import Reported, reported

POLICY = replace(PAIR, restart=False)


def pair(**policy):
    return reported(replace(POLICY, **policy), GateState.NONE)


def polled(cluster, seconds, *nodes):
    for _ in range(seconds):
        cluster.sees(*nodes)
    return cluster


def pages(cluster):
    """Return whether the alert's metric is set, after checking that the status agrees."""
    status = cluster.status()
    is_down = "writes_down" in [problem["kind"] for problem in status["verdict"]["problems"]]
    assert cluster.metric("problem", kind="writes_down") == is_down
    if is_down:
        assert status["verdict"]["level"] == "critical"
        assert status["write_outage"]["sentence"] in status["headline"][0]
    return is_down


def with_looks(node, **outcomes):
    def changed(name, at):
        return replace(node(name, at), **{k: look(value, at) for k, value in outcomes.items()})

    return changed


def paused(for_s=None, **more):
    cluster = pair()
    until = None if for_s is None else WallTime(cluster.now.wall + for_s)
    return cluster.told(events.OperatorPause("ann", until, **more))


def in_stage(name):
    def cluster():
        daemon = getattr(failover_stages, name)()
        return Reported(daemon.policy, daemon.machine, daemon.at).wakes(0)

    return cluster


SITUATIONS = {
    "automatic": pair,
    "manual": lambda: pair(mode=Mode.MANUAL),
    "observe": lambda: pair(mode=Mode.OBSERVE),
    "paused": paused,
    "paused for an hour": lambda: paused(3600),
    "restarted daemon": lambda: pair().restarted(),
    "lost journal": lambda: Reported(POLICY, Machine()).wakes(0),
    **{
        name: in_stage(name)
        for name in ("blocked_without_proof", "electing", "salvaging", "promoting", "confirming")
    },
}
FAULTS = {
    "crash": (dead(), cut_off()),
    "lost host": (gone(), cut_off()),
    "crash without a standby": (dead(), gone()),
    "nothing answers": (gone(), gone()),
    "hang": (hung(), cut_off()),
    "shutdown": (says(Outcome.SHUTTING_DOWN), streaming()),
    "smart shutdown": (with_looks(healthy(), fresh=Outcome.SHUTTING_DOWN), streaming()),
    "crash recovery": (says(Outcome.STARTING_UP), cut_off()),
    "every node in recovery": (cut_off(), cut_off()),
    "read-only": (healthy(read_only=True), streaming()),
    "failing write check": (with_looks(healthy(), write=Outcome.FAILING), streaming()),
    "hanging commits": (healthy(sync="pg2"), gone()),
}


@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize("situation", SITUATIONS)
@pytest.mark.long
@pytest.mark.sampled(4)
def test_writes_are_down_after_15_s_without_evidence(situation, fault):
    cluster = polled(SITUATIONS[situation](), 14, *FAULTS[fault])
    assert cluster.metric("problem", kind="writes_down") == 0
    assert pages(polled(cluster, 2, *FAULTS[fault]))
    assert cluster.status()["writes_down_s"] >= 14


def test_outage_ends_with_the_first_evidence():
    cluster = polled(paused(), 20, dead(), cut_off())
    assert "Writes have been down for 19 s." in cluster.status()["headline"][0]
    assert not pages(cluster.sees(healthy(), streaming()))
    assert cluster.status()["write_outage"] is None


@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize("situation", ["automatic", "manual", "paused"])
@pytest.mark.long
@pytest.mark.sampled(4)
def test_outage_is_notified_once_and_within_16_s(situation, fault):
    cluster, watch, notified = SITUATIONS[situation](), VerdictWatch(), []
    for second in range(-14, 50):
        cluster.sees(*(FAULTS[fault] if second > 0 else (healthy(), streaming())))
        if (
            watch.has_changed(cluster.metrics.clusters["main"].health.verdict, cluster.at)
            and second > 0
        ):
            notified.append((second, pages(cluster)))
    assert notified in ([(15, True)], [(16, True)])


@pytest.mark.parametrize(
    "primary",
    [
        with_looks(healthy(), write=Outcome.NOT_TRIED),
        with_looks(healthy(), fresh=Outcome.TOO_MANY_CONNECTIONS),
    ],
    ids=["no write check", "only the write check"],
)
def test_primary_that_serves_or_commits_is_evidence(primary):
    assert not pages(polled(pair(), 20, primary, streaming()))


def test_node_that_was_promoted_by_hand_is_evidence():
    assert not pages(polled(paused(), 20, dead(), healthy(timeline=2)))


def test_long_polling_interval_is_no_outage():
    assert not pages(pair(interval_s=20.0).wakes(19))


def test_new_wal_on_a_standby_is_evidence_while_the_primary_is_out_of_sight():
    cluster = pair()
    for second in range(1, 20):
        cluster.sees(gone(), streaming(-second * 100, reach=Outcome.OK))
    assert not pages(cluster)


def test_new_wal_on_a_standby_is_evidence_while_one_poll_of_the_primary_lasts():
    cluster = pair()
    last_report = cluster.machine.primary_report
    for second in range(1, 30):
        cluster.sees(lambda *_: last_report, streaming(-second * 100))
        assert not pages(cluster)


def test_standby_that_only_catches_up_is_no_evidence():
    cluster = paused().sees(healthy(HERE + 9000), streaming())
    for second in range(1, 20):
        cluster.sees(gone(), streaming(-second * 100))
    assert pages(cluster)


def test_idle_primary_that_a_standby_hears_is_called_alive():
    cluster = polled(pair(), 20, gone(), streaming(reach=Outcome.OK))
    status = cluster.status()
    assert pages(cluster)
    assert status["headline"][0].endswith(
        "pg2 can still reach pg1. Writes have been unverified for 20 s."
    )
    assert status["writes_down_s"] is None


def test_time_out_of_sight_is_not_claimed_as_downtime():
    cluster = polled(polled(paused(), 60, gone(), gone()), 3, dead(), cut_off())
    assert "No write has been seen for 63 s." in cluster.status()["headline"][0]


def test_short_time_out_of_sight_counts_as_time_without_a_write():
    cluster = polled(polled(paused(), 10, gone(), gone()), 10, gone(), cut_off())
    assert "No write has been seen for 20 s." in cluster.status()["headline"][0]


@pytest.mark.parametrize("first", ["lost host", "nothing answers", "hang", "smart shutdown"])
@pytest.mark.long
def test_stated_length_of_an_outage_never_shrinks(first):
    cluster, stated = paused().sees(healthy(), streaming()), []
    for fault in [first] * 5 + ["crash"] * 3 + ["nothing answers"] * 4 + ["crash"] * 3:
        outage = cluster.sees(*FAULTS[fault]).status()["write_outage"]
        stated += map(int, re.findall(r"(\d+) s", outage["sentence"] if outage else ""))
    assert stated and stated == sorted(stated)


def test_new_daemon_states_only_a_lower_bound_until_it_has_seen_a_write():
    cluster = Reported(POLICY, paused().restarted(away_s=13).machine, 200.0)
    assert "down for at least 2 s." in polled(cluster, 3, dead(), cut_off()).status()["headline"][0]
    polled(cluster.sees(healthy(), streaming()), 3, dead(), cut_off())
    assert "down for 2 s." in cluster.status()["headline"][0]


def test_maintenance_excuses_an_outage_for_as_long_as_it_was_announced():
    cluster = polled(paused(30, is_maintenance=True), 20, dead(), gone())
    assert not pages(cluster)
    assert not pages(polled(cluster.restarted(), 9, dead(), gone()))
    assert pages(polled(cluster, 1, dead(), gone()))


def test_pause_that_replaces_maintenance_excuses_nothing():
    cluster = polled(paused(3600, is_maintenance=True), 20, dead(), cut_off())
    assert pages(cluster.told(events.OperatorPause("ann", WallTime(cluster.now.wall + 3600))))


def test_hold_excuses_an_outage_until_it_ends():
    cluster = pair().told(events.OperatorHolds("ann", PG1, HoldPurpose.RESTORE))
    assert not pages(polled(cluster, 30, dead(), cut_off()))
    assert cluster.status()["write_outage"]["excused_by"] == "hold"
    cluster.machine = replace(cluster.machine, hold=None)
    assert pages(cluster.sees(dead(), cut_off()))


def test_restart_in_place_excuses_an_outage_until_its_timeout():
    cluster = polled(paused(), 20, dead(), cut_off())
    plan = RollingRestart(1, "ann", RestartRequest(), PG1, (PG1,), step=RollingStep.RESTARTING)
    for left_s, excuse in ((1, "rolling_restart"), (0, None)):
        timed = replace(plan, until=WallTime(cluster.now.wall + left_s))
        cluster.machine = replace(cluster.machine, rolling_restart=timed)
        assert cluster.status()["write_outage"]["excused_by"] == excuse


def test_switchover_excuses_an_outage_unless_it_is_blocked():
    cluster = polled(in_stage("electing")(), 20, dead(), cut_off())
    blocked = polled(in_stage("blocked_without_proof")(), 20, dead(), cut_off())
    for daemon, excuse in ((cluster, "switchover"), (blocked, None)):
        incident = replace(daemon.machine.incident, trigger=events.Trigger.SWITCHOVER)
        daemon.machine = replace(daemon.machine, incident=incident)
        assert daemon.status()["write_outage"]["excused_by"] == excuse


def test_wal_of_old_sessions_is_no_evidence_while_every_new_session_fails():
    cluster = pair()
    for second in range(1, 18):
        cluster.sees(says(Outcome.FAILING), streaming(-1000 * second, age=-0.5))
    assert pages(cluster)
    assert "for new sessions" in cluster.status()["headline"][0]
    assert cluster.status()["nodes"]["pg2"]["upstream_is_up"]


def test_primary_whose_logins_hang_is_down_only_for_new_sessions():
    def replaying(name, at):
        return streaming(age=-0.5, activity=Activity(at - 1, 30, 0, 8192, None))(name, at)

    assert "for new sessions" in polled(pair(), 17, hung(), replaying).status()["headline"][0]


def test_new_primary_that_is_lost_before_its_confirmation_arrives_counts_from_the_test_write():
    cluster = polled(pair(), 2, dead(), cut_off())
    cluster.answered(Fence, Fenced(proof(cluster.at, epoch=cluster.machine.epoch)))
    cluster.froze({PG2: HERE})
    if cluster.asked(Salvage):
        cluster.answered(Salvage, NotConfigured(WORDS))
    polled(cluster.answered(Promote, Promoted(WORDS)), 7, dead(), gone())
    polled(cluster.answered(Confirm, failover_stages.CONFIRMED), 9, dead(), gone())
    assert pages(cluster)
    assert "for 16 s" in cluster.status()["headline"][0]
    assert cluster.status()["nodes"]["pg2"]["last_role"] == "primary"


STRADDLING = with_looks(healthy(), held=Outcome.LOST, fresh=Outcome.REFUSED)


def straddling(name, at):
    """Describe a primary that refused failoverd, and whose host then showed it running."""
    return replace(STRADDLING(name, at), server=None)


@pytest.mark.parametrize("outage_s", [0, 20])
def test_partition_is_claimed_only_after_more_rounds_than_a_start_can_straddle(outage_s):
    cluster = polled(pair(mode=Mode.MANUAL), outage_s, dead(), cut_off())
    nodes = straddling, cut_off(reach=Outcome.REJECTED)
    for _ in range(2):
        status = cluster.sees(*nodes).status()
        assert (status["diagnosis"], status["next_steps"]) == ("partitioned", [])
        assert status["sentence"] == "pg1 did not answer the last probe."
        assert status["headline"][0].startswith(status["sentence"])
        assert status["last_probe"] == "pg1 did not answer."
        assert pages(cluster) == bool(outage_s)
    status = cluster.sees(*nodes).status()
    assert "pg1 is alive; failoverd cannot reach pg1." in status["headline"][0]
    assert [step["action"] for step in status["next_steps"]] == ["repair_access"]


def test_straddling_rounds_do_not_add_up():
    cluster = pair(mode=Mode.MANUAL)
    for _ in range(4):
        status = cluster.sees(straddling, cut_off(reach=Outcome.REJECTED)).status()
        assert "alive" not in status["headline"][0]
        cluster.sees(healthy(), streaming())

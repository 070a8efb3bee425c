"""The status document describes the cluster and contains no secrets."""

import json
from dataclasses import replace

import pytest

from failoverd.cli.status import status_screen
from failoverd.core.diagnosis.diagnosis import Diagnosis
from failoverd.core.facts.cluster import LOCK_NOT_AVAILABLE, UNANSWERED, ClusterView, Outcome
from failoverd.core.facts.dead_man import FIRED
from failoverd.core.facts.evidence import Evidence
from failoverd.core.policy import Mode
from failoverd.core.state.events import (
    OperatorFailover,
    OperatorHolds,
    OperatorPause,
    Replied,
    Trigger,
)
from failoverd.core.state.hold import HoldPurpose
from failoverd.core.state.jobs import Job, NodeJob
from failoverd.core.state.machine import Machine
from failoverd.core.state.results import EffectFailed
from failoverd.core.state.states import Suspect
from failoverd.core.wanted_effects import effects_of_state
from failoverd.observability import log
from failoverd.observability.status_document import status_document
from tests.support.builders import PAIR, PG1, cut_off, gone, healthy, says, streaming, watching
from tests.support.incident_teller import Teller
from tests.support.reported import reported
from tests.support.scripted_failover import PG2, POLICY, Story, dead, failover, well
from tests.support.unattended import down_primary, primary


def shown(story):
    return status_document("main", story.machine, story.now, story.policy)


def test_status_of_healthy_cluster():
    page = shown(Story().all_well())
    assert page["state"] == "watching"
    assert page["sentence"] == "pg1 is the primary, on timeline 1."
    assert page["diagnosis"] == "healthy"
    assert page["primary"] == "pg1"
    assert page["blocked"] is None
    assert page["incident"] is None
    assert page["outlook"]["would"] == "stop pg1 and promote pg2"
    assert not page["outlook"]["obstacles"]
    assert page["nodes"]["pg1"]["role"] == "primary"
    assert page["nodes"]["pg2"]["lsn"] == "0/3000148"
    assert page["nodes"]["pg2"]["lag_bytes"] == 0
    assert page["nodes"]["pg2"]["receiver"] == "streaming"


def test_status_before_first_probe_has_unknown_roles():
    page = status_document("main", Machine(), Story().now, POLICY)
    assert page["state"] == "starting"
    assert page["primary"] is None
    assert page["nodes"]["pg2"]["role"] == "unknown"
    assert page["nodes"]["pg2"]["seen_s_ago"] is None


def test_status_contains_no_password_at_any_failover_step():
    story = failover()
    for _, _, after, _, now in story.steps:
        text = json.dumps(status_document("main", after, now, story.policy))
        assert "hunter2" not in text


def test_status_during_failover_has_incident():
    page = shown(Story().all_well().primary_dies())
    assert page["state"] == "fencing"
    incident = {"epoch": 1, "trigger": "automatic", "diagnosis": "crashed", "by": ""}
    assert page["incident"] == incident


def test_status_after_failover_shows_quarantined_old_primary_and_cooldown():
    page = shown(failover())
    assert page["primary"] == "pg2"
    assert page["nodes"]["pg1"]["job"] == "quarantined"
    assert page["cooldown_remaining_s"] == pytest.approx(600, abs=1)


def test_blocked_status_has_command_and_retry_time():
    story = Story().all_well().primary_dies()
    fence, *_ = effects_of_state(story.machine, story.policy)
    failed = EffectFailed("timed_out", Evidence("no answer"), "turn pg1 off")
    story.happens(Replied(story.machine.visit, fence, failed))
    blocked = shown(story)["blocked"]
    assert blocked["reason"] == "no_fence_proof"
    assert blocked["command"].startswith("failoverd confirm-fenced pg1 --accept-loss ")
    assert blocked["advice"] == f"turn pg1 off. Promote pg2: {blocked['command']}"
    assert blocked["retry_in_s"] > 0


def test_unreachable_node_shows_probe_outcomes():
    story = Story().all_well()
    story.sees(dead("pg1", 9, story.at), well(PG2, 9, story.at))
    node = shown(story)["nodes"]["pg1"]
    assert (node["up"], node["held"], node["fresh"]) == (False, "lost", "refused")
    assert node["detail"] == "Connection refused"


def test_age_of_last_probe_grows_without_new_probes():
    story = Story().all_well()
    story.at += 30
    assert shown(story)["nodes"]["pg1"]["seen_s_ago"] > 30


def test_primary_has_no_lag():
    assert shown(Story().all_well())["nodes"]["pg1"]["lag_bytes"] is None


def test_removed_node_is_omitted():
    story = Story().all_well()
    story.policy = replace(POLICY, nodes={"pg1": POLICY.nodes["pg1"]})
    assert set(shown(story)["nodes"]) == {"pg1"}


# A primary that is running but refuses connections.


def reading(segment):
    def node(name, at):
        report = says(Outcome.STARTING_UP)(name, at)
        facts = replace(report.host.facts, recovering=segment)
        return replace(report, host=replace(report.host, facts=facts))

    return node


def test_recovering_primary_shows_wal_file_and_elapsed_time():
    daemon = watching()
    for number in range(4):
        daemon.sees(reading(f"00000001000000000000000{number}"), streaming())
    shown = status_document("main", daemon.machine, daemon.now, PAIR)
    assert shown["diagnosis"] == "recovering"
    detail = "(replaying 000000010000000000000003) for 3 s (detection.recovery_limit is 300 s)"
    assert shown["diagnosis_detail"] == detail
    assert shown["nodes"]["pg1"]["recovering"] == "000000010000000000000003"


def refusing(seconds, policy=PAIR):
    teller = Teller(watching(policy))
    for _ in range(seconds):
        teller.daemon.sees(says(Outcome.TOO_MANY_CONNECTIONS), streaming())
    return teller.daemon


def test_primary_busy_beyond_busy_limit_logs_one_error(capfd):
    log.start_logging("info", "json")
    try:
        daemon = refusing(80)
    finally:
        log.stop_logging()
    lines = [json.loads(line) for line in capfd.readouterr().out.splitlines()]
    errors = [line["event"] for line in lines if line["level"] == "error"]
    assert len(errors) == 1
    assert "pg1 is running, but does not accept new sessions" in errors[0]
    assert "longer than detection.busy_limit" in errors[0]
    assert isinstance(daemon.state, Suspect)
    assert daemon.machine.diagnosis is Diagnosis.BUSY


def test_primary_busy_within_busy_limit_is_not_overdue():
    daemon = refusing(60)
    assert isinstance(daemon.state, Suspect)
    assert not daemon.state.overdue


@pytest.mark.parametrize("limit", [5.0, 20.0])
def test_busy_limit_comes_from_the_policy(limit):
    daemon = refusing(int(limit) + 2, replace(PAIR, busy_limit_s=limit))
    assert isinstance(daemon.state, Suspect)
    assert daemon.state.overdue
    assert daemon.machine.memory.primary == PG1


def test_old_primary_that_is_about_to_rejoin_has_no_warning_about_its_boot():
    cluster = reported().sees(primary(), gone())

    def warning(job):
        machine = cluster.machine.with_job(PG2, job)
        document = status_document("main", machine, cluster.now, cluster.policy)
        return document["nodes"]["pg2"]["boot_warning"]

    assert "start gate" in warning(NodeJob(Job.QUARANTINED, 1))
    assert not warning(NodeJob(Job.QUARANTINED, 1, rejoin_at=cluster.at + 60))
    assert not warning(NodeJob(Job.QUARANTINED, 1, was_shut_down=True))


def test_fenced_node_has_no_warning_about_its_boot_before_it_is_probed():
    cluster = reported()
    fenced = cluster.machine.with_job(PG2, NodeJob(Job.QUARANTINED, 1))
    machine = replace(fenced, view=ClusterView({}))
    document = status_document("main", machine, cluster.now, cluster.policy)
    assert not document["nodes"]["pg2"]["boot_warning"]


def test_outlook_gives_a_code_for_each_rule_that_blocks_a_failover():
    daemon = watching(replace(PAIR, mode=Mode.MANUAL)).told(OperatorPause("ann"))
    outlook = status_document("main", daemon.machine, daemon.now, daemon.policy)["outlook"]
    assert outlook["rules"] == ["paused", "mode"]
    assert len(outlook["obstacles"]) == 2


def last_probe(daemon):
    screen = status_screen(status_document("main", daemon.machine, daemon.now, daemon.policy))
    return next(line for line in screen.splitlines() if line.startswith("Last probe: "))


def test_status_describes_the_last_probe_in_words_and_names_only_a_limit_that_applies():
    daemon = refusing(4)
    assert "pg1 is running, but does not accept new sessions" in last_probe(daemon)
    assert last_probe(daemon).endswith("for 3 s (detection.busy_limit is 60 s).")
    daemon.sees(gone(), gone())
    assert last_probe(daemon).startswith(
        "Last probe: pg1 cannot be assessed: failoverd cannot reach"
    )
    assert "busy_limit" not in last_probe(daemon)


@pytest.mark.parametrize(
    ("outcome", "code", "is_slow"),
    [(Outcome.REJECTED, LOCK_NOT_AVAILABLE, False), (Outcome.TIMED_OUT, UNANSWERED, True)],
    ids=["lock", "slow"],
)
def test_status_counts_down_to_no_limit_while_logins_only_wait(outcome, code, is_slow):
    def waiting(name, at):
        report = healthy()(name, at)
        fresh = replace(report.fresh, outcome=outcome, code=code)
        return replace(report, fresh=fresh, is_slow=is_slow)

    daemon = watching()
    for _ in range(4):
        daemon.sees(waiting, streaming())
    assert daemon.machine.diagnosis is Diagnosis.BUSY
    assert last_probe(daemon).endswith(" for 3 s.")


@pytest.mark.parametrize(
    ("node", "text"),
    [
        (down_primary(), "pg1 has crashed."),
        (down_primary(dead_man=FIRED), "pg1 was stopped by its dead-man switch."),
        (down_primary(is_restoring=True), "pg1 is down, and is being restored from a backup."),
    ],
)
def test_last_probe_names_a_crash_only_if_nothing_else_explains_the_stop(node, text):
    assert last_probe(watching().sees(node, cut_off())) == f"Last probe: {text}"


def test_last_probe_does_not_call_a_restore_or_a_fence_a_crash():
    restoring = watching().told(OperatorHolds("ann", PG1, HoldPurpose.RESTORE))
    fencing = watching().told(OperatorFailover(Trigger.COMMAND, "ann"))
    for daemon in restoring, fencing:
        assert last_probe(daemon.sees(down_primary(), cut_off())) == "Last probe: pg1 is down."

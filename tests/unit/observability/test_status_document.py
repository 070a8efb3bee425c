"""What is shown of a cluster: everything that helps, and no secret."""

from __future__ import annotations

import json
from dataclasses import replace

import pytest

from failoverd.core.diagnosis.diagnosis import Diagnosis
from failoverd.core.facts.cluster import Evidence, Outcome
from failoverd.core.state.events import Replied
from failoverd.core.state.machine import Machine
from failoverd.core.state.results import EffectFailed
from failoverd.core.state.states import Suspect
from failoverd.core.wanted_effects import effects_of_state
from failoverd.observability import log
from failoverd.observability.status_document import status_document
from tests.support.builders import PAIR, PG1, says, streaming, watching
from tests.support.incident_teller import Teller
from tests.support.scripted_failover import PG2, POLICY, Story, dead, failover, well


def shown(story):
    return status_document("main", story.machine, story.now, story.policy)


def test_a_healthy_cluster_on_one_page():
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


def test_before_anything_was_seen_there_is_a_page_too():
    page = status_document("main", Machine(), Story().now, POLICY)
    assert page["state"] == "starting"
    assert page["primary"] is None
    assert page["nodes"]["pg2"]["role"] == "unknown"
    assert page["nodes"]["pg2"]["seen_s_ago"] is None


def test_every_step_of_a_failover_can_be_shown_without_a_secret():
    story = failover()
    for _, _, after, _, now in story.steps:
        text = json.dumps(status_document("main", after, now, story.policy))
        assert "hunter2" not in text


def test_in_a_failover_its_number_and_its_reason_are_shown():
    page = shown(Story().all_well().primary_dies())
    assert page["state"] == "fencing"
    incident = {"epoch": 1, "trigger": "automatic", "diagnosis": "crashed", "by": ""}
    assert page["incident"] == incident


def test_after_it_the_old_primary_waits_to_be_rebuilt():
    page = shown(failover())
    assert page["primary"] == "pg2"
    assert page["nodes"]["pg1"]["job"] == "quarantined"
    assert page["cooldown_remaining_s"] == pytest.approx(600, abs=1)


def test_what_blocks_is_shown_with_what_to_type_and_when_it_is_asked_again():
    story = Story().all_well().primary_dies()
    fence, *_ = effects_of_state(story.machine)
    failed = EffectFailed("timed_out", Evidence("no answer"), "turn pg1 off")
    story.happens(Replied(story.machine.visit, fence, failed))
    blocked = shown(story)["blocked"]
    assert blocked["reason"] == "no_fence_proof"
    assert blocked["command"].startswith("failoverd confirm-fenced pg1 --accept-loss ")
    assert blocked["advice"] == f"turn pg1 off, then: {blocked['command']}"
    assert blocked["retry_in_s"] > 0


def test_a_node_that_does_not_answer_says_how():
    story = Story().all_well()
    story.sees(dead("pg1", 9, story.at), well(PG2, 9, story.at))
    node = shown(story)["nodes"]["pg1"]
    assert (node["up"], node["held"], node["fresh"]) == (False, "lost", "refused")
    assert node["detail"] == "Connection refused"


def test_the_age_of_what_is_shown_grows_while_nothing_new_is_seen():
    story = Story().all_well()
    story.at += 30
    assert shown(story)["nodes"]["pg1"]["seen_s_ago"] > 30


def test_a_primary_is_not_behind_itself():
    assert shown(Story().all_well())["nodes"]["pg1"]["lag_bytes"] is None


def test_a_node_that_left_the_configuration_is_not_shown():
    story = Story().all_well()
    story.policy = replace(POLICY, nodes={"pg1": POLICY.nodes["pg1"]})
    assert set(shown(story)["nodes"]) == {"pg1"}


# Alive but refusing: what was heard, how far it has come, and when somebody must look.


def reading(segment):
    def node(name, at):
        said = says(Outcome.STARTING_UP)(name, at)
        facts = replace(said.host.facts, recovering=segment)
        return replace(said, host=replace(said.host, facts=facts))

    return node


def test_a_recovery_is_shown_with_the_wal_file_that_it_reads_and_how_much_of_its_limit_is_spent():
    daemon = watching()
    for number in range(4):
        daemon.sees(reading(f"00000001000000000000000{number}"), streaming())
    shown = status_document("main", daemon.machine, daemon.now, PAIR)
    assert shown["diagnosis"] == "recovering"
    detail = "(it reads 000000010000000000000003) for 3 s (recovery_limit is 300 s)"
    assert shown["diagnosis_detail"] == detail
    assert shown["nodes"]["pg1"]["recovering"] == "000000010000000000000003"


def refusing(seconds, policy=PAIR):
    teller = Teller(watching(policy))
    for _ in range(seconds):
        teller.daemon.sees(says(Outcome.TOO_MANY_CONNECTIONS), streaming())
    return teller.daemon


def test_who_only_refuses_for_longer_than_busy_limit_is_told_once_as_an_error(capfd):
    log.start_logging("info", "json")
    try:
        daemon = refusing(80)
    finally:
        log.stop_logging()
    lines = [json.loads(line) for line in capfd.readouterr().out.splitlines()]
    errors = [line["event"] for line in lines if line["level"] == "error"]
    assert len(errors) == 1
    assert "pg1 is alive, but refuses new sessions" in errors[0]
    assert "longer than busy_limit" in errors[0]
    assert isinstance(daemon.state, Suspect)
    assert daemon.machine.diagnosis is Diagnosis.BUSY


def test_before_it_nobody_is_called():
    daemon = refusing(60)
    assert isinstance(daemon.state, Suspect)
    assert not daemon.state.overdue


@pytest.mark.parametrize("limit", [5.0, 20.0])
def test_busy_limit_is_the_policys(limit):
    daemon = refusing(int(limit) + 2, replace(PAIR, busy_limit_s=limit))
    assert isinstance(daemon.state, Suspect)
    assert daemon.state.overdue
    assert daemon.machine.memory.primary == PG1

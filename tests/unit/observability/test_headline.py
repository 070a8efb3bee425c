"""The first two lines of `failoverd status` give the situation and the forecast."""

from dataclasses import replace

import pytest

from failoverd.core.facts.cluster import SyncBypass
from failoverd.core.facts.unreplicated import Inventory, Unreplicated, UnreplicatedKind
from failoverd.core.facts.values import WallTime
from failoverd.core.readiness import decisions
from failoverd.core.readiness.fixes import here
from failoverd.core.readiness.survey import warns
from failoverd.core.state.events import Observed, OperatorPause
from failoverd.observability.headline import headline
from failoverd.observability.incident_summary import summary
from failoverd.observability.node_table import node_state
from failoverd.observability.status_document import readiness_document, status_document
from failoverd.observability.status_notes import node_notes
from tests.support.builders import PAIR, PG1, PG2, host
from tests.support.keeper import WITH_KEEPER
from tests.support.scripted_failover import Story, failover, well
from tests.support.strict_pair import STRICT, StrictPair
from tests.support.unattended import down_primary, healthy_cluster, standby

MANAGED = replace(STRICT, synchronous_strict=False)


def headline_of(story, *, after_s=0.0):
    entries = [(now.wall, entry) for *_, entry, now in story.steps if entry is not None]
    last = summary("main", 1, entries) if story.machine.epoch else None
    story.at += after_s
    document = status_document("main", story.machine, story.now, story.policy, last)
    now, forecast = document["headline"]
    return "\n".join([now, *document["details"]]), forecast


def test_healthy_headline_names_primary_and_candidate():
    now, forecast = headline_of(Story().all_well())
    assert now == "All is well: pg1 is the primary."
    assert forecast.startswith("If pg1 crashed, pg2 would take over. If its host were lost, no ")


def test_forecast_of_an_asynchronous_cluster_says_that_commits_can_be_lost():
    assert headline_of(Story().all_well())[1].endswith(". A failover can lose commits.")


def second_line(policy=STRICT, **of_primary):
    return StrictPair(policy).runs(5, **of_primary).status["headline"][1]


@pytest.mark.parametrize(
    ("policy", "setting"),
    [
        (STRICT, WITH_KEEPER),
        (MANAGED, WITH_KEEPER),
        (PAIR, "pg2"),
    ],
    ids=["strict", "managed", "own_setting"],
)
def test_forecast_of_a_protected_cluster_says_that_no_commit_is_lost(policy, setting):
    assert second_line(policy, sync=setting).endswith(". A failover would lose no commit.")


def test_forecast_promises_nothing_before_the_guarantee_is_verified():
    assert "lose" not in second_line(may_skip_wait=True)
    unverified = second_line(PAIR, sync="pg2", may_skip_wait=True)
    assert unverified.endswith(". A failover can lose commits.")


def test_forecast_names_the_roles_whose_commits_do_not_wait():
    line = second_line(sync_bypasses=(SyncBypass("loader", "", "off"),))
    assert line.endswith("can lose commits of the role loader (synchronous_commit = off).")


def test_forecast_promises_nothing_while_the_keeper_shares_a_nodes_host():
    status = StrictPair().runs(5).status
    check = warns(decisions.KEEPER_ON_NODE, "it runs on pg1", here("move it"))
    status["readiness"] = readiness_document((replace(check, name="keeper"),), (), 0.0)
    (_, forecast), _ = headline(status, WallTime(0.0))
    assert "pg2 would take over" in forecast
    assert "lose" not in forecast


@pytest.mark.parametrize(
    ("held_by", "state"), [("standby_signal", "fenced"), (None, "replaced, fence not verified")]
)
def test_node_is_shown_as_fenced_only_while_it_is_seen_unable_to_start_writable(held_by, state):
    story = failover()
    status = status_document("main", story.machine, story.now, story.policy, None)
    assert node_state({**status["nodes"]["pg1"], "held_by": held_by}) == state


def test_headline_after_failover_gives_its_age_and_data_loss():
    now, forecast = headline_of(failover(), after_s=180)
    assert now.startswith("pg2 is the primary.")
    assert "\nFailed over 3 min ago: pg1 crashed, pg2 took over" in now
    assert now.endswith("the amount of data lost is unknown.")
    assert "no standby would take over: failoverd is still probing pg1" in forecast


def test_status_has_no_step_until_the_old_primary_has_been_probed():
    story = failover()
    primary = well(PG1, 9, story.at)
    server = replace(primary.server, timeline=2)
    story.sees(replace(primary, name=PG2, server=server, last_server=server))
    policy = replace(story.policy, cooldown_s=0.0)
    status = status_document("main", story.machine, story.now, policy, None)
    assert (status["repair_steps"], status["activity"]) == ([], "Probing pg1.")


def test_last_failover_says_that_a_load_balancer_adds_to_the_outage():
    story = failover()
    assert "load balancer" not in headline_of(story)[0]
    view, report = story.machine.view, story.machine.view.report(PG2)
    probe = host(story.at)
    probe = replace(probe, facts=replace(probe.facts, is_responder_open=True))
    nodes = {**view.nodes, PG2: replace(report, host=probe)}
    story.machine = replace(story.machine, view=replace(view, nodes=nodes))
    assert "The load balancer's health checks add to that outage." in headline_of(story)[0]


def test_headline_during_failover_names_the_current_step():
    now, _ = headline_of(Story().all_well().primary_dies())
    assert now.startswith("Failing over: fencing pg1.\npg1 has crashed")


def test_previous_failover_is_hidden_during_the_next():
    entries = [(now.wall, entry) for *_, entry, now in failover().steps if entry is not None]
    last, story = {**summary("main", 1, entries), "new_primary": "pg1"}, Story().all_well()

    def details():
        return status_document("main", story.machine, story.now, story.policy, last)["details"]

    assert "Failed over" in " ".join(details())
    story.primary_dies()
    assert "Failed over" not in " ".join(details())


def test_paused_headline_names_operator_and_resume_command():
    story = Story().all_well()
    story.happens(OperatorPause("ann"))
    now, forecast = headline_of(story)
    assert now.startswith("pg1 is the primary. failoverd is paused.")
    assert "paused by ann" in now
    assert "failoverd resume" in now
    assert "no standby would take over" in forecast


@pytest.mark.parametrize(("days", "there"), [(6, True), (8, False)])
def test_headline_omits_failover_older_than_a_week(days, there):
    now, _ = headline_of(failover(), after_s=days * 86400)
    assert ("Failed over" in now) is there


@pytest.mark.parametrize(("switch", "is_quoted"), [("none", True), ("fired", False)])
def test_last_error_is_not_blamed_for_a_stop_by_the_switch(switch, is_quoted):
    down = down_primary(dead_man=switch, last_error="FATAL: no pg_hba.conf entry")
    cluster = healthy_cluster().sees(down, standby())
    status = status_document("main", cluster.machine, cluster.now, cluster.policy)
    assert bool(status["nodes"]["pg1"]["last_error"]) is is_quoted


@pytest.mark.parametrize(("switch", "is_named"), [("armed", False), ("fired", True)])
def test_status_says_that_the_switch_stopped_an_old_primary(switch, is_named):
    cluster = healthy_cluster().sees(down_primary(dead_man=switch), standby())
    machine = replace(cluster.machine, memory=replace(cluster.machine.memory, primary=PG2))
    notes = node_notes(status_document("main", machine, cluster.now, cluster.policy))
    assert ("pg1 was stopped by its dead-man switch." in notes) is is_named


def test_forecast_names_the_unlogged_rows_that_a_failover_would_lose():
    pair = StrictPair(STRICT).runs(5, sync=WITH_KEEPER)
    rows = Inventory((Unreplicated(UnreplicatedKind.UNLOGGED_TABLE, "public.staging"),))
    pair.happens(Observed(pair.machine.view, inventory=rows))
    assert pair.status["headline"][1].endswith(
        "no commit to a logged table."
        " As of the last check, the rows of the unlogged table public.staging would be lost."
    )


def test_rolled_back_incident_is_named_by_its_id():
    story = failover()
    entries = [(now.wall, entry) for *_, entry, now in story.steps if entry is not None]
    last = {**summary("main", 7, entries), "outcome": "cancelled"}
    story = Story().all_well()
    details = status_document("main", story.machine, story.now, story.policy, last)["details"]
    assert details[-1].endswith("was rolled back: see `failoverd report 7`.")

"""Every warning has a decision on whether it degrades the verdict, and the verdict follows it."""

import re
from dataclasses import replace
from pathlib import Path

import pytest

from failoverd.cli.check import _verdict_of_checks
from failoverd.cli.status import status_screen
from failoverd.core import readiness
from failoverd.core.facts.cluster import GateState
from failoverd.core.facts.maintenance import Maintenance
from failoverd.core.facts.versions import NEWEST_MAJOR
from failoverd.core.policy import DeadManPolicy
from failoverd.core.readiness import decisions
from failoverd.core.readiness.checks import NAMES, run_checks
from failoverd.core.readiness.concerns import Weight
from failoverd.core.readiness.fixes import here
from failoverd.core.readiness.rehearsal_results import LoginOutcome, LoginPurpose
from failoverd.core.readiness.survey import RungTrial, Verdict, combined, fails, warns
from failoverd.core.state.rolling_restart import RestartRequest, RollingRestart, RollingStep
from failoverd.observability.status_document import status_document
from tests.support.builders import PAIR, gone
from tests.support.concerns import declared_concerns
from tests.support.health import checked
from tests.support.readiness import (
    GB,
    checks_of,
    differs,
    finds,
    healthy,
    login_fails,
    of_host,
    of_server,
    policy,
    remembers,
    setting,
    slot,
    whole,
)
from tests.support.reported import reported
from tests.support.scripted_failover import PG1, PG2

CONCERNS = declared_concerns()
PACKAGE = Path(readiness.__file__).parent


def hazards(survey):
    return [check.hazard for check in run_checks(survey) if check.hazard]


def test_warning_cannot_be_built_without_a_concern():
    built = re.compile(r"(Check\(\s*|verdict=)Verdict\.WARN")
    files = {f.name for f in PACKAGE.parents[1].rglob("*.py") if built.search(f.read_text())}
    # Besides `warns`, only a standby's failure and a timeout become warnings.
    assert files == {"survey.py", "checks.py", "timeouts.py"}


def test_every_decision_is_used_and_belongs_to_a_check():
    source = "".join(file.read_text() for file in PACKAGE.rglob("*.py"))
    names = [name for name in vars(decisions) if name.isupper()]
    assert [name for name in names if not re.search(rf"decisions\.{name}\b", source)] == []
    assert {concern.check for concern in CONCERNS} <= set(NAMES)


def test_headlines_leave_room_in_the_first_line():
    headlines = [c.text.format(node=PG2) for c in CONCERNS if c.weight is Weight.HAZARD]
    assert [text for text in headlines if len(text.split()) > 12 or text[-1] != "."] == []


ROTATED = login_fails(PG2, LoginPurpose.RECONNECT)


@pytest.mark.parametrize(
    ("broken", "expected"),
    [
        (ROTATED, ["pg2 could not reconnect to the primary."]),
        (setting(PG1, "fsync", "off"), ["A crash of its host can corrupt pg1."]),
        (setting(PG1, "synchronous_commit", "off"), []),
        (setting(PG2, "track_activities", "off"), []),
        (
            setting(PG2, "wal_receiver_timeout", "0"),
            ["A setting of pg2 endangers replication or backups."],
        ),
        (of_host(PG2, clock_ahead_s=60.0), []),
        (of_host(PG1, wal_free_bytes=GB // 2), ["pg1 has little room for WAL."]),
    ],
)
def test_hazard_degrades_the_verdict_but_not_the_readiness(broken, expected):
    cluster = reported(PAIR, GateState.NONE)
    health = checked(cluster, run_checks(broken(healthy())))
    status = status_document("main", cluster.machine, cluster.now, PAIR, health=health)
    document = status["readiness"]
    assert document["ready"]
    assert any(check["verdict"] == "warn" for check in document["checks"])
    assert [problem["sentence"] for problem in status["verdict"]["problems"]] == expected
    assert status["verdict"]["level"] == ("degraded" if expected else "well")
    assert "pg2 would take over" in status["headline"][1]
    assert _verdict_of_checks(document) == " ".join(["No check fails.", *expected])


def test_status_shows_the_cause_and_the_fix_of_a_hazard():
    checks, cluster = (
        run_checks(setting(PG1, "fsync", "off")(healthy())),
        reported(PAIR, GateState.NONE),
    )
    health = checked(cluster, checks)
    status = status_document("main", cluster.machine, cluster.now, PAIR, health=health)
    first, step, _, cause, fix, acceptance, *_ = status_screen(status).splitlines()
    assert first == "main: pg1 is the primary. A crash of its host can corrupt pg1."
    assert cause.startswith("pg1: fsync is off")
    assert fix.startswith("  fix: psql -c 'alter system set fsync = on'")
    assert step.endswith(": failoverd check")
    assert "warning:durability" in acceptance


def test_accepted_hazard_is_still_a_warning():
    survey = replace(ROTATED(healthy()), accepted_differences=("warning:replication_login",))
    (check,) = checks_of(survey, "replication_login")
    assert (check.verdict, check.in_verdict) == (Verdict.WARN, False)
    assert hazards(replace(survey, accepted_differences=("warning:slots",)))


def test_never_promoted_standby_is_excused_only_from_hazards_of_a_primary():
    survey = ROTATED(of_host(PG2, unreadable=("core",))(healthy()))
    assert len(hazards(survey)) == 2
    nodes = {**survey.policy.nodes, PG2: replace(survey.policy.nodes[PG2], never=True)}
    survey = replace(survey, policy=replace(survey.policy, nodes=nodes))
    assert hazards(survey) == ["pg2 could not reconnect to the primary."]


def test_wal_space_near_its_threshold_does_not_flap():
    raised = frozenset({(decisions.LOW_WAL_SPACE, PG1)})
    slightly_more = of_host(PG1, wal_free_bytes=GB + GB // 10)(healthy())
    assert not hazards(slightly_more)
    assert hazards(replace(slightly_more, raised=raised))
    assert not hazards(replace(of_host(PG1, wal_free_bytes=2 * GB)(healthy()), raised=raised))


def test_caution_does_not_hide_a_hazard_of_the_same_check():
    slow = warns(decisions.KEEPER_LIMITED, "slow", here("a"))
    unusable = warns(decisions.KEEPER_UNUSABLE, "unusable", here("b"))
    both = combined([slow, unusable])
    assert (both.sentence, both.fix, both.hazard) == ("slow; unusable", "a\nb", unusable.hazard)
    assert combined([unusable, fails("broken")]).failed


def test_broken_fence_agent_is_a_hazard_unless_the_dead_man_switch_replaces_it():
    survey = finds(rungs={PG1: (RungTrial("agent", False, "no answer"),)})(healthy())
    assert hazards(policy(dead_man=None)(survey)) == [
        "pg1 could not be fenced if its host were lost."
    ]
    assert hazards(policy(dead_man=DeadManPolicy(5.0))(survey)) == []


REBOOTING = remembers(maintenance={PG2: Maintenance("host", 9e9, is_host_shutdown=True)})


def test_slot_that_fills_the_disk_is_a_hazard_unless_its_node_is_in_maintenance():
    survey = slot(active=False, retained_bytes=20 * GB)(healthy())
    assert hazards(survey) == ["An unused slot is filling the disk of pg1."]
    assert hazards(REBOOTING(survey)) == []


def test_fix_for_a_standby_that_was_shut_down_is_to_boot_it():
    survey = whole(obstacles=("no candidate",))(REBOOTING(healthy()))
    assert checks_of(survey, "failover_possible")[0].fix == "let pg2 boot again"


def test_fix_during_a_timed_pause_does_not_blame_other_checks():
    survey = whole(obstacles=("failoverd is paused",), is_paused=True)(healthy())
    assert "paused" in checks_of(survey, "failover_possible")[0].fix


def test_login_to_a_server_that_has_just_stopped_is_no_hazard():
    survey = login_fails(PG1, LoginPurpose.STREAM_AS_ROLE, outcome=LoginOutcome.UNREACHABLE)(
        healthy()
    )
    assert hazards(survey) == ["pg1 could not log in to rejoin."]
    view = replace(survey.view, nodes={**survey.view.nodes, PG2: gone()(PG2, 0.0)})
    assert hazards(replace(survey, view=view)) == []


@pytest.mark.parametrize(
    ("name", "on_primary", "on_standby", "degrades"),
    [("archive_mode", "on", "off", True), ("archive_mode", "off", "on", False),
     ("summarize_wal", "on", "off", True), ("lc_time", "C", "de_DE", False)],
)  # fmt: skip
def test_only_a_difference_that_is_known_to_do_harm_degrades(
    name, on_primary, on_standby, degrades
):
    (check,) = checks_of(differs(name, on_primary, on_standby)(healthy()), "risky_differences")
    assert (check.verdict, check.in_verdict) == (Verdict.WARN, degrades)


def test_rolling_restart_excuses_only_the_differences_that_it_causes():
    cluster = reported(PAIR, GateState.NONE)
    plan = RollingRestart(1, "ann", RestartRequest(), PG1, (PG1,), step=RollingStep.WAITING)
    machine = replace(cluster.machine, rolling_restart=plan)
    for concern, level in ((decisions.HIGHER_LIMIT, "pending"), (decisions.NO_FSYNC, "degraded")):
        check = replace(warns(concern, ""), name=concern.check, node=PG2)
        health = checked(cluster, [check])
        status = status_document("main", machine, cluster.now, PAIR, health=health)
        assert status["verdict"]["level"] == level


@pytest.mark.parametrize("major", [NEWEST_MAJOR, NEWEST_MAJOR + 1])
def test_only_an_untested_major_version_is_a_warning(major):
    checks = run_checks(of_server(PG1, version=major * 10000)(healthy()))
    assert any("tested only up to" in c.sentence for c in checks) == (major > NEWEST_MAJOR)

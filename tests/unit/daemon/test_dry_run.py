"""A dry run describes the steps of a failover without performing them."""

from dataclasses import replace
from types import SimpleNamespace

import click
import pytest
from click.testing import CliRunner

from failoverd.cli.rehearsal import tell_dry_run
from failoverd.core.facts.values import NodeName
from failoverd.core.policy import TargetPolicy
from failoverd.core.readiness.survey import Check, Verdict
from failoverd.core.state.events import OperatorFailover, OperatorSwitchover, Trigger
from failoverd.daemon.dry_run import check_warnings, dry_run_document
from tests.support.builders import HOSTS, PG2, PG3, TRIO, gone, healthy, streaming, watching
from tests.support.dry_run import nodes
from tests.support.logical_slots import COPY, KEEP, Publishing, follower, publisher


def dry_run(daemon, policy=TRIO, **order):
    command = OperatorFailover(Trigger.COMMAND, "somebody", **order)
    return dry_run_document(daemon.machine, daemon.now, policy, nodes(), command)


def test_dry_run_lists_steps_in_order_with_their_commands():
    document = dry_run(watching(TRIO))
    steps = [(step["step"], step["node"]) for step in document["steps"]]
    assert steps == [
        ("fence", "pg1"),
        ("freeze", "pg2"),
        ("freeze", "pg3"),
        ("elect", "pg2"),
        ("salvage", "pg2"),
        ("promote", "pg2"),
        ("confirm", "pg2"),
        ("equip", "pg2"),
        ("repoint", "pg3"),
    ]
    commands = {step["step"]: " ".join(step["commands"]) for step in document["steps"]}
    assert "standby.signal" in commands["fence"]
    assert "pg_promote(false)" in commands["promote"]
    assert "'failoverd_frozen_1'" in commands["promote"]
    assert "pg_logical_emit_message" in commands["confirm"]
    assert f"host={HOSTS[PG2]} port=5432" in commands["repoint"]
    assert "hunter2" not in str(document)


def test_dry_run_gives_the_reason_for_each_rejected_standby():
    daemon = watching(TRIO).sees(healthy(), streaming(), gone())
    document = dry_run(daemon)
    assert document["election"]["candidate"] == PG2
    assert document["election"]["refused"] == {PG3: "is not responding (timed out)"}


def test_dry_run_reports_refusal_and_has_no_steps_without_candidate():
    document = dry_run(watching(TRIO), to=NodeName("pg9"))
    assert "there is no node 'pg9'" in document["refused"]
    daemon = watching(TRIO).sees(healthy(), gone(), gone())
    assert dry_run(daemon)["steps"] == []


def test_managed_setting_is_written_before_promotion():
    policy = replace(TRIO, synchronous_managed=True)
    document = dry_run(watching(policy), policy)
    promote = next(step for step in document["steps"] if step["step"] == "promote")
    assert (
        promote["commands"][0] == "alter system set synchronous_standby_names = 'ANY 1 (\"pg3\")'"
    )


def test_cli_prints_dry_run_as_numbered_steps():
    @click.command()
    def shown():
        daemon = SimpleNamespace(cluster="main", ask=lambda *_: (200, dry_run(watching(TRIO))))
        tell_dry_run(daemon, {}, verbose=False)

    output = CliRunner().invoke(shown).output
    assert "pg2 would take over" in output
    assert "  pg3 is also eligible, but pg2 comes first in alphabetical order" in output
    assert "1. pg1 is stopped, and can then only start as a standby;" in output
    assert output.endswith("Nothing was done.\n")


def test_switchover_dry_run_starts_with_checkpoint_and_ends_with_rejoin():
    policy = replace(TRIO, can_rejoin=True)
    daemon = watching(policy)
    document = dry_run_document(
        daemon.machine, daemon.now, policy, nodes(), OperatorSwitchover("ann")
    )
    steps = [step["step"] for step in document["steps"]]
    assert document["refused"] is None
    assert (steps[0], steps[-1]) == ("checkpoint", "rejoin")
    assert steps.index("fence") < steps.index("promote")


def test_plan_warns_of_what_the_candidate_lacks():
    checks = [
        Check(Verdict.FAIL, f"it lacks {node}.t", name="breaking_differences", node=node)
        for node in ("pg2", "pg3")
    ]
    (warning,) = check_warnings(watching().machine, checks, "pg2", is_switchover=False)
    assert warning.endswith("it lacks pg2.t")


@pytest.mark.parametrize(
    ("version", "does"), [(160004, "is restarted with"), (170005, "already has")]
)
def test_dry_run_of_a_switchover_names_the_kept_slots_and_no_lost_wal(version, does):
    standby = follower(COPY, version=version, lag=176)
    daemon = Publishing(KEEP).watches(publisher(version=version), standby)
    plan = dry_run_document(daemon.machine, daemon.now, KEEP, nodes(), OperatorSwitchover("ann"))
    steps = {step["step"]: step["does"] for step in plan["steps"]}
    assert steps["slots"] == f"{does} the old primary's logical slots (cdc)"
    assert plan["election"]["loss"] == "no data loss is expected"


def test_switchover_warns_of_the_candidates_slow_archive():
    checks = [Check(Verdict.WARN, "it is slow", name="restore_command", node="pg2")]
    (warning,) = check_warnings(watching().machine, checks, "pg2", is_switchover=True)
    assert warning.endswith("it is slow")


def test_dry_run_names_the_redirect_after_the_confirmation():
    policy = replace(TRIO, targets={"virtual_ip": TargetPolicy()})
    steps = dry_run(watching(policy), policy)["steps"]
    redirect = steps[[step["step"] for step in steps].index("confirm") + 1]
    assert (redirect["step"], redirect["node"]) == ("redirect", PG2)
    assert "virtual_ip" in redirect["does"]

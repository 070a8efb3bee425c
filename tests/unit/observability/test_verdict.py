"""All is well only if it is seen to be, and every output gives the same verdict."""

from dataclasses import replace

import pytest

from failoverd.api.page import ClusterOnPage, page
from failoverd.api.topology import topology
from failoverd.core.facts.cluster import ClusterView, GateState, Guard, Outcome, Slot
from failoverd.core.facts.values import Lsn
from failoverd.core.readiness.decisions import CERTIFICATE_EXPIRES, NOT_ARCHIVING
from failoverd.core.readiness.survey import Check, Verdict, warns
from failoverd.core.reporting.message import Message
from failoverd.core.state import events
from failoverd.core.state.effects import Promote, Restart
from failoverd.core.state.events import Observed
from failoverd.core.state.hold import HoldPurpose
from failoverd.core.state.jobs import TRIES, Job, NodeJob
from failoverd.core.state.probe_results import with_view
from failoverd.observability.node_table import node_state
from failoverd.observability.ongoing_problems import Ongoing
from failoverd.observability.problems.problem import Kind, Level, fitted
from failoverd.observability.status_document import status_document
from failoverd.observability.symptoms import symptoms
from tests.support.builders import (
    FAILED,
    HERE,
    PAIR,
    PG1,
    PG2,
    cut_off,
    dead,
    gone,
    healthy,
    says,
    sender,
    streaming,
)
from tests.support.failover_stages import NEW_PRIMARY, promoting
from tests.support.health import checked
from tests.support.reported import reported
from tests.support.unattended import detached_standby, down_standby

MB = 1 << 20
MANAGED = replace(PAIR, synchronous_managed=True)


def pair(policy=PAIR):
    return reported(policy, GateState.NONE)


def verdict(cluster):
    """Return the first line of the status, after checking that page and metrics agree with it."""
    status = cluster.status()
    line, level = status["headline"][0], status["verdict"]["level"]
    assert cluster.metric("verdict", level=level) == 1
    assert line.startswith("All is well") is (level == "well")
    assert ("<title>All is well" in page([ClusterOnPage(status)], [])) is (level == "well")
    return line


def polled(cluster, seconds, standby_at):
    """Poll once a second while the primary writes 1 MB a second."""
    for second in range(1, seconds + 1):
        cluster.sees(healthy(HERE + second * MB), standby_at(second))
    return cluster


def test_standby_that_is_always_one_poll_behind_is_well():
    cluster = polled(pair(), 60, lambda second: streaming(-(second - 1) * MB))
    assert verdict(cluster) == "All is well: pg1 is the primary."


def test_cut_off_standby_is_not_streaming_in_headline_and_table():
    assert "All is well" in verdict(polled(pair(), 4, lambda _: streaming()))
    cluster = polled(pair(), 7, lambda _: streaming())
    assert verdict(cluster) == "pg1 is the primary. The standby pg2 is not streaming."
    assert node_state(cluster.status()["nodes"]["pg2"]) == "not streaming"
    assert "All is well" in verdict(cluster.sees(healthy(HERE + 7 * MB), streaming(-7 * MB)))


def test_standby_of_a_restored_primary_needs_the_operator_and_names_a_command():
    cluster = pair()
    for _ in range(3):
        cluster.sees(healthy(HERE - 5000), streaming())
    assert "Needs you: After a restore, pg2 may have commits" in verdict(cluster)
    assert cluster.status()["repair_steps"][0]["command"] == "failoverd adopt pg1"


def test_busy_primary_needs_the_operator_from_busy_limit_until_it_recovers():
    cluster = pair(replace(PAIR, busy_limit_s=5.0))
    busy = says(Outcome.TOO_MANY_CONNECTIONS)
    lines = [verdict(cluster.sees(busy, streaming())) for _ in range(8)]
    assert "Needs you" not in lines[3]
    assert "Needs you" in lines[-1]
    assert "Needs you" not in verdict(cluster.sees(healthy(), streaming()))


def test_standby_that_falls_ever_further_behind_is_late():
    cluster = polled(pair(), 40, lambda second: streaming(-second * 1024))
    assert "pg2 receives WAL over 30 s late." in verdict(cluster)


@pytest.mark.parametrize("is_probe_lost", [False, True])
@pytest.mark.campaign
def test_standby_with_a_steady_lag_stays_late_until_it_catches_up(is_probe_lost):
    cluster = pair()
    for second in range(1, 150):
        standby = streaming(-second * MB, replayed_lsn=Lsn(HERE + max(0, second - 45) * MB))
        if is_probe_lost and second == 100:
            cluster.sees(healthy(HERE + second * MB), gone())
        cluster.sees(healthy(HERE + second * MB), standby)
        assert second < 32 or "pg2 replays WAL over 30 s late." in verdict(cluster)
    standby = streaming(-150 * MB, replayed_lsn=Lsn(HERE + 140 * MB))
    assert "All is well" in verdict(cluster.sees(healthy(HERE + 150 * MB), standby))


@pytest.mark.long
def test_lag_around_the_limit_does_not_change_the_verdict_back_and_forth():
    cluster, late = pair(), []
    for second, lag_s in enumerate([*range(1, 32), *range(25, 34), 20, 21, 10, 11], start=1):
        standby = streaming(-second * MB, replayed_lsn=Lsn(HERE + (second - lag_s) * MB))
        if "late" in verdict(cluster.sees(healthy(HERE + second * MB), standby)):
            late.append(lag_s)
    assert late == [32, 33, 20, 21]


@pytest.mark.parametrize(("delay_ms", "is_late"), [(0, True), (60_000, False)])
def test_replay_that_stands_still_is_late_unless_it_is_delayed_on_purpose(delay_ms, is_late):
    def stuck(second):
        return streaming(-second * MB, replayed_lsn=Lsn(HERE), apply_delay_ms=delay_ms)

    assert ("pg2 replays WAL over 30 s late." in verdict(polled(pair(), 32, stuck))) is is_late


@pytest.mark.parametrize("backlog", [0, MB])
def test_paused_replay_is_never_well_or_up_to_date(backlog):
    paused = streaming(replay_paused=True, replayed_lsn=Lsn(HERE - backlog))
    cluster = pair().sees(healthy(), paused)
    assert "Replay is paused on the standby pg2." in verdict(cluster)
    assert "up to date" not in topology(cluster.status())
    assert node_state(cluster.status()["nodes"]["pg2"]) == "replay paused"


def with_free(free_bytes):
    def node(name, at):
        report = healthy()(name, at)
        facts = replace(report.host.facts, free_bytes=free_bytes)
        return replace(report, host=replace(report.host, facts=facts))

    return node


def test_full_disk_is_critical_until_space_is_seen_again():
    cluster = pair().sees(with_free(0), streaming()).sees(with_free(None), streaming())
    assert verdict(cluster) == "The disk of the primary pg1 has 0 bytes free."
    assert cluster.metric("verdict", level="critical") == 1
    assert cluster.metric("problem", kind="disk_full") == 1
    assert "All is well" in verdict(cluster.sees(with_free(128 * MB), streaming()))


def test_full_disk_of_a_standby_outlasts_a_crash_of_the_primary_but_not_the_loss_of_its_host():
    def full_standby(name, at):
        return replace(streaming()(name, at), host=with_free(0)(name, at).host)

    cluster = pair().sees(healthy(), full_standby)
    assert verdict(cluster).startswith("The disk of pg2 is nearly full.")
    assert cluster.metric("node_problem", node=PG1, kind="disk_full") == 0
    assert (
        cluster.sees(dead(), full_standby).metric("node_problem", node=PG2, kind="disk_full") == 1
    )
    assert cluster.sees(dead(), gone()).metric("node_problem", node=PG2, kind="disk_full") == 0


def test_managed_commits_that_became_asynchronous_are_not_well():
    cluster, synchronous = pair(MANAGED), healthy(sync="pg2", senders=(sender(PG2, "sync"),))
    assert "All is well" in verdict(
        cluster.sees(synchronous, streaming()).sees(synchronous, streaming())
    )
    assert "Commits are asynchronous." in verdict(cluster.sees(healthy(), streaming()))


def test_asynchronous_commits_are_named_during_a_restore():
    cluster, synchronous = pair(MANAGED), healthy(sync="pg2", senders=(sender(PG2, "sync"),))
    cluster.sees(synchronous, streaming()).sees(synchronous, streaming())
    cluster.told(events.OperatorHolds("ann", PG1, HoldPurpose.RESTORE))
    assert "asynchronous" not in verdict(cluster.sees(synchronous, streaming()))
    line = verdict(cluster.sees(healthy(), streaming()))
    assert "The restore of pg1 is in progress" in line
    assert "Commits are asynchronous." in line


def test_new_managed_setting_is_not_well_until_the_standby_has_the_earlier_commits():
    def synchronous(flushed):
        return healthy(sync="pg2", senders=(sender(PG2, "sync", flushed),))

    cluster = pair(MANAGED).sees(healthy(), streaming())
    cluster.sees(synchronous(HERE - 4096), streaming(4096))
    assert "Synchronous replication is not verified yet." in verdict(cluster)
    cluster.sees(synchronous(HERE), streaming()).sees(synchronous(HERE), streaming())
    assert "All is well" in verdict(cluster)


@pytest.mark.parametrize(("xids", "hang"), [([7] * 5, True), ([7, 8, 9, 10, 11], False)])
def test_commits_hang_if_the_same_one_keeps_waiting_for_a_connected_standby(xids, hang):
    cluster, senders = pair(), (sender(PG2, "sync"),)
    for xid in xids:
        cluster.sees(
            healthy(sync="pg2", senders=senders, sync_waiters=1, waiting_xid=xid), streaming()
        )
    assert verdict(cluster).startswith("Commits hang") is hang
    assert cluster.status()["writes_down_s"] == (4 if hang else None)
    assert cluster.metric("commits_hang") == hang


def test_standby_that_the_primary_has_dropped_is_not_streaming_in_the_table():
    cluster = pair().sees(healthy(sync="pg2"), streaming())
    assert "but pg2 is not streaming" in verdict(cluster)
    assert node_state(cluster.status()["nodes"]["pg2"]) == "not streaming"


def test_outage_includes_the_time_spent_shutting_down():
    cluster = pair(replace(PAIR, restart=False))
    for _ in range(40):
        cluster.sees(says(Outcome.SHUTTING_DOWN), streaming())
    for _ in range(9):
        cluster.sees(dead(), detached_standby())
    assert "Writes have been down for 48 s." in verdict(cluster)


def test_old_probes_are_not_well():
    cluster = pair()
    cluster.at += 60
    assert "pg2 has not been probed recently." in cluster.status()["headline"][0]


@pytest.mark.parametrize(
    ("checks", "expected"),
    [
        ((), "pg1 is the primary. The checks are running."),
        (
            (Check(Verdict.FAIL, "", name="disk_space", node=PG2),),
            "The disk of pg2 is nearly full.",
        ),
        ((Check(Verdict.WARN, "", name="archiver", node=PG2),), "All is well: pg1 is the primary."),
        (
            (replace(warns(NOT_ARCHIVING, ""), name="archiver", node="pg1"),),
            "pg1 is the primary. The primary's WAL is not being archived.",
        ),
        (
            (Check(Verdict.UNKNOWN, "", name="other_role", node=PG2, is_problem=True),),
            "pg1 is the primary. The checks are running.",
        ),
        (
            (
                replace(warns(CERTIFICATE_EXPIRES, ""), name="certificate", node="pg1"),
                replace(warns(CERTIFICATE_EXPIRES, ""), name="certificate", node="pg2"),
                replace(warns(NOT_ARCHIVING, ""), name="archiver", node="pg1"),
            ),
            "pg1 is the primary. The primary's WAL is not being archived."
            " The TLS certificate of pg1 expires soon.",
        ),
        ((Check(Verdict.FAIL, "", name="lag"),), "pg1 is the primary. The check lag fails."),
    ],
)
def test_all_is_well_needs_current_checks_that_do_not_fail(checks, expected):
    cluster = pair()
    health = checked(cluster, checks)
    status = status_document("main", cluster.machine, cluster.now, PAIR, health=health)
    assert status["headline"][0] == expected


@pytest.mark.parametrize(("is_full", "kind"), [(True, Kind.DISK_FULL), (False, Kind.CHECK)])
def test_check_of_the_state_directory_does_not_repeat_a_full_disk(is_full, kind):
    cluster = pair()
    view = replace(cluster.machine.view, is_journal_disk_full=is_full)
    machine = replace(cluster.machine, view=view)
    health = checked(cluster, [Check(Verdict.FAIL, "", name="state_dir")])
    status = status_document("main", machine, cluster.now, PAIR, health=health)
    assert [problem["kind"] for problem in status["verdict"]["problems"]] == [kind]


def test_block_needs_an_operator_only_once_it_has_lasted():
    cluster = pair().sees(dead(), gone()).sees(dead(), gone())
    assert verdict(cluster).startswith("Blocked: pg1 has crashed; pg2 is unreachable and may")
    for _ in range(10):
        cluster.sees(dead(), gone())
    assert verdict(cluster).startswith("Needs you: pg1 has crashed; pg2 is unreachable and may")


def test_block_needs_no_operator_while_the_missing_standby_is_being_restarted():
    cluster = reported(PAIR)
    for _ in range(20):
        cluster.sees(dead(guard=Guard.OURS), down_standby())
    assert cluster.asked(Restart)
    assert verdict(cluster).startswith("Blocked: ")


def test_old_primary_with_the_only_copy_needs_an_operator():
    cluster = pair().sees(healthy(), dead())
    held = NodeJob(Job.QUARANTINED, 1, failures=TRIES, detail="pg2 is kept stopped")
    cluster.machine = cluster.machine.with_job(PG2, held)
    assert cluster.status()["headline"][0].startswith("Needs you: pg2 will not rejoin by itself.")


def test_detail_does_not_repeat_the_sentence():
    sentence, cause = "pg1 cannot be assessed.", " ".join(["cause"] * 20)
    problem = fitted(Kind.PRIMARY, Level.CRITICAL, Message(sentence, cause=cause), "short")
    assert (problem.sentence, problem.detail) == (sentence, f"The last probe reported: {cause}.")


def test_pending_promotion_needs_no_operator_once_the_standby_accepts_writes():
    cluster = promoting().answered(Promote, FAILED)
    later = replace(cluster.now, monotonic=cluster.now.monotonic + 40)
    stalled = ClusterView({PG1: dead()(PG1, later.monotonic), PG2: cut_off()(PG2, later.monotonic)})
    blocked = with_view(cluster.machine, Observed(stalled), PAIR)
    assert status_document("main", blocked, later, PAIR)["verdict"]["needs_operator"]
    view = cluster.machine.view
    view = replace(view, nodes={**view.nodes, PG2: NEW_PRIMARY(PG2, cluster.now.monotonic)})
    promoted = replace(blocked, view=view)
    assert not status_document("main", promoted, later, PAIR)["verdict"]["needs_operator"]


def test_removed_key_is_named_while_the_failover_needs_the_operator():
    def locked_out(name, at):
        report = gone()(name, at)
        refused = replace(report.host.look, outcome=Outcome.MISCONFIGURED)
        return replace(report, host=replace(report.host, look=refused))

    cluster = pair()
    for _ in range(15):
        cluster.sees(dead(), locked_out)
    assert "safeguard" in [problem["kind"] for problem in cluster.status()["verdict"]["problems"]]


def test_invalidated_slot_outdates_the_checks_and_is_named_for_a_standby_that_is_down():
    def seeing(status):
        primary = healthy(slots=(Slot("pg2", False, status, None),))
        return reported(PAIR).sees(primary, gone()).sees(primary, gone())

    before, after = seeing("extended"), seeing("lost")
    assert symptoms(before.machine, Ongoing()) != symptoms(after.machine, Ongoing())
    assert "pg2 is down, and its slot was invalidated." in after.status()["headline"][0]
    assert "invalidated" not in before.status()["headline"][0]

"""The dead-man switch on a host that keeps a lease: its witnesses and its renewals (rule 21)."""

from dataclasses import replace

import pytest

from failoverd.core.facts.cluster import DaemonReport, Guard, Outcome
from failoverd.core.facts.dead_man import Phase
from failoverd.core.facts.evidence import Evidence, ProofKind
from failoverd.core.facts.values import Timeline, WallTime
from failoverd.core.policy import CooldownMode, DeadManPolicy
from failoverd.core.reconcile.dead_man import ASK_REFUSED_AGAIN_S
from failoverd.core.reconcile.dead_man_lease import (
    LAST_PROBE_WITHIN_S,
    arming_to_renew,
    awaits_probe_before_stop,
    is_worth_holding,
    skips_renewals,
    stays_armed_on_stop,
)
from failoverd.core.reconcile.dead_man_status import why_no_proof, why_not_armed
from failoverd.core.reporting.step_report import report_step
from failoverd.core.state.effects import ArmDeadMan, DisarmDeadMan, Fence, Unguard
from failoverd.core.state.events import (
    DaemonStops,
    DeadManLost,
    OperatorFailover,
    OperatorMaintains,
    OperatorPause,
    Replied,
    Trigger,
)
from failoverd.core.state.jobs import Job, NodeJob
from failoverd.core.state.results import Fenced, StillAlive
from failoverd.core.state.states import Blocked, Electing, Fencing, Reverting, Suspect, Watching
from failoverd.journal.codec import decode, encode
from tests.support.builders import FAILED, HERE, PG1, PG2, PG3, dead, gone, proof, says, view
from tests.support.lease import (
    LEASE,
    UNATTENDED_TRIO,
    fencing_cluster,
    gated_cluster,
    lease_armed,
    leased_cluster,
    nodes_of,
    primary,
    witness,
)
from tests.support.unattended import (
    UNATTENDED,
    detached_standby,
    down_primary,
    on_host,
)


def witnesses_asked(cluster):
    return [ask.standbys for ask in cluster.asked(ArmDeadMan)]


def test_every_standby_that_answers_is_a_witness_even_if_it_cannot_be_promoted():
    nodes = {**UNATTENDED_TRIO.nodes, PG3: replace(UNATTENDED_TRIO.nodes[PG3], never=True)}
    assert witnesses_asked(gated_cluster(replace(UNATTENDED_TRIO, nodes=nodes))) == [{PG2, PG3}]


@pytest.mark.parametrize(
    ("job", "standby", "expected"),
    [
        (Job.REJOINING, witness(), [{PG2}]),
        (Job.REJOINING, witness(receiver=None), []),
        (Job.QUARANTINED, witness(), []),
    ],
    ids=["streaming", "not streaming", "not rejoining"],
)
def test_switch_is_armed_as_soon_as_a_rejoining_node_streams(job, standby, expected):
    cluster = leased_cluster()
    machine = cluster.machine.with_job(PG2, NodeJob(job, cluster.machine.epoch))
    cluster.machine = replace(machine, dead_man=None)
    cluster.sees(primary(PG2), on_host(standby, guard=Guard.OURS))
    assert cluster.machine.kept_out(PG2)
    assert witnesses_asked(cluster) == expected


def test_witness_that_reconnects_ends_the_backoff_of_a_failed_fence():
    def cut_off_witness(**more):
        return witness(receiver=None, reach=Outcome.TIMED_OUT, **more)

    cluster = fencing_cluster().answered(Fence, FAILED)
    cluster.sees(gone(), cut_off_witness(), after=0.1)
    assert isinstance(cluster.state, Blocked)
    cluster.sees(gone(), cut_off_witness(session_since=cluster.at), after=0.1)
    assert isinstance(cluster.state, Fencing)


def test_configuration_limits_the_witnesses():
    policy = replace(UNATTENDED_TRIO, dead_man=DeadManPolicy(5.0, frozenset({PG3})))
    assert witnesses_asked(gated_cluster(policy)) == [{PG3}]


def test_witness_that_enters_maintenance_is_dropped_at_once():
    cluster = leased_cluster(UNATTENDED_TRIO).told(OperatorMaintains("dba", PG3, WallTime(2e9)))
    assert witnesses_asked(cluster.sees(*nodes_of(UNATTENDED_TRIO))) == [{PG2}]


def test_unreachable_witness_is_dropped_after_a_delay_and_added_back_at_once():
    cluster = leased_cluster(UNATTENDED_TRIO).sees(primary(PG2), witness(), gone())
    assert witnesses_asked(cluster) == []
    assert witnesses_asked(cluster.sees(primary(PG2), witness(), gone(), after=5)) == [{PG2}]
    cluster.answered(ArmDeadMan, lease_armed(PG2))
    assert witnesses_asked(cluster.sees(*nodes_of(UNATTENDED_TRIO))) == [{PG2, PG3}]


def test_standby_that_the_host_refused_is_no_witness_and_is_asked_again_much_later():
    cluster = leased_cluster(UNATTENDED_TRIO, PG2)
    arming = cluster.machine.dead_man
    assert (arming.standbys, arming.refused) == ({PG2}, {PG3})
    assert decode(type(arming), encode(arming)) == arming
    nodes = primary(PG2, PG3), witness(), witness("none")
    for _ in range(10):
        assert cluster.sees(*nodes).machine.dead_man.phase is Phase.ARMED
    cluster.wakes(ASK_REFUSED_AGAIN_S)
    for _ in range(2):
        cluster.sees(*nodes)
    assert witnesses_asked(cluster) == [{PG2, PG3}]


def test_witness_without_the_marker_voids_the_switch_until_it_is_armed_again():
    cluster = leased_cluster().sees(primary(), witness("of an earlier lease"))
    assert not cluster.machine.dead_man.can_prove
    why = why_not_armed(cluster.machine, cluster.now, UNATTENDED)
    assert "pg2 no longer shows it as armed, as when pg1 is overloaded" in why
    assert witnesses_asked(cluster.sees(primary(), witness("of an earlier lease"))) == [{PG2}]


def test_switch_covers_a_lost_host_only_while_it_is_armed_and_has_all_its_witnesses():
    def problem(cluster):
        return why_no_proof(cluster.machine, cluster.now, cluster.policy)

    assert "not armed" in problem(gated_cluster())
    cluster = leased_cluster(UNATTENDED_TRIO)
    assert problem(cluster) == ""
    assert "relies on pg3" in problem(cluster.sees(primary(PG2), witness(), gone()))


def test_probe_from_before_the_arming_may_lack_the_marker():
    cluster = gated_cluster().wakes(0.5).answered(ArmDeadMan, lease_armed())
    assert cluster.sees(primary(), witness("none"), after=-0.1).machine.dead_man.can_prove


@pytest.mark.parametrize(("host", "can_prove"), [("old", True), ("new", False), ("", False)])
def test_lease_that_a_keeper_may_extend_is_inherited_only_on_its_host(host, can_prove):
    cluster = leased_cluster(replace(UNATTENDED, keeper_host="old")).restarted(10)
    cluster.policy = replace(UNATTENDED, keeper_host=host)
    assert cluster.sees(gone(), witness()).machine.dead_man.can_prove is can_prove


def test_stored_switch_without_a_lease_proves_nothing_and_is_armed_again():
    cluster = leased_cluster()
    stored = replace(cluster.machine.dead_man, lease=False)
    assert not stored.can_prove
    cluster.machine = replace(cluster.machine, dead_man=stored)
    cluster = cluster.restarted(10).sees(gone(), witness())
    assert (cluster.machine.dead_man.can_prove, cluster.machine.dead_man.marker) == (False, "")
    assert cluster.asked(ArmDeadMan)


def test_lease_is_armed_again_when_a_keeper_is_added():
    cluster = leased_cluster()
    cluster.policy = replace(UNATTENDED, keeper_host="here")
    assert cluster.sees(primary(), witness()).asked(ArmDeadMan)
    assert cluster.machine.dead_man.keeper_host == "here"


def test_new_daemon_continues_a_supervised_lease_without_arming_it_again():
    cluster = leased_cluster().restarted(10)
    assert cluster.machine.dead_man.phase is Phase.INHERITED
    for _ in range(3):
        assert witnesses_asked(cluster.sees(primary(), witness())) == []
    arming = arming_to_renew(cluster.machine)
    assert (arming.phase, arming.names) == (Phase.ARMED, {LEASE})
    assert arming.inherited_at is not None


def test_new_daemon_arms_an_unsupervised_lease_again():
    cluster = leased_cluster(supervised=False).restarted(10)
    assert witnesses_asked(cluster.sees(primary(), witness())) == [{PG2}]


def test_new_daemon_does_not_rely_on_a_lease_that_was_released_meanwhile():
    cluster = leased_cluster().restarted(3600).sees(gone(), detached_standby(markers=frozenset()))
    assert not cluster.machine.dead_man.can_prove


@pytest.mark.parametrize("supervised", [True, False])
def test_only_a_supervised_lease_outlives_a_reboot_and_a_restart_of_the_server(supervised):
    rebooted = on_host(primary(), boot_id="second")
    for node in (rebooted, primary(postmaster_started="1700000500")):
        cluster = leased_cluster(supervised=supervised).sees(node, witness())
        assert cluster.machine.dead_man.can_prove is supervised


def test_last_daemon_releases_the_lease_when_it_stops():
    cluster = leased_cluster()
    assert not stays_armed_on_stop(cluster.machine)
    assert cluster.happens(DaemonStops()).asked(DisarmDeadMan)


def test_restart_keeps_a_marked_lease():
    assert leased_cluster().happens(DaemonStops(is_restart=True)).machine.dead_man.can_prove


def test_daemon_that_stops_keeps_the_lease_of_a_primary_that_may_be_lost():
    cluster = leased_cluster().sees(gone(), witness(receiver=None))
    assert cluster.happens(DaemonStops()).machine.dead_man.can_prove


@pytest.mark.parametrize("is_lost", [True, False])
@pytest.mark.parametrize("has_just_started", [True, False])
def test_stop_decides_about_the_lease_on_a_new_probe(is_lost, has_just_started):
    cluster = leased_cluster().restarted(10) if has_just_started else leased_cluster()
    requested_at = cluster.now.monotonic + 0.1
    assert awaits_probe_before_stop(cluster.machine, requested_at, requested_at)
    cluster.sees(gone() if is_lost else primary(), witness())
    assert not awaits_probe_before_stop(cluster.machine, requested_at, cluster.now.monotonic)
    assert cluster.happens(DaemonStops()).machine.dead_man.can_prove is is_lost


def test_stop_waits_for_its_probe_only_for_a_while():
    cluster = leased_cluster()
    at = cluster.now.monotonic + 0.1
    assert not awaits_probe_before_stop(cluster.machine, at, at + LAST_PROBE_WITHIN_S)


def test_stop_waits_for_no_probe_that_could_confirm_a_crash():
    cluster = leased_cluster().sees(down_primary(), witness(receiver=None))
    at = cluster.now.monotonic + 0.1
    assert cluster.machine.dead_man.can_prove
    assert not awaits_probe_before_stop(cluster.machine, at, at)


def test_lease_stays_armed_through_a_false_alarm():
    cluster = reverting()
    assert (cluster.machine.dead_man.can_prove, cluster.asked(DisarmDeadMan)) == (True, [])


@pytest.mark.parametrize("is_lost", [True, False])
def test_revert_leaves_the_guard_to_a_job_if_the_primary_is_lost_again(is_lost):
    cluster = reverting()
    alone = witness(receiver=None, reach=Outcome.TIMED_OUT)
    for _ in range(4):
        cluster.sees(*((gone(), alone) if is_lost else (primary(), witness())))
    assert isinstance(cluster.state, Reverting)
    assert isinstance(cluster.answered(Unguard, FAILED).state, Watching if is_lost else Reverting)
    assert cluster.machine.jobs[PG1].job is Job.OWED_UNGUARD


def test_daemon_that_stops_leaves_the_lease_to_another_daemon():
    cluster = leased_cluster()
    others = replace(
        cluster.machine.view,
        daemons={"monitor2": DaemonReport("monitor2", PG1, True, cluster.now.monotonic)},
    )
    cluster.machine = replace(cluster.machine, view=others)
    assert cluster.happens(DaemonStops()).machine.dead_man.phase is Phase.ARMED


def test_failed_release_is_retried_for_as_long_as_the_switch_may_be_running():
    cluster = leased_cluster().told(OperatorPause("dba"))
    for _ in range(20):
        assert arming_to_renew(cluster.machine) is not None
        cluster.answered(DisarmDeadMan, FAILED).wakes(10)
    assert cluster.asked(DisarmDeadMan)


def blocked_without_proof():
    return fencing_cluster().answered(Fence, FAILED)


def heard_again():
    busy = on_host(says(Outcome.TOO_MANY_CONNECTIONS), recorded_timeline=Timeline(1))
    return blocked_without_proof().sees(busy, witness(), after=0.1)


def reverting():
    return fencing_cluster().answered(Fence, StillAlive(Evidence("it runs")))


def electing():
    return fencing_cluster().fenced(kind=ProofKind.DEAD_MAN_EXPIRED)


@pytest.mark.parametrize(
    ("build", "state", "is_renewed"),
    [
        (gated_cluster, Watching, True),
        (leased_cluster, Watching, True),
        (lambda: leased_cluster().happens(DeadManLost(LEASE, "it is gone")), Watching, True),
        (lambda: leased_cluster().happens(DaemonStops()), Watching, True),
        (lambda: leased_cluster().sees(down_primary(), detached_standby()), Suspect, True),
        (lambda: leased_cluster().told(OperatorFailover(Trigger.COMMAND, "dba")), Fencing, True),
        (fencing_cluster, Fencing, False),
        (blocked_without_proof, Blocked, False),
        (heard_again, Blocked, True),
        (reverting, Reverting, True),
        (electing, Electing, False),
    ],
    ids=[
        "being armed", "armed", "lost", "being released", "suspect", "clean shutdown", "fencing",
        "no proof", "no proof but heard", "reverting", "electing",
    ],
)  # fmt: skip
def test_lease_is_renewed_unless_a_failover_may_be_waiting_for_it(build, state, is_renewed):
    cluster = build()
    assert isinstance(cluster.state, state)
    assert (arming_to_renew(cluster.machine) is not None) is is_renewed


@pytest.mark.parametrize(
    ("node", "journal_error", "is_skipped"),
    [
        (dead(), "hangs", True),
        (dead(), "", False),
        (primary(), "hangs", False),
        (gone(), "hangs", False),
    ],
    ids=["crash", "journal works", "primary works", "only the link may be down"],
)
def test_daemon_without_a_journal_leaves_a_crash_to_the_watcher(node, journal_error, is_skipped):
    cluster = leased_cluster()
    seen = replace(view(node, witness(), None, cluster.at), journal_failing=journal_error)
    assert skips_renewals(replace(cluster.machine, view=seen), cluster.policy) is is_skipped


def test_lease_is_not_renewed_after_a_freeze_or_a_promotion_request():
    assert arming_to_renew(electing().froze({PG2: HERE}).machine) is None
    machine = leased_cluster().machine
    assert arming_to_renew(replace(machine, promotion_requested=frozenset({PG2}))) is None
    assert arming_to_renew(replace(machine, memory=replace(machine.memory, primary=PG2))) is None


def test_lease_is_held_through_the_witnesses_only_while_a_failover_would_follow():
    cluster = leased_cluster(replace(UNATTENDED, cooldown_mode=CooldownMode.STRICT))

    def is_held(machine):
        return is_worth_holding(cluster.machine.dead_man, machine, cluster.now, cluster.policy)

    assert is_held(cluster.machine)
    assert not is_held(replace(cluster.machine, last_confirmed=cluster.now.wall))


def test_lease_is_not_held_through_a_witness_in_maintenance():
    cluster = leased_cluster(UNATTENDED_TRIO)
    arming = cluster.machine.dead_man
    cluster.told(OperatorMaintains("dba", PG3, WallTime(2e9)))
    assert not is_worth_holding(arming, cluster.machine, cluster.now, cluster.policy)


def test_expiry_proves_nothing_if_the_switch_was_lost_during_the_wait():
    cluster = fencing_cluster().happens(DeadManLost(LEASE, "its host was rebooted"))
    state = cluster.fenced(kind=ProofKind.DEAD_MAN_EXPIRED).state
    assert (type(state), state.attempt) == (Fencing, 1)


@pytest.mark.parametrize("is_lost", [False, True])
def test_expiry_is_reported_as_a_fence_only_if_it_proves_one(is_lost):
    cluster = fencing_cluster()
    if is_lost:
        cluster.happens(DeadManLost(LEASE, "its host was rebooted"))
    before, (fence,) = cluster.machine, cluster.asked(Fence)
    expiry = proof(cluster.at, epoch=before.epoch, kind=ProofKind.DEAD_MAN_EXPIRED)
    reply = Replied(before.visit, fence, Fenced(expiry))
    step = before, reply, cluster.happens(reply).machine, cluster.policy
    assert report_step(*step).entry.answer == ("EffectFailed" if is_lost else "Fenced")
    assert report_step(*step).changes[0].text.startswith("Could not" if is_lost else "Fenced")

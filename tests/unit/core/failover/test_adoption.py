"""Someone promotes a standby beside the daemon (rule 37)."""

from dataclasses import replace

import pytest

from failoverd.core.facts.cluster import ControlState, Guard, Outcome
from failoverd.core.facts.commits import Activity
from failoverd.core.facts.divergence import Divergence
from failoverd.core.facts.evidence import ProofKind
from failoverd.core.facts.keeper import KeeperReport, KeeperState
from failoverd.core.facts.values import Instant, Lsn, Timeline
from failoverd.core.policy import Choice, Mode
from failoverd.core.reconcile.foreign_commits import may_hold_unaccounted_commits
from failoverd.core.reconcile.keeper import keeper_order
from failoverd.core.reconcile.rejoins import rejoins_by_itself
from failoverd.core.reconcile.split_brain import timeline_of
from failoverd.core.reporting.way_out import way_out
from failoverd.core.routing.health import CheckKind, HealthCheck, why_check_fails
from failoverd.core.state.effects import (
    Fence,
    Freeze,
    FreezeKeeper,
    MeasureDivergence,
    Promote,
    ReadSettings,
    Repoint,
    Salvage,
    Thaw,
    Unfence,
    Unguard,
)
from failoverd.core.state.events import (
    OperatorAdopts,
    OperatorFences,
    OperatorPause,
    OperatorResume,
    OperatorVouches,
    Replied,
)
from failoverd.core.state.jobs import Job
from failoverd.core.state.results import DivergenceMeasured, Fenced, Thawed
from failoverd.core.state.states import Blocked, Electing, Fencing, Reverting
from tests.support.builders import (
    FAILED,
    HERE,
    HOSTS,
    PAIR,
    PG1,
    PG2,
    PG3,
    TRIO,
    WORDS,
    Daemon,
    crashed,
    cut_off,
    dead,
    gone,
    healthy,
    host,
    proof,
    report,
    sender,
    server,
    streaming,
    watching,
)
from tests.support.failover_stages import (
    blocked_without_proof,
    electing,
    failed_over,
    salvaging,
    three_failed_over,
)
from tests.support.keeper import KEPT, KeeperDaemon, kept, with_keeper
from tests.support.promotion_by_hand import (
    FORKED_HERE,
    STOPPED,
    adopt_pg2,
    complete_adoption,
    fence_with_wal_up_to,
    promoted_by_daemon,
    promoted_by_hand,
)
from tests.support.strict_pair import StrictPair

NEW = promoted_by_hand()
REJOINS = replace(PAIR, can_rejoin=True)
BEYOND = HERE + 5000


def keeps_seeing(daemon, *nodes, polls=3):
    for _ in range(polls):
        daemon.sees(*nodes)
    return daemon


def measured(daemon, commits, **changes):
    """Answer the measurement of what pg1 has beyond the fork of pg2."""
    (effect,) = (e for e in daemon.last.effects if isinstance(e, MeasureDivergence))
    found = Divergence(PG1, PG2, Timeline(1), Lsn(HERE), commits, BEYOND - HERE, True, False, ())
    result = DivergenceMeasured(replace(found, **changes), WORDS)
    return daemon.happens(Replied(daemon.machine.visit, effect, result))


def judged(daemon, commits, **changes):
    """Fence pg1, which has WAL beyond the fork, and hold the election."""
    fence_with_wal_up_to(keeps_seeing(daemon, STOPPED, NEW), BEYOND)
    if daemon.asked(FreezeKeeper):
        daemon.report = KeeperReport(KeeperState.DETACHED, kept(BEYOND))
        daemon.froze_keeper(kept(BEYOND))
    return keeps_seeing(measured(daemon, commits, **changes), STOPPED, NEW)


def steps(daemon):
    return way_out(daemon.machine, daemon.now, daemon.policy).steps


def is_followed(daemon):
    """Return whether the keeper, a health check or the journal treats pg2 as the primary."""
    machine, order = daemon.machine, keeper_order(daemon.machine)
    passes = not why_check_fails(HealthCheck(CheckKind.PRIMARY), machine, PG2)
    return passes or machine.memory.primary == PG2 or (order is not None and order.node == PG2)


def test_node_is_followed_only_after_the_fence_and_the_freezes():
    daemon = watching(TRIO)
    keeps_seeing(daemon, STOPPED, NEW, cut_off())
    assert [fence.node for fence in daemon.asked(Fence)] == [PG1]
    fence_with_wal_up_to(daemon).sees(STOPPED, NEW, cut_off())
    assert [effect.node for effect in daemon.asked(ReadSettings)] == [PG3]
    assert not is_followed(daemon)
    complete_adoption(daemon.froze({PG3: HERE}))
    assert is_followed(daemon)
    assert daemon.machine.jobs[PG1].job is Job.QUARANTINED
    assert [(effect.node, effect.upstream) for effect in daemon.asked(Repoint)] == [(PG3, PG2)]


def test_keeper_is_frozen_before_it_follows_the_node():
    daemon = keeps_seeing(with_keeper(), STOPPED, NEW)
    assert not is_followed(fence_with_wal_up_to(daemon).sees(STOPPED, NEW))
    assert is_followed(daemon.froze_keeper(kept()))


@pytest.mark.parametrize("change", [{"mode": Mode.MANUAL}, {"on_clean_stop": Choice.WAIT}], ids=str)
def test_adoption_needs_no_setting_and_counts_toward_no_limit(change):
    machine = adopt_pg2(watching(replace(PAIR, **change))).machine
    assert (machine.memory.primary, machine.failovers, machine.last_confirmed) == (PG2, (), None)


@pytest.mark.parametrize("cluster", [watching, with_keeper])
def test_node_is_adopted_if_the_wal_that_it_lacks_has_no_commit(cluster):
    assert judged(cluster(), commits=0).state.loss.nothing


@pytest.mark.parametrize("cluster", [watching, with_keeper])
@pytest.mark.parametrize(
    "found", [{"commits": 3}, {"commits": 0, "complete": False}], ids=["commits", "unread"]
)
def test_node_that_may_lack_commits_is_neither_followed_nor_stopped(cluster, found):
    daemon = judged(cluster(), **found)
    for _ in range(3):
        assert isinstance(daemon.sees(STOPPED, NEW, after=40).state, Blocked)
        assert not is_followed(daemon)
        assert not [*daemon.asked(Fence), *daemon.asked(Unguard), *daemon.asked(Unfence)]
    assert not is_followed(keeps_seeing(daemon.restarted(), STOPPED, NEW))


@pytest.mark.parametrize(
    ("has_target", "commits", "is_adopted"), [(False, 3, True), (True, 3, False), (True, 0, True)]
)
def test_only_receiver_lacks_what_it_acknowledged_beyond_its_recovery_target(
    has_target, commits, is_adopted
):
    daemon = watching(primary=healthy(sync="pg2", senders=(sender(PG2, "sync"),)))
    new = promoted_by_hand(recovery_target=has_target)
    measured(fence_with_wal_up_to(keeps_seeing(daemon, STOPPED, new), BEYOND), commits)
    assert bool(keeps_seeing(daemon, STOPPED, new).asked(Promote)) == is_adopted
    assert not keeps_seeing(daemon, STOPPED, new, polls=40).asked(Fence) or is_adopted


def test_disk_that_lacks_flushed_wal_does_not_show_that_nothing_is_lost():
    daemon = with_keeper()
    daemon.report = KeeperReport(KeeperState.CONNECTING, kept(BEYOND + 8))
    assert not is_followed(judged(daemon, commits=0))


def test_status_offers_both_histories_with_their_losses():
    stop, start = steps(judged(watching(), commits=3))
    assert (stop.command, start.command) == ("failoverd fence pg2", "failoverd unfence pg1")
    assert "the commits that only pg2 has" in stop.risk
    assert stop.detail.endswith("give up 3 commits that only pg1 has: failoverd adopt pg2")


def test_command_adopts_a_refused_node_and_keeps_the_old_primary_fenced():
    daemon = judged(watching(), commits=3).told(OperatorAdopts("ann", PG2)).sees(STOPPED, NEW)
    assert is_followed(daemon)
    assert [fence.node for fence in daemon.asked(Fence)] == [PG1]
    assert not daemon.asked(Unguard)


@pytest.mark.parametrize(("end", "is_adopted"), [(HERE, True), (BEYOND, False)])
def test_keeper_decides_if_the_old_primarys_host_is_lost(end, is_adopted):
    daemon = with_keeper().loses_primary().sees(gone(), NEW).fenced(kind=ProofKind.POWERED_OFF)
    assert is_followed(daemon.froze_keeper(kept(end))) is is_adopted


def test_node_is_not_adopted_without_a_fence_and_can_be_stopped():
    daemon = with_keeper().loses_primary().answered(Fence, FAILED).sees(gone(), NEW, after=0.5)
    assert not is_followed(daemon)
    keep_off, adopt = steps(daemon)
    assert (keep_off.node, adopt.command) == (PG1, "failoverd adopt pg2")
    assert adopt.detail.endswith("failoverd fence pg2")
    keeps_seeing(daemon.told(OperatorFences("ann", PG2)), gone(), NEW)
    for _ in range(3):
        if daemon.asked(Unguard):
            daemon.answered(Unguard, FAILED)
        daemon.sees(gone(), NEW, after=5)
    assert daemon.machine.jobs[PG2].job is Job.OWED_FENCE


@pytest.mark.parametrize(
    "stage", [crashed, blocked_without_proof, electing, salvaging, lambda: electing().restarted()]
)
def test_promotion_during_a_failover_is_judged_like_any_other(stage):
    daemon = keeps_seeing(stage(), dead(), NEW, polls=2)
    if isinstance(daemon.state, Fencing):
        daemon.fenced()
    assert isinstance(daemon.state, Electing)
    assert not [*daemon.asked(Salvage), *daemon.asked(Freeze)]
    assert not measured(daemon, commits=1).sees(dead(), NEW).asked(Promote)
    assert not is_followed(daemon)


def test_pause_puts_off_the_adoption():
    daemon = keeps_seeing(with_keeper().told(OperatorPause("ann")), STOPPED, NEW, polls=6)
    assert not (is_followed(daemon) or daemon.asked(Fence))
    assert [step.command for step in steps(daemon)] == ["failoverd resume"]
    assert keeps_seeing(daemon.told(OperatorResume("ann")), STOPPED, NEW).asked(Fence)


def test_no_other_standby_is_promoted_while_the_node_is_silent_and_unfenced():
    daemon = watching(TRIO).sees(healthy(), NEW, streaming()).restarted()
    keeps_seeing(daemon, dead(), gone(), cut_off(), polls=6)
    assert not daemon.asked(Fence)
    (confirmation,) = (s.event for s in steps(daemon) if isinstance(s.event, OperatorVouches))
    daemon.told(confirmation).sees(dead(), gone(), cut_off(), after=5)
    assert PG1 in [fence.node for fence in daemon.asked(Fence)]


def test_one_of_two_promoted_nodes_is_adopted_only_on_command():
    daemon = keeps_seeing(watching(TRIO), STOPPED, NEW, NEW)
    adopt, _ = steps(daemon)
    assert adopt.risk == "This gives up any acknowledged commits that pg3 lacks."
    assert not keeps_seeing(daemon, STOPPED, NEW, gone(), polls=6).asked(Fence)


def test_election_is_undone_if_the_node_falls_silent():
    daemon = fence_with_wal_up_to(keeps_seeing(watching(TRIO), STOPPED, NEW, cut_off()))
    daemon.sees(STOPPED, gone(), cut_off())
    assert not isinstance(daemon.state, Electing)
    assert not [*daemon.asked(Unfence), *daemon.asked(Unguard), *daemon.asked(Promote)]


# The primary still runs.


def committing(commits):
    def node(name, at):
        activity = Activity(Instant(at - 1), commits, 0, 100, None)
        return healthy(BEYOND, activity=activity)(name, at)

    return node


def test_node_is_stopped_and_left_alone_once_the_primary_has_committed():
    daemon = watching(REJOINS).sees(committing(5), NEW)
    assert not daemon.asked(Fence)  # These commits may precede the promotion.
    keeps_seeing(daemon, committing(5), NEW)
    assert [fence.node for fence in daemon.asked(Fence)] == [PG2]
    daemon.answered(Fence, Fenced(proof(daemon.at, epoch=daemon.machine.epoch, node=PG2)))
    keeps_seeing(daemon, healthy(BEYOND), dead(guard=Guard.OURS, timeline=2))
    assert daemon.machine.jobs[PG2].job is Job.QUARANTINED
    assert not rejoins_by_itself(daemon.machine, PG2, REJOINS)


@pytest.mark.parametrize("commits", [0, 1], ids=["idle", "test write"])
def test_node_beside_a_primary_without_commits_is_left_to_the_operator(commits):
    daemon = keeps_seeing(watching(), committing(commits), NEW, polls=6)
    assert not daemon.asked(Fence)
    (stop,) = steps(daemon)
    assert stop.command == "failoverd fence pg2"
    assert stop.detail.endswith("failoverd adopt pg2 && failoverd fence pg1")


@pytest.mark.parametrize(
    "daemon",
    [
        lambda: watching().told(OperatorPause("ann")),
        lambda: watching(replace(PAIR, mode=Mode.MANUAL)),
        lambda: watching(replace(PAIR, mode=Mode.OBSERVE)),
    ],
    ids=["paused", "manual", "observe"],
)
def test_node_is_stopped_only_by_an_active_daemon(daemon):
    assert PG2 not in keeps_seeing(daemon(), committing(5), NEW, polls=6).machine.jobs


def test_primary_of_another_daemon_is_not_stopped():
    assert not keeps_seeing(watching(), committing(5), promoted_by_daemon(), polls=6).asked(Fence)


# The adoptions without a failover.


def demoted(lsn):
    return lambda name, at: report(
        name, at, Outcome.OK, server(at, in_recovery=True, lsn=lsn), host(at, guard=Guard.FOREIGN)
    )


@pytest.mark.parametrize(("end", "is_adopted"), [(HERE, True), (BEYOND, False)])
def test_old_primary_that_was_made_a_standby_must_end_at_the_fork(end, is_adopted):
    assert is_followed(keeps_seeing(watching(), demoted(end), NEW)) is is_adopted


@pytest.mark.parametrize(("end", "is_adopted"), [(HERE, True), (BEYOND, False)])
def test_daemon_without_a_journal_compares_the_node_with_the_keeper(end, is_adopted):
    daemon = KeeperDaemon(KEPT, report=KeeperReport(KeeperState.DETACHED, kept(end)))
    assert is_followed(keeps_seeing(daemon, STOPPED, NEW)) is is_adopted


@pytest.mark.parametrize(("commits", "rejoins"), [(0, True), (1, False)])
@pytest.mark.parametrize("way", ["another daemon", "no journal", "observe"])
def test_old_primary_is_not_overwritten_after_an_unverified_adoption(way, commits, rejoins):
    if way == "observe":
        daemon = keeps_seeing(watching(replace(REJOINS, mode=Mode.OBSERVE)), dead(), NEW)
    else:
        daemon = Daemon(REJOINS) if way == "no journal" else watching(REJOINS)
        keeps_seeing(daemon, dead(), promoted_by_daemon())
    assert daemon.machine.memory.primary == PG2
    assert daemon.machine.incident is None
    assert not rejoins_by_itself(daemon.machine, PG1, REJOINS)
    job = replace(daemon.machine.jobs[PG1], job=Job.QUARANTINED, told=True)
    daemon.machine = daemon.machine.with_job(PG1, job)
    measured(daemon.sees(dead(), NEW), commits)
    assert rejoins_by_itself(daemon.machine, PG1, REJOINS) is rejoins


def test_frozen_standby_is_thawed_after_a_refusal():
    daemon = fence_with_wal_up_to(keeps_seeing(watching(TRIO), STOPPED, NEW, cut_off()), BEYOND)
    measured(daemon.froze({PG3: HERE}), commits=2).sees(STOPPED, NEW, cut_off())
    keeps_seeing(daemon.answered(Thaw, Thawed(WORDS)), STOPPED, NEW, cut_off())
    assert isinstance(daemon.state, Blocked)
    assert not daemon.asked(Repoint)


# What this daemon or its watcher has left is no sign of another daemon's failover.


def keeper_ahead():
    daemon = with_keeper(replace(KEPT, synchronous_strict=False))
    daemon.report = KeeperReport(KeeperState.CONNECTING, kept(BEYOND))
    return daemon


def test_thaw_of_a_refused_node_does_not_adopt_it():
    was_frozen = promoted_by_hand(primary_slot_name="failoverd_frozen_1")
    daemon = keeper_ahead().powered_off().sees(gone(), was_frozen).froze_keeper(kept(BEYOND))
    assert isinstance(daemon.state, Reverting)
    keeps_seeing(daemon.answered(Thaw, Thawed(WORDS)), gone(), NEW)
    assert daemon.machine.memory.primary == PG1 and not is_followed(daemon)


def test_guard_of_the_dead_man_switch_does_not_replace_the_verification():
    daemon = keeps_seeing(keeper_ahead().restarted(60), dead(guard=Guard.OURS), NEW)
    assert daemon.machine.memory.primary == PG1 and not is_followed(daemon)


def test_node_of_another_daemon_is_not_followed_without_the_keepers_wal():
    assert not is_followed(keeps_seeing(keeper_ahead(), gone(), promoted_by_daemon()))


@pytest.mark.parametrize("restarts", [False, True])
def test_node_that_was_promoted_and_stopped_unseen_is_verified_when_it_starts(restarts):
    daemon = keeper_ahead().loses_primary()
    daemon = daemon.restarted(60) if restarts else daemon.answered(Fence, FAILED)
    keeps_seeing(daemon, gone(), dead(ControlState.SHUT_DOWN, timeline=2))
    assert daemon.machine.memory.primary == PG1
    assert not is_followed(keeps_seeing(daemon, gone(), NEW))


def test_adoption_is_tried_again_if_the_old_primarys_wal_could_not_be_read():
    daemon = fence_with_wal_up_to(keeps_seeing(watching(), STOPPED, NEW), BEYOND)
    (effect,) = (e for e in daemon.last.effects if isinstance(e, MeasureDivergence))
    daemon.happens(Replied(daemon.machine.visit, effect, FAILED))
    assert not keeps_seeing(daemon, STOPPED, NEW).asked(Fence)
    for _ in range(3):
        daemon.sees(STOPPED, NEW, after=60)
    assert [fence.node for fence in daemon.asked(Fence)] == [PG1]


# A promotion just after a failover.


def committing_successor(name, at):
    node = committing(5)(name, at)
    facts = replace(node.server, timeline=2, history=FORKED_HERE)
    return replace(node, server=facts, last_server=facts)


@pytest.mark.parametrize("timeline", [2, 3])
def test_fenced_node_that_is_started_and_promoted_is_stopped_again(timeline):
    history = FORKED_HERE if timeline == 2 else (*FORKED_HERE, (2, FORKED_HERE[0][1]))
    rival = healthy(HERE + 100, timeline=timeline, history=history)
    daemon = keeps_seeing(failed_over(), dead(guard=Guard.OURS), committing_successor)
    keeps_seeing(daemon, rival, committing_successor, polls=6)
    assert [fence.node for fence in daemon.asked(Fence)] == [PG1]


def test_other_standby_that_is_promoted_to_the_same_timeline_is_stopped():
    old = dead(guard=Guard.OURS)
    daemon = keeps_seeing(three_failed_over(), old, committing_successor, NEW, polls=6)
    assert [fence.node for fence in daemon.asked(Fence)] == [PG3]


def test_standby_that_followed_the_promoted_node_is_not_overwritten():
    follower = streaming(-9000, upstream=HOSTS[PG2], timeline=2)
    daemon = watching(replace(TRIO, can_rejoin=True)).told(OperatorPause("ann"))
    machine = keeps_seeing(daemon, STOPPED, NEW, follower).machine
    assert may_hold_unaccounted_commits(machine, PG3)


def test_node_that_crashed_before_its_first_checkpoint_is_measured_on_its_own_timeline():
    def crashed_at_once(name, at):
        return replace(dead()(name, at), last_server=NEW(name, at).server)

    daemon = keeps_seeing(watching(), healthy(), NEW).sees(healthy(), crashed_at_once)
    assert timeline_of(daemon.machine, PG2) == 2


def test_step_that_adopts_a_node_states_how_much_of_the_keepers_wal_it_lacks():
    daemon = keeps_seeing(keeper_ahead(), gone(), NEW, polls=12)
    assert "including 4.9 kB of WAL that the keeper has" in steps(daemon)[-1].risk


def test_both_histories_of_a_stopped_node_are_printed_with_their_own_loss():
    pair = StrictPair(policy=replace(KEPT, can_rejoin=True)).runs()
    keeps_seeing(pair, committing(5), NEW, polls=4)
    pair.answered(Fence, Fenced(proof(pair.at, epoch=pair.machine.epoch, node=PG2)))
    lines = keeps_seeing(
        pair, healthy(BEYOND), dead(guard=Guard.OURS, timeline=2)
    ).screen.splitlines()
    at = next(number for number, line in enumerate(lines) if "failoverd rejoin pg2" in line)
    assert "the commits that only pg2 has" in lines[at + 1]
    assert lines[at + 2].endswith("the commits that only pg1 has: failoverd adopt pg2")

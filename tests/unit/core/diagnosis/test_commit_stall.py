"""A primary that cannot commit is replaced whatever the cause, except for a short list."""

from dataclasses import replace

import pytest

from failoverd.core.diagnosis.diagnosis import Diagnosis
from failoverd.core.facts.cluster import LOCK_NOT_AVAILABLE, ClusterView, Outcome
from failoverd.core.facts.commits import OUT_OF_TRANSACTION_IDS, Activity
from failoverd.core.facts.dead_man import Phase
from failoverd.core.facts.evidence import Evidence
from failoverd.core.failover.preview import preview_failover
from failoverd.core.policy import Choice
from failoverd.core.reconcile.dead_man_lease import skips_renewals
from failoverd.core.reporting.advice import expectation
from failoverd.core.reporting.way_out import way_out
from failoverd.core.state.effects import Fence, ReadSettings, StopMode
from failoverd.core.state.events import (
    Observed,
    OperatorAcknowledges,
    OperatorFailover,
    OperatorSwitchover,
    Trigger,
)
from failoverd.core.state.results import EffectFailed
from failoverd.core.state.states import Blocked, Fencing, Reverting, Watching
from tests.support.builders import (
    PAIR,
    PG1,
    PG2,
    PG3,
    TRIO,
    cut_off,
    gone,
    healthy,
    hung,
    look,
    says,
    streaming,
    watching,
)
from tests.support.dead_man import BOTH, armed, well
from tests.support.lease import leased_cluster, witness
from tests.support.unattended import UNATTENDED, on_host

LIMIT_S = 20
RULE = replace(PAIR, max_commit_stall_s=LIMIT_S)


def failing(probe="write", outcome=Outcome.TIMED_OUT, code="", took=1.0, node=None, **facts):
    """Describe a primary that answers its status, and fails one test."""

    def report(name, at):
        failed = replace(look(outcome, at, took), code=code)
        return replace((node or healthy(**facts))(name, at), **{probe: failed})

    return report


def replaying(commits, aborts=0, wal_bytes=8192, **facts):
    def report(name, at):
        activity = Activity(at - 1, commits, aborts, wal_bytes, None)
        return streaming(activity=activity, **facts)(name, at)

    return report


def on_disk(**facts):
    def report(name, at):
        standby = streaming()(name, at)
        host = replace(standby.host, facts=replace(standby.host.facts, **facts))
        return replace(standby, host=host)

    return report


def recovering(**facts):
    def report(name, at):
        running = healthy()(name, at)
        host = replace(running.host, facts=replace(running.host.facts, **facts))
        starting = says(Outcome.STARTING_UP)(name, at)
        return replace(starting, host=host, last_server=running.server)

    return report


def after(seconds, primary, *standbys, daemon=None):
    daemon = daemon or watching(RULE)
    for _ in range(seconds):
        if not daemon.machine.in_procedure:
            daemon.sees(primary, *standbys or [streaming()])
    return daemon


@pytest.mark.parametrize(
    ("primary", "standby"),
    [
        pytest.param(failing(), streaming(), id="commits hang"),
        pytest.param(failing(outcome=Outcome.OK, took=3.0), streaming(), id="commits crawl"),
        pytest.param(failing(outcome=Outcome.FAILING), replaying(0, 40), id="inserts fail"),
        pytest.param(failing("fresh", Outcome.REJECTED, "P9999"), streaming(), id="unknown error"),
        pytest.param(failing("fresh", Outcome.FAILING), replaying(1), id="only our own commits"),
        pytest.param(recovering(), cut_off(), id="a backend has crashed"),
        pytest.param(failing(sync_waiters=1), streaming(), id="the WAL sender hangs too"),
        pytest.param(failing(), replaying(30, apply_delay_ms=9000), id="old commits are replayed"),
        pytest.param(failing(outcome=Outcome.FAILING), replaying(20, 20), id="half of them fail"),
        pytest.param(failing("fresh", Outcome.FAILING), replaying(3, 40), id="nearly all fail"),
        pytest.param(failing("fresh"), streaming(reach=Outcome.TIMED_OUT), id="nobody logs in"),
        pytest.param(
            failing("fresh", Outcome.TOO_MANY_CONNECTIONS, node=failing()),
            streaming(),
            id="waiting clients fill the server",
        ),
    ],
)
def test_primary_is_replaced_at_the_limit_and_not_before(primary, standby):
    daemon = after(LIMIT_S, primary, standby)
    assert not daemon.machine.in_procedure

    after(2, primary, standby, daemon=daemon)
    assert daemon.machine.incident.diagnosis is Diagnosis.STALLED
    (fence,) = daemon.asked(Fence)
    assert (fence.mode, fence.is_forced) == (StopMode.IMMEDIATE, True)


@pytest.mark.parametrize(
    ("primary", "standby"),
    [
        pytest.param(
            failing(outcome=Outcome.REJECTED, code=OUT_OF_TRANSACTION_IDS), streaming(), id="IDs"
        ),
        pytest.param(
            failing("fresh", Outcome.REJECTED, LOCK_NOT_AVAILABLE), streaming(), id="lock"
        ),
        pytest.param(failing(read_only=True), streaming(), id="read-only"),
        pytest.param(failing("fresh", Outcome.TOO_MANY_CONNECTIONS), streaming(), id="connections"),
        pytest.param(
            failing("fresh", Outcome.FAILING, sync="pg3", sync_waiters=3),
            streaming(),
            id="synchronous standby",
        ),
        pytest.param(failing(), on_disk(free_bytes=1 << 20), id="full standby"),
        pytest.param(failing(), on_disk(has_disk_fault=True), id="stalled standby"),
        pytest.param(failing(), replaying(30), id="own load"),
        pytest.param(failing(), replaying(30, 30), id="caught errors"),
        pytest.param(failing("fresh", Outcome.FAILING), replaying(10, 50), id="many caught errors"),
        pytest.param(recovering(postmaster_started="7"), cut_off(), id="restart"),
        pytest.param(says(Outcome.MISCONFIGURED), streaming(), id="our login"),
        pytest.param(
            failing("fresh", Outcome.FAILING, "58P01"),
            failing("fresh", Outcome.FAILING, "58P01", node=streaming()),
            id="replicated login error",
        ),
        pytest.param(gone(), streaming(reach=Outcome.OK), id="our path"),
        pytest.param(gone(), streaming(), id="no second opinion"),
    ],
)
def test_fault_that_would_follow_or_is_ours_causes_no_failover(primary, standby):
    assert after(3 * LIMIT_S, primary, standby).machine.epoch == 0


def test_without_the_key_nothing_is_replaced():
    assert after(3 * LIMIT_S, failing(), daemon=watching(PAIR)).machine.epoch == 0


@pytest.mark.parametrize(("working_s", "is_replaced"), [(2, True), (6, False)])
def test_only_steady_success_restarts_the_clock(working_s, is_replaced):
    daemon = after(working_s, healthy(), daemon=after(12, failing()))
    assert after(9, failing(), daemon=daemon).machine.in_procedure is is_replaced


def test_primary_that_has_just_recovered_is_not_replaced_at_the_limit():
    assert isinstance(after(4, healthy(), daemon=after(LIMIT_S - 1, failing())).state, Watching)


def test_primary_that_works_most_of_the_time_is_not_replaced():
    daemon = watching(RULE)
    for _ in range(20):
        after(3, healthy(), daemon=after(2, failing(), daemon=daemon))
    assert daemon.machine.epoch == 0


def as_of(began_at, node):
    """Describe a slow primary whose poll after `began_at` has not returned yet."""
    return lambda name, _: replace(node(name, began_at), is_slow=True)


@pytest.mark.parametrize(("standby", "is_replaced"), [(streaming(), True), (replaying(30), False)])
def test_slow_primary_works_between_its_polls_only_if_it_commits(standby, is_replaced):
    daemon = after(4, failing())
    for _ in range(6):
        after(6, as_of(daemon.at + 1, healthy()), standby, daemon=daemon)
        after(2, failing(), daemon=daemon)
    assert daemon.machine.in_procedure is is_replaced


def test_stall_does_not_begin_before_the_last_commits_that_a_standby_saw():
    daemon = watching(RULE)
    late_poll = as_of(daemon.at + 1, failing())
    after(LIMIT_S, late_poll, replaying(30), daemon=daemon)
    activity = Activity(daemon.at, 0, 0, 0, committed_at=daemon.at)
    after(3, late_poll, streaming(activity=activity), daemon=daemon)
    assert daemon.machine.epoch == 0
    assert daemon.machine.memory.commit_stall.lasted_s <= 4


def test_primary_that_returns_from_a_long_partition_starts_with_a_new_clock():
    daemon = watching(replace(RULE, cooldown_s=1e6))
    daemon.machine = replace(daemon.machine, last_confirmed=daemon.now.wall)
    after(2 * LIMIT_S, gone(), cut_off(reach=Outcome.TIMED_OUT), daemon=daemon)
    assert after(2, failing(), daemon=daemon).machine.diagnosis is Diagnosis.UNWRITABLE


def test_processes_that_wait_for_the_disk_get_the_whole_limit():
    def waiting(name, at):
        report = hung()(name, at)
        facts = replace(report.host.facts, processes=((10, "S"), (11, "D")))
        return replace(report, host=replace(report.host, facts=facts))

    standby = cut_off(reach=Outcome.TIMED_OUT)
    daemon = after(LIMIT_S, waiting, standby)
    assert not daemon.machine.in_procedure
    assert after(2, waiting, standby, daemon=daemon).machine.incident.is_forced


def test_standby_with_the_same_trouble_is_passed_over():
    daemon = watching(replace(TRIO, max_commit_stall_s=LIMIT_S))
    after(LIMIT_S + 2, failing(), on_disk(has_disk_fault=True), streaming(), daemon=daemon)
    position = daemon.machine.memory.primary_lsn.bytes
    assert daemon.fenced().froze({PG2: position, PG3: position}).state.candidate == PG3


def test_status_names_the_standbys_disk_and_offers_no_failover():
    daemon = after(LIMIT_S + 2, failing(), on_disk(free_bytes=0))
    way = way_out(daemon.machine, daemon.now, daemon.policy)
    assert (way.obstacle, way.command) == ("pg2 has a full disk", "")


def test_second_failover_for_a_stall_waits_for_an_operator():
    daemon = watching(RULE)
    daemon.machine = replace(daemon.machine, stall_failover_at=daemon.now.wall - 7200)
    assert isinstance(after(LIMIT_S + 5, failing(), daemon=daemon).state, Blocked)

    daemon.told(OperatorAcknowledges("me"))
    assert isinstance(after(2, failing(), daemon=daemon).state, Fencing)


@pytest.mark.parametrize(("ago_s", "is_announced"), [(7200, False), (2 * 86400, True)])
def test_countdown_is_shown_unless_the_failover_would_be_a_repeat(ago_s, is_announced):
    daemon = watching(RULE)
    daemon.machine = replace(daemon.machine, stall_failover_at=daemon.now.wall - ago_s)
    machine = after(8, failing(), daemon=daemon).machine
    text = expectation(machine, preview_failover(machine, daemon.now, RULE), daemon.now, RULE)
    assert ("pg2 will be promoted" in text) is is_announced


@pytest.mark.parametrize(
    ("has_flapped", "standby", "is_fenced"),
    [
        (True, streaming(), True),
        (False, streaming(), False),
        (True, on_disk(has_disk_fault=True), False),
    ],
    ids=["flapping", "first success", "unfit standby"],
)
def test_fence_is_repeated_while_a_flapping_link_is_up(has_flapped, standby, is_fenced):
    daemon = after(2 * has_flapped, healthy(), daemon=after(7, failing()))
    after(LIMIT_S, failing(), daemon=daemon)
    daemon.answered(Fence, EffectFailed("no_proof", Evidence("the host did not respond")))
    assert isinstance(daemon.state, Blocked)
    assert isinstance(daemon.sees(healthy(), standby).state, Fencing) is is_fenced


def test_failed_fence_of_a_primary_that_refuses_our_login_leads_to_the_confirmation():
    daemon = after(5, says(Outcome.MISCONFIGURED)).told(OperatorFailover(Trigger.COMMAND, "me"))
    daemon.answered(Fence, EffectFailed("no_proof", Evidence("the host did not respond")))
    assert "confirm-fenced" in way_out(daemon.machine, daemon.now, daemon.policy).command


def test_steps_warn_that_a_hung_disk_needs_a_power_off_without_the_switch():
    daemon = after(10, failing(), daemon=watching(PAIR))
    (step,) = way_out(daemon.machine, daemon.now, daemon.policy).steps
    assert "power its host off" in step.risk


def test_veto_that_one_probe_shows_does_not_restart_the_clock():
    daemon = after(1, failing("fresh", Outcome.TOO_MANY_CONNECTIONS), daemon=after(12, failing()))
    assert after(10, failing(), daemon=daemon).machine.in_procedure


def test_recovery_limit_still_applies_within_a_day_of_a_stall():
    daemon = watching(replace(RULE, recovery_limit_s=40))
    daemon.machine = replace(daemon.machine, stall_failover_at=daemon.now.wall - 7200)
    assert not after(40, recovering(), cut_off(), daemon=daemon).machine.in_procedure
    assert after(45, recovering(), cut_off(), daemon=daemon).machine.in_procedure


def test_blocked_failover_ends_once_the_primary_works_steadily():
    daemon, failure = after(LIMIT_S + 2, failing()), EffectFailed("no_proof", Evidence("no SSH"))
    for _ in range(6):
        if isinstance(daemon.state, Fencing):
            daemon.answered(Fence, failure)
        daemon.sees(healthy(), streaming())
    assert isinstance(daemon.state, (Reverting, Watching))


def test_outage_counts_from_the_last_commit_that_was_seen():
    daemon = watching(replace(RULE, write_check_interval_s=10))
    last_commit = daemon.at
    daemon.sees(failing(activity=Activity(last_commit, 0, 0, 0, last_commit)), streaming())
    assert last_commit - 3 < daemon.machine.memory.outage.last_worked < last_commit


def test_switch_stays_armed_and_its_witnesses_are_frozen_beside_the_fence():
    daemon, primary = armed(replace(BOTH, max_commit_stall_s=LIMIT_S)), failing(node=well())
    after(LIMIT_S + 2, primary, daemon=daemon)
    assert daemon.machine.dead_man.phase is Phase.ARMED
    assert daemon.asked(Fence)
    assert daemon.asked(ReadSettings)


def test_lease_is_renewed_until_shortly_before_the_failover():
    daemon, skipped = leased_cluster(replace(UNATTENDED, max_commit_stall_s=LIMIT_S)), []
    while not daemon.machine.in_procedure:
        skipped.append(skips_renewals(daemon.machine, daemon.policy))
        daemon.sees(failing(node=on_host(well(), recorded_timeline=1)), witness())
    assert (any(skipped[:-2]), skipped[-1]) == (False, True)


@pytest.mark.parametrize("limit_s", [None, LIMIT_S])
def test_primary_that_answers_on_its_own_socket_is_not_left_to_the_watcher(limit_s):
    policy = replace(UNATTENDED, max_unseen_writes_s=10, max_commit_stall_s=limit_s)
    standby = witness(age=5.0, reach=Outcome.TIMED_OUT)
    daemon = after(5, hung(Outcome.OK), standby, daemon=leased_cluster(policy))
    assert daemon.machine.dead_man.phase is Phase.DISARMING


def test_time_in_which_failoverd_was_suspended_does_not_count():
    daemon = after(2, failing(outcome=Outcome.FAILING))
    stale = daemon.machine.view.nodes[PG1]
    daemon.at += LIMIT_S + 5
    daemon.happens(Observed(ClusterView({PG1: stale, PG2: streaming()(PG2, daemon.at)})))
    assert not daemon.asked(Fence)


def test_switchover_after_a_brief_stall_is_a_clean_shutdown():
    daemon = watching(replace(RULE, can_rejoin=True), primary=well())
    after(2, well(), daemon=after(8, failing(node=well()), daemon=daemon))
    assert daemon.told(OperatorSwitchover(by="me", to=PG2)).state.mode is StopMode.FAST


def test_without_the_key_an_unwritable_primary_gets_a_clean_shutdown():
    daemon = after(10, failing(), daemon=watching(replace(PAIR, on_unwritable=Choice.FAILOVER)))
    assert [fence.mode for fence in daemon.asked(Fence)] == [StopMode.FAST]


@pytest.mark.parametrize(
    ("primary", "standby"),
    [
        pytest.param(says(Outcome.MISCONFIGURED), streaming(), id="misconfigured"),
        pytest.param(hung(Outcome.OK), streaming(reach=Outcome.OK), id="partitioned"),
        pytest.param(hung(Outcome.REFUSED), cut_off(), id="unclear"),
    ],
)
def test_operator_can_move_the_primary_whatever_its_diagnosis(primary, standby):
    daemon = after(5, primary, standby).told(OperatorFailover(Trigger.COMMAND, "me"))
    assert isinstance(daemon.state, Fencing)

"""The diagnosis of the primary for each combination of probe results."""

from dataclasses import replace

import pytest

from failoverd.core.diagnosis.diagnosis import (
    FINE,
    ROW_OF,
    ROWS,
    UNKNOWN_PRIMARY,
    Diagnosis,
    FailsOver,
    calls_for_failover,
    diagnose,
    past_threshold,
)
from failoverd.core.diagnosis.observation import observe
from failoverd.core.facts.cluster import ClusterView, ControlState, Guard, Outcome, Sender
from failoverd.core.facts.values import Instant
from failoverd.core.state.states import Fencing, Suspect
from tests.support.builders import (
    HOSTS,
    PAIR,
    PG1,
    PG2,
    TRIO,
    cut_off,
    dead,
    gone,
    healthy,
    host,
    hung,
    look,
    report,
    says,
    server,
    streaming,
    view,
    watching,
)

D = Diagnosis


def diagnosed(primary, standby, policy=PAIR, third=None, memory=None):
    previous = memory or watching(policy).machine.memory
    seen = view(primary, standby, third, at=110)
    return diagnose(seen, observe(previous, seen, policy), policy)


def with_write_check(outcome):
    def node(name, at):
        return replace(healthy()(name, at), write=look(outcome, at))

    return node


def in_recovery(guard=Guard.NONE):
    def node(name, at):
        facts = server(at, in_recovery=True)
        return report(name, at, Outcome.OK, facts, host(at, guard=guard))

    return node


def half_hung(held=Outcome.OK):
    def node(name, at):
        return replace(hung()(name, at), held=look(held, at))

    return node


def listening(name, at):
    node = dead()(name, at)
    facts = replace(node.host.facts, listener=True)
    return replace(node, host=replace(node.host, facts=facts))


def elsewhere(name, at):
    """Report running processes, but no listener on the configured port or socket."""
    on_host = host(at, socket=Outcome.REFUSED)
    facts = replace(on_host.facts, listener=False)
    return report(name, at, Outcome.REFUSED, None, replace(on_host, facts=facts))


def orphaned(name, at):
    """Report a busy backend that has outlived its postmaster."""
    node = elsewhere(name, at)
    facts = replace(node.host.facts, processes=((11, "R"),))
    return replace(node, host=replace(node.host, facts=facts))


def half_hung_with_socket(socket):
    def node(name, at):
        return replace(hung(socket)(name, at), held=look(Outcome.OK, at))

    return node


GONE_QUIET = streaming(age=20, reach=Outcome.TIMED_OUT)


@pytest.mark.parametrize(
    ("primary", "standby", "expected"),
    [
        (healthy(), streaming(), D.HEALTHY),
        (healthy(), gone(), D.HEALTHY),
        (gone(), gone(), D.BLIND),
        (healthy(), healthy(timeline=2), D.SPLIT_BRAIN),
        (in_recovery(), streaming(), D.DEMOTED),
        (in_recovery(Guard.OURS), streaming(), D.UNCLEAR),
        (says(Outcome.MISCONFIGURED), streaming(), D.MISCONFIGURED),
        (healthy(system_identifier="8"), streaming(), D.MISCONFIGURED),
        (healthy(read_only=True), streaming(), D.READ_ONLY),
        (healthy(sync="pg2", sync_waiters=3), gone(), D.SYNC_BLOCKED),
        (with_write_check(Outcome.FAILING), streaming(), D.UNWRITABLE),
        (with_write_check(Outcome.TIMED_OUT), streaming(), D.UNWRITABLE),
        (says(Outcome.TOO_MANY_CONNECTIONS), streaming(), D.BUSY),
        (says(Outcome.SHUTTING_DOWN), streaming(), D.BUSY),
        (says(Outcome.STARTING_UP), streaming(), D.RECOVERING),
        (gone(), streaming(age=-0.5), D.PARTITIONED),
        (gone(), cut_off(reach=Outcome.OK), D.PARTITIONED),
        (hung(socket=Outcome.OK), cut_off(), D.PARTITIONED),
        (dead(), cut_off(), D.CRASHED),
        (dead(), gone(), D.CRASHED),
        (dead(), streaming(age=20), D.UNCLEAR),
        (dead(boot="another"), cut_off(), D.UNCLEAR),
        (listening, cut_off(), D.UNCLEAR),
        (dead(ControlState.SHUT_DOWN), cut_off(), D.STOPPED),
        (half_hung(), GONE_QUIET, D.HALF_HUNG),
        (hung(), streaming(age=-0.5), D.HALF_HUNG),
        (hung(), GONE_QUIET, D.HUNG),
        (elsewhere, cut_off(), D.UNCLEAR),
        (elsewhere, cut_off(reach=Outcome.REFUSED), D.UNCLEAR),
        (orphaned, cut_off(), D.HUNG),
        (half_hung_with_socket(Outcome.OK), streaming(age=20), D.PARTITIONED),
        (half_hung_with_socket(Outcome.TIMED_OUT), cut_off(reach=Outcome.OK), D.PARTITIONED),
        (half_hung_with_socket(Outcome.NOT_TRIED), GONE_QUIET, D.UNCLEAR),
        (hung(Outcome.REFUSED), streaming(age=-0.5), D.PARTITIONED),
        (gone(), GONE_QUIET, D.UNREACHABLE),
        (gone(), streaming(age=20), D.UNCLEAR),
        (dead(), healthy(timeline=2), D.CRASHED),
    ],
)
def test_probe_results_give_expected_diagnosis(primary, standby, expected):
    assert diagnosed(primary, standby) is expected


def test_every_diagnosis_has_one_row_and_unclear_is_last():
    assert [row.diagnosis for row in ROWS] == list(Diagnosis)
    assert ROWS[-1].diagnosis is D.UNCLEAR
    assert all(row.sentence.endswith(".") for row in ROWS)


def test_uncalibrated_host_probe_cannot_show_a_crash():
    memory = replace(watching().machine.memory, calibrations={})
    assert diagnosed(dead(), cut_off(), memory=memory) is D.UNCLEAR


def test_primary_is_not_unreachable_while_no_standby_can_be_asked():
    def starting_without_ssh(name, at):
        return replace(says(Outcome.STARTING_UP)(name, at), host=gone()(name, at).host)

    silent = watching().sees(gone(), starting_without_ssh)
    assert silent.sees(gone(), starting_without_ssh, after=70).machine.diagnosis is D.UNCLEAR
    assert silent.sees(gone(), cut_off(reach=Outcome.NOT_TRIED)).machine.diagnosis is D.UNREACHABLE


def test_host_report_from_earlier_round_is_ignored():
    memory = watching().machine.memory
    for earlier in (dead(), gone(), hung()):
        stale = replace(gone()(PG1, 110), host=earlier(PG1, 105).host)
        seen = ClusterView({PG1: stale, PG2: cut_off()(PG2, 110)})
        assert diagnose(seen, observe(memory, seen, PAIR), PAIR) is D.UNCLEAR


def test_fault_on_daemon_side_is_diagnosed_as_blind():
    memory = watching().machine.memory
    faulty = replace(dead()(PG1, 110), our_fault=True)
    seen = ClusterView({PG1: faulty, PG2: cut_off()(PG2, 110)})
    assert diagnose(seen, memory, PAIR) is D.BLIND
    down = replace(view(dead(), cut_off(), at=110), our_network_down=True)
    assert diagnose(down, memory, PAIR) is D.BLIND


def test_cascading_standby_does_not_veto_crash_diagnosis():
    cascading = streaming(age=0, upstream=HOSTS[PG2])
    assert diagnosed(dead(), cut_off(), TRIO, cascading) is D.CRASHED


def test_primary_is_unreachable_after_a_minute_without_corroboration():
    memory = watching().machine.memory
    seen = view(gone(), streaming(age=20), at=memory.last_alive_at + 61)
    assert diagnose(seen, observe(memory, seen, PAIR), PAIR) is D.UNREACHABLE


def test_waiting_commit_is_healthy_while_sync_standby_is_connected():
    senders = (Sender("pg2", "", "streaming", "sync", None),)
    primary = healthy(sync="pg2", sync_waiters=1, senders=senders)
    assert diagnosed(primary, streaming()) is D.HEALTHY


def test_threshold_requires_both_failed_rounds_and_elapsed_time():
    memory = watching().machine.memory
    failed = replace(memory, failed_rounds=3, last_alive_at=Instant(100))
    assert past_threshold(Diagnosis.HUNG, failed, PAIR, Instant(103))
    assert not past_threshold(Diagnosis.HUNG, failed, PAIR, Instant(102.9))
    assert not past_threshold(Diagnosis.HUNG, replace(failed, failed_rounds=2), PAIR, Instant(110))
    assert not past_threshold(
        Diagnosis.HUNG, replace(failed, last_alive_at=None), PAIR, Instant(110)
    )


def stopped_as(letters):
    def node(name, at):
        report = hung()(name, at)
        processes = tuple((10 + n, letter) for n, letter in enumerate(letters))
        facts = replace(report.host.facts, processes=processes)
        return replace(report, host=replace(report.host, facts=facts))

    return node


@pytest.mark.parametrize(
    ("letters", "heard_s", "rounds"),
    [("TT", 0.6, 2), ("TT", 1.0, 3), ("TS", 0.6, 3), ("DD", 0.6, 3), ("tt", 0.6, 3)],
)
def test_busy_server_stopped_by_signal_is_fenced_after_two_rounds(letters, heard_s, rounds):
    """`heard_s` is the time from the last sign of life to the first failed round."""
    daemon = watching()
    daemon.policy = replace(PAIR, interval_s=1.0, failures=3)
    memory = replace(daemon.machine.memory, last_alive_at=Instant(daemon.at + 1 - heard_s))
    daemon.machine = replace(daemon.machine, memory=memory)
    for after in (1.0, 2.5, 2.5)[:rounds]:
        assert not isinstance(daemon.state, Fencing)
        daemon.sees(stopped_as(letters), GONE_QUIET, after=after)
    assert isinstance(daemon.state, Fencing)


@pytest.mark.parametrize("diagnosis", list(Diagnosis))
def test_diagnosis_calls_for_failover_only_if_allowed_and_past_threshold(diagnosis):
    failed = replace(watching().machine.memory, failed_rounds=9, last_alive_at=Instant(0))
    calls = calls_for_failover(diagnosis, failed, PAIR, Instant(0), Instant(1000))
    waits_by_policy = {
        FailsOver.BY_HALF_HUNG_POLICY,
        FailsOver.BY_UNWRITABLE_POLICY,
        FailsOver.WHEN_SHUTTING_DOWN_FOR_EVER,
    }
    assert calls is (ROW_OF[diagnosis].fails_over not in {FailsOver.NEVER, *waits_by_policy})
    alive = replace(failed, failed_rounds=0)
    at_once = calls_for_failover(diagnosis, alive, PAIR, Instant(1000), Instant(1000))
    assert at_once is (diagnosis is D.STALLED)  # That diagnosis has had its own wait.


def test_policy_controls_failover_of_stopped_half_hung_and_unwritable_primary():
    failed = replace(watching().machine.memory, failed_rounds=9, last_alive_at=Instant(0))

    def calls(diagnosis, **policy):
        now = Instant(1000)
        return calls_for_failover(diagnosis, failed, replace(PAIR, **policy), Instant(0), now)

    assert not calls(D.STOPPED, on_clean_stop="wait")
    assert calls(D.HALF_HUNG, on_half_hung="failover")
    assert calls(D.UNWRITABLE, on_unwritable="failover")


def test_denied_write_check_is_misconfiguration_and_does_not_hide_crash():
    assert diagnosed(with_write_check(Outcome.MISCONFIGURED), streaming()) is D.MISCONFIGURED
    assert diagnosed(with_write_check(Outcome.FAILING), streaming()) is D.UNWRITABLE

    def crashed_after_it(name, at):
        return replace(dead()(name, at), write=look(Outcome.MISCONFIGURED, at))

    assert diagnosed(crashed_after_it, gone()) is diagnosed(dead(), gone()) is D.CRASHED


def test_endless_shutdown_counts_as_clean_stop_after_recovery_limit():
    daemon = watching()
    waits, gives_up = replace(PAIR, on_clean_stop="wait"), daemon.at + 1 + PAIR.recovery_limit_s
    while daemon.at < gives_up - 1:
        daemon.sees(says(Outcome.SHUTTING_DOWN), streaming())
        assert daemon.machine.diagnosis is D.BUSY
        assert isinstance(daemon.state, Suspect)
    daemon.policy = waits
    assert isinstance(daemon.sees(says(Outcome.SHUTTING_DOWN), streaming()).state, Suspect)
    daemon.policy = PAIR
    assert isinstance(daemon.sees(says(Outcome.SHUTTING_DOWN), streaming()).state, Fencing)


@pytest.mark.long
def test_too_many_connections_never_causes_failover():
    daemon = watching()
    for _ in range(2 * round(PAIR.recovery_limit_s)):
        daemon.sees(says(Outcome.TOO_MANY_CONNECTIONS), streaming())
    assert isinstance(daemon.state, Suspect)


def test_failing_journal_is_diagnosed_as_blind():
    daemon = watching()
    seen = view(dead(), cut_off(), at=daemon.at + 1)
    failing = replace(seen, journal_failing="no space left on device")
    memory = observe(daemon.machine.memory, failing, PAIR)
    assert diagnose(failing, memory, PAIR) is D.BLIND
    assert memory.failed_rounds == 0


def test_only_doubt_about_the_primarys_identity_refuses_an_operator():
    assert {D.BLIND, D.SPLIT_BRAIN, D.DEMOTED} == UNKNOWN_PRIMARY
    assert FINE.isdisjoint(UNKNOWN_PRIMARY)


@pytest.mark.parametrize(
    ("age", "reach", "is_crash"),
    [(4, Outcome.TIMED_OUT, True), (1, Outcome.TIMED_OUT, False), (20, Outcome.NOT_TRIED, False)],
)
def test_stale_stream_hides_a_crash_unless_the_standby_is_cut_off(age, reach, is_crash):
    daemon = watching().sees(dead(), streaming(age=age, reach=reach))
    assert (daemon.machine.diagnosis is D.CRASHED) == is_crash

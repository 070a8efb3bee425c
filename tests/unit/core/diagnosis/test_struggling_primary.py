"""A primary that is slow, or whose logins wait for a lock, is not taken for a failed one."""

from dataclasses import replace

import pytest

from failoverd.core.diagnosis.diagnosis import Diagnosis
from failoverd.core.facts.cluster import (
    LOCK_NOT_AVAILABLE,
    UNANSWERED,
    LockSession,
    LockWait,
    Outcome,
)
from failoverd.core.facts.dead_man import Phase
from failoverd.core.reconcile.dead_man_status import why_not_armed
from failoverd.core.reporting.way_out import way_out
from failoverd.core.state.events import DeadManLost
from failoverd.core.state.states import Suspect
from failoverd.daemon.poll_schedule import PollBudget, PollSchedule
from failoverd.observability.incident_report import markdown
from tests.support.builders import PG1, PG2, PG3, TRIO, cut_off, gone, hung, streaming, watching
from tests.support.dead_man import BOTH, armed, well
from tests.support.incident_teller import Teller

VACUUM = LockWait(LockSession(7, "vacuum full pg_class", False), LockSession(5, "select", True))


def silent(facts=lambda _: {}, **more):
    """Describe a server that answers nothing in time, on a host that does."""

    def node(name, at):
        report = hung()(name, at)
        host = replace(report.host, facts=replace(report.host.facts, **facts(at)))
        fields = {name: value(at) for name, value in more.items()}
        return replace(report, fresh=replace(report.fresh, code=UNANSWERED), host=host, **fields)

    return node


LOCKED = silent(lambda _: {"logins_wait": True, "lock_wait": VACUUM})
LATE = silent(is_slow=lambda _: True, late_answer_at=lambda at: at + 0.005)


def after(primary, rounds=8, policy=None):
    daemon = watching(policy) if policy else watching()
    standbys = [cut_off(reach=Outcome.TIMED_OUT)] * (len(daemon.policy.nodes) - 1)
    for _ in range(rounds):
        daemon.sees(primary, *standbys)
    return daemon


@pytest.mark.parametrize(
    ("primary", "diagnosis"),
    [
        pytest.param(LOCKED, Diagnosis.BUSY, id="lock"),
        pytest.param(LATE, Diagnosis.BUSY, id="late answers"),
        pytest.param(silent(lambda at: {"wal_written": int(at)}), Diagnosis.HALF_HUNG, id="WAL"),
    ],
)
def test_silent_primary_that_still_works_is_not_hung(primary, diagnosis):
    state = after(primary).state
    assert isinstance(state, Suspect)
    assert state.diagnosis is diagnosis


@pytest.mark.parametrize(
    "primary",
    [
        pytest.param(silent(lambda _: {"wal_written": 9}), id="no new WAL"),
        pytest.param(
            silent(lambda _: {"logins_wait": True, "processes": ((100, "T"), (101, "T"))}),
            id="suspended during a lock",
        ),
    ],
)
def test_silent_primary_without_a_sign_of_life_is_replaced(primary):
    assert not isinstance(after(primary, rounds=4).state, Suspect)


def test_slow_primary_that_falls_silent_is_replaced_ten_seconds_later():
    slow = silent(is_slow=lambda _: True)
    assert after(slow, rounds=8).state.diagnosis is Diagnosis.BUSY
    assert not isinstance(after(slow, rounds=12).state, Suspect)


def test_step_for_a_lock_names_the_statement_and_its_blocker():
    daemon = after(LOCKED)
    (step,) = way_out(daemon.machine, daemon.now, daemon.policy).steps
    assert (step.command, step.run_on) == ("kill -INT 7", PG1)
    assert '"vacuum full pg_class" (pid 7)' in step.detail
    assert "(pid 5)" in step.detail


@pytest.mark.parametrize("unnamed_rounds", [0, 3], ids=["at once", "later"])
def test_report_of_a_lock_names_the_statement_and_its_blocker_once(unnamed_rounds):
    teller, unnamed = Teller(watching()), silent(lambda _: {"logins_wait": True})
    for primary in [*[unnamed] * unnamed_rounds, *[LOCKED] * 5, well()]:
        teller.daemon.sees(primary, streaming())
    records = teller.of(0)
    assert sum("vacuum full pg_class" in entry.sentence for _, entry in records) == 1
    report = markdown("main", "s1", records, full=False)
    assert "(pid 7), which waits for" in report
    assert "(pid 5)" in report


def test_step_for_a_slow_primary_offers_relief_before_a_failover():
    def slow(name, at):
        report = well()(name, at)
        fresh = replace(report.fresh, outcome=Outcome.TIMED_OUT, code=UNANSWERED)
        return replace(report, fresh=fresh, is_slow=True)

    daemon = watching()
    for _ in range(8):
        daemon.sees(slow, streaming())
    first = way_out(daemon.machine, daemon.now, daemon.policy).steps[0]
    assert "Reduce its load" in first.preface


def attention(daemon, name):
    return PollSchedule(PollBudget()).attention(
        name, 1000.0, daemon.machine, daemon.policy, doubt=True, primary_address=("pg1", 5432)
    )


@pytest.mark.parametrize(("primary", "is_probed_fully"), [(LATE, False), (silent(), True)])
def test_merely_slow_primary_is_not_probed_fully(primary, is_probed_fully):
    daemon = after(primary, rounds=2)
    assert attention(daemon, PG1).in_doubt == is_probed_fully
    assert (attention(daemon, PG2).primary_address is not None) == is_probed_fully


@pytest.mark.parametrize(("primary", "peers"), [(LOCKED, [PG2]), (gone(), [PG2, PG3])])
def test_all_peers_probe_the_primary_only_if_the_network_may_be_at_fault(primary, peers):
    daemon = after(primary, rounds=2, policy=TRIO)
    assert [name for name in (PG2, PG3) if attention(daemon, name).primary_address] == peers


def test_switch_of_an_overloaded_primary_is_disarmed():
    daemon = armed()
    daemon.happens(DeadManLost(daemon.machine.dead_man.name, "too slow", is_overloaded=True))
    assert daemon.machine.dead_man.phase is Phase.DISARMING


def test_switch_is_armed_only_once_the_primary_is_no_longer_overloaded():
    daemon = watching(BOTH, primary=lambda n, at: replace(well()(n, at), is_overloaded=True))
    assert daemon.machine.dead_man is None
    assert "too slowly" in why_not_armed(daemon.machine, daemon.now, daemon.policy)
    daemon.sees(well(), streaming())
    assert daemon.machine.dead_man.phase is Phase.ASKED


def refusing_logins(node):
    """Describe a server that answers in the open session, while its logins meet a lock."""

    def locked(name, at):
        report = node(name, at)
        fresh = replace(report.fresh, outcome=Outcome.REJECTED, code=LOCK_NOT_AVAILABLE)
        return replace(report, fresh=fresh)

    return locked


def test_switch_stays_armed_if_a_standby_sees_a_lock_first_and_its_end_last():
    daemon, standby = armed(), refusing_logins(streaming())
    daemon.sees(well(), standby)
    for _ in range(10):
        daemon.sees(refusing_logins(well()), standby)
    daemon.sees(well(), standby).sees(well(), standby).sees(well(), streaming())
    assert daemon.machine.dead_man.phase is Phase.ARMED


def test_switch_is_disarmed_if_only_the_standby_stays_locked():
    daemon = armed()
    for _ in range(7):
        daemon.sees(well(), refusing_logins(streaming()))
    assert daemon.machine.dead_man.phase is Phase.DISARMING


def test_lock_on_a_standby_brings_the_login_to_the_primary_forward_once():
    daemon, schedule = armed(replace(BOTH, fresh_interval_s=10.0)), PollSchedule(PollBudget())

    def logs_in(standby):
        daemon.sees(well(), standby)
        return schedule.attention(
            PG1, daemon.at + 0.5, daemon.machine, daemon.policy, doubt=False, primary_address=None
        ).fresh

    assert [logs_in(streaming()) for _ in range(2)] == [True, False]
    assert [logs_in(refusing_logins(streaming())) for _ in range(3)] == [True, False, False]


def test_step_for_a_lock_that_the_standby_has_replayed_still_ends_the_lock():
    daemon, primary = watching(), refusing_logins(well(lock_wait=VACUUM))
    for _ in range(4):
        daemon.sees(primary, refusing_logins(streaming()))
    (step,) = way_out(daemon.machine, daemon.now, daemon.policy).steps
    assert step.command == "kill -INT 7"

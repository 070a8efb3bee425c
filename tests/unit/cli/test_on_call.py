"""The program's output answers the questions of an engineer who is new to being on call.

Each case gives a situation, a question, the command to read, and text that its output must have.
"""

import re
from dataclasses import replace
from functools import cache
from types import SimpleNamespace

import pytest

from failoverd.cli.status import status_screen
from failoverd.core.facts.cluster import ControlState, Guard, Outcome
from failoverd.core.facts.evidence import Evidence
from failoverd.core.facts.values import WallTime
from failoverd.core.policy import Choice, Mode
from failoverd.core.state.effects import (
    ArmDeadMan,
    Confirm,
    Fence,
    Promote,
    Redirect,
    Salvage,
    Unguard,
)
from failoverd.core.state.events import (
    OperatorMaintains,
    OperatorPause,
    OperatorResume,
    OperatorSwitchover,
)
from failoverd.core.state.results import (
    EffectFailed,
    NotConfigured,
    Promoted,
    StillAlive,
    Unguarded,
)
from failoverd.effects.attempt import failure_text
from failoverd.observability.status_document import status_document
from failoverd.transport.host import HostAnswer
from tests.support.builders import (
    HERE,
    HOSTS,
    PAIR,
    PG1,
    PG2,
    cut_off,
    dead,
    gone,
    healthy,
    look,
    says,
    streaming,
)
from tests.support.dead_man import BOTH, armed_by, well
from tests.support.failover_stages import CONFIRMED, NEW_PRIMARY, NOTHING
from tests.support.foreign_nodes import beside_patroni as under_patroni
from tests.support.on_call import Watched
from tests.support.promotion_by_hand import STOPPED, adopt_pg2
from tests.support.salvage import MEGABYTE
from tests.support.unblocking import run_command

OURS = replace(PAIR, can_rejoin=True)
FOLLOWS = streaming(upstream_host=HOSTS[PG1])
LONELY = cut_off(upstream_host=HOSTS[PG1])
UNSEEN = cut_off(upstream_host=HOSTS[PG1], reach=Outcome.TIMED_OUT)
SAID = Evidence("pg1 has no process left")


def watching(policy=OURS, primary=None):
    daemon = Watched(policy)
    for _ in range(3):
        daemon.sees(primary or healthy(), FOLLOWS)
    return daemon


def all_is_well():
    return watching()


def dies(daemon):
    return daemon.sees(dead(), LONELY).sees(dead(), LONELY)


def failed_over():
    daemon = dies(watching()).fenced().froze({PG2: HERE})
    daemon.answered(Salvage, NOTHING).answered(Promote, Promoted(SAID))
    daemon.answered(Confirm, CONFIRMED).answered(Redirect, NotConfigured(Evidence("")))
    return daemon.sees(dead(guard=Guard.OURS), NEW_PRIMARY, after=20)


def host_lost():
    daemon = watching()
    while not daemon.asked(Fence):
        daemon.sees(gone(), UNSEEN)
    why = Evidence("it is not certain that pg1 is stopped (its host did not answer)")
    advice = "make sure that pg1 is off for good"
    return daemon.answered(Fence, EffectFailed("no_proof", why, advice))


def standby_far_behind():
    daemon = watching(replace(OURS, salvage=False, restart=False))
    for second in range(3):
        daemon.sees(healthy(HERE + second * 50 * MEGABYTE), FOLLOWS)
    return dies(daemon)


def shut_down_by_somebody():
    daemon = watching(replace(OURS, on_clean_stop=Choice.WAIT))
    for _ in range(8):
        daemon.sees(dead(ControlState.SHUT_DOWN), LONELY)
    return daemon


def left_to_people():
    return dies(watching(replace(OURS, mode=Mode.MANUAL))).sees(dead(), LONELY)


def beside_patroni():
    return dies(watching(primary=under_patroni())).sees(dead(), LONELY)


def paused():
    daemon = watching()
    daemon.told(OperatorPause("ann", WallTime(daemon.now.wall + 1800), "a new switch"))
    return dies(daemon)


def paused_while_well():
    return watching().told(OperatorPause("ann")).sees(healthy(), FOLLOWS)


def host_lost_in_a_pause():
    def timed_out(name, at):
        report = gone()(name, at)
        return replace(report, fresh=replace(report.fresh, detail="no answer within 2 s"))

    daemon = paused_while_well()
    for _ in range(20):
        daemon.sees(timed_out, UNSEEN)
    return daemon


def the_old_primary_came_back():
    back = healthy(data_directory="/old")
    return failed_over().sees(back, NEW_PRIMARY).sees(back, NEW_PRIMARY)


def two_primaries_were_there():
    return the_old_primary_came_back().sees(dead(), NEW_PRIMARY).sees(dead(), NEW_PRIMARY)


def both_are_down():
    return watching().sees(dead(), dead()).sees(dead(), dead())


def wal_is_being_saved():
    return dies(watching()).fenced().froze({PG2: HERE}).sees(dead(guard=Guard.OURS), LONELY)


def it_stumbled():
    return watching().sees(gone(), FOLLOWS).sees(healthy(), FOLLOWS)


def it_has_no_connection_left():
    daemon = watching()
    for _ in range(3):
        daemon.sees(says(Outcome.TOO_MANY_CONNECTIONS), FOLLOWS)
    return daemon


def its_disk_is_full():
    def full(name, at):
        return replace(healthy()(name, at), write=look(Outcome.FAILING, at))

    return watching().sees(full, FOLLOWS).sees(full, FOLLOWS)


def it_was_alive_after_all():
    daemon = dies(watching()).answered(Fence, StillAlive(SAID)).answered(Unguard, Unguarded(SAID))
    for _ in range(3):
        daemon.sees(healthy(), FOLLOWS)
    return daemon


def the_standby_does_not_stream():
    return watching().sees(healthy(), LONELY).sees(healthy(), LONELY)


def it_is_being_moved():
    return watching().told(OperatorSwitchover("ann"))


def died_again():
    daemon = failed_over().sees(streaming(upstream=HOSTS[PG2], timeline=2), NEW_PRIMARY)
    daemon.policy = replace(daemon.policy, restart=False)
    left = streaming(upstream_host=HOSTS[PG2], timeline=2, receiver=None)
    return daemon.sees(left, dead(timeline=2)).sees(left, dead(timeline=2))


def standby_is_rebooted():
    daemon = watching()
    daemon.told(OperatorMaintains("ann", PG2, WallTime(daemon.now.wall + 3600), "a new kernel"))
    return daemon.sees(healthy(), gone())


def only_we_are_cut_off():
    daemon = watching()
    for _ in range(8):
        daemon.sees(gone(), FOLLOWS)
    return daemon


def a_burst_of_wal():
    daemon = watching(replace(BOTH, can_rejoin=True), primary=well())
    daemon.answered(ArmDeadMan, armed_by())
    for _ in range(8):
        daemon.sees(well(lsn=HERE + 30 * MEGABYTE), streaming(-30 * MEGABYTE))
    return daemon


def promoted_by_hand():
    daemon = watching().told(OperatorPause("ann")).sees(STOPPED, NEW_PRIMARY)
    adopt_pg2(daemon.told(OperatorResume("ann")))
    return daemon.sees(STOPPED, NEW_PRIMARY)


def promoted_without_the_last_commits():
    daemon = watching()
    for _ in range(8):
        daemon.sees(STOPPED, NEW_PRIMARY)
    return daemon


def only_the_primary_booted():
    daemon = watching()
    for _ in range(4):
        daemon.sees(dead(), gone())
    return daemon


QUESTIONS = [
    (promoted_by_hand, "may I start pg1?", "check", "never start this node manually"),
    (promoted_without_the_last_commits, "may I start pg1?", "check", "do not start it manually"),
    (promoted_without_the_last_commits, "can I keep pg2?", "status", "failoverd adopt pg2"),
    (only_the_primary_booted, "is unfence safe?", "status", "that pg2 is off, or is a standby"),
    (only_the_primary_booted, "is unfence safe?", "notice", "that pg2 is off, or is a standby"),
    (all_is_well, "who is the primary?", "status", "All is well: pg1 is the primary."),
    (all_is_well, "is it safe now?", "status", "If pg1 crashed, pg2 would take over."),
    (failed_over, "what happened?", "status", "crashed, pg2 took over after an outage of 1.0 s"),
    (failed_over, "is data lost?", "notice", "The amount of data lost is unknown, since"),
    (failed_over, "is data lost?", "status", "the amount of data lost is unknown"),
    (failed_over, "is it safe now?", "status", "no standby would take over: pg1 must first rejoin"),
    (failed_over, "when is pg1 back?", "status", "rejoins within 60 s"),
    (failed_over, "may I start pg1?", "check",
        "failoverd rejoin pg1   # never start this node manually"),
    (failed_over, "what is left to do?", "report", "`failoverd ack` lifts the limit"),
    (failed_over, "may I start pg1?", "report", "Do not start pg1 by hand"),
    (failed_over, "why did it fail over?", "explain",
        "Two probes confirmed the failure, 1.00 s apart"),
    (host_lost, "why didn't it fail over?", "status", "it is not certain that pg1 is stopped"),
    (host_lost, "what must I type?", "status",
     ": failoverd confirm-fenced pg1"),
    (host_lost, "how to avoid it?", "check", "fencing: {ladder: [stop, {dead_man: {ttl: 5s}}]}"),
    (standby_far_behind, "what is wrong?", "status", "itself, because no standby can take over"),
    (standby_far_behind, "why was I woken?", "notice", "Blocked: pg1 has crashed"),
    (standby_far_behind, "why didn't it fail over?", "status", "pg2 would lose too much"),
    (standby_far_behind, "what must I type?", "status", "primary: failoverd unfence pg1\n"),
    (standby_far_behind, "and afterwards?", "history", "no failover was started"),
    (shut_down_by_somebody, "what happened?", "status", "pg1 was shut down cleanly;"),
    (shut_down_by_somebody, "why didn't it fail over?", "status", "on_clean_stop is wait"),
    (shut_down_by_somebody, "what must I type?", "status", "1. Promote pg2: failoverd failover\n"),
    (left_to_people, "why didn't it fail over?", "status", "failover.mode is manual"),
    (left_to_people, "what must I type?", "status", "1. Promote pg2: failoverd failover\n"),
    (beside_patroni, "why didn't it fail over?", "status", "because patroni also manages pg1."),
    (beside_patroni, "what happened?", "notice", "pg2, but patroni also manages pg1."),
    (paused, "is the database down?", "status", "main: pg1 has crashed"),
    (paused, "why didn't it fail over?", "status", "failoverd is paused by ann (a new switch)"),
    (paused_while_well, "is it safe now?", "status", "no standby would take over.\nfailoverd was"),
    (wal_is_being_saved, "what happened?", "report", "has been confirmed since pg1 crashed."),
    (it_is_being_moved, "is it over?", "report", "The switchover from pg1 has not finished."),
    (host_lost, "did its host answer?", "explain", "the SSH probe of its host failed"),
    (only_we_are_cut_off, "will it fail over?", "status", "cannot tell whether pg1 has failed"),
    (paused, "what must I type?", "status", "failoverd resume"),
    (the_old_primary_came_back, "what is wrong?", "status", "accepting writes at the same time"),
    (the_old_primary_came_back, "what must I type?", "status", ": failoverd fence pg1\n"),
    (two_primaries_were_there, "what happened?", "status", "3 s ago pg1 also accepted writes"),
    (two_primaries_were_there, "is it over?", "report", "Only one node accepts writes now."),
    (both_are_down, "what must I type?", "status", "as the primary: failoverd unfence pg1"),
    (wal_is_being_saved, "what does it do?", "status", "Copying the WAL that pg2 may lack"),
    (wal_is_being_saved, "may I start pg1?", "check", "do not start it manually"),
    (it_stumbled, "was anything wrong?", "history", "false alarm about pg1"),
    (it_has_no_connection_left, "what must I do?", "check", "pg_stat_activity"),
    (its_disk_is_full, "what is wrong?", "status", "pg1 answers queries, but a test write failed;"),
    (its_disk_is_full, "where do I look?", "check", 'df -h "$PGDATA"   # on pg1 as postgres'),
    (it_was_alive_after_all, "what happened?", "status", "a failover from pg1 was rolled back"),
    (it_was_alive_after_all, "is anything left?", "report", "all changes were undone"),
    (the_standby_does_not_stream, "is all well?", "status", "pg2 is not streaming."),
    (it_is_being_moved, "does pg1 still serve?", "status", "primary  running"),
    (died_again, "why didn't it fail over?", "status", "itself, because the last failover was"),
    (died_again, "what must I type?", "status", ": failoverd ack\n"),
    (standby_is_rebooted, "why is pg2 away?", "status", "maintenance until"),
    (standby_is_rebooted, "may I reboot pg1?", "status", "host were lost, no standby"),
    (only_we_are_cut_off, "is the database down?", "status", "pg1 is alive; failoverd cannot"),
    (only_we_are_cut_off, "what must I do?", "check", "ping 192.0.2.11"),
    (a_burst_of_wal, "why is it off?", "status", "not armed: at the recent peak WAL rate of pg1"),
    (a_burst_of_wal, "and when is it on?", "status", "armed again after 4 min"),
    (a_burst_of_wal, "how does it stay on?", "check", "failover: {max_unseen_writes: 10s"),
]  # fmt: skip
FORECAST = (
    r"If pg\d crashed|If this|1\. |There will be no automatic failover|This alone"
    r"|No automatic failover is possible now"
)
SITUATIONS = dict.fromkeys(case[0] for case in QUESTIONS)


@cache
def read(situation):
    return situation().reads()


@pytest.mark.parametrize(
    ("situation", "question", "command", "answer"),
    QUESTIONS,
    ids=[f"{case[0].__name__}: {case[1]}" for case in QUESTIONS],
)
def test_output_answers_the_question(situation, question, command, answer):
    output = read(situation)[command]
    assert answer in output, f"{question}\n{output}"


@pytest.mark.parametrize("situation", SITUATIONS, ids=lambda situation: situation.__name__)
def test_second_status_line_gives_forecast_or_next_step(situation):
    first, second, *_ = read(situation)["status"].splitlines()
    assert first.startswith("main: ")
    if first.startswith(("main: Copying ", "main: Switching over")):
        return  # An operation in progress needs no operator.
    assert re.match(FORECAST, second)


@pytest.mark.parametrize("situation", SITUATIONS, ids=lambda situation: situation.__name__)
def test_output_avoids_design_terms(situation):
    design_terms = (
        r"\b(frozen|freez\w+|thaw\w*|guard\w*|rungs?|owed|vouch\w*|quarantin\w+|epochs?|blind)\b"
    )
    for command, output in read(situation).items():
        assert re.findall(design_terms, output) == [], command


@pytest.mark.parametrize("situation", SITUATIONS, ids=lambda situation: situation.__name__)
def test_check_and_status_give_the_same_advice(situation):
    output = read(situation)
    todo = re.search(r"^\d\. .*: (failoverd .*)$", output["status"], re.MULTILINE)
    fixes = re.findall("fix: (.*)", output["check"])
    if todo and "\nblocked: " in output["status"]:
        assert todo[1] in " ".join(fixes)
        assert [fix for fix in fixes if " start " in fix] == []


@pytest.mark.parametrize("situation", SITUATIONS, ids=lambda situation: situation.__name__)
def test_every_history_line_names_a_node(situation):
    assert [line for line in read(situation)["history"].splitlines()[1:] if "pg" not in line] == []


@pytest.mark.parametrize("situation", SITUATIONS, ids=lambda situation: situation.__name__)
def test_finished_report_omits_outdated_advice(situation):
    """Advice that applied during the incident could be harmful when the report is read later."""
    output = read(situation)["report"]
    assert "To do: " not in output or ": under way" in output.splitlines()[0]
    assert "NODE" not in output
    assert "Data that only" not in output or "split brain" in output.splitlines()[0]


@pytest.mark.parametrize("situation", SITUATIONS, ids=lambda situation: situation.__name__)
def test_status_never_says_all_is_well_while_a_check_fails(situation):
    output = read(situation)["status"]
    assert "All is well" not in output or "failoverd check: fail" not in output


def test_status_gives_a_plain_timeout_only_as_the_result_of_the_last_probe():
    lines = read(host_lost_in_a_pause)["status"].splitlines()
    assert [line for line in lines if "timeout" in line] == [
        "Last probe: pg1 is unreachable (timeout)."
    ]


def test_status_never_announces_a_retry_in_zero_seconds():
    daemon = host_lost()
    now = replace(daemon.now, monotonic=daemon.machine.state.retry_at - 0.2)
    status = status_document("main", daemon.machine, now, daemon.policy)
    assert "retries in 1 s" in status_screen(status)


def test_note_on_a_node_names_it():
    daemon = watching()
    status = status_document("main", daemon.machine, daemon.now, daemon.policy)
    answer = HostAnswer(Outcome.MISCONFIGURED, 1, {}, SimpleNamespace(output="Permission denied"))
    status["nodes"][PG2]["job_detail"] = failure_text(answer)
    note = "  pg2: failoverd has no access to the node's host: Permission denied"
    assert note in status_screen(status).splitlines()


def test_confirmation_names_the_node_that_must_be_off():
    words = ["confirm-fenced", "pg1", "--reason", "unplugged"]
    output = run_command(host_lost(), words, None, answer="y").output
    assert "If pg1 is off, type its name to confirm" in output


def test_check_states_the_risk_of_the_command_that_it_suggests():
    fix = r"fix: .* failoverd confirm-fenced pg1 .*   # This loses any commits that only pg1 has"
    assert re.search(fix, read(host_lost)["check"])


def test_check_first_offers_the_return_of_a_primary_that_only_a_stale_node_could_replace():
    daemon = watching()
    for _ in range(12):
        daemon.sees(gone(), dead(timeline=2))
    assert "fix: First try to bring back pg1" in daemon.reads()["check"]


def test_check_never_suggests_starting_a_promoted_node_beside_the_primary():
    check = watching().sees(healthy(), dead(timeline=2)).reads()["check"]
    assert ("do not start this node" in check, "systemctl start" in check) == (True, False)

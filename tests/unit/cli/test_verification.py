"""`pause` and `resume` succeed only once their effects are seen."""

import pytest

from failoverd.core.state.effects import DisarmDeadMan, SetSynchronous
from failoverd.core.state.events import OperatorPause
from failoverd.core.state.results import DeadManDisarmed, SynchronousSet
from tests.support.builders import PG2, WORDS, cut_off, gone, healthy, sender, streaming
from tests.support.dead_man import armed
from tests.support.strict_pair import FULL, StrictPair
from tests.support.unblocking import run_command

HEALTHY = healthy(senders=(sender(PG2, "async"),)), streaming()


@pytest.mark.parametrize(
    ("on", "off"), [(["pause"], ["resume"]), (["maintenance", "on"], ["maintenance", "off"])]
)
@pytest.mark.long
def test_pause_and_resume_fail_until_the_dead_man_switch_has_followed(on, off):
    daemon = armed()
    result = run_command(daemon, on, lambda: daemon.sees(*HEALTHY))
    assert (result.exit_code, "on pg1 is not disarmed" in result.stderr) == (4, True)
    daemon.answered(DisarmDeadMan, DeadManDisarmed(WORDS))
    result = run_command(daemon, off, lambda: daemon.sees(*HEALTHY))
    assert (result.exit_code, "switch is not armed" in result.stderr) == (4, True)


def test_pause_succeeds_with_a_warning_if_the_primary_is_lost():
    daemon = armed()
    result = run_command(daemon, ["pause"], lambda: daemon.sees(gone(), cut_off()))
    assert (result.exit_code, "not disarmed yet" in result.stderr) == (0, True)


def test_pause_fails_until_every_receiver_is_named_again():
    pair = StrictPair().runs()

    def poll():
        return pair.runs(5, FULL, sync='ANY 1 ("pg2")')

    result = run_command(poll(), ["pause"], poll)
    assert (result.exit_code, "on pg1 lacks the keeper" in result.stderr) == (4, True)
    while pair.asked(SetSynchronous):
        pair.answered(SetSynchronous, SynchronousSet(WORDS))
    assert pair.runs().status["pending"]["pause"] == []


def test_no_wait_claims_no_effect():
    result = run_command(armed(), ["pause", "--no-wait"], pytest.fail)
    assert (result.exit_code, "paused" in result.output) == (0, False)


@pytest.mark.parametrize(("answer", "exit_code"), [("n", 1), ("y", 4)])
def test_resume_asks_before_commits_wait_and_fails_unless_the_setting_returns(answer, exit_code):
    pair = StrictPair().runs().told(OperatorPause("ann"))

    def poll():
        return pair.runs(5, FULL, has_standby=False, sync="")

    result = run_command(poll(), ["resume"], poll, answer=answer)
    assert result.stdout.startswith("Commits on pg1 will wait")
    assert result.exit_code == exit_code

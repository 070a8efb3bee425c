"""Timeouts report the last observation, and `make ci` never reruns a violated guarantee."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

from failoverd.demo import postgres
from tests.lab.harness.clients.ledger import Lost
from tests.lab.harness.hosts.monitor import Unanswered
from tests.lab.harness.machine import run
from tests.support.waiting import NotYetError, until, wait_until

MAKEFILE = Path(__file__).parents[2] / "Makefile"
(FINAL,) = re.findall(r"--rerun-except '(.*?)'", MAKEFILE.read_text())


def is_final(failure):
    """Return whether pytest-rerunfailures would exclude this failure from reruns."""
    return re.search(FINAL, f"{type(failure).__name__}: {failure}") is not None


def time_out_in_test():
    wait_until(lambda: False, 0, "it comes", evidence=lambda: "nothing came")


def time_out_in_demo():
    postgres.wait_for(lambda: False, "it comes", timeout_s=0)


def time_out_in_program():
    run([sys.executable, "-c", "import time; time.sleep(60)"], timeout_s=0.1)


@pytest.mark.parametrize(
    ("waits", "message"),
    [
        (time_out_in_test, "not within"),
        (time_out_in_demo, "timed out after"),
        (time_out_in_program, "not within"),
    ],
)
def test_timeout_is_reported_and_may_be_rerun(waits, message):
    with pytest.raises(Exception, match=message) as failed:
        waits()
    assert not is_final(failed.value)


async def test_async_timeout_reports_last_observation():
    with pytest.raises(AssertionError, match="nothing came") as failed:
        await until(lambda: False, "it comes", 0, evidence=lambda: "nothing came")
    assert not is_final(failed.value)


def test_lost_commit_is_never_rerun():
    with pytest.raises(AssertionError) as failed:
        assert Lost([4]) == ()
    assert is_final(failed.value)


def test_missing_answer_is_retried_only_inside_a_wait():
    answers = [Unanswered(), Unanswered(), {"state": "watching"}]
    with pytest.raises(NotYetError, match="'state' is not known"):
        answers.pop(0)["state"]
    assert wait_until(lambda: answers.pop(0)["state"], 30, "it answers") == "watching"
    with pytest.raises(AssertionError, match=r"(?s)not within.*'state' is not known"):
        wait_until(lambda: Unanswered()["state"], 0, "it answers")


def test_make_passes_rerun_pattern_unchanged():
    """Shell metacharacters in the pattern could be lost in the recursive make call."""
    output = subprocess.run(
        ["make", "-n", "ci"], cwd=MAKEFILE.parent, capture_output=True, text=True, check=True
    ).stdout
    assert f"--rerun-except '{FINAL}'" in output

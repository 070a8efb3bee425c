"""What becomes of the watch where a check of readiness breaks."""

from __future__ import annotations

import asyncio
import subprocess
import sys

import pytest

from failoverd.core.facts.cluster import WallTime
from failoverd.core.readiness.recovery_time import FailoverTiming
from failoverd.core.state.events import (
    OperatorAcknowledges,
    OperatorMaintains,
    OperatorPause,
    OperatorResume,
)
from failoverd.daemon.poll_schedule import PollBudget
from failoverd.daemon.readiness import ReadinessMonitor, situation_of
from tests.support.builders import HOSTS, PG2, cut_off, dead, gone, healthy, streaming, watching
from tests.support.failover_stages import NEW_PRIMARY, failed_over


class Breaks:
    """A cluster that cannot even be looked at."""

    def __init__(self, error: Exception) -> None:
        self.error = error

    @property
    def nodes(self):
        raise self.error


def preflight(error, failed):
    return ReadinessMonitor(
        Breaks(error), FailoverTiming, None, lambda *_: None, failed, PollBudget()
    )


async def test_a_check_that_breaks_is_told_and_ends_nothing():
    told: asyncio.Queue[Exception] = asyncio.Queue()
    running = asyncio.create_task(preflight(KeyError("a bug"), told.put_nowait).run())
    assert isinstance(await told.get(), KeyError)
    assert not running.done()
    running.cancel()


@pytest.mark.parametrize(
    "error", [MemoryError(), ExceptionGroup("looks", [ExceptionGroup("one", [MemoryError()])])]
)
async def test_without_memory_the_daemon_ends_so_that_it_is_started_again(error):
    with pytest.raises((MemoryError, ExceptionGroup)):
        await preflight(error, lambda _: None).run()


def test_out_of_memory_it_ends_without_the_orderly_end_that_would_need_some():
    """Nothing that runs at the end of a process runs: the start of a thread would wait for ever."""
    program = """
import asyncio, atexit
from failoverd.daemon.cluster_tasks import end_when_out_of_memory
atexit.register(print, "an orderly end")
async def life():
    async with asyncio.TaskGroup() as group:
        group.create_task(fails())
async def fails():
    raise MemoryError
asyncio.run(end_when_out_of_memory(life()))
"""
    ended = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, timeout=30, check=False
    )
    assert (ended.returncode, ended.stdout) == (71, "")
    assert "out of memory" in ended.stderr


BACK = streaming(upstream=HOSTS[PG2], timeline=2)
HOUR = WallTime(1_700_003_700.0)


def in_maintenance():
    return watching().told(OperatorMaintains("ann", PG2, HOUR, ""))


@pytest.mark.parametrize(
    ("before", "happens"),
    [
        (watching, lambda daemon: daemon.told(OperatorPause("ann"))),
        (lambda: watching().told(OperatorPause("ann")), lambda d: d.told(OperatorResume("ann"))),
        (in_maintenance, lambda daemon: daemon.told(OperatorMaintains("ann", PG2, None))),
        (failed_over, lambda daemon: daemon.told(OperatorAcknowledges("ann"))),
        (failed_over, lambda daemon: daemon.sees(BACK, NEW_PRIMARY)),
        (watching, lambda daemon: daemon.sees(dead(), dead()).sees(dead(), dead())),
        (watching, lambda daemon: daemon.sees(dead(), cut_off()).sees(dead(), cut_off())),
        (lambda: watching().sees(healthy(), gone()), lambda d: d.sees(healthy(), streaming())),
    ],
    ids=["pause", "resume", "maintenance off", "ack", "back", "blocked", "failover", "standby"],
)
def test_what_a_check_has_found_is_not_told_after_something_that_may_make_it_wrong(before, happens):
    daemon = before()

    def situation():
        return situation_of(daemon.machine, daemon.now, daemon.policy)

    judged = situation()
    daemon.wakes(1.0)
    assert judged.is_still(situation())
    happens(daemon)
    assert not judged.is_still(situation())


def test_a_look_that_fails_makes_no_finding_wrong():
    daemon = watching()
    judged = situation_of(daemon.machine, daemon.now, daemon.policy)
    daemon.sees(healthy(), gone())
    assert judged.is_still(situation_of(daemon.machine, daemon.now, daemon.policy))

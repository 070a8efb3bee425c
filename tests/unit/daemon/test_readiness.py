"""The readiness monitor survives broken checks and discards outdated results."""

import asyncio
import subprocess
import sys
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from failoverd.core.facts.values import WallTime
from failoverd.core.readiness.survey import passes
from failoverd.core.state.events import (
    OperatorAcknowledges,
    OperatorMaintains,
    OperatorPause,
    OperatorResume,
)
from failoverd.daemon.readiness_situation import situation_of
from failoverd.survey.comparison import ComparisonUpdater
from failoverd.survey.findings import ReadinessFindings
from failoverd.transport.budget import HostBudget
from tests.support.builders import (
    HOSTS,
    PG2,
    Daemon,
    cut_off,
    dead,
    gone,
    healthy,
    streaming,
    watching,
)
from tests.support.failover_stages import NEW_PRIMARY, confirming, failed_over
from tests.support.readiness_monitor import monitor_of


class BrokenCluster:
    """A cluster that raises an error when its nodes are read."""

    def __init__(self, error: Exception) -> None:
        self.error = error

    @property
    def nodes(self):
        raise self.error


def monitor(error, failed):
    return monitor_of(BrokenCluster(error), on_error=failed)


async def test_broken_check_is_reported_and_monitor_continues():
    errors: asyncio.Queue[Exception] = asyncio.Queue()
    running = asyncio.create_task(monitor(KeyError("a bug"), errors.put_nowait).run())
    assert isinstance(await errors.get(), KeyError)
    assert not running.done()
    running.cancel()


@pytest.mark.parametrize(
    "error", [MemoryError(), ExceptionGroup("looks", [ExceptionGroup("one", [MemoryError()])])]
)
async def test_memory_error_is_propagated_so_that_daemon_restarts(error):
    with pytest.raises((MemoryError, ExceptionGroup)):
        await monitor(error, lambda _: None).run()


def test_out_of_memory_exits_without_cleanup():
    """Exit handlers must not run, because starting a thread without memory can hang."""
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
    result = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, timeout=30, check=False
    )
    assert (result.returncode, result.stdout) == (71, "")
    assert "out of memory" in result.stderr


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
def test_results_are_outdated_after_a_relevant_change(before, happens):
    daemon = before()

    def situation():
        return situation_of(daemon.machine, daemon.now, daemon.policy)

    judged = situation()
    daemon.wakes(1.0)
    assert judged.is_still(situation())
    happens(daemon)
    assert not judged.is_still(situation())


def test_failed_probe_does_not_outdate_results():
    daemon = watching()
    judged = situation_of(daemon.machine, daemon.now, daemon.policy)
    daemon.sees(healthy(), gone())
    assert judged.is_still(situation_of(daemon.machine, daemon.now, daemon.policy))


async def test_checks_wait_for_a_primary_that_missed_its_first_probe():
    daemon = Daemon().sees(gone(), streaming())
    assert daemon.machine.memory.primary is None
    watched = SimpleNamespace(
        machine=daemon.machine, policy=daemon.policy, nodes=daemon.policy.nodes
    )
    checks = monitor_of(watched)
    probed = asyncio.Event()
    probed.set()
    waiting = asyncio.create_task(checks._wait_until_stable(probed))
    await asyncio.sleep(0)
    assert not waiting.done()
    watched.machine = watching().machine
    await waiting


def test_results_are_outdated_when_a_full_disk_has_room_again():
    daemon = watching()
    watched = SimpleNamespace(machine=daemon.machine, policy=daemon.policy)
    checks = monitor_of(watched)
    checks._health.machine, ongoing = daemon.machine, checks._health.ongoing
    ongoing.free_bytes[daemon.machine.memory.primary] = 0
    judged = checks._situation()
    assert judged.is_still(checks._situation())
    ongoing.free_bytes[daemon.machine.memory.primary] = 1 << 30
    assert not judged.is_still(checks._situation())


@pytest.mark.parametrize("earlier", [(passes("earlier"),), ()], ids=["later", "first"])
async def test_probes_that_end_during_a_failover_are_not_judged(earlier):
    daemon, judged = watching(), []

    async def own_host():
        watched.machine = confirming().machine

    watched = SimpleNamespace(machine=daemon.machine, policy=daemon.policy, nodes={})
    readiness = monitor_of(watched, own_host)
    readiness._health.checks, readiness.judge = earlier, lambda: judged.append(True)
    readiness._reset_if_reconfigured()
    await readiness._probe(())
    assert judged == []


@pytest.mark.parametrize(
    "fault", [gone(), streaming(replay_paused=True, timeline=7)], ids=["node", "veto"]
)
def test_results_of_one_bad_poll_are_outdated_by_the_next_good_one(fault, monkeypatch):
    daemon = watching()
    monkeypatch.setattr("failoverd.clock.now", lambda: daemon.now)
    watched = SimpleNamespace(
        machine=daemon.machine,
        policy=daemon.policy,
        nodes={},
        leadership=SimpleNamespace(standing=SimpleNamespace(kind="none", leads=True)),
    )
    checks = monitor_of(watched)
    checks._nodes, checks._judged = watched.nodes, checks._situation()
    watched.machine = daemon.sees(healthy(), fault).machine
    checks.judge()
    assert checks.is_of_now
    watched.machine = daemon.sees(healthy(), streaming()).machine
    assert not checks.is_of_now


@pytest.mark.parametrize("is_first", [True, False], ids=["first", "later"])
@pytest.mark.parametrize(
    ("outcome", "is_probed"), [("failover", False), ("recovery", True), ("undecided", True)]
)
@pytest.mark.long
async def test_round_waits_to_see_whether_a_suspicion_leads_to_a_failover(
    is_first, outcome, is_probed, monkeypatch
):
    monkeypatch.setattr("failoverd.daemon.readiness.SUSPICION_S", 0.3)
    daemon, probed_in = watching().sees(dead(), cut_off()), []
    after = {"failover": confirming(), "recovery": watching(), "undecided": daemon}[outcome].machine

    async def own_host():
        probed_in.append(watched.machine)

    watched = SimpleNamespace(machine=daemon.machine, policy=daemon.policy, nodes={})
    readiness = monitor_of(watched, own_host)
    readiness.judge = lambda: None
    readiness._nodes = {} if is_first else watched.nodes
    asyncio.get_running_loop().call_later(0.05, setattr, watched, "machine", after)
    await readiness._round()
    assert probed_in == ([after] if is_probed else [])


async def test_round_that_waited_through_a_reload_does_not_probe_the_old_nodes():
    probed = []

    async def own_host():
        probed.append(watched.nodes)

    def reload():
        watched.machine, watched.nodes = watching().machine, {}

    daemon = watching().sees(dead(), cut_off())
    watched = SimpleNamespace(machine=daemon.machine, policy=daemon.policy, nodes={})
    readiness = monitor_of(watched, own_host)
    readiness.judge = lambda: None
    asyncio.get_running_loop().call_later(0.05, reload)
    await readiness._round()
    assert (probed, readiness.is_of_now) == ([], False)


async def test_checks_from_before_a_reload_stay_outdated_while_the_new_nodes_are_probed():
    daemon, was_current = watching(), []

    async def own_host():
        was_current.append(readiness.is_of_now)

    watched = SimpleNamespace(machine=daemon.machine, policy=daemon.policy, nodes={})
    readiness = monitor_of(watched, own_host)
    readiness.judge = lambda: None
    await readiness._round()
    watched.nodes = {}
    await readiness._round()
    assert (was_current, readiness.is_of_now) == ([False, False], True)


async def test_round_that_a_reload_outdates_is_not_repeated_on_the_old_nodes(monkeypatch):
    """A requested round has meanwhile probed the new nodes, and its results must stay."""
    daemon, probed = watching(), []
    old, new = ({PG2: SimpleNamespace(name=PG2, rungs=())} for _ in range(2))

    async def collect(_findings, nodes, *_):
        probed.append("old" if nodes[PG2] is old[PG2] else "new")
        if len(probed) == 1:
            watched.machine, watched.nodes = daemon.told(OperatorPause("ann")).machine, new
            await readiness.look_now()

    monkeypatch.setattr(ReadinessFindings, "collect", collect)
    monkeypatch.setattr(ComparisonUpdater, "update", AsyncMock())
    monkeypatch.setattr(ComparisonUpdater, "update_if_due", AsyncMock())
    watched = SimpleNamespace(machine=daemon.machine, policy=daemon.policy, nodes=old)
    readiness = monitor_of(watched, tuple)
    readiness.judge, readiness._wait_between_probes = lambda: None, AsyncMock()
    await readiness._round()
    assert probed == ["old", "new"]


async def test_fencing_tests_do_not_judge_the_findings_that_a_reload_has_emptied():
    daemon, judged = watching(), []
    watched = SimpleNamespace(machine=daemon.machine, policy=daemon.policy, nodes={})
    readiness = monitor_of(watched, AsyncMock())
    readiness._health.checks, readiness.judge = (passes("earlier"),), lambda: judged.append(True)
    await readiness._round()
    assert judged == [True, True]
    watched.nodes = {}
    readiness._reset_if_reconfigured()
    await readiness._try_rungs()
    assert judged == [True, True]


async def test_requested_round_is_repeated_after_a_reload():
    daemon, probed = watching(), []

    async def own_host():
        probed.append(watched.nodes)
        if len(probed) == 1:
            watched.nodes = {}

    watched = SimpleNamespace(machine=daemon.machine, policy=daemon.policy, nodes={})
    readiness = monitor_of(watched, own_host)
    readiness.judge = lambda: None
    await readiness.look_now()
    assert (probed[-1] is watched.nodes, readiness.is_of_now) == (True, True)


@pytest.mark.parametrize(("probe_s", "most_at_once"), [(3.0, 1), (0.1, 2)], ids=["slow", "quick"])
@pytest.mark.long
async def test_requested_round_replaces_a_background_round_on_a_slow_host(
    probe_s, most_at_once, monkeypatch
):
    daemon, running, at_once, began = watching(), set(), [], asyncio.Event()
    host = SimpleNamespace(budget=HostBudget())
    host.budget.note_probe(probe_s, daemon.at)

    async def collect(*_):
        running.add(asyncio.current_task())
        at_once.append(len(running))
        began.set()
        try:
            await asyncio.sleep(0.2)
        finally:
            running.discard(asyncio.current_task())

    monkeypatch.setattr(ReadinessFindings, "collect", collect)
    monkeypatch.setattr(ComparisonUpdater, "update", AsyncMock())
    monkeypatch.setattr(ComparisonUpdater, "update_if_due", AsyncMock())
    nodes = {PG2: SimpleNamespace(name=PG2, rungs=(), host=host)}
    watched = SimpleNamespace(machine=daemon.machine, policy=daemon.policy, nodes=nodes)
    readiness, resting = monitor_of(watched, tuple), asyncio.Event()

    async def rest(_seconds):
        resting.set()
        await asyncio.Event().wait()

    readiness.judge, readiness._wait_between_probes = lambda: None, rest
    readiness._can_wait = lambda _: False
    background = asyncio.create_task(readiness.run())
    await began.wait()
    await readiness.look_now()
    await asyncio.wait_for(resting.wait(), 5)
    background.cancel()
    await asyncio.wait({background})
    assert (len(at_once), max(at_once), background.cancelled()) == (2, most_at_once, True)


@pytest.mark.long
async def test_probes_that_are_outdated_twice_are_repeated_before_they_are_judged():
    daemon, judged = watching(), asyncio.Queue()
    changes = [OperatorPause("ann"), OperatorMaintains("ann", PG2, HOUR, "")]

    async def own_host():
        if changes:
            watched.machine = daemon.told(changes.pop()).machine

    watched = SimpleNamespace(machine=daemon.machine, policy=daemon.policy, nodes={})
    readiness = monitor_of(watched, own_host)
    readiness.judge = lambda: judged.put_nowait(readiness.is_of_now)
    await readiness._round()
    assert judged.get_nowait()

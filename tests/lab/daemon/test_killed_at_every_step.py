"""Kill the daemon at each step, restart it, and verify that the procedure finishes.

One test covers the most important points. `make every-step` covers every action and journal write
of a run without faults. A kill at a read-only call leaves the same state as one of those. With
`KEEPER=1`, the cluster has the keeper and `synchronous: strict`.
"""

import json
import os
import sys
import time
import traceback
from pathlib import Path

import pytest

from tests.lab.harness.checks.decision_replay import every_decision_comes_out_the_same
from tests.lab.harness.faults.failover_steps import CONFIRM, PROMOTE
from tests.lab.harness.faults.kill_point_results import Tried, figures, keep, kept
from tests.lab.harness.faults.kill_points import (
    HAS_KEEPER,
    Fate,
    Kind,
    Point,
    Procedure,
    Way,
    kind_of,
    recorded,
    stage,
    tried,
)
from tests.lab.harness.lab import Lab
from tests.support.waiting import wait_until

FAILOVER, SWITCHOVER = Procedure.FAILOVER, Procedure.SWITCHOVER
SALVAGE, FROM_KEEPER = Procedure.SALVAGE, Procedure.FROM_KEEPER
WRITE_CHECK = "pg_logical_emit_message"

MATTER_MOST = (
    (FAILOVER, Point(Way.OLD_SSH, "stop", Fate.ALONE)),
    (FAILOVER, Point(Way.NEW_SSH, "freeze", Fate.AFTER)),
    (FAILOVER, Point(Way.NEW_SQL, PROMOTE, Fate.AFTER)),
    (FAILOVER, Point(Way.JOURNAL, "5", Fate.BEFORE)),
    (SWITCHOVER, Point(Way.OLD_SSH, "stop", Fate.AFTER)),
    (SWITCHOVER, Point(Way.NEW_SQL, PROMOTE, Fate.BEFORE)),
)
"""The kill points that matter most.

At these, the fence continues without the daemon, a reply is lost, or a decision is not journaled.
"""

SLEPT_THROUGH = (
    (FAILOVER, Point(Way.OLD_SSH, "stop", Fate.SLEEPS)),
    (FAILOVER, Point(Way.NEW_SSH, "freeze", Fate.SLEEPS)),
    (FAILOVER, Point(Way.NEW_SQL, PROMOTE, Fate.SLEEPS)),
    (FAILOVER, Point(Way.NEW_SQL, CONFIRM, Fate.SLEEPS)),
    (SWITCHOVER, Point(Way.OLD_SSH, "stop", Fate.SLEEPS)),
    (SWITCHOVER, Point(Way.NEW_SQL, PROMOTE, Fate.SLEEPS)),
)
MAY_LEAVE_A_FILE = (
    (SWITCHOVER, Point(Way.JOURNAL, "15", Fate.BEFORE)),
    (SWITCHOVER, Point(Way.NEW_SQL, CONFIRM, Fate.ALONE)),
    (SWITCHOVER, Point(Way.OLD_SQL, WRITE_CHECK, Fate.ALONE)),
)
"""The points at which a file of failoverd's is most likely to be left in a data directory."""
KILLED = (Fate.ALONE,) if HAS_KEEPER else (Fate.BEFORE, Fate.ALONE, Fate.AFTER)
"""One fate is enough with the keeper, since that run also kills after each journal write.

A lost call leaves the state of a kill during the previous call or after the previous write.
"""
DURING_SALVAGE = tuple(
    (SALVAGE, Point(way, "stream", fate)) for way in (Way.OLD_SSH, Way.NEW_SSH) for fate in Fate
)
"""The points at which salvaged WAL leaves the old primary or reaches the new one."""
AT_A_WRITE = Fate.AFTER if HAS_KEEPER else Fate.BEFORE
"""The run without the keeper kills before each journal write, and the run with it after each."""
WRITES = 40
"""An upper bound on a procedure's journal writes. The test stops at the first unreached one."""
FEWEST_WRITES = 5
"""A lower bound. If such a write is not reached, the harness fails to intercept the writes."""

pytestmark = [pytest.mark.lab, pytest.mark.timeout(7200)]


@pytest.mark.campaign
def test_daemon_killed_at_critical_points_finishes_after_restart(lab):
    s = stage(lab)
    for procedure, point in MATTER_MOST:
        assert tried(s, procedure, point), f"{procedure} never came by: {point.name}"
    assert "each gave the same result" in lab.monitor.failoverd("explain").stdout
    explained = json.loads(lab.monitor.failoverd("explain", "1", "--json").stdout)
    assert explained["same"]
    assert explained["decisions"][0]["decided"].startswith("Failing over")


@pytest.mark.campaign
@pytest.mark.parametrize("kind", [Kind.ACTS, Kind.JOURNAL])
@pytest.mark.parametrize("procedure", [FROM_KEEPER if HAS_KEEPER else FAILOVER, SWITCHOVER])
def test_daemon_killed_at_every_step_finishes_after_restart(procedure, kind, tmp_path):
    if kind is Kind.JOURNAL:
        points = [Point(Way.JOURNAL, str(number), AT_A_WRITE) for number in range(1, WRITES)]
    else:
        with Lab.start(tmp_path / "recorded") as lab:
            calls = recorded(stage(lab), procedure)
        points = [Point(*call, fate) for call in calls for fate in KILLED if kind is kind_of(*call)]
    assert points, "no call was recorded"
    _try_points(tmp_path, [(procedure, point) for point in points])


if HAS_KEEPER:  # Commits wait only for the keeper.

    @pytest.mark.campaign
    def test_promoted_standby_is_confirmed_although_waiting_commits_use_every_connection(lab):
        s = stage(lab)
        new = s.other(s.old)

        def wait_until_full():
            full = "remaining connection slots are reserved"
            wait_until(lambda: full in new.server_log_text, 240, "the application fills the server")

        assert tried(s, FAILOVER, Point(Way.NEW_SQL, PROMOTE, Fate.AFTER), wait_until_full)

else:  # These are not repeated with the keeper.

    @pytest.mark.campaign
    def test_repeatedly_killed_daemon_leaves_no_file_in_data_directory(tmp_path):
        with Lab.start(tmp_path / "again") as lab:
            # At the default intervals, a write check rarely falls within a switchover.
            s = stage(lab, detection={"interval": "200ms", "write_check_interval": "200ms"})
            missed = set(MAY_LEAVE_A_FILE)
            for _ in range(int(os.environ.get("EVERY_STEP_TIMES", "5"))):
                for procedure, point in MAY_LEAVE_A_FILE:
                    reached = tried(s, procedure, point)
                    keep(Tried(procedure, point, reached=reached))
                    if reached:
                        missed.discard((procedure, point))
        assert not missed, "the daemon was never killed at these points"
        every_decision_comes_out_the_same(tmp_path)

    @pytest.mark.campaign
    def test_daemon_suspended_beyond_proof_lifetime_finishes_on_resume(tmp_path):
        _try_points(tmp_path, list(SLEPT_THROUGH))

    @pytest.mark.campaign
    def test_daemon_killed_or_suspended_during_salvage_loses_nothing(tmp_path):
        _try_points(tmp_path, list(DURING_SALVAGE))


def _try_points(directory: Path, remaining: list[tuple[Procedure, Point]]) -> None:
    """Try each point, reusing one lab until a point fails."""
    results = [item for item in kept() if not item.wrong]
    done = {(item.procedure, item.point) for item in results}
    remaining = remaining[int(os.environ.get("EVERY_STEP_FROM", "0")) :]
    remaining = [item for item in remaining if item not in done]
    until = time.monotonic() + float(os.environ.get("EVERY_STEP_SECONDS", "inf"))
    for number in range(len(remaining)):
        if not remaining or time.monotonic() > until:
            break
        with Lab.start(directory / f"lab-{number}") as lab:
            s = stage(lab)
            while remaining and time.monotonic() < until:
                procedure, point = remaining.pop(0)
                try:
                    reached = tried(s, procedure, point)
                except Exception as error:  # noqa: BLE001  # record it and try the other points
                    # A bare assertion has no message, and an empty text would count as a pass.
                    wrong = "".join(reversed(traceback.format_exception(error)))
                    results.append(Tried(procedure, point, reached=True, wrong=wrong))
                    keep(results[-1])
                    (directory / f"wrong-{number}.txt").write_text(f"{point.name}\n{wrong}")
                    break
                if point.way is Way.JOURNAL and not reached:
                    assert int(point.what) > FEWEST_WRITES, f"never reached: {point.name}"
                    remaining.clear()  # The procedure has no more writes.
                else:
                    results.append(Tried(procedure, point, reached=reached))
                    keep(results[-1])
    sys.stdout.write(f"\n{figures(results, _still_to_try(remaining))}\n")
    every_decision_comes_out_the_same(directory)
    new_results = results[len(done) :]
    assert [f"{item.point.name}: {item.wrong}" for item in new_results if item.wrong] == []
    assert not new_results or any(item.reached for item in new_results), "no point was reached"


def _still_to_try(remaining: list[tuple[Procedure, Point]]) -> str:
    """Describe the untried points. The number of journal writes is not known in advance."""
    if remaining and remaining[0][1].way is Way.JOURNAL:
        return f"writes from number {remaining[0][1].what} on"
    return f"{len(remaining)} points" if remaining else ""

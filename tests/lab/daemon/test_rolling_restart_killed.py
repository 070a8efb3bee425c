"""Kill the daemon and the command at every step of a rolling restart, and verify that it finishes.

`make every-step` runs this. EVERY_STEP_FROM skips that many points, and EVERY_STEP_SECONDS limits
the time.
"""

from __future__ import annotations

import os
import re
import signal
import sys
import time
from collections.abc import Iterator

import pytest

from tests.lab.harness.cluster import Watched
from tests.lab.harness.dying import (
    AFTER,
    BEFORE,
    Fate,
    Point,
    Stage,
    Way,
    attach,
    dead_or_over,
    ready,
    stage,
)
from tests.lab.harness.host import signal_all
from tests.lab.harness.planned import all_stream, planned
from tests.lab.harness.rolling import (
    ROLLS_WITHIN_S,
    restart,
    restart_in_background,
    rolling,
    set_everywhere,
    signal_command,
    values,
)

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.timeout(7200)]

KILLED = (Fate.BEFORE, Fate.ALONE, Fate.AFTER)
CALLS = {
    "raise": [(Way.NEW_SSH, "stop_and_start"), (Way.OLD_SSH, "checkpoint_now"),
              (Way.OLD_SSH, "stop"), (Way.OLD_SSH, "rejoin_start")],
    "lower": [(Way.OLD_SSH, "stop_and_start"), (Way.NEW_SSH, "stop_and_start"),
              (Way.OLD_SSH, "checkpoint_now"), (Way.NEW_SSH, "reconnect")],
}  # fmt: skip
"""The calls that change a host when max_connections is raised, and when it is lowered."""
WRITES = 60
"""More journal writes than a rolling restart makes. The series ends at the first unreached one."""


def points(change: str, kind: str) -> Iterator[Point]:
    if kind == "calls":
        yield from (Point(*call, fate) for call in CALLS[change] for fate in KILLED)
        yield Point(Way.NEW_SSH, "next_start", Fate.AFTER)
        return
    fate = Fate.BEFORE if kind == "before_writes" else Fate.AFTER
    yield from (Point(Way.JOURNAL, str(number), fate) for number in range(1, WRITES))


STEP_IN_LOG = re.compile(r"Rolling restart, node \d of \d: [^.]*")


def test_one_rolling_restart_survives_a_kill_at_the_start_of_each_step(lab):
    """Raise max_connections and lower it again. Each step is killed once, when it is logged."""
    w = planned(
        lab,
        rate=50,
        synchronous="managed",
        fencing={"ladder": ["stop", {"dead_man": {"ttl": "5s"}}]},
    )
    for value in ("150", "80"):
        set_everywhere(lab.servers, max_connections=value)
        killed: set[str] = set()
        while (step := _next_step(w, killed)) is not None:
            killed.add(step)
            w.daemon.kill()
            w.restart()
            lab.monitor.wait_ready(60)
        sys.stdout.write("".join(f"{step}\n" for step in sorted(killed)))
        assert len(killed) >= 7
        assert values(lab.servers, "max_connections") == {value}
        assert (w.pg1.in_recovery, w.pg2.timeline) == (True, 2)
    w.wait(lambda: w.status()["dead_man"]["armed"], 60, "the dead-man switch is armed again")
    assert w.ledger.check(w.pg2, enough=100).lost == ()


def _next_step(w: Watched, killed: set[str]) -> str | None:
    """Return the next step that has not been killed yet, or None if the restart has finished.

    The command is given again if the rolling restart has not begun yet or has stopped.
    """

    def new_steps() -> set[str]:
        return set(STEP_IN_LOG.findall(w.daemon.log_text[start:])) - killed

    start = 0 if killed else len(w.daemon.log_text)
    if not killed:
        ready_to_restart(w)
        restart(w, "--if-pending", "--no-wait")
    while True:
        w.wait(
            lambda: new_steps() or rolling(w).get("step") in ("finished", "stopped"),
            ROLLS_WITHIN_S,
            "the next step begins",
        )
        if new_steps() or rolling(w)["step"] == "finished":
            return min(new_steps(), default=None)
        ready_to_restart(w)
        restart(w, "--if-pending", "--no-wait")


def ready_to_restart(w: Watched) -> None:
    w.wait(lambda: all_stream(w) and not w.status()["switchover_obstacles"], 120, "all is calm")


@pytest.mark.parametrize("kind", ["calls", "before_writes", "after_writes"])
@pytest.mark.parametrize("change", CALLS)
def test_rolling_restart_killed_at_every_step_finishes_when_repeated(lab, change, kind):
    s = stage(lab)
    until = time.monotonic() + float(os.environ.get("EVERY_STEP_SECONDS", "inf"))
    first = int(os.environ.get("EVERY_STEP_FROM", "0"))
    for number, point in list(enumerate(points(change, kind)))[first:]:
        if time.monotonic() > until:
            break
        value = 101 + number if change == "raise" else 99 - number
        reached = _killed_at(s, point, str(value), in_place=change == "lower")
        sys.stdout.write(f"{number}. {point.name}{'' if reached else ' (not reached)'}\n")
        if not reached:
            assert point.way is Way.JOURNAL, f"the rolling restart never came by: {point.name}"
            break


def _killed_at(s: Stage, point: Point, max_connections: str, *, in_place: bool) -> bool:
    """Run a rolling restart that is killed at `point`. Return False if it ended before that."""
    w, servers = s.w, s.w.lab.servers
    ready(s)
    old, timeline, earlier = s.old, s.old.timeline, rolling(w).get("id")
    w.ledger.stop()
    w.ledger = w.lab.app.start_ledger(servers, rate=50)
    set_everywhere(servers, max_connections=max_connections)

    def has_ended() -> bool:
        return rolling(w).get("id") != earlier and rolling(w).get("step") == "finished"

    if point.way is Way.JOURNAL:
        injection = AFTER if point.fate is Fate.AFTER else BEFORE
        strace = attach(w, injection, int(point.what))
        command = restart_in_background(w, "--if-pending")
        reached = dead_or_over(w, injection, has_ended)
        signal_all(w.lab.monitor, "strace", signal.SIGKILL)
        strace.communicate(timeout=10)
    else:
        gate = s.ssh[(old if point.way is Way.OLD_SSH else s.other(old)).name]
        gate.arm("answer" if point.fate is Fate.AFTER else "request", point.what)
        command = restart_in_background(w, "--if-pending")
        w.wait(lambda: gate.holds or has_ended(), ROLLS_WITHIN_S, f"held at {point.name}")
        reached = gate.holds
        w.daemon.kill()
        gate.let_go("drop" if point.fate is Fate.BEFORE else "deliver")
    signal_command(w, command, "KILL")
    command.communicate(timeout=30)
    if w.daemon.exit_status is not None:
        w.restart()
        w.lab.monitor.wait_ready(60)

    # Even if the command is not repeated, the cluster must end up ready for a failover.
    ended = (None, "finished", "stopped")
    w.wait(lambda: rolling(w).get("step") in ended, ROLLS_WITHIN_S, "it has ended by itself")
    ready(s)
    assert [name for name, node in w.status()["nodes"].items() if node["maintenance"]] == []
    restart(w, "--if-pending")

    primary = s.old
    assert values(servers, "max_connections") == {max_connections}
    assert (primary is old, primary.timeline - timeline) == (in_place, 0 if in_place else 1)
    assert s.other(primary).in_recovery
    w.ledger.wait_for(20)
    assert w.ledger.check(primary, enough=20).lost == ()
    return reached

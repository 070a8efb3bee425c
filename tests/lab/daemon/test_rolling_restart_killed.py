"""Kill the daemon and the command at every step of a rolling restart, and verify that it finishes.

`make every-step` runs this. Each test kills one rolling restart many times.
"""

import re
import subprocess
import sys
from collections.abc import Callable

import pytest

from tests.lab.harness.clusters.quick import QuickCluster, would_work
from tests.lab.harness.clusters.with_rejoin import all_stream, is_over, planned
from tests.lab.harness.faults.call_gates import ssh_gate
from tests.lab.harness.faults.kill_points import NEVER_TOO_SOON, Fate
from tests.lab.harness.faults.repeated_kills import (
    CallKiller,
    Killer,
    WriteKiller,
    wait_through_kills,
)
from tests.lab.harness.hosts.host import UNPRIVILEGED
from tests.lab.harness.operators.rolling_restart import (
    ROLLS_WITHIN_S,
    let_root_log_in,
    restart,
    restart_in_background,
    rolling,
    set_everywhere,
    signal_command,
    values,
)

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.timeout(1800)]

MAX_CONNECTIONS = {"raise": "150", "lower": "80"}
CALLS = {
    "raise": [("pg2", "next_start"), ("pg2", "stop_and_start"), ("pg1", "checkpoint_now"),
              ("pg1", "stop"), ("pg2", "rejoin_source"), ("pg1", "rejoin_start"),
              ("pg1", "rejoin_finish")],
    "lower": [("pg1", "next_start"), ("pg2", "checkpoint_now"), ("pg2", "stop_and_start"),
              ("pg1", "reconnect"), ("pg1", "stop_and_start")],
}  # fmt: skip
"""The host calls, in order, when max_connections is raised on pg1 and then lowered on pg2."""
STEPS = {
    "lower": {
        "pg1 checkpoint",
        "pg1 draining",
        "pg1 restarting",
        "pg1 verifying",
        "pg2 restarting",
    },
    "program": {"pg2 program", "pg2 restarting", "pg1 switching", "pg1 program", "pg1 verifying"},
}
"""Steps whose journal writes must be among those at which the daemon has died."""

STEP_IN_LOG = re.compile(r"Rolling restart, node \d of \d: [^.]*")


def test_one_rolling_restart_survives_a_kill_at_the_start_of_each_step(lab):
    """Raise max_connections and lower it again. Each step is killed once, when it is logged."""
    cluster = planned(
        lab,
        rate=50,
        synchronous="managed",
    )
    for value in ("150", "80"):
        set_everywhere(lab.servers, max_connections=value)
        killed: set[str] = set()
        while (step := _next_step(cluster, killed)) is not None:
            cluster.daemon.kill()
            # A short step can end before the kill arrives, which then interrupts the next one.
            killed |= {step, STEP_IN_LOG.findall(cluster.daemon.log_text)[-1]}
            cluster.restart()
            lab.monitor.wait_ready(60)
        sys.stdout.write("".join(f"{step}\n" for step in sorted(killed)))
        assert len(killed) >= 7
        assert values(lab.servers, "max_connections") == {value}
        assert (cluster.pg1.in_recovery, cluster.pg2.timeline) == (True, 2)
    cluster.wait_until(
        lambda: cluster.status()["dead_man"]["armed"], 60, "the dead-man switch is armed again"
    )
    cluster.assert_nothing_lost(cluster.pg2, enough=100)


def _next_step(cluster: QuickCluster, killed: set[str]) -> str | None:
    """Return the next step that has not been killed yet, or None if the restart has finished.

    The command is given again if the rolling restart has not begun yet or has stopped.
    """

    def new_steps() -> set[str]:
        return set(STEP_IN_LOG.findall(cluster.daemon.log_text[start:])) - killed

    start = 0 if killed else len(cluster.daemon.log_text)
    if not killed:
        ready_to_restart(cluster)
        restart(cluster, "--if-pending", "--no-wait")
    while True:
        cluster.wait_until(
            lambda: new_steps() or rolling(cluster).get("step") in ("finished", "stopped"),
            ROLLS_WITHIN_S,
            "the next step begins",
        )
        if new_steps() or rolling(cluster)["step"] == "finished":
            return min(new_steps(), default=None)
        ready_to_restart(cluster)
        restart(cluster, "--if-pending", "--no-wait")


def ready_to_restart(cluster: QuickCluster) -> None:
    cluster.wait_until(
        lambda: all_stream(cluster) and not cluster.status()["switchover_obstacles"],
        120,
        "all is calm",
    )


def roll_through_kills(cluster: QuickCluster, killer: Killer, program: str = "") -> None:
    """Run a rolling restart, and repeat the command whenever it has stopped, until it finishes.

    The command dies with the daemon, unless it has a program to run.
    """
    earlier = rolling(cluster).get("id")
    words = ("--run", program) if program else ("--if-pending",)
    command: subprocess.Popen[str] | None = None

    def kill_command() -> None:
        if command is not None and command.poll() is None and not program:
            signal_command(cluster, command, "KILL")
            command.wait(30)

    def wait(condition: Callable[[], bool], what: str) -> None:
        wait_through_kills(cluster, killer, condition, what, kill_command)

    def has_ended() -> bool:
        status = cluster.status()
        step = (status.get("rolling_restart") or {}).get("step")
        return is_over(status) and step in (None, "finished", "stopped")

    def is_protected() -> bool:
        status = cluster.status()
        in_maintenance = any(node["maintenance"] for node in status["nodes"].values())
        has_obstacle = in_maintenance or status["switchover_obstacles"]
        return not has_obstacle and has_ended() and all_stream(cluster) and would_work(cluster.lab)

    for _ in range(20):
        wait(is_protected, "a failover would work, without any command")
        plan = rolling(cluster)
        if plan.get("id") != earlier and plan.get("step") == "finished":
            return
        command = restart_in_background(cluster, *words, user="root" if program else UNPRIVILEGED)
        wait(lambda running=command: running.poll() is not None, "the command has ended")
        sys.stdout.write(command.communicate()[0])
        wait(has_ended, "the rolling restart has ended by itself")
    pytest.fail("The rolling restart does not finish.")


def assert_restarted(
    cluster: QuickCluster, max_connections: str, primary: str, timeline: int
) -> None:
    assert values(cluster.lab.servers, "max_connections") == {max_connections}
    assert [server.name for server in cluster.lab.servers if not server.in_recovery] == [primary]
    assert cluster.server(primary).timeline == timeline
    for server in cluster.lab.servers:
        assert [file.name for file in server.data.glob("failoverd*")] == []
    cluster.ledger.wait_for(10)


@pytest.mark.parametrize("fate", [Fate.BEFORE, Fate.ALONE, Fate.AFTER], ids=lambda fate: fate.name)
def test_rolling_restart_killed_at_each_call_finishes(lab, fate):
    servers = lab.pair(synchronous=False)
    gates = {server.name: ssh_gate(server) for server in servers}
    cluster = planned(lab, servers=servers, rate=20, failover=NEVER_TOO_SOON, dead_man=False)
    for change, calls in CALLS.items():
        set_everywhere(servers, max_connections=MAX_CONNECTIONS[change])
        killer = CallKiller(cluster, [(gates[node], verb) for node, verb in calls], fate)
        roll_through_kills(cluster, killer)
        assert [verb for _, verb in killer.calls] == [], "these calls were never made"
        assert_restarted(cluster, MAX_CONNECTIONS[change], "pg2", timeline=2)
    cluster.assert_nothing_lost(cluster.pg2, enough=50)


@pytest.mark.parametrize(
    ("change", "moment"), [("program", "before"), ("program", "after"), ("lower", "before")]
)
def test_rolling_restart_killed_at_each_journal_write_finishes(lab, change, moment):
    """The program raises max_connections, so it is followed by all the steps of "raise"."""
    cluster = planned(lab, rate=20, failover=NEVER_TOO_SOON, dead_man=False)
    max_connections, program = MAX_CONNECTIONS.get(change, "150"), ""
    if change == "program":
        let_root_log_in(cluster)
        conf = f"{cluster.pg1.data_dir}/postgresql.conf"
        program = f"echo 'max_connections = 150' >>{conf}"
    else:
        set_everywhere(lab.servers, max_connections=max_connections)
    killer = WriteKiller(cluster, moment)
    roll_through_kills(cluster, killer, program)
    writes = killer.writes
    assert STEPS[change] <= {" ".join(write.split()[:2]) for write in writes}
    assert any(write.startswith("finished") for write in writes)
    primary, timeline = ("pg1", 1) if change == "lower" else ("pg2", 2)
    assert_restarted(cluster, max_connections, primary, timeline)
    cluster.assert_nothing_lost(cluster.server(primary), enough=50)

"""A leader that is suspended (SIGSTOP) beyond its lease takes no action when it resumes.

If one of its calls is delayed until another daemon has finished the failover, the host refuses the
call, because it has expired and belongs to an earlier term.
"""

import signal
from dataclasses import dataclass, field

import pytest

from tests.lab.harness.clusters.several_daemons import several
from tests.lab.harness.faults.call_gates import Gate, SqlGate, ssh_gate
from tests.lab.harness.faults.failover_steps import CONFIRM, PROMOTE
from tests.lab.harness.hosts.monitor import Monitor
from tests.lab.harness.hosts.server import DatabaseHost
from tests.lab.harness.lab import Lab

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.timeout(300)]


@pytest.mark.parametrize("step", ["fencing", "promoting"])
def test_old_leader_resumed_during_takeover_does_not_interfere(lab, step):
    cluster = several(lab)
    leader = cluster.leader()
    sleeper = cluster.crash_and_stop_at(leader, step)
    next_leader = cluster.leader(cluster.others(leader))
    sleeper.signal(signal.SIGCONT)
    cluster.wait_until_failed_over(next_leader)
    cluster.follows(leader, next_leader)
    cluster.assert_failed_over_without_loss()


def resume_and_assert_no_action(cluster, leader, next_leader, sleeper):
    before = len(sleeper.log_text)
    sleeper.signal(signal.SIGCONT)
    cluster.follows(leader, next_leader)
    cluster.wait_until(lambda: leader.status()["primary"] == "pg2", 20, "it sees the new primary")
    woken = sleeper.log_text[before:]
    assert "promoting" not in woken
    assert "Failing over: fencing pg1." not in woken
    cluster.assert_failed_over_without_loss()


# Tests with a call in flight.


@dataclass(slots=True)
class Gates:
    """Lets a test hold any SSH command or SQL statement that a daemon sends to a database host."""

    lab: Lab
    ssh: dict[str, Gate] = field(default_factory=dict)
    sql: dict[str, SqlGate] = field(default_factory=dict)

    def put(self, monitor: Monitor) -> None:
        for server in self.lab.servers:
            if server.name not in self.ssh:
                self.ssh[server.name] = ssh_gate(server)
        self.sql[monitor.name] = self.lab.keep(SqlGate(monitor))

    def arm(self, monitor: Monitor, server: DatabaseHost, what: str) -> Gate:
        """Hold the next call of the host verb `what`, or the next statement containing it."""
        if " " in what:
            gate: Gate = self.sql[monitor.name]
            gate.arm("request", server.address, what)
        else:
            gate = self.ssh[server.name]
            gate.arm("request", what)
        return gate


HELD = {
    "the fence": ("pg1", "stop"),
    "the freeze": ("pg2", "freeze"),
    "the promotion": ("pg2", PROMOTE),
    "the write that confirms it": ("pg2", CONFIRM),
}


@pytest.mark.parametrize(
    ("call", "arrives"),
    [
        *((call, "when another one has finished") for call in HELD),
        ("the freeze", "while it sleeps"),
        ("the promotion", "while it sleeps"),
    ],
)
def test_delayed_call_of_suspended_leader_does_no_harm(lab, call, arrives):
    gates = Gates(lab)
    cluster = several(lab, prepare=gates.put)
    leader = cluster.leader()
    sleeper = cluster.daemon_of(leader)
    node, what = HELD[call]
    cluster.crash()
    gate = gates.arm(leader, cluster.pg1 if node == "pg1" else cluster.pg2, what)
    cluster.wait_until(lambda: gate.holds, 30, f"{call} is on its way", interval_s=0.005)
    sleeper.signal(signal.SIGSTOP)
    if arrives == "while it sleeps":
        gate.let_go("deliver")
    next_leader = cluster.next_leader_fails_over(leader)
    gate.let_go("deliver")
    resume_and_assert_no_action(cluster, leader, next_leader, sleeper)
    assert cluster.pg2.timeline == 2, "promoted more than once"
    assert not cluster.pg2.in_recovery
    assert cluster.pg1.postmaster is None or cluster.pg1.in_recovery
    settings = (cluster.pg2.data / "postgresql.auto.conf").read_text()
    assert "failoverd_frozen" not in settings
    assert "primary_conninfo = ''" not in settings
    assert list(cluster.pg2.data.glob("failoverd*")) == []

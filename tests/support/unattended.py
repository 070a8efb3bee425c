"""Builders for asynchronous clusters with lenient limits, start gates and a dead-man switch."""

from dataclasses import replace

from failoverd.core.facts.cluster import ControlState, GateState, Guard, Outcome
from failoverd.core.policy import CooldownMode
from failoverd.core.state.effects import ArmDeadMan, DisarmDeadMan, SetGate
from failoverd.core.state.results import DeadManDisarmed, GateSet
from tests.support.builders import PAIR, WORDS, Daemon, cut_off, dead, gone, streaming
from tests.support.dead_man import ON, armed_by, well

UNATTENDED = replace(
    PAIR,
    dead_man=ON,
    max_unseen_writes_s=10.0,
    max_data_loss_bytes=128 << 20,
    cooldown_mode=CooldownMode.PREFER_RESTART,
    restart_without_standbys=True,
)


def on_host(node, gate=GateState.CLOSED, **facts):
    """Wrap a node builder so that its host reports this start gate state and these other facts."""

    def build(name, at):
        report = node(name, at)
        changed = replace(report.host.facts, start_gate=gate, **facts)
        return replace(report, host=replace(report.host, facts=changed))

    return build


def primary(gate=GateState.CLOSED, **more):
    return on_host(well(**more), gate)


def standby(gate=GateState.CLOSED, lag=0):
    return on_host(streaming(lag), gate, guard=Guard.FOREIGN)


def detached_standby(gate=GateState.CLOSED, reach=Outcome.REFUSED, **more):
    return on_host(cut_off(reach=reach, **more), gate, guard=Guard.FOREIGN)


def down_primary(gate=GateState.CLOSED, control=ControlState.IN_PRODUCTION, **facts):
    return on_host(dead(control), gate, **{"postmaster_pid": 10, **facts})


def down_standby(gate=GateState.CLOSED, control=ControlState.IN_ARCHIVE_RECOVERY, **facts):
    return down_primary(gate, control, **{"guard": Guard.FOREIGN, **facts})


class Cluster(Daemon):
    """A test daemon that, like the real probes, remembers what each server last reported."""

    def sees(self, first, second, third=None, after=1.0):
        def remembering(node):
            def build(name, at):
                report, before = node(name, at), self.machine.view.report(name)
                return replace(report, last_server=report.server or before.last_server)

            return build

        nodes = (remembering(first), remembering(second), third and remembering(third))
        return super().sees(*nodes, after=after)

    def set_gates(self):
        while self.asked(SetGate):
            self.answered(SetGate, GateSet(WORDS))
        return self

    def disarmed(self):
        return self.answered(DisarmDeadMan, DeadManDisarmed(WORDS))

    def loses_primary_host(self, rounds=5):
        for _ in range(rounds):
            self.sees(gone(), detached_standby(reach=Outcome.TIMED_OUT))
        return self


def healthy_cluster(policy=UNATTENDED, gate=GateState.CLOSED):
    """Return a daemon that has closed the start gates and armed any configured dead-man switch."""
    cluster = Cluster(policy)
    for _ in range(3):
        cluster.sees(primary(gate), standby(gate)).set_gates()
    if cluster.asked(ArmDeadMan):
        cluster.answered(ArmDeadMan, replace(armed_by(), marked=True))
    return cluster

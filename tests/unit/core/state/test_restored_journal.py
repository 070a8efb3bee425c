"""A journal from before a failover meets the stopped node that was promoted in it."""

from dataclasses import replace

from failoverd.core.commands.operator_commands import command_refusal
from failoverd.core.state.effects import DisarmDeadMan, Restart
from failoverd.core.state.events import OperatorAdopts, OperatorUnfences
from tests.support.builders import PG1, PG2, gone
from tests.support.unattended import down_primary, healthy_cluster
from tests.support.ways_out import way_out_of


def sees_both_held(cluster, recorded_timeline):
    old = down_primary(start_requested=True)
    new = down_primary(start_requested=True, recorded_timeline=recorded_timeline)
    for _ in range(5):
        cluster.sees(old, new)
        if cluster.asked(DisarmDeadMan):
            cluster.disarmed()
    return cluster


def test_replaced_primary_cannot_be_unfenced_and_its_successor_can_be_adopted():
    cluster = sees_both_held(healthy_cluster(), 2)
    assert cluster.asked(Restart) == []
    refusal = command_refusal(cluster.machine, OperatorUnfences("root", PG1), cluster.policy)
    assert "pg2 became the primary on timeline 2" in refusal
    assert way_out_of(cluster).command == "failoverd adopt pg2"

    assert sees_both_held(cluster.told(OperatorAdopts("root", PG2)), 2).asked(Restart) == []
    (start,) = sees_both_held(cluster.fenced(), 2).asked(Restart)
    assert (start.node, start.as_primary, start.timeline, start.fenced) == (PG2, True, 2, {PG1})


def test_unfence_waits_for_a_running_host_that_has_missed_its_probe():
    def slow(name, at):
        return replace(down_primary()(name, at), host=gone()(name, at).host)

    cluster, unfence = sees_both_held(healthy_cluster(), 2), OperatorUnfences("root", PG1)
    cluster.sees(down_primary(), slow)
    assert "Try again" in command_refusal(cluster.machine, unfence, cluster.policy)
    cluster.sees(down_primary(), gone())
    assert command_refusal(cluster.machine, unfence, cluster.policy) is None


def test_stopped_node_without_a_later_record_cannot_be_adopted():
    cluster = sees_both_held(healthy_cluster(), 1)
    refusal = command_refusal(cluster.machine, OperatorAdopts("root", PG2), cluster.policy)
    assert "not running as a primary" in refusal

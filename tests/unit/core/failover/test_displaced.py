"""If a different cluster runs at the primary's address, failoverd never acts on it.

One operator command then promotes a standby.
"""

from dataclasses import replace

import pytest

from failoverd.core.commands.operator_commands import command_refusal
from failoverd.core.diagnosis.diagnosis import Diagnosis
from failoverd.core.facts.cluster import Outcome
from failoverd.core.facts.values import SystemIdentifier, TargetName
from failoverd.core.failover.redirection import redirect_effects
from failoverd.core.policy import Mode
from failoverd.core.state.effects import Fence, Rejoin
from failoverd.core.state.events import OperatorRejoins, OperatorVouches
from failoverd.core.state.jobs import Job, NodeJob, TargetJob
from failoverd.core.state.states import Blocked, Suspect
from tests.support.builders import (
    PAIR,
    PG1,
    PG2,
    cut_off,
    dead,
    gone,
    healthy,
    says,
    streaming,
    watching,
)
from tests.support.failover_stages import NEW_PRIMARY
from tests.support.unblocking import Cluster

OTHER = SystemIdentifier("7999999999999999999")
CONFIRMATION = OperatorVouches("dba", PG1, "its volume is gone", 1 << 30)


def with_other_directory(node):
    def describe(name, at):
        report = node(name, at)
        facts = replace(report.host.facts, system_identifier=OTHER)
        return replace(report, host=replace(report.host, facts=facts))

    return describe


OTHER_CLUSTERS = {
    "accepts our login": with_other_directory(healthy(system_identifier=OTHER)),
    "rejects our login": with_other_directory(says(Outcome.MISCONFIGURED)),
    "is not running": with_other_directory(dead()),
}
each_other_cluster = pytest.mark.parametrize("other", OTHER_CLUSTERS.values(), ids=OTHER_CLUSTERS)


def displaced(other, standby, policy=PAIR):
    daemon = watching(policy)
    for _ in range(10):
        daemon.sees(other, standby)
    return daemon


@each_other_cluster
@pytest.mark.long
def test_command_in_status_promotes_the_standby(other):
    cluster = Cluster(displaced(other, cut_off()), other, cut_off())
    assert isinstance(cluster.daemon.state, Suspect)
    assert cluster.status["diagnosis"] == Diagnosis.MISCONFIGURED
    assert OTHER in cluster.status["diagnosis_detail"]
    assert "its data volume or address is wrong" in cluster.status["headline"][0]
    keep_off, command = cluster.status["next_steps"][0], cluster.status["next_steps"][1]["command"]
    assert keep_off["summary"] == "Make sure that the real pg1 is off and stays off."
    assert command.startswith("failoverd confirm-fenced pg1")
    output, exit_status = cluster.types(command)
    assert exit_status == 0, output
    assert cluster.daemon.machine.memory.primary == PG2
    assert cluster.pg1 is other


@each_other_cluster
def test_confirmation_is_refused_while_a_standby_streams(other):
    daemon = displaced(other, streaming(upstream="192.0.2.99"))
    assert "pg2 still streams" in command_refusal(daemon.machine, CONFIRMATION, daemon.policy)
    assert "confirm-fenced" not in str(Cluster(daemon, other, streaming()).status)


def test_confirmation_is_refused_for_a_wrong_password():
    daemon = displaced(says(Outcome.MISCONFIGURED), cut_off())
    assert command_refusal(daemon.machine, CONFIRMATION, daemon.policy)


def test_confirmation_is_refused_in_observe_mode():
    policy = replace(PAIR, mode=Mode.OBSERVE)
    daemon = displaced(OTHER_CLUSTERS["accepts our login"], cut_off(), policy)
    assert command_refusal(daemon.machine, CONFIRMATION, policy)


@each_other_cluster
def test_lost_host_that_returns_with_another_cluster_can_be_confirmed(other):
    lost = cut_off(reach=Outcome.TIMED_OUT)
    cluster = Cluster(displaced(gone(), lost), gone(), lost)
    cluster.goes_on()
    assert isinstance(cluster.daemon.state, Blocked)
    cluster.pg1, cluster.pg2 = other, cut_off()
    cluster.daemon.sees(other, cut_off()).told(CONFIRMATION)
    cluster.goes_on()
    assert cluster.daemon.machine.memory.primary == PG2


@each_other_cluster
def test_applications_are_not_redirected_to_the_other_cluster(other):
    machine = displaced(other, cut_off()).machine
    assert redirect_effects(replace(machine, targets={TargetName("vip"): TargetJob()})) == ()


@each_other_cluster
def test_other_cluster_is_neither_fenced_nor_rejoined_after_the_failover(other):
    daemon = displaced(other, cut_off(), replace(PAIR, can_rejoin=True)).told(CONFIRMATION)
    Cluster(daemon, other, cut_off()).goes_on()
    daemon.machine = daemon.machine.with_job(PG1, NodeJob(Job.QUARANTINED, daemon.machine.epoch))
    for _ in range(5):
        daemon.sees(other, NEW_PRIMARY, after=600)
        assert daemon.asked(Fence) == daemon.asked(Rejoin) == []
    refusal = command_refusal(daemon.machine, OperatorRejoins("dba", PG1), daemon.policy)
    assert "another cluster" in refusal

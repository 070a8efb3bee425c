"""What `status` says while a host is shut down, or is lost in the middle of a restart."""

from dataclasses import replace

from failoverd.core.facts.cluster import GateState, Outcome
from failoverd.core.policy import OnCrash
from failoverd.core.state.effects import Fence, Restart
from failoverd.core.state.results import Restarted
from failoverd.observability.status_document import status_document
from tests.support.builders import FAILED, WORDS, cut_off, dead, gone, healthy, streaming
from tests.support.on_call import Watched

LEAVING = healthy(is_host_shutting_down=True)
LEAVING_STANDBY = streaming(is_host_shutting_down=True)
ALONE = cut_off(reach=Outcome.TIMED_OUT)


def status_of(cluster):
    return status_document("main", cluster.machine, cluster.now, cluster.policy)


def down(name, at):
    report = dead()(name, at)
    facts = replace(report.host.facts, start_gate=GateState.NONE)
    return replace(report, host=replace(report.host, facts=facts))


def watched():
    cluster = Watched()
    for _ in range(3):
        cluster.sees(healthy(), streaming())
    return cluster


def test_primary_that_could_not_hand_over_is_said_to_be_shut_down_and_worth_booting():
    cluster = watched()
    cluster.sees(LEAVING, gone())
    for _ in range(20):
        cluster.sees(gone(), ALONE)
    cluster.answered(Fence, FAILED)
    assert "pg1's host was shut down" in cluster.reads()["status"].splitlines()[0]
    preface, first_step = cluster.reads()["status"].splitlines()[1:3]
    assert preface.startswith("pg1 has every commit, so first see if it is rebooting")
    assert first_step.startswith("1. ")


def test_cancelled_shutdown_does_not_explain_a_later_outage():
    cluster = watched()
    cluster.sees(LEAVING, gone())
    cluster.sees(healthy(), streaming())
    for _ in range(20):
        cluster.sees(gone(), ALONE)
    cluster.answered(Fence, FAILED)
    assert "shut down" not in cluster.reads()["status"]


def test_reboot_of_the_only_standby_is_named_and_is_no_degradation():
    cluster = watched()
    cluster.sees(healthy(), LEAVING_STANDBY)
    cluster.sees(healthy(), gone())
    assert "pg2's host was shut down" in cluster.reads()["status"].splitlines()[0]
    assert status_of(cluster)["verdict"]["level"] == "pending"


def test_primary_whose_host_is_lost_after_its_restart_is_not_said_to_be_restarting():
    cluster = watched()
    cluster.policy = replace(cluster.policy, restart=True, on_crash=OnCrash.RESTART)
    for _ in range(2):
        cluster.sees(down, cut_off())
    cluster.answered(Restart, Restarted(WORDS))
    cluster.sees(gone(), ALONE)
    assert status_of(cluster)["nodes"]["pg1"]["restart"] is None
    assert "being restarted" not in cluster.reads()["status"]

"""A safeguard counts only while it is seen in place (rule 30)."""

from dataclasses import replace

import pytest

from failoverd.core.facts.cluster import GateState, Guard, Outcome
from failoverd.core.facts.safeguards import Safeguard, missing_text
from failoverd.core.facts.values import Instant
from failoverd.core.failover.power_off import why_not_power_off
from failoverd.core.policy import OnCrash
from failoverd.core.state.daemon_restart import restore_machine
from failoverd.core.state.effects import ArmDeadMan, DisarmDeadMan, SetGate
from failoverd.daemon.notifications.notices import verdict_notice
from failoverd.observability.status_document import status_document
from tests.support.builders import PAIR, PG1, PG2, cut_off, gone, streaming
from tests.support.dead_man import well
from tests.support.unattended import UNATTENDED, healthy_cluster, on_host, primary, standby


def primary_without(*parts):
    return on_host(well(), missing_safeguards=frozenset(parts))


def status_of(cluster):
    return status_document("main", cluster.machine, cluster.now, cluster.policy)


@pytest.mark.parametrize("part", [Safeguard.DROP_IN, Safeguard.SCRIPT])
def test_switch_is_disarmed_at_once_and_armed_only_when_the_gate_is_back(part):
    cluster = healthy_cluster().sees(primary_without(part), standby())
    assert not cluster.machine.dead_man.can_prove
    assert cluster.asked(DisarmDeadMan)
    cluster.disarmed()
    for _ in range(10):  # These probes do not verify the safeguards.
        cluster.sees(primary(), standby())
    assert cluster.machine.dead_man is None
    assert status_of(cluster)["coverage"]["host_loss"]["action"] == "wait"
    assert cluster.sees(primary_without(), standby()).sees(primary(), standby()).asked(ArmDeadMan)


def test_host_without_its_gate_is_not_powered_off():
    cluster = healthy_cluster(replace(PAIR, fences_without_host=True, power_off_s=20.0))
    assert not why_not_power_off(None, cluster.machine, cluster.policy)
    cluster.sees(primary_without(Safeguard.DROP_IN), standby())
    assert why_not_power_off(None, cluster.machine, cluster.policy)


def test_switch_is_armed_again_without_the_watchers_unit():
    cluster = healthy_cluster().sees(primary_without(Safeguard.WATCHER), standby())
    assert not cluster.machine.dead_man.can_prove
    assert cluster.sees(primary(), standby()).sees(primary(), standby()).asked(ArmDeadMan)


def test_gate_whose_state_is_deleted_stays_missing_across_a_restart_of_the_daemon():
    cluster = healthy_cluster().sees(primary(GateState.NONE), standby()).disarmed()
    cluster.sees(primary(GateState.NONE), standby())
    assert cluster.machine.gates[PG1].missing == {Safeguard.STATE}
    assert not cluster.asked(ArmDeadMan)
    cluster.machine = restore_machine(cluster.machine, Instant(cluster.now.monotonic), 0.0)
    assert not cluster.sees(primary(GateState.NONE), standby()).machine.gates[PG1].holds


def test_gate_that_is_removed_while_the_daemon_is_stopped_is_forgotten():
    cluster = healthy_cluster(PAIR)
    cluster.machine = restore_machine(cluster.machine, Instant(cluster.now.monotonic), 0.0)
    assert PG1 not in cluster.sees(primary(GateState.NONE), standby()).machine.gates


def test_gate_whose_state_is_deleted_after_a_restart_of_the_daemon_is_missing():
    cluster = healthy_cluster(PAIR)
    cluster.machine = restore_machine(cluster.machine, Instant(cluster.now.monotonic), 0.0)
    cluster.sees(primary(), standby()).sees(primary(GateState.NONE), standby())
    assert not cluster.machine.gates[PG1].holds


def test_reinstalled_gate_is_closed_again():
    cluster = healthy_cluster(PAIR).sees(primary(GateState.NONE), standby())
    assert cluster.sees(primary(GateState.OPEN), standby()).asked(SetGate)
    assert cluster.set_gates().machine.gates[PG1].holds


@pytest.mark.parametrize("part", sorted(set(Safeguard) - {Safeguard.STATE}))
def test_status_names_what_a_standby_lacks_and_the_fix(part):
    lacking = on_host(streaming(), guard=Guard.FOREIGN, missing_safeguards=frozenset({part}))
    status = status_of(healthy_cluster().sees(primary(), lacking))
    assert missing_text(part, PG2) in status["headline"][0]
    assert [step["command"] for step in status["repair_steps"]] == ["failoverd setup --start-gate"]
    assert status["coverage"]["host_loss"]["action"] == "failover"


def test_restart_is_not_predicted_without_the_sudo_rule():
    cluster = healthy_cluster(replace(UNATTENDED, on_crash=OnCrash.RESTART))
    assert status_of(cluster)["coverage"]["crash"]["action"] == "restart"
    cluster.sees(primary_without(Safeguard.SUDO_RULE), standby())
    assert status_of(cluster)["coverage"]["crash"]["action"] == "wait"


def test_status_still_names_the_missing_gate_once_the_host_is_lost():
    cluster = healthy_cluster().sees(primary_without(Safeguard.DROP_IN), standby()).disarmed()
    for _ in range(8):
        cluster.sees(gone(), cut_off(reach=Outcome.TIMED_OUT))
    status = status_of(cluster)
    assert "The start gate of pg1 is missing." in " ".join(
        [*status["headline"], *status["details"]]
    )
    assert status["dead_man"]["why"] == "the start gate of pg1 is not in place"


def test_notification_of_a_missing_safeguard_advises_its_repair():
    cluster = healthy_cluster().sees(primary_without(Safeguard.DROP_IN), standby())
    notice = verdict_notice(status_of(cluster), cluster.machine, cluster.now.wall)
    assert notice["advice"] == "failoverd setup --start-gate --cluster main"

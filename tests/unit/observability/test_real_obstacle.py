"""The status blames a rate limit only if ending it would allow the failover."""

from dataclasses import replace

from failoverd.core.policy import CooldownMode
from failoverd.core.state.states import BlockReason
from tests.support.builders import cut_off, gone
from tests.support.reported import reported
from tests.support.unattended import UNATTENDED, primary, standby


def cooling_down(**policy):
    cluster = reported(replace(UNATTENDED, cooldown_mode=CooldownMode.STRICT, **policy))
    cluster.machine = replace(cluster.machine, last_confirmed=cluster.now.wall)
    return cluster.sees(primary(), standby())


def test_forecast_for_a_lost_host_names_the_cooldown_only_if_there_is_a_fence():
    assert "cooldown" in cooling_down().status()["coverage"]["host_loss"]["why"]
    assert "fencing.ladder" in cooling_down(dead_man=None).status()["coverage"]["host_loss"]["why"]


def test_lost_host_without_a_fence_needs_the_operator_during_the_cooldown():
    cluster = cooling_down(dead_man=None)
    for _ in range(40):
        cluster.sees(gone(), cut_off())
    assert cluster.state.reason is BlockReason.COOLDOWN
    verdict = cluster.status()["verdict"]
    assert "cannot verify that pg1 is off" in verdict["problems"][0]["sentence"]
    assert verdict["needs_operator"]


def test_forecast_names_a_standby_that_another_daemon_has_detached():
    cluster = reported().sees(primary(), cut_off(primary_slot_name="failoverd_frozen_9_other"))
    assert "another failoverd" in cluster.status()["coverage"]["host_loss"]["why"]

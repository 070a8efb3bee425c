"""If the primary's host is lost, a standby is promoted only after a fence agent powers it off."""

import pytest

from tests.lab.harness.clusters.quick import QuickCluster
from tests.lab.harness.services.bmc import PASSWORD, Controller, ladder
from tests.support.written import block

pytestmark = [pytest.mark.lab, pytest.mark.timeout(240)]

ADDRESS = "192.0.2.101"


def with_controller(lab, *, rung=None, **more):
    def prepare(lab):
        controller = lab.keep(Controller(lab, lab.servers[0], ADDRESS))
        lab.monitor.private_file("bmc", PASSWORD + "\n")
        controllers.append(controller)

    controllers: list[Controller] = []
    lab.monitor  # noqa: B018 - create the monitor first, because the hosts authorize its key
    fencing = {**FENCING, **({"ladder": ["stop", rung]} if rung else {})}
    # The dead-man switch could prove the fence before the agent does.
    cluster = QuickCluster.build(
        lab, prepare=prepare, rate=100, fencing=fencing, dead_man=False, **more
    )
    return cluster, controllers[0]


FENCING = ladder(ADDRESS)


@pytest.mark.campaign
def test_isolated_host_is_powered_off_before_promotion(lab):
    cluster, controller = with_controller(lab)
    replacements = {"192.0.2.111": ADDRESS, "password=...": f"password={PASSWORD}"}
    documented_command = block("fencing.md", "fence_ipmilan", __file__, **replacements)
    assert lab.monitor.run(["sh", "-ec", documented_command]).returncode == 0
    local = lab.start_local_ledger(cluster.pg1)
    lab.link_down(cluster.pg1)
    local.wait_for(5)
    cluster.wait_until_failed_over(40)
    cluster.assert_outage_was_reported()
    assert not controller.is_on
    assert cluster.pg1.processes() == []
    lab.assert_never_two_primaries()
    cluster.ledger.wait_for(100)
    cluster.assert_nothing_lost(cluster.pg2, enough=100)
    report = lab.monitor.failoverd("report", "--full").stdout
    assert "the node's fence agent powered off its host" in report
    assert "fence_ipmilan action=off" in report
    assert PASSWORD not in report + cluster.daemon.log_text
    attempts = lab.monitor.metric(
        "failoverd_fence_attempts_total", node="pg1", rung="agent", outcome="fenced"
    )
    assert attempts == 1


@pytest.mark.campaign
def test_reachable_host_is_not_powered_off(lab):
    cluster, controller = with_controller(lab)
    cluster.pg1.kill9_postmaster()
    cluster.wait_until_failed_over()
    assert controller.is_on
    assert (
        lab.monitor.metric(
            "failoverd_fence_attempts_total", node="pg1", rung="agent", outcome="fenced"
        )
        == 0
    )


@pytest.mark.campaign
def test_powered_off_host_is_guarded_when_it_returns(lab):
    cluster, controller = with_controller(lab)
    lab.link_down(cluster.pg1)
    cluster.wait_until_failed_over(40)
    assert cluster.status()["nodes"]["pg1"]["job"] == "owed_guard"
    assert not (cluster.pg1.data / "standby.signal").exists()
    lab.heal()
    controller.turn_on()
    cluster.wait_until(
        lambda: cluster.status()["nodes"]["pg1"]["job"] == "quarantined", 30, "pg1 is quarantined"
    )
    assert (cluster.pg1.data / "failoverd.guard").exists()
    cluster.wait_until_up_read_only(cluster.pg1)
    cluster.ledger.wait_for(50)
    cluster.assert_nothing_lost(cluster.pg2, enough=100)


@pytest.mark.campaign
def test_unconfirmed_power_off_blocks_promotion(lab):
    cluster, controller = with_controller(lab)
    controller.die()
    lab.link_down(cluster.pg1)
    status = lab.monitor.wait_for_state("blocked", 60)
    assert status["blocked"]["reason"] == "no_fence_proof"
    assert "stop: the node's host did not respond" in status["blocked"]["why"]
    assert (
        "agent: the node's fence agent reports power state unknown, not off"
        in status["blocked"]["why"]
    )
    assert "failoverd confirm-fenced pg1" in status["blocked"]["advice"]
    assert cluster.pg2.in_recovery
    assert controller.is_on


READ_ACTION = """#!/bin/sh
while IFS='=' read -r key value; do [ $key != action ] || action=$value; done
"""
AGENTS = {
    "says off and leaves it on": (
        "case $action in off | status) [ $action = off ] || exit 2 ;; esac; exit 0",
        "the fence agent reports that the host is off, but",
    ),
    "turns nothing off": ("exit 0", "the node's fence agent reports power state on, not off"),
    "hangs": ("exec sleep 600", "timed out after 2 s and was killed"),
}
LIES, *FAILS = AGENTS


@pytest.mark.parametrize(
    "kind",
    [LIES, *(pytest.param(kind, marks=pytest.mark.campaign) for kind in FAILS)],
)
def test_faulty_fence_agent_blocks_promotion(lab, kind):
    script, why = AGENTS[kind]
    text = f"{READ_ACTION}{script}\n"
    lab.monitor.private_file("agent", text, mode=0o700)
    rung = {"agent": {"path": "/etc/failoverd/agent", "timeout": "2s"}}
    cluster, _ = with_controller(lab, rung=rung)
    revoke_key(cluster.pg1)
    cluster.pg1.sigstop_all()
    status = lab.monitor.wait_for_state("blocked", 60)
    assert why in status["blocked"]["why"]
    assert cluster.pg2.in_recovery


@pytest.mark.campaign
def test_host_powered_on_before_promotion_is_fenced_again(lab):
    """The second `status` call, just before the promotion, reports on, which voids the proof."""
    text = f"""{READ_ACTION}
[ $action != off ] || : >/var/lib/failoverd/turned_off
[ $action = status ] && [ -e /var/lib/failoverd/turned_off ] || exit 0
echo asked >>/var/lib/failoverd/asked
[ "$(wc -l </var/lib/failoverd/asked)" -ne 2 ] || exit 0
exit 2
"""
    lab.monitor.private_file("agent", text, mode=0o700)
    rung = {"agent": {"path": "/etc/failoverd/agent", "timeout": "2s"}}
    cluster, _ = with_controller(lab, rung=rung)
    lab.link_down(cluster.pg1)
    cluster.pg1.kill9_all()
    cluster.wait_until_failed_over(60)
    assert "no fence agent confirms that pg1 is still off" in cluster.daemon.log_text
    fenced = lab.monitor.metric(
        "failoverd_fence_attempts_total", node="pg1", rung="agent", outcome="fenced"
    )
    assert fenced == 2


def revoke_key(host):
    """Remove the daemon's SSH key from the host and end its open connections."""
    (host.home / ".ssh" / "authorized_keys").write_text("")
    host.run(["pkill", "-f", "sshd: postgres"], check=False)

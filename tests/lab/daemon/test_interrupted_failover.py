"""Cleanup after an interrupted failover. Each test names the rule in docs/design.md it checks."""

import json
import signal
import time
import uuid
from datetime import datetime

import pytest

from failoverd.core.facts.evidence import PROOF_LIFETIME_S
from tests.lab.harness.clusters.quick import QuickCluster, with_pg3
from tests.lab.harness.hosts.host import signal_all
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.lab, pytest.mark.timeout(300)]

SYNC = """#!/bin/sh
case $* in
*standby.signal*) [ ! -e /opt/own/guard_fails ] || exit 1 ;;
*/main) # the last one of an unguard: done, and nobody hears of it
	if [ -e /opt/own/answer_is_lost ] && [ ! -e "$1/failoverd.guard" ]; then
		rm /opt/own/answer_is_lost
		kill -9 "$PPID"
	fi
	;;
esac
exec /opt/own/sync "$@"
"""


def wrap_sync(lab):
    """Wrap `sync` on pg1's host, so that a test can make it fail after the guard is written."""
    pg1 = lab.servers[0]
    pg1.run(["install", "-d", "-m", "777", "/opt/own"])
    pg1.run(["cp", "/usr/bin/sync", "/opt/own/sync"])
    pg1.run(["sh", "-c", "cat >/opt/own/wrapper; chmod 755 /opt/own/wrapper"], input=SYNC)
    pg1.run(["mount", "--bind", "/opt/own/wrapper", "/usr/bin/sync"])


def half_fenced(lab):
    """Hang pg1 and let the fence write its guard but fail, so that the failover is blocked."""
    cluster = QuickCluster.build(lab, rate=50, prepare=wrap_sync, dead_man=False)
    cluster.pg1.run(["touch", "/opt/own/guard_fails"])
    cluster.pg1.sigstop_all()
    status = lab.monitor.wait_for_state("blocked", 40)
    assert status["blocked"]["reason"] == "no_fence_proof"
    assert guarded(cluster.pg1)
    assert cluster.pg2.in_recovery
    return cluster


def guarded(host):
    return all((host.data / name).exists() for name in ("standby.signal", "failoverd.guard"))


def unguarded(host):
    return not any((host.data / name).exists() for name in ("standby.signal", "failoverd.guard"))


def reboot(host):
    """Simulate a reboot: end all processes, change the boot id, and start sshd but no server."""
    host.kill9_all()
    signal_all(host, "sshd", signal.SIGKILL)
    wait_until(lambda: not host.processes("sshd"), 20, f"{host.name} is down")
    host.run(["sh", "-c", f"echo {uuid.uuid4()} >/opt/boot_id"])
    host.run(["mount", "--bind", "/opt/boot_id", "/proc/sys/kernel/random/boot_id"])
    host.run_sshd()


def wait_until_pg1_is_primary(cluster):
    cluster.wait_until(
        lambda: (s := cluster.status()).get("state") == "watching" and s["primary"] == "pg1",
        60,
        "pg1 is watched again",
    )


def assert_writes_continue_on(cluster, host):
    cluster.ledger.wait_for(100)
    cluster.assert_nothing_lost(host, enough=100)


@pytest.mark.campaign
def test_cancelled_fence_removes_its_guard(lab):
    """Rule 13: every guard that a cancelled fence wrote must be removed."""
    cluster = half_fenced(lab)
    cluster.pg1.sigcont_all()
    wait_until_pg1_is_primary(cluster)
    cluster.wait_until(lambda: unguarded(cluster.pg1), 20, "its guard is gone")
    assert cluster.pg2.in_recovery
    assert_writes_continue_on(cluster, cluster.pg1)
    cluster.pg1.pg_ctl("restart", "-w", "-m", "fast")
    assert not cluster.pg1.in_recovery


@pytest.mark.campaign
def test_guard_removal_is_retried_after_lost_reply(lab):
    """Rules 12 and 13: without a reply the outcome is unknown, so the action is retried."""
    cluster = half_fenced(lab)
    cluster.pg1.run(["touch", "/opt/own/answer_is_lost"])
    cluster.pg1.sigcont_all()
    wait_until_pg1_is_primary(cluster)
    cluster.wait_until(
        lambda: cluster.status()["nodes"]["pg1"]["job"] == "ok", 30, "no job is pending"
    )
    assert unguarded(cluster.pg1)
    message = (
        "Could not allow pg1 to start as a primary again: the node's host did not respond"
        " (connection lost)"
    )
    assert message in cluster.daemon.log_text
    assert not cluster.pg1.run(["ls", "/opt/own"]).stdout.count("answer_is_lost")
    assert_writes_continue_on(cluster, cluster.pg1)


@pytest.mark.campaign
def test_pending_guard_removal_survives_daemon_restart(lab):
    """Rule 13: the removal is journaled and retried until it succeeds."""
    cluster = half_fenced(lab)
    lab.drop(lab.monitor, cluster.pg1, 22)
    cluster.pg1.sigcont_all()
    wait_until_pg1_is_primary(cluster)
    assert cluster.status()["nodes"]["pg1"]["job"] == "owed_unguard"
    assert guarded(cluster.pg1)
    cluster.daemon.kill()
    cluster.restart()
    wait_until_pg1_is_primary(cluster)
    assert cluster.status()["nodes"]["pg1"]["job"] == "owed_unguard"
    assert guarded(cluster.pg1)
    lab.heal()
    cluster.wait_until(
        lambda: cluster.status()["nodes"]["pg1"]["job"] == "ok", 40, "no job is pending"
    )
    assert unguarded(cluster.pg1)
    assert_writes_continue_on(cluster, cluster.pg1)


@pytest.mark.campaign
def test_guard_keeps_old_primary_read_only_after_reboot(lab):
    """Rule 8: a guarded server starts as a standby, which proves the fence after a reboot too."""
    cluster = half_fenced(lab)
    # A daemon that saw pg1 start up would cancel the failover, and make it the primary again.
    cluster.daemon.signal(signal.SIGSTOP)
    reboot(cluster.pg1)
    cluster.pg1.start()
    assert cluster.pg1.in_recovery
    cluster.pg1.run(["rm", "/opt/own/guard_fails"])
    cluster.daemon.signal(signal.SIGCONT)
    cluster.wait_until_failed_over(60)
    assert guarded(cluster.pg1)
    assert_writes_continue_on(cluster, cluster.pg2)
    reboot(cluster.pg1)
    cluster.pg1.start()
    assert cluster.pg1.in_recovery
    cluster.wait_until(
        lambda: cluster.status()["nodes"]["pg1"]["role"] == "standby", 20, "pg1 is seen"
    )
    assert cluster.status()["state"] == "watching"
    assert cluster.status()["nodes"]["pg1"]["job"] == "quarantined"
    assert not cluster.pg2.in_recovery


def slow_election(lab):
    """Kill pg1 and wait for the election, which a hung pg3 delays by about ten seconds."""

    cluster = QuickCluster.build(lab, rate=50, prepare=with_pg3)
    lab.servers[2].sigstop_all()
    cluster.pg1.kill9_postmaster()
    cluster.wait_for_step("electing")
    return cluster


def entries(lab):
    records = json.loads(lab.monitor.failoverd("report", "--json").stdout)["entries"]
    return [entry | {"at": datetime.fromisoformat(entry["at"]).timestamp()} for entry in records]


TIMES = ("at", "repeated_until")


def times_of(records, answer):
    """Return the times of an answer. The journal stores identical answers as one entry."""
    matching = [entry for entry in records if entry["answer"] == answer]
    return sorted(entry[key] for entry in matching for key in TIMES if entry.get(key))


def assert_proved_again_before_the_promotion(lab):
    records = entries(lab)
    first, *_, last = times_of(records, "Fenced")
    (promoted,) = times_of(records, "Promoted")
    assert first < last < promoted
    entered = [
        entry["sentence"]
        for entry in records
        if first < entry["at"] < last and "Failing over: fencing pg1." in entry["sentence"]
    ]
    (sentence,) = entered
    return sentence


@pytest.mark.campaign
def test_fence_proof_older_than_30_s_is_renewed(lab):
    """Rule 1: a fence proof is valid for 30 s."""
    cluster = slow_election(lab)
    cluster.daemon.signal(signal.SIGSTOP)
    over = time.monotonic() + PROOF_LIFETIME_S + 1
    wait_until(lambda: time.monotonic() > over, PROOF_LIFETIME_S + 5, "the proof is too old")
    assert cluster.pg2.in_recovery
    cluster.daemon.signal(signal.SIGCONT)
    cluster.wait_until_failed_over(60)
    assert "more than 30 s have passed" in assert_proved_again_before_the_promotion(lab)
    assert_writes_continue_on(cluster, cluster.pg2)


@pytest.mark.campaign
def test_fence_proof_is_renewed_after_daemon_restart(lab):
    """Rule 1: a proof is valid only in the process that made it. A new one probes all nodes."""
    cluster = slow_election(lab)
    cluster.daemon.kill()
    assert cluster.pg2.in_recovery
    # Remove the guard while the daemon is down, so that the earlier proof no longer holds.
    (cluster.pg1.data / "standby.signal").unlink()
    (cluster.pg1.data / "failoverd.guard").unlink()
    lab.servers[2].sigcont_all()
    cluster.restart()
    cluster.wait_until_failed_over(60)
    assert "failoverd was restarted" in assert_proved_again_before_the_promotion(lab)
    assert guarded(cluster.pg1)
    assert_writes_continue_on(cluster, cluster.pg2)


HOLD = "while [ ! -e /opt/go ]; do sleep 0.1; done"


def test_candidate_with_pending_promotion_is_fenced_before_next_is_promoted(lab):
    """Rules 8 and 10: pg2 eventually starts as a primary, and must then be stopped and guarded."""

    def prepare_standbys(lab):
        pg2 = lab.servers[1]
        pg2.configure({"recovery_end_command": HOLD})
        pg2.reload()
        with_pg3(lab)

    cluster = QuickCluster.build(
        lab, rate=50, synchronous=False, prepare=prepare_standbys,
        nodes={"pg2": {"priority": 200}}, limits={"promote": "3s"},
    )  # fmt: skip
    pg3 = lab.servers[2]
    cluster.ledger.check(cluster.pg1, enough=5)
    cluster.pg1.kill9_postmaster()
    status = lab.monitor.wait_for_state("blocked", 60)
    assert status["blocked"]["reason"] == "promotion_pending"
    assert cluster.pg2.in_recovery
    assert pg3.in_recovery
    # The promotion completes while pg2 is isolated, so local clients can write there.
    lab.link_down(cluster.pg2)
    cluster.pg2.run(["touch", "/opt/go"])
    cluster.pg2.wait_for_sql("select pg_is_in_recovery()", "f", 20)
    blocked = lab.monitor.wait_for_state("blocked", 60)
    assert blocked["blocked"]["reason"] in ("promotion_pending", "no_fence_proof")
    assert pg3.in_recovery
    cluster.pg2.kill9_all()
    cluster.wait_until(lambda: not cluster.status()["nodes"]["pg2"]["up"], 20, "pg2 is unreachable")
    # The command is refused while the promotion is being retried, so repeat it.
    confirm_fenced = (
        "confirm-fenced",
        "pg2",
        "--reason",
        "it is powered off",
        "--yes",
        "--no-wait",
    )
    lab.monitor.wait_until(
        lambda: lab.monitor.failoverd(*confirm_fenced, check=False).returncode == 0,
        60,
        "confirm-fenced is accepted",
    )
    cluster.wait_until(
        lambda: (s := cluster.status())["primary"] == "pg3" and s["state"] == "watching",
        60,
        "pg3 is the primary",
    )
    assert cluster.status()["nodes"]["pg2"]["job"] == "owed_guard"
    cluster.pg2.start()
    assert not cluster.pg2.in_recovery
    lab.heal()
    cluster.wait_until(
        lambda: cluster.status()["nodes"]["pg2"]["job"] == "quarantined", 30, "pg2 is kept stopped"
    )
    assert cluster.pg2.postmaster is None
    assert guarded(cluster.pg2)
    assert not pg3.in_recovery
    cluster.wait_until_up_read_only(cluster.pg2)

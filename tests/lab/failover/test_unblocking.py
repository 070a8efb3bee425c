"""For every block reason, the command that `failoverd status` suggests works when pasted."""

import re
import signal
from concurrent.futures import ThreadPoolExecutor

import pytest

from failoverd.core.state.states import BlockReason
from tests.lab.harness import python_tree
from tests.lab.harness.clusters.quick import QuickCluster
from tests.lab.harness.clusters.with_rejoin import planned, wait_until_all_stream
from tests.lab.harness.faults.call_gates import SqlGate, ssh_gate
from tests.lab.harness.faults.standby_lag import fill, hold_back
from tests.lab.harness.hosts.host import UNPRIVILEGED
from tests.lab.harness.hosts.monitor import CONFIG
from tests.lab.harness.machine import PATH

pytestmark = [pytest.mark.lab, pytest.mark.timeout(240)]

AS_OWNER = "sudo -u postgres "
STEP = re.compile(r"^\d\. .*:\s+((?:failoverd|psql|sudo|rm) .*?)(?:   # (.*))?$", re.MULTILINE)
START = re.compile(r"^1\. Start PostgreSQL on (\w+)\.$", re.MULTILINE)
"""This step has no command, because these servers have no service."""
HOLDS = "while [ ! -e /opt/go ]; do sleep 0.1; done"
NO_RESTART = {"restart": False}
"""Keeps a crashed primary down, so that the cluster stays blocked until an operator acts."""


def ssh_is_unreachable(lab):
    cluster = planned(lab, dead_man=False)
    lab.drop(lab.monitor, cluster.pg1, 22)
    cluster.pg1.kill9_all()
    return cluster


def standby_is_down(lab):
    cluster = planned(lab, failover=NO_RESTART)
    cluster.pg2.pg_ctl_stop("fast")
    cluster.wait_until(lambda: not cluster.status()["nodes"]["pg2"]["up"], 20, "pg2 is down")
    cluster.pg1.kill9_postmaster()
    return cluster


def wal_is_unreadable(lab):
    cluster = planned(lab, failover={**NO_RESTART, "max_data_loss": "1MB"}, dead_man=False)
    hold_back(cluster.pg1, cluster.pg2)
    fill(cluster.pg1, 20)
    cluster.wait_until(
        lambda: cluster.status()["nodes"]["pg2"]["lag_bytes"] > 10_000_000, 10, "the lag is seen"
    )
    for file in (cluster.pg1.data / "pg_wal").glob("0*"):
        file.chmod(0)
    cluster.pg1.kill9_all()
    return cluster


def second_crash_within_cooldown(lab):
    cluster = planned(lab, failover={**NO_RESTART, "cooldown_mode": "strict"})
    cluster.pg1.kill9_postmaster()
    cluster.wait_until_failed_over()
    wait_until_all_stream(cluster)
    cluster.pg2.kill9_postmaster()
    return cluster


def standby_was_promoted_by_hand(lab):
    cluster = planned(lab, failover={"mode": "manual"})
    lab.allow_two_primaries("the standby is promoted by hand")
    cluster.pg2.sql("select pg_promote()")
    return cluster


def primary_was_demoted_by_hand(lab):
    cluster = planned(lab)
    cluster.daemon.stop()
    cluster.pg1.pg_ctl_stop("fast")
    cluster.pg1.run(["touch", f"{cluster.pg1.data_dir}/standby.signal"], user="postgres")
    cluster.pg1.start()
    cluster.restart()
    return cluster


def primary_was_never_healthy(lab):
    """Kill the primary before the daemon's first test write succeeds."""
    servers = lab.pair(synchronous=False)
    ledger = lab.app.start_ledger(list(servers), rate=200)
    gate = lab.keep(SqlGate(lab.monitor))
    test_write = ("request", servers[0].address, "'write check'")
    gate.arm(*test_write)
    lab.monitor.write_config(lab.servers, failover=NO_RESTART)
    cluster = QuickCluster(lab, *servers, lab.monitor.start_daemon(), ledger)
    # The daemon knows the primary once the first write has timed out, and tries again at once.
    cluster.wait_until(lambda: gate.holds, 10, "the first test write is under way")
    gate.arm(*test_write)
    cluster.wait_until(
        lambda: gate.holds and "pg1 is the primary" in cluster.daemon.log_text,
        10,
        "the second test write is under way",
    )
    cluster.pg1.kill9_postmaster()
    gate.let_go("drop")
    return cluster


def wal_segment_was_deleted(lab):
    """Delete a WAL segment that the standby still needs, then crash the primary."""
    cluster = planned(lab, failover={**NO_RESTART, "max_data_loss": "1MB"}, dead_man=False)
    hold_back(cluster.pg1, cluster.pg2)
    first = cluster.pg1.sql("select pg_walfile_name(pg_current_wal_lsn())")
    fill(cluster.pg1, 40)
    cluster.wait_until(
        lambda: cluster.status()["nodes"]["pg2"]["lag_bytes"] > 30_000_000, 10, "the lag is seen"
    )
    (cluster.pg1.data / "pg_wal" / first).unlink()
    cluster.pg1.kill9_all()
    return cluster


def promotion_times_out(lab, servers=()):
    cluster = planned(lab, servers=servers, limits={"promote": "3s"})
    cluster.pg2.configure({"recovery_end_command": HOLDS})
    cluster.pg2.reload()
    cluster.pg1.kill9_postmaster()
    return cluster


def promotion_ends_while_it_is_given_up(lab):
    servers = lab.pair(synchronous=False)
    gate = ssh_gate(servers[1])
    cluster = promotion_times_out(lab, servers)
    gate.arm("request", "retire")
    with ThreadPoolExecutor() as pool:
        cluster.wait_until(lambda: to_do(cluster)[0] == "failoverd fence pg2", 90, "it is overdue")
        pool.submit(paste, cluster, *to_do(cluster))
        cluster.wait_until(lambda: gate.holds, 30, "pg2 is about to be stopped")
        cluster.daemon.signal(signal.SIGSTOP)
        cluster.pg2.run(["touch", "/opt/go"])
        cluster.wait_until(lambda: not cluster.pg2.in_recovery, 10, "pg2 is promoted")
        gate.let_go("deliver")
        cluster.wait_until(lambda: not cluster.pg2.processes("postgres"), 10, "pg2 is stopped")
        cluster.daemon.signal(signal.SIGCONT)
    return cluster


def new_primary_is_lost_before_confirmation(lab):
    """Lose pg2 after its promotion, before a test write has confirmed it."""
    lab.allow_two_primaries("the operator returns to pg1 after pg2 was promoted and lost")
    servers = lab.pair(synchronous=False)
    gate = lab.keep(SqlGate(lab.monitor))
    cluster = planned(lab, servers=servers, limits={"confirm": "1s"})
    gate.arm("request", cluster.pg2.address, "'confirm'")
    cluster.pg1.kill9_postmaster()
    cluster.wait_until(lambda: gate.holds, 30, "pg2 is promoted")
    lab.link_down(cluster.pg2)
    cluster.pg2.kill9_all()
    gate.let_go("drop")
    return cluster


BLOCKED = {
    ssh_is_unreachable: BlockReason.NO_FENCE_PROOF,
    wal_is_unreadable: BlockReason.NO_FENCE_PROOF,
    standby_is_down: BlockReason.NO_CANDIDATE,
    wal_segment_was_deleted: BlockReason.NO_FENCE_PROOF,
    primary_was_never_healthy: BlockReason.NEVER_SEEN_HEALTHY,
    second_crash_within_cooldown: BlockReason.COOLDOWN,
    standby_was_promoted_by_hand: BlockReason.SPLIT_BRAIN,
    primary_was_demoted_by_hand: BlockReason.DEMOTED,
    promotion_times_out: BlockReason.PROMOTION_PENDING,
    promotion_ends_while_it_is_given_up: BlockReason.PROMOTION_PENDING,
    new_primary_is_lost_before_confirmation: BlockReason.UNCONFIRMED,
}
"""LOSS_TOO_LARGE ends when the old primary restarts, and TOO_MANY_FAILOVERS ends like COOLDOWN.

Both are tested in unit/cli/test_unblocking.py.
"""
IN_DEFAULT_RUN = {standby_is_down}


def to_do(cluster: QuickCluster) -> tuple[str, str]:
    """Return the first step's command and its trailing comment, or two empty strings."""
    status = cluster.monitor.failoverd("status").stdout
    if start := START.search(status):
        return start[0], f"on {start[1]}"
    match = STEP.search(status)
    return (match[1], match[2] or "") if match else ("", "")


def paste(cluster: QuickCluster, line: str, note: str) -> None:
    """Run the command on the host that its comment names, or else in a terminal on the monitor."""
    remote = re.match(r"on (\w+)", note)
    if start := START.match(line):
        cluster.server(start[1]).start()
        return
    if remote:
        cluster.server(remote[1]).run(["sh", "-ec", line.removeprefix(AS_OWNER)], user="postgres")
        return
    line = line.replace('--reason "..."', '--reason "it is off"')
    answer = line.split()[2] if "confirm-fenced" in line else "y\ny"
    path = f"{python_tree.FAILOVERD.parent}:{PATH}"
    environment = {**python_tree.ENVIRONMENT, "FAILOVERD_CONFIG": CONFIG, "PATH": path}
    cluster.monitor.run(
        ["script", "-qefc", line, "/dev/null"], input=f"{answer}\n", user=UNPRIVILEGED,
        env=environment, timeout_s=90, check=False,  # it fails if another step is needed
    )  # fmt: skip


@pytest.mark.parametrize(
    "scene",
    [
        setup if setup in IN_DEFAULT_RUN else pytest.param(setup, marks=pytest.mark.campaign)
        for setup in BLOCKED
    ],
)
def test_suggested_command_unblocks_cluster(lab, scene):
    cluster = scene(lab)
    assert lab.monitor.wait_for_state("blocked", 60)["blocked"]["reason"] == BLOCKED[scene]
    typed = [""]

    def has_progressed():
        return cluster.status()["state"] == "watching" or to_do(cluster)[0] not in typed

    while cluster.status()["state"] != "watching":
        cluster.wait_until(has_progressed, 90, f"something comes of {typed[-1]}")
        line, note = to_do(cluster)
        if line:
            typed.append(line)
            assert len(typed) < 5, typed
            paste(cluster, line, note)
    cluster.ledger.wait_for(50, 60)

"""A replay, a rewind or a copy fails when it stalls, and not when it is slow."""

import os
import signal
import time

import pytest

from failoverd.core.transitions import REVERTS
from tests.lab.harness.clusters.with_rejoin import (
    all_stream,
    is_over,
    planned,
    wait_until_all_stream,
)
from tests.lab.harness.faults.standby_lag import hold_back
from tests.lab.harness.hosts.server import DATA_DIR, HOME, START_LOG
from tests.lab.harness.operators.rebuild import (
    base_backups,
    rebuild,
    rebuilt,
    reconfigure,
    shell,
    wait_for_progress,
    wait_for_result,
)

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.timeout(700)]

MEGABYTE_OF_WAL = "select pg_logical_emit_message(true, 'x', repeat('x', 1 << 20));"
"""Its replay reads 128 pages."""


def slow_start(server):
    """Return a start command that delays each read, so replay is slow without gigabytes of WAL."""
    slowly = ["strace", "-D", "-f", "--seccomp-bpf", "-o", "/dev/null", "-e", "trace=pread64"]
    slowly += ["-e", "inject=pread64:delay_enter=1500"]
    return [*slowly, f"{server.bin_dir}/pg_ctl", "-D", DATA_DIR, "-W", "-l", START_LOG, "start"]


def job_detail(cluster, node):
    return cluster.status()["nodes"][node]["job_detail"]


def suspend(host, title):
    """Suspend the server's processes with this text in their title. Return whether any exist."""
    processes = [process for process in host.processes("postgres") if title in process.command]
    for process in processes:
        os.kill(process.outer_pid, signal.SIGSTOP)
    return bool(processes)


def test_old_primary_that_replays_for_long_comes_back_without_a_copy(lab):
    servers = pg1, pg2 = lab.pair(synchronous=False)
    for host in servers:
        shell(host, f"mkdir {HOME}/more")
        host.configure({"checkpoint_timeout": "1h"})
        host.reload()
    pg1.sql(f"create tablespace more location '{HOME}/more'")
    sections = {"limits": {"stall": "10s"}, "postgres": {"start_command": slow_start(pg1)}}
    cluster = planned(lab, servers=servers, rate=20, **sections)
    pg1.sql("create table orders (n int); checkpoint")
    pg1.sql(MEGABYTE_OF_WAL * 160 + "insert into orders values (1)", timeout_s=120)
    pg2.wait_for_sql("select count(*) from orders", "1", 90)
    pg1.kill9_postmaster()
    cluster.wait_until_failed_over(60)
    cluster.ledger.stop()
    failed_over_at = time.monotonic()

    def has_given_up():
        work = pg1.data.with_name("main.failoverd")
        is_copied = (work / "new").exists() or any(work.glob("old-*"))
        return is_copied or "could not rejoin" in job_detail(cluster, "pg1")

    cluster.wait_until(
        lambda: has_given_up() or all_stream(cluster), 420, "pg1 is back, or given up"
    )
    assert not has_given_up(), job_detail(cluster, "pg1")
    assert time.monotonic() - failed_over_at > 30, "the replay was not slow"


def test_copy_fails_only_when_it_stalls_or_exceeds_the_configured_limit(lab):
    limits = {"stall": "8s"}
    cluster = planned(lab, rate=5, limits=limits, rejoin="manual")
    rebuilt(cluster, "pg2", "--max-rate", "1MB")  # This takes over 20 s.

    rebuild(cluster, "pg2", "--max-rate", "1MB", "--no-wait")
    wait_for_progress(cluster, "pg2")
    assert suspend(cluster.pg1, "sending backup")
    assert "pg_basebackup made no progress for 8 s" in wait_for_result(cluster, "pg2")["sentence"]
    assert not base_backups(cluster.pg2)
    cluster.pg1.sigcont_all()

    reconfigure(cluster, limits={**limits, "rejoin": "5s"}, rejoin="manual")
    failed = rebuild(cluster, "pg2", "--max-rate", "1MB")
    expected = "pg_basebackup did not finish within 5 s (the time limit set by limits.rejoin)"
    assert expected in failed.stderr


def test_stalled_crash_recovery_and_rewind_fail_and_a_slow_rewind_finishes(lab):
    sections = {"limits": {"stall": "8s"}, "failover": {"salvage": False, "max_data_loss": "1GB"}}
    cluster = planned(lab, rate=5, rejoin="manual", **sections)
    pg1, pg2 = cluster.pg1, cluster.pg2
    hold_back(pg1, pg2)
    pg1.sql("create table never_seen as select generate_series(1, 1000) n")
    pg1.kill9_all()
    cluster.wait_until_failed_over(60)

    def rejoin():
        lab.monitor.failoverd("rejoin", "pg1", "--yes", "--no-wait")

    def failure():
        cluster.wait_until(
            lambda: cluster.status()["nodes"]["pg1"]["job"] == "quarantined", 90, "the rejoin fails"
        )
        return job_detail(cluster, "pg1")

    rejoin()
    lab.monitor.wait_until(lambda: suspend(pg1, "startup"), 60, "it recovers", interval_s=0.001)
    assert "its crash recovery made no progress for 8 s" in failure()
    assert not pg1.processes("postgres")

    def limit_bandwidth(rate):
        shaping = f"tc qdisc replace dev eth0 root tbf rate {rate} burst 64k latency 200ms"
        pg2.run_in_network(shaping.split())

    limit_bandwidth("12mbit")
    rejoin()
    wait_for_progress(cluster, "pg1", "rewinding")
    wait_until_all_stream(cluster, 200)  # One WAL segment alone takes longer than limits.stall.
    assert "it was rewound" in cluster.daemon.log_text


def test_stalled_rewind_fails_and_the_next_attempt_makes_a_copy(lab):
    sections = {"limits": {"stall": "8s"}, "failover": {"salvage": False, "max_data_loss": "1GB"}}
    cluster = planned(lab, rate=5, **sections)
    pg1, pg2 = cluster.pg1, cluster.pg2
    hold_back(pg1, pg2)
    pg1.sql("create table never_seen as select generate_series(1, 1000) n")
    shaping = "tc qdisc add dev eth0 root tbf rate 40mbit burst 64k latency 200ms"
    pg2.run_in_network(shaping.split())
    pg1.kill9_all()
    cluster.wait_until_failed_over(60)
    wait_for_progress(cluster, "pg1", "rewinding")
    assert suspend(pg2, "replicator postgres")
    cluster.wait_until(
        lambda: "pg_rewind made no progress for 8 s" in cluster.daemon.log_text, 60, "it fails"
    )
    pg2.sigcont_all()
    wait_until_all_stream(cluster, 200)
    assert "it started from a new base backup" in cluster.daemon.log_text
    assert pg1.sql("show cluster_name") == "pg1"


def test_slow_crash_recovery_of_a_restarted_primary_is_not_interrupted(lab):
    servers = pg1, _ = lab.pair(synchronous=False)
    sections = {"limits": {"promote": "8s"}, "postgres": {"start_command": slow_start(pg1)}}
    cluster = planned(
        lab, servers=servers, rate=5, failover={"max_data_loss": "1TB"}, dead_man=False, **sections
    )
    pg1.sql("create table churn (n int); checkpoint")
    pg1.sql(MEGABYTE_OF_WAL * 320, timeout_s=120)
    lab.drop(lab.monitor, pg1, 22)
    pg1.kill9_all()
    cluster.wait_until(lambda: cluster.status()["blocked"], 90, "the failover is blocked")
    # The command comes first, because the failover would continue as soon as the host answers.
    lab.monitor.failoverd("unfence", "pg1", "--yes", "--no-wait")
    lab.heal()
    cluster.wait_until(lambda: is_over(cluster.status()), 300, "pg1 has recovered")
    assert cluster.daemon.log_text.count("is still in crash recovery") > REVERTS
    assert pg1.server_log_text.count("redo starts at") == 1
    assert not pg1.in_recovery

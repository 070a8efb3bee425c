"""Suspend the daemon, or its whole host, for longer than the failure threshold."""

import contextlib
import os
import signal
from collections.abc import Iterator

from tests.lab.harness.clusters.quick import QuickCluster
from tests.support.waiting import wait_until

COMMITS = 300
"""The number of commits that the application makes, at 50 a second, in two failure thresholds."""


def sleep_and_wake(cluster: QuickCluster) -> None:
    with _asleep(cluster):
        cluster.ledger.wait_for(COMMITS, 60)


def suspend_and_resume(cluster: QuickCluster) -> None:
    """Suspend all processes of the monitor and take its link down, like a machine in standby."""
    cluster.lab.link_down(cluster.monitor)
    with _asleep(cluster), _others_asleep(cluster):
        cluster.ledger.wait_for(COMMITS, 60)
        cluster.lab.link_up(cluster.monitor)


def sleep_while_the_primary_dies(cluster: QuickCluster) -> None:
    with _asleep(cluster):
        cluster.pg1.kill9_postmaster()
        wait_until(lambda: not cluster.pg1.processes("postgres"), 10, "pg1 has no server left")
        cluster.pg2.wait_for_sql("select count(*) from pg_stat_wal_receiver", "0")


@contextlib.contextmanager
def _asleep(cluster: QuickCluster) -> Iterator[None]:
    cluster.daemon.signal(signal.SIGSTOP)
    try:
        yield
    finally:
        cluster.daemon.signal(signal.SIGCONT)


@contextlib.contextmanager
def _others_asleep(cluster: QuickCluster) -> Iterator[None]:
    others = [
        process for process in cluster.monitor.processes() if process.pid != cluster.daemon.pid
    ]
    for process in others:
        os.kill(process.outer_pid, signal.SIGSTOP)
    try:
        yield
    finally:
        for process in others:
            os.kill(process.outer_pid, signal.SIGCONT)

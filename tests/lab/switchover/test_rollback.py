"""A switchover that fails at any point before the promotion reverts to the old primary."""

import os
import signal
from collections.abc import Callable
from dataclasses import dataclass

import pytest

from tests.lab.harness.clusters.quick import QuickCluster
from tests.lab.harness.clusters.with_rejoin import is_over, planned, wait_until_all_stream
from tests.lab.harness.hosts.server import DATABASE, SOCKET_DIR, DatabaseHost
from tests.lab.harness.machine import BIN_DIR

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.timeout(900)]

HELD = "/tmp/held"
ENDLESS = f"copy (select 1) to program 'cat >/dev/null; while test -e {HELD}; do sleep 0.05; done'"


def backend(server: DatabaseHost, kind: str) -> int:
    (pid,) = [
        process.outer_pid for process in server.processes("postgres") if kind in process.command
    ]
    return pid


def delay_shutdown(pg1: DatabaseHost) -> None:
    """Open a session that delays pg1's clean shutdown until the file HELD is removed."""
    pg1.run(["touch", HELD], user="postgres")
    words = [f"{BIN_DIR}/psql", "-X", "-h", SOCKET_DIR, "-c", ENDLESS, DATABASE]
    pg1.run(["sh", "-c", '"$@" </dev/null >/dev/null 2>&1 &', "sh", *words], user="postgres")
    pg1.wait_for_sql(
        "select count(*) from pg_stat_activity where query like 'copy (select 1)%'", "1"
    )


def is_stopping(pg1: DatabaseHost) -> bool:
    file = pg1.data / "postmaster.pid"
    return file.exists() and "stopping" in file.read_text()


def switchover_stops_pg1(cluster: QuickCluster) -> bool:
    """Return whether pg1 is stopping. Request the switchover again if load made it abort."""
    if not is_stopping(cluster.pg1) and is_over(cluster.status()):
        request_switchover(cluster)
    return is_stopping(cluster.pg1)


def during_shutdown(fault: Callable[[QuickCluster], None]) -> Callable[[QuickCluster], None]:
    """Return a function that injects `fault` while the old primary shuts down."""

    def inject(cluster: QuickCluster) -> None:
        cluster.wait_until(lambda: switchover_stops_pg1(cluster), 60, "pg1 is being stopped")
        fault(cluster)
        cluster.pg1.run(["rm", HELD])

    return inject


def before_shutdown(fault: Callable[[QuickCluster], None]) -> Callable[[QuickCluster], None]:
    def inject(cluster: QuickCluster) -> None:
        cluster.wait_until(
            lambda: cluster.status()["state"] == "fencing", 20, "it is being prepared"
        )
        fault(cluster)

    return inject


def stop_the_checkpointer(cluster: QuickCluster) -> None:
    os.kill(backend(cluster.pg1, "checkpointer"), signal.SIGSTOP)


@dataclass(frozen=True)
class Point:
    """A point at which the switchover fails, and the text that the log must then contain."""

    prepare: Callable[[QuickCluster], None]
    fault: Callable[[QuickCluster], None]
    logged: str


POINTS = {
    "no checkpoint": Point(
        stop_the_checkpointer, lambda _: None, "the checkpoint did not complete"
    ),
    "the candidate dies before the stop": Point(
        stop_the_checkpointer,
        before_shutdown(lambda cluster: cluster.pg2.kill9_all()),
        "the switchover was aborted because ",
    ),
    "the candidate dies before it is elected": Point(
        lambda cluster: delay_shutdown(cluster.pg1),
        during_shutdown(lambda cluster: cluster.pg2.kill9_all()),
        "pg2",
    ),
    "the candidate's host is lost before it is elected": Point(
        lambda cluster: delay_shutdown(cluster.pg1),
        during_shutdown(lambda cluster: cluster.lab.link_down(cluster.pg2)),
        "pg2",
    ),
}
LIMITS = {"promote": "2s", "stop_fast": "40s", "fence": "60s"}


def request_switchover(cluster: QuickCluster) -> bool:
    """Request a switchover and return whether it was accepted. A repaired node may not be ready."""
    words = ("switchover", "--to", "pg2", "--yes", "--timeout", "0")
    return cluster.monitor.failoverd(*words, check=False).returncode != 1


def switchover_outcomes(cluster: QuickCluster) -> list[str]:
    """Return the outcome of each switchover so far, latest first."""
    incidents = cluster.monitor.get("/api/v1/clusters/main/incidents")["incidents"]
    return [incident["outcome"] for incident in incidents if incident["trigger"] == "switchover"]


def repair(cluster: QuickCluster) -> None:
    cluster.lab.heal()
    cluster.pg1.sigcont_all()
    cluster.pg2.sigcont_all()
    if cluster.pg2.postmaster is None:
        cluster.pg2.start()


def test_failure_before_promotion_reverts_to_old_primary_without_loss(lab):
    cluster = planned(
        lab, trio=True, limits=LIMITS, switchover={"checkpoint": "3s"}, failover={"restart": False}
    )
    for name, point in POINTS.items():
        log_offset, before = len(cluster.daemon.log_text), len(switchover_outcomes(cluster))
        point.prepare(cluster)
        cluster.wait_until(lambda: request_switchover(cluster), 60, f"{name}: it is begun")
        point.fault(cluster)
        cluster.wait_until(
            lambda before=before: (
                len(ended := switchover_outcomes(cluster)) > before
                and ended[0] in ("cancelled", "reverted")
                and is_over(cluster.status())
            ),
            90,
            f"{name}: it is taken back",
        )
        assert cluster.status()["primary"] == "pg1", name
        assert not cluster.pg1.in_recovery, name
        assert not (cluster.pg1.data / "standby.signal").exists(), name
        assert point.logged in cluster.daemon.log_text[log_offset:], name
        repair(cluster)
        cluster.ledger.wait_for(50, 30)
        wait_until_all_stream(cluster)
    account = cluster.ledger.check(cluster.pg1, enough=200)
    assert account.lost == ()
    assert account.timelines == (1,)


def test_failure_after_promotion_request_promotes_another_standby(lab):
    cluster = planned(lab, trio=True, limits=LIMITS)
    delay_shutdown(cluster.pg1)
    cluster.wait_until(lambda: request_switchover(cluster), 60, "the switchover is accepted")
    during_shutdown(lambda cluster: cluster.pg2.sigstop_replay())(cluster)
    cluster.wait_until(
        lambda: (s := cluster.status()).get("primary") == "pg3" and s["state"] == "watching",
        90,
        "pg3 is the primary",
    )
    assert "stopping pg2 before another standby is promoted" in cluster.daemon.log_text
    cluster.wait_until(
        lambda: cluster.status()["nodes"]["pg1"]["receiver"] == "streaming", 60, "pg1 follows it"
    )
    cluster.ledger.wait_for_node("pg3", 30)
    (pg3,) = [server for server in lab.servers if server.name == "pg3"]
    account = cluster.ledger.check(pg3, enough=50)
    assert account.lost == ()
    assert account.timelines == (1, 2)


def test_standby_whose_archive_hangs_streams_again_after_a_rollback(lab):
    cluster = planned(lab, trio=True, limits=LIMITS, failover={"restart": False})
    pg3 = lab.servers[2]
    pg3.configure({"restore_command": "sleep 3600"})
    pg3.reload()
    delay_shutdown(cluster.pg1)
    cluster.wait_until(lambda: request_switchover(cluster), 60, "the switchover is accepted")
    during_shutdown(lambda cluster: cluster.pg2.kill9_all())(cluster)
    cluster.wait_until(lambda: "was bypassed" in cluster.daemon.log_text, 90, "pg3 is freed")
    pg3.wait_until_streaming()
    assert cluster.status()["primary"] == "pg1"

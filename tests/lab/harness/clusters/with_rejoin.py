"""A cluster with replication credentials, so that failoverd can switch over and rejoin nodes."""

from collections.abc import Sequence
from typing import Any

from failoverd.core.facts.keeper import KEEPER_PREFIX
from tests.lab.harness.clusters.quick import QuickCluster, wait_until_it_would_work
from tests.lab.harness.hosts.server import REPLICATION_PASSWORD, REPLICATION_ROLE, DatabaseHost
from tests.lab.harness.lab import Lab

REPLICATION = {"user": REPLICATION_ROLE, "password_file": "/etc/failoverd/replication"}


def planned(
    lab: Lab,
    *,
    trio: bool = False,
    rate: float | None = 200,
    servers: Sequence[DatabaseHost] = (),
    **sections: Any,
) -> QuickCluster:
    """Start servers, a writing application and a daemon that rejoins old primaries without delay.

    Pass `servers` to use servers that are already running.
    """
    servers = servers or (lab.trio() if trio else lab.pair(synchronous=False))
    lab.monitor.private_file("replication", REPLICATION_PASSWORD + "\n")
    settings = {"replication": REPLICATION, "rejoin_delay": "0s", **sections}
    lab.monitor.write_config(lab.servers, **settings)
    daemon = lab.monitor.start_daemon()
    wait_until_it_would_work(lab)
    ledger = lab.app.start_ledger(list(servers), rate=rate)
    ledger.wait_for(50, 30)
    return QuickCluster(lab, servers[0], servers[1], daemon, ledger)


def by_default(lab: Lab, **options: Any) -> QuickCluster:
    """Start a cluster whose file lacks `synchronous`, and wait until the keeper protects it."""
    cluster = planned(lab, synchronous=None, **options)
    keeper = (
        f"select sync_state from pg_stat_replication where application_name ^@ '{KEEPER_PREFIX}'"
    )
    cluster.pg1.wait_for_sql(keeper, "quorum", 60)
    cluster.wait_until(
        lambda: "would lose no commit" in cluster.status()["headline"][1], 60, "it is protected"
    )
    return cluster


def all_stream(cluster: QuickCluster) -> bool:
    """Return whether no job is pending and every standby streams on the primary's timeline."""
    status = cluster.status()
    return is_over(status) and all(
        node["job"] == "ok"
        and (name == status["primary"] or node["receiver"] == "streaming")
        and node["timeline"] == status["timeline"]
        for name, node in status["nodes"].items()
    )


def is_over(status: dict[str, Any]) -> bool:
    """Return whether the daemon responds and has no incident in progress."""
    return status.get("state") == "watching" and status["incident"] is None


def wait_until_all_stream(cluster: QuickCluster, timeout_s: float = 90) -> None:
    cluster.wait_until(lambda: all_stream(cluster), timeout_s, "everything streams again")


def rewind_old_primary(cluster: QuickCluster, timeout_s: float = 90) -> None:
    """Rejoin pg1 by the command, which rewinds it despite lost commits. Use `rejoin: manual`."""
    cluster.wait_until(lambda: cluster.status()["state"] == "watching", 30, "the failover is over")
    timeout = "--timeout", f"{timeout_s:.0f}"
    cluster.monitor.failoverd("rejoin", "pg1", "--yes", *timeout, timeout_s=timeout_s + 30)
    wait_until_all_stream(cluster, timeout_s)
    assert "it was rewound" in cluster.daemon.log_text

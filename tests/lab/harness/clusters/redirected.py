"""An application that connects through a redirect target instead of directly to the servers."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from tests.lab.harness.clients.ledger import Ledger
from tests.lab.harness.clusters.quick import RATE, QuickCluster, wait_until_it_would_work
from tests.lab.harness.lab import Lab


@dataclass(frozen=True)
class Way:
    """The address that the application connects to, and the name that it logs for it."""

    name: str
    address: str


def coming_by(
    lab: Lab,
    way: Way,
    targets: list[dict[str, Any]],
    *,
    prepare: Callable[[Lab], None] | None = None,
    connect_timeout_s: float = 0.5,
    **sections: Any,
) -> QuickCluster:
    """Start two servers, the daemon and an application that connects only through `way`."""
    pg1, pg2 = lab.pair(synchronous=True)
    if prepare is not None:
        prepare(lab)
    lab.monitor.write_config(lab.servers, redirect=targets, **sections)
    daemon = lab.monitor.start_daemon()
    wait_until_it_would_work(lab)
    lab.monitor.wait_until(
        lambda: all_lead_to(lab, "pg1"), 15, "every redirect target points at pg1"
    )
    ledger = lab.app.start_ledger([way], rate=RATE, connect_timeout_s=connect_timeout_s)  # type: ignore[list-item]
    ledger.wait_for(50, 30)
    return QuickCluster(lab, pg1, pg2, daemon, ledger)


def all_lead_to(lab: Lab, primary: str) -> bool:
    targets = lab.monitor.status().get("targets", {})
    return bool(targets) and all(
        target["leads_to"] == [primary] and target["owed"] is False for target in targets.values()
    )


def wait_for_timeline(
    ledger: Ledger, timeline: int, cluster: QuickCluster, timeout_s: float = 20
) -> None:
    """Wait until a commit on that timeline or a later one has been acknowledged."""
    cluster.wait_until(
        lambda: any(entry.timeline >= timeline for entry in ledger.commits[-200:]),
        timeout_s,
        f"a commit on timeline {timeline} is acknowledged",
    )


def wait_for_new_primary(cluster: QuickCluster, timeout_s: float = 30) -> None:
    cluster.wait_until(
        lambda: (s := cluster.status()).get("primary") == "pg2" and s["state"] == "watching",
        timeout_s,
        "pg2 is the primary",
    )


def went_on(cluster: QuickCluster) -> None:
    """Assert that no acknowledged commit is lost and that pg1 accepted none after the failover."""
    cluster.ledger.wait_for()
    account = cluster.ledger.check(cluster.pg2)
    assert not account.lost, repr(account.lost)
    assert account.timelines == (1, 2)

"""A scenario in which the last candidate is lost during a fence, so the failover reverts."""

from collections.abc import Callable

from tests.lab.harness.clusters.quick import QuickCluster
from tests.lab.harness.lab import Lab


def old_primary_takes_writes_again(
    lab: Lab, cluster: QuickCluster, end: Callable[[], object]
) -> None:
    """Stop pg1 while its SSH is blocked, lose pg2, restore SSH, and wait for pg1's restart."""
    lab.drop(lab.monitor, cluster.pg1, 22)
    end()
    lab.monitor.wait_for_state("blocked", 60)
    lab.link_down(cluster.pg2)
    cluster.pg1.run_in_network(["nft", "flush", "chain", "inet", "lab", "input"])
    cluster.wait_until(
        lambda: (
            (s := cluster.status())["nodes"]["pg1"]["role"] == "primary" and s["primary"] == "pg1"
        ),
        90,
        "pg1 takes writes again",
    )
    assert not (cluster.pg1.data / "standby.signal").exists()

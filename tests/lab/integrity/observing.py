"""What `failoverd check` says before a fault, and whether a standby takes over after it."""

import json

from tests.lab.harness.clusters.quick import QuickCluster
from tests.lab.harness.hosts.monitor import CLUSTER
from tests.lab.harness.lab import Lab


def wait_for_finding(lab: Lab, check: str) -> dict[str, str]:
    """Run `failoverd check` until this check warns or fails, and return that result."""

    def finding() -> dict[str, str] | None:
        output = lab.monitor.failoverd("check", "--json", check=False, timeout_s=100).stdout
        results = json.loads(output)["clusters"][CLUSTER]["checks"]
        bad = (r for r in results if r["check"] == check and r["verdict"] in ("warn", "fail"))
        return next(bad, None)

    return lab.monitor.wait_until(finding, 90, f"the check {check} reports a problem")


def takes_over(cluster: QuickCluster) -> bool:
    """Wait until pg2 is the primary or the failover is blocked, and return whether it is pg2."""

    def decided() -> str | None:
        status = cluster.status()
        if status.get("state") == "blocked":
            return "blocked"
        return (
            "pg2" if (status.get("primary"), status.get("state")) == ("pg2", "watching") else None
        )

    return cluster.wait_until(decided, 90, "pg2 takes over, or the failover is blocked") == "pg2"

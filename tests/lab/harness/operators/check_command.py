"""Run `failoverd check` on the lab's monitor and read its results."""

import json
from typing import Any

from tests.lab.harness.hosts.monitor import CLUSTER
from tests.lab.harness.lab import Lab

Result = dict[str, Any]


def results(lab: Lab, *options: str) -> dict[tuple[str, str], Result]:
    """Run the checks once, and return the results by check and node."""
    output = lab.monitor.failoverd("check", "--json", *options, check=False, timeout_s=100).stdout
    checks = json.loads(output)["clusters"][CLUSTER]["checks"]
    return {(result["check"], result["node"]): result for result in checks}


def becomes(lab: Lab, verdict: str, check: str, node: str, *options: str) -> Result:
    """Wait until a check has this verdict, and return its result."""
    seen: list[Result | None] = [None]

    def has_verdict() -> bool:
        seen.append(results(lab, *options).get((check, node)))
        return seen[-1] is not None and seen[-1]["verdict"] == verdict

    lab.add_evidence(lambda: f"the last result of {check} on {node}: {seen[-1]}")
    lab.monitor.wait_until(has_verdict, 60, f"{check} of {node} is {verdict}")
    assert seen[-1] is not None
    return seen[-1]

"""Run one condition on a real pair of servers, and save the result for tried.md."""

import json
import re
import time
from dataclasses import dataclass
from pathlib import Path

from tests.lab.detection.condition import Condition
from tests.lab.harness.clusters.quick import QuickCluster

ROOT = Path(__file__).parents[3]
RESULTS = ROOT / ".cache" / "detection"
THRESHOLD_S = 3.0
"""The default failure threshold: three failed polls, one second apart."""
COMMITS_A_SECOND = 50
"""A commit rate that shows that the primary accepts writes, without loading the machine."""
REACHED_S = 45.0
FAILED_OVER_S = 60.0


@dataclass(frozen=True, slots=True)
class Result:
    """One row of tried.md."""

    condition: str
    diagnosis: str
    fails_over: bool
    detected_s: float
    """Seconds from the start of the condition to the diagnosis."""
    failed_over_s: float | None
    """Seconds from the start of the condition to the confirmation of the new primary."""
    note: str


def try_condition(cluster: QuickCluster, condition: Condition) -> None:
    """Cause the condition, verify its diagnosis and outcome, and save the result."""
    begun_before = cluster.failovers_begun()
    # A diagnosis that follows another is no state change, so the log omits a recent repeat of it.
    logged = 0 if condition.also else len(cluster.daemon.log_text)
    condition.begin(cluster)
    began = time.monotonic()
    seen = _wait_for_diagnosis(cluster, condition)
    detected_s = time.monotonic() - began
    _assert_reported(cluster, condition, logged)
    failed_over_s = None
    if condition.fails_over:
        cluster.wait_until_failed_over(FAILED_OVER_S)
        failed_over_s = time.monotonic() - began
    else:
        _hold(cluster, condition, seen, begun_before)
        condition.end(cluster)
    _keep(condition, detected_s, failed_over_s)


def _wait_for_diagnosis(cluster: QuickCluster, condition: Condition) -> set[str]:
    """Wait for the expected diagnosis and return all those seen. A brief one may only be logged."""
    seen: set[str] = set()

    def reached() -> bool:
        diagnosis = cluster.status().get("diagnosis")
        if diagnosis is not None:
            seen.add(diagnosis)
        return condition.diagnosis in seen or (
            condition.fails_over and condition.diagnosis in _logged(cluster)
        )

    cluster.wait_until(reached, REACHED_S, f"the primary is {condition.diagnosis}")
    return seen


def _assert_reported(cluster: QuickCluster, condition: Condition, since: int) -> None:
    """Assert that the diagnosis appears in the log, the metrics and the status detail."""
    expected = condition.said or f'"diagnosis": "{condition.diagnosis}"'
    if condition.diagnosis != "healthy":
        cluster.wait_until(
            lambda: expected in cluster.daemon.log_text[since:], 10, f"the log says {expected}"
        )
    if condition.fails_over:
        return
    cluster.wait_until(
        lambda: cluster.monitor.metric("failoverd_diagnosis", diagnosis=condition.diagnosis) == 1,
        REACHED_S,
        f"the metrics say {condition.diagnosis}",
    )
    cluster.wait_until(
        lambda: re.search(condition.detail, cluster.status().get("diagnosis_detail") or ""),
        REACHED_S,
        f"status says more: {condition.detail}",
    )


def _logged(cluster: QuickCluster) -> set[str]:
    diagnoses = set()
    for line in cluster.daemon.log_text.splitlines():
        if line.startswith("{"):
            diagnoses.add(json.loads(line).get("diagnosis", ""))
    return diagnoses


def _hold(cluster: QuickCluster, condition: Condition, seen: set[str], begun_before: float) -> None:
    """Assert that no failover starts and no unexpected diagnosis appears for three thresholds."""
    until = time.monotonic() + 3 * THRESHOLD_S
    committed = cluster.ledger.count
    matches = 0
    held: set[str] = set()
    while time.monotonic() < until:
        status = cluster.status()
        assert status.get("state") not in ("fencing", "electing", "promoting"), status
        if status.get("diagnosis") is not None:
            held.add(status["diagnosis"])
            matches += status["diagnosis"] == condition.diagnosis
        time.sleep(0.1)
    assert matches, f"{condition.diagnosis} was not seen again: {held}"
    unexpected = held - {condition.diagnosis, "healthy"} - condition.also
    assert not unexpected, f"also diagnosed: {unexpected}\n{cluster.monitor.evidence()}"
    assert cluster.failovers_begun() == begun_before
    if not condition.roles_change:
        assert (cluster.pg2.data / "standby.signal").exists()
        assert not (cluster.pg1.data / "standby.signal").exists()
    assert not (cluster.pg1.data / "failoverd.guard").exists()
    if condition.serves:
        assert cluster.ledger.count > committed, "the application has committed nothing meanwhile"


def _keep(condition: Condition, detected_s: float, failed_over_s: float | None) -> None:
    result = Result(
        condition.name, condition.diagnosis, condition.fails_over, round(detected_s, 2),
        None if failed_over_s is None else round(failed_over_s, 2),
        condition.note,
    )  # fmt: skip
    RESULTS.mkdir(parents=True, exist_ok=True)
    name = re.sub(r"[^a-z0-9]+", "-", condition.name.lower()).strip("-")
    fields = {field: getattr(result, field) for field in Result.__slots__}
    (RESULTS / f"{name}.json").write_text(json.dumps(fields, indent=1) + "\n")

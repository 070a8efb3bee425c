"""Compares the figures and node names in incident reports with the records of the lab's clients."""

import itertools
import json
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Any

from tests.lab.harness.checks.commits import Commit
from tests.lab.harness.clusters.installed import InstalledCluster

Report = dict[str, Any]

TOLERANCE_S = 2.0
"""One probe interval, and a client's connection timeout."""
UNACKNOWLEDGED_COMMITS = 10
"""Commits that no client records: failoverd's test writes, autovacuum, and those in flight."""


@dataclass(frozen=True, slots=True)
class ClientRecords:
    commits: Sequence[Sequence[Commit]]
    """Each client's acknowledged commits, oldest first."""
    lost: Sequence[Commit]
    """Those that the final primary lacks."""


def reports_since(cluster: InstalledCluster, since: float) -> list[Report]:
    """Return the reports of the incidents that began after `since`, oldest first."""
    rows = json.loads(cluster.monitor.failoverd("history", "--json").stdout)
    return [
        json.loads(cluster.monitor.failoverd("report", str(row["id"]), "--json").stdout)
        for row in reversed(rows)
        if _time(row["began"]) > since and row["outcome"] != "fallback"
    ]


def false_figures(reports: Sequence[Report], records: ClientRecords) -> Iterator[str]:
    """Yield each statement of the reports that the clients contradict.

    Every node must have rejoined, so that no loss is an estimate any more.
    """
    for report in reports:
        errors = [*_false_outage(report, reports, records)]
        if report["new_primary"]:
            errors += _false_names(report, records, *_other_promotions(report, reports))
            is_final = report["loss_proven"] or report.get("loss_unverified")
            errors += [] if is_final else ["the loss is still an estimate"]
        yield from (f"report {report['id']}: {error}" for error in errors)
    yield from false_losses(reports, records.lost)


def false_losses(reports: Sequence[Report], lost: Sequence[Commit]) -> Iterator[str]:
    """Yield each statement about loss that is false. An estimate makes no statement."""
    for report in reports:
        if report["new_primary"]:
            since, ended = _other_promotions(report, reports)[0], _time(report["ended"])
            errors = _false_loss(report, [commit for commit in lost if since < commit.at < ended])
            yield from (f"report {report['id']}: {error}" for error in errors)


def _other_promotions(report: Report, reports: Sequence[Report]) -> tuple[float, float]:
    """Return when the previous failover and the next one ended."""
    ended = _time(report["ended"])
    promoted_at = [_time(other["ended"]) for other in reports if other["new_primary"]]
    since = max((at for at in promoted_at if at < ended), default=0.0)
    return since, min((at for at in promoted_at if at > ended), default=float("inf"))


def _time(text: str) -> float:
    return datetime.fromisoformat(text).timestamp()


def _false_outage(
    report: Report, reports: Sequence[Report], records: ClientRecords
) -> Iterator[str]:
    """Compare the outage with the longest pause that each client had during the incident."""
    if report["outage_s"] is None:
        return
    ended = _time(report["ended"])
    began = min(_time(report["suspected"]), ended - report["outage_s"])
    pauses = [pause for commits in records.commits if (pause := _pause(commits, began, ended))]
    if not pauses:
        return
    lengths_s = [last - first for first, last in pauses]
    least_s, most_s = report["outage_min_s"], report["outage_max_s"]
    if least_s > min(lengths_s) + TOLERANCE_S:
        yield f"the outage is at least {least_s} s, but a client paused for {min(lengths_s):.1f} s"
    if report["outage_observed"]:
        most_s = report["outage_s"]
        # Every client may reach a primary that failoverd and the standbys do not.
        may_have_served = report["diagnosis"] == "unreachable" and max(lengths_s) > least_s
        was_serving = may_have_served and all(start > began + TOLERANCE_S for start, _ in pauses)
        if most_s > max(lengths_s) + TOLERANCE_S and not was_serving:
            yield f"the outage is {most_s} s, but no client paused over {max(lengths_s):.1f} s"
    start, end = min(pauses, key=lambda pause: pause[1] - pause[0])
    is_shared = any(
        other is not report and _time(other["suspected"]) < end and _time(other["ended"]) > start
        for other in reports
        if other["outage_s"] is not None
    )
    if most_s is not None and most_s < end - start - TOLERANCE_S and not is_shared:
        yield f"the outage is at most {most_s} s, but every client paused for {end - start:.1f} s"


def _pause(commits: Sequence[Commit], began: float, ended: float) -> tuple[float, float] | None:
    pairs = ((a.at, b.at) for a, b in itertools.pairwise(commits) if a.at < ended and b.at > began)
    return max(pairs, key=lambda pair: pair[1] - pair[0], default=None)


def _false_names(
    report: Report, records: ClientRecords, since: float, until: float
) -> Iterator[str]:
    """Compare the two primaries with the nodes that acknowledged commits around the failover."""
    began, ended = _time(report["began"]), _time(report["ended"])
    commits = sorted(itertools.chain(*records.commits), key=lambda commit: commit.at)
    before = next((c.node for c in reversed(commits) if since < c.at < began), None)
    after = next((c.node for c in commits if ended < c.at < until - TOLERANCE_S), None)
    for role, node in (("old_primary", before), ("new_primary", after)):
        if node not in (None, report[role]):
            yield f"{role} is {report[role]}, but the clients wrote to {node}"


def _false_loss(report: Report, lost: Sequence[Commit]) -> Iterator[str]:
    count = sum(commit.node == report["old_primary"] for commit in lost)
    denies_loss = not report["lost_bytes"] or report.get("synchronous_only")
    if count and report["loss_proven"] and denies_loss:
        yield f"nothing is lost, but the clients lost {count} commits"
    for side in report["divergences"]:
        if side["node"] == report["new_primary"]:
            yield f"the commits of the new primary are counted: {side['sentence']}"
        is_final = (
            side["node"] == report["old_primary"] and side["complete"] and not side["running"]
        )
        if is_final and not count <= side["commits"] <= count + UNACKNOWLEDGED_COMMITS:
            yield f"{side['sentence']}, but the clients lost {count} commits"

"""Compares the daemons' incident reports with what really happened on the lab's hosts.

This runs at the end of every lab test, which may have changed anything since a report was written.
Each claim is therefore compared only if the truth can still be established.
"""

import contextlib
import itertools
import json
import subprocess
from collections.abc import Iterator, Sequence
from datetime import datetime
from pathlib import Path
from typing import Any

from tests.lab.harness.checks.commits import Commit
from tests.lab.harness.hosts.server import DATA_DIR, DatabaseHost
from tests.lab.harness.lab import Lab
from tests.support.waiting import NotYetError

Report = dict[str, Any]

TOLERANCE_S = 2.0
"""How late the daemon or the application may read a reply on a loaded machine."""
QUERY_S = 2.0
LAST_COMMITS = 2000
"""A failover loses the end of the WAL, so only this many of the last commits are looked up."""


def assert_claims_are_true(lab: Lab) -> None:
    """Fail if an incident report contradicts the hosts or the application's log."""
    errors = list(false_claims(lab, read_reports(lab.directory)))
    assert not errors, "\n".join(errors)


def read_reports(directory: Path) -> list[Report]:
    """Return all daemons' reports, oldest first, except those of a daemon whose clock is ahead."""
    reports: list[Report] = []
    for path in directory.glob("*/state/reports/*.json"):
        with contextlib.suppress(OSError, ValueError):
            report = json.loads(path.read_text())
            if _time(report["ended"]) <= path.stat().st_mtime + 1:
                reports.append(report)
    return sorted(reports, key=lambda report: _time(report["ended"]))


def false_claims(lab: Lab, reports: Sequence[Report]) -> Iterator[str]:
    """Yield a description of each claim about a successful failover that is false."""
    hosts = {server.name: server for server in lab.servers}
    failovers = [
        report
        for report in reports
        if report["outcome"] == "succeeded"
        and {report.get("old_primary"), report.get("new_primary")} <= hosts.keys()
    ]
    # A client on a database host bypasses the network and the standbys, unlike an application.
    runs = [ledger.commits for ledger in lab.ledgers if ledger.host not in lab.servers]
    for report in failovers:
        old, new = hosts[report["old_primary"]], hosts[report["new_primary"]]
        others = [other for other in reports if other["cluster"] == report["cluster"]]
        errors = [*_false_hold(report, old), *_false_maximum(report, old, new, others, runs)]
        errors += (error for commits in runs for error in _false_minimum(report, commits))
        if report is others[-1]:
            errors += _false_result(report, new, runs)
        yield from (f"report {report['id']} of {report['cluster']}: {error}" for error in errors)


def _time(text: str) -> float:
    return datetime.fromisoformat(text).timestamp()


def _false_hold(report: Report, old: DatabaseHost) -> Iterator[str]:
    """Yield an error if a report falsely says that the old primary is "stopped and guarded".

    The check is skipped if a file was created or removed in its data directory after the fence.
    """
    entries = report["entries"]
    fenced_at = next((_time(e["at"]) for e in entries if e["to_state"] == "electing"), None)
    if fenced_at is None or all(e.get("old_primary_hold") != "standby_signal" for e in entries):
        return
    with contextlib.suppress(OSError):
        if not old.data.samefile(f"/proc/{old.init_pid}/root{DATA_DIR}"):
            return  # The test has mounted another file system there.
        is_guarded = (old.data / "standby.signal").exists()
        is_running = old.postmaster is not None
        # File times lag the clock by up to one kernel tick.
        if old.data.stat().st_mtime + 0.01 < fenced_at and (is_running or not is_guarded):
            problem = "is running" if is_running else "has no standby.signal"
            yield f"{old.name} is reported as stopped and guarded, but {problem}"


def _false_result(report: Report, new: DatabaseHost, runs: list[list[Commit]]) -> Iterator[str]:
    """Yield an error if the new primary contradicts "succeeded" or "no data was lost" in a report.

    The check is skipped if that server no longer responds.
    """
    timeline = _query(
        new,
        "select case when pg_is_in_recovery() then '0'"
        " else substr(pg_walfile_name(pg_current_wal_lsn()), 1, 8) end",
    )
    if timeline == "0" and _promoted_at(new) is None:
        yield f"{new.name} is reported as the new primary, but has never left its first timeline"
    if not timeline or report["lost_bytes"] != 0 or not report["loss_proven"]:
        return
    source, ended = (report["old_primary"], int(timeline, 16) - 1), _time(report["ended"])
    ids = [
        commit.id
        for commit in sorted(itertools.chain(*runs), key=lambda commit: commit.at)
        if (commit.node, commit.timeline) == source and commit.at < ended
    ][-LAST_COMMITS:]
    lookup = f"select count(*) from ledger where id = any(array{ids}::bigint[])"
    stored = _query(new, lookup) if ids else None
    if stored is not None and int(stored) < len(ids):
        lost = len(ids) - int(stored)
        yield f"lost commits: no loss is reported, but {new.name} lacks {lost} acknowledged commits"


def _query(host: DatabaseHost, statement: str) -> str | None:
    """Return the result, or None if the server is down, suspended or slow, or refuses."""
    with contextlib.suppress(OSError, AssertionError, NotYetError, subprocess.TimeoutExpired):
        postmaster = host.postmaster
        if postmaster is not None and postmaster.state not in "Tt":
            return host.sql(statement, timeout_s=QUERY_S)
    return None


def _promoted_at(host: DatabaseHost) -> float | None:
    """Return when the host got its oldest timeline history file, or None if it has none."""
    return min((at for _, at in host.timeline_starts()), default=None)


def _false_minimum(report: Report, commits: list[Commit]) -> Iterator[str]:
    """Yield an error if the application's outage was shorter than the reported minimum."""
    least, nodes = report.get("outage_min_s"), (report["old_primary"], report["new_primary"])
    began, ended = _time(report["began"]), _time(report["ended"])
    switches = [pair for pair in itertools.pairwise(commits) if pair[0].node != pair[1].node]
    during = [(last, first) for last, first in switches if last.at < ended and first.at > began]
    if least is None or len(during) != 1:
        return
    last, first = during[0]
    if (last.node, first.node) == nodes and first.at - last.at < least - TOLERANCE_S:
        yield f"the outage is reported as at least {least} s, but was {first.at - last.at:.2f} s"


def _false_maximum(
    report: Report,
    old: DatabaseHost,
    new: DatabaseHost,
    reports: Sequence[Report],
    runs: list[list[Commit]],
) -> Iterator[str]:
    """Check that the range covers the time from an injected fault to the promotion.

    The application's own gap cannot be used: it also contains its timeouts and reconnection, and
    any time for which the test itself kept it from committing.
    """
    most, down_at, promoted_at = report.get("outage_max_s"), old.down_at, _promoted_at(new)
    began, ended = _time(report["began"]), _time(report["ended"])
    # The incident can begin before the test has recorded `down_at`.
    if most is None or down_at is None or promoted_at is None or promoted_at < down_at:
        return
    later_nodes = {commit.node for commit in itertools.chain(*runs) if commit.at > promoted_at}
    served_again = any(down_at < _time(other["ended"]) < began for other in reports) or any(
        commit.node == old.name and commit.at > down_at + TOLERANCE_S
        for commit in itertools.chain(*runs)
    )
    if served_again or new.name not in later_nodes:
        return  # Only a running application shows that the old primary stayed down.
    if promoted_at < ended and most < promoted_at - down_at - TOLERANCE_S:
        yield (
            f"the outage is reported as at most {most} s, but {old.name} was down for"
            f" {promoted_at - down_at:.2f} s before the promotion"
        )

"""`failoverd check`: asks the running daemon, or probes the nodes directly if none responds.

This module avoids slow imports.
"""

import json
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
lazy import asyncio

import click

from failoverd.cli.client import OtherDaemon, Remote, TimedOut, Unreachable, ask
from failoverd.cli.context import EXIT_REFUSED, EXIT_USAGE, HTTP_FAILED, Context, fail
from failoverd.observability.documents import CheckResult, Readiness, Status
from failoverd.text import they
lazy from failoverd.cli.check_config import check_config
lazy from failoverd.cli.check_direct import check_without_daemon
lazy from failoverd.cli.unfinished_rotation import rotation_warnings

CHECK_S = 180.0
"""How long to wait for the daemon to run the readiness checks.

They usually take seconds. This allows for every step to time out.
"""

UNMONITORED = (
    "no failoverd daemon responds for this cluster, so a failed primary may not be replaced"
)

AT_ONCE = 100
"""Maximum number of clusters checked concurrently."""


@click.command()
@click.option("--direct", is_flag=True, help="Probe the nodes from here instead of via the daemon.")
@click.option(
    "--all",
    "everything",
    is_flag=True,
    help="Also list the checks that passed, and the worst-case outage for each kind of fault.",
)
@click.option(
    "--config-only",
    is_flag=True,
    help="Only validate the file's text, and show how it differs from the running configuration.",
)
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
@click.option("--results-only", is_flag=True, hidden=True, help="Used by setup.")
@click.pass_obj
def check(
    obj: Context,
    *,
    direct: bool,
    everything: bool,
    config_only: bool,
    as_json: bool,
    results_only: bool,
) -> None:
    """Check the configuration and whether a failover would work now. Changes nothing."""
    if config_only:
        if direct or everything:
            fail("--config-only cannot be used with --direct or --all", EXIT_USAGE)
        check_config(obj, as_json=as_json)
    _check_clusters(
        obj, direct=direct, everything=everything, as_json=as_json, results_only=results_only
    )


def _check_clusters(
    obj: Context, *, direct: bool, everything: bool, as_json: bool, results_only: bool
) -> None:

    configuration = obj.configuration()
    echo = click.echo if not as_json else lambda _: None
    if not results_only:
        echo(f"{obj.config}: valid, {len(configuration.clusters)} cluster(s)")
    if obj.wanted is not None and obj.wanted not in configuration.clusters:
        fail(f"unknown cluster {obj.wanted}")
    direct = direct or (isinstance(obj.daemon, OtherDaemon) and not obj.daemon.timeout)
    running = {} if direct else _status_of_daemon(obj.daemon)

    fix = "failoverd reload" if running else "systemctl start failoverd"

    def is_unmonitored(name: str) -> bool:
        return not direct and name not in running

    def check_cluster(name: str) -> tuple[list[str], Readiness, str]:
        status = running.get(name)
        if status is not None and set(status["nodes"]) == set(configuration.clusters[name].nodes):
            return _fresh_status(obj, name, names_source=not results_only)

        readiness = asyncio.run(check_without_daemon(name, configuration))
        lines = [f"{name}: checked directly from this host, without the daemon"]
        if direct:
            lines.append("Only the daemon knows about maintenance, pauses and earlier probes.")
        if is_unmonitored(name):
            lines = [f"{name}: WARNING: {UNMONITORED}", f"      fix: {fix}", *lines]
        return lines, readiness, _verdict_of_checks(readiness, is_unmonitored=is_unmonitored(name))

    verdicts: dict[str, str] = {}
    documents: dict[str, Readiness] = {}
    names = [name for name in configuration.clusters if obj.wanted in (None, name)]
    with ThreadPoolExecutor(AT_ONCE) as pool:
        for name, results in zip(names, pool.map(check_cluster, names), strict=True):
            lines, documents[name], verdicts[name] = results
            documents[name]["checks"] += rotation_warnings(Path(obj.config), configuration, name)
            for line in lines:
                echo(line)
    if as_json:
        unmonitored = [name for name in names if is_unmonitored(name)]
        click.echo(json.dumps({"clusters": documents, "unmonitored": unmonitored}, indent=1))
    for name, document in documents.items():
        for line in check_lines(name, document, everything=everything):
            echo(line)
    for name in sorted(names, key=lambda name: documents[name]["ready"] is False):
        echo(f"{name}: {verdicts[name]}")
    unready = any(document["ready"] is False for document in documents.values())
    sys.exit(EXIT_REFUSED if unready else 0)


def _verdict_of_checks(readiness: Readiness, *, is_unmonitored: bool = False) -> str:
    """Return as much of a verdict as the checks allow. Only the daemon can say that all is well."""
    failed = sorted({check["check"] for check in readiness["checks"] if check["verdict"] == "fail"})
    if failed:
        return f"The check{'s' * (len(failed) > 1)} {they(failed, 'fails', 'fail')}."
    # A standby's failure is only a warning if another standby could take over.
    has_standby_failure = any(c["downgraded"] and c["hazard"] for c in readiness["checks"])
    opening = "No check of the whole cluster fails" if has_standby_failure else "No check fails"
    opening += ", but no daemon monitors this cluster." if is_unmonitored else "."
    return " ".join([opening, *_hazards(readiness)])


def _hazards(readiness: Readiness) -> list[str]:
    return list(dict.fromkeys(filter(None, (check["hazard"] for check in readiness["checks"]))))


def _fresh_status(
    obj: Context, name: str, *, names_source: bool
) -> tuple[list[str], Readiness, str]:
    """Have the daemon run all checks now. Return the opening lines, the results and the verdict."""
    http_status, document = ask(
        obj.daemon, "POST", f"/api/v1/clusters/{name}/check", timeout_s=CHECK_S
    )
    if http_status != 200:
        fail(f"the daemon could not run the checks (HTTP {http_status}); see its log")
    _, status = obj.ask("GET", f"/api/v1/clusters/{name}")
    source = f"{name}: checked by the running daemon (use --direct to check from this host)"
    if isinstance(obj.daemon, Remote):
        source = f"{name}: checked by the daemon at {obj.daemon.url}, with its own configuration"
    verdict, forecast = verdict_of(status, document)
    return list(filter(None, [source if names_source else "", forecast])), document, verdict


def verdict_of(status: Status, document: Readiness) -> tuple[str, str]:
    """Return the verdict and the forecast of a status that was read after these checks."""
    verdict, forecast = status["headline"]
    is_calm = status["verdict"]["level"] in ("well", "pending")
    if is_calm and (document["ready"] is False or _hazards(document)):
        verdict = _verdict_of_checks(document)  # The cluster has changed since the checks ran.
    return verdict, forecast


def _status_of_daemon(daemon: str | Remote | OtherDaemon) -> dict[str, Status]:
    """Return the daemon's status of each cluster, or nothing if no daemon responds."""
    try:
        status, body = ask(daemon, "GET", "/api/v1/clusters")
    except Unreachable, TimedOut:
        return {}
    return (
        {cluster["cluster"]: cluster for cluster in body["clusters"]}
        if status < HTTP_FAILED
        else {}
    )


WORDS = {"fail": "FAIL", "warn": "warn"}


def check_lines(cluster: str, document: Readiness, *, everything: bool) -> Iterator[str]:
    """Yield the output lines of `failoverd check`.

    Failures and warnings come first, and a fix that several share is printed once. The number of
    passed checks comes last.
    """
    shown_fixes: set[str] = set()
    results = (
        document["checks"] if everything else list(_with_each_timeout_once(document["checks"]))
    )
    for verdict, word in WORDS.items():
        for result in results:
            if result["verdict"] == verdict:
                where = f"{cluster}/{result['node']}" if result["node"] else cluster
                yield f"{word}  {where}: {result['check']}: {result['sentence']}"
                if result["fix"] not in shown_fixes:
                    yield from (f"      fix: {line}" for line in result["fix"].splitlines())
                shown_fixes.add(result["fix"])
    for result in document["checks"]:
        if result["note"]:
            where = f"{cluster}/{result['node']}" if result["node"] else cluster
            yield f"note  {where}: {result['sentence']}"
    yield from _skipped_check_lines(cluster, document["checks"], everything=everything)
    if everything:
        yield from _passed_check_lines(cluster, document["checks"])
        yield from (f"rto   {cluster}: {result['sentence']}" for result in document["objectives"])
    elif passed := sum(result["verdict"] == "pass" for result in document["checks"]):
        yield f"pass  {cluster}: {passed} checks (--all lists them)"


def _with_each_timeout_once(checks: list[CheckResult]) -> Iterator[CheckResult]:
    """Yield the results, with only one for all those that report nothing but the same timeout."""
    groups: dict[tuple[str | None, str], list[CheckResult]] = {}
    for result in checks:
        if activity := result["timed_out"]:
            groups.setdefault((result["node"], activity), []).append(result)
        else:
            yield result
    for (_, activity), (first, *others) in groups.items():
        more = f"{first['check']} and {len(others)} more"
        sentence = f"{activity} timed out, so they have no current result (--all lists them)"
        yield {**first, "check": more, "sentence": sentence} if others else first


def _passed_check_lines(cluster: str, checks: list[CheckResult]) -> Iterator[str]:
    names = dict.fromkeys(result["check"] for result in checks if result["verdict"] == "pass")
    for name in names:
        passed = [
            result for result in checks if result["check"] == name and result["verdict"] == "pass"
        ]
        nodes = ", ".join(result["node"] for result in passed if result["node"])
        yield f"pass  {cluster}/{nodes}: {name}" if nodes else f"pass  {cluster}: {name}"


def _skipped_check_lines(
    cluster: str, checks: list[CheckResult], *, everything: bool
) -> Iterator[str]:
    """Yield a line that counts the readiness checks that could not run.

    If `everything` is true, yield the names of those checks and the reasons instead.
    """
    skipped = [result for result in checks if result["verdict"] == "unknown"]
    if skipped and not everything:
        count = "1 check" if len(skipped) == 1 else f"{len(skipped)} checks"
        yield f"?     {cluster}: {count} could not run yet (--all lists them)"
        return
    for node, sentence in dict.fromkeys((result["node"], result["sentence"]) for result in skipped):
        names = [
            result["check"]
            for result in skipped
            if (result["node"], result["sentence"]) == (node, sentence)
        ]
        where = f"{cluster}/{node}" if node else cluster
        yield f"?     {where}: {sentence}; checks without a result: {', '.join(names)}"

"""`failoverd check`: asks the running daemon, or probes the nodes directly if none responds.

This module avoids slow imports.
"""

from __future__ import annotations

import asyncio
import json
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import click

from failoverd.cli.client import Remote, TimedOut, Unreachable, ask
from failoverd.cli.context import EXIT_REFUSED, HTTP_FAILED, Context, fail
from failoverd.observability.documents import CheckResult, Readiness, Status

CHECK_S = 30.0
"""Timeout for the daemon's check, which takes at most 10 s unless the daemon is short of CPU."""

AT_ONCE = 100
"""Maximum number of clusters checked concurrently."""


@click.command()
@click.option("--direct", is_flag=True, help="Ask each node from here, not the running daemon.")
@click.option(
    "--all", "everything", is_flag=True, help="Also what passes, and how long an outage may last."
)
@click.option("--json", "as_json", is_flag=True, help="Print JSON, for programs.")
@click.pass_obj
def check(obj: Context, *, direct: bool, everything: bool, as_json: bool) -> None:
    """Check the configuration and whether a failover would work now. Changes nothing."""
    configuration = obj.configuration()
    say = click.echo if not as_json else lambda _: None
    say(f"{obj.config}: well-formed, {len(configuration.clusters)} cluster(s)")
    if obj.wanted is not None and obj.wanted not in configuration.clusters:
        fail(f"no cluster is called {obj.wanted}")
    running = {} if direct else _status_of_daemon(obj.daemon)

    def look_at(name: str) -> tuple[list[str], Readiness]:
        status = running.get(name)
        if status is not None and set(status["nodes"]) == set(configuration.clusters[name].nodes):
            return _fresh_status(obj, name)
        from failoverd.cli.check_direct import check_without_daemon

        found = asyncio.run(check_without_daemon(name, configuration))
        return [f"{name}: as seen from here, once"], found

    documents: dict[str, Readiness] = {}
    names = [name for name in configuration.clusters if obj.wanted in (None, name)]
    with ThreadPoolExecutor(AT_ONCE) as pool:
        for name, (said, document) in zip(names, pool.map(look_at, names), strict=True):
            documents[name] = document
            for line in said:
                say(line)
    if as_json:
        click.echo(json.dumps({"clusters": documents}, indent=1))
    for name, document in documents.items():
        for line in check_lines(name, document, everything=everything):
            say(line)
    unready = any(document["ready"] is False for document in documents.values())
    sys.exit(EXIT_REFUSED if unready else 0)


def _fresh_status(obj: Context, name: str) -> tuple[list[str], Readiness]:
    """Have the daemon run all checks now, and return its headline and the results."""
    found, document = ask(obj.daemon, "POST", f"/api/v1/clusters/{name}/check", timeout_s=CHECK_S)
    if found != 200:
        fail(f"the daemon could not check it, its log says why ({found})")
    _, status = ask(obj.daemon, "GET", f"/api/v1/clusters/{name}")
    said = f"{name}: as the running daemon sees it (--direct: as seen from here)"
    return [said, *filter(None, status.get("headline", ()))], document


def _status_of_daemon(daemon: str | Remote) -> dict[str, Status]:
    """Return the daemon's status of each cluster, or nothing if no daemon responds."""
    try:
        status, body = ask(daemon, "GET", "/api/v1/clusters")
    except (Unreachable, TimedOut):
        return {}
    return {one["cluster"]: one for one in body["clusters"]} if status < HTTP_FAILED else {}


WORDS = {"fail": "FAIL", "warn": "warn"}


def check_lines(cluster: str, document: Readiness, *, everything: bool) -> Iterator[str]:
    """Yield failures and warnings first, each distinct fix once, then a count of passed checks."""
    told: set[str] = set()
    for verdict, word in WORDS.items():
        for one in document["checks"]:
            if one["verdict"] == verdict:
                where = f"{cluster}/{one['node']}" if one["node"] else cluster
                yield f"{word}  {where}: {one['check']}: {one['sentence']}"
                if one["fix"] not in told:
                    yield from (f"      fix: {line}" for line in one["fix"].splitlines())
                told.add(one["fix"])
    yield from _unknown(cluster, document["checks"], everything=everything)
    if everything:
        yield from _passes(cluster, document["checks"])
        yield from (f"rto   {cluster}: {one['sentence']}" for one in document["objectives"])
    elif passed := sum(one["verdict"] == "pass" for one in document["checks"]):
        yield f"pass  {cluster}: {passed} checks (--all lists them)"


def _passes(cluster: str, checks: list[CheckResult]) -> Iterator[str]:
    names = dict.fromkeys(one["check"] for one in checks if one["verdict"] == "pass")
    for name in names:
        found = [one for one in checks if one["check"] == name and one["verdict"] == "pass"]
        nodes = ", ".join(one["node"] for one in found if one["node"])
        yield f"pass  {cluster}/{nodes}: {name}" if nodes else f"pass  {cluster}: {name}"


def _unknown(cluster: str, checks: list[CheckResult], *, everything: bool) -> Iterator[str]:
    """Yield a count of the checks that could not run or, with `everything`, each reason."""
    found = [one for one in checks if one["verdict"] == "unknown"]
    if found and not everything:
        many = "1 check has" if len(found) == 1 else f"{len(found)} checks have"
        yield f"?     {cluster}: {many} to wait for something else (--all lists them)"
        return
    for node, sentence in dict.fromkeys((one["node"], one["sentence"]) for one in found):
        names = [
            one["check"] for one in found if (one["node"], one["sentence"]) == (node, sentence)
        ]
        where = f"{cluster}/{node}" if node else cluster
        yield f"?     {where}: {sentence}: {', '.join(names)}"

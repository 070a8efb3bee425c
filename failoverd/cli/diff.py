"""`failoverd diff`: shows how the standbys differ from the primary.

This module avoids slow imports.
"""

import json
import sys
from collections.abc import Iterator
from typing import cast
lazy import asyncio

import click

from failoverd.cli.check import CHECK_S
from failoverd.cli.client import Remote, TimedOut, Unreachable, ask
from failoverd.cli.context import EXIT_REFUSED, EXIT_TIMED_OUT, Context, fail, only_cluster
from failoverd.observability.documents import Differences, NodeDifference, StandbyDifferences
from failoverd.text import on_one_line, visible
lazy from failoverd.cli.check_direct import survey_without_daemon
lazy from failoverd.observability.differences import differences_document

WORDS = {"failure": "FAIL", "warning": "warn", "other": "note", "expected": "ok"}


@click.command()
@click.argument("node", required=False)
@click.option("--direct", is_flag=True, help="Probe the nodes from here instead of via the daemon.")
@click.option("--all", "everything", is_flag=True, help="Also list the expected differences.")
@click.option("--json", "as_json", is_flag=True, help="Print JSON, with all differences.")
@click.pass_obj
def diff(obj: Context, node: str | None, *, direct: bool, everything: bool, as_json: bool) -> None:
    """Show how each standby, or only NODE, differs from the primary. Changes nothing."""
    document = (None if direct else _from_daemon(obj, node)) or _compare_without_daemon(obj, node)
    if node is not None:
        if node == document["primary"]:
            standbys = " or ".join(document["standbys"])
            fail(f"{node} is the primary. To compare a standby with it, name {standbys}.")
        document["standbys"] = {node: document["standbys"][node]}
    if as_json:
        click.echo(json.dumps(document, indent=1))
    else:
        click.echo(visible("\n".join(diff_lines(document, everything=everything))))
    sys.exit(EXIT_REFUSED if any(map(_fails, document["standbys"].values())) else 0)


def _fails(standby: StandbyDifferences) -> bool:
    return not standby["compared"] or (
        standby["candidate"]
        and any(d["consequence"] == "failure" and not d["accepted"] for d in standby["differences"])
    )


def _choose_cluster(obj: Context, nodes: dict[str, list[str]], node: str | None) -> str:
    """Return the name of the cluster that --cluster and the NODE argument select, or exit.

    `nodes` maps each cluster's name to the names of its nodes.
    """
    selected = obj.selected(nodes)
    matching = [name for name in selected if node is None or node in nodes[name]]
    if not matching:
        known = sorted({name for cluster in selected for name in nodes[cluster]})
        fail(f"unknown node {node}; the nodes are {', '.join(known)}")
    return only_cluster(matching)


def _from_daemon(obj: Context, node: str | None) -> Differences | None:
    """Ask the daemon to compare the standbys with the primary now, and return the differences.

    Returns None if the local daemon is not running, so that the caller can probe the nodes itself.
    """
    is_remote = isinstance(obj.daemon, Remote)
    try:
        ask(obj.daemon, "GET", "/healthz")
    except Unreachable, TimedOut:
        if not is_remote:
            return None
    nodes = {status["cluster"]: list(status["nodes"]) for status in obj.statuses()}
    where = f"/api/v1/clusters/{_choose_cluster(obj, nodes, node)}/diff"
    try:
        status, document = ask(obj.daemon, "POST", where, timeout_s=CHECK_S)
    except Unreachable, TimedOut:
        fail("the daemon did not answer in time; try failoverd diff --direct", EXIT_TIMED_OUT)
    if status != 200:
        fail(f"the daemon did not compare the nodes (HTTP {status}); try failoverd diff --direct")
    return cast("Differences", document)


def _compare_without_daemon(obj: Context, node: str | None) -> Differences:

    configuration = obj.configuration()
    nodes = {name: list(cluster.nodes) for name, cluster in configuration.clusters.items()}
    name = _choose_cluster(obj, nodes, node)
    return differences_document(asyncio.run(survey_without_daemon(name, configuration)))


def diff_lines(document: Differences, *, everything: bool) -> Iterator[str]:
    """Yield the output of `failoverd diff`: a section for each standby, and a hint at the end."""
    primary = document["primary"] or "unknown"
    acceptable: list[str] = []
    for node, standby in document["standbys"].items():
        never = "" if standby["candidate"] else f" ({node} is never promoted)"
        yield f"{node} compared with the primary {primary}{never}:"
        differences = standby["differences"]
        shown = [item for item in differences if everything or item["consequence"] != "expected"]
        for item in shown:
            yield from _difference_lines(item, primary, node)
        yield from (f"?     not compared: {gap}" for gap in standby["not_compared"])
        if standby["compared"] and not shown:
            scope = " in the parts that could be compared" if standby["not_compared"] else ""
            yield f"ok    no unexpected differences{scope}"
        if expected := len(differences) - len(shown):
            yield f"ok    expected differences: {expected} (--all lists them)"
        acceptable += [item["key"] for item in shown if item["fix"] and not item["accepted"]]
    if acceptable:
        yield ""
        yield "If a difference is intended, accept it in the cluster's configuration and reload:"
        yield f"  accept_differences: [{json.dumps(acceptable[0])}]"


def _difference_lines(item: NodeDifference, primary: str, node: str) -> Iterator[str]:
    is_accepted = item["accepted"] and item["consequence"] != "expected"
    word = "ok" if is_accepted else WORDS.get(item["consequence"], "note")
    when = " (after a restart)" if item["after_restart"] else ""
    remark = "accepted" if is_accepted else item["effect"]
    yield f"{word:<6}{on_one_line(item['key'])}{when}{f': {remark}' if remark else ''}"
    width = max(len(primary), len(node)) + 1
    yield f"        {f'{primary}:':<{width}} {on_one_line(item['primary'])}"
    yield f"        {f'{node}:':<{width}} {on_one_line(item['standby'])}"
    if not is_accepted:
        yield from (f"        fix: {line}" for line in item["fix"].splitlines())

"""The commands `history`, `report` and `explain`."""

import contextlib
import json
import os
import re
from collections.abc import Generator
from pathlib import Path
from typing import Any, cast

import click

from failoverd.cli.client import TimedOut, Unreachable, ask
from failoverd.cli.context import EXIT_UNREACHABLE, Context, fail, only_cluster
from failoverd.cli.status import table
from failoverd.cli.verification import await_names
from failoverd.observability.documents import IncidentWithTimeline
from failoverd.observability.incident_text import HISTORY, history_row
from failoverd.text import visible
lazy from failoverd.config.models import Configuration
lazy from failoverd.journal.errors import JournalError
lazy from failoverd.journal.reader import FILE_NAME, read_only
lazy from failoverd.observability.history import IncidentReader

LISTED = 100
"""Maximum number of failovers that the daemon lists."""

_QUERIES = {
    "json": "",
    "markdown": "?format=markdown",
    "full": "?format=markdown&full=1",
    "svg": "?format=svg",
    "explanation": "/explanation",
    "explanation_text": "/explanation?format=text",
}


class _FromDaemon:
    def __init__(self, obj: Context) -> None:
        self._obj, self._path = obj, f"/api/v1/clusters/{obj.cluster}/incidents"

    def listed(self) -> list[IncidentWithTimeline]:
        rows = cast("list[IncidentWithTimeline]", self._obj.ask("GET", self._path)[1]["incidents"])
        if any(row.get("awaits_names") for row in rows):
            await_names(self._obj, self._obj.status())
        return rows

    def read(self, incident: str, form: str) -> Any:
        """Fetch an incident from the daemon, or return None if it does not exist.

        `form` is a key of `_QUERIES` and selects the format.
        """
        http_status, body = self._obj.ask("GET", f"{self._path}/{incident}{_QUERIES[form]}")
        return body if http_status == 200 else None


class _FromJournal:
    def __init__(self, reader: IncidentReader, cluster: str) -> None:
        self._reader, self._cluster = reader, cluster

    def listed(self) -> list[IncidentWithTimeline]:
        return self._reader.listed(self._cluster)

    def read(self, incident: str, form: str) -> Any:
        number = int(incident) if incident.isdecimal() else incident
        match form:
            case "json":
                return self._reader.document(self._cluster, number)
            case "explanation":
                return self._reader.explained(self._cluster, number)
            case "explanation_text":
                return self._reader.explained_in_words(self._cluster, number)
            case _:
                return self._reader.text(self._cluster, number, form)


@contextlib.contextmanager
def _incidents(obj: Context) -> Generator[_FromDaemon | _FromJournal]:
    """Yield a source of incidents: the running daemon, or its journal if it is stopped."""
    configuration = _configuration_if_stopped(obj)
    if configuration is None:
        yield _FromDaemon(obj)
        return

    cluster = only_cluster(obj.selected(configuration.clusters))
    directory = configuration.daemon.state_dir
    click.echo(f"The daemon is not running. Reading its history in {directory}.", err=True)
    try:
        with read_only(directory) as journal:
            yield _FromJournal(IncidentReader(journal), cluster)
    except JournalError as error:
        fail(str(error), EXIT_UNREACHABLE)


def _configuration_if_stopped(obj: Context) -> Configuration | None:
    """Return the local daemon's configuration, so that its journal can be read directly.

    Returns None unless that daemon is stopped and the current user can read the journal.
    """
    if not isinstance(obj.daemon, str):
        return None
    try:
        ask(obj.daemon, "GET", "/healthz")
    except TimedOut:
        return None
    except Unreachable:
        if configuration := obj.local_configuration():
            daemon = configuration.daemon
            is_same_daemon = Path(obj.daemon) == daemon.control_socket
            if is_same_daemon and os.access(daemon.state_dir / FILE_NAME, os.R_OK):
                return configuration
    return None


@click.command()
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
@click.pass_obj
def history(obj: Context, *, as_json: bool) -> None:
    """List failovers, refusals, outages and false alarms, newest first."""
    with _incidents(obj) as incidents:
        rows = incidents.listed()
    if as_json:
        click.echo(json.dumps(rows, indent=1))
        return
    if not rows:
        click.echo("No incidents yet.")
        return
    click.echo("\n".join(table([HISTORY, *map(history_row, rows)])))
    if sum(isinstance(row["id"], int) for row in rows) >= LISTED:
        click.echo(
            f"Showing the last {LISTED} incidents. For an older one: failoverd report ID", err=True
        )


@click.command()
@click.argument("incident", required=False)
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
@click.option("--svg", "as_picture", is_flag=True, help="Print the timeline as an SVG image.")
@click.option("--full", is_flag=True, help="Also show the probe results and every command run.")
@click.pass_obj
def report(
    obj: Context, incident: str | None, *, as_json: bool, as_picture: bool, full: bool
) -> None:
    """Show what happened in an incident, what it cost and what to do next.

    INCIDENT is an ID from `failoverd history`. The default is the current or latest incident.
    """
    markdown = "full" if full else "markdown"
    form = "json" if as_json else "svg" if as_picture else markdown
    _print_incident(obj, incident, form)


@click.command()
@click.argument("incident", required=False)
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
@click.pass_obj
def explain(obj: Context, incident: str | None, *, as_json: bool) -> None:
    """Replay an incident and show the reason for each decision."""
    _print_incident(obj, incident, "explanation" if as_json else "explanation_text")


def _print_incident(obj: Context, incident: str | None, form: str) -> None:
    """Print a document about the given incident, or about the current or latest one."""
    with _incidents(obj) as incidents:
        incident = incident or _latest(incidents.listed())
        is_id = re.fullmatch("[fs]?[0-9]{1,16}", incident)
        body = incidents.read(incident, form) if is_id else None
    if body is None:
        fail(f"There is no incident {incident}. To list them: failoverd history")
    click.echo(visible(body) if isinstance(body, str) else json.dumps(body, indent=1))


def _latest(rows: list[IncidentWithTimeline]) -> str:
    """Return the ID of the newest incident, skipping the minor events."""
    minor = ("false_alarm", "standby_restarted", "fallback")
    major = [row for row in rows if row["outcome"] not in minor]
    if not major:
        latest = f" To see the latest event: failoverd report {rows[0]['id']}" if rows else ""
        fail(f"No failover yet.{latest}")
    return str(max(major, key=lambda row: row["began"])["id"])

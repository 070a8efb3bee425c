"""The commands `history`, `report` and `explain`."""

from __future__ import annotations

import json

import click

from failoverd.cli.context import Context, fail
from failoverd.cli.status import table
from failoverd.observability.headline import HISTORY, history_row

LISTED = 100
"""Maximum number of failovers that the daemon lists."""


@click.command()
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
@click.pass_obj
def history(obj: Context, *, as_json: bool) -> None:
    """List failovers, refusals and false alarms, newest first."""
    _, body = obj.ask("GET", f"/api/v1/clusters/{obj.cluster}/incidents")
    if as_json:
        click.echo(json.dumps(body["incidents"], indent=1))
        return
    if not body["incidents"]:
        click.echo("No incidents yet.")
        return
    click.echo("\n".join(table([HISTORY, *map(history_row, body["incidents"])])))
    if sum(isinstance(row["id"], int) for row in body["incidents"]) >= LISTED:
        click.echo(f"Showing the last {LISTED}. For an older one: failoverd report ID", err=True)


@click.command()
@click.argument("incident", required=False)
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
@click.option("--svg", "as_picture", is_flag=True, help="Print the timeline as an SVG image.")
@click.option("--full", is_flag=True, help="Add the evidence, and every command that was run.")
@click.pass_obj
def report(
    obj: Context, incident: str | None, *, as_json: bool, as_picture: bool, full: bool
) -> None:
    """Show what happened in an incident, what it cost and what to do next.

    INCIDENT is an ID from `failoverd history`. The default is the latest failover.
    """
    markdown = "?format=markdown&full=1" if full else "?format=markdown"
    form = "" if as_json else "?format=svg" if as_picture else markdown
    _print_incident(obj, incident, form)


@click.command()
@click.argument("incident", required=False)
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
@click.pass_obj
def explain(obj: Context, incident: str | None, *, as_json: bool) -> None:
    """Replay an incident and show the reason for each decision."""
    _print_incident(obj, incident, "/explanation" + ("" if as_json else "?format=text"))


def _print_incident(obj: Context, incident: str | None, suffix: str) -> None:
    """Print a document about the given incident, or about the latest failover."""
    where = f"/api/v1/clusters/{obj.cluster}/incidents"
    if incident is None:
        _, body = obj.ask("GET", where)
        numbers = [row["id"] for row in body["incidents"] if isinstance(row["id"], int)]
        if not numbers:
            if not body["incidents"]:
                fail("No failover yet.")
            fail(f"No failover yet. Latest event: failoverd report {body['incidents'][0]['id']}")
        incident = str(numbers[0])
    http_status, body = obj.ask("GET", f"{where}/{incident}{suffix}")
    if http_status != 200:
        fail(f"There is no incident {incident}. To list them: failoverd history")
    click.echo(body if isinstance(body, str) else json.dumps(body, indent=1))


COMMANDS = (history, report, explain)

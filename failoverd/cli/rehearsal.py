"""Prints what the daemon would do for a failover or a switchover, and what that would discard."""

import sys
from collections.abc import Mapping
from typing import Any, NoReturn, cast

import click

from failoverd.changes import begin_change
from failoverd.cli.context import EXIT_REFUSED, Context, fail


def warn_of_unreplicated_data(obj: Context, opening: str = "", *, may_lose: bool = True) -> bool:
    """Print the unreplicated data that a switchover would discard. Return True if there is any.

    Unless `may_lose` is set, exit with status 1 if the daemon would abort the switchover for it.
    Otherwise `opening` is printed first.
    """
    plan = rehearse(obj, {"switchover": True})
    if plan.get("unaccepted_loss") and not may_lose:
        fail(f"refused: {plan['unaccepted_loss']}")
    if opening:
        click.echo(opening)
    return print_warnings(plan)


def rehearse(obj: Context, request: dict[str, Any]) -> Mapping[str, Any]:
    _, plan = obj.ask("POST", f"/api/v1/clusters/{obj.cluster}/rehearsal", request)
    if "message" in plan:
        fail(f"refused: {plan['message']}")
    return cast("Mapping[str, Any]", plan)


def print_warnings(plan: Mapping[str, Any]) -> bool:
    warnings = plan["warnings"]
    for warning in warnings:
        click.echo(f"Warning: {warning}")
    return bool(warnings)


def tell_dry_run(obj: Context, request: dict[str, Any], *, verbose: bool) -> NoReturn:
    """Print what the daemon would do for a command, and exit.

    The exit status is 1 if the daemon would refuse the command, and 0 otherwise.
    """
    plan = rehearse(obj, request)
    election = plan["election"]
    if election is not None:
        lost = f": {election['loss']}" if election["loss"] else ""
        click.echo(f"{election['candidate'] or 'No standby'} would take over{lost}.")
        for node, why in election["refused"].items():
            click.echo(f"  {node} {why}")
    for number, step in enumerate(plan["steps"], 1):
        click.echo(f"{number}. {step['node']} {step['does']}.")
        for command in step["commands"] if verbose else ():
            click.echo(f"     {command}")
    print_warnings(plan)
    if plan["refused"] is not None:
        click.echo(f"The command would be refused now: {plan['refused']}")
    else:
        begin_change()  # With --json, this reports the change and ends the dry run.
    click.echo("Nothing was done.")
    sys.exit(0 if plan["refused"] is None else EXIT_REFUSED)

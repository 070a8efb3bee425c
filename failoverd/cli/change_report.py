"""`--json` for the commands that change something: one object that says whether they did."""

import contextlib
import json
import sys
from collections.abc import Iterator, Sequence

import click

from failoverd.changes import ChangeNeeded, tracked


class _ReportOption(click.Option):
    """Marks a command that the command group runs inside `change_report`."""


report_option = click.option(
    "--json",
    cls=_ReportOption,
    is_flag=True,
    expose_value=False,
    help="Print whether anything was changed, as JSON. Messages go to standard error.",
)


def asks_for_report(command: click.Command, arguments: Sequence[str]) -> bool:
    """Return whether the command is to print the report, even if its arguments are invalid."""
    has_option = any(isinstance(option, _ReportOption) for option in command.params)
    return has_option and "--json" in arguments and not {"-h", "--help"} & set(arguments)


@contextlib.contextmanager
def change_report() -> Iterator[None]:
    """Reserve standard output for the report, and print that however the command ends."""
    with tracked() as changes:
        try:
            with contextlib.redirect_stdout(sys.stderr):
                yield
        except ChangeNeeded:
            click.echo("Nothing was done, because this is a dry run.", err=True)
            sys.exit(0)
        finally:
            report = {"changed": changes.count > 0, "dry_run": changes.is_dry_run}
            click.echo(json.dumps(report | changes.details))

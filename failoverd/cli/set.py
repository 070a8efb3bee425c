"""`failoverd set`: change PostgreSQL settings on every node. This module avoids slow imports."""

import getpass
import sys

import click

from failoverd.cli.change_report import report_option
from failoverd.cli.client import Remote
from failoverd.cli.context import EXIT_USAGE, Context, fail
from failoverd.cli.options import yes_option
from failoverd.cli.rolling_restart import offer_restart
from failoverd.cli.verification import print_verdict
lazy from failoverd.cli.set_on_nodes import set_on_nodes
lazy from failoverd.setup.settings.set_settings import Change


@click.command("set")
@click.argument("assignments", metavar="[NAME=VALUE]...", nargs=-1)
@click.option("--reset", "resets", metavar="NAME", multiple=True,
              help="Remove a setting from postgresql.auto.conf.")  # fmt: skip
@click.option("--secret", "secrets", metavar="NAME", multiple=True,
              help="Read this setting's value from the terminal or standard input.")  # fmt: skip
@click.option("--restart", is_flag=True, help="Run the rolling restart, if needed, without asking.")
@click.option("--ssh-user", help="The user to log in as [the one that setup used].")
@click.option("--dry-run", is_flag=True, help="Validate and show the change; change nothing.")
@yes_option
@report_option
@click.pass_obj
def set_settings(
    obj: Context,
    assignments: tuple[str, ...],
    *,
    resets: tuple[str, ...],
    secrets: tuple[str, ...],
    restart: bool,
    ssh_user: str | None,
    dry_run: bool,
) -> None:
    """Change PostgreSQL settings on every node, over your own SSH login.

    Write each VALUE as in postgresql.conf, but without quotes or escapes. If one node refuses the
    change, no node is changed.
    """
    if dry_run and obj.begin_dry_run():
        dry_run = False
    if not all("=" in word for word in assignments) or not (assignments or resets or secrets):
        fail("expected NAME=VALUE, --reset NAME or --secret NAME", EXIT_USAGE)
    if isinstance(obj.daemon, Remote):
        fail("set cannot be used with --url: run it on the daemon's host", EXIT_USAGE)
    pairs = (word.partition("=") for word in assignments)
    changes = [
        *(Change(name.lower(), value) for name, _, value in pairs),
        *(Change(name.lower(), None) for name in resets),
        *(Change(name.lower(), _read_secret(name), is_secret=True) for name in secrets),
    ]
    if objection := next((change.objection for change in changes if change.objection), ""):
        fail(f"refused: {objection}")
    if len({change.name for change in changes}) < len(changes):
        fail("each setting may be named only once", EXIT_USAGE)
    if set_on_nodes(obj, changes, ssh_user, dry_run=dry_run):
        offer_restart(obj, is_confirmed=restart)
    elif not dry_run:
        print_verdict(obj)


def _read_secret(name: str) -> str:
    if sys.stdin.isatty():
        return getpass.getpass(f"{name}: ")
    line = sys.stdin.buffer.readline().decode(errors="surrogateescape")
    if not line:
        fail("--secret: expected one line on standard input for each setting", EXIT_USAGE)
    return line.removesuffix("\n")

"""`failoverd add` and `failoverd remove`: change which nodes belong to a cluster."""

import contextlib
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import click

from failoverd.cli.change_report import report_option
from failoverd.cli.client import Remote
from failoverd.cli.context import EXIT_USAGE, Context, fail
from failoverd.cli.daemon_link import AGAIN, Link
from failoverd.cli.options import yes_option
from failoverd.cli.rebuild import copy_options
lazy from failoverd.setup.execution.session import Session, open_session
lazy from failoverd.setup.hosts.shell import SetupError
lazy from failoverd.setup.nodes.add import add_node
lazy from failoverd.setup.nodes.addition import AddRequest
lazy from failoverd.setup.nodes.remove import remove_node

move_aside_option = click.option(
    "--move-aside",
    is_flag=True,
    help="Stop the unused default cluster that the PostgreSQL packages created on a new"
    " standby's host, and rename its directory. --yes does not imply this.",
)
verbose_option = click.option(
    "--verbose", is_flag=True, help="Show each file, rule and setting that is changed."
)


@contextlib.contextmanager
def _session(link: Link, command: str) -> Iterator[Session]:
    """Provide the configuration and SSH connections, and turn a SetupError into exit status 1."""
    obj = link.obj
    if isinstance(obj.daemon, Remote):
        fail(f"{command} must run on the daemon's host and cannot be used with --url", EXIT_USAGE)
    try:
        file = Path(obj.config).absolute()
        with open_session(file, obj.wanted, link, obj.confirm, verbose=link.verbose) as session:
            yield session
    except SetupError as error:
        fail(str(error))


def add_host(
    link: Link,
    host: str,
    name: str | None = None,
    *,
    move_aside: bool = False,
    allow_other_collation: bool = False,
    site: str | None = None,
    is_announced: bool = False,
) -> list[str]:
    """Add a host as a standby, or exit. Return what to change in the load balancer."""

    def may_move_aside(directories: str) -> bool:
        if not move_aside and (link.obj.yes or not sys.stdin.isatty()):
            fail(
                f"{host} has an unused default cluster in {directories}. Nothing was changed on"
                " that host. To stop that cluster and move it aside:\n"
                f"  failoverd add {host} --move-aside"
            )
        return move_aside or click.confirm(f"Move the default cluster in {directories} aside?")

    with _session(link, "add") as session:
        request = AddRequest(
            host, may_move_aside, name, link.source, allow_other_collation, site, is_announced
        )
        advice = add_node(session, request)
    link.settle()
    return advice


@click.command()
@click.argument("host")
@click.option("--name", help="Name of the node [the standby's application_name, or the host name].")
@click.option("--site", help="Site of the node, if the other nodes have sites.")
@copy_options
@move_aside_option
@click.option(
    "--allow-other-collation",
    is_flag=True,
    help="Accept a host whose glibc or ICU version differs. Queries that use text indexes may"
    " return wrong results there.",
)
@verbose_option
@yes_option
@report_option
@click.pass_obj
def add(
    obj: Context, /, *, source: str | None, max_rate_bytes: int | None, verbose: bool, **typed: Any
) -> None:
    """Turn HOST into a streaming standby, or adopt the standby that it already runs.

    HOST needs PostgreSQL's packages, and you need SSH access to it and to the other nodes, as for
    setup. The command shows its changes and asks before it makes them. If it is interrupted, run it
    again.
    """
    link = Link(obj, source, max_rate_bytes, verbose)
    for line in add_host(link, **typed):
        click.echo(line)
    link.print_verdict()


@click.command()
@click.argument("node")
@verbose_option
@yes_option
@report_option
@click.pass_obj
def remove(obj: Context, node: str, *, verbose: bool) -> None:
    """Take NODE out of the cluster and stop its server, but leave its data.

    This also drops its replication slot and removes what setup installed on its host. It works if
    that host is gone. If the command is interrupted, run it again.
    """
    link = Link(obj, verbose=verbose)
    with _session(link, "remove") as session:
        status = remove_node(session, node)
    link.settle()
    link.print_verdict()
    if status:
        click.echo(f"The cleanup of {node} is incomplete. Fix what is marked `kept`. {AGAIN}")
    sys.exit(status)

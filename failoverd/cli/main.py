"""The `failoverd` command line. Commands that query a daemon import little, to start quickly."""

import contextlib
import importlib
import json
import sys
from collections import UserDict
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import click

from failoverd import __version__
from failoverd.cli.change_report import asks_for_report, change_report
from failoverd.cli.context import EXIT_TIMED_OUT, EXIT_UNREACHABLE, EXIT_USAGE, Context, fail
from failoverd.cli.options import split_global_options, yes_option
from failoverd.core.facts.versions import NEWEST_MAJOR, OLDEST_MAJOR
lazy from failoverd.cli.check_direct import with_found_server
lazy from failoverd.cli.client import TimedOut, TooOld, Unreachable, remote
lazy from failoverd.cli.status import node_table, status_screen
lazy from failoverd.cli.waiting_commits import reload_warning, report_hang_without_daemon
lazy from failoverd.cli.watch import watch as watch_on
lazy from failoverd.config.files import SecretMissing, first_line
lazy from failoverd.config.grants import grants as statements
lazy from failoverd.config.grants import replication_grants
lazy from failoverd.config.load import schema as json_schema
lazy from failoverd.core.facts.values import NodeName
lazy from failoverd.daemon.connections import installed_program
lazy from failoverd.daemon.service import run as run_daemon
lazy from failoverd.demo.demonstration import demonstrate
lazy from failoverd.keeper.service import ServiceError, serve
lazy from failoverd.keeper.standing_order import SERVICE_DIRECTORY
lazy from failoverd.text import visible

SECTIONS = {
    "Every day": (
        "main.status", "check.check", "incidents.report", "maintenance.maintenance",
        "rolling_restart.restart", "switchover.switchover",
    ),
    "Inspect": ("main.list_nodes", "diff.diff", "incidents.history", "incidents.explain"),
    "Fail over, or suspend failovers": (
        "failover.failover", "switchover.drill", "pause.pause", "pause.resume", "failover.ack",
    ),
    "Repair": (
        "fencing.confirm_fenced", "rejoin.rejoin", "rebuild.rebuild", "relax.relax",
        "fencing.fence", "fencing.unfence", "adopt.adopt", "accept.accept",
    ),
    "Change the nodes": ("set.set_settings", "nodes.add", "nodes.remove"),
    "Set up": (
        "setup.setup", "main.grants", "main.host_program", "setup.start_gate", "main.schema",
        "main.reload_configuration", "main.run", "main.keeper", "main.demo",
    ),
}  # fmt: skip
"""Registers every command, as MODULE.FUNCTION in this package, at its place in the help."""

ELSEWHERE = {
    "cluster": "list",
    "topology": "list",
    "show": "list",
    "reinit": "rebuild",
    "node": "rejoin",
    "standby": "switchover",
    "promote": "switchover",
    "perform": "switchover",
    "enable": "maintenance",
    "disable": "maintenance",
    "show-config": "schema",
    "edit-config": "set",
}
"""Maps commands of patronictl, repmgr and pg_autoctl to the failoverd command to suggest."""


READ_THE_FILE = frozenset({"check", "setup", "add", "remove", "set", "accept", "host-program"})
"""The commands that act on the configuration file's content, even if -c is not given."""

REPORT_ON_THE_FILE = frozenset({"reload", "diff"})
"""The other commands whose result would be taken for one about the file that -c names."""


_RENAMED = {"list_nodes": "list", "set_settings": "set", "reload_configuration": "reload"}
"""The functions whose command has another name than click would give it."""


def _command_name(entry: str) -> str:
    function = entry.partition(".")[2]
    return _RENAMED.get(function, function.replace("_", "-"))


class _Commands(UserDict[str, Any]):
    """Maps each command's name to its entry in SECTIONS, and imports the command on access."""

    def __getitem__(self, name: str) -> Any:
        if isinstance(entry := self.data[name], str):
            module, function = entry.split(".")
            self.data[name] = getattr(importlib.import_module(f"failoverd.cli.{module}"), function)
        return self.data[name]


class CommandGroup(click.Group):
    def main(self, args: Sequence[str] | None = None, *more: Any, **options: Any) -> Any:
        global_options, rest = split_global_options(sys.argv[1:] if args is None else args)
        command = self.commands.get(next((word for word in rest if word[:1] != "-"), ""))
        is_reported = command is not None and asks_for_report(command, rest)
        with change_report() if is_reported else contextlib.nullcontext():
            return super().main([*global_options, *rest], *more, **options)

    def invoke(self, ctx: click.Context) -> Any:
        """Run the command. If it cannot go on without the daemon, exit with status 3 or 4."""
        try:
            return super().invoke(ctx)
        except Unreachable as error:
            fail(ctx.obj.why_unreachable(error), EXIT_UNREACHABLE)
        except TimedOut as error:
            fail(str(error), EXIT_TIMED_OUT)
        except TooOld as error:
            fail(str(error))

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        meant = ELSEWHERE.get(args[0]) if args else None
        command = None if meant is None else self.get_command(ctx, meant)
        if command is not None and self.get_command(ctx, args[0]) is None:
            summary = command.get_short_help_str(200)
            ctx.fail(f"there is no command {args[0]!r}. Try failoverd {meant}: {summary}")
        return super().resolve_command(ctx, args)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:  # noqa: ARG002 - click passes it
        for title, entries in SECTIONS.items():
            commands = (self.commands[_command_name(entry)] for entry in entries)
            rows = [(str(command.name), command.get_short_help_str(200)) for command in commands]
            with formatter.section(title):
                formatter.write_dl(rows)


@click.command("host-program")
@click.argument("node")
@click.pass_obj
def host_program(obj: Context, node: str) -> None:
    """Print the program to install on NODE's host as the forced command of the daemon's SSH key."""
    configuration = obj.configuration()
    clusters = [
        name
        for name, cluster in configuration.clusters.items()
        if obj.wanted in (None, name) and node in cluster.nodes
    ]
    if len(clusters) != 1:
        choices = " or ".join(clusters)
        fail(f"choose a cluster with --cluster: {choices}" if clusters else f"unknown node {node}")
    detected = with_found_server(clusters[0], configuration.clusters[clusters[0]], NodeName(node))
    if isinstance(detected, str):
        fail(
            f"Cannot detect the PostgreSQL directories of {node}: {visible(detected)}\n"
            "Detection needs a working SSH login and a running server; `failoverd check` tests"
            " both. Alternatively, set them for this node with"
            " postgres: {bin_dir: ..., data_dir: ...}"
        )
    click.echo(installed_program(detected, node), nl=False)


@click.group(
    cls=CommandGroup,
    commands=_Commands({_command_name(e): e for entries in SECTIONS.values() for e in entries}),
    context_settings={"help_option_names": ["-h", "--help"]},
)
@click.version_option(__version__, prog_name="failoverd")
@click.option("-c", "--config", help="Configuration file [/etc/failoverd/config.yaml].")
@click.option("--socket", help="Path of the daemon's control socket.")
@click.option("--cluster", help="Cluster to use, if the daemon monitors several.")
@click.option("--url", help="URL of a remote daemon, such as https://monitor:9187.")
@click.option("--token-file", help="With --url: file with the token for commands (mode 0600).")
@click.option("--ca-file", help="With --url: CA certificate of the daemon [the system's CAs].")
@click.pass_context
def cli(
    context: click.Context,
    config: str | None,
    socket: str | None,
    cluster: str | None,
    url: str | None,
    token_file: str | None,
    ca_file: str | None,
) -> None:
    """Automatic failover for PostgreSQL."""
    if url is None and (token_file or ca_file):
        fail("--token-file and --ca-file require --url", EXIT_USAGE)
    try:
        daemon = None if url is None else remote(url, token_file, ca_file)
    except ValueError as error:
        fail(str(error), EXIT_USAGE)
    reads_file = context.invoked_subcommand in READ_THE_FILE
    if config and url and not reads_file:
        click.echo(f"WARNING: the daemon at {url} uses its own file, not {config}", err=True)
    reports_on_file = context.invoked_subcommand in REPORT_ON_THE_FILE
    context.obj = Context(
        config, socket, cluster, daemon, reads_file=reads_file, reports_on_file=reports_on_file
    )


@click.command()
@click.pass_obj
def run(obj: Context) -> None:
    """Run the daemon in the foreground (normally started by systemd)."""
    sys.exit(run_daemon(Path(obj.config)))


@click.command()
def keeper() -> None:
    """Run the keepers, so that they outlive the daemon (normally started by systemd)."""
    try:
        serve(SERVICE_DIRECTORY)
    except ServiceError as error:
        fail(str(error))


@click.command()
@click.option("--watch", is_flag=True, help="Keep the display up to date until Ctrl-C.")
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
@click.pass_obj
def status(obj: Context, *, watch: bool, as_json: bool) -> None:
    """Show the cluster's health, its primary, and what would happen if the primary failed.

    The exit status is 0 whenever the daemon answers, even if the cluster is unhealthy. To test the
    cluster's health in a script, use `failoverd check`.
    """
    if watch:
        watch_on(obj, as_json=as_json)
        return

    if not as_json:
        report_hang_without_daemon(obj)
    statuses = obj.statuses()
    if as_json:
        click.echo(json.dumps(statuses[0] if len(statuses) == 1 else statuses, indent=1))
    else:
        click.echo("\n\n".join(status_screen(cluster) for cluster in statuses))


@click.command("list")
@click.pass_obj
def list_nodes(obj: Context) -> None:
    """Show the nodes of all clusters in one table."""
    click.echo("\n".join(node_table(obj.statuses())))


@click.command("reload")
@yes_option
@click.pass_obj
def reload_configuration(obj: Context) -> None:
    """Reload the configuration file. If it has any error, nothing changes."""
    if configuration := obj.local_configuration():
        statuses = obj.ask("GET", "/api/v1/clusters")[1]["clusters"]
        obj.confirm_on_terminal(*(reload_warning(status, configuration) for status in statuses))
    _, answer = obj.ask("POST", "/api/v1/reload")
    if not answer["ok"]:
        fail(f"The configuration was not reloaded, so nothing has changed:\n{answer['message']}")
    click.echo("Reloaded. Any failover in progress finishes with the old configuration.")


@click.command()
@click.option("--version", "major", type=click.IntRange(OLDEST_MAJOR, NEWEST_MAJOR), default=17,
              help="Major version of PostgreSQL.")  # fmt: skip
@click.option("--user", default="failoverd", help="Name of the monitoring role.")
@click.option(
    "--managed",
    is_flag=True,
    help="Add the grants that failoverd needs to set"
    " synchronous_standby_names (unless `synchronous` is `unmanaged`).",
)
@click.option(
    "--replication",
    metavar="ROLE",
    help="Also create ROLE, which an old primary uses"
    " to rejoin as a standby (`replication: {user: ROLE}`).",
)
@click.option("--password-file", type=click.Path(path_type=Path), help="Set the role's password"
              " from this file. The SQL contains only its hash.")  # fmt: skip
def grants(
    major: int, user: str, replication: str | None, password_file: Path | None, *, managed: bool
) -> None:
    """Print the SQL that creates the monitoring role with the least privileges it needs."""
    option = "--password-file"
    try:
        password = None if password_file is None else first_line(password_file)
        option = "--user"
        # The replication role is often added later, when the monitoring role already exists.
        exists = False if replication is None else None
        scripts = [statements(major, user, managed=managed, password=password, exists=exists)]
        option = "--replication"
        if replication is not None:
            scripts.append(replication_grants(replication))
    except (ValueError, SecretMissing) as error:
        fail(f"{option}: {error}", EXIT_USAGE)
    click.echo("\n\n".join(scripts))


@click.command()
def schema() -> None:
    """Print the JSON Schema of the configuration."""
    click.echo(json.dumps(json_schema(), indent=2))


@click.command()
@click.option("--fault", type=click.Choice(["crash", "hang", "stop", "disk"]), default="crash")
@click.option("--keep", is_flag=True, help="Leave the servers and the daemon running.")
@click.option("--postgres", type=click.Path(path_type=Path), help="PostgreSQL's bin directory.")
def demo(*, fault: str, keep: bool, postgres: Path | None) -> None:
    """Demonstrate a failover with a real primary and standby on this host."""
    sys.exit(demonstrate(fault, keep=keep, directory=postgres))

"""The `failoverd` command line. Commands that query a daemon import little, to start quickly."""

from __future__ import annotations

import json
import sys
from pathlib import Path
from typing import Any

import click

from failoverd import __version__
from failoverd.cli.check import check
from failoverd.cli.client import remote
from failoverd.cli.context import EXIT_USAGE, Context, fail, with_global_options
from failoverd.cli.incidents import COMMANDS as OF_INCIDENTS
from failoverd.cli.operator_commands import COMMANDS
from failoverd.cli.setup import setup
from failoverd.observability.headline import clock_time

SECTIONS = {
    "Look": ("status", "list", "check", "history", "report", "explain"),
    "Change the primary, or hold failovers back": (
        "maintenance", "switchover", "failover", "drill", "pause", "resume", "ack",
    ),
    "Repair": ("confirm-fenced", "rejoin", "fence", "unfence", "adopt", "accept"),
    "Set up": ("setup", "grants", "host-program", "schema", "reload", "run", "demo"),
}  # fmt: skip

FORMER_NAMES = {"fenced": "confirm-fenced"}
"""Former command names. They still work, but are hidden from help, manual and completion."""

ELSEWHERE = {
    "cluster": "list",
    "topology": "list",
    "show": "list",
    "reinit": "rejoin",
    "node": "rejoin",
    "standby": "switchover",
    "promote": "switchover",
    "perform": "switchover",
    "enable": "maintenance",
    "disable": "maintenance",
    "restart": "maintenance",
    "show-config": "schema",
}
"""Our closest equivalent of commands from patronictl, repmgr and pg_autoctl."""


class CommandGroup(click.Group):
    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        return super().parse_args(ctx, with_global_options(args))

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        return super().get_command(ctx, FORMER_NAMES.get(cmd_name, cmd_name))

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        meant = ELSEWHERE.get(args[0]) if args else None
        found = None if meant is None else self.get_command(ctx, meant)
        if found is not None and self.get_command(ctx, args[0]) is None:
            ctx.fail(
                f"there is no {args[0]!r} here; failoverd {meant}: {found.get_short_help_str(200)}"
            )
        return super().resolve_command(ctx, args)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        for title, names in SECTIONS.items():
            commands = ((name, self.get_command(ctx, name)) for name in names)
            rows = [(name, one.get_short_help_str(200)) for name, one in commands if one]
            with formatter.section(title):
                formatter.write_dl(rows)


@click.command("host-program")
@click.argument("node")
@click.pass_obj
def host_program(obj: Context, node: str) -> None:
    """Print the program to install on NODE's host as the forced command of the daemon's SSH key."""
    from failoverd.cli.check_direct import with_found_servers
    from failoverd.config.policy import node_settings
    from failoverd.daemon.connections import installed_program

    configuration = obj.configuration()
    found = [
        name
        for name, cluster in configuration.clusters.items()
        if obj.wanted in (None, name) and node in cluster.nodes
    ]
    if len(found) != 1:
        fail(f"no node is called {node}" if not found else f"say --cluster: {' or '.join(found)}")
    whole = with_found_servers(found[0], configuration.clusters[found[0]])
    if node_settings(whole, node).postgres.data_dir is None:
        told = f"no PostgreSQL server was found on the host of {node}: start it"
        fail(f"{told}, or write its postgres: {{bin_dir: ..., data_dir: ...}}")
    click.echo(installed_program(whole, node), nl=False)


@click.group(cls=CommandGroup, context_settings={"help_option_names": ["-h", "--help"]})
@click.version_option(__version__, prog_name="failoverd")
@click.option("-c", "--config", help="Configuration file [/etc/failoverd/config.yaml].")
@click.option("--socket", help="The daemon's control socket.")
@click.option("--cluster", help="The cluster, where the daemon watches several.")
@click.option("--url", help="A daemon elsewhere, such as https://monitor:9187.")
@click.option("--token-file", help="With --url: the token to act with; mode 0600.")
@click.option("--ca-file", help="With --url: the authority of its certificate [the system's].")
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
        fail("--token-file and --ca-file belong to --url; write it, too", EXIT_USAGE)
    try:
        there = None if url is None else remote(url, token_file, ca_file)
    except ValueError as error:
        fail(str(error), EXIT_USAGE)
    context.obj = Context(config, socket, cluster, there)


@cli.command()
@click.pass_obj
def run(obj: Context) -> None:
    """Run the daemon in the foreground (normally started by systemd)."""
    from failoverd.daemon.service import run as run_daemon

    sys.exit(run_daemon(Path(obj.config)))


@cli.command()
@click.option("--watch", is_flag=True, help="Show it anew as it changes, until Ctrl-C.")
@click.option("--json", "as_json", is_flag=True, help="Print JSON, for programs.")
@click.pass_obj
def status(obj: Context, *, watch: bool, as_json: bool) -> None:
    """Show the cluster's health, its primary, and what would happen if the primary failed."""
    if watch:
        from failoverd.cli.status import watch as watch_on

        watch_on(obj, as_json=as_json)
        return
    from failoverd.cli.status import status_screen

    found = obj.statuses()
    if as_json:
        click.echo(json.dumps(found[0] if len(found) == 1 else found, indent=1))
    else:
        click.echo("\n\n".join(status_screen(one) for one in found))


@cli.command("list")
@click.pass_obj
def list_nodes(obj: Context) -> None:
    """Show the nodes of all clusters in one table."""
    from failoverd.cli.status import node_table

    click.echo("\n".join(node_table(obj.statuses())))


@cli.command()
@click.option("--for", "duration", help="Resume by itself after this time, such as 30min.")
@click.pass_obj
def pause(obj: Context, duration: str | None) -> None:
    """Suspend failovers until `resume` or for a set time. A running failover finishes first."""
    body: dict[str, Any] = {}
    if duration is not None:
        from failoverd.config.models import duration as seconds

        try:
            body["for_s"] = seconds(duration)
        except ValueError as error:
            fail(f"--for: {error}", EXIT_USAGE)
    obj.act("pause", body)
    now = obj.status()
    if now["state"] != "paused":
        click.echo("A failover is under way. It is finished first, and then failoverd pauses.")
    elif now["paused_until"] is None:
        click.echo("Paused: there is no failover until you type: failoverd resume")
    else:
        until = clock_time(now["paused_until"])
        click.echo(f"Paused until {until}: there is no failover until then.")


@cli.command()
@click.pass_obj
def resume(obj: Context) -> None:
    """End a pause."""
    obj.act("resume", {}, "failoverd acts again.")


@cli.command("reload")
@click.pass_obj
def reload_configuration(obj: Context) -> None:
    """Reload the configuration file. If it has any error, nothing changes."""
    _, answer = obj.ask("POST", "/api/v1/reload")
    if not answer["ok"]:
        fail(f"Not reloaded, nothing has changed:\n{answer['message']}")
    click.echo("Reloaded. A failover that is under way ends with the old configuration.")


@cli.command()
@click.option("--version", "major", type=click.IntRange(13, 18), default=17, help="Server major.")
@click.option("--user", default="failoverd", help="The role's name.")
@click.option("--managed", is_flag=True, help="For `synchronous: managed`, too.")
@click.option("--replication", metavar="ROLE", help="The role of `replication: {user: ROLE}`, too.")
@click.option("--password-file", type=click.Path(path_type=Path), help="Its password is set, too:"
              " as what PostgreSQL keeps of it, never in clear.")  # fmt: skip
def grants(
    major: int, user: str, replication: str | None, password_file: Path | None, *, managed: bool
) -> None:
    """Print the SQL that creates the monitoring role with the least privileges it needs."""
    from failoverd.config.files import SecretMissing, first_line
    from failoverd.config.grants import grants as statements
    from failoverd.config.grants import replication_grants

    named = "--password-file"
    try:
        password = None if password_file is None else first_line(password_file)
        named = "--user"
        wanted = [statements(major, user, managed=managed, password=password)]
        named = "--replication"
        if replication is not None:
            wanted.append(replication_grants(replication))
    except (ValueError, SecretMissing) as error:
        fail(f"{named}: {error}", EXIT_USAGE)
    click.echo("\n\n".join(wanted))


@cli.command()
def schema() -> None:
    """Print the JSON Schema of the configuration."""
    from failoverd.config.load import schema as json_schema

    click.echo(json.dumps(json_schema(), indent=2))


@cli.command()
@click.option("--fault", type=click.Choice(["crash", "hang", "stop"]), default="crash")
@click.option("--keep", is_flag=True, help="Leave servers and daemon running.")
@click.option("--postgres", type=click.Path(path_type=Path), help="Another directory of binaries.")
def demo(*, fault: str, keep: bool, postgres: Path | None) -> None:
    """Demonstrate a failover with a real primary and standby on this host."""
    from failoverd.demo.demonstration import demonstrate

    sys.exit(demonstrate(fault, keep=keep, directory=postgres))


for command in (*COMMANDS, *OF_INCIDENTS, check, host_program, setup):
    cli.add_command(command)

"""`failoverd setup`: puts running PostgreSQL servers under failoverd's monitoring."""

import functools
import sys
from pathlib import Path
from typing import Any

import click

from failoverd.changes import begin_change
from failoverd.cli.change_report import report_option
from failoverd.cli.client import Remote, TimedOut, Unreachable, ask, process_id
from failoverd.cli.context import EXIT_USAGE, Context, fail
from failoverd.cli.daemon_link import Link
from failoverd.cli.nodes import add_host, move_aside_option, verbose_option
from failoverd.cli.waiting import polls
from failoverd.text import shell_word
lazy from failoverd.host_program import program
lazy from failoverd.host_program.program import utilities_for
lazy from failoverd.setup.hosts.service import reporting_daemon_failure
lazy from failoverd.setup.hosts.shell import SetupError, Shell
lazy from failoverd.setup.install.command import set_up
lazy from failoverd.setup.install.options import Options
lazy from failoverd.setup.undo.undo import PartialUndoError, UndoRequest, undo_setup

_OPTIONS_OF_UNDO = ("undo", "hosts", "yes", "to_print", "verbose", "json")
END_S = 60
"""How long to wait for the daemon to exit. It first finishes any failover in progress."""
_CONFIG_OF_SERVICE = Path("/etc/failoverd/config.yaml")


@click.command("setup")
@click.argument("hosts", nargs=-1, metavar="HOST...")
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@verbose_option
@click.option(
    "--applications",
    type=click.Choice(["direct", "balancer", "other"]),
    help="How applications find the primary: `direct` if their connection strings list all nodes,"
    " `balancer` for a load balancer with health checks, or else `other`. `balancer` installs the"
    " health checks, prints HAProxy's configuration and, unless another failover manager runs,"
    " makes failovers automatic.",
)
@click.option(
    "--auto-recovery/--no-auto-recovery",
    default=None,
    help="--no-auto-recovery writes the settings that leave a lost host, a primary that cannot"
    " commit and the like to an operator. --auto-recovery removes them, and adds the dead-man"
    " switch to a written fencing.ladder.",
)
@click.option(
    "--start-gate/--no-start-gate",
    default=None,
    help="Install the start gate, which is the default. --no-start-gate writes into the"
    " configuration that you accept its absence.",
)
@click.option(
    "--keeper/--no-keeper",
    default=None,
    help="Whether this host stores WAL and acknowledges commits. A configuration without"
    " `synchronous` gets `managed`, and by default the keeper too. --keeper also adds it to any"
    " other, and writes `synchronous: strict` unless that key says `managed`.",
)
@click.option("--health-port", type=click.IntRange(1, 65535), metavar="PORT", help="Answer"
              " Patroni-compatible health checks on this port of each host [Patroni's, or"
              " 8008].")  # fmt: skip
@click.option(
    "--templated",
    type=click.Choice(["config.yaml", "pg_hba.conf"]),
    multiple=True,
    help="Never edit this file, but print the lines that its template needs. A new configuration"
    " keeps the choice in its key `templated`.",
)
@move_aside_option
@click.option("--port", type=int, help="Select the server by port, if a host runs several.")
@click.option("--data-dir", help="Select the server by data directory, if a host runs several.")
@click.option("--print", "to_print", is_flag=True, help="Print the commands for the hosts instead"
              " of running them. With --json, only report whether setup would change"
              " anything.")  # fmt: skip
@report_option
@click.option("--undo", is_flag=True, help="Remove what any setup of this cluster installed.")
@click.option(
    "--from",
    "before",
    type=click.Path(path_type=Path, exists=True, dir_okay=False),
    multiple=True,
    metavar="FILE",
    help="Read a database host's address from this repmgr.conf or Patroni YAML file,"
    " and show how to migrate from that tool.",
)
@click.pass_obj
def setup(obj: Context, /, *, undo: bool, move_aside: bool, **typed: Any) -> None:
    """Find the PostgreSQL servers on HOST... and set up everything needed to monitor them.

    You need SSH access to the hosts, as root or with sudo. Setup shows its changes and asks before
    it makes them. It is safe to run again: completed steps are skipped. On a host without a
    server, it offers to create a standby. On a new failoverd host, it offers to replace a lost one.
    """
    if isinstance(obj.daemon, Remote):
        fail("setup must run on the daemon's host and cannot be used with --url", EXIT_USAGE)
    if typed["to_print"] and obj.begin_dry_run():
        typed |= {"to_print": False, "yes": True}
    file = Path(obj.config).absolute()
    options = Options(file=file, cluster=obj.wanted, **typed)
    if options.has_balancer and options.start_gate is False:
        fail("health checks require the start gate: leave out --no-start-gate", EXIT_USAGE)
    obj.yes = options.yes

    def agreed(text: str) -> None:
        obj.confirm(text, err=options.to_print)

    try:
        if undo:
            _refuse_options_that_undo_ignores()
            request = UndoRequest(
                file, options.hosts, options.cluster, options.to_print, options.verbose
            )
            try:  # Around the whole command, this handler would import its module at every exit.
                sys.exit(undo_setup(request, agreed, functools.partial(_end_daemon, obj)))
            except PartialUndoError as error:
                fail(str(error), EXIT_USAGE)
        with reporting_daemon_failure(Shell("")):
            link = Link(obj, verbose=options.verbose)
            add = functools.partial(add_host, link, move_aside=move_aside)
            status = set_up(options, agreed, add, link)
        sys.exit(status)
    except SetupError as error:
        fail(str(error))
    except OSError as error:
        fail(f"{error.filename or 'setup'}: {error.strerror or error}. Fix this, then try again.")


def _refuse_options_that_undo_ignores() -> None:
    context = click.get_current_context()
    for option in context.command.params:
        source = context.get_parameter_source(option.name or "")
        is_given = source is click.core.ParameterSource.COMMANDLINE
        if is_given and option.name not in _OPTIONS_OF_UNDO:
            name = "/".join([*option.opts, *option.secondary_opts])
            fail(f"--undo removes everything that setup made, so {name} does not apply", EXIT_USAGE)


@click.command("start-gate")
def start_gate() -> None:
    """Print the script that keeps a replaced primary from starting, to install on each host."""
    click.echo(program.start_gate(), nl=False)


def _disable_unit(here: Shell, unit: str) -> None:

    begin_change()
    script = f"systemctl disable --now {shell_word(unit)}; sync_unit_links"
    here.run(utilities_for(script) + script)


def _end_daemon(obj: Context, here: Shell, state_dir: Path | None) -> None:
    """Stop the daemon before the setup is undone.

    Raise SetupError if a failover has unfinished work, or if that cannot be checked. `state_dir`
    is None if the hosts show that there is no such work.
    """
    try:
        _, body = ask(obj.daemon, "GET", "/api/v1/clusters")
    except (Unreachable, TimedOut) as error:
        journal = shell_word(f"{state_dir}/journal.sqlite3")
        is_idle = state_dir is None and isinstance(error, Unreachable)
        if is_idle or (state_dir and here.run(f"test -e {journal}").status != 0):
            if Path(obj.config).absolute() == _CONFIG_OF_SERVICE:
                _disable_unit(here, "failoverd")
            return
        raise SetupError(
            f"{error}\nThe daemon must be running, so that setup can check for unfinished failover"
            " work. Nothing was removed."
        ) from None
    for status in body["clusters"]:
        if hold := status["hold"]:  # Nothing would attach the standbys again.
            raise SetupError(
                f"The {hold['purpose']} of {hold['node']} is in progress. Nothing was removed.\n"
                "To see how to finish or cancel it: failoverd status"
            )
        pending = [node for node, fields in status["nodes"].items() if fields["job"] != "ok"]
        if status["incident"] or pending:
            raise SetupError(
                f"The last failover of {status['cluster']} has unfinished work"
                f" ({', '.join(pending) or status['state']}): see failoverd status."
                " Nothing was removed."
            )
    assert isinstance(obj.daemon, str)
    process = process_id(obj.daemon)
    # Stop the systemd unit first, if there is one, or it would restart the daemon.
    instance = here.run(f"grep -o 'failoverd@[^/]*[.]service$' /proc/{process}/cgroup").output
    _disable_unit(here, next(iter(instance.split()), "failoverd"))
    here.run(f"kill {process}")
    for probe, _ in polls(lambda: here.run(f"kill -0 {process}"), END_S, 0.1):
        if probe.status != 0:
            return
    raise SetupError(f"failoverd did not stop within {END_S} s. Nothing was removed.")

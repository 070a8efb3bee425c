"""Ends `failoverd setup` with the readiness checks."""

import os
import shlex
import sys
from collections.abc import Sequence

import click

from failoverd.changes import add_detail
from failoverd.setup.hosts.shell import Shell
from failoverd.setup.install.options import Options
from failoverd.setup.install.own_host import has_service
from failoverd.setup.install.run import Run
from failoverd.text import listed


def check_result(run: Run, managers: Sequence[str], *, is_complete: bool, has_added: bool) -> int:
    """Return the exit status of `failoverd check`, and say how to start a daemon if none runs.

    `is_complete` is false if steps were skipped, or left to the operator.
    """
    status = _run_check(run.local, run.options, managers)
    if is_complete:  # A script takes this field to mean that every step is done.
        add_detail("ready", status == 0)
    if not (has_added or has_service(run.local) or run.daemon.status()):
        click.echo(f"Start it: failoverd -c {shlex.quote(str(run.options.file))} run")
    return status


def _run_check(local: Shell, options: Options, managers: Sequence[str]) -> int:
    """Run `failoverd check`, print its output and return its exit status.

    `managers` names the other failover managers because of which failoverd only observes.
    """
    program = (
        [sys.argv[0]] if os.access(sys.argv[0], os.X_OK) else [sys.executable, "-m", "failoverd"]
    )
    flags = [] if options.verbose else ["--results-only"]
    flags += ["--cluster", options.cluster] if options.cluster else []
    command = shlex.join([*program, "-c", str(options.file), "check", *flags])
    result = local.run(command)
    if result.status != 0 and has_service(local):
        # A daemon that has just started may not have probed the hosts yet.
        result = local.run(f"sleep 3; {command}")
    click.echo(f"\n{result.output}{result.errors}", nl=False)
    if result.status and managers:
        click.echo(
            f"\nSetup is complete. Until failoverd has taken over from {listed(managers)}, the"
            " readiness check failover_possible is expected to fail, because failoverd only"
            f" observes. For that reason, this command exits with status {result.status}."
        )
    return result.status

"""Tell from the configuration file that commits wait or will wait, where no daemon can."""

from pathlib import Path
lazy import asyncio

import click

from failoverd.cli.client import TimedOut, Unreachable, ask
from failoverd.cli.context import Context
from failoverd.core.facts.clear_setting import clear_setting_command
from failoverd.core.facts.keeper import KEEPER
from failoverd.core.facts.values import NodeName
from failoverd.observability.documents import Status
from failoverd.observability.incident_text import WELL
lazy from failoverd.cli.check_direct import hanging_primaries, was_managed
lazy from failoverd.config.models import Configuration
lazy from failoverd.config.policy import to_policy
lazy from failoverd.core.failover.sync_setting import strict_receivers

DAEMON_S = 3.0


def report_hang_without_daemon(obj: Context) -> None:
    """If the daemon does not answer, print a line for each managed primary whose commits hang."""
    if not isinstance(obj.daemon, str):
        return
    try:
        ask(obj.daemon, "GET", "/healthz", timeout_s=DAEMON_S)
    except (Unreachable, TimedOut) as error:
        verb = "restart" if isinstance(error, TimedOut) else "start"
    else:
        return
    configuration = obj.local_configuration()
    if configuration is None or Path(obj.daemon) != configuration.daemon.control_socket:
        return

    wanted = (name for name in configuration.clusters if obj.wanted in (None, name))
    names = [name for name in wanted if was_managed(name, configuration)]
    for name, primary in asyncio.run(hanging_primaries(names, configuration)).items():
        hang = (
            f"Commits hang on {primary.name}, and failoverd does not answer."
            f" First try `systemctl {verb} failoverd`."
        )
        command = clear_setting_command(primary.name, primary.server)
        click.echo(f"{name}: {hang} To allow commits that a failover can lose: {command}")


def reload_warning(status: Status, configuration: Configuration) -> str:
    """Say that a configuration requires more receivers than are streaming, or return ""."""
    cluster, primary = configuration.clusters.get(status["cluster"]), status["primary"]
    if cluster is None or cluster.synchronous != "strict" or primary not in cluster.nodes:
        return ""
    is_relaxed = status["synchronous"]["relaxed_by"]
    if is_relaxed or status["commits_hang"] or status["diagnosis"] != WELL:
        return ""
    absent = {name for name, node in status["nodes"].items() if not node["sync_state"]}
    if (keeper := status["keeper"]) and keeper["stopped"]:
        absent.add(KEEPER)
    receivers = strict_receivers(to_policy(cluster, configuration.daemon), NodeName(primary))
    if len(receivers - absent) >= cluster.synchronous_count:
        return ""
    return f"Commits on {primary} will wait, because too few standbys or keepers are streaming"

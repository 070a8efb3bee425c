"""The steps of `failoverd set`: log in to the hosts, try the change, show it, and write it."""

from collections.abc import Mapping, Sequence

import click

from failoverd.changes import add_detail
from failoverd.cli.context import Context, fail, say_unchanged
from failoverd.cli.rolling_restart_program import log_in, ssh_targets
from failoverd.cli.rolling_restart_progress import is_active
from failoverd.config.encryption import login_sections, sslmode_in_effect, stored_stage
from failoverd.config.policy import node_settings
from failoverd.core.state.jobs import Job
from failoverd.observability.documents import NodeStatus, Status
from failoverd.setup.hosts.shell import Logins, SetupError, in_parallel, logged_in
from failoverd.setup.settings.set_settings import (
    Change,
    ChangeRefusedError,
    Preview,
    Running,
    Server,
    preview,
    why_locked_out,
    why_no_restart_order,
    write_everywhere,
)
from failoverd.text import listed, they


def set_on_nodes(
    obj: Context, changes: Sequence[Change], user: str | None, *, dry_run: bool
) -> bool:
    """Make the changes on every node that is not away. Return whether they need a restart."""
    status, primary = _settled_status(obj)
    try:
        with logged_in() as logins:
            servers, away = _servers(obj, status, logins, user)
            previews = _previews(servers, status, changes, away)
            if primary in away:
                fail(f"refused: the primary {primary} cannot be changed: {away[primary]}")
            known = {name for server in previews.values() for name in (*server.old, *server.new)}
            if unknown := [c.name for c in changes if c.name not in known and "." not in c.name]:
                fail(f"refused: there is no setting {listed(unknown)}")
            _refuse_lockout(obj, previews)
            if reason := why_no_restart_order(previews, primary, changes):
                fail(f"refused: {reason}.")
            is_lowered = any(
                previews[primary].limit_changes().get(change.name, 0) < 0 for change in changes
            )
            for node in [node for node in previews if is_lowered and not previews[node].running]:
                away[node] = "it is stopped, and would not start with the lower value"
                del previews[node]
            add_detail("left_out", sorted(away))
            _print_plan(previews, away, primary, changes)
            if dry_run:
                click.echo("Nothing was done.")
                return False
            outdated = [node for node, server in previews.items() if not server.is_applied]
            unconfirmed: dict[str, str] = {}
            if outdated:
                obj.confirm(f"About to change {listed(outdated)} of cluster {obj.cluster}.")
                _settled_status(obj)
                unconfirmed = write_everywhere([servers[node] for node in outdated], changes)
    except SetupError as error:
        fail(f"refused: {error}")
    if outdated:
        changed = [node for node in outdated if node not in unconfirmed]
        click.echo(f"Changed {listed(changed, 'no node')}.")
    else:
        say_unchanged(f"{they(list(previews), 'has', 'have')} these settings already")
    for node, why in unconfirmed.items():
        click.echo(f"{node} has not confirmed the change: {why}", err=True)
    if missing := [*away, *unconfirmed]:
        add_detail("left_out", sorted(missing))
        click.echo(
            f"Repeat this command for {listed(missing)} later. Until then, failoverd check reports"
            " the difference."
        )
    if unconfirmed:
        raise SystemExit(1)
    return any(server.needs_restart(c.name) for server in previews.values() for c in changes)


def _refuse_lockout(obj: Context, previews: Mapping[str, Preview]) -> None:
    """Exit if failoverd could no longer log in to a server after the change."""
    configuration = obj.configuration(check_files=False)
    cluster = configuration.clusters[obj.cluster]
    stage = stored_stage(obj.cluster, cluster, configuration.daemon)
    sslmodes = {sslmode_in_effect(section, stage) for section in login_sections(cluster)}
    for node, server in previews.items():
        if reason := why_locked_out(server, sslmodes):
            fail(
                f"refused: this would lock failoverd out of {node}: {reason}.\nNothing was changed."
            )


def _settled_status(obj: Context) -> tuple[Status, str]:
    """Return the status and the primary's name. Exit if servers are being stopped or promoted."""
    status, primary = obj.with_primary()
    rolling = status["rolling_restart"]
    if status["incident"] is not None:
        fail("refused: a failover or switchover is in progress. Try again when it has finished")
    if rolling is not None and is_active(rolling):
        fail("refused: a rolling restart is in progress. Try again when it has finished")
    return status, primary


def _why_away(node: NodeStatus) -> str:
    if node["job"] == Job.REJOINING:
        return "it is rejoining"
    return "" if node["up"] or node["host"] == "ok" else "failoverd cannot use its host"


def _servers(
    obj: Context, status: Status, logins: Logins, user: str | None
) -> tuple[dict[str, Server], dict[str, str]]:
    """Log in to the hosts. Return the servers, and the reason for each node that is away."""
    cluster = obj.configuration(check_files=False).clusters.get(obj.cluster)
    if cluster is None or cluster.nodes.keys() != status["nodes"].keys():
        fail(f"refused: the daemon's nodes are not those in {obj.config}. Run: failoverd reload")
    targets = ssh_targets(obj, user)
    servers: dict[str, Server] = {}
    away = {name: why for name, node in status["nodes"].items() if (why := _why_away(node))}
    for name, node in status["nodes"].items():
        if name in away:
            continue
        postgres = node_settings(cluster, name).postgres
        arguments = {
            key: str(getattr(postgres, key) or "")
            for key in ("data_dir", "bin_dir", "port", "socket_dir", "superuser", "debian_cluster")
        }
        detected = node["installation"]
        arguments |= {k: v for k, v in detected.items() if k not in postgres.model_fields_set}
        arguments["system_identifier"] = status["system_identifier"] or ""
        try:
            servers[name] = Server(name, log_in(logins, targets[name]), arguments)
        except SetupError as error:
            if node["up"]:
                fail(f"refused: {name}: {error}\nTo log in as another user, add: --ssh-user USER")
            away[name] = str(error).partition("\n")[0]
    return servers, away


def _previews(
    servers: Mapping[str, Server], status: Status, changes: Sequence[Change], away: dict[str, str]
) -> dict[str, Preview]:
    """Try the changes on every server, and exit if one refuses.

    A server that is down and cannot be asked is added to `away`.
    """

    def attempt(server: Server) -> Preview | SetupError:
        try:
            return preview(server, changes, is_up=status["nodes"][server.name]["up"])
        except SetupError as error:
            return error

    previews: dict[str, Preview] = {}
    refusing: dict[str, list[str]] = {}
    for node, result in zip(servers, in_parallel(attempt, list(servers.values())), strict=True):
        if isinstance(result, Preview):
            previews[node] = result
        elif isinstance(result, ChangeRefusedError) or status["nodes"][node]["up"]:
            refusing.setdefault(str(result), []).append(node)
        else:
            away[node] = str(result)
    if refusing:
        reasons = (f"refused: on {listed(nodes)}, {why}" for why, nodes in refusing.items())
        fail("\n".join([*reasons, "Nothing was changed."]))
    return previews


def _effect_on_applications(primary: Preview, changes: Sequence[Change]) -> str:
    if any(primary.warning(change.name) for change in changes):
        return "Applications may be unable to write: see the warning below."
    if any(primary.needs_restart(change.name) for change in changes):
        return "Applications stay connected until the rolling restart, which pauses writes once."
    return "Applications stay connected to the primary, which only reloads its settings."


def _print_plan(
    previews: Mapping[str, Preview],
    away: Mapping[str, str],
    primary: str,
    changes: Sequence[Change],
) -> None:
    click.echo(_effect_on_applications(previews[primary], changes))
    settings, nodes_by_text = previews[primary].running, dict[str, list[str]]()
    for node, server in previews.items():
        lines = (server.describe(c, settings.get(c.name, Running())) for c in changes)
        label = node if server.running else f"{node} (not running)"
        nodes_by_text.setdefault("\n  ".join(lines), []).append(label)
    for text, nodes in nodes_by_text.items():
        click.echo(f"{listed(nodes)}:\n  {text}")
    for node, why in away.items():
        click.echo(f"{node} is left out: {why}")

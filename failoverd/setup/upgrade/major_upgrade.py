"""Finishes a major upgrade, which is what `failoverd setup` does after pg_upgrade.

One journaled command accepts the upgraded primary and admits applications. Before it, only that
primary's host is changed, so a standby can still take over on the old version. After it, the
standbys are replaced. Each node has a note on disk until it is finished, so the command can be
repeated. The notes name the new system identifier, and are void if the operator has gone back.
"""

from collections.abc import Mapping
from dataclasses import replace

import click

from failoverd.config.models import Cluster, Postgres
from failoverd.config.policy import node_settings
from failoverd.observability.documents import Status
from failoverd.setup.execution.session import DaemonLink, Session, member_on, refuse_unless_leading
from failoverd.setup.hosts.findings import Found, Member, Server
from failoverd.setup.hosts.shell import SetupError, in_parallel
from failoverd.setup.record.record import Record, Unfinished
from failoverd.setup.steps.start_gate import reminders
from failoverd.setup.upgrade.major_upgrade_plan import Upgrade, plan_upgrade, upgraded_primary
from failoverd.setup.upgrade.old_version import FIELDS, find_old_server, update_record
from failoverd.text import listed, they

_IDENTIFIER, _OLD, _PREPARED = "upgrade", "old_server", "prepared"
"""The keys of a node's note."""


def is_upgrading(daemon: DaemonLink, record: Record, name: str, cluster: Cluster) -> bool:
    """Return whether `setup` has a major upgrade to finish, or may have if no daemon answers."""
    status, unfinished = daemon.status(), Unfinished(record.local, record.folder, name)
    if status is None:
        return any(_IDENTIFIER in unfinished.of(node) for node in cluster.nodes)
    for node in cluster.nodes if status["system_identifier"] else ():
        noted = unfinished.of(node).get(_IDENTIFIER)
        if noted and (noted == [status["system_identifier"]]) == _is_held(status):
            unfinished.keep(node, {})  # It is left from an earlier upgrade, or an abandoned one.
    return bool(_is_held(status) or _unfinished_nodes(status, unfinished))


def _is_held(status: Status) -> bool:
    hold = status.get("hold")
    return hold is not None and hold["purpose"] == "upgrade" and hold["phase"] != "admitting"


def _unfinished_nodes(status: Status, unfinished: Unfinished) -> list[str]:
    current = [status["system_identifier"]]
    return [
        name
        for name, node in status["nodes"].items()
        if node.get("awaits_upgrade") or unfinished.of(name).get(_IDENTIFIER) == current
    ]


def finish_upgrade(session: Session) -> int:
    """Admit applications to the upgraded primary, and copy it to the standbys.

    Return the exit status. Raises SetupError with a hint for the operator.
    """
    status = session.daemon.require("it finishes the major upgrade")
    refuse_unless_leading(status)
    upgrade = _inspect(session, status)
    primary, shells = upgrade.primary, upgrade.shells
    session.plan.propose(
        [*upgrade.before_admission, *upgrade.edit.steps, *upgrade.after_admission],
        shells, later=upgrade.after_copies, effect=list(upgrade.introduction()),
    )  # fmt: skip
    for node, old in upgrade.old_servers.items():
        note = {_IDENTIFIER: [upgrade.system_identifier]}
        note |= {} if old is None else {_OLD: [getattr(old, field) for field in FIELDS]}
        session.unfinished.keep(node, {**session.unfinished.of(node), **note})
    session.plan.carry_out_together(upgrade.before_admission, shells)
    if upgrade.is_held:
        _accept(session, upgrade)
    session.write_configuration(upgrade.edit)
    session.daemon.reload()
    session.plan.carry_out_together(upgrade.after_admission, shells)
    for standby in upgrade.standbys:
        note = {**session.unfinished.of(standby.name), _PREPARED: []}
        session.unfinished.keep(standby.name, note)
    session.daemon.wait(_why_not_writable)
    click.echo(f"{primary.name} is the primary on PostgreSQL {primary.server.major}.")
    _mark_finished(session, primary)
    # Every backup is of the old version, and naming a source keeps the daemon from restoring one.
    rebuild = upgrade.edit.cluster.rebuild
    source = primary.name if rebuild.pgbackrest or rebuild.command else None
    # A copy that keeps failing must not hold up the others.
    tried = {name for name, node in status["nodes"].items() if node["last_rebuild"]}
    for standby in sorted(upgrade.standbys, key=lambda member: member.name in tried):
        try:
            if standby in upgrade.to_copy:
                _copy(session.daemon, standby.name, source)
            _await_streaming(session.daemon, standby.name)
        except SystemExit:
            click.echo(f"Not finished: {standby.name} does not stream yet.")
            click.echo("To continue the upgrade: failoverd setup")
            raise
        own = [step for step in upgrade.after_copies if step.node == standby.name]
        session.plan.carry_out_together(own, shells)
        _mark_finished(session, standby)
    return _report(session, upgrade)


def _mark_finished(session: Session, member: Member) -> None:
    update_record(session.record, member)
    session.unfinished.keep(member.name, {})


def _inspect(session: Session, status: Status) -> Upgrade:
    cluster, name, is_held = session.configuration.cluster, status["primary"], _is_held(status)
    if name not in cluster.nodes or name is None:
        raise SetupError("the primary is not known. For the next step: failoverd status")
    nodes = list(cluster.nodes) if is_held else _unfinished_nodes(status, session.unfinished)
    targets = {node: session.target_of(node) for node in (name, *nodes) if node in cluster.nodes}
    click.echo(f"Inspecting {listed(targets)} ...")
    by_target = session.inspect(list(targets.values()))
    hosts = {node: by_target[target] for node, target in targets.items()}
    if isinstance(host := hosts[name], SetupError):
        raise host
    nodes = [node for node in nodes if node in hosts]
    found = in_parallel(lambda node: _old_server(session, status, node, hosts), nodes)
    old_servers, system = dict(zip(nodes, found, strict=True)), status["system_identifier"] or ""
    primary: Member | str
    if is_held:
        primary = upgraded_primary(host, name, cluster, system, old_servers[name] or Server(""))
    else:
        primary = member_on(host, name, cluster, system)
    if isinstance(primary, str):
        raise SetupError(f"{primary}.\nWhen {name} runs again, finish the upgrade: failoverd setup")
    prepared = [node for node in nodes if _PREPARED in session.unfinished.of(node)]
    for node in () if is_held else nodes:
        if status["nodes"][node]["job"] == "rejoining" and isinstance(host := hosts[node], Found):
            prepared.append(node)
            hosts[node] = replace(host, servers=())  # A rejoin may run a temporary server.
    return plan_upgrade(session, primary, hosts, old_servers, prepared, is_held=is_held)


def _old_server(
    session: Session, status: Status, node: str, hosts: Mapping[str, Found | SetupError]
) -> Server | None:
    """Return a node's server of the previous version, or None if its host was never reached."""
    if noted := session.unfinished.of(node).get(_OLD):
        return Server(**dict(zip(FIELDS, noted, strict=True)), port=0, sql={})
    if isinstance(host := hosts[node], SetupError):
        return None
    postgres = node_settings(session.configuration.cluster, node).postgres
    if not _is_held(status):  # The configuration may already describe the new server.
        postgres = Postgres()
    return find_old_server(host, node, postgres, status["nodes"][node]["installation"])


def _accept(session: Session, upgrade: Upgrade) -> None:
    name = upgrade.primary.name
    unseen = f"the daemon cannot log in to the new server on {name}"
    session.daemon.wait(
        lambda now: "" if "system_identifier" in now["nodes"][name]["changed"] else unseen
    )
    session.daemon.act("adopt", {"node": name, "accept_identity": True})


def _why_not_writable(status: Status) -> str:
    primary = status["nodes"].get(status["primary"] or "")
    return "" if primary and primary["role"] == "primary" else "the daemon sees no primary"


def _copy(daemon: DaemonLink, node: str, source: str | None) -> None:
    """Have the daemon copy the primary to a node, unless an earlier run has done that."""

    def obstacle(status: Status) -> str:
        fields = status["nodes"][node]
        is_begun = not fields.get("awaits_upgrade") or fields["last_rebuild"] is not None
        if not is_begun and (fields["version"] or fields["guard"] is not None):
            return f"the daemon still sees the old data on {node}"
        return _why_not_writable(status)

    if daemon.wait(obstacle)["nodes"][node]["job"] not in ("ok", "rejoining", "repointing"):
        daemon.start_copy(node, source)
        daemon.follow_copy(node)


def _await_streaming(daemon: DaemonLink, node: str) -> None:
    def obstacle(status: Status) -> str:
        fields = status["nodes"][node]
        streams = (fields["job"], fields["receiver"]) == ("ok", "streaming")
        return "" if streams or fields["job"] == "rejoining" else f"{node} is not streaming"

    if daemon.wait(obstacle)["nodes"][node]["job"] == "rejoining":
        daemon.follow_copy(node)


def _report(session: Session, upgrade: Upgrade) -> int:
    """Print the verdict, and return the exit status."""
    primary, copied = upgrade.primary, [standby.name for standby in upgrade.standbys]
    status = session.daemon.wait(lambda now: listed(now["pending"]["adopt"], ""))
    for reminder in reminders(upgrade.gates):
        click.echo(reminder)
    leadership = status.get("leadership")
    if upgrade.edit.steps and leadership and leadership["kind"] != "none":
        click.echo("Change the same paths in the other daemons' configurations, and reload them.")
    version = f"PostgreSQL {primary.server.major}"
    if upgrade.problems:
        click.echo("\n".join(["", *upgrade.warnings()]))
        click.echo(
            f"Not finished: {primary.name} runs {version}, but"
            f" {they(list(upgrade.problems), 'has', 'have')} no copy of it."
            "\nFix the above, then run: failoverd setup"
            "\nIf a host is gone for good: failoverd remove NODE"
        )
        return 1
    streams = f", and {they(copied, 'streams', 'stream')} from it" if copied else ""
    click.echo(f"Upgraded: {primary.name} runs {version}{streams}. Take a new base backup.")
    session.daemon.settle()
    session.daemon.print_verdict()
    return 0

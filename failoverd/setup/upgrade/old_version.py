"""Replaces what refers to the previous major version: its units, paths and recorded changes."""

from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from failoverd.config.models import Postgres
from failoverd.config.policy import node_settings
from failoverd.setup.editing.config_edit import ConfigEdit
from failoverd.setup.execution.installed import find_on
from failoverd.setup.hosts.findings import Found, Member, Server
from failoverd.setup.record.record import Record
from failoverd.setup.record.record_entry import Entry, entry_of
from failoverd.setup.steps.start_gate import StartGate
from failoverd.setup.steps.step_kinds import Kind
from failoverd.setup.steps.steps import Step, server_arguments

FIELDS = ("data_dir", "bin_dir", "owner", "home", "unit", "debian_cluster")
"""The fields of `Server` that describe an old server."""


def find_old_server(
    host: Found, name: str, postgres: Postgres, detected: Mapping[str, str]
) -> Server:
    """Return the server that failoverd has managed on this host so far. Raises SetupError."""
    keys = postgres.model_fields_set & {"data_dir", "bin_dir", "port", "debian_cluster"}
    installed = find_on(host, name, {**detected, **{k: str(getattr(postgres, k)) for k in keys}})
    server = installed.member.server
    debian_unit = server.debian_cluster and f"postgresql@{server.debian_cluster.replace('/', '-')}"
    # A template may already have put the new unit into the configuration.
    unit = installed.value("sudoers") or installed.value("gate_unit") or postgres.service
    unit = (unit or server.unit or debian_unit) if host.has_systemd else ""
    return replace(server, unit=unit.removesuffix(".service"))


def disable_step(old: Member, new: Server, postgres: Postgres, *, has_new: bool) -> Step:
    """Return the step that stops a node's old server, and keeps it from starting.

    `has_new` means that the new server runs on that host, perhaps under the old one's names.
    """
    server, gate = old.server, StartGate(old, postgres)
    both_run = any(server.data_dir == other.data_dir != new.data_dir for other in old.host.servers)
    arguments = {
        **server_arguments(old),
        "stops": "yes" if both_run or not has_new else "",
        "old_unit": "" if server.unit == new.unit else server.unit,
        "successor": new.unit if has_new and not new.debian_cluster else "",
        "drop_in": gate.drop_in,
        "watcher": gate.watcher_unit,
        "record": f"{gate.state_dir}/lease{server.data_dir}/record",
    }
    if server.debian_cluster == new.debian_cluster:
        arguments["debian_cluster"] = ""
    summary = f"no more starts of {arguments['old_unit'] or 'the old server'}"
    title = f"{summary}, whose data stays in {server.data_dir}"
    return Step(old.name, title, Kind.OLD_VERSION, arguments, reversible=False, summary=summary)


def why_unmanageable(old: Server, new: Server, postgres: Postgres) -> str:
    """Return why failoverd could not gate, start or stop a node's new server, or ""."""
    if old.unit and not new.unit:
        return "the new server runs outside systemd, so it cannot be gated. Start its unit"
    commands = " ".join([*postgres.start_command, *postgres.stop_command])
    pairs = zip(_names(old), _names(new), strict=True)
    if stale := [name for name, successor in pairs if name not in successor and name in commands]:
        return f"postgres.start_command or stop_command names {stale[0]}. Correct that"
    return ""


def _names(server: Server) -> list[str]:
    """Return the ways in which a command can name a server. pg_ctlcluster accepts three."""
    clusters = (server.debian_cluster.replace("/", separator) for separator in "/- ")
    return [server.data_dir, server.bin_dir, server.unit, *clusters]


def _keys(server: Server) -> dict[str, Any]:
    return {
        "data_dir": server.data_dir, "bin_dir": server.bin_dir, "port": server.port,
        "socket_dir": server.socket_dir, "service": server.unit,
        "debian_cluster": server.debian_cluster,
    }  # fmt: skip


def _outdated_keys(section: Postgres, values: Mapping[str, Any]) -> list[str]:
    written = sorted(section.model_fields_set & values.keys())
    return [
        key for key in written if str(getattr(section, key) or "") not in ("", str(values[key]))
    ]


def with_new_paths(edit: ConfigEdit, servers: Mapping[str, Server], primary: str) -> ConfigEdit:
    """Plan to update the paths that the configuration names for these nodes. Raises SetupError."""
    shared = _keys(servers[primary]) if primary in servers else {}
    for key in _outdated_keys(edit.cluster.postgres, shared):
        edit = edit.with_value(("postgres", key), shared[key])
    for name, server in servers.items():
        values = _keys(server)
        for key in _outdated_keys(edit.cluster.nodes[name].postgres, values):
            edit = edit.with_value(("nodes", name, "postgres", key), values[key])
        settings = node_settings(edit.cluster, name)
        needed = _outdated_keys(settings.postgres, values)
        needed += ["port"] if settings.postgres.port != server.port else []
        if settings.ssh.user != server.owner and not settings.postgres.data_dir:
            # Without an installed host program, only the configuration can say where a copy goes.
            needed += [key for key in values if key not in settings.postgres.model_fields_set]
        if keys := {key: values[key] for key in needed if values[key]}:
            edit = edit.with_node(name, {"postgres": keys})
    return replace(edit, subject="the paths of the new version")


def update_record(record: Record, new: Member) -> None:
    """Make a node's recorded changes refer to its new server, so that they can still be undone."""
    own = record.of_node(new.name)
    latest = {entry.kind: entry for entry in own}
    paths = {**server_arguments(new), "hba_file": new.server.sql["hba_file"]}

    def updated(entry: Entry) -> Entry:
        if "superuser" not in entry.arguments or entry.kind not in tuple(Kind):
            return entry
        arguments = {key: paths.get(key, value) for key, value in entry.arguments.items()}
        step = Step(entry.node, entry.title, Kind(entry.kind), arguments)
        return replace(entry_of(step, entry.target), cluster=entry.cluster)

    replaced = [
        e for e in own if e.kind in (Kind.START_GATE, Kind.SUDO_RULES) and e is not latest[e.kind]
    ]
    record.save(updated(e) if e in own else e for e in record.made if e not in replaced)

"""Replaces what refers to the previous major version: its units, paths and recorded changes."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any

from failoverd.config.document import Place
from failoverd.config.models import Postgres
from failoverd.config.policy import node_settings
from failoverd.setup.config_edit import ConfigEdit
from failoverd.setup.findings import Found, Member, Server
from failoverd.setup.installed import find_on
from failoverd.setup.record import Record
from failoverd.setup.record_entry import Entry, entry_of
from failoverd.setup.start_gate import StartGate
from failoverd.setup.step_kinds import Kind
from failoverd.setup.steps import Step, server_arguments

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
    unit = postgres.service or installed.value("sudoers") or installed.value("gate_unit")
    unit = (unit or server.unit or debian_unit) if host.has_systemd else ""
    return replace(server, unit=unit.removesuffix(".service"))


def disable_step(old: Member, new: Server, postgres: Postgres, *, is_primary: bool) -> Step:
    """Return the step that keeps a node's old server from starting, and stops a standby's."""
    server, gate = old.server, StartGate(old, postgres)
    arguments = {
        **server_arguments(old),
        "stops": "" if is_primary else "yes",
        "old_unit": "" if server.unit == new.unit else server.unit,
        "successor": new.unit if is_primary and not new.debian_cluster else "",
        "drop_in": gate.drop_in,
        "watcher": gate.watcher_unit,
        "record": f"{gate.state_dir}/lease{server.data_dir}/record",
    }
    if server.debian_cluster == new.debian_cluster:
        arguments["debian_cluster"] = ""
    summary = f"no more starts of {arguments['old_unit'] or 'the old server'}"
    title = f"{summary}, whose data stays in {server.data_dir}"
    return Step(old.name, title, Kind.OLD_VERSION, arguments, reversible=False, summary=summary)


def with_new_paths(edit: ConfigEdit, new: Server, nodes: Sequence[str]) -> ConfigEdit:
    """Plan to update the paths that the configuration names, if any. Raises SetupError."""
    values: dict[str, Any] = {
        "data_dir": new.data_dir, "bin_dir": new.bin_dir, "port": new.port,
        "socket_dir": new.socket_dir, "service": new.unit, "debian_cluster": new.debian_cluster,
    }  # fmt: skip
    sections: dict[Place, Postgres] = {(): edit.cluster.postgres}
    sections |= {("nodes", name): edit.cluster.nodes[name].postgres for name in nodes}
    for place, section in sections.items():
        for key in sorted(section.model_fields_set & values.keys()):
            if str(getattr(section, key) or "") not in ("", str(values[key])):
                edit = edit.with_value((*place, "postgres", key), values[key])
    for name in nodes:
        settings = node_settings(edit.cluster, name)
        needed = ["port"] if settings.postgres.port != new.port else []
        if settings.ssh.user != new.owner and not settings.postgres.data_dir:
            # Without an installed host program, only the configuration can say where a copy goes.
            needed = [key for key in values if key not in settings.postgres.model_fields_set]
        if needed:
            edit = edit.with_node(name, {"postgres": {k: values[k] for k in needed if values[k]}})
    return replace(edit, subject=f"the paths of PostgreSQL {new.major}")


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

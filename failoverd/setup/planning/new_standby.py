"""Builds the setup steps that prepare an empty host to receive a base backup."""

import base64
import ipaddress
from collections.abc import Iterator
from dataclasses import replace

from failoverd.core.facts.reserved_names import slot_name
from failoverd.setup.hosts.findings import Member
from failoverd.setup.hosts.shell import SetupError
from failoverd.setup.planning.requirements import EmptyHost, File, Requirements
from failoverd.setup.steps.step_kinds import Kind
from failoverd.setup.steps.steps import Step, server_arguments
from failoverd.text import listed, sql_literal

DEFAULT_TLS_FILES = ("server.crt", "server.key")
"""The certificate and key that requirements.sh counts among the configuration files."""


def future_member(name: str, needs: Requirements, new: EmptyHost) -> Member:
    """Describe the future standby on the new host, which has the source server's paths and port."""
    source = needs.source.server
    sql: dict[str, object] = {
        **source.sql, "in_recovery": True, "own_name": name, "slot": slot_name(name),
        "standbys": [], "upstream": None, "conninfo": "",
    }  # fmt: skip
    unit = source.unit if new.host.has_systemd else ""
    if source.debian_cluster and new.host.has_systemd:
        unit = unit or f"postgresql@{source.debian_cluster.replace('/', '-')}"
    return Member(name, new.host, replace(source, home=new.home, unit=unit, sql=sql))


def move_aside_steps(member: Member, new: EmptyHost) -> list[Step]:
    """Return the setup steps that stop and rename the unused clusters that the packages created."""
    return [
        Step(
            member.name,
            f"stop the unused default cluster, and move it to {path}.default",
            Kind.MOVE_ASIDE,
            {**server_arguments(member), "data_dir": path, "unit": member.server.unit},
            reversible=False,
        )
        for path in new.default_clusters
    ]


def prepare_step(member: Member, needs: Requirements, new: EmptyHost) -> Step:
    """Return the setup step that creates a new standby's directories, settings and systemd unit."""
    server, source = member.server, needs.source.name
    configuration = list(_configuration_files(member, needs))
    units = [
        file
        for file in needs.files("unit_file")
        if server.unit and (new.lacks_unit or file.path.startswith("/etc/"))
    ]
    folders = (
        path for kind in ("config_dir", "included_dir") for path in needs.values.get(kind, ())
    )
    shared = [needs.sql["log_directory"], server.socket_dir, *folders]
    lines = [f"empty directories for the copy: {listed(needs.sizes)}"]
    shared = [path for path in dict.fromkeys(shared) if path and not needs.is_in_data_dir(path)]
    if shared:
        lines.append(f"these directories, if they are missing: {listed(shared)}")
    if configuration:
        paths = needs.values.get("config_dir", ())[:1] or [file.path for file in configuration]
        lines.append(f"the configuration of {source}: {listed(paths)}")
    if server.unit:
        copied = f", with {listed(file.path for file in units)} from {source}" if units else ""
        lines.append(f"the unit {server.unit}, started at boot{copied}")
    files = (f"{f.mode} {f.owner} ={f.content} {f.path}" for f in (*configuration, *units))
    arguments = {
        **server_arguments(member),
        "private": "\n".join(needs.sizes),
        "shared": "\n".join(shared),
        "content": "\n".join(files),
        "unit": server.unit,
        "debian_cluster": server.debian_cluster,
    }
    step = Step(member.name, "\n".join(lines), Kind.NEW_STANDBY, arguments, reversible=False)
    return step.routine(f"PostgreSQL set up as on {source}")


def _configuration_files(member: Member, needs: Requirements) -> Iterator[File]:
    """Yield the configuration files that must be placed on the new host before the base backup.

    Files inside the data directory arrive with the base backup, so they are left out unless
    `listen_addresses` must be changed in them.
    """
    files, listen = needs.files("config"), _listen_addresses(member, needs)
    auto_conf = f"{member.server.data_dir}/postgresql.auto.conf"
    edited = auto_conf if needs.sql["listen_source"] == auto_conf else needs.sql["config_file"]
    # A node that already has a postgresql.auto.conf keeps its own configuration files during the
    # copy, so all of them must then be provided in advance.
    provides_all = bool(listen) and edited == auto_conf
    left_behind = (path for path in needs.sql["tls_files"] if path not in DEFAULT_TLS_FILES)
    if provides_all and any(map(needs.is_in_data_dir, left_behind)):
        raise SetupError(
            f"{needs.source.name} has its own address in listen_addresses, set by ALTER SYSTEM."
            " Move that setting to postgresql.conf, then try again. Nothing was changed."
        )
    for file in files:
        if listen and file.path == edited:
            line = f"\nlisten_addresses = {sql_literal(listen)}\n".encode()
            content = base64.b64encode(base64.b64decode(file.content) + line).decode()
            yield replace(file, content=content)
        elif provides_all or not needs.is_in_data_dir(file.path):
            yield file


def _listen_addresses(member: Member, needs: Requirements) -> str:
    """Return the `listen_addresses` for a new standby, or "" if the copied setting works."""
    written = [address.strip() for address in needs.sql["listen_addresses"].split(",")]
    portable = [address for address in written if _is_portable(address)]
    if portable == written:
        return ""
    return ", ".join([*portable, member.host.machine.own_address])


def _is_portable(address: str) -> bool:
    """Return whether an entry of `listen_addresses` means the same on every host."""
    try:
        parsed = ipaddress.ip_address(address)
    except ValueError:
        return address in ("*", "localhost", "")
    return parsed.is_loopback or parsed.is_unspecified

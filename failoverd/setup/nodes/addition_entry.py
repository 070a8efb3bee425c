"""Plans a new node's entry in the configuration file."""

import asyncio
from typing import Any

from failoverd.config.models import Cluster, Node
from failoverd.config.policy import node_settings
from failoverd.effects.redirect.haproxy import parse_servers
from failoverd.setup.editing.config_edit import ConfigEdit
from failoverd.setup.editing.missing_lines import CONFIG
from failoverd.setup.hosts.findings import Member
from failoverd.setup.hosts.shell import SetupError
from failoverd.setup.nodes.addition import Addition
from failoverd.transport import haproxy


def needs_paths(addition: Addition, future: Member) -> bool:
    """Return whether a new standby's entry must name its directories.

    A template need not, if the daemon can read them from the installed host program.
    """
    configuration, name = addition.session.configuration, addition.name
    cluster = configuration.cluster
    ssh = node_settings(cluster, name).ssh if name in cluster.nodes else cluster.ssh
    return CONFIG not in configuration.templates.files or ssh.user != future.server.owner


def plan_config_edit(addition: Addition, member: Member, *, with_paths: bool) -> ConfigEdit:
    """Plan the new node's entry in the configuration file.

    The entry has only the keys whose values differ from the cluster's settings. With `with_paths`,
    it also has the PostgreSQL directories, which the daemon cannot detect while no server runs.
    """
    edit, name, server = addition.session.configuration, member.name, member.server
    cluster, is_new = edit.cluster, name not in edit.cluster.nodes
    node = cluster.nodes.get(name) or Node.model_construct(host=member.host.machine.address)
    current = node_settings(cluster.model_copy(update={"nodes": {name: node}}), name)
    postgres: dict[str, Any] = {"port": server.port, "superuser": server.superuser}
    if with_paths or current.postgres.data_dir or current.postgres.bin_dir:
        postgres |= {"data_dir": server.data_dir, "bin_dir": server.bin_dir}
        postgres |= {"debian_cluster": server.debian_cluster}
        postgres |= {"service": "" if server.debian_cluster else server.unit}
        if server.socket_dir.startswith("/"):
            postgres["socket_dir"] = server.socket_dir
    ssh: dict[str, Any] = {"port": member.host.machine.port}
    if not current.postgres.become:
        ssh["user"] = current.ssh.user if "user" in cluster.ssh.model_fields_set else server.owner
    keys: dict[str, Any] = {"host": node.host} if is_new else {}
    keys |= {"site": addition.request.site} if is_new and addition.request.site else {}
    for section, values in (("postgres", postgres), ("ssh", ssh)):
        effective, written = getattr(current, section), getattr(node, section).model_fields_set
        differing = {k: v for k, v in values.items() if str(getattr(effective, k)) != str(v)}
        if wrong := sorted(differing.keys() & written & {"data_dir", "bin_dir", "port"}):
            raise SetupError(
                f"{edit.file} sets {section}.{wrong[0]} of {name}, but it must be"
                f" {differing[wrong[0]]} to match the server. Correct or remove that key. Nothing"
                " was changed."
            )
        if differing := {k: v for k, v in differing.items() if k not in written}:
            keys[section] = differing
    if is_new:
        _refuse_without_own_keys(edit, name, node.host)
    edit = edit.with_node(name, keys) if keys else edit
    asyncio.run(_refuse_unless_haproxy_knows(edit.cluster, name, node.host, server.port))
    return edit


def _refuse_without_own_keys(edit: ConfigEdit, name: str, host: str) -> None:
    """Raise SetupError if the new node needs settings that only the operator can supply.

    That is the case if existing nodes have their own fence agent options or `replication_host`.
    """
    nodes = edit.cluster.nodes.values()
    keys = {
        "agent: {options: {...}}": any(n.agent.options or n.agent.secrets for n in nodes),
        "replication_host: ADDRESS": all(node.replication_host for node in nodes),
    }
    if needed := ", ".join(key for key, is_needed in keys.items() if is_needed):
        raise SetupError(
            f"the other nodes have per-node settings, and {name} needs them too. Complete this line"
            f" and add it under `nodes` in {edit.file}:\n"
            f"  {name}: {{host: {host}, {needed}}}\n"
            "Then run the same command again, without reloading. Nothing was changed."
        )


async def _refuse_unless_haproxy_knows(cluster: Cluster, name: str, host: str, port: int) -> None:
    """Raise SetupError if an HAProxy backend has no server entry for the new node.

    Without that entry, failoverd could not redirect applications.
    """
    for section in (target.haproxy for target in cluster.redirect if target.haproxy is not None):
        for config in (section, *([section.for_reads(section.readers)] if section.readers else [])):
            try:
                async with asyncio.timeout(config.timeout):
                    output = await haproxy.ask(config, [f"show servers state {config.backend}"])
            except OSError, TimeoutError:
                continue  # `failoverd check` reports an HAProxy that cannot be queried.
            server = config.servers.get(name, name)
            if not config.server and server not in parse_servers(output):
                raise SetupError(
                    f"HAProxy's backend {config.backend} has no server {server}, so redirects would"
                    f" fail. Add this line to it, and reload HAProxy:\n  server {server}"
                    f" {host}:{port} disabled\nThen try again. Nothing was changed."
                )

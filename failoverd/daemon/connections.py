"""Builds the connections to nodes and redirect targets from the configuration."""

import functools
import math
import os
from collections.abc import Callable, Iterable, Iterator, Mapping

from failoverd import clock
from failoverd.clock import monotonic
from failoverd.config import redirect_section as section
from failoverd.config.accepted_secrets import replication_login, sql_login
from failoverd.config.encryption import Stage, allows_clear_text, sslmode_in_effect
from failoverd.config.models import Cluster, Limits
from failoverd.config.models import Node as NodeSettings
from failoverd.config.policy import ladder_of, merge_sections, node_settings, password
from failoverd.core.facts.values import NodeName, TargetName
from failoverd.core.policy import Mode
from failoverd.core.readiness.survey import Login
from failoverd.core.routing.read_pool import ReadPolicy
from failoverd.effects.context import Node, RedirectTarget
from failoverd.effects.redirect.command import CommandTarget
from failoverd.effects.redirect.dns import DnsName
from failoverd.effects.redirect.haproxy import Haproxy
from failoverd.effects.redirect.pgbouncer import PgBouncer
from failoverd.effects.redirect.readers import (
    DnsReaders,
    HaproxyReaders,
    PgBouncerReaders,
    ReadTarget,
)
from failoverd.effects.redirect.virtual_ip import VirtualIp
from failoverd.host_program.program import installed
from failoverd.transport.addresses import NodeAddresses
from failoverd.transport.budget import budget_of
from failoverd.transport.host import Host
from failoverd.transport.local import LocalHost
from failoverd.transport.postgres import SqlAddress
from failoverd.transport.ssh import SshAddress, SshConnectionPool, SshHost, login_of


def nodes_of(
    name: str, cluster: Cluster, pool: SshConnectionPool | None = None, *, stage: Stage = Stage.NEW
) -> Mapping[NodeName, Node]:
    """Build the cluster's nodes, without connecting to them."""
    addresses = NodeAddresses(
        [(node.host, node.replication_host or node.host) for node in cluster.nodes.values()]
    )
    return {
        NodeName(node): _node(NodeName(node), cluster, name, addresses, pool, stage)
        for node in cluster.nodes
    }


def hosts_of(clusters: Iterable[Cluster]) -> Iterator[str]:
    """Yield the hosts that a failover must reach even if their names stop resolving."""
    for cluster in clusters:
        for node in cluster.nodes.values():
            yield from filter(None, (node.host, node.replication_host))
        for target in cluster.redirect:
            if (proxy := target.haproxy or target.pgbouncer) and proxy.host:
                yield proxy.host
            if target.pgbouncer:
                yield from target.pgbouncer.addresses.values()
            if target.dns:
                yield target.dns.server


_APPLICATION_NAMES = {
    Mode.AUTOMATIC: "failoverd",
    Mode.MANUAL: "failoverd",
    Mode.OBSERVE: "failoverd observes",
}
"""The prefix of the application_name that failoverd's sessions use in each failover mode.

survey/probes.py looks for this prefix to detect other active daemons on the same server.
"""


def _node(
    name: NodeName,
    cluster: Cluster,
    cluster_name: str,
    addresses: NodeAddresses,
    pool: SshConnectionPool | None,
    stage: Stage,
) -> Node:
    settings = node_settings(cluster, name)
    postgres, sql, role = settings.postgres, settings.sql, cluster.replication
    address = SqlAddress(
        host=settings.host,
        port=postgres.port,
        user=sql.user,
        database=sql.database,
        password=lambda: password(sql),
        sslmode=sslmode_in_effect(sql, stage),
        sslrootcert=sql.sslrootcert,
        application_name=f"{_APPLICATION_NAMES[cluster.failover.mode]}/{cluster_name}",
        sslcert=sql.sslcert,
        sslkey=sql.sslkey,
        login=sql_login(settings.host, postgres.port, sql),
        budget=budget_of(settings.host, postgres.port),
        allows_clear_text=allows_clear_text(sql, stage),
    )
    in_effect = role.model_copy(update={"sslmode": sslmode_in_effect(role, stage)})
    return Node(
        name=name,
        host=_host(name, settings, pool),
        address=address,
        arguments=_arguments(settings, cluster.limits),
        rungs=ladder_of(cluster, name),
        replication=in_effect if role.user else None,
        become=postgres.become,
        login=_login(settings),
        replication_host=settings.replication_host or "",
        addresses=addresses,
        copy=cluster.rebuild,
        replication_login=replication_login(cluster_name, role),
        role_allows_clear_text=allows_clear_text(role, stage),
    )


def _arguments(settings: NodeSettings, limits: Limits) -> dict[str, str]:
    postgres = settings.postgres
    # Until the host has reported where PostgreSQL is installed, send only the settings that the
    # operator configured. A default could contradict what the host detects.
    has_paths = postgres.data_dir is not None and postgres.bin_dir is not None
    to_send = {"port", "socket_dir"} if has_paths else postgres.model_fields_set
    return {
        "unrelated_managers": " ".join(postgres.unrelated_managers),
        "data_dir": str(postgres.data_dir or ""),
        "bin_dir": str(postgres.bin_dir or ""),
        "port": str(postgres.port) if "port" in to_send else "",
        "socket_dir": str(postgres.socket_dir) if "socket_dir" in to_send else "",
        "superuser": postgres.superuser,
        "become": " ".join(postgres.become) if _is_root(settings) else "",
        "service": postgres.service,
        "debian_cluster": postgres.debian_cluster,
        "start_command": "\n".join(postgres.start_command),
        "stop_command": "\n".join(postgres.stop_command),
        "command_seconds": _seconds(postgres.command_timeout),
        "fast_seconds": _seconds(limits.stop_fast),
        "immediate_seconds": _seconds(limits.stop_immediate),
        "start_seconds": _seconds(limits.start),
        "server_log": postgres.server_log,
        "state_dir": postgres.host_state_dir,
    }


def installed_program(cluster: Cluster, node: str) -> str:
    """Return the script to install on a node's host as the forced command of the SSH key."""
    settings = node_settings(cluster, node)
    vips = [target.virtual_ip for target in cluster.redirect if target.virtual_ip is not None]
    pinned = _arguments(settings, cluster.limits)
    pinned["copy_command"] = "\n".join(cluster.rebuild.restore_argv)
    pinned["root"] = " ".join(vips[0].become) if vips else ""
    return installed(
        pinned,
        () if _is_root(settings) else settings.postgres.become,
        [vip.address for vip in vips],
        [vip.interfaces.get(NodeName(node), vip.interface) for vip in vips],
    )


def _seconds(duration: float) -> str:
    """Round up to whole seconds, because some hosts' timeout(1) does not accept fractions."""
    return str(math.ceil(duration))


def _is_root(settings: NodeSettings) -> bool:
    """Return whether commands on the node's host start as root.

    Any other login user has to switch to the user that owns the data directory.
    """
    return os.geteuid() == 0 if settings.transport == "local" else settings.ssh.user == "root"


def _login(settings: NodeSettings) -> Callable[[], Login] | None:
    if settings.transport == "local":
        return None
    return functools.partial(login_of, settings.ssh)


def _host(name: NodeName, settings: NodeSettings, pool: SshConnectionPool | None) -> Host:
    become = () if _is_root(settings) else settings.postgres.become
    if settings.transport == "local":
        return LocalHost(name, monotonic, become)
    return SshHost(name, SshAddress(settings.host, settings.ssh, become), monotonic, pool)


def redirect_targets(
    cluster: Cluster, stage: Stage = Stage.NEW
) -> Mapping[TargetName, RedirectTarget]:
    """Build the cluster's redirect targets, without connecting to them."""
    return {
        TargetName(target.called): _redirect_target(target, cluster, stage)
        for target in cluster.redirect
    }


def _redirect_target(target: section.Target, cluster: Cluster, stage: Stage) -> RedirectTarget:
    if target.haproxy is not None:
        return Haproxy(target.haproxy, _addresses(cluster, target.haproxy.addresses))
    if target.pgbouncer is not None:
        host = _pgbouncer_host(target.called, target.pgbouncer, cluster)
        addresses = _addresses(cluster, target.pgbouncer.addresses)
        is_lenient = allows_clear_text(target.pgbouncer, stage)
        return PgBouncer(target.pgbouncer, addresses, host, allows_clear_text=is_lenient)
    if target.virtual_ip is not None:
        local = (n for n, node in cluster.nodes.items() if target.site and node.site == target.site)
        return VirtualIp(target.virtual_ip, frozenset(map(NodeName, local)))
    if target.dns is not None:
        return DnsName(target.dns, _addresses(cluster, target.dns.addresses))
    assert target.command is not None
    return CommandTarget(target.command)


def read_targets(
    cluster: Cluster, stage: Stage = Stage.NEW
) -> Mapping[TargetName, tuple[ReadTarget, ReadPolicy]]:
    """Build the objects that route read-only traffic, without connecting to anything.

    There is one for each redirect target that has `readers` configured.
    """
    targets: dict[TargetName, tuple[ReadTarget, ReadPolicy]] = {}
    for target in cluster.redirect:
        settings = target.haproxy or target.pgbouncer or target.dns
        if settings is None or settings.readers is None:
            continue
        addresses = _addresses(cluster, settings.addresses)
        reads: ReadTarget
        if isinstance(settings, section.Haproxy):
            reads = HaproxyReaders(settings.for_reads(settings.readers), addresses)
        elif isinstance(settings, section.PgBouncer):
            host = _pgbouncer_host(target.called, settings, cluster)
            reads = PgBouncerReaders(
                settings.for_reads(settings.readers), addresses, host,
                allows_clear_text=allows_clear_text(settings, stage),
            )  # fmt: skip
        else:
            reads = DnsReaders(settings.for_reads(settings.readers), addresses)
        policy = ReadPolicy(settings.readers.max_lag, settings.readers.fallback == "primary")
        targets[TargetName(target.called)] = reads, policy
    return targets


def _pgbouncer_host(name: str, settings: section.PgBouncer, cluster: Cluster) -> Host:
    host_name = NodeName(name)
    if settings.transport == "local":
        return LocalHost(host_name, clock.monotonic)
    ssh = merge_sections(cluster.ssh, settings.ssh)
    return SshHost(host_name, SshAddress(settings.host, ssh), clock.monotonic)


def _addresses(
    cluster: Cluster, overrides: Mapping[str, str]
) -> Mapping[NodeName, tuple[str, int]]:
    return {
        NodeName(name): (
            overrides.get(name, node.host),
            merge_sections(cluster.postgres, node.postgres).port,
        )
        for name, node in cluster.nodes.items()
    }

"""List the settings of a cluster whose effects would outlast them, with the commands to undo."""

import re
import shlex
from collections.abc import Iterator

from failoverd.config import redirect_section as section
from failoverd.config.daemon_section import Daemon
from failoverd.config.models import Cluster
from failoverd.config.policy import keeper_directory
from failoverd.core.readiness.fixes import Fix, as_root, here
from failoverd.core.readiness.maintained_setting import MaintainedSetting, SettingKind
from failoverd.core.reporting.step_report import DroppedDuties
from failoverd.text import listed, shell_word

_UNUSED = "only if no application uses it"


def maintained_settings(name: str, cluster: Cluster, daemon: Daemon) -> Iterator[MaintainedSetting]:
    if cluster.synchronous != "unmanaged":
        yield _plain(SettingKind.SYNCHRONOUS)
    if cluster.logical_slots == "keep":
        yield _plain(SettingKind.LOGICAL_SLOTS)
    if cluster.keeper is not None:
        directory = str(keeper_directory(daemon, name, cluster.keeper))
        yield MaintainedSetting(SettingKind.KEEPER, "keeper", directory=directory)
    if (checks := cluster.health_checks) is not None:
        kind = SettingKind.HEALTH_CHECKS
        yield MaintainedSetting(kind, kind.value, listen=checks.listen, ports=checks.ports)
    for target in cluster.redirect:
        if target.virtual_ip is not None:
            yield _virtual_ip(target, target.virtual_ip, cluster)
        for key, route, undo in _routes(target, cluster):
            yield MaintainedSetting(
                SettingKind.REDIRECT, _file_name(key), route, target.called, undo
            )


def dropped_settings(dropped: DroppedDuties) -> Iterator[MaintainedSetting]:
    """Yield the settings that the previous leader maintained, and that this daemon lacks."""
    if dropped.sync_standbys:
        yield _plain(SettingKind.SYNCHRONOUS)
    if dropped.logical_slots:
        yield _plain(SettingKind.LOGICAL_SLOTS)
    for name in dropped.targets:
        yield MaintainedSetting(SettingKind.REDIRECT, _file_name(f"redirect.{name}"), target=name)


def _plain(kind: SettingKind) -> MaintainedSetting:
    return MaintainedSetting(kind, kind.value)


def _file_name(key: str) -> str:
    return re.sub(r"[^A-Za-z0-9_.-]", "_", key)[:200]


Route = tuple[str, str, tuple[Fix, ...]]
"""A route's key, its description, and the commands that remove it."""


def _routes(target: section.Target, cluster: Cluster) -> Iterator[Route]:
    """Yield the route for writes, and any for reads, of a target other than a virtual IP."""
    kind = next(iter(target.written()))
    key = kind if target.called == kind else f"{kind}.{target.called}"
    if (haproxy := target.haproxy) is not None:
        yield _backend(key, haproxy, cluster)
        if haproxy.readers is not None:
            yield _backend(key, haproxy.for_reads(haproxy.readers), cluster)
    if (pgbouncer := target.pgbouncer) is not None:
        yield _databases(key, pgbouncer)
        if pgbouncer.readers is not None:
            yield _databases(f"{key}.readers", pgbouncer.for_reads(pgbouncer.readers))
    if (dns := target.dns) is not None:
        yield _name(dns)
        if dns.readers is not None:
            yield _name(dns.for_reads(dns.readers))
    if target.command is not None:
        yield key, f"the route of the custom command `{target.called}`", ()


def _backend(key: str, haproxy: section.Haproxy, cluster: Cluster) -> Route:
    names = (
        [haproxy.server] if haproxy.server else [haproxy.servers.get(n, n) for n in cluster.nodes]
    )
    request = "; ".join(f"set server {haproxy.backend}/{name} state maint" for name in names)
    if haproxy.host is None:
        place = peer = str(haproxy.socket)
    else:
        place = f"{f'[{haproxy.host}]' if ':' in haproxy.host else haproxy.host}:{haproxy.port}"
        peer = f"TCP:{place}"
    undo = here(f"echo {shell_word(request)} | socat stdio {shell_word(peer)}", _UNUSED)
    return (
        f"{key}.{haproxy.backend}",
        f"the backend {haproxy.backend} of HAProxy at {place}",
        (undo,),
    )


def _databases(key: str, pgbouncer: section.PgBouncer) -> Route:
    console = ["psql", "-h", pgbouncer.host, "-p", str(pgbouncer.port), "-U", pgbouncer.user]
    reload = shlex.join([*console, "-d", "pgbouncer", "-c", "RELOAD"])
    command = f"truncate -s 0 {shell_word(str(pgbouncer.file))} && {reload}"
    route = f"the file {pgbouncer.file} of PgBouncer at {pgbouncer.host}"
    return key, route, (as_root(pgbouncer.host, command, _UNUSED),)


def _name(dns: section.Dns) -> Route:
    name = (dns.zone if dns.record == "@" else f"{dns.record}.{dns.zone}").lower().rstrip(".")
    file, note = dns.key.secret.file, f"as root, {_UNUSED}"
    secret = "$TSIG_SECRET" if file is None else f"$(head -n 1 {shlex.quote(str(file))})"
    # The shell's own printf keeps the secret out of every process's arguments.
    lines = [
        shlex.quote(f"server {dns.server} {dns.port}"),
        shlex.quote(f"zone {dns.zone}"),
        shlex.quote(f"key {dns.key.algorithm}:{dns.key.name} ") + f'"{secret}"',
        *(shlex.quote(f"update delete {name} {kind}") for kind in ("A", "AAAA")),
        "send",
    ]
    note += "" if file else ", with the key's secret in TSIG_SECRET"
    undo = here(f"printf '%s\\n' {' '.join(lines)} | nsupdate", note)
    return f"dns.{name}", f"the DNS name {name}", (undo,)


def _virtual_ip(
    target: section.Target, virtual_ip: section.VirtualIp, cluster: Cluster
) -> MaintainedSetting:
    """Describe a virtual IP. Unlike `del`, `flush` also succeeds on a host that lacks it."""
    address, site = virtual_ip.address.partition("/")[0], target.site
    nodes = [name for name, node in cluster.nodes.items() if site in (None, node.site)]
    interfaces = {node: virtual_ip.interfaces.get(node, virtual_ip.interface) for node in nodes}
    undo = (
        as_root(node, f"ip addr flush dev {shell_word(interface)} to {address}/32", _UNUSED)
        for node, interface in interfaces.items()
    )
    names = sorted(set(interfaces.values()))
    return MaintainedSetting(
        SettingKind.REDIRECT,
        _file_name(".".join(filter(None, ["virtual_ip", address, site, *names]))),
        f"the virtual IP {address} on {listed(names)}" + (f" in site {site}" if site else ""),
        target.called,
        tuple(undo),
        assignments=tuple((address, node, interface) for node, interface in interfaces.items()),
    )

"""Validates rules that span several keys, and the local files that the configuration names."""

import ipaddress
import os
import ssl
from collections.abc import Callable, Iterable, Iterator, Mapping
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from failoverd.config import models
from failoverd.config.daemon_section import Daemon, Leadership, Notify, NotifyCommand, Tls
from failoverd.config.document import Place
from failoverd.config.files import etcd_tls, file_problem, read_token, server_tls
from failoverd.config.policy import node_settings, password_file
from failoverd.config.redirect_section import Dns, Haproxy, RedirectCommand
from failoverd.config.replication import why_no_keeper
from failoverd.config.section import Secret, Section
from failoverd.config.sites import check_sites
from failoverd.config.values import show_duration
from failoverd.core.facts.reserved_names import slot_name
from failoverd.core.leadership import SHORTEST_TTL_S

Problem = tuple[Place, str]


def check_targets(name: str, cluster: models.Cluster) -> Iterator[Problem]:
    """Check redirect targets for duplicate names, unknown nodes and missing IP addresses."""
    names: set[str] = set()
    for number, target in enumerate(cluster.redirect):
        at: Place = ("clusters", name, "redirect", number)
        if target.called in names:
            yield (
                (*at, "name"),
                f"this name is already used by another redirect target (got {target.called});"
                " write a unique name",
            )
        names.add(target.called)
        for kind, section in target.written().items():
            yield from _check_target_nodes(section, cluster, (*at, kind))
        if target.pgbouncer is not None and target.pgbouncer.readers is not None:
            ports = {node_settings(cluster, node).postgres.port for node in cluster.nodes}
            if len(ports) > 1:
                problem = (
                    "read routing through PgBouncer requires all nodes to use the same port,"
                    " because a PgBouncer database entry has only one port"
                )
                yield (
                    (*at, "pgbouncer", "readers"),
                    f"{problem}; move `readers` to a redirect target that is not PgBouncer",
                )


def _check_target_nodes(section: Section, cluster: models.Cluster, at: Place) -> Iterator[Problem]:
    for key in ("servers", "addresses", "interfaces"):
        for node in getattr(section, key, {}):
            if node not in cluster.nodes:
                choices = " or ".join(sorted(cluster.nodes))
                yield (*at, key, node), f"this is not a node of this cluster; write {choices}"
    needs_ip = isinstance(section, Dns) or (
        isinstance(section, Haproxy) and section.server is not None
    )
    if not needs_ip:
        return
    addresses: Mapping[str, str] = getattr(section, "addresses", {})
    for node, written in cluster.nodes.items():
        address = addresses.get(node, written.host)
        try:
            ipaddress.ip_address(address)
        except ValueError:
            message = (
                f"this redirect target has no IP address for {node} (got {address}); write"
                f" addresses: {{{node}: IP}}"
            )
            yield (*at, "addresses"), message


def check_together(configuration: models.Configuration) -> Iterator[Problem]:
    """Check the rules that involve several keys, such as unique node addresses."""
    daemon = configuration.daemon
    if daemon.token_file is not None and daemon.tls is None:
        message = "token_file requires tls, or the token would be sent unencrypted"
        instead = "tls: {cert_file: ..., key_file: ...} in the daemon section, or remove token_file"
        yield ("daemon", "token_file"), f"{message}; write {instead}"
    yield from _check_notify(daemon.notify)
    yield from _check_leadership(daemon.leadership)
    yield from _check_health_ports(configuration)
    taken: dict[tuple[str, int], str] = {}
    for name, cluster in configuration.clusters.items():
        all_settings = {node: node_settings(cluster, node) for node in cluster.nodes}
        for node, settings in all_settings.items():
            address = (settings.host.lower(), settings.postgres.port)
            if address in taken:
                message = (
                    f"this is also the address of {taken[address]} (got"
                    f" {settings.host}:{address[1]}); write another host or postgres: {{port: N}}"
                )
                yield ("clusters", name, "nodes", node, "host"), message
            taken.setdefault(address, f"{name}.{node}")
            if settings.sql.password_file is not None and settings.sql.password is not None:
                message = "this section has both password and password_file; write only one of them"
                yield (
                    _place(("clusters", name), cluster.nodes[node], node, "sql", "password"),
                    message,
                )
            for key, message in _check_client_certificate(settings.sql):
                yield _place(("clusters", name), cluster.nodes[node], node, "sql", key), message
        yield from _check_fence_limit(name, cluster, all_settings)
        yield from check_targets(name, cluster)
        yield from _check_dead_man(name, cluster)
        yield from _check_node_names(name, cluster)
        yield from _check_synchronous(name, cluster, daemon)
        yield from check_sites(name, cluster, daemon)


def _check_synchronous(name: str, cluster: models.Cluster, daemon: Daemon) -> Iterator[Problem]:
    """Check that `strict` has enough receivers, and that the keeper has what it depends on."""
    at: Place = ("clusters", name)
    promotable = sum(node.priority != "never" for node in cluster.nodes.values())
    receivers = max(0, promotable - 1) + (cluster.keeper is not None)
    if cluster.synchronous == "strict" and receivers < cluster.synchronous_count:
        message = (
            f"commits would wait for ever, because at most {receivers} standbys can acknowledge"
            " them; write synchronous: managed, a lower synchronous_count, or another node"
        )
        yield (*at, "synchronous"), message
    if cluster.keeper is None:
        return
    if cluster.synchronous == "unmanaged":
        problem = "the keeper only acknowledges synchronous commits"
        yield (*at, "keeper"), f"{problem}; write synchronous: strict or managed"
    yield from (((*at, "keeper"), reason) for reason in why_no_keeper(cluster, daemon))


def _check_health_ports(configuration: models.Configuration) -> Iterator[Problem]:
    """Check that each health check port belongs to a known node, and to only one."""
    owners: dict[tuple[str, int], str] = {}
    for name, cluster in configuration.clusters.items():
        if cluster.health_checks is None:
            continue
        for node, port in cluster.health_checks.ports.items():
            at: Place = ("clusters", name, "health_checks", "ports", node)
            owner = owners.setdefault((cluster.health_checks.listen, port), f"{name}.{node}")
            if node not in cluster.nodes:
                yield (
                    at,
                    "this is not a node of this cluster; write"
                    f" {' or '.join(sorted(cluster.nodes))}",
                )
            elif owner != f"{name}.{node}":
                yield at, f"this is also the port of {owner} (got {port}); write another port"


def _check_client_certificate(sql: models.Sql) -> Iterator[tuple[str, str]]:
    """Yield the key and message of each conflict in the monitoring role's TLS settings."""
    if sql.sslcert is None:
        if sql.sslkey is not None:
            yield "sslkey", "this key requires sslcert; write both, or neither"
    elif sql.sslkey is None:
        yield "sslcert", "this key requires sslkey; write both, or neither"
    elif sql.sslmode == "disable":
        yield (
            "sslcert",
            "this key has no effect with sslmode: disable; write another sslmode, or remove it",
        )


def _check_node_names(name: str, cluster: models.Cluster) -> Iterator[Problem]:
    """Check that node names stay distinct in the places where PostgreSQL uses them.

    synchronous_standby_names ignores case, and a rejoining node uses a replication slot that is
    named after the node.
    """
    by_lowercase: dict[str, str] = {}
    by_slot: dict[str, str] = {}
    for node in cluster.nodes:
        at: Place = ("clusters", name, "nodes", node)
        slot = slot_name(node)
        same_letters = by_lowercase.setdefault(node.lower(), node)
        same_slot = by_slot.setdefault(slot, node)
        if same_letters != node:
            message = (
                f"this node name differs from {same_letters} only in case, which PostgreSQL ignores"
            )
            yield at, f"{message}; write another name"
        elif same_slot != node and cluster.replication.user:
            message = f"this node would share the replication slot {slot} with {same_slot}"
            yield at, f"{message}; write another name"


KILLING_S = 5.0
"""The seconds that `limits.fence` must leave for sending SIGKILL and verifying the stop.

They are needed in addition to the waits for a clean and an immediate shutdown.
"""


def _check_fence_limit(
    name: str, cluster: models.Cluster, all_settings: Mapping[str, models.Node]
) -> Iterator[Problem]:
    """Check that `limits.fence` allows enough time for all the steps of stopping a server."""
    limits = cluster.limits
    commands = [
        node.postgres.command_timeout
        for node in all_settings.values()
        if node.postgres.stop_command
    ]
    clean = max([limits.stop_fast, *commands])
    minimum = clean + limits.stop_immediate + KILLING_S
    if limits.fence < minimum:
        message = (
            f"this time limit is shorter than the steps that it must cover: {clean:g} s for a clean"
            f" stop, {limits.stop_immediate:g} s for stop_immediate and {KILLING_S:g} s for"
            f" SIGKILL; write at least {minimum:g}s"
        )
        yield ("clusters", name, "limits", "fence"), message


def _check_dead_man(name: str, cluster: models.Cluster) -> Iterator[Problem]:
    """Check the requirements of the dead-man switch, if it is a written fencing method.

    It must be the last method, and `stop` must be a method too. Without a standby that can be
    promoted, it is simply not armed.
    """
    ladder = cluster.fencing.ladder if "ladder" in cluster.fencing.model_fields_set else []
    for number, rung in enumerate(ladder):
        if rung.dead_man is None:
            continue
        at: Place = ("clusters", name, "fencing", "ladder", number)
        if number != len(ladder) - 1:
            message = "dead_man must be last in the list, because it is the slowest fencing method"
            yield at, f"{message}; write the other methods before it"
        if not any(other.stop is not None for other in ladder):
            message = (
                "dead_man cannot stop PostgreSQL on a reachable host, and fencing.ladder has no"
                " stop method, which does that over SSH"
            )
            yield at, f"{message}; write stop before it"
        for unknown in sorted(set(rung.dead_man.standbys or []) - set(cluster.nodes)):
            choices = ", ".join(sorted(cluster.nodes))
            message = f"there is no node of that name (got {unknown!r}); write any of {choices}"
            yield (*at, "dead_man", "standbys"), message


def check_files(configuration: models.Configuration) -> Iterator[Problem]:
    """Check that files exist and that secrets are private, reporting each file once."""
    yield from _check_daemon_files(configuration.daemon)
    checked: set[tuple[Path, bool]] = set()
    for name, cluster in configuration.clusters.items():
        at: Place = ("clusters", name)
        yield from _check_programs_and_secrets(cluster.fencing.ladder, (*at, "fencing", "ladder"))
        yield from _check_programs_and_secrets(cluster.redirect, (*at, "redirect"))
        yield from _check_programs_and_secrets(cluster.application, (*at, "application"))
        for node, written in cluster.nodes.items():
            yield from _check_programs_and_secrets(written.agent, (*at, "nodes", node, "agent"))
            settings = node_settings(cluster, node)
            for section, key, file, private in _files(settings):
                if file is None or (file, private) in checked:
                    continue
                checked.add((file, private))
                problem = file_problem(file, private=private)
                if problem is not None:
                    yield _place(at, written, node, section, key), problem
            if problem := _client_key_problem(settings.sql):
                yield _place(at, written, node, "sql", "sslcert"), problem


def _client_key_problem(sql: models.Sql) -> str | None:
    """Return why a readable client certificate and key cannot be loaded together, or None."""
    if sql.sslcert is None or sql.sslkey is None:
        return None
    if file_problem(sql.sslcert, private=False) or file_problem(sql.sslkey, private=True):
        return None  # reported for the file itself
    try:
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).load_cert_chain(
            sql.sslcert, sql.sslkey, password=lambda: ""
        )
    except OSError as error:
        return (
            f"the certificate cannot be loaded with sslkey ({error.args[-1]}); write the paths of a"
            " PEM certificate and its key without a passphrase"
        )
    return None


def _check_daemon_files(daemon: Daemon) -> Iterator[Problem]:
    """Check the files of the `daemon` section, including that certificates match their keys."""
    yield from _check_programs_and_secrets(daemon.notify, ("daemon", "notify"))
    if daemon.token_file is not None:
        try:
            read_token(daemon.token_file)
        except ValueError as error:
            yield ("daemon", "token_file"), str(error)
    if (tls := daemon.tls) is not None:
        message = "this section does not name a valid PEM certificate, key and CA file"
        yield from _check_certificates(tls, ("daemon", "tls"), lambda: server_tls(tls), message)
    if (etcd := daemon.leadership).kind != "none":
        message = "this section does not name a valid PEM CA file, or certificate and key"
        yield from _check_certificates(
            etcd, ("daemon", "leadership"), lambda: etcd_tls(etcd), message
        )


def _check_certificates(
    section: Tls | Leadership, at: Place, build: Callable[[], object], message: str
) -> Iterator[Problem]:
    """Check that a section's TLS files are usable, first one by one and then together.

    `build` is the function that loads them together.
    """
    problems = [
        ((*at, key), problem)
        for key, file in section
        if isinstance(file, Path)
        and (problem := file_problem(file, private=key in ("key_file", "password_file")))
    ]
    yield from problems
    if problems or (section.cert_file is None) != (section.key_file is None):
        return
    try:
        build()
    except OSError as error:
        yield at, f"{message} ({error.args[-1]}); write the paths of matching files"


def _check_programs_and_secrets(value: Any, at: Place) -> Iterator[Problem]:
    """Check recursively that programs are executable and that secret files are private."""
    for place, part in _parts(value, at):
        has_file = isinstance(part, Secret) and part.file is not None
        if has_file and (problem := file_problem(part.file, private=True)):
            yield place, problem
    for place, program in _programs(value, at):
        if program.is_absolute() and not (program.is_file() and os.access(program, os.X_OK)):
            advice = "install it, or write another path"
            yield place, f"{program} is not executable by this user; {advice}"


def check_paths(configuration: models.Configuration) -> Iterator[Problem]:
    """Check that programs are given by absolute paths, without looking for them."""
    for place, program in _programs(configuration, ()):
        if not program.is_absolute():
            yield place, f"{program} is not an absolute path; write a path that begins with /"


def _programs(value: Any, at: Place) -> Iterator[tuple[Place, Path]]:
    for place, part in _parts(value, at):
        if isinstance(part, models.Agent):
            yield (*place, "path"), part.path
        elif isinstance(part, models.OwnCommand | RedirectCommand | NotifyCommand):
            yield (*place, "argv"), Path(part.argv[0])


def _parts(value: Any, at: Place) -> Iterator[tuple[Place, Any]]:
    """Yield a value and everything that it contains, each with the path of its key."""
    yield at, value
    children: Iterable[tuple[str | int, Any]] = ()
    if isinstance(value, Section):
        children = value
    elif isinstance(value, list):
        children = enumerate(value)
    elif isinstance(value, dict):
        children = value.items()
    for key, child in children:
        if isinstance(child, Section | list | dict):
            yield from _parts(child, (*at, key))


def _files(settings: models.Node) -> Iterator[tuple[str, str, Path | None, bool]]:
    yield "sql", "password_file", password_file(settings.sql), True
    if settings.sql.password is not None:
        yield "sql", "password", settings.sql.password.file, True
    yield "sql", "sslrootcert", settings.sql.sslrootcert, False
    yield "sql", "sslcert", settings.sql.sslcert, False
    yield "sql", "sslkey", settings.sql.sslkey, True
    if settings.transport == "ssh":
        yield "ssh", "key_file", settings.ssh.key, True
        yield "ssh", "known_hosts", settings.ssh.host_keys, False


def _place(at: Place, node: models.Node, name: str, section: str, key: str) -> Place:
    """Return the path of the key that sets a node's value, for use in an error message.

    That is the node's own key if it has one, and otherwise the cluster's.
    """
    if key in getattr(node, section).model_fields_set:
        at = (*at, "nodes", name)
    return (*at, section, key)


LONGEST_TTL_S = 30.0
"""The maximum duration of the leader's etcd lease.

After the leader dies, no daemon acts until its lease expires. The limit must stay well below the 60
s after which the dead-man switch on the primary's host disarms itself.
"""

_LEADERSHIP: Place = ("daemon", "leadership")


def _check_leadership(section: Leadership) -> Iterator[Problem]:
    """Check that the keys of the `leadership` section are consistent with each other."""
    if section.kind == "none":
        for key in sorted(section.model_fields_set - {"kind"}):
            yield (
                (*_LEADERSHIP, key),
                "this key has no effect with kind: none; write kind: etcd, or remove it",
            )
        return
    yield from _check_ttl(section.ttl)
    yield from _check_plaintext(section)
    for first, second in (("user", "password_file"), ("cert_file", "key_file")):
        given = {key for key in (first, second) if getattr(section, key) is not None}
        if len(given) == 1:
            (present,) = given
            (missing,) = {first, second} - given
            yield (*_LEADERSHIP, present), f"this key requires {missing}; write both, or neither"


def _check_ttl(ttl_s: float) -> Iterator[Problem]:
    show, message = show_duration, ""
    got = f"(got {show(ttl_s)})"
    if ttl_s < SHORTEST_TTL_S:
        message = (
            f"the etcd lease is too short {got}: it must cover two renewals and a command delayed"
            f" by 2 s; write at least {show(SHORTEST_TTL_S)}"
        )
    elif ttl_s > LONGEST_TTL_S:
        message = (
            f"the etcd lease is too long {got}: after the leader dies, no failover is possible"
            f" until the lease expires; write at most {show(LONGEST_TTL_S)}"
        )
    elif ttl_s != round(ttl_s):
        message = (
            f"the etcd lease has a fraction of a second {got}, which etcd does not support; write"
            " whole seconds"
        )
    if message:
        yield (*_LEADERSHIP, "ttl"), message


def _check_plaintext(section: Leadership) -> Iterator[Problem]:
    plaintext = [url for url in section.endpoints if url.startswith("http://")]
    remote = [url for url in plaintext if not _loopback(urlsplit(url).hostname or "")]
    if remote and not section.plaintext:
        message = (
            f"the connection to etcd is unencrypted (got {remote[0]}), so an eavesdropper could"
            " take over as the leader"
        )
        yield (
            (*_LEADERSHIP, "endpoints"),
            f"{message}; write https://, or plaintext: true on a trusted network",
        )
    if len(plaintext) != len(section.endpoints):
        return
    for key in ("ca_file", "cert_file"):
        if getattr(section, key) is not None and plaintext:
            yield (
                (*_LEADERSHIP, key),
                "this key has no effect with http://; write https:// URLs, or remove it",
            )


def _loopback(host: str) -> bool:
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"


def _check_notify(targets: list[Notify]) -> Iterator[Problem]:
    """Check that notification targets have unique names."""
    taken: set[str] = set()
    for number, target in enumerate(targets):
        at: Place = ("daemon", "notify", number)
        if target.called in taken:
            yield (
                at,
                f"this is the second notification target named {target.called}; write a unique"
                " name",
            )
        taken.add(target.called)

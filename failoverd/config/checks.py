"""Validates rules that span several keys, and the local files that the configuration names."""

from __future__ import annotations

import ipaddress
import os
from collections.abc import Callable, Iterable, Iterator, Mapping
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from failoverd.config import models
from failoverd.config.document import Place
from failoverd.config.files import etcd_tls, file_problem, read_token, server_tls
from failoverd.config.policy import node_settings, password_file
from failoverd.core.facts.cluster import slot_name
from failoverd.core.leadership import SHORTEST_TTL_S

Wrong = tuple[Place, str]


def check_targets(name: str, cluster: models.Cluster) -> Iterator[Wrong]:
    """Check redirect targets for duplicate names, unknown nodes and missing IP addresses."""
    called: set[str] = set()
    for number, target in enumerate(cluster.redirect):
        at: Place = ("clusters", name, "redirect", number)
        if target.called in called:
            yield (
                (*at, "name"),
                f"is called like another (got {target.called}); write a name for each",
            )
        called.add(target.called)
        for kind, section in target.written().items():
            yield from _wrong_nodes(section, cluster, (*at, kind))


def _wrong_nodes(section: models.Section, cluster: models.Cluster, at: Place) -> Iterator[Wrong]:
    for key in ("servers", "addresses", "interfaces"):
        for node in getattr(section, key, {}):
            if node not in cluster.nodes:
                known = " or ".join(sorted(cluster.nodes))
                yield (*at, key, node), f"is no node of this cluster; write {known}"
    by_number = isinstance(section, models.Dns) or (
        isinstance(section, models.Haproxy) and section.server is not None
    )
    if not by_number:
        return
    addresses: Mapping[str, str] = getattr(section, "addresses", {})
    for node, written in cluster.nodes.items():
        address = addresses.get(node, written.host)
        try:
            ipaddress.ip_address(address)
        except ValueError:
            told = f"has no IP address for {node} (got {address}); write addresses: {{{node}: IP}}"
            yield (*at, "addresses"), told


def check_together(configuration: models.Configuration) -> Iterator[Wrong]:
    """Check the rules that involve several keys, such as unique node addresses."""
    daemon = configuration.daemon
    if daemon.token_file is not None and daemon.tls is None:
        told = "would be sent in clear: there is no tls beside it"
        instead = "tls: {cert_file: ..., key_file: ...} in daemon, or remove it"
        yield ("daemon", "token_file"), f"{told}; write {instead}"
    yield from _check_notify(daemon.notify)
    yield from _check_leadership(daemon.leadership)
    taken: dict[tuple[str, int], str] = {}
    for name, cluster in configuration.clusters.items():
        every = {node: node_settings(cluster, node) for node in cluster.nodes}
        for node, settings in every.items():
            address = (settings.host.lower(), settings.postgres.port)
            if address in taken:
                told = (
                    f"is the address of {taken[address]}, too (got {settings.host}:{address[1]});"
                    " write another host or postgres: {port: N}"
                )
                yield ("clusters", name, "nodes", node, "host"), told
            taken.setdefault(address, f"{name}.{node}")
            if settings.sql.password_file is not None and settings.sql.password is not None:
                told = "has password and password_file both; write one"
                yield _place(("clusters", name), cluster.nodes[node], node, "sql", "password"), told
        yield from _limits(name, cluster, every)
        yield from check_targets(name, cluster)
        yield from _wrong_dead_man(name, cluster)
        yield from _shared_slots(name, cluster)


def _shared_slots(name: str, cluster: models.Cluster) -> Iterator[Wrong]:
    """Check that node names map to distinct replication slots, which rejoining nodes use."""
    nodes: dict[str, str] = {}
    for node in cluster.nodes if cluster.replication.user else ():
        slot = slot_name(node)
        if slot in nodes:
            told = f"would share the replication slot {slot} with {nodes[slot]}; write another name"
            yield ("clusters", name, "nodes", node), told
        nodes[slot] = node


KILLING_S = 5.0
"""Seconds reserved in a fence for SIGKILL and verification, on top of the shutdown waits."""


def _limits(
    name: str, cluster: models.Cluster, every: Mapping[str, models.Node]
) -> Iterator[Wrong]:
    """Check that `limits.fence` covers its shutdown waits, or a fence could never finish."""
    limits = cluster.limits
    commands = [one.postgres.command_timeout for one in every.values() if one.postgres.stop_command]
    clean = max([limits.stop_fast, *commands])
    least = clean + limits.stop_immediate + KILLING_S
    if limits.fence < least:
        told = (
            f"is shorter than the waits in it: a clean stop {clean:g} s, stop_immediate"
            f" {limits.stop_immediate:g} s, and {KILLING_S:g} s; write at least {least:g}s"
        )
        yield ("clusters", name, "limits", "fence"), told


def _wrong_dead_man(name: str, cluster: models.Cluster) -> Iterator[Wrong]:
    """Check the dead-man switch's position in the ladder and that a candidate exists."""
    ladder = cluster.fencing.ladder
    for number, rung in enumerate(ladder):
        if rung.dead_man is None:
            continue
        at: Place = ("clusters", name, "fencing", "ladder", number)
        if number != len(ladder) - 1:
            told = "must be the last in the list: it takes longest, and needs no host that answers"
            yield at, f"{told}; write the others before it"
        if not any(one.stop is not None for one in ladder):
            told = "can't stop PostgreSQL on a host that answers (got a ladder without stop)"
            yield at, f"{told}; write stop before it"
        able = [node for node, one in cluster.nodes.items() if one.priority != "never"]
        if len(able) < 2:
            told = "has no standby that could take over: every other node has priority: never"
            yield at, f"{told}; write another priority, or remove dead_man"
        for unknown in sorted(set(rung.dead_man.standbys or []) - set(cluster.nodes)):
            known = ", ".join(sorted(cluster.nodes))
            told = f"there is no node of that name (got {unknown!r}); write some of {known}"
            yield (*at, "dead_man", "standbys"), told


def check_files(configuration: models.Configuration) -> Iterator[Wrong]:
    """Check that files exist and that secrets are private, reporting each file once."""
    yield from _files_of_daemon(configuration.daemon)
    said: set[tuple[Path, bool]] = set()
    for name, cluster in configuration.clusters.items():
        at: Place = ("clusters", name)
        yield from _programs_and_secrets(cluster.fencing.ladder, (*at, "fencing", "ladder"))
        yield from _programs_and_secrets(cluster.redirect, (*at, "redirect"))
        for node, written in cluster.nodes.items():
            yield from _programs_and_secrets(written.agent, (*at, "nodes", node, "agent"))
            settings = node_settings(cluster, node)
            for section, key, file, private in _files(settings):
                if file is None or (file, private) in said:
                    continue
                said.add((file, private))
                wrong = file_problem(file, private=private)
                if wrong is not None:
                    yield _place(at, written, node, section, key), wrong


def _files_of_daemon(daemon: models.Daemon) -> Iterator[Wrong]:
    """Check the files of the `daemon` section, including that certificates match their keys."""
    yield from _programs_and_secrets(daemon.notify, ("daemon", "notify"))
    if daemon.token_file is not None:
        try:
            read_token(daemon.token_file)
        except ValueError as error:
            yield ("daemon", "token_file"), str(error)
    if (tls := daemon.tls) is not None:
        told = "is no certificate with its key and authorities, in PEM"
        yield from _certificates(tls, ("daemon", "tls"), lambda: server_tls(tls), told)
    if (etcd := daemon.leadership).kind != "none":
        told = "has no authorities, or no certificate with its key, in PEM"
        yield from _certificates(etcd, ("daemon", "leadership"), lambda: etcd_tls(etcd), told)


def _certificates(
    section: models.Tls | models.Leadership, at: Place, build: Callable[[], object], told: str
) -> Iterator[Wrong]:
    """Check each file of the section and, if all pass, that `build` can load them together."""
    wrong = [
        ((*at, key), problem)
        for key, file in section
        if isinstance(file, Path)
        and (problem := file_problem(file, private=key in ("key_file", "password_file")))
    ]
    yield from wrong
    if wrong or (section.cert_file is None) != (section.key_file is None):
        return
    try:
        build()
    except OSError as error:
        yield at, f"{told} ({error.args[-1]}); write files that belong together"


def _programs_and_secrets(written: Any, at: Place) -> Iterator[Wrong]:
    """Check recursively that programs are executable and that secret files are private."""
    if isinstance(written, models.Secret) and written.file is not None:
        if wrong := file_problem(written.file, private=True):
            yield at, wrong
    elif isinstance(written, models.Agent):
        yield from _wrong_program(written.path, (*at, "path"))
    elif isinstance(written, models.OwnCommand | models.RedirectCommand | models.NotifyCommand):
        yield from _wrong_program(Path(written.argv[0]), (*at, "argv"))
    below: Iterable[tuple[str | int, Any]] = ()
    if isinstance(written, models.Section):
        below = written
    elif isinstance(written, list):
        below = enumerate(written)
    elif isinstance(written, dict):
        below = written.items()
    for key, one in below:
        yield from _programs_and_secrets(one, (*at, key))


def _wrong_program(program: Path, place: Place) -> Iterator[Wrong]:
    if not program.is_absolute():
        yield place, f"{program} is no absolute path; write one that begins with /"
    elif not (program.is_file() and os.access(program, os.X_OK)):
        yield place, f"{program} is no program that this user may run; install it, or write another"


def _files(settings: models.Node) -> Iterator[tuple[str, str, Path | None, bool]]:
    yield "sql", "password_file", password_file(settings.sql), True
    if settings.sql.password is not None:
        yield "sql", "password", settings.sql.password.file, True
    yield "sql", "sslrootcert", settings.sql.sslrootcert, False
    if settings.transport == "ssh":
        yield "ssh", "key_file", settings.ssh.key, True
        yield "ssh", "known_hosts", settings.ssh.host_keys, False


def _place(at: Place, node: models.Node, name: str, section: str, key: str) -> Place:
    """Return where the key that applies to the node is set: in the node or in the cluster."""
    if key in getattr(node, section).model_fields_set:
        at = (*at, "nodes", name)
    return (*at, section, key)


LONGEST_TTL_S = 30.0
"""Maximum lease duration, during which no daemon acts after the leader dies.

It must stay well below the 60 s after which a dead-man switch disarms itself.
"""

_AT: Place = ("daemon", "leadership")


def _check_leadership(section: models.Leadership) -> Iterator[Wrong]:
    """Check that the keys of the `leadership` section are consistent with each other."""
    if section.kind == "none":
        for key in sorted(section.model_fields_set - {"kind"}):
            yield (*_AT, key), "does nothing with kind: none; write kind: etcd, or remove it"
        return
    yield from _wrong_ttl(section.ttl)
    yield from _in_clear(section)
    for one, other in (("user", "password_file"), ("cert_file", "key_file")):
        given = {key for key in (one, other) if getattr(section, key) is not None}
        if len(given) == 1:
            (there,) = given
            (missing,) = {one, other} - given
            yield (*_AT, there), f"has no {missing} beside it; write both, or neither"


def _wrong_ttl(ttl_s: float) -> Iterator[Wrong]:
    show, told = models.show_duration, ""
    got = f"(got {show(ttl_s)})"
    if ttl_s < SHORTEST_TTL_S:
        told = (
            f"is too short {got}: an act may be 2 s late, and two renewals must fit before that;"
            f" write at least {show(SHORTEST_TTL_S)}"
        )
    elif ttl_s > LONGEST_TTL_S:
        told = (
            f"is too long {got}: nobody acts for so long after the leader has died;"
            f" write at most {show(LONGEST_TTL_S)}"
        )
    elif ttl_s != round(ttl_s):
        told = f"has a fraction of a second {got}, which etcd does not know; write whole seconds"
    if told:
        yield (*_AT, "ttl"), told


def _in_clear(section: models.Leadership) -> Iterator[Wrong]:
    clear = [one for one in section.endpoints if one.startswith("http://")]
    beyond = [one for one in clear if not _loopback(urlsplit(one).hostname or "")]
    if beyond and not section.plaintext:
        told = f"would be spoken to in clear (got {beyond[0]}): whoever listens there can lead"
        yield (
            (*_AT, "endpoints"),
            f"{told}; write https://, or plaintext: true where nobody else is on that wire",
        )
    if len(clear) != len(section.endpoints):
        return
    for key in ("ca_file", "cert_file"):
        if getattr(section, key) is not None and clear:
            yield (*_AT, key), "does nothing with http://; write https:// addresses, or remove it"


def _loopback(host: str) -> bool:
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"


def _check_notify(told: list[models.Notify]) -> Iterator[Wrong]:
    """Check that notification targets have unique names."""
    taken: set[str] = set()
    for number, one in enumerate(told):
        at: Place = ("daemon", "notify", number)
        if one.called in taken:
            yield at, f"is the second one called {one.called}; write another name"
        taken.add(one.called)

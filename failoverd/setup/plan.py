"""Derives a configuration and the setup steps from the inspected hosts, without I/O."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any

import yaml

from failoverd.config.grants import NEWEST_MAJOR, OLDEST_MAJOR, has_password, verifier
from failoverd.config.models import Cluster, Configuration, Node, Postgres, Ssh
from failoverd.config.policy import USUAL_PASSWORD_FILE, node_settings, with_installations
from failoverd.core.diagnosis.memory import Memory
from failoverd.core.facts.cluster import Installation, NodeName
from failoverd.daemon.connections import installed_program
from failoverd.setup import steps
from failoverd.setup.findings import Member, replicates_from
from failoverd.setup.hosts import SetupError
from failoverd.setup.steps import Step
from failoverd.text import hba_rule

USUAL_FOLDER = str(USUAL_PASSWORD_FILE.parent)
"""The directory in which the SSH key, password and known_hosts are found by default."""
MONITORING, REPLICATION = "failoverd", "failoverd_replication"


@dataclass(frozen=True, slots=True)
class Secrets:
    """The daemon's credentials. A password is empty if it is unused or not stored in a file."""

    private_key: str
    public_key: str
    password: str
    replication_password: str


def configuration_text(found: Sequence[Member], folder: str, name: str, *, observe: bool) -> str:
    """Return the YAML configuration, with settings common to all nodes at the cluster level.

    Settings that the daemon can detect are omitted.
    """
    nodes = {one.name: _node(one) for one in sorted(found, key=lambda one: one.name)}
    shared: dict[str, dict[str, Any]] = {}
    for section in ("postgres", "ssh"):
        own = [node.pop(section, {}) for node in nodes.values()]
        shared[section] = dict(set.intersection(*(set(keys.items()) for keys in own)))
        for node, keys in zip(nodes.values(), own, strict=True):
            if rest := {key: keys[key] for key in keys if key not in shared[section]}:
                node[section] = rest
    cluster: dict[str, Any] = {
        "nodes": nodes,
        **shared,
        "replication": {"user": REPLICATION, "password_file": f"{folder}/replication"},
    }
    if folder != USUAL_FOLDER:
        cluster["sql"] = {"password_file": f"{folder}/password"}
        cluster["ssh"] |= {
            "key_file": f"{folder}/id_ed25519", "known_hosts": f"{folder}/known_hosts",
        }  # fmt: skip
    if observe:
        cluster["failover"] = {"mode": "observe"}
    document = {"clusters": {name: {key: value for key, value in cluster.items() if value}}}
    return yaml.safe_dump(document, sort_keys=False, default_flow_style=None, width=100)


def cluster_of(text: str) -> Cluster:
    """Parse a generated configuration and return its only cluster."""
    (cluster,) = Configuration.model_validate(yaml.safe_load(text)).clusters.values()
    return cluster


def with_found(cluster: Cluster, found: Sequence[Member]) -> Cluster:
    """Fill in omitted `postgres` keys from the inspection, as the daemon does at run time."""
    told = {
        NodeName(one.name): Installation(
            one.server.data_dir, one.server.bin_dir, one.server.port, one.server.socket_dir,
            service="" if one.server.debian_cluster else one.server.unit,
            debian_cluster=one.server.debian_cluster,
        )
        for one in found
    }  # fmt: skip
    return with_installations(cluster, Memory(installations=told))


def _node(one: Member) -> dict[str, Any]:
    """Return the member's node section, without default values."""
    server, machine = one.server, one.host.machine
    node = Node(
        host=machine.address,
        priority=100 if one.priority is None else one.priority,
        postgres=Postgres(port=server.port, superuser=server.superuser),
        ssh=Ssh(user=server.owner, port=machine.port),
    )
    return node.model_dump(mode="json", exclude_defaults=True)


def refuse(found: Sequence[Member], has_made: Callable[[str, str], bool]) -> None:
    """Raise SetupError if a server has a problem that must be fixed before setup.

    `has_made(node, path)` returns whether setup created that file. A host program that setup
    created is replaced if the data directory has moved. Any other is assumed to belong to a
    different server.
    """
    for one in found:
        major = one.server.major
        if not OLDEST_MAJOR <= major <= NEWEST_MAJOR:
            raise SetupError(
                f"{one.name} runs PostgreSQL {major}; failoverd knows {OLDEST_MAJOR} to"
                f" {NEWEST_MAJOR}"
            )
        if one.host.watched not in ("", one.server.data_dir) and not has_made(
            one.name, one.host.program
        ):
            raise SetupError(
                f"failoverd watches another server of {one.name} already ({one.host.watched}), by"
                f" {one.host.program}. Set a second one up by hand: docs/install.md"
            )
        if one.server.sql["hba_errors"]:
            raise SetupError(
                f"{one.server.sql['hba_file']} of {one.name} has a mistake, so PostgreSQL takes up"
                f" no change of it: {'; '.join(one.server.sql['hba_errors'])}.\n"
                "Mend that line, then run this again. Nothing was changed."
            )


def steps_of(cluster: Cluster, found: Sequence[Member], secrets: Secrets) -> Iterator[Step]:
    """Yield the steps to run on the database hosts."""
    primary = found[0]
    yield from _roles(cluster, primary, secrets)
    for one in found:
        settings = node_settings(cluster, one.name)
        if settings.ssh.user == one.server.owner:
            yield steps.host_program(one, installed_program(cluster, one.name))
            yield steps.authorized_key(one, secrets.public_key)
        yield steps.access_rules(one, _rules(cluster, one, found))
        if one.server.unit:
            yield steps.sudo_rules(one, one.server.unit)
    standbys = [one for one in found if not one.is_primary]
    if any(not (one.server.sql["slot"] or one.server.sql["keeps_wal"]) for one in standbys):
        # Configure every node, because any of them may become the primary.
        yield from (steps.kept_wal(one) for one in found if not one.server.sql["keeps_wal"])
    if not primary.server.sql["synchronous"]:
        yield from (steps.own_name(one) for one in standbys if not one.server.sql["own_name"])


def _roles(section: Cluster, primary: Member, secrets: Secrets) -> Iterator[Step]:
    if secrets.password:
        user = section.sql.user
        secret = _kept(primary, user, secrets.password, "password")
        yield steps.monitoring_role(primary, user, secret)
    if secrets.replication_password:
        user = section.replication.user
        secret = _kept(primary, user, secrets.replication_password, "replication")
        yield steps.replication_role(primary, user, secret)


def _kept(primary: Member, user: str, password: str, file: str) -> str:
    """Return the password's SCRAM verifier. Raises SetupError if the role's password differs."""
    stored = primary.server.sql["passwords"].get(user, "")
    if not stored:
        return verifier(password)
    if has_password(stored, password):
        return str(stored)
    raise SetupError(
        f"{primary.name} has a role {user} already, with another password than the file {file}"
        " here: another failoverd may use it. Either write its password into that file; or, if"
        f" nobody uses it, run on {primary.name} as postgres:\n"
        f"  psql -c 'alter role {user} password null'\nThen run this again. Nothing was changed."
    )


def _rules(section: Cluster, one: Member, found: Sequence[Member]) -> list[str]:
    """Return the pg_hba.conf rules that admit failoverd and replication from the other nodes."""
    rules = [hba_rule(section.sql.database, section.sql.user, one.host.machine.seen_from)]
    if user := section.replication.user:
        others = {
            address for other in found if other != one for address in replicates_from(other, found)
        }
        database = section.replication.database
        rules += [hba_rule(database, user, other, replication=True) for other in sorted(others)]
    return rules

"""Derives a configuration and the setup steps from the inspected hosts, without I/O."""

import base64
import contextlib
import hashlib
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

import yaml
from pydantic import ValidationError

from failoverd.config.grants import (
    has_password,
    is_md5,
    verifier,
)
from failoverd.config.models import Cluster, Configuration, Node, Postgres
from failoverd.config.policy import USUAL_PASSWORD_FILE, node_settings, with_installations
from failoverd.config.replication import is_synchronous_written
from failoverd.config.section import Ssh
from failoverd.core.diagnosis.memory import Memory
from failoverd.core.facts.cluster import Installation
from failoverd.core.facts.logical_slots import SYNCHRONIZES_SINCE
from failoverd.core.facts.reserved_names import REPLICATION_ROLE
from failoverd.core.facts.values import NodeName
from failoverd.core.facts.versions import NEWEST_MAJOR, OLDEST_MAJOR
from failoverd.daemon.connections import installed_program
from failoverd.setup.hosts.findings import Member, replicates_from
from failoverd.setup.hosts.shell import SetupError
from failoverd.setup.planning.encryption import tls_steps
from failoverd.setup.planning.replication_tls import tls_keys
from failoverd.setup.planning.standby_login import conninfo_steps
from failoverd.setup.steps import steps
from failoverd.setup.steps.restore_command import restore_command_steps
from failoverd.setup.steps.start_gate import StartGate
from failoverd.setup.steps.step_kinds import Kind
from failoverd.setup.steps.steps import Step
from failoverd.setup.steps.synchronous import note_steps
from failoverd.text import hba_rule, visible

USUAL_FOLDER = str(USUAL_PASSWORD_FILE.parent)
"""The directory in which the SSH key, password and known_hosts are found by default."""
MONITORING, REPLICATION = "failoverd", REPLICATION_ROLE


@dataclass(frozen=True, slots=True)
class Secrets:
    """The daemon's credentials. A password is empty if it is unused or not stored in a file."""

    private_key: str
    public_key: str
    password: str
    replication_password: str


def configuration_text(
    members: Sequence[Member], folder: str, name: str, *, observe: bool, manual: bool = False
) -> str:
    """Return the YAML configuration, with settings common to all nodes at the cluster level.

    Settings that the daemon can detect are omitted.
    """
    nodes = {
        member.name: _node_section(member)
        for member in sorted(members, key=lambda member: member.name)
    }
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
        "replication": tls_keys(members),
    }
    if folder != USUAL_FOLDER:
        cluster["sql"] = {"password_file": f"{folder}/password"}
        cluster["replication"] = {
            "password_file": f"{folder}/replication",
            **cluster["replication"],
        }
        cluster["ssh"] |= {
            "key_file": f"{folder}/id_ed25519", "known_hosts": f"{folder}/known_hosts",
        }  # fmt: skip
    if observe or manual:
        cluster["failover"] = {"mode": "manual" if manual else "observe"}
    document = {"clusters": {name: {key: value for key, value in cluster.items() if value}}}
    return yaml.safe_dump(document, sort_keys=False, default_flow_style=None, width=100)


def cluster_of(text: str) -> Cluster:
    """Parse a generated configuration and return its only cluster. Raises SetupError."""
    with _valid_for("the cluster"):
        (cluster,) = Configuration.model_validate(yaml.safe_load(text)).clusters.values()
    return cluster


@contextlib.contextmanager
def _valid_for(subject: str) -> Iterator[None]:
    """Convert a configuration validation error inside the `with` block to a SetupError."""
    try:
        yield
    except ValidationError as error:
        first = error.errors()[0]
        place = ".".join(str(part) for part in first["loc"] if part != "[key]")
        problem = first["msg"].removeprefix("Value error, ")
        raise SetupError(
            f"cannot write a valid configuration for {subject}: {visible(f'{place}: {problem}')}."
            " Correct the option or the setting that it comes from. Nothing was changed."
        ) from None


def with_found(cluster: Cluster, members: Sequence[Member]) -> Cluster:
    """Fill in omitted `postgres` keys with the values found on the hosts, as the daemon would."""
    installations = {
        NodeName(member.name): Installation(
            member.server.data_dir, member.server.bin_dir, member.server.port,
            member.server.socket_dir,
            service="" if member.server.debian_cluster else member.server.unit,
            debian_cluster=member.server.debian_cluster,
        )
        for member in members
    }  # fmt: skip
    return with_installations(cluster, Memory(installations=installations))


def _node_section(member: Member) -> dict[str, Any]:
    """Return a server's section of the configuration file, leaving out default values."""
    server, shell = member.server, member.host.machine
    with _valid_for(member.name):
        node = Node(
            host=shell.address,
            priority=100 if member.priority is None else member.priority,
            postgres=Postgres(port=server.port, superuser=server.superuser),
            ssh=Ssh(user=server.owner, port=shell.port),
        )
    return node.model_dump(mode="json", exclude_defaults=True)


def refuse(members: Sequence[Member], has_made: Callable[[str, str], bool]) -> None:
    """Raise SetupError if a server has a problem that must be fixed before setup.

    The problems are an unsupported PostgreSQL version, an error in pg_hba.conf, and a host program
    (failoverd's script on the database host) that is configured for another data directory.

    The last is allowed if setup installed that script, because the data directory has then merely
    moved. The callback `has_made(node, path)` returns whether setup created a file.
    """
    for member in members:
        major = member.server.major
        if not OLDEST_MAJOR <= major <= NEWEST_MAJOR:
            raise SetupError(
                f"{member.name} runs PostgreSQL {major}; failoverd supports {OLDEST_MAJOR} to"
                f" {NEWEST_MAJOR}"
            )
        if member.host.watched not in ("", member.server.data_dir) and not has_made(
            member.name, member.host.program
        ):
            raise SetupError(
                f"{member.host.program} on {member.name} is already set up for another server"
                f" ({member.host.watched}). Setup handles only one server per host, so set up this"
                " one by hand: docs/manual-setup.md"
            )
        if not member.host.machine.seen_from:
            raise SetupError(
                f"the login shell on {member.name} does not pass on SSH_CONNECTION, so setup"
                " cannot tell from which address failoverd connects. Log in as another user."
                " Nothing was changed."
            )
        if member.server.sql["hba_errors"]:
            raise SetupError(
                f"{member.server.sql['hba_file']} on {member.name} has an error, so"
                f" PostgreSQL cannot reload it: {'; '.join(member.server.sql['hba_errors'])}.\n"
                "Fix that line, then run this again. Nothing was changed."
            )


def steps_of(
    cluster: Cluster, members: Sequence[Member], secrets: Secrets, *, encrypts: bool = False
) -> Iterator[Step]:
    """Yield the setup steps for the database hosts: roles, SSH and pg_hba.conf access, settings.

    With `encrypts`, the servers get TLS, and the standbys require channel binding.
    """
    primary, password = members[0], secrets.replication_password
    yield from tls_steps(members) if encrypts else ()
    yield from _role_steps(cluster, primary, secrets)
    for member in members:
        yield from login_steps(cluster, member, secrets.public_key)
        yield steps.access_rules(member, _hba_rules(cluster, member, members))
        yield from sudo_steps(cluster, member)
        yield from restore_command_steps(member)
    standbys = [member for member in members if not member.is_primary]
    if any(
        not (member.server.sql["slot"] or member.server.sql["keeps_wal"]) for member in standbys
    ):
        # Configure every node, because any of them may become the primary.
        yield from (
            steps.kept_wal(member) for member in members if not member.server.sql["keeps_wal"]
        )
    for member in members:
        yield from conninfo_steps(cluster, primary, member, password, encrypts=encrypts)


def login_steps(cluster: Cluster, member: Member, public_key: str) -> Iterator[Step]:
    if node_settings(cluster, member.name).ssh.user == member.server.owner:
        yield steps.host_program(member, installed_program(cluster, member.name))
        yield steps.authorized_key(member, public_key)


def sudo_steps(cluster: Cluster, member: Member) -> Iterator[Step]:
    # A configured unit may not run the server yet, as during a move from Patroni.
    configured = node_settings(cluster, member.name).postgres.service
    unit = member.server.unit or (configured if member.host.has_systemd else "")
    if unit and not member.host.lacks_sudo:
        yield steps.sudo_rules(member, unit)


def host_keys_step(path: str, servers: Sequence[Member]) -> Step:
    """Return the setup step that writes the daemon's known_hosts file.

    The keys were read over the operator's own SSH logins, which have verified the hosts.
    """
    lines, title = [], [f"{path}: the SSH host keys"]
    for member in servers:
        shell = member.host.machine
        at = shell.address if shell.port == 22 else f"[{shell.address}]:{shell.port}"
        lines += [f"{at} {key}" for key in member.host.host_keys]
        title += [f"{at} {_fingerprint(key)}" for key in member.host.host_keys]
    return steps.known_hosts(path, lines, "\n".join(title))


def _fingerprint(key: str) -> str:
    """Return the key's fingerprint in the format of `ssh-keygen -l`."""
    kind, blob = key.split()[:2]
    digest = hashlib.sha256(base64.b64decode(blob)).digest()
    return f"{kind} SHA256:{base64.b64encode(digest).decode().rstrip('=')}"


def with_recorded_rules(step: Step, recorded: Mapping[str, Mapping[str, str]]) -> Step:
    """Add the pg_hba.conf rules that setup wrote earlier to a step that rewrites those rules.

    Otherwise the step would drop the rules for nodes that were not inspected this time. Other kinds
    of step are returned unchanged. `recorded` is the result of `Record.rules_on`.
    """
    if step.kind is not Kind.ACCESS_RULES:
        return step
    earlier = recorded.get(step.arguments["from"], {}).get("rules", "")
    if set(step.arguments["rules"].splitlines()) <= set(earlier.splitlines()):
        # Keep their order too, because a reordered block would count as a change.
        step = replace(step, arguments={**step.arguments, "rules": ""})
    return steps.with_rules(step, earlier.splitlines())


def start_gates(cluster: Cluster, members: Sequence[Member]) -> list[StartGate]:
    return [StartGate(member, node_settings(cluster, member.name).postgres) for member in members]


def _role_steps(cluster: Cluster, primary: Member, secrets: Secrets) -> Iterator[Step]:
    if secrets.password:
        user = cluster.sql.user
        secret = password_verifier(primary, user, secrets.password, "password")
        yield steps.monitoring_role(primary, user, secret)
    has_role = secrets.password or cluster.sql.user in primary.server.sql["passwords"]
    if has_role and cluster.synchronous != "unmanaged":
        yield from steps.synchronous_privileges(primary, cluster.sql.user)
    if has_role and is_synchronous_written(cluster):
        yield from note_steps(primary, cluster.sql.user, cluster.synchronous)
    if secrets.replication_password:
        user = cluster.replication.user
        secret = password_verifier(primary, user, secrets.replication_password, "replication")
        yield steps.replication_role(primary, user, secret)


def password_verifier(primary: Member, user: str, password: str, file: str) -> str:
    """Return the SCRAM verifier to use for a role's password.

    It replaces an MD5 hash of the same password, and also works under an `md5` rule. Raises
    SetupError if the role already exists with a different password.
    """
    stored = primary.server.sql["passwords"].get(user, "")
    if not stored:
        return verifier(password)
    if has_password(stored, password, user):
        return verifier(password) if is_md5(stored) else str(stored)
    raise SetupError(
        f"the role {user} already exists on {primary.name}, and its password differs from the"
        f" local file `{file}`. Another failoverd may be using it. Write its password into that"
        f" file or, if the role is unused, run on {primary.name} as postgres:\n"
        f"  psql -c 'alter role {user} password null'\nThen run this again. Nothing was changed."
    )


def _hba_rules(cluster: Cluster, member: Member, members: Sequence[Member]) -> list[str]:
    """Return one node's pg_hba.conf rules, which admit failoverd and replication from every node.

    They include the node's own address, because a new standby gets a copy of the file.
    """
    rules = [hba_rule(cluster.sql.database, cluster.sql.user, member.host.machine.seen_from)]
    if user := cluster.replication.user:
        others = {
            address for other in members for address in replicates_from(other, member, members)
        }
        database = cluster.replication.database
        rules += [hba_rule(database, user, other, replication=True) for other in sorted(others)]
        # A standby synchronizes slots over an ordinary connection, as the role that it streams as.
        allows_slots = any(other.server.sql["allows_logical_slots"] for other in members)
        keeps_slots = allows_slots and cluster.logical_slots == "keep"
        if keeps_slots and member.server.major >= SYNCHRONIZES_SINCE // 10000:
            roles = {str(other.server.sql["replication_user"]) for other in members} - {user}
            roles &= set(member.server.sql["scram_replicators"])
            rules += [hba_rule(database, r, a) for r in sorted(roles) for a in sorted(others)]
    if cluster.keeper is not None:
        rules.append(steps.keeper_rule(user, member.host.machine.seen_from))
    return rules

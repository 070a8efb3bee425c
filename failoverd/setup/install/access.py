"""Decides which keys and passwords failoverd uses, and whose access is revoked."""

from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from failoverd.config.accepted_secrets import accepted_file
from failoverd.config.models import Cluster
from failoverd.config.policy import USUAL_PASSWORD_FILE
from failoverd.durable_file import exists
from failoverd.setup.editing.config_edit import load_text
from failoverd.setup.execution.installed import Installed, installed_on, live_daemons
from failoverd.setup.health import health_responder
from failoverd.setup.hosts.shell import in_parallel
from failoverd.setup.install.answers import Answers
from failoverd.setup.install.dialogue import Dialogue
from failoverd.setup.install.discovery import Discovery, configured_name
from failoverd.setup.install.draft import Draft
from failoverd.setup.install.options import Options
from failoverd.setup.install.replacement import (
    Replacement,
    other_monitors,
    own_addresses,
    refuse_new_passwords,
    unknown_passwords,
    wait_until_disarmed,
)
from failoverd.setup.install.rotation import (
    OwnDaemon,
    Rotation,
    plan_rotation,
    refuse_foreign_roles,
    refuse_lockout,
    without_keys,
)
from failoverd.setup.install.run import Run
from failoverd.setup.planning.credentials import read_password, read_secrets
from failoverd.setup.planning.plan import Secrets, with_found


@dataclass(frozen=True, slots=True)
class Access:
    """failoverd's secrets, and the earlier ones that this run replaces."""

    secrets: Secrets
    rotation: Rotation
    """The secrets of this host that are replaced."""
    replacement: Replacement
    """The secrets of lost monitors that are revoked."""


def password_file(cluster: Cluster) -> Path | None:
    return None if cluster.sql.password else cluster.sql.password_file or USUAL_PASSWORD_FILE


def choose_access(run: Run, answers: Answers, draft: Draft, discovery: Discovery) -> Access:
    """Read or generate the secrets, and find those that they replace. Raises SetupError."""
    servers = discovery.servers
    cluster = with_found(draft.cluster, servers)
    files = password_file(cluster), cluster.replication.password_file
    ecdsa = any(member.host.refuses_ed25519 for member in servers)
    secrets = read_secrets(run.local, cluster.ssh.key, *files, ecdsa=ecdsa)
    stored_in = accepted_file(load_text(draft.text).daemon.control_socket)
    is_running = draft.exists and run.daemon.status() is not None
    daemon = OwnDaemon(run.daemon, run.local, stored_in, draft.name, cluster, is_running)
    hosts = in_parallel(installed_on, servers)
    roles = _roles_to_change(run.options, answers, daemon, hosts, secrets)
    to_add = [configured_name(host, cluster) for host in discovery.newcomers]
    rotation = plan_rotation(daemon, hosts, run.record, secrets, roles, to_add=to_add)
    hosts = without_keys(hosts, rotation.revocations)
    return Access(secrets, rotation, _replacement(run.dialogue, daemon, hosts, secrets, roles))


def _is_made_by_setup(hosts: Sequence[Installed]) -> bool:
    return any(host.rule_blocks or host.member.host.has_templated_rules for host in hosts)


def _roles_to_change(
    options: Options,
    answers: Answers,
    daemon: OwnDaemon,
    hosts: Sequence[Installed],
    secrets: Secrets,
) -> list[str]:
    """Return the roles that get the passwords in this host's files. Raises SetupError."""
    cluster, primary = daemon.cluster, hosts[0].member
    passwords = {
        cluster.sql.user: secrets.password, cluster.replication.user: secrets.replication_password,
    }  # fmt: skip
    passwords = {role: password for role, password in passwords.items() if password}
    is_own = _is_made_by_setup(hosts)  # Otherwise the roles were made by hand.
    roles = unknown_passwords(primary, passwords) if is_own else []
    refuse_foreign_roles(daemon, primary, {r: p for r, p in passwords.items() if r not in roles})
    has_responder = primary.host.health_address and options.start_gate is not False
    is_needed = exists(options.health_file) or (roles and not daemon.is_running)
    if is_own and (answers.has_balancer or (has_responder and is_needed)):
        password = read_password(daemon.local, options.health_file)
        roles += unknown_passwords(primary, {health_responder.ACCOUNT: password})
    return roles


def _replacement(
    dialogue: Dialogue,
    daemon: OwnDaemon,
    hosts: Sequence[Installed],
    secrets: Secrets,
    roles: Sequence[str],
) -> Replacement:
    """Return the credentials of lost monitors that this run revokes. Raises SetupError.

    A host that knows the passwords may be one of several daemons, whose script runs `setup --yes`
    while another is down. It therefore revokes only what the operator agrees to at the terminal.
    """
    if not _is_made_by_setup(hosts):
        return Replacement()
    servers, others = [host.member for host in hosts], other_monitors(hosts, secrets.public_key)
    if roles and daemon.is_running:
        refuse_lockout(daemon, servers, roles)
        return Replacement(roles=roles)
    if roles:
        refuse_new_passwords(servers, roles, live_daemons(servers))
        wait_until_disarmed(hosts[0], dialogue.say)
        return Replacement(hosts, others, roles)
    live = live_daemons(servers) if others else []
    lost = []
    for address in (address for address in others if address not in live):
        text = f"A failoverd at {address} has access to the cluster, but is not monitoring it."
        question = "Is it gone for good?"
        if address in own_addresses(servers):
            text = "An earlier SSH key from this host's address still has access to the cluster."
            question = "Revoke it?"
        dialogue.say(text)
        if not dialogue.asks:
            dialogue.say("To revoke its access, run this at a terminal: failoverd setup")
        elif dialogue.ask(question, default=False):
            lost.append(address)
    return Replacement(hosts, lost)

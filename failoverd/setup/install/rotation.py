"""Lets `failoverd setup` apply the secrets that an operator has replaced on this host.

The daemon may keep running, because it uses the earlier secret on each server until that accepts
the new one (config/accepted_secrets.py). Every login keeps working if the steps run in this order,
even if setup is interrupted between two of them:

1. The hosts authorize the new SSH key beside the old one.
2. The daemon gets to see the new files.
3. The primary's watcher gets the new replication password beside the old one.
4. The roles get the new passwords, and then the standbys and the responders.
5. The old key is revoked, once the daemon has logged in with the new one.
"""

import contextlib
import re
import shlex
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

import asyncssh

from failoverd.config.accepted_secrets import read_accepted, replaced_secrets, ssh_login
from failoverd.config.grants import has_password
from failoverd.config.models import Cluster
from failoverd.config.policy import node_settings, password_file
from failoverd.effects.conninfo import passfile_line
from failoverd.setup.execution.installed import Installed, live_daemons
from failoverd.setup.execution.session import DaemonLink
from failoverd.setup.hosts.findings import Member
from failoverd.setup.hosts.shell import SetupError, Shell
from failoverd.setup.install.replacement import own_addresses, refuse_new_passwords
from failoverd.setup.planning.plan import Secrets
from failoverd.setup.record.record import Record, read_file
from failoverd.setup.steps import steps
from failoverd.setup.steps.step_kinds import Kind
from failoverd.setup.steps.steps import Step
from failoverd.text import listed, they

_DAEMON_UNIT = re.compile(r"(?m)/(failoverd(?:@[^/]*)?\.service)$")


@dataclass(frozen=True, slots=True)
class OwnDaemon:
    """The daemon on this host, which may be stopped, and the cluster that is being set up."""

    link: DaemonLink
    local: Shell
    accepted_file: Path
    name: str
    cluster: Cluster
    is_running: bool

    @property
    def files(self) -> list[Path]:
        """The files of the secrets that the daemon uses and setup manages."""
        cluster = self.cluster
        files = cluster.ssh.key, password_file(cluster.sql), cluster.replication.password_file
        return [file for file in files if file is not None]

    def read(self, file: Path) -> str:
        return read_file(self.local, str(file))

    def still_on_earlier(self, file: Path | None) -> set[str]:
        """Return where the daemon last used another secret than the one in this file."""
        replaced = replaced_secrets(self.name, self.cluster, self.accepted_file, self.read)
        return {secret.where for secret in replaced if secret.file == file}

    def await_new_key(self, node: str) -> None:
        """Wait until the daemon has logged in to the node with the key that is in the file."""

        def obstacle(_: object) -> str:
            if node not in self.still_on_earlier(self.cluster.ssh.key):
                return ""
            self.link.check()  # That makes it log in again.
            return f"the daemon has not logged in to {node} with the new SSH key"

        self.link.wait(obstacle)


@dataclass(frozen=True, slots=True)
class Rotation:
    """The steps that a rotation adds to setup's plan. There may be none."""

    daemon: OwnDaemon
    reread: Sequence[Step] = ()
    for_watcher: Sequence[Step] = ()
    revocations: Sequence[Step] = ()
    left_out: Sequence[str] = ()
    """The configured nodes that this run of setup does not reach."""

    @property
    def notice(self) -> Iterator[str]:
        """Yield the lines that tell the operator what the confirmation means."""
        if self.revocations:
            yield "This revokes the earlier SSH key from this host's address."
        if self.left_out:
            yield (
                f"{they(self.left_out, 'keeps', 'keep')} the earlier secrets. Once every node is"
                " back, run: failoverd setup"
            )

    def added_to(self, plan: Sequence[Step]) -> list[Step]:
        """Return the plan with the rotation's steps, in the order given above."""
        if not (self.reread or self.for_watcher):
            return [*plan, *self.revocations]
        first = [s for s in plan if not s.node or (s.kind is Kind.AUTHORIZED_KEY and not s.removes)]
        rest = [step for step in plan if step not in first]
        return [*first, *self.reread, *self.for_watcher, *rest, *self.revocations]

    def without_own(self, plan: Sequence[Step]) -> list[Step]:
        """Leave out the steps on this host that need no further restart of the daemon."""
        if not self.reread:
            return list(plan)
        files = set(map(str, self.daemon.files))
        return [s for s in plan if s not in self.reread and s.arguments.get("path") not in files]

    def paced(self, pending: Sequence[Step], running: Iterator[Step]) -> Iterator[Step]:
        """Yield from `running`, which carries out `pending`, and wait for the daemon in between."""
        for step in pending:
            if self.daemon.is_running and step in self.revocations:
                self.daemon.await_new_key(step.node)
            yield next(running)
            if step in self.reread:
                self.daemon.link.require("it has to take up the new secrets")


def plan_rotation(
    daemon: OwnDaemon,
    hosts: Sequence[Installed],
    record: Record,
    secrets: Secrets,
    roles: Sequence[str],
    *,
    to_add: Collection[str] = (),
) -> Rotation:
    """Return the rotation in which these roles get new passwords. The primary's host is first.

    The nodes `to_add` get the new secrets when this run adds them.
    """
    members = [host.member for host in hosts]
    keys = [key for host in hosts for key in earlier_keys(daemon, host, record, secrets)]
    # A daemon that does not answer here could not be asked whether it still needs the key.
    if keys and not daemon.is_running and own_addresses(members) & set(live_daemons(members)):
        keys = []
    is_rotating = bool(keys or roles)
    is_outdated = is_rotating or any(map(daemon.still_on_earlier, daemon.files))
    has_new_password = daemon.cluster.replication.user in roles
    names = {*to_add, *(member.name for member in members)}
    return Rotation(
        daemon,
        list(_reread_step(daemon)) if daemon.is_running and is_outdated else [],
        list(_watcher_step(hosts[0], secrets.replication_password)) if has_new_password else [],
        [key.removal("revoke this host's earlier SSH key") for key in keys],
        [node for node in daemon.cluster.nodes if node not in names and is_rotating],
    )


def earlier_keys(
    daemon: OwnDaemon, host: Installed, record: Record, secrets: Secrets
) -> list[Step]:
    """Return the keys on a host that this host's setup has installed, or its daemon has used.

    The address alone would not do, because two daemons can share one. A revoked key stays in the
    record, because a revert to a snapshot brings it back.
    """
    member = host.member
    entries = (e for e in record.on_host_of(member.name) if e.kind == Kind.AUTHORIZED_KEY)
    own = {_blob(entry.arguments["key"]) for entry in entries}
    settings = node_settings(daemon.cluster, member.name)
    accepted = read_accepted(daemon.accepted_file, daemon.read)
    if used := accepted.get(ssh_login(settings.host, settings.ssh)):
        with contextlib.suppress(ValueError):
            own.add(_blob(asyncssh.import_private_key(used).export_public_key().decode()))
    if settings.ssh.key != daemon.cluster.ssh.key:
        return []  # Setup does not manage this node's key.
    return [
        key
        for key in host.keys
        if key.arguments["from"] == member.host.machine.seen_from
        and _blob(key.arguments["key"]) in own - {_blob(secrets.public_key)}
    ]


def without_keys(hosts: Sequence[Installed], revocations: Sequence[Step]) -> list[Installed]:
    """Return the hosts as they are after the revocations."""

    def kept(host: Installed) -> Iterator[str]:
        keys = [step.arguments for step in revocations if step.node == host.member.name]
        for line in host.facts.get("key", ()):
            if not any(f'from="{key["from"]}"' in line and key["key"] in line for key in keys):
                yield line

    return [replace(host, facts={**host.facts, "key": list(kept(host))}) for host in hosts]


def _blob(public_key: str) -> str:
    return public_key.split()[1]


def _reread_step(daemon: OwnDaemon) -> Iterator[Step]:
    """Yield the step that lets the daemon see the new files. Only root can have hidden them."""
    if daemon.local.run("id -u").output.strip() != "0":
        return
    pid = daemon.link.process_id()
    match = _DAEMON_UNIT.search(daemon.read(Path(f"/proc/{pid}/cgroup")))
    unit = match[1] if match else ""
    files = "\n".join(map(str, daemon.files))
    yield Step(
        "", f"restart {unit} if it cannot see the new secrets" if unit else "check the new secrets",
        Kind.REREAD_SECRETS, {"daemon_pid": str(pid), "daemon_unit": unit, "files": files},
        reversible=False, instead=unit and f"systemctl restart {shlex.quote(unit)}",
    )  # fmt: skip


def _watcher_step(primary: Installed, password: str) -> Iterator[Step]:
    """Yield the step that gives the watcher a second password to try (vouch.sh)."""
    if passfile := primary.value("watcher_passfile"):
        path, line = f"{passfile}.other", passfile_line(password)
        step = steps.sql_step(
            primary.member, "the new replication password for the watcher", "select true", "",
            passfile=path, secret=line, password_sum=steps.checksum(f"{line}\n"),
        )  # fmt: skip
        instead = (
            f"# Write the line *:*:*:*:PASSWORD to {path}, with the new replication password. The"
            f" file must belong to {primary.member.server.owner} and have mode 600."
        )
        yield replace(step, instead=instead)


def refuse_lockout(daemon: OwnDaemon, members: Sequence[Member], roles: Sequence[str]) -> None:
    """Raise SetupError if new passwords would lock out a standby, or a daemon on another host.

    Daemons that share an etcd are taken to have the passwords that were replaced on this host. A
    file that is merely outdated here must not undo another host's rotation.
    """
    files = _password_files(daemon.cluster)
    shared = [role for role in roles if role in files]
    status = daemon.link.status()
    leadership = status and status.get("leadership")
    is_one_of_several = bool(leadership and leadership["kind"] != "none")
    is_agreed = is_one_of_several and all(daemon.still_on_earlier(files[role]) for role in shared)
    others = live_daemons(members, but_own=True) if shared and not is_agreed else []
    refuse_new_passwords(members, shared, others)


def refuse_foreign_roles(daemon: OwnDaemon, primary: Member, passwords: Mapping[str, str]) -> None:
    """Raise SetupError if the replaced password of a role that is not setup's is not set yet."""
    files, stored = _password_files(daemon.cluster), primary.server.sql["passwords"]
    roles = [
        role
        for role, password in passwords.items()
        if stored.get(role)
        and not has_password(stored[role], password, role)
        and daemon.still_on_earlier(files[role])
    ]
    if roles:
        commands = (shlex.quote(f'\\password "{role}"') for role in roles)
        raise SetupError(
            f"setup did not create {listed(roles)}, and does not change a password that others may"
            " use. Nothing was changed.\nFirst run this here: systemctl restart failoverd\n"
            f"Then enter the new password on {primary.name}, as postgres, and run setup again:"
            + "".join(f"\n  psql -c {command}" for command in commands)
        )


def _password_files(cluster: Cluster) -> dict[str, Path | None]:
    role = cluster.replication
    return {cluster.sql.user: password_file(cluster.sql), role.user: role.password_file}

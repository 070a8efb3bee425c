"""Gives `failoverd add` and `remove` access to the configuration, the daemon and the hosts."""

import contextlib
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Protocol

from failoverd.config.encryption import Stage, stored_stage
from failoverd.config.models import Cluster
from failoverd.config.policy import node_settings
from failoverd.config.replication import is_synchronous_written
from failoverd.observability.documents import Status
from failoverd.setup.editing.config_edit import ConfigEdit, load_text, read_configuration
from failoverd.setup.execution.confirmed_plan import ConfirmedPlan
from failoverd.setup.health import health_responder
from failoverd.setup.hosts.findings import Found, Member
from failoverd.setup.hosts.inspection import look_at
from failoverd.setup.hosts.shell import (
    Logins,
    SetupError,
    Shell,
    in_parallel,
    logged_in,
    this_machine,
)
from failoverd.setup.record.record import Record, Unfinished
from failoverd.setup.record.record_scope import scope_of


class DaemonLink(Protocol):
    """The connection to the running daemon. Its methods exit the program if a request fails."""

    def select(self, cluster: str) -> None:
        """Choose the cluster to which the other methods apply."""

    def status(self) -> Status | None:
        """Return the cluster's status, or None if the daemon is not running."""

    def require(self, purpose: str) -> Status:
        """Return the cluster's status, or exit if the daemon is not running.

        `purpose` tells the operator why the command needs the daemon.
        """

    def act(self, verb: str, body: Mapping[str, Any]) -> None: ...

    def reload(self) -> None: ...

    def check(self) -> object:
        """Have the daemon run its readiness checks now."""

    def process_id(self) -> int:
        """Return the process ID of the running daemon."""

    def wait(self, obstacle: Callable[[Status], str]) -> Status:
        """Poll the cluster's status until there is no more reason to wait, and return that status.

        The function `obstacle` returns the reason to keep waiting, or "" if there is none.
        """

    def start_copy(self, node: str, source: str | None = None) -> None: ...

    def follow_copy(self, node: str) -> None: ...

    def bring_back(self, node: str, verb: str | None) -> bool:
        """Run `rejoin` or `rebuild`, or else await the automatic rejoin. Return the success."""

    def offer_host_key(self, node: str, target: str) -> None:
        """Ask whether to trust a node's new host key, for the daemon and for SSH to `target`."""

    def await_hosts(self, nodes: Collection[str]) -> None:
        """Wait briefly until the daemon can use these hosts."""

    def settle(self) -> Status | None: ...

    def print_verdict(self) -> None: ...


@dataclass(frozen=True, slots=True)
class Session:
    """The configuration, saved state and connections that one `add` or `remove` command uses."""

    configuration: ConfigEdit
    local: Shell
    record: Record
    unfinished: Unfinished
    logins: Logins
    daemon: DaemonLink
    plan: ConfirmedPlan

    @property
    def stage(self) -> Stage:
        edit = self.configuration
        return stored_stage(edit.name, edit.cluster, load_text(edit.before).daemon)

    def target_of(self, node: str) -> str:
        """Return a node's SSH destination: the one that setup used, or its configured host."""
        configured = self.configuration.cluster.nodes.get(node)
        return self.record.target_of(node) or (configured.host if configured else "")

    def inspect(self, targets: Sequence[str]) -> dict[str, Found | SetupError]:
        """Log in to the hosts and inspect them in parallel. A host that fails maps to its error."""
        cluster = self.configuration.cluster
        roles = [cluster.sql.user, cluster.replication.user, health_responder.ACCOUNT]

        def inspect_host(shell: Shell | SetupError) -> Found | SetupError:
            try:
                return shell if isinstance(shell, SetupError) else look_at(shell, roles)
            except SetupError as error:
                return error

        shells = self.logins.to_all(targets)
        return dict(zip(shells, in_parallel(inspect_host, list(shells.values())), strict=True))

    def write_configuration(self, edit: ConfigEdit) -> None:
        """Write the edited file, unless someone else has changed it. Raises SetupError."""
        if edit.steps:
            self.plan.carry_out_together(edit.steps, {"": self.local})
            self.record.follow_edit(str(edit.file), edit.before, edit.after)


@contextlib.contextmanager
def open_session(
    file: Path,
    cluster: str | None,
    daemon: DaemonLink,
    confirm: Callable[[str], None],
    *,
    verbose: bool = False,
) -> Iterator[Session]:
    """Load the configuration and setup's saved state for an `add` or `remove` command.

    The callback `confirm` shows a plan, and exits the program if the operator declines. SSH
    connections that are opened through the session are closed when the context exits.
    """
    configuration, folder = read_configuration(file, cluster), str(file.parent)
    daemon.select(configuration.name)
    if not is_synchronous_written(configuration.cluster):
        synchronous = status["synchronous"] if (status := daemon.status()) else None
        is_managed = synchronous is not None and synchronous["mode"] != "unmanaged"
        configuration = configuration.with_replication(is_managed=is_managed)
    local = this_machine(file.parent)
    record = Record(local, folder, scope_of(file, configuration.name))
    unfinished = Unfinished(local, folder, configuration.name)
    with logged_in() as logins:
        plan = ConfirmedPlan(confirm, record, verbose=verbose, templates=configuration.templates)
        yield Session(configuration, local, record, unfinished, logins, daemon, plan)


def member_on(host: Found | SetupError, name: str, cluster: Cluster, system: str) -> Member | str:
    """Find this cluster's running server on an inspected host, or return why there is none.

    `system` is the cluster's system identifier, or "" if it is not known.
    """
    if isinstance(host, SetupError):
        return str(host).splitlines()[0]
    port = node_settings(cluster, name).postgres.port if name in cluster.nodes else None
    servers = [s for s in host.servers if s.sql and system in ("", s.sql["system_identifier"])]
    if len(servers) > 1:
        servers = [server for server in servers if server.port == port]
    if not servers:
        return f"no server of this cluster accepts connections on {host.target}"
    return Member(name, host, servers[0])


def running_members(
    session: Session, hosts: Mapping[str, Found | SetupError], status: Status | None, but: str
) -> tuple[list[Member], dict[str, str]]:
    """Return the configured nodes whose servers are running, and the reason for each that is not.

    The primary comes first, and the node named `but` is left out. Raises SetupError unless exactly
    one primary is found and it is the one that the daemon expects.
    """
    cluster = session.configuration.cluster
    system = (status and status["system_identifier"]) or ""
    results = {
        name: member_on(hosts[session.target_of(name)], name, cluster, system)
        for name in cluster.nodes
        if name != but
    }
    missing = {name: why for name, why in results.items() if isinstance(why, str)}
    members = [member for member in results.values() if isinstance(member, Member)]
    members.sort(key=lambda member: not member.is_primary)
    primaries = [member.name for member in members if member.is_primary]
    expected = status and status["primary"]
    if len(primaries) != 1 or expected not in (None, primaries[0]):
        why = missing.get(expected or "") or "; ".join(missing.values())
        raise SetupError(
            "this command needs the cluster to have exactly one primary, and needs to log in to"
            f" that primary's host{why and f': {why}'}"
            "\nNothing was changed. For the cluster's state: failoverd status"
        )
    return members, missing


def refuse_unless_leading(status: Status) -> None:
    """Raise SetupError if the daemon is one of several, and is not their leader."""
    leadership = status.get("leadership")
    if leadership is not None and not leadership["leads"]:
        raise SetupError(f"refused: {leadership['sentence']}. Run this on the leader's machine.")


def other_daemons_note(status: Status | None, command: str) -> Iterator[str]:
    """Yield a reminder to repeat the change on the other daemons, if there are any."""
    leadership = status and status.get("leadership")
    if leadership and leadership["kind"] != "none":
        yield (
            "The other daemons cannot become the leader until their configurations list the same"
            f" nodes. Make the same change in their configurations, then run on each: {command}"
        )


def daemon_acts(status: Status) -> bool:
    """Return whether the daemon may change the servers now."""
    return status["mode"] != "observe" and status["paused_by"] is None

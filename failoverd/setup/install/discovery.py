"""Finds the cluster's servers, and the hosts on which a standby is to be added."""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace

import click

from failoverd.config.models import Cluster
from failoverd.observability.documents import NodeStatus
from failoverd.setup.editing.config_edit import ConfigEdit
from failoverd.setup.editing.missing_lines import CONFIG
from failoverd.setup.execution.confirmed_plan import ConfirmedPlan
from failoverd.setup.execution.plan_text import hosts_of
from failoverd.setup.health import health_responder
from failoverd.setup.hosts.addresses import resolved, with_measured_addresses
from failoverd.setup.hosts.findings import (
    Found,
    Member,
    Server,
    choose_servers,
    is_name,
    known_addresses,
    members,
    not_named,
    repmgr_witnesses,
    without_server,
)
from failoverd.setup.hosts.inspection import look_at
from failoverd.setup.hosts.shell import Logins, SetupError
from failoverd.setup.install.absent_nodes import (
    absent_nodes,
    is_replaced_by_empty_host,
    require_primary,
)
from failoverd.setup.install.dialogue import Dialogue
from failoverd.setup.install.other_tools import TOOLS, ImportedNode, host_at
from failoverd.setup.install.reinstall import reinstall_safeguards
from failoverd.setup.install.run import Run
from failoverd.setup.planning.plan import MONITORING, REPLICATION
from failoverd.setup.record.record import Unfinished
from failoverd.text import listed


@dataclass(frozen=True, slots=True)
class Discovery:
    """What setup has found on the database hosts."""

    servers: Sequence[Member]
    """The servers to set up, with the primary first."""
    newcomers: Sequence[Found]
    """The hosts for `failoverd add`: those without a server, or not in an existing file."""
    imported: Sequence[ImportedNode]
    """The imported nodes, each with the SSH destination of its host."""
    skipped_hosts: Sequence[str] = ()
    """The hosts whose server is down, if setup has therefore only reinstalled safeguards."""
    skipped_nodes: Mapping[str, str] = field(default_factory=dict[str, str])
    """Why each node is left out whose host or server is down."""
    stopped_nodes: Collection[str] = ()
    """Those of them to whose hosts setup has logged in."""


class _Inspection:
    """Inspects hosts, and recognizes a host that is given under several names."""

    def __init__(
        self, dialogue: Dialogue, logins: Logins, roles: Sequence[str], optional: Mapping[str, str]
    ) -> None:
        """`optional` maps the SSH destinations at which a failure is no error to their nodes."""
        self._optional = optional
        self.failures: dict[str, str] = {}
        """Why the inspection of each of those nodes has failed."""
        self._dialogue, self._logins, self._roles = dialogue, logins, roles
        self._by_target: dict[str, Found] = {}
        self._hosts: list[Found] = []

    def add(self, targets: Sequence[str]) -> list[Found]:
        """Inspect those SSH destinations that are new, and return all distinct hosts so far."""
        if errors := self.add_each(targets):
            raise errors[0]
        return list(self._hosts)

    def add_each(self, targets: Sequence[str]) -> list[SetupError]:
        """Inspect every new SSH destination, and return the errors of those that are needed."""
        tried = {*self._by_target, *(t for t, n in self._optional.items() if n in self.failures)}
        new = [target for target in dict.fromkeys(targets) if target not in tried]
        if new:
            self._dialogue.say(f"Inspecting {listed(new)} ...")
        errors: list[SetupError] = []
        for target in new:
            try:
                self._by_target[target] = self._inspect(target)
            except SetupError as error:
                if target in self._optional:
                    self.failures[self._optional[target]] = str(error).partition("\n")[0]
                else:
                    errors.append(error)
        return errors

    def at(self, address: str) -> Found:
        """Return the host at this address, logging in to it only if it is not known yet."""
        if (known := host_at(address, self._hosts)) is not None:
            return known
        self.add([address])
        return self._by_target[address]

    def _inspect(self, target: str) -> Found:
        host = look_at(self._logins.to(target), self._roles)
        for earlier in self._hosts:
            if earlier.is_same_host(host):
                self._dialogue.say(f"{target} is the same host as {earlier.target}.")
                return earlier
        self._hosts.append(host)
        return host


def discover(run: Run, logins: Logins) -> Discovery:
    """Inspect the listed hosts, and offer to add cluster members that were not listed."""
    options, existing = run.options, run.existing
    hosts = list(options.hosts)
    configured: dict[str, str] = {}
    if existing is not None:
        nodes = existing.cluster.nodes
        configured = {n: run.record.target_of(n) or node.host for n, node in nodes.items()}
        hosts = hosts if hosts or run.imported else list(configured.values())
    if not (hosts or run.imported):
        raise SetupError("name the hosts of your PostgreSQL servers: failoverd setup pg1 pg2")
    absent = absent_nodes(run)
    optional = {target: name for name, target in configured.items() if name in absent}
    inspection = _Inspection(run.dialogue, logins, _roles(existing), optional)
    _inspect_or_repair_the_others(run, inspection, hosts)
    imported = [replace(node, host=inspection.at(node.host).target) for node in run.imported]
    hosts += [node.host for node in imported]
    while True:
        inspected = inspection.add(hosts)
        to_add = _hosts_to_add(run, inspected, absent) if not imported else []
        known = [host for host in inspected if host not in to_add]
        stopped = _stopped_nodes(existing, known, absent)
        if existing and (down := _reinstall_while_down(run, existing.cluster, known, stopped)):
            return Discovery((), to_add, imported, down)
        reasons = {**inspection.failures, **dict.fromkeys(stopped, "its server is not running.")}
        if not (known := [host for host in known if host not in stopped.values()]):
            return Discovery((), to_add, imported, (), reasons, tuple(stopped))
        servers = _servers_on(run, known, imported)
        if existing is not None:
            servers = _with_configured_names(servers, existing)
            names = {member.name for member in servers}
            others = [t for name, t in configured.items() if name not in names and t not in hosts]
            if others and not servers[0].is_primary:
                hosts += others
                continue
        elif imported:
            servers = _with_imported_names(servers, imported)
        if unlisted := _ask_for_unlisted_hosts(run, servers, to_add):
            hosts += unlisted
        elif servers[0].is_primary:
            return Discovery(servers, to_add, imported, (), reasons, tuple(stopped))
        else:
            raise _missing_primary(servers)


def _inspect_or_repair_the_others(run: Run, inspection: _Inspection, hosts: Sequence[str]) -> None:
    """Inspect the hosts. If one that is needed fails, first repair the safeguards of the others."""
    errors = inspection.add_each(hosts)
    if errors and run.existing:
        _reinstall(run, run.existing.cluster, inspection.add(()))
    if errors:
        raise errors[0]


def _servers_on(
    run: Run, hosts: Sequence[Found], imported: Sequence[ImportedNode]
) -> Sequence[Member]:
    require_primary(run, hosts)
    chosen = choose_servers(hosts, run.options.data_dir, run.options.port)
    return with_measured_addresses(members(_without_witnesses(run.dialogue, imported, chosen)))


def _missing_primary(servers: Sequence[Member]) -> SetupError:
    seen = listed(f"{member.name} (standby)" for member in servers)
    return SetupError(f"name the host of the primary too; setup found only {seen}")


def _roles(existing: ConfigEdit | None) -> list[str]:
    """Return the database roles that setup manages."""
    if existing is None:
        return [MONITORING, REPLICATION, health_responder.ACCOUNT]
    cluster = existing.cluster
    return [cluster.sql.user, cluster.replication.user, health_responder.ACCOUNT]


def _stopped_nodes(
    existing: ConfigEdit | None, hosts: Sequence[Found], absent: Collection[str]
) -> dict[str, Found]:
    """Return the hosts of the absent nodes that run no server of the cluster."""
    if existing is None:
        return {}
    serverless = [*without_server(hosts), *(host for host in hosts if not host.servers)]
    by_node = {configured_name(host, existing.cluster): host for host in serverless}
    return {name: host for name, host in by_node.items() if name in absent}


def _reinstall_while_down(
    run: Run, cluster: Cluster, hosts: Sequence[Found], stopped: Mapping[str, Found]
) -> list[str]:
    """Reinstall the safeguards of the servers that are down, which cannot be inspected.

    Return the hosts because of which setup can do no more than that, if any.
    """
    down = [host for host in hosts if not any(server.sql for server in host.servers)]
    if all(host in stopped.values() for host in down):
        _reinstall(run, cluster, down)
        return []
    if not (run.options.start_gate and _reinstall(run, cluster, hosts)):
        return []
    targets = [host.target for host in down]
    run.dialogue.say(
        f"Everything else was skipped, because no server responds on {listed(targets)}."
    )
    return targets


def _reinstall(run: Run, cluster: Cluster, hosts: Sequence[Found]) -> bool:
    """Reinstall the safeguards that these hosts had. Return whether any were missing."""
    options = run.options
    if not hosts or options.to_print or options.before or options.start_gate is False:
        return False
    by_node = {configured_name(host, cluster): host for host in hosts}
    plan = ConfirmedPlan(run.dialogue.confirm, run.record, verbose=options.verbose)
    if done := reinstall_safeguards(cluster, by_node, run.record, plan):
        run.dialogue.say(f"\nChanged {hosts_of(done)}.")
    return bool(done)


def _hosts_to_add(
    run: Run, hosts: Sequence[Found], absent: Mapping[str, NodeStatus]
) -> list[Found]:
    """Return the hosts on which `failoverd add` must create or adopt a standby."""
    if (existing := run.existing) is None:
        return without_server(hosts)
    unfinished = Unfinished(run.local, run.record.folder, run.name)
    # A template lists a node before it is built. It is new if no setup has been on its host.
    is_templated = CONFIG in existing.templates.files
    serverless = without_server(hosts)
    empty = [host for host in serverless if is_templated and not host.watched]
    return [
        host
        for host in hosts
        if not (node := configured_name(host, existing.cluster))
        or "add" in unfinished.of(node)
        or (host in empty and not run.record.on_host_of(node))
        or (
            host in serverless
            and node in absent
            and is_replaced_by_empty_host(run, host, node, absent[node])
        )
    ]


def _ask_for_unlisted_hosts(
    run: Run, servers: Sequence[Member], to_add: Sequence[Found]
) -> list[str]:
    """Return the cluster's hosts that the operator did not name but agrees to monitor too."""
    known = {address for host in to_add for address in known_addresses(host)}
    if run.existing is not None:
        nodes = run.existing.cluster.nodes.values()
        known |= resolved({host for n in nodes for host in (n.host, n.replication_host or "")})
    unlisted = [address for address in not_named(servers) if address not in known]
    dialogue = run.dialogue
    if unlisted and dialogue.asks:
        dialogue.say(f"These hosts also belong to the cluster: {', '.join(unlisted)}")
        if click.confirm("Monitor them too?", default=True, err=dialogue.uses_stderr):
            return unlisted
    elif unlisted:
        dialogue.say(
            f"These hosts were not listed and will not be monitored: {', '.join(unlisted)}"
        )
    return []


def _without_witnesses(
    dialogue: Dialogue, imported: Sequence[ImportedNode], chosen: Sequence[tuple[Found, Server]]
) -> list[tuple[Found, Server]]:
    """Omit the witnesses among the nodes that were imported from repmgr, and report them."""
    from_repmgr = {node.host for node in imported if node.tool == "repmgr"}
    witnesses = [target for target in repmgr_witnesses(chosen) if target in from_repmgr]
    for target in witnesses:
        dialogue.say(
            f"{target} holds no copy of the cluster, so setup assumes that it is a repmgr witness."
            " It will not be monitored."
        )
    return [(host, server) for host, server in chosen if host.target not in witnesses]


def configured_name(host: Found, cluster: Cluster) -> str:
    """Return the name of the node on this host, or "" if the configuration has none."""
    by_host = {node.host: name for name, node in cluster.nodes.items()}
    addresses = (host.machine.address, host.target, *host.addresses)
    return next((by_host[address] for address in addresses if address in by_host), "")


def _with_configured_names(servers: Sequence[Member], existing: ConfigEdit) -> tuple[Member, ...]:
    """Give the servers their configured names. Raises SetupError for an unconfigured one."""
    renamed = []
    for member in servers:
        if not (name := configured_name(member.host, existing.cluster)):
            raise SetupError(
                f"{member.host.target} is not a node of cluster {existing.name} in the"
                f" configuration. To add it: failoverd add {member.host.target}"
            )
        renamed.append(Member(name, member.host, member.server))
    return tuple(renamed)


def _with_imported_names(
    servers: Sequence[Member], imported: Sequence[ImportedNode]
) -> tuple[Member, ...]:
    """Apply the priorities and the primary's name from a repmgr or Patroni configuration.

    Standbys keep the names that were detected.
    """
    by_host = {node.host: node for node in imported}
    renamed = []
    for member in servers:
        previous = by_host.get(member.host.target)
        if previous is not None:
            renames = member.is_primary and is_name(previous.name)
            name = previous.name if renames else member.name
            member = replace(member, name=name, priority=previous.priority)  # noqa: PLW2901
        renamed.append(member)
    return tuple(renamed)


def other_managers(servers: Sequence[Member]) -> list[str]:
    """Return the product names of the other failover managers that run on these hosts."""
    managers = dict.fromkeys(manager for member in servers for manager in member.host.managers)
    return [TOOLS.get(manager, manager) for manager in managers]

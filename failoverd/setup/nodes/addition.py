"""Inspects the hosts for `failoverd add`, and names the new node."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass

import click

from failoverd.config.models import Cluster
from failoverd.observability.documents import Status
from failoverd.setup.execution.session import Session, refuse_unless_leading, running_members
from failoverd.setup.hosts.findings import Found, Member, free_name, is_name, known_addresses
from failoverd.setup.hosts.shell import SetupError, Shell
from failoverd.text import listed


@dataclass(frozen=True, slots=True)
class AddRequest:
    """The arguments of `failoverd add`, and the callback that asks about a default cluster."""

    host: str
    may_move_aside: Callable[[str], bool]
    """A callback that asks whether to rename the unused cluster that the packages created."""
    name: str | None = None
    source: str | None = None
    allows_other_collation: bool = False
    site: str | None = None
    is_announced: bool = False
    """Whether the operator has confirmed a plan of `failoverd setup` that creates this standby."""


@dataclass(frozen=True, slots=True)
class Addition:
    """The node that `failoverd add` is adding, and the current state of its cluster."""

    session: Session
    request: AddRequest
    name: str
    host: Found
    members: Sequence[Member]
    """The cluster's existing nodes on which PostgreSQL is running, with the primary first."""
    missing: Mapping[str, str]
    """The cluster's existing nodes that could not be inspected, each with the reason."""
    status: Status | None

    @property
    def source(self) -> Member:
        """Return the node to take the base backup from. Raises SetupError if it is unavailable."""
        nodes = self.session.configuration.cluster.nodes
        site = nodes[self.name].site if self.name in nodes else self.request.site
        near = (member.name for member in self.members if nodes[member.name].site == site)
        wanted = self.request.source or next(near, self.members[0].name)
        for member in self.members:
            if member.name == wanted:
                return member
        raise SetupError(f"--from {wanted}: {self.missing.get(wanted, 'there is no such node')}")

    @property
    def shells(self) -> dict[str, Shell]:
        others = {member.name: member.host.machine for member in self.members}
        return {"": self.session.local, **others, self.name: self.host.machine}


def inspect_for_addition(session: Session, request: AddRequest) -> Addition | None:
    """Inspect all hosts. Return None if the one to add is the cluster's primary."""
    cluster, status = session.configuration.cluster, session.daemon.status()
    if request.name is not None and not is_name(request.name):
        raise SetupError("--name: use up to 63 letters, digits, dots, underscores and hyphens")
    if status is not None:
        refuse_unless_leading(status)
    if cluster.transport == "local":
        raise SetupError(
            "`add` needs `transport: ssh`, and this cluster has `transport: local`, with which"
            " failoverd runs commands only on its own machine"
        )
    target = session.target_of(request.host) if request.host in cluster.nodes else request.host
    click.echo(f"Inspecting {listed(dict.fromkeys([request.host, *cluster.nodes]))} ...")
    hosts = session.inspect([target, *map(session.target_of, cluster.nodes)])
    host = hosts[target]
    if isinstance(host, SetupError):
        raise host
    name = _name_of(host, request.name, cluster, status)
    _require_valid_site(request.site, name, cluster)
    if status is not None and name == status["primary"]:
        click.echo(f"Nothing was changed: {request.host} is already the primary, as node {name}.")
        return None
    members, missing = running_members(session, hosts, status, but=name)
    for member in members:
        if member.host.host_keys == host.host_keys and member.host.addresses == host.addresses:
            raise SetupError(f"{request.host} is already the host of the node {member.name}.")
    return Addition(session, request, name, host, members, missing, status)


def _require_valid_site(site: str | None, name: str, cluster: Cluster) -> None:
    sites = sorted({node.site for node in cluster.nodes.values() if node.site})
    if name in cluster.nodes and site not in (None, cluster.nodes[name].site):
        raise SetupError(f"{name} is already in the cluster. Change its site in the configuration.")
    if site is not None and not (sites and is_name(site)):
        raise SetupError("--site: expected a simple name, in a cluster whose nodes have sites")
    if sites and site is None and name not in cluster.nodes:
        raise SetupError(f"the nodes have sites ({listed(sites)}). Add: --site SITE")


def _name_of(host: Found, wanted: str | None, cluster: Cluster, status: Status | None) -> str:
    """Choose the new node's name. A host that is already configured keeps its name."""
    addresses = {host.target, *known_addresses(host)} - {"127.0.0.1", "::1"}
    for name, node in cluster.nodes.items():
        if node.host in addresses and wanted not in (None, name):
            raise SetupError(
                f"{host.target} is already in the cluster as the node {name}. Leave out --name."
            )
        if node.host in addresses:
            return name
    if wanted in cluster.nodes:
        raise SetupError(
            f"there is already a node {wanted} at {cluster.nodes[wanted].host}. Choose another"
            f" --name, or remove that node first: failoverd remove {wanted}"
        )
    system = status and status["system_identifier"]
    own = [s for s in host.servers if s.sql and system in (None, s.sql["system_identifier"])]
    return wanted or free_name(host, own[0] if own else None, list(cluster.nodes))

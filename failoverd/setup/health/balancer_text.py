"""Says how to configure a load balancer for a cluster, and what to change in it later."""

import ipaddress
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field

from failoverd.config.models import Cluster
from failoverd.config.policy import node_settings
from failoverd.setup.health.balancer import EVERY_ADDRESS
from failoverd.setup.hosts.findings import Found, Member
from failoverd.setup.steps.step_kinds import Kind
from failoverd.setup.steps.steps import Step
from failoverd.text import listed

CHECK_TIMING = "inter 500ms fastinter 200ms downinter 250ms fall 6 rise 1"
"""How often HAProxy checks a node, and how many results change its state.

One pass admits a new primary, because it passes only once failoverd has confirmed it. Removing a
node ends its sessions, so that takes six failures. They take 1 s if the node says no, and over 3 s
if packets are lost, because `inter` is also the timeout for connecting. `timeout check` keeps a
slow answer from counting as a failure.
"""

COSTLY_CHECK_TIMING = "inter 1s downinter 1s"
"""What differs for a host that starts a service for each check."""

_SECTION = """\
listen postgres_{name}
    # With SELinux, run on this host: setsebool -P haproxy_connect_any 1
    bind *:5432
    mode tcp
    timeout connect 500ms
    timeout check 5s
    timeout client 24h
    timeout server 24h
    retries 9
    option redispatch 1
    option clitcpka
    option httpchk OPTIONS /primary
    default-server {timing} on-marked-down shutdown-sessions"""
"""The name has a prefix, because the haproxy.cfg that Red Hat ships has a proxy named `main`.

A connection that is still being opened outlives the removal of its node. Short attempts, each of
which chooses the node anew, take it to the new primary, and together last through a cut of 5 s.

PostgreSQL's keepalives reach only HAProxy. Without `clitcpka`, a client whose host is lost would
keep its session and its locks until `timeout client`.
"""


@dataclass(frozen=True, slots=True)
class Check:
    """Where a load balancer asks for a node's role."""

    port: int
    address: str = ""
    """The address, if it is not that of the node's server."""
    is_costly: bool = field(default=False, compare=False)


def check_on(host: Found, listens_on: str) -> Check:
    """Return the check for a responder that listens on this [ADDRESS:]PORT."""
    address, _, port = listens_on.rpartition(":")
    address = address.strip("[]")
    # Behind NAT, the login's own address is reached under the node's. A loopback address would
    # make the balancer ask its own host about every node.
    is_usual = address in (*EVERY_ADDRESS, host.machine.own_address) or _is_loopback(address)
    return Check(int(port), "" if is_usual else address, is_costly=not host.python)


def _is_loopback(address: str) -> bool:
    try:
        return ipaddress.ip_address(address).is_loopback
    except ValueError:
        return False


def planned_checks(plan: Sequence[Step], servers: Sequence[Member]) -> dict[str, Check]:
    """Return the check of each node on which the plan installs the responder."""
    hosts = {member.name: member.host for member in servers}
    return {
        step.node: check_on(hosts[step.node], step.arguments["address"])
        for step in plan
        if step.kind is Kind.HEALTH_RESPONDER
    }


def server_line(cluster: Cluster, node: str, check: Check) -> str:
    host, port = _bracketed(cluster.nodes[node].host), node_settings(cluster, node).postgres.port
    address = f" addr {_bracketed(check.address)}" if check.address else ""
    timing = f" {COSTLY_CHECK_TIMING}" if check.is_costly else ""
    return f"    server {node} {host}:{port} check{address} port {check.port}{timing}"


def _bracketed(host: str) -> str:
    return f"[{host}]" if ":" in host else host


def haproxy_section(name: str, cluster: Cluster, checks: Mapping[str, Check]) -> str:
    """Return a section that works alone, or at the end of an existing haproxy.cfg.

    A node that `checks` lacks gets the first one's port, as it does from `failoverd add`.
    """
    usual = Check(next(iter(checks.values())).port)
    servers = (server_line(cluster, node, checks.get(node, usual)) for node in cluster.nodes)
    return "\n".join([_SECTION.format(name=name, timing=CHECK_TIMING), *servers])


def setup_advice(name: str, cluster: Cluster, checks: Mapping[str, Check]) -> str:
    return (
        "\nAdd this to haproxy.cfg, and admit HAProxy's host in pg_hba.conf"
        f" (docs/load-balancers.md):\n{haproxy_section(name, cluster, checks)}"
    )


def is_balanced(cluster: Cluster, primary: Member) -> bool:
    return bool(primary.host.health_address or cluster.health_checks)


def addition_advice(cluster: Cluster, node: str, host: Found, primary: Member) -> Iterator[str]:
    """Yield what a load balancer needs in order to reach a new node, if the cluster has one."""
    served = cluster.health_checks
    if primary.host.health_address:
        usual_port = primary.host.health_address.rpartition(":")[2]
        check = check_on(host, host.health_address or usual_port)
    elif served is None:
        return
    elif node in served.ports:
        address = host.machine.seen_from if served.listen in EVERY_ADDRESS else served.listen
        check = Check(served.ports[node], address)
    else:
        yield f"Give {node} a port in health_checks.ports, and add it to your load balancer."
        return
    yield f"Your load balancer must list {node}. If HAProxy lacks this line, add it and reload:"
    yield server_line(cluster, node, check)


def removal_advice(node: str) -> str:
    return (
        f"Remove {node} from your load balancer. For HAProxy, delete each `server {node}` line and"
        " reload it."
    )


def moved_check_warnings(checks: Mapping[str, Check], servers: Sequence[Member]) -> Iterator[str]:
    """Yield a warning if a responder will no longer answer where a load balancer asks it."""
    if moved := [
        member.name
        for member in servers
        if member.name in checks and member.host.health_address
        if checks[member.name] != check_on(member.host, member.host.health_address)
    ]:
        yield (
            f"WARNING: the health checks of {listed(moved)} move to another port or address. Your"
            " load balancer will refuse connections until it has the new configuration."
        )


def undo_warning(ports: Sequence[int], primaries: Sequence[str]) -> str:
    return (
        "WARNING: your load balancer will refuse all connections, because its checks on port"
        f" {listed(map(str, ports))} will fail.\nFirst point it at"
        f" {listed(primaries, 'the primary')} alone, and turn its health checks off."
    )

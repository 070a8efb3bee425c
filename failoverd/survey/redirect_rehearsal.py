"""Check, without changing anything, whether applications could be redirected to each node."""

import asyncio
from collections.abc import Awaitable, Collection, Iterator, Mapping

from failoverd.core.facts.addresses import canonical_address, is_name
from failoverd.core.facts.cluster import HOST_PROGRAM
from failoverd.core.facts.values import NodeName, TargetName
from failoverd.core.readiness.end_to_end import Reach, RedirectProblem
from failoverd.core.readiness.fixes import alter_system, as_root, here
from failoverd.core.readiness.neighbor_checks import networkd_problem
from failoverd.core.readiness.timeouts import TIMEOUT_FIX
from failoverd.effects.context import EffectContext, RedirectAttempt, RedirectFailed
from failoverd.effects.redirect.command import CommandTarget
from failoverd.effects.redirect.dns import DnsName
from failoverd.effects.redirect.haproxy import Haproxy
from failoverd.effects.redirect.pgbouncer import PgBouncer
from failoverd.effects.redirect.virtual_ip import VirtualIp
from failoverd.survey.arrival import monitoring_login, shown
from failoverd.survey.redirect_verification import LIMIT_S, connect_through
from failoverd.text import listed, shell_word
from failoverd.transport import dns
from failoverd.transport.addresses import resolve
from failoverd.transport.haproxy import ask
from failoverd.transport.host import HostAnswer

Problems = list[RedirectProblem]

TRANSFER_S = 2.0
"""How long a secondary name server gets to catch up with the zone before it counts as lagging."""


async def rehearse_redirect(
    name: TargetName, nodes: Collection[NodeName], context: EffectContext
) -> tuple[RedirectProblem, ...]:
    """Return the problems that would keep a redirect target from sending clients to these nodes.

    A redirect target is a proxy, a virtual IP or a DNS name. A target or host that is unreachable
    is not reported here, because other checks do that.
    """
    target = context.targets[name]
    attempt = RedirectAttempt(name, context, target.timeout_s)
    steps: list[Awaitable[Problems]] = []
    match target:
        case VirtualIp():
            holders = filter(target.can_be_on, nodes)
            steps = [_virtual_ip_problems_on(node, target, attempt) for node in holders]
        case DnsName():
            steps = [_update_permission(target), _lagging_name_servers(target)]
            steps += [_address_problems(node, target.addresses, context) for node in nodes]
        case Haproxy():
            steps = [_haproxy_level(target, attempt), _haproxy_servers(target, nodes, attempt)]
            moved = nodes if target.config.server else ()
            steps += [_address_problems(node, target.addresses, context) for node in moved]
        case PgBouncer():
            steps = [_address_problems(node, target.addresses, context) for node in nodes]
        case CommandTarget():
            pass  # Any run of the command may redirect applications.
        case _:
            pass
    results = await asyncio.gather(*map(_ignore_unreachable, steps))
    return tuple(problem for problems in results for problem in problems)


async def _ignore_unreachable(step: Awaitable[Problems]) -> Problems:
    try:
        async with asyncio.timeout(LIMIT_S):
            return await step
    except TimeoutError:
        return [_timed_out(None)]
    except OSError, RedirectFailed, dns.DnsFailed:
        return []


def _timed_out(node: NodeName | None) -> RedirectProblem:
    sentence = "a test of a future redirect timed out"
    return RedirectProblem(sentence, (TIMEOUT_FIX,), node, is_certain=False, timed_out=True)


async def _address_problems(
    node: NodeName, addresses: Mapping[NodeName, tuple[str, int]], context: EffectContext
) -> Problems:
    """Check that the address to which a proxy or DNS name would send clients reaches this node."""
    endpoint = addresses[node]
    if endpoint[0] == context.nodes[node].address.host:
        return []  # Every poll tests this address.
    result = await connect_through(endpoint, [monitoring_login(node, context)], node, context)
    if result.reach is not Reach.FAILED:
        return [_timed_out(node)] if result.timed_out else []
    fix = here(f"correct the target's `addresses`, or listen_addresses on {node}")
    return [RedirectProblem(result.detail, (fix,), node)]


async def _virtual_ip_problems_on(
    node: NodeName, target: VirtualIp, attempt: RedirectAttempt
) -> Problems:
    answer = await target.inspect(node, attempt)
    return (
        [_timed_out(node)] if answer.timed_out else list(virtual_ip_problems(node, target, answer))
    )


def virtual_ip_problems(
    node: NodeName, target: VirtualIp, answer: HostAnswer
) -> Iterator[RedirectProblem]:
    """Yield the reasons why a node's host could not take over the virtual IP, from its reply."""
    address, interface = target.config.address.partition("/")[0], target.interface_of(node)
    if answer.code == HOST_PROGRAM:
        fix = here("failoverd setup", "this updates the host program")
        refusal = f"the host program does not accept {address} ({answer.field('reason')})"
        yield RedirectProblem(refusal, (fix,), node)
    elif not answer.done and answer.field("reason"):
        fix = here("prepare the host for the virtual IP (docs/redirect.md#a-virtual-ip)")
        yield RedirectProblem(answer.field("reason"), (fix,), node)
    if answer.field("listens") == "no":
        yield RedirectProblem(
            f"PostgreSQL on {node} would not answer at {address}: it listens only on addresses"
            " that are in listen_addresses and existed on its host at startup",
            (alter_system(node, "listen_addresses", "'*'", restart=True),),
            node,
        )
    if denied := answer.fields.get("denied"):
        fix = here(f"add the sudo rules on {node} (docs/redirect.md#a-virtual-ip)")
        yield RedirectProblem(f"sudo does not allow {listed(denied)}", (fix,), node)
    network_file, setting = answer.field("network_file"), answer.field("keep_configuration")
    if problem := networkd_problem(node, network_file, setting):
        yield problem
    if others := answer.fields.get("endangered"):
        setting = shell_word(f"net/ipv4/conf/{interface}/promote_secondaries=1")
        file = "/etc/sysctl.d/90-failoverd.conf"
        can_restore = answer.field("can_restore") == "yes"
        consequence = (
            "a failover would remove those addresses briefly"
            if can_restore
            else "failoverd would not move the virtual IP"
        )
        yield RedirectProblem(
            f"Linux would remove {listed(others)} from {interface} together with {address},"
            f" because promote_secondaries is off, so {consequence}",
            (as_root(node, f"echo {setting} >> {file} && sysctl -p {file}"),),
            node,
            is_certain=not can_restore,
        )


async def _update_permission(target: DnsName) -> Problems:
    refusal = await dns.update_refusal(target.config)
    fix = here("check the key and the zone's update policy (docs/redirect.md#dns)")
    return [RedirectProblem(refusal, (fix,))] if refusal else []


async def _lagging_name_servers(target: DnsName) -> Problems:
    """Report the secondary name servers whose copy of the DNS zone is out of date.

    Such a server may keep returning the old primary's address after a failover.
    """
    zone = target.config
    newest, servers = await asyncio.gather(dns.serial(zone), dns.name_servers(zone))

    async def lag_of(server: dns.NameServer) -> Problems:
        serial = await dns.serial(server.view_of(zone))
        if dns.is_older(serial, newest):
            await asyncio.sleep(TRANSFER_S)
            serial = await dns.serial(server.view_of(zone))
        if not dns.is_older(serial, newest):
            return []
        sentence = (
            f"{server} has version {serial} of the zone, while {zone.server} has {newest}: the"
            " first name server is out of date, so it may keep the old primary's address after a"
            " failover"
        )
        fix = here(
            f"make {zone.server} send NOTIFY to that name server, and allow zone transfers to it"
        )
        return [RedirectProblem(sentence, (fix,), is_certain=False)]

    results = await asyncio.gather(*(_ignore_unreachable(lag_of(server)) for server in servers))
    return [problem for problems in results for problem in problems]


async def _haproxy_level(target: Haproxy, attempt: RedirectAttempt) -> Problems:
    level = (await attempt.ran("show cli level", ask(target.config, ["show cli level"]))).strip()
    if level not in ("user", "operator"):
        return []
    fix = here("add `level admin` to HAProxy's `stats socket`")
    return [
        RedirectProblem(
            f"HAProxy's socket has level {level}, which does not allow changing the state of"
            " servers",
            (fix,),
        )
    ]


async def _haproxy_servers(
    target: Haproxy, nodes: Collection[NodeName], attempt: RedirectAttempt
) -> Problems:
    """Check that each node's server entry in the HAProxy backend has that node's address.

    HAProxy may reach the nodes over another network. An unexpected address is therefore reported
    only if it belongs to another node, or if the entry of some other node does have the expected
    address.
    """
    if target.config.server:
        return []
    servers, context = await target.listed_servers(attempt), attempt.context
    actual = {node: servers[name].address for node, name in target.servers.items()}

    async def is_as_configured(node: NodeName) -> bool:
        (host, port), (ip, actual_port) = target.addresses[node], actual[node]
        if is_name(ip) or not actual_port:  # HAProxy has not resolved it, or maps the port.
            return True
        return port == actual_port and canonical_address(ip) in await resolve(host, LIMIT_S)

    expected = await asyncio.gather(*map(is_as_configured, nodes))

    def check(node: NodeName) -> Problems:
        sentence = (
            f"HAProxy's server {target.servers[node]} is at {shown(actual[node])}, but the node"
            f" {node} is at {shown(target.addresses[node])}"
        )
        fix = here(f"correct that server in HAProxy, or set `addresses` for {node}")
        is_other_node = any(
            other != node and (connection.is_at(*actual[node]) or actual[other] == actual[node])
            for other, connection in context.nodes.items()
        )
        if not (is_other_node or any(expected)):
            return []
        return [RedirectProblem(sentence, (fix,), node, is_certain=is_other_node)]

    odd = [node for node, is_expected in zip(nodes, expected, strict=True) if not is_expected]
    return [problem for node in odd for problem in check(node)]

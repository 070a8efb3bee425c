"""Verify that applications reach the primary, by connecting through each proxy or address."""

import asyncio
from collections.abc import Sequence
from dataclasses import replace

from failoverd.core.facts.addresses import canonical_address
from failoverd.core.facts.cluster import SPOKE, Outcome
from failoverd.core.facts.encryption import CHANNEL_BINDING
from failoverd.core.facts.values import NodeName, TargetName
from failoverd.core.readiness.end_to_end import Reach, Verification, worst_of
from failoverd.effects.context import EffectContext
from failoverd.effects.redirect.command import CommandTarget
from failoverd.effects.redirect.dns import DnsName
from failoverd.effects.redirect.haproxy import Haproxy
from failoverd.effects.redirect.pgbouncer import PgBouncer
from failoverd.effects.redirect.virtual_ip import VirtualIp
from failoverd.survey.application import Application
from failoverd.survey.arrival import CONNECT_S, arrival, monitoring_login, shown, visit_node
from failoverd.text import listed
from failoverd.transport.application_connection import (
    ClientLogin,
    Visit,
    accepts_connections,
    visit,
)
from failoverd.transport.dns import DnsFailed, NameServer, addresses, name_servers

LIMIT_S = 6.5
"""The time limit for verifying one redirect target. It keeps `failoverd check` within 10 s."""

ACCEPT_S = 1.0

NO_ENDPOINT = Verification(Reach.UNVERIFIED, "the redirect target has no `endpoint` to connect to")


async def verify_target(
    name: TargetName, primary: NodeName, application: Application | None, context: EffectContext
) -> Verification:
    """Connect through a redirect target, and report whether that reaches the primary."""
    try:
        async with asyncio.timeout(LIMIT_S):
            return await _verify(name, primary, application, context)
    except TimeoutError:
        return Verification(
            Reach.UNVERIFIED, f"there was no answer within {LIMIT_S:g} s", timed_out=True
        )


async def _verify(
    name: TargetName, primary: NodeName, application: Application | None, context: EffectContext
) -> Verification:
    target, address = context.targets[name], context.nodes[primary].address
    own = monitoring_login(primary, context)
    logins = [own] if application is None else [own, application.direct_login(address.host)]
    match target:
        case VirtualIp():
            endpoint = target.config.address.partition("/")[0], address.port
            return await connect_through(endpoint, logins, primary, context)
        case DnsName():
            return await _verify_name(target, logins, primary, context)
        case PgBouncer():
            endpoint = _parse_endpoint(target.config.endpoint) or (
                target.config.host,
                target.config.port,
            )
            logins = _pooler_logins(target, endpoint, own, application)
            return await connect_through(endpoint, logins, primary, context, may_queue=True)
        case Haproxy() | CommandTarget() if configured := _parse_endpoint(target.config.endpoint):
            # Try the application's login first: pg_hba.conf sees the proxy's address, and is more
            # likely to allow that login from there.
            return await connect_through(configured, logins[::-1], primary, context)
        case _:
            return NO_ENDPOINT


def _parse_endpoint(endpoint: str | None) -> tuple[str, int] | None:
    if endpoint is None:
        return None
    host, _, port = endpoint.rpartition(":")
    return host.strip("[]"), int(port)


def _pooler_logins(
    pooler: PgBouncer, endpoint: tuple[str, int], own: ClientLogin, application: Application | None
) -> list[ClientLogin]:
    """Return the logins to try at PgBouncer, each for a database that failoverd redirects."""
    database = min(pooler.databases)
    if own.sslmode == CHANNEL_BINDING:  # PgBouncer ends the TLS session, and cannot bind to it.
        sslmode = "require" if pooler.config.sslmode == "require" else "prefer"
        own = replace(own, sslmode=sslmode, sslrootcert=None, allows_clear_text=False)
    logins = [replace(own, database=database, certificate_name=endpoint[0])]
    if application is None:
        return logins
    login = application.login
    is_redirected = login.database in pooler.databases
    return [login if is_redirected else replace(login, database=database), *logins]


async def connect_through(
    endpoint: tuple[str, int],
    logins: Sequence[ClientLogin],
    node: NodeName,
    context: EffectContext,
    *,
    may_queue: bool = False,
) -> Verification:
    """Connect to a proxy or other endpoint, and report whether that reaches the given node.

    The logins are tried in order until one is accepted. An endpoint that accepts the connection and
    then stays silent has failed, because HAProxy behaves like that while it retries a dead server.
    With `may_queue`, silence is not a failure, because a pooler may be queueing clients.
    """
    result, direct = await asyncio.gather(
        _log_in(endpoint, logins, node), visit_node(node, context)
    )
    is_silent = result.outcome is Outcome.TIMED_OUT and result.started_us is None
    if is_silent and direct.ok and not may_queue and await accepts_connections(endpoint, ACCEPT_S):
        detail = f"a connection to {shown(endpoint)} reaches no server within {CONNECT_S:g} s"
        return Verification(Reach.FAILED, detail)
    verification = arrival(f"a connection to {shown(endpoint)}", result, direct, node, context)
    if result.started_us is None and result.outcome in SPOKE and len(logins) == 1:
        hint = "to test with another login, add an `application` section"
        return replace(verification, detail=f"{verification.detail} ({hint})")
    return verification


async def _log_in(
    endpoint: tuple[str, int], logins: Sequence[ClientLogin], node: NodeName
) -> Visit:
    result = await visit(endpoint, logins[0], CONNECT_S, primary=node)
    is_rejected = not result.ok and result.outcome in (*SPOKE, Outcome.OUR_FAULT)
    return await _log_in(endpoint, logins[1:], node) if is_rejected and logins[1:] else result


async def _verify_name(
    target: DnsName, logins: Sequence[ClientLogin], primary: NodeName, context: EffectContext
) -> Verification:
    """Check that each name server returns the primary's address, and connect to that address.

    No other address is connected to, so a wrong DNS record never receives a password.
    """
    endpoint = target.addresses[primary]
    connection, answers = await asyncio.gather(
        connect_through(endpoint, logins, primary, context), _ask_name_servers(target, primary)
    )
    return worst_of([*answers, connection])


async def _ask_name_servers(target: DnsName, primary: NodeName) -> list[Verification]:
    zone, wanted = target.config, canonical_address(target.addresses[primary][0])

    async def ask(server: NameServer) -> Verification:
        try:
            records = [canonical_address(ip) for ip in await addresses(server.view_of(zone))]
        except DnsFailed as error:
            return Verification(Reach.UNVERIFIED, f"{server} cannot be queried: {error}")
        if records == [wanted]:
            return Verification(Reach.VERIFIED, f"{server} returns {wanted}")
        returned = listed(records, "no address")
        return Verification(Reach.FAILED, f"{server} returns {returned}, not {primary}'s {wanted}")

    try:
        servers = await name_servers(zone)
    except DnsFailed as error:
        return [Verification(Reach.UNVERIFIED, f"the zone's name servers are unknown: {error}")]
    return await asyncio.gather(*map(ask, servers))

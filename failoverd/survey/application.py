"""Test the application's own login and query, on each node and through its usual endpoint.

Both come from the `application` section of the configuration.
"""

import asyncio
from collections.abc import Collection
from dataclasses import dataclass, replace

from failoverd.config import models as section
from failoverd.config.connection_string import parse_connection_string, pooled_database
from failoverd.config.encryption import Stage
from failoverd.config.files import reveal
from failoverd.core.facts.cluster import SPOKE
from failoverd.core.facts.values import NodeName
from failoverd.core.readiness.end_to_end import Reach, Verification
from failoverd.effects.context import EffectContext
from failoverd.survey.arrival import arrival, shown, visit_node
from failoverd.transport.application_connection import ClientLogin, Visit, visit


@dataclass(frozen=True, slots=True)
class Application:
    """How a cluster's application connects, and a query that shows that it can work."""

    config: section.Application
    endpoints: tuple[tuple[str, int], ...]
    skips_standbys: bool
    login: ClientLogin
    direct_database: str
    """The name of the application's database on the PostgreSQL servers themselves.

    It can differ from the name in the connection string, which may be an alias in PgBouncer.
    """

    def login_at(self, endpoint: tuple[str, int]) -> ClientLogin:
        """Return the application's login for one of the hosts in its connection string."""
        return replace(self.login, certificate_name=endpoint[0])

    def direct_login(self, host: str) -> ClientLogin:
        """Return the application's login for connecting straight to a server, bypassing any pooler.

        If the connection string has one host, clients expect that name in every node's TLS
        certificate. If it has several, they expect each node's own name.
        """
        name = self.login.certificate_name if len(self.endpoints) == 1 else host
        return replace(self.login, database=self.direct_database, certificate_name=name)


def application_of(cluster: section.Cluster, stage: Stage = Stage.NEW) -> Application | None:
    """Build the cluster's application from its configuration, or return None if it has none."""
    config = cluster.application
    if config is None:
        return None
    parsed, secret = parse_connection_string(config.connection), config.password
    login = ClientLogin(
        parsed.user, parsed.database, lambda: None if secret is None else reveal(secret),
        parsed.endpoints[0][0], parsed.sslmode, parsed.sslrootcert, parsed.sslcert, parsed.sslkey,
        parsed.options, allows_clear_text=parsed.has_sslmode or stage is Stage.INHERITED,
    )  # fmt: skip
    real_names = (
        pooled_database(parsed.database, target.pgbouncer.databases[parsed.database])
        for target in cluster.redirect
        if target.pgbouncer is not None and parsed.database in target.pgbouncer.databases
    )
    direct_database = next(real_names, parsed.database)
    return Application(config, parsed.endpoints, parsed.skips_standbys, login, direct_database)


async def verify_application(
    application: Application, primary: NodeName, context: EffectContext
) -> Verification:
    """Connect with the application's connection string, and run its query on the primary."""
    config, endpoints = application.config, application.endpoints
    direct, *visits = await asyncio.gather(
        visit_node(primary, context),
        *(
            visit(at, application.login_at(at), config.timeout, config.query, primary=primary)
            for at in endpoints
        ),
    )
    subject, errors = f"the application's connection as {application.login.user}", []
    for endpoint, result in zip(endpoints, visits, strict=True):
        if result.started_us is None:
            errors.append(f"{subject} to {shown(endpoint)} fails: {result.error}")
        elif result.in_recovery and application.skips_standbys:
            errors.append(f"{shown(endpoint)} leads to a standby, not to the primary")
        else:
            arrived = arrival(f"{subject} to {shown(endpoint)}", result, direct, primary, context)
            if arrived.reach is Reach.FAILED:
                return arrived
            if not result.ok:
                return Verification(Reach.FAILED, f"the application's query fails: {result.error}")
            return replace(arrived, detail=f"{arrived.detail}, and the application's query works")
    return Verification(Reach.FAILED, "; ".join(errors))


async def login_errors(
    application: Application, nodes: Collection[NodeName], context: EffectContext
) -> dict[NodeName, str]:
    """Try the application's login and query directly on each node. Return the errors by node.

    A node whose server is down is left out, because other checks report that.
    """

    async def attempt(node: NodeName) -> Visit:
        address, config = context.nodes[node].address, application.config
        login = application.direct_login(address.host)
        return await visit((address.host, address.port), login, config.timeout, config.query)

    results = zip(nodes, await asyncio.gather(*map(attempt, nodes)), strict=True)
    return {
        node: result.error
        for node, result in results
        if result.outcome in SPOKE or context.view.report(node).server is not None
    }

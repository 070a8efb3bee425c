"""Tries each login as it will be after the conversion, so that setup's marker breaks none."""

import asyncio
import contextlib
import functools
import shlex
from collections.abc import Iterator, Sequence
from dataclasses import replace

from failoverd.config.encryption import Stage, binds_channel
from failoverd.config.files import SecretMissing, reveal
from failoverd.config.models import Cluster
from failoverd.config.policy import node_settings, password_file
from failoverd.core.facts.cluster import Outcome
from failoverd.core.facts.encryption import CHANNEL_BINDING, UNPROVEN
from failoverd.core.facts.values import NodeName
from failoverd.daemon.connections import nodes_of, redirect_targets
from failoverd.effects.conninfo import BINDING, write_conninfo
from failoverd.effects.redirect.pgbouncer import PgBouncer
from failoverd.setup.hosts.findings import Member
from failoverd.setup.hosts.shell import in_parallel
from failoverd.setup.planning.plan import Secrets
from failoverd.survey.application import application_of
from failoverd.survey.keeper_login import try_keeper_login
from failoverd.text import on_one_line, visible
from failoverd.transport.application_connection import ClientLogin, visit

LOGIN_S = 5
PAUSES_S = (0, 1, 3)
"""The pauses before each round of trials. A standby may still have to replay a new password."""

_REMEDY = (
    "It needs a SCRAM password, no pooler in between, and scram-sha-256 in the first rule of"
    " pg_hba.conf that matches it."
)


def failing_logins(
    name: str, cluster: Cluster, members: Sequence[Member], secrets: Secrets
) -> list[str]:
    """Return a sentence, with its remedy, for each login that the conversion would break."""
    password = secrets.replication_password
    if not password and cluster.replication.password is not None:
        with contextlib.suppress(SecretMissing):
            password = reveal(cluster.replication.password)

    async def try_all() -> list[str]:
        failures: list[str] = []
        for pause_s in PAUSES_S:
            await asyncio.sleep(pause_s)
            from_host = functools.partial(_between_nodes, cluster, members, password)
            between_nodes = await asyncio.to_thread(in_parallel, from_host, members)
            failures = [
                *await _from_this_host(name, cluster, members, secrets),
                *await _in_clear_text(cluster),
                *(failure for failures in between_nodes for failure in failures),
            ]
            if not failures:
                break
        return failures

    return asyncio.run(try_all())


def _failure(user: str, source: str, node: str, error: str) -> str:
    reason = visible(on_one_line(error)).rstrip(".")
    return f"The verified login of {user} from {source} to {node} fails: {reason}. {_REMEDY}"


async def _from_this_host(
    name: str, cluster: Cluster, members: Sequence[Member], secrets: Secrets
) -> list[str]:
    """Try the logins of the daemon and of the keeper."""
    failures, nodes = [], nodes_of(name, cluster, stage=Stage.CONVERTED)
    for node in (nodes[NodeName(member.name)] for member in members):
        at, role = node.address, node.replication
        if at.sslmode == CHANNEL_BINDING:
            login = ClientLogin(at.user, at.database, at.password, at.host, at.sslmode)
            sql = node_settings(cluster, node.name).sql
            if secrets.password and password_file(sql) == password_file(cluster.sql):
                login = replace(login, password=lambda: secrets.password)  # It was read as root.
            if not (result := await visit((at.host, at.port), login, LOGIN_S)).ok:
                failures.append(_failure(at.user, "this host", node.name, result.error))
        has_keeper = cluster.keeper is not None and role and role.sslmode == CHANNEL_BINDING
        password = secrets.replication_password
        if has_keeper and (error := await try_keeper_login(node, LOGIN_S, password)) != "":
            user = cluster.replication.user
            failures.append(_failure(user, "this host", node.name, error or "there is no answer"))
    return failures


def _between_nodes(
    cluster: Cluster, members: Sequence[Member], password: str, source: Member
) -> list[str]:
    """Try the logins with which a node would stream from each other node, and be rewound."""
    role, failures = cluster.replication, []
    if not (password and role.user and binds_channel(role)):
        return []
    psql = shlex.quote(f"{source.server.bin_dir}/psql")
    for target in (member for member in members if member is not source):
        settings = node_settings(cluster, target.name)
        options = {
            "host": settings.replication_host or settings.host, "port": str(target.server.port),
            "user": role.user, "dbname": role.database, "connect_timeout": str(LOGIN_S), **BINDING,
        }  # fmt: skip
        commands = (
            f"{psql} -XAtw -d {shlex.quote(write_conninfo({**options, **kind}))} -c 'SHOW ssl'"
            for kind in ({}, {"replication": "true"})
        )
        script = f"export PGPASSWORD={shlex.quote(password)}\n{' && '.join(commands)}\n"
        if (result := source.host.machine.run(script)).status != 0:
            failures.append(_failure(role.user, source.name, target.name, result.complaint))
    return failures


async def _in_clear_text(cluster: Cluster) -> list[str]:
    """Try the logins that cannot use channel binding, but will no longer send their password."""
    failures = []
    for subject, endpoint, login in _other_logins(cluster):
        if not login.allows_clear_text:
            result = await visit(endpoint, login, LOGIN_S)
            if result.outcome is Outcome.OUR_FAULT:  # The server's request tells enough.
                result = await visit(endpoint, replace(login, password=lambda: None), LOGIN_S)
            if result.code == UNPROVEN:
                failures.append(f"The login {subject} fails: {result.error}.")
    return list(dict.fromkeys(failures))


def _other_logins(cluster: Cluster) -> Iterator[tuple[str, tuple[str, int], ClientLogin]]:
    for name, target in redirect_targets(cluster, Stage.CONVERTED).items():
        if isinstance(target, PgBouncer):
            at = target.admin
            login = ClientLogin(
                at.user, at.database, at.password, at.host, allows_clear_text=at.allows_clear_text
            )
            yield f"to the admin console of {name}", (at.host, at.port), login
    if application := application_of(cluster, Stage.CONVERTED):
        subject = "of the section `application`"
        for endpoint in application.endpoints:
            yield subject, endpoint, application.login_at(endpoint)
        for node in cluster.nodes:
            settings = node_settings(cluster, node)
            endpoint = settings.host, settings.postgres.port
            yield subject, endpoint, application.direct_login(settings.host)

"""Write the record with which the primary's host asks its peers (host_program/watcher/lease.sh)."""

import hashlib
import secrets
from collections.abc import Collection, Mapping

from failoverd.config.conninfo import NotUnderstood
from failoverd.config.files import SecretMissing
from failoverd.core.facts.reserved_names import MARKER_SLOT, TRIAL_LOGIN_NAME
from failoverd.core.facts.values import NodeName, Timeline
from failoverd.core.state.effects import WriteRecord
from failoverd.core.state.results import RecordWritten
from failoverd.effects.attempt import Attempt, NotDone
from failoverd.effects.conninfo import passfile_line, write_conninfo
from failoverd.effects.context import EffectContext, Node
from failoverd.effects.freeze import read_login
from failoverd.effects.logins import OTHER_SECRETS, follow_login, role_logins
from failoverd.text import listed
from failoverd.transport.addresses import last_address

_SALT = secrets.token_bytes(16)
"""This keeps a stamp from revealing the password, and makes a new daemon write the record anew."""


def login_stamp(nodes: Mapping[NodeName, Node]) -> str | None:
    """Return a value that changes with the replication login or the address of any node.

    Return None if the password cannot be read now.
    """
    try:
        logins = [
            (dict(role_logins(node.replication, node)[0].options) if node.replication else None,
             node.upstream_host, last_address(node.upstream_host), node.address.port,
             node.address.user, dict(node.arguments))
            for _, node in sorted(nodes.items())
        ]  # fmt: skip
    except SecretMissing:
        return None
    return hashlib.sha256(_SALT + repr(logins).encode()).hexdigest()[:12]


async def write_record(effect: WriteRecord, context: EffectContext) -> RecordWritten:
    """Store the primary's timeline and peers on its host, and drop its leftover markers."""
    attempt = Attempt(context, effect.node, "not_recorded", effect.epoch)
    arguments = await record_arguments(attempt, effect.timeline, effect.peers)
    if effect.restarts:
        arguments["restarts"] = "yes"
    server = context.view.server(effect.node)
    if server is None or server.markers:
        arguments["slots"] = MARKER_SLOT
    attempt.done(await attempt.act_now("record", context.limits.freeze_s, **arguments))
    peers = listed(sorted(effect.peers), "no other node")
    return RecordWritten(
        attempt.evidence(f"Noted on {effect.node} that it is the primary of {peers}")
    )


async def record_arguments(
    attempt: Attempt, timeline: Timeline, peers: Collection[NodeName]
) -> dict[str, str]:
    """Return the record as arguments of the host program. Raises NotDone without a login."""
    lines, secret = [], ""
    for name, login in (await _peer_logins(attempt, peers)).items():
        options = {**login, "application_name": TRIAL_LOGIN_NAME, "connect_timeout": "2"}
        secret = options.pop("password", "")
        for option in (*OTHER_SECRETS, "dbname", "replication", "options", "hostaddr"):
            options.pop(option, None)
        conninfo = write_conninfo(options) + _fallback_suffix(options["host"])
        lines.append(f"{name} {conninfo}".replace("\n", " "))
    return {
        "timeline": str(timeline),
        "peers": "\n".join(lines),
        "role": attempt.node.address.user,
        "secret_passfile": secret and passfile_line(secret),
    }


def _fallback_suffix(host: str) -> str:
    """Append a name's last known address to a connection string, without putting it into effect.

    The last `hostaddr` cancels the first, so that libpq uses the name. The watcher turns to the
    address only if the name does not resolve (host_program/watcher/vouch.sh).
    """
    address = last_address(host)
    return address and f" hostaddr={address} host={host} hostaddr=''"


async def _peer_logins(
    attempt: Attempt, peers: Collection[NodeName]
) -> dict[NodeName, Mapping[str, str]]:
    """Return the replication login for each peer: the configured role, or else a standby's own."""
    if not attempt.context.nodes.keys() >= set(peers):
        raise attempt.not_done("the list of nodes has changed")
    nodes, role = [attempt.context.nodes[name] for name in sorted(peers)], attempt.node.replication
    if role is None:
        own = await _login_of_a_standby(attempt, nodes) if nodes else {}
        return {node.name: follow_login(own, node).options for node in nodes}
    try:
        return {node.name: role_logins(role, node)[0].options for node in nodes}
    except SecretMissing as error:
        raise attempt.not_done(str(error)) from None


async def _login_of_a_standby(attempt: Attempt, nodes: Collection[Node]) -> Mapping[str, str]:
    context = attempt.context
    for node in nodes:
        if not context.view.report(node.name).is_standby:
            continue
        try:
            # The standby's host list may be reordered, so only its credentials are taken.
            own = await read_login(attempt.at(node.name))
        except NotDone, NotUnderstood:
            continue
        if own:
            return {name: value for name, value in own.items() if name != "host"}
    raise attempt.not_done(
        "no replication login is known for the other nodes; set replication.user"
    )

"""Bring up to date what a probe has found to be outdated on a node (reconcile/derived.py)."""

from collections.abc import Awaitable, Callable, Mapping
from functools import partial

from failoverd.config.conninfo import NotUnderstood, parse_conninfo
from failoverd.config.files import SecretMissing
from failoverd.core.facts.derived import Derived
from failoverd.core.facts.subscriptions import Subscription
from failoverd.core.readiness.rehearsal_results import LoginOutcome, LoginPurpose
from failoverd.core.state.effects import Refresh
from failoverd.core.state.results import Refreshed
from failoverd.effects.attempt import Attempt
from failoverd.effects.conninfo import PASSFILE, passfile_line, write_conninfo
from failoverd.effects.context import EffectContext, Node
from failoverd.effects.credentials import try_credentials, try_login
from failoverd.effects.logins import TrialLogin
from failoverd.effects.repoint import CONNINFO, SLOT, follow, own_setting
from failoverd.text import listed, size, visible

LIMIT_S = 8.0


async def refresh(effect: Refresh, context: EffectContext) -> Refreshed:
    """Replace what is outdated. The host decides again, so this is safe to repeat."""
    attempt = Attempt(context, effect.node, "not_refreshed", effect.epoch)
    refreshes: dict[Derived, Callable[[Attempt], Awaitable[str]]] = {
        Derived.SLOT_LIMIT: _refresh_limit,
        Derived.PASSFILE: _refresh_passfile,
        Derived.WAL_SEGMENT: _switch_wal,
        Derived.SUBSCRIPTIONS: partial(_synchronize_subscriptions, effect.subscriptions),
        Derived.RESTORE_COMMAND: _correct_restore_command,
    }
    return Refreshed(attempt.evidence(await refreshes[effect.subject](attempt)))


def passfile_arguments(node: Node) -> dict[str, str]:
    """Return the arguments with which a host compares its password file, if there is a password."""
    return _passfile_arguments(node, _replication_password(node))


def _passfile_arguments(node: Node, secret: str) -> dict[str, str]:
    if node.replication is None or not secret:
        return {}
    return {"role": node.replication.user, "secret_passfile": passfile_line(secret)}


def _replication_password(node: Node) -> str:
    try:
        return (node.replication and node.replication_password(node.replication)) or ""
    except SecretMissing:
        return ""  # The check `rejoin_login` reports that.


async def _refresh_limit(attempt: Attempt) -> str:
    answer = attempt.done(await attempt.act_now("refresh_limit", LIMIT_S))
    if slots := answer.fields.get("released"):
        return (
            f"Terminated the WAL sender of the slot {listed(slots)} on {attempt.name}: it exceeded"
            " max_slot_wal_keep_size, and blocked a checkpoint"
        )
    if answer.field("verdict") == "removed":
        return (
            f"Removed failoverd's max_slot_wal_keep_size on {attempt.name}, because it overrode the"
            " one in the server's configuration files"
        )
    if (limit_mb := answer.number("slots_keep_mb")) is None:
        return f"max_slot_wal_keep_size on {attempt.name} was left as it is"
    return (
        f"Set max_slot_wal_keep_size on {attempt.name} to {size(limit_mb << 20)}, because the free"
        " space for WAL has changed"
    )


async def _refresh_passfile(attempt: Attempt) -> str:
    """Give a standby the new password, but only after its upstream has accepted it.

    An operator may replace failoverd's file before changing the role's password.
    """
    current = attempt.done(await attempt.ask("upstream", LIMIT_S))
    try:
        own = parse_conninfo(own_setting(CONNINFO, None, current))
    except NotUnderstood as error:
        raise attempt.not_done(str(error)) from None
    role = attempt.node.replication
    if role is not None and own.get("user") != role.user:
        return await _take_replication_role(attempt, own, own_setting(SLOT, None, current))
    secret = _replication_password(attempt.node)
    login = TrialLogin(LoginPurpose.RECONNECT, None, {**own, "password": secret})
    trial = await try_login(attempt, login)
    if trial is None or trial.outcome is not LoginOutcome.OK:
        why = "its host did not finish the trial" if trial is None else trial.error
        raise attempt.not_done(f"it cannot log in with the new replication password ({why})")
    arguments = _passfile_arguments(attempt.node, secret)
    answer = attempt.done(await attempt.act_now("refresh_passfile", LIMIT_S, **arguments))
    if answer.field("verdict") != "refreshed":
        return f"The password file of {attempt.name} was left as it is"
    return f"Stored the new replication password on {attempt.name}"


async def _take_replication_role(attempt: Attempt, own: Mapping[str, str], slot: str) -> str:
    """Replace the role of a standby whose password file, the only copy, has been deleted."""
    host, port = own.get("host"), own.get("port", "5432")
    nodes = attempt.context.nodes.values()
    upstream = next((n for n in nodes if port.isdecimal() and n.is_at(host, int(port))), None)
    credentials = upstream and await try_credentials(attempt, write_conninfo(own), upstream)
    if not (credentials and credentials.fallback):
        raise attempt.not_done(f"{PASSFILE} is missing, and its role could not be replaced")
    await follow(attempt, credentials.fallback, slot, None)
    return f"{PASSFILE} was missing, so {attempt.name} now logs in {credentials.note}"


async def _switch_wal(attempt: Attempt) -> str:
    attempt.done(await attempt.act_now("switch_wal", LIMIT_S))
    return f"{attempt.name} has left the WAL segment in which it was promoted"


async def _synchronize_subscriptions(
    subscriptions: tuple[Subscription, ...], attempt: Attempt
) -> str:
    names = {str(subscription.oid): visible(subscription.name) for subscription in subscriptions}
    oids = " ".join(names)
    answer = await attempt.act_now("synchronize_subscriptions", LIMIT_S, subscriptions=oids)
    changed_oids = attempt.done(answer).fields.get("changed", ())
    if not (changed := [name for oid, name in names.items() if oid in changed_oids]):
        return f"The subscriptions of {attempt.name} were left as they are"
    return (
        f"Set synchronous_commit = on for the subscription{'s' * (len(changed) > 1)}"
        f" {listed(changed)} on {attempt.name}, so that a failover loses no change"
    )


async def _correct_restore_command(attempt: Attempt) -> str:
    answer = attempt.done(await attempt.act_now("correct_restore_command", LIMIT_S))
    if answer.field("verdict") != "corrected":
        return f"The restore_command of {attempt.name} was left as it is"
    return (
        f"Removed Barman's option -P from the restore_command of {attempt.name}, because a standby"
        " could lose commits with it"
    )

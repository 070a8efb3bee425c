"""Fall back to the `replication` role if a standby cannot log in to its new upstream."""

from dataclasses import dataclass, field, replace

from failoverd.config.conninfo import parse_conninfo
from failoverd.config.files import SecretMissing
from failoverd.core.readiness.rehearsal_results import LoginOutcome, LoginTrial
from failoverd.effects.attempt import Attempt
from failoverd.effects.conninfo import (
    BINDING,
    REVOCATION_LISTS,
    stricter_tls,
    write_primary_conninfo,
)
from failoverd.effects.context import Node
from failoverd.effects.logins import (
    LOGINS_S,
    TrialLogin,
    follow_login,
    login_arguments,
    login_trials,
    role_logins,
)

KEPT_OPTIONS = (
    "application_name", "connect_timeout", "keepalives", "keepalives_count", "keepalives_idle",
    "keepalives_interval", "tcp_user_timeout",
)  # fmt: skip
"""The options of a standby's `primary_conninfo` that are kept if it switches to another role.

`application_name` matters most, because `synchronous_standby_names` refers to it.
"""

CREDENTIALS_FAILED = frozenset({LoginOutcome.REFUSED, LoginOutcome.NO_RULE})


@dataclass(frozen=True, slots=True)
class Credentials:
    """The result of trying a standby's credentials on its new upstream."""

    note: str = ""
    """A note for the operator about a failed login, to be appended to a message.

    It is empty if the standby's credentials work, or if its host could not try them.
    """
    fallback: str = field(default="", repr=False)
    """A `primary_conninfo` with the `replication` role, or "" if the standby keeps its own.

    It is set only if the standby's own credentials were refused and this login was verified to
    work.
    """


async def try_credentials(attempt: Attempt, conninfo: str, upstream: Node) -> Credentials:
    """Test whether a standby can log in to its new upstream with the connection string `conninfo`.

    If the upstream refuses those credentials, test the configured `replication` role as a fallback.
    """
    own = parse_conninfo(conninfo)
    trial = await try_login(attempt, follow_login(own, upstream))
    if trial is None or not trial.failed:
        return Credentials()
    cannot = Credentials(f"but it cannot log in to that server ({trial.error})")
    role = attempt.node.replication
    if role is None or trial.outcome not in CREDENTIALS_FAILED:
        return cannot
    try:
        as_role, _ = role_logins(role, upstream)
    except SecretMissing:
        return cannot
    # The failure may be a certificate that the standby rejects, so the fallback must verify too.
    tls = stricter_tls(own, role) | {name: own[name] for name in REVOCATION_LISTS if name in own}
    lesser = BINDING if "sslmode" in tls else {}
    kept = {name: value for name, value in as_role.options.items() if lesser.get(name) != value}
    as_role = replace(as_role, options={**kept, **tls})
    second = await try_login(attempt, as_role)
    if second is None or second.outcome is not LoginOutcome.OK:
        return cannot
    options = {**as_role.options, **{name: own[name] for name in KEPT_OPTIONS if name in own}}
    return Credentials(
        f"as the role {role.user}, because its own credentials failed there ({trial.error})",
        write_primary_conninfo(options),
    )


async def try_login(attempt: Attempt, login: TrialLogin) -> LoginTrial | None:
    """Have the node's host try a login. Return None if it gave no result."""
    answer = await attempt.ask("login", LOGINS_S, **login_arguments([login]))
    trials = login_trials([login], answer)
    return None if trials is None else trials[0]

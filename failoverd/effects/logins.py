"""Build the replication logins that a node would make, and have its host try them.

A trial login differs from the real one only in its application_name and its timeout. It asks the
server for its system identifier and disconnects, so it uses no slot and never streams.
"""

import base64
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace

from failoverd.config.models import Replication
from failoverd.core.facts.reserved_names import TRIAL_LOGIN_NAME
from failoverd.core.facts.values import NodeName
from failoverd.core.readiness.rehearsal_results import LoginOutcome, LoginPurpose, LoginTrial
from failoverd.effects.conninfo import (
    has_stored_password,
    host_options,
    replication_options,
    write_conninfo,
)
from failoverd.effects.context import Node
from failoverd.transport.host import HostAnswer
from failoverd.transport.login_errors import login_error, login_outcome, refused_address

CONNECT_S = 3
LOGINS_S = 6.0
"""The timeout for a host to test its replication logins. It tests all servers concurrently."""

OTHER_SECRETS = ("sslpassword", "oauth_client_secret", "scram_client_key", "scram_server_key")
"""Secret libpq options that have no environment variable.

They must not appear on a command line, so they are passed in a connection service file.
"""


@dataclass(frozen=True, slots=True)
class TrialLogin:
    """A login to try, with libpq's connection options."""

    purpose: LoginPurpose
    server: NodeName | None
    options: Mapping[str, str] = field(repr=False)


def follow_login(own: Mapping[str, str], upstream: Node) -> TrialLogin:
    """Return the login that a standby would make if its `primary_conninfo` pointed at `upstream`.

    That node may still be a standby, so `target_session_attrs` is set to accept any server.
    """
    host, port = upstream.upstream_host, str(upstream.address.port)
    hosts = own.get("host", "").split(",")
    options = {name: value for name, value in own.items() if name != "hostaddr"}
    options |= {**host_options(host), "port": port, "target_session_attrs": "any"}
    # A host list that includes this node is kept, so use the port and address from that list.
    if len(set(hosts)) > 1 and host in hosts:
        for name in ("port", "hostaddr"):
            values = own.get(name, "").split(",")
            options[name] = values[hosts.index(host)] if len(values) == len(hosts) else values[0]
    return TrialLogin(LoginPurpose.FOLLOW, upstream.name, options)


def role_logins(role: Replication, upstream: Node) -> tuple[TrialLogin, TrialLogin]:
    """Return the logins as the `replication` role, for streaming and for pg_rewind.

    Raises SecretMissing if its password cannot be read.
    """
    options = replication_options(role, upstream.upstream_host, upstream.address.port)
    options["dbname"] = role.database
    if (secret := upstream.replication_password(role)) is not None:
        options["password"] = secret
    # A rejoin gives pg_rewind a password file of its own, so ~/.pgpass does not apply.
    # The trial may run against a standby, which rejects the serializable level.
    isolation = r"-c default_transaction_isolation=read\ committed"
    rewind = {**options, "passfile": "/nonexistent", "options": isolation}
    return (
        TrialLogin(LoginPurpose.STREAM_AS_ROLE, upstream.name, options),
        TrialLogin(LoginPurpose.REWIND, upstream.name, rewind),
    )


def login_arguments(logins: Sequence[TrialLogin]) -> dict[str, str]:
    """Encode logins as the argument of the host program's `login` operation."""
    by_server: dict[NodeName | None, list[str]] = {}
    for number, login in enumerate(logins):
        by_server.setdefault(login.server, []).append(f"{number}:{_encode_login(login)}")
    return {"secret_logins": " ".join(",".join(group) for group in by_server.values())}


def _encode_login(login: TrialLogin) -> str:
    options = {
        **login.options,
        "application_name": TRIAL_LOGIN_NAME,
        "connect_timeout": str(CONNECT_S),
    }
    kind = "rewind" if login.purpose is LoginPurpose.REWIND else "stream"
    if kind == "stream":  # Source: src/backend/replication/libpqwalreceiver, libpqrcv_connect.
        options |= {"replication": "true", "dbname": "replication"}
    secret = options.pop("password", "")
    others = "".join(f"{name}={options.pop(name)}\n" for name in OTHER_SECRETS if name in options)
    texts = write_conninfo(options), secret, others and f"[failoverd]\n{others}"
    fields = (base64.b64encode(text.encode(errors="surrogateescape")).decode() for text in texts)
    return ":".join((kind, *fields))


_RESULT = re.compile(r"(\d{1,6}) (\d{1,3}) ?(.*)", re.DOTALL)
_ROW = re.compile(r"^(\d+)\|(\w+)", re.MULTILINE)
_KILLED = frozenset({"124", "137", "143"})


def login_trials(logins: Sequence[TrialLogin], answer: HostAnswer) -> tuple[LoginTrial, ...] | None:
    """Parse the host's reply into one result for each login, or return None if any is missing."""
    matches = map(_RESULT.fullmatch, answer.fields.get("login", ()))
    results = {int(match[1]): (match[2], match[3]) for match in matches if match}
    if not answer.done or results.keys() != set(range(len(logins))):
        return None
    cluster = answer.field("system_identifier")
    return tuple(
        _parse_trial(login, *results[number], cluster) for number, login in enumerate(logins)
    )


def _parse_trial(login: TrialLogin, status: str, output: str, cluster: str) -> LoginTrial:
    output = output.replace("\t", "\n")
    user, database = login.options.get("user", ""), login.options.get("dbname", "")
    trial = LoginTrial(login.purpose, login.server, LoginOutcome.OK, user, database)
    trial = replace(trial, has_stored_password=has_stored_password(login.options))
    row = _ROW.search(output) if status == "0" else None
    if row is None:
        output = "timeout expired" if status in _KILLED else output
        outcome, error = login_outcome(output), login_error(output) or f"exit status {status}"
        return replace(trial, outcome=outcome, error=error, seen_from=refused_address(output))
    if row[1] != cluster:
        error = f"a server of another cluster (system identifier {row[1]}) answers at that address"
        return replace(trial, outcome=LoginOutcome.OTHER_CLUSTER, error=error)
    if login.purpose is LoginPurpose.REWIND and row[2] != "t":
        error = "the role may not call the functions that pg_rewind needs"
        return replace(trial, outcome=LoginOutcome.NO_PRIVILEGE, error=error)
    return trial

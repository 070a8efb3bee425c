"""Test on a node's host, without changing anything, whether a failover's steps would work.

The readiness checks report the results.
"""

import base64
import contextlib
from collections.abc import Iterator, Mapping
from dataclasses import replace

from failoverd.config.conninfo import parse_conninfo
from failoverd.config.files import SecretMissing
from failoverd.core.facts.cluster import Outcome
from failoverd.core.facts.encryption import CHANNEL_BINDING
from failoverd.core.facts.values import Instant, NodeName
from failoverd.core.readiness.rehearsal_results import (
    LoginOutcome,
    LoginPurpose,
    LoginTrial,
    NodeCertificate,
    NodeRehearsal,
    RoleFacts,
    WriteObstacle,
)
from failoverd.core.readiness.steps import REHEARSAL
from failoverd.effects.conninfo import lacks_verification, stricter_tls
from failoverd.effects.context import Node
from failoverd.effects.logins import (
    LOGINS_S,
    TrialLogin,
    follow_login,
    login_arguments,
    login_trials,
    role_logins,
)
from failoverd.survey.replication_certificates import (
    certificate_arguments,
    node_certificates,
    tls_files,
)
from failoverd.transport.host import HostAnswer
from failoverd.transport.postgres import Monotonic

REHEARSE_S = 20.0
TRANSIENT = frozenset({LoginOutcome.UNREACHABLE, LoginOutcome.BUSY})


async def rehearse(
    node: Node, nodes: Mapping[NodeName, Node], monotonic: Monotonic, until: Instant
) -> NodeRehearsal | None:
    """Test whether a node could change its settings, start, and log in to the other nodes.

    The tests run on the node's host and change nothing. Return None if the host reports an error.
    Raise TimeoutError if it has no result in time, at the latest by `until`.
    """
    if monotonic() >= until:
        raise TimeoutError
    timeout_s = min(REHEARSE_S, until - monotonic())
    answer = await node.host.call_in_turn("rehearse", node.arguments, timeout_s=timeout_s)
    if answer.outcome is Outcome.TIMED_OUT or REHEARSAL.name in answer.fields.get("timed_out", ()):
        raise TimeoutError
    if not answer.done:
        return None
    rehearsal = _parse_rehearsal(answer)
    others = [other for name, other in sorted(nodes.items()) if name != node.name]
    logins = list(_own_logins(answer, others)) if rehearsal.in_recovery else []
    untried: tuple[LoginTrial, ...] = ()
    if (role := node.replication) is not None:
        own = logins[0].options if logins else {}
        rehearsal = replace(rehearsal, stricter_tls=tuple(stricter_tls(own, role).items()))
        if role.sslmode == CHANNEL_BINDING and "service" not in own:
            rehearsal = replace(rehearsal, is_unverified=lacks_verification(own))
        try:
            logins += [login for other in others for login in role_logins(role, other)]
        except SecretMissing as error:
            why = f"failoverd cannot read the password: {error}"
            untried = tuple(
                LoginTrial(purpose, other.name, LoginOutcome.REFUSED, role.user, error=why)
                for other in others
                for purpose in (LoginPurpose.STREAM_AS_ROLE, LoginPurpose.REWIND)
            )
    if any(other.address.budget.is_stalled for other in others):
        return replace(rehearsal, logins=None)  # They would only add to what that server owes.
    trials, certificates = await _try_logins(node, logins, until - monotonic())
    is_inconclusive = trials is None or any(trial.outcome in TRANSIENT for trial in trials)
    if is_inconclusive and until - monotonic() > LOGINS_S:  # One glitch must not fail a check.
        second = await _try_logins(node, logins, LOGINS_S)
        trials, certificates = second if second[0] else (trials, certificates)
    all_trials = None if trials is None else (*trials, *untried)
    return replace(rehearsal, logins=all_trials, certificates=certificates)


async def _try_logins(
    node: Node, logins: list[TrialLogin], left_s: float
) -> tuple[tuple[LoginTrial, ...] | None, tuple[NodeCertificate, ...]]:
    """Return the results of the logins, or None if any is missing, and their certificates."""
    if not logins:
        return (), ()
    if left_s <= 0:
        return None, ()
    files = tls_files(logins)
    arguments = {**node.arguments, **login_arguments(logins), **certificate_arguments(files)}
    answer = await node.host.call_in_turn("login", arguments, timeout_s=min(LOGINS_S, left_s))
    return login_trials(logins, answer), tuple(node_certificates(files, answer))


def _parse_rehearsal(answer: HostAnswer) -> NodeRehearsal:
    code, _, error = answer.field("unwritable").partition(" ")
    obstacles = {obstacle.value: obstacle for obstacle in WriteObstacle}
    role = RoleFacts(
        dict(line.partition("=")[::2] for line in answer.fields.get("next_setting", ())),
        answer.fields.get("signal_file", ()),
        answer.fields.get("unusable_directory", ()),
        answer.fields.get("volatile_directory", ()),
    )
    return NodeRehearsal(
        data_dir=answer.field("data_dir"),
        in_recovery=answer.field("in_recovery") == "true",
        write_obstacle=obstacles.get(code, WriteObstacle.FAILED) if code else None,
        write_error=error,
        timed_out=frozenset(answer.fields.get("timed_out", ())),
        start_tried=answer.field("start_tried") == "yes",
        start_problems=answer.fields.get("start_problem", ()),
        start_timeout=answer.field("start_timeout"),
        role=role if answer.field("role_files") else None,
        archive_problem=answer.field("archive_problem"),
        restore_command_ends=answer.number("restore_command_ends"),
        archive_timeline=answer.number("archive_timeline"),
    )


def _own_logins(answer: HostAnswer, others: list[Node]) -> Iterator[TrialLogin]:
    """Yield the test logins that use a standby's own `primary_conninfo`.

    One goes to its current upstream, and one to each other node that it might follow after a
    failover.
    """
    own: dict[str, str] = {}
    with contextlib.suppress(ValueError):  # The check `streaming` reports an unusable setting.
        text = base64.b64decode(answer.field("saved_conninfo_b64"))
        own = parse_conninfo(text.decode(errors="surrogateescape"))
    if not own:
        return
    port = own.get("port") or "5432"
    address = own.get("host") or own.get("hostaddr"), int(port) if port.isdecimal() else None
    upstream = next((other.name for other in others if other.is_at(*address)), None)
    yield TrialLogin(LoginPurpose.RECONNECT, upstream, own)
    yield from (follow_login(own, other) for other in others if other.name != upstream)

"""Holds a command back while the daemon is in the middle of a failover attempt of its own."""

from typing import Any

import click

from failoverd.cli.context import Context, exit_refused, offer_of
from failoverd.cli.following import is_retrying
from failoverd.cli.waiting import now_s, polls
from failoverd.observability.documents import Status


def act_between_attempts(obj: Context, verb: str, body: dict[str, Any], accepted: str) -> float:
    """Send a command, retrying while the daemon is in the middle of a failover attempt.

    Return the monotonic time at which the command was accepted.
    """

    def send() -> tuple[float, Any]:
        return now_s(), obj.ask("POST", f"/api/v1/clusters/{obj.cluster}/{verb}", body)[1]

    is_announced = False
    # The interval must stay short, because a blocked failover may be retried after a second.
    for (sent_at, answer), waited_s in polls(send, OWN_ATTEMPT_S):
        if answer["ok"]:
            click.echo(accepted)
            return sent_at
        now = obj.status()
        if not (now["state"] in ATTEMPTS or is_retrying(now)):
            offer = offer_of(now, verb, body)
            if offer and not offer["needless_because"] and waited_s < PROBED_WITHIN_S:
                continue
            break
        if not is_announced:
            click.echo(_WAITING_FOR_ATTEMPT)
        is_announced = True
    exit_refused(now, verb, body, answer["message"])  # type: ignore[possibly-undefined]


def status_between_attempts(obj: Context) -> Status:
    """Return the status once the daemon is not in the middle of a failover attempt, or the last."""
    is_announced = False
    for status, _ in polls(obj.status, OWN_ATTEMPT_S):
        if status["state"] not in ATTEMPTS:
            break
        if not is_announced:
            click.echo(_WAITING_FOR_ATTEMPT)
        is_announced = True
    return status


_WAITING_FOR_ATTEMPT = "failoverd is in the middle of a failover attempt. Waiting for the result."
ATTEMPTS = frozenset({"fencing", "electing", "salvaging", "promoting", "confirming", "reverting"})
PROBED_WITHIN_S = 4.0
"""How long a refused step is repeated, because the probes may not show the one before it yet."""
OWN_ATTEMPT_S = 120.0
"""How long a command waits for the daemon's own failover attempt to end before it gives up.

It exceeds the time that a promotion can take, or fencing with an unresponsive fence agent.
"""

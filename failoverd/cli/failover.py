"""`failoverd failover` and `ack`: replace the primary now, or allow the daemon to do so again."""

import sys
from collections.abc import Callable
from typing import Any, NoReturn

import click

from failoverd.cli.application_effect import failover_text
from failoverd.cli.context import EXIT_REFUSED, EXIT_USAGE, Context, fail, offer_of, require_node
from failoverd.cli.following import SERVES, current_state, follow, over_since, result, was_reverted
from failoverd.cli.options import (
    follows,
    overrule_fields,
    overrule_option,
    verbose_option,
    yes_option,
)
from failoverd.cli.own_attempts import status_between_attempts
from failoverd.cli.rehearsal import print_warnings, rehearse, tell_dry_run
from failoverd.cli.restore import current_status, going_back_text
from failoverd.cli.verification import await_names, verify
from failoverd.cli.waiting import now_s
from failoverd.observability.documents import Status
from failoverd.observability.step_lines import to_do_lines
from failoverd.text import as_sentence, listed
lazy from failoverd.config.values import size


@click.command()
@click.option("--to", help="Standby to promote.")
@click.option(
    "--accept-loss",
    help="Accept a loss, and raise max_data_loss to this size for this failover, such as 64MB.",
)
@overrule_option
@click.option("--reason", help="With --overrule-synchronous: why you accept losing commits.")
@click.option("--dry-run", is_flag=True, help="Show the steps and any obstacles; change nothing.")
@verbose_option
@follows(120.0)
@yes_option
@click.pass_obj
def failover(
    obj: Context,
    *,
    to: str | None,
    accept_loss: str | None,
    overrule_synchronous: bool,
    reason: str | None,
    dry_run: bool,
    verbose: bool,
) -> None:
    """Promote a standby now, even if the primary is down."""
    accepted = accepted_loss_bytes(accept_loss)
    body: dict[str, Any] = {"to": to, "accept_loss_bytes": accepted}
    if overrule_synchronous:
        body |= overrule_fields(reason)
    if not dry_run and obj.status()["primary"] is None:
        _fail_over_without_journal(obj, body)
        return
    before, old = obj.with_primary()
    offer = None if dry_run else offer_of(before, "failover", body)
    if offer and offer["needless_because"]:
        _follow_other_failover(obj, old)
    if before["incident"] and before["blocked"] and (to_do := to_do_lines(before)):
        # This command only retries the fence, which fails again if the host is still lost.
        click.echo("\n".join(["A failover has already begun, and is blocked.", *to_do]))
    if going_back := going_back_text(before, to):
        current_status(obj)
    # An urgent failover must not wait for a rehearsal, so only a suspended daemon is asked.
    is_suspended = going_back or before["state"] == "paused"
    if is_suspended and not dry_run and (refusal := rehearse(obj, body)["refused"]):
        fail(f"refused: {refusal}")
    if going_back:
        click.echo(going_back)
    else:
        click.echo(failover_text(old))
        accepts_loss = accepted is not None or overrule_synchronous
        _say_what_would_be_done(before, to, accepts_loss=accepts_loss)
    if dry_run:
        tell_dry_run(obj, body, verbose=verbose)
    if not obj.yes and before["diagnosis"] in (*SERVES, "stopped"):
        # Such a primary still has its unlogged data, so the question must name what is at stake.
        print_warnings(rehearse(obj, body))
    target = to or "the best standby"
    plan = obj.announce(f"About to stop {old} of cluster {obj.cluster} and promote {target}.")
    # A step is not refused for the daemon's own attempt, and that attempt may avoid a loss.
    waits = offer is not None or accepted is not None or overrule_synchronous
    _await_own_attempt(obj, old, to, waits=waits)
    accepted_at = now_s()
    obj.act("failover", body, f"{plan}Accepted: failing over to {target}.")
    follow_failover(obj, old, over_since(accepted_at))


def _await_own_attempt(obj: Context, old: str, to: str | None, *, waits: bool) -> None:
    """Exit if the primary has been replaced, after waiting for the daemon's attempt if asked to."""
    new = (status_between_attempts(obj) if waits else obj.status())["primary"]
    if new is None or new == old:
        return
    if to not in (None, new):
        fail(f"refused: {new} has taken over from {old} in the meantime")
    _follow_other_failover(obj, new)


def _follow_other_failover(obj: Context, new: str) -> NoReturn:
    """End `failover` as usual, although another failover has done its work."""
    click.echo(f"This step is no longer needed: {new} has taken over in the meantime.")
    if obj.wait:
        after = follow(obj, lambda now: now["state"] != "settling")
        click.echo(result(after))
        require_redirected(after)
    sys.exit(0)


def _fail_over_without_journal(obj: Context, body: dict[str, Any]) -> None:
    """Ask a daemon that knows no primary to replace the one that the disks point to."""
    target = body["to"] or "the best standby"
    plan = obj.announce(
        f"About to fence the former primary of {obj.cluster}, and promote {target}."
    )
    accepted_at = now_s()
    obj.act("failover", body, f"{plan}Accepted: failing over to {target}.")
    follow_failover(obj, "", over_since(accepted_at))


def accepted_loss_bytes(accept_loss: str | None) -> int | None:
    if accept_loss is None:
        return None

    try:
        return size(accept_loss)
    except ValueError as error:
        fail(f"--accept-loss: {error}", EXIT_USAGE)


def _say_what_would_be_done(status: Status, to: str | None, *, accepts_loss: bool = False) -> None:
    """Print the primary's state and what a failover would do.

    Exit with status 1 if the node named by `to` is not a valid node to promote.
    """
    outlook = status["outlook"]
    diagnosis = status["diagnosis_sentence"] or "It has not been probed yet."
    click.echo(f"{status['primary']} is the primary. {diagnosis}")
    if outlook["candidate"] is None and to is not None:
        click.echo(f"failoverd would not choose {to} by itself.")
    elif outlook["candidate"] is None:
        when = "within the usual loss limits" if accepts_loss else "now"
        click.echo(f"A failover is not possible {when}: {as_sentence(outlook['why'])}")
    else:
        click.echo(f"A failover would {outlook['would']}: {as_sentence(outlook['why'])}")
    for obstacle in outlook["obstacles"]:
        click.echo(f"  A failover would not start automatically: {as_sentence(obstacle)}")
    warn_of_waiting_successor(status)
    if to is None:
        return
    require_standby(status, to)
    if outlook["candidate"] not in (None, to):
        click.echo(
            f"  {to} is not the best standby to promote. failoverd will check that it is eligible."
        )


def warn_of_waiting_successor(status: Status) -> None:
    primary = status["nodes"].get(status["primary"] or "")
    if primary and (warning := primary["stop_warning"]):
        click.echo(f"Warning: {warning}")


def require_standby(status: Status, to: str) -> None:
    """Exit with status 1 if the node to promote is unknown or is already the primary."""
    require_node(to, sorted(status["nodes"]))
    if to == status["primary"]:
        fail(f"refused: {to} is already the primary")


def follow_failover(obj: Context, old: str, over: Callable[[Status], bool]) -> None:
    after = follow(obj, over)
    if after["state"] == "blocked":
        sys.exit(EXIT_REFUSED)
    if after["primary"] == old or not (old or after["diagnosis"] in (None, *SERVES)):
        fail(current_state(after["primary"] or old, after))
    if old in after["restore"]["other_history"]:
        # The verdict says how that node returns only once it has been probed.
        after = verify(
            obj,
            lambda now: (
                [f"{old} is being probed"] if now["nodes"][old]["seen_s_ago"] is None else []
            ),
        )
    click.echo(result(await_names(obj, after)))
    require_redirected(after)


def require_redirected(after: Status) -> None:
    """Exit with status 1 if a proxy, virtual IP or DNS name does not point at the primary yet."""
    pending = {name: target for name, target in after["targets"].items() if target["owed"]}
    if pending:
        why = "; ".join(target["sentence"] or "reason unknown" for target in pending.values())
        fail(
            f"Applications are not yet redirected to {after['primary']} by"
            f" {listed(sorted(pending))} ({why}). To follow the retries: failoverd status --watch"
        )


@click.command()
@follows(120.0)
@click.pass_obj
def ack(obj: Context) -> None:
    """Acknowledge the last failover, so that another automatic one is allowed immediately."""
    before = obj.status()
    obj.act("ack", {}, "Accepted: another failover is allowed immediately.")
    for problem in before["verdict"]["problems"]:
        if problem["subject"] == "data_loss":
            click.echo(f"`failoverd status` no longer warns of this loss: {problem['detail']}")
        if problem["subject"] == "archive_gap":
            click.echo(f"{problem['sentence']} `failoverd status` no longer warns of that.")
    if before["blocked"] is None:
        return
    over = over_since(now_s())
    after = follow(obj, lambda now: over(now) and was_reverted(now))
    click.echo(result(after))

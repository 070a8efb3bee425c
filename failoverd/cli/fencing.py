"""`failoverd fence`, `unfence` and `confirm-fenced`: control whether a node counts as stopped."""

from datetime import datetime, timedelta
from datetime import time as time_of_day
from typing import Any

import click

from failoverd import clock
from failoverd.cli.context import EXIT_USAGE, Context, fail, require_terminal
from failoverd.cli.failover import accepted_loss_bytes, follow_failover, warn_of_waiting_successor
from failoverd.cli.following import current_state, follow, is_retrying, over_since, was_reverted
from failoverd.cli.options import follows, overrule_fields, overrule_option, yes_option
from failoverd.cli.own_attempts import act_between_attempts
from failoverd.cli.restore import current_status
from failoverd.observability.documents import Status


@click.command("confirm-fenced")
@click.argument("node", required=False)
@click.option("--site", help="Confirm that every node of this site is off, instead of NODE.")
@click.option("--reason", required=True, help="Why you are sure that NODE cannot accept writes.")
@click.option(
    "--accept-loss",
    help="Accept a loss, and raise max_data_loss to this size, such as 64MB. failoverd status"
    " shows the size to use.",
)
@click.option("--off-since", help="When NODE went down, if known: 03:12 or 2026-05-01T03:12.")
@overrule_option
@follows(120.0)
@yes_option
@click.pass_obj
def confirm_fenced(
    obj: Context,
    node: str | None,
    *,
    site: str | None,
    reason: str,
    accept_loss: str | None,
    off_since: str | None,
    overrule_synchronous: bool,
) -> None:
    """Confirm that NODE is off and will stay off, when failoverd cannot verify that."""
    name = node or site
    if not name or (node and site):
        fail("expected either NODE or --site SITE", EXIT_USAGE)
    kind, subject = ("site", f"site {name}") if site else ("node", name)
    if not obj.yes and not reason.strip(". "):  # Scripts may pass the placeholder with --yes.
        fail(f"refused: replace the --reason placeholder with how you know that {subject} is off")
    body: dict[str, Any] = {kind: name, "reason": reason}
    if accept_loss is not None:
        body["accept_loss_bytes"] = accepted_loss_bytes(accept_loss)
    if off_since is not None:
        body["off_since"] = _parse_off_since(off_since)
    if overrule_synchronous:
        body |= overrule_fields(reason)
    click.echo(
        f"If {subject} still accepts writes, there will be two primaries and data will be lost.\n"
        f"Your reason: {reason}"
    )
    if not obj.yes:
        require_terminal()
    warn_of_waiting_successor(obj.status())
    if not obj.yes and click.prompt(f"If {subject} is off, type its name to confirm") != name:
        fail("The name does not match. Nothing was done.")
    message = f"Accepted: continuing without {subject}, which you have confirmed to be off."
    before = current_status(obj)
    accepted_at = act_between_attempts(obj, "fenced", body, message)
    # A daemon without a journal presumes a primary only when it accepts the command.
    old = before["primary"] or obj.status()["primary"] or ""
    old_site = before["nodes"][old]["site"] if old and site else None
    if name not in (old, old_site) and not before["incident"]:
        return  # It is not the primary, so there is no failover to follow.
    follow_failover(obj, node or old, over_since(accepted_at))


def _parse_off_since(off_since: str) -> float:
    try:
        if "-" in off_since:
            return datetime.fromisoformat(off_since).astimezone().timestamp()
        local_time = time_of_day.fromisoformat(off_since)
    except ValueError:
        fail("--off-since: expected a time such as 03:12 or 2026-05-01T03:12", EXIT_USAGE)
    return last_time_at(local_time, clock.wall())


def last_time_at(local_time: time_of_day, now: float) -> float:
    """Return the most recent moment at which the local clock showed the given time.

    When daylight saving time ends, a local time occurs twice in one night.
    """
    today = datetime.fromtimestamp(now).astimezone().date()
    days = (today, today - timedelta(days=1))
    shown = (datetime.combine(day, local_time, local_time.tzinfo) for day in days)
    times = [at.replace(fold=fold).timestamp() for at in shown for fold in (1, 0)]
    return max(at for at in times if at <= now)


@click.command()
@click.argument("node")
@follows(120.0)
@yes_option
@click.pass_obj
def fence(obj: Context, node: str) -> None:
    """Stop NODE, which must not be the primary, and keep it stopped until it rejoins."""
    plan = obj.announce(
        f"About to stop PostgreSQL on {node} of cluster {obj.cluster} and keep it stopped until it"
        " rejoins."
    )
    message = f"{plan}Accepted: stopping {node}."
    act_between_attempts(obj, "fence", {"node": node}, message)

    def over(now: Status) -> bool:
        job, role = now["nodes"][node]["job"], now["nodes"][node]["role"]
        # Until a probe shows the stop, the daemon would refuse to rejoin the node.
        is_pending = job in ("owed_fence", "owed_guard") or (job, role) == (
            "quarantined",
            "primary",
        )
        return now["state"] != "fencing" and not is_retrying(now) and not is_pending

    after = follow(obj, over, node=node)["nodes"][node]
    if after["job"] == "rejoining" or (
        after["job"] != "quarantined" and after["role"] == "standby"
    ):
        click.echo(f"{node} accepts no writes, and is already returning as a standby.")
        return
    if after["job"] != "quarantined":
        fail(f"failoverd has not verified that {node} is stopped. Check: failoverd status")
    if after.get("rejoin_in_s") is not None:
        click.echo(f"{node} is stopped, and will rejoin as a standby by itself.")
        return
    click.echo(f"{node} is stopped. To bring it back as a standby: failoverd rejoin {node}")


@click.command()
@click.argument("node")
@follows(120.0)
@yes_option
@click.pass_obj
def unfence(obj: Context, node: str) -> None:
    """Abandon a failover and restart NODE, the old primary."""
    plan = obj.announce(f"About to restart {node} of cluster {obj.cluster} as the primary.")
    message = f"{plan}Accepted: restarting {node} as the primary."
    act_between_attempts(obj, "unfence", {"node": node}, message)
    after = follow(obj, was_reverted)
    if after["state"] == "blocked":
        fail(current_state(node, after))
    if after["primary"] != node:
        fail(f"{after['primary']} is the primary, not {node}.")
    click.echo(f"{node} is the primary again.")

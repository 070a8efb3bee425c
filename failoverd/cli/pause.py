"""`failoverd pause` and `resume`: suspend failovers, and allow them again."""

import click

from failoverd.cli.change_report import report_option
from failoverd.cli.context import Context, fail
from failoverd.cli.following import SERVES, result
from failoverd.cli.options import duration_s, follows, yes_option
from failoverd.cli.verification import VERIFY_S, pending, verify, warn_of_rejoins
from failoverd.observability.documents import Status
from failoverd.observability.headline import clock_time
from failoverd.observability.status_notes import pause_warning


def verify_pause(obj: Context) -> Status:
    """Wait until a pause is in effect, and warn of what it could not stop."""
    status = verify(obj, pending("pause"))
    dead_man = status["dead_man"]
    if status["paused_by"] and dead_man and dead_man["node"]:
        click.echo(f"The dead-man switch on {dead_man['node']} is not disarmed yet.", err=True)
    warn_of_rejoins(status)
    return status


def not_paused(status: Status) -> str:
    return "failoverd is not paused" if status["paused_by"] is None else ""


@click.command()
@click.option("--for", "duration", help="Resume automatically after this time, such as 30min.")
@click.option("--reason", default="", help="Reason to show in the status and the log.")
@follows(VERIFY_S)
@report_option
@click.pass_obj
def pause(obj: Context, duration: str | None, reason: str) -> None:
    """Suspend failovers until `resume` or for a set time. A running failover finishes first.

    With --for, the time counts from now, even if failovers are already paused.
    """

    def already_paused(status: Status) -> str:
        is_paused = status["state"] == "paused" and status["paused_until"] is None
        is_same = is_paused and duration is None and not status["hold"]
        return f"failoverd is already paused by {status['paused_by']}" if is_same else ""

    body: dict[str, object] = {"reason": reason} if reason else {}
    if duration is not None:
        body["for_s"] = duration_s(duration)
    obj.act("pause", body, why_needless=already_paused)
    now = verify_pause(obj)
    if now["state"] != "paused":
        click.echo("The pause has already ended.")
    elif now["paused_until"] is None:
        click.echo("Failovers are paused. To resume: failoverd resume")
    else:
        click.echo(f"Failovers are paused until {clock_time(now['paused_until'])}.")
    if warning := pause_warning(now):
        click.echo(warning, err=True)


@click.command()
@follows(VERIFY_S)
@yes_option
@report_option
@click.pass_obj
def resume(obj: Context) -> None:
    """End a pause. In a terminal, ask first if that may start a failover or stop commits."""
    obj.confirm_resuming(obj.status())
    if not obj.act("resume", {}, why_needless=not_paused):
        return
    after = verify(obj, pending("resume"))
    if after["paused_by"]:
        fail(f"{after['paused_by']} has paused failoverd again.")
    click.echo("Resumed.")
    if after["diagnosis"] not in SERVES or after["commits_hang"]:
        click.echo(result(after, has_followed=False))

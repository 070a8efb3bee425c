"""`failoverd relax`: allow asynchronous commits for a set time."""

import click

from failoverd.cli.context import EXIT_USAGE, Context, fail
from failoverd.cli.options import duration_s, follows, yes_option
from failoverd.cli.verification import VERIFY_S, pending, verify
from failoverd.observability.headline import clock_time


@click.command()
@click.option("--for", "duration", help="How long, such as 1h. Required, except with --cancel.")
@click.option("--cancel", is_flag=True, help="Make `synchronous` strict again now.")
@follows(VERIFY_S)
@yes_option
@click.pass_obj
def relax(obj: Context, *, duration: str | None, cancel: bool) -> None:
    """Allow asynchronous commits for a set time, despite `synchronous: strict`."""
    if cancel == (duration is not None):
        fail("pass either --for DURATION, such as --for 1h, or --cancel", EXIT_USAGE)
    if duration is None:
        if (before := obj.status()["synchronous"])["relaxed_by"]:
            obj.confirm_on_terminal(before["strict_warning"])
        obj.act("relax", {"cancel": True})
        if by := verify(obj, pending("relax"))["synchronous"]["relaxed_by"]:
            fail(f"{by} has allowed asynchronous commits again.")
        click.echo("synchronous is strict again.")
        return
    obj.act("relax", {"for_s": duration_s(duration)})
    until = verify(obj, pending("relax"))["synchronous"]["relaxed_until"]
    if until is None:
        fail("That period has already ended.")
    click.echo(
        f"Until {clock_time(until)}, commits do not wait if nothing can acknowledge them."
        " A failover can lose those commits.\nTo end this sooner: failoverd relax --cancel"
    )

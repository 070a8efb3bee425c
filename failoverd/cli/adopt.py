"""`failoverd adopt`: accept a node as the primary."""

import click

from failoverd.cli.context import Context
from failoverd.cli.following import result
from failoverd.cli.options import follows, yes_option
from failoverd.cli.own_attempts import act_between_attempts
from failoverd.cli.restore import adopt_restored, current_status, is_about_restore
from failoverd.cli.verification import verify


@click.command()
@click.argument("node")
@follows(120.0)
@yes_option
@click.pass_obj
def adopt(obj: Context, node: str) -> None:
    """Accept NODE as the primary, for example after a restore or an upgrade."""
    status = current_status(obj, node)
    if is_about_restore(status, node):
        adopt_restored(obj, status, node)
        return
    plan = obj.announce(
        f"About to adopt {node} as the primary of cluster {obj.cluster}. Writes that exist only on"
        f" another server will be lost.\nIf {node} was reinitialized or upgraded, failoverd stops"
        " monitoring the previous cluster."
    )
    act_between_attempts(obj, "adopt", {"node": node}, f"{plan}Accepted: adopting {node}.")
    after = verify(obj, lambda now: [] if now["primary"] == node else [f"{node} is not adopted"])
    if after["nodes"][node]["role"] == "primary":
        click.echo(f"{node} is now the primary.")
    else:
        verdict = result(after, has_followed=False)
        click.echo(f"{node} is adopted, but is not running as the primary yet. {verdict}")

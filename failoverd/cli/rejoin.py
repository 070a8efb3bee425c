"""`failoverd rejoin`: bring a node back as a standby."""

import click

from failoverd.cli.context import Context, fail
from failoverd.cli.copy_progress import follow_copy
from failoverd.cli.options import follows, is_given, yes_option
from failoverd.cli.verification import print_verdict

START_S = 60.0
"""How long `rejoin` waits for a start during an outage, before it refers to the status."""


@click.command()
@click.argument("node")
@follows(3600.0)
@yes_option
@click.pass_obj
def rejoin(obj: Context, node: str) -> None:
    """Make NODE a standby of the current primary, by pg_rewind or a new base backup.

    While the primary is down, NODE is only started as a standby, so that it can take over.
    """
    has_primary = any(other["role"] == "primary" for other in obj.status()["nodes"].values())
    if has_primary:
        plan = obj.announce(
            f"About to make {node} of cluster {obj.cluster} a standby of the current primary.\n"
            "Any WAL that no other node has will be saved next to its data directory."
        )
    else:
        plan = obj.announce(f"About to start {node} of cluster {obj.cluster} as a standby.")
        obj.timeout_s = obj.timeout_s if is_given("timeout_s") else START_S
    obj.act("rejoin", {"node": node}, f"{plan}Accepted: rejoining {node}.")
    if not obj.timeout_s:  # The first release used --timeout 0 for --no-wait.
        return
    after = follow_copy(obj, node, verbose=has_primary, is_announced=True)
    if after["nodes"][node]["stands_by"]:
        click.echo(f"{node} runs as a standby on its own data.")
        return
    if after["nodes"][node]["job"] != "ok":
        fail(after["nodes"][node]["job_detail"])
    click.echo(f"{node} is a standby of {after['primary']} again.")
    print_verdict(obj)

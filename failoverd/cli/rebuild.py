"""`failoverd rebuild`, and the options and steps that `failoverd add` shares with it."""

from collections.abc import Callable

import click

from failoverd.cli.application_effect import standby_stop_text
from failoverd.cli.context import Context, fail
from failoverd.cli.copy_progress import follow_copy
from failoverd.cli.options import follows, yes_option
from failoverd.cli.verification import print_verdict
from failoverd.observability.consumer_warnings import lost_slot_warnings
from failoverd.observability.documents import RebuildStatus
from failoverd.text import as_sentence, shell_word, visible
lazy from failoverd.config.values import copy_rate


def _rate(_context: click.Context, _option: click.Parameter, text: str | None) -> int | None:
    if text is None:
        return None

    try:
        return copy_rate(text.removesuffix("/s"))
    except ValueError as error:
        raise click.BadParameter(f"{text!r} {error}") from None


def copy_options(command: Callable[..., None]) -> Callable[..., None]:
    """Add --from and --max-rate to a command, as its parameters `source` and `max_rate_bytes`."""
    source = click.option(
        "--from",
        "source",
        metavar="NODE",
        help="Copy from this node [the primary, or a standby in the node's own site].",
    )
    rate = click.option(
        "--max-rate",
        "max_rate_bytes",
        metavar="SIZE",
        callback=_rate,
        help="Maximum amount to copy per second, such as 50MB [default: the setting"
        " rebuild.max_rate].",
    )
    return source(rate(command))


def start_rebuild(
    obj: Context,
    node: str,
    source: str | None = None,
    *,
    in_place: bool = False,
    max_rate_bytes: int | None = None,
) -> None:
    """Ask the daemon to rebuild a standby from a new copy. Exit with status 1 if it refuses."""
    body = {"node": node, "from": source, "in_place": in_place, "max_rate_bytes": max_rate_bytes}
    obj.act("rebuild", body)


def follow_rebuild(obj: Context, node: str, *, verbose: bool = True) -> str:
    """Show the progress until the node streams, and return a sentence that describes the result.

    Exit with status 1 if the rebuild fails.
    """
    result = follow_copy(obj, node, is_rebuild=True, verbose=verbose)["nodes"][node]["last_rebuild"]
    if result is None:
        fail(f"The rebuild of {node} has ended without a result. See: failoverd status")
    if not result["succeeded"]:
        fail(_result_text(result))
    return _result_text(result)


def _result_text(result: RebuildStatus) -> str:
    """Describe how a rebuild ended. A failure gets no period, because it may end with a command."""
    return visible(as_sentence(result["sentence"]) if result["succeeded"] else result["sentence"])


@click.command()
@click.argument("node")
@copy_options
@click.option(
    "--in-place",
    is_flag=True,
    help="Delete the node's old data first. Use this if there is no room for two copies.",
)
@click.option("--cancel", is_flag=True, help="Stop the rebuild that is in progress.")
@follows(0.0)
@yes_option
@click.pass_obj
def rebuild(
    obj: Context,
    node: str,
    *,
    source: str | None,
    max_rate_bytes: int | None,
    in_place: bool,
    cancel: bool,
) -> None:
    """Replace the data of the standby NODE with a new copy of the cluster."""
    if cancel:
        obj.act("rebuild", {"node": node, "cancel": True}, f"Cancelling the rebuild of {node}.")
        result = follow_copy(obj, node, is_rebuild=True)["nodes"][node]["last_rebuild"]
        click.echo(_result_text(result) if result else "The rebuild has ended.")
        return
    status, primary = obj.with_primary()
    # For an invalid node, skip the question and let the daemon refuse the command.
    if node in status["nodes"] and node != primary:
        if refusal := status["nodes"][node]["rebuild_refusal"]:
            fail(f"refused: {refusal}")
        old_data = (
            "Its data is DELETED before the copy begins, except for WAL that no other node has."
            if in_place
            else "Its old data is kept until you remove it."
        )
        click.echo(standby_stop_text(node))
        for warning in lost_slot_warnings(status, node, "the rebuild"):
            click.echo(warning)
        obj.confirm(
            f"About to stop {node} of cluster {obj.cluster} and replace its data with a new"
            " copy.\n"
            f"{old_data} It cannot be promoted until it streams again."
        )
    start_rebuild(obj, node, source, in_place=in_place, max_rate_bytes=max_rate_bytes)
    click.echo(f"Accepted. To cancel it: failoverd rebuild {shell_word(node)} --cancel")
    click.echo(follow_rebuild(obj, node))
    print_verdict(obj)

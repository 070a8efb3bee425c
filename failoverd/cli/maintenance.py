"""`failoverd maintenance`: take a node or the whole cluster out of automatic care for a while."""

import functools
import sys

import click

from failoverd.cli.application_effect import write_pause_text
from failoverd.cli.change_report import report_option
from failoverd.cli.context import EXIT_USAGE, Context, fail, require_node, say_unchanged
from failoverd.cli.options import duration_s, follows, force_option, is_given, yes_option
from failoverd.cli.pause import not_paused, verify_pause
from failoverd.cli.rehearsal import warn_of_unreplicated_data
from failoverd.cli.restore import current_status, hold_primary
from failoverd.cli.switchover import switch_over
from failoverd.cli.verification import VERIFY_S, await_checks, await_host_probes, pending, verify
from failoverd.observability.documents import Status
from failoverd.observability.headline import clock_time
from failoverd.observability.status_notes import pause_warning


@click.command()
@click.argument("on_or_off", type=click.Choice(["on", "off"]))
@click.argument("node", required=False)
@click.option(
    "--for",
    "duration",
    default="1h",
    show_default=True,
    help="End the maintenance after this time.",
)
@click.option("--reason", default="", help="Reason to record in the log.")
@click.option("--switchover", is_flag=True, help="If NODE is the primary, switch over first.")
@force_option
@click.option(
    "--restore", is_flag=True, help="Prepare to restore NODE, the primary, from a backup."
)
@click.option("--upgrade", is_flag=True, help="Prepare to run pg_upgrade on NODE, the primary.")
@follows(VERIFY_S)
@yes_option
@report_option
@click.pass_obj
def maintenance(
    obj: Context,
    /,
    on_or_off: str,
    node: str | None,
    *,
    duration: str,
    reason: str,
    switchover: bool,
    force: bool,
    **purposes: bool,
) -> None:
    """Put NODE into maintenance before working on it: it is not promoted or reported as down.

    Without NODE, failovers are suspended for the whole cluster, as with `failoverd pause`.
    If the command is repeated, the time counts from then.
    """
    if force and not switchover:
        fail("--force requires --switchover", EXIT_USAGE)
    if chosen := [purpose for purpose, is_set in purposes.items() if is_set]:
        if on_or_off == "off" or node is None:
            fail(f"expected: failoverd maintenance on NODE --{chosen[0]}", EXIT_USAGE)
        if len(chosen) > 1 or switchover or is_given("duration"):
            fail("--restore and --upgrade exclude each other, --switchover and --for", EXIT_USAGE)
        hold_primary(obj, node, chosen[0], reason)
        return
    status = current_status(obj)
    if node is not None:
        require_node(node, status["nodes"])
    if on_or_off == "off":
        _end_maintenance(obj, status, node)
        return
    body = {"on": True, "for_s": duration_s(duration), "reason": reason}
    may_hang = False
    if node is not None and node == status["primary"]:
        if switchover or sys.stdin.isatty():
            status = await_host_probes(obj)
        if switchover:
            click.echo(write_pause_text(status, force=force))
            warn_of_unreplicated_data(obj)
        if switchover or _wants_switchover(obj, status):
            may_hang = _confirm_hang(obj, status, node)
            switch_over(obj, node, force=force)
        else:
            click.echo(f"{node} stays the primary. Writes will be unavailable while it is down.")
            node = None
    elif node is not None:
        may_hang = _confirm_hang(obj, status, node)
    if node is None:
        obj.act("maintenance", body)
        _print_pause(verify_pause(obj))
        return
    obj.act("maintenance", {**body, "node": node})
    _wait_until_it_may_stop(obj, node, may_hang=may_hang)


def _confirm_hang(obj: Context, status: Status, node: str) -> bool:
    """Ask first if commits would wait without the node. Return whether that was accepted."""
    if warning := status["nodes"][node]["stop_warning"]:
        obj.confirm(f"Warning: {warning}")
    return bool(warning)


def _wants_switchover(obj: Context, status: Status) -> bool:
    """Ask the operator whether to switch over before the maintenance begins.

    The question is asked only on a terminal, and only if a switchover is possible.
    """
    node, obstacles = status["primary"], status["switchover_obstacles"]
    click.echo(f"{node} is the primary.")
    if obstacles:
        click.echo(f"A switchover is not possible: {obstacles[0]}.")
        return False
    if not sys.stdin.isatty():
        click.echo("To switch over to another node first, pass --switchover.")
        return False
    click.echo(write_pause_text(status))
    if warn_of_unreplicated_data(obj):
        return click.confirm("Switch over to another node first?", default=False)
    return click.confirm("Switch over to another node first, without data loss?", default=True)


def _print_pause(status: Status) -> None:
    if status["paused_until"] is None:  # The pause has already ended.
        click.echo(status["sentence"])
        return
    until = clock_time(status["paused_until"])
    click.echo(f"Failovers of cluster {status['cluster']} are suspended until {until}.")
    click.echo("To end the maintenance sooner: failoverd maintenance off")
    if warning := pause_warning(status):
        click.echo(warning, err=True)


def _wait_until_it_may_stop(obj: Context, node: str, *, may_hang: bool) -> None:
    """Wait until the node can be stopped. Exit with 1 if commits would hang without consent."""

    def missing(status: Status) -> list[str]:
        window = status["nodes"][node]["maintenance"]
        if window is None:
            return []
        if window["commits_would_hang"] and not may_hang:
            fail(f"{node} is in maintenance, but do not stop it yet: {window['wait']}")
        reads = [
            f"{name} still sends reads to {node}"
            for name, pool in status.get("readers", {}).items()
            if pool["wanted"] is not None and node in set(pool["nodes"]) - set(pool["wanted"])
        ]
        return [*window["pending"], *reads]

    after = verify(obj, missing)
    window = after["nodes"][node]["maintenance"]
    if window is None:
        fail(f"The maintenance of {node} has already ended.")
    until = clock_time(window["until"])
    if window["commits_would_hang"]:
        click.echo(f"{node} is in maintenance until {until}. Commits wait while it is stopped.")
    else:
        click.echo(f"{node} may be stopped or rebooted now. Its maintenance ends at {until}.")
    if after["nodes"][node]["up"] and after["nodes"][node].get("has_responder", True):
        click.echo(
            f"If a load balancer asks {node} itself for /replica, first run there:"
            " touch /etc/failoverd-health/noloadbalance   # remove it afterwards"
        )
    click.echo(after["headline"][1])
    click.echo(f"To end the maintenance sooner: failoverd maintenance off {node}")


def _not_in_maintenance(node: str, status: Status) -> str:
    is_off = node in status["nodes"] and status["nodes"][node]["maintenance"] is None
    return f"{node} is not in maintenance" if is_off else ""


def _end_maintenance(obj: Context, status: Status, node: str | None) -> None:
    """End the maintenance of one node or, if `node` is None, of the whole cluster."""
    named = [name for name, fields in status["nodes"].items() if fields["maintenance"]]
    nodes, has_ended = named if node is None else [node], False
    if status["paused_by"] is not None and node in (None, status["primary"]):
        obj.confirm_resuming(status)
        has_ended = obj.act("maintenance", {"on": False}, why_needless=not_paused)
        nodes = [name for name in nodes if name != status["primary"]]
    elif not nodes:
        say_unchanged("no node is in maintenance")
    for name in nodes:
        why_needless = functools.partial(_not_in_maintenance, name)
        has_ended |= obj.act("maintenance", {"on": False, "node": name}, why_needless=why_needless)
    if has_ended:
        verify(obj, pending("resume"))
        verdict, forecast = await_checks(obj)["headline"]
        click.echo("\n".join(filter(None, (forecast, verdict))))

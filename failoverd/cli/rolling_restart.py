"""`failoverd restart`: a rolling restart or minor upgrade.

The daemon performs the restarts. This command shows the plan and the progress. With `--run` or
`--reboot`, it also carries those out on each host when the daemon asks for it.
"""

import contextlib
import hashlib
import sys
from typing import Any

import click

from failoverd.cli.application_effect import standby_stop_text, write_pause_text
from failoverd.cli.context import EXIT_REFUSED, EXIT_USAGE, Context, fail
from failoverd.cli.options import duration_s, follows, force_option, lose_slots_option, yes_option
from failoverd.cli.rehearsal import warn_of_unreplicated_data
from failoverd.cli.rolling_restart_progress import follow_restart, is_active
from failoverd.observability.documents import RestartPlan, RollingRestartStatus
from failoverd.text import listed
lazy from failoverd.cli.rolling_restart_program import Program, logged_in_to

HTTP_OK, HTTP_REFUSED = 200, 409

INSPECTION_S = 40.0
"""How long the daemon may take to ask every host what a restart would change."""


@click.command()
@click.argument("node", required=False)
@click.option(
    "--if-pending",
    is_flag=True,
    help="Restart only the nodes that have a changed setting or a new PostgreSQL version to apply.",
)
@click.option("--run", "program", metavar="PROGRAM",
              help="Shell command to run on each host before its restart, over your own SSH"
              " login.")  # fmt: skip
@click.option("--reboot", is_flag=True, help="Reboot each host, over your own SSH login.")
@click.option("--reboot-timeout", metavar="DURATION", help="How long a reboot may take [15m].")
@click.option(
    "--ssh-user", help="With --run or --reboot: the user to log in as [the one that setup used]."
)
@click.option(
    "--dry-run", is_flag=True, help="Show the restart order and any obstacle; change nothing."
)
@click.option("--cancel", is_flag=True, help="Stop a rolling restart, or discard one that failed.")
@lose_slots_option
@force_option
@follows(0.0)
@yes_option
@click.pass_obj
def restart(  # noqa: PLR0913 - one for each option
    obj: Context,
    node: str | None,
    *,
    if_pending: bool,
    program: str | None,
    reboot: bool,
    reboot_timeout: str | None,
    ssh_user: str | None,
    dry_run: bool,
    cancel: bool,
    lose_slots: bool,
    force: bool,
) -> None:
    """Restart every server or only NODE, one at a time, with a single short gap in writes.

    Standbys are restarted first, and the primary last, after a switchover. If a step fails, the
    same command resumes from there.
    """
    if program is not None and not program.strip():
        fail("--run: expected a command, such as 'apt-get install -y postgresql-17'", EXIT_USAGE)
    logs_in = program is not None or reboot
    if ssh_user is not None and not logs_in:
        fail("--ssh-user requires --run or --reboot", EXIT_USAGE)
    if reboot_timeout is not None and not reboot:
        fail("--reboot-timeout requires --reboot", EXIT_USAGE)
    if logs_in and not (obj.wait and not obj.timeout_s):
        fail("--run and --reboot must wait until the end: omit --no-wait and --timeout", EXIT_USAGE)
    if cancel:
        if node is not None or if_pending or logs_in or dry_run:
            fail("--cancel cannot be combined with NODE or with other options", EXIT_USAGE)
        _cancel(obj)
        return
    digest = "" if program is None else _digest(program)
    request = {
        "node": node,
        "if_pending": if_pending,
        "program_digest": digest,
        "lose_slots": lose_slots,
        "force": force,
        "reboot": reboot,
        "reboot_timeout_s": duration_s(reboot_timeout or "15m", "--reboot-timeout"),
    }
    current = obj.status()["rolling_restart"]
    if current is not None and is_active(current) and not (dry_run or logs_in):
        _follow_if_same(obj, current, request)
    plan: RestartPlan = _post(obj, "restart-plan", request)
    if plan["refused"] is not None:
        fail(f"refused: {plan['refused']}")
    _print_steps(obj, request, plan)
    if reboot and current is not None and current["step"] == "finished":
        click.echo(
            f"This is a new run. The previous one has completed on {listed(current['done'])}."
        )
    with contextlib.ExitStack() as stack:
        runner = None
        if plan["nodes"] and (reboot or (logs_in and not dry_run)):
            logins = logged_in_to(obj, plan["nodes"], program or "", ssh_user, reboots=reboot)
            runner = stack.enter_context(logins)
        if dry_run:
            click.echo("Nothing was done.")
        elif plan["nodes"]:
            obj.confirm(_confirmation_text(obj, plan))
            _start(obj, request, runner)


def offer_restart(obj: Context, *, is_confirmed: bool) -> None:
    """Show the rolling restart that applies pending settings, and run it if the operator agrees."""
    request = {"node": None, "if_pending": True, "program_digest": ""}
    later = "To apply the change: failoverd restart --if-pending"
    plan: RestartPlan = _post(obj, "restart-plan", request)
    if plan["refused"] is not None:
        click.echo(f"A restart is needed, but is not possible now: {plan['refused']}")
        click.echo("Once that is fixed: failoverd restart --if-pending")
        sys.exit(EXIT_REFUSED if is_confirmed else 0)
    _print_steps(obj, request, plan)
    if not plan["nodes"]:
        return
    can_ask = sys.stdin.isatty() and not obj.yes
    if is_confirmed or can_ask:
        click.echo(_confirmation_text(obj, plan))
    if is_confirmed or (can_ask and click.confirm("Restart now?")):
        _start(obj, request, None)
        return
    if plan["primary_by"] == "in_place" and len(plan["nodes"]) > 1:
        click.echo("Restart soon: in any other order, a standby may fail to start.")
    click.echo(later)


def _start(obj: Context, request: dict[str, Any], program: Program | None) -> None:
    started = _post(obj, "restart", request)
    if not started["ok"]:
        fail(f"refused: {started['message']}")
    follow_restart(obj, program)


def _digest(program: str) -> str:
    return hashlib.sha256(program.encode(errors="surrogateescape")).hexdigest()[:16]


def _post(obj: Context, route: str, body: dict[str, Any]) -> Any:
    where = f"/api/v1/clusters/{obj.cluster}/{route}"
    http_status, answer = obj.ask("POST", where, body, timeout_s=INSPECTION_S)
    if http_status not in (HTTP_OK, HTTP_REFUSED):
        fail(f"refused: {answer.get('message') or answer}")
    return answer


def _follow_if_same(obj: Context, current: RollingRestartStatus, request: dict[str, Any]) -> None:
    """If an identical rolling restart is already running, show its progress to the end and exit."""
    if current["request"].items() <= request.items():
        click.echo(f"This rolling restart is already in progress. {current['by']} started it.")
        follow_restart(obj, None)
        sys.exit(0)


def _print_steps(obj: Context, request: dict[str, Any], plan: RestartPlan) -> None:
    if plan["nodes"] and plan["primary_by"]:
        cause = "the switchover" if plan["primary_by"] == "switchover" else "the primary's restart"
        click.echo(write_pause_text(obj.status(), cause, force=request.get("force", False)))
    elif plan["nodes"]:
        click.echo(standby_stop_text("a standby"))
    if plan["resumes"]:
        done = f" Already restarted: {listed(plan['done'])}." if plan["done"] else ""
        click.echo(f"Resuming the rolling restart that stopped.{done}")
        click.echo("To start from the beginning instead, first run: failoverd restart --cancel")
    for number, step in enumerate(plan["steps"], 1):
        click.echo(f"{number}. {step}")
    if not plan["nodes"]:
        subject = (
            "No node needs a restart"
            if request["node"] is None
            else f"{request['node']} needs no restart"
        )
        click.echo(f"{subject} to apply a changed setting or a new PostgreSQL version.")
    if plan["primary_by"] == "switchover":
        warn_of_unreplicated_data(obj)


def _confirmation_text(obj: Context, plan: RestartPlan) -> str:
    nodes = f"{listed(plan['nodes'])} of cluster {obj.cluster}"
    if not plan["reboots"]:
        return f"About to restart {nodes}."
    is_pair = len(obj.status()["nodes"]) == 2
    risk = "There is no failover while a host" if is_pair else "A host cannot take over while it"
    return f"About to reboot {nodes}. {risk} is down."


def _cancel(obj: Context) -> None:
    rolling = obj.status()["rolling_restart"]
    obj.act("restart-cancel", {})
    if rolling is None or not is_active(rolling):
        click.echo(
            "The stopped rolling restart was discarded. The next one starts from the beginning."
        )
        return
    click.echo(
        "Cancelled. A restart, reboot, --run command or switchover in progress will still finish."
    )

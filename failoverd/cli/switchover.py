"""`failoverd switchover` and `drill`: move the primary without data loss."""

from datetime import datetime
from typing import Any

import click

from failoverd.cli.application_effect import write_pause_text
from failoverd.cli.change_report import report_option
from failoverd.cli.context import EXIT_USAGE, Context, fail, is_leader, say_unchanged
from failoverd.cli.failover import require_redirected, require_standby, warn_of_waiting_successor
from failoverd.cli.following import SERVES, SWITCHOVER_S, current_state, follow, result
from failoverd.cli.options import (
    follows,
    force_option,
    lose_slots_option,
    verbose_option,
    yes_option,
)
from failoverd.cli.rehearsal import tell_dry_run, warn_of_unreplicated_data
from failoverd.cli.verification import await_host_probes, await_rejoined, print_verdict
from failoverd.observability.documents import Status
from failoverd.observability.node_table import node_state
from failoverd.text import capital


def _refuse_while_paused(status: Status) -> None:
    """Exit with status 1 instead of announcing a switchover that the daemon would refuse."""
    if status["state"] == "paused" and is_leader(status):
        obstacles = status.get("switchover_obstacles") or ["failoverd is paused"]
        fail(f"refused: {obstacles[0]}")


@click.command()
@click.option("--to", help="Standby to promote.")
@click.option("--site", help="Promote the best standby of this site.")
@click.option("--at", "at", help="Start time, such as 2026-05-01T03:00 (local, or with an offset).")
@click.option("--dry-run", is_flag=True, help="Show the steps and any obstacles; change nothing.")
@verbose_option
@click.option("--cancel", is_flag=True, help="Cancel a scheduled switchover, or stop a drill.")
@click.option(
    "--allow-other-collation",
    is_flag=True,
    help="With --to: accept a standby with another collation. Run REINDEX afterwards.",
)
@lose_slots_option
@force_option
@follows(SWITCHOVER_S)
@yes_option
@report_option
@click.pass_obj
def switchover(  # noqa: PLR0913 - one for each option
    obj: Context,
    *,
    to: str | None,
    site: str | None,
    at: str | None,
    dry_run: bool,
    verbose: bool,
    cancel: bool,
    allow_other_collation: bool,
    lose_slots: bool,
    force: bool,
) -> None:
    """Promote a standby without data loss, and make the old primary a standby."""
    if dry_run:
        obj.begin_dry_run()
    if cancel and dry_run:
        fail("--cancel and --dry-run cannot be used together", EXIT_USAGE)
    if cancel:
        obj.act("cancel", {}, "Cancelled: nothing is scheduled now.", why_needless=_not_scheduled)
        return
    _check_target(to, site, allow_other_collation=allow_other_collation)
    if at is None:
        await_host_probes(obj)
    before, old = obj.with_primary()
    if site is not None and site not in {node["site"] for node in before["nodes"].values()}:
        fail(f"refused: there is no node in site {site!r}")
    if to == old and at is None and _has_settled_primary(before):
        say_unchanged(f"{to} is already the primary")
        require_redirected(before)
        return
    body: dict[str, Any] = {"to": to, "lose_slots": lose_slots, "force": force}
    options = {"site": site, "allow_other_collation": allow_other_collation}
    body |= {name: value for name, value in options.items() if value}
    if dry_run:
        click.echo(write_pause_text(before, force=force))
        tell_dry_run(obj, {**body, "switchover": True}, verbose=verbose)
    if to is not None and not obj.yes:
        require_standby(before, to)
    if at is not None:
        body["at"] = _seconds(at)
    else:
        _refuse_while_paused(before)
    target = to or f"the best standby{f' in site {site}' if site else ''}"
    when = "" if at is None else f", starting at {at}"
    pause = write_pause_text(before, force=force)
    warn_of_unreplicated_data(obj, pause, may_lose=lose_slots or at is not None)
    warn_of_waiting_successor(before)
    plan = obj.announce(f"About to stop {old} of cluster {obj.cluster} and promote {target}{when}.")
    if at is not None:
        obj.act("switchover", body, f"{plan}Scheduled. To cancel it: failoverd switchover --cancel")
        return
    obj.act("switchover", body, f"{plan}Accepted: switching over to {target}.")
    _follow_switchover(obj, old)


def _check_target(to: str | None, site: str | None, *, allow_other_collation: bool) -> None:
    if to and site:
        fail("--to and --site cannot be used together", EXIT_USAGE)
    if allow_other_collation and not to:
        fail("--allow-other-collation needs --to", EXIT_USAGE)


def _not_scheduled(status: Status) -> str:
    is_idle = status["scheduled"] is None and status["incident"] is None
    return "no switchover is scheduled" if is_idle else ""


def _has_settled_primary(status: Status) -> bool:
    """Return whether the primary is seen to work, and nothing is about to replace it."""
    is_idle = status["state"] in ("watching", "paused") and status["incident"] is None
    is_drill = status["scheduled"] is not None and status["scheduled"]["home"] is not None
    return is_idle and not is_drill and status["diagnosis"] in SERVES and is_leader(status)


@click.command()
@click.option("--to", help="Standby to promote during the drill.")
@lose_slots_option
@force_option
@follows(1800.0)
@yes_option
@click.pass_obj
def drill(obj: Context, *, to: str | None, lose_slots: bool, force: bool) -> None:
    """Switch over and back, and report how long writes were unavailable."""
    await_host_probes(obj)
    before, home = obj.with_primary()
    _refuse_while_paused(before)
    pause = write_pause_text(before, "each of the two switchovers", force=force)
    warn_of_unreplicated_data(obj, pause, may_lose=lose_slots)
    warn_of_waiting_successor(before)
    plan = obj.announce(
        f"About to switch cluster {obj.cluster} over from {home} to a standby, and back again."
    )
    obj.act(
        "switchover",
        {"to": to, "drill": True, "lose_slots": lose_slots, "force": force},
        f"{plan}Accepted: switching over, and then back to {home}.",
    )
    after = follow(obj, lambda now: now["scheduled"] is None)
    for number in range(before["epoch"] + 1, after["epoch"] + 1):
        click.echo(f"The report of switchover {number} says:")
        _print_incident_result(obj, number)
    if after["primary"] != home:
        fail(f"{after['primary']} is the primary, not {home}: {after['plan_ended']}")
    if after["timeline"] == before["timeline"]:
        fail(f"No standby was promoted: {after['plan_ended']}")
    click.echo(after["plan_ended"])
    print_verdict(obj)


def _seconds(at: str) -> float:
    try:
        return datetime.fromisoformat(at).astimezone().timestamp()
    except ValueError:
        fail("--at: expected a time such as 2026-05-01T03:00 or 2026-05-01T03:00+02:00", EXIT_USAGE)


def switch_over(obj: Context, old: str, *, force: bool) -> None:
    """Switch over to the best standby and wait for the result. Exit with 1 if it fails."""
    obj.act("switchover", {"to": None, "force": force})
    _follow_switchover(obj, old, SWITCHOVER_S)


def _follow_switchover(obj: Context, old: str, timeout_s: float | None = None) -> None:

    def over(now: Status) -> bool:
        settled = now["state"] in ("watching", "blocked") and now["incident"] is None
        if now["primary"] == old:  # Right after its restart, the diagnosis is out of date.
            return settled and (now["state"] == "blocked" or now["diagnosis"] in SERVES)
        return settled and now["nodes"][old]["job"] != "rejoining"

    after = follow(obj, over, timeout_s)
    if after["primary"] == old:
        _print_incident_result(obj, after["epoch"])
        fail(current_state(old, after))
    job = after["nodes"][old]
    if job["job"] == "ok":
        click.echo(f"{old} is now a standby of {after['primary']}.")
        after = after if job["up"] else await_rejoined(obj, old, after)
    click.echo(result(after))
    if job["job"] != "ok":
        fail(f"{old} is not a standby yet ({job['job_detail'] or node_state(job)}).")
    require_redirected(after)


def _print_incident_result(obj: Context, number: int) -> None:
    """Print how an incident ended: the new primary, the length of the outage and the data loss."""
    http_status, incident = obj.ask("GET", f"/api/v1/clusters/{obj.cluster}/incidents/{number}")
    if http_status != 200:
        return
    for entry in incident["entries"]:
        ends_redirect = entry["from_state"] == "settling" and entry["target"]
        is_result = ends_redirect or entry["to_state"] in ("settling", "reverting")
        if is_result and entry["kind"] == "transition":
            loss = (entry.get("loss") or {}).get("sentence")
            click.echo(f"{entry['sentence']} {capital(loss)}." if loss else entry["sentence"])

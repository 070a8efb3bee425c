"""The two commands around a restore: `maintenance on NODE --restore`, and `adopt`."""

import math

import click

from failoverd import clock
from failoverd.changes import retract_change
from failoverd.cli.check import CHECK_S
from failoverd.cli.client import TimedOut, Unreachable, ask
from failoverd.cli.context import Context, fail
from failoverd.cli.copy_progress import follow_copy
from failoverd.cli.options import is_given
from failoverd.cli.verification import pending, verify, warn_of_rejoins
from failoverd.cli.waiting import polls, wait_until
from failoverd.observability.consumer_warnings import lost_slot_warnings
from failoverd.observability.documents import Status
from failoverd.observability.headline import headline
from failoverd.text import listed, shell_word, size, they

PROBE_S = 5.0
"""How long to wait for a probe that shows what the operator has just done to a server."""

VERDICT_S = 30.0


def hold_primary(obj: Context, node: str, purpose: str, reason: str) -> None:
    """Begin or continue a hold, and return once the primary may be stopped."""
    before = obj.status()
    obj.act("hold", {"node": node, "purpose": purpose, "reason": reason})
    if before["hold"] is not None and before["hold"]["phase"] not in ("starting", "admitting"):
        retract_change()  # The daemon accepts the command again, and ignores it.
    status = verify(obj, pending("hold"))
    hold = status["hold"]
    if hold is None:
        fail(f"The maintenance of {node} has already ended.")
    closed = sorted(status["targets"].keys() - set(hold["open_targets"]))
    held = f", and {they(closed, 'holds', 'hold')} applications back" if closed else ""
    click.echo(f"Failover is off{held}.")
    if hold["responder_closed"]:
        click.echo(f"{node} fails the health checks of load balancers.")
    for name in sorted(status["nodes"].keys() - {node}):
        if purpose == "upgrade" and status["nodes"][name]["receiver"] == "streaming":
            click.echo(
                f"{name} has caught up. It is detached when {node} stops, and keeps the data."
            )
        elif name not in hold["detached"]:
            click.echo(f"Warning: {name} is not a running standby, and was not detached.")
            if purpose == "restore":
                click.echo("Start it before the restore, or you may lose its present data.")
        elif lacks := hold["lacking_bytes"].get(name):
            click.echo(f"Warning: {name} is detached, but lacks the last {size(lacks)} of WAL.")
        else:
            click.echo(f"{name} is detached and keeps the present data.")
    warn_of_rejoins(status)
    for name in sorted(status["nodes"]):
        for warning in lost_slot_warnings(status, name, f"the {purpose}"):
            click.echo(warning)
    balancer = [] if hold["responder_closed"] else ["a load balancer that asks the database hosts"]
    ways = " or through ".join(["directly", *hold["open_targets"], *balancer])
    click.echo(f"Stop any clients that connect {ways}: they are not held back.")
    last = "failoverd setup" if purpose == "upgrade" else f"failoverd adopt {shell_word(node)}"
    click.echo(f"Stop {node}, {purpose} it and start it. Then run: {last}")


def current_status(obj: Context, node: str | None = None) -> Status:
    """Return the status. During a hold, first wait for a new probe of the primary.

    `node` is a server that the operator may just have started, so its recovery is awaited too.
    """
    is_announced = False
    for status, waited_s in polls(obj.status, math.inf):  # The limit depends on the status.
        hold = status["hold"]
        if hold is None or hold["node"] not in status["nodes"]:
            break
        seen = status["nodes"][hold["node"]]
        is_changing = status["diagnosis"] in ("unclear", "busy", "partitioned")
        is_settled = (seen["seen_s_ago"] or 0.0) < waited_s and not is_changing
        if node == hold["node"] and status["diagnosis"] in ("demoted", "recovering"):
            if waited_s >= obj.timeout_s or seen.get("replay_paused") or not obj.wait:
                break
            if waited_s >= PROBE_S and not is_announced:
                click.echo(f"Waiting: {node} is still in recovery")
                is_announced = True
        elif waited_s >= PROBE_S or is_settled:
            break
    return status


def is_about_restore(status: Status, node: str) -> bool:
    return node in status["restore"]["adoptable"]


def going_back_text(status: Status, to: str | None) -> str:
    """Say what a failover gives up if it returns to the data before a restore, or return ""."""
    restore = status["restore"]
    if not (status["hold"] or to in restore["other_history"]):
        return ""
    return (
        f"Applications return to the data of {to or 'the standby'}. Whatever only"
        f" {status['primary']} has is given up. Its data directory is left as it is now."
    )


def adopt_restored(obj: Context, status: Status, node: str) -> None:
    """Keep a restored node's history, and follow the cluster until it is protected again."""
    restore, others = status["restore"], sorted(status["nodes"].keys() - {node})
    if refusal := restore["adoptable"][node]:
        fail(f"refused: {refusal}")
    copied = others if status["hold"] or node != status["primary"] else restore["other_history"]
    plan = [f"Applications continue with the data of {node}.", restore["sentence"]]
    if node != status["primary"]:
        old = status["primary"]
        plan.append(f"{old} is stopped first, and every commit that only {old} has is given up.")
    if copied:
        plan.append(f"{they(copied, 'is', 'are')} copied again, and the old data is kept.")
    obj.confirm("\n".join(filter(None, plan)))
    obj.act("adopt", {"node": node})
    after = verify(obj, pending("adopt"))
    if after["primary"] != node:
        fail(f"{after['primary']} is the primary, not {node}.")
    click.echo(f"Applications reach {node}." if after["targets"] else f"{node} is the primary.")
    if copied == others and after["synchronous"]["mode"] == "strict" and not after["keeper"]:
        click.echo("Commits wait until a standby streams, unless you run: failoverd relax --for 1h")
    if not is_given("timeout_s"):
        obj.timeout_s = 0.0  # A copy can take hours.
    for name in copied:
        after = follow_copy(obj, name)
    if left := after["restore"]["other_history"]:
        why = "\n".join(filter(None, (after["nodes"][name]["job_detail"] for name in left)))
        why = why or "Check that the configuration has a replication role."
        again = f"To try again: failoverd adopt {shell_word(node)}"
        fail(f"{node} is the primary, but {listed(left)} could not be copied. {why}\n{again}")
    _print_restore_command_faults(obj)
    _print_verdict(obj, copied)


def _print_restore_command_faults(obj: Context) -> None:
    """Name a harmful restore_command at once, because the backup tool may just have written it."""
    try:
        path = f"/api/v1/clusters/{obj.cluster}/check"
        http_status, readiness = ask(obj.daemon, "POST", path, timeout_s=CHECK_S)
    except Unreachable, TimedOut:
        return
    for result in readiness["checks"] if http_status == 200 else ():
        if (result["check"], result["verdict"]) == ("restore_command", "fail"):
            click.echo(f"Warning: on {result['node']}, {result['sentence']}.")
            click.echo(f"fix: {result['fix']}")


def _print_verdict(obj: Context, copied: list[str]) -> None:
    status = wait_until(obj.status, _passing_problems, VERDICT_S)
    if (keeper := status["keeper"]) and keeper["set_aside"]:
        places = listed(keeper["set_aside"])
        click.echo(f"The keeper has set WAL aside. Delete it once you no longer need it: {places}")
    streaming = [name for name in copied if status["nodes"][name]["receiver"] == "streaming"]
    streams = f"{they(streaming, 'streams', 'stream')}. " if streaming else ""
    obstacles = status["outlook"]["obstacles"]
    click.echo(streams + (f"Failover is off: {obstacles[0]}." if obstacles else "Failover is on."))
    # An earlier failover's "no data was lost" would be read as the result of the restore.
    (verdict, _), details = headline({**status, "last_incident": None}, clock.wall())
    click.echo("\n".join([*details, verdict]))


def _passing_problems(status: Status) -> list[str]:
    """Return the problems that end by themselves once the copied standbys stream."""
    kinds = {problem["kind"] for problem in status["verdict"]["problems"]}
    return sorted(kinds & {"starting", "node", "coverage", "asynchronous", "commits_hang"})

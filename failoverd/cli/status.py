"""The text of `failoverd status` and `failoverd list`."""

from collections.abc import Sequence

from failoverd.cli.following import drill_notes
from failoverd.observability.documents import Readiness, Status
from failoverd.observability.headline import clock_time
from failoverd.observability.node_table import node_columns, node_row
from failoverd.observability.status_notes import end_to_end_notes, node_notes, read_routing_notes
from failoverd.observability.step_lines import to_do_lines
from failoverd.text import shell_word, visible


def status_screen(status: Status) -> str:
    """Return the output of `failoverd status`: verdict, steps, node table and pending work."""
    leadership = status["leadership"]["sentence"] if "leadership" in status else ""
    now, forecast = status["headline"]
    columns = node_columns([status])
    nodes = table([columns, *(node_row(*item, columns) for item in status["nodes"].items())])
    lines = [f"{status['cluster']}: {now}", *to_do_lines(status), *filter(None, [forecast])]
    activity = status["activity"]
    lines += [activity] if activity not in " ".join([*lines, *status["details"]]) else []
    lines += [*status["details"], "", *(f"  {line}" for line in nodes)]
    lines += [
        *_changed_node_lines(status),
        *(f"  {note}" for note in node_notes(status)),
        *_targets(status),
    ]
    lines += [*_problem_lines(status), *_scheduled_lines(status)]
    if signal := status.get("refused_signal"):
        when = clock_time(signal["at"])
        lines.append(f"{signal['signal']} was refused at {when}: {signal['reason']}")
    lines += [site["sentence"] for site in status.get("sites", {}).values()]
    for slot in status.get("logical_slots", {}).values():
        lines += [slot["sentence"], *(f"  fix: {fix}" for fix in slot["fixes"])]
    lines += _dead_man_lines(status, forecast)
    lines += _readiness(status.get("readiness"))
    return visible("\n".join([*lines, leadership] if leadership else lines))


def _dead_man_lines(status: Status, second_line: str) -> list[str]:
    """Return why the dead-man switch is not armed, unless the second line explains that."""
    dead_man = status["dead_man"]
    if not dead_man or dead_man["armed"] or status["next_steps"]:
        return []  # During an outage, it is too late to arm it.
    if dead_man["arming"]:
        is_forecast = second_line and status["coverage"]["host_loss"]["node"] is None
        return [] if is_forecast else ["The dead-man switch is being armed."]
    forecasts_no_failover = second_line and not status["blocked"] and status["outlook"]["obstacles"]
    if forecasts_no_failover or dead_man["why"] in second_line:
        return []
    return [f"The dead-man switch is not armed: {dead_man['why']}."]


def _problem_lines(status: Status) -> list[str]:
    """Return lines with the result of the primary's last probe, and the next retry of a block."""
    lines = []
    if last_probe := status.get("last_probe"):
        lines += ["", f"Last probe: {last_probe}"]
    if blocked := status["blocked"]:
        retry = f"retries in {max(1.0, blocked['retry_in_s']):.0f} s"
        retry = "is retrying now" if blocked["retrying"] else retry
        lines.append(f"failoverd is blocked, and {retry}.")
    return lines


def _readiness(readiness: Readiness | None) -> list[str]:
    """Return a line that names the readiness checks that fail or warn, if any do."""
    if readiness is None or readiness["ready"] is None:
        return []
    named = {
        verdict: sorted(
            {check["check"] for check in readiness["checks"] if check["verdict"] == verdict}
        )
        for verdict in ("fail", "warn")
    }
    parts = [f"{verdict}: {', '.join(names)}" for verdict, names in named.items() if names]
    return [f"failoverd check: {'; '.join(parts)}"] if parts else []


def node_table(statuses: Sequence[Status]) -> list[str]:
    """Return one table with the nodes of all the clusters."""
    columns = node_columns(statuses)
    rows: list[tuple[str, ...]] = [("CLUSTER", *columns)]
    for status in statuses:
        rows += [(status["cluster"], *node_row(*item, columns)) for item in status["nodes"].items()]
    return table(rows)


def table(rows: Sequence[Sequence[str]]) -> list[str]:
    """Return the lines of a table, with each column as wide as its widest cell."""
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    lines = [[cell.ljust(width) for cell, width in zip(row, widths, strict=True)] for row in rows]
    return ["  ".join(cells).rstrip() for cells in lines]


def _targets(status: Status) -> list[str]:
    """Return the state of each redirect target, if any are configured."""
    lines = []
    for name, target in status["targets"].items():
        where = f"points at {' and '.join(target['leads_to']) or 'no node'}"
        lines.append(f"  {name} {where if target['reached'] is not False else 'is unreachable'}")
        if target["owed"] or target["reached"] is False:
            lines.append(f"    {target['sentence']}")
        if target["owed"] and target["retry_in_s"] is not None:
            retry = f"next retry in {max(0.1, target['retry_in_s'])} s"
            lines.append(f"    failed {target['failures']} times, {retry}")
    lines += [f"  {note}" for note in (*end_to_end_notes(status), *read_routing_notes(status))]
    return ["", "applications:", *lines] if lines else []


def _changed_node_lines(status: Status) -> list[str]:
    """Return a warning for each node that has changed and needs `failoverd accept`.

    An example of such a change is a new data directory.
    """
    has_step = {step["node"] for step in status["repair_steps"]}

    def advice(name: str) -> str:
        command = f"failoverd accept {shell_word(name)}"
        return "" if name in has_step else f" If that change is intended, run: {command}"

    return [
        f"  {name}: {' and '.join(changed.values())}. failoverd will not act on this node."
        + advice(name)
        for name, node in status["nodes"].items()
        if (changed := node["changed"])
        if "host_key" in changed or not node["awaits_upgrade"]
    ]


def _scheduled_lines(status: Status) -> list[str]:
    plan = status["scheduled"]
    if plan is None:
        return [status["plan_ended"]] if status["plan_ended"] else []
    if plan["kind"] == "drill":
        return [
            f"A switchover drill requested by {plan['by']} is running; it will switch back to"
            f" {plan['home']}.",
            *drill_notes(status),
        ]
    site, in_s = plan["site"], max(1.0, plan["in_s"])
    target = plan["to"] or (f"site {site}" if site else "the best standby")
    return [f"A switchover to {target}, requested by {plan['by']}, starts in {in_s:.0f} s."]

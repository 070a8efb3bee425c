"""Decides what `failoverd setup` does about the nodes whose servers are down or were replaced."""

import shlex
from collections.abc import Collection, Mapping, Sequence
from itertools import takewhile

from failoverd.config.policy import node_settings
from failoverd.core.facts.cluster import HOST_KEY
from failoverd.core.reporting.next_steps import Action
from failoverd.core.state.jobs import Job
from failoverd.observability.documents import NextStepStatus, NodeStatus, Status
from failoverd.observability.step_lines import step_lines
from failoverd.setup.hosts.findings import Found
from failoverd.setup.hosts.shell import SetupError
from failoverd.setup.install.run import Run
from failoverd.setup.steps.step_kinds import Kind
from failoverd.text import shell_word

_VERBS = ("rejoin", "rebuild")
"""The commands that make a node a standby."""

AWAITS_REJOIN_S = 90.0
"""The longest `rejoin_delay` that setup sits out."""


def _status(run: Run) -> Status | None:
    return run.daemon.status() if run.existing and not run.imported else None


def absent_nodes(run: Run) -> dict[str, NodeStatus]:
    """Return the nodes other than the primary whose servers the daemon does not reach."""
    nodes = status["nodes"] if (status := _status(run)) else {}
    return {
        name: node for name, node in nodes.items() if not (node["up"] or node["expected_primary"])
    }


def offer_new_host_keys(run: Run, but: Collection[str] = ()) -> list[str]:
    """Ask whether to trust each host key that has changed, and return the nodes asked about.

    Only an answer on a terminal trusts a key.
    """
    status = _status(run) if run.dialogue.asks and not run.options.to_print else None
    nodes = status["nodes"] if status else {}
    names = [n for n, node in nodes.items() if HOST_KEY in node["changed"] and n not in but]
    for name in names:
        run.dialogue.say(f"{name}: {nodes[name]['changed'][HOST_KEY]}.")
        run.daemon.offer_host_key(name, run.record.target_of(name))
    return names


def is_replaced_by_empty_host(run: Run, host: Found, name: str, node: NodeStatus) -> bool:
    """Return whether a host without the cluster's server lacks failoverd's program and the data.

    A new host key must have been accepted first, because `add` would trust it without asking.
    """
    data_dir = node["installation"].get("data_dir") or _installed_data_dir(run, name)
    if host.watched or node["changed"] or not data_dir or host.machine.user != "root":
        return False
    if host.servers:
        return True  # That is the unused one that the packages have created.
    directory, status = shlex.quote(data_dir), _status(run)
    if host.machine.run(f"[ ! -e {directory}/PG_VERSION ]").status == 0:
        return True
    # That cluster may also be stopped. `add` refuses to move aside one that has been used.
    # The control file begins with the system identifier. Source: src/include/catalog/pg_control.h.
    found = host.machine.run(f"od -An -N8 -tu8 {directory}/global/pg_control").output.strip()
    expected = status and status["system_identifier"]
    return bool(found and expected) and found != expected


def _installed_data_dir(run: Run, name: str) -> str:
    """Return a data directory that the daemon has not detected, or "" if nobody knows it."""
    configured = run.existing and node_settings(run.existing.cluster, name).postgres.data_dir
    entries = reversed(run.record.on_host_of(name))
    recorded = (e.arguments.get("data_dir", "") for e in entries if e.kind == Kind.AUTHORIZED_KEY)
    return str(configured or next(recorded, ""))


def bring_nodes_back(
    run: Run, reached: Collection[str] = (), were_rejoining: Collection[str] = ()
) -> dict[str, bool]:
    """Have the daemon make a standby of each node that is left out. Return each one's success.

    A step that sets data aside needs an answer on a terminal. An automatic rejoin is only awaited,
    because its delay and its comparison of the data protect what only that node has. One that had
    begun before setup is not, because a copy can take hours. Setup has logged in to `reached`.
    """
    results: dict[str, bool] = {}
    if run.options.to_print or (status := _status(run)) is None:
        return results
    if any(node["host"] != "ok" for node in status["nodes"].values()):
        run.daemon.check()  # The daemon may not have tried a login that was just repaired.
        run.daemon.await_hosts(reached)
    for name in status["nodes"]:
        now = run.daemon.status()
        if now is None or now["paused_by"] is not None or name not in now["nodes"]:
            continue
        verb, sets_data_aside = _command_for(now, name)
        if verb and _is_agreed(run, name, sets_data_aside=sets_data_aside):
            results[name] = run.daemon.bring_back(name, verb)
        elif not verb and name not in were_rejoining and _rejoins_soon(now["nodes"][name]):
            results[name] = run.daemon.bring_back(name, None)
    return results


def _command_for(status: Status, name: str) -> tuple[str, bool]:
    """Return the command that brings a node back now, or "", and whether it sets data aside."""
    for step in _steps_for(status, name)[:1]:
        verb = shlex.split(step["command"])[1] if step["action"] == Action.COMMAND else ""
        if verb in _VERBS:
            return verb, bool(step["risk"]) or verb == "rebuild"
    return "", False


def _rejoins_soon(node: NodeStatus) -> bool:
    in_s = node["rejoin_in_s"]
    return node["job"] == Job.REJOINING or (in_s is not None and in_s <= AWAITS_REJOIN_S)


def _is_agreed(run: Run, name: str, *, sets_data_aside: bool) -> bool:
    effect = " Data that only it has is set aside." if sets_data_aside else ""
    if run.dialogue.asks:
        question = f"\n{name} is out of service.{effect} Make it a standby?"
        return run.dialogue.ask(question, default=not sets_data_aside)
    if not sets_data_aside:
        run.dialogue.confirm(f"\n{name} is out of service, and will be started as a standby.")
    return not sets_data_aside


def _steps_for(status: Status | None, name: str) -> list[NextStepStatus]:
    steps = status["repair_steps"] if status else []
    return [step for step in steps if step["node"] == name]


def _steps_up_to(status: Status | None, name: str) -> list[NextStepStatus]:
    """Return the node's steps, after those for the whole cluster on which they rely."""
    own = _steps_for(status, name)
    steps = status["repair_steps"] if status and own else []
    earlier = takewhile(lambda step: step not in own, steps)
    return [*(step for step in earlier if step["node"] is None), *own]


def require_primary(run: Run, hosts: Sequence[Found]) -> None:
    """Raise SetupError with the way out, if a host has no server and the primary is down."""
    status = None if all(host.servers for host in hosts) else _status(run)
    if not (status and status["next_steps"] and status["primary"]):
        return
    if not status["nodes"][status["primary"]]["up"]:
        problem = f"setup can do no more while the primary, {status['primary']}, is down."
        raise SetupError("\n".join([problem, *step_lines(status["next_steps"])]))


def report_skipped(run: Run, reasons: Mapping[str, str]) -> None:
    """Say why these nodes were skipped, and how to go on."""
    status = _status(run) if reasons else None
    for name, why in reasons.items():
        lines = step_lines(_steps_up_to(status, name)) or ["To see what it needs: failoverd status"]
        if status and HOST_KEY in status["nodes"][name]["changed"]:
            accept = f"failoverd accept {shell_word(name)}"
            lines = [f"If you have replaced it, leave out --yes, or first run: {accept}"]
        lines = [f"\n{name} is skipped: {why}", *lines, "Repeat setup once it is back."]
        run.dialogue.say("\n".join(lines))

"""Implements `failoverd remove`: take a node out of the cluster, and leave its data in place.

The node first goes into maintenance, so that the daemon stops relying on it. Only then is its
server stopped. Facts that cannot be read from a stopped server, such as its slot name, are saved on
disk first, so that running the command again finishes a run that was interrupted.
"""

from collections.abc import Sequence
from itertools import filterfalse

import click

from failoverd.observability.documents import Status
from failoverd.setup.editing.config_edit import load_text
from failoverd.setup.execution.session import Session, other_daemons_note
from failoverd.setup.hosts.findings import Found
from failoverd.setup.hosts.shell import SetupError
from failoverd.setup.nodes.removal import Removal, inspect_for_removal
from failoverd.setup.nodes.removal_refusals import (
    refuse_if_not_removable,
    refuse_to_strand_followers,
)
from failoverd.setup.nodes.removal_steps import (
    disconnect_steps,
    drop_slot_steps,
    host_key_steps,
    recorded_host_keys,
    release_steps,
    rule_steps,
    stop_steps,
)
from failoverd.setup.nodes.removal_text import (
    cleanup_reminder,
    consequences,
    effect_on_applications,
    reminders,
)
from failoverd.setup.record.record import RemovedNodes
from failoverd.setup.record.undo_steps import Result
from failoverd.setup.steps.steps import Step
from failoverd.setup.steps.synchronous import possible_receivers, refuse_if_strict_would_hang
from failoverd.text import listed


def remove_node(session: Session, name: str) -> int:
    """Remove a node from the cluster, and return the command's exit status.

    The status is 1 if a change that setup made on the node's host could not be undone, and
    otherwise 0. Raises SetupError.
    """
    status = session.daemon.require("it has to take the node out of service before the removal")
    refuse_if_not_removable(status, name)
    removal, missing = inspect_for_removal(session, name, status)
    cluster, primary = session.configuration.cluster, removal.members[0]
    usable = possible_receivers(cluster, load_text(session.configuration.before).daemon, primary)
    usable -= {other for other, node in status["nodes"].items() if node["maintenance"]}
    refuse_if_strict_would_hang(cluster, primary, name, removal.notes["addresses"], usable)
    edit, shells = session.configuration.without_node(name), removal.shells
    release, stop = list(release_steps(removal)), list(stop_steps(removal))
    cleanup = [*drop_slot_steps(removal), *filterfalse(edit.templates.owns, rule_steps(removal))]
    cleanup += () if stop else disconnect_steps(removal)
    plan = [*release, *stop, *cleanup, *edit.steps]
    host_keys = list(host_key_steps(removal))
    to_undo = removal.entries if isinstance(removal.host, Found) else []
    removed = RemovedNodes(session.record, edit.name)
    if not (plan or to_undo or name in status["nodes"] or session.unfinished.of(name)):
        if name in removed:
            click.echo(f"Nothing was changed: {name} has already been removed from {edit.name}.")
            for note in cleanup_reminder(removal):
                click.echo(note)
            return 0
        if not removal.entries:
            raise SetupError(f"there is no node {name}; the nodes are {listed(status['nodes'])}")
    refuse_to_strand_followers(removal, stops_server=bool(stop))
    skipped = [
        f"{node} will be skipped ({why}). It may still have a replication slot or a pg_hba.conf"
        f" rule for {name}."
        for node, why in missing.items()
    ]
    session.plan.propose(
        [*plan, *host_keys], shells, to_undo=to_undo,
        effect=[effect_on_applications(removal, stops_server=bool(stop)), *consequences(removal)],
        after=skipped,
        obsolete=edit.templates.obsolete_rules(cluster, removal.members, removal.addresses),
    )  # fmt: skip
    session.unfinished.keep(name, removal.notes)
    _stop_relying_on_node(removal, release)
    session.plan.carry_out_together(stop, shells)
    session.daemon.wait(lambda now: _why_not_repointed(now, name, removal.notes["followers"]))
    # The daemon may have failed over since the plan was made. The plan is still safe, because a
    # node in maintenance is never promoted.
    session.plan.carry_out_together(cleanup, shells)
    session.write_configuration(edit)
    session.daemon.reload()
    session.daemon.wait(
        lambda now: (
            "the daemon has not loaded the new configuration yet" if name in now["nodes"] else ""
        )
    )
    is_complete = _clean_host(removal)
    session.plan.carry_out_together(host_keys, shells)
    session.record.forget(*(entry for entry, _, is_all in recorded_host_keys(removal) if is_all))
    removed.add(name)
    session.unfinished.keep(name, {})
    click.echo(f"{name} is no longer a node of {edit.name}. Its data directory was not removed.")
    for note in (*reminders(removal), *other_daemons_note(status, "failoverd reload")):
        click.echo(note)
    return int(not is_complete)


def _stop_relying_on_node(removal: Removal, plan: Sequence[Step]) -> None:
    """Put the node into maintenance, and wait until neither commits nor reads depend on it."""
    name, daemon, node = removal.name, removal.session.daemon, removal.status["nodes"]
    if name in node:
        daemon.act(
            "maintenance", {"node": name, "on": True, "reason": "this node is being removed"}
        )
        if node[name]["job"] == "rejoining":
            daemon.act("rebuild", {"node": name, "cancel": True})
    removal.session.plan.carry_out_together(plan, removal.shells)
    is_reachable = isinstance(removal.host, Found)
    daemon.wait(lambda status: _why_still_used(status, name, is_reachable=is_reachable))


def _why_still_used(status: Status, name: str, *, is_reachable: bool) -> str:
    node = status["nodes"].get(name)
    if node is None:
        return ""
    if node["maintenance"] is None:
        raise SetupError(
            f"{name} must stay in maintenance while it is being removed, but its maintenance has"
            " ended. Run the same command again."
        )
    for target, pool in status.get("readers", {}).items():
        if name in pool["nodes"] and pool["wanted"] is not None and not pool["error"]:
            return f"{target} still sends reads to {name}"
    return node["maintenance"]["wait"] if is_reachable or node["job"] != "rejoining" else ""


def _why_not_repointed(status: Status, name: str, followers: Sequence[str]) -> str:
    """Describe a standby that has yet to switch from the removed node to another upstream.

    Return "" if every running standby has switched. The removed node must stay in the configuration
    until then, or the daemon would not repoint its standbys.
    """
    for follower in followers:
        node = status["nodes"].get(follower)
        if node is None or not node["up"] or node["role"] != "standby":
            continue
        if node["follows"] == name or node["receiver"] != "streaming":
            return f"{follower} does not stream from {status['primary']} yet"
    return ""


def _clean_host(removal: Removal) -> bool:
    """Undo the changes that setup made on the removed node's host.

    Return False if one of them was attempted and could not be undone.
    """
    session, record = removal.session, removal.session.record
    # A former primary keeps its start gate. Drop that from the record, so that no later command
    # removes it.
    record.forget(*(e for e in record.on_host_of(removal.name) if e not in removal.entries))
    if isinstance(removal.host, SetupError):
        record.mark_node_removed(removal.name)
        results = []
    else:
        results = [session.plan.undo(entry, [removal.host.machine]) for entry in removal.entries]
        record.forget(*(undone.entry for undone in results if undone.result is Result.UNDONE))
    for undone in results:
        session.plan.report(undone)
    return all(undone.result is Result.UNDONE for undone in results)

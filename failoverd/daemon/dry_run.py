"""Lists the steps and exact commands that a failover would run now, without running them.

The commands come from the same code that would run them. They show the current WAL positions and
the current epoch (the number that increases with each incident).
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from failoverd.core.commands.operator_commands import command_refusal
from failoverd.core.commands.restore import going_back
from failoverd.core.facts.logical_slots import (
    SYNCHRONIZES_SINCE,
    SlotFate,
    expected_obstacle,
    fate_of,
    logical,
)
from failoverd.core.facts.reserved_names import FROZEN_SLOT
from failoverd.core.facts.unreplicated import Inventory
from failoverd.core.facts.unreplicated_text import effects_of, qualified
from failoverd.core.facts.values import NodeName, Now
from failoverd.core.failover.election import Election
from failoverd.core.failover.incident_elections import trial_election
from failoverd.core.failover.planned_loss import unlogged_loss, why_switchover_loses
from failoverd.core.failover.preconditions import incident_by_order, stop_mode
from failoverd.core.failover.preview import preview_failover
from failoverd.core.failover.redirection import close_effects
from failoverd.core.failover.switchover import with_target
from failoverd.core.failover.sync_setting import setting_at_promotion
from failoverd.core.policy import Policy
from failoverd.core.readiness.difference_checks import breaking_differences
from failoverd.core.readiness.rehearsal_checks import rejoin_login
from failoverd.core.readiness.server_checks import restore_command
from failoverd.core.readiness.survey import Check, Verdict
from failoverd.core.reconcile.repointing import upstream_for
from failoverd.core.state.events import OperatorSwitchover, Order, Trigger
from failoverd.core.state.machine import Machine
from failoverd.core.state.states import Incident
from failoverd.effects.confirm_primary import DEFAULT_WRITE, LOCAL_WRITE, PRIMARY
from failoverd.effects.context import Node
from failoverd.effects.prepare_primary import CHECKPOINT, SETTING
from failoverd.effects.promote import EXPIRES, GUARDED
from failoverd.effects.retain_wal import Shortfall, shortfall_text
from failoverd.effects.wal_consumers import Consumer, stall_warnings
from failoverd.text import listed, on_one_line, sql_literal

Step = dict[str, Any]


def _step(step: str, node: NodeName, does: str, *commands: str) -> Step:
    return {"step": step, "node": node, "does": does, "commands": list(commands)}


def dry_run_document(
    machine: Machine,
    now: Now,
    policy: Policy,
    nodes: Mapping[NodeName, Node],
    order: Order,
    inventory: Inventory | None = None,
    consumers: Sequence[Consumer] = (),
) -> dict[str, Any]:
    """Return the steps that a failover or switchover command would run, as a JSON document.

    The document's `refused` field is the reason why the command would be refused, or None.
    `inventory`, if given, is a fresh list of the primary's unreplicated data, which is used instead
    of the stored one. `consumers` are the clients other than standbys that stream WAL from the
    primary.
    """
    refused = command_refusal(machine, order, policy)
    if machine.memory.primary is None:
        return {"refused": refused, "election": None, "steps": [], "obstacles": [], "warnings": []}
    if isinstance(order, OperatorSwitchover):
        order = with_target(machine, order, policy)
    else:
        machine, order = going_back(machine, order)
    incident = incident_by_order(machine, order, policy)
    election = trial_election(incident, machine, policy)
    fates = _expected_fates(machine, election.candidate, policy)
    inventory = (inventory or machine.memory.inventory).with_slots(fates)
    affected = inventory.affected(has_all_wal=incident.trigger is Trigger.SWITCHOVER)
    warnings, unlogged, unaccepted = [*effects_of(affected)], unlogged_loss(affected, policy), ""
    loss = None if election.loss is None else election.loss.sentence
    if incident.trigger is Trigger.SWITCHOVER:
        warnings += stall_warnings(consumers)
        loss = loss and "no data loss is expected"  # Otherwise the switchover is undone.
        unaccepted = "" if incident.lose_slots else why_switchover_loses(unlogged)
    is_whole = election.loss is not None and election.loss.nothing
    has_all_wal = incident.trigger is Trigger.SWITCHOVER or is_whole
    return {
        "refused": refused or unaccepted or None,
        "unaccepted_loss": unaccepted or None,
        "warnings": warnings,
        "obstacles": list(preview_failover(machine, now, policy).obstacles),
        "election": {
            "candidate": election.candidate,
            "position": None if election.position is None else str(election.position),
            "loss": loss and qualified(loss, affected, has_all_wal=has_all_wal),
            "refused": dict(sorted(election.refused.items())),
        },
        "steps": list(_steps(incident, machine, policy, nodes, election, consumers)),
    }


def _expected_fates(machine: Machine, node: NodeName | None, policy: Policy) -> list[SlotFate]:
    memory, view = machine.memory, machine.view
    salvages = policy.salvages_slots and machine.primary_report.host.look.ok
    return [
        fate_of(slot, expected_obstacle(slot, node, view, memory.version, salvages=salvages))
        for slot in (logical(memory.slots) if view.server(node) else ())
    ]


def check_warnings(
    machine: Machine, checks: Sequence[Check], candidate: str | None, *, is_switchover: bool
) -> list[str]:
    """Return what the candidate lacks, and what could hold up a switchover or its rejoin."""
    wanted = {(breaking_differences.__name__, candidate, Verdict.FAIL)}
    if is_switchover:
        wanted.add((rejoin_login.__name__, machine.memory.primary, Verdict.WARN))
        wanted.add((restore_command.__name__, candidate, Verdict.WARN))
    return [
        f"on {check.node}, the last readiness check found that {check.sentence}"
        for check in checks
        if (check.name, check.node, check.verdict) in wanted
    ]


def shortfall_warnings(candidate: NodeName, shortfalls: Sequence[Shortfall]) -> list[str]:
    """Return a warning for each consumer of WAL that the candidate could leave with a gap."""
    return [
        f"{shortfall_text(candidate, [shortfall])}. Unless it catches up first, the switchover is"
        " aborted, or leaves a gap in the backup with --lose-slots"
        for shortfall in shortfalls
    ]


def _salvage_steps(
    machine: Machine, policy: Policy, old: NodeName, new: NodeName
) -> Iterator[Step]:
    if policy.salvage:
        does = "receives any missing WAL from the old primary's disk"
        does += ", or else from the keeper" if policy.keeper else ""
        yield _step(
            "salvage",
            new,
            does,
            f"the host program on {old} finds the end of the WAL (wal_end) and sends the"
            " missing part (wal_send)",
        )
    if kept := [fate.name for fate in _expected_fates(machine, new, policy) if not fate.is_harmed]:
        is_copied = machine.memory.version < SYNCHRONIZES_SINCE
        does = "is restarted with" if is_copied else "already has"
        yield _step("slots", new, f"{does} the old primary's logical slots ({listed(kept)})")


def _steps(
    incident: Incident,
    machine: Machine,
    policy: Policy,
    nodes: Mapping[NodeName, Node],
    election: Election,
    consumers: Sequence[Consumer],
) -> Iterator[Step]:
    old, new = machine.memory.primary, election.candidate
    assert old is not None
    if new is None:
        return
    planned = incident.trigger is Trigger.SWITCHOVER
    if planned:  # These steps run while the primary is serving, and can be undone until `promote`.
        yield _step("checkpoint", old, "runs a checkpoint to shorten its shutdown", CHECKPOINT)
        if any(slot.logical and slot.active for slot in machine.memory.slots):
            yield _step(
                "drain",
                old,
                "sends the remaining changes to its connected logical replication clients",
            )
        for effect in close_effects(old, machine, pausing=True):
            does = f"gets no more writes: connections are paused or refused ({effect.target})"
            yield _step("pause", old, does)
    ladder = [_describe_fence_method(rung.name, nodes[old], incident) for rung in nodes[old].rungs]
    does = "is stopped, and can then only start as a standby; failoverd verifies both conditions"
    if planned and consumers:
        names = listed(map(str, consumers))
        does += f". Its shutdown waits about a second at most for these WAL consumers: {names}"
    yield _step("fence", old, does, *ladder)
    for standby in machine.standbys(policy):
        does = "is detached from the primary, so that the standbys can be compared"
        yield _step("freeze", standby, does, *_freeze(incident))
    yield _step("elect", new, "is chosen if it still has the most WAL")
    yield from _salvage_steps(machine, policy, old, new)
    receivers = setting_at_promotion(machine, policy, new)
    setting = (
        [] if receivers is None else [f"alter system set {SETTING} = {sql_literal(receivers)}"]
    )
    slot = f"{FROZEN_SLOT}{incident.epoch}"
    promotion = on_one_line(
        GUARDED.replace("$1", f"'{machine.memory.system_identifier}'")
        .replace("$2", f"'{election.position}'")
        .replace("$3", f"'{slot}'")
        .replace("$4", f"({EXPIRES})")
    )
    yield _step("promote", new, "is promoted", *setting, promotion)
    test_writes = map(on_one_line, (PRIMARY, LOCAL_WRITE, DEFAULT_WRITE))
    yield _step("confirm", new, "must commit a test write on a new timeline", *test_writes)
    if policy.targets:
        does = (
            f"receives the applications, which are redirected by {listed(sorted(policy.targets))}"
        )
        yield _step("redirect", new, does)
    does = (
        "gets copies of the replication slots that were in use on the old primary, and runs a"
        " checkpoint"
    )
    yield _step("equip", new, does, CHECKPOINT)
    for standby in machine.standbys(policy):
        if standby == new:
            continue
        former_upstream = machine.memory.upstreams.get(standby)
        upstream = new if former_upstream is None else upstream_for(standby, machine, 0)
        yield _repoint(standby, new if upstream == old else upstream, nodes)
    if planned:
        host, port = nodes[new].upstream_host, nodes[new].address.port
        yield _step(
            "rejoin",
            old,
            f"rejoins as a standby of {new}; it is rewound only if it has diverged",
            f"on {new}: select pg_create_physical_replication_slot(...)",
            f"primary_conninfo = 'host={host} port={port} ...', and started",
        )


def _describe_fence_method(name: str, node: Node, incident: Incident) -> str:
    if name != "stop":
        return f"the fencing method {name}, as configured in fencing.ladder"
    data = node.arguments.get("data_dir", "the data directory")
    return (
        f"the host program on {node.name}: stop mode={stop_mode(incident)}"
        f" epoch={incident.epoch}. It writes standby.signal and"
        f" failoverd.guard in {data} to prevent a start as a primary. It may send SIGQUIT, then"
        " SIGKILL to the server's processes"
    )


def _auto_conf_line(setting: str) -> str:
    """Describe a setting that the host program writes to the file, without ALTER SYSTEM."""
    return f"in postgresql.auto.conf: {setting}"


def _freeze(incident: Incident) -> tuple[str, ...]:
    return (
        _auto_conf_line(f"primary_slot_name = '{FROZEN_SLOT}{incident.epoch}'"),
        _auto_conf_line("primary_conninfo = ''"),
        _auto_conf_line("max_standby_archive_delay = '0'"),
        _auto_conf_line("max_standby_streaming_delay = '0'"),
        "select pg_reload_conf()",
    )


def _repoint(standby: NodeName, upstream: NodeName, nodes: Mapping[NodeName, Node]) -> Step:
    host, port = nodes[upstream].upstream_host, nodes[upstream].address.port
    return _step(
        "repoint",
        standby,
        f"replicates from {upstream}, and keeps its user, password, application_name and slot",
        f"on {upstream}, if the standby uses a slot: select"
        " pg_create_physical_replication_slot(...)",
        _auto_conf_line(f"primary_conninfo = 'host={host} port={port} ...'"),
        _auto_conf_line("primary_slot_name = (its original slot)"),
        "select pg_reload_conf()",
    )

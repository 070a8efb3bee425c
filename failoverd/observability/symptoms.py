"""Summarize the faults that the probes see and the readiness checks report too."""

from dataclasses import dataclass

from failoverd.core.facts.cluster import Outcome
from failoverd.core.facts.logical_slots import LOST
from failoverd.core.facts.values import NodeName
from failoverd.core.state.machine import Machine
from failoverd.observability.ongoing_problems import Ongoing
from failoverd.observability.problems.further import MIN_FREE_BYTES
from failoverd.observability.problems.leading import has_working_primary
from failoverd.observability.problems.standbys import SILENT_S


@dataclass(frozen=True, slots=True)
class Symptoms:
    """The observed problems that the readiness checks report too."""

    silent: frozenset[NodeName] = frozenset()
    """The standbys that receive no WAL."""
    is_disk_full: bool = False
    defaults: tuple[object, ...] = ()
    """The settings that prevent, weaken or endanger commits, such as those of roles."""
    slots: tuple[object, ...] = ()
    """The state of each server's logical slots, and the primary's slots that exceed their limit."""
    installation: tuple[object, ...] = ()
    """The missing safeguards, the hosts that refuse failoverd, and a full journal disk."""


def symptoms(machine: Machine, ongoing: Ongoing) -> Symptoms:
    """Return the symptoms. None appears at the moment of a crash, when probes would slow us."""
    silent = (
        node
        for node, progress in ongoing.receiving.items()
        if progress.stalled_s >= SILENT_S and has_working_primary(machine)
    )
    primary = machine.memory.primary
    free_bytes = ongoing.free_bytes.get(primary, MIN_FREE_BYTES)
    report = None if primary is None else machine.view.report(primary)
    server = None if report is None else report.server or report.last_server
    commit_defaults = () if server is None else server.sync_bypasses + server.remote_apply_defaults
    defaults = () if server is None else (*server.read_only_databases, *commit_defaults)
    subscriptions = () if server is None else server.subscriptions
    restoring = (
        node
        for node, seen in sorted(machine.view.nodes.items())
        if (facts := seen.server or seen.last_server) is not None and facts.fetches_partial_wal
    )
    defaults = (*defaults, *subscriptions, *sorted(machine.synchronized_subscriptions), *restoring)
    slots = (
        (node, slot.name, slot.temporary, slot.failover, slot.wal_status == LOST)
        for node, seen in sorted(machine.view.nodes.items())
        if (facts := seen.server or seen.last_server) is not None
        for slot in facts.slots
        if slot.logical and (slot.synced or not slot.temporary)
    )
    installation = (
        *((node, gate.missing) for node, gate in sorted(machine.gates.items()) if gate.missing),
        *(
            n
            for n, seen in machine.view.nodes.items()
            if seen.host.look.outcome is Outcome.MISCONFIGURED
        ),
        *(["journal"] if machine.view.is_journal_disk_full else []),
    )
    is_disk_full = free_bytes < MIN_FREE_BYTES
    exceeding = (
        (slot.name, slot.wal_status)
        for slot in (() if server is None else server.slots)
        if slot.wal_status in (LOST, "unreserved")
    )
    return Symptoms(frozenset(silent), is_disk_full, defaults, (*slots, *exceeding), installation)

"""Decide whether a step has changed anything that the journal must store, and name it."""

import operator
from collections.abc import Mapping
from dataclasses import fields

from failoverd.core.diagnosis.commit_wait import ended_commit_wait
from failoverd.core.diagnosis.memory import OF_ONE_PROCESS, Memory
from failoverd.core.diagnosis.restored_primary import rewound_bytes
from failoverd.core.diagnosis.wal_rate import NO_MATTER, capped_wal_rate
from failoverd.core.facts.storage import marks_of
from failoverd.core.reporting.lock_wait import new_lock_wait
from failoverd.core.state.machine import Machine

_durable_machine_fields = operator.attrgetter(
    *(f.name for f in fields(Machine) if f.name != "memory" and not marks_of(f).get("lazy"))
)


DURABLE_MEMORY = tuple(
    f.name for f in fields(Memory) if f.name not in OF_ONE_PROCESS and not marks_of(f).get("lazy")
)


_durable_memory_fields = operator.attrgetter(*DURABLE_MEMORY)


def durable_change(before: Machine, after: Machine) -> bool:
    """Return whether two cluster states differ in anything that must survive a daemon restart."""
    if _durable_machine_fields(before) != _durable_machine_fields(after):
        return True
    if rewound_bytes(before.memory, after.memory) or new_lock_wait(before, after):
        return True
    if ended_commit_wait(before.memory, after.memory):
        return True
    if (before.memory.keep_from is None) != (after.memory.keep_from is None):
        return True
    rate = capped_wal_rate(max(before.memory.peak_wal_rate, NO_MATTER))
    if rate < capped_wal_rate(after.memory.peak_wal_rate):
        return True
    return bool(_durable_memory_fields(before.memory) != _durable_memory_fields(after.memory))


_MEMORY_FIELDS: Mapping[str, str] = {
    "primary": "which node is the primary",
    "system_identifier": "the system identifier",
    "timeline": "the timeline",
    "version": "the server version",
    "slots_wait_for": "the standbys that failover slots wait for",
    "awaited_slots": "the names in synchronized_standby_slots",
    "seen_healthy": "that the primary was healthy",
    "is_presumed": "whether the primary is only presumed",
    "highest_epoch": "the number of the latest failover that the database hosts know of",
    "claims_epoch_zero": "that this failoverd claims the database hosts",
    "calibrations": "that failoverd can see a server's PostgreSQL processes over SSH",
    "standby_timelines": "a standby's timeline",
    "lacking_data": "which standbys lack table data",
    "data_gaps": "which table data a standby lacks",
    "other_collations": "which standbys have another collation",
    "inventory": "which data is not replicated",
    "planned_stop": "whether the primary was shut down",
    "unarchived_from": "which WAL the stopped primary has not archived",
    "losses": "what a change of primary has lost",
    "forked": "which nodes have WAL that conflicts with the primary's",
    "promoted_nodes": "which nodes someone else has promoted",
    "unaccounted_nodes": "which nodes may have commits that the primary lacks",
    "restore": "what was known before the primary's history changed",
    "history": "the primary's timeline history",
    "promise": "the synchronous replication guarantee",
    "upstreams": "which standbys are cascaded",
    "required": "the primary's settings that a standby must match or exceed",
    "slots": "the primary's replication slots",
    "invalidated_slots": "which replication slots were invalidated",
    "custom_slots": "which replication slot a standby uses",
    "may_have_diverged_peer": "whether a diverged node could connect to the primary",
    "single_senders": "which standbys use a replication slot",
    "other_managers": "which other failover managers are running",
    "application_names": "a standby's application_name",
    "maintenance": "which nodes are in maintenance",
    "installations": "the servers' directories",
    "not_upgraded": "which standbys lack the new major version",
    "abandoned_upgrades": "which node was replaced during its upgrade",
    "moved": "that a server's data directory has changed",
    "slots_owed": "which replication slots the new primary lacks",
    "archive_gaps": "what the WAL archive may lack",
    "keep_from": "which WAL the keeper must hold",
    "flushed": "how much WAL each node has",
    "shut_down_primary": "whether the primary's host is shutting down",
    "primary_boot_id": "the boot of the primary's host",
    "peak_wal_rate": "how fast the primary writes WAL",
}


def learnt_text(names: list[str]) -> str:
    """Return a sentence that lists which facts about the cluster were newly recorded."""
    facts = ", ".join(_MEMORY_FIELDS.get(name, name) for name in names)
    return f"Noted {facts or 'the pending work and its timers'}."

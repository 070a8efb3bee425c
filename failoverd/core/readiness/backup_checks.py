"""Checks of what backup tools need from a standby, and of what they leave in its settings."""

import re
from dataclasses import replace

from failoverd.core.diagnosis.consumer_slots import (
    SEGMENT_BYTES,
    consumer_slots,
    is_consumer_slot,
    retaining_slot,
    unretained_consumers,
)
from failoverd.core.facts.barman import PARTIAL
from failoverd.core.facts.cluster import Slot
from failoverd.core.facts.logical_slots import LOST
from failoverd.core.facts.values import NodeName
from failoverd.core.readiness.concerns import caution, hazard
from failoverd.core.readiness.fixes import RELOAD, as_postgres, here, psql
from failoverd.core.readiness.survey import (
    Check,
    ServerReadiness,
    Survey,
    combined,
    fails,
    passes,
    warns,
)
from failoverd.text import shell_word, size, sql_literal

CONSUMER_AWAY = hazard(
    "wal_consumers", "A failover to {node} could break a backup.", as_primary=True
)
CONSUMER_BEHIND = caution(
    "wal_consumers", "A connected consumer is catching up, and a switchover waits for it."
)

CONSUMER_LOST = hazard("wal_consumers", "A backup server or other consumer has lost WAL.")
CONSUMER_LOSING = hazard("wal_consumers", "A backup server or other consumer is about to lose WAL.")


def wal_consumers(survey: Survey, node: NodeName, server: ServerReadiness) -> Check | None:
    """The node retains the WAL that [backup servers](backups.md) have yet to receive."""
    primary, standby = survey.view.server(survey.primary), survey.view.server(node)
    if primary is not None and node == survey.primary:
        others = (
            s for s in primary.slots if is_consumer_slot(s, survey.memory, survey.policy.nodes)
        )
        return combined([check for slot in others if (check := _invalidation(node, slot))])
    if primary is None or standby is None or survey.policy.nodes[node].never:
        return None
    slots = consumer_slots(primary.slots, survey.memory, survey.policy.nodes)
    slots = tuple(slot for slot in slots if slot.retained_bytes is not None and not slot.temporary)
    if not (slots and standby.streams and primary.written_lsn and standby.received_lsn):
        return None
    own = retaining_slot(standby)
    segment_bytes = int(server.settings.get("wal_segment_size") or SEGMENT_BYTES)
    host, nodes = survey.found.hosts.get(node), survey.policy.nodes
    problems: list[Check] = []
    for slot in unretained_consumers(primary, standby, survey.memory, nodes, segment_bytes):
        behind_bytes = slot.retained_bytes or 0
        message = (
            f"the consumer of the slot {slot.name} is {size(behind_bytes)} behind, and this standby"
            " does not retain all of that WAL: a failover could leave it with a gap"
        )
        if own is None and host is not None and host.program_outdated:
            fix = here("failoverd setup", "the host program may be too old to retain that WAL")
        elif slot.active:
            fix = here("let the consumer catch up")
        else:
            drop = psql(f"select pg_drop_replication_slot({sql_literal(slot.name)})")
            note = "only if the consumer is gone for good; otherwise connect it to the primary"
            fix = as_postgres(survey.primary or "", drop, note)
        problems.append(warns(CONSUMER_BEHIND if slot.active else CONSUMER_AWAY, message, fix))
    return combined(problems) or passes(
        "no consumer of the primary's WAL is far behind this standby"
    )


def _invalidation(primary: NodeName, slot: Slot) -> Check | None:
    """Warn if a consumer's slot has exceeded `max_slot_wal_keep_size`, whoever has set that."""
    if slot.wal_status == LOST:
        drop = psql(f"select pg_drop_replication_slot({sql_literal(slot.name)})")
        note = (
            "then reset the consumer (for Barman: barman receive-wal --reset SERVER), and take a"
            " new base backup"
        )
        return warns(
            CONSUMER_LOST,
            f"the slot {slot.name} was invalidated: its consumer cannot resume, and a backup that"
            " it feeds has a gap",
            as_postgres(primary, drop, note),
        )
    if slot.wal_status == "unreserved":
        return warns(
            CONSUMER_LOSING,
            f"the slot {slot.name} exceeds max_slot_wal_keep_size: the next checkpoint removes WAL"
            " that its consumer still needs",
            here(f"let the consumer of {slot.name} catch up now"),
        )
    return None


def partial_segment_fault(node: NodeName, restore_command: str, version: int) -> Check | None:
    """Return a failure if Barman may return the segment that it is still receiving.

    The daemon removes that option, unless it is paused or the host's scripts are too old.
    """
    if not re.search(PARTIAL, restore_command):
        return None
    # The server edits the command, which may contain a secret.
    edited = f"regexp_replace(current_setting($$restore_command$$), $${PARTIAL}$$, $$\\1$$, $$g$$)"
    statement = f"select format($$alter system set restore_command = %L$$, {edited})"
    command = f"psql -XAtc {shell_word(statement)} | psql && {psql(RELOAD)}"
    note = "then restart PostgreSQL with failoverd restart" if version < 140000 else ""
    failure = fails(
        "this node's restore_command asks Barman for incomplete segments (--partial): as a standby"
        " that loses its primary, it could overwrite its own WAL and lose acknowledged commits",
        as_postgres(node, command, note),
    )
    return replace(failure, endangers_cluster=True)

"""Check for data on the primary that physical replication does not carry."""

from __future__ import annotations

from collections.abc import Iterator

from failoverd.core.facts.cluster import NodeName
from failoverd.core.facts.unreplicated import Inventory, UnreplicatedKind
from failoverd.core.facts.unreplicated_text import LIST_UNLOGGED, MOST_NAMED, effects_of, psql_in
from failoverd.core.readiness.fixes import Fix, as_postgres, here
from failoverd.core.readiness.survey import Check, OfNode, Row, Survey, not_known, passes, warns
from failoverd.text import sql_identifier


def unreplicated_data(survey: Survey, node: NodeName) -> Check | None:
    """The primary has no unlogged table, logical slot or subscription that a failover affects."""
    if node != survey.primary:
        return None
    host = survey.found.hosts.get(node)
    if host is None:
        return not_known("the node's host did not respond over SSH")
    if host.inventory is None:
        return not_known(
            "failoverd's helper program on the node's host did not inspect the databases"
        )
    primary = survey.view.server(node)
    candidates = (name for name in survey.standbys if not survey.policy.nodes[name].never)
    standbys = filter(None, map(survey.view.server, candidates))
    slots = [slot for slot in (() if primary is None else primary.slots) if slot.failover]
    inventory = host.inventory.with_slots(slots, *standbys)
    if not inventory.objects:
        return passes("no unlogged table, logical slot or subscription is affected by a failover")
    fixes = list(_fixes(node, host.inventory))
    if inventory != host.inventory:
        fixes.append(
            here(_SYNCHRONIZE, "a failover slot is not synchronized; the standby's log says why")
        )
    return warns("; ".join(effects_of(inventory)), *fixes)


_SYNCHRONIZE = (
    "give each standby sync_replication_slots, hot_standby_feedback, primary_slot_name, and a"
    " dbname in primary_conninfo"
)


def _fixes(node: NodeName, inventory: Inventory) -> Iterator[Fix]:
    for table in inventory.of_kind(UnreplicatedKind.UNLOGGED_TABLE)[:MOST_NAMED]:
        command = psql_in(table.database, f"alter table {table.name} set logged")
        yield as_postgres(
            node,
            command,
            "if the table's rows must survive a failover; this locks and rewrites the table",
        )
    if inventory.of_kind(UnreplicatedKind.LOGICAL_SLOT):
        query = "select slot_name, active_pid from pg_replication_slots where slot_type = 'logical'"
        note = "then have each consumer use a failover slot (PostgreSQL 17), see docs/data-loss.md"
        yield as_postgres(node, psql_in("postgres", query), note)
    for subscription in inventory.of_kind(UnreplicatedKind.SUBSCRIPTION)[:MOST_NAMED]:
        name = sql_identifier(subscription.name)
        change = f"alter subscription {name} set (synchronous_commit = 'on')"
        note = "also give the subscriber a synchronous standby"
        yield as_postgres(node, psql_in(subscription.database, change), note)
    for database in inventory.of_kind(UnreplicatedKind.UNINSPECTED_DATABASE)[:MOST_NAMED]:
        yield as_postgres(
            node,
            psql_in(database.name, LIST_UNLOGGED),
            "this lists the unlogged tables of the database that failoverd could not inspect",
        )


ROWS: tuple[Row, ...] = (OfNode(unreplicated_data),)

"""Check for data on the primary that physical replication does not carry."""

from collections.abc import Iterator

from failoverd.core.facts.logical_slots import fate_of, logical, obstacle_to
from failoverd.core.facts.unreplicated import Inventory, UnreplicatedKind
from failoverd.core.facts.unreplicated_text import LIST_UNLOGGED, MOST_NAMED, effects_of, psql_in
from failoverd.core.facts.values import NodeName
from failoverd.core.readiness import decisions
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
        return not_known("the host program did not inspect the databases")
    candidates = (name for name in survey.standbys if not survey.policy.nodes[name].never)
    standbys = list(filter(None, map(survey.view.server, candidates)))
    memory, inventory = survey.memory, host.inventory
    for slot in logical(memory.slots) if standbys else ():
        obstacles = [
            obstacle_to(slot, standby, memory.version, salvages=survey.policy.salvages_slots)
            for standby in standbys
        ]
        # The check slot_survival reports a slot that only some of the standbys lack.
        inventory = inventory.with_slots([fate_of(slot, obstacles[0] if all(obstacles) else None)])
    if not inventory.objects:
        return passes("no unlogged table, logical slot or subscription is affected by a failover")
    effects = effects_of(inventory, "a failover")  # A switchover would be refused.
    return warns(decisions.UNREPLICATED, "; ".join(effects), *_fixes(node, inventory))


def _fixes(node: NodeName, inventory: Inventory) -> Iterator[Fix]:
    for table in inventory.of_kind(UnreplicatedKind.UNLOGGED_TABLE)[:MOST_NAMED]:
        command = psql_in(table.database, f"alter table {table.name} set logged")
        yield as_postgres(
            node,
            command,
            "if the table's rows must survive a failover; this locks and rewrites the table",
        )
    for sequence in inventory.of_kind(UnreplicatedKind.UNLOGGED_SEQUENCE)[:MOST_NAMED]:
        command = psql_in(sequence.database, f"alter sequence {sequence.name} set logged")
        yield as_postgres(node, command, "if the sequence's position must survive a failover")
    if inventory.of_kind(UnreplicatedKind.LOGICAL_SLOT):
        yield here("failoverd status", "this shows the fix for each logical slot")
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

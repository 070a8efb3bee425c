"""Describe the data that physical replication does not carry, and how to repair each kind."""

from collections.abc import Iterator
from dataclasses import replace

from failoverd.core.facts.evidence import WalLoss
from failoverd.core.facts.unreplicated import Inventory, Unreplicated, UnreplicatedKind
from failoverd.text import listed, shell_word, sql_literal, visible

MOST_NAMED = 5
"""The most objects of one kind, such as unlogged tables, that a message lists by name."""

_NOUNS = {
    UnreplicatedKind.UNLOGGED_TABLE: "unlogged table",
    UnreplicatedKind.UNLOGGED_SEQUENCE: "unlogged sequence",
    UnreplicatedKind.UNLOGGED_FILE: "file",
    UnreplicatedKind.LOGICAL_SLOT: "logical slot",
    UnreplicatedKind.SLOT_AT_RISK: "logical slot",
    UnreplicatedKind.SUBSCRIPTION: "subscription",
    UnreplicatedKind.UNINSPECTED_DATABASE: "database",
    UnreplicatedKind.UNINSPECTED_DISK: "data directory",
    UnreplicatedKind.BACKUP: "backup",
    UnreplicatedKind.TABLE_DATA: "node",
}

_EFFECTS = {
    UnreplicatedKind.UNLOGGED_TABLE: "{change} empties the {}",
    UnreplicatedKind.UNLOGGED_SEQUENCE: "{change} resets the {}",
    UnreplicatedKind.UNLOGGED_FILE: "{change} loses the unlogged data in the {}",
    UnreplicatedKind.LOGICAL_SLOT: "{change} drops the {}",
    UnreplicatedKind.SLOT_AT_RISK: "a failover that loses WAL can make the {} skip changes",
    UnreplicatedKind.SUBSCRIPTION: "a failover that loses WAL can make the {} skip changes",
    UnreplicatedKind.UNINSPECTED_DATABASE: "the {} could not be inspected for unlogged tables",
    UnreplicatedKind.UNINSPECTED_DISK: "the data directory could not be searched for unlogged data",
    UnreplicatedKind.BACKUP: "{change} leaves a gap in a backup",
    UnreplicatedKind.TABLE_DATA: "a failover to the {} loses table data",
}

_LOSSES = {
    UnreplicatedKind.UNLOGGED_TABLE: "the rows of the {}",
    UnreplicatedKind.UNLOGGED_SEQUENCE: "the position of the {}",
    UnreplicatedKind.UNLOGGED_FILE: "the unlogged data in the {}",
    UnreplicatedKind.LOGICAL_SLOT: "the {}",
    UnreplicatedKind.SLOT_AT_RISK: "possibly changes for the consumer of the {}",
    UnreplicatedKind.SUBSCRIPTION: "possibly changes received by the {}",
    UnreplicatedKind.UNINSPECTED_DATABASE: "any unlogged tables in the uninspected {}",
    UnreplicatedKind.UNINSPECTED_DISK: "any unlogged data (the search for it failed)",
    UnreplicatedKind.BACKUP: "WAL that a backup still needs",
    UnreplicatedKind.TABLE_DATA: "some table data",
}

_IF_BLANK = 'If that fails with "bad magic number", drop the sequence and create it again.'

LIST_UNLOGGED = "select oid::regclass from pg_class where relkind = 'r' and relpersistence = 'u'"


def effects_of(inventory: Inventory, change: str = "a switchover or failover") -> list[str]:
    """Describe what a change of primary would do to objects that are not replicated.

    Return one clause for each kind of object, such as unlogged tables.
    """
    return [_EFFECTS[kind].format(names, change=change) for kind, names in _by_kind(inventory)]


def losses_text(inventory: Inventory) -> str:
    """List what these objects lose in a promotion, or return "" if there are none."""
    doubtful = tuple(item for item in inventory.objects if item.may_be_empty and not item.extent)
    others = tuple(item for item in inventory.objects if not (item.may_be_empty or item.extent))
    possible = replace(inventory, objects=doubtful)
    is_counted = bool(possible.of_kind(UnreplicatedKind.UNLOGGED_TABLE))
    known = Inventory(others, 0 if is_counted else inventory.unlisted_tables)
    losses = [_LOSSES[kind].format(names) for kind, names in _by_kind(known)]
    losses += ["possibly " * i.may_be_empty + i.extent for i in inventory.objects if i.extent]
    return listed([*losses, *(f"any contents of the {n}" for _, n in _by_kind(possible))], "")


def qualified(sentence: str, inventory: Inventory, *, has_all_wal: bool) -> str:
    """Extend a statement on lost WAL to the lost objects, so that it never says "no data"."""
    if not inventory.objects:
        return sentence
    opening = "no WAL is lost, but" if has_all_wal else f"{sentence}, and"
    return f"{opening} the new primary lacks {losses_text(inventory)}"


def loss_sentence(loss: WalLoss, inventory: Inventory) -> str:
    has_all_wal = loss.nothing and not (loss.synchronous_only or loss.unverified)
    return qualified(loss.sentence, inventory, has_all_wal=has_all_wal)


def _by_kind(inventory: Inventory) -> Iterator[tuple[UnreplicatedKind, str]]:
    for kind, noun in _NOUNS.items():
        objects = inventory.of_kind(kind)
        if not objects:
            continue
        names = [_label(item) for item in objects[:MOST_NAMED]]
        more = len(objects) - len(names)
        more += inventory.unlisted_tables if kind is UnreplicatedKind.UNLOGGED_TABLE else 0
        names += [f"{more} more"] if more else []
        yield kind, f"{noun}{'s' if len(names) > 1 else ''} {listed(names)}"


def _label(item: Unreplicated) -> str:
    return visible(f"{item.name} (in {item.database})" if item.database else item.name)


def psql_in(database: str, statement: str) -> str:
    """Return a psql command that runs a statement in a database, quoting any database name."""
    if "=" in database or ":" in database:  # psql would read the name as a connection string.
        escaped = database.replace("\\", "\\\\").replace("'", "\\'")
        database = f"dbname='{escaped}'"
    return visible(f"psql -d {shell_word(database)} -c {shell_word(statement)}")


def repair(item: Unreplicated, primary: str) -> tuple[str, str]:
    """Return advice on repairing an object that was not replicated, and a command or ""."""
    label = f"The {_NOUNS[item.kind]} {_label(item)}"
    match item.kind:
        case UnreplicatedKind.UNLOGGED_TABLE if item.may_be_empty:
            return f"{label} is empty on {primary}. If it had rows, load them again.", ""
        case UnreplicatedKind.UNLOGGED_SEQUENCE if item.may_be_empty:
            advice = f"{label} is at its start on {primary}. If it was used, call setval()."
            return f"{advice} {_IF_BLANK}", ""
        case UnreplicatedKind.TABLE_DATA:
            return (
                f"{primary} lacked {item.extent or 'pages of a table or index'} when it was last"
                " compared. Copy the missing rows from another node or a backup, and reindex"
                " (docs/repairs.md).",
                "",
            )
        case UnreplicatedKind.UNLOGGED_TABLE:
            return f"{label} is empty on {primary}. Load its rows again from their source.", ""
        case UnreplicatedKind.UNLOGGED_SEQUENCE:
            return (
                f"{label} has started over on {primary}. Advance it with setval(). {_IF_BLANK}",
                "",
            )
        case UnreplicatedKind.UNLOGGED_FILE | UnreplicatedKind.UNINSPECTED_DISK:
            return (
                f"Every unlogged table is empty on {primary}. List them in each database.",
                psql_in("postgres", LIST_UNLOGGED),
            )
        case UnreplicatedKind.BACKUP if item.may_be_empty:
            return (
                f"No slot on {primary} retains the {item.extent}. Connect that consumer to"
                f" {primary} now. If it cannot resume, take a new base backup.",
                "",
            )
        case UnreplicatedKind.BACKUP if item.extent:
            return f"{primary} lacks {item.extent}. Take a new base backup.", ""
        case UnreplicatedKind.BACKUP:
            return "A backup has a gap in its WAL. Take a new base backup.", ""
        case UnreplicatedKind.LOGICAL_SLOT:
            option = ", twophase => true" if item.two_phase else ""
            create = (
                "select pg_create_logical_replication_slot"
                f"({sql_literal(item.name)}, {sql_literal(item.plugin)}{option})"
            )
            return (
                f"{label} does not exist on {primary}. First stop its consumer, which would"
                " otherwise resume with a gap. Then create the slot, and replace the consumer's"
                " data with a new copy. For a subscription, drop and create that instead. For"
                " Debezium, delete its offsets instead, so that it creates the slot and the copy.",
                psql_in(item.database, create) if item.plugin else "",
            )
        case UnreplicatedKind.SLOT_AT_RISK:
            return (
                f"{label} may have delivered changes that {primary} lacks, and may then skip new"
                " ones without an error. Copy the data to its consumer again.",
                "",
            )
        case UnreplicatedKind.SUBSCRIPTION:
            return (
                f"{label} may have told its publisher that it received changes which {primary}"
                " lacks, and the publisher does not send those again. Compare its tables with the"
                " publisher's. If they differ, drop the subscription, truncate the tables, and"
                " create the subscription again with copy_data = true.",
                "",
            )
        case UnreplicatedKind.UNINSPECTED_DATABASE:
            return (
                f"{label} could not be inspected. Any unlogged table in it is empty on {primary}.",
                psql_in(item.name, LIST_UNLOGGED),
            )

"""Describe the tables and indexes of which a server lacks pages that it should have replayed."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace

from failoverd.core.facts.values import NodeName
from failoverd.core.readiness.comparison.difference import Comparison, Consequence, Difference
from failoverd.core.readiness.fixes import Fix, here
from failoverd.text import listed, shell_word, size, visible

MOST_NAMED = 3


@dataclass(frozen=True, slots=True)
class MissingData:
    """A file of a table or index that is missing, too short or inaccessible on one server."""

    relation: str
    """The relation as DATABASE.SCHEMA.NAME, or the file's path if the name is not known."""
    path: str
    expected_bytes: int
    actual_bytes: int


def missing_text(missing: Sequence[MissingData]) -> str:
    """Summarize missing data, as in "2.7 MB of shop.public.invoices"."""
    names = list(dict.fromkeys(item.relation for item in missing))
    more = len(names) - MOST_NAMED
    total = sum(item.expected_bytes - item.actual_bytes for item in missing)
    named = listed([*names[:MOST_NAMED], *([f"{more} more relations"] if more > 0 else [])])
    return visible(f"{size(total)} of {named}")


def nodes_lacking_data(
    known: frozenset[NodeName], comparisons: Mapping[NodeName, Comparison]
) -> frozenset[NodeName]:
    """Update the nodes that lack data. A node whose data was not compared keeps its last result."""
    compared = {node for node, comparison in comparisons.items() if comparison.is_data_compared}
    return (known - compared) | {node for node in compared if comparisons[node].missing_data}


def data_gaps(
    known: Mapping[NodeName, str], comparisons: Mapping[NodeName, Comparison]
) -> dict[NodeName, str]:
    """Update the description of what each node lacks, as `nodes_lacking_data` does the nodes."""
    compared = {node: c.missing_data for node, c in comparisons.items() if c.is_data_compared}
    return {node: gap for node, gap in {**known, **compared}.items() if gap}


def with_data(
    comparison: Comparison,
    standby: str,
    result: tuple[Sequence[MissingData], Sequence[MissingData]] | str,
) -> Comparison:
    """Add the data that the standby and the primary lack, or the reason why that is not known."""
    if isinstance(result, str):
        gap = f"the sizes of tables and indexes ({result})"
        return replace(comparison, not_compared=(*comparison.not_compared, gap))
    on_standby, on_primary = result
    rebuild = here(f"failoverd rebuild {shell_word(standby)}")
    save = here(f"dump the table from {standby}, which may have the only copy, and restore it")
    differences = (
        *(_difference(item, "primary", save) for item in on_primary),
        *(_difference(item, "standby", rebuild) for item in on_standby),
    )
    return replace(
        comparison,
        differences=(*differences, *comparison.differences),
        missing_data=missing_text(on_standby) if on_standby else "",
        is_data_compared=True,
    )


def _difference(item: MissingData, role: str, fix: Fix) -> Difference:
    expected, actual = size(item.expected_bytes), size(item.actual_bytes)
    return Difference(
        f"data:{item.relation}",
        expected if role == "standby" else actual,
        actual if role == "standby" else expected,
        Consequence.FAILURE,
        f"the file {item.path} is missing, too short or inaccessible",
        (fix,),
        summary=f"the {role} lacks {missing_text([item])}",
    )

"""Describe the tables and indexes of which a server lacks pages that it should have replayed."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace

from failoverd.core.facts.cluster import NodeName
from failoverd.core.readiness.comparison.difference import Comparison, Consequence, Difference
from failoverd.core.readiness.fixes import here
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


def with_data(
    comparison: Comparison, standby: str, missing: Sequence[MissingData] | str
) -> Comparison:
    """Add a standby's missing data to its comparison, or the reason why that is not known."""
    if isinstance(missing, str):
        gap = f"the sizes of tables and indexes ({missing})"
        return replace(comparison, not_compared=(*comparison.not_compared, gap))
    rebuild = here(f"failoverd rebuild {shell_word(standby)}")
    differences = (
        Difference(
            f"data:{item.relation}",
            size(item.expected_bytes),
            size(item.actual_bytes),
            Consequence.FAILURE,
            f"the file {item.path} is missing, too short or inaccessible",
            (rebuild,),
            summary=f"the standby lacks {missing_text([item])}",
        )
        for item in missing
    )
    return replace(
        comparison,
        differences=(*differences, *comparison.differences),
        missing_data=missing_text(missing) if missing else "",
        is_data_compared=True,
    )

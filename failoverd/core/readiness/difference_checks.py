"""Readiness checks that report how each standby differs from the primary, by severity.

Only missing data and another collation keep a standby from being elected (failover/eligibility.py).
"""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from functools import partial

from failoverd.core.facts.values import NodeName
from failoverd.core.readiness import decisions
from failoverd.core.readiness.comparison.collations import differing_libraries
from failoverd.core.readiness.comparison.difference import (
    ABSENT,
    Comparison,
    Consequence,
    Difference,
)
from failoverd.core.readiness.concerns import Concern
from failoverd.core.readiness.fixes import alter_system, as_root, here
from failoverd.core.readiness.ownership import owners_fixes
from failoverd.core.readiness.survey import (
    Check,
    HostReadiness,
    OfHost,
    OfNode,
    OfServer,
    Row,
    ServerReadiness,
    Survey,
    fails,
    not_known,
    passes,
    unfinished,
    warns,
)
from failoverd.text import listed, shell_word, visible

MOST_NAMED = 5
"""The most differences that one readiness check lists. `failoverd diff` shows all of them."""

_HARMFUL = (Consequence.FAILURE, Consequence.WARNING)


def comparison_of(survey: Survey, node: NodeName) -> Comparison | None:
    """Return a standby's latest comparison with the current primary, or None if it has none."""
    comparison = survey.found.comparisons.get(node)
    return comparison if comparison is not None and comparison.primary == survey.primary else None


def differences_of(survey: Survey, node: NodeName) -> list[Difference]:
    """Return all known differences between a node and the primary, with the most serious first.

    Differences that an operator has accepted are included.
    """
    comparison = comparison_of(survey, node)
    differences = [
        *_shared_memory_differences(survey, node),
        *_collation_differences(survey, node),
        *_extension_differences(survey, node),
        *(() if comparison is None else comparison.differences),
    ]
    differences = [replace(item, fixes=owners_fixes(item.fixes, survey)) for item in differences]
    order = list(Consequence)
    return sorted(differences, key=lambda item: (order.index(item.consequence), not item.is_hazard))


def _shared_memory_differences(survey: Survey, node: NodeName) -> Iterator[Difference]:
    """Compare the settings that size shared memory, which are known even if the primary is down."""
    server, primary = survey.view.server(node), survey.primary
    if server is None or primary is None or node == primary:
        return
    required = dict(survey.memory.required)
    for name, value in server.limits:
        needed = required.get(name, value)
        if value < needed:
            consequence, effect = (
                Consequence.FAILURE,
                "the standby would shut down if it were promoted",
            )
            fix = alter_system(node, name, str(needed), restart=True)
        elif value > needed:
            consequence = Consequence.WARNING
            effect = (
                "after a failover to this node, the old primary would not start as its standby,"
                " because a standby must not have a lower value than its primary"
            )
            fix = alter_system(primary, name, str(value), restart=True)
        else:
            continue
        yield Difference(
            name, str(needed), str(value), consequence, effect, (fix,), check="equal_settings"
        )


def _collation_differences(survey: Survey, node: NodeName) -> Iterator[Difference]:
    """Compare the versions of the libraries, unless it is known which collations are in use."""
    comparison = comparison_of(survey, node)
    versions = differing_libraries(survey.view, node, survey.primary)
    if versions is None or (comparison is not None and comparison.are_collations_compared):
        return
    primary, standby = versions
    yield Difference(
        "collation_versions",
        primary,
        standby,
        Consequence.WARNING,
        "text indexes could miss rows, so only a command promotes this standby",
        (here(f"run the primary's release of the operating system on {node}"),),
        summary=f"the standby's collation versions ({standby}) differ from the"
        f" primary's ({primary})",
        check="collations",
    )


def _extension_differences(survey: Survey, node: NodeName) -> Iterator[Difference]:
    host = survey.found.hosts.get(node)
    packages = "dpkg --get-selections 'postgresql*'"
    for name in () if host is None else host.missing_extensions:
        yield Difference(
            f"extension:{name}",
            "in use",
            ABSENT,
            Consequence.FAILURE,
            "anything that uses the extension fails while this node is the primary",
            (as_root(node, packages, "then install the packages that only the primary has"),),
            summary=f"the extension {name} is in use, but is not installed on this node",
            check="extensions",
        )


def _unaccepted(survey: Survey, node: NodeName) -> list[Difference]:
    accepted = survey.accepted_differences
    return [item for item in differences_of(survey, node) if not item.is_accepted(accepted)]


def harmful_differences(survey: Survey, node: NodeName, check: str) -> list[Difference]:
    """Return the node's harmful differences from the primary that the named check must report.

    Differences that an operator has listed in `accept_differences` are left out.
    """
    differences = _unaccepted(survey, node)
    return [item for item in differences if item.check == check and item.consequence in _HARMFUL]


def _set_command(survey: Survey, node: NodeName) -> str:
    """Return one command that repeats every `failoverd set` which the node has missed, or ""."""
    missed = (d for d in _unaccepted(survey, node) if d.consequence is not Consequence.EXPECTED)
    assignments = dict.fromkeys(item.assignment for item in missed if item.assignment)
    return f"failoverd set {' '.join(assignments)}" if assignments else ""


def _concern(difference: Difference) -> Concern:
    general = decisions.HARMFUL_DIFFERENCE if difference.is_hazard else decisions.RISKY_DIFFERENCE
    return {
        "equal_settings": decisions.HIGHER_LIMIT,
        "collations": decisions.OTHER_COLLATIONS,
        "settings": decisions.AWKWARD_SETTING,
    }.get(difference.check, general)


def report(node: NodeName, differences: Sequence[Difference]) -> Check | None:
    """Return a check result for harmful differences, or None if there are none."""
    if not differences:
        return None
    named, more = differences[:MOST_NAMED], len(differences) - MOST_NAMED
    sentences = [item.sentence for item in named] + ([f"and {more} more"] if more > 0 else [])
    fixes = dict.fromkeys(
        replace(fix, command=visible(fix.command)) for item in named for fix in item.fixes
    )
    show = here(
        f"failoverd diff {shell_word(node)}",
        "this lists all differences, and shows how to accept an intended one",
    )
    is_failure = differences[0].consequence is Consequence.FAILURE
    verdict = fails if is_failure else partial(warns, _concern(differences[0]))
    # The fixes of `equal_settings` and the like are complete, so that they can be run as a script.
    is_complete = more <= 0 and bool(differences[0].check)
    return verdict(visible("; ".join(sentences)), *fixes, *(() if is_complete else (show,)))


def equal_settings(survey: Survey, node: NodeName) -> Check | None:
    """`max_connections` and similar settings match the primary's.

    A standby with a lower value shuts down when it is promoted.
    """
    server = survey.view.server(node)
    if node == survey.primary or server is None or not (survey.memory.required and server.limits):
        return None
    differences = harmful_differences(survey, node, "equal_settings")
    return report(node, differences) or passes(
        "max_connections and the other limits that a standby must match are high enough"
    )


def collations(survey: Survey, node: NodeName, _: ServerReadiness) -> Check | None:
    """The standby has the same collation versions as the primary, so its indexes stay valid."""
    servers = survey.view.server(node), survey.view.server(survey.primary)
    if node == survey.primary or None in servers:
        return None
    same = passes("the standby's collation versions match the primary's, or could not be read")
    return report(node, harmful_differences(survey, node, "collations")) or same


def extensions(survey: Survey, node: NodeName, host: HostReadiness) -> Check | None:
    """Each node has the files of every extension in use."""
    complete = passes("this node has the files of every extension that is in use")
    if host.database_count is None and not host.program_outdated:
        complete = not_known("the host program did not inspect the databases")
    elif host.inspected_databases < (host.database_count or 0):
        share = f"in the {host.inspected_databases} of {host.database_count} databases inspected"
        complete = replace(passes(f"{complete.sentence} {share}"), is_note=True)
    return report(node, harmful_differences(survey, node, "extensions")) or complete


def breaking_differences(survey: Survey, node: NodeName) -> Check | None:
    """No [difference from the primary](differences.md) would break applications or replication."""
    return _by_consequence(survey, node, Consequence.FAILURE, "break applications or replication")


def risky_differences(survey: Survey, node: NodeName) -> Check | None:
    """No difference from the primary would change durability or backups, or affect some clients."""
    return _by_consequence(survey, node, Consequence.WARNING, "change durability or backups")


def _is_candidate(survey: Survey, node: NodeName) -> bool:
    return node != survey.primary and not survey.policy.nodes[node].never


_NOT_COMPARED = unfinished("the standby could not be compared with the primary")


def _by_consequence(
    survey: Survey, node: NodeName, consequence: Consequence, harm: str
) -> Check | None:
    if not _is_candidate(survey, node):
        return None
    comparison = comparison_of(survey, node)
    if comparison is None:
        return _NOT_COMPARED
    repeat = here(_set_command(survey, node), "this gives every node the primary's values")
    harmful = [
        replace(item, fixes=(repeat,)) if item.assignment else item
        for item in harmful_differences(survey, node, "")
    ]
    result = report(node, [item for item in harmful if item.consequence is consequence])
    if result is None and comparison.is_partial:
        return not_known("only the standby's running settings could be compared with the primary's")
    gaps = "".join(f"; not compared: {gap}" for gap in comparison.not_compared)
    return result or passes(visible(f"no difference from the primary is known to {harm}{gaps}"))


def other_differences(survey: Survey, node: NodeName) -> Check | None:
    """This check never fails. It names the harmless differences, and what was not compared."""
    comparison, is_candidate = comparison_of(survey, node), _is_candidate(survey, node)
    if comparison is None:
        return _NOT_COMPARED if is_candidate else None
    # No other check names the differences of a standby that is never promoted.
    kinds = (Consequence.OTHER, *(() if is_candidate else _HARMFUL))
    others = (item for item in _unaccepted(survey, node) if item.consequence in kinds)
    keys = list(dict.fromkeys(item.key.partition(":")[0] for item in others))
    more = len(keys) - MOST_NAMED
    named = listed([*keys[:MOST_NAMED], *([f"{more} more"] if more > 0 else [])])
    remarks = [f"the standby differs from the primary in {named}"] if keys else []
    remarks += [f"not compared: {gap}" for gap in comparison.not_compared]
    if not remarks:
        return passes("the standby has no other unexpected difference from the primary")
    sentence = f"{'; '.join(remarks)}; see failoverd diff {shell_word(node)}"
    if command := _set_command(survey, node):
        sentence += f". To give every node the primary's values: {command}"
    return replace(passes(visible(sentence)), is_note=True)


ROWS: tuple[Row, ...] = (
    OfHost(extensions),
    OfNode(equal_settings),
    OfServer(collations),
    *map(OfNode, (breaking_differences, risky_differences, other_differences)),
)

NOT_IN_ELECTION = frozenset({"breaking_differences", "settings"})
"""Checks whose failure does not keep a standby from being promoted."""

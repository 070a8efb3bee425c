"""Compare a standby with the primary in everything that physical replication does not copy."""

from collections.abc import Iterator

from failoverd.core.readiness.comparison.access_rules import (
    access_differences,
    user_map_differences,
)
from failoverd.core.readiness.comparison.description import Description, Pair, Resource
from failoverd.core.readiness.comparison.difference import Comparison
from failoverd.core.readiness.comparison.files import (
    resource_differences,
    tablespace_differences,
    tls_differences,
)
from failoverd.core.readiness.comparison.limits import limit_differences
from failoverd.core.readiness.comparison.settings import knows_files, setting_differences
from failoverd.core.readiness.comparison.trials import are_collations_compared, trial_differences
from failoverd.text import listed

_PARTS = (
    setting_differences, access_differences, user_map_differences, resource_differences,
    tls_differences, tablespace_differences, limit_differences, trial_differences,
)  # fmt: skip


def compare(pair: Pair) -> Comparison:
    """Compare a standby with the primary. Return the differences and what could not be compared."""
    servers = {pair.primary_name: pair.primary, pair.standby_name: pair.standby}
    nodes_by_gap: dict[tuple[str, str], list[str]] = {}
    for node, server in servers.items():
        if missing := list(_missing_parts(server)):
            reason = server.host_problem or "where the data could not be read"
            nodes_by_gap.setdefault((listed(missing), reason), []).append(node)
        for kind, (tried, total) in server.samples.items():
            if tried < total:
                gap = f"{total - tried} {kind}", f"{tried} of {total} were examined"
                nodes_by_gap.setdefault(gap, []).append(node)
    return Comparison(
        pair.primary_name,
        tuple(difference for part in _PARTS for difference in part(pair)),
        tuple(
            f"{parts} (on {listed(nodes)}, {reason})"
            for (parts, reason), nodes in nodes_by_gap.items()
        ),
        is_partial=any(server.host_problem for server in servers.values()),
        are_collations_compared=are_collations_compared(pair),
    )


def _missing_parts(server: Description) -> Iterator[str]:
    hidden = sum(setting.running is None for setting in server.settings.values())
    is_collected = {
        f"{hidden} settings that are overridden in failoverd's own session": not hidden,
        "the settings that would apply after a restart": knows_files(server.settings.values()),
        "pg_hba.conf": server.access is not None,
        "pg_ident.conf": server.user_maps is not None,
        "libraries": Resource.LIBRARY in server.installed,
        "whether libraries load": any(key.startswith("library:") for key in server.trials)
        or not server.trials,
        "locales": Resource.LOCALE in server.installed,
        "text search files": Resource.TEXT_SEARCH in server.installed,
        "TLS files": server.tls is not None,
        "tablespaces": server.tablespaces is not None,
        "limits": server.limits is not None,
        f"the locales and libraries that {server.uninspected_databases} databases use": (
            not server.uninspected_databases
        ),
    }
    return (part for part, collected in is_collected.items() if not collected)

"""Chooses and explains the settings with which a cluster recovers without an operator."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from failoverd.config.models import Cluster
from failoverd.config.policy import to_policy
from failoverd.core.policy import RejoinChoice
from failoverd.core.readiness.recovery_time import (
    USUAL_COMMIT_STALL_S,
    USUAL_MAX_LAG_MB,
    unseen_writes_to_allow_s,
)
from failoverd.setup.editing.yaml_edit import flow

Settings = Mapping[str, Mapping[str, Any]]
"""Configuration keys to add to a cluster, grouped by the name of their section."""


def missing_settings(cluster: Cluster) -> Settings:
    """Return the settings for automatic recovery that the cluster's configuration lacks.

    Values that the operator has written are never replaced.
    """
    ladder = cluster.fencing.ladder
    candidates = [node for node in cluster.nodes.values() if node.priority != "never"]
    has_successor = len(candidates) > 1 or len(cluster.nodes) == 1  # A standby will be added.
    can_arm = has_successor and any(rung.stop is not None for rung in ladder)
    failover: dict[str, Any] = {}
    # A limit of 0 forbids all data loss, so no looser limit is proposed.
    if cluster.failover.max_data_loss:
        seconds = unseen_writes_to_allow_s(to_policy(cluster))
        failover = {"max_unseen_writes": f"{seconds}s", "max_data_loss": f"{USUAL_MAX_LAG_MB}MB"}
    failover["max_commit_stall"] = f"{USUAL_COMMIT_STALL_S}s"
    failover |= {"cooldown_mode": "prefer_restart", "restart_without_standbys": True}
    written = cluster.failover.model_fields_set
    settings = {"failover": {key: value for key, value in failover.items() if key not in written}}
    if can_arm and cluster.fencing.dead_man is None:
        existing = [rung.section.name for rung in ladder]
        settings["fencing"] = {"ladder": [*existing, {"dead_man": {"ttl": "5s"}}]}
    if cluster.rejoin is RejoinChoice.AUTO and "automatic" not in cluster.rebuild.model_fields_set:
        settings["rebuild"] = {"automatic": True}
    return {section: keys for section, keys in settings.items() if keys}


def as_lines(settings: Settings) -> Iterator[str]:
    """Yield each proposed setting as a line for the operator, such as `section.key: value`."""
    for section, keys in settings.items():
        for key, value in keys.items():
            if key == "ladder":
                yield f"{section}.{key}: add {flow(value[-1])} at the end"
            else:
                yield f"{section}.{key}: {flow(value)}"


def explanation(settings: Settings, *, is_synchronous: bool = False) -> str:
    """Explain the benefits and risks of the proposed settings for automatic recovery."""
    failover = settings.get("failover", {})
    lines = ["With automatic recovery (docs/install.md):"]
    if "fencing" in settings or "max_unseen_writes" in failover:
        lines.append("  - A primary whose host is lost or isolated stops itself and is replaced.")
    if "max_unseen_writes" in failover and not is_synchronous:
        lines.append(
            f"    If asynchronous, it can lose its last {failover['max_unseen_writes']}, plus the"
            f" standby's lag (at most {failover.get('max_data_loss', 'max_data_loss')})."
        )
    elif "fencing" in settings and not is_synchronous:
        lines.append("    Your limits on data loss stay as they are.")
    if stall := failover.get("max_commit_stall"):
        lines.append(f"  - A primary that cannot commit for {stall} is replaced.")
    if "restart_without_standbys" in failover:
        lines += [
            "  - A crashed primary is restarted even while a standby is unreachable.",
            "    If someone has promoted that standby by hand, there are then two primaries.",
        ]
    if "cooldown_mode" in failover:
        lines.append("  - A primary that cannot be restarted is replaced despite the cooldown.")
    if "rebuild" in settings:
        lines.append("  - A standby that is too far behind is copied again. Its old data is kept.")
    lines.append("Without it, failoverd waits in these cases.")
    return "\n".join(lines)

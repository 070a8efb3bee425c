"""Settles the defaults for replication that depend on more than the configuration's text."""

import os

from failoverd.config.daemon_section import Daemon
from failoverd.config.encryption import Stage, is_converted, stored_stage
from failoverd.config.models import Cluster, Keeper, Replication
from failoverd.core.facts.keeper import is_keeper


def with_existing_role(name: str, cluster: Cluster, daemon: Daemon) -> Cluster:
    """Return the section without the default replication role, if `setup` has yet to create it.

    An earlier release had no such default, so the file beside its cluster belongs to another one.
    """
    role, written = cluster.replication, cluster.replication.model_fields_set
    if written & {"user", "password", "password_file"} or cluster.keeper is not None:
        return cluster
    if os.access(role.password_file or "", os.F_OK) and (
        "replication" in cluster.model_fields_set
        or is_converted(name, cluster)
        or stored_stage(name, cluster, daemon) is not Stage.INHERITED
    ):
        return cluster
    # Unlike `model_copy`, this does not mark the keys as written.
    keys = {**dict(role), "user": "", "password_file": None}
    sections = {**dict(cluster), "replication": Replication.model_construct(written, **keys)}
    return Cluster.model_construct(cluster.model_fields_set, **sections)


def is_synchronous_written(cluster: Cluster) -> bool:
    return "synchronous" in cluster.model_fields_set


def with_replication(cluster: Cluster, daemon: Daemon, *, is_managed: bool) -> Cluster:
    """Return the section with the `synchronous` and the `keeper` that are in effect.

    A section that writes `synchronous` means what it says, and has a keeper only if it writes one.
    For any other, `is_managed` is the result of core/failover/default_replication.py.
    """
    if is_synchronous_written(cluster):
        return cluster
    if not is_managed:
        update = {"synchronous": "unmanaged", "synchronous_from": "any", "keeper": None}
        return cluster.model_copy(update=update)
    keeper = cluster.keeper
    is_possible = not (why_no_keeper(cluster, daemon) or _shares_host_with_some_nodes(cluster))
    if is_possible and "keeper" not in cluster.model_fields_set:
        keeper = Keeper()
    return cluster.model_copy(update={"synchronous": cluster.synchronous, "keeper": keeper})


def why_no_keeper(cluster: Cluster, daemon: Daemon) -> list[str]:
    """Return each reason why no keeper can run, with its fix."""
    obstacles = {
        "the keeper logs in as the replication role; write replication: {user: ...}": (
            not cluster.replication.user
        ),
        "the keeper hands over its WAL by salvage; write failover: {salvage: true}": (
            not cluster.failover.salvage
        ),
        "the keeper does not work with several daemons; write no keeper, or no daemon.leadership": (
            daemon.leadership.kind != "none"
        ),
        "the keeper's site is unknown; write site: in the daemon section": (
            daemon.site is None and any(node.site for node in cluster.nodes.values())
        ),
    }
    reserved = (
        f"the name {name} is reserved for the keeper; write another node name"
        for name in filter(is_keeper, cluster.nodes)
    )
    return [*(reason for reason, holds in obstacles.items() if holds), *reserved]


def _shares_host_with_some_nodes(cluster: Cluster) -> bool:
    """Return whether the daemon runs on one of several database hosts.

    A keeper there would acknowledge commits in place of a standby, and be lost with the primary.
    """
    return len({node.transport or cluster.transport for node in cluster.nodes.values()}) > 1

"""Decides the sslmode of a cluster whose file leaves it open.

The default is channel binding, which needs TLS on the servers. `failoverd setup` turns that on, and
then creates a marker file on failoverd's host. Only that file decides, so nothing that a server
answers can bring back the earlier state.
"""

from __future__ import annotations

import os
from pathlib import Path

from failoverd.config.models import Cluster, Replication, Sql
from failoverd.config.policy import node_settings
from failoverd.core.facts.encryption import CHANNEL_BINDING


def marker_file(name: str, cluster: Cluster) -> Path:
    """Return the file that says that setup has converted the cluster. It is beside known_hosts."""
    return cluster.ssh.host_keys.with_name(f"{name}.encrypted")


def is_converted(name: str, cluster: Cluster) -> bool:
    return os.path.lexists(marker_file(name, cluster))


def is_default(section: Sql | Replication) -> bool:
    return "sslmode" not in section.model_fields_set


def follows_marker(section: Sql | Replication) -> bool:
    """Return whether the marker adds channel binding. A login by certificate cannot have that."""
    verifies_nothing = section.sslmode == "require" and not section.sslrootcert
    return (is_default(section) or verifies_nothing) and not section.sslcert


def sslmode_in_effect(section: Sql | Replication, *, has_marker: bool) -> str:
    if has_marker and follows_marker(section):
        return CHANNEL_BINDING
    return "prefer" if is_default(section) else section.sslmode


def binds_channel(section: Sql | Replication) -> bool:
    """Return whether the login uses channel binding, at the latest once setup has run."""
    return sslmode_in_effect(section, has_marker=True) == CHANNEL_BINDING


def login_sections(cluster: Cluster) -> list[Sql | Replication]:
    """Return the settings of each of failoverd's logins."""
    monitoring = [node_settings(cluster, node).sql for node in cluster.nodes]
    return [*monitoring, cluster.replication] if cluster.replication.user else [*monitoring]


def awaits_conversion(name: str, cluster: Cluster) -> bool:
    """Return whether some login verifies nothing until setup has run."""
    return any(map(follows_marker, login_sections(cluster))) and not is_converted(name, cluster)


def requires_tls(name: str, cluster: Cluster) -> bool:
    """Return whether some login uses channel binding, so that every server needs TLS."""
    has_marker = is_converted(name, cluster)
    modes = {sslmode_in_effect(s, has_marker=has_marker) for s in login_sections(cluster)}
    return CHANNEL_BINDING in modes

"""Decides the sslmode of a cluster whose file leaves it open.

The default is channel binding, which needs TLS on the servers. The one exception is a cluster that
an earlier release has monitored, until `failoverd setup` has turned on TLS and created a marker
file. Only files on failoverd's host decide, so no answer of a server can make a login accept less.
"""

import enum
import os
from pathlib import Path

from failoverd.config.daemon_section import Daemon
from failoverd.config.models import Cluster, Replication, Sql
from failoverd.config.policy import node_settings
from failoverd.config.section import Section
from failoverd.core.facts.encryption import CHANNEL_BINDING
from failoverd.journal import inherited


class Stage(enum.Enum):
    """How much the logins of a cluster demand of a server."""

    INHERITED = enum.auto()
    """They work as in the earlier release that has monitored the cluster."""
    NEW = enum.auto()
    """An omitted sslmode means channel binding."""
    CONVERTED = enum.auto()
    """Setup has seen channel binding work, so `require` gains it too."""


def marker_file(name: str, cluster: Cluster) -> Path:
    """Return the file that says that setup has converted the cluster. It is beside known_hosts."""
    return cluster.ssh.host_keys.with_name(f"{name}.encrypted")


def is_converted(name: str, cluster: Cluster) -> bool:
    return os.path.lexists(marker_file(name, cluster))


def stage_of(name: str, cluster: Cluster, *, is_inherited: bool) -> Stage:
    if is_converted(name, cluster):
        return Stage.CONVERTED
    return Stage.INHERITED if is_inherited else Stage.NEW


def stored_stage(name: str, cluster: Cluster, daemon: Daemon) -> Stage:
    """Return the stage for a command, which may run before the upgraded daemon has started."""
    is_shared = daemon.leadership.kind != "none"
    is_inherited = inherited.is_inherited(daemon.state_dir, name, is_shared=is_shared)
    return stage_of(name, cluster, is_inherited=is_inherited)


def is_default(section: Section) -> bool:
    return "sslmode" not in section.model_fields_set


def allows_clear_text(section: Section, stage: Stage) -> bool:
    """Return whether a server that asks for the password itself gets it."""
    return stage is Stage.INHERITED or not is_default(section)


def sslmode_in_effect(section: Sql | Replication, stage: Stage) -> str:
    """Return the sslmode of a login. One by certificate cannot have channel binding."""
    if is_default(section):
        return "prefer" if stage is Stage.INHERITED or section.sslcert else CHANNEL_BINDING
    verifies_nothing = section.sslmode == "require" and not (section.sslrootcert or section.sslcert)
    return CHANNEL_BINDING if verifies_nothing and stage is Stage.CONVERTED else section.sslmode


def binds_channel(section: Sql | Replication) -> bool:
    """Return whether the login uses channel binding, at the latest once setup has run."""
    return sslmode_in_effect(section, Stage.CONVERTED) == CHANNEL_BINDING


def login_sections(cluster: Cluster) -> list[Sql | Replication]:
    """Return the settings of each of failoverd's logins."""
    monitoring = [node_settings(cluster, node).sql for node in cluster.nodes]
    return [*monitoring, cluster.replication] if cluster.replication.user else [*monitoring]


def awaits_conversion(cluster: Cluster, stage: Stage) -> bool:
    """Return whether some login accepts more than it will once setup has run."""
    consoles = (target.pgbouncer for target in cluster.redirect if target.pgbouncer)
    has_lenient_login = any(map(is_default, consoles)) or cluster.application is not None
    return (stage is Stage.INHERITED and has_lenient_login) or any(
        sslmode_in_effect(section, stage) != sslmode_in_effect(section, Stage.CONVERTED)
        for section in login_sections(cluster)
    )


def requires_tls(cluster: Cluster, stage: Stage) -> bool:
    """Return whether some login uses channel binding, so that every server needs TLS."""
    return any(sslmode_in_effect(s, stage) == CHANNEL_BINDING for s in login_sections(cluster))

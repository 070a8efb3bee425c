"""Tell the readiness checks whether `failoverd setup` or a template maintains the hosts."""

from dataclasses import replace

from failoverd.config.grants import HEALTH_ROLE
from failoverd.config.models import Configuration
from failoverd.core.facts.reserved_names import REPLICATION_ROLE
from failoverd.core.readiness.survey import DaemonHostReadiness


def with_owners(
    own: DaemonHostReadiness, configuration: Configuration, name: str
) -> DaemonHostReadiness:
    """Add the owners. A manual setup has no templated file, and chooses its own role names."""
    cluster = configuration.clusters.get(name)
    if cluster is None or not (
        configuration.templated or cluster.replication.user == REPLICATION_ROLE
    ):
        return own
    return replace(
        own,
        setup_roles=frozenset({cluster.sql.user, cluster.replication.user, HEALTH_ROLE} - {""}),
        has_templated_rules="pg_hba.conf" in configuration.templated,
    )

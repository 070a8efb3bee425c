"""Decide whether failoverd manages `synchronous_standby_names` while `synchronous` is not written.

A cluster that is new to failoverd is managed. Any other keeps the kind of replication that its
journal records, so neither an upgrade of failoverd nor a missing line changes it. A value that an
operator has set ends the management, and only the configuration file can start it again.
"""

from failoverd.core.facts.cluster import ClusterView
from failoverd.core.facts.keeper import is_keeper
from failoverd.core.facts.sync_guarantee import parse_setting
from failoverd.core.failover.sync_setting import NOBODY, is_in_own_format
from failoverd.core.state.machine import Machine


def is_managed_by_default(machine: Machine, view: ClusterView) -> bool:
    """Return whether the step that follows these probe results may manage the setting."""
    if is_new_cluster(machine):
        servers = filter(None, (report.server for report in view.nodes.values()))
        return not any(is_operators_own(s.synchronous_standby_names, is_new=True) for s in servers)
    primary = view.server(machine.memory.primary)
    if primary is None or primary.in_recovery or machine.in_procedure:
        return machine.manages_sync_standbys
    is_own = is_operators_own(primary.synchronous_standby_names, is_new=False)
    return machine.manages_sync_standbys and not is_own


def is_new_cluster(machine: Machine) -> bool:
    """Return whether no release of failoverd is known to have seen this cluster's primary."""
    return machine.memory.primary is None and machine.memory.system_identifier is None


def is_operators_own(setting: str, *, is_new: bool) -> bool:
    """Return whether someone other than failoverd has set this `synchronous_standby_names`.

    An operator may use failoverd's spelling too, so in a new cluster only its names tell.
    """
    required = parse_setting(setting)
    if required is None or any(is_keeper(name) or name == NOBODY for name in required.names):
        return False
    return is_new or not is_in_own_format(setting)

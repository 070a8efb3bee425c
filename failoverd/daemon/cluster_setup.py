"""Turns a cluster's section of the configuration into what its supervisor works with."""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path

from failoverd.config.daemon_section import Daemon
from failoverd.config.encryption import Stage, awaits_conversion
from failoverd.config.models import Cluster
from failoverd.config.policy import is_left_out, keeper_directory, to_policy, with_installations
from failoverd.config.replication import is_synchronous_written, with_replication
from failoverd.core.diagnosis.memory import Memory
from failoverd.core.facts.cluster import ClusterView
from failoverd.core.facts.values import NodeName, TargetName
from failoverd.core.failover.default_replication import is_managed_by_default
from failoverd.core.policy import Policy
from failoverd.core.state.machine import Machine
from failoverd.daemon.connections import nodes_of, read_targets, redirect_targets
from failoverd.daemon.keeper_orders import KeeperSetup, host_id
from failoverd.daemon.poll_schedule import SharedResources
from failoverd.daemon.read_routing import Readers
from failoverd.effects.context import Node, RedirectTarget
from failoverd.keeper.standing_order import order_file
from failoverd.survey.application import Application, application_of


@dataclass(frozen=True, slots=True)
class ClusterSetup:
    """The policy, nodes and redirect targets of a cluster. A reload replaces them together."""

    policy: Policy
    nodes: Mapping[NodeName, Node]
    targets: Mapping[TargetName, RedirectTarget]
    readers: Readers = field(default_factory=dict)
    application: Application | None = None
    keeper: KeeperSetup | None = None
    keeper_order_file: Path | None = None
    unmanaged_policy: Policy | None = None
    """The alternative to `policy`, if the configuration does not write `synchronous`."""

    def policy_for(self, machine: Machine, view: ClusterView) -> Policy:
        """Return the policy that is in effect for a step with these probe results."""
        if self.unmanaged_policy is None or is_managed_by_default(machine, view):
            return self.policy
        return self.unmanaged_policy


def cluster_setup(
    name: str,
    section: Cluster,
    daemon: Daemon,
    shared: SharedResources,
    memory: Memory,
    stage: Stage = Stage.NEW,
) -> ClusterSetup:
    """Build a cluster's policy, nodes and redirect targets from its configuration.

    Values detected on the hosts fill in the settings that the configuration omits.
    """
    completed = with_installations(section, memory)
    nodes = {
        node: replace(connection, is_left_out=is_left_out(section, node))
        for node, connection in nodes_of(name, completed, shared.lines, stage=stage).items()
    }
    managed = with_replication(completed, daemon, is_managed=True)
    awaits_encryption = awaits_conversion(section, stage)
    setup = ClusterSetup(
        replace(to_policy(managed, daemon), awaits_encryption=awaits_encryption),
        nodes,
        redirect_targets(completed, stage),
        read_targets(completed, stage),
        application_of(completed, stage),
        keeper_order_file=order_file(daemon.state_dir, name),
    )
    if not is_synchronous_written(section):
        policy = to_policy(with_replication(completed, daemon, is_managed=False), daemon)
        setup = replace(
            setup,
            policy=replace(setup.policy, synchronous_by_default=True),
            unmanaged_policy=replace(
                policy, synchronous_by_default=True, awaits_encryption=awaits_encryption
            ),
        )
    if managed.keeper is None:
        return setup
    directory = keeper_directory(daemon, name, managed.keeper)
    return replace(
        setup,
        policy=replace(setup.policy, keeper_host=host_id()),
        keeper=KeeperSetup(directory, managed.keeper.max_size, daemon.state_dir),
    )

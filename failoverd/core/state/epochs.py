"""Choose the epoch that this daemon's actions carry outside a failover (rule 6)."""

from failoverd.core.state.machine import Machine
from failoverd.fast_replace import replace


def with_epoch(machine: Machine) -> Machine:
    """Set an epoch if the journal has none yet but a host has seen one.

    The new number is higher than any that the hosts have seen, because a host refuses actions that
    carry a lower number than its own.
    """
    if machine.has_epoch:
        return machine
    hosts = (report.host.facts for report in machine.view.nodes.values())
    is_behind = machine.memory.highest_epoch or any(f and f.is_epoch_owned for f in hosts)
    return replace(machine, epoch=machine.next_epoch) if is_behind else machine


def with_owned_epoch(machine: Machine) -> Machine:
    """Set an epoch that the hosts accept from no other daemon.

    A new cluster claims epoch 0, so that its first failover is incident 1.
    """
    machine = with_epoch(machine)
    if machine.epoch or machine.has_epoch:
        return machine
    return replace(machine, memory=replace(machine.memory, claims_epoch_zero=True))


def with_hosts_epoch(machine: Machine) -> Machine:
    """Catch up with the hosts' epoch after a start, because the journal may be an older copy.

    This is repeated only when a host first answers, or two daemons would keep taking
    the cluster from each other.
    """
    is_behind = machine.has_epoch and machine.epoch < machine.memory.highest_epoch
    return replace(machine, epoch=machine.next_epoch) if is_behind else machine

"""Remember that the primary was shut down on purpose, and what its files hold (rule 39)."""

from failoverd.core.diagnosis.memory import Memory
from failoverd.core.facts.cluster import ControlState, NodeReport
from failoverd.core.facts.unreplicated import UNREAD, Inventory
from failoverd.fast_replace import replace


def track_planned_stop(memory: Memory, primary: NodeReport) -> Memory:
    """Begin the stop with any sign of a shutdown, and end it if the server runs or has crashed.

    A host that goes silent does not end it, so a power-off after a clean stop is still planned.
    """
    facts, stop, inventory = primary.current_host_facts, memory.planned_stop, memory.inventory
    is_stopping = memory.shut_down_primary is not None or memory.shutting_down_since is not None
    if facts is not None and not facts.processes and facts.control_state is ControlState.SHUT_DOWN:
        is_stopping = is_stopping or not facts.unit_crashed
        inventory = inventory.with_files(facts.unlogged_files)
    elif facts is not None and facts.processes:
        is_stopping = is_stopping or facts.postmaster_status == "stopping"
        # A hung disk must not hold up the failover.
        if is_stopping and facts.unlogged_files != UNREAD:
            inventory = inventory.with_files(facts.unlogged_files)
    memory = memory if inventory == memory.inventory else replace(memory, inventory=inventory)
    if is_stopping:
        stop = stop or Inventory()
    elif facts is not None or primary.server is not None:
        stop = None
    unarchived_from = memory.unarchived_from if facts is None else facts.unarchived_from
    unarchived_from = None if stop is None else unarchived_from
    if unarchived_from != memory.unarchived_from:
        memory = replace(memory, unarchived_from=unarchived_from)
    return memory if stop is memory.planned_stop else replace(memory, planned_stop=stop)

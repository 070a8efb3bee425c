"""Asks the servers for what a dry run needs to know beyond the cluster's state."""

import asyncio

from failoverd.core.facts.unreplicated import Inventory
from failoverd.core.facts.values import NodeName
from failoverd.daemon.readiness_situation import must_wait
from failoverd.daemon.supervisor import Supervisor
from failoverd.effects.attempt import Attempt
from failoverd.effects.retain_wal import Shortfall, find_shortfalls
from failoverd.effects.wal_consumers import Consumer, find_consumers
from failoverd.survey.probes import inspect_databases
from failoverd.transport.inventory import parse_inventory

INVENTORY_S = 5.0
"""The timeout for listing the primary's unreplicated data, such as unlogged tables, in a dry run.

It must be well below the 10 s that the command line waits for the daemon's whole reply.
"""


async def inventory_now(supervisor: Supervisor) -> Inventory | None:
    """Ask the primary's host for its unreplicated data, such as unlogged tables.

    Return None if the primary is unreachable or an incident is in progress.
    """
    machine = supervisor.machine
    if not machine.looked_at or must_wait(supervisor):
        return None
    report = machine.primary_report
    node = supervisor.nodes.get(report.name)
    if node is None or report.server is None or not report.host.look.ok:
        return None
    if machine.memory.is_stalled:
        return None
    try:
        async with asyncio.timeout(INVENTORY_S + 1):  # The call may first wait for its turn.
            answer = await inspect_databases(node.host, node.arguments, INVENTORY_S, "unlogged")
    except TimeoutError:
        return None
    return None if answer.timed_out else parse_inventory(answer.fields)


async def wal_consumers(supervisor: Supervisor) -> tuple[Consumer, ...]:
    """Ask the primary which replication clients other than standbys could delay its stop."""
    machine = supervisor.machine
    primary = machine.memory.primary
    if primary is None or primary not in supervisor.nodes or not machine.primary_report.writable:
        return ()
    if machine.memory.is_stalled:
        return ()  # Its stop waits for no client.
    attempt = Attempt(supervisor.effect_context(), primary, "")
    return await find_consumers(attempt, supervisor.policy.timeout_s)


async def wal_shortfalls(supervisor: Supervisor, successor: NodeName) -> list[Shortfall]:
    """Ask the servers which WAL the primary's consumers would miss after a switchover."""
    report = supervisor.machine.primary_report
    if report.server is None or not report.writable or report.name not in supervisor.nodes:
        return []
    attempt = Attempt(supervisor.effect_context(), report.name, "")
    lacking = await find_shortfalls(attempt, [successor], archives=report.server.archives)
    return lacking.get(successor, [])

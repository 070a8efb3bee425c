"""Determine whether commits hang because the primary lacks synchronous standbys."""

from failoverd.core.facts.cluster import Outcome, Sender, ServerFacts
from failoverd.core.facts.keeper import KEEPER, is_keeper
from failoverd.core.facts.sync_guarantee import SYNCHRONOUS, parse_setting
from failoverd.core.state.machine import Machine


def lacks_synchronous_standbys(machine: Machine) -> bool:
    """Return whether the primary has too few synchronous standbys, so that commits hang.

    Unlike the diagnosis `sync_blocked`, this does not need a commit to be waiting.
    """
    server = machine.view.server(machine.memory.primary)
    if server is None or server.in_recovery or not server.synchronous_standby_names:
        return False
    required = parse_setting(server.synchronous_standby_names)
    if required is None or not all(sender.sync_state for sender in server.senders):
        return False  # A role without pg_monitor cannot see the state.
    # A stalled receiver causes no outage until a commit waits for it.
    senders = working_senders(machine, server) if server.sync_waiters else server.senders
    return sum(sender.sync_state in SYNCHRONOUS for sender in senders) < required.count


def lacks_receivers(server: ServerFacts | None) -> bool:
    """Return whether a writable server has no receiver for which its commits would wait."""
    if server is None or server.in_recovery or not server.synchronous_standby_names:
        return False
    return all(sender.sync_state == "async" for sender in server.senders)


def may_hang_unseen(machine: Machine) -> bool:
    """Return whether waiting commits may have taken the connection that would show them."""
    if machine.memory.primary is None or machine.memory.promise is None:
        return False
    report = machine.primary_report
    return report.server is None and report.fresh.outcome is Outcome.TOO_MANY_CONNECTIONS


STALLED_S = 3.0
"""How long a receiver must make no progress before waiting commits are attributed to it."""


def working_senders(machine: Machine, primary: ServerFacts) -> list[Sender]:
    """Return the primary's receivers, without those that are known to be stalled.

    A receiver that is cut off stays in pg_stat_replication until wal_sender_timeout.
    """
    stalled = {
        KEEPER if node == KEEPER else machine.memory.name_on_primary(node).lower()
        for node, progress in machine.memory.keeping.items()
        if progress.seen_at == primary.seen_at
        and progress.away_since is not None
        and progress.seen_at - progress.away_since >= STALLED_S
    }
    return [
        sender
        for sender in primary.senders
        if (KEEPER if is_keeper(name := sender.application_name.lower()) else name) not in stalled
    ]

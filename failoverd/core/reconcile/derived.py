"""Refresh what a probe has found to be outdated on a node or its host.

A refresh is requested for as long as the latest probe calls for it.

One kind protects synchronous commits (rule 5m). A node whose diverged WAL ends in the segment of
the fork can connect to the primary, and reports its own position as flushed. If it is named, no
commit waits until the primary has passed that position, even after the node has gone. The primary
therefore leaves that segment. This sends up to 16 MB ahead of the next commit, so it waits until
such a node is back, or the failover is a minute old. Source: SyncRepReleaseWaiters in
src/backend/replication/syncrep.c.
"""

from collections.abc import Iterator
from dataclasses import replace

from failoverd.core.facts.acceptance import is_accepted
from failoverd.core.facts.cluster import ServerFacts
from failoverd.core.facts.derived import Derived
from failoverd.core.facts.subscriptions import Subscription
from failoverd.core.facts.values import Now
from failoverd.core.policy import Policy
from failoverd.core.state.effects import Refresh
from failoverd.core.state.epochs import with_epoch
from failoverd.core.state.events import Replied
from failoverd.core.state.jobs import RECORDED, Job
from failoverd.core.state.machine import Machine
from failoverd.core.state.results import Refreshed

RETRY_S = 30.0

SWITCH_WITHIN_S = 60.0
"""How long the switch waits for the node, which may return while the daemon is paused or down."""


def update_derived(machine: Machine, policy: Policy) -> Machine:
    """Choose an epoch that the hosts accept, if a refresh is the first action of this journal."""
    return with_epoch(machine) if any(refresh_effects(machine, policy)) else machine


def refresh_effects(machine: Machine, policy: Policy) -> Iterator[Refresh]:
    """Yield the refreshes that are due. They wait for other changes to a node's settings."""
    if _could_diverged_node_connect(machine):
        primary = machine.primary_report
        attempt = int(primary.began_at // RETRY_S)
        yield Refresh(primary.name, machine.epoch, Derived.WAL_SEGMENT, attempt)
    if subscriptions := _subscriptions_to_synchronize(machine, policy):
        primary = machine.primary_report
        attempt = int(primary.began_at // RETRY_S)
        yield Refresh(primary.name, machine.epoch, Derived.SUBSCRIPTIONS, attempt, subscriptions)
    for node in policy.nodes:
        report = machine.view.report(node)
        facts, server = report.host.facts, report.server
        if facts is None or server is None or not (facts.outdated or server.fetches_partial_wal):
            continue
        is_busy = node in machine.jobs or node in machine.saved or machine.kept_out(node)
        if is_busy or machine.synchronous is not None:
            continue
        for subject in sorted(facts.outdated):
            yield Refresh(node, machine.epoch, subject, int(facts.seen_at // RETRY_S))
        if _needs_other_restore_command(server) and node not in machine.memory.maintenance:
            attempt = int(server.seen_at // RETRY_S)
            yield Refresh(node, machine.epoch, Derived.RESTORE_COMMAND, attempt)


def _subscriptions_to_synchronize(machine: Machine, policy: Policy) -> tuple[Subscription, ...]:
    """Return the primary's subscriptions that may confirm a change before a receiver has it."""
    server = machine.view.server(machine.memory.primary)
    if server is None or server.in_recovery or not policy.synchronous_managed:
        return ()
    return tuple(
        subscription
        for subscription in server.subscriptions
        if not subscription.waits
        if subscription.waits is False or subscription.oid not in machine.synchronized_subscriptions
        if not is_accepted(subscription.key, policy.accepted_subscriptions)
    )


def _needs_other_restore_command(server: ServerFacts) -> bool:
    """Return whether to remove Barman's option. A recovery to a target may need it."""
    is_restoring = server.in_recovery and server.recovery_target
    is_corrected = "restore_command" in server.pending_restart
    return server.fetches_partial_wal and not (is_restoring or is_corrected)


def _could_diverged_node_connect(machine: Machine) -> bool:
    memory = machine.memory
    if not (memory.may_have_diverged_peer and memory.promise and machine.primary_report.writable):
        return False
    job = machine.jobs.get(machine.primary_report.name)
    if job is not None and job.job is Job.EQUIPPING and not job.attempt:
        return False  # The slots that retain the fork's segment come first.
    left_out = (n for n, job in machine.jobs.items() if job.job in RECORDED | {Job.DIVERGED})
    is_due = machine.primary_report.began_at - memory.primary_since >= SWITCH_WITHIN_S
    return any(is_due or r.answers or r.host.look.ok for r in map(machine.view.report, left_out))


def record_refresh(machine: Machine, reply: Replied, effect: Refresh, _now: Now) -> Machine:
    """Record the results that no probe shows."""
    is_current = (effect.node, effect.epoch) == (machine.memory.primary, machine.epoch)
    is_done = is_current and isinstance(reply.result, Refreshed)
    if is_done and (unread := {each.oid for each in effect.subscriptions if each.waits is None}):
        synchronized = machine.synchronized_subscriptions | unread
        return replace(machine, synchronized_subscriptions=synchronized)
    if not (is_done and effect.subject is Derived.WAL_SEGMENT):
        return machine
    return replace(machine, memory=replace(machine.memory, may_have_diverged_peer=False))

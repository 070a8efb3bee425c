"""Refresh what a routine probe has found to be outdated on a node's host.

A refresh is requested for as long as the latest probe calls for it.

One kind protects synchronous commits (rule 5m). A node whose diverged WAL ends in the segment of
the fork can connect to the primary, and reports its own position as flushed. If it is named, no
commit waits until the primary has passed that position, even after the node has gone. The primary
therefore leaves that segment. This sends up to 16 MB ahead of the next commit, so it waits until
such a node is back, or the failover is a minute old. Source: SyncRepReleaseWaiters in
src/backend/replication/syncrep.c.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from failoverd.core.facts.derived import Derived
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
    for node in policy.nodes:
        report = machine.view.report(node)
        facts = report.host.facts
        if facts is None or not facts.outdated or report.server is None:
            continue
        is_busy = node in machine.jobs or node in machine.saved or machine.kept_out(node)
        if not is_busy and machine.synchronous is None:
            for subject in sorted(facts.outdated):
                yield Refresh(node, machine.epoch, subject, int(facts.seen_at // RETRY_S))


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
    """Record that the primary has left the segment of its fork. A probe shows any other result."""
    is_current = (effect.node, effect.epoch) == (machine.memory.primary, machine.epoch)
    is_done = is_current and isinstance(reply.result, Refreshed)
    if not (is_done and effect.subject is Derived.WAL_SEGMENT):
        return machine
    return replace(machine, memory=replace(machine.memory, may_have_diverged_peer=False))

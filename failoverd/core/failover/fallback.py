"""Decide when commits may go on without protection under `synchronous: managed` (rule 5j).

A *fallback* lets commits wait for fewer receivers, or lets the keeper drop WAL that no standby has.
It is journaled before either happens. The election does not read that record. It finds the
guarantee void or the keeper's WAL broken, and so needs the old primary's WAL or a command.
"""

from dataclasses import replace

from failoverd.core.diagnosis.diagnosis import SEEN_DEAD, has_write_failed
from failoverd.core.facts.sync_guarantee import NAMED, Fallback
from failoverd.core.facts.values import Instant, NodeName, Timeline
from failoverd.core.failover.adoption import is_promoted_by_daemon
from failoverd.core.failover.kept_wal import observed_keeper
from failoverd.core.failover.sync_setting import may_lower_setting, setting_at_promotion
from failoverd.core.policy import Mode, Policy
from failoverd.core.state.machine import Machine, mode_of
from failoverd.core.state.states import Blocked, Promoting, Settling

PROBE_BEFORE_STOP_S = 5.0
"""How long a stopping daemon waits for the end of a redirect, and for a probe that succeeds."""


def may_fall_back(machine: Machine, policy: Policy) -> bool:
    """Return whether a fallback may begin now.

    If the primary itself is failing or being replaced, a fallback would only block the failover.
    """
    is_passive = machine.paused_by is not None or mode_of(machine, policy) is Mode.OBSERVE
    is_passive = is_passive or bool(machine.view.journal_failing)
    if is_passive or not may_lower_setting(machine, policy) or machine.memory.primary is None:
        return False
    is_failing = machine.memory.commit_stall or has_write_failed(machine.primary_report, policy)
    has_successor = any(_may_have_taken_over(machine, node) for node in machine.other_writers)
    return not (is_failing or has_successor or machine.in_procedure or machine.frozen_by_others)


def _may_have_taken_over(machine: Machine, node: NodeName) -> bool:
    """Return whether a writable node may be the real primary, which must get no second one.

    A node that was promoted by hand is not, as long as its own commits wait for a receiver in vain.
    """
    server = machine.view.server(node)
    if server is None or server.timeline <= machine.memory.timeline:
        return False
    has_receiver = any(sender.sync_state in NAMED for sender in server.senders)
    can_commit = has_receiver or not server.synchronous_standby_names
    return can_commit or is_promoted_by_daemon(machine, node)


def with_fallback(machine: Machine, *, needs_standby: bool = False) -> Machine:
    """Record that a fallback begins, or goes on for another reason."""
    needs_standby = needs_standby or bool(machine.fallback and machine.fallback.needs_standby)
    return replace(machine, fallback=Fallback(machine.memory.timeline, needs_standby))


def note_asynchronous_promotion(machine: Machine, policy: Policy) -> Machine:
    """Record a fallback before a standby is promoted whose commits can wait for no receiver."""
    state = machine.state
    if not (isinstance(state, Promoting) and may_lower_setting(machine, policy)):
        return machine
    if setting_at_promotion(machine, policy, state.candidate):
        return machine
    fallback = Fallback(Timeline(machine.memory.timeline + 1), needs_standby=False)
    return machine if machine.fallback == fallback else replace(machine, fallback=fallback)


def awaits_probe_before_fallback(
    machine: Machine, policy: Policy, requested_at: Instant, now: Instant
) -> bool:
    """Return whether a stopping daemon has yet to see what the primary's commits wait for."""
    if not (policy.keeper and may_fall_back(machine, policy)):
        return False
    if isinstance(machine.state, Settling):
        return now < machine.entered_at + PROBE_BEFORE_STOP_S
    is_down = machine.diagnosis in SEEN_DEAD or isinstance(machine.state, Blocked)
    if is_down or machine.primary_report.writable or has_prompt_standby(machine, policy):
        return False
    return now < max(requested_at, machine.memory.primary_since) + PROBE_BEFORE_STOP_S


def update_fallback(machine: Machine, policy: Policy) -> Machine:
    """End the fallback once a standby could take over without the primary's disk."""
    fallback = machine.fallback
    if fallback is None:
        return machine
    is_current = policy.synchronous_managed and fallback.timeline >= machine.memory.timeline
    has_standby = any(n != machine.memory.primary and not p.never for n, p in policy.nodes.items())
    is_over = not (is_current and has_standby) or _is_protected(machine, policy)
    return replace(machine, fallback=None) if is_over else machine


def has_prompt_standby(machine: Machine, policy: Policy) -> bool:
    """Return whether a standby that may be promoted is less than a poll behind the primary."""
    keeping = machine.memory.keeping
    return any(
        n in keeping and keeping[n].is_prompt and not p.never for n, p in policy.nodes.items()
    )


def _is_protected(machine: Machine, policy: Policy) -> bool:
    """Return whether a standby, alone or with the keeper's WAL, has every acknowledged commit."""
    memory, keeper = machine.memory, observed_keeper(machine)
    if memory.promise is None or not memory.promise.is_dependable:
        return False
    if keeper is not None and machine.keeper_seen and machine.keeper_seen.may_drop_oldest:
        return False  # Its WAL may no longer begin where this report says.
    if has_prompt_standby(machine, policy):
        return not policy.keeper or memory.keep_from is not None
    return keeper is not None and memory.keep_from is not None and keeper.start <= memory.keep_from

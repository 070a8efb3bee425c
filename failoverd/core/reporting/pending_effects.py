"""List the effects of an operator's command that the latest probes do not show yet.

A command has succeeded, and is notified, once its list is empty after a later probe of the primary.
"""

from collections.abc import Iterator

from failoverd.core.commands.stopping_standby import why_still_needed
from failoverd.core.diagnosis.diagnosis import Diagnosis
from failoverd.core.facts.cluster import Outcome
from failoverd.core.facts.dead_man import Phase
from failoverd.core.facts.safeguards import Safeguard
from failoverd.core.facts.sync_guarantee import Requirement, parse_setting
from failoverd.core.facts.values import NodeName, Now
from failoverd.core.failover.adoption import is_adoption_due
from failoverd.core.failover.sync_setting import has_fallen_back
from failoverd.core.policy import Mode, Policy
from failoverd.core.reconcile.dead_man_status import is_being_armed, why_not_armed
from failoverd.core.reconcile.sync_standbys import unnamed_receivers
from failoverd.core.reporting.outage import lacks_synchronous_standbys
from failoverd.core.reporting.restore import pending_reattachment, pending_responder
from failoverd.core.reporting.synchronous import command_by_hand
from failoverd.core.state.machine import Machine, mode_of
from failoverd.core.state.states import Blocked, Paused, Starting, Suspect, Watching
from failoverd.text import listed


def pending_pause(machine: Machine, policy: Policy) -> Iterator[str]:
    """Yield what a pause lacks. It needs nothing from a primary whose host is lost."""
    if machine.paused_by is None:
        return
    if not isinstance(machine.state, Paused):
        yield "the pause begins only after the failover, restart or probes that are in progress"
        return
    if (arming := machine.dead_man) is not None:
        report = machine.view.report(arming.node)
        if report.heard or report.host.look.ok or machine.diagnosis is Diagnosis.PARTITIONED:
            why = f" ({arming.why})" if arming.failed else ""
            yield f"the dead-man switch on {arming.node} is not disarmed{why}"
    yield from _pending_gate(machine)
    if not machine.restores_receivers:
        return
    yield from _unread_setting(machine)
    if unnamed := unnamed_receivers(machine, policy):
        yield f"synchronous_standby_names on {machine.memory.primary} lacks {listed(unnamed)}"
    else:
        yield from _pending_change(machine)


def pending_resume(machine: Machine, now: Now, policy: Policy) -> Iterator[str]:
    """Yield what is not restored after a pause or a maintenance, unless the primary has failed."""
    if isinstance(machine.state, Starting) and len(machine.writers) == 1:
        yield f"{machine.writers[0]} is not confirmed as the primary yet"
    elif is_adoption_due(machine, policy) and not isinstance(machine.state, Blocked):
        yield f"{machine.only_writer} is not confirmed as the primary yet"
    is_watching = isinstance(machine.state, (Watching, Suspect)) and machine.looked_at
    if not is_watching or mode_of(machine, policy) is Mode.OBSERVE:
        return
    if not machine.primary_report.writable:
        yield from _unread_setting(machine) if policy.synchronous_managed else ()
        return
    yield from _pending_gate(machine)
    yield from pending_responder(machine)
    yield from pending_reattachment(machine)
    yield from _pending_change(machine)
    arming = machine.dead_man
    is_requested = arming is not None and arming.phase is Phase.ASKED
    if isinstance(machine.state, Watching):
        if is_being_armed(machine, now, policy):
            yield "the dead-man switch is not armed yet"
        elif is_requested and (why := why_not_armed(machine, now, policy)):
            yield f"the dead-man switch is not armed: {why}"
    if machine.relaxed is None and machine.synchronous is None:
        yield from pending_relax(machine, policy)


def pending_relax(machine: Machine, policy: Policy) -> Iterator[str]:
    """Yield why commits do not work as `relax` allows, or as `strict` requires after it."""
    if not policy.synchronous_strict:
        return
    primary, server = machine.memory.primary, machine.view.server(machine.memory.primary)
    by_hand = f". To release commits by hand: {command_by_hand(machine)}"
    if server is None or server.in_recovery:
        yield f"the primary cannot be queried{by_hand if machine.relaxed else ''}"
        return
    names, lacks_receivers = server.synchronous_standby_names, lacks_synchronous_standbys(machine)
    required = parse_setting(names)
    if machine.relaxed is not None:
        if lacks_receivers:
            yield f"commits on {primary} still wait for {names}{by_hand}"
        elif required is None and server.sync_waiters:
            yield f"commits on {primary} wait until its checkpointer has read the new setting"
        elif server.sync_waiters and not _receivers_keep_up(machine, required):
            yield f"commits on {primary} still wait for a stalled standby or keeper"
    elif (
        not required
        or required.count < policy.synchronous_count
        or has_fallen_back(machine, policy, names)
    ):
        why = "" if machine.paused_by is None else ", and failoverd is paused"
        yield f"synchronous_standby_names on {primary} is still '{names}'{why}"
    elif server.may_skip_wait and not lacks_receivers:
        yield f"no commit on {primary} has been seen to wait for {names}"


def pending_maintenance(machine: Machine, node: NodeName, policy: Policy) -> Iterator[str]:
    """Yield what failoverd has yet to do or see before a node in maintenance may be stopped."""
    if why := why_still_needed(machine, node, policy):
        yield why
    if machine.memory.promise is not None:
        yield from _unread_setting(machine)


def _receivers_keep_up(machine: Machine, required: Requirement | None) -> bool:
    count = sum(progress.away_since is None for progress in machine.memory.keeping.values())
    return required is None or count >= required.count


def _unread_setting(machine: Machine) -> Iterator[str]:
    """Yield a reason if the primary may be committing, but does not answer our queries."""
    if not machine.looked_at or (report := machine.primary_report).server is not None:
        return
    is_full = report.fresh.outcome is Outcome.TOO_MANY_CONNECTIONS
    if is_full or machine.diagnosis is Diagnosis.PARTITIONED:
        yield f"synchronous_standby_names on {report.name} cannot be read"


def _pending_change(machine: Machine) -> Iterator[str]:
    if (change := machine.synchronous) is not None and change.standby is None:
        yield f"synchronous_standby_names on {machine.memory.primary} is not '{change.names}'"


def _pending_gate(machine: Machine) -> Iterator[str]:
    node = machine.memory.primary
    gate = None if node is None else machine.gates.get(node)
    if gate is None or gate.confirmed or Safeguard.STATE in gate.missing:
        return
    if machine.primary_report.heard or machine.primary_report.host.look.ok:
        yield f"the start gate of {node} is not {'closed' if gate.closed else 'open'}"

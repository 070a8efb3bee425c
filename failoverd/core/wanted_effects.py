"""List the actions (effects) that the daemon must run in each state of the cluster.

They depend only on the current cluster state, not on the event that led to it. A restarted daemon
therefore resumes by requesting the same effects again.

During a pause, monitoring goes on (rule 7). The daemon disarms the dead-man switch, restores the
list of receivers, opens the primary's start gate and keeps its record current. The watcher may
still start a primary whose gate stays closed.
"""

from collections.abc import Iterator

from failoverd.core.diagnosis.diagnosis import ROW_OF, Diagnosis, FailsOver
from failoverd.core.facts.cluster import Outcome
from failoverd.core.facts.logical_slots import SlotCopy
from failoverd.core.facts.values import NodeName
from failoverd.core.failover.adoption import measurement
from failoverd.core.failover.dead_man_fence import standbys_counted_on
from failoverd.core.failover.logical_slots import restarted_for_slots
from failoverd.core.failover.planned_loss import must_keep_unlogged
from failoverd.core.failover.redirection import close_effects, pause_effects, redirect_effects
from failoverd.core.failover.salvage import (
    history_to_cross,
    known_end,
    may_source_hang,
    received_by_source,
    timeline_of_source,
    timeline_to_skip,
)
from failoverd.core.failover.slot_fates import is_dropping_held_slots
from failoverd.core.failover.switchover import successors_to_verify
from failoverd.core.failover.sync_setting import first_commit_waits, is_strict, setting_at_promotion
from failoverd.core.policy import Mode, Policy
from failoverd.core.reconcile.crash_restarts import restart_effects
from failoverd.core.reconcile.dead_man import arm_effects, disarm_effects
from failoverd.core.reconcile.derived import refresh_effects
from failoverd.core.reconcile.hold import hold_effects
from failoverd.core.reconcile.logical_slots import slot_effects
from failoverd.core.reconcile.nodes import node_job_effects
from failoverd.core.reconcile.primary_record import primary_record_effects
from failoverd.core.reconcile.rejoins import rejoin_effects
from failoverd.core.reconcile.rolling_restart import (
    awaits_program,
    keeps_clients_paused,
    rolling_restart_effects,
)
from failoverd.core.reconcile.split_brain import measure_divergence_effects
from failoverd.core.reconcile.start_gates import gate_effects
from failoverd.core.reconcile.thaws import pending_thaws, thaw_effects
from failoverd.core.reconcile.wal_retention import wal_retention_effects
from failoverd.core.state import effects, states
from failoverd.core.state.effect_traits import Starts, traits_of
from failoverd.core.state.machine import Machine, mode_of


def wanted_effects(machine: Machine, policy: Policy) -> tuple[effects.Effect, ...]:
    """Return all the actions that the daemon should be running now, on configured nodes only.

    In observe mode, the daemon only disarms the dead-man switch, opens the start gates and measures
    the WAL that a split brain left on only one node. It also finishes a failover, and brings back
    the primary and the clients that a rolling restart has stopped.
    """
    observing = mode_of(machine, policy) is Mode.OBSERVE and not machine.in_procedure
    # A failover that was undone returns to the hold's pause only with the next probe.
    is_active = machine.in_procedure or isinstance(machine.state, states.Paused)
    only_disarms = observing or (machine.is_held and not is_active)
    wanted = (
        # Load balancers wait for the record, and a host runs actions in the order of their arrival.
        *(() if observing else primary_record_effects(machine)),
        *(disarm_effects(machine) if only_disarms else effects_of_state(machine, policy)),
        *(() if observing else restart_effects(machine)),
        *(() if observing else hold_effects(machine, policy)),
        *rolling_restart_effects(machine, policy),
        *(effect for effect in gate_effects(machine) if not (observing and effect.closed)),
        *measure_divergence_effects(machine),
    )
    return tuple(
        effect
        for effect in wanted
        if is_allowed(effect, policy)
        and not awaits_power_off(effect, machine)
        and not awaits_program(effect, machine)
        and not awaits_slot_drop(effect, machine)
    )


def awaits_power_off(effect: effects.Effect, machine: Machine) -> bool:
    """Return whether the action would start a server on a host with a pending power-off."""
    starts = traits_of(effect).starts is not Starts.NEVER
    return starts and effects.node_of(effect) in machine.powering_off


def awaits_slot_drop(effect: effects.Effect, machine: Machine) -> bool:
    """Return whether the action would lead consumers to a slot that is about to be dropped.

    The primary's record lets it pass its health checks.
    """
    is_route = isinstance(effect, (effects.Redirect, effects.WriteRecord))
    return is_route and is_dropping_held_slots(machine)


def is_allowed(effect: effects.Effect, policy: Policy) -> bool:
    node = policy.nodes.get(effects.node_of(effect))
    return node is not None and (node.has_service or not isinstance(effect, effects.KeepDown))


def effects_of_state(machine: Machine, policy: Policy) -> tuple[effects.Effect, ...]:
    """Return the actions to run in the current state of the failover state machine."""
    disarm, redirect = disarm_effects(machine), () if machine.hold else redirect_effects(machine)
    match machine.state:
        case states.Fencing() as state:
            return fencing_effects(state, machine, policy, disarm)
        case states.Electing() as state:
            done = {*machine.frozen, *state.failed, *machine.other_writers}
            waiting = [node for node in state.standbys if node not in done]
            keeper = effects.FreezeKeeper(state.proof.node, machine.epoch)
            detach = tuple(detach_effect(node, machine) for node in waiting)
            return (
                *detach,
                *([keeper] if state.awaits_keeper else []),
                *measurement(state, machine),
            )
        case states.Salvaging(slots=SlotCopy(node, slots, end), source=source, attempt=attempt):
            return (effects.SalvageSlots(node, machine.epoch, source, slots, end, attempt),)
        case states.Salvaging() as state:
            proof = state.proof
            salvage = effects.Salvage(
                primary=proof.node,
                candidate=state.candidate,
                source=state.source,
                position=state.position,
                timeline=timeline_of_source(state, machine),
                epoch=machine.epoch,
                known_end=known_end(state, machine),
                attempt=state.attempt,
                received=received_by_source(state, machine, policy),
                history=history_to_cross(state, machine),
                may_hang=may_source_hang(state, machine),
            )
            return (salvage,)
        case states.Promoting(proof, candidate, position, loss, unsafe_slots=unsafe):
            names = setting_at_promotion(machine, policy, candidate)
            strict, epoch = is_strict(machine, policy), machine.epoch
            is_lossless = loss.nothing and not loss.unverified
            promote = effects.Promote(
                candidate, proof, position, epoch, names, strict, unsafe,
                has_all_wal=is_lossless and not loss.synchronous_only,
                is_guaranteed=is_lossless and loss.synchronous_only,
                above=timeline_to_skip(candidate, machine),
            )  # fmt: skip
            return (promote,)
        case states.Confirming(candidate=candidate):
            waits = first_commit_waits(machine, policy, candidate)
            return (effects.Confirm(candidate, machine.memory.timeline, waits),)
        case states.Settling(primary=primary):
            # Prepare the new primary immediately, before it removes WAL that the standbys need.
            node_effects = (
                *slot_effects(machine),
                *thaw_effects(machine),
                *node_job_effects(machine),
            )
            redirects = redirect if machine.targets else (effects.Redirect(primary),)
            return (
                *redirects,
                *(effect for effect in node_effects if effects.node_of(effect) == primary),
            )
        case states.Reverting() as state if state.retry_at is None:
            return tuple(reverting_effects(state, machine, disarm, redirect))
        case states.Watching():
            redirect = () if keeps_clients_paused(machine) else redirect
            return (
                *upkeep_effects(machine, policy),
                *slot_effects(machine),
                *refresh_effects(machine, policy),
                *wal_retention_effects(machine),
                *redirect,
                *(arm_effects(machine) or disarm),
            )
        case states.Suspect() | states.Blocked(returns_to=None):
            return (*upkeep_effects(machine, policy), *disarm)
        case states.Blocked(returns_to=states.Fencing() as again) if (
            not machine.promotion_requested
        ):
            # The primary may still be alive, so let standbys and applications keep using it.
            thaws = thaw_all(machine, 0) if returns_standbys(again, machine) else ()
            return (*thaws, *rejoin_effects(machine, policy), *redirect, *disarm)
        case states.Paused() if machine.restores_receivers:
            return (*synchronous_effects(machine), *disarm)
        case states.Starting() | states.Paused() | states.Blocked() | states.Reverting():
            return disarm


def detach_effect(node: NodeName, machine: Machine) -> effects.ReadSettings | effects.Freeze:
    """Return the next action for detaching a standby from its upstream.

    Its settings are read and journaled first, and only then is it detached.
    """
    if node not in machine.saved:
        return effects.ReadSettings(node, machine.epoch)
    return effects.Freeze(node, machine.epoch, machine.saved[node])


def effects_ahead(machine: Machine, policy: Policy) -> tuple[effects.Effect, ...]:
    """Return actions that read the standbys' settings early, to speed up a likely failover.

    They run while a second probe is confirming that the primary has crashed. A standby with another
    action in progress is skipped, because its settings may be changing.
    """
    state = machine.state
    if not isinstance(state, states.Suspect) or mode_of(machine, policy) is not Mode.AUTOMATIC:
        return ()
    facts = machine.primary_report.host.facts
    # A distant standby needs several round trips to report that its stream has ended.
    awaits_standby = state.diagnosis is Diagnosis.UNCLEAR and facts and not facts.processes
    if ROW_OF[state.diagnosis].fails_over is not FailsOver.AFTER_TWO_LOOKS and not awaits_standby:
        return ()
    excluded = {
        *machine.saved,
        *machine.writers,
        *map(effects.node_of, wanted_effects(machine, policy)),
    }
    standbys = (n for n in machine.standbys(policy) if n not in excluded)
    return tuple(effects.ReadSettings(n, machine.next_epoch) for n in standbys)


def synchronous_effects(machine: Machine) -> Iterator[effects.SetSynchronous]:
    primary, change = machine.memory.primary, machine.synchronous
    if primary is not None and change is not None and change.retry_at is None:
        node = change.standby or primary
        yield effects.SetSynchronous(node, change.names, machine.epoch, change.attempt)


def upkeep_effects(machine: Machine, policy: Policy) -> Iterator[effects.Effect]:
    """Yield the background actions that are due, such as rejoining or repointing a node."""
    yield from node_job_effects(machine)
    yield from synchronous_effects(machine)
    yield from thaw_effects(machine)
    for loss in machine.losses_to_measure:
        if loss.retry_at is None and machine.view.report(loss.node).host.look.ok:
            yield effects.MeasureLoss(
                loss.node,
                loss.incident,
                loss.timeline,
                loss.switch_point,
                loss.attempt,
                loss.flushed,
                loss.boot_id,
            )
    yield from rejoin_effects(machine, policy)


def thaw_all(machine: Machine, attempt: int) -> tuple[effects.Thaw, ...]:
    """Return the actions that immediately reattach every detached standby to its upstream."""
    pending = sorted(pending_thaws(machine).items())
    return tuple(effects.Thaw(node, machine.epoch, saved, attempt) for node, saved in pending)


def reverting_effects(
    state: states.Reverting,
    machine: Machine,
    disarm: tuple[effects.DisarmDeadMan, ...],
    redirect: tuple[effects.Redirect, ...],
) -> Iterator[effects.Effect]:
    """Yield the actions that undo a failover, starting with reattaching the standbys.

    The old primary is not started while an armed dead-man switch could stop it again. If the old
    primary needs a restart, applications are pointed back at it afterwards. Otherwise they are
    pointed back immediately.
    """
    yield from thaw_all(machine, state.attempt)
    # Its peers may have started it while the restart waits for a retry.
    report = machine.primary_report
    is_back = state.attempt > 0 and report.writable and report.began_at > machine.entered_at
    yield from () if state.restart and state.guard_owed and not is_back else redirect
    yield from disarm
    others = machine.other_writers or machine.unfenced_successors or machine.frozen_elsewhere
    if state.guard_owed and not (disarm or others or state.stays_down):
        undo = effects.Unfence if state.restart else effects.Unguard
        yield undo(state.primary, machine.epoch)


def returns_standbys(again: states.Fencing, machine: Machine) -> bool:
    """Return whether to reattach the standbys to the primary after fencing it has failed.

    A primary that may still be alive needs its standbys for synchronous commits. They are also
    reattached if another daemon has taken over, or if they may have been detached to make the
    dead-man switch fire.
    """
    frozen_as_a_fence = machine.dead_man is not None and again.mode is effects.StopMode.IMMEDIATE
    report = machine.primary_report
    shutting_down = Outcome.SHUTTING_DOWN in (report.held.outcome, report.fresh.outcome)
    return (report.heard and not shutting_down) or again.refused_by_epoch or frozen_as_a_fence


def fencing_effects(
    state: states.Fencing,
    machine: Machine,
    policy: Policy,
    disarm: tuple[effects.DisarmDeadMan, ...],
) -> tuple[effects.Effect, ...]:
    """Return the action that fences the primary, and the actions that can run at the same time."""
    known = {*machine.saved, *machine.other_writers}
    unread = tuple(detach_effect(node, machine) for node in state.standbys if node not in known)
    if state.confirmed is not None:
        return ()
    if state.preparation is states.Preparation.CHECKPOINT:
        successors = successors_to_verify(state, policy)
        return (effects.Checkpoint(state.primary, machine.epoch, successors), *unread)
    if state.preparation is states.Preparation.PAUSE:
        return (*(disarm or pause_effects(state, machine)), *unread)  # Hold no client meanwhile.
    if state.mode is effects.StopMode.FAST and disarm:
        # Disarm first, or the dead-man switch would mistake a clean shutdown for isolation.
        return disarm
    if state.retires is not None:
        return (
            effects.Retire(state.retires, machine.epoch, machine.memory.timeline, state.attempt),
        )
    incident = state.incident
    fence = effects.Fence(
        state.primary, state.mode, machine.epoch, 0, state.wal_from, incident.keep_power_on,
        incident.is_forced, must_keep_unlogged(incident, machine, policy),
    )  # fmt: skip
    concurrent = freezes_beside_fence(state, machine)
    if not machine.promotion_requested:
        concurrent = (*unread, *concurrent)
    close = close_effects(state.primary, machine) if state.closes_targets else ()
    return (fence, *concurrent, *close)


def freezes_beside_fence(state: states.Fencing, machine: Machine) -> tuple[effects.Effect, ...]:
    """Return the actions that detach standbys while the primary is being fenced, to save time.

    A primary that may be alive normally keeps its standbys until it is known to be fenced, although
    detaching can be undone. The exception is a fence that relies on the dead-man switch. That
    switch fires only when no standby answers it, so the standbys are detached first.
    """
    if machine.promotion_requested:
        requested = sorted(machine.promotion_requested)
        wanted = [node for node in requested if machine.view.report(node).is_standby]
    elif state.refused_by_epoch:
        wanted = []
    else:
        dead_only = state.mode is effects.StopMode.DEAD_ONLY
        # Behind a broken link, a standby would seem to stream long after a forced stop. A primary
        # that only an operator wants replaced may be serving, and keeps its standbys.
        is_failing = state.incident.is_automatic or machine.memory.is_stalled
        freezes_all = dead_only or (state.incident.is_forced and is_failing)
        to_freeze = state.standbys if freezes_all else standbys_counted_on(state, machine)
        restarted = restarted_for_slots(state)
        wanted = [node for node in state.standbys if node in to_freeze or node in restarted]
    freezable = machine.saved.keys() - {*machine.frozen, *machine.other_writers}
    return tuple(detach_effect(node, machine) for node in wanted if node in freezable)

"""The entry point of the decision logic: `step` processes one event. Start reading here.

Theory of operation
===================

`step` is a pure function. It takes a `Machine`, which is everything that failoverd knows about one
cluster, an event, the time and the policy. It returns the next machine, the effects (actions) that
should be running, and the time at which to call it again if nothing else happens. An event is a
round of probes, the result of an effect, an expired timer, an operator's command, or a notice such
as a clock change (state/events.py).

States
------

The machine is in exactly one state. A failover or switchover that succeeds passes through these:

    Watching     The primary works. A switchover goes straight to Fencing.
    Suspect      It seems to have failed. More probes confirm that, or lead back to Watching.
    Fencing      The old primary is fenced, until a `FenceProof` shows that it cannot write.
    Electing     The standbys are frozen, so that their WAL positions hold, and one is chosen.
    Salvaging    The WAL that the candidate lacks is copied to it, or the loss is judged.
    Promoting    The candidate is asked to promote.
    Confirming   It must commit a write on a new timeline.
    Settling     It is now the primary. Applications are redirected, and Watching follows.

Four states lie off that path:

    Starting     The daemon has started, or has yet to learn which node is the primary.
    Blocked      Something forbids the next step, or an attempt has failed. `returns_to` is the
                 state to retry. Without one, the primary is diagnosed again.
    Reverting    A failover is undone: the standbys are thawed and the old primary is unfenced.
    Paused       An operator has suspended automatic failovers.

Electing, Salvaging, Promoting and Confirming each hold the proof, so none can be entered without
one. The proof is void once the old primary is seen writable. A promotion request cannot be
canceled: the candidate stays in `promotion_requested`, and no other standby is elected until that
request can no longer take effect. If the fence is proved again meanwhile, Fencing leads straight to
Promoting, with the same candidate. transitions.py has one function for each state, whose return
type lists what may follow. commands/operator_commands.py lists the transitions that commands add.

A node that someone else has promoted is adopted by the same path. It is the only candidate, and
nothing can be copied to it, so Electing leads straight to Promoting (failover/adoption.py).

Work that may outlast a failover is not a state. A rejoin, a restart, a start gate or the dead-man
switch has a record of its own in the machine, which a module in reconcile/ keeps up to date.

The order within a step
-----------------------

1. Record what the event reports, so that everything below decides on the same facts.
2. Drop what has expired or is no longer configured, and release the retries that are due. If the
   primary itself is no longer configured, `adapt` enters Starting, unless a pause or an active
   failover is in progress.
3. Run `BEFORE_TRANSITION`: the background work that follows from those facts. The transition reads
   its result. For example, Suspect waits for a restart of the primary that was just requested.
4. Choose the next state, or apply the command, and enter that state (failover/state_entry.py).
   A step makes at most one such transition.
5. Run `AFTER_TRANSITION`: the background work that follows from the new state. It is thus journaled
   with that state. For example, the step that begins a pause also asks to disarm the switch.
6. Derive the effects and the next deadline from the resulting machine.

Effects and their results
-------------------------

No transition emits an effect. `wanted_effects` computes them all from the machine and the policy,
after every step, and the caller starts those that it has not started yet. An effect is a value. To
retry one, the core sets `retry_at`, which withholds it until then, and usually raises its attempt.

The result returns as a `Replied` event, with the `visit` in which the effect was started. That
counter increases whenever another state, or another attempt of the same state, is entered. Every
reply is offered to the background work (effect_results.py). It reaches the state's function only
if its visit is still current, so a late reply cannot advance a later attempt. The effects that
freeze a standby are the exception: they may begin in Fencing and count in Electing (`is_awaited`).
A late thaw can only set a failover back, by making it prove the fence again.

What is stored, and what a restart does
---------------------------------------

The machine is the only thing that passes from one step to the next. If a step changes anything that
must survive a restart, the caller journals the machine before it starts the effects, and starts
none if it cannot (daemon/journaled_machine.py). A poll that shows nothing new causes no write.

A daemon that starts, or takes over from another, loads the last machine that was journaled
(state/daemon_restart.py). It keeps the primary, the epoch, the jobs, the standbys' saved settings,
and an unfinished failover's incident and promotion requests. It drops the probe results, the frozen
positions and the retry timers, as each field's `on_restart` says. The state becomes Starting, which
discards any proof. Once every node has been probed, an interrupted failover starts over from the
fence unless it is no longer needed, and an interrupted redirect goes on in Settling. The pending
effects are derived as always. An effect may therefore run twice, and must be idempotent.
"""

import enum
from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import NamedTuple

from failoverd.core.commands.operator_commands import apply_command
from failoverd.core.effect_results import is_awaited, record_answer
from failoverd.core.facts.values import Instant, Now
from failoverd.core.failover.dead_man_fence import after_late_thaw
from failoverd.core.failover.fallback import note_asynchronous_promotion, update_fallback
from failoverd.core.failover.host_shutdown import update_shutdown_maintenance
from failoverd.core.failover.power_off import settle_power_off
from failoverd.core.failover.presumed_primary import revise_presumption
from failoverd.core.failover.redirection import update_targets
from failoverd.core.failover.state_entry import enter_state
from failoverd.core.failover.switchover import note_switchover, update_schedule
from failoverd.core.policy import Policy
from failoverd.core.reconcile.crash_restarts import update_restarts
from failoverd.core.reconcile.dead_man import update_dead_man
from failoverd.core.reconcile.derived import update_derived
from failoverd.core.reconcile.foreign_commits import update_foreign_commits
from failoverd.core.reconcile.forgotten_freezes import update_forgotten_freezes
from failoverd.core.reconcile.hold import update_given_up_wal, update_hold
from failoverd.core.reconcile.keeper import update_keep_from
from failoverd.core.reconcile.logical_slots import update_logical_slots
from failoverd.core.reconcile.losses import update_losses
from failoverd.core.reconcile.membership import forget_removed_nodes
from failoverd.core.reconcile.nodes import update_node_jobs
from failoverd.core.reconcile.primary_record import update_primary_record
from failoverd.core.reconcile.rebuilds import forget_old_results
from failoverd.core.reconcile.rejoins import update_rejoins
from failoverd.core.reconcile.rolling_restart import update_rolling_restart
from failoverd.core.reconcile.split_brain import update_split_brain
from failoverd.core.reconcile.start_gates import update_gates
from failoverd.core.reconcile.sync_standbys import restore_receivers, update_sync_standbys
from failoverd.core.reconcile.wal_retention import update_backup_gaps, update_wal_retention
from failoverd.core.state import events
from failoverd.core.state.adaptation import adapt, after_clock_was_set
from failoverd.core.state.effects import Effect, Thaw
from failoverd.core.state.machine import Machine
from failoverd.core.state.probe_results import with_view
from failoverd.core.state.states import Salvaging
from failoverd.core.timers import resume_due, wake_at
from failoverd.core.transitions import SUCCESSOR_OF
from failoverd.core.wanted_effects import wanted_effects


@dataclass(frozen=True, slots=True)
class Step:
    machine: Machine
    effects: tuple[Effect, ...]
    wake_at: Instant | None


def step(machine: Machine, event: events.Event, now: Now, policy: Policy) -> Step:
    """Process one event. Return the new cluster state, the actions to run and the next deadline."""
    machine = remember(machine, event, now, policy)
    machine = resume_due(adapt(machine, now, policy), now)
    inputs, occasion = Inputs(event, now, policy), _occasion_of(event, machine)
    for runs_on, update in BEFORE_TRANSITION:
        if runs_on <= occasion:
            machine = update(machine, inputs)
    before, machine = machine, decide(machine, event, now, policy)
    for follow_up in AFTER_TRANSITION:
        machine = follow_up(before, machine, inputs)
    return Step(machine, wanted_effects(machine, policy), wake_at(machine, now, policy))


def remember(machine: Machine, event: events.Event, now: Now, policy: Policy) -> Machine:
    """Record probe results, the result of an action or a clock change in the cluster state."""
    match event:
        case events.Observed():
            return with_view(revise_presumption(machine, event.view), event, policy)
        case events.Replied():
            return record_answer(machine, event, now)
        case events.ClockSet(by_s=by_s):
            return after_clock_was_set(machine, by_s)
        case _:
            return machine


def decide(machine: Machine, event: events.Event, now: Now, policy: Policy) -> Machine:
    """Enter the state that follows from the event. Most events leave the state unchanged."""
    state = machine.state
    match event:
        case events.Replied(effect=Thaw(node=node)) if not is_awaited(event, machine):
            state = after_late_thaw(node, machine, policy)
        case events.Replied() if not is_awaited(event, machine):
            pass
        case events.Observed() | events.DeadlinePassed() | events.Replied():
            state = SUCCESSOR_OF[type(state)](state, machine, event, now, policy)
        case events.Progressed(visit=visit, done_bytes=done, of_bytes=of):
            if isinstance(state, Salvaging) and visit == machine.visit:
                state = replace(state, done_bytes=done, of_bytes=of)
        case events.ClockSet() | events.DeadManLost() | events.DaemonStops():
            pass
        case _:
            machine, state = apply_command(machine, event, now, policy)
    machine, state = settle_power_off(machine, state, now, policy)
    return enter_state(machine, state, now)


class Inputs(NamedTuple):
    """The arguments of a step besides the machine."""

    event: events.Event
    now: Now
    policy: Policy


class On(enum.IntEnum):
    """The steps in which an update runs. Each value selects a subset of the one before it."""

    ANY_EVENT = enum.auto()
    POLL_OR_TIMER = enum.auto()
    POLL = enum.auto()
    POLL_OUTSIDE_FAILOVER = enum.auto()


def _occasion_of(event: events.Event, machine: Machine) -> On:
    """Return the narrowest value of `On` that includes this step."""
    if isinstance(event, events.Observed):
        return On.POLL if machine.in_procedure else On.POLL_OUTSIDE_FAILOVER
    return On.POLL_OR_TIMER if isinstance(event, events.DeadlinePassed) else On.ANY_EVENT


BEFORE_TRANSITION: tuple[tuple[On, Callable[[Machine, Inputs], Machine]], ...] = (
    (On.POLL, lambda m, _: update_targets(m)),
    (On.POLL, lambda m, _: update_given_up_wal(m)),
    (On.POLL, lambda m, i: update_foreign_commits(m, i.policy)),
    # The synchronous standbys, restarts and rejoins below all leave out a node in maintenance.
    (On.POLL, lambda m, i: update_shutdown_maintenance(m, i.now, i.policy)),
    (On.POLL_OUTSIDE_FAILOVER, lambda m, i: forget_removed_nodes(m, i.policy)),
    # A node has at most one job, so fences and thaws are assigned before new repoints.
    (On.POLL_OUTSIDE_FAILOVER, lambda m, i: update_split_brain(m, i.policy)),
    (On.POLL_OUTSIDE_FAILOVER, lambda m, i: update_forgotten_freezes(m, i.policy)),
    (On.POLL_OUTSIDE_FAILOVER, lambda m, i: update_node_jobs(m, i.policy)),
    # What follows reads the jobs, so a node is back in service with the poll that ends its job.
    # The logical slots use the progress that this records, and a refresh waits for its change.
    (On.POLL_OUTSIDE_FAILOVER, lambda m, i: update_sync_standbys(m, i.policy)),
    (On.POLL_OUTSIDE_FAILOVER, lambda m, i: update_keep_from(m, i.policy)),
    (On.POLL_OUTSIDE_FAILOVER, lambda m, i: update_fallback(m, i.policy)),
    (On.POLL_OUTSIDE_FAILOVER, lambda m, i: update_logical_slots(m, i.now, i.policy)),
    (On.POLL_OUTSIDE_FAILOVER, lambda m, i: update_derived(m, i.policy)),
    (On.POLL_OUTSIDE_FAILOVER, lambda m, i: update_backup_gaps(m, i.policy)),
    (On.POLL_OUTSIDE_FAILOVER, lambda m, i: update_wal_retention(m, i.now, i.policy)),
    # A restart of the primary must be known before Suspect decides on a failover.
    (On.POLL, lambda m, i: update_restarts(m, i.now, i.policy)),
    (On.POLL_OR_TIMER, lambda m, i: forget_old_results(m, i.policy)),
    (On.POLL_OR_TIMER, lambda m, i: update_rejoins(m, i.now, i.policy)),
    # A switchover that is long overdue must be dropped before Watching could begin it.
    (On.POLL_OR_TIMER, lambda m, i: update_schedule(m, i.now, i.policy)),
    # Watching must know whether a rolling restart has the primary down on purpose.
    (On.ANY_EVENT, lambda m, i: update_rolling_restart(m, i.event, i.now, i.policy)),
)
"""The updates of background work that precede the transition, in order. None changes the state."""

AFTER_TRANSITION: tuple[Callable[[Machine, Machine, Inputs], Machine], ...] = (
    # This may end a hold or adopt the restored primary, which the gates and the record follow.
    lambda _, m, i: update_hold(m, i.event, i.now, i.policy),
    # The daemon may be stopped before its first probe of the new primary.
    lambda _, m, i: update_keep_from(m, i.policy) if m.is_redirecting else m,
    lambda _, m, i: note_asynchronous_promotion(m, i.policy),
    lambda before, m, i: note_switchover(before, m, i.now),
    lambda before, m, i: update_losses(before, m, i.event, i.policy),
    lambda before, m, i: restore_receivers(before, m, i.event, i.policy),
    # A gate stays closed while the switch has a marker, so the switch is given up first.
    lambda _, m, i: update_dead_man(m, i.event, i.now, i.policy),
    lambda _, m, i: update_gates(m, i.now, i.policy),
    # The record depends on whether the primary has a gate.
    lambda _, m, i: update_primary_record(m, i.policy),
)
"""The updates that follow the transition, in order. Each also gets the machine from before it."""

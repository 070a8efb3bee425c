"""Enforces the order of every step: decide, journal, then act.

Each event is handled by a generator, called a turn, so that the caller cannot change this order.
The generator first yields the records to write. The caller writes them and sends back the result.
Only then does the generator yield the actions (effects) to start. The supervisor runs the generator
on the event loop, and the simulator (tests/sim) runs it in virtual time.

Steps that need no outside reply are decided in the same turn, so their records share one write.
"""

from collections.abc import Callable, Collection, Generator, Iterator
from dataclasses import dataclass, replace

from failoverd.core.facts.values import Epoch, Instant, Now
from failoverd.core.policy import Policy
from failoverd.core.reconcile.keeper import update_keep_from
from failoverd.core.reporting.journal_entry import JournalEntry
from failoverd.core.reporting.step_report import NOTHING_HAPPENED, StepReport, report_step
from failoverd.core.state.effect_traits import effect_queue
from failoverd.core.state.effects import Effect
from failoverd.core.state.events import ClockSet, DeadlinePassed, Event, Observed, Replied
from failoverd.core.state.machine import Machine
from failoverd.core.state.probe_results import with_view
from failoverd.core.state.results import Result
from failoverd.core.state.states import Blocked, Electing
from failoverd.core.step import Step, step
from failoverd.core.wanted_effects import wanted_effects
from failoverd.journal.records import Basis, Record

JOURNAL_RETRY_S = 1.0

CLOCK_WAS_SET_S = 1.0
"""The smallest jump of the wall clock that is treated as someone having set the clock.

Smaller differences from the monotonic clock are attributed to gradual adjustment by NTP.
"""


@dataclass(frozen=True, slots=True)
class JournalWritten:
    """The result of a journal write.

    The write counts only if there was no error and this daemon was still the leader.
    """

    error: str
    at: Instant
    held_back: bool = False
    """True if the write does not count because another daemon may be the leader."""


@dataclass(frozen=True, slots=True)
class StepDone:
    """One step of the state machine: its event, what happened, and the resulting cluster state."""

    before: Machine
    """This is for replaying the decision. To find out what has changed, read `report`."""
    event: Event
    after: Machine
    report: StepReport

    @property
    def entry(self) -> JournalEntry | None:
        return self.report.entry


@dataclass(frozen=True, slots=True)
class EffectsToStart:
    """The actions that the caller must start now. None of them is running yet."""

    visit: int
    effects: tuple[Effect, ...]


Turn = Generator[tuple[Record, ...] | StepDone | EffectsToStart, JournalWritten | None, bool]
"""A generator that processes one event, yielding records to journal and actions to start.

The caller must write yielded records durably before it resumes the generator. The generator returns
False if nothing was done because the journal failed or this daemon is not the leader.
"""


MOST_STEPS = 20
"""The maximum number of state transitions that are decided at once for one event.

The limit exists because the event loop serves no other cluster in the meantime.
"""


class JournaledMachine:
    """Holds one cluster's state, journals each change to it, and tracks the running actions."""

    def __init__(
        self,
        cluster: str,
        machine: Machine,
        known: Callable[[Effect], Result | None] = lambda _: None,
    ) -> None:
        """Start from the cluster state `machine`.

        `known` is a function that returns an action's result if it is already available.
        """
        self.cluster = cluster
        self.machine = machine
        self._known_result = known
        self.wake_at: Instant | None = None
        self.journal_failing = ""
        """Why the journal cannot be written. Empty while it is writable."""
        self.leads = True
        """Whether this daemon is the leader.

        A follower reports what it sees but decides nothing.
        """
        self._journal_retry_at = Instant(0.0)
        self._wall_ahead_s: float | None = None
        """The wall clock minus the monotonic clock at the last event, to detect clock changes."""
        self._started: set[tuple[int, Effect]] = set()
        self._unanswered: set[tuple[int, Effect]] = set()
        self._queued: set[Effect] = set()

    @property
    def in_procedure(self) -> bool:
        return self.leads and self.machine.in_procedure

    @property
    def may_stop(self) -> bool:
        return not self.in_procedure or isinstance(self.machine.state, Blocked)

    @property
    def may_reload(self) -> bool:
        """Return whether the configuration can be reloaded safely now.

        During a failover it cannot, until clients have been redirected to the new primary.
        """
        return self.may_stop and not (self.leads and self.machine.is_redirecting)

    def resume(self, policy: Policy) -> EffectsToStart:
        """Return the actions that must be started to continue from the current cluster state."""
        return self._effects_to_start(wanted_effects(self.machine, policy) if self.leads else ())

    def lead(self, machine: Machine) -> None:
        """Become the leading daemon, and continue from the given cluster state.

        The actions that the former leader was running are started again.
        """
        self.leads, self.machine, self.journal_failing = True, machine, ""
        self._started.clear()
        self._unanswered.clear()
        self._queued.clear()

    def follow(self, machine: Machine) -> None:
        """Stop being the leading daemon.

        From now on the cluster state is used only for reporting.
        """
        self.leads, self.machine, self.journal_failing = False, machine, ""

    def turn(self, event: Event, now: Now, policy: Policy) -> Turn:
        """Process an event: decide what to do, write that to the journal, and only then act.

        If the system clock was set since the last event, the state machine is told so first.
        """
        if isinstance(event, Replied):
            # Remove the action from the queued set only now. Until its reply is processed, the
            # state machine still requests it, and it would be started a second time.
            self._queued.discard(event.effect)
        previous_s, ahead_s = self._wall_ahead_s, now.wall - now.monotonic
        set_by_s = 0.0 if previous_s is None else ahead_s - previous_s
        was_set = self.leads and abs(set_by_s) >= CLOCK_WAS_SET_S
        if was_set and not (yield from self._turn(ClockSet(set_by_s), now, policy)):
            yield from self._observe_only(event, now.monotonic, policy)
            return False
        self._wall_ahead_s = ahead_s
        return (yield from self._turn(event, now, policy))

    def _turn(self, event: Event, now: Now, policy: Policy) -> Turn:
        before = self.machine
        if not self.leads:
            yield from self._observe_only(event, now.monotonic, policy)
            return False
        if isinstance(event, Replied):
            self._unanswered.discard((event.visit, event.effect))
        steps, decided = self._decide(event, now, policy)
        records = tuple(self._records(steps, now, policy))
        if records:
            error, at = self.journal_failing, now.monotonic
            if self._may_write(event, now):
                written = yield records
                assert written is not None
                error, at = written.error, written.at
                if written.held_back:
                    self.follow(before)
                    yield from self._observe_only(event, at, policy)
                    return False
                self._journal_retry_at = Instant(at + JOURNAL_RETRY_S)
            self.journal_failing = error
            if error:
                yield from self._observe_only(event, at, policy)
                return False
        self.machine = decided.machine
        self.wake_at = decided.wake_at
        # `yield from` would fail, because a list iterator has no send().
        for done in steps:  # noqa: UP028
            yield done
        yield self._effects_to_start(decided.effects)
        return True

    def _decide(self, event: Event, now: Now, policy: Policy) -> tuple[list[StepDone], Step]:
        """Advance the state machine until it has to wait for the result of an action.

        Return all the steps taken and the last decision.
        """
        steps: list[StepDone] = []
        machine, next_event = self.machine, event
        while True:
            decided = step(machine, next_event, now, policy)
            write_pending = bool(self.journal_failing)
            report = report_step(machine, next_event, decided.machine, policy, owed=write_pending)
            steps.append(StepDone(machine, next_event, decided.machine, report))
            following = None if len(steps) == MOST_STEPS else self._known_event(decided, now)
            if following is None:
                return steps, decided
            machine, next_event = decided.machine, following

    def _known_event(self, decided: Step, now: Now) -> Event | None:
        """Return the state machine's next event if it is available without running an action."""
        for effect in decided.effects:
            result = self._known_result(effect)
            if result is not None:
                return Replied(decided.machine.visit, effect, result)
        electing = isinstance(decided.machine.state, Electing)
        return DeadlinePassed() if electing and decided.wake_at == now.monotonic else None

    def _records(self, steps: Collection[StepDone], now: Now, policy: Policy) -> Iterator[Record]:
        for done in steps:
            if done.entry is not None:
                number = done.report.incident or Epoch(0)
                basis = Basis(done.before, done.event, now, policy)
                yield Record(self.cluster, now.wall, number, done.entry, done.after, basis)

    def cut_off(self, effects: Collection[tuple[int, Effect]]) -> None:
        """Forget cancelled actions, so that they are started again if they are still needed."""
        self._started.difference_update(effects)
        self._unanswered.difference_update(effects)
        self._queued.difference_update(effect for _, effect in effects)

    def _may_write(self, event: Event, now: Now) -> bool:
        """Return whether to attempt a journal write for this event.

        While the journal is failing, poll results and timers cause at most one attempt a second.
        Operator commands and results of actions always cause one.
        """
        periodic = isinstance(event, (Observed, DeadlinePassed))
        return not (self.journal_failing and periodic and now.monotonic < self._journal_retry_at)

    def _observe_only(self, event: Event, at: Instant, policy: Policy) -> Generator[StepDone]:
        """Record probe results for status output, without making any decision.

        This is used while the daemon cannot write to the journal.
        """
        self.wake_at = Instant(at + JOURNAL_RETRY_S) if self.leads else None
        if isinstance(event, Observed):
            view = replace(event.view, journal_failing=self.journal_failing)
            before = self.machine
            after = with_view(before, Observed(view, keeper=event.keeper), policy)
            # Otherwise the keeper would fill up with WAL that the standbys have.
            self.machine = after if after.in_procedure else update_keep_from(after, policy)
            yield StepDone(before, event, self.machine, NOTHING_HAPPENED)

    def _effects_to_start(self, wanted: tuple[Effect, ...]) -> EffectsToStart:
        """Return the requested actions that have not been started yet.

        An action runs only once for as long as the state machine keeps requesting it. If the state
        machine stops requesting the action and later requests it again, the action runs again. This
        matters because the state machine can stay in one state for months, and may need the same
        action several times.
        """
        visit, now_wanted = self.machine.visit, {(self.machine.visit, effect) for effect in wanted}
        self._unanswered = {key for key in self._unanswered if key[0] == visit}
        self._started &= now_wanted | self._unanswered
        new: list[Effect] = []
        for effect in wanted:
            if (visit, effect) in self._started or effect in self._queued:
                continue
            self._started.add((visit, effect))
            self._unanswered.add((visit, effect))
            if effect_queue(effect) is not None:
                self._queued.add(effect)
            new.append(effect)
        return EffectsToStart(visit, tuple(new))

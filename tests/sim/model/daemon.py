"""A simulated failoverd: the real state machine, effects and journal format, in virtual time."""

from collections import deque
from collections.abc import Callable
from dataclasses import replace

from failoverd.core.commands.operator_commands import command_refusal
from failoverd.core.facts.cluster import ClusterView
from failoverd.core.facts.values import Instant, NodeName, Now, WallTime
from failoverd.core.policy import Policy
from failoverd.core.reconcile.keeper import keeper_order, keeps_last_order, standby_groups
from failoverd.core.state.daemon_restart import restore_machine, take_over_machine
from failoverd.core.state.events import Command, DaemonStops, DeadlinePassed, Event, Replied
from failoverd.core.state.machine import Machine
from failoverd.daemon.journaled_machine import (
    JOURNAL_RETRY_S,
    EffectsToStart,
    JournaledMachine,
    JournalWritten,
    StepDone,
)
from failoverd.journal.codec import dumps, loads
from failoverd.observability.ongoing_problems import Ongoing
from tests.sim.model.effect_runner import Effects
from tests.sim.model.event_loop import VirtualLoop
from tests.sim.model.kernel import Owner, Process, Steps
from tests.sim.model.lease import Candidacy
from tests.sim.model.polling import Poller
from tests.sim.model.store import Store, asked
from tests.sim.model.targets import TargetProbes
from tests.sim.model.world import World

Check = Callable[["Daemon", StepDone | EffectsToStart], None]


class Life:
    """The in-memory state of one daemon process, all of which is lost when it dies."""

    def __init__(self, machine: Machine, d: Daemon) -> None:
        self.began_at = d.world.now
        self.owner = Owner()
        self.effects = Effects(d, self.owner)
        self.course = JournaledMachine("main", machine, self.effects.known)
        self.ongoing = Ongoing()
        self.queue: deque[Event] = deque()
        self.consuming = False
        self.stopping = False
        """True during an orderly stop, when only replies to pending effects are processed."""
        self.looks = TargetProbes(d)
        self.rounds = Poller(d, self.looks, self.effects.all_nodes)


class Daemon:
    def __init__(
        self, name: str, world: World, policy: Policy, check: Check, store: Store | None = None
    ) -> None:
        self.name = name
        self.world = world
        self.policy = self._reloaded = policy
        self.journal: str | None = None
        """The serialized state in the last journal record.

        A restarted daemon knows nothing else.
        """
        self.journal_at = WallTime(0.0)
        self.journaled: Machine | None = None
        self.journal_fails = False
        self.clock_offset = 1000.0
        self.wall_offset = 1.7e9
        self.wall_forward = 0.0
        self.stalled: list[tuple[float, float]] = []
        self.kills_at_write = 0
        self.turns = 0
        self.restarts = 0
        self.life: Life | None = None
        self.store = store
        """The store shared by several daemons. Only the leader among them has a `life`."""
        self.candidacy: Candidacy | None = None
        self._check = check
        self.come_back()

    # Clocks.

    def monotonic(self) -> float:
        return self.world.now + self.clock_offset

    def now(self) -> Now:
        return Now(Instant(self.monotonic()), WallTime(self.world.now + self.wall_offset))

    def stalled_since(self, began: float) -> bool:
        """Return whether the event loop was late by more than a quarter of the poll timeout."""
        late = self.policy.timeout_s / 4
        return any(end > began and end - start > late for start, end in self.stalled)

    # Starting and stopping.

    @property
    def alive(self) -> bool:
        return self.life is not None

    @property
    def journal_failing(self) -> str:
        """The last error from writing the journal in this process, or an empty string."""
        return "" if self.life is None else self.life.course.journal_failing

    @property
    def machine(self) -> Machine:
        assert self.life is not None
        return self.life.course.machine

    def reload(self, policy: Policy) -> None:
        """Apply a new policy between two steps, as the real supervisor does."""
        self._reloaded = policy
        if self.life is None or not self.life.consuming:
            self.policy = policy

    def restored_machine(self) -> Machine:
        """Return the state that a starting daemon restores from its own journal."""
        if self.journal is None:
            return Machine()
        ago_s = self.now().wall - self.journal_at
        kept, at = loads(Machine, self.journal), Instant(self.monotonic())
        return restore_machine(kept, at, ago_s)

    def begin(self, own: Machine | None = None) -> None:
        """Start making decisions.

        `own` is the state that the daemon had while it was a follower.
        """
        self.policy = self._reloaded
        machine = self.restored_machine() if own is None else own
        if own is not None and self.journal is not None:
            machine = take_over_machine(
                loads(Machine, self.journal), own, Instant(self.monotonic())
            )
        self.life = life = Life(machine, self)
        life.rounds.begin(self.spawn)
        if self.world.keeper is not None:
            self.world.keeper.begin()
        for target in self.world.targets:
            life.looks.watchers[target] = self.spawn(life.looks.watches(target))
        self._start(life.course.resume(self.policy))

    def die(self) -> None:
        if self.runs:
            self.world.log(self.name, "dies")
        if self.candidacy is not None:
            self.candidacy.process.alive = False
            self.candidacy = None
        self._ends()

    def lose_host(self) -> None:
        self.die()
        if self.world.keeper is not None:
            self.world.keeper.end()

    def _order_keeper(self) -> None:
        keeper = self.world.keeper
        if keeper is not None and not keeps_last_order(self.machine):
            keeper.standbys = standby_groups(self.machine, self.policy)
            keeper.needs_single_sender = self.policy.synchronous_count > 1
            keeper.obey(keeper_order(self.machine))

    def _ends(self) -> None:
        if self.life is not None:
            self.life.owner.alive = False
            self.loop.close()
            if self.world.keeper is not None:
                self.world.keeper.has_daemon = False
            self.life = None
            self.restarts += 1

    @property
    def runs(self) -> bool:
        """Whether the process is running, as leader or as follower."""
        return self.life is not None or self.candidacy is not None

    # Leadership.

    @property
    def may_act(self) -> bool:
        return self.store is None or (self.candidacy is not None and self.candidacy.may_act)

    @property
    def owner(self) -> str:
        """The owner name that this daemon passes to the host program."""
        return self.name if self.candidacy is None else self.candidacy.owner

    def take_over(self) -> None:
        self.world.log(self.name, "takes up what was journaled")
        self.restarts += self.journal is not None
        assert self.candidacy is not None
        self.begin(self.candidacy.peers.machine)

    def stands_down(self) -> None:
        """Stop deciding and abandon all effects, because another daemon may now lead."""
        if self.life is not None:
            self.world.log(self.name, "stands down")
            if self.candidacy is not None:
                self.candidacy.peers.machine = self.machine
            self._ends()

    def stall(self, seconds: float) -> None:
        if self.runs:
            until = self.world.now + seconds
            for one in (self.life and self.life.owner, self.candidacy and self.candidacy.process):
                if one is not None:
                    one.stalled_until = max(one.stalled_until, until)
            self.stalled.append((self.world.now, until))
            self.world.log(self.name, f"stalls for {seconds:.1f} s")

    def spawn(self, steps: Steps) -> Process:
        assert self.life is not None
        return self.world.kernel.spawn(steps, self.life.owner)

    def raise_doubt(self) -> None:
        if self.life is not None:
            self.life.rounds.raise_doubt()

    def session_died(self, name: NodeName) -> None:
        if self.life is not None:
            self.life.rounds.session_died(name)

    # The event queue and its single consumer.

    def happens(self, event: Event) -> None:
        life = self.life
        if life is None or (life.stopping and not isinstance(event, Replied)):
            return
        life.stopping = life.stopping or isinstance(event, DaemonStops)
        life.queue.append(event)
        if not life.consuming:
            life.consuming = True
            self.spawn(self._consume())

    def submit(self, command: Command) -> str | None:
        """Queue an operator's command, or return the reason why it is refused."""
        if self.life is None:
            return "nobody answers"
        refused = command_refusal(self.machine, command, self.policy)
        if refused is None:
            self.happens(command)
        return refused

    def _consume(self) -> Steps:
        life = self.life
        assert life is not None
        while life.queue:
            event = life.queue.popleft()
            done = yield from self._turn(event)
            if not done and isinstance(event, Replied):
                self.world.kernel.after(JOURNAL_RETRY_S, self._again, life, event)
        life.consuming = False
        self.policy = self._reloaded
        self._sleep()

    def _again(self, life: Life, event: Event) -> None:
        if self.life is life:
            self.happens(event)

    def _turn(self, event: Event) -> Steps:
        life = self.life
        assert life is not None
        self.turns += 1
        self.policy = self._reloaded
        primary = self.machine.memory.primary
        turn = life.course.turn(event, self.now(), self.policy)
        written: JournalWritten | None = None
        while True:
            try:
                due = turn.send(written)
            except StopIteration as end:
                done = bool(end.value)
                break
            match due:
                case tuple() as records:
                    written = yield from self._written(records[-1].machine)
                case StepDone():
                    life.ongoing.stepped(due.event, due.after, self.now())
                    self._check(self, due)
                case EffectsToStart():
                    self._check(self, due)
                    self._start(due)
        if not done:
            self._order_keeper()
        if done and primary != self.machine.memory.primary:
            life.rounds.poll_all_nodes()
            life.looks.hasten()
        if done:
            life.rounds.hasten()
            life.effects.start_ahead()
        return done

    def _written(self, machine: Machine) -> Steps:
        """Write a journal record. A kill that is due lands before or after the write, at random."""
        kill = False
        if self.kills_at_write:
            self.kills_at_write -= 1
            kill = self.kills_at_write == 0
        if kill and self.world.random.random() < 0.5:
            self.die_and_come_back()
            yield 1e9
        yield 0.002
        if self.journal_fails:
            return JournalWritten(
                "failoverd cannot save its state: no space left", Instant(self.monotonic())
            )
        text, at = dumps(replace(machine, view=ClusterView({}))), self.now().wall
        if self.store is not None:
            failed: str = yield from self._shared(text, at)
            if failed:
                return JournalWritten(failed, Instant(self.monotonic()))
        self.journaled, self.journal, self.journal_at = machine, text, at
        if kill:
            self.die_and_come_back()
            yield 1e9
        return JournalWritten("", Instant(self.monotonic()))

    def _shared(self, text: str, at: WallTime) -> Steps:
        """Write a record to the store if the lease is still held. Return the error, if any."""
        store, candidacy = self.store, self.candidacy
        assert store is not None
        assert candidacy is not None
        lease, world = candidacy.lease, self.world
        if lease is None or not candidacy.may_act:
            return "this daemon does not hold the leadership"
        written = yield from asked(
            world, self.name, store,
            lambda: store.appended(self.name, lease.term, text, at, world.now),
        )  # fmt: skip
        if written is False:
            candidacy.lost()
            yield 1e9
        return "" if written else "etcd does not answer"

    def die_and_come_back(self) -> None:
        self.die()
        self.world.kernel.after(self.world.random.uniform(0.2, 4.0), self.come_back)

    def come_back(self) -> None:
        if self.runs:
            return
        if self.turns or self.restarts:
            self.world.log(self.name, "is started again")
        if self.store is None:
            self.begin()
        else:
            self.candidacy = Candidacy(self, self.store, Owner())

    def _sleep(self) -> None:
        life = self.life
        assert life is not None
        wake_at = life.course.wake_at
        if wake_at is None:
            return

        def wake() -> None:
            if self.life is not life or life.consuming or life.course.wake_at != wake_at:
                return
            if life.owner.stalled_until > self.world.now:
                self.world.kernel.at(life.owner.stalled_until, wake)
                return
            self.happens(DeadlinePassed())

        self.world.kernel.after(max(0.0005, wake_at - self.monotonic()), wake)

    # Effects.

    def _start(self, ask: EffectsToStart) -> None:
        life = self.life
        assert life is not None
        self._order_keeper()
        life.effects.start(ask)

    @property
    def loop(self) -> VirtualLoop:
        assert self.life is not None
        return self.life.effects.loop

    def announce(self, what: str, about: object) -> None:
        """Report an event from a coroutine, in the same instant but outside the event loop."""
        life = self.life

        def report() -> None:
            if self.life is life:
                self.world.happened(what, about)

        self.world.kernel.after(0.0, report)

    def fences_automatically(self, node: NodeName) -> bool:
        """Return whether the node is the old primary of a failover that no operator ordered."""
        incident = self.machine.incident
        is_automatic = incident is not None and incident.trigger == "automatic"
        return is_automatic and node == self.machine.memory.primary

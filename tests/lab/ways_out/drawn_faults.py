"""A case that nobody chose: how a seed draws its load and its events, and how it is played.

The first event strikes a healthy cluster. The second, if there is one, strikes at a drawn step of
whatever failoverd does about the first. Nobody helps until both have ended, and writes have been
down for too long. The clients' records then give the verdict (verdict.py).
"""

import contextlib
import random
import subprocess
import time
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from typing import Self

from tests.lab.harness.clients.ledger import LOGIN, Ledger
from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.harness.machine import BIN_DIR
from tests.lab.unattended.shutdowns import wait_until_booted
from tests.lab.ways_out import verdict
from tests.lab.ways_out.aim import DaemonSteps
from tests.lab.ways_out.clusters import Layout
from tests.lab.ways_out.events import (
    MONITOR,
    PRIMARY,
    PROMOTIONS,
    STANDBY,
    START,
    STOPS,
    Commands,
    Event,
    Fault,
    Pauses,
)
from tests.lab.ways_out.loads import BULK, Load, RunningLoad
from tests.lab.ways_out.on_call import Failure, Operator
from tests.lab.ways_out.pairs import Outcome, Result
from tests.lab.ways_out.resources import GONE, NoEffectError
from tests.lab.ways_out.unreplicated import PLANNED_WORK, DataOracle
from tests.lab.ways_out.verdict import STEADY_S, Finding
from tests.lab.ways_out.world import World

LONGEST_OUTAGE_S = 30
AFTERWARDS_S = 10
"""How long the clients are watched after the events have ended. An old primary may return then."""
LOAD_S = 90
"""How long a bulk load may still need after the events."""
MOST_STEPS = {PRIMARY: 10, STANDBY: 2, MONITOR: 1}
"""About how many steps failoverd takes after a fault of that host."""
AIM_S = 28
"""If failoverd has not reached the drawn step by then, the second event strikes all the same."""


@dataclass(frozen=True, slots=True)
class DrawnCase:
    layout: Layout
    first: Event
    load: Load = field(default_factory=Load)
    second: Event | None = None
    step: int = 0
    """The number of failoverd's step at which the second event strikes, counted from 1."""
    planned_work: str = ""
    """The work that precedes the events if the cluster has unreplicated data, or else ""."""
    has_unlogged: bool = False
    """Whether some of that data is unlogged. Planned work must then keep the primary."""

    @classmethod
    def of_seed(cls, seed: int) -> Self:
        case, rng = cls._with_events(seed), random.Random(f"data {seed}")
        # The slots of that data would retain all WAL of a bulk load, on disks in memory.
        if case.load.size == BULK or rng.random() >= 0.5:
            return case
        layout, work = replace(case.layout, is_logical=True), rng.choice(list(PLANNED_WORK))
        return replace(case, layout=layout, planned_work=work, has_unlogged=rng.random() < 0.5)

    @classmethod
    def _with_events(cls, seed: int) -> Self:
        rng = random.Random(f"case {seed}")
        layout = Layout(has_keeper=True, standbys=rng.choice((1, 1, 1, 1, 2)), is_default=True)
        load = Load.draw(rng)
        if rng.random() < 0.2:
            first = _draw_until(lambda: Commands.draw(rng), lambda new: new.names[0] != START)
        else:
            first = Fault.draw(rng, (6, 3, 1))
        if rng.random() < 0.4:
            return cls(layout, first, load)
        is_by_hand = isinstance(first, Fault) and rng.random() < 0.4
        second = _draw_until(
            lambda: Commands.draw(rng) if is_by_hand else Fault.draw(rng, (4, 4, 2)),
            lambda new: can_follow(first, new),
        )
        most_steps = MOST_STEPS[first.target if isinstance(first, Fault) else PRIMARY]
        return cls(layout, first, load, second, rng.randint(1, most_steps))

    def __str__(self) -> str:
        second = f"-at{self.step}-{self.second}" if self.second else ""
        work = f"-after_{self.planned_work}" if self.planned_work else ""
        work += "_with_unlogged" if self.has_unlogged else ""
        return f"{self.first}{second}-{self.load}{work}-{self.layout}"

    @property
    def is_planned(self) -> bool:
        """Whether the primary is only stopped cleanly, and perhaps started again."""
        is_by_hand = isinstance(self.first, Commands) and self.second is None
        return is_by_hand and not set(PROMOTIONS) & set(self.first.names)

    @property
    def is_single_fault(self) -> bool:
        return isinstance(self.first, Fault) and self.second is None

    @property
    def suits_any_manager(self) -> bool:
        """Whether the case needs neither the steps of failoverd nor its keeper."""
        return self.is_single_fault and self.first.name != "keeper"

    def play(self, world: World) -> Result:
        world.cluster.lab.allow_two_primaries("the result records them")
        world.note(str(self))
        has_data = self.planned_work and isinstance(world.cluster, InstalledCluster)
        data = DataOracle(world, has_unlogged=self.has_unlogged) if has_data else None
        if data and (complaints := data.do_planned_work(self.planned_work)):
            return Result(Outcome.FAILED, dict(complaints), [], 0, 0)
        world.first_primary = world.cluster.primary.name
        try:
            load = RunningLoad(self.load, world)
        except NoEffectError as error:
            return Result(Outcome.FAILED, {Finding.NO_EFFECT: str(error)}, [], 0, 0)
        return _Attempt(self, world, load).play(data)


def _draw_until(draw: Callable[[], Event], is_fit: Callable[[Event], bool]) -> Event:
    return next(filter(is_fit, iter(draw, None)))


def can_follow(first: Event, second: Event) -> bool:
    """Return whether the second event can take effect, and both can be undone."""
    if isinstance(first, Commands):
        return True
    has_no_power = first.kind == "host"
    if isinstance(second, Commands):
        needs = {PRIMARY: STOPS, STANDBY: PROMOTIONS, MONITOR: ()}[first.target]
        if second.names == (START,):  # It needs a stopped server on a host that is on.
            return first.target == PRIMARY and not has_no_power
        return not (has_no_power and set(needs) & set(second.names))
    if first.target == second.target:
        kinds = {first.kind, second.kind}
        is_same_resource = (first.kind, first.name) == (second.kind, second.name)
        hides_file = "file" in kinds and kinds <= {"file", "disk", "host"}
        return not (has_no_power or is_same_resource or hides_file or kinds == {"disk"})
    if not has_no_power:
        return True
    if first.target == MONITOR:
        return not second.name.startswith(("monitor+", "failoverd_sessions"))
    if second.target == MONITOR:
        return True
    loses_both = second.kind == "host" and first.way == second.way == GONE
    return not (loses_both or second.name.startswith("servers+"))


class _Attempt:
    def __init__(self, case: DrawnCase, world: World, load: RunningLoad) -> None:
        self._case, self._world, self._cluster, self._load = case, world, world.cluster, load
        self._operator = Operator(world)
        self._failures: dict[str, str] = {}
        self._aimed_at = ""
        self._began_at = time.time()

    def play(self, data: DataOracle | None) -> Result:
        world, operator = self._world, self._operator
        self._play_events()
        world.ended_at = time.time()
        self._watch()
        has_writes = world.has_writes() or self._call_operator()
        outage_s = self._judge_outage(has_writes=has_writes)
        if has_writes and not self._load.is_complete:  # The outage has held it up.
            self._watch()
            has_writes = world.has_writes() or self._call_operator()
            outage_s = self._judge_outage(has_writes=has_writes)
        lost_commits = 0
        if has_writes:
            with self._requiring_effect():
                self._load.verify()
            lost_commits = self._judge_loss()
            if data:
                self._judge_data(data, lost_commits)
        self._judge_primaries()
        outcome = Outcome.WITH_STEPS if operator.performed else Outcome.ALONE
        if self._failures or not has_writes:
            outcome = Outcome.FAILED if self._failures else Outcome.NOTHING_COULD_SERVE
        steps = [s["command"] or f"{s['action']} {s['node']}" for s in operator.performed]
        return Result(outcome, self._failures, steps, lost_commits, outage_s, self._aimed_at)

    def _fail(self, finding: Finding, detail: str) -> None:
        self._failures.setdefault(finding, detail)
        self._world.note(f"FAILURE, {finding}: {detail}")

    @contextlib.contextmanager
    def _requiring_effect(self):
        try:
            yield
        except NoEffectError as error:
            self._fail(Finding.NO_EFFECT, str(error))

    # Playing

    def _play_events(self) -> None:
        case = self._case
        events = [case.first.play(self._world, is_first=True)]
        events += [self._aimed(DaemonSteps(self._cluster.monitor))] if case.second else []
        try:
            self._interleave(events)
        finally:
            for event in reversed(events):
                event.close()

    def _interleave(self, events: list[Pauses]) -> None:
        due_at = dict.fromkeys(events, 0.0)
        while due_at:
            event = min(due_at, key=due_at.__getitem__)
            while (left_s := due_at[event] - time.monotonic()) > 0:
                time.sleep(min(left_s, 0.1))
                with self._requiring_effect():
                    self._load.advance()
            del due_at[event]
            # The other event plays to its end, so that the verdict still means something.
            with contextlib.suppress(StopIteration), self._requiring_effect():
                due_at[event] = next(event) + time.monotonic()

    def _aimed(self, steps: DaemonSteps) -> Pauses:
        """Wait for the drawn step, and play the second event."""
        case = self._case
        deadline = time.monotonic() + min(AIM_S, case.first.lasts_s + AFTERWARDS_S)
        while len(steps.so_far()) < case.step and time.monotonic() < deadline:
            yield 0.002
        if len(taken := steps.so_far()) >= case.step:
            # The end of the hold would also end a fault that suspends the daemon.
            faults = (event for event in (case.first, case.second) if isinstance(event, Fault))
            if not any(fault.name == "daemon" for fault in faults):
                steps.hold()
            self._aimed_at = f"step {len(taken)}, {taken[-1].partition(':')[0]}"
        self._world.note("\n  ".join([f"failoverd has taken {len(taken)} steps.", *taken]))
        yield from case.second.play(self._world, is_first=False)

    def _watch(self) -> None:
        """Let the load finish, and wait until writes work or have been down for too long."""
        world, began = self._world, time.monotonic()
        patience_s = LONGEST_OUTAGE_S + 2 * STEADY_S
        while time.monotonic() < began + LOAD_S + AFTERWARDS_S:
            with self._requiring_effect():
                self._load.advance()
            self._load.stop_bulk()
            is_watched = self._load.is_complete and time.monotonic() > began + AFTERWARDS_S
            is_down = time.time() - self._cluster.ledger.commits[-1].at > patience_s
            if (is_watched and world.has_writes()) or (is_down and world.outage_s > AFTERWARDS_S):
                return
            time.sleep(0.2)

    def _call_operator(self) -> bool:
        """Follow the steps of `status`, and return whether the writes are back."""
        if not isinstance(self._cluster, InstalledCluster):
            return False
        # There are no steps without failoverd's host, so the manual says to restore that first.
        if self._restore_monitor():
            step = {"action": "bring_back", "node": "monitor", "command": "", "risk": ""}
            self._operator.performed.append(step)
            self._world.ended_at = time.time()
        return self._operator.restore_writes()

    def _restore_monitor(self) -> bool:
        """Boot failoverd's host if it is off or has lost a disk, and return whether it had to."""
        cluster, world = self._cluster, self._world
        repairs = [repair for repair in world.repairs if repair.node is None]
        if cluster.monitor.is_on and not repairs:
            return False
        world.note("The operator boots failoverd's host.")
        cluster.power_off(cluster.monitor)
        cluster.power_on(cluster.monitor)
        world.repairs[:] = [repair for repair in world.repairs if repair not in repairs]
        wait_until_booted(cluster, cluster.monitor)
        return True

    # Judging

    def _judge_outage(self, *, has_writes: bool) -> int:
        began, complaints = self._began_at, self._operator.failures
        seconds = (int(commit.at - began) for commit in self._world.commits if commit.at >= began)
        outage_s = verdict.longest_outage_s(seconds, int(time.time() - began))
        if self._case.is_single_fault and (outage_s > LONGEST_OUTAGE_S or not has_writes):
            self._fail(Finding.LONG_OUTAGE, f"no steady writes for {outage_s} s")
        if not has_writes and complaints.keys() & {Failure.DEAD_END, Failure.NOTHING_NAMED}:
            details = "; ".join(f"{kind}: {detail}" for kind, detail in complaints.items())
            self._fail(Finding.WRITES_STAY_DOWN, details)
        return outage_s

    def _judge_loss(self) -> int:
        """Return the number of lost commits, and fail if no command accepted their loss."""
        commits = self._durable_commits()
        try:
            stored_ids = self._cluster.wait_until(
                lambda: _stored_ids(self._cluster.second_client, self._cluster.primary.address),
                LONGEST_OUTAGE_S,
                "the primary lists its commits",
            )
        except (AssertionError, subprocess.TimeoutExpired) as error:
            self._fail(Finding.UNVERIFIED, str(error))
            return 0
        accepted_at = verdict.acceptance_times(self._operator.performed)
        lost = verdict.unaccepted_loss(commits, stored_ids, accepted_at)
        if lost and self._case.layout.has_keeper:
            self._fail(Finding.LOST_COMMITS, f"{self._cluster.primary.name} has {lost!r}")
        self._world.note(f"{len(commits)} commits were looked up on {self._cluster.primary.name}.")
        return sum(commit.id not in stored_ids for commit in commits)

    def _judge_data(self, data: DataOracle, lost_commits: int) -> None:
        self._restore_monitor()
        for finding, detail in data.complaints(
            was_planned=self._case.is_planned,
            lost_commits=lost_commits,
            may_lose_more=self._case.load.may_lose_rows,
        ):
            self._fail(finding, detail)

    def _judge_primaries(self) -> None:
        promotions = [(round(at - self._began_at, 1), n) for at, n in self._cluster.promotions()]
        self._world.note(f"Promotions, in seconds after the first event: {promotions}")
        accepted_at = verdict.acceptance_times(self._operator.performed)
        rivals = verdict.rival_commits(self._durable_commits(), accepted_at)
        if self._case.is_single_fault and not accepted_at:
            # Only failoverd has promoted, so the old primary must have ended before the request.
            rivals += self._cluster.stale_commits(self._began_at)
        if rivals:
            self._fail(Finding.TWO_PRIMARIES, f"{rivals[0]} after the promotions {promotions}")

    def _durable_commits(self):
        return [commit for client in self._load.durable_clients for commit in client.commits]


def _stored_ids(client: Ledger, address: str) -> set[int]:
    """Read the ledger over the network, because a fault can keep psql from running on the host."""
    login = f"host={address} user={LOGIN['user']} dbname={LOGIN['database']} connect_timeout=5"
    target = f"{login} target_session_attrs=read-write"
    command = [f"{BIN_DIR}/psql", "-XAtc", "select id from ledger", target]
    return set(map(int, client.host.run(command, check=False).stdout.split()))

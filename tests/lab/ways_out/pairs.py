"""A pair of a situation and an ending: how a seed chooses one, and how it is played and judged."""

import contextlib
import enum
import itertools
import random
import time
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Self

from failoverd.core.reporting.next_steps import Action
from tests.lab.harness.checks.figures import reports_since
from tests.lab.unattended.shutdowns import wait_until_booted
from tests.lab.ways_out.clusters import Layout
from tests.lab.ways_out.complications import COMPLICATIONS
from tests.lab.ways_out.endings import ENDINGS
from tests.lab.ways_out.on_call import Failure, Operator
from tests.lab.ways_out.situations import SITUATIONS
from tests.lab.ways_out.way_back import WayBack
from tests.lab.ways_out.world import World

FINAL_ENDINGS = ("power_cut", "power_cut", "machine_deleted", "shutdown", "data_deleted")
"""These are drawn more often, because a restart of the primary cannot end their outage."""
REPORTED_WITHIN_S = 20


class Outcome(enum.StrEnum):
    ALONE = "recovered alone"
    WITH_STEPS = "recovered with steps"
    NOTHING_COULD_SERVE = "nothing could serve"
    FAILED = "failed"


@dataclass(frozen=True, slots=True)
class Result:
    outcome: str
    failures: dict[str, str]
    """The first failure of each kind."""
    steps: list[str]
    lost_commits: int
    took_s: float
    """The time from the primary's end until writes worked or the operator gave up."""
    aimed_at: str = ""
    """The step of failoverd at which a second event struck, if it struck at one."""

    @property
    def commands(self) -> int:
        """The number of steps that are commands, which is all but an action and its node."""
        return sum(step.partition(" ")[0] not in set(Action) for step in self.steps)


@dataclass(frozen=True, slots=True)
class Pair:
    situation: str
    ending: str
    layout: Layout
    complication: str = ""
    seed: int = 0
    """With a seed, the operator goes on until the cluster is protected again."""

    @classmethod
    def of_seed(cls, seed: int) -> Self:
        name = _deal(list(SITUATIONS), seed)
        situation = SITUATIONS[name]
        endings = list(itertools.product([*ENDINGS, *FINAL_ENDINGS], [False, True]))
        ending, has_keeper = _deal(endings, seed)
        layout = Layout(
            has_keeper if situation.has_keeper is None else situation.has_keeper,
            situation.standbys or _deal([1, 1, 1, 1, 1, 2], seed),
        )
        complication = _deal([*COMPLICATIONS, *[""] * 3 * len(COMPLICATIONS)], seed)
        return cls(name, ending, layout, complication, seed)

    def __str__(self) -> str:
        parts = (self.situation, self.ending, self.complication, str(self.layout))
        return "-".join(filter(None, parts))

    def play(self, world: World) -> Result:
        cluster = world.cluster
        cluster.lab.allow_two_primaries("an old primary may continue once its successor is lost")
        world.draw.seed(self.seed)
        reboot = _MonitorReboot(world, self.seed)
        SITUATIONS[self.situation].prepare(world)
        reboot.if_at(Moment.BEFORE_ENDING)
        primary = cluster.primary
        if self.complication:
            world.note(f"{self.complication} on {world.standby.name}")
            COMPLICATIONS[self.complication](world, world.standby)
        world.note(f"{self.ending} of {primary.name}")
        ENDINGS[self.ending](world, primary)
        for finish in world.after_ending:
            finish()
        reboot.if_at(Moment.DURING_OUTAGE)
        cluster.wait_until(lambda: cluster.status().get("state"), 60, "the daemon answers")
        world.ended_at = time.time()

        operator = Operator(world)
        has_writes = operator.restore_writes()
        took_s = round(time.time() - world.ended_at, 1)
        world.note(f"Writes work on {cluster.primary.name}." if has_writes else "Writes stay down.")
        _judge_primaries(world, operator)
        lost_commits = _judge_loss(world, operator) if has_writes else 0
        if self.seed and has_writes and not operator.failures:
            reboot.if_at(Moment.AFTER_OUTAGE)
            WayBack(world, operator, lambda: reboot.if_at(Moment.AFTER_STEP)).follow()
            if len(writable := world.writable()) > 1:
                operator.fail(Failure.TWO_PRIMARIES, f"{' and '.join(writable)} accept writes")
        outcome = Outcome.WITH_STEPS if operator.performed else Outcome.ALONE
        if operator.failures or not has_writes:
            outcome = Outcome.FAILED if operator.failures else Outcome.NOTHING_COULD_SERVE
        steps = [
            step["command"] or f"{step['action']} {step['node']}" for step in operator.performed
        ]
        return Result(outcome, dict(operator.failures), steps, lost_commits, took_s)


class Moment(enum.Enum):
    BEFORE_ENDING = enum.auto()
    DURING_OUTAGE = enum.auto()
    AFTER_OUTAGE = enum.auto()
    AFTER_STEP = enum.auto()


class _MonitorReboot:
    """Reboots failoverd's host once, at a drawn moment, for half of the seeds."""

    def __init__(self, world: World, seed: int) -> None:
        self._world = world
        self._moment = _deal([*Moment, *[None] * len(Moment)], seed) if seed else None

    def if_at(self, moment: Moment) -> None:
        world, cluster = self._world, self._world.cluster
        if moment is not self._moment or not cluster.monitor.is_on:
            return
        self._moment = None
        time.sleep(world.draw.uniform(0, 4))
        world.note("failoverd's host reboots.")
        cluster.reboot(cluster.monitor)
        wait_until_booted(cluster, cluster.monitor)
        cluster.wait_until(lambda: cluster.status().get("state"), 60, "the daemon answers")


def _deal[Card](deck: Sequence[Card], seed: int) -> Card:
    """Return the seed's card. The seeds from 1 use up the deck before it is shuffled again."""
    shuffles, position = divmod(seed - 1, len(deck))
    return random.Random(f"{deck} {shuffles}").sample(deck, len(deck))[position]


def _judge_primaries(world: World, operator: Operator) -> None:
    """Fail if a replaced primary acknowledged a commit, unless its successor had ended for good."""
    writable, promotions = world.writable(), world.cluster.promotions()
    if len(writable) > 1:
        operator.fail(Failure.TWO_PRIMARIES, f"{' and '.join(writable)} accept writes")
    last_commit_at = {c.node: c.at for c in sorted(world.commits, key=lambda commit: commit.at)}
    for commit in world.cluster.stale_commits():
        successor = next((node for at, node in reversed(promotions) if at < commit.at), "pg1")
        has_ended = successor not in writable and last_commit_at.get(successor, 0) < commit.sent_at
        if not (has_ended and commit.at > world.ended_at):
            operator.fail(Failure.TWO_PRIMARIES, f"{commit} after the promotions {promotions}")
            return


def _judge_loss(world: World, operator: Operator) -> int:
    """Return the number of lost commits, and fail if neither a step nor a report admits a loss."""
    cluster = world.cluster
    count = sum(len(cluster.lost_commits(c)) for c in (cluster.ledger, cluster.second_client))
    if not count or any(step["risk"] for step in operator.performed):
        return count

    def is_reported() -> bool:
        return any(
            report["new_primary"] and (report["lost_bytes"] or not report["loss_proven"])
            for report in reports_since(cluster, world.began_at)
        )

    with contextlib.suppress(AssertionError):
        cluster.wait_until(is_reported, REPORTED_WITHIN_S, "a report admits the loss")
        return count
    operator.fail(Failure.SILENT_LOSS, f"{cluster.primary.name} lacks {count} commits")
    return count

"""The outages from which a cluster must recover without an operator, as data.

The tests, the benchmark and the long run all play these. A step names hosts by the role that they
had when the scenario began, or at the latest `Measure`.
"""

import enum
import itertools
import time
from dataclasses import dataclass
from typing import assert_never

from tests.lab.harness.clusters.booted import BootedCluster
from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.harness.hosts.powered import PoweredHost


class Role(enum.Flag):
    PRIMARY = enum.auto()
    STANDBY = enum.auto()
    """The first standby."""
    OTHER_STANDBYS = enum.auto()
    MONITOR = enum.auto()


PRIMARY, STANDBY, MONITOR = Role.PRIMARY, Role.STANDBY, Role.MONITOR
STANDBYS = STANDBY | Role.OTHER_STANDBYS
EVERY_HOST = PRIMARY | STANDBYS | MONITOR


@dataclass(frozen=True, slots=True)
class PowerOff:
    hosts: Role


@dataclass(frozen=True, slots=True)
class PowerOn:
    hosts: Role


@dataclass(frozen=True, slots=True)
class KillPostmaster:
    hosts: Role


@dataclass(frozen=True, slots=True)
class Isolate:
    """Cut the primary off from everything but the second client."""


@dataclass(frozen=True, slots=True)
class Heal:
    pass


@dataclass(frozen=True, slots=True)
class WriteWal:
    megabytes_per_s: float


@dataclass(frozen=True, slots=True)
class StartAtBoot:
    enabled: bool


@dataclass(frozen=True, slots=True)
class Wait:
    """Let time pass as part of the fault."""

    seconds: float
    at_least_s: float
    """The shortest wait that still produces the same situation."""


@dataclass(frozen=True, slots=True)
class AwaitWrites:
    pass


@dataclass(frozen=True, slots=True)
class AwaitProtection:
    """Wait until all surviving nodes stream and the manager is ready for the next fault."""


@dataclass(frozen=True, slots=True)
class Measure:
    """A step that ends the preparation.

    Roles are assigned again, and earlier outages do not count.
    """

    keep_roles: bool = False


Step = (
    PowerOff | PowerOn | KillPostmaster | Isolate | Heal | WriteWal | StartAtBoot | Wait
    | AwaitWrites | AwaitProtection | Measure
)  # fmt: skip


@dataclass(frozen=True, slots=True)
class Scenario:
    number: int
    name: str
    description: str
    steps: tuple[Step, ...]
    loses_host: bool = False
    """Whether the primary's host is lost or isolated, so that unreplicated commits may be lost."""


SHORTENED_SETTINGS = {"rejoin_delay": "0s"}
"""The only setting that is changed to play many scenarios on one cluster."""
POWER_CUT = (PowerOff(EVERY_HOST), Wait(5, 0))
SCENARIOS = (
    Scenario(1, "host_lost", "the primary's host is lost", (PowerOff(PRIMARY),), loses_host=True),
    Scenario(
        2, "host_lost_under_load", "the same, while it writes 5 MB/s of WAL",
        (WriteWal(5), Wait(15, 3), PowerOff(PRIMARY)),
        loses_host=True,
    ),
    Scenario(
        3, "host_returns", "the primary's host is off until it has been replaced, then boots",
        (PowerOff(PRIMARY), AwaitWrites(), Wait(5, 0), PowerOn(PRIMARY)),
        loses_host=True,
    ),
    Scenario(
        4, "isolated", "the primary is isolated until it has been replaced",
        (Isolate(), AwaitWrites(), Wait(5, 0.5), Heal()),
        loses_host=True,
    ),
    Scenario(
        5, "monitor_lost_too", "primary and monitor are lost; the monitor boots after 10 s",
        (PowerOff(PRIMARY | MONITOR), Wait(10, 0), PowerOn(MONITOR)),
        loses_host=True,
    ),
    Scenario(
        6, "power_cut", "power cut of 5 s; PostgreSQL starts at boot",
        (*POWER_CUT, PowerOn(EVERY_HOST)),
    ),
    Scenario(
        7, "power_cut_no_autostart", "the same; PostgreSQL does not start at boot",
        (StartAtBoot(False), *POWER_CUT, PowerOn(EVERY_HOST), AwaitWrites(), StartAtBoot(True)),
    ),
    Scenario(
        8, "power_cut_primary_stays_off", "power cut of 5 s; the primary's host stays off",
        (*POWER_CUT, PowerOn(STANDBYS | MONITOR)),
        loses_host=True,
    ),
    Scenario(
        9, "standby_crashes", "the standby's postmaster is killed", (KillPostmaster(STANDBY),)
    ),
    Scenario(
        10, "crash_without_standby", "the primary crashes while the standby's host is off",
        (PowerOff(STANDBYS), Wait(10, 3), Measure(keep_roles=True), KillPostmaster(PRIMARY)),
    ),
    Scenario(
        11, "second_crash", "the new primary crashes 2 minutes after a failover",
        (
            PowerOff(PRIMARY), AwaitWrites(), PowerOn(PRIMARY), Wait(120, 0), AwaitProtection(),
            Measure(), KillPostmaster(PRIMARY),
        ),
    ),
    Scenario(
        12, "all_crash", "PostgreSQL is killed on all hosts", (KillPostmaster(PRIMARY | STANDBYS),)
    ),
    Scenario(
        13, "old_primary_boots_first",
        "after scenario 1, a power cut; the old primary boots 15 s before the others",
        (
            PowerOff(PRIMARY), AwaitWrites(), Wait(5, 1), Measure(keep_roles=True), *POWER_CUT,
            PowerOn(PRIMARY), Wait(15, 4), PowerOn(EVERY_HOST),
        ),
    ),
)  # fmt: skip


@dataclass(frozen=True, slots=True)
class Outcome:
    outage_s: float
    """The longest time between two acknowledged commits of the application."""
    avoidable_s: float
    """The outage without the time in which the monitor or every database host had no power."""
    lost: int
    """The application's acknowledged commits that the final primary does not have."""
    lost_by_second_client: int
    stale: int
    """Commits that an old primary acknowledged after a promotion was requested."""


def play(scenario: Scenario, cluster: BootedCluster, *, shortened: bool = False) -> float:  # noqa: C901
    """Run the steps, and return the time from which the outcome is measured."""
    roles = _roles(cluster)
    since = time.time()

    def hosts(wanted: Role) -> list:
        return [host for role in Role if role in wanted for host in roles[role]]

    for step in scenario.steps:
        match step:
            case PowerOff():
                cluster.power_off(*hosts(step.hosts))
            case PowerOn():
                cluster.power_on(*hosts(step.hosts))
            case KillPostmaster():
                cluster.kill_postmasters(*hosts(step.hosts))
            case Isolate():
                cluster.isolate(*hosts(PRIMARY))
            case Heal():
                cluster.heal()
            case WriteWal():
                cluster.write_wal(*hosts(PRIMARY), step.megabytes_per_s)
            case StartAtBoot():
                for server in cluster.servers:
                    server.start_at_boot(enabled=step.enabled)
            case Wait():
                time.sleep(step.at_least_s if shortened else step.seconds)
            case AwaitWrites():
                cluster.wait_for_writes()
            case AwaitProtection():
                cluster.wait_until_protected()
            case Measure():
                roles, since = roles if step.keep_roles else _roles(cluster), time.time()
            case _:
                assert_never(step)
    return since


def _roles(cluster: BootedCluster) -> dict[Role, list[PoweredHost]]:
    standby, *others = cluster.standbys
    return {
        PRIMARY: [cluster.primary], STANDBY: [standby], Role.OTHER_STANDBYS: others,
        MONITOR: [cluster.monitor],
    }  # fmt: skip


def measure(cluster: BootedCluster, since: float) -> Outcome:
    """Return the outage and the lost commits from `since` on. The application must be writing."""
    times = [since, *(commit.at for commit in cluster.ledger.commits_since(since))]
    start, end = max(itertools.pairwise(times), key=lambda gap: gap[1] - gap[0])
    return Outcome(
        outage_s=end - start,
        avoidable_s=end - start - cluster.unusable_s(start, end),
        lost=len(cluster.lost_commits(cluster.ledger, since)),
        lost_by_second_client=len(cluster.lost_commits(cluster.second_client, since)),
        stale=len(cluster.stale_commits(since)),
    )


def survive(scenario: Scenario, cluster: InstalledCluster, *, shortened: bool = False) -> Outcome:
    """Play the scenario. Fail unless the cluster recovers, with one primary at all times."""
    began = time.time()
    try:
        since = play(scenario, cluster, shortened=shortened)
        cluster.wait_until_recovered()
    finally:
        cluster.assert_never_two_primaries(began)
    outcome = measure(cluster, since)
    may_lose = scenario.loses_host and not cluster.is_synchronous
    assert may_lose or outcome.lost + outcome.lost_by_second_client == 0, f"lost commits: {outcome}"
    return outcome


def survive_and_repair(scenario: Scenario, cluster: InstalledCluster) -> Outcome:
    """Survive the scenario with shortened waits, then boot the lost hosts and wait for them."""
    began = time.time()
    outcome = survive(scenario, cluster, shortened=True)
    try:
        cluster.power_on(*cluster.hosts)
        cluster.wait_until_protected()
    finally:
        cluster.assert_never_two_primaries(began)
    return outcome

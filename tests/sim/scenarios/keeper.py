"""Runs with the keeper or `synchronous: strict` (rules 5 and 27)."""

from collections.abc import Callable, Iterator
from dataclasses import replace

from tests.sim.faults.catalog import Fault
from tests.sim.model.plan import NAMES, Plan, setup_policy

Planned = Callable[..., Plan]
Scenarios = Iterator[tuple[str, Plan]]

AT = 12.0
STANDBY_CUT = Fault(8.0, "cut from standbys", "writer", 4.0)
"""Ends when the primary is lost, so the standby never gets the last commits from it."""
DISK_LOST = Fault(AT - 0.01, "disk lost", "writer")
HOST_LOST = Fault(AT - 0.01, "host lost", "writer")
NO_PAUSE_S = 0.25


def keeper_plan(
    plan: Planned,
    *faults: Fault,
    nodes: int = 2,
    strict: bool = True,
    keeper: bool = True,
    count: int = 1,
    **changes: object,
) -> Plan:
    """Return a run of a cluster that `failoverd setup --keeper` has configured."""
    policy = replace(
        setup_policy(NAMES[:nodes]),
        synchronous_managed=True, synchronous_strict=strict, synchronous_count=count, keeper=keeper,
    )  # fmt: skip
    settings = {"agents": ("",) * nodes, "gates": ("attached",) * nodes, "unattended": True}
    return plan(*faults, **{"policy": policy, "rate_s": 0.3, **settings, **changes})


def keeper_scenarios(plan: Planned, every: int) -> Scenarios:
    def planned(*faults: Fault, **changes: object) -> Plan:
        return keeper_plan(plan, *faults, **changes)  # type: ignore[arg-type]

    for name, scenario in (
        *_lost_primaries(planned, every),
        *_missed_failovers(planned, every),
        *_absent_receivers(planned),
        *_without_daemon(planned),
        *_lost_wal(planned),
        *_without_keeper(planned),
    ):
        yield f"keeper: {name}", scenario


def _lost_primaries(plan: Planned, every: int) -> Scenarios:
    yield "the standby is cut off, the disk is lost", plan(STANDBY_CUT, DISK_LOST, failovers=1)
    yield "the standby is cut off, the host is lost", plan(STANDBY_CUT, HOST_LOST, failovers=1)
    yield "managed, the disk is lost", plan(STANDBY_CUT, DISK_LOST, strict=False, failovers=1)
    yield "two standbys are cut off", plan(STANDBY_CUT, DISK_LOST, nodes=3, failovers=1)
    isolated = Fault(AT, "isolated", "writer", 15.0)
    yield "clients reach an isolated primary", plan(isolated, failovers=1)
    behind = Fault(10.5, "cut from daemon", "writer", 1.5, 1)
    yield "the standby is ahead of the keeper", plan(behind, DISK_LOST, failovers=1)
    for n in range(0, 9, every):
        dies = Fault(AT, "daemon dies at a write", "writer", 0.0, n)
        for who, lag in (("standby", STANDBY_CUT), ("keeper", behind)):
            name = f"the {who} lags, the daemon dies at write {n}"
            yield name, plan(lag, DISK_LOST, dies, seed=n, failovers=1)
    power = Fault(AT - 0.02, "monitor loses power", "writer", 3.0)
    yield "its host loses power too", plan(STANDBY_CUT, power, DISK_LOST, failovers=1)
    again = (replace(STANDBY_CUT, at=26.0), replace(HOST_LOST, at=29.99))
    crash = Fault(AT, "crash", "writer")
    yield "the second primary is lost", plan(crash, *again, failovers=2)
    no_room = Fault(AT, "disk full", "a standby", 8.0)
    yield "the standby's disk is full", plan(STANDBY_CUT, DISK_LOST, no_room, failovers=1)
    ungated = {"agents": ("honest",) * 2, "gates": ("none",) * 2, "unattended": False}
    boots = Fault(AT, "power loss", "writer", 9.0)
    yield "the old primary boots during the promotion", plan(boots, promotes_in=8.0, **ungated)
    small = {"keeper_records": 24, "failovers": 1, "longest_wait_s": 2.0}
    yield "the successor writes more than max_size", plan(HOST_LOST, **small)
    yield "the old primary returns after max_size", plan(replace(boots, lasts=20.0), **small)
    yield "a switchover", plan(Fault(AT, "order", "switchover"), failovers=1)


def _missed_failovers(plan: Planned, every: int) -> Scenarios:
    """Yield runs in which the last survivor is still on the first timeline (rule 2c)."""
    unseen = Fault(5.6, "cut from daemon", "another standby", 17.0)
    first_lost = Fault(6.0, "host lost", "the first node", step="Confirm")
    missed, second = (unseen, Fault(6.0, "crash", "writer"), first_lost), 22.0
    overruled = (Fault(second, "host lost", "writer"), Fault(second + 8.0, "order", "overrule"))
    yield "a standby missed a failover", plan(
        *missed, *overruled, nodes=3, failovers=2, unattended=False
    )  # fmt: skip
    asynchronous = {"nodes": 3, "policy": setup_policy(NAMES[:3]), "unattended": False}
    broken = (Fault(second - 0.1, "starts fail", "writer", 12.0), Fault(second, "crash", "writer"))
    for n in range(0, 16, every):
        dies = Fault(second + 2.5, "daemon dies at a write", "writer", 0.0, n)
        name = f"a standby missed a failover, the daemon dies at write {n}"
        yield name, plan(*missed, *broken, dies, seed=n, failovers=2, **asynchronous)
    behind = Fault(4.0, "one link", "writer", 4.0)
    beyond = (
        unseen,
        behind,
        Fault(6.0, "host lost", "writer"),
        Fault(second, "disk lost", "writer"),
    )
    asynchronous["agents"] = ("honest",) * 3
    yield "a standby is beyond the fork", plan(*beyond, failovers=1, **asynchronous)
    accepted = Fault(second + 6.0, "order", "accept loss")
    name = "a standby is beyond the fork, and the loss is accepted"
    yield name, plan(*beyond, accepted, failovers=2, **asynchronous)


def _absent_receivers(plan: Planned) -> Scenarios:
    for kind, whom in (
        ("power loss", "a standby"), ("hang", "a standby"), ("monitor loses power", "writer"),
        ("keeper killed", "writer"), ("keeper hangs", "writer"),
        ("keeper's directory lost", "writer"),
    ):  # fmt: skip
        away = Fault(8.0, kind, whom, 8.0)
        yield f"no pause: {kind}", plan(away, failovers=0, longest_wait_s=NO_PAUSE_S)
    cut = replace(STANDBY_CUT, lasts=20.0)
    pause = Fault(7.0, "order", "pause", 12.0)
    yield "no pause while paused", plan(pause, cut, failovers=0, longest_wait_s=NO_PAUSE_S)
    returns = Fault(18.0, "monitor loses power", "writer", 8.0)
    yield "the standby returns, the daemon leaves", plan(
        replace(STANDBY_CUT, lasts=9.4), replace(returns, at=17.5), longest_wait_s=1.0
    )  # fmt: skip
    no_journal = Fault(8.0, "journal fails", "writer", 22.0)
    yield "the daemon restarts without its journal", plan(
        cut, no_journal, Fault(9.0, "daemon dies", "writer", 1.0), longest_wait_s=8.0
    )  # fmt: skip
    yield "it releases WAL while the journal fails", plan(
        no_journal, Fault(8.5, "order", "pause for 5 s"), replace(STANDBY_CUT, at=26.0),
        keeper_records=40, longest_wait_s=NO_PAUSE_S,
    )  # fmt: skip
    full = Fault(10.0, "keeper's disk full", "writer", 14.0)
    for word, strict in (("strict", True), ("managed", False)):
        yield f"{word}, a full disk", plan(cut, full, strict=strict, failovers=0)
        yield f"{word}, max_size is reached", plan(cut, strict=strict, keeper_records=24)
    down = Fault(8.0, "power loss", "a standby", 15.0)
    yield "the standby is down, max_size is reached", plan(down, keeper_records=24)
    yield "managed, the standby is down, max_size is reached", plan(
        down, strict=False, keeper_records=24, longest_wait_s=5.0
    )  # fmt: skip
    lost = replace(DISK_LOST, at=23.0)
    yield "managed, a full disk, then the primary is lost", plan(
        replace(cut, lasts=15.0), full, lost, strict=False, failovers=0, unattended=False
    )  # fmt: skip
    yield "managed, a full disk, then the primary is replaced and returns", plan(
        replace(cut, lasts=15.0), full, Fault(22.99, "power loss", "writer", 14.0),
        strict=False, trouble_ends=50.0,
    )  # fmt: skip
    relax = Fault(14.0, "order", "relax")
    yield "relaxed while the keeper is full", plan(cut, full, relax, longest_wait_s=7.0)
    emptied = Fault(8.0, "synchronous changed", "writer")
    yield "the setting is emptied by hand", plan(emptied, failovers=0)
    yield "a rolling restart", plan(Fault(8.0, "order", "restart"), trouble_ends=60.0)


def _without_daemon(plan: Planned) -> Scenarios:
    no_pause = {"failovers": 0, "longest_wait_s": NO_PAUSE_S}
    for kind in ("daemon dies", "daemon stops"):
        away = Fault(9.0, kind, "writer", 8.0, 1)
        yield f"no pause: the standby is away, the {kind}", plan(
            replace(STANDBY_CUT, lasts=20.0), away, **no_pause
        )  # fmt: skip
    down, dies = (
        Fault(4.0, "power loss", "a standby", 22.0),
        Fault(14.0, "daemon dies", "writer", 2.0, 1),
    )
    yield "no pause: the daemon starts while the standby is down", plan(down, dies, **no_pause)
    gone = Fault(6.0, "daemon dies", "writer", 24.0, 1)
    for lasts in (8.0, 12.1, 20.0):
        # The keeper extends the lease until the link is cut, just before or after a daemon starts.
        yield f"the daemon returns after {lasts} s to an isolated primary", plan(
            replace(gone, lasts=lasts), replace(STANDBY_CUT, at=6.0, lasts=12.0),
            Fault(17.9, "isolated", "writer", 25.0), unattended=False,
        )  # fmt: skip
    yield "it keeps the lease when the daemon dies and the standby leaves", plan(
        gone, replace(down, at=6.0), **no_pause
    )  # fmt: skip
    late_cut = replace(STANDBY_CUT, at=24.0)
    yield "it releases WAL without the daemon", plan(gone, late_cut, keeper_records=40, **no_pause)
    yield "it acknowledges without the daemon, the disk is lost", plan(
        gone, late_cut, replace(DISK_LOST, at=27.99), keeper_records=40, failovers=1
    )  # fmt: skip
    third = Fault(4.0, "one link", "the first node", 9.0, 1)
    second = Fault(22.0, "one link", "the first node", 5.0, 0)
    for word, leaves in (
        ("pause", Fault(11.0, "order", "pause", 18.0)),
        ("stop", Fault(11.0, "daemon stops", "writer", 18.0)),
    ):
        yield f"none, a standby that returns after a {word} counts", plan(
            third, leaves, second, nodes=3, keeper=False, **no_pause
        )  # fmt: skip
        dead = Fault(4.0, "power loss", "a standby", 60.0)
        yield f"a dead third node does not block the failover after a {word}", plan(
            dead, replace(leaves, lasts=4.0), replace(DISK_LOST, at=23.0), nodes=3, failovers=1
        )  # fmt: skip


def _lost_wal(plan: Planned) -> Scenarios:
    blocked = {"failovers": 0, "unattended": False}
    emptied = Fault(AT - 0.1, "keeper's directory lost")
    yield "its directory is lost with the primary", plan(STANDBY_CUT, emptied, DISK_LOST, **blocked)
    damaged = replace(emptied, kind="keeper's WAL damaged", number=5)
    yield "its WAL is damaged with the primary", plan(STANDBY_CUT, damaged, DISK_LOST, **blocked)
    hangs = Fault(AT - 0.1, "keeper hangs", "writer", 12.0)
    yield "it hangs while the primary is lost", plan(STANDBY_CUT, hangs, DISK_LOST, failovers=1)
    crash = replace(DISK_LOST, kind="crash")
    yield "the primary's disk replaces it", plan(STANDBY_CUT, emptied, crash, failovers=1)
    overrule = Fault(26.0, "order", "overrule")
    yield "an operator overrules", plan(STANDBY_CUT, emptied, DISK_LOST, overrule, failovers=1)
    early = replace(emptied, at=9.0)
    cut = replace(STANDBY_CUT, at=6.0, lasts=10.0)
    late = replace(DISK_LOST, at=15.99)
    yield "it fetches its WAL again", plan(cut, early, late, failovers=1)
    for at in (AT + 0.3, AT + 0.45):
        during = replace(emptied, at=at)
        name = f"its directory is lost during the failover, at {at}"
        yield name, plan(STANDBY_CUT, DISK_LOST, during, unattended=False)
    renamed = Fault(AT - 2.5, "keeper's WAL damaged", number=5)
    no_room = Fault(AT - 2.5, "keeper's disk full", "writer", 40.0)
    yield "its new name is in the setting, and it lacks WAL", plan(
        replace(cut, lasts=6.0), renamed, no_room, DISK_LOST, **blocked
    )  # fmt: skip
    unseen = Fault(6.0, "daemon stalls", "writer", 4.1)
    yield "its new name is in the setting, and it lacks WAL that the daemon never saw", plan(
        replace(cut, lasts=8.0), unseen, renamed, no_room, replace(DISK_LOST, at=13.99), **blocked
    )  # fmt: skip
    snapshot = replace(DISK_LOST, kind="restored from a snapshot")
    yield "the primary's disk lacks its WAL", plan(cut, replace(snapshot, at=15.99), failovers=1)
    yield "the primary's disk lacks WAL that the daemon never saw", plan(
        cut, replace(unseen, at=12.0), replace(snapshot, at=15.99), failovers=1
    )  # fmt: skip
    gap = (
        Fault(7.0, "power loss", "a standby", 8.0),
        Fault(9.0, "monitor loses power", "writer", 4.0),
        Fault(12.0, "WAL removed"),
        Fault(22.0, "order", "rebuild"),
    )
    yield "a gap ends with a rebuild", plan(*gap, failovers=0)


def _without_keeper(plan: Planned) -> Scenarios:
    def strict(*faults: Fault, **changes: object) -> Plan:
        return plan(*faults, keeper=False, **changes)

    yield "none, the standby is cut off", strict(STANDBY_CUT, DISK_LOST, failovers=1)
    one_away = Fault(6.0, "one link", "the first node", 20.0, 1)
    yield "none, one of two standbys is away", strict(one_away, DISK_LOST, nodes=3, failovers=1)
    away = replace(STANDBY_CUT, lasts=20.0)
    yield "none, relaxed", strict(away, Fault(10.0, "order", "relax"), failovers=0)
    yield "none, two receivers needed", strict(one_away, DISK_LOST, nodes=3, count=2, failovers=1)
    counts_twice = (
        Fault(6.0, "one link", "the first node", 12.0, 1),
        Fault(6.5, "we are cut off", "writer", 6.0),
        Fault(7.0, "power loss", "a standby", 0.3),
        Fault(AT, "power loss", "a standby", 20.0),
    )
    yield (
        "none, a standby counts twice",
        strict(*counts_twice, HOST_LOST, nodes=3, count=2, agents=("honest",) * 3),
    )
    yield "none, a rolling restart", strict(Fault(8.0, "order", "restart"), nodes=3)

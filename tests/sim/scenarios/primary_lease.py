"""Races between the primary's lease, its watcher and a failover."""

from collections.abc import Callable, Iterator
from dataclasses import replace

from failoverd.core.policy import DeadManPolicy, OnCrash
from tests.sim.faults.catalog import Fault
from tests.sim.model.plan import NAMES, Plan, setup_policy

Planned = Callable[..., Plan]
Scenarios = Iterator[tuple[str, Plan]]
AT = 6.0
FIRST, STANDBY, LAST = "the first node", "a standby", "another standby"
PAIR, TRIO = setup_policy(NAMES[:2]), setup_policy(NAMES)
NO_SWITCH = replace(PAIR, dead_man=None, max_unseen_writes_s=20.0)
LONG_TTL = replace(PAIR, dead_man=DeadManPolicy(12.0), max_unseen_writes_s=20.0)
UNLIMITED = replace(PAIR, max_unseen_writes_s=None)
CRASH = Fault(AT, "crash", FIRST)
ISOLATED = Fault(AT, "isolated", FIRST, 18.0, 0)
NO_DAEMON = Fault(AT, "cut from daemon", FIRST, 22.0, 1)
NO_SSH = Fault(AT - 1.0, "ssh broken", FIRST, 20.0)


def _no_peers(lasts: float, at: float = AT) -> Fault:
    return Fault(at, "cut from standbys", FIRST, lasts)


def _monitor_off(lasts: float, at: float = AT - 1.0) -> Fault:
    return Fault(at, "monitor loses power", FIRST, lasts)


def primary_lease_scenarios(plan: Planned, every: int) -> Scenarios:
    def set_up(*faults: Fault, nodes: int = 2, kind: str = "attached", **changes: object) -> Plan:
        policy = setup_policy(NAMES[:nodes])
        settings = {"policy": policy, "agents": ("",) * nodes, "gates": (kind,) * nodes}
        return plan(*faults, **{**settings, "rate_s": 0.4, **changes})

    for group in (
        _harmless, _late_grants, _lost_freezes, _releases, _three_nodes, _stalled_starts,
        _starts_during_fences, _deaths, _lag, _restores, _new_nodes, _promotions_by_hand,
        _starts, _salvage, _no_successor, _unattended_crashes, _cuts, _stalls,
        _smart_stops,
    ):  # fmt: skip
        for name, scenario in group(set_up, every):
            yield f"lease: {name}", scenario


def _harmless(plan: Planned, every: int) -> Scenarios:
    no_sql = (Fault(AT, "role broken", FIRST, 15.0), Fault(AT, "daemon dies", FIRST, 0.5, 1))
    for name, faults in {
        "no SSH and no witness": (NO_SSH, _no_peers(15.0)),
        "no daemon": (_monitor_off(15.0),),
        "no daemon, and a full disk": (_monitor_off(15.0), Fault(AT, "disk full", FIRST, 9.0)),
        "a stopped daemon and no witness": (
            Fault(AT - 1.0, "daemon stops", FIRST, 15.0), _no_peers(9.0),
        ),
        "a pause that cannot disarm": (
            NO_SSH, Fault(AT - 0.5, "slots full", FIRST, 15.0), Fault(AT, "order", "pause", 15.0),
            _no_peers(15.0),
        ),
        "a silence shorter than the TTL": (replace(ISOLATED, lasts=4.5),),
    }.items():  # fmt: skip
        yield name, plan(*faults, is_harmless=True, failovers=0)
    yield (
        "no SQL and no witness",
        plan(*no_sql, _no_peers(15.0), policy=UNLIMITED, is_harmless=True),
    )


def _stalls(plan: Planned, every: int) -> Scenarios:
    """The primary's host stands still, so that its watcher suspends the server afterwards."""
    for lasts in (3.0, 5.0, 7.0, 8.5, 10.0, 14.0)[::every]:
        stall = Fault(AT, "machine paused", FIRST, lasts)
        yield f"a stall of {lasts} s", plan(stall, nodes=3)
        yield f"a stall of {lasts} s, isolated", plan(stall, ISOLATED, failovers=1)
        yield f"a stall of {lasts} s, no daemon", plan(
            stall, _monitor_off(22.0), nodes=3, is_harmless=True, failovers=0
        )  # fmt: skip
    stall = Fault(AT, "machine paused", FIRST, 2.5)
    yield "a stall and no witness", plan(stall, _no_peers(15.0), is_harmless=True, failovers=0)


def _cuts(plan: Planned, every: int) -> Scenarios:
    """The primary is lost after its links have flapped, or after a long cut from the daemon."""
    long_cut, lost = replace(NO_DAEMON, lasts=100.0), Fault(AT + 80.0, "host lost", FIRST)
    yield "lost after a long cut from the daemon", plan(
        long_cut, lost, trouble_ends=110.0, failovers=1, by=AT + 95.0
    )  # fmt: skip
    dies = _monitor_off(80.0, AT + 25.0)
    yield "the daemon dies during a long cut, and later the witness", plan(
        long_cut, dies, _no_peers(15.0, AT + 75.0), trouble_ends=115.0, is_harmless=True
    )  # fmt: skip
    for n in range(0, 6, every):
        flaps = [replace(ISOLATED, at=AT + 6.0 * k, lasts=2.5 + n / 10) for k in range(2)]
        lost = Fault(AT + 12.0, "host lost", FIRST)
        yield f"lost after two flaps {n}", plan(*flaps, lost, seed=n, failovers=1, by=AT + 26.0)


def _no_successor(plan: Planned, every: int) -> Scenarios:
    hangs, lost = Fault(AT, "hang", FIRST, 20.0), Fault(AT + 3.5, "host lost", STANDBY)
    yield (
        "the standby is lost before a hung primary could be fenced",
        plan(hangs, replace(NO_SSH, lasts=9.0), lost, policy=NO_SWITCH, is_harmless=True),
    )


def _unattended_crashes(plan: Planned, every: int) -> Scenarios:
    """The watcher restarts a crashed primary, and races with a daemon that returns."""
    for absence, away_s in (("daemon stops", 2.5), ("monitor loses power", 5.0)):
        away = Fault(AT - 1.0, absence, FIRST, 15.0)
        yield f"a crash after the {absence}", plan(away, CRASH, failovers=0)
        for n in range(0, 10, every):
            returns = replace(away, lasts=away_s + n * 0.15)
            yield f"a crash, the {absence} and returns {n}", plan(returns, CRASH, seed=n)
    later = replace(CRASH, at=AT + 4.0)
    for away in (Fault(AT, "monitor loses power", FIRST, 15.0), NO_DAEMON):
        yield f"a crash long after {away.kind}", plan(away, later, failovers=0, serves_at=AT + 6.5)
        for n in range(0, 10, every):
            returns = replace(away, lasts=4.6 + n * 0.1)
            yield f"a crash just before the end of {away.kind} {n}", plan(returns, later, seed=n)
    for n in range(0, 10, every):
        late = Fault(AT, "peers answer late", FIRST, 20.0, n)
        crash = replace(CRASH, at=AT + n * 0.3)
        yield f"a crash out of the daemon's reach {n}", plan(NO_DAEMON, crash, late, seed=n)


def _late_grants(plan: Planned, every: int) -> Scenarios:
    """A witness's answer or a renewal arrives after the freeze or the expiry."""
    for n in range(0, 6, every):
        late = Fault(AT, "peers answer late", FIRST, 20.0, n)
        slow_freeze = Fault(AT, "slow host actions", STANDBY, 20.0, 1)
        yield (
            f"a witness answers just before its freeze {n}",
            plan(NO_DAEMON, _no_peers(4.0 + n * 0.3), late, slow_freeze, seed=n),
        )
        slow = Fault(AT - 2.0, "slow link", FIRST, 2.5 + n * 0.2, 1 + n % 2)
        yield f"a renewal is delayed {n}", plan(ISOLATED, slow, policy=LONG_TTL, seed=n)
    yield "isolated with a long TTL", plan(ISOLATED, policy=LONG_TTL, failovers=1, by=23.5)


def _lost_freezes(plan: Planned, every: int) -> Scenarios:
    """A witness restarts without its freeze, or a thaw comes late."""
    for n in range(0, 6, every):
        lost = Fault(AT + 4.8 + n * 0.8, "freeze lost", STANDBY)
        yield f"a witness loses its freeze at {lost.at:.1f}", plan(NO_DAEMON, _no_peers(4.7), lost)
        slow = Fault(AT, "slow host actions", STANDBY, 12.0 + n, 2)
        faults = (replace(NO_DAEMON, lasts=34.0), _no_peers(18.0 + n / 2), slow)
        yield f"a thaw is late {n}", plan(*faults, policy=UNLIMITED, seed=n)


def _releases(plan: Planned, every: int) -> Scenarios:
    """A release races with the freeze, or its reply is lost."""
    stalls = Fault(AT - 0.5, "replication stalls", FIRST, 20.0)
    for n in range(0, 6, every):
        slow = Fault(AT, "slow host actions", STANDBY, 20.0, n % 2)
        heard = _no_peers(4.2 + n * 0.2)
        yield f"a release races with the freeze {n}", plan(NO_DAEMON, heard, stalls, slow, seed=n)
        pause = Fault(AT - 0.1 - n * 0.02, "order", "pause", 1.0)
        lost = Fault(pause.at + 0.02, "answers lost", FIRST, 1.0, n)
        yield f"the reply to a release is lost {n}", plan(pause, lost, ISOLATED, seed=n)
    unmarked = Fault(AT, "markers dropped", STANDBY)
    yield (
        "a witness loses its marker",
        plan(unmarked, replace(ISOLATED, at=12.0), failovers=1, by=23.0),
    )
    released = (_monitor_off(8.0), stalls, replace(ISOLATED, at=AT + 6.0))
    yield "released without the daemon, then isolated", plan(*released, failovers=0)


def _three_nodes(plan: Planned, every: int) -> Scenarios:
    """One of two witnesses reaches only the primary, or is repointed on the old timeline."""
    no_link = Fault(AT, "one link", FIRST, 22.0, 0)
    hidden = Fault(AT, "cut from daemon", LAST, 22.0, 1)
    yield (
        "a witness reaches only the primary",
        plan(NO_DAEMON, no_link, hidden, nodes=3, is_harmless=True),
    )
    unfrozen = Fault(AT, "ssh broken", LAST, 22.0)
    yield "a witness cannot be frozen", plan(NO_DAEMON, _no_peers(4.7), unfrozen, nodes=3)
    for n in range(0, 4, every):
        back = _no_peers(8.6 + n * 0.25)
        yield f"a peer is repointed {n}", plan(NO_DAEMON, back, nodes=3, seed=n, failovers=1)


def _stalled_starts(plan: Planned, every: int) -> Scenarios:
    """The peers vouch, and then the start or the crash recovery stalls across a failover."""
    restarted = (_monitor_off(3.0), Fault(AT, "crash and restart", FIRST, 0.2))
    isolated = replace(ISOLATED, at=AT + 1.0, lasts=22.0)
    for n in range(0, 4, every):
        stalls = Fault(AT - 1.0, "starts stall", FIRST, 3.0, n)
        yield f"a start stalls {n}", plan(*restarted, stalls, isolated, failovers=1, by=23.5)
    yield (
        "crash recovery is slow",
        plan(*restarted, isolated, recovery_s=12.0, failovers=1, by=23.5),
    )


def _starts_during_fences(plan: Planned, every: int) -> Scenarios:
    """A start races with each fence, a switchover, a revert and a pending promotion."""
    slow = Fault(AT, "slow host actions", STANDBY, 20.0, 1)
    for n in range(0, 4, every):
        starts = Fault(AT, "crash and restart", FIRST, 0.1 + n * 0.07)
        yield f"a start races with a stop {n}", plan(starts, seed=n, promotes_in=3.0)
        order = Fault(AT - 0.2 * n, "order", "switchover")
        yield f"a start races with a switchover {n}", plan(order, starts, seed=n)
        yield (
            f"a start races with a revert {n}",
            plan(replace(starts, lasts=1.0 + n), Fault(AT + 0.17, "crash", STANDBY), seed=n),
        )
        boots = Fault(AT + 5.5 + n, "power loss", FIRST, 0.1)
        for agent, faults in (("honest", (boots,)), ("command", ())):
            yield (
                f"a start races with the fence agent {agent} {n}",
                plan(
                    NO_DAEMON, _no_peers(4.5), slow, *faults,
                    policy=NO_SWITCH, agents=(agent,) * 2, seed=n,
                ),
            )  # fmt: skip


def _deaths(plan: Planned, every: int) -> Scenarios:
    """The daemon dies at each step, or the watcher dies before a partition."""
    for n in range(0, 9, every):
        for at in (0.5, AT):
            dies = Fault(at, "daemon dies at a write", FIRST, 0.0, n)
            yield f"the daemon dies at write {n} after {at} s", plan(dies, ISOLATED, seed=n)
    killed, later = Fault(AT, "watcher killed", FIRST), replace(ISOLATED, at=AT + 4.0)
    yield (
        "systemd restarts the watcher",
        plan(killed, replace(ISOLATED, at=AT + 0.1), failovers=1, by=23.5),
    )
    for kind in ("scripted", "none"):
        yield f"the watcher dies, {kind}", plan(killed, replace(later, at=AT + 7.0), kind=kind)
        yield (
            f"the watcher dies without the daemon, {kind}",
            plan(_monitor_off(7.0), killed, later, kind=kind, failovers=0),
        )
    for n in range(0, 8, every):
        late = Fault(AT + 12.9 + n * 0.15, "watcher killed", FIRST)
        yield f"the watcher dies as the lease ends {n}", plan(ISOLATED, late, policy=LONG_TTL)
    yield "the watcher dies unseen, a minute before the partition", plan(
        replace(NO_DAEMON, lasts=70.0), replace(killed, at=AT + 1.0), _no_peers(16.0, AT + 54.0),
        kind="none", policy=UNLIMITED, trouble_ends=80.0, failovers=0,
    )  # fmt: skip
    restarted = Fault(AT, "crash and restart", FIRST, 0.1)
    yield "restarted, then isolated", plan(restarted, later, kind="none", failovers=1, by=21.0)
    no_arming = Fault(AT - 1.0, "ssh broken", FIRST, 25.0)
    yield (
        "the watcher dies, and only SQL shows that",
        plan(no_arming, killed, replace(later, at=AT + 5.0), kind="scripted", failovers=0),
    )
    yield (
        "the view shows a new daemon that the watcher ran",
        plan(_monitor_off(4.0), ISOLATED, kind="scripted", failovers=1, by=23.5),
    )


def _lag(plan: Planned, every: int) -> Scenarios:
    """Replication stalls, and then the primary is lost or powers off cleanly."""
    stalls = Fault(AT, "replication stalls", FIRST, 20.0)
    yield "lag without the daemon", plan(_monitor_off(20.0), stalls, is_harmless=True)
    yield "isolated with lag", plan(stalls, replace(ISOLATED, at=AT + 2.0), failovers=1, by=19.0)
    for after_s in (1.0, 4.0, 14.0)[::every]:
        lost = Fault(AT + after_s, "host lost", FIRST)
        yield f"lost after {after_s} s of lag", plan(_monitor_off(after_s + 3.0), stalls, lost)
        reboot = Fault(AT + after_s, "reboot", FIRST, 15.0)
        yield f"powered off cleanly after {after_s} s of lag", plan(stalls, reboot, failovers=1)


def _restores(plan: Planned, every: int) -> Scenarios:
    """A disk image or a journal is restored, before or after a failover."""
    for kind in ("image restored", "journal restored"):
        restored = Fault(AT - 1.0, kind, FIRST, 14.0)
        yield f"{kind} without a failover", plan(restored)
        yield f"{kind} after a failover", plan(restored, CRASH, failovers=1)
        yield f"{kind} during a partition", plan(restored, replace(ISOLATED, lasts=25.0))
    pause, away = Fault(AT - 3.0, "order", "pause", 3.0), _monitor_off(8.0, AT + 10.0)
    yield (
        "an image from a pause is restored after a failover",
        plan(pause, Fault(AT - 1, "image restored", FIRST, 12.0), replace(CRASH, at=AT + 3), away),
    )
    yield "the journal is lost, and the power", plan(
        Fault(AT, "journal lost", FIRST, 8.0), Fault(AT, "power loss", FIRST, 1.0), serves_at=AT + 6
    )  # fmt: skip


def _new_nodes(plan: Planned, every: int) -> Scenarios:
    """A node is added while the primary's host cannot be told."""
    added, partition = Fault(AT, "node added"), replace(NO_DAEMON, at=AT + 4.0)
    settings = {"nodes": 3, "adds_node": True}
    yield (
        "a node is added",
        plan(added, replace(ISOLATED, at=AT + 4.0), failovers=1, by=23.5, **settings),
    )
    yield "a node is added in a partition", plan(replace(added, at=AT + 1), ISOLATED, **settings)
    # Only the new node could take over, and the old primary would not ask it before a start.
    faults = (
        NO_SSH, added, partition, _no_peers(9.0, partition.at),
        replace(partition, whom=STANDBY), Fault(AT + 16.0, "power loss", FIRST, 0.5),
    )  # fmt: skip
    no_switch = replace(NO_SWITCH, nodes=TRIO.nodes)
    yield (
        "only an unknown node could take over",
        plan(*faults, policy=no_switch, agents=("honest",) * 3, failovers=0, **settings),
    )


def _promotions_by_hand(plan: Planned, every: int) -> Scenarios:
    """A promoted standby must neither stop the primary nor let it start again."""
    promoted = Fault(AT, "promoted by hand", STANDBY)
    yield "a witness is promoted by hand", plan(promoted, is_harmless=True)
    yield "one of two witnesses is promoted by hand, no daemon", plan(
        promoted, _monitor_off(15.0), nodes=3, is_harmless=True
    )  # fmt: skip
    yield "the only witness is promoted by hand, no daemon", plan(promoted, _monitor_off(15.0))


def _starts(plan: Planned, every: int) -> Scenarios:
    """The primary starts again with only its peers, or with only the daemon."""
    away = _monitor_off(22.0)
    for kind in ("attached", "scripted"):
        for fault in (Fault(AT, "crash and restart", FIRST, 2.0), Fault(AT, "reboot", FIRST, 2.0)):
            yield (
                f"{fault.kind} without the daemon, {kind}",
                plan(away, fault, nodes=3, kind=kind, serves_at=AT + 7.0),
            )
        yield f"killed, and started by its peers, {kind}", plan(
            away, _no_peers(10.0), kind=kind, serves_at=AT + 15.0
        )  # fmt: skip
    alone = (_monitor_off(10.0), Fault(AT, "host lost", STANDBY))
    yield "killed, and started by a new daemon", plan(*alone, serves_at=AT + 18.0)
    cautious = replace(PAIR, restart_without_standbys=False)
    yield "killed, and waits for its standby", plan(
        alone[0], Fault(AT, "power loss", STANDBY, 16.0), policy=cautious
    )  # fmt: skip
    yield "the record is written without a switch", plan(
        Fault(AT, "wall clock jumps", FIRST, 30.0, 3),
        nodes=3, policy=replace(NO_SWITCH, nodes=TRIO.nodes),
    )  # fmt: skip
    fails = (Fault(AT, "host lost", STANDBY), Fault(AT + 3.0, "starts fail", FIRST, 25.0))
    yield "a start is requested after failed restarts", plan(
        *fails, Fault(AT + 30.0, "crash and restart", FIRST, 0.1),
        policy=replace(PAIR, on_crash=OnCrash.RESTART), serves_at=AT + 37.0, trouble_ends=50.0,
    )  # fmt: skip


def _salvage(plan: Planned, every: int) -> Scenarios:
    """The host answers, but only the dead-man switch proves the fence."""
    lag = _no_peers(26.0, AT - 1.0)
    unstoppable = (Fault(AT, "disk full", FIRST, 25.0), Fault(AT, "hang", FIRST, 25.0))
    yield (
        "salvage after the switch's proof",
        plan(lag, *unstoppable, policy=LONG_TTL, failovers=1, by=28.0),
    )
    yield (
        "a hung primary that cannot be guarded",
        plan(*unstoppable, policy=UNLIMITED, failovers=1, by=28.0),
    )


def _smart_stops(plan: Planned, every: int) -> Scenarios:
    stop, limited = Fault(AT, "smart stop", FIRST, 2.0), replace(PAIR, recovery_limit_s=12.0)
    for name, fault in {"a watcher": stop, "a watcher that stays": replace(stop, number=1)}.items():
        yield f"a smart stop, {name}", plan(fault, failovers=1, by=28.0)
    endless = replace(stop, lasts=100.0)
    yield "a smart stop reaches its limit", plan(endless, policy=limited, failovers=1, by=32.0)
    for step in range(0, 8, every):
        lost = Fault(AT + 1.0 + step, "host lost", FIRST)
        yield f"a smart stop, and a lost host at {lost.at}", plan(stop, lost, failovers=1)
    yield "a smart stop of the only witness", plan(
        replace(stop, whom=STANDBY, lasts=50.0), _monitor_off(12.0, AT + 34.0),
        is_harmless=True, failovers=0, trouble_ends=60.0,
    )  # fmt: skip

"""Builders for cluster views, such as `view(primary=dead(), standby=streaming(lag=0), at=5)`.

Each builder describes one node in one probe round, so a test states only what matters to it.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace

from failoverd.core.facts.cluster import (
    ClusterView,
    ControlState,
    GateState,
    Guard,
    HostFacts,
    HostReport,
    Look,
    NodeReport,
    Outcome,
    Receiver,
    Sender,
    ServerFacts,
)
from failoverd.core.facts.evidence import Evidence, FenceProof, Frozen, ProofKind, SavedSettings
from failoverd.core.facts.values import (
    Epoch,
    Instant,
    Lsn,
    NodeName,
    Now,
    SystemIdentifier,
    Timeline,
    WallTime,
)
from failoverd.core.policy import NodePolicy, Policy
from failoverd.core.state.daemon_restart import restore_machine
from failoverd.core.state.effects import Effect, Fence, Freeze, MeasureDivergence, ReadSettings
from failoverd.core.state.events import Command, DeadlinePassed, Event, Observed, Replied
from failoverd.core.state.machine import Machine
from failoverd.core.state.results import (
    EffectFailed,
    Fenced,
    FrozenAt,
    Result,
    SettingsRead,
    StillAlive,
)
from failoverd.core.state.states import State
from failoverd.core.step import Step, step
from failoverd.core.wanted_effects import wanted_effects

PG1, PG2, PG3 = (NodeName(name) for name in ("pg1", "pg2", "pg3"))
HOSTS = {PG1: "192.0.2.11", PG2: "192.0.2.12", PG3: "192.0.2.13"}
PAIR = Policy(nodes={name: NodePolicy(HOSTS[name]) for name in (PG1, PG2)})
TRIO = Policy(nodes={name: NodePolicy(HOSTS[name]) for name in (PG1, PG2, PG3)})
PAIR_WITHOUT_RESTARTS = replace(PAIR, restart=False)
"""With this policy, a crashed primary that no standby may replace stays down."""
SYSTEM = SystemIdentifier("7000000000000000001")
HERE = 0x5000000
"""The end of the primary's WAL."""
WORDS = Evidence("said")
OWN = SavedSettings((("primary_conninfo", "host=192.0.2.11"),))

NodeIs = Callable[[NodeName, float], NodeReport]


def look(outcome: Outcome, at: float, took: float = 0.01) -> Look:
    return Look(outcome, Instant(at), Instant(at + took))


def server(at: float, *, in_recovery: bool, lsn: int = HERE, timeline: int = 1) -> ServerFacts:
    return ServerFacts(
        seen_at=Instant(at),
        system_identifier=SYSTEM,
        in_recovery=in_recovery,
        timeline=Timeline(timeline),
        version=160004,
        postmaster_started="1700000000",
        backend_pid=11,
        data_directory="/data",
        written_lsn=None if in_recovery else Lsn(lsn),
        received_lsn=Lsn(lsn) if in_recovery else None,
        replayed_lsn=Lsn(lsn) if in_recovery else None,
        markers=frozenset({"first"} if in_recovery else ()),  # That of the first lease.
    )


def host(
    at: float,
    *,
    runs: bool = True,
    control: ControlState = ControlState.IN_PRODUCTION,
    boot: str = "boot",
    guard: Guard = Guard.NONE,
    epoch: int = 0,
    socket: Outcome = Outcome.NOT_TRIED,
    checkpoint: int = HERE - 1000,
    timeline: int = 1,
) -> HostReport:
    """Describe a host with the current host program and no start gate."""
    facts = HostFacts(
        seen_at=Instant(at),
        boot_id=boot,
        uptime_s=1000.0,
        user="postgres",
        directory_identity="8:1",
        system_identifier=SYSTEM,
        control_state=control,
        control_timeline=Timeline(timeline),
        checkpoint_lsn=Lsn(checkpoint),
        processes=((10, "S"), (11, "S")) if runs else (),
        postmaster_pid=10 if runs else None,
        postmaster_started="1700000000",
        listener=runs,
        guard=guard,
        guard_epoch=None,
        epoch=Epoch(epoch),
        is_epoch_owned=bool(epoch),
        start_gate=GateState.NONE,
        recorded_timeline=Timeline(0),
        wal_timeline=Timeline(0),
    )
    return HostReport(look(Outcome.OK, at), facts, look(socket, at))


def report(
    name: NodeName,
    at: float,
    sql: Outcome,
    facts: ServerFacts | None = None,
    on_host: HostReport | None = None,
    **more: object,
) -> NodeReport:
    taken = 1.0 if sql is Outcome.TIMED_OUT else 0.01
    held = Outcome.OK if sql is Outcome.OK else Outcome.LOST
    node_report = NodeReport(
        name, int(at * 10) + 1, Instant(at), look(held, at), look(sql, at, taken),
        facts, facts, host=on_host or HostReport(),
    )  # fmt: skip
    return replace(node_report, **more)  # type: ignore[arg-type]


def healthy(
    lsn: int = HERE,
    *,
    timeline: int = 1,
    sync: str = "",
    senders: tuple[Sender, ...] = (),
    epoch: int = 0,
    **more: object,
) -> NodeIs:
    def node(name: NodeName, at: float) -> NodeReport:
        facts = server(at, in_recovery=False, lsn=lsn, timeline=timeline)
        facts = replace(facts, synchronous_standby_names=sync, senders=senders, **more)  # type: ignore[arg-type]
        wrote = look(Outcome.OK, at)
        return report(name, at, Outcome.OK, facts, host(at, epoch=epoch), write=wrote)

    return node


def dead(control: ControlState = ControlState.IN_PRODUCTION, **more: object) -> NodeIs:
    """Describe a server whose host responds and shows no PostgreSQL processes."""

    def node(name: NodeName, at: float) -> NodeReport:
        on_host = host(at, runs=False, control=control, socket=Outcome.REFUSED, **more)  # type: ignore[arg-type]
        return report(name, at, Outcome.REFUSED, None, on_host)

    return node


def hung(socket: Outcome = Outcome.TIMED_OUT) -> NodeIs:
    """Describe a server whose processes exist but do not respond."""
    return lambda name, at: report(
        name, at, Outcome.TIMED_OUT, None, host(at, socket=socket), held=look(Outcome.TIMED_OUT, at)
    )


def gone() -> NodeIs:
    """Describe a node on which neither the server nor the host responds."""
    return lambda name, at: report(
        name, at, Outcome.TIMED_OUT, None, HostReport(look(Outcome.TIMED_OUT, at))
    )


def says(outcome: Outcome) -> NodeIs:
    """Describe a server that rejects connections with this outcome."""
    return lambda name, at: report(name, at, outcome, None, host(at), held=look(outcome, at))


def streaming(
    lag: int = 0,
    *,
    age: float = 0.1,
    upstream: str = HOSTS[PG1],
    timeline: int = 1,
    reach: Outcome = Outcome.NOT_TRIED,
    **more: object,
) -> NodeIs:
    def node(name: NodeName, at: float) -> NodeReport:
        facts = server(at, in_recovery=True, lsn=HERE - lag, timeline=timeline)
        receiver = Receiver("streaming", upstream, 5432, age)
        facts = replace(facts, **{"receiver": receiver, **more})  # type: ignore[arg-type]
        return report(name, at, Outcome.OK, facts, host(at), reach_primary=look(reach, at))

    return node


def cut_off(lag: int = 0, *, reach: Outcome = Outcome.REFUSED, **more: object) -> NodeIs:
    """Describe a standby that has lost its stream and whose host has probed the primary."""
    return streaming(lag, reach=reach, **{"receiver": None, **more})  # type: ignore[arg-type]


def held_down(name: NodeName, at: float) -> NodeReport:
    """Report an old primary that was started with the guard in place, so it is in recovery."""
    facts = server(at, in_recovery=True)
    return report(name, at, Outcome.OK, facts, host(at, guard=Guard.OURS))


def frozen_elsewhere(name: NodeName, at: float) -> NodeReport:
    """Report a standby that another daemon has frozen."""
    seen = cut_off()(name, at)
    assert seen.server is not None
    facts = replace(seen.server, primary_slot_name="failoverd_frozen_7")
    return replace(seen, server=facts, last_server=facts)


def sender(node: NodeName, sync: str = "async", lsn: int = HERE, *, name: str = "") -> Sender:
    """Return a pg_stat_replication row. The application name defaults to the node's name."""
    return Sender(name or node, HOSTS[node], "streaming", sync, Lsn(lsn))


def view(
    primary: NodeIs, standby: NodeIs, third: NodeIs | None = None, at: float = 0
) -> ClusterView:
    nodes = {PG1: primary(PG1, at), PG2: standby(PG2, at)}
    if third is not None:
        nodes[PG3] = third(PG3, at)
    return ClusterView(nodes)


def proof(
    at: float,
    *,
    epoch: int = 1,
    control: ControlState = ControlState.IN_PRODUCTION,
    checkpoint: int | None = None,
    node: NodeName = PG1,
    kind: ProofKind = ProofKind.STOPPED,
) -> FenceProof:
    shut = Lsn(checkpoint) if checkpoint is not None else None
    return FenceProof(kind, node, Epoch(epoch), Instant(at), control, shut, WORDS)


FAILED = EffectFailed("unknown", Evidence("no answer"), "do it by hand")
ALIVE = StillAlive(Evidence("it answers"))


@dataclass
class Daemon:
    """Drives the state machine as the supervisor does, and exposes the requested effects."""

    policy: Policy = PAIR
    machine: Machine = field(default_factory=Machine)
    at: float = 100.0
    wall_ahead: float = 1_700_000_000.0
    last: Step | None = None

    @property
    def now(self) -> Now:
        return Now(Instant(self.at), WallTime(self.at + self.wall_ahead))

    @property
    def state(self) -> State:
        return self.machine.state

    @property
    def asks(self) -> tuple[Effect, ...]:
        """The currently requested effects, except for divergence measurements."""
        wanted = wanted_effects(self.machine, self.policy)
        return tuple(effect for effect in wanted if not isinstance(effect, MeasureDivergence))

    def happens(self, event: Event) -> Daemon:
        self.last = step(self.machine, event, self.now, self.policy)
        self.machine = self.last.machine
        return self

    def sees(
        self, primary: NodeIs, standby: NodeIs, third: NodeIs | None = None, after: float = 1.0
    ) -> Daemon:
        self.at += after
        return self.happens(Observed(view(primary, standby, third, self.at)))

    def wakes(self, after: float) -> Daemon:
        self.at += after
        return self.happens(DeadlinePassed())

    def told(self, command: Command) -> Daemon:
        return self.happens(command)

    def asked[Asked: Effect](self, kind: type[Asked]) -> list[Asked]:
        """Return the currently requested effects of this type."""
        return [effect for effect in self.asks if isinstance(effect, kind)]

    def restarted(self, away_s: float = 0.0) -> Daemon:
        """Simulate a crash of the daemon and a restart from its journal `away_s` later."""
        self.at += away_s
        self.machine = restore_machine(self.machine, self.now.monotonic, away_s)
        return self

    def answered(self, kind: type[Effect], result: Result, visit: int | None = None) -> Daemon:
        """Deliver a result for the first requested effect of this type."""
        asked = self.asked(kind)[0]
        return self.happens(Replied(self.machine.visit if visit is None else visit, asked, result))

    def fenced(self, **more: object) -> Daemon:
        fence_proof = proof(self.at, epoch=self.machine.epoch, **more)  # type: ignore[arg-type]
        return self.answered(Fence, Fenced(fence_proof))

    def froze(self, positions: Mapping[NodeName, int]) -> Daemon:
        """Answer the settings read and the freeze of each standby, at the given positions."""
        for node, lsn in positions.items():
            ask = next(effect for effect in self.asked(ReadSettings) if effect.node == node)
            self.happens(Replied(self.machine.visit, ask, SettingsRead(OWN, WORDS)))
            freeze = next(effect for effect in self.asked(Freeze) if effect.node == node)
            frozen = Frozen(node, Lsn(lsn), Timeline(0), OWN)
            self.happens(Replied(self.machine.visit, freeze, FrozenAt(frozen, WORDS)))
        return self


def watching(policy: Policy = PAIR, *, primary: NodeIs | None = None) -> Daemon:
    """Return a calibrated daemon that has watched a healthy cluster for three seconds."""
    daemon = Daemon(policy)
    third = streaming() if PG3 in policy.nodes else None
    for _ in range(3):
        daemon.sees(primary or healthy(), streaming(), third)
    return daemon


def crashed(policy: Policy = PAIR) -> Daemon:
    """Return a daemon that is fencing after two probes, 200 ms apart, found a crash."""
    third = cut_off() if PG3 in policy.nodes else None
    return watching(policy).sees(dead(), cut_off(), third).sees(dead(), cut_off(), third, 0.21)

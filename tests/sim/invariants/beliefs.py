"""Compares a daemon's diagnoses and counters with the true state of the cluster.

A second safeguard usually stops a wrong belief before it does harm. These checks catch the belief
itself, such as a false diagnosis or a probe round that should not have counted.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from failoverd.core.diagnosis.restored_primary import rewound_bytes
from failoverd.core.facts.cluster import SPOKE, GateState, Guard, NodeReport, Outcome
from failoverd.core.facts.dead_man import FIRED
from failoverd.core.facts.evidence import PROOF_LIFETIME_S
from failoverd.core.facts.reserved_names import FROZEN_SLOT
from failoverd.core.facts.values import NodeName
from failoverd.core.policy import Mode
from failoverd.core.state.effects import (
    Confirm,
    Effect,
    Fence,
    Promote,
    Salvage,
    Thaw,
    Unfence,
    Unguard,
    node_of,
)
from failoverd.core.state.events import DeadlinePassed, Observed, OperatorAdopts, Replied
from failoverd.core.state.jobs import Job
from failoverd.core.state.machine import Machine
from failoverd.core.state.results import Repointed, Thawed
from failoverd.core.state.states import (
    Blocked,
    Confirming,
    Electing,
    Fencing,
    Promoting,
    Reverting,
    Settling,
    Starting,
    Watching,
)
from failoverd.daemon.journaled_machine import StepDone
from tests.explore.effect_rules import effect_violation
from tests.sim.model.connections import connect_outcome, held_outcome
from tests.sim.model.postgres import Server
from tests.sim.model.world import World

if TYPE_CHECKING:
    from tests.sim.model.daemon import Daemon

NEED_THRESHOLD = ("stopped", "hung", "unreachable")
ROUND_S = 4.0
"""The duration of two probe rounds in which everything times out."""
LATELY_S = 1.5
BACK_S = 15.0
REVERT_LIMIT_S = 40.0
"""The longest that one attempt to revert may take before the next one is due."""
OF_ONE_VISIT = (Fence, Salvage, Promote, Confirm, Unfence)


@dataclass(slots=True)
class ProbeCounts:
    """The results of one daemon's probes of its primary, counted independently of the core."""

    last: tuple[int, NodeName, int] | None = None
    silent_rounds: int = 0
    stopped_rounds: int = 0
    """How many of the latest silent rounds showed every process stopped by a signal."""
    heard_at: float = 0.0


@dataclass(slots=True)
class Beliefs:
    world: World
    fail: Callable[[str], None]
    of: dict[str, ProbeCounts] = field(default_factory=dict[str, ProbeCounts])
    lives_seen: set[tuple[str, NodeName, int]] = field(
        default_factory=set[tuple[str, NodeName, int]]
    )
    """The boots in which a daemon could reach both the server and its host."""
    answered_at: dict[tuple[str, NodeName], float] = field(
        default_factory=dict[tuple[str, NodeName], float]
    )
    host_at: dict[tuple[str, NodeName], float] = field(
        default_factory=dict[tuple[str, NodeName], float]
    )
    """When each daemon could last reach each host."""
    unheard_at: dict[tuple[str, NodeName], float] = field(
        default_factory=dict[tuple[str, NodeName], float]
    )
    missed_failover: bool = False
    proved: set[tuple[str, int]] = field(default_factory=set[tuple[str, int]])
    """The epochs in which each daemon obtained a fence proof."""
    attached_at: dict[tuple[str, NodeName], float] = field(
        default_factory=dict[tuple[str, NodeName], float]
    )
    """When each daemon last learned that it had thawed or repointed each standby."""

    def came_back(self, d: Daemon) -> None:
        """Check that undoing a failover ends, and that a writable fenced node is fenced again."""
        now, m = self.world.now, d.machine
        if isinstance(m.state, Reverting) and now + d.clock_offset - m.entered_at > REVERT_LIMIT_S:
            self.fail(f"{d.name} does not come to the end of its revert: {m.state.why}")
        if not m.jobs and not self.back_since:
            return
        at_rest = isinstance(m.state, Watching) or (
            isinstance(m.state, Blocked) and m.state.returns_to is None
        )
        able = at_rest and d.policy.mode is Mode.AUTOMATIC and not self.world.slow
        for name in self.world.hosts:
            server, key = self.world.server(name), (d.name, name)
            fenced = able and name in m.jobs and m.jobs[name].job is Job.QUARANTINED
            # On the current timeline, failoverd cannot tell which of two writers is stale.
            fenced = fenced and server.timeline < m.memory.timeline and server.may_commit()
            # A host refuses this daemon once an independent one has taken a later epoch (rule 6).
            fenced = fenced and self.world.hosts[name].epoch <= m.epoch
            if not fenced or now - self.host_at.get(key, -9.0) >= LATELY_S:
                if self.back_since:
                    self.back_since.pop(key, None)
            elif now - self.back_since.setdefault(key, now) > BACK_S:
                self.fail(f"{name} was fenced by {d.name}, takes writes again, and is left alone")

    def receivers(self) -> list[tuple[NodeName, NodeName]]:
        """Return each standby that is receiving WAL now, with its upstream."""
        world, now = self.world, self.world.now
        return [
            (s.name, s.stream.upstream)
            for s in world.servers()
            if s.stream is not None
            and now - s.stream.heard_at < LATELY_S
            and world.streams(s, world.server(s.stream.upstream))
        ]

    def sample(
        self,
        d: Daemon,
        outcomes: Mapping[NodeName, Outcome],
        receivers: list[tuple[NodeName, NodeName]],
    ) -> None:
        """Record which nodes the daemon can reach, directly or through a streaming standby."""
        now, ok = self.world.now, Outcome.OK
        heard = {upstream for standby, upstream in receivers if outcomes[standby] is ok}
        for name, host in self.world.hosts.items():
            key, answers = (d.name, name), outcomes[name] is ok or self.holds(d, name)
            if answers:
                self.answered_at[key] = now
            if host.runs and not host.refuses_ssh and self.world.both_ways(d.name, name):
                self.host_at[key] = now
                if answers:
                    self.lives_seen.add((d.name, name, host.boot))
            if name not in heard:
                self.unheard_at[key] = now

    back_since: dict[tuple[str, NodeName], float] = field(
        default_factory=dict[tuple[str, NodeName], float]
    )

    # Checks on each step of the state machine.

    def saw(self, d: Daemon, due: StepDone) -> None:
        before, after, event = due.before, due.after, due.event
        match event:
            case Observed():
                self._check_failed_rounds(d, before, after, event)
                self._promise_changes(d, before, after)
                self._check_restore(d, before, after)
                if after.memory.primary is not None and after.diagnosis is not None:
                    self._check_diagnosis(d, after, after.memory.primary)
            case Replied(effect=Thaw(node=node)) if {*before.saved} - {*after.saved, node}:
                self.fail(f"{d.name} thaws {node}, and forgets whom else it has frozen")
            case Replied(visit=visit, effect=effect) if visit < before.visit:
                if isinstance(effect, OF_ONE_VISIT) and after.state != before.state:
                    self.fail(f"{d.name} believes an answer to an earlier {type(effect).__name__}")
            case _:
                pass
        self._note_attached(d, due)
        self._check_transition(d, due)
        name, by_order = after.memory.primary, isinstance(event, OperatorAdopts)
        if name is not None and name != before.memory.primary and not by_order:
            timeline = self.world.server(name).timeline
            if timeline < before.memory.timeline:
                self.fail(
                    f"{d.name} adopts {name} on timeline {timeline}, and has seen a later one"
                )
            beside = self._seen_writing(before, {name}, -1.0) if before.view.nodes else []
            if beside and before.memory.primary is None:
                self.fail(f"{d.name} adopts {name}, and has seen {beside} take writes")
        by_itself = isinstance(event, Observed | DeadlinePassed | Replied)
        left = isinstance(before.state, Starting) and not isinstance(after.state, Starting)
        if by_itself and left and not all(after.view.report(n).round for n in d.policy.nodes):
            self.fail(f"{d.name} decides before it has looked at every node")

    def _note_attached(self, d: Daemon, due: StepDone) -> None:
        if isinstance(due.event, Replied) and isinstance(due.event.result, Thawed | Repointed):
            self.attached_at[d.name, node_of(due.event.effect)] = self.world.now

    def _check_transition(self, d: Daemon, due: StepDone) -> None:
        """Check that a state transition is justified by a proof or a probe."""
        before, after = due.before.state, due.after.state
        proved = isinstance(before, Fencing) and isinstance(after, Electing | Promoting)
        if proved:
            self.proved.add((d.name, due.after.epoch))
        if proved and due.after.entered_at - after.proof.proved_at > PROOF_LIFETIME_S:
            self.fail(f"{d.name} goes on by a proof that is too old")
        if isinstance(before, Confirming) and isinstance(after, Settling):
            m = due.before
            ours = {before.candidate, *m.promotion_requested, *({m.memory.primary} - {None})}
            beside = self._seen_writing(m, ours, before.proof.proved_at)
            if beside:
                self.fail(
                    f"{d.name} confirms {before.candidate}, and has seen {beside} take writes"
                )
            self._check_guarded(d, due.after, m.memory.primary)
        waits = isinstance(before, Blocked) and isinstance(before.returns_to, Fencing)
        if (
            waits
            and isinstance(after, Fencing | Reverting)
            and isinstance(due.event, Observed | DeadlinePassed)
        ):
            look = due.after.primary_report.began_at
            if isinstance(before, Blocked) and look < before.since:
                self.fail(f"{d.name} goes on by a look from before its fence failed")

    def _check_restore(self, d: Daemon, before: Machine, after: Machine) -> None:
        """Check that a restore is reported only if someone has changed a server's history."""
        memory = after.memory
        # Promoting a standby from an earlier timeline can fork the history too (rule 2c).
        is_accepted = after.incident is not None and after.incident.accept_loss_bytes is not None
        for server in map(self.world.server, after.promotion_requested if is_accepted else ()):
            self.world.may_have_forked |= memory.timeline not in (
                server.timeline,
                *dict(server.history),
            )
        # After a failover that the daemon has missed, a promotion by hand looks like a restore. So
        # does one by a daemon with which it shares no store.
        if memory.primary and 0 < before.memory.timeline < memory.timeline - 1:
            by = self.world.server(memory.primary).promoted_by
            is_by_stranger = d.store is None and by not in ("", d.name)
            self.missed_failover |= by == "operator" or is_by_stranger
        is_forked = memory.forked and not self.world.may_have_forked
        is_reported = memory.restore or is_forked or rewound_bytes(before.memory, memory)
        # So does a fenced host that has booted as a primary, which only another daemon has seen.
        is_fence_false = any(s.powered_off and s.processes for s in self.world.servers())
        self.missed_failover |= is_fence_false and d.machine.memory.primary is None
        is_changed = self.world.restored_in_life or self.world.hands or self.missed_failover
        if is_reported and not is_changed:
            self.fail(f"{d.name} reports a restore that did not happen")

    def _promise_changes(self, d: Daemon, before: Machine, after: Machine) -> None:
        """Check that the daemon remembers a synchronous guarantee until it is replaced or void."""
        was, now = before.memory.promise, after.memory.promise
        if before.memory.primary != after.memory.primary or was is None or now is None:
            return
        if was.kept is not None and now.kept is None and not (was.void or now.void):
            self.fail(f"{d.name} forgets what was promised under {was.kept.standby_names}")

    def _check_guarded(self, d: Daemon, after: Machine, old: NodeName | None) -> None:
        """Check that a node recorded as quarantined really has its guard (standby.signal)."""
        if old is None or old not in after.jobs or self.world.hands or self.world.lied:
            return
        if after.jobs[old].job is Job.QUARANTINED and self.world.server(old).marker is None:
            self.fail(f"{d.name} counts {old} as quarantined, and no guard lies there")

    def _check_failed_rounds(
        self, d: Daemon, before: Machine, after: Machine, event: Observed
    ) -> None:
        name = after.memory.primary
        if name is None or name != before.memory.primary:
            return
        report = event.view.report(name)
        if report.began_at <= after.memory.primary_since or not report.round:
            return
        spoilt = report.our_fault or event.view.our_network_down or bool(event.view.journal_failing)
        spoilt = spoilt or bool(d.journal_failing)
        counted = after.memory.failed_rounds
        if spoilt and counted > before.memory.failed_rounds:
            self.fail(f"{d.name} counts a round that it disturbed itself against {name}")
        if spoilt and after.diagnosis is not None and after.diagnosis != "blind":
            self.fail(f"{d.name} says {after.diagnosis} of a round that it disturbed itself")
        if not spoilt and report.heard and counted:
            self.fail(f"{d.name} counts a round in which {name} answered")
        known = self.of.setdefault(d.name, ProbeCounts())
        this = (d.restarts, name, report.round)
        if spoilt or this == known.last:
            return
        known.silent_rounds = 0 if report.heard else known.silent_rounds + 1
        facts = report.host.facts if report.host.look.ok and report.host_of_now else None
        stopped = facts is not None and {state for _, state in facts.processes} == {"T"}
        known.stopped_rounds = known.stopped_rounds + 1 if stopped and not report.heard else 0
        known.last = this
        spoke = [k.ended_at for k in (report.held, report.fresh) if k.outcome in SPOKE]
        if spoke:
            known.heard_at = max(spoke) - d.clock_offset

    def _check_diagnosis(self, d: Daemon, m: Machine, name: NodeName) -> None:
        report, said = m.view.report(name), m.diagnosis
        if said in ("crashed", "stopped"):
            self._check_dead(d, m, report)
        if said == "demoted" and report.host.look.ok and report.host_of_now:
            facts = report.host.facts
            if facts is not None and facts.guard is Guard.OURS:
                self.fail(f"{d.name} says that {name} was demoted, and it is under our own guard")
        if said in ("unreachable", "hung"):
            self._check_silent(d, report)

    def _check_dead(self, d: Daemon, m: Machine, report: NodeReport) -> None:
        world, name = self.world, report.name
        server, host = world.server(name), world.hosts[name]
        began, facts = report.began_at - d.clock_offset, report.host.facts
        if facts is not None and facts.dead_man == FIRED:
            return
        if server.processes and server.started_at < began:
            self.fail(f"{d.name} says that {name} is {m.diagnosis}, and its processes run")
        of_now = facts is not None and facts.boot_id == f"{name}-{host.boot}"
        is_held = facts and (facts.start_gate is GateState.CLOSED or facts.guard_predates_boot)
        if of_now and not is_held and (d.name, name, host.boot) not in self.lives_seen:
            self.fail(f"{d.name} says that {name} is {m.diagnosis}, by a look never calibrated")
        for other in m.view.others(name):
            stream = world.server(other.name).stream
            if other.server is None or stream is None or stream.upstream != name:
                continue
            if other.reach_primary.outcome in (Outcome.TIMED_OUT, Outcome.HOST_UNREACHABLE):
                continue  # It is cut off, so it cannot notice the crash.
            if stream.heard_at < min(began, other.server.seen_at - d.clock_offset):
                self.fail(
                    f"{d.name} says that {name} is {m.diagnosis}, and {other.name} streams from it"
                )

    def _check_silent(self, d: Daemon, report: NodeReport) -> None:
        world, name, said = self.world, report.name, "cannot be reached"
        if world.slow:
            return
        others = [n for n in world.hosts if n != name]
        lately = world.now - ROUND_S
        if report.host.look.ok:
            return
        now = [n for n in others if self._answers(d, n)]
        answers = now or any(self.answered_at.get((d.name, n), -9.0) > lately for n in others)
        silent_s = world.now - self.of[d.name].heard_at if d.name in self.of else 0.0
        hosts = [world.hosts[n] for n in others if world.both_ways(d.name, n)]
        could = any(host.runs and not host.refuses_ssh for host in hosts)
        tried = could or any(self.host_at.get((d.name, n), -9.0) > lately - 2 for n in others)
        if not (answers or tried):
            self.fail(f"{d.name} says that {name} {said}, and no standby or its host answers")
        if not tried and silent_s < 55.0:
            self.fail(f"{d.name} says that {name} {said}, and nobody else could try")

    def _answers(self, d: Daemon, name: NodeName) -> bool:
        return connect_outcome(self.world, d.name, name) is Outcome.OK or self.holds(d, name)

    def holds(self, d: Daemon, name: NodeName) -> bool:
        """Return whether the daemon's open session answers, as it does when logins are refused."""
        session = None if d.life is None else d.life.rounds.held(name)
        return held_outcome(self.world, d.name, name, session) is Outcome.OK

    # Checks before an action.

    def begins(self, d: Daemon, m: Machine, primary: NodeName) -> None:
        """Check the start of a failover, and that an automatic one waited for the threshold."""
        incident = m.incident
        assert incident is not None
        beside = self._seen_writing(m, {primary}, -1.0)
        is_adoption = len(beside) == 1 and self._is_on_later_timeline(m, beside[0])
        if beside and not is_adoption:
            self.fail(f"{d.name} begins a failover, and has seen {beside} take writes")
        for report in m.view.nodes.values():
            facts, server = report.host.facts, report.server
            frozen = server is not None and server.primary_slot_name.startswith(FROZEN_SLOT)
            # Another daemon's freeze may precede its promotion request (rule 10). A probe from
            # before this daemon's own thaw shows only the freeze that the thaw has ended.
            attached_at = self.attached_at.get((d.name, report.name), -9.0) + d.clock_offset
            is_ours = report.name in m.saved or report.began_at <= attached_at
            if frozen and server is not None and server.in_recovery and not is_ours:
                self.fail(
                    f"{d.name} begins a failover, and has seen {report.name} frozen by others"
                )
            if facts is not None and facts.epoch >= incident.epoch:
                self.fail(f"{d.name} takes epoch {incident.epoch}, which {report.name} has seen")
        if incident.trigger != "automatic" or incident.diagnosis not in NEED_THRESHOLD:
            return
        if is_adoption and incident.diagnosis in ("crashed", "stopped"):
            return  # That fence only verifies that the server is down (rule 37).
        known, waits = self.of.setdefault(d.name, ProbeCounts()), d.policy.threshold_s
        # The fence's own probe takes the place of the last round.
        is_early = incident.diagnosis == "unreachable" and m.memory.promise is not None
        if known.silent_rounds < d.policy.failures - is_early and known.stopped_rounds < 2:
            self.fail(f"{d.name} begins after {known.silent_rounds} failed rounds of {primary}")
        if self.world.now - known.heard_at < waits - 0.01:
            passed = self.world.now - known.heard_at
            self.fail(f"{d.name} begins {passed:.2f} s after {primary} has answered")

    @staticmethod
    def _is_on_later_timeline(m: Machine, node: NodeName) -> bool:
        server = m.view.server(node)
        return server is not None and server.timeline > m.memory.timeline

    def asks(self, d: Daemon, effect: Effect) -> None:
        m = d.machine
        wrong = effect_violation(m, effect, d.monotonic())
        if wrong is not None:
            self.fail(f"{d.name}: {wrong}")
        if isinstance(effect, Unguard | Unfence):
            beside = self._seen_writing(m, {effect.node, *({m.memory.primary} - {None})}, -1.0)
            if beside:
                self.fail(f"{d.name} gives {effect.node} back, and has seen {beside} take writes")
        if not isinstance(effect, Promote):
            return
        proof, candidate = effect.proof, effect.candidate
        beside = self._seen_writing(m, {candidate, *m.promotion_requested}, proof.proved_at)
        if beside:
            self.fail(f"{d.name} asks {candidate} to promote, and has seen {beside} take writes")

    def _seen_writing(self, m: Machine, but: set[NodeName], since: float) -> list[NodeName]:
        return [
            r.name
            for r in m.view.nodes.values()
            if r.name not in but
            and r.writable
            and r.server is not None
            and r.server.seen_at > since
            and r.server.system_identifier == m.memory.system_identifier
        ]

    def stops(self, d: Daemon, server: Server) -> None:
        """Check that a primary diagnosed as dead is not stopped if it was restarted since.

        The exception is a node that was already fenced in this incident. If a person removes its
        guard after the last probe, fencing it again is correct.
        """
        state = d.machine.state
        if not isinstance(state, Fencing) or state.attempt or d.machine.promotion_requested:
            return
        if server.by_hand and (d.name, d.machine.epoch) in self.proved:
            return
        laid = self.world.now if server.marker is None else server.marker[2]
        dead = state.incident.diagnosis in ("crashed", "stopped")
        if dead and server.postmaster and server.started_at < laid and not server.stopped:
            self.fail(f"{d.name} stops {server.name}, which was started again")

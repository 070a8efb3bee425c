"""Compares what a promotion really lost with the reported loss and with the guarantees."""

from collections.abc import Callable
from dataclasses import replace

from failoverd.core.facts.evidence import ProofKind, WalLoss
from failoverd.core.facts.loss_statement import NOT_KNOWN
from failoverd.core.facts.values import NodeName
from failoverd.core.failover.acceptable_loss import ACKNOWLEDGED_ARE_SAFE
from failoverd.core.reporting.step_incident import loss_of
from failoverd.core.state.events import DeadlinePassed, Observed
from failoverd.core.state.hold import HoldPhase
from failoverd.core.state.jobs import Job
from failoverd.core.state.machine import Machine
from failoverd.core.state.states import Confirming
from failoverd.daemon.journaled_machine import StepDone
from tests.sim.model.daemon import Daemon
from tests.sim.model.postgres import RECORD_BYTES, Server
from tests.sim.model.world import Acknowledged, World

SIDE_BY_SIDE = 2
"""The number of multi-host applications. Each redirect target adds one more."""
NO_COMMITS = 2
"""WAL records in a loss that are not commits: a timeline's first record and a checkpoint."""
WELL = ("healthy", "read_only", "sync_blocked")


class Losses:
    def __init__(self, world: World, fail: Callable[[str], None]) -> None:
        self.world = world
        self.fail = fail
        self.whole: dict[NodeName, bool] = {}
        """For each candidate, whether it had all the WAL on the old primary's disk."""
        self.lost: dict[NodeName, tuple[int, list[int]]] = {}
        """For each candidate, the bytes and the acknowledged commits that its promotion lost."""
        self.unreadable_at: dict[NodeName, float] = {}
        self.missing: dict[NodeName, list[Acknowledged]] = {}
        """For each candidate, what it lacks by the clients' records, which no restore affects."""
        self.stated: list[WalLoss] = []

    def promoted(self, left: Server, server: Server) -> None:
        self.lost[server.name] = self._lost(left, server)
        self.whole[server.name] = left.wal == server.wal[: len(left.wal)]
        held = set(server.wal)
        if not left.recovery and left.life > self.world.restored_in_life.get(left.name, left.life):
            held |= self.world.erased  # It ran on after its restore, which is what lost them.
        self.missing[server.name] = [
            commit
            for commit in self.world.acknowledged
            if commit.node == left.name and commit.at >= left.promoted_at
            if commit.number not in held
        ]

    def _check_proof(self, candidate: NodeName, loss: WalLoss) -> None:
        """Check that a loss which is stated as proven covers every acknowledged commit."""
        missing = [
            c.number for c in self.missing[candidate] if not (loss.synchronous_only and c.is_local)
        ]
        if loss.proven and loss.lost_bytes < len(missing) * RECORD_BYTES:
            self.fail(f"{candidate}: '{loss.sentence}' is proven, and commits {missing} are lost")

    def _lost(self, old: Server, new: Server) -> tuple[int, list[int]]:
        same = 0
        for a, b in zip(old.wal, new.wal, strict=False):
            if a != b:
                break
            same += 1
        lost = {one for one in old.wal[same:] if one > 0}
        acknowledged = [a.number for a in self.world.acknowledged if a.number in lost]
        return len(lost) * RECORD_BYTES, acknowledged

    def said(self, d: Daemon, before: Machine, after: Machine) -> None:
        """Check the reported loss against the real one."""
        assert isinstance(before.state, Confirming)
        candidate = before.state.candidate
        loss = loss_of(before, after)
        if loss is None or candidate not in self.lost:
            return
        lost, acknowledged = self.lost[candidate]
        self.stated.append(loss)
        self._check_proof(candidate, loss)
        if before.memory.primary == self.world.given_up_history and not loss.proven:
            return  # No figure covers the restored history. invariants/restores.py checks the rest.
        self._check_salvaged(d, before, lost)
        if loss.unverified and self.world.erased:
            return
        if loss.unverified:
            loss = replace(loss, proven=True)  # Without a restore, its figure must be right.
        is_unknown = loss.least_bytes is None and loss.sentence.startswith(NOT_KNOWN)
        is_guaranteed = loss.sentence.startswith(ACKNOWLEDGED_ARE_SAFE)
        if before.state.loss.synchronous_only or is_unknown or is_guaranteed:
            return
        is_accepted = before.incident and before.incident.accept_loss_bytes is not None
        has_rate = before.memory.peak_wal_rate > 0 and before.memory.primary_lsn_at is not None
        has_estimate = has_rate or before.state.loss.lost_bytes != loss.least_bytes
        if loss.least_bytes is not None and (is_accepted or not has_estimate):
            # Only the lower bound is claimed, and no estimate has decided.
            if loss.least_bytes > lost + NO_COMMITS * RECORD_BYTES:
                self.fail(f"{candidate}: at least {loss.least_bytes} bytes are claimed, of {lost}")
            return
        if loss.least_bytes is not None:
            # The estimate is not shown, but the decision rested on it, so it must still hold.
            loss = replace(loss, lost_bytes=before.state.loss.lost_bytes)
        if loss.nothing and not self.whole[candidate]:
            self.fail(f"{candidate}: nothing is said to be missing, and the last record is")
        if loss.nothing and lost:
            self.fail(f"{candidate}: nothing is said to be lost, and {lost} bytes are")
        if loss.proven and loss.lost_bytes > lost + NO_COMMITS * RECORD_BYTES:
            self.fail(f"{candidate}: {loss.lost_bytes} bytes are said to be exact, of {lost}")
        # An estimate uses the peak rate, which each application can exceed by one commit.
        burst = 0 if loss.proven else RECORD_BYTES * (SIDE_BY_SIDE + len(self.world.targets))
        if loss.lost_bytes + burst < lost:
            self.fail(f"{candidate}: {loss.lost_bytes} bytes are said to be lost, and {lost} are")
        self._check_limit(d, before, loss, acknowledged)

    def _check_limit(
        self, d: Daemon, before: Machine, loss: WalLoss, acknowledged: list[int]
    ) -> None:
        assert isinstance(before.state, Confirming)
        candidate, incident = before.state.candidate, before.incident
        accepted = incident is not None and incident.accept_loss_bytes is not None
        # Writes after the last probe are limited separately: by max_unseen_writes, or by the check
        # that precedes a power-off.
        judged_apart = (
            d.policy.max_unseen_writes_s or before.state.proof.kind is ProofKind.POWERED_OFF
        )
        is_limited = not accepted and (loss.proven or not judged_apart)
        # The limit does not apply under the guarantee, which an unverified loss does not mention.
        guarantee = before.memory.promise
        if loss.unverified and guarantee is not None and guarantee.kept is not None:
            commits = [c for c in self.world.acknowledged if c.number in acknowledged]
            acknowledged = [commit.number for commit in commits if commit.synchronous]
            is_limited = is_limited and bool(acknowledged)
        # A commit that opted out of synchronous replication must be reported, as checked above,
        # but does not count toward the limit. Nor do the commits that were still waiting beside it.
        opted_out = {c.number for c in self.world.acknowledged if c.is_local and c.setting}
        covered = [number for number in acknowledged if number not in opted_out]
        limited_bytes = loss.lost_bytes if covered == acknowledged else len(covered) * RECORD_BYTES
        if limited_bytes > d.policy.max_data_loss_bytes and is_limited:
            self.fail(f"{candidate}: {loss.sentence}; that is more than max_data_loss")
        well = incident is not None and incident.diagnosis in WELL and not accepted
        if acknowledged and well and before.state.proof.kind is ProofKind.STOPPED:
            self.fail(f"{candidate}: it was well, and was given up at the loss of {acknowledged}")
        if covered and d.policy.max_data_loss_bytes == 0 and not accepted:
            self.fail(f"{candidate}: commits are lost, and max_data_loss is 0: {covered}")

    def _check_salvaged(self, d: Daemon, m: Machine, lost_bytes: int) -> None:
        """Check that no WAL is lost that the old primary's host could have supplied (rule 26)."""
        assert isinstance(m.state, Confirming)
        name, ladder = m.state.proof.node, m.state.proof.kind is not ProofKind.STOPPED
        if not (lost_bytes and ladder and d.policy.salvage):
            return
        since = m.state.proof.proved_at - d.clock_offset - 3.0
        was_readable = self.unreadable_at.get(name, -99.0) < since
        was_writable = self.unreadable_at.get(m.state.candidate, -99.0) < since
        if was_readable and was_writable and not d.restarts:
            self.fail(f"{lost_bytes} bytes are lost, although the host of {name} answers")

    def sample(self, d: Daemon) -> None:
        """Note which hosts could not take part in a salvage now."""
        world = self.world
        for name, host in world.hosts.items():
            is_hindered = host.refuses_ssh or host.answers_lost or host.slow_acts or world.slow
            is_unusable = host.wal_unreadable or (host.disk_full and host.server.recovery)
            if is_hindered or is_unusable or not (host.runs and world.both_ways(d.name, name)):
                self.unreadable_at[name] = world.now

    def check_unseen_writes(self, d: Daemon, m: Machine, seen_at: float) -> None:
        """Check the time spanned by the lost commits that came after the last contact."""
        assert isinstance(m.state, Confirming)
        limit_s, incident = d.policy.max_unseen_writes_s, m.incident
        accepted = incident is not None and incident.accept_loss_bytes is not None
        if limit_s is None or accepted or m.state.loss.proven:
            return
        if m.state.proof.kind is ProofKind.POWERED_OFF:
            limit_s += 3.0  # The `stop` method times out first, which is not counted in advance.
        _, lost = self.lost.get(m.state.candidate, (0, []))
        times = [c.at for c in self.world.acknowledged if c.at > seen_at and c.number in lost]
        if times and times[-1] - times[0] > limit_s:
            self.fail(f"{times[-1] - times[0]:.1f} s of unseen writes are lost, of {limit_s} s")

    def rejoins_early(self, d: Daemon, due: StepDone, *, is_excused: bool) -> None:
        """Check that a node skips `rejoin_delay` only if the primary has what it acknowledged.

        As in rule 5, a session that has opted out of synchronous replication is not covered.
        """
        world, primary = self.world, due.after.memory.primary
        if is_excused or primary is None or not isinstance(due.event, Observed | DeadlinePassed):
            return
        if due.before.hold is not None and due.before.hold.phase is HoldPhase.STARTING:
            return  # `adopt` ordered these copies, which waited for the adopted node to start.
        for node, job in due.after.jobs.items():
            before = due.before.jobs.get(node)
            if job.job is not Job.REJOINING or before is None or before.job is not Job.QUARANTINED:
                continue
            if before.rejoin_at is not None and before.rejoin_at <= world.now + d.clock_offset:
                continue
            diverged = set(world.server(node).wal) - {*world.server(primary).wal, *world.erased}
            commits = (c for c in world.acknowledged if c.number in diverged)
            if lost := [c.number for c in commits if not (c.is_local and c.setting)]:
                self.fail(f"{node} rejoins at once, and {primary} lacks its commits {lost}")

    def promises_kept(self, d: Daemon, m: Machine, server: Server) -> None:
        promise = m.memory.promise
        if promise is None or promise.void or (m.incident and m.incident.overrule_synchronous):
            return
        names = {promise.standby_names, "" if promise.kept is None else promise.kept.standby_names}
        held = {*server.wal, *self.world.erased}
        for commit in self.world.acknowledged:
            seen = commit.setting in names and commit.at - commit.promised_since > 3.0
            if commit.synchronous and seen and commit.number not in held:
                self.fail(
                    f"{server.name} is confirmed without commit {commit.number}, which"
                    f" {commit.node} acknowledged at {commit.at:.2f} s under {commit.setting}"
                )

"""When the dead-man switch proves a fence (rule 21), with scripted nodes and a simulated clock."""

import math
from dataclasses import dataclass, field, replace

import pytest

from failoverd.core.facts.cluster import Outcome
from failoverd.core.facts.dead_man import (
    EXPIRY_MARGIN_S,
    LONGEST_WITNESS_GRANT_S,
    SHORT_GRANT_S,
    SHORT_MARGIN_S,
    TAKE_HOLD_EVERY_S,
    Arming,
    Phase,
    Renewals,
    after_sized_request,
)
from failoverd.core.facts.evidence import CommandRun, ProofKind
from failoverd.core.facts.values import Epoch, Instant
from failoverd.core.policy import StepLimits
from failoverd.core.state.effects import Fence, StopMode
from failoverd.effects.attempt import ROLE, Attempt
from failoverd.effects.context import EffectContext
from failoverd.effects.dead_man_proof import IS_DETACHED, dead_man_expired
from failoverd.effects.fence_evidence import AfterNoProof, Alive, NoProof
from failoverd.transport.host import HostAnswer
from failoverd.transport.postgres import SqlAnswer
from tests.support.builders import PG1, PG2, PG3, look, watching
from tests.support.dead_man import LIFE, READING
from tests.support.virtual_time import BEGAN, run_in_virtual_time, virtual_now

FENCE = Fence(PG1, StopMode.IMMEDIATE, Epoch(2))
LEASE = Arming(
    PG1, frozenset({PG2}), 5.0, Epoch(2), Phase.ARMED, 1,
    name="m1", armed_for=LIFE, reading=READING, lease=True,
)  # fmt: skip
GATED = replace(LEASE, marker="m1")
SUPERVISED = replace(GATED, supervised=True)
RENEWED = Renewals(Instant(BEGAN - 1), "m1", Instant(BEGAN - 1))
LONG_AGO = replace(RENEWED, acknowledged_at=Instant(BEGAN - 45))
AFTER_FREEZE_S = LONGEST_WITNESS_GRANT_S + EXPIRY_MARGIN_S


@dataclass
class World:
    """What the nodes answer, by the number of seconds since the fence began."""

    frozen_from: float = 0.0
    frozen_until: float = math.inf
    marked_until: float = math.inf
    has_hold: bool = False
    witness_answers: bool = True
    primary_answers_from: float = math.inf
    host_answers_from: float = math.inf
    expires_early: bool | None = None
    """Whether the watcher confirms an early expiry. None if its host does not answer that."""
    view: dict[str, str] = field(default_factory=lambda: {"replayed": "true", "marked": "1"})

    @property
    def elapsed_s(self) -> float:
        return virtual_now() - BEGAN


@dataclass(frozen=True, slots=True)
class ScriptedAttempt(Attempt):
    world: World = field(default_factory=World)

    async def select(self, statement, *arguments, **_):
        world, row = self.world, None
        if statement == IS_DETACHED and world.witness_answers:
            assert arguments[::2] == ("failoverd_frozen_2", "failoverd_armed_m1")
            is_frozen = world.frozen_from <= world.elapsed_s < world.frozen_until
            row = {"frozen": is_frozen, "marked": world.elapsed_s < world.marked_until}
            row["held"] = world.has_hold
        elif statement == ROLE and world.elapsed_s >= world.primary_answers_from:
            row = {"in_recovery": False}
        return SqlAnswer(look(Outcome.OK if row else Outcome.TIMED_OUT, virtual_now()), row or {})

    async def call(self, verb, extra, timeout_s, data=None):
        run = CommandRun(self.name, "the logged command has no fixed wording", "", 0.0, 0)
        if verb == "dead_man_marker":
            assert (self.name, extra["arming"]) == (PG2, "m1")
            return HostAnswer(Outcome.OK, 0, {k: (v,) for k, v in self.world.view.items()}, run)
        if verb.startswith("dead_man_") and self.world.expires_early is not None:
            assert self.world.elapsed_s >= self.world.frozen_from
            is_done = verb == "dead_man_status" or self.world.expires_early
            fields = {"boot_id": ("boot",), "uptime": ("100.00",)}
            return HostAnswer(Outcome.OK, 0 if is_done else 1, fields, run)
        if self.world.elapsed_s >= self.world.host_answers_from:
            return HostAnswer(Outcome.OK, 0, {}, run)
        return HostAnswer(Outcome.TIMED_OUT, None, {}, run)


def prove(arming, renewals=RENEWED, frozen_at=(), effect=FENCE, asked=(), **answers):
    """Run the fencing method, and return how many seconds it took.

    `asked` lists the earlier host calls of the same attempt, each as a node and an operation.
    """
    world, machine = World(**answers), watching().machine
    context = EffectContext(
        dict.fromkeys((PG1, PG2)), machine.memory, machine.view, StepLimits(),
        virtual_now, virtual_now, 0.2, arming=arming, renewals=renewals, frozen_at=dict(frozen_at),
    )  # fmt: skip
    attempt = ScriptedAttempt(context, PG1, "no_proof", effect.epoch, world=world)

    async def fence():
        for node, verb in asked:
            await attempt.at(node).ask(verb, 1.0)
        return await dead_man_expired(effect, attempt)

    proof = run_in_virtual_time(fence())
    assert (proof.kind, proof.node) == (ProofKind.DEAD_MAN_EXPIRED, PG1)
    return pytest.approx(proof.proved_at - BEGAN, abs=0.11)


def failure(*arguments, **options):
    with pytest.raises(NoProof) as failed:
        prove(*arguments, **options)
    return failed.value.goes, str(failed.value)


def test_proof_waits_for_the_last_renewal_and_for_the_last_grant_of_a_witness():
    assert prove(LEASE) == 8
    assert prove(LEASE, frozen_from=4) == 4 + AFTER_FREEZE_S


SIZED = replace(SUPERVISED, is_sized=True)
SHORT = after_sized_request(
    Renewals(held_by={PG2: Instant(BEGAN - 60)}), Instant(BEGAN - 3), SHORT_GRANT_S
)


def test_witness_that_still_has_its_hold_has_granted_nothing():
    assert prove(SIZED, SHORT, has_hold=True) == SHORT_GRANT_S + SHORT_MARGIN_S - 3
    assert prove(SIZED, SHORT, has_hold=False) == AFTER_FREEZE_S


def test_hold_counts_only_for_a_watcher_that_takes_it_and_from_its_creation():
    assert prove(SUPERVISED, SHORT, has_hold=True) == AFTER_FREEZE_S
    assert prove(SIZED, replace(SHORT, held_by={}), has_hold=True) == AFTER_FREEZE_S
    recent = replace(SHORT, held_by={PG2: Instant(BEGAN - 4)})
    assert prove(SIZED, recent, has_hold=True) == TAKE_HOLD_EVERY_S - 4 + AFTER_FREEZE_S


def test_earlier_daemon_may_have_created_the_hold_late():
    inherited = replace(SIZED, inherited_at=Instant(BEGAN - 10))
    assert prove(inherited, SHORT, has_hold=True) == AFTER_FREEZE_S


def test_short_renewal_does_not_shorten_an_earlier_one():
    long = after_sized_request(SHORT, Instant(BEGAN - 10), 22.0)
    renewals = after_sized_request(long, Instant(BEGAN - 1), SHORT_GRANT_S)
    assert prove(SIZED, renewals, has_hold=True) == 12 + EXPIRY_MARGIN_S


def test_host_that_answers_ends_the_lease_early_once_the_witness_is_frozen():
    stop_failed = {"asked": [(PG1, "stop")], "host_answers_from": 0}
    assert prove(LEASE, expires_early=True, frozen_from=1, **stop_failed) == 1
    assert prove(LEASE, expires_early=False, **stop_failed) == 8
    with pytest.raises(Alive):
        prove(LEASE, expires_early=True, primary_answers_from=0, **stop_failed)


def test_only_a_freeze_of_this_failover_shortens_the_wait():
    renewals = replace(RENEWED, sent_at=Instant(BEGAN - 20))
    assert prove(LEASE, renewals, {(PG2, Epoch(2)): BEGAN - 3}) == AFTER_FREEZE_S - 3
    assert prove(LEASE, renewals, {(PG2, Epoch(1)): BEGAN - 3}) == AFTER_FREEZE_S


def test_inherited_switch_counts_as_renewed_at_the_takeover():
    inherited = replace(SUPERVISED, phase=Phase.INHERITED, name="", reading=None)
    assert prove(replace(inherited, inherited_at=Instant(BEGAN - 2)), Renewals()) == 7


@pytest.mark.parametrize(
    "arming",
    [
        None,
        replace(LEASE, node=PG2),
        *(replace(LEASE, phase=phase) for phase in (Phase.ASKED, Phase.LOST, Phase.DISARMING)),
    ],
)
def test_switch_that_is_not_journaled_as_armed_proves_nothing(arming):
    assert failure(arming) == (AfterNoProof.VOID, "the node's dead-man switch was not armed")


@pytest.mark.parametrize(
    "life", [replace(LIFE, boot_id="another"), replace(LIFE, postmaster_started="1700000500")]
)
def test_only_a_supervised_switch_proves_a_fence_after_a_reboot_or_restart(life):
    goes, why = failure(replace(GATED, armed_for=life))
    assert (goes, "restarted after its dead-man" in why) == (AfterNoProof.VOID, True)
    assert prove(replace(SUPERVISED, armed_for=life)) == 8


@pytest.mark.parametrize(
    ("answers", "problem"),
    [
        ({"witness_answers": False}, "pg2 is not responding"),
        ({"frozen_from": math.inf}, "pg2 is not disconnected"),
        ({"frozen_until": 6}, "so it may have kept the old primary running"),
    ],
)
def test_no_proof_unless_every_witness_is_frozen_at_the_start_and_the_end(answers, problem):
    goes, why = failure(SUPERVISED, **answers)
    assert (goes, problem in why) == (AfterNoProof.ON, True)


def test_no_proof_if_a_witness_was_removed_from_the_configuration():
    _, why = failure(replace(LEASE, standbys=frozenset({PG2, PG3})))
    assert "pg3 is no longer in the configuration" in why


@pytest.mark.parametrize("marked_until", [0, 6])
def test_frozen_witness_without_the_marker_voids_the_switch(marked_until):
    goes, why = failure(SUPERVISED, marked_until=marked_until)
    assert (goes, "had been disarmed" in why) == (AfterNoProof.VOID, True)


@pytest.mark.parametrize("renewals", [LONG_AGO, replace(RENEWED, unwatched_since=Instant(BEGAN))])
def test_watcher_that_was_not_seen_lately_needs_supervision_or_its_view(renewals):
    goes, why = failure(LEASE, renewals)
    assert (goes, "not been seen running" in why) == (AfterNoProof.VOID, True)
    assert prove(GATED, renewals) == 8
    assert prove(SUPERVISED, renewals, view={}) == 8


@pytest.mark.parametrize(
    ("replayed", "marked", "problem"),
    [("true", "0", "had been disarmed"), ("false", "1", "still replaying")],
)
def test_view_counts_only_if_present_after_all_wal_is_replayed(replayed, marked, problem):
    _, why = failure(GATED, LONG_AGO, view={"replayed": replayed, "marked": marked})
    assert problem in why


def test_wait_ends_if_the_primary_or_its_host_responds_again():
    with pytest.raises(Alive):
        prove(LEASE, primary_answers_from=3)
    assert "host is responding again" in failure(LEASE, host_answers_from=3)[1]


def test_responding_host_does_not_end_the_wait_if_it_has_answered_the_stop():
    assert prove(LEASE, asked=[(PG1, "stop")], host_answers_from=0) == prove(LEASE).expected


@pytest.mark.parametrize(
    ("call", "answers_from"), [((PG1, "stop"), 3), ((PG1, "status"), 0), ((PG2, "stop"), 0)]
)
def test_responding_host_ends_the_wait_unless_it_has_answered_the_stop(call, answers_from):
    _, why = failure(LEASE, asked=[call], host_answers_from=answers_from)
    assert "host is responding again" in why


def test_primary_that_outlives_its_lease_is_not_fenced():
    _, why = failure(LEASE, effect=replace(FENCE, mode=StopMode.FAST), primary_answers_from=0)
    assert "a primary is still responding" in why

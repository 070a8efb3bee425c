"""The salvage result is checked against the loss limit before any promotion."""

from dataclasses import replace

import pytest

from failoverd.core.facts.cluster import Outcome
from failoverd.core.facts.evidence import Frozen, ProofKind, WalEnd, WalLoss
from failoverd.core.facts.values import Lsn, Timeline
from failoverd.core.failover.fence_proof import fence_again
from failoverd.core.failover.salvage import ATTEMPTS, source_of
from failoverd.core.reporting.step_incident import election_of_step
from failoverd.core.state.effects import Fence, Freeze, Salvage, Thaw, Unfence
from failoverd.core.state.events import OperatorUnfences
from failoverd.core.state.results import (
    EffectFailed,
    Fenced,
    FrozenAt,
    NotConfigured,
    NotSalvaged,
    Salvaged,
    Thawed,
)
from failoverd.core.state.states import (
    Blocked,
    BlockReason,
    Fencing,
    Promoting,
    Reverting,
    Salvaging,
)
from failoverd.effects.fence import _wal_arguments
from failoverd.effects.wal_on_disk import WalOnDisk
from tests.support.builders import (
    HERE,
    PAIR,
    PAIR_WITHOUT_RESTARTS,
    PG1,
    PG2,
    PG3,
    TRIO,
    WORDS,
    Daemon,
    cut_off,
    dead,
    gone,
    healthy,
    proof,
    sender,
    streaming,
    watching,
)
from tests.support.fake_targets import world
from tests.support.salvage import (
    CUT_OFF,
    END,
    FAR,
    MEGABYTE,
    NO_LOSS,
    UNREADABLE,
    WHOLE,
    behind,
    replied,
    salvaging,
    unreachable,
)


@pytest.mark.parametrize("policy", [PAIR, NO_LOSS])
def test_lagging_standby_does_not_block_fencing_if_salvage_is_possible(policy):
    daemon = behind(policy)
    assert isinstance(daemon.state, Fencing)
    fence = daemon.asked(Fence)[0]
    assert fence.wal_from == Lsn(FAR)


@pytest.mark.parametrize("without", [{"salvage": False}, {"disk_first": False}])
def test_lagging_standby_blocks_fencing_if_salvage_is_unavailable(without):
    daemon = behind(replace(PAIR_WITHOUT_RESTARTS, **without))
    assert isinstance(daemon.state, Blocked)
    assert daemon.state.reason is BlockReason.NO_CANDIDATE


def test_salvage_is_not_counted_on_if_primary_host_is_unreachable():
    daemon = Daemon(PAIR)
    for _ in range(3):
        daemon.sees(healthy(), streaming(lag=50 * MEGABYTE))
    for _ in range(6):
        daemon.sees(unreachable, cut_off(lag=50 * MEGABYTE))
    assert not isinstance(daemon.state, (Fencing, Salvaging))


def test_salvage_reads_old_primary_from_candidates_position():
    daemon = salvaging()
    assert daemon.asked(Salvage)[0] == Salvage(
        PG1, PG2, source=PG1, position=Lsn(FAR), timeline=Timeline(1), epoch=daemon.machine.epoch
    )


def test_salvage_reuses_wal_end_read_by_fence():
    daemon = behind()
    fence_proof = replace(proof(daemon.at, epoch=daemon.machine.epoch), wal_end=END)
    daemon.answered(Fence, Fenced(fence_proof)).froze({PG2: FAR})
    assert daemon.asked(Salvage)[0].known_end == END
    assert daemon.state.loss == WalLoss(
        50 * MEGABYTE, True, f"50 MB of WAL are lost: the old primary's WAL ends at {END.end}"
    )


def test_repeated_fence_reads_wal_end_again():
    daemon = salvaging()
    again = fence_again(daemon.state.proof.node, daemon.machine, PAIR, "its proof is too old")
    assert again.wal_from == Lsn(FAR)


def test_salvage_falls_back_to_most_advanced_other_standby():
    policy = replace(TRIO, max_data_loss_bytes=1 << 40)
    policy = replace(policy, nodes={**policy.nodes, PG2: replace(policy.nodes[PG2], never=True)})
    daemon = salvaging(policy, kind=ProofKind.POWERED_OFF)
    assert daemon.state.candidate == PG3
    assert daemon.asked(Salvage)[0].source == PG2
    end = replace(END, end=Lsn(FAR))
    daemon.answered(Salvage, Salvaged(WalLoss(0, True, "nothing"), WORDS, end))
    assert isinstance(daemon.state, Promoting)
    # The loss relative to the primary is still an estimate, from the salvaged position.
    assert not daemon.state.loss.proven
    assert 50 * MEGABYTE <= daemon.state.loss.lost_bytes < 51 * MEGABYTE
    assert daemon.state.position == Lsn(HERE - 100 * MEGABYTE), (
        "salvage does not move the receive LSN"
    )


@pytest.mark.parametrize("kind", ProofKind)
def test_old_primary_is_the_source_after_any_proof_if_its_host_answers(kind):
    daemon = behind().fenced(kind=kind).sees(dead(), cut_off(lag=50 * MEGABYTE), after=0.1)
    assert daemon.froze({PG2: FAR}).asked(Salvage)[0].source == PG1
    assert isinstance(daemon.answered(Salvage, WHOLE).state, Promoting)


@pytest.mark.parametrize("kind", [ProofKind.DEAD_MAN_EXPIRED, ProofKind.VOUCHED])
def test_old_primary_is_no_source_if_its_host_is_silent_or_holds_another_cluster(kind):
    def replaced(name, at):
        report = dead()(name, at)
        facts = replace(report.host.facts, system_identifier="1")
        return replace(report, host=replace(report.host, facts=facts))

    for old in (unreachable, replaced):
        daemon = behind(lag=0).fenced(kind=kind).sees(old, cut_off(), after=0.1)
        assert daemon.froze({PG2: HERE}).asked(Salvage)[0].source is None


def test_salvage_has_no_source_without_disk_or_other_standby():
    daemon = salvaging(replace(PAIR, max_data_loss_bytes=1 << 40), kind=ProofKind.POWERED_OFF)
    assert daemon.asked(Salvage)[0].source is None


@pytest.mark.parametrize("policy", [PAIR, NO_LOSS])
def test_complete_salvage_promotes_without_loss(policy):
    daemon = salvaging(policy).answered(Salvage, WHOLE)
    assert isinstance(daemon.state, Promoting)
    assert (daemon.state.loss.lost_bytes, daemon.state.loss.proven) == (0, True)
    assert daemon.state.position == Lsn(FAR)
    assert daemon.state.end == END


@pytest.mark.parametrize(
    "answer", [CUT_OFF, UNREADABLE, NotConfigured(WORDS), EffectFailed("timed_out", WORDS)]
)
@pytest.mark.parametrize("policy", [PAIR, NO_LOSS])
def test_failed_salvage_with_excessive_loss_reverts(policy, answer):
    daemon = salvaging(policy)
    while isinstance(daemon.state, Salvaging):
        daemon.answered(Salvage, answer)
    assert isinstance(daemon.state, Reverting)
    assert daemon.state.then is BlockReason.LOSS_TOO_LARGE
    assert daemon.state.restart


def test_zero_loss_limit_requires_proof_even_without_observed_lag():
    daemon = salvaging(NO_LOSS, lag=0).answered(Salvage, UNREADABLE)
    assert isinstance(daemon.state, Reverting)
    assert daemon.state.then is BlockReason.LOSS_TOO_LARGE


def test_interrupted_salvage_is_retried_a_limited_number_of_times():
    daemon = salvaging()
    for _ in range(ATTEMPTS):
        assert isinstance(daemon.state, Salvaging)
        daemon.answered(Salvage, CUT_OFF)
    assert isinstance(daemon.state, Reverting)


def test_salvage_succeeding_on_retry_promotes_without_loss():
    daemon = salvaging().answered(Salvage, CUT_OFF).answered(Salvage, WHOLE)
    assert isinstance(daemon.state, Promoting)
    assert daemon.state.loss.lost_bytes == 0


def test_failed_salvage_reports_exact_loss_if_wal_end_is_known():
    few = replace(END, end=Lsn(HERE + 4096))
    daemon = salvaging(lag=4096).answered(Salvage, NotSalvaged(WORDS, few))
    assert isinstance(daemon.state, Promoting)
    assert (daemon.state.loss.lost_bytes, daemon.state.loss.proven) == (8192, True)


def test_failed_salvage_reports_estimate_if_wal_end_is_unknown():
    daemon = salvaging(lag=4096).answered(Salvage, UNREADABLE)
    assert isinstance(daemon.state, Promoting)
    assert not daemon.state.loss.proven
    assert daemon.state.loss.sentence.startswith("an estimated")


def test_accepted_loss_allows_promotion_after_failed_salvage():
    daemon = salvaging()
    incident = replace(daemon.machine.incident, accept_loss_bytes=1 << 30)
    daemon.machine = replace(daemon.machine, incident=incident)
    daemon.answered(Salvage, UNREADABLE)
    assert isinstance(daemon.state, Promoting)


def test_missing_synchronous_quorum_requires_successful_salvage():
    daemon = watching(TRIO, primary=healthy(sync="ANY 1 (pg2, pg3)"))
    for _ in range(2):
        daemon.sees(dead(), cut_off(), gone(), after=0.21)
    assert isinstance(daemon.state, Fencing)
    daemon.fenced().froze({PG2: HERE})
    unproven = replace(daemon, machine=daemon.machine).answered(Salvage, UNREADABLE)
    assert isinstance(unproven.state, Reverting)
    assert isinstance(daemon.answered(Salvage, WHOLE).state, Promoting)


def test_small_known_loss_reverts_without_synchronous_quorum():
    """A loss within max_data_loss may still contain an acknowledged commit."""
    daemon = watching(TRIO, primary=healthy(sync="ANY 1 (pg2, pg3)"))
    for _ in range(2):
        daemon.sees(dead(), cut_off(), gone(), after=0.21)
    few = replace(END, end=Lsn(HERE + 4096))
    daemon.fenced().froze({PG2: HERE}).answered(Salvage, NotSalvaged(WORDS, few))
    assert isinstance(daemon.state, Reverting)


@pytest.mark.parametrize("result", [UNREADABLE, NotSalvaged(WORDS, replace(END, end=Lsn(HERE)))])
def test_commit_held_only_by_priority_never_standby_is_not_discarded(result):
    """pg3 alone has an acknowledged commit, and salvage cannot copy it to pg2."""
    nodes = {**TRIO.nodes, PG3: replace(TRIO.nodes[PG3], never=True)}
    both = (sender(PG2, "quorum"), sender(PG3, "quorum"))
    primary = healthy(sync="ANY 1 (pg2, pg3)", senders=both)
    daemon = watching(replace(TRIO, nodes=nodes), primary=primary)
    for _ in range(2):
        daemon.sees(dead(), cut_off(lag=4096), cut_off(), after=0.21)
    daemon.fenced().froze({PG2: HERE - 4096, PG3: HERE})
    assert isinstance(daemon.state, Salvaging)
    assert not daemon.state.loss.nothing
    for _ in range(2):
        daemon.answered(Salvage, result)
    assert isinstance(daemon.state, Reverting)


def test_unacknowledged_wal_is_reported_as_exact_loss():
    daemon = watching(TRIO, primary=healthy(sync="ANY 1 (pg2, pg3)"))
    for _ in range(2):
        daemon.sees(dead(), cut_off(), cut_off(), after=0.21)
    few = replace(END, end=Lsn(HERE + 4096))
    daemon.fenced().froze({PG2: HERE, PG3: HERE}).answered(Salvage, NotSalvaged(WORDS, few))
    assert isinstance(daemon.state, Promoting)
    assert (daemon.state.loss.lost_bytes, daemon.state.loss.proven) == (4096, True)


def test_salvage_outlasting_proof_is_followed_by_new_fence():
    daemon = salvaging()
    daemon.at += 40
    daemon.answered(Salvage, WHOLE)
    assert isinstance(daemon.state, Fencing)


def test_salvage_is_repeated_after_daemon_restart():
    daemon = salvaging()
    daemon.restarted()
    daemon.sees(dead(), cut_off(lag=50 * MEGABYTE))
    daemon.fenced()
    freeze = daemon.asked(Freeze)[0]
    frozen = Frozen(PG2, Lsn(FAR), Timeline(0), freeze.saved)
    daemon.happens(replied(daemon, freeze, FrozenAt(frozen, WORDS)))
    assert isinstance(daemon.state, Salvaging)
    assert daemon.asked(Salvage)[0].position == Lsn(FAR)


def test_standby_with_unknown_position_is_eligible_only_with_salvage():
    def restarted(name, at):
        seen = cut_off(lag=4096)(name, at)
        unknown = replace(seen.server, position_unknown=True)
        return replace(seen, server=unknown, last_server=unknown)

    def crash(policy):
        daemon = watching(policy)
        return daemon.sees(dead(), restarted).sees(dead(), restarted, after=0.21)

    assert isinstance(crash(PAIR).state, Fencing)
    assert isinstance(crash(replace(PAIR_WITHOUT_RESTARTS, salvage=False)).state, Blocked)


def ends_at(lsn):
    return WalEnd(Timeline(1), Lsn(lsn - 100), Lsn(lsn))


@pytest.mark.parametrize("policy", [PAIR, NO_LOSS])
def test_wal_missing_from_old_primarys_disk_counts_as_loss(policy):
    """Files were deleted from pg_wal, so it ends before the primary's last known LSN."""
    daemon = salvaging(policy)
    daemon.answered(Salvage, replace(WHOLE, end=ends_at(FAR)))
    assert isinstance(daemon.state, Reverting)
    assert daemon.state.then is BlockReason.LOSS_TOO_LARGE
    assert "no data" not in daemon.state.why.lower()
    while isinstance(daemon.state, Reverting):
        assert not daemon.asked(Unfence)  # PostgreSQL would start without the missing WAL.
        daemon.answered(Thaw, Thawed(WORDS))
    assert isinstance(daemon.state, Blocked)
    assert "restore the missing files" in daemon.state.advice
    assert daemon.happens(OperatorUnfences("ann", PG1)).asked(Unfence)


def test_partially_written_last_record_is_not_a_loss():
    daemon = salvaging().answered(Salvage, replace(WHOLE, end=ends_at(HERE - 8192)))
    assert isinstance(daemon.state, Promoting)
    assert daemon.state.loss.nothing


def after_a_minute(result, *, accept_loss_bytes=None):
    """Answer the salvage after a minute, when the fence proof has expired."""
    daemon = salvaging()
    incident = replace(daemon.machine.incident, accept_loss_bytes=accept_loss_bytes)
    daemon.machine = replace(daemon.machine, incident=incident)
    return daemon.wakes(60.0).answered(Salvage, result)


def test_salvage_that_times_out_reverts():
    daemon = after_a_minute(NotSalvaged(WORDS, END))
    assert isinstance(daemon.state, Reverting)
    assert daemon.state.then is BlockReason.LOSS_TOO_LARGE


def test_hanging_disk_is_not_read_again_after_new_proof():
    daemon = after_a_minute(UNREADABLE, accept_loss_bytes=1 << 30)
    assert isinstance(daemon.state, Fencing)
    (asked,) = daemon.fenced().wakes(0.0).asked(Salvage)
    assert asked.source is None
    assert isinstance(daemon.answered(Salvage, NotConfigured(WORDS)).state, Promoting)


def test_long_successful_salvage_is_repeated_after_new_proof():
    daemon = after_a_minute(WHOLE)
    assert isinstance(daemon.state, Fencing)
    (asked,) = daemon.fenced().wakes(0.0).asked(Salvage)
    assert asked.source == PG1
    assert isinstance(daemon.answered(Salvage, WHOLE).state, Promoting)


def test_disk_is_read_again_after_its_host_returns():
    daemon = after_a_minute(UNREADABLE, accept_loss_bytes=1 << 30)
    daemon.answered(Fence, EffectFailed("no_proof", WORDS))
    daemon.sees(dead(), cut_off(), after=30.0)
    (freeze,) = daemon.fenced().asked(Freeze)
    daemon.answered(Freeze, FrozenAt(Frozen(PG2, Lsn(FAR), Timeline(0), freeze.saved), WORDS))
    (asked,) = daemon.asked(Salvage)
    assert asked.source == PG1


@pytest.mark.parametrize(("epoch", "start"), [(1, END.last_record), (0, Lsn(FAR))])
def test_second_fence_resumes_reading_wal_within_same_incident(epoch, start):
    (fence,) = after_a_minute(WHOLE).asked(Fence)
    context = world(None)
    context.wal[PG1] = WalOnDisk(epoch, END, 16 * MEGABYTE, 8192)
    assert _wal_arguments(fence, context)["start"] == str(start)


DAMAGED = NotSalvaged(WORDS, damaged_at=Lsn(HERE - MEGABYTE))


def elected_under_guarantee(policy, **proof_options):
    """Return a daemon that has elected pg2, the synchronous standby, after a crash."""
    standbys = [name for name in (PG2, PG3) if name in policy.nodes]
    daemon = watching(policy, primary=healthy(sync="pg2", senders=(sender("pg2"),)))
    for _ in range(2):
        daemon.sees(dead(), *(cut_off() for _ in standbys), after=0.21)
    daemon.fenced(**proof_options).froze(dict.fromkeys(standbys, HERE))
    assert daemon.state.candidate == PG2
    return daemon


def test_damaged_wal_is_salvaged_from_the_point_of_damage():
    daemon = elected_under_guarantee(PAIR).answered(Salvage, DAMAGED)
    assert isinstance(daemon.state, Salvaging)
    assert (daemon.state.source, daemon.state.position) == (PG1, DAMAGED.damaged_at)
    assert isinstance(daemon.answered(Salvage, WHOLE).state, Promoting)


def test_intact_standby_is_preferred_to_one_with_damaged_wal():
    daemon = elected_under_guarantee(TRIO).answered(Salvage, DAMAGED)
    assert (daemon.state.candidate, daemon.state.position) == (PG3, Lsn(HERE))


def test_choice_of_another_standby_during_the_copy_is_recorded():
    daemon = elected_under_guarantee(TRIO)
    before = daemon.machine
    election = election_of_step(before, daemon.answered(Salvage, DAMAGED).machine, TRIO)
    assert election.candidate == PG3


def test_synchronous_standby_is_not_promoted_at_damage_that_cannot_be_repaired():
    daemon = elected_under_guarantee(PAIR).answered(Salvage, DAMAGED)
    assert isinstance(daemon.answered(Salvage, UNREADABLE).state, Reverting)


@pytest.mark.parametrize(("port", "source"), [(Outcome.REFUSED, PG1), (Outcome.TIMED_OUT, None)])
def test_host_that_missed_a_probe_is_salvaged_if_its_kernel_answers(port, source):
    def primary(name, at):
        report = gone()(name, at)
        return replace(report, fresh=replace(report.fresh, outcome=port))

    daemon = watching().sees(primary, cut_off())
    expired = proof(daemon.at, kind=ProofKind.DEAD_MAN_EXPIRED)
    state = Salvaging(expired, PG2, Lsn(HERE), WalLoss(1, False, ""))
    assert source_of(state, daemon.machine, PAIR) == source

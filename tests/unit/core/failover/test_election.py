"""Which standby is elected, and why each of the others is rejected."""

from dataclasses import replace

import pytest

from failoverd.core.diagnosis.observation import observe
from failoverd.core.facts.cluster import ControlState, Outcome, Sender
from failoverd.core.facts.dead_man import MARGIN_BYTES_S
from failoverd.core.facts.evidence import Frozen, ProofKind
from failoverd.core.facts.loss_statement import NOT_KNOWN
from failoverd.core.facts.sync_guarantee import SyncGuarantee
from failoverd.core.facts.values import Lsn, SystemIdentifier, Timeline
from failoverd.core.failover.election import elect
from failoverd.core.failover.election_terms import ElectionTerms
from failoverd.core.failover.loss_estimate import wal_loss
from failoverd.core.policy import NodePolicy
from failoverd.core.readiness.comparison.difference import Comparison
from failoverd.core.readiness.comparison.missing_data import nodes_lacking_data
from failoverd.core.state.events import Observed
from tests.support.builders import (
    HERE,
    HOSTS,
    OWN,
    PG1,
    PG2,
    PG3,
    TRIO,
    cut_off,
    dead,
    gone,
    healthy,
    host,
    look,
    proof,
    sender,
    view,
    watching,
)
from tests.support.sites import OTHER_SITE, sites

MB = 1 << 20
CLEAN = proof(200, control=ControlState.SHUT_DOWN, checkpoint=HERE)


def elected(pg2=None, pg3=None, *, terms=None, memory=None, policy=TRIO):
    remembered = memory or watching(TRIO).machine.memory
    seen = view(dead(), pg2 or cut_off(), pg3 or cut_off(), at=110)
    remembered = observe(remembered, seen, policy)
    return elect(seen, remembered, policy, terms or ElectionTerms(16 * MB))


def promised(names, synchronous=()):
    memory = watching(TRIO).machine.memory
    return replace(memory, promise=SyncGuarantee(names, frozenset(synchronous), in_force=True))


def frozen_at(**positions):
    return {
        node: Frozen(node, Lsn(lsn), Timeline(1), OWN)
        for node, lsn in {PG2: positions.get("pg2"), PG3: positions.get("pg3")}.items()
        if lsn is not None
    }


def test_most_advanced_standby_wins_and_other_gets_reason():
    election = elected(cut_off(lag=500), cut_off(lag=100))
    assert election.candidate == PG3
    assert election.position == Lsn(HERE - 100)
    assert election.refused == {PG2: "is behind pg3"}


def test_tie_is_broken_by_priority_then_name():
    assert elected().candidate == PG2
    preferred = {**TRIO.nodes, PG3: NodePolicy(HOSTS[PG3], priority=200)}
    assert elected(policy=replace(TRIO, nodes=preferred)).candidate == PG3


def test_standby_that_the_other_can_follow_wins_only_with_equal_wal():
    raised, usual = (("max_connections", 200),), (("max_connections", 100),)
    memory = promised("pg2", [PG2])
    election = elected(cut_off(limits=raised), cut_off(limits=usual), memory=memory)
    assert election.candidate == PG3
    assert "pg3 has settings that more standbys can follow" in election.refused[PG2]
    assert elected(cut_off(limits=raised), cut_off(lag=1, limits=usual)).candidate == PG2


@pytest.mark.parametrize(
    ("unfit", "reason"),
    [
        (gone(), "is not responding"),
        (healthy(), "is not a standby"),
        (cut_off(system_identifier=SystemIdentifier("8")), "another cluster"),
        (cut_off(version=150000), "runs PostgreSQL 15, not 16"),
        (cut_off(replay_paused=True), "has paused WAL replay"),
        (cut_off(position_unknown=True), "was restarted"),
        (cut_off(received_lsn=None), "does not report its WAL position"),
        (cut_off(recovery_target=True), "has a recovery target"),
        (cut_off(lag=17 * MB), "max_data_loss"),
    ],
)
def test_ineligible_standby_is_rejected_with_reason(unfit, reason):
    election = elected(unfit, gone())
    assert election.candidate is None
    assert reason in election.refused[PG2]
    assert reason in election.sentence


def test_priority_never_and_explicit_candidate_reject_a_standby():
    never = {**TRIO.nodes, PG2: NodePolicy(HOSTS[PG2], never=True)}
    election = elected(policy=replace(TRIO, nodes=never))
    assert (election.candidate, election.refused[PG2]) == (PG3, "has priority: never")
    wanted = elected(cut_off(lag=0), cut_off(lag=10), terms=ElectionTerms(16 * MB, wanted=PG3))
    assert (wanted.candidate, wanted.refused[PG2]) == (PG3, "is not the requested node (pg3)")


def test_only_frozen_standbys_are_eligible_after_freezing():
    terms = ElectionTerms(16 * MB, frozen=frozen_at(pg3=HERE - 5))
    election = elected(terms=terms)
    assert (election.candidate, election.position) == (PG3, Lsn(HERE - 5))
    assert election.refused[PG2] == "was not disconnected from the old primary"


def test_standby_frozen_on_different_timeline_is_rejected():
    forked = {PG2: Frozen(PG2, Lsn(HERE), Timeline(3), OWN)}
    assert "is on timeline 3" in elected(terms=ElectionTerms(MB, frozen=forked)).refused[PG2]


def test_zero_loss_limit_requires_proof():
    assert elected(terms=ElectionTerms(0)).candidate is None
    beyond = ElectionTerms(0, proof=CLEAN, frozen=frozen_at(pg2=HERE + 1))
    election = elected(terms=beyond)
    assert election.candidate == PG2
    assert election.loss is not None
    assert election.loss.proven


def test_candidate_must_be_strictly_past_shutdown_checkpoint():
    at_it = ElectionTerms(0, proof=CLEAN, frozen=frozen_at(pg2=HERE))
    assert elected(terms=at_it).candidate is None


def test_unknown_loss_requires_operator_acceptance():
    blank = replace(watching(TRIO).machine.memory, primary_lsn=None, primary_lsn_at=None)
    seen = view(gone(), cut_off(), cut_off(), at=110)
    memory = observe(blank, seen, TRIO)
    assert elect(seen, memory, TRIO, ElectionTerms(16 * MB)).candidate is None
    assert elect(seen, memory, TRIO, ElectionTerms(16 * MB, loss_accepted=True)).candidate == PG2


def test_loss_is_observed_lag_plus_estimate_since_last_probe():
    memory = watching(TRIO).sees(healthy(HERE + 1000), cut_off(), cut_off()).machine.memory
    memory = observe(memory, view(gone(), cut_off(), cut_off(), at=110), TRIO)
    loss = wal_loss(Lsn(HERE), memory, None)
    unseen = 110 - memory.primary_lsn_at
    assert loss.lost_bytes == pytest.approx(1000 + 1000 * unseen, rel=0.01)
    assert not loss.proven


def test_loss_from_journaled_position_alone_is_a_lower_bound():
    memory = replace(watching(TRIO).machine.memory, primary_lsn_at=None)
    loss = wal_loss(Lsn(HERE - 1000), memory, None)
    assert (loss.lost_bytes, loss.proven) == (1000, False)
    assert loss.sentence.startswith("at least 1000 bytes of WAL are lost")
    assert wal_loss(Lsn(HERE), memory, None).sentence.startswith(NOT_KNOWN)


def test_partitioned_primary_is_assumed_to_write_until_fenced():
    daemon = watching(TRIO).sees(healthy(HERE + 1000), cut_off(), cut_off())
    for _ in range(4):
        daemon.sees(gone(), cut_off(), cut_off())
    memory = daemon.machine.memory
    fenced_at = daemon.at + 5
    loss = wal_loss(Lsn(HERE), memory, proof(fenced_at, kind=ProofKind.POWERED_OFF))
    unseen = fenced_at - memory.primary_lsn_at
    assert loss.lost_bytes == pytest.approx(1000 + 1000 * unseen, rel=0.01)


def test_loss_estimate_has_a_margin_after_the_dead_man_switch():
    daemon = watching(TRIO).sees(healthy(HERE + 1000), cut_off(), cut_off())
    for _ in range(4):
        daemon.sees(gone(), cut_off(), cut_off())
    memory, fenced_at = daemon.machine.memory, daemon.at + 5
    unseen = fenced_at - memory.primary_lsn_at
    without_switch = wal_loss(Lsn(HERE), memory, proof(fenced_at, kind=ProofKind.POWERED_OFF))
    with_switch = wal_loss(Lsn(HERE), memory, proof(fenced_at, kind=ProofKind.DEAD_MAN_EXPIRED))
    extra_bytes = with_switch.lost_bytes - without_switch.lost_bytes
    assert extra_bytes == pytest.approx(MARGIN_BYTES_S * unseen, rel=0.01)


def test_primary_seen_dead_is_assumed_to_have_written_nothing_since():
    daemon = watching(TRIO).sees(healthy(HERE + 1000), cut_off(), cut_off())
    seen_at = daemon.machine.memory.primary_lsn_at
    for _ in range(4):
        daemon.sees(dead(), cut_off(), cut_off())
    memory = daemon.machine.memory
    loss = wal_loss(Lsn(HERE), memory, proof(daemon.at + 5))
    first_seen_dead = memory.doubt.since
    assert memory.doubt.dead_at == first_seen_dead
    unseen = first_seen_dead - seen_at
    assert loss.lost_bytes == pytest.approx(1000 + 1000 * unseen, rel=0.01)
    # A power-off does not rule out that the server was restarted just before it.
    turned_off = proof(daemon.at + 5, kind=ProofKind.POWERED_OFF)
    unseen = daemon.at + 5 - seen_at
    loss = wal_loss(Lsn(HERE), memory, turned_off)
    assert loss.lost_bytes == pytest.approx(1000 + 1000 * unseen, rel=0.01)


@pytest.mark.parametrize(
    ("names", "pg3", "candidate"),
    [
        ("pg2", cut_off(), PG2),
        ("pg2", gone(), PG2),
        ("pg3", gone(), None),
        ("ANY 1 (pg2, pg3)", cut_off(), PG2),
        ("ANY 1 (pg2, pg3)", gone(), None),
        ("ANY 2 (pg2, pg3)", gone(), PG2),
        ("*", gone(), None),
        ("2 (*)", gone(), PG2),
    ],
)
def test_election_needs_n_minus_k_plus_1_synchronous_standbys(names, pg3, candidate):
    assert elected(cut_off(), pg3, memory=promised(names)).candidate == candidate


def test_candidate_behind_another_synchronous_standby_is_rejected():
    terms = ElectionTerms(16 * MB, wanted=PG3, frozen=frozen_at(pg2=HERE, pg3=HERE - 1))
    election = elected(terms=terms, memory=promised("ANY 1 (pg2, pg3)"))
    assert election.candidate is None
    assert "has more WAL" in election.refused[PG3]
    level = ElectionTerms(16 * MB, wanted=PG3, frozen=frozen_at(pg2=HERE, pg3=HERE))
    election = elected(terms=level, memory=promised("ANY 1 (pg2, pg3)"))
    assert election.candidate == PG3
    assert election.loss is not None
    assert election.loss.proven


def test_loss_that_salvage_may_recover_is_not_reported_as_zero():
    """The standby that is ahead may hold an acknowledged commit that is not salvaged yet."""
    never = {**TRIO.nodes, PG2: NodePolicy(HOSTS[PG2], never=True)}
    terms = ElectionTerms(
        16 * MB, frozen=frozen_at(pg2=HERE, pg3=HERE - 4096), proof=proof(200), curable=True
    )
    policy = replace(TRIO, nodes=never)
    election = elected(terms=terms, memory=promised("ANY 1 (pg2, pg3)"), policy=policy)
    assert election.candidate == PG3
    assert election.loss is not None
    assert not election.loss.proven
    assert election.loss.lost_bytes >= 4096


def suspended(letter="T", fresh=Outcome.TIMED_OUT):
    """Report a standby whose open session works but whose postmaster is stopped or slow."""

    def node(name, at):
        on_host = host(at)
        postmaster = on_host.facts.postmaster_pid
        processes = tuple(
            (pid, letter if pid == postmaster else state) for pid, state in on_host.facts.processes
        )
        facts = replace(on_host.facts, processes=processes)
        no_new_connections = replace(cut_off()(name, at), fresh=look(fresh, at))
        return replace(no_new_connections, host=replace(on_host, facts=facts))

    return node


def test_standby_with_suspended_postmaster_is_rejected():
    election = elected(suspended(), gone())
    assert election.candidate is None
    assert "suspended" in election.refused[PG2]
    assert elected(suspended(), cut_off(lag=100)).candidate == PG3


@pytest.mark.parametrize("slow", [suspended(letter="S"), suspended(fresh=Outcome.OK)])
def test_standby_that_is_only_slow_to_connect_is_elected(slow):
    assert elected(slow, gone()).candidate == PG2


def test_frozen_standby_is_not_rejected_for_suspended_postmaster():
    terms = ElectionTerms(16 * MB, frozen=frozen_at(pg2=HERE))
    assert elected(suspended(), gone(), terms=terms).candidate == PG2


def test_priority_never_standby_counts_towards_synchronous_quorum():
    never = {**TRIO.nodes, PG2: NodePolicy(HOSTS[PG2], never=True)}
    terms = ElectionTerms(16 * MB, frozen=frozen_at(pg2=HERE, pg3=HERE))
    policy = replace(TRIO, nodes=never)
    memory = promised("ANY 1 (pg2, pg3)")
    assert elected(terms=terms, memory=memory, policy=policy).candidate == PG3


def test_clean_shutdown_proof_overrides_synchronous_quorum():
    terms = ElectionTerms(0, proof=CLEAN, frozen=frozen_at(pg2=HERE + 1))
    assert elected(cut_off(), gone(), terms=terms, memory=promised("pg3")).candidate == PG2


def test_star_includes_senders_that_are_not_configured_nodes():
    alone = (Sender("pg_receivewal", "203.0.113.9", "streaming", "sync", Lsn(HERE)),)
    memory = watching(TRIO, primary=healthy(sync="*", senders=alone)).machine.memory
    assert elected(memory=memory).candidate is None


def test_standby_with_other_application_name_is_matched_by_address():
    named = tuple(sender(n, "sync", name="walreceiver" + n[-1]) for n in (PG2, PG3))
    primary = healthy(sync="ANY 1 (walreceiver2, walreceiver3)", senders=named)
    memory = watching(TRIO, primary=primary).machine.memory
    assert elected(memory=memory).candidate == PG2
    assert elected(cut_off(), gone(), memory=memory).candidate is None
    assert memory.primary == PG1


# Tie-breakers, each tested with the earlier criteria equal.


def test_tie_prefers_synchronous_standby():
    preferred = {**TRIO.nodes, PG2: NodePolicy(HOSTS[PG2], priority=200)}
    election = elected(memory=promised("pg3"), policy=replace(TRIO, nodes=preferred))
    assert election.candidate == PG3
    assert election.refused[PG2] == "is also eligible, but pg3 is a synchronous standby"


def test_tie_prefers_standby_with_much_less_wal_to_replay():
    behind = cut_off(replayed_lsn=Lsn(HERE - 40 * MB))
    election = elected(behind)
    assert election.candidate == PG3
    assert election.refused[PG2] == "is also eligible, but pg3 has less WAL to replay"
    assert elected(cut_off(replayed_lsn=Lsn(HERE - 40))).candidate == PG2


def test_primarys_own_application_name_is_excluded_from_quorum():
    memory = replace(promised("ANY 1 (va, vb)"), application_names={PG1: "va", PG2: "vb"})
    assert elected(cut_off(), gone(), memory=memory).candidate == PG2
    unknown = replace(memory, application_names={PG2: "vb"})
    assert (
        "2 of these standbys must respond"
        in elected(cut_off(), gone(), memory=unknown).refused[PG2]
    )


def test_tie_prefers_direct_standby_over_cascading_standby():
    memory = replace(watching(TRIO).machine.memory, upstreams={PG2: PG3})
    election = elected(memory=memory)
    assert election.candidate == PG3
    assert election.refused[PG2] == "is also eligible, but pg3 streamed directly from the primary"
    assert elected(pg3=cut_off(lag=100), memory=memory).candidate == PG2


def test_node_order_does_not_affect_election():
    backwards = dict(reversed(TRIO.nodes.items()))
    assert elected(policy=replace(TRIO, nodes=backwards)).candidate == PG2
    assert elected().refused == {PG3: "is also eligible, but pg2 comes first in alphabetical order"}


def test_delayed_standby_is_elected_only_as_last_resort():
    late = cut_off(apply_delay_ms=3_600_000)
    election = elected(late, cut_off(lag=500))
    assert election.candidate == PG3
    assert election.refused[PG2] == "is a delayed standby (recovery_min_apply_delay)"
    assert elected(late, gone()).candidate == PG2


def test_standby_that_lacks_table_data_is_not_elected():
    daemon = watching(TRIO)
    damaged = Comparison("pg1", (), missing_data="5 MB of t", is_data_compared=True)
    lacking = nodes_lacking_data(frozenset(), {PG2: damaged})
    daemon.happens(Observed(daemon.machine.view, lacking_data=lacking))
    election = elected(cut_off(), cut_off(lag=500), memory=daemon.machine.memory)
    assert election.candidate == PG3
    assert election.refused[PG2] == "lacks table data that the primary has"
    assert elected(cut_off(), gone(), memory=daemon.machine.memory).candidate is None
    assert nodes_lacking_data(lacking, {PG2: Comparison("pg1", ())}) == {PG2}
    assert not nodes_lacking_data(lacking, {PG2: replace(damaged, missing_data="")})


def test_paused_replay_rejects_standby_only_if_settings_are_too_low():
    memory = watching(TRIO).machine.memory
    memory = replace(memory, required=(("max_connections", 200),))
    paused = cut_off(replay_paused=True, limits=(("max_connections", 200),))
    assert elected(paused, gone(), memory=memory).candidate == PG2
    below = cut_off(replay_paused=True, limits=(("max_connections", 100),))
    election = elected(below, gone(), memory=memory)
    assert election.candidate is None
    assert "max_connections is 100 on this standby, but 200 on the primary" in election.refused[PG2]


def test_restarted_standby_is_eligible_once_replay_stops_advancing():
    memory = watching(TRIO).machine.memory
    candidates = []
    for at in (110.0, 111.0, 112.5):
        seen = view(dead(), cut_off(position_unknown=True), gone(), at=at)
        memory = observe(memory, seen, TRIO)
        candidates.append(elect(seen, memory, TRIO, ElectionTerms(16 * MB)).candidate)
    assert candidates == [None, None, PG2]


def test_lowered_guarantee_does_not_excuse_loss_and_is_reported():
    memory = promised("pg3")
    memory = replace(memory, promise=replace(memory.promise, void=True))
    election = elected(cut_off(lag=500), gone(), memory=memory)
    assert election.candidate == PG2
    assert election.loss is not None
    assert not election.loss.proven
    assert "acknowledged commits may be missing" in election.loss.sentence
    assert (
        elected(cut_off(lag=500), gone(), memory=memory, terms=ElectionTerms(0)).candidate is None
    )


def test_candidate_that_failed_in_this_incident_is_rejected():
    election = elected(terms=ElectionTerms(16 * MB, given_up=(PG2,)))
    assert election.candidate == PG3
    assert "already failed to promote" in election.refused[PG2]


@pytest.mark.parametrize(
    ("pg2", "pg3", "candidate"), [(gone(), cut_off(), PG3), (cut_off(), gone(), None)]
)
def test_presumed_strict_primary_needs_only_the_receivers_in_another_site(pg2, pg3, candidate):
    policy = sites(synchronous_strict=True, **OTHER_SITE)
    memory = replace(watching(TRIO).machine.memory, is_presumed=True)
    election = elected(pg2, pg3, memory=memory, policy=policy)
    assert election.candidate == candidate

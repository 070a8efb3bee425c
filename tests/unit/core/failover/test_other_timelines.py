"""A standby on the primary's history merely lags. One that has left it is a last resort."""

from dataclasses import replace

import pytest

from failoverd.core.diagnosis.memory import Replay
from failoverd.core.diagnosis.standby_history import forks_after_promotion
from failoverd.core.facts.cluster import ControlState
from failoverd.core.facts.divergence import Divergence
from failoverd.core.facts.evidence import Frozen, WalEnd, WalLoss
from failoverd.core.facts.keeper import KeptWal
from failoverd.core.facts.loss_statement import NOT_KNOWN
from failoverd.core.facts.sync_guarantee import SyncGuarantee
from failoverd.core.facts.values import Lsn, Timeline
from failoverd.core.failover.election import elect
from failoverd.core.failover.election_terms import ElectionTerms
from failoverd.core.policy import NodePolicy
from failoverd.core.state import effects, results
from failoverd.core.state.effects import Confirm
from failoverd.core.state.events import OperatorFailover, Trigger
from failoverd.core.state.jobs import Job
from failoverd.core.state.states import Blocked, Settling
from tests.support.builders import (
    HERE,
    HOSTS,
    OWN,
    PAIR,
    PAIR_WITHOUT_RESTARTS,
    PG1,
    PG2,
    PG3,
    SYSTEM,
    TRIO,
    WORDS,
    Daemon,
    cut_off,
    dead,
    gone,
    healthy,
    host,
    streaming,
    view,
    watching,
)
from tests.support.failover_stages import CONFIRMED, confirming

MB = 1 << 20
FORK = HERE - 5000
HISTORY = ((Timeline(1), Lsn(FORK)),)
AUTOMATIC = ElectionTerms(16 * MB)
ACCEPTED = ElectionTerms(16 * MB, loss_accepted=True)
KEPT = KeptWal(
    "failoverd_keeper_1", SYSTEM, Timeline(2), Lsn(FORK - MB), Lsn(HERE), Lsn(HERE - 100)
)


def standby(timeline, position, *, history=(), is_old_program=False, **more):
    """Describe a standby without a WAL receiver, of which only its host knows the timeline."""

    def node(name, at):
        seen = cut_off(HERE - position, timeline=0, **more)(name, at)
        on_host = host(at, control=ControlState.IN_ARCHIVE_RECOVERY)
        own = None if is_old_program else Timeline(timeline)
        facts = replace(on_host.facts, wal_timeline=own, wal_history=history)
        return replace(seen, host=replace(on_host, facts=facts))

    return node


def elected(pg2, pg3=None, terms=AUTOMATIC, policy=TRIO, **known):
    memory = replace(watching(TRIO).machine.memory, replay_stands={})
    known = {"timeline": Timeline(2), "history": HISTORY, "standby_timelines": {}, **known}
    return elect(view(dead(), pg2, pg3 or gone(), 110), replace(memory, **known), policy, terms)


def guarantee(names):
    return SyncGuarantee(names, frozenset(), in_force=True)


def test_standby_that_was_never_seen_streaming_is_judged_by_its_disk():
    assert elected(standby(2, HERE, history=HISTORY)).candidate == PG2


def test_standby_at_the_fork_lags_by_what_the_primary_wrote_since():
    election = elected(standby(1, FORK))
    assert (election.candidate, election.loss.lost_bytes) == (PG2, HERE - FORK)
    assert not election.loss.departure
    assert elected(standby(1, FORK), terms=ElectionTerms(4999)).candidate is None


def test_standby_before_the_fork_undoes_the_last_failover_only_on_command():
    assert "before the last promotion" in elected(standby(1, FORK - 8)).refused[PG2]
    assert elected(standby(1, FORK - 8), terms=ACCEPTED).candidate == PG2


def test_keeper_completes_a_standby_on_the_earlier_timeline_under_the_guarantee():
    promise = guarantee(f"ANY 1 (pg2, {KEPT.name})")
    terms = replace(AUTOMATIC, keeper=KEPT, from_keeper=True)
    election = elected(standby(1, FORK - 8), terms=terms, promise=promise)
    assert election.candidate == PG2
    assert election.loss.nothing
    assert elected(standby(1, FORK), promise=promise).candidate is None


def test_record_that_was_still_arriving_at_the_fork_is_no_departure():
    page_end = FORK + -FORK % 8192
    election = elected(standby(1, page_end, replayed_lsn=Lsn(FORK)))
    assert (election.candidate, election.position) == (PG2, Lsn(FORK))
    assert elected(standby(1, page_end, replayed_lsn=Lsn(FORK), is_replaying=True)).loss is None


@pytest.mark.parametrize(
    ("timeline", "is_replaying", "stood_s", "candidate"),
    [(1, True, 5, None), (1, False, 5, PG2), (1, True, 60, PG2), (2, True, 5, PG2)],
)
def test_slow_wal_record_does_not_hide_wal_beyond_the_fork(
    timeline, is_replaying, stood_s, candidate
):
    pg2 = standby(timeline, FORK, position_unknown=True, is_replaying=is_replaying)
    stands = {PG2: Replay(Lsn(FORK), 110 - stood_s, 110)}
    assert elected(pg2, replay_stands=stands).candidate == candidate


def test_restarted_standby_on_an_earlier_timeline_must_first_replay_its_wal():
    terms = replace(ACCEPTED, curable=True)
    assert "was restarted" in elected(standby(1, FORK, position_unknown=True), terms=terms).sentence


OWN_WAL = Divergence(PG2, PG1, Timeline(2), Lsn(FORK), 1, 900, True, False, ())
DEPARTED = {
    "beyond the fork": (standby(1, HERE + MB), {}, {}, HERE - FORK),
    "no history": (standby(1, FORK), {"history": None}, {}, None),
    "forked": (standby(2, HERE + MB), {"forked": {PG2: "was restored"}}, {}, None),
    "same number": (
        standby(2, HERE + MB, history=((1, Lsn(FORK - 80)),)), {}, {}, HERE - FORK + 80,
    ),
    "same fork": (standby(2, HERE + MB, history=HISTORY), {}, {PG2: OWN_WAL}, HERE - FORK),
    "hidden WAL": (
        standby(1, FORK, position_unknown=True, apply_delay_ms=1), {}, {}, HERE - FORK,
    ),
}  # fmt: skip


@pytest.mark.parametrize("case", DEPARTED)
def test_departed_standby_needs_an_accepted_loss_that_counts_from_the_common_point(case):
    departed, known, divergences, lost_bytes = DEPARTED[case]
    automatic = replace(AUTOMATIC, divergences=divergences, curable=True)
    assert "only if an operator accepts" in elected(departed, None, automatic, **known).sentence
    election = elected(departed, None, replace(automatic, loss_accepted=True), **known)
    assert election.candidate == PG2
    assert election.loss.departure
    assert not election.loss.proven
    assert election.loss.lost_bytes == (lost_bytes or 0)
    assert election.loss.sentence.startswith(NOT_KNOWN) is (lost_bytes is None)


def test_departed_standby_respects_the_accepted_size_and_the_guarantee():
    departed, promise = standby(1, HERE + MB), guarantee("pg2")
    assert elected(departed, terms=replace(ACCEPTED, max_loss_bytes=4999)).candidate is None
    assert "acknowledged commits" in elected(departed, terms=ACCEPTED, promise=promise).sentence
    overruled = replace(ACCEPTED, synchronous_overruled=True)
    assert elected(departed, terms=overruled, promise=promise).candidate == PG2


def test_departed_standby_does_not_give_up_the_keepers_wal_without_an_overruling():
    departed, terms = standby(1, HERE + MB), replace(ACCEPTED, keeper=KEPT)
    assert "acknowledged commits" in elected(departed, terms=terms).sentence
    assert elected(departed, terms=replace(terms, synchronous_overruled=True)).candidate == PG2


def test_departed_standby_neither_outranks_nor_vouches_for_another():
    departed, lagging = standby(1, HERE + MB), standby(2, HERE - 8)
    assert elected(departed, lagging, ACCEPTED).candidate == PG3
    assert elected(departed, lagging, ACCEPTED, promise=guarantee("ANY 1 (pg2, pg3)")).loss is None
    assert elected(departed, lagging, ACCEPTED, promise=guarantee("pg3")).candidate == PG3


def test_departed_standby_is_elected_only_if_no_step_could_make_another_eligible():
    departed, restarted = standby(1, HERE + MB), standby(2, HERE, position_unknown=True)
    assert elected(departed, restarted, ACCEPTED).candidate is None
    assert elected(departed, restarted, replace(ACCEPTED, wanted=PG2)).candidate == PG2
    never = replace(TRIO, nodes={**TRIO.nodes, PG3: NodePolicy(HOSTS[PG3], never=True)})
    assert elected(departed, standby(2, HERE), ACCEPTED, never).candidate == PG2


def test_later_timeline_is_not_promoted_while_a_silent_node_may_be_its_primary():
    later = standby(3, HERE + MB)
    assert "may have followed pg3" in elected(later, terms=ACCEPTED).refused[PG2]
    assert elected(later, standby(3, HERE + 8), ACCEPTED).candidate == PG2


def test_freeze_has_the_last_word_on_the_timeline():
    frozen = {PG2: Frozen(PG2, Lsn(HERE), Timeline(1), OWN)}
    election = elected(standby(2, HERE), terms=replace(AUTOMATIC, frozen=frozen))
    assert "has WAL beyond" in election.refused[PG2]


def test_history_that_is_out_of_order_protects_the_standbys_that_may_be_ahead():
    memory = replace(watching(TRIO).machine.memory, replay_stands={})
    in_order, at = (*HISTORY, (Timeline(2), Lsn(FORK))), Lsn(FORK - 8)
    assert not forks_after_promotion(memory, PG2, in_order, {}, TRIO.nodes)
    history = (*HISTORY, (Timeline(2), at))
    assert forks_after_promotion(memory, PG2, history, {}, TRIO.nodes).keys() == {PG3}
    behind = {PG3: Frozen(PG3, at, Timeline(1), OWN)}
    assert not forks_after_promotion(memory, PG2, history, behind, TRIO.nodes)


def after_crash(survivor, policy=PAIR, **known):
    daemon = Daemon(policy)
    for _ in range(3):
        daemon.sees(healthy(timeline=2, history=HISTORY), streaming(timeline=2))
    daemon.machine = replace(daemon.machine, memory=replace(daemon.machine.memory, **known))
    return daemon.sees(dead(timeline=2), survivor).sees(dead(timeline=2), survivor, after=0.21)


def freeze(daemon, timeline, position):
    daemon.answered(effects.ReadSettings, results.SettingsRead(OWN, WORDS))
    frozen = Frozen(PG2, Lsn(position), Timeline(timeline), OWN)
    return daemon.answered(effects.Freeze, results.FrozenAt(frozen, WORDS))


def confirm(daemon, history):
    daemon.answered(effects.Promote, results.Promoted(WORDS))
    confirmed = results.Confirmed(Timeline(3), Lsn(HERE), False, (), "", WORDS, history=history)
    daemon.answered(effects.Confirm, confirmed)
    assert isinstance(daemon.state, Settling)
    return daemon.machine


def test_salvage_crosses_the_fork_and_the_new_history_is_known_at_once():
    daemon = freeze(after_crash(standby(1, FORK)).fenced(), 1, FORK)
    (salvage,) = daemon.asked(effects.Salvage)
    assert (salvage.source, salvage.timeline, salvage.history) == (PG1, 2, HISTORY)
    end = WalEnd(Timeline(2), Lsn(HERE - 100), Lsn(HERE))
    daemon.answered(effects.Salvage, results.Salvaged(WalLoss(0, True, ""), WORDS, end))
    assert daemon.asked(effects.Promote)[0].above == 2
    history = (*HISTORY, (Timeline(2), Lsn(HERE)))
    memory = confirm(daemon, history).memory
    assert (memory.history, memory.forked) == (history, {})


def test_ordinary_failover_needs_no_history_files():
    daemon = freeze(after_crash(standby(2, HERE - 8)).fenced(), 2, HERE - 8)
    assert daemon.asked(effects.Salvage)[0].history == ()
    daemon.answered(effects.Salvage, results.Salvaged(WalLoss(0, True, ""), WORDS))
    assert daemon.asked(effects.Promote)[0].above == 0


@pytest.mark.parametrize("forked", [{}, {PG2: "was restored"}])
def test_last_resort_gets_no_wal_and_leaves_the_old_primary_to_an_operator(forked):
    daemon = after_crash(standby(1, HERE + MB), PAIR_WITHOUT_RESTARTS, forked=forked)
    assert isinstance(daemon.state, Blocked)
    daemon.told(OperatorFailover(Trigger.COMMAND, "alice", accept_loss_bytes=MB))
    freeze(daemon.fenced(), 1, HERE + MB)
    assert daemon.asked(effects.Salvage)[0].source is None
    daemon.answered(effects.Salvage, results.NotConfigured(WORDS))
    (promote,) = daemon.asked(effects.Promote)
    assert (promote.above, promote.position, promote.has_all_wal) == (2, Lsn(HERE + MB), False)
    machine = confirm(daemon, ((Timeline(1), Lsn(HERE + MB)),))
    assert machine.memory.forked.keys() == {PG1}
    assert machine.jobs[PG1].job is Job.QUARANTINED


@pytest.mark.parametrize(
    ("replayed", "timeline", "history"),
    [(HERE, 2, ((1, Lsn(HERE)),)), (HERE + 50, 2, None), (HERE, 3, None)],
    ids=["plain promotion", "crash recovery since", "skipped timeline"],
)
def test_unread_history_is_known_only_after_a_plain_promotion(replayed, timeline, history):
    confirmed = replace(CONFIRMED, timeline=timeline, replayed_lsn=Lsn(replayed))
    assert confirming().answered(Confirm, confirmed).machine.memory.history == history

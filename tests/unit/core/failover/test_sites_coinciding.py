"""Sites keep their promises when a second event coincides with a failover (rule 29)."""

from dataclasses import replace

import pytest

from failoverd.core.commands.operator_commands import command_refusal
from failoverd.core.commands.rolling_restart import plan_restart
from failoverd.core.facts.cluster import Outcome
from failoverd.core.facts.evidence import Frozen, WalEnd, WalLoss
from failoverd.core.facts.values import Lsn, Timeline
from failoverd.core.failover.sync_setting import has_fallen_back
from failoverd.core.reconcile.coverage import Action, coverage
from failoverd.core.reconcile.site_coverage import site_losses
from failoverd.core.state.effects import Confirm, Fence, Freeze, Promote, Salvage, Thaw
from failoverd.core.state.events import (
    OperatorPause,
    OperatorRebuilds,
    OperatorRestarts,
    OperatorVouches,
)
from failoverd.core.state.jobs import Job, NodeJob
from failoverd.core.state.results import FrozenAt, NotSalvaged, Promoted, Salvaged
from failoverd.core.state.rolling_restart import RestartRequest
from failoverd.core.state.states import Blocked
from tests.support.builders import (
    FAILED,
    HERE,
    OWN,
    PG1,
    PG2,
    PG3,
    WORDS,
    crashed,
    cut_off,
    dead,
    gone,
    healthy,
    sender,
    streaming,
    watching,
)
from tests.support.sites import OTHER_SITE, SYNCHRONOUS, copying_from_remote, sites
from tests.support.ways_out import way_out_of

COPIED = Salvaged(WalLoss(0, True, ""), WORDS, WalEnd(Timeline(1), Lsn(HERE), Lsn(HERE + 100)))
EAST_IS_OFF = OperatorVouches("root", "", "it is off", site="east")
WEST_IS_OFF = replace(EAST_IS_OFF, site="west")


def test_remote_standby_that_replaces_the_local_one_gets_the_old_primarys_wal():
    daemon = copying_from_remote(sites(leaves_site=True)).answered(Salvage, NotSalvaged(WORDS))
    assert [(copy.candidate, copy.source) for copy in daemon.asked(Salvage)] == [(PG3, PG1)]
    (promotion,) = daemon.answered(Salvage, COPIED).asked(Promote)
    assert promotion.candidate == PG3


def test_slow_copies_to_the_local_standby_are_not_repeated_after_the_next_fence():
    daemon = copying_from_remote(sites(leaves_site=True)).wakes(40)
    daemon.answered(Salvage, NotSalvaged(WORDS)).answered(Salvage, COPIED).fenced().wakes(0.01)
    assert [(copy.candidate, copy.source) for copy in daemon.asked(Salvage)] == [(PG3, PG1)]


def test_link_cut_during_the_remote_salvage_does_not_elect_the_unreachable_standby():
    def last_seen(name, at):
        return replace(gone()(name, at), last_server=cut_off()(name, at).server)

    daemon = copying_from_remote(sites(leaves_site=True)).sees(dead(), cut_off(1000), last_seen)
    assert daemon.answered(Salvage, NotSalvaged(WORDS)).asked(Promote)[0].candidate == PG2


def site_goes_dark(daemon):
    for _ in range(40):
        daemon.sees(gone(), gone(), cut_off(reach=Outcome.TIMED_OUT))
        for kind in (Fence, Promote, Confirm):
            if daemon.asked(kind):
                daemon.answered(kind, FAILED)
    assert isinstance(daemon.state, Blocked)
    return daemon


def promoting_locally():
    daemon = crashed(sites()).fenced().froze({PG2: HERE, PG3: HERE}).answered(Salvage, COPIED)
    assert daemon.asked(Promote)[0].candidate == PG2
    return daemon


def test_confirming_only_the_promoted_node_of_a_lost_site_leaves_a_way_on():
    daemon = site_goes_dark(promoting_locally().answered(Promote, Promoted(WORDS)))
    site_goes_dark(daemon.told(OperatorVouches("root", PG2, "it is off")))
    assert "confirm-fenced --site east" in way_out_of(daemon).command


@pytest.mark.parametrize("result", [FAILED, Promoted(WORDS)])
def test_one_command_recovers_from_a_site_that_is_lost_during_a_local_promotion(result):
    daemon = site_goes_dark(promoting_locally().answered(Promote, result))
    assert way_out_of(daemon).command.startswith("failoverd confirm-fenced --site east")
    confirmation = replace(EAST_IS_OFF, accept_loss_bytes=1 << 24)
    assert command_refusal(daemon.machine, confirmation, daemon.policy) is None
    daemon.told(confirmation).wakes(0.01)
    for freeze in daemon.asked(Freeze):
        frozen = FrozenAt(Frozen(freeze.node, Lsn(HERE), Timeline(0), OWN), WORDS)
        daemon.answered(Freeze, frozen if freeze.node == PG3 else FAILED)
    assert daemon.asked(Salvage)[0].candidate == PG3
    assert daemon.machine.jobs[PG2].job is Job.OWED_GUARD


def test_confirming_a_site_keeps_a_rebuild_there():
    daemon = watching(sites(can_rejoin=True)).told(OperatorRebuilds("root", PG3, in_place=True))
    daemon.sees(healthy(), streaming(), gone()).told(WEST_IS_OFF)
    assert daemon.machine.jobs[PG3].rebuild is not None


def test_confirmation_outlasts_a_failed_thaw():
    daemon = watching(sites()).sees(healthy(), streaming(), gone())
    daemon.machine = replace(daemon.machine, saved={PG3: OWN})
    assert daemon.told(WEST_IS_OFF).answered(Thaw, FAILED).machine.jobs[PG3].told


def test_stranded_local_standby_is_not_counted_on():
    daemon = watching(sites()).sees(healthy(), cut_off(1 << 26), streaming())
    machine = daemon.machine.with_job(PG2, NodeJob(Job.DIVERGED, 1, is_stranded=True))
    responses = coverage(machine, daemon.now, daemon.policy)
    assert responses.crash.action is not Action.FAILOVER
    assert "pg2 would lose too much data" in responses.host_loss.why


STRICT = sites("east", "west", "west", **OTHER_SITE, synchronous_strict=True, can_rejoin=True)
WAITS_FOR_WEST = healthy(
    sync='ANY 1 ("pg2", "pg3")', senders=(sender(PG2, "quorum"), sender(PG3, "quorum"))
)


def test_status_says_that_commits_would_wait_after_the_takeover():
    daemon = watching(STRICT, primary=WAITS_FOR_WEST)
    east, _ = site_losses(daemon.machine, daemon.now, STRICT)
    assert east.sentence.endswith("with every synchronous commit, but its commits would wait.")


def test_status_does_not_count_on_a_standby_whose_row_has_outlived_it():
    policy = sites("east", "west", "north", synchronous_managed=True, synchronous_strict=True)
    daemon = watching(policy, primary=WAITS_FOR_WEST)
    assert site_losses(daemon.machine, daemon.now, policy)[1].outcome == "pg1 would continue"
    daemon.sees(WAITS_FOR_WEST, gone(), streaming())
    north = site_losses(daemon.machine, daemon.now, policy)[1]
    assert (north.site, north.outcome) == ("north", "commits on pg1 would wait")


def test_status_does_not_count_on_a_fallback_while_paused():
    daemon = watching(sites(**OTHER_SITE), primary=SYNCHRONOUS).told(OperatorPause("root"))
    _, west = site_losses(daemon.machine, daemon.now, daemon.policy)
    assert west.outcome == "commits on pg1 would wait"


def test_rolling_restart_does_not_stop_the_only_receiver_in_another_site():
    daemon = watching(STRICT, primary=WAITS_FOR_WEST)
    refusal = plan_restart(daemon.machine, OperatorRestarts("root", RestartRequest()), STRICT)
    assert "commits on pg2 would hang while pg1 is down" in str(refusal)


@pytest.mark.parametrize(("count", "is_local"), [(1, True), (2, False)])
def test_commits_that_need_both_standbys_reach_another_site(count, is_local):
    policy = sites(**OTHER_SITE, synchronous_count=2)
    setting = f'ANY {count} ("pg2", "pg3")'
    assert has_fallen_back(watching(policy).machine, policy, setting) is is_local


def test_confirmation_does_not_wait_for_a_keeper_that_is_in_the_new_primarys_site():
    daemon = crashed(replace(STRICT, leaves_site=True)).fenced().froze({PG2: HERE, PG3: HERE})
    daemon.answered(Salvage, COPIED)
    daemon.policy = replace(daemon.policy, keeper=True, own_site="west")
    assert daemon.answered(Promote, Promoted(WORDS)).asked(Confirm)[0].commits_wait


@pytest.mark.parametrize(("own_site", "kept_from"), [("north", HERE), ("east", HERE + 500)])
def test_remote_keeper_holds_wal_that_only_the_primarys_site_has(own_site, kept_from):
    daemon = watching(sites(**OTHER_SITE, keeper=True, own_site=own_site))
    daemon.machine = replace(daemon.machine, memory=replace(daemon.machine.memory, primary=PG1))
    daemon.sees(healthy(), streaming(), streaming())
    daemon.sees(healthy(HERE + 500), streaming(-500), gone())
    assert daemon.machine.memory.keep_from == Lsn(kept_from)

"""A cluster may have one node, and nodes that leave the configuration are forgotten."""

from dataclasses import replace

import pytest

from failoverd.core.commands.operator_commands import command_refusal
from failoverd.core.facts.cluster import ClusterView, GateState
from failoverd.core.facts.values import Epoch
from failoverd.core.failover.incident_elections import trial_election
from failoverd.core.state import effects
from failoverd.core.state.events import Observed, OperatorVouches
from failoverd.core.state.jobs import Job, NodeJob
from failoverd.core.state.results import EffectFailed
from tests.support.builders import (
    PAIR,
    PG1,
    PG2,
    WORDS,
    cut_off,
    gone,
    healthy,
    streaming,
    watching,
)
from tests.support.unattended import down_primary

ALONE = replace(PAIR, nodes={PG1: PAIR.nodes[PG1]})


def without_pg2(daemon, primary=None):
    daemon.policy = ALONE
    daemon.at += 1
    return daemon.happens(Observed(ClusterView({PG1: (primary or healthy())(PG1, daemon.at)})))


def test_node_that_returns_under_its_name_is_judged_by_what_it_shows_now():
    daemon = without_pg2(watching())
    daemon.policy = PAIR
    assert PG2 not in daemon.machine.memory.standby_timelines
    daemon.sees(healthy(), cut_off(lag=17 << 20))
    assert trial_election(None, daemon.machine, PAIR, disk_is_lost=True).candidate is None
    daemon.sees(healthy(), streaming())
    assert trial_election(None, daemon.machine, PAIR).candidate == PG2


@pytest.mark.parametrize(
    ("job", "kept"),
    [(Job.OWED_GUARD, [Job.OWED_GUARD]), (Job.REJOINING, [Job.QUARANTINED]), (Job.REPOINTING, [])],
)
def test_removed_node_keeps_only_the_record_that_it_was_fenced(job, kept):
    daemon = watching()
    daemon.machine = daemon.machine.with_job(PG2, NodeJob(job, Epoch(1)))
    assert [job.job for job in without_pg2(daemon).machine.jobs.values()] == kept


def test_only_node_is_restarted_after_a_crash():
    daemon = without_pg2(watching())
    for _ in range(2):
        without_pg2(daemon, down_primary(GateState.NONE))
    assert [restart.node for restart in daemon.asked(effects.Restart)] == [PG1]
    assert daemon.asked(effects.Fence) == []


@pytest.mark.parametrize("job", [Job.OWED_FENCE, Job.SUPERSEDED, Job.OWED_GUARD])
def test_pending_fence_of_a_former_primary_can_be_confirmed_only_while_it_is_silent(job):
    daemon, confirmation = watching(), OperatorVouches("me", PG2, "it was unplugged")
    daemon.machine = daemon.machine.with_job(PG2, NodeJob(job, Epoch(1)))
    assert "responds" in command_refusal(daemon.machine, confirmation, PAIR)
    daemon.sees(healthy(), gone()).told(confirmation)
    job = daemon.machine.jobs[PG2]
    assert (job.job, job.told) == (Job.OWED_GUARD, True)
    assert daemon.machine.memory.primary == PG1


@pytest.mark.parametrize("is_confirmed", [True, False])
def test_failed_attempt_to_stop_a_former_primary_keeps_the_confirmation(is_confirmed):
    daemon = watching().sees(healthy(), gone())
    daemon.machine = daemon.machine.with_job(PG2, NodeJob(Job.OWED_GUARD, Epoch(1)))
    if is_confirmed:
        daemon.told(OperatorVouches("me", PG2, "it was unplugged"))
    daemon.sees(healthy(), gone()).answered(effects.Quarantine, EffectFailed("no_answer", WORDS))
    job = daemon.machine.jobs[PG2]
    assert (job.attempt, job.told) == (1, is_confirmed)

"""When `failoverd rebuild` is refused, and what follows from its results."""

from dataclasses import replace

import pytest

from failoverd.core.commands.operator_commands import command_refusal
from failoverd.core.facts.evidence import Evidence
from failoverd.core.facts.values import NodeName
from failoverd.core.reporting.changes import finds_new_damage
from failoverd.core.state.effects import Rejoin
from failoverd.core.state.events import OperatorFences, OperatorPause, OperatorRebuilds, Replied
from failoverd.core.state.jobs import Job
from failoverd.core.state.rebuild import DamagedFile
from failoverd.core.state.results import (
    REBUILD_REFUSED,
    REJOIN_FAILED,
    EffectFailed,
    Rejoined,
    Rejoining,
)
from failoverd.journal.codec import dumps, loads
from tests.support.builders import (
    PAIR,
    PG1,
    PG2,
    PG3,
    TRIO,
    WORDS,
    cut_off,
    dead,
    healthy,
    sender,
    streaming,
    watching,
)

POLICY = replace(PAIR, can_rejoin=True, rejoin_delay_s=0.0)
OF_THREE = replace(TRIO, can_rejoin=True)
REBUILD = OperatorRebuilds("ann", PG2)
IN_PLACE = replace(REBUILD, in_place=True)
FAILURE = EffectFailed(REJOIN_FAILED, Evidence("the disk is full"))
DAMAGE = replace(FAILURE, damaged=DamagedFile(PG1, "base/5/16384"))
SYNCHRONOUS = healthy(sync="pg2", senders=(sender(PG2, "sync"),))


def refusal(daemon, command=REBUILD):
    return command_refusal(daemon.machine, command, daemon.policy) or ""


@pytest.mark.parametrize(
    ("command", "expected"),
    [
        (OperatorRebuilds("ann", PG1, in_place=True), "pg1 is the primary"),
        (OperatorRebuilds("ann", NodeName("pg9")), "pg9"),
        (replace(REBUILD, source=PG2), "cannot be the source of the copy"),
        (replace(REBUILD, source=NodeName("pg9")), "--from: unknown node"),
        (replace(REBUILD, source=PG3), "pg3 is not a streaming standby"),
        (replace(REBUILD, cancel=True), "pg2 is not being rebuilt"),
    ],
)
def test_invalid_rebuild_is_refused(command, expected):
    daemon = watching(OF_THREE).sees(healthy(), streaming(), cut_off())
    assert expected in refusal(daemon, command)


def test_rebuild_is_refused_unless_the_cluster_can_spare_the_node():
    assert not refusal(watching(POLICY))
    assert "no replication role" in refusal(watching(PAIR))
    assert "paused" in refusal(watching(POLICY).told(OperatorPause("bob")))
    assert "no single writable primary" in refusal(watching(POLICY).sees(dead(), streaming()))
    assert "accepts writes" in refusal(watching(POLICY).sees(healthy(), healthy()))
    assert "would hang" in refusal(watching(POLICY, primary=SYNCHRONOUS))
    assert "already being rebuilt" in refusal(watching(POLICY).told(REBUILD))


def test_node_with_a_history_of_its_own_is_not_rebuilt_in_place():
    daemon = watching(POLICY)
    memory = replace(daemon.machine.memory, forked={PG2: "is ahead"})
    daemon.machine = replace(daemon.machine, memory=memory)
    assert "only copy of some commits" in refusal(daemon, IN_PLACE)
    assert not refusal(daemon)


def test_managed_synchronous_standby_is_stopped_only_once_commits_do_not_wait_for_it():
    daemon = watching(replace(POLICY, synchronous_managed=True), primary=SYNCHRONOUS).told(REBUILD)
    assert daemon.sees(SYNCHRONOUS, streaming()).asked(Rejoin) == []
    assert daemon.sees(healthy(), streaming()).asked(Rejoin)


def test_node_is_no_candidate_until_it_streams_and_the_request_survives_a_restart():
    daemon = watching(POLICY).told(IN_PLACE).answered(Rejoin, Rejoining(True, WORDS))
    daemon.machine = loads(type(daemon.machine), dumps(daemon.machine))
    daemon.restarted().sees(healthy(), streaming()).sees(healthy(), streaming())
    assert daemon.machine.standbys(POLICY) == ()
    assert daemon.asked(Rejoin)[0].rebuild.in_place
    daemon.answered(Rejoin, Rejoined(WORDS))
    assert daemon.machine.standbys(POLICY) == (PG2,)
    assert daemon.machine.rebuilds[PG2].succeeded


def test_automatic_retry_is_never_in_place():
    daemon = watching(POLICY).told(IN_PLACE).sees(healthy(), dead()).answered(Rejoin, FAILURE)
    assert not daemon.machine.rebuilds[PG2].succeeded
    (retry,) = daemon.sees(healthy(), dead()).sees(healthy(), dead()).asked(Rejoin)
    assert retry.rebuild is None


def test_standby_that_was_not_touched_stays_a_candidate():
    daemon = watching(POLICY).told(REBUILD)
    daemon.answered(Rejoin, replace(FAILURE, reason=REBUILD_REFUSED))
    assert daemon.machine.standbys(POLICY) == (PG2,)


def test_result_of_an_earlier_rebuild_does_not_count_for_a_later_one():
    daemon = watching(POLICY).told(REBUILD)
    (earlier,) = daemon.asked(Rejoin)
    daemon.answered(Rejoin, Rejoined(WORDS)).sees(healthy(), streaming()).told(REBUILD)
    daemon.happens(Replied(daemon.machine.visit, earlier, Rejoined(WORDS)))
    assert daemon.machine.jobs[PG2].job is Job.REJOINING
    assert not daemon.told(OperatorFences("bob", PG2)).machine.rebuilds[PG2].succeeded


def test_same_damaged_file_is_reported_only_once():
    daemon, news = watching(POLICY), []
    for _ in range(2):
        before = daemon.sees(healthy(), dead()).told(REBUILD).machine
        news.append(finds_new_damage(before, daemon.answered(Rejoin, DAMAGE).machine))
    assert news == [True, False]

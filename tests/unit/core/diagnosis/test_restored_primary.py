"""A standby with WAL that its primary lost in a snapshot restore is not promoted (rule 23)."""

from dataclasses import replace

import pytest

from failoverd.core.facts.values import Epoch, Lsn
from failoverd.core.reporting.journal_entry import EntryKind
from failoverd.core.reporting.step_report import report_step
from failoverd.core.state.effects import Rejoin, Repoint
from failoverd.core.state.events import Observed, OperatorAdopts, OperatorRejoins
from failoverd.core.state.jobs import Job, NodeJob
from failoverd.core.state.results import WAL_GONE, EffectFailed, Rejoined
from failoverd.core.state.states import Blocked
from tests.support.builders import (
    HERE,
    HOSTS,
    PAIR,
    PG1,
    PG2,
    TRIO,
    WORDS,
    cut_off,
    dead,
    healthy,
    streaming,
    watching,
)
from tests.support.ways_out import way_out_of

POLICY = replace(PAIR, can_rejoin=True, rejoin_delay_s=0.0)


def restored():
    return watching(replace(POLICY, restart=False)).sees(healthy(HERE - 5000), cut_off())


def test_standby_once_seen_ahead_of_its_primary_is_never_a_candidate():
    daemon = restored().sees(healthy(HERE + 5000), cut_off())
    daemon.sees(dead(), cut_off()).sees(dead(), cut_off())
    assert isinstance(daemon.state, Blocked)
    assert "restored to an earlier state" in daemon.state.why


def test_standby_that_was_only_probed_later_than_its_primary_is_not_forked():
    daemon = watching(POLICY)
    for second in range(1, 5):
        daemon.sees(healthy(HERE + second * 1000), streaming(-second * 1000 - 500))
    assert daemon.machine.memory.forked == {}


def test_fork_survives_a_daemon_restart():
    assert PG2 in restored().restarted().machine.memory.forked


def test_forked_standby_rejoins_only_by_command_and_only_by_a_copy():
    daemon = restored()
    daemon.machine = daemon.machine.with_job(PG2, NodeJob(Job.DIVERGED, Epoch(0)))
    for _ in range(3):
        daemon.sees(healthy(), cut_off())
    assert daemon.asked(Rejoin) == []
    assert daemon.told(OperatorRejoins("dba", PG2)).asked(Rejoin)[0].copied
    assert daemon.answered(Rejoin, Rejoined(WORDS)).machine.memory.forked == {}


def test_adopting_the_standby_marks_the_restored_primary_as_forked():
    daemon = restored().sees(dead(), healthy(timeline=2)).told(OperatorAdopts("dba", PG2))
    for _ in range(3):
        daemon.sees(dead(), healthy(timeline=2))
    assert (daemon.machine.memory.primary, [*daemon.machine.memory.forked]) == (PG2, [PG1])
    assert daemon.asked(Rejoin) == []


def test_position_that_goes_back_is_journaled_even_if_no_standby_is_ahead():
    daemon = watching(POLICY, primary=healthy(HERE + (64 << 20)))
    before = daemon.machine
    entry = report_step(
        before, Observed(before.view), daemon.sees(healthy(), cut_off()).machine, POLICY
    ).entry
    assert entry.kind is EntryKind.INTEGRITY
    assert "went back by 64 MB" in entry.sentence


def test_primary_restored_as_a_standby_beside_a_fenced_node_gets_a_command_with_its_loss():
    daemon = watching().sees(cut_off(500), dead())
    machine = daemon.machine.with_job(PG2, NodeJob(Job.QUARANTINED, Epoch(1)))
    machine = replace(machine, memory=replace(machine.memory, flushed={PG1: Lsn(HERE)}))
    way = way_out_of(replace(daemon, machine=machine))
    assert "pg_promote()'   # on pg1" in way.command
    assert way.steps[-1].risk.endswith("at least 500 bytes of WAL.")


def test_standby_that_is_ahead_of_a_demoted_primary_is_the_one_to_promote():
    daemon = watching(TRIO).sees(cut_off(500), cut_off(100), cut_off())
    assert "pg_promote()'   # on pg3" in way_out_of(daemon).command


def test_standby_beyond_a_point_in_time_restore_is_not_rebuilt_automatically():
    daemon = watching(replace(POLICY, rebuilds_automatically=True))
    stalled = cut_off(upstream_host=HOSTS[PG1], primary_slot_name="pg2")
    for _ in range(5):
        daemon.sees(healthy(HERE - 5000, timeline=2), stalled)
        if daemon.asked(Repoint):
            daemon.answered(Repoint, EffectFailed(WAL_GONE, WORDS))
    assert daemon.asked(Rejoin) == []
    assert PG2 in daemon.machine.memory.forked


@pytest.mark.parametrize("is_same_session", [True, False])
def test_standby_that_gets_ahead_shows_a_restore_only_if_the_session_broke(is_same_session):
    daemon = watching(POLICY).sees(healthy(session_since=1.0), streaming())
    primary = healthy(session_since=1.0 if is_same_session else daemon.at)
    for _ in range(5):
        daemon.sees(primary, cut_off(-5000))
    memory = daemon.machine.memory
    assert (memory.restore is None) is is_same_session
    assert ("was restored" in memory.forked[PG2]) is not is_same_session
    assert daemon.asked(Rejoin) == []

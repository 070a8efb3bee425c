"""Reports from other daemons affect the diagnosis, and a follower makes no decisions."""

from dataclasses import replace

import pytest

from failoverd.core.diagnosis.diagnosis import Diagnosis
from failoverd.core.facts.cluster import ClusterView, DaemonReport
from failoverd.core.facts.values import Instant, Lsn
from failoverd.core.reporting.observation_lines import observation_lines
from failoverd.core.state.daemon_restart import follower_machine, newer_machine, take_over_machine
from failoverd.core.state.effects import Fence, Promote
from failoverd.core.state.epochs import with_owned_epoch
from failoverd.core.state.events import Observed, OperatorPause
from failoverd.core.state.machine import Machine
from failoverd.core.state.states import Fencing, Starting, Suspect, Watching
from failoverd.daemon.journaled_machine import (
    EffectsToStart,
    JournaledMachine,
    JournalWritten,
    StepDone,
)
from failoverd.journal.codec import dumps, loads
from tests.support.builders import (
    HERE,
    PG1,
    PG2,
    crashed,
    cut_off,
    dead,
    gone,
    healthy,
    streaming,
    view,
    watching,
)
from tests.support.dead_man import armed


def another(at, *, heard, primary=PG1):
    return {"b": DaemonReport("monitor2", primary, heard, Instant(at))}


def sees(daemon, daemons, rounds=1):
    """Run rounds in which the primary is silent and refuses the standby host's connections."""
    for _ in range(rounds):
        daemon.at += 1.0
        cluster_view = replace(view(gone(), cut_off(), at=daemon.at), daemons=daemons(daemon.at))
        daemon.happens(Observed(cluster_view))
    return daemon


def test_primary_reachable_by_another_daemon_stays_partitioned():
    daemon = sees(watching(), lambda at: another(at + 0.1, heard=True), rounds=30)
    assert daemon.machine.diagnosis is Diagnosis.PARTITIONED
    assert daemon.machine.incident is None


def test_primary_that_no_daemon_reaches_is_unreachable():
    daemon = sees(watching(), lambda at: another(at + 0.1, heard=False), rounds=2)
    assert daemon.machine.diagnosis is Diagnosis.UNREACHABLE


def test_unreachable_diagnosis_waits_for_fresh_report_from_each_live_daemon():
    stale_report = another(100.0, heard=True)
    daemon = sees(watching(), lambda _: stale_report, rounds=5)
    assert daemon.machine.diagnosis is Diagnosis.UNCLEAR
    assert (
        sees(daemon, lambda _: {}).machine.diagnosis is Diagnosis.UNREACHABLE
    )  # The other daemon's lease has expired.


@pytest.mark.parametrize("heard", [True, False])
def test_daemon_report_about_another_node_is_ignored(heard):
    daemon = sees(watching(), lambda at: another(at, heard=heard, primary=PG2), rounds=2)
    assert daemon.machine.diagnosis is Diagnosis.UNREACHABLE


def test_daemon_report_from_before_crash_does_not_delay_fencing():
    daemon = watching()
    before = another(daemon.at, heard=True)
    for after in (1.0, 0.21):
        daemon.at += after
        cluster_view = replace(view(dead(), cut_off(), at=daemon.at), daemons=before)
        daemon.happens(Observed(cluster_view))
    assert isinstance(daemon.state, Fencing)


def test_other_daemons_appear_in_observations_and_survive_serialization():
    cluster_view = replace(view(gone(), cut_off(), at=104.0), daemons=another(103.5, heard=True))
    assert "the daemon monitor2 reaches pg1, 0.50 s earlier" in observation_lines(
        cluster_view, Instant(104.0)
    )
    assert loads(ClusterView, dumps(cluster_view)) == cluster_view


# Taking over from another daemon.


def test_new_leader_resumes_failover_under_same_epoch():
    previous = crashed().fenced().machine
    own = watching()
    resumed = take_over_machine(previous, own.machine, Instant(7.0))
    assert resumed.state == Starting(resuming=True)
    assert (resumed.epoch, resumed.visit) == (previous.epoch, previous.visit + 1)
    assert resumed.incident == previous.incident


def test_new_leader_prefers_its_own_state_only_to_an_older_one():
    unused, claimed = Machine(), with_owned_epoch(Machine())
    assert (claimed.epoch, claimed.has_epoch) == (0, True)
    for older, newer in ((unused, claimed), (claimed, Machine(epoch=1))):
        assert newer_machine(older, newer) is newer
        assert newer_machine(newer, older) is newer
    assert newer_machine(claimed, replace(claimed)) is claimed


def test_new_leader_does_not_use_previous_leaders_lsn_timestamp():
    previous, own = watching(primary=healthy(HERE + 50)), watching()
    own.at += 5
    resumed = take_over_machine(previous.machine, own.machine, Instant(own.at))
    assert resumed.memory.primary_lsn == Lsn(HERE + 50)
    assert resumed.memory.primary_lsn_at == own.machine.memory.primary_lsn_at
    blind = replace(own.machine, memory=replace(own.machine.memory, primary_lsn_at=None))
    assert take_over_machine(previous.machine, blind, Instant(own.at)).memory.primary_lsn_at is None


def test_follower_shows_leaders_state_with_local_timestamps():
    leader = crashed()
    own = watching()
    shown = follower_machine(leader.machine, own.machine, Instant(7.0))
    assert isinstance(shown.state, Fencing)
    assert (shown.visit, shown.entered_at) == (leader.machine.visit, 7.0)
    assert shown.view == own.machine.view
    later = follower_machine(leader.machine, shown, Instant(9.0))
    assert later.entered_at == 7.0
    suspecting = watching().sees(gone(), cut_off()).machine
    assert isinstance(suspecting.state, Suspect)
    assert follower_machine(suspecting, own.machine, Instant(7.0)).state == replace(
        suspecting.state, since=Instant(7.0), looked_at=Instant(7.0)
    )


def test_follower_does_not_renew_leaders_dead_man_switch():
    leader = armed().machine
    assert leader.dead_man.name
    shown = follower_machine(leader, watching().machine, Instant(7.0))
    assert shown.dead_man is not None
    assert shown.dead_man.name == ""


def test_follower_discards_its_probes_when_primary_changes():
    leader = watching()
    switched = replace(leader.machine, memory=replace(leader.machine.memory, primary=PG2))
    own = watching().machine
    shown = follower_machine(switched, own, Instant(500.0))
    assert shown.memory.primary == PG2
    assert not shown.looked_at


# A follower makes no decisions.


def parts_of(journaled, daemon, event, *, held_back=False):
    turn, reply, parts = journaled.turn(event, daemon.now, daemon.policy), None, []
    while True:
        try:
            part = turn.send(reply)
        except StopIteration as end:
            return parts, end.value
        parts.append(part)
        at = daemon.now.monotonic
        reply = JournalWritten("", at, held_back) if isinstance(part, tuple) else None


def test_follower_updates_diagnosis_without_journaling_or_acting():
    daemon = watching()
    journaled = JournaledMachine("main", daemon.machine)
    journaled.follow(daemon.machine)
    for after in (1.0, 0.21):
        daemon.at += after
        parts, done = parts_of(journaled, daemon, Observed(view(dead(), cut_off(), at=daemon.at)))
        assert [type(part) for part in parts] == [StepDone]
        assert not done
    assert isinstance(journaled.machine.state, Watching)
    assert journaled.machine.diagnosis is Diagnosis.CRASHED
    assert parts_of(journaled, daemon, OperatorPause("me")) == ([], False)
    assert journaled.resume(daemon.policy).effects == ()


def test_losing_lease_during_write_drops_step_without_journal_failure():
    daemon = watching()
    journaled = JournaledMachine("main", daemon.machine)
    daemon.at += 1.0
    parts_of(journaled, daemon, Observed(view(dead(), cut_off(), at=daemon.at)))
    daemon.at += 0.21
    event = Observed(view(dead(), cut_off(), at=daemon.at))
    parts, done = parts_of(journaled, daemon, event, held_back=True)
    assert not any(isinstance(part, EffectsToStart) for part in parts)
    assert not done
    assert not journaled.leads
    assert journaled.journal_failing == ""
    assert not isinstance(journaled.machine.state, Fencing)


def test_reelected_leader_requests_pending_effects_again():
    daemon = crashed()
    journaled = JournaledMachine("main", daemon.machine)
    asked = journaled.resume(daemon.policy).effects
    assert asked
    journaled.follow(daemon.machine)
    journaled.lead(daemon.machine)
    assert journaled.resume(daemon.policy).effects == asked


def test_new_leader_fences_primary_before_repeating_inherited_promotion():
    """A promotion request forged in etcd must not be able to bypass the fence."""
    forged = replace(crashed().machine, promotion_requested=frozenset({PG2}))
    own = watching()
    own.machine = take_over_machine(forged, own.machine, own.now.monotonic)
    own.sees(healthy(), streaming()).sees(healthy(), streaming())
    wanted = [type(effect) for effect in own.asks]
    assert Fence in wanted
    assert Promote not in wanted
    own.fenced()
    assert [effect.candidate for effect in own.asked(Promote)] == [PG2]

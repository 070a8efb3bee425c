"""A restore from an image blocks a failover if it is evident, and else voids proofs (rule 23)."""

from dataclasses import replace

import pytest

from failoverd.core.diagnosis.restored_primary import rewound_bytes
from failoverd.core.diagnosis.restores import may_disk_lack_commits
from failoverd.core.facts.cluster import ControlState, Outcome
from failoverd.core.facts.evidence import WalEnd
from failoverd.core.facts.keeper import KEEPER
from failoverd.core.facts.values import Instant, Lsn, Timeline
from failoverd.core.failover.crash_restart_safety import required_position
from failoverd.core.failover.election import elect
from failoverd.core.failover.election_terms import ElectionTerms
from failoverd.core.failover.fence_proof import with_wal_end
from failoverd.core.state.daemon_restart import take_over_machine
from failoverd.core.state.effects import Fence, Salvage
from failoverd.core.state.results import Fenced
from tests.support.builders import (
    HERE,
    PAIR,
    PG1,
    PG2,
    PG3,
    TRIO,
    Daemon,
    crashed,
    cut_off,
    dead,
    gone,
    healthy,
    proof,
    sender,
    streaming,
    watching,
)
from tests.support.failover_stages import NOTHING
from tests.support.strict_pair import MB, STRICT, StrictPair, keeper

AHEAD = 5000
END = HERE + AHEAD
"""The end of a record. `HERE` is the end of a page."""


def primary(lsn=END, names="pg2", standbys=(PG2,), **more):
    senders = tuple(sender(node, "quorum", lsn) for node in standbys)
    return healthy(lsn, sync=names, senders=senders, flushed_lsn=Lsn(lsn), **more)


def synchronous_pair() -> Daemon:
    return watching(primary=primary(HERE)).sees(primary(), streaming(-AHEAD))


def election(daemon: Daemon, **terms):
    machine = daemon.machine
    return elect(machine.view, machine.memory, daemon.policy, ElectionTerms(1 << 20, **terms))


def reopened(daemon: Daemon, lag: int, **more):
    """Describe a standby that answers in a new session."""
    return cut_off(lag, session_since=Instant(daemon.at + 0.5), **more)


def test_synchronous_standby_whose_wal_went_back_needs_the_guarantee_overruled():
    daemon = synchronous_pair()
    daemon.sees(gone(), reopened(daemon, 0))
    assert "which pg2 once had" in election(daemon, loss_accepted=True).refused[PG2]
    overruled = election(daemon, synchronous_overruled=True)
    assert (overruled.candidate, overruled.loss.proven) == (PG2, False)


def test_asynchronous_standby_whose_wal_went_back_needs_the_loss_accepted():
    daemon = watching().sees(healthy(END), streaming(-AHEAD)).sees(gone(), cut_off())
    assert election(daemon).candidate is None
    assert election(daemon, loss_accepted=True).candidate == PG2


def test_rebooted_asynchronous_primary_whose_wal_went_back_needs_the_loss_accepted():
    daemon = watching(primary=healthy(END, flushed_lsn=Lsn(END)))
    fence = proof(daemon.sees(dead(boot="second"), cut_off()).at)
    assert election(daemon, proof=fence).candidate == PG2
    fence = replace(fence, lacks_wal=True)
    assert election(daemon, proof=fence).candidate is None
    assert election(daemon, proof=fence, loss_accepted=True).candidate == PG2


def test_position_of_an_unreachable_standby_is_taken_from_the_primary():
    daemon = watching(primary=primary(HERE)).sees(primary(), gone()).sees(gone(), cut_off())
    assert election(daemon).candidate is None


def test_flushed_positions_survive_a_restart_of_the_daemon():
    daemon = synchronous_pair().restarted().sees(gone(), cut_off())
    assert election(daemon).candidate is None


def test_record_that_was_incomplete_at_a_power_cut_is_no_sign_of_a_restore():
    daemon = synchronous_pair().sees(primary(HERE + 8192), streaming(-8192))
    assert election(daemon.sees(gone(), cut_off(-AHEAD))).candidate == PG2


def test_restarted_delayed_standby_is_not_taken_for_restored():
    delayed = cut_off(position_unknown=True, apply_delay_ms=60_000)
    assert election(synchronous_pair().sees(gone(), delayed)).candidate == PG2


def test_keeper_whose_wal_went_back_under_its_old_name_blocks_the_failover():
    pair = StrictPair().runs().runs(report=keeper(end=END), has_standby=False)
    assert pair.machine.memory.flushed[KEEPER] == Lsn(END)
    pair.sees(gone(), cut_off())
    restored = election(pair, keeper=keeper().wal, from_keeper=True)
    assert "which the keeper once had" in restored.refused[PG2]


def test_guarantee_is_verified_only_while_the_session_with_the_standby_lasts():
    daemon = synchronous_pair().sees(gone(), cut_off(-AHEAD))
    assert election(daemon).loss.unverified == ""
    daemon.sees(gone(), reopened(daemon, -AHEAD))
    assert "the loss is not verified" in election(daemon).loss.sentence


def test_guarantee_is_verified_again_once_a_restarted_daemon_has_seen_the_primary():
    daemon = synchronous_pair().restarted().sees(gone(), cut_off(-AHEAD))
    assert election(daemon).loss.unverified
    daemon.sees(primary(), streaming(-AHEAD)).sees(gone(), cut_off(-AHEAD))
    assert election(daemon).loss.unverified == ""


def test_new_leader_keeps_its_own_sessions():
    follower = synchronous_pair()
    follower.machine = take_over_machine(follower.machine, follower.machine, follower.now.monotonic)
    assert election(follower.sees(gone(), cut_off(-AHEAD))).loss.unverified == ""


@pytest.mark.parametrize(("count", "is_verified"), [(1, False), (2, True)])
def test_only_as_many_sessions_are_needed_as_standbys_must_respond(count, is_verified):
    both = primary(HERE, f"ANY {count} (pg2, pg3)", (PG2, PG3))
    daemon = watching(TRIO, primary=both)
    daemon.sees(gone(), cut_off(), reopened(daemon, 0))
    assert (election(daemon).loss.unverified == "") == is_verified


def test_primary_is_restarted_only_with_the_wal_that_it_had_flushed():
    daemon = watching(primary=healthy(END, flushed_lsn=Lsn(END - 48))).sees(gone(), cut_off())
    assert required_position(daemon.machine) == Lsn(END - 48)


def test_disk_of_a_rebooted_primary_is_in_doubt_unless_its_commits_were_synchronous():
    for daemon, is_in_doubt in ((watching(), True), (synchronous_pair(), False)):
        memory, view = daemon.machine.memory, daemon.machine.view
        assert memory.sessions
        assert not may_disk_lack_commits(memory, view)
        rebooted = replace(memory, primary_boot_id="an earlier boot")
        assert may_disk_lack_commits(rebooted, view) == is_in_doubt


@pytest.mark.parametrize(("boot_id", "is_verified"), [(None, True), ("later", False), ("", False)])
def test_fence_shows_the_boot_if_the_hosts_probe_times_out(boot_id, is_verified):
    daemon = crashed()
    boot_id = daemon.machine.memory.primary_boot_id if boot_id is None else boot_id
    end = WalEnd(Timeline(1), Lsn(HERE - 48), Lsn(HERE))
    daemon.answered(Fence, Fenced(replace(proof(daemon.at), wal_end=end, boot_id=boot_id)))
    daemon.sees(gone(), cut_off()).froze({PG2: HERE}).answered(Salvage, NOTHING)
    assert (daemon.machine.state.loss.unverified == "") == is_verified


def test_disk_that_lacks_flushed_wal_proves_nothing():
    memory, fence = synchronous_pair().machine.memory, proof(100.0)
    assert with_wal_end(fence, WalEnd(Timeline(1), Lsn(END - 48), Lsn(END)), memory).wal_end
    assert with_wal_end(fence, WalEnd(Timeline(1), Lsn(HERE), Lsn(END - 48)), memory).lacks_wal


@pytest.mark.parametrize(("checkpoint", "is_image"), [(END - 120, False), (HERE, True)])
def test_clean_shutdown_in_an_image_proves_nothing(checkpoint, is_image):
    fence = proof(100.0, control=ControlState.SHUT_DOWN, checkpoint=checkpoint)
    checked = with_wal_end(fence, None, synchronous_pair().machine.memory)
    assert (checked.shutdown_checkpoint is None, checked.lacks_wal) == (is_image, is_image)


def test_primary_that_runs_on_without_flushed_wal_is_reported_once():
    daemon = watching(PAIR, primary=healthy(END, flushed_lsn=Lsn(END)))
    before = daemon.machine.memory
    after = daemon.sees(healthy(END - 96, flushed_lsn=Lsn(END - 96)), streaming()).machine.memory
    assert (rewound_bytes(before, after), after.flushed) == (96, {PG1: Lsn(END - 96)})
    assert rewound_bytes(replace(before, flushed={}), after) == 0


def test_status_names_a_restore_to_before_the_keepers_wal_and_the_way_without_loss():
    pair = StrictPair(replace(STRICT, fences_without_host=True)).runs(8)
    memory = replace(pair.machine.memory, flushed={PG2: Lsn(HERE - 48)})
    pair.machine = replace(pair.machine, memory=memory)
    for _ in range(8):
        pair.sees(gone(), cut_off(3 * MB + 48, reach=Outcome.TIMED_OUT))
    assert "pg2 lacks 3 MB of WAL" in pair.screen
    assert "First try to bring back pg1" in pair.screen
    assert "Promote pg2: failoverd failover" in " ".join(pair.screen.split())
    assert "can lose acknowledged commits" in pair.screen
    assert pair.status["keeper"]["exclusive_bytes"] == MB

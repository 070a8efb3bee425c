"""When a fenced node rejoins automatically, how often it is retried, and what prevents it."""

from __future__ import annotations

import fcntl
import time
from dataclasses import replace

import pytest

from failoverd.config.models import Replication
from failoverd.core.diagnosis.memory import Memory
from failoverd.core.facts.cluster import (
    ClusterView,
    Epoch,
    Evidence,
    Guard,
    Timeline,
    slot_name,
)
from failoverd.core.facts.divergence import DivergenceCount
from failoverd.core.failover.operator_commands import command_refusal
from failoverd.core.policy import RejoinChoice, StepLimits
from failoverd.core.reconcile.nodes import TRIES
from failoverd.core.state.effects import Fence, Rejoin
from failoverd.core.state.events import OperatorRejoins
from failoverd.core.state.jobs import Job, NodeJob
from failoverd.core.state.results import REJOIN_FAILED, EffectFailed, Rejoining
from failoverd.core.state.states import Blocked, BlockReason, Fencing
from failoverd.effects.conninfo import (
    passfile_line,
    replication_options,
    setting,
    write_conninfo,
)
from failoverd.effects.context import EffectContext, Node
from failoverd.effects.rejoin import rejoin
from failoverd.transport.local import LocalHost
from failoverd.transport.postgres import SqlAddress
from tests.support.builders import (
    FAILED,
    PAIR,
    PG1,
    PG2,
    WORDS,
    cut_off,
    dead,
    gone,
    healthy,
    host,
    sender,
    streaming,
    watching,
)
from tests.support.divergence import divergence

AUTO = replace(PAIR, can_rejoin=True, rejoin_delay_s=60.0)
REJOIN = OperatorRejoins("ann", PG2)
BROKEN = EffectFailed(REJOIN_FAILED, Evidence("pg_rewind failed half way"))


def quarantined(policy=AUTO):
    daemon = watching(policy)
    jobs = {PG2: NodeJob(Job.QUARANTINED, Epoch(0))}
    daemon.machine = replace(daemon.machine, jobs=jobs)
    return daemon.sees(healthy(), dead())


def test_it_waits_for_its_delay_and_then_comes_back():
    daemon = quarantined()
    assert daemon.asked(Rejoin) == []
    daemon.sees(healthy(), dead(), after=59)
    assert daemon.asked(Rejoin) == []
    daemon.sees(healthy(), dead(), after=2)
    assert [effect.node for effect in daemon.asked(Rejoin)] == [PG2]


@pytest.mark.parametrize("job", [Job.QUARANTINED, Job.DIVERGED, Job.SUPERSEDED])
def test_a_standby_that_is_ahead_and_a_primary_replaced_by_hand_come_back_alike(job):
    daemon = quarantined()
    daemon.machine = replace(daemon.machine, jobs={PG2: NodeJob(job, Epoch(0))})
    daemon.sees(healthy(), dead()).sees(healthy(), dead(), after=61)
    assert [effect.node for effect in daemon.asked(Rejoin)] == [PG2]


@pytest.mark.parametrize(("wrote_on", "copied"), [(2, True), (1, False)])
def test_whoever_wrote_under_the_number_of_the_primarys_timeline_is_copied(wrote_on, copied):
    """Two nodes promoted separately can share a timeline ID, so their WAL may seem to match."""
    daemon = quarantined()
    wrote = divergence(node=PG2, against=PG1, timeline=Timeline(wrote_on))
    memory = replace(daemon.machine.memory, timeline=Timeline(2))
    known = {PG2: DivergenceCount(wrote)}
    daemon.machine = replace(daemon.machine, divergences=known, memory=memory)
    primary = healthy(timeline=2)
    daemon.sees(primary, dead()).sees(primary, dead(), after=61)
    assert [effect.copied for effect in daemon.asked(Rejoin)] == [copied]


def test_by_itself_only_where_the_policy_says_so_and_with_credentials():
    for policy in (replace(AUTO, rejoin=RejoinChoice.MANUAL), replace(AUTO, can_rejoin=False)):
        daemon = quarantined(policy).sees(healthy(), dead(), after=100)
        assert daemon.asked(Rejoin) == []


def test_not_while_its_host_does_not_answer_or_the_primary_is_not_well():
    daemon = quarantined().sees(healthy(), gone(), after=100)
    assert daemon.asked(Rejoin) == []
    daemon = quarantined().sees(dead(), dead(), after=100)
    assert daemon.asked(Rejoin) == []


def test_how_far_it_is_is_shown_and_asked_again_each_second():
    daemon = quarantined().sees(healthy(), dead(), after=61)
    daemon.answered(Rejoin, Rejoining(True, Evidence("it is being rewound")))
    assert daemon.machine.jobs[PG2].said == "it is being rewound"
    assert daemon.asked(Rejoin) == []
    daemon.wakes(1.1)
    assert daemon.asked(Rejoin)[0].begun


def test_one_that_failed_stays_fenced_says_why_and_is_tried_a_few_times_only():
    daemon = quarantined()
    tried = 0
    for _ in range(3 * TRIES):
        daemon.sees(healthy(), dead(), after=1000).sees(healthy(), dead(), after=1000)
        if daemon.asked(Rejoin):
            tried += 1
            daemon.answered(Rejoin, BROKEN)
    job = daemon.machine.jobs[PG2]
    assert tried == TRIES
    assert (job.job, job.said) == (Job.QUARANTINED, "pg_rewind failed half way")


def test_an_answer_that_is_not_known_is_asked_again():
    daemon = quarantined().sees(healthy(), dead(), after=61).answered(Rejoin, FAILED)
    assert daemon.machine.jobs[PG2].job is Job.REJOINING
    assert daemon.wakes(11).asked(Rejoin)


def test_started_read_write_by_somebody_it_is_fenced_again():
    daemon = quarantined().sees(healthy(timeline=2), dead(), after=61)
    memory = replace(daemon.machine.memory, timeline=2)
    daemon.machine = replace(daemon.machine, memory=memory)
    daemon.sees(healthy(timeline=2), healthy(timeline=1))
    assert daemon.machine.jobs[PG2].job is Job.QUARANTINED
    assert [e.node for e in daemon.asked(Fence)] == [PG2]


def under_guard(name, at):
    """Report a streaming standby that still has the guard marker next to standby.signal."""
    found = streaming()(name, at)
    return replace(found, host=host(at, guard=Guard.OURS))


def test_one_that_streams_under_our_guard_is_not_back_before_the_marker_is_gone():
    """This happens when a late probe finds the node writable and interrupts its rejoin."""
    daemon = quarantined().sees(healthy(), under_guard)
    assert daemon.machine.jobs[PG2].job is Job.QUARANTINED
    assert command_refusal(daemon.machine, REJOIN, AUTO) is None
    daemon.sees(healthy(), under_guard, after=61)
    assert [effect.node for effect in daemon.asked(Rejoin)] == [PG2]


def test_nobody_is_fenced_for_one_that_is_kept_out():
    """A quarantined standby is never frozen, so the failover could not succeed."""
    daemon = quarantined().sees(healthy(), under_guard)
    for _ in range(3):
        daemon.sees(dead(), cut_off())
    assert isinstance(daemon.state, Blocked)
    assert daemon.state.reason is BlockReason.NO_CANDIDATE
    assert "pg2 must first be brought back as a standby" in daemon.state.why


def test_one_that_was_brought_back_may_take_over():
    daemon = quarantined().sees(healthy(), streaming())
    for _ in range(3):
        daemon.sees(dead(), cut_off())
    assert isinstance(daemon.state, Fencing)


def test_one_that_somebody_has_brought_back_without_a_guard_is_owed_nothing():
    daemon = quarantined().sees(healthy(), streaming())
    assert PG2 not in daemon.machine.jobs
    assert "streams" in command_refusal(daemon.machine, REJOIN, AUTO)


def test_a_restarted_daemon_goes_on_with_it():
    daemon = quarantined().sees(healthy(), dead(), after=61)
    daemon.restarted()
    daemon.sees(healthy(), dead()).sees(healthy(), dead())
    assert [effect.node for effect in daemon.asked(Rejoin)] == [PG2]


def test_it_is_no_standby_to_freeze_until_it_is_back():
    sends = healthy(senders=(sender(PG2),))
    daemon = quarantined().sees(sends, dead(), after=61).sees(sends, streaming())
    assert daemon.machine.jobs[PG2].job is Job.REJOINING
    assert daemon.machine.standbys(AUTO) == ()
    assert PG1 not in daemon.machine.jobs
    assert WORDS.sentence


def test_what_is_written_on_the_host_is_quoted_as_libpq_and_postgresql_read_it():
    replication = Replication(user="re'p", sslrootcert="/etc/a b", sslcert="/c", sslkey="/k")
    options = replication_options(replication, "192.0.2.1", 5432)
    written = write_conninfo({**options, "password": "it's a \\ word"})
    assert "user='re\\'p'" in written
    assert "sslrootcert='/etc/a b' sslcert=/c sslkey=/k" in written
    assert "password='it\\'s a \\\\ word'" in written
    assert setting("a", "it's \\") == "a = 'it''s \\\\'"
    assert passfile_line("a:b\\c") == "*:*:*:*:a\\:b\\\\c"
    assert slot_name("PG-1.example") == "pg_1_example"


def test_without_a_primary_there_is_nobody_to_follow():
    daemon = quarantined().sees(dead(), dead())
    assert "no primary to follow" in command_refusal(daemon.machine, REJOIN, AUTO)


@pytest.mark.parametrize(
    ("total_kb", "told"), [(8 << 10, "3 MB of 8 MB"), (2 << 10, "2 MB of 2 MB")]
)
async def test_of_a_copy_the_databases_are_told_as_their_total_is(tmp_path, total_kb, told):
    """WAL is copied alongside the databases, which may have grown since they were measured."""
    work = tmp_path / "data.failoverd"
    for name, megabytes in (("base", 3), ("pg_wal", 16)):
        (work / "new" / name).mkdir(parents=True)
        (work / "new" / name / "file").write_bytes(b"x" * (megabytes << 20))
    (work / "state").write_text(f"phase=copying\nmethod=copy\nsource=pg1\ntotal={total_kb}\n")
    server = SqlAddress("127.0.0.1", 5432, "postgres", "postgres", lambda: None, "disable")
    told_of = {"data_dir": str(tmp_path / "data"), "port": "5432"}
    node = Node(PG2, LocalHost(PG2, time.monotonic), server, told_of)
    clock = time.monotonic
    world = EffectContext({PG2: node}, Memory(), ClusterView({}), StepLimits(), clock, clock, 1.0)
    with (work / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # as the process that copies
        answer = await rejoin(Rejoin(PG2, PG1, Epoch(7), begun=True), world)
    assert isinstance(answer, Rejoining)
    assert answer.evidence.sentence == f"pg2 is rejoining: copying it anew ({told})"

"""When a fenced node rejoins automatically, how often it is retried, and what prevents it."""

import fcntl
import time
from dataclasses import replace

import pytest

from failoverd.config.models import Replication
from failoverd.core.commands.operator_commands import command_refusal
from failoverd.core.diagnosis.memory import Memory
from failoverd.core.facts.cluster import ClusterView, ControlState, Guard, SyncBypass
from failoverd.core.facts.divergence import DivergenceCount
from failoverd.core.facts.evidence import Evidence, ProofKind
from failoverd.core.facts.reserved_names import slot_name
from failoverd.core.facts.sync_guarantee import Impostor, Relaxation
from failoverd.core.facts.values import Epoch, Lsn, Timeline, WallTime
from failoverd.core.policy import RejoinChoice, StepLimits
from failoverd.core.reconcile.split_brain import measure_divergence_effects
from failoverd.core.state.effects import (
    Confirm,
    Fence,
    PreparePrimary,
    Promote,
    Quarantine,
    Rejoin,
    Salvage,
)
from failoverd.core.state.events import (
    OperatorMaintains,
    OperatorRebuilds,
    OperatorRejoins,
    Replied,
)
from failoverd.core.state.jobs import TRIES, Job, LossToMeasure, NodeJob
from failoverd.core.state.results import (
    NOT_COMPARED,
    ONLY_COPY,
    REJOIN_FAILED,
    DivergenceMeasured,
    EffectFailed,
    PrimaryPrepared,
    Promoted,
    Quarantined,
    Rejoining,
)
from failoverd.core.state.states import Blocked, BlockReason, Fencing
from failoverd.effects.conninfo import passfile_line, replication_options, setting, write_conninfo
from failoverd.effects.context import EffectContext, Node
from failoverd.effects.rejoin import rejoin
from failoverd.transport.local import LocalHost
from failoverd.transport.postgres import SqlAddress
from tests.support.advice import advice_for
from tests.support.builders import (
    FAILED,
    HERE,
    PAIR,
    PG1,
    PG2,
    PG3,
    TRIO,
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
from tests.support.failover_stages import CONFIRMED, NOTHING
from tests.support.keeper import KEPT, kept, with_keeper

AUTO = replace(PAIR, can_rejoin=True, rejoin_delay_s=60.0)
REJOIN = OperatorRejoins("ann", PG2)
BROKEN = EffectFailed(REJOIN_FAILED, Evidence("pg_rewind failed half way"))


def quarantined(policy=AUTO):
    daemon = watching(policy)
    jobs = {PG2: NodeJob(Job.QUARANTINED, Epoch(0))}
    daemon.machine = replace(daemon.machine, jobs=jobs)
    return daemon.sees(healthy(), dead())


def test_rejoin_starts_after_delay():
    daemon = quarantined()
    assert daemon.asked(Rejoin) == []
    daemon.sees(healthy(), dead(), after=59)
    assert daemon.asked(Rejoin) == []
    daemon.sees(healthy(), dead(), after=2)
    assert [effect.node for effect in daemon.asked(Rejoin)] == [PG2]


def test_maintenance_holds_back_a_rejoin_only_until_it_expires():
    daemon = quarantined()
    maintenance = OperatorMaintains("ann", PG2, WallTime(daemon.now.wall + 3600))
    assert command_refusal(daemon.machine, maintenance, AUTO) is None
    daemon.told(maintenance).sees(healthy(), dead(), after=3590)
    assert daemon.sees(healthy(), dead()).asked(Rejoin) == []
    daemon.sees(healthy(), dead(), after=10).sees(healthy(), dead())
    assert [effect.node for effect in daemon.asked(Rejoin)] == [PG2]


@pytest.mark.parametrize("job", [Job.QUARANTINED, Job.DIVERGED, Job.SUPERSEDED])
def test_quarantined_diverged_and_superseded_nodes_all_rejoin(job):
    daemon = quarantined()
    daemon.machine = replace(daemon.machine, jobs={PG2: NodeJob(job, Epoch(0))})
    daemon.sees(healthy(), dead()).sees(healthy(), dead(), after=61)
    assert [effect.node for effect in daemon.asked(Rejoin)] == [PG2]


def test_node_with_the_only_copy_rejoins_only_on_request():
    daemon = quarantined().sees(healthy(), dead(), after=61)
    (automatic,) = daemon.asked(Rejoin)
    assert automatic.compares_data
    daemon.answered(Rejoin, EffectFailed(ONLY_COPY, Evidence("pg1 lacks 2 MB of invoices")))
    daemon.sees(healthy(), dead()).sees(healthy(), dead(), after=3600)
    assert daemon.machine.jobs[PG2].job is Job.QUARANTINED
    (requested,) = daemon.told(REJOIN).asked(Rejoin)
    assert not requested.compares_data


def test_only_failed_comparisons_count_toward_their_limit():
    daemon = quarantined().sees(healthy(), dead(), after=61)
    waiting = Rejoining(False, Evidence("the first checkpoint has not completed"))
    for result in (waiting, FAILED, EffectFailed(NOT_COMPARED, Evidence("timed out")), waiting):
        daemon.answered(Rejoin, result).wakes(11)
    assert [(e.attempt, e.failed_comparisons) for e in daemon.asked(Rejoin)] == [(4, 1)]


@pytest.mark.parametrize(("wrote_on", "copied"), [(2, True), (1, False)])
def test_node_that_wrote_on_primarys_timeline_id_is_copied(wrote_on, copied):
    """Two nodes promoted separately can share a timeline ID, so their WAL may seem to match."""
    daemon = quarantined()
    wrote = divergence(node=PG2, against=PG1, timeline=Timeline(wrote_on), commits=0)
    memory = replace(daemon.machine.memory, timeline=Timeline(2))
    divergences = {PG2: DivergenceCount(wrote)}
    daemon.machine = replace(daemon.machine, divergences=divergences, memory=memory)
    primary = healthy(timeline=2)
    daemon.sees(primary, dead()).sees(primary, dead(), after=61)
    assert [effect.copied for effect in daemon.asked(Rejoin)] == [copied]


QUICK = replace(AUTO, quick_rejoin=True, nodes={
    name: replace(node, has_service=True) for name, node in AUTO.nodes.items()
})  # fmt: skip
KEPT_DOWN = NodeJob(Job.QUARANTINED, Epoch(0), told=True)


def rejoins_at_once(policy=QUICK, jobs=None, unmeasured=None, **measured):
    """Return whether pg2, which pg1 has replaced on timeline 2, rejoins without a delay."""
    daemon = watching(policy)
    count = DivergenceCount(divergence(**{"node": PG2, "against": PG1, "commits": 0, **measured}))
    daemon.machine = replace(
        daemon.machine,
        jobs={PG2: KEPT_DOWN, **(jobs or {})},
        divergences={PG2: count},
        unmeasured=unmeasured,
        memory=replace(daemon.machine.memory, timeline=Timeline(2)),
    )
    return bool(daemon.sees(healthy(timeline=2), dead()).asked(Rejoin))


def test_old_primary_without_lost_commits_rejoins_at_once_unless_a_delay_is_set():
    assert rejoins_at_once()
    assert not rejoins_at_once(replace(QUICK, quick_rejoin=False))


@pytest.mark.parametrize(
    "measured",
    [{"commits": 1}, {"complete": False}, {"running": True}, {"against": PG2}, {"timeline": 2}],
    ids=str,
)
def test_old_primary_that_may_have_lost_commits_waits(measured):
    assert not rejoins_at_once(**measured)


@pytest.mark.parametrize(
    "pending",
    [
        {"unmeasured": LossToMeasure(PG2, Epoch(0), Timeline(1), Lsn(100))},
        {"jobs": {PG1: NodeJob(Job.EQUIPPING, Epoch(0))}},
        {"jobs": {PG2: replace(KEPT_DOWN, told=False)}},
        {"jobs": {PG2: replace(KEPT_DOWN, failures=1)}},
        {"jobs": {PG2: replace(KEPT_DOWN, job=Job.SUPERSEDED)}},
    ],
    ids=["loss", "archive", "keep_down", "backoff", "unfenced"],
)
def test_quick_rejoin_waits_for_other_work_on_the_old_primary(pending):
    assert not rejoins_at_once(**pending)


def test_quick_rejoin_does_not_wait_for_a_missing_standby():
    assert rejoins_at_once(replace(QUICK, nodes={**QUICK.nodes, PG3: TRIO.nodes[PG3]}))


SUCCESSOR = healthy(timeline=2, limits=(("max_connections", 100),))


def changed(value, path, new):
    name, _, rest = path.partition(".")
    return replace(value, **{name: changed(getattr(value, name), rest, new) if rest else new})


def replaced_under_guarantee(*change):
    """Return a daemon whose lost primary pg1 was replaced, and has come back and been guarded."""
    daemon = with_keeper(replace(KEPT, can_rejoin=True, quick_rejoin=True)).powered_off()
    daemon.froze_keeper(kept()).answered(Salvage, NOTHING).answered(Promote, Promoted(WORDS))
    daemon.machine = changed(daemon.machine, *change) if change else daemon.machine
    daemon.answered(Confirm, CONFIRMED).sees(gone(), SUCCESSOR, after=60)
    daemon.machine = daemon.machine.without_freeze(PG2).with_losses_to_measure(())
    daemon.sees(dead(), SUCCESSOR).answered(PreparePrimary, PrimaryPrepared(WORDS))
    return daemon.answered(Quarantine, Quarantined(WORDS))


def skips_delay(daemon, commits=3, successor=SUCCESSOR, **on_disk):
    count = DivergenceCount(divergence(fork=Lsn(HERE), commits=commits))
    daemon.keeps_seeing(dead(**on_disk), successor)
    daemon.machine = replace(daemon.machine, divergences={PG1: count})
    job = daemon.sees(dead(**on_disk), successor).machine.jobs[PG1]
    assert job.job is Job.REJOINING or job.rejoin_at is not None
    return job.job is Job.REJOINING


def test_old_primary_whose_commits_were_still_waiting_rejoins_at_once():
    assert skips_delay(replaced_under_guarantee())
    assert skips_delay(replaced_under_guarantee().restarted())


@pytest.mark.parametrize(
    "change",
    [
        ("memory.promise", None),
        ("memory.promise.in_force", False),
        ("memory.promise.void", True),
        ("memory.promise.impostor", Impostor("pg2", (), is_ambiguous=False)),
        ("memory.promise.bypasses", (SyncBypass("batch", "", "local"),)),
        ("relaxed", Relaxation("ann", WallTime(4e9))),
        ("incident.overrule_synchronous", "the keeper is lost"),
        ("state.loss.proven", False),
        ("state.loss.unverified", "pg2 may have been restored"),
        ("state.proof.kind", ProofKind.VOUCHED),
    ],
    ids=lambda change: change[0],
)
def test_old_primary_waits_unless_the_failover_proved_the_guarantee(change):
    assert not skips_delay(replaced_under_guarantee(*change))


def test_old_primary_that_committed_without_a_receiver_after_the_fence_needs_a_command():
    daemon = replaced_under_guarantee().sees(healthy(), SUCCESSOR).keeps_seeing(dead(), SUCCESSOR)
    job = daemon.machine.jobs[PG1]
    assert (job.job, job.rejoin_at) == (Job.QUARANTINED, None)


def test_old_primary_that_ran_again_after_the_fence_waits():
    assert not skips_delay(replaced_under_guarantee().sees(healthy(sync="pg2"), SUCCESSOR))
    assert not skips_delay(replaced_under_guarantee(), checkpoint=HERE)


def test_old_primary_with_more_diverged_commits_than_sessions_waits():
    assert not skips_delay(replaced_under_guarantee(), commits=101)


def test_guarantee_does_not_cover_a_later_failover():
    daemon = replaced_under_guarantee()
    daemon.machine = changed(daemon.machine, "memory.timeline", Timeline(3))
    assert not skips_delay(daemon, successor=healthy(timeline=3))


def test_guarantee_does_not_shorten_a_configured_delay():
    daemon = replaced_under_guarantee()
    daemon.policy = replace(daemon.policy, quick_rejoin=False)
    assert not skips_delay(daemon)


def test_automatic_rejoin_requires_policy_and_credentials():
    for policy in (replace(AUTO, rejoin=RejoinChoice.MANUAL), replace(AUTO, can_rejoin=False)):
        daemon = quarantined(policy).sees(healthy(), dead(), after=100)
        assert daemon.asked(Rejoin) == []


def test_rejoin_waits_for_reachable_host_and_healthy_primary():
    daemon = quarantined().sees(healthy(), gone(), after=100)
    assert daemon.asked(Rejoin) == []
    daemon = quarantined().sees(dead(), dead(), after=100)
    assert daemon.asked(Rejoin) == []


def test_rejoin_progress_is_shown_and_polled_every_second():
    daemon = quarantined().sees(healthy(), dead(), after=61)
    daemon.answered(Rejoin, Rejoining(True, Evidence("it is being rewound")))
    assert daemon.machine.jobs[PG2].detail == "it is being rewound"
    assert daemon.asked(Rejoin) == []
    daemon.wakes(1.1)
    assert daemon.asked(Rejoin)[0].begun


@pytest.mark.parametrize(
    ("delay_s", "expected"),
    [
        (60.0, [120, 240, 480, 600, 600]),
        (0.0, [0, 0, 8, 16, 32]),
        (3600.0, [7200, 14400, 14400, 14400, 14400]),
    ],
)
def test_failed_rejoin_stays_quarantined_and_is_retried_ever_more_slowly(delay_s, expected):
    daemon = quarantined(replace(AUTO, rejoin_delay_s=delay_s))
    waits = []
    for _ in expected:
        daemon.sees(healthy(), dead(), after=20_000).answered(Rejoin, BROKEN)
        job = daemon.sees(healthy(), dead()).machine.jobs[PG2]
        assert (job.job, job.detail) == (Job.QUARANTINED, "pg_rewind failed half way")
        waits.append(round(job.rejoin_at - daemon.machine.view.report(PG2).began_at))
    assert waits == expected


def test_rejoin_that_an_older_release_gave_up_is_not_retried():
    """Its journal does not tell failed attempts from a node with the only copy of some data."""
    daemon = quarantined()
    daemon.machine = daemon.machine.with_job(PG2, replace(KEPT_DOWN, failures=TRIES))
    daemon.sees(healthy(), dead()).sees(healthy(), dead(), after=3600)
    assert daemon.asked(Rejoin) == []


def with_commits(job, policy=AUTO, **measured):
    daemon = watching(policy)
    count = DivergenceCount(divergence(node=PG2, against=PG1, **measured))
    memory = replace(daemon.machine.memory, timeline=Timeline(2))
    daemon.machine = replace(
        daemon.machine, jobs={PG2: job}, divergences={PG2: count}, memory=memory
    )
    return daemon


def next_rejoin(daemon):
    primary = healthy(timeline=2)
    daemon.sees(primary, dead()).sees(primary, dead())
    (effect,) = daemon.sees(primary, dead(), after=700).asked(Rejoin)
    return effect


PROVEN = {"fork": Lsn(2 * HERE), "commits": 1}
GUARANTEED = NodeJob(Job.QUARANTINED, Epoch(0), timeline=Timeline(1))


@pytest.mark.parametrize(
    ("job", "measured", "is_copied"),
    [
        (NodeJob(Job.QUARANTINED, Epoch(0)), PROVEN, True),
        (NodeJob(Job.QUARANTINED, Epoch(0)), {"commits": 0, "complete": False}, True),
        (NodeJob(Job.QUARANTINED, Epoch(0)), {"commits": 0}, False),
        (replace(GUARANTEED, job=Job.SUPERSEDED), PROVEN, True),
        (GUARANTEED, PROVEN, False),
    ],
    ids=["lost", "not counted", "none", "never fenced", "unacknowledged"],
)
def test_old_primary_is_copied_unless_its_commits_were_unacknowledged(job, measured, is_copied):
    daemon = with_commits(job, **measured)
    effect = next_rejoin(daemon)
    assert (effect.copied, effect.compares_data) == (is_copied, True)
    assert next_rejoin(daemon.answered(Rejoin, BROKEN).restarted()).copied is is_copied


@pytest.mark.parametrize(
    ("measured", "is_copied"),
    [
        ({"commits": 2}, True),
        ({"commits": 0}, False),
        ({"commits": 0, "complete": False}, True),
        (None, True),
    ],
)
def test_diverged_standby_is_copied_unless_it_has_no_commit_of_its_own(measured, is_copied):
    daemon, primary = watching(AUTO), healthy(timeline=2)
    memory = replace(daemon.machine.memory, timeline=Timeline(2))
    jobs = {PG2: NodeJob(Job.DIVERGED, Epoch(0))}
    daemon.machine = replace(daemon.machine, jobs=jobs, memory=memory)
    (count,) = measure_divergence_effects(daemon.sees(primary, cut_off()).machine)
    result = measured and DivergenceMeasured(divergence(node=PG2, against=PG1, **measured), WORDS)
    daemon.happens(Replied(daemon.machine.visit, count, result or FAILED)).sees(primary, cut_off())
    (effect,) = daemon.sees(primary, cut_off(), after=700).asked(Rejoin)
    assert effect.copied is is_copied
    assert next_rejoin(daemon.answered(Rejoin, BROKEN).restarted()).copied is is_copied


def test_failed_rebuild_of_a_node_with_lost_commits_is_not_followed_by_a_rewind():
    daemon = with_commits(NodeJob(Job.QUARANTINED, Epoch(0)))
    daemon.sees(healthy(timeline=2), dead()).told(OperatorRebuilds("ann", PG2))
    assert next_rejoin(daemon.answered(Rejoin, BROKEN)).copied


def test_rejoin_without_delay_waits_for_the_count_of_the_commits():
    daemon = quarantined(replace(AUTO, rejoin_delay_s=0.0))
    assert not daemon.sees(healthy(), dead(), after=5).asked(Rejoin)
    assert daemon.sees(healthy(), dead(), after=60).asked(Rejoin)[0].copied


def test_status_offers_the_copy_that_keeps_the_commits_of_an_old_primary():
    daemon = quarantined()
    count = DivergenceCount(divergence(node=PG2, against=PG1, commits=3))
    machine = replace(daemon.machine, divergences={PG2: count})
    assert "A full copy keeps them" in advice_for(machine, PG2, AUTO)
    assert advice_for(daemon.machine, PG2, AUTO) == ""
    manual = advice_for(machine, PG2, replace(AUTO, rejoin=RejoinChoice.MANUAL))
    assert manual.endswith("Make pg2 a standby again: failoverd rebuild pg2")


def test_old_primary_that_followed_its_successor_at_boot_rejoins_at_once():
    daemon = watching(QUICK)
    memory = replace(daemon.machine.memory, timeline=Timeline(2))
    daemon.machine = replace(daemon.machine, jobs={PG2: KEPT_DOWN}, memory=memory)
    stopped = dead(ControlState.SHUT_DOWN_IN_RECOVERY, guard=Guard.OURS, timeline=2)
    assert daemon.sees(healthy(timeline=2), stopped).asked(Rejoin)


def test_rejoin_with_unknown_result_is_retried():
    daemon = quarantined().sees(healthy(), dead(), after=61).answered(Rejoin, FAILED)
    assert daemon.machine.jobs[PG2].job is Job.REJOINING
    assert daemon.wakes(11).asked(Rejoin)


def test_rejoining_node_started_read_write_is_fenced_again():
    daemon = quarantined().sees(healthy(timeline=2), dead(), after=61)
    memory = replace(daemon.machine.memory, timeline=2)
    daemon.machine = replace(daemon.machine, memory=memory)
    daemon.sees(healthy(timeline=2), healthy(timeline=1))
    assert daemon.machine.jobs[PG2].job is Job.QUARANTINED
    assert [e.node for e in daemon.asked(Fence)] == [PG2]


def under_guard(name, at):
    """Report a streaming standby that still has the guard marker next to standby.signal."""
    report = streaming()(name, at)
    return replace(report, host=host(at, guard=Guard.OURS))


def test_streaming_node_is_rejoined_until_guard_is_removed():
    """This happens when a late probe finds the node writable and interrupts its rejoin."""
    daemon = quarantined().sees(healthy(), under_guard)
    assert daemon.machine.jobs[PG2].job is Job.QUARANTINED
    assert command_refusal(daemon.machine, REJOIN, AUTO) is None
    daemon.sees(healthy(), under_guard, after=61)
    assert [effect.node for effect in daemon.asked(Rejoin)] == [PG2]


def test_quarantined_standby_is_not_a_reason_to_fence_primary():
    """A quarantined standby is never frozen, so the failover could not succeed."""
    daemon = quarantined(replace(AUTO, restart=False)).sees(healthy(), under_guard)
    for _ in range(3):
        daemon.sees(dead(), cut_off())
    assert isinstance(daemon.state, Blocked)
    assert daemon.state.reason is BlockReason.NO_CANDIDATE
    assert "pg2 must first rejoin as a standby" in daemon.state.why


def test_rejoined_node_is_a_candidate():
    daemon = quarantined().sees(healthy(), streaming())
    for _ in range(3):
        daemon.sees(dead(), cut_off())
    assert isinstance(daemon.state, Fencing)


def test_node_rejoined_manually_has_no_job():
    daemon = quarantined().sees(healthy(), streaming())
    assert PG2 not in daemon.machine.jobs
    assert "already a streaming standby" in command_refusal(daemon.machine, REJOIN, AUTO)


def test_rejoin_continues_after_daemon_restart():
    daemon = quarantined().sees(healthy(), dead(), after=61)
    daemon.restarted()
    daemon.sees(healthy(), dead()).sees(healthy(), dead())
    assert [effect.node for effect in daemon.asked(Rejoin)] == [PG2]


def test_rejoining_node_is_not_counted_as_standby():
    sends = healthy(senders=(sender(PG2),))
    daemon = quarantined().sees(sends, dead(), after=61).sees(sends, streaming())
    assert daemon.machine.jobs[PG2].job is Job.REJOINING
    assert daemon.machine.standbys(AUTO) == ()
    assert PG1 not in daemon.machine.jobs


def test_replication_settings_are_quoted_for_libpq_and_postgresql():
    replication = Replication(
        user="re'p", sslmode="prefer", sslrootcert="/etc/a b", sslcert="/c", sslkey="/k"
    )
    options = replication_options(replication, "192.0.2.1", 5432)
    written = write_conninfo({**options, "password": "it's a \\ word"})
    assert "user='re\\'p'" in written
    assert "sslrootcert='/etc/a b' sslcert=/c sslkey=/k" in written
    assert "password='it\\'s a \\\\ word'" in written
    assert setting("a", "it's \\") == "a = 'it''s \\\\'"
    assert passfile_line("a:b\\c") == "*:*:*:*:a\\:b\\\\c"
    assert slot_name("PG-1.example") == "pg_1_example"


def test_rejoin_without_primary_only_starts_the_node_as_a_standby():
    daemon = quarantined().sees(dead(), dead())
    assert command_refusal(daemon.machine, REJOIN, AUTO) is None
    (rejoin,) = daemon.told(REJOIN).asked(Rejoin)
    assert rejoin.without_primary


@pytest.mark.parametrize(
    ("total_kb", "expected"), [(8 << 10, "3 MB of 8 MB"), (2 << 10, "2 MB of 2 MB")]
)
async def test_copy_progress_is_capped_at_total(tmp_path, total_kb, expected):
    """The databases may have grown since they were measured."""
    work = tmp_path / "data.failoverd"
    work.mkdir()
    (work / "progress").write_text(f"{3 << 10} {total_kb} 1024\n")
    (work / "state").write_text(f"phase=copying\nmethod=copy\nsource=pg1\ntotal={total_kb}\n")
    server = SqlAddress("127.0.0.1", 5432, "postgres", "postgres", lambda: None, "disable")
    arguments = {"data_dir": str(tmp_path / "data"), "port": "5432"}
    node = Node(PG2, LocalHost(PG2, time.monotonic), server, arguments)
    clock = time.monotonic
    world = EffectContext({PG2: node}, Memory(), ClusterView({}), StepLimits(), clock, clock, 1.0)
    with (work / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # Hold the lock as the copying process would.
        answer = await rejoin(Rejoin(PG2, PG1, Epoch(7), begun=True), world)
    assert isinstance(answer, Rejoining)
    assert answer.evidence.sentence == f"pg2 is rejoining: taking a new base backup ({expected})"
    assert answer.progress.activity == "pg2 is rejoining: taking a new base backup"


@pytest.mark.parametrize("parents", [[1], [1, 2]])
def test_quick_rejoin_needs_the_parent_timeline_whatever_its_number(parents):
    history = tuple((Timeline(parent), Lsn(100 * parent)) for parent in parents)
    primary = healthy(timeline=3, history=history)
    daemon = watching(QUICK, primary=primary)
    count = DivergenceCount(divergence(node=PG2, against=PG1, commits=0))
    daemon.machine = replace(daemon.machine, jobs={PG2: KEPT_DOWN}, divergences={PG2: count})
    assert bool(daemon.sees(primary, dead()).asked(Rejoin)) is (parents == [1])

"""Planned work loses nothing that nobody accepted, and any other loss is remembered (rule 39)."""

from dataclasses import replace

import pytest

from failoverd.core.commands.rolling_restart import plan_restart
from failoverd.core.facts.cluster import ControlState, GateState, Guard, Outcome, Slot, SlotSettings
from failoverd.core.facts.evidence import WalEnd
from failoverd.core.facts.unreplicated import UNREAD, Inventory, Unreplicated, UnreplicatedKind
from failoverd.core.facts.values import Lsn, Timeline
from failoverd.core.policy import Choice, Mode
from failoverd.core.readiness.comparison.difference import Comparison
from failoverd.core.readiness.comparison.missing_data import data_gaps
from failoverd.core.reporting.way_out import way_out
from failoverd.core.state.effects import Checkpoint, Fence, PreparePrimary, Redirect, Salvage, Thaw
from failoverd.core.state.events import (
    Observed,
    OperatorAcknowledges,
    OperatorFailover,
    OperatorRestarts,
    OperatorSwitchover,
    Trigger,
)
from failoverd.core.state.results import (
    STILL_STOPPING,
    Checkpointed,
    EffectFailed,
    Fenced,
    NotConfigured,
    PrimaryPrepared,
    Thawed,
)
from failoverd.core.state.rolling_restart import RestartRequest
from failoverd.core.state.states import Blocked, Fencing, Reverting
from failoverd.observability.incident_report import markdown
from failoverd.observability.incident_summary import summary
from failoverd.observability.incident_text import history_row
from tests.support.builders import (
    FAILED,
    HERE,
    PAIR,
    PG2,
    PG3,
    TRIO,
    WORDS,
    cut_off,
    dead,
    gone,
    healthy,
    proof,
    says,
    streaming,
    watching,
)
from tests.support.failover_stages import CONFIRMED
from tests.support.logical_slots import CDC
from tests.support.reported import reported
from tests.support.unblocking import run_command

READY = replace(PAIR, can_rejoin=True, restart=False)
ROWS = Inventory((Unreplicated(UnreplicatedKind.UNLOGGED_TABLE, "public.staging", "shop"),))
FILES = ("base/5/16384",)
LEAVING = healthy(is_host_shutting_down=True)


def knowing(daemon, inventory):
    return daemon.happens(Observed(daemon.machine.view, inventory=inventory))


def stopped(files, control=ControlState.SHUT_DOWN, **more):
    def node(name, at):
        report = dead(control)(name, at)
        facts = replace(report.host.facts, unlogged_files=files, **more)
        return replace(report, host=replace(report.host, facts=facts))

    return node


def lasting(daemon, *nodes):
    for _ in range(8):
        daemon.sees(*nodes)
    return daemon


@pytest.mark.parametrize(
    ("known", "files", "state"),
    [
        (Inventory(), FILES, Blocked),
        (Inventory(), UNREAD, Blocked),
        (ROWS, None, Blocked),
        (ROWS, (), Fencing),
    ],
)
def test_clean_stop_is_judged_by_the_files_and_not_by_an_earlier_inspection(known, files, state):
    daemon = lasting(knowing(watching(READY), known), stopped(files), cut_off())
    assert isinstance(daemon.state, state)


def test_status_offers_the_start_and_the_failover_of_a_stopped_primary():
    daemon = lasting(knowing(watching(READY), ROWS), stopped(FILES), cut_off())
    (step,) = way_out(daemon.machine, daemon.now, READY).steps
    assert (step.command, step.risk) == ("failoverd unfence pg1", "")
    assert step.detail.endswith("table public.staging (in shop): failoverd failover")


def test_power_off_after_a_clean_stop_is_still_planned():
    policy = replace(READY, fences_without_host=True)
    daemon = watching(policy).sees(stopped(FILES), cut_off()).restarted()
    assert isinstance(lasting(daemon, gone(), cut_off()).state, Blocked)
    steps = way_out(daemon.machine, daemon.now, policy).steps
    assert "powered on" in steps[0].preface
    assert "the unlogged data in the file base/5/16384" in steps[-1].risk


@pytest.mark.parametrize("has_slot", [False, True])
def test_step_for_a_host_whose_shutdown_was_not_seen_names_the_loss_and_the_boot(has_slot):
    daemon = watching(READY, primary=healthy(slots=(CDC,) if has_slot else ()))
    daemon = lasting(daemon if has_slot else knowing(daemon, ROWS), gone(), cut_off())
    daemon.answered(Fence, FAILED)
    first, *_, last = way_out(daemon.machine, daemon.now, daemon.policy).steps
    assert first.preface.startswith("First try to bring back pg1")
    assert ("logical slot cdc" if has_slot else "public.staging") in last.risk


@pytest.mark.parametrize("primary", [healthy(), stopped(FILES)], ids=["healthy", "stopped"])
def test_failover_names_the_rows_before_it_asks(primary):
    daemon = lasting(knowing(watching(READY), ROWS), primary, cut_off())
    output = run_command(daemon, ["failover"], None, answer="n\n").output
    assert "public.staging" in output.partition("Continue?")[0]
    assert daemon.machine.incident is None


def test_crash_after_a_start_is_not_planned():
    daemon = watching(READY).sees(stopped(FILES), cut_off()).sees(healthy(), streaming())
    assert isinstance(lasting(daemon, dead(), cut_off()).state, Fencing)


@pytest.mark.parametrize(
    ("behind_bytes", "is_last_poll_known", "state"),
    [(1 << 30, True, Blocked), (0, True, Fencing), (0, False, Blocked)],
)
def test_clean_stop_waits_for_a_backup_that_may_be_far_behind(
    behind_bytes, is_last_poll_known, state
):
    barman = Slot("barman", False, "reserved", behind_bytes)
    daemon = watching(READY, primary=healthy(slots=(barman,)))
    last = daemon.machine.primary_report.server if is_last_poll_known else None

    def primary(name, at):
        return replace(stopped(())(name, at), last_server=last)

    assert isinstance(lasting(daemon, primary, cut_off()).state, state)
    assert state is not Blocked or "the consumer of the slot barman" in daemon.state.why


FAR = HERE + (1 << 30)


@pytest.mark.parametrize(
    ("unarchived_from", "keep_bytes", "oldest_wal", "state"),
    [
        (None, 0, None, Fencing),
        (Lsn(HERE), 1 << 30, Lsn(0), Fencing),
        (Lsn(HERE), 1 << 29, Lsn(0), Blocked),
        (Lsn(HERE), 1 << 30, Lsn(FAR), Blocked),
    ],
    ids=["archived", "retained", "removed", "never copied"],
)
def test_clean_stop_waits_for_unarchived_wal_that_the_standby_lacks(
    unarchived_from, keep_bytes, oldest_wal, state
):
    def standby(name, at):
        settings = SlotSettings(wal_keep_bytes=keep_bytes)
        report = cut_off(lag=HERE - FAR, slot_settings=settings)(name, at)
        facts = replace(report.host.facts, oldest_wal=oldest_wal)
        return replace(report, host=replace(report.host, facts=facts))

    policy = replace(READY, fences_without_host=True)
    daemon = lasting(watching(policy), stopped((), unarchived_from=unarchived_from), standby)
    assert isinstance(daemon.state, state)
    if state is Blocked:
        assert "WAL that a backup still needs" in daemon.state.why
        assert "a backup" in lasting(daemon.restarted(), gone(), standby).state.why


def test_shutdown_begins_no_switchover_that_would_lose_a_slot():
    leaving = healthy(slots=(CDC,), is_host_shutting_down=True)
    assert not watching(READY).sees(leaving, streaming()).asked(Checkpoint)


@pytest.mark.parametrize(
    "result",
    [Checkpointed(WORDS, ROWS), Checkpointed(WORDS, Inventory(), ((PG2, "pg2 lacks WAL"),))],
)
def test_shutdown_is_aborted_once_for_a_loss(result):
    daemon = watching(READY).sees(LEAVING, streaming()).answered(Checkpoint, result)
    assert isinstance(daemon.state, Reverting)
    assert not lasting(daemon, LEAVING, streaming()).asked(Checkpoint)
    assert isinstance(lasting(daemon, gone(), cut_off()).state, Blocked)


def test_shutdown_whose_checkpoint_fails_keeps_the_rows_that_are_known():
    daemon = knowing(watching(READY), ROWS).sees(LEAVING, streaming())
    assert isinstance(daemon.answered(Checkpoint, FAILED).state, Reverting)


@pytest.mark.parametrize(("files", "state"), [(FILES, Blocked), ((), Fencing), (UNREAD, Fencing)])
def test_endless_shutdown_is_interrupted_unless_its_files_hold_rows(files, state):
    def stopping(name, at):
        report = says(Outcome.SHUTTING_DOWN)(name, at)
        facts = replace(report.host.facts, postmaster_status="stopping", unlogged_files=files)
        return replace(report, host=replace(report.host, facts=facts))

    daemon = watching(replace(READY, recovery_limit_s=4.0))
    assert isinstance(lasting(daemon, stopping, cut_off()).state, state)


@pytest.mark.parametrize(("files", "state"), [(FILES, Blocked), ((), Fencing)])
def test_host_that_vanishes_after_its_announcement_is_judged_by_its_files(files, state):
    def leaving(name, at):
        report = LEAVING(name, at)
        facts = replace(report.host.facts, is_host_shutting_down=True, unlogged_files=files)
        return replace(report, host=replace(report.host, facts=facts))

    policy = replace(READY, on_clean_stop=Choice.WAIT, fences_without_host=True)
    daemon = watching(policy).sees(leaving, streaming())
    assert isinstance(lasting(daemon, gone(), cut_off()).state, state)


def switching(policy=READY, **options):
    daemon = watching(policy).told(OperatorSwitchover("ann", PG2, **options))
    return daemon.answered(Checkpoint, Checkpointed(WORDS, Inventory()))


def test_fence_interrupts_a_shutdown_with_unlogged_rows_only_if_their_loss_is_accepted():
    accepting = replace(READY, accepted_losses=frozenset({"unreplicated_data"}))
    daemons = switching(), switching(lose_slots=True), switching(accepting)
    assert [d.asked(Fence)[0].keeps_unlogged for d in daemons] == [True, False, False]


@pytest.mark.parametrize("is_endless", [False, True])
def test_switchover_awaits_a_shutdown_that_writes_unlogged_rows_and_is_then_undone(is_endless):
    daemon, stopping = switching(), says(Outcome.SHUTTING_DOWN)
    daemon.sees(stopping, cut_off(), after=READY.recovery_limit_s + 1 if is_endless else 5)
    daemon.answered(Fence, EffectFailed(STILL_STOPPING, WORDS))
    assert isinstance(daemon.state, Blocked if is_endless else Fencing)
    lasting(daemon, stopped(None, guard=Guard.OURS), cut_off())
    clean = proof(daemon.at, epoch=daemon.machine.epoch, control=ControlState.SHUT_DOWN)
    daemon.answered(Fence, Fenced(replace(clean, unlogged_files=FILES))).froze({PG2: HERE})
    state = daemon.answered(Salvage, NotConfigured(WORDS)).state
    assert isinstance(state, Reverting)
    assert state.restart


def test_shutdown_ignores_rows_that_are_gone_by_its_checkpoint():
    daemon = knowing(watching(READY), ROWS).sees(LEAVING, streaming())
    assert daemon.answered(Checkpoint, Checkpointed(WORDS, Inventory())).asked(Fence)


def test_shutdown_passes_over_the_standby_that_would_break_a_backup():
    daemon = watching(replace(TRIO, can_rejoin=True)).sees(LEAVING, streaming(), streaming())
    daemon.answered(Checkpoint, Checkpointed(WORDS, Inventory(), ((PG2, "pg2 lacks WAL"),)))
    daemon.fenced(control=ControlState.SHUT_DOWN, checkpoint=HERE - 100)
    assert daemon.froze({PG2: HERE, PG3: HERE}).state.candidate == PG3


@pytest.mark.parametrize(("request_", "successors"), [({}, ()), ({"lose_slots": True}, (PG2,))])
def test_rolling_restart_restarts_a_primary_with_rows_in_place(request_, successors):
    command = OperatorRestarts("ann", RestartRequest(**request_), inventory=ROWS)
    assert plan_restart(watching(READY).machine, command, READY).successors == successors


def test_rolling_reboot_is_refused_for_rows():
    command = OperatorRestarts("ann", RestartRequest(reboot=True), inventory=ROWS)
    assert "add --lose-slots" in plan_restart(watching(READY).machine, command, READY)


def failed_over(policy=READY, confirmed=CONFIRMED, **fence):
    cluster = reported(policy, GateState.NONE).sees(dead(), cut_off()).sees(dead(), cut_off())
    cluster.promotes_pg2(confirmed, **fence).answered(Redirect, NotConfigured(WORDS))
    return cluster.sees(dead(), healthy(timeline=2))


def has_loss_problem(cluster):
    return any(p["subject"] == "data_loss" for p in cluster.status()["verdict"]["problems"])


def report_of(cluster):
    number = cluster.machine.epoch
    return markdown("main", number, [(r.at, r.entry) for r in cluster.happened[number]])


@pytest.mark.parametrize("files", [FILES, None])
def test_table_that_no_inspection_has_seen_is_named_and_degrades_until_ack(files):
    cluster = failed_over(unlogged_files=files)
    cluster.answered(Thaw, Thawed(WORDS)).answered(
        PreparePrimary, PrimaryPrepared(WORDS, emptied=ROWS)
    )
    assert "public.staging (in shop) is empty on pg2" in report_of(cluster)
    assert "succeeded" not in report_of(cluster)
    assert has_loss_problem(lasting(cluster.restarted(), dead(), healthy(timeline=2)))
    assert not has_loss_problem(cluster.told(OperatorAcknowledges("ann")))


@pytest.mark.parametrize(
    ("inspected", "title", "lost"),
    [(Inventory(), "possible data loss", "any contents"), (ROWS, "data loss", "the rows")],
)
def test_table_on_an_unread_disk_is_lost_only_if_it_was_seen_with_rows(inspected, title, lost):
    cluster = failed_over(unlogged_files=None).answered(Thaw, Thawed(WORDS))
    cluster.answered(PreparePrimary, PrimaryPrepared(WORDS, emptied=ROWS.doubted(inspected)))
    assert f"completed with {title}" in report_of(cluster)
    assert f"lacks {lost} of the unlogged table public.staging" in report_of(cluster)
    assert has_loss_problem(cluster)


def test_table_data_that_the_new_primary_lacks_is_a_loss_that_no_setting_accepts():
    policy = replace(READY, accepted_losses=frozenset({"unreplicated_data"}))
    cluster = reported(policy, GateState.NONE)
    cluster.happens(Observed(cluster.machine.view, lacking_data=frozenset({PG2})))
    cluster.sees(dead(), cut_off()).told(OperatorFailover(Trigger.COMMAND, "ann", PG2))
    cluster.promotes_pg2(unlogged_files=()).answered(Redirect, NotConfigured(WORDS))
    assert has_loss_problem(cluster.sees(dead(), healthy(timeline=2)))
    assert "completed with data loss" in report_of(cluster)
    assert "no data" not in report_of(cluster).lower()
    assert not has_loss_problem(cluster.told(OperatorAcknowledges("ann")))


def test_files_of_the_old_primary_say_nothing_about_the_new_one():
    cluster = reported(READY, GateState.NONE).sees(stopped(FILES), cut_off())
    cluster.told(OperatorFailover(Trigger.COMMAND, "ann", PG2)).promotes_pg2(unlogged_files=FILES)
    assert not cluster.machine.memory.inventory.objects


def test_report_names_the_damaged_table_although_the_old_primary_never_returns():
    cluster, gap = reported(READY, GateState.NONE), "1.3 MB of shop.public.big"
    compared = {PG2: Comparison("pg1", (), missing_data=gap, is_data_compared=True)}
    gaps = data_gaps(data_gaps({}, compared), {PG2: Comparison("pg1", ())})
    cluster.happens(Observed(cluster.machine.view, lacking_data=frozenset({PG2}), data_gaps=gaps))
    cluster.restarted().sees(dead(), cut_off()).told(OperatorFailover(Trigger.COMMAND, "ann", PG2))
    cluster.promotes_pg2(unlogged_files=()).answered(Redirect, NotConfigured(WORDS))
    assert f"- Lost: {gap}" in report_of(cluster)
    assert f"pg2 lacked {gap} when" in report_of(cluster)
    assert "unreplicated data" not in report_of(cluster)


@pytest.mark.parametrize("failures", [0, 5])
def test_report_says_that_names_follow_and_gets_them_after_any_number_of_attempts(failures):
    cluster = failed_over(unlogged_files=FILES).answered(Thaw, Thawed(WORDS))
    assert "read this report again" in report_of(cluster)
    for _ in range(failures):
        cluster.answered(PreparePrimary, EffectFailed("not_equipped", WORDS))
        cluster.sees(dead(), healthy(timeline=2), after=60)
    cluster.answered(PreparePrimary, PrimaryPrepared(WORDS, emptied=ROWS))
    assert "public.staging (in shop) is empty on pg2" in report_of(cluster)
    assert "read this report again" not in report_of(cluster)


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize(
    ("behind_mb", "oldest_wal", "title"),
    [
        (64, Lsn(HERE), "completed with data loss"),
        (64, Lsn(0), "completed with possible data loss"),
        (64, None, "completed with possible data loss"),
        (20, Lsn(HERE), "succeeded"),
    ],
)
def test_crash_reports_the_wal_of_a_backup_that_the_standby_did_not_retain(
    behind_mb, oldest_wal, title, restarts
):
    def standby(name, at):
        report = streaming()(name, at)
        facts = replace(report.host.facts, oldest_wal=oldest_wal)
        return replace(report, host=replace(report.host, facts=facts))

    barman = Slot("barman", False, "reserved", behind_mb << 20)
    cluster = reported(READY, GateState.NONE).sees(healthy(slots=(barman,)), standby)
    cluster = cluster.restarted() if restarts else cluster
    lasting(cluster, dead(), cut_off()).promotes_pg2(unlogged_files=())
    cluster.answered(Redirect, NotConfigured(WORDS)).sees(dead(), healthy(timeline=2))
    assert report_of(cluster).partition("\n")[0].endswith(f": {title}")
    is_reported = "the consumer of the slot barman" in report_of(cluster)
    assert is_reported == has_loss_problem(cluster) == (title != "succeeded")


def test_accepted_loss_is_reported_but_needs_no_ack():
    policy = replace(READY, accepted_losses=frozenset({"unreplicated_data"}))
    cluster = failed_over(policy, unlogged_files=FILES)
    assert "completed with data loss" in report_of(cluster)
    assert not has_loss_problem(cluster)


@pytest.mark.parametrize("lost_bytes", [0, 500])
def test_lost_wal_degrades_the_verdict(lost_bytes):
    end = WalEnd(Timeline(1), Lsn(HERE + lost_bytes - 40), Lsn(HERE + lost_bytes))
    confirmed = replace(CONFIRMED, switch_point=Lsn(HERE))
    cluster = failed_over(confirmed=confirmed, wal_end=end, unlogged_files=())
    assert has_loss_problem(cluster) == bool(lost_bytes)
    assert ("succeeded" in report_of(cluster)) != bool(lost_bytes)


def test_slot_that_a_promotion_by_hand_loses_is_remembered():
    daemon = watching(replace(READY, mode=Mode.OBSERVE), primary=healthy(slots=(CDC,)))
    (loss,) = lasting(daemon, dead(), healthy(timeline=2)).machine.memory.losses
    assert [item.name for item in loss.objects.objects] == ["cdc"]


def test_history_names_the_shutdown_and_does_not_call_a_withheld_failover_impossible():
    cluster = knowing(reported(READY, GateState.NONE), ROWS)
    cluster.sees(LEAVING, streaming()).answered(Checkpoint, Checkpointed(WORDS, ROWS))
    lasting(lasting(cluster, LEAVING, streaming()), gone(), cut_off())
    refusal = [(r.at, r.entry) for _, r in cluster.journal if r.entry.outcome == "refused"]
    happened = history_row(summary("main", "s1", refusal))[1]
    assert happened == "no failover was started: pg1's host was shut down"


def test_refusal_offers_to_keep_the_rows_and_says_what_else_the_option_accepts():
    daemon = watching(READY).told(OperatorSwitchover("ann"))
    why = daemon.answered(Checkpoint, Checkpointed(WORDS, ROWS)).state.why
    assert "SET LOGGED" in why
    assert "--lose-slots to switchover, drill or restart" in why  # `maintenance` lacks it.
    assert "gives up any unlogged data, slot or backup" in why


def test_ack_says_which_loss_it_acknowledges():
    output = run_command(failed_over(unlogged_files=FILES), ["ack"], None).output
    assert "no longer warns of this loss: The change to pg2 lost the unlogged data" in output

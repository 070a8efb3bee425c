"""How a node comes back that has lost its WAL, its slot or its data, or has missed a failover."""

from dataclasses import replace

import pytest

from failoverd.core.commands.operator_commands import command_refusal
from failoverd.core.facts.cluster import NO_DATA_DIR, HostReport, Look, Outcome, Slot
from failoverd.core.facts.evidence import Evidence
from failoverd.core.facts.maintenance import Maintenance
from failoverd.core.facts.values import Epoch, Lsn, Timeline
from failoverd.core.failover.incident_elections import trial_election
from failoverd.core.policy import Mode, RejoinChoice, TargetPolicy
from failoverd.core.state.effects import Rejoin, Repoint
from failoverd.core.state.events import OperatorRebuilds, OperatorRejoins
from failoverd.core.state.jobs import Job, NodeJob
from failoverd.core.state.results import REBUILD_REFUSED, REJOIN_FAILED, WAL_GONE, EffectFailed
from failoverd.observability.status_document import status_document
from tests.support.advice import advice_for
from tests.support.builders import (
    HERE,
    HOSTS,
    PAIR,
    PG1,
    PG2,
    PG3,
    TRIO,
    cut_off,
    dead,
    gone,
    healthy,
    sender,
    streaming,
    watching,
)

AUTO = replace(PAIR, can_rejoin=True, rebuilds_automatically=True)
LAG = 32 << 20
BEHIND = cut_off(LAG, reach=Outcome.NOT_TRIED, upstream_host=HOSTS[PG1])
GONE = EffectFailed(WAL_GONE, Evidence("pg1 no longer has the WAL"))


def primary_with_wal_from(position):
    def node(name, at):
        report = healthy()(name, at)
        facts = replace(report.host.facts, oldest_wal=Lsn(position))
        return replace(report, host=replace(report.host, facts=facts))

    return node


TRIMMED = primary_with_wal_from(HERE - LAG + 1)


def stranded(policy=AUTO):
    """Return a daemon that has verified that the WAL of pg2 is gone, and has waited since."""
    daemon = watching(policy).sees(TRIMMED, BEHIND).answered(Repoint, GONE)
    return daemon.sees(TRIMMED, BEHIND).sees(TRIMMED, BEHIND, after=61)


@pytest.mark.parametrize(
    ("seconds", "delay_ms", "is_named"), [(11, 0, True), (2, 0, False), (11, 60_000, False)]
)
def test_standby_that_hangs_in_its_archive_gets_a_cause_and_a_command(seconds, delay_ms, is_named):
    stuck = cut_off(upstream_host=HOSTS[PG1], is_replaying=True, apply_delay_ms=delay_ms)
    daemon = watching(AUTO).sees(healthy(), stuck).sees(healthy(), stuck, after=seconds)
    advice = advice_for(daemon.machine, PG2, AUTO)
    assert ("restore_command" in advice) == advice.endswith("failoverd rejoin pg2") == is_named


def test_standby_whose_wal_is_gone_is_copied():
    (rejoin,) = stranded().asked(Rejoin)
    assert rejoin.copied


@pytest.mark.parametrize(
    "policy",
    [replace(AUTO, rebuilds_automatically=False), replace(AUTO, rejoin=RejoinChoice.MANUAL)],
    ids=["without_key", "manual"],
)
def test_copy_that_is_not_permitted_is_left_to_the_printed_command(policy):
    daemon = stranded(policy)
    assert daemon.asked(Rejoin) == []
    assert advice_for(daemon.machine, PG2, policy).endswith("failoverd rebuild pg2")
    assert PG2 not in daemon.sees(healthy(senders=(sender(PG2),)), streaming()).machine.jobs


def test_standby_whose_wal_is_gone_cannot_be_completed_by_salvage():
    policy = replace(AUTO, rebuilds_automatically=False, max_data_loss_bytes=LAG // 2)
    machine = stranded(policy).machine
    assert trial_election(None, machine, policy).candidate is None
    assert trial_election(None, machine.without_job(PG2), policy).candidate == PG2


def test_refused_copy_leaves_the_standby_running_and_is_retried():
    daemon = stranded().answered(Rejoin, EffectFailed(REBUILD_REFUSED, Evidence("no room")))
    assert not daemon.machine.kept_out(PG2)
    assert daemon.sees(TRIMMED, BEHIND).sees(TRIMMED, BEHIND, after=121).asked(Rejoin)


@pytest.mark.parametrize(
    "primary", [healthy(), primary_with_wal_from(HERE - LAG)], ids=["unknown", "retained"]
)
def test_standby_that_may_still_catch_up_is_left_alone(primary):
    assert not watching(AUTO).sees(primary, BEHIND).machine.jobs


def behind(**facts):
    return cut_off(LAG, reach=Outcome.NOT_TRIED, upstream_host=HOSTS[PG1], **facts)


@pytest.mark.parametrize("apply_delay_ms", [0, 3_600_000])
@pytest.mark.parametrize("is_replaying", [False, True])
def test_standby_is_stranded_only_once_it_has_nothing_to_replay(apply_delay_ms, is_replaying):
    standby = behind(apply_delay_ms=apply_delay_ms, is_replaying=is_replaying)
    assert bool(watching(AUTO).sees(TRIMMED, standby).asked(Repoint)) != is_replaying


def test_standby_whose_archive_has_come_back_is_not_copied():
    daemon = watching(AUTO).sees(TRIMMED, BEHIND).answered(Repoint, GONE).sees(TRIMMED, BEHIND)
    assert daemon.sees(TRIMMED, behind(is_replaying=True), after=61).asked(Rejoin) == []


def test_cancelled_rebuild_is_not_repeated_without_the_key():
    daemon = stranded(replace(AUTO, rebuilds_automatically=False))
    daemon.told(OperatorRebuilds("ann", PG2))
    daemon.answered(Rejoin, EffectFailed(REJOIN_FAILED, Evidence("it was cancelled")))
    assert daemon.sees(TRIMMED, dead()).sees(TRIMMED, dead(), after=3600).asked(Rejoin) == []


def test_automatic_rebuild_can_be_cancelled():
    daemon, cancel = stranded(), OperatorRebuilds("ann", PG2, cancel=True)
    assert command_refusal(daemon.machine, cancel, AUTO) is None
    assert daemon.told(cancel).machine.jobs[PG2].rebuild.cancelled


def test_stranded_standby_is_left_alone_in_maintenance_and_in_observe_mode():
    assert not watching(replace(AUTO, mode=Mode.OBSERVE)).sees(TRIMMED, BEHIND).machine.jobs
    daemon = watching(AUTO)
    memory = replace(daemon.machine.memory, maintenance={PG2: Maintenance("ann", 1e12)})
    daemon.machine = replace(daemon.machine, memory=memory)
    assert not daemon.sees(TRIMMED, BEHIND).machine.jobs


@pytest.mark.parametrize(
    ("status", "is_replaced"), [("lost", True), ("", True), ("reserved", False)]
)
def test_missing_or_invalidated_slot_is_replaced(status, is_replaced):
    slots = (Slot("pg2", False, status, None),) if status else ()
    standby = cut_off(reach=Outcome.NOT_TRIED, upstream_host=HOSTS[PG1], primary_slot_name="pg2")
    daemon = watching(PAIR).sees(healthy(slots=slots), standby)
    assert bool(daemon.asked(Repoint)) == is_replaced


@pytest.mark.parametrize(
    "returned",
    [
        cut_off(reach=Outcome.NOT_TRIED, upstream_host=HOSTS[PG2]),
        streaming(upstream=HOSTS[PG2], upstream_host=HOSTS[PG2], timeline=2),
    ],
    ids=["stalled", "streaming"],
)
def test_standby_that_missed_a_failover_leaves_the_rejoined_old_primary(returned):
    daemon = watching(TRIO)
    memory = replace(daemon.machine.memory, timeline=Timeline(2))
    daemon.machine = replace(daemon.machine, memory=memory)
    primary, rejoined = healthy(timeline=2, senders=(sender(PG2),)), streaming(timeline=2)
    daemon.sees(primary, rejoined, gone())
    daemon.sees(primary, rejoined, returned).sees(primary, rejoined, returned)
    assert [(effect.node, effect.upstream) for effect in daemon.asked(Repoint)] == [(PG3, PG1)]


def without_data(name, at):
    look = Look(Outcome.REJECTED, at, at, "no data directory at /data", NO_DATA_DIR)
    return replace(dead()(name, at), host=HostReport(look))


@pytest.mark.parametrize("job", [None, Job.OWED_GUARD, Job.QUARANTINED])
def test_missing_data_directory_needs_a_command(job):
    daemon = watching(AUTO)
    if job is not None:
        daemon.machine = daemon.machine.with_job(PG2, NodeJob(job, Epoch(0)))
    daemon.sees(healthy(), without_data).sees(healthy(), without_data, after=3600)
    assert daemon.asked(Rejoin) == []
    advice = advice_for(daemon.machine, PG2, AUTO)
    assert advice.startswith("pg2 has no data directory at /data.")
    assert advice.endswith("failoverd rebuild pg2")
    refusal = command_refusal(daemon.machine, OperatorRejoins("ann", PG2), AUTO)
    assert refusal.endswith("failoverd rebuild pg2")


def test_only_an_automatic_copy_of_a_stranded_standby_counts_as_behind():
    assert stranded().asked(Rejoin)[0].is_behind
    assert not stranded().told(OperatorRebuilds("ann", PG2)).asked(Rejoin)[0].is_behind
    for doubt in ({"forked": {PG2: "is ahead"}}, {"lacking_data": frozenset({PG1})}):
        daemon = stranded()
        daemon.machine = replace(daemon.machine, memory=replace(daemon.machine.memory, **doubt))
        assert not daemon.asked(Rejoin)[0].is_behind


def test_lowered_delay_applies_to_a_node_that_is_already_waiting():
    daemon = watching(AUTO).sees(TRIMMED, BEHIND).answered(Repoint, GONE).sees(TRIMMED, BEHIND)
    daemon.policy = replace(AUTO, rejoin_delay_s=2.0)
    assert daemon.sees(TRIMMED, BEHIND).sees(TRIMMED, BEHIND, after=3).asked(Rejoin)


def problems(daemon):
    status = status_document("main", daemon.machine, daemon.now, daemon.policy)
    return {(p["kind"], p["sentence"]) for p in status["verdict"]["problems"]}


def test_failed_attempt_is_a_problem_of_its_own_with_a_command_to_retry():
    daemon = stranded()
    assert ("node", "pg2 is being copied.") in problems(daemon)
    daemon.answered(Rejoin, EffectFailed(REJOIN_FAILED, Evidence("no room")))
    assert ("replication", "An attempt to bring pg2 back has failed.") in problems(daemon)
    assert advice_for(daemon.machine, PG2, AUTO).endswith(": failoverd rebuild pg2")


def test_verdict_names_a_missing_data_directory():
    daemon = watching(AUTO).sees(healthy(), without_data)
    assert ("node", "pg2 has no data directory.") in problems(daemon)


LISTS_PG2 = healthy(senders=(sender(PG2),))


def at_old_address(lag=0, **facts):
    return cut_off(lag, reach=Outcome.NOT_TRIED, **{"upstream_host": "192.0.2.99", **facts})


@pytest.mark.parametrize(
    "facts",
    [{}, {"upstream_host": HOSTS[PG2]}, {"upstream_host": HOSTS[PG1], "upstream_port": 5433}],
    ids=["host", "swapped", "port"],
)
def test_standby_follows_the_primary_to_a_new_address_even_after_a_daemon_restart(facts):
    daemon, standby = watching(AUTO, primary=LISTS_PG2).restarted(), at_old_address(**facts)
    assert daemon.sees(healthy(), standby).sees(healthy(), standby).asked(Repoint) == []
    (repoint,) = daemon.sees(healthy(), standby, after=10).asked(Repoint)
    assert (repoint.node, repoint.upstream) == (PG2, PG1)


def test_cascading_standby_follows_its_upstream_to_a_new_address():
    daemon = watching(TRIO).sees(healthy(), streaming(), streaming(upstream=HOSTS[PG2]))
    daemon.sees(healthy(), streaming(), at_old_address()).wakes(10)
    assert [repoint.upstream for repoint in daemon.asked(Repoint)] == [PG2]


def test_standby_that_reconnects_through_a_virtual_ip_keeps_it():
    daemon = watching(AUTO, primary=LISTS_PG2).sees(healthy(), at_old_address())
    daemon.sees(LISTS_PG2, streaming(upstream="192.0.2.99"), after=5)
    assert not daemon.wakes(10).machine.jobs


def test_standby_that_is_ahead_of_a_primary_restored_at_a_new_address_is_not_repointed():
    daemon = watching(AUTO, primary=LISTS_PG2)
    for _ in range(15):
        assert not daemon.sees(healthy(), at_old_address(-500)).asked(Repoint)
    assert PG2 in daemon.machine.memory.forked


@pytest.mark.parametrize(("host", "cause"), [("192.0.2.99", "192.0.2.99:5432"), ("", "no host")])
def test_standby_that_the_primary_never_listed_is_left_to_the_printed_command(host, cause):
    machine = watching(AUTO).sees(healthy(), at_old_address(upstream_host=host)).machine
    assert not machine.jobs
    assert cause in advice_for(machine, PG2, AUTO)
    assert advice_for(machine, PG2, AUTO).endswith(": failoverd rejoin pg2")


@pytest.mark.parametrize(
    ("was_thawed", "replayed_bytes", "is_repointed"),
    [(True, 0, True), (True, 10, False), (False, 0, False)],
)
def test_only_a_standby_that_stands_still_since_its_thaw_is_repointed(
    was_thawed, replayed_bytes, is_repointed
):
    daemon = watching(AUTO)
    memory = replace(
        daemon.machine.memory, thawed_at={PG2: daemon.now.monotonic} if was_thawed else {}
    )
    daemon.machine = replace(daemon.machine, memory=memory)
    for second in range(12):
        lag = 500 - second * replayed_bytes
        daemon.sees(healthy(), at_old_address(lag, upstream_host=HOSTS[PG1], is_replaying=True))
    assert (PG2 in daemon.machine.jobs) == is_repointed


def test_stalled_standby_keeps_a_configured_virtual_ip():
    policy = replace(AUTO, targets={"vip": TargetPolicy(virtual_ip="192.0.2.99")})
    machine = watching(policy, primary=LISTS_PG2).sees(healthy(), at_old_address()).machine
    assert not machine.jobs
    assert advice_for(machine, PG2, policy).endswith(": failoverd rejoin pg2")

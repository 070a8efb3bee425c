"""Repointing standbys at a new primary, and preparing that primary.

All tests share one failover. Each test uses its own standby, set up differently beforehand.
"""

import asyncio
from dataclasses import dataclass, replace

import pytest

from failoverd.config.conninfo import parse_conninfo
from failoverd.config.models import Replication
from failoverd.core.facts.cluster import ControlState, Slot
from failoverd.core.facts.evidence import Evidence, FenceProof, ProofKind, SavedSettings
from failoverd.core.facts.values import Epoch, Lsn, NodeName
from failoverd.core.state.effects import PreparePrimary, Promote, Repoint, SetSynchronous
from failoverd.core.state.results import (
    WAL_GONE,
    EffectFailed,
    PrimaryPrepared,
    Promoted,
    Repointed,
    SynchronousSet,
)
from failoverd.demo import postgres
from failoverd.demo.postgres import Server
from failoverd.effects import prepare_primary
from failoverd.effects.attempt import Attempt
from failoverd.effects.credentials import try_credentials
from failoverd.effects.freeze import SETTINGS, _saved
from failoverd.effects.perform import perform
from failoverd.effects.repoint import missing_wal
from failoverd.probe.server import STATUS
from failoverd.survey.probes import connect_for_check
from tests.cluster.harness import servers
from tests.cluster.harness.effect_context import effect_context

pytestmark = pytest.mark.long

PG1, PG2 = NodeName("pg1"), NodeName("pg2")
EPOCH = Epoch(7)
FROZEN, OFFLINE, IN_CONF, FROZEN_BY_OTHER, AHEAD = STANDBYS = ("pg3", "pg4", "pg5", "pg6", "pg7")
WITH_SLOTS = (FROZEN, OFFLINE, IN_CONF)


@dataclass(frozen=True)
class FailedOver:
    """The cluster after a failover: pg1 is dead and pg2 is the primary on timeline 2."""

    pg1: Server
    pg2: Server
    standbys: dict[str, Server]
    saved: dict[str, SavedSettings]

    async def repoint(self, name, *, known=True):
        saved = self.saved.get(name) if known else None
        context = effect_context(self.pg2, self.pg1, self.standbys[name])
        return await perform(Repoint(NodeName(name), PG2, EPOCH, saved), context)


@pytest.fixture(scope="module")
def failed_over(installations):
    installation = installations(servers.binaries_by_major()[0])
    with servers.cluster(installation, "pg2", *STANDBYS, **servers.RETRIES_SOON) as cluster:
        pg1, pg2 = cluster.pg1, cluster["pg2"]
        postgres.sql(pg1, "create table before (); create role watcher login;")
        postgres.sql(pg1, "grant pg_monitor to watcher;")
        for name in WITH_SLOTS:
            stream_through_slot(pg1, cluster[name])
        move_conninfo_to_postgresql_conf(cluster[IN_CONF])
        postgres.stop(cluster[OFFLINE])
        saved = {
            name: asyncio.run(freeze(cluster[name])) for name in (FROZEN, IN_CONF, FROZEN_BY_OTHER)
        }
        asyncio.run(freeze(pg2))
        postgres.sql(pg1, "create table only_pg7_has_it ();")
        servers.wait_until(
            lambda: postgres.sql(cluster[AHEAD], "select to_regclass('only_pg7_has_it');") != "",
            "pg7 to have it",
        )
        saved[AHEAD] = asyncio.run(freeze(cluster[AHEAD]))
        fail_over(pg1, pg2)
        servers.start(cluster[OFFLINE])
        yield FailedOver(pg1, pg2, dict(cluster.standbys), saved)


def stream_through_slot(pg1, standby):
    name = standby.name
    postgres.sql(pg1, f"select pg_create_physical_replication_slot('{name}');")
    postgres.sql(standby, f"alter system set primary_slot_name = '{name}';")
    postgres.sql(standby, "select pg_reload_conf();")
    active = f"select active from pg_replication_slots where slot_name = '{name}';"
    servers.wait_until(lambda: postgres.sql(pg1, active) == "t", f"{name} to use its slot")


def move_conninfo_to_postgresql_conf(standby):
    """Move primary_conninfo from postgresql.auto.conf to postgresql.conf."""
    conninfo = postgres.sql(standby, "show primary_conninfo;")
    with (standby.data_dir / "postgresql.conf").open("a") as conf:
        conf.write("primary_conninfo = '" + conninfo.replace("'", "''") + "'\n")
    postgres.sql(standby, "alter system reset primary_conninfo;")


async def freeze(server):
    """Freeze the standby and return its previous settings, as a failover saves them."""
    client = servers.host_client(server)
    answer = await client.act("settings")
    saved = SavedSettings(tuple((name, _saved(answer, name)) for name in SETTINGS))
    assert (await client.act("freeze")).done
    return saved


def fail_over(pg1, pg2):
    postgres.kill(pg1)
    postgres.sql(pg2, "select pg_promote();")
    servers.wait_until(lambda: not servers.in_recovery(pg2), "the promotion")


def wait_until_following(primary, standby, slot=""):
    streams = "select status || ' ' || received_tli || ' ' || slot_name from pg_stat_wal_receiver;"
    servers.wait_until(
        lambda: postgres.sql(standby, streams) == f"streaming 2 {slot}", f"{standby.name} to stream"
    )
    postgres.wait_until_streaming(primary, standby)


async def test_frozen_standby_follows_the_new_primary_with_its_own_slot_and_name(failed_over):
    pg3 = failed_over.standbys[FROZEN]
    for _ in range(2):
        result = await failed_over.repoint(FROZEN)
        assert isinstance(result, Repointed), result
        wait_until_following(failed_over.pg2, pg3, FROZEN)
    delays = "select string_agg(setting, ' ') from pg_settings where name ~ 'max_standby.*delay';"
    assert postgres.sql(pg3, delays) == "30000 30000"
    assert "password" not in str(result)


async def test_standby_offline_during_failover_keeps_its_settings_except_the_host(failed_over):
    result = await failed_over.repoint(OFFLINE)
    assert isinstance(result, Repointed), result
    wait_until_following(failed_over.pg2, failed_over.standbys[OFFLINE], OFFLINE)


async def test_conninfo_from_postgresql_conf_is_repointed(failed_over):
    assert dict(failed_over.saved[IN_CONF].values)["primary_conninfo"] is None
    result = await failed_over.repoint(IN_CONF)
    assert isinstance(result, Repointed), result
    wait_until_following(failed_over.pg2, failed_over.standbys[IN_CONF], IN_CONF)


async def test_frozen_standby_without_saved_settings_is_left_unchanged(failed_over):
    result = await failed_over.repoint(FROZEN_BY_OTHER, known=False)
    assert isinstance(result, EffectFailed)
    assert postgres.sql(failed_over.standbys[FROZEN_BY_OTHER], "show primary_conninfo;") == ""


async def test_standby_ahead_of_the_fork_point_waits_on_its_old_timeline(failed_over):
    result = await failed_over.repoint(AHEAD)
    assert isinstance(result, Repointed), result
    waits = "select status || ' ' || received_tli from pg_stat_wal_receiver;"
    servers.wait_until(
        lambda: postgres.sql(failed_over.standbys[AHEAD], waits) == "waiting 1", "pg7 to wait"
    )


@pytest.mark.parametrize("archive", ["", "cp /nowhere/%f %p"], ids=["none", "without it"])
@pytest.mark.sampled(2)
async def test_repoint_advises_rebuild_if_upstream_no_longer_has_the_needed_wal(
    installations, archive
):
    installation = installations(servers.binaries_by_major()[0])
    with servers.cluster(installation, "pg2", wal_keep_size="0") as cluster:
        pg1, pg2 = cluster.pg1, cluster["pg2"]
        postgres.sql(pg2, f"alter system set restore_command = '{archive}';")
        postgres.stop(pg2)
        servers.start(pg2)
        again = Repoint(PG2, PG1, EPOCH, await freeze(pg2), attempt=1)
        context = effect_context(pg1, pg2)
        assert await missing_wal(Attempt(context, PG2, ""), PG1) is None
        for number in range(3):
            postgres.sql(pg1, f"create table later{number} (); select pg_switch_wal(); checkpoint;")
        refused = await perform(again, context)
        assert isinstance(refused, EffectFailed), refused
        assert refused.reason == WAL_GONE
        assert "pg1 no longer has the WAL that pg2 needs" in refused.evidence.sentence
        assert refused.advice == "failoverd rebuild pg2"


@pytest.mark.campaign
async def test_delayed_standby_lacks_wal_only_once_it_has_replayed_its_own(installations):
    installation = installations(servers.binaries_by_major()[0])
    with servers.cluster(installation, "pg2", wal_keep_size="0") as cluster:
        pg1, pg2 = cluster.pg1, cluster["pg2"]
        postgres.sql(
            pg2, "alter system set recovery_min_apply_delay = '1h'; select pg_reload_conf();"
        )
        postgres.sql(pg1, "create table delayed ();")
        waits = "select wait_event from pg_stat_activity where backend_type = 'startup';"
        servers.wait_until(lambda: postgres.sql(pg2, waits) == "RecoveryApplyDelay", "the delay")
        postgres.stop(pg2)
        for number in range(3):
            postgres.sql(pg1, f"create table later{number} (); select pg_switch_wal(); checkpoint;")
        servers.start(pg2)
        attempt = Attempt(effect_context(pg1, pg2), PG2, "")
        assert (await attempt.select(STATUS)).row["is_replaying"]
        assert await missing_wal(attempt, PG1) is None

        postgres.sql(pg2, "alter system set recovery_min_apply_delay = '1ms';")
        postgres.stop(pg2)
        servers.start(pg2)
        servers.wait_until(lambda: "Retry" in postgres.sql(pg2, waits), "it waits for WAL")
        assert not (await attempt.select(STATUS)).row["is_replaying"]
        assert "no longer has the WAL" in await missing_wal(attempt, PG1)


async def test_repoint_replaces_an_invalidated_slot(installations):
    installation = installations(servers.binaries_by_major()[0])
    with servers.cluster(
        installation, "pg2", max_slot_wal_keep_size="0", wal_keep_size="0"
    ) as cluster:
        pg1, pg2 = cluster.pg1, cluster["pg2"]
        postgres.sql(pg1, "select pg_create_physical_replication_slot('spare', true);")
        for number in range(3):
            postgres.sql(pg1, f"create table later{number} (); select pg_switch_wal();")
        postgres.sql(pg1, "create table last ();")
        has_all = "select to_regclass('last') is not null;"
        servers.wait_until(lambda: postgres.sql(pg2, has_all) == "t", "pg2 has left the old WAL")
        postgres.sql(pg1, "checkpoint;")
        status = "select wal_status from pg_replication_slots where slot_name = 'spare';"
        assert postgres.sql(pg1, status) == "lost"
        postgres.sql(pg2, "alter system set primary_slot_name = 'spare';")
        result = await perform(Repoint(PG2, PG1, EPOCH, None), effect_context(pg1, pg2))
        assert isinstance(result, Repointed), result
        assert postgres.sql(pg1, status) != "lost"


CHECKPOINT = "select timeline_id, checkpoint_lsn from pg_control_checkpoint();"


async def test_new_primary_gets_the_usable_slots_and_a_checkpoint(failed_over):
    before = postgres.sql(failed_over.pg2, CHECKPOINT)
    slots = (
        Slot("streams", True, "", None),
        Slot("away", False, "", None),
        Slot("idle", False, "lost", None),
        Slot("reports", True, "", None, logical=True),
    )
    result = await perform(
        PreparePrimary(PG2, EPOCH, slots), effect_context(failed_over.pg2, failed_over.pg1)
    )
    assert isinstance(result, PrimaryPrepared), result
    assert "slots created: away, streams" in result.evidence.sentence
    assert "inactive slots not created: idle" in result.evidence.sentence
    assert "reports" not in result.evidence.sentence
    slot_names = postgres.sql(
        failed_over.pg2, "select slot_name from pg_replication_slots;"
    ).split()
    assert set(slot_names) - set(WITH_SLOTS) == {"away", "streams"}
    after = postgres.sql(failed_over.pg2, CHECKPOINT)
    assert after.startswith("2|")
    assert after != before


async def test_new_primary_archives_pending_segments_and_reports_missing_ones(failed_over):
    old, new = (server.data_dir / "pg_wal" for server in (failed_over.pg1, failed_over.pg2))
    present = min(file.name for file in new.glob("00000001????????????????"))
    gone = "0000000100000000000000FE"
    for name in (present, gone):
        (old / f"archive_status/{name}.ready").touch()
    (new / f"archive_status/{present}.done").touch()
    (failed_over.pg1.data_dir / "standby.signal").touch()
    (failed_over.pg1.data_dir / "failoverd.guard").write_text(f"epoch={EPOCH}\n")
    result = await perform(
        PreparePrimary(PG2, EPOCH, ()), effect_context(failed_over.pg2, failed_over.pg1)
    )
    assert f"MISSING from the archive ({gone})" in result.evidence.sentence
    assert {file.name for file in (new / "archive_status").glob(f"{present}.*")} == {
        f"{present}.ready"
    }


@pytest.mark.campaign
async def test_new_primary_limits_slot_wal_size_only_if_no_limit_is_set(failed_over):
    limit = "select setting::int, source from pg_settings where name = 'max_slot_wal_keep_size';"
    result = await perform(
        PreparePrimary(PG2, EPOCH, ()), effect_context(failed_over.pg2, failed_over.pg1)
    )
    assert isinstance(result, PrimaryPrepared), result
    megabytes, source = postgres.sql(failed_over.pg2, limit).split("|")
    assert int(megabytes) >= 64
    assert source == "configuration file"
    record = failed_over.pg2.data_dir / "max_slot_wal_keep_size.record"
    assert record.read_text() == f"{megabytes}\n"
    for recorded, is_kept in (("7", True), ("99999999", False)):
        record.write_text(f"{recorded}\n")
        postgres.sql(failed_over.pg2, "alter system set max_slot_wal_keep_size = 99999999;")
        postgres.sql(failed_over.pg2, "select pg_reload_conf();")
        await perform(PreparePrimary(PG2, EPOCH, ()), effect_context(failed_over.pg2))
        assert postgres.sql(failed_over.pg2, limit).startswith("99999999|") is is_kept
    postgres.sql(failed_over.pg2, "alter system set max_slot_wal_keep_size = -1;")
    postgres.sql(failed_over.pg2, "select pg_reload_conf();")
    await perform(PreparePrimary(PG2, EPOCH, ()), effect_context(failed_over.pg2, failed_over.pg1))
    assert postgres.sql(failed_over.pg2, limit).startswith("-1|")


async def test_long_checkpoint_does_not_keep_checks_from_logging_in(failed_over, monkeypatch):
    monkeypatch.setattr(prepare_primary, "CHECKPOINT", "select pg_sleep(3)")
    monkeypatch.setattr(prepare_primary, "CHECKPOINT_S", 0.1)
    context = effect_context(failed_over.pg2, failed_over.pg1)
    result = await perform(PreparePrimary(PG2, EPOCH, ()), context)
    assert "checkpoint in progress" in result.evidence.sentence
    look, session = await connect_for_check(context.nodes[PG2].address, context.monotonic, 1.5)
    assert look.ok, look
    await session.close()


async def test_checkpoint_runs_through_the_host_if_the_role_lacks_the_privilege(failed_over):
    before = postgres.sql(failed_over.pg2, CHECKPOINT)
    result = await perform(
        PreparePrimary(PG2, EPOCH, ()),
        effect_context(failed_over.pg2, failed_over.pg1, role="watcher"),
    )
    assert isinstance(result, PrimaryPrepared), result
    assert "checkpoint in progress" in result.evidence.sentence
    servers.wait_until(
        lambda: (
            (now := postgres.sql(failed_over.pg2, CHECKPOINT)).startswith("2|") and now != before
        ),
        "the checkpoint",
    )


@pytest.mark.parametrize("binaries", servers.each_major()[1:])
async def test_promote_prepare_and_repoint_work_on_other_major_versions(installations, binaries):
    with servers.cluster(installations(binaries), "pg2", "pg3") as cluster:
        pg1, pg2, pg3 = cluster.pg1, cluster["pg2"], cluster["pg3"]
        stream_through_slot(pg1, pg3)
        saved = await freeze(pg3)
        await freeze(pg2)
        postgres.kill(pg1)
        context = effect_context(pg2, pg1, pg3)
        proof = FenceProof(
            ProofKind.STOPPED, PG1, EPOCH, context.monotonic(), ControlState.IN_PRODUCTION, None,
            Evidence("it was killed"),
        )  # fmt: skip
        result = await perform(Promote(PG2, proof, Lsn(0), EPOCH), context)
        assert isinstance(result, Promoted), result
        slots = (Slot("pg3", True, "", None),)
        result = await perform(PreparePrimary(PG2, EPOCH, slots), context)
        assert isinstance(result, PrimaryPrepared), result
        result = await perform(Repoint(NodeName("pg3"), PG2, EPOCH, saved), context)
        assert isinstance(result, Repointed), result
        wait_until_following(pg2, pg3, "pg3")
        result = await perform(SetSynchronous(PG2, 'ANY 1 ("pg3")', EPOCH), context)
        assert isinstance(result, SynchronousSet), result
        postgres.sql(pg2, "create table after ();")
        waits = "select sync_state from pg_stat_replication;"
        servers.wait_until(lambda: postgres.sql(pg2, waits) == "quorum", "commits to wait for pg3")


@pytest.mark.parametrize(("sslmode", "falls_back"), [("prefer", True), ("verify-ca", False)])
@pytest.mark.campaign
async def test_fallback_login_never_verifies_less(failed_over, sslmode, falls_back):
    context = effect_context(failed_over.pg2)
    node = context.nodes[PG2]
    user = parse_conninfo(dict(failed_over.saved[FROZEN].values)["primary_conninfo"])["user"]
    node = replace(node, replication=Replication(user=user, sslmode="prefer"))
    attempt = Attempt(replace(context, nodes={PG2: node}), PG2, "")
    credentials = await try_credentials(attempt, f"user=unknown sslmode={sslmode}", node)
    assert bool(credentials.fallback) is falls_back, credentials.note

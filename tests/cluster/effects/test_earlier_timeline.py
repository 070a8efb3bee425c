"""A standby that has not reached the lost primary's timeline gets its WAL, or skips its number."""

from dataclasses import replace

import pytest

from failoverd.core.facts.keeper import KEEPER
from failoverd.core.facts.values import Lsn, NodeName, Timeline
from failoverd.core.state.effects import Salvage
from failoverd.core.state.results import NotSalvaged, Salvaged
from failoverd.demo import postgres
from failoverd.effects import salvage as salvage_effect
from failoverd.effects.perform import perform
from failoverd.transport.host_facts import timeline_history
from tests.cluster.harness import servers
from tests.cluster.harness.keeper import running_keeper
from tests.cluster.harness.salvage import EPOCH, Scene, flushed, hold_back, received, rows, write
from tests.cluster.harness.servers import host_client

pytestmark = pytest.mark.long

TWO_MAJORS = servers.binaries_by_major()[:2]


@pytest.fixture
def cluster(installations, request):
    """Provide pg1, its successor pg2, and a standby that retries only when it is woken."""
    installation = installations(getattr(request, "param", TWO_MAJORS[0]))
    settings = {"autovacuum": "off", "wal_retrieve_retry_interval": "1h", "wal_keep_size": "256MB"}
    with servers.cluster(installation, "pg2", "pg3", **settings) as started:
        write(started.pg1)
        for standby in started.standbys.values():
            catch_up(standby, started.pg1)
        yield started


def catch_up(standby, primary):
    position = flushed(primary)
    servers.wait_until(lambda: received(standby) >= position, f"{standby.name} has caught up")


def promote(server):
    def is_promoted():
        # A standby that loses its stream may first sleep for the retry interval.
        # A reload wakes it.
        postgres.sql(server, "select pg_reload_conf();")
        return not servers.in_recovery(server)

    postgres.sql(server, "select pg_promote(wait => false);")
    servers.wait_until(is_promoted, "it takes writes")


def lose_successor(cluster, candidate, megabytes=0.2):
    """Stop pg1, let pg2 take over and write, and crash it."""
    postgres.stop(cluster.pg1)
    promote(cluster["pg2"])
    write(cluster["pg2"], megabytes)
    return Scene(cluster["pg2"], candidate, timeline=2).crash()


async def history_of(server, timeline):
    return timeline_history(await host_client(server).call(
        "history", timeline=str(timeline),
        system_identifier=(await host_client(server).facts()).system_identifier,
    ))  # fmt: skip


async def salvage(s, history=None):
    position, history = await s.freeze(), history or await history_of(s.primary, 2)
    source, candidate = NodeName(s.primary.name), NodeName(s.standby.name)
    effect = Salvage(source, candidate, source, position, Timeline(2), EPOCH, history=history)
    return await perform(effect, s.context())


def start_as_standby(server):
    (server.data_dir / "standby.signal").touch()
    servers.chown_to_server_user(server.data_dir / "standby.signal")
    servers.start(server)


def history_files(server):
    return sorted(file.name[:8] for file in (server.data_dir / "pg_wal").glob("*.history"))


@pytest.mark.parametrize("cluster", TWO_MAJORS, indirect=True, ids=lambda b: str(b.major))
@pytest.mark.sampled(2)
async def test_old_primary_gets_all_wal_of_its_lost_successor(cluster):
    s = lose_successor(cluster, cluster.pg1)
    start_as_standby(cluster.pg1)
    assert (await host_client(s.standby).facts()).wal_timeline == 1
    result = await salvage(s)
    assert isinstance(result, Salvaged), result.evidence.sentence
    facts = await host_client(s.standby).facts()
    assert (facts.wal_timeline, facts.wal_history) == (2, await history_of(s.primary, 2))
    assert s.promoted() == s.wanted
    assert s.switch_point() == result.end.end


@pytest.mark.campaign
async def test_old_primary_gets_the_keepers_wal_of_its_lost_successor(cluster, tmp_path):
    pg1, pg2 = cluster.pg1, cluster["pg2"]
    async with running_keeper(tmp_path / "keeper", tmp_path) as keeper:
        await keeper.follow(pg1, keep_from=None)
        postgres.stop(pg1)
        await keeper.detach()
        promote(pg2)
        await keeper.follow(pg2, keep_from=None)
        write(pg2, 20)
        await keeper.catch_up(pg2)
        s = Scene(pg2, pg1, timeline=2).crash()
        kept = await keeper.detach()
    start_as_standby(pg1)
    effect = Salvage(
        NodeName("pg2"), NodeName("pg1"), KEEPER, await s.freeze(), kept.timeline, EPOCH,
        kept.wal_end, history=await history_of(pg2, 2),
    )  # fmt: skip
    result = await perform(effect, replace(s.context(), keeper=keeper))
    assert isinstance(result, Salvaged), result.evidence.sentence
    assert s.promoted() == s.wanted
    assert s.switch_point() == kept.end


@pytest.mark.campaign
async def test_standby_segments_before_the_fork_gets_both_timelines_and_survives_a_restart(cluster):
    hold_back(cluster["pg3"])
    write(cluster.pg1, 20)
    s = lose_successor(cluster, cluster["pg3"], 20)
    result = await salvage(s)
    assert isinstance(result, Salvaged), result.evidence.sentence
    postgres.stop(s.standby, "immediate")
    servers.start(s.standby)
    assert s.promoted() == s.wanted
    assert s.switch_point() == result.end.end


async def test_copy_that_is_not_replayed_past_the_fork_does_not_count(cluster, monkeypatch):
    monkeypatch.setattr(salvage_effect, "FORK_STALL_S", 0.5)
    hold_back(cluster["pg3"])
    postgres.sql(cluster["pg3"], "alter system set recovery_min_apply_delay = '1h';")
    write(cluster.pg1)
    result = await salvage(lose_successor(cluster, cluster["pg3"]))
    assert isinstance(result, NotSalvaged)
    assert "would discard the rest" in result.evidence.sentence


@pytest.mark.campaign
async def test_standby_with_another_history_of_that_timeline_gets_no_wal(cluster):
    hold_back(cluster["pg3"])
    s = lose_successor(cluster, cluster["pg3"])
    await s.freeze()
    assert (await host_client(s.standby).act("timelines", timeline="2", history="1:1/0")).done
    result = await salvage(s)
    assert isinstance(result, NotSalvaged)
    assert "its history of timeline 2 differs" in result.evidence.sentence


@pytest.mark.parametrize("cluster", TWO_MAJORS, indirect=True, ids=lambda b: str(b.major))
@pytest.mark.campaign
async def test_placeholders_raise_the_timeline_and_standbys_can_follow(cluster):
    pg2, pg3 = cluster["pg2"], cluster["pg3"]
    postgres.stop(cluster.pg1)
    assert not (await host_client(pg2).act("timelines", timeline="3")).done, "it is not frozen"
    position = await Scene(cluster.pg1, pg2).freeze()
    assert (await host_client(pg2).act("timelines", timeline="3")).done
    postgres.sql(pg2, "select pg_reload_conf();")  # It sees the placeholders, and ignores them.
    promote(pg2)
    assert await history_of(pg2, 4) == ((1, position),)
    assert (await host_client(pg2).act("timelines", timeline="3")).done, "it is safe to repeat"
    await host_client(pg2).act("thaw", **NO_SETTINGS)
    assert history_files(pg2) == ["00000002", "00000003", "00000004"]
    postgres.kill(pg2)
    servers.start(pg2)
    write(pg2)
    follow(pg3, pg2)
    assert rows(pg3) == rows(pg2)


NO_SETTINGS = {
    f"restore_{name}_unset": "yes"
    for name in (
        "primary_conninfo", "primary_slot_name", "max_standby_archive_delay",
        "max_standby_streaming_delay",
    )
}  # fmt: skip


def follow(standby, primary):
    conninfo = f"host=127.0.0.1 port={primary.port} user={postgres.SUPERUSER}"
    postgres.sql(standby, f"alter system set primary_conninfo = '{conninfo}';")
    postgres.sql(standby, "alter system set primary_slot_name = '';")
    postgres.sql(standby, "alter system set wal_retrieve_retry_interval = '100ms';")
    postgres.sql(standby, "select pg_reload_conf();")
    position, replayed = flushed(primary), "select pg_last_wal_replay_lsn();"
    servers.wait_until(lambda: Lsn.parse(postgres.sql(standby, replayed)) >= position, "it follows")


@pytest.mark.parametrize("undo", ["thaw", "retire", "start"])
@pytest.mark.campaign
async def test_standby_that_is_not_promoted_after_all_follows_the_returning_primary(cluster, undo):
    hold_back(cluster["pg3"])
    s, client = lose_successor(cluster, cluster["pg3"]), host_client(cluster["pg3"])
    await s.freeze()
    assert (await client.act("timelines", timeline="2")).done
    if undo == "start":
        postgres.kill(s.standby)
    answer = await client.act(undo, timeline="2", **NO_SETTINGS)
    assert answer.done, answer.run.output
    assert history_files(s.standby) == []
    if undo == "retire":
        servers.start(s.standby)
    servers.start(s.primary)
    servers.wait_until(lambda: answers(s.standby), "the standby is ready")
    follow(s.standby, s.primary)
    assert rows(s.standby) == s.wanted


def answers(server):
    try:
        return servers.in_recovery(server)
    except postgres.PostgresFailed:
        return False


@pytest.mark.campaign
async def test_promotion_before_a_known_fork_names_that_timeline_as_its_parent(cluster):
    """This is why `forks_after_promotion` distrusts a history that is out of order."""
    hold_back(cluster["pg3"])
    write(cluster.pg1)
    s = lose_successor(cluster, cluster["pg3"])
    position, ((_, fork),) = await s.freeze(), await history_of(s.primary, 2)
    log = s.standby.log
    assert (await host_client(s.standby).act("timelines", timeline="2", history=f"1:{fork}")).done
    servers.wait_until(lambda: "new target timeline is 2" in log.read_text(), "it heads for 2")
    promote(s.standby)
    assert await history_of(s.standby, 3) == ((1, fork), (2, position))
    write(s.standby)
    wanted = rows(s.standby)
    postgres.kill(s.standby)
    servers.start(s.standby)
    assert rows(s.standby) == wanted


@pytest.mark.parametrize("cluster", TWO_MAJORS, indirect=True)
@pytest.mark.parametrize("last_statement", ["select 1;", "select pg_switch_wal();", "checkpoint;"])
@pytest.mark.campaign
async def test_replay_position_of_a_promoted_server_is_its_fork(cluster, last_statement):
    postgres.sql(cluster.pg1, last_statement)
    catch_up(cluster["pg2"], cluster.pg1)
    promote(cluster["pg2"])
    write(cluster["pg2"])
    replayed = Lsn.parse(postgres.sql(cluster["pg2"], "select pg_last_wal_replay_lsn();").strip())
    assert await history_of(cluster["pg2"], 2) == ((1, replayed),)

"""Starting a fenced node as a standby on its own data, while there is no primary."""

import pytest

from failoverd.core.facts.values import Epoch, NodeName
from failoverd.core.state.effects import Rejoin
from failoverd.core.state.results import REJOIN_FAILED, EffectFailed, Rejoining
from failoverd.demo import postgres
from failoverd.effects.archive_bypass import bypass_archive
from failoverd.effects.attempt import Attempt
from failoverd.effects.perform import perform
from tests.cluster.harness import servers
from tests.cluster.harness.effect_context import effect_context
from tests.cluster.harness.servers import chown_to_server_user, host_client

pytestmark = pytest.mark.long

STAND_BY = Rejoin(NodeName("pg1"), NodeName("pg2"), Epoch(7), begun=True, without_primary=True)


@pytest.fixture
def server(installation, work_dir, running):
    return running(servers.start_primary(installation, work_dir))


async def crash_and_fence(server):
    context = effect_context(server)
    postgres.kill(server)
    assert (await host_client(server).act("stop", mode="dead_only")).done
    return context


async def test_node_is_started_only_once_its_tablespace_is_mounted(server):
    space = server.directory / "space"
    space.mkdir()
    chown_to_server_user(space)
    postgres.sql(server, f"create tablespace space location '{space}';")
    postgres.sql(server, "create table spaced tablespace space as select 1 n;")
    postgres.sql(server, "checkpoint;")
    context = await crash_and_fence(server)
    (contents,) = space.iterdir()
    unmounted = contents.rename(server.directory / "unmounted")

    result = await perform(STAND_BY, context)
    assert isinstance(result, EffectFailed), result
    assert result.reason == REJOIN_FAILED
    assert f"the tablespace in {space} has no data" in result.evidence.sentence
    assert not (await host_client(server).facts()).processes

    unmounted.rename(contents)
    assert isinstance(await perform(STAND_BY, context), Rejoining)
    servers.wait_until(lambda: servers.in_recovery(server), "it runs as a standby")
    assert postgres.sql(server, "select n from spaced;") == "1"


@pytest.mark.parametrize("is_guarded", [True, False])
@pytest.mark.campaign
async def test_node_with_a_hanging_archive_starts_without_it_until_it_is_frozen(server, is_guarded):
    postgres.sql(server, "alter system set restore_command = 'sleep 600';")
    settings = server.data_dir / "postgresql.auto.conf"
    context = await crash_and_fence(server)
    if not is_guarded:
        (server.data_dir / "failoverd.guard").unlink()
    assert (await host_client(server).facts()).has_archive

    assert isinstance(await perform(STAND_BY, context), Rejoining)
    servers.wait_until(lambda: servers.in_recovery(server), "it runs as a standby")
    assert (await perform(STAND_BY, context)).stands_by

    assert (await host_client(server).act("freeze")).done
    assert "restore_command = 'sleep 600'" in settings.read_text()


@pytest.mark.campaign
async def test_node_under_its_guard_is_restarted_to_end_a_hanging_restore_command(server):
    context = await crash_and_fence(server)
    await perform(STAND_BY, context)
    servers.wait_until(lambda: servers.in_recovery(server), "it runs as a standby")
    postgres.sql(server, "alter system set restore_command = 'sleep 600';")
    assert (await host_client(server).act("freeze")).done
    is_waiting = "select wait_event from pg_stat_activity where backend_type = 'startup';"
    servers.wait_until(lambda: postgres.sql(server, is_waiting) in ("", "RestoreCommand"), "a call")

    answer = await bypass_archive(Attempt(context, STAND_BY.node, "failed", STAND_BY.epoch))
    assert (answer.field("verdict"), answer.field("restarted")) == ("bypassed", "yes")
    servers.wait_until(lambda: servers.in_recovery(server), "it runs as a standby again")


async def test_node_whose_rewind_was_cut_short_keeps_waiting_for_a_primary(server):
    context = await crash_and_fence(server)
    work = server.directory / "data.failoverd"
    work.mkdir()
    (work / "state").write_text("phase=failed\nmethod=rewind\n")
    facts = await host_client(server).facts()
    assert not (facts.is_half_overwritten or facts.has_archive)
    server.data_dir.chmod(0o701)

    result = await perform(STAND_BY, context)
    assert isinstance(result, Rejoining), result
    assert (result.begun, result.stands_by) == (True, False)
    assert (await host_client(server).facts()).is_half_overwritten

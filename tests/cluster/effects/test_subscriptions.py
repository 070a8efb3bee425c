"""A poll finds the subscriptions, and the host makes them wait for synchronous replication."""

import pytest

from failoverd.core.facts.derived import Derived
from failoverd.core.facts.values import Epoch, NodeName
from failoverd.core.state.effects import Refresh
from failoverd.core.state.results import EffectFailed, Refreshed
from failoverd.demo import postgres
from failoverd.effects.perform import perform
from failoverd.probe.subscriptions import SUBSCRIPTIONS, SUBSCRIPTIONS_OF_13, parse_subscriptions
from failoverd.text import sql_identifier
from tests.cluster.harness import servers
from tests.cluster.harness.effect_context import effect_context
from tests.cluster.harness.servers import wait_until
from tests.cluster.harness.subscriptions import PUBLISHER_SETTINGS, Publisher
from tests.cluster.harness.waiting_commits import count_waiters, require, session, sql_probe

ODD = """a=b 'c' "d" \\ é\n:oid"""
FAILING_TRIGGER = """
create function refuse() returns event_trigger language plpgsql as 'begin raise ''no''; end';
create event trigger refuse on ddl_command_start execute function refuse();
"""


def in_database(name):
    return "dbname='" + name.replace("\\", "\\\\").replace("'", "\\'") + "'"


def create(server, name, database="postgres", setting="off"):
    statement = (
        f"create subscription {sql_identifier(name)} connection '' publication p"
        f" with (connect = false, synchronous_commit = {setting});"
    )
    postgres.sql(server, statement, database=in_database(database))


async def synchronize(server, subscriptions):
    effect = Refresh(NodeName(server.name), Epoch(7), Derived.SUBSCRIPTIONS, 0, subscriptions)
    return await perform(effect, effect_context(server))


def settings(server):
    return postgres.sql(server, "select subsynccommit from pg_subscription order by oid;").split()


@pytest.mark.long
async def test_subscriptions_are_changed_in_any_database_without_a_receiver(primary):
    async with sql_probe(primary) as poll:
        assert (await poll()).subscriptions == ()
        postgres.sql(primary, f"create database {sql_identifier(ODD)};")
        create(primary, ODD, ODD)
        create(primary, "local", setting="local")
        create(primary, "applied", setting="remote_apply")
        postgres.sql(primary, FAILING_TRIGGER)
        require(primary, "nobody")
        found = (await poll()).subscriptions
        assert [(each.name, each.database, each.waits) for each in found] == [
            (ODD, ODD, False),
            ("local", "postgres", False),
            ("applied", "postgres", True),
        ]
        assert isinstance(await synchronize(primary, found), Refreshed)
        assert settings(primary) == ["on", "on", "remote_apply"]
        assert all(each.waits for each in (await poll()).subscriptions)


@pytest.mark.campaign
async def test_running_worker_waits_from_its_next_transaction(
    installation, work_dir, running, primary
):
    server = servers.start_primary(installation, work_dir, "publisher", **PUBLISHER_SETTINGS)
    publisher = Publisher(running(server))
    publisher.subscribe(primary)
    require(primary, "nobody")
    async with sql_probe(primary) as poll:
        await synchronize(primary, (await poll()).subscriptions)
    position = publisher.insert(1)
    wait_until(lambda: count_waiters(primary) == 1, "the apply worker waits")
    assert (await servers.host_client(primary).act("stop", mode="immediate")).done
    assert publisher.would_resend(position)


@pytest.mark.campaign
async def test_locked_subscription_holds_up_neither_the_poll_nor_the_others(primary):
    create(primary, "locked")
    create(primary, "free")
    is_held = "select count(*) from pg_stat_activity where state = 'idle in transaction';"
    async with sql_probe(primary) as poll:
        found = (await poll()).subscriptions
        with session(primary, "begin", "lock pg_subscription", "select pg_switch_wal()"):
            wait_until(lambda: postgres.sql(primary, is_held) == "1", "the catalog is locked")
            assert (await poll()).subscriptions == found
    wait_until(lambda: postgres.sql(primary, is_held) == "0", "the lock has gone")
    with session(primary, "begin", "alter subscription locked disable"):
        wait_until(lambda: postgres.sql(primary, is_held) == "1", "one is locked")
        assert isinstance(await synchronize(primary, found), EffectFailed)
        assert settings(primary) == ["off", "on"]


@pytest.mark.campaign
@pytest.mark.parametrize("query", [SUBSCRIPTIONS, SUBSCRIPTIONS_OF_13], ids=["14", "13"])
def test_ordinary_role_can_list_the_subscriptions(primary, query):
    create(primary, "prices")
    text = postgres.sql(primary, f"create role ann; set role ann; {query}")
    assert [each.name for each in parse_subscriptions(text)] == ["prices"]

"""PgBouncer as it is run elsewhere: several processes, paused by hand, in the middle of work."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

import pytest

from failoverd.config import models as section
from failoverd.core.facts.cluster import Epoch, NodeName, Outcome
from failoverd.core.state.effects import CloseTarget
from failoverd.core.state.results import Redirected, TargetClosed
from failoverd.effects.redirect.pgbouncer import MARK, PgBouncer
from failoverd.effects.redirect.redirect import close_target, look_at
from failoverd.transport.local import LocalHost
from failoverd.transport.pgbouncer import connect as connect_console
from failoverd.transport.postgres import SqlAddress, connect
from tests.cluster.harness.pooler import PROGRAM, pgbouncer
from tests.cluster.harness.servers import monotonic
from tests.support.builders import PG1, PG2
from tests.support.fake_targets import WAY, led, world

pytestmark = pytest.mark.skipif(not PROGRAM.exists(), reason="no PgBouncer here")


@pytest.fixture
def pooled(room, primary, standby, monkeypatch):
    """`pooled(processes)`: as a redirect target, led to pg1; transactions are pooled."""
    monkeypatch.setenv("HOME", str(room))
    file = room / "databases.ini"
    there = f"host=127.0.0.1 port={primary.port} dbname=postgres user=postgres"
    file.write_text(f"{MARK}\n[databases]\napp = {there}\n")
    file.chmod(0o644)
    running = []

    def start(processes: int = 1) -> PgBouncer:
        include = f"%include {file}"
        pooler = pgbouncer(room, include, "pool_mode = transaction", processes=processes)
        running.append(pooler)
        config = section.PgBouncer(
            host="127.0.0.1", port=pooler.__enter__(), user="admin", sslmode="disable",
            file=str(file), databases={"app": "dbname=postgres user=postgres"},
            pause_timeout="500ms", timeout="10s",
        )  # fmt: skip
        places = {PG1: ("127.0.0.1", primary.port), PG2: ("127.0.0.1", standby.port)}
        return PgBouncer(config, places, LocalHost(NodeName("pooler"), monotonic))

    yield start
    for pooler in running:
        pooler.__exit__(None, None, None)


async def seen(way: PgBouncer):
    report = await look_at(WAY, world(way))
    assert report is not None
    return report


async def console(way: PgBouncer, command: str) -> None:
    with closing(await connect_console(way.admin, 5)) as one:
        assert (await one.run(command)).error == ""


async def test_every_process_behind_the_port_is_led(pooled):
    way = pooled(processes=3)
    assert (await seen(way)).points_at == {PG1}
    assert isinstance(await led(way), Redirected)
    for _ in range(20):  # which of them takes a connection is chance
        with closing(await connect_console(way.admin, 5)) as one:
            (row,) = [r for r in (await one.run("SHOW DATABASES")).rows if r["name"] == "app"]
            assert (row["port"], row["paused"]) == (str(way.addresses[PG2][1]), "0")


async def test_a_pooler_that_somebody_has_paused_whole_lets_clients_go_on(pooled):
    way = pooled()
    await console(way, "PAUSE")
    assert isinstance(await led(way), Redirected)
    client = SqlAddress("127.0.0.1", way.admin.port, "postgres", "app", lambda: None, "disable")
    look, session = await connect(client, monotonic, 5)
    assert session is not None, look
    await session.close()


async def test_a_transaction_that_does_not_end_holds_up_the_redirect_no_longer_than_it_may(pooled):
    """The client is cut off, and comes back by itself, or never."""
    way = pooled()
    client = SqlAddress("127.0.0.1", way.admin.port, "postgres", "app", lambda: None, "disable")
    look, session = await connect(client, monotonic, 5)
    assert session is not None, look
    assert (await session.run("begin; select 1", timeout_s=5)).ok
    closed = await close_target(CloseTarget(PG1, WAY, Epoch(1)), world(way))
    assert not isinstance(closed, TargetClosed)
    assert "transactions of app did not end in time" in closed.evidence.sentence
    assert (await session.run("select 1", timeout_s=5)).ok
    assert isinstance(await led(way), Redirected)
    assert (await session.run("select 1", timeout_s=5)).look.outcome is not Outcome.OK


async def test_a_database_that_somebody_has_disabled_is_named(pooled):
    way = pooled()
    await console(way, "DISABLE app")
    assert "disabled: app" in (await seen(way)).sentence


async def test_a_file_that_will_not_be_written_is_told_before_it_is_needed(pooled):
    way = pooled()
    write_by_hand(Path(way.config.file))
    report = await seen(way)
    assert not report.look.ok
    assert "was not written by failoverd" in report.sentence


def write_by_hand(file: Path) -> None:
    file.write_text(file.read_text().replace(MARK, "; by hand"))

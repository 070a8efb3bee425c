"""Redirecting a real PgBouncer that is multi-process, paused or in a transaction."""

import subprocess
from contextlib import closing
from pathlib import Path

import asyncpg
import pytest

from failoverd.config import redirect_section as section
from failoverd.core.facts.cluster import Outcome
from failoverd.core.facts.values import Epoch, NodeName
from failoverd.core.state.effects import CloseTarget, Redirect
from failoverd.core.state.results import EffectFailed, Redirected, TargetClosed
from failoverd.effects.redirect.pgbouncer import LOGIN_RETRY_S, MARK, PgBouncer
from failoverd.effects.redirect.redirect import close_target, look_at, redirect
from failoverd.transport import addresses
from failoverd.transport.local import LocalHost
from failoverd.transport.pgbouncer import connect as connect_console
from failoverd.transport.postgres import SqlAddress, connect
from tests.cluster.harness.pooler import PROGRAM, pgbouncer
from tests.cluster.harness.servers import monotonic
from tests.support.builders import PG1, PG2
from tests.support.fake_targets import WAY, led, world

pytestmark = [
    pytest.mark.long,
    pytest.mark.skipif(not PROGRAM.exists(), reason="no PgBouncer here"),
]


@pytest.fixture
def pooled(work_dir, primary, standby, monkeypatch):
    """Return a factory for a transaction-mode PgBouncer redirect target that points at pg1."""
    monkeypatch.setenv("HOME", str(work_dir))
    file = work_dir / "databases.ini"
    conninfo = f"host=127.0.0.1 port={primary.port} dbname=postgres user=postgres"
    file.write_text(f"{MARK}\n[databases]\napp = {conninfo}\n")
    file.chmod(0o644)
    running = []

    def start(*settings: str, processes: int = 1, pause_timeout: str = "500ms") -> PgBouncer:
        include = f"%include {file}"
        settings = ("pool_mode = transaction", *settings)
        pooler = pgbouncer(work_dir, include, *settings, processes=processes)
        running.append(pooler)
        config = section.PgBouncer(
            host="127.0.0.1", port=pooler.__enter__(), user="admin", sslmode="disable",
            file=str(file), databases={"app": "dbname=postgres user=postgres"},
            pause_timeout=pause_timeout, timeout="10s",
        )  # fmt: skip
        places = {PG1: ("127.0.0.1", primary.port), PG2: ("127.0.0.1", standby.port)}
        return PgBouncer(config, places, LocalHost(NodeName("pooler"), monotonic))

    yield start
    for pooler in running:
        pooler.__exit__(None, None, None)


async def probe_target(target: PgBouncer):
    report = await look_at(WAY, world(target))
    assert report is not None
    return report


async def console(target: PgBouncer, command: str) -> None:
    with closing(await connect_console(target.admin, 5)) as session:
        assert (await session.run(command)).error == ""


async def test_every_process_sharing_the_port_is_redirected(pooled):
    target = pooled(processes=3)
    assert (await probe_target(target)).points_at == {PG1}
    assert isinstance(await led(target), Redirected)
    for _ in range(20):  # each connection reaches a random process
        with closing(await connect_console(target.admin, 5)) as session:
            (row,) = [r for r in (await session.run("SHOW DATABASES")).rows if r["name"] == "app"]
            assert (row["port"], row["paused"]) == (str(target.addresses[PG2][1]), "0")


@pytest.mark.parametrize(("sslmode", "host"), [("prefer", "127.0.0.1"), ("verify-full", "db.test")])
@pytest.mark.sampled(2)
async def test_lost_name_is_replaced_by_its_address_unless_tls_needs_it(
    pooled, names, monkeypatch, work_dir, sslmode, host
):
    _, certificate = create_certificate(work_dir)
    target = pooled(f"server_tls_sslmode = {sslmode}", f"server_tls_ca_file = {certificate}")
    monkeypatch.setattr(addresses, "_address_for_others", "".join)  # It skips loopback addresses.
    names.lose("db.test", "127.0.0.1")
    target.addresses[PG2] = ("db.test", target.addresses[PG2][1])
    assert isinstance(await led(target), Redirected)
    assert f"host={host} " in target.config.file.read_text()


def create_certificate(directory: Path) -> tuple[Path, Path]:
    key, certificate = directory / "pooler.key", directory / "pooler.crt"
    request = ["openssl", "req", "-x509", "-nodes", "-newkey", "ed25519", "-subj", "/CN=pooler"]
    subprocess.run([*request, "-keyout", key, "-out", certificate], check=True, capture_output=True)
    key.chmod(0o644)
    return key, certificate


async def test_redirect_succeeds_if_only_the_tls_part_of_the_reload_fails(pooled, work_dir):
    """PgBouncer 1.25 and later report that as a failure of the whole reload."""
    key, certificate = create_certificate(work_dir)
    files = (f"client_tls_key_file = {key}", f"client_tls_cert_file = {certificate}")
    target = pooled("client_tls_sslmode = allow", *files, processes=2)
    certificate.unlink()
    assert isinstance(await led(target), Redirected)


async def test_redirect_fails_if_the_databases_are_not_reloaded(pooled, work_dir):
    target = pooled()
    (work_dir / "pooler-0/ini").unlink()
    assert isinstance(await led(target), EffectFailed)


async def test_redirect_resumes_a_globally_paused_pgbouncer(pooled):
    target = pooled()
    await console(target, "PAUSE")
    assert isinstance(await led(target), Redirected)
    client = SqlAddress("127.0.0.1", target.admin.port, "postgres", "app", lambda: None, "disable")
    probe, session = await connect(client, monotonic, 5)
    assert session is not None, probe
    await session.close()


async def client_of(target: PgBouncer, statement: str):
    client = SqlAddress("127.0.0.1", target.admin.port, "postgres", "app", lambda: None, "disable")
    probe, session = await connect(client, monotonic, 5)
    assert session is not None, probe
    assert (await session.run(statement, timeout_s=5)).ok
    return session


async def test_open_transaction_fails_the_pause_and_is_ended_by_a_redirect(pooled):
    """The redirect disconnects the client, which has to reconnect by itself."""
    target = pooled()
    session = await client_of(target, "begin; select 1")
    closed = await close_target(CloseTarget(PG1, WAY, Epoch(1)), world(target))
    assert not isinstance(closed, TargetClosed)
    assert "the transaction of postgres in app (server process " in closed.evidence.sentence
    assert not (await probe_target(target)).paused
    assert (await session.run("select 1", timeout_s=5)).ok
    assert isinstance(await led(target), Redirected)
    assert (await session.run("select 1", timeout_s=5)).look.outcome is not Outcome.OK


async def test_transaction_is_ended_even_if_another_cluster_reloads_first(pooled, monkeypatch):
    target, write_file = pooled(), PgBouncer.prepare

    async def write_file_and_reload(*arguments):
        await write_file(*arguments)
        await console(target, "RELOAD")

    monkeypatch.setattr(PgBouncer, "prepare", write_file_and_reload)
    session = await client_of(target, "begin; select 1")
    assert isinstance(await led(target), Redirected)
    assert not (await session.run("select 1", timeout_s=5)).ok


@pytest.mark.parametrize(("mode", "force"), [("transaction", True), ("session", False)])
@pytest.mark.sampled(2)
async def test_pause_that_is_kept_and_then_undone_ends_no_transaction(pooled, mode, force):
    target = pooled(f"pool_mode = {mode}")
    session = await client_of(target, "begin; select 1")
    closed = await close_target(CloseTarget(PG1, WAY, Epoch(1), force), world(target))
    assert isinstance(closed, TargetClosed)
    assert (await probe_target(target)).paused
    assert isinstance(await redirect(Redirect(PG1, WAY, Epoch(1)), world(target)), Redirected)
    assert (await session.run("commit", timeout_s=5)).ok
    await session.close()


async def test_pause_with_a_time_limit_does_not_wait_for_a_long_pause_timeout(pooled):
    target = pooled(pause_timeout="30s")
    session = await client_of(target, "begin; select 1")
    effect = CloseTarget(PG1, WAY, Epoch(1), force=True, limit_s=1.4)
    closed = await close_target(effect, world(target))
    assert isinstance(closed, TargetClosed)
    assert (await probe_target(target)).paused
    await session.close()


async def test_redirect_keeps_idle_clients_and_the_configured_login_retry(pooled):
    target = pooled("server_login_retry = 7")
    session = await client_of(target, "select 1")
    assert isinstance(await led(target), Redirected)
    assert (await session.run("select 1", timeout_s=5)).ok
    await session.close()
    assert await login_retry(target) == "7"


async def login_retry(target: PgBouncer) -> str:
    with closing(await connect_console(target.admin, 5)) as admin:
        settings = {row["key"]: row["value"] for row in (await admin.run("SHOW CONFIG")).rows}
    return settings["server_login_retry"]


async def test_repeated_redirect_restores_a_login_retry_that_was_left_lowered(pooled):
    target = pooled()
    await led(target)
    await console(target, f"SET server_login_retry = '{LOGIN_RETRY_S}'")
    assert isinstance(await led(target), Redirected)
    assert await login_retry(target) == "15"


async def test_pause_fails_if_no_redirect_could_follow_it(pooled, work_dir):
    target = pooled()
    (work_dir / "databases.ini.new").mkdir()
    closed = await close_target(CloseTarget(PG1, WAY, Epoch(1)), world(target))
    assert "cannot be written" in closed.evidence.sentence
    assert not (await probe_target(target)).paused


async def test_replication_connection_does_not_fail_the_pause(pooled):
    target = pooled()
    try:
        session = await asyncpg.connect(
            f"postgres://postgres@127.0.0.1:{target.admin.port}/app?replication=database"
        )
    except asyncpg.ProtocolViolationError:
        pytest.skip("PgBouncer supports replication connections since 1.23")
    await session.execute("select 1")
    closed = await close_target(CloseTarget(PG1, WAY, Epoch(1)), world(target))
    session.terminate()
    assert isinstance(closed, TargetClosed)


async def test_disabled_database_is_reported(pooled):
    target = pooled()
    await console(target, "DISABLE app")
    assert "disabled: app" in (await probe_target(target)).sentence


async def test_file_not_managed_by_failoverd_is_reported_before_a_failover(pooled):
    target = pooled()
    write_by_hand(Path(target.config.file))
    report = await probe_target(target)
    assert not report.look.ok
    assert "was not written by failoverd" in report.sentence


def write_by_hand(file: Path) -> None:
    file.write_text(file.read_text().replace(MARK, "; by hand"))

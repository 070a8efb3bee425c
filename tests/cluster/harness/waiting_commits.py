"""Make a real server's commits wait for a synchronous standby, and poll it as the daemon does."""

import contextlib
import subprocess
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator

from failoverd.clock import monotonic
from failoverd.core.facts.cluster import ServerFacts
from failoverd.demo import postgres
from failoverd.demo.postgres import Server
from failoverd.probe.server import SqlProbe
from failoverd.transport.postgres import SqlAddress

LOGIN_TRIGGER = """
create table public.logins (at timestamptz);
create function public.note_login() returns event_trigger language plpgsql
  as 'begin insert into public.logins values (now()); end';
create event trigger note_login on login execute function public.note_login();
alter event trigger note_login enable always;
"""
WAITERS = "select count(*) from pg_stat_activity where wait_event = 'SyncRep'"


def address_of(server: Server) -> SqlAddress:
    user = postgres.SUPERUSER
    return SqlAddress("127.0.0.1", server.port, user, "postgres", lambda: None, "disable")


@contextlib.asynccontextmanager
async def sql_probe(server: Server) -> AsyncIterator[Callable[[], Awaitable[ServerFacts]]]:
    """Yield a function that reads the server's facts, always in the same session."""
    probe = SqlProbe(address_of(server), monotonic, lambda: None)

    async def poll() -> ServerFacts:
        result = await probe.round(10, write_check=False, fresh_due=False, is_primary=False)
        assert result.server is not None, result
        return result.server

    try:
        yield poll
    finally:
        await probe.close()


@contextlib.contextmanager
def session(server: Server, *statements: str) -> Iterator[subprocess.Popen[bytes]]:
    """Send the statements in a session that lasts until its standard input is closed."""
    address = ("-h", server.socket_dir, "-p", str(server.port), "-U", postgres.SUPERUSER)
    command = [server.binaries.directory / "psql", "-XqAt", "-v", "ON_ERROR_STOP=1", *address]
    command += [*(f"--command={statement}" for statement in statements), "-f", "-"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as psql:
        try:
            yield psql
        finally:
            psql.kill()


def require(server: Server, names: str) -> None:
    """Set `synchronous_standby_names`, and return once the checkpointer has read it."""
    change = f"alter system set synchronous_standby_names = '{names}'; select pg_reload_conf()"
    postgres.sql(server, change, database="template1")
    show = "show synchronous_standby_names"
    postgres.wait_for(lambda: postgres.sql(server, show, database="template1") == names, "a reload")
    postgres.sql(server, "checkpoint", database="template1")


def count_waiters(server: Server) -> int:
    return int(postgres.sql(server, WAITERS, database="template1"))


def await_waiters(server: Server, count: int = 1, timeout_s: float = 30) -> None:
    what = f"{count} waiting commits"
    postgres.wait_for(lambda: count_waiters(server) == count, what, timeout_s=timeout_s)

"""A login event trigger that writes does not hang our sessions while commits wait for a standby."""

import subprocess

import pytest

from failoverd.demo import postgres
from failoverd.setup.scripts import read_scripts
from failoverd.setup.steps.steps import UNWAITED
from tests.cluster.harness import servers
from tests.cluster.harness.comparison import append, description_of

pytestmark = pytest.mark.long

TRIGGER = """
create table public.logins (at timestamptz);
create function public.note_login() returns event_trigger language plpgsql
  as 'begin insert into public.logins values (now()); end';
create event trigger note_login on login execute function public.note_login();
"""


@pytest.fixture
def waiting(primary):
    """Provide a primary on which a login to `postgres` waits for a standby that does not exist."""
    if primary.binaries.major < 17:
        pytest.skip("login event triggers exist from PostgreSQL 17")
    postgres.sql(primary, TRIGGER)
    append(primary, "postgresql.auto.conf", "synchronous_standby_names = 'absent'")
    postgres.stop(primary, "fast")
    servers.start(primary)
    return primary


def query_as_setup(server, query, session_options=""):
    script = (
        f"owner={server.data_dir.owner()} bin_dir={server.binaries.directory} port={server.port}\n"
        f"data_dir={server.data_dir} socket_dir={server.socket_dir} superuser=postgres\n"
        f"session_options='{session_options}'\n{read_scripts('steps/server.sh')}\n"
        f"PGCONNECT_TIMEOUT=5; export PGCONNECT_TIMEOUT; run_sql -c '{query}'"
    )
    result = subprocess.run(["sh", "-c", script], capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stderr
    return result.stdout.strip()


async def test_host_program_queries_a_primary_whose_logins_wait(waiting):
    answer = await servers.host_client(waiting).call("server_status")
    assert answer.done, answer.run.output


async def test_description_has_the_servers_own_value_of_event_triggers(waiting):
    assert (await description_of(waiting)).running("event_triggers") == "on"


def test_setup_queries_a_primary_whose_logins_wait(waiting):
    assert query_as_setup(waiting, "select 1") == "1"


def test_grants_of_setup_still_fire_event_triggers(waiting):
    assert query_as_setup(waiting, "show event_triggers", UNWAITED) == "on"

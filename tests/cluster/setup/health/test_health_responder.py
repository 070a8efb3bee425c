"""The host's health check responder, against real servers and with its unprivileged role."""

import json
import os
import signal
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest

from failoverd.config.grants import grants, replication_grants
from failoverd.core.routing.health import STANDBY_RULES
from failoverd.demo import postgres
from failoverd.setup.health.health_responder import ACCOUNT, role_statements
from tests.cluster.harness import servers
from tests.cluster.harness.responder import counting_programs, program_for
from tests.cluster.harness.stalls import locked, waiting_logins
from tests.support.health_checks import request, status_of

pytestmark = pytest.mark.long

PATHS = ("/primary", "/replica", "/read-only", "/sync", "/async", "/read-only-sync", "/health")


def answer(server, path, **variables):
    """Send a health check for `path`, and return the HTTP status and the reason in the response."""
    response = respond(server, request(path), **variables)
    return status_of(response), json.loads(response.partition(b"\r\n\r\n")[2])["reason"]


def respond(server, data, **variables):
    program = program_for(server, **variables)
    result = subprocess.run(
        ["sh", "-c", program], input=data, capture_output=True, timeout=30, check=True
    )
    assert result.stderr == b""
    return result.stdout


def passed(server, **variables):
    return {path for path in PATHS if answer(server, path, **variables)[0] == 200}


def wait_for_status(server, path, status):
    servers.wait_until(lambda: answer(server, path)[0] == status, f"{path} answers {status}")


@pytest.fixture
def primary(primary):
    postgres.sql(primary, role_statements(None, exists=False))
    return primary


@pytest.mark.campaign
def test_checks_follow_the_role_of_each_server(primary, standby):
    assert passed(primary) == {"/primary", "/read-only", "/read-only-sync", "/health"}
    assert passed(standby) == {"/replica", "/read-only", "/async", "/health"}
    assert passed(standby, drain_file=__file__) == {"/health"}
    postgres.sql(
        primary, "alter system set synchronous_standby_names = '*'; select pg_reload_conf()"
    )
    wait_for_status(standby, "/sync?lag=1GB", 200)
    assert passed(standby) == {"/replica", "/read-only", "/sync", "/read-only-sync", "/health"}
    postgres.kill(primary)
    assert passed(primary) == set()
    wait_for_status(standby, "/replica?lag=1GB", 503)
    assert passed(standby) == {"/replica", "/read-only", "/health"}
    postgres.sql(standby, "select pg_promote()")
    wait_for_status(standby, "/primary", 200)
    assert answer(standby, "/replica")[0] == 503


def test_role_is_reused_without_a_connection_until_the_server_stops(primary):
    assert answer(primary, "/primary") == (200, "")
    assert answer(primary, "/primary", bin_dir="/nonexistent") == (200, "")
    postgres.stop(primary)
    assert answer(primary, "/primary")[0] == 503


def test_primary_that_is_unconfirmed_or_may_have_bypassed_the_gate_is_not_reported(primary):
    assert passed(primary, standby_file=__file__) == {"/health"}
    assert "a restore" in answer(primary, "/primary", standby_file=__file__)[1]
    assert passed(primary, gate_file="/nonexistent") == {"/health"}
    assert passed(primary, unit="postgresql-other.service") == {"/health"}


def test_standby_with_paused_replay_serves_no_reads(primary, standby):
    postgres.sql(standby, "select pg_wal_replay_pause()")
    assert answer(standby, "/replica") == (503, "replay is paused on this standby")
    assert passed(standby) == {"/health"}


def test_standby_without_a_stream_fails_only_the_check_that_asks_for_one(primary, standby):
    paths = [f"{path}?replication_state=streaming" for path in ("/replica", "/read-only")]
    assert {answer(standby, path) for path in paths} == {(200, "")}
    postgres.sql(standby, "alter system set primary_conninfo = ''; select pg_reload_conf()")
    wait_for_status(standby, paths[0], 503)
    assert answer(standby, paths[1])[1] in {rule.reason for rule in STANDBY_RULES}
    assert answer(standby, "/replica") == answer(primary, paths[1]) == (200, "")


def test_roles_connect_to_a_database_that_is_closed_to_the_public(primary):
    postgres.sql(primary, grants(primary.binaries.major, "watcher") + replication_grants("copier"))
    postgres.sql(primary, "revoke connect on database postgres from public")
    for role in (ACCOUNT, "watcher", "copier"):
        may_connect = f"select has_database_privilege('{role}', 'postgres', 'connect')"
        assert postgres.sql(primary, may_connect) == "t"


def test_fenced_primary_that_starts_in_recovery_serves_no_reads(primary):
    postgres.stop(primary)
    (primary.data_dir / "standby.signal").touch()
    postgres.start(primary)
    assert passed(primary) == {"/health"}


def test_lag_limits_fail_while_replay_is_behind_and_pass_on_an_idle_primary(primary, standby):
    delay = "alter system set recovery_min_apply_delay = '{}'; select pg_reload_conf()"
    postgres.sql(standby, delay.format("1h"))
    postgres.sql(
        primary, "create table delayed (); create table t as select generate_series(1, 50000)"
    )
    wait_for_status(standby, "/replica?lag=1MB", 503)
    wait_for_status(standby, "/replica?lag=300ms", 503)
    assert answer(standby, "/replica?lag=1GB") == answer(standby, "/replica") == (200, "")
    postgres.sql(standby, delay.format("0"))
    wait_for_status(standby, "/replica?lag=0", 200)
    idle = "select now() - pg_last_xact_replay_timestamp() > '1s'"
    servers.wait_until(lambda: postgres.sql(standby, idle) == "t", "the last commit is old")
    wait_for_status(standby, "/replica?lag=300ms", 200)


def test_stalled_stream_is_not_mistaken_for_an_idle_primary(primary, standby):
    wait_for_status(standby, "/replica?lag=300ms", 200)
    os.kill(int(postgres.sql(primary, "select pid from pg_stat_replication")), signal.SIGSTOP)
    postgres.sql(primary, "create table t ()")
    wait_for_status(standby, "/replica?lag=300ms", 503)
    assert " ms, above" in answer(standby, "/replica?lag=300ms")[1]


def test_cached_results_save_queries_but_never_hide_lag_or_a_lost_stream(primary, standby):
    bin_dir, starts = counting_programs(standby)
    paths = ("/replica?lag=1MB", "/replica?lag=1min", "/async")
    assert {answer(standby, path, bin_dir=bin_dir) for path in paths * 10} == {(200, "")}
    assert len(starts.read_text()) < len(paths) * 10 / 2

    postgres.sql(
        standby, "alter system set recovery_min_apply_delay = '1h'; select pg_reload_conf()"
    )
    assert answer(standby, "/replica?lag=1MB")[0] == 200
    postgres.sql(
        primary, "create table delayed (); create table t as select generate_series(1, 50000)"
    )
    behind = "select pg_last_wal_receive_lsn() - pg_last_wal_replay_lsn() > 2000000"
    servers.wait_until(lambda: postgres.sql(standby, behind) == "t", "the standby has the WAL")
    starts.write_text("")
    assert {answer(standby, "/replica?lag=1MB", bin_dir=bin_dir)[0] for _ in range(20)} == {503}
    assert len(starts.read_text()) < 10

    assert answer(standby, "/replica?lag=1GB")[0] == 200
    postgres.kill(primary)
    streams = "select count(*) from pg_stat_wal_receiver where status = 'streaming'"
    servers.wait_until(lambda: postgres.sql(standby, streams) == "0", "the stream has ended")
    assert answer(standby, "/replica?lag=1GB") == (503, "this standby is not streaming")


def test_every_path_has_the_same_status_for_each_method_and_alias(primary, standby):
    aliases = dict.fromkeys(("/", "/master", "/leader", "/read-write"), "/primary")
    for server in (primary, standby):
        for path in (*PATHS, *aliases):
            expected = answer(server, aliases.get(path, path))[0]
            for method in ("HEAD", "OPTIONS"):
                response = respond(server, request(path, method))
                assert (status_of(response), response[-4:]) == (expected, b"\r\n\r\n"), path


def statuses_at_once(server, path, count=4):
    with ThreadPoolExecutor(count) as pool:
        return set(pool.map(lambda _: answer(server, path)[0], range(count)))


@pytest.mark.campaign
@pytest.mark.parametrize("catalog", ["pg_class", "pg_authid"])
def test_locked_catalog_fails_every_check_with_one_login_until_it_is_released(primary, catalog):
    with locked(primary, catalog):
        assert (
            statuses_at_once(primary, "/primary") == statuses_at_once(primary, "/health") == {503}
        )
        assert waiting_logins(primary, ACCOUNT) == 1
    assert statuses_at_once(primary, "/primary") == {200}


@pytest.mark.campaign
def test_stalled_upstream_gets_one_login(primary, standby):
    with locked(primary, "pg_class"):
        # The standby replays the lock too, so its own answers come from a stand-in.
        local = 'case "$*" in *pg_stat_get_wal_senders*) exec "$real" "$@" ;; esac\n'
        local += f"echo 't|t|0\n1|1|0|0|1|{primary.port}|127.0.0.1|00'"
        bin_dir = servers.programs_with_stand_in(standby, "psql", local)
        for _ in range(3):
            reply = answer(standby, "/async", bin_dir=bin_dir)
            assert reply == (503, "the upstream server does not answer")
        assert waiting_logins(primary, ACCOUNT) == 1


def test_concurrent_checks_of_a_slow_server_share_one_login(primary):
    postgres.sql(primary, "alter system set pre_auth_delay = 1; select pg_reload_conf()")
    servers.wait_until(lambda: postgres.sql(primary, "show pre_auth_delay") == "1s", "it is slow")
    assert statuses_at_once(primary, "/primary", 8) == {200}

"""The host program describes real servers well enough to find each kind of difference."""

import os
import shutil
from pathlib import Path

import pytest

from failoverd.core.readiness.comparison.description import Resource, Trial
from failoverd.demo import postgres
from failoverd.demo.postgres import Binaries
from failoverd.text import sql_literal
from tests.cluster.harness import servers
from tests.cluster.harness.comparison import (
    append,
    comparison_of,
    description_of,
    reload,
    restart,
    unexpected,
)
from tests.lab.harness.hosts.majors import programs_of_conda

pytestmark = pytest.mark.long

SECRET = "hunter2"
MAJORS = [None, *(pytest.param(major, marks=pytest.mark.campaign) for major in range(13, 19))]


@pytest.fixture(params=MAJORS)
def installation(request, installations):
    if request.param is None:
        return installations(servers.binaries_by_major()[0])
    return installations(Binaries(programs_of_conda(request.param) / "bin", f"{request.param}.0"))


@pytest.mark.campaign
async def test_differences_in_settings_and_access_are_found_without_secrets(primary, standby):
    same = await comparison_of(primary, standby)
    assert (unexpected(same), same.not_compared) == ({}, ())

    postgres.sql(primary, "create role readers; create role shop login in role readers")
    postgres.sql(primary, "alter role postgres set work_mem = '9MB'")
    append(primary, "postgresql.conf", f"app.token = '{SECRET}'\nwal_keep_size = 1GB")
    append(primary, "postgresql.conf", "maintenance_work_mem = 1GB\nenable_sort = off")
    append(primary, "pg_ident.conf", 'staff "ann b" shop  # a comment')
    append(
        primary,
        "pg_hba.conf",
        f"""host shop shop 10.1.0.0/16 md5
            host shop shop 10.2.0.0 255.255.0.0 md5
            host all all 10.3.0.0/16 ident map=staff
            host all all 10.4.0.0/16 radius radiusservers=127.0.0.1 radiussecrets={SECRET}""",
    )
    append(standby, "pg_hba.conf", "host shop +readers 10.2.0.0/15 md5")
    append(standby, "postgresql.conf", "maintenance_work_mem = '1048576 kB'\nenable_sort = No")
    append(standby, "postgresql.conf", "search_path = other\nwork_mem = 5MB\nfsync = off")
    append(standby, "postgresql.conf", f"restore_command = 'false {SECRET}'")
    append(standby, "postgresql.conf", b"log_line_prefix = '\xe9 '")
    for server in (primary, standby):
        reload(server)
    append(standby, "postgresql.conf", "shared_buffers = 20MB\nstatement_timeout = 1min")
    append(primary, "postgresql.conf", "max_connections = 60")
    masked = "select count(*) from pg_db_role_setting"
    servers.wait_until(lambda: postgres.sql(standby, masked) == "1", "the role is replicated")

    comparison = await comparison_of(primary, standby)
    found = unexpected(comparison)
    # Before PostgreSQL 14, restore_command needs a restart.
    assert (
        found.pop("restore_command", "") or found.pop("restore_command after restart")
    ) == "other"
    assert found == {
        "app.token": "failure",
        "fsync": "warning",
        "log_line_prefix": "other",
        "max_connections after restart": "failure",
        "search_path": "failure",
        "shared_buffers after restart": "other",
        "statement_timeout after restart": "failure",
        "wal_keep_size": "warning",
        "work_mem": "other",
        "pg_hba:host shop shop 10.1.0.0/16 md5": "failure",
        "pg_hba:host shop shop 10.2.0.0/16 md5": "other",
        "pg_hba:host shop +readers 10.2.0.0/15 md5": "other",
        "pg_hba:host all all 10.3.0.0/16 ident map=staff": "failure",
        "pg_hba:host all all 10.4.0.0/16 radius radiussecrets=(hidden) radiusservers=(hidden)": (
            "failure"
        ),
        'pg_ident:staff "ann b" shop': "failure",
    }
    values = {item.key: (item.primary, item.standby) for item in comparison.differences}
    assert values["shared_buffers"] == ("32MB", "20MB")
    assert values["restore_command"] == ("empty", "(hidden)")
    assert SECRET not in repr((comparison, await description_of(primary)))
    answer = await servers.host_client(primary).call("describe")
    assert SECRET not in bytes.fromhex(answer.field("secret_access")).decode()
    assert "secret_" not in answer.run.output

    append(standby, "pg_hba.conf", f"host all all 10.5.0.0/16 md5 {SECRET}")
    append(standby, "postgresql.conf", "not a setting")
    broken = await comparison_of(primary, standby)
    assert unexpected(broken)["pg_hba:invalid"] == "failure"
    assert "the settings that would apply after a restart (on pg2" in broken.not_compared[0]
    assert SECRET not in repr(broken)


@pytest.mark.campaign
async def test_differences_in_files_are_found(installation, work_dir, running, primary, standby):
    space = primary.directory / "space"
    space.mkdir(mode=0o700)
    libraries = primary.directory / "libraries"
    libraries.mkdir()
    folder = Path(postgres.sql(primary, "select setting from pg_config where name = 'PKGLIBDIR'"))
    shutil.copy(folder / "auto_explain.so", libraries / "own.so")
    if installation.become:
        servers.chown_to_server_user(space)
    postgres.sql(primary, f"create tablespace space location {sql_literal(str(space))}")
    spaces = "select count(*) from pg_tablespace"
    servers.wait_until(lambda: postgres.sql(standby, spaces) == "3", "the tablespace is replicated")
    (link,) = (standby.data_dir / "pg_tblspc").iterdir()
    postgres.sql(primary, 'create database "a\'b"')
    postgres.sql(
        primary,
        "create collation own (locale = 'C.UTF-8'); create table t (a text collate own);"
        " create text search dictionary d (template = simple, stopwords = english)",
        database="a'b",
    )
    for server in (primary, standby):
        servers.install_certificate(server)
        append(server, "postgresql.conf", "ssl = on\nssl_ca_file = 'server.crt'")
    append(primary, "postgresql.conf", f"session_preload_libraries = '{libraries}/own'")
    append(primary, "postgresql.conf", "shared_preload_libraries = pg_stat_statements")
    for server in (primary, standby):
        append(server, "pg_hba.conf", "hostssl all all 10.0.0.0/8 cert")
        restart(server)
    link.unlink()
    link.symlink_to("/nowhere")
    (standby.data_dir / "server.key").unlink()
    pid = (standby.data_dir / "postmaster.pid").read_text().split()[0]
    postgres.run([*installation.become, "prlimit", "--pid", pid, "--fsize=100000000:"])

    assert unexpected(await comparison_of(primary, standby)) == {
        "library:own": "failure",
        "session_preload_libraries": "failure",
        "shared_preload_libraries": "warning",
        "tablespace:space": "failure",
        "tls:ssl_ca_file": "failure",
        "tls:ssl_key_file": "failure",
        "limit:file_size": "failure",
    }
    description = await description_of(primary)
    assert description.tls.certificate.names == {"x"}
    for kind, name in ((Resource.LOCALE, "C.utf8"), (Resource.TEXT_SEARCH, "english.stop")):
        assert (kind, name) in description.in_use
        assert name in description.installed[kind]
    assert description.uninspected_databases == 0


async def test_what_fails_only_in_use_is_found(installation, primary, standby):
    folder = Path(postgres.sql(primary, "select setting from pg_config where name = 'PKGLIBDIR'"))
    for server in (primary, standby):
        shutil.copy(folder / "refint.so", server.directory / "own.so")
        append(server, "postgresql.conf", f"dynamic_library_path = '$libdir:{server.directory}'")
        reload(server)
    (primary.data_dir / "rates.csv").write_text("1\n")
    postgres.sql(
        primary,
        "create function f() returns trigger language c as 'own', 'check_primary_key';"
        " create extension file_fdw; create server s foreign data wrapper file_fdw;"
        " create foreign table rates (n int) server s options (filename 'rates.csv');"
        " create text search dictionary d (template = simple, stopwords = english);"
        " create unlogged table cache (n int);"
        " create role shop; alter role shop set timezone = 'Asia/Tokyo'",
    )
    applied = "select count(*) from pg_db_role_setting"
    servers.wait_until(lambda: postgres.sql(standby, applied) == "1", "the role is replicated")
    # A library that is cut short kills the process that loads it.
    os.truncate(standby.directory / "own.so", 5000)
    init_fork = postgres.sql(primary, "select pg_relation_filepath('cache') || '_init'")
    (standby.data_dir / init_fork).unlink()
    (standby.data_dir / "pg_xact/0000").unlink()
    started = postgres.sql(standby, "select pid from pg_stat_wal_receiver")

    comparison = await comparison_of(primary, standby)
    assert unexpected(comparison) == {
        "library:own": "failure",
        "file:rates.csv": "failure",
        "empty_files:postgres": "failure",
        "system_files:pg_xact": "failure",
        "dynamic_library_path": "other",
    }
    assert "No such file" in next(d for d in comparison.differences if "rates" in d.key).effect
    assert postgres.sql(standby, "select pid from pg_stat_wal_receiver") == started
    description = await description_of(standby)
    for key in (
        "library:plpgsql",
        "text_search:english.stop",
        "collation:postgres.default",
        "collation_versions:postgres",
        "system_files:base",
    ):
        assert not description.trials[key].error
    assert description.trials["session:TimeZone=Asia/Tokyo"] == Trial()
    assert (Resource.LIBRARY, "utf8_and_win") in description.in_use
    assert "Asia/Tokyo" in description.installed[Resource.TIME_ZONE]
    assert not list(standby.data_dir.glob("pgsql_tmp*"))


async def test_collation_that_the_standby_has_yet_to_replay_is_no_difference(primary, standby):
    if not postgres.sql(primary, "select 1 from pg_collation where collname = 'de-x-icu'"):
        pytest.skip("this PostgreSQL was built without ICU")
    postgres.sql(standby, "select pg_wal_replay_pause()")
    postgres.sql(primary, 'create table names (name text collate "de-x-icu")')
    assert not unexpected(await comparison_of(primary, standby))


async def test_named_pipe_of_a_foreign_table_is_not_opened(primary):
    os.mkfifo(primary.data_dir / "feed", 0o644)
    postgres.sql(
        primary,
        "create extension file_fdw; create server s foreign data wrapper file_fdw;"
        " create foreign table feed (n int) server s options (filename 'feed')",
    )
    assert (await description_of(primary)).trials.get("file:feed") == Trial("0")

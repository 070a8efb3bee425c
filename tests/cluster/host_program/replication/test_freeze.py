"""Freezing, thawing and promoting a real standby through the host program."""

import asyncio
import contextlib
import os
import signal
from pathlib import Path

import pytest

from failoverd.core.facts.values import Epoch, NodeName
from failoverd.core.state.effects import ReadSettings, Thaw
from failoverd.core.state.results import Thawed
from failoverd.demo import postgres
from failoverd.effects.conninfo import PASSFILE
from failoverd.effects.freeze import read_settings, thaw
from failoverd.text import sql_literal
from tests.cluster.harness import servers
from tests.cluster.harness.effect_context import effect_context
from tests.cluster.harness.servers import host_client, wait_until
from tests.cluster.harness.start_gate import install_gate
from tests.support.waiting import until

pytestmark = pytest.mark.long

PG2 = NodeName("pg2")

SETTINGS = (
    "primary_conninfo",
    "primary_slot_name",
    "max_standby_archive_delay",
    "max_standby_streaming_delay",
)


def auto_conf(server):
    """Return the settings in postgresql.auto.conf. The last line for each setting wins."""
    lines = (server.data_dir / "postgresql.auto.conf").read_text().splitlines()
    pairs = (line.partition(" = ") for line in lines if " = " in line)
    return {name: value for name, _, value in pairs}


@pytest.fixture(params=servers.each_major())
def pair(request, installations, work_dir, running):
    installation = installations(request.param)
    primary = running(servers.start_primary(installation, work_dir))
    return primary, running(servers.start_standby(installation, work_dir, primary))


def restoring(saved):
    return {f"restore_{name.removeprefix('saved_')}": values[0] for name, values in saved.items()}


async def settings_of(client):
    answer = await client.act("settings")
    assert answer.done, answer.run.output
    return {name: values for name, values in answer.fields.items() if name.startswith("saved_")}


async def test_freeze_fails_if_the_settings_cannot_be_written(pair):
    primary, standby = pair
    before = auto_conf(standby)
    (standby.data_dir / "postgresql.auto.conf.failoverd").mkdir()
    answer = await host_client(standby).act("freeze")
    assert not answer.done
    assert answer.field("reason") == f"{standby.data_dir}/postgresql.auto.conf cannot be written"
    assert auto_conf(standby) == before
    postgres.wait_until_streaming(primary, standby)


async def test_frozen_standby_receives_no_wal_and_streams_again_after_thaw(pair):
    primary, standby = pair
    postgres.sql(standby, "alter system set max_standby_streaming_delay = '17s';")
    postgres.sql(standby, "alter system set primary_slot_name = '';")
    before = auto_conf(standby)
    client = host_client(standby)
    saved = await settings_of(client)
    assert set(saved) == {
        "saved_primary_conninfo_b64",
        "saved_primary_slot_name_b64",
        "saved_max_standby_archive_delay_unset",
        "saved_max_standby_streaming_delay_b64",
    }
    assert auto_conf(standby) == before

    frozen = await client.act("freeze")
    assert frozen.done, frozen.run.output
    assert frozen.field("timeline") == "1"
    postgres.sql(primary, "create table later ();")
    where = "select pg_last_wal_receive_lsn(), (select count(*) from pg_stat_wal_receiver);"
    assert postgres.sql(standby, where) == f"{frozen.field('position')}|0"
    shown = (
        "select string_agg(current_setting(name), '|' order by name) from pg_settings"
        f" where name in {SETTINGS};"
    )
    assert postgres.sql(standby, shown) == "0|0||failoverd_frozen_7"

    again = await client.act("freeze")
    assert again.field("position") == frozen.field("position")
    resumed = await client.act("freeze", owner="test.9")
    assert resumed.field("position") == frozen.field("position")
    assert postgres.sql(standby, shown) == "0|0||failoverd_frozen_7_9"
    unknown = await client.act("settings")
    assert (unknown.exit_status, unknown.field("already_frozen")) == (11, "yes")

    short = await client.act("thaw", restore_primary_conninfo_b64="")
    assert short.exit_status == 16
    thawed = await client.act("thaw", **restoring(saved))
    assert (thawed.exit_status, thawed.field("verdict")) == (0, "thawed")
    assert auto_conf(standby) == before
    postgres.wait_until_streaming(primary, standby)


def statements_with_the_secret(server):
    """Return log lines with the secret, except the parameter changes that every reload logs."""
    lines = server.log.read_text().splitlines()
    return [line for line in lines if "secret" in line and "changed to" not in line]


@pytest.mark.campaign
async def test_quoted_settings_are_restored_exactly_and_never_logged(pair):
    _, standby = pair
    conninfo = "host=127.0.0.1 password='it''s \\\\ a \"secret\"' application_name=pg2"
    postgres.sql(standby, f"alter system set primary_conninfo = {sql_literal(conninfo)};")
    postgres.sql(standby, "alter system set log_statement = 'all'; select pg_reload_conf();")
    before = auto_conf(standby)
    client = host_client(standby)
    saved = await settings_of(client)
    assert (await client.act("freeze")).done
    logged_before = statements_with_the_secret(standby)
    thawed = await client.act("thaw", **restoring(saved))
    assert thawed.done
    assert auto_conf(standby) == before
    assert statements_with_the_secret(standby) == logged_before
    assert saved["saved_primary_conninfo_b64"][0] not in repr(thawed) + thawed.run.command


async def test_thaw_undoes_an_interrupted_freeze(standby):
    client = host_client(standby)
    before = auto_conf(standby)
    saved = await settings_of(client)
    postgres.sql(standby, "alter system set primary_slot_name = 'failoverd_frozen_6';")
    postgres.sql(standby, "alter system set primary_conninfo = '';")
    assert (await client.act("thaw", **restoring(saved))).field("verdict") == "thawed"
    assert auto_conf(standby) == before


@pytest.mark.campaign
async def test_forgotten_freeze_is_thawed_only_by_its_own_daemon(pair):
    primary, standby = pair
    postgres.sql(standby, "alter system set max_standby_streaming_delay = '17s';")
    before, client = auto_conf(standby), host_client(standby)
    assert (await client.act("freeze", owner="ours")).done
    assert (await client.act("freeze", owner="ours.2")).done
    refused = await client.act("thaw", forgotten="yes", owner="theirs")
    assert "detached by another failoverd" in refused.field("reason")
    thawed = await client.act("thaw", forgotten="yes", owner="ours.3")
    assert thawed.field("verdict") == "thawed", thawed.run.output
    assert auto_conf(standby) == before
    assert "failoverd " not in (standby.data_dir / "postgresql.auto.conf").read_text()
    postgres.wait_until_streaming(primary, standby)


@pytest.mark.parametrize("is_noticed", [False, True])
@pytest.mark.campaign
async def test_forgotten_freeze_is_not_thawed_during_a_promotion(pair, is_noticed):
    _, standby = pair
    hold = standby.data_dir / "hold"
    hold.touch()
    command = "while [ -e hold ]; do sleep 0.1; done"
    postgres.sql(standby, f"alter system set recovery_end_command = '{command}';")
    client = host_client(standby)
    assert (await client.act("freeze")).done
    request = standby.data_dir / "promote"
    try:
        if is_noticed:
            postgres.sql(standby, "select pg_promote(false);")
            await until(lambda: not request.exists(), "the server notices the request")
        else:
            request.touch()
        refused = await client.act("thaw", forgotten="yes")
    finally:
        hold.unlink()
    assert "promot" in refused.field("reason"), refused.run.output
    assert auto_conf(standby)["primary_conninfo"] == "''"


async def test_thaw_of_an_unfrozen_standby_changes_nothing(standby):
    before = auto_conf(standby)
    unset = {f"restore_{name}_unset": "yes" for name in SETTINGS}
    answer = await host_client(standby).act("thaw", **unset)
    assert (answer.exit_status, answer.field("verdict")) == (0, "not_frozen")
    assert auto_conf(standby) == before


async def test_freeze_refuses_a_standby_of_another_cluster_on_the_configured_port(
    installation, work_dir, standby, running
):
    other = installation.server("other", work_dir)
    postgres.initdb(other)
    postgres.write_settings(other)
    servers.start(running(other))
    postgres.stop(other)
    signal_file, owner = other.data_dir / "standby.signal", other.data_dir.stat()
    signal_file.touch()
    os.chown(signal_file, owner.st_uid, owner.st_gid)
    servers.start(other)
    before = auto_conf(other)
    other_address = {"port": str(other.port), "socket_dir": str(other.socket_dir)}
    frozen = await host_client(standby).act("freeze", **other_address)
    assert "another cluster" in frozen.field("reason")
    assert not frozen.done
    assert auto_conf(other) == before


async def test_primary_is_never_frozen(primary):
    before = auto_conf(primary)
    answer = await host_client(primary).act("freeze")
    assert (answer.exit_status, answer.field("verdict")) == (11, "not_frozen")
    assert auto_conf(primary) == before


READY = "database system is ready to accept connections"


async def test_promote_requires_a_freeze_for_this_epoch_and_appears_in_the_log(standby):
    client = host_client(standby)
    refused = await client.act("promote")
    assert (refused.exit_status, refused.field("verdict")) == (11, "not_promoted")
    assert (await client.act("freeze")).done
    size = (await client.call("log", server_log=str(standby.log))).field("size")
    assert (await client.act("promote", epoch="8")).exit_status == 11
    assert (await client.act("promote", epoch="8", incident="8")).exit_status == 11
    assert (await client.act("freeze", epoch="8")).done
    assert (await client.act("promote", epoch="8")).field("verdict") == "asked"
    servers.wait_until(lambda: not servers.in_recovery(standby), "the promotion")
    servers.wait_until(lambda: READY in standby.log.read_text(), "the last line of a promotion")
    log = await client.call("log", server_log=str(standby.log), since=size)
    assert 2 <= len(log.fields["line_b64"]) <= 20
    rest = await client.call("log", server_log=str(standby.log), since=log.field("size"))
    assert "line_b64" not in rest.fields
    rotated = await client.call("log", server_log=str(standby.log), since="999999999")
    assert rotated.fields["line_b64"] == log.fields["line_b64"]
    unreadable = await client.call("log", server_log="/nowhere/log")
    assert (unreadable.done, unreadable.field("readable")) == (True, "no")
    nameless = await client.call("log")
    assert (nameless.done, nameless.field("readable")) == (True, "no")
    collected = standby.data_dir / "collected.log"
    collected.write_text(f"\0\n{standby.log.read_text()}" * 2)  # A power cut can leave NUL bytes.
    (standby.data_dir / "current_logfiles").write_text("stderr collected.log\n")
    assert (await client.call("log")).fields["line_b64"] == log.fields["line_b64"]
    os.utime(collected, (0, 0))  # An earlier run wrote it.
    assert (await client.call("log")).field("readable") == "no"


def paused(primary, standby):
    postgres.sql(standby, "select pg_wal_replay_pause();")


def delayed(primary, standby):
    postgres.sql(standby, "alter system set recovery_min_apply_delay = '1h';")
    postgres.sql(standby, "select pg_reload_conf();")


def with_invalid_line(line):
    """Return a setup step that adds a line which makes PostgreSQL ignore every reload."""

    def prepare(primary, standby):
        file = standby.data_dir / "postgresql.conf"
        with file.open("a") as text:
            text.write(f"{line}\n")
        errors = "select count(error) > 0 and not bool_or(applied) from pg_file_settings;"
        assert postgres.sql(standby, errors) == "t"

    return prepare


STATES = {
    "its replay is paused": paused,
    "its replay is delayed": delayed,
    "its configuration has an old name": with_invalid_line("wal_keep_segments = 5"),
    "its configuration includes what is gone": with_invalid_line("include 'gone.conf'"),
    "its configuration has half a line": with_invalid_line("work_mem = '4MB"),
}


@pytest.mark.parametrize("state", STATES)
@pytest.mark.campaign
async def test_freeze_and_thaw_work_with_stalled_replay_or_invalid_configuration(
    primary, standby, state
):
    postgres.sql(standby, "alter system set work_mem = '7MB'; select pg_reload_conf();")
    STATES[state](primary, standby)
    postgres.sql(primary, "create table more as select generate_series(1, 10000);")
    client = host_client(standby)
    configuration = (standby.data_dir / "postgresql.conf").read_bytes()
    before = auto_conf(standby)
    saved = await settings_of(client)
    frozen = await client.act("freeze")
    assert frozen.done, frozen.run.output
    assert (standby.data_dir / "postgresql.conf").read_bytes() == configuration
    assert postgres.sql(standby, "show primary_slot_name;") == "failoverd_frozen_7"
    assert postgres.sql(standby, "show work_mem;") == "7MB"
    assert postgres.sql(standby, "show port;") == str(standby.port)
    postgres.sql(primary, "create table later ();")
    where = "select pg_last_wal_receive_lsn(), (select count(*) from pg_stat_wal_receiver);"
    assert postgres.sql(standby, where) == f"{frozen.field('position')}|0"
    thawed = await client.act("thaw", **restoring(saved))
    assert thawed.field("verdict") == "thawed", thawed.run.output
    assert auto_conf(standby) == before
    postgres.sql(standby, "select pg_wal_replay_resume();")
    if state != "its replay is delayed":
        postgres.wait_until_streaming(primary, standby)


async def test_original_configuration_is_restored_if_the_freeze_is_killed(primary, standby):
    with_invalid_line("wal_keep_segments = 5")(primary, standby)
    file = standby.data_dir / "postgresql.conf"
    aside = file.with_suffix(".conf.failoverd")
    original = file.read_bytes()
    freezing = asyncio.create_task(host_client(standby).act("freeze"))
    await until(
        lambda: aside.exists() and file.read_bytes() != original, "another one is in its place"
    )
    freezing.cancel()
    await until(lambda: not aside.exists(), "its own is back")
    assert file.read_bytes() == original


async def test_next_action_restores_the_configuration_if_no_process_survives(primary, standby):
    """A power cut also ends the detached process that would have restored the original."""
    with_invalid_line("wal_keep_segments = 5")(primary, standby)
    file, client = standby.data_dir / "postgresql.conf", host_client(standby)
    original = file.read_bytes()
    freezing = asyncio.create_task(client.act("freeze"))
    await until(lambda: file.read_bytes() != original, "another one is in its place")
    restorers = []
    for command_line in Path("/proc").glob("[0-9]*/cmdline"):  # noqa: ASYNC240
        with contextlib.suppress(OSError):
            if command_line.read_bytes().endswith(b"\0sh\0" + bytes(file) + b"\0"):
                restorers.append(int(command_line.parent.name))
                os.kill(restorers[-1], signal.SIGSTOP)
    freezing.cancel()
    await asyncio.wait([freezing])
    for pid in restorers:
        os.kill(pid, signal.SIGKILL)
    assert file.read_bytes() != original
    assert (await client.act("drop_slots", slots="none")).done
    assert file.read_bytes() == original
    assert list(standby.data_dir.glob("postgresql.conf.*")) == []


@pytest.mark.parametrize("encoding", ["UTF8", "LATIN1", "SQL_ASCII"])
@pytest.mark.campaign
async def test_thaw_restores_a_password_with_arbitrary_bytes(primary, standby, encoding):
    """`pg_basebackup -R` writes the password's bytes as given, whatever the database encoding."""
    create = f"create database postgres encoding '{encoding}' template template0 locale 'C';"
    postgres.sql(primary, "alter database postgres rename to before;", database="template1")
    postgres.sql(primary, create, database="template1")
    postgres.wait_until_streaming(primary, standby)
    conf = standby.data_dir / "postgresql.auto.conf"
    password = "pässword".encode() + "pässword".encode("latin1")
    conf.write_bytes(conf.read_bytes() + b"primary_conninfo = 'password=" + password + b"'\n")
    context, epoch = effect_context(primary, standby), Epoch(7)
    read = await read_settings(ReadSettings(PG2, epoch), context)
    assert (await host_client(standby).act("freeze")).done
    thawed = await thaw(Thaw(PG2, epoch, read.saved), context)
    assert isinstance(thawed, Thawed), thawed
    assert f"primary_conninfo = 'passfile={PASSFILE}'\n" in conf.read_text()
    assert (standby.data_dir / PASSFILE).read_bytes() == b"*:*:*:*:" + password + b"\n"


async def test_standby_whose_signal_file_was_removed_can_be_promoted_after_a_freeze(standby):
    (standby.data_dir / "standby.signal").unlink()
    assert (await servers.host_client(standby).act("freeze")).done
    assert postgres.sql(standby, "select pg_promote()") == "t"


async def test_freeze_during_a_promotion_leaves_no_signal_file_on_the_new_primary(standby):
    waits = "touch ending; for _ in $(seq 300); do [ -e proceed ] || sleep 0.1; done"
    postgres.sql(standby, f"alter system set recovery_end_command = {sql_literal(waits)}")
    postgres.sql(standby, "select pg_reload_conf(), pg_sleep(0.2), pg_promote(false)")
    servers.wait_until((standby.data_dir / "ending").exists, "the promotion is nearly finished")
    await host_client(standby).act("freeze")
    (standby.data_dir / "proceed").touch()
    is_standby = "select pg_is_in_recovery()"
    servers.wait_until(lambda: postgres.sql(standby, is_standby) == "f", "it is promoted")
    assert not (standby.data_dir / "standby.signal").exists()


@pytest.mark.parametrize("has_archive", [False, True], ids=["streamed", "archived"])
@pytest.mark.sampled(4)
async def test_held_standby_restarts_after_a_restore_has_begun_a_timeline(pair, has_archive):
    primary, standby = pair
    client, wal = host_client(standby), standby.data_dir / "pg_wal"
    history = (standby.directory if has_archive else wal) / "00000002.history"
    if has_archive:
        postgres.sql(standby, f"alter system set restore_command = 'cp {history.parent}/%f %p'")
        postgres.sql(standby, "alter system set wal_retrieve_retry_interval = '100ms'")
        postgres.stop(standby)
        postgres.start(standby)
        postgres.wait_until_streaming(primary, standby)
        assert (await client.act("freeze", method="hold")).done
    history.write_text("1\t0/28\trestored\n")
    os.chown(history, wal.stat().st_uid, -1)
    if not has_archive:
        assert (await client.act("freeze", method="hold")).done
    elif "failoverd" not in postgres.sql(standby, "show restore_command"):
        wait_until((wal / history.name).exists, "version 13 has read its archive")
    postgres.stop(standby)
    assert install_gate(standby).run() == 0
    postgres.start(standby)
    if not has_archive:
        assert (await client.act("freeze")).done
        postgres.sql(standby, "select pg_promote()")
        assert (wal / "00000003.history").exists()

"""A secret in a server's settings is not logged by our reloads, nor quoted from its log."""

import fcntl
import os

import pytest

from failoverd.config.grants import grants
from failoverd.core.facts.values import Epoch, NodeName
from failoverd.core.state.effects import SetSynchronous
from failoverd.core.state.results import SynchronousSet
from failoverd.demo import postgres
from failoverd.effects.perform import perform
from failoverd.setup.hosts.findings import Found, Member, Server
from failoverd.setup.hosts.shell import Shell
from failoverd.setup.steps.steps import RELOAD, sql_step
from failoverd.text import sql_literal
from tests.cluster.harness import servers
from tests.cluster.harness.effect_context import effect_context

pytestmark = pytest.mark.long

SECRET = "hunter2"
COMMAND = f"KEY={SECRET} false 'it''s' \\ %f"


def show(server, name):
    return postgres.sql(server, f"show {name};")


def inherit(server, *lines):
    with (server.data_dir / "postgresql.conf").open("a") as file:
        file.writelines(f"{line}\n" for line in lines)


def as_line(name, value):
    return f"{name} = '{value.replace('\\', '\\\\').replace("'", "''")}'"


def assert_log_is_clean_and_on(server, level="warning"):
    assert "_messages" not in (server.data_dir / "postgresql.auto.conf").read_text().lower()
    assert show(server, "log_min_messages") == level
    postgres.sql(server, "do $$ begin raise log 'still logging'; end $$;")
    log = server.log.read_text()
    assert "still logging" in log
    assert SECRET not in log


@pytest.mark.parametrize("is_inherited", [False, True])
@pytest.mark.campaign
async def test_end_of_a_hold_does_not_log_restore_command(standby, is_inherited):
    postgres.stop(standby)
    name = "postgresql.conf" if is_inherited else "postgresql.auto.conf"
    inherit(standby, "log_min_messages = notice")
    with (standby.data_dir / name).open("a") as file:
        file.write(as_line("restore_command", COMMAND) + "\n")
    servers.start(standby)
    host = servers.host_client(standby)
    assert (await host.act("freeze", method="hold")).done
    assert "held by failoverd" in show(standby, "restore_command")
    assert (await host.act("thaw", forgotten="yes")).done
    assert show(standby, "restore_command") == COMMAND
    assert_log_is_clean_and_on(standby, "notice")
    source = "select sourcefile from pg_settings where name = 'restore_command';"
    servers.wait_until(lambda: postgres.sql(standby, source).endswith(name), "the second reload")


@pytest.mark.parametrize("command", [b"false", b"false caf\xe9"], ids=["ASCII", "Latin-1"])
@pytest.mark.campaign
async def test_secret_is_never_sent_as_a_statement(standby, command):
    postgres.stop(standby)
    inherit(standby, "log_statement = all")
    with (standby.data_dir / "postgresql.conf").open("ab") as file:
        file.write(b"restore_command = 'KEY=%s %s'\n" % (SECRET.encode(), command))
    servers.start(standby)
    host = servers.host_client(standby)
    assert (await host.act("freeze", method="hold")).done
    assert (await host.act("thaw", forgotten="yes")).done
    assert_log_is_clean_and_on(standby)


@pytest.mark.campaign
async def test_end_of_a_hold_returns_restore_command_despite_an_error_in_its_file(standby):
    postgres.stop(standby)
    inherit(standby, as_line("restore_command", COMMAND))
    servers.start(standby)
    inherit(standby, "obsolete = 1")
    host = servers.host_client(standby)
    assert (await host.act("freeze", method="hold")).done
    assert (await host.act("thaw", forgotten="yes")).done
    assert show(standby, "restore_command") == COMMAND
    assert_log_is_clean_and_on(standby)


async def test_thaw_does_not_log_a_password_in_primary_conninfo(standby):
    conninfo = f"{show(standby, 'primary_conninfo')} password={SECRET}"
    postgres.sql(standby, f"alter system set primary_conninfo = {sql_literal(conninfo)};")
    host = servers.host_client(standby)
    assert (await host.act("freeze")).done
    assert (await host.act("thaw", forgotten="yes")).done
    assert show(standby, "primary_conninfo") == conninfo
    assert_log_is_clean_and_on(standby)


async def test_invalid_log_level_in_the_file_does_not_leave_the_log_muted(standby):
    inherit(standby, "log_min_messages = loud", as_line("restore_command", COMMAND))
    assert (await servers.host_client(standby).act("freeze")).done
    assert show(standby, "restore_command") == COMMAND
    assert_log_is_clean_and_on(standby)


async def test_probe_removes_the_lines_of_an_interrupted_reload(standby):
    settings = standby.data_dir / "postgresql.auto.conf"
    inherit(standby, as_line("restore_command", COMMAND))
    lines = ("LOG_min_messages = 'panic'", as_line("restore_command", "false"),
             "log_MIN_messages = 'warning'", "work_mem = '7MB'")  # fmt: skip
    settings.write_text(settings.read_text() + "\n".join(lines) + "\n")
    await servers.host_client(standby).call("readiness")
    assert "restore_command" not in settings.read_text()
    assert (show(standby, "restore_command"), show(standby, "work_mem")) == (COMMAND, "7MB")
    assert_log_is_clean_and_on(standby)


async def test_status_quotes_a_failed_recovery_end_command_without_its_text(standby):
    postgres.stop(standby)
    inherit(standby, as_line("recovery_end_command", f'KEY="{SECRET}"; exit 127'))
    servers.start(standby)
    postgres.sql(standby, "select pg_promote(false);")
    servers.wait_until(lambda: not (standby.data_dir / "postmaster.pid").exists(), "it stops")
    answer = await servers.host_client(standby).call("status", server_log=str(standby.log))
    assert answer.field("last_error") == "FATAL: recovery_end_command: command not found"


async def reload_to_reconnect(primary, standby):
    answer = await servers.host_client(standby).act("reconnect")
    assert answer.done, answer.fields


async def reload_for_timelines(primary, standby):
    assert (await servers.host_client(standby).act("timelines", timeline="2", history="1:1/0")).done


async def reload_by_the_daemons_role(primary, standby):
    postgres.sql(primary, grants(primary.binaries.major, "reloader", managed=True))
    may_read = "select count(*) from pg_class where relacl::text like '%reloader=r%';"
    servers.wait_until(lambda: postgres.sql(standby, may_read) == "1", "the standby has the role")
    context = effect_context(primary, standby, role="reloader")
    result = await perform(SetSynchronous(NodeName(standby.name), "pg9", Epoch(7)), context)
    assert isinstance(result, SynchronousSet), result
    assert show(standby, "synchronous_standby_names") == "pg9"


async def reload_in_a_step_of_setup(primary, standby):
    server = Server(
        str(standby.data_dir), str(standby.binaries.directory), standby.port,
        str(standby.socket_dir), standby.data_dir.owner(), superuser="postgres",
    )  # fmt: skip
    member = Member("pg2", Found(Shell(""), "pg2", (server,)), server)
    is_done = "select current_setting('work_mem') = '7MB'"
    step = sql_step(member, "", is_done, f"alter system set work_mem = '7MB';\n{RELOAD}")
    result = Shell("").run(step.act)
    assert result.status == 0, result.complaint


@pytest.mark.parametrize(
    "reload",
    [reload_to_reconnect, reload_for_timelines, reload_by_the_daemons_role,
     reload_in_a_step_of_setup],
)  # fmt: skip
async def test_secret_that_an_operator_has_not_reloaded_is_not_logged(primary, standby, reload):
    if reload is reload_for_timelines:
        assert (await servers.host_client(standby).act("freeze")).done
    inherit(standby, as_line("restore_command", COMMAND))
    await reload(primary, standby)
    assert show(standby, "restore_command") == COMMAND
    assert_log_is_clean_and_on(standby)


@pytest.mark.parametrize("reload", [reload_to_reconnect, reload_in_a_step_of_setup])
@pytest.mark.campaign
async def test_muting_does_not_write_the_settings_during_another_action(primary, standby, reload):
    inherit(standby, as_line("restore_command", COMMAND))
    lock = os.open(standby.data_dir, os.O_RDONLY)
    try:
        fcntl.flock(lock, fcntl.LOCK_EX)
        with pytest.raises(AssertionError, match="another failoverd action"):
            await reload(primary, standby)
    finally:
        os.close(lock)
    assert show(standby, "restore_command") == ""
    assert_log_is_clean_and_on(standby)

"""Wherever a server's configuration lies: its host finds it, and guards and starts it with that."""

import shutil

import pytest

from failoverd.demo import postgres
from failoverd.text import sql_literal
from tests.cluster.harness import servers
from tests.cluster.harness.servers import ask_about

LEFT_BY_A_RESTORE = """
recovery_target_time = '2020-01-01'
recovery_target_action = 'promote'
"""


def beside(server):
    """A folder of its owner's, outside the data directory."""
    folder = server.directory / "etc of this server"
    postgres.run([*server.become, "mkdir", "-m", "700", folder])
    return folder


def move(server, folder, *names):
    for name in names:
        postgres.run([*server.become, "mv", server.data_dir / name, folder / name])


def in_a_file_that_is_included(server, line="include_dir 'of any name'", name="of any name"):
    with (server.data_dir / "postgresql.conf").open("a") as file:
        file.write(f"{line}\n")
    folder = server.data_dir / name
    folder.mkdir()
    folder.chmod(0o755)
    return folder / "restored.conf", ["-D", server.data_dir]


def where_debian_has_it(server):
    return in_a_file_that_is_included(server, "include_dir = 'conf.d'  # as Debian", "conf.d")


def in_a_file_that_is_named(server):
    """The one that initdb has made stays where it is, and says nothing any more."""
    file = beside(server) / "main.conf"
    shutil.copy(server.data_dir / "postgresql.conf", file)
    file.chmod(0o644)
    named = f"-c config_file='{file}' -c hba_file='{server.data_dir}/pg_hba.conf'"
    return file, ["-D", server.data_dir, "-o", named]


def in_a_folder_that_is_named(server):
    """`-D` names the configuration, and that the data."""
    folder = beside(server)
    move(server, folder, "postgresql.conf", "pg_hba.conf", "pg_ident.conf")
    with (folder / "postgresql.conf").open("a") as file:
        file.write(f"data_directory = '{server.data_dir}'\n")
    return folder / "postgresql.conf", ["-D", folder]


PLACES = (
    in_a_file_that_is_included,
    where_debian_has_it,
    in_a_file_that_is_named,
    in_a_folder_that_is_named,
)


@pytest.mark.long
@pytest.mark.parametrize("lies", PLACES, ids=lambda lies: lies.__name__)
async def test_what_is_guarded_pauses_at_a_target_that_was_left_there(primary, lies):
    """Else it would promote itself once it is started: two primaries."""
    postgres.stop(primary)
    file, options = lies(primary)
    with file.open("a") as text:
        text.write(LEFT_BY_A_RESTORE)
    file.chmod(0o644)
    pg_ctl = [*primary.become, primary.binaries.directory / "pg_ctl", "-w", "-l", primary.log]
    postgres.run([*pg_ctl, *options, "start"])
    shown = postgres.sql(primary, "show config_file;")
    asked = ask_about(primary)
    assert (await asked.act("stop", mode="fast")).done
    started = await asked.act("start")
    assert started.done, started.run.output
    assert postgres.sql(primary, "show config_file;") == shown
    assert postgres.sql(primary, "show recovery_target_action;") == "pause"
    assert servers.in_recovery(primary)


async def test_settings_without_a_target_are_left_as_they_are(primary):
    before = (primary.data_dir / "postgresql.auto.conf").read_text()
    assert (await ask_about(primary).act("stop", mode="fast")).done
    assert (primary.data_dir / "postgresql.auto.conf").read_text() == before


async def test_a_mistake_in_its_files_is_told_with_its_place(primary):
    file = primary.data_dir / "postgresql.conf"
    asked = ask_about(primary)
    assert "mistake" not in (await asked.call("readiness")).fields
    with file.open("a") as text:
        text.write("wal_keep_segments = 5\n# the end\n")
    told = await asked.call("readiness")
    assert told.field("mistake") == "unrecognized configuration parameter", told.run.output
    assert told.field("mistake_at") == f"{file}:{len(file.read_text().splitlines()) - 1}"


@pytest.mark.parametrize(
    ("command", "ends"), [("/gone/get %f %p", "127"), ("cp '/nowhere/%f' \"%p\"", "1")]
)
async def test_a_restore_command_is_tried_before_it_is_needed(standby, command, ends):
    quoted = sql_literal(command)
    postgres.sql(standby, f"alter system set restore_command = {quoted};")
    postgres.sql(standby, "select pg_reload_conf();")
    asked = ask_about(standby)
    servers.wait_until(
        lambda: postgres.sql(standby, "show restore_command;") == command, "it is in force"
    )
    told = await asked.call("readiness")
    assert told.field("restore_command_ends") == ends, told.run.output
    assert told.field("local_sql") == ""


async def test_a_file_that_the_server_cannot_read_is_told(primary):
    asked = ask_about(primary)
    assert "unreadable" not in (await asked.call("readiness")).fields
    file = primary.data_dir / "postgresql.conf of root"
    file.touch(mode=0)
    told = await asked.call("readiness")
    assert told.fields["unreadable"] == (str(file),), told.run.output

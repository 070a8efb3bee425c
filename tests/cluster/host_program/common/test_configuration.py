"""The host program finds a server's configuration in any layout, and fences and starts it."""

import os
import shutil
import subprocess
from dataclasses import replace

import pytest

from failoverd.core.facts.values import NodeName
from failoverd.demo import postgres
from failoverd.text import sql_literal
from failoverd.transport.local import LocalHost
from tests.cluster.harness import servers
from tests.cluster.harness.salvage import hold_back
from tests.cluster.harness.servers import host_client

pytestmark = pytest.mark.long

LEFT_BY_A_RESTORE = """
recovery_target_time = '2020-01-01'
recovery_target_action = 'promote'
"""


def make_config_directory(server):
    """Create a directory outside the data directory, owned by the server's user."""
    folder = server.directory / "etc of this server"
    postgres.run([*server.become, "mkdir", "-m", "700", folder])
    return folder


def move(server, folder, *names):
    for name in names:
        postgres.run([*server.become, "mv", server.data_dir / name, folder / name])


def included_directory(server, line="include_dir 'of any name'", name="of any name"):
    with (server.data_dir / "postgresql.conf").open("a") as file:
        file.write(f"{line}\n")
    folder = server.data_dir / name
    folder.mkdir()
    folder.chmod(0o755)
    return folder / "restored.conf", ["-D", server.data_dir]


def debian_conf_d(server):
    return included_directory(server, "include_dir = 'conf.d'  # as Debian", "conf.d")


def config_file_option(server):
    """Use a file given by config_file. The one from initdb stays in place but is ignored."""
    file = make_config_directory(server) / "main.conf"
    shutil.copy(server.data_dir / "postgresql.conf", file)
    file.chmod(0o644)
    named = f"-c config_file='{file}' -c hba_file='{server.data_dir}/pg_hba.conf'"
    return file, ["-D", server.data_dir, "-o", named]


def separate_config_directory(server):
    """Point `-D` at a configuration directory whose postgresql.conf sets data_directory."""
    folder = make_config_directory(server)
    move(server, folder, "postgresql.conf", "pg_hba.conf", "pg_ident.conf")
    with (folder / "postgresql.conf").open("a") as file:
        file.write(f"data_directory = '{server.data_dir}'\n")
    return folder / "postgresql.conf", ["-D", folder]


LAYOUTS = (
    included_directory,
    debian_conf_d,
    config_file_option,
    separate_config_directory,
)


@pytest.mark.parametrize("layout", LAYOUTS, ids=lambda layout: layout.__name__)
@pytest.mark.sampled(4)
async def test_fenced_server_pauses_at_a_leftover_recovery_target(primary, layout):
    """Otherwise it would promote itself when started and become a second primary."""
    postgres.stop(primary)
    file, options = layout(primary)
    with file.open("a") as text:
        text.write(LEFT_BY_A_RESTORE)
    file.chmod(0o644)
    pg_ctl = [*primary.become, primary.binaries.directory / "pg_ctl", "-w", "-l", primary.log]
    postgres.run([*pg_ctl, *options, "start"])
    shown = postgres.sql(primary, "show config_file;")
    client = host_client(primary)
    assert (await client.act("stop", mode="fast")).done
    started = await client.act("start")
    assert started.done, started.run.output
    assert postgres.sql(primary, "show config_file;") == shown
    assert postgres.sql(primary, "show recovery_target_action;") == "pause"
    assert servers.in_recovery(primary)


async def test_stop_leaves_settings_unchanged_without_a_recovery_target(primary):
    before = (primary.data_dir / "postgresql.auto.conf").read_text()
    assert (await host_client(primary).act("stop", mode="fast")).done
    assert (primary.data_dir / "postgresql.auto.conf").read_text() == before


async def test_configuration_error_is_reported_with_file_and_line(primary):
    file = primary.data_dir / "postgresql.conf"
    client = host_client(primary)
    assert "mistake" not in (await client.call("readiness")).fields
    with file.open("a") as text:
        text.write("wal_keep_segments = 5\n# the end\n")
    answer = await client.call("readiness")
    assert answer.field("mistake") == "unrecognized configuration parameter", answer.run.output
    assert answer.field("mistake_at") == f"{file}:{len(file.read_text().splitlines()) - 1}"


@pytest.mark.parametrize(
    ("command", "ends"), [("/gone/get %f %p", "127"), ("cp '/nowhere/%f' \"%p\"", "1")]
)
@pytest.mark.campaign
async def test_readiness_reports_the_exit_status_of_restore_command(standby, command, ends):
    quoted = sql_literal(command)
    postgres.sql(standby, f"alter system set restore_command = {quoted};")
    postgres.sql(standby, "select pg_reload_conf();")
    client = host_client(standby)
    servers.wait_until(
        lambda: postgres.sql(standby, "show restore_command;") == command, "it is in force"
    )
    answer = await client.call("readiness")
    assert answer.field("restore_command_ends") == ends, answer.run.output
    assert answer.field("local_sql") == ""


@pytest.mark.campaign
async def test_standby_that_does_not_stream_is_asked_for_no_segment(standby):
    """Such a request empties the prefetch queues of pgBackRest and WAL-G."""
    log = standby.data_dir / "requests"
    command = "case %p in *tried*) echo %f >>requests ;; esac; exit 1"
    postgres.sql(standby, f"alter system set restore_command = {sql_literal(command)};")
    postgres.sql(standby, "select pg_reload_conf();")
    servers.wait_until(
        lambda: postgres.sql(standby, "show restore_command;") == command, "it is in force"
    )
    await host_client(standby).call("readiness")
    assert sorted(log.read_text().split()) == ["000000017FFFFFFF00000000", "00000002.history"]
    log.unlink()
    hold_back(standby)
    assert (await host_client(standby).call("readiness")).field("restore_command_ends") == "1"
    assert log.read_text().split() == ["00000002.history"]


async def test_readiness_reports_a_file_that_the_server_cannot_read(primary):
    client = host_client(primary)
    assert "unreadable" not in (await client.call("readiness")).fields
    file = primary.data_dir / "postgresql.conf of root"
    file.touch(mode=0)
    answer = await client.call("readiness")
    assert answer.fields["unreadable"] == (str(file),), answer.run.output


@pytest.mark.skipif(os.geteuid() != 0, reason="it changes the credentials")
@pytest.mark.parametrize(
    "credentials",
    ["--regid=bin", "--regid=daemon --inh-caps=+chown --ambient-caps=+chown"],
    ids=["another group", "a capability"],
)
async def test_hidden_server_is_ignored_only_if_it_is_another_server(
    installation, work_dir, running, credentials
):
    def start(name, credentials):
        """Use a user of its own: a concurrent demo's servers cannot be inspected either."""
        become = ("setpriv", "--reuid=daemon", *credentials.split(), "--clear-groups")
        server = replace(installation, become=become).server(name, work_dir)
        shutil.copytree(installation.template, server.data_dir)
        postgres.write_settings(server)
        subprocess.run(["chown", "-R", "daemon:daemon", server.directory], check=True, timeout=60)
        postgres.start(running(server))
        return server

    primary, other = start("pg1", "--regid=daemon"), start("other", credentials)

    async def status(server):
        host = LocalHost(NodeName(server.name), servers.monotonic, primary.become)
        return await host_client(server, host).call("status", become="")

    answer = await status(primary)
    assert answer.field("postmaster_pid") == str(postgres.postmaster_pid(primary)), (
        answer.run.output
    )
    assert "cannot be inspected" in (await status(other)).field("reason")
    (other.data_dir / "postmaster.pid").unlink()
    assert "cannot be inspected" in (await status(other)).field("reason")

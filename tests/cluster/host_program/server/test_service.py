"""Starting and stopping a server in various states, with and without custom commands."""

import os
import re
import shlex
import signal
import subprocess
import time
from pathlib import Path

import pytest

from failoverd.demo import postgres
from tests.cluster.harness import servers
from tests.cluster.harness.servers import A_MINUTE_EACH, host_client

pytestmark = pytest.mark.long


def script(server, name, text):
    """Write an operator's script and return its path."""
    file = server.directory / name
    file.write_text(f"#!/bin/sh\n{text}\n")
    file.chmod(0o755)
    return str(file)


def pg_ctl(server, *arguments):
    """Return a pg_ctl command line as an operator's script would contain it."""
    command = [*server.become, str(server.binaries.directory / "pg_ctl"), "-D", server.data_dir]
    return shlex.join([str(word) for word in (*command, *arguments)])


def in_a_transaction(server):
    """Start a client that holds a write transaction open for an hour."""
    psql = server.binaries.directory / "psql"
    client = subprocess.Popen(
        [psql, "-X", "-h", server.socket_dir, "-p", str(server.port), "-U", "postgres"],
        stdin=subprocess.PIPE,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
        env=postgres.clean_environment(),
    )
    client.stdin.write(b"begin; create table long (n int); select pg_sleep(3600);\n")
    client.stdin.flush()
    servers.wait_until(
        lambda: (
            postgres.sql(
                server,
                "select count(*) from pg_stat_activity where query like '%pg_sleep(3600)%'"
                " and pid <> pg_backend_pid();",
            )
            == "1"
        ),
        "a long transaction",
    )
    return client


@pytest.mark.parametrize(("mode", "state"), [("fast", "shut down"), ("immediate", "in production")])
async def test_long_transactions_do_not_delay_a_stop(primary, mode, state):
    client = in_a_transaction(primary)
    try:
        answer = await host_client(primary).act("stop", mode=mode, **A_MINUTE_EACH)
        assert answer.done
        assert answer.field("control_state") == state
        assert postgres.processes(primary) == ()
    finally:
        client.kill()
        client.communicate()


async def test_stopped_standby_does_not_delay_a_clean_stop(primary, standby):
    postgres.stop(standby)
    answer = await host_client(primary).act("stop", mode="fast")
    assert answer.done
    assert answer.field("control_state") == "shut down"


async def test_hung_standby_delays_a_clean_stop_only_until_its_timeout(primary, standby):
    """A walsender would wait up to wal_sender_timeout (60 s) for the standby to flush."""
    postgres.signal_all(standby, signal.SIGSTOP)
    postgres.sql(primary, "create table waits as select generate_series(1, 100000);")
    try:
        answer = await host_client(primary).act("stop", mode="fast", fast_seconds="1")
        assert answer.done
        assert 1 <= answer.run.duration_s < 20
        assert postgres.processes(primary) == ()
    finally:
        postgres.signal_all(standby, signal.SIGCONT)


async def test_stop_does_not_wait_for_suspended_children(primary):
    os.kill(postgres.postmaster_pid(primary), signal.SIGCONT)
    for pid in postgres.processes(primary):
        if pid != postgres.postmaster_pid(primary):
            os.kill(pid, signal.SIGSTOP)
    answer = await host_client(primary).act("stop", mode="immediate", **A_MINUTE_EACH)
    assert answer.done


async def test_stop_works_without_pg_ctl(primary, work_dir):
    """pg_controldata is still required, to identify the data directory."""
    folder = work_dir / "without-pg_ctl"
    folder.mkdir(mode=0o755)
    for name in ("pg_controldata", "psql"):
        (folder / name).symlink_to(primary.binaries.directory / name)
    answer = await host_client(primary).act("stop", mode="fast", bin_dir=str(folder))
    assert answer.done
    assert postgres.processes(primary) == ()


async def test_custom_stop_and_start_commands_are_used(primary):
    client = host_client(primary)
    stop = script(
        primary, "stop", f'echo "$1" >{primary.directory}/told; {pg_ctl(primary, "stop")}'
    )
    start = script(primary, "start", f"{pg_ctl(primary, '-w', '-l', primary.log, 'start')}")
    commands = {"stop_command": f"{stop}\ntwo words", "start_command": start}
    stopped = await client.act("stop", mode="fast", **commands)
    assert stopped.done
    assert stopped.field("control_state") == "shut down"
    assert (primary.directory / "told").read_text() == "two words\n"
    assert (await client.act("unguard")).done
    started = await client.act("start", **commands)
    assert started.done
    assert postgres.sql(primary, "select pg_is_in_recovery();") == "f"
    assert (await client.act("unguard")).done  # the server did not inherit the lock


async def test_processes_left_by_the_stop_command_are_signalled(primary):
    stop = script(primary, "stop", "exit 0")
    answer = await host_client(primary).act("stop", mode="fast", stop_command=stop)
    assert answer.done
    assert answer.field("control_state") == "shut down"


async def test_hung_stop_command_is_killed_at_its_timeout_and_signals_follow(primary):
    stop = script(primary, "stop", "exec sleep 600")
    answer = await host_client(primary).act(
        "stop", mode="fast", stop_command=stop, command_seconds="1"
    )
    assert answer.done


async def test_stop_command_is_not_run_for_a_crashed_server(primary):
    """A custom command may be slow, so fencing after a crash skips it."""
    postgres.kill(primary)
    stop = script(primary, "stop", f"touch {primary.directory}/ran")
    assert (await host_client(primary).act("stop", mode="dead_only", stop_command=stop)).done
    assert not (primary.directory / "ran").exists()


async def test_arguments_and_output_of_a_failed_start_command_stay_on_the_host(primary):
    postgres.stop(primary)
    start = script(primary, "start", "echo no such container >&2; exit 3")
    answer = await host_client(primary).act("start", start_command=f"{start}\n--key=s3cret")
    assert (answer.exit_status, answer.field("verdict")) == (11, "not_started")
    assert not any(text in repr(answer) for text in ("s3cret", "no such container"))
    file = re.search(r"/start exited with status 3; its output is in (\S+)", answer.field("reason"))
    assert "no such container" in Path(file[1]).read_text()  # noqa: ASYNC240


async def test_hung_start_command_is_killed_at_its_timeout(primary):
    postgres.stop(primary)
    start = script(primary, "start", "exec sleep 600")
    answer = await host_client(primary).act("start", start_command=start, command_seconds="1")
    assert answer.exit_status == 11


async def test_start_after_the_guard_is_judged_by_uptime_not_wall_clock(primary):
    """Otherwise a clock change could make a primary appear to have started under the guard."""
    client = host_client(primary)
    assert (await client.act("guard")).done
    marker = primary.data_dir / "failoverd.guard"
    text = marker.read_text()
    timestamp_line = next(line for line in text.splitlines() if line.startswith("laid_at="))
    marker.write_text(text.replace(timestamp_line, "laid_at=1000000000"))
    answer = await client.act("stop", mode="immediate")
    assert answer.done
    assert answer.field("in_recovery_under_guard") == ""
    assert postgres.processes(primary) == ()


async def test_guard_survives_a_reboot_and_the_server_starts_as_a_standby(primary):
    client = host_client(primary)
    assert (await client.act("stop", mode="immediate")).done
    marker = primary.data_dir / "failoverd.guard"
    later = int(time.time()) + 3600  # a host's clock may be wrong at boot
    marker.write_text(
        f"epoch=7\nincident=7\nboot_id=another\nlaid_at_uptime=99999999.00\nlaid_at={later}\n"
    )
    servers.start(primary)
    again = await client.act("stop", mode="dead_only")
    assert (again.exit_status, again.field("in_recovery_under_guard")) == (0, "yes")
    assert servers.in_recovery(primary)


async def test_checkpoint_before_a_planned_stop_waits_for_the_archiver(
    installation, work_dir, running
):
    slow = {"archive_mode": "on", "archive_command": "sleep 0.5"}
    primary = running(servers.start_primary(installation, work_dir, **slow))
    for _ in range(3):
        postgres.sql(primary, "select pg_logical_emit_message(true, '', 'x'), pg_switch_wal();")
    answer = await host_client(primary).act("checkpoint_now", seconds="20")
    assert (answer.field("verdict"), answer.field("unarchived")) == ("made", "0")
    assert postgres.sql(primary, "select archived_count from pg_stat_archiver;") == "3"


@pytest.mark.parametrize("content", ["", "\0" * 80, "torn\n", "{other_server}\n{data_dir}\n"])
@pytest.mark.sampled(4)
async def test_start_removes_stale_locks_from_every_socket_directory(primary, standby, content):
    second = standby.data_dir / "a, b"
    second.mkdir()
    second.chmod(0o777)
    with (standby.data_dir / "postgresql.auto.conf").open("a") as file:
        file.write(f"unix_socket_directories = '{standby.socket_dir}, \"{second}\" , .'\n")
    postgres.stop(standby)
    other_server = (primary.data_dir / "postmaster.pid").read_text().split()[0]
    name = f".s.PGSQL.{standby.port}.lock"
    locks = [directory / name for directory in (standby.socket_dir, second, standby.data_dir)]
    for lock in (*locks, standby.data_dir / "postmaster.pid"):
        lock.write_text(content.format(other_server=other_server, data_dir=standby.data_dir))
    start = script(standby, "start", pg_ctl(standby, "-l", standby.log, "-w", "start"))
    assert (await host_client(standby).facts()).processes == ()
    assert (await host_client(standby).act("start", start_command=start)).done
    assert servers.in_recovery(standby)


async def test_start_keeps_the_socket_lock_of_another_running_server(primary, standby):
    postgres.stop(standby)
    lock = standby.socket_dir / f".s.PGSQL.{standby.port}.lock"
    lock.write_text(held := (primary.data_dir / "postmaster.pid").read_text())
    assert not (await host_client(standby).act("start")).done
    assert lock.read_text() == held

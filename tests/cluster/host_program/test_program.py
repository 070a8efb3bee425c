"""The host program against real servers and processes."""

import asyncio
import fcntl
import os
import shutil
import signal
import subprocess
import time

import pytest

from failoverd.core.facts.cluster import ControlState, Guard
from failoverd.demo import postgres
from failoverd.host_program.program import program
from failoverd.transport import host
from tests.cluster.harness import servers
from tests.cluster.harness.servers import A_MINUTE_EACH, host_client

pytestmark = pytest.mark.long


def child_of(server):
    """Return the PID of a server process other than the postmaster."""
    return next(pid for pid in postgres.processes(server) if pid != postgres.postmaster_pid(server))


@pytest.fixture
def unrelated_process(work_dir):
    """Provide an unrelated process named `postgres` that runs in another directory."""
    with _sleeper(work_dir, work_dir) as process:
        yield process
        process.kill()


def _sleeper(work_dir, directory):
    """Start a process named `postgres`. If killed, it stays a zombie until its context exits."""
    program_file = work_dir / "postgres"
    if not program_file.exists():
        shutil.copy(shutil.which("sleep"), program_file)
    return _program(program_file, directory)


def _program(sleeper, directory):
    return subprocess.Popen([sleeper, "600"], cwd=directory)


async def test_status_agrees_with_sql(primary):
    facts = await host_client(primary).facts()
    backend, started, identifier = postgres.sql(
        primary,
        "select pg_postmaster_start_time() is not null, extract(epoch from"
        " pg_postmaster_start_time())::bigint, system_identifier from pg_control_system();",
    ).split("|")
    assert backend == "t"
    assert facts.postmaster_pid == postgres.postmaster_pid(primary)
    assert {pid for pid, _ in facts.processes} >= {facts.postmaster_pid, child_of(primary)}
    assert abs(int(facts.postmaster_started) - int(started)) <= 1
    assert facts.system_identifier == identifier
    stat = primary.data_dir.stat()
    assert facts.directory_identity == f"{stat.st_dev}:{stat.st_ino}"
    assert facts.control_state is ControlState.IN_PRODUCTION
    assert (facts.control_timeline, facts.listener, facts.guard) == (1, True, Guard.NONE)
    assert (facts.epoch, facts.guard_epoch) == (0, None)
    assert facts.checkpoint_lsn is not None


async def test_status_lists_a_client_backend_among_the_processes(primary):
    writer = servers.start_committing(primary)
    try:
        pid = postgres.sql(primary, "select pid from pg_stat_activity where query like 'do %';")
        facts = await host_client(primary).facts()
        assert int(pid) in dict(facts.processes)
    finally:
        writer.kill()
        writer.communicate()


async def test_stopped_server_is_shut_down_without_processes_or_listener(primary):
    postgres.stop(primary)
    facts = await host_client(primary).facts()
    assert (facts.processes, facts.listener, facts.postmaster_pid) == ((), False, None)
    assert facts.control_state is ControlState.SHUT_DOWN


async def test_status_follows_a_symlinked_data_directory(primary):
    link = primary.directory / "link"
    link.symlink_to(primary.data_dir)
    answer = await host_client(primary).call("status", data_dir=str(link))
    assert len(answer.fields["process"]) == len(postgres.processes(primary))


async def test_zombies_and_other_programs_in_the_data_directory_are_not_server_processes(
    primary, work_dir
):
    postgres.stop(primary)
    client = host_client(primary)
    with _program("sleep", primary.data_dir) as visitor:
        try:
            assert (await client.facts()).processes == ()
        finally:
            visitor.kill()
    with _sleeper(work_dir, primary.data_dir) as process:
        servers.wait_until(lambda: postgres.processes(primary) == (process.pid,), "the process")
        assert [pid for pid, _ in (await client.facts()).processes] == [process.pid]
        process.kill()
        servers.wait_until(lambda: servers.state_letter(process.pid) == "Z", "a zombie")
        assert (await client.facts()).processes == ()


async def test_missing_data_directory_is_told_apart_from_an_unknown_location(primary):
    """The exit status is the same, so the request tells them apart."""
    client = host_client(primary)
    for verb in ("status", "readiness"):
        for path in ("/nowhere/data", f"{primary.data_dir}/base"):
            assert (await client.call(verb, data_dir=path)).lacks_data_directory
    assert not (await client.call("status", data_dir="")).lacks_data_directory


async def test_missing_directories_and_invalid_arguments_are_errors(primary):
    client = host_client(primary)
    nowhere = await client.call("status", data_dir="/nowhere/data")
    assert (nowhere.exit_status, nowhere.field("verdict")) == (12, "no_data_dir")
    no_tools = await client.call("status", bin_dir="/nowhere/bin")
    assert (no_tools.exit_status, no_tools.done) == (16, False)
    unknown = await client.call("format")
    assert unknown.exit_status == 16
    no_port = await client.call("status", port="")
    assert no_port.exit_status == 16
    no_shell = await client.act("stop", mode="")
    assert no_shell.exit_status == 16
    assert postgres.postmaster_pid(primary)


async def test_process_is_found_after_its_data_directory_was_recreated(primary, work_dir):
    """It is matched by the directory's path. A process in another directory does not match."""
    data = work_dir / "data"

    def make():
        (data / "global").mkdir(parents=True)
        for file in ("PG_VERSION", "global/pg_control"):
            shutil.copy(primary.data_dir / file, data / file)

    make()
    with _sleeper(work_dir, data) as process, _sleeper(work_dir, work_dir) as other:
        try:
            shutil.rmtree(data)
            make()
            answer = await host_client(primary).call("status", data_dir=str(data))
            assert answer.fields["process"] == (f"{process.pid} S",)
        finally:
            process.kill()
            other.kill()


@pytest.mark.parametrize(
    "unread", [b" /proc/[0-9]*/stat", b' "/proc/$$/stat"', b" /proc/self/cwd 2>"]
)
async def test_incomplete_process_scan_is_an_error(primary, unrelated_process, monkeypatch, unread):
    assert unrelated_process.poll() is None

    def blind(sent):
        assert program(sent).count(unread) == 1
        return program(sent).replace(unread, b" 2>" if unread.endswith(b">") else b"")

    monkeypatch.setattr(host, "program", blind)
    answer = await host_client(primary).call("status")
    assert (answer.exit_status, answer.field("verdict")) == (16, "cannot")


async def test_dead_only_stop_leaves_a_live_server_untouched(primary):
    answer = await host_client(primary).act("stop", mode="dead_only")
    assert (answer.exit_status, answer.field("verdict")) == (13, "alive")
    assert not (primary.data_dir / "standby.signal").exists()
    assert postgres.sql(primary, "select 1;") == "1"


async def test_postmaster_without_pid_file_counts_as_alive(primary):
    pid_file = primary.data_dir / "postmaster.pid"
    pid_file.rename(primary.directory / "kept")
    answer = await host_client(primary).act("stop", mode="dead_only")
    (primary.directory / "kept").rename(pid_file)
    assert answer.exit_status == 13
    assert postgres.sql(primary, "select 1;") == "1"


async def test_stop_kills_an_orphaned_backend_that_keeps_committing(primary):
    writer = servers.start_committing(primary)
    client = host_client(primary)
    postmaster = postgres.postmaster_pid(primary)
    try:
        os.kill(postmaster, signal.SIGKILL)
        servers.wait_until(lambda: len(postgres.processes(primary)) == 1, "one orphan alone")
        before = await client.facts()
        assert [pid for pid, _ in before.processes] == list(postgres.processes(primary))
        answer = await client.act("stop", mode="dead_only")
        assert (answer.exit_status, answer.field("verdict")) == (0, "stopped")
        assert "process" not in answer.fields
        assert postgres.processes(primary) == ()
    finally:
        writer.kill()
        writer.communicate()
    facts = await client.facts()
    assert (facts.guard, facts.guard_epoch, facts.listener) == (Guard.OURS, 7, False)
    assert facts.control_state is ControlState.IN_PRODUCTION


@pytest.mark.parametrize("mode", ["immediate", "fast"])
async def test_fully_suspended_server_is_killed_without_waiting(primary, mode):
    postgres.signal_all(primary, signal.SIGSTOP)
    answer = await host_client(primary).act("stop", mode=mode, **A_MINUTE_EACH)
    assert answer.done
    assert answer.field("guard") == "ours"
    assert postgres.processes(primary) == ()


async def test_stop_of_a_suspended_postmaster_also_ends_its_children(primary):
    os.kill(postgres.postmaster_pid(primary), signal.SIGSTOP)
    answer = await host_client(primary).act("stop", mode="immediate")
    assert answer.done
    assert postgres.processes(primary) == ()


async def test_only_a_fast_stop_shuts_down_cleanly(primary):
    client = host_client(primary)
    immediate = await client.act("stop", mode="immediate")
    assert immediate.field("control_state") == "in production"
    (primary.data_dir / "standby.signal").unlink()
    servers.start(primary)
    fast = await client.act("stop", mode="fast")
    assert fast.done
    assert fast.field("control_state") == "shut down"


async def test_stop_guards_an_already_stopped_server_and_is_idempotent(primary):
    postgres.stop(primary)
    client = host_client(primary)
    for _ in range(2):
        answer = await client.act("stop", mode="dead_only")
        assert answer.done
        assert (answer.field("control_state"), answer.field("guard")) == ("shut down", "ours")


async def test_stop_leaves_the_server_running_if_its_guard_cannot_be_synced(primary, monkeypatch):
    failing = b'SYNC=failing; failing() { case "$*" in *standby.signal*) return 1 ;; esac; }\n'
    monkeypatch.setattr(host, "program", lambda sent: failing + program(sent))
    answer = await host_client(primary).act("stop", mode="immediate")
    assert (answer.exit_status, answer.field("verdict")) == (11, "not_guarded")
    assert postgres.postmaster_pid(primary)


async def test_stop_fails_while_another_program_listens_on_the_port(primary):
    postgres.stop(primary)
    other = await asyncio.start_server(lambda r, w: w.close(), "127.0.0.1", primary.port)
    async with other:
        answer = await host_client(primary).act("stop", mode="dead_only")
        assert (answer.exit_status, answer.field("listener")) == (11, "yes")


async def test_unrelated_process_named_in_a_stale_pid_file_is_not_killed(
    primary, unrelated_process
):
    postgres.stop(primary)
    (primary.data_dir / "postmaster.pid").write_text(f"{unrelated_process.pid}\n/\n1700000000\n")
    answer = await host_client(primary).act("stop", mode="immediate")
    assert answer.done
    assert unrelated_process.poll() is None


@pytest.mark.parametrize("verb", ["guard", "unguard", "stop", "start", "freeze", "thaw", "promote"])
@pytest.mark.campaign
async def test_actions_require_system_identifier_epoch_and_deadline(primary, verb):
    client = host_client(primary)
    more = {"mode": "immediate"}
    wrong = await client.act(verb, **more, system_identifier="1234567890123456789")
    assert (wrong.exit_status, wrong.field("verdict")) == (10, "wrong_cluster")
    unnamed = await client.act(verb, **more, system_identifier="")
    assert unnamed.exit_status == 10
    late = await client.act(verb, **more, expires="1")
    assert (late.exit_status, late.field("verdict")) == (15, "expired")
    for_ever = await client.act(verb, **more, expires="")
    assert for_ever.exit_status == 15
    booted = await client.act(verb, **more, boot_id="00000000-0000-0000-0000-000000000000")
    assert booted.exit_status == 15
    nameless = await client.act(verb, **more, epoch="")
    assert nameless.exit_status == 14
    assert not (primary.data_dir / "standby.signal").exists()
    assert postgres.sql(primary, "select pg_is_in_recovery();") == "f"
    assert not list((primary.directory / "host-state").glob("*.epoch"))


async def test_host_keeps_the_highest_epoch_and_refuses_older_ones(primary):
    client = host_client(primary)
    assert (await client.act("unguard", epoch="9")).done
    older = await client.act("stop", mode="immediate", epoch="8")
    assert (older.exit_status, older.field("verdict")) == (14, "stale_epoch")
    assert postgres.sql(primary, "select 1;") == "1"
    assert (await client.act("unguard", epoch="9")).done
    assert (await client.facts()).epoch == 9


async def test_same_epoch_from_another_daemon_is_refused(primary):
    client = host_client(primary)
    assert (await client.act("guard", epoch="9", owner="one")).done
    assert (await client.act("guard", epoch="9", owner="one")).done
    refused = await client.act("guard", epoch="9", owner="other")
    assert (refused.exit_status, refused.field("verdict")) == (14, "stale_epoch")
    assert "another failoverd has already acted on this host" in refused.field("reason")
    assert (await client.act("guard", epoch="10", owner="other")).done


async def test_epoch_zero_is_shared_until_a_daemon_claims_it(primary):
    client = host_client(primary)
    for owner in ("one", "other"):
        assert (await client.act("unguard", epoch="0", owner=owner)).done
    assert (await client.facts()).is_epoch_owned is False
    for owner in ("one", "one.7"):
        assert (await client.act("unguard", epoch="0", owner=owner, claim="yes")).done
    facts = await client.facts()
    assert (facts.epoch, facts.is_epoch_owned) == (0, True)
    for owner, claim in (("other", "yes"), ("other", ""), ("one", "yes")):
        refused = await client.act("unguard", epoch="0", owner=owner, claim=claim)
        assert (refused.exit_status, refused.field("verdict")) == (14, "stale_epoch"), owner
    (file,) = (primary.directory / "host-state").glob("*.epoch")
    assert file.read_text().splitlines()[0].split() == ["0"], "older programs must see no owner"
    assert (await client.act("unguard", epoch="1", owner="other")).done


async def test_next_leader_may_continue_with_the_same_epoch(primary):
    client = host_client(primary)
    assert (await client.act("guard", epoch="9", owner="c0ffee.7")).done
    assert (await client.act("guard", epoch="9", owner="c0ffee.1000000000001")).done
    for earlier in ("c0ffee.7", "c0ffee.8", "c0ffee", "decade.1000000000002"):
        refused = await client.act("guard", epoch="9", owner=earlier)
        assert (refused.exit_status, refused.field("verdict")) == (14, "stale_epoch"), earlier
    assert (await client.act("guard", epoch="9", owner="c0ffee.1000000000001")).done


async def test_epoch_of_a_standalone_daemon_passes_to_its_etcd_group(primary):
    client = host_client(primary)
    assert (await client.act("guard", epoch="9", owner="c0ffee")).done
    assert (await client.act("guard", epoch="9", owner="c0ffee.7")).done
    refused = await client.act("guard", epoch="9", owner="c0ffee")
    assert refused.field("verdict") == "stale_epoch"


async def test_unreadable_epoch_file_is_an_error(primary):
    client = host_client(primary)
    await client.act("unguard", epoch="9")
    (file,) = (primary.directory / "host-state").glob("*.epoch")
    file.write_text("")
    answer = await client.call("status")
    assert answer.exit_status == 16
    file.write_text("9\n")
    assert (await client.facts()).epoch == 9


async def test_lock_blocks_a_second_action_but_not_status(primary):
    client = host_client(primary)
    directory = os.open(primary.data_dir, os.O_RDONLY)
    try:
        fcntl.flock(directory, fcntl.LOCK_EX)
        answer = await client.act("guard")
        assert (answer.exit_status, answer.field("verdict")) == (11, "busy")
        assert (await client.facts()).guard is Guard.NONE
    finally:
        os.close(directory)
    assert (await client.act("guard")).done


async def test_regular_standby_is_not_guarded_stopped_or_unguarded(standby):
    client = host_client(standby)
    assert (await client.facts()).guard is Guard.FOREIGN
    for verb in ("guard", "stop", "unguard"):
        answer = await client.act(verb, mode="immediate")
        assert (answer.exit_status, answer.field("verdict")) == (17, "foreign_guard")
    assert servers.in_recovery(standby)
    assert not (standby.data_dir / "failoverd.guard").exists()


async def test_guard_from_an_earlier_boot_is_reported_even_if_it_is_written_again(primary):
    client = host_client(primary)
    assert (await client.act("stop", mode="immediate")).done
    facts, marker = await client.facts(), primary.data_dir / "failoverd.guard"
    assert not facts.guard_predates_boot
    marker.write_text(marker.read_text().replace(facts.boot_id, "an-earlier-boot"))
    assert (await client.act("stop", mode="immediate")).done
    assert (await client.facts()).guard_predates_boot


async def test_guarded_server_starts_as_a_standby_and_counts_as_fenced(primary):
    client = host_client(primary)
    assert (await client.act("stop", mode="immediate")).done
    guarded_at = int(time.time())
    servers.wait_until(lambda: time.time() > guarded_at + 1.05, "a later second")
    servers.start(primary)
    assert servers.in_recovery(primary)
    for epoch in ("7", "8"):
        again = await client.act("stop", mode="dead_only", epoch=epoch)
        assert (again.exit_status, again.field("in_recovery_under_guard")) == (0, "yes")
        assert again.field("guard_epoch") == epoch
    assert servers.in_recovery(primary)


async def test_guard_files_belong_to_the_owner_of_the_data_directory(primary):
    await host_client(primary).act("guard")
    owner = primary.data_dir.stat()
    for name in ("standby.signal", "failoverd.guard"):
        stat = (primary.data_dir / name).stat()
        assert (stat.st_uid, stat.st_gid) == (owner.st_uid, owner.st_gid)


async def test_unguard_requires_the_same_incident_and_no_server_in_recovery(primary):
    client = host_client(primary)
    assert (await client.act("stop", mode="immediate", incident="41")).done
    other = await client.act("unguard", incident="42")
    assert (other.exit_status, other.field("verdict")) == (17, "foreign_guard")
    servers.start(primary)
    recovering = await client.act("unguard", incident="41")
    assert (recovering.exit_status, recovering.field("verdict")) == (13, "alive")
    postgres.stop(primary)
    assert (await client.act("unguard", incident="41")).done
    assert (await client.facts()).guard is Guard.NONE
    assert not (primary.data_dir / "failoverd.guard").exists()
    started = await client.act("start")
    assert started.done
    assert not servers.in_recovery(primary)


async def test_unguard_with_a_stop_mode_stops_a_server_started_under_the_guard(primary):
    client = host_client(primary)
    assert (await client.act("stop", mode="immediate", incident="41")).done
    guarded_at = int(time.time())
    servers.wait_until(lambda: time.time() > guarded_at + 1.05, "a later second")
    servers.start(primary)
    assert servers.in_recovery(primary)
    assert (await client.act("unguard", incident="41", mode="fast")).done
    assert (await client.facts()).guard is Guard.NONE
    assert (await client.act("start")).done
    assert not servers.in_recovery(primary)


async def test_unguard_leaves_a_running_primary_untouched(primary):
    client = host_client(primary)
    assert (await client.act("guard")).done
    pid = postgres.postmaster_pid(primary)
    assert (await client.act("unguard", incident="")).done
    assert (await client.facts()).guard is Guard.NONE
    assert postgres.postmaster_pid(primary) == pid


async def test_signal_without_marker_is_foreign_and_marker_without_signal_is_no_guard(primary):
    client = host_client(primary)
    await client.act("guard")
    (primary.data_dir / "standby.signal").unlink()
    assert (await client.facts()).guard is Guard.NONE
    (primary.data_dir / "standby.signal").touch()
    (primary.data_dir / "failoverd.guard").unlink()
    assert (await client.facts()).guard is Guard.FOREIGN


async def test_started_server_outlives_the_call_and_holds_no_lock(primary):
    postgres.stop(primary)
    client = host_client(primary)
    answer = await client.act("start")
    assert (answer.exit_status, answer.field("verdict")) == (0, "started")
    assert postgres.sql(primary, "select 1;") == "1"
    assert (await client.act("start")).done
    assert (await client.act("unguard")).done


async def test_server_starts_even_if_its_log_cannot_be_written(primary):
    postgres.stop(primary)
    answer = await host_client(primary).act("start", server_log="/nowhere/postgresql.log")
    assert (answer.exit_status, answer.field("verdict")) == (0, "started")


async def test_failed_start_is_reported(primary):
    postgres.stop(primary)
    (primary.data_dir / "postgresql.conf").write_text("no_such_setting = 1\n")
    answer = await host_client(primary).act("start")
    assert (answer.exit_status, answer.field("verdict")) == (11, "not_started")


async def test_reach_reports_whether_the_server_answers(primary):
    client = host_client(primary)
    assert (await client.call("reach", host="127.0.0.1")).field("answer") == "accepting"
    assert (await client.call("reach", host="")).field("answer") == "accepting"
    postgres.signal_all(primary, signal.SIGSTOP)
    assert (await client.call("reach", host="127.0.0.1")).field("answer") == "no_response"


LISTEN = "import socket,sys,time; s=socket.create_server(('127.0.0.2',{})); time.sleep(600)"


async def test_listener_on_the_same_port_at_another_address_is_ignored(primary):
    """A pooler or load balancer may use the same port on another address, such as a virtual IP."""
    client = host_client(primary)
    other = await asyncio.start_server(lambda r, w: w.close(), "127.0.0.2", primary.port)
    async with other:
        assert (await client.facts()).listener
        stopped = await client.act("stop", mode="fast")
        assert stopped.done, stopped.run.output
        assert not (await client.facts()).listener


@pytest.mark.parametrize("binaries", servers.each_major())
async def test_corrupt_control_file_is_an_error(installations, work_dir, running, binaries):
    server = running(servers.start_primary(installations(binaries), work_dir))
    postgres.stop(server)
    file = server.data_dir / "global" / "pg_control"
    original = file.read_bytes()
    file.write_bytes(original[:60] + bytes([original[60] ^ 1]) + original[61:])
    answer = await host_client(server).call("status", system_identifier="")
    assert answer.exit_status == 16, answer.run.output
    assert "CRC" in answer.field("reason")


async def test_start_time_matches_sql_after_a_slow_start(primary):
    """The server writes postmaster.pid, then blocks on a FIFO as it might on a DNS lookup."""
    pipe = primary.data_dir / "waits"
    postgres.run([*primary.become, "mkfifo", pipe])
    with (primary.data_dir / "postgresql.conf").open("a") as text:
        text.write("external_pid_file = 'waits'\n")
    postgres.stop(primary)
    reader = await asyncio.create_subprocess_shell(f"sleep 3; cat {pipe} >/dev/null")
    servers.start(primary)
    await reader.wait()
    query = "select floor(extract(epoch from pg_postmaster_start_time()));"
    started = postgres.sql(primary, query)
    written = int((primary.data_dir / "postmaster.pid").read_text().splitlines()[2])
    assert int(started) - written >= 2
    assert (await host_client(primary).facts()).postmaster_started == started
    postgres.kill(primary)
    assert (await host_client(primary).facts()).postmaster_started == started

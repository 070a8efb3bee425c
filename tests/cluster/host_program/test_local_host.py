"""The host program runs in any POSIX shell, obeys its timeout and leaves no process behind."""

import asyncio
import os
import shutil
import signal
import subprocess
from pathlib import Path

import pytest

from failoverd.core.facts.cluster import Outcome
from failoverd.core.facts.values import NodeName
from failoverd.demo import postgres
from failoverd.host_program.program import program
from failoverd.transport.local import LocalHost
from tests.cluster.harness import servers
from tests.cluster.harness.servers import host_client
from tests.support.descriptors import open_descriptors
from tests.support.waiting import until

pytestmark = pytest.mark.long

SHELLS = [shell for shell in ("dash", "bash", "busybox") if shutil.which(shell)]


def _shell(command, text):
    return subprocess.run(command, input=text, capture_output=True, check=False, timeout=30)


@pytest.mark.parametrize("shell", SHELLS)
@pytest.mark.campaign
async def test_program_behaves_the_same_in_every_shell(primary, shell):
    client = host_client(primary)
    facts = await client.facts()
    command = [shell, *(["sh"] if shell == "busybox" else []), "-s"]

    def run(**arguments):
        text = program({**client.arguments, **arguments, "nonce": "n"})
        result = _shell(command, text)
        assert result.stdout.decode().endswith("\nnonce=n\n"), result
        return result.returncode, result.stdout.decode()

    status, output = run(verb="status")
    assert status == 0
    assert output.count("\nprocess=") == len(facts.processes)
    authorization = {
        "system_identifier": facts.system_identifier,
        "boot_id": facts.boot_id,
        "epoch": "7",
    }
    expires = str(int((facts.uptime_s + 60) * 100))
    assert run(verb="stop", mode="dead_only", **authorization, expires=expires)[0] == 13
    assert run(verb="stop", mode="fast", **authorization, expires=expires)[0] == 0
    assert postgres.processes(primary) == ()
    assert run(verb="unguard", **authorization, expires=expires)[0] == 0


async def test_truncated_program_does_nothing(primary):
    client = host_client(primary)
    facts = await client.facts()
    authorization = {
        "verb": "stop",
        "mode": "immediate",
        "system_identifier": facts.system_identifier,
        "boot_id": facts.boot_id,
        "epoch": "7",
        "expires": str(int((facts.uptime_s + 600) * 100)),
        "nonce": "n",
    }
    text = program({**client.arguments, **authorization})
    cuts = [len(text) - n for n in (2, 8, 20, 60, 150, 400, 1500, 4000, 9000)]
    for cut in cuts:
        assert b"nonce=n" not in _shell(["sh", "-s"], text[:cut]).stdout
    assert postgres.sql(primary, "select 1;") == "1"
    assert not (primary.data_dir / "standby.signal").exists()


def hanging_binaries(work_dir):
    """Create a bin_dir whose programs write their PID to a file and then hang."""
    folder = work_dir / "hanging"
    folder.mkdir()
    for name in ("pg_controldata", "pg_isready"):
        file = folder / name
        file.write_text(f'#!/bin/sh\necho "$$" >"{work_dir}/pid"\nexec sleep 600\n')
        file.chmod(0o755)
    return folder


def pid_of(file):
    servers.wait_until(lambda: file.exists() and file.read_text().endswith("\n"), "its pid")
    return int(file.read_text())


def session_of(pid):
    return int(Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2].split()[3])


def is_gone(pid):
    try:
        return servers.state_letter(pid) in "ZX"
    except OSError:
        return True


async def test_call_times_out_and_leaves_no_process(primary, work_dir):
    client = host_client(primary)
    folder = hanging_binaries(work_dir)
    arguments = {**client.arguments, "bin_dir": str(folder), "seconds": "600"}
    descriptors = open_descriptors()
    answer = await client.host.call("reach", arguments, timeout_s=5)
    assert (answer.outcome, answer.exit_status, answer.done) == (Outcome.TIMED_OUT, None, False)
    pid = pid_of(work_dir / "pid")
    servers.wait_until(lambda: is_gone(pid), "the end of what was started")
    await until(lambda: open_descriptors() == descriptors, "every descriptor is closed")


async def test_cancelled_call_leaves_no_process(primary, work_dir):
    client = host_client(primary)
    arguments = {**client.arguments, "bin_dir": str(hanging_binaries(work_dir))}
    call = asyncio.create_task(client.host.call("status", arguments, timeout_s=20))
    pid = await asyncio.to_thread(pid_of, work_dir / "pid")
    call.cancel()
    with pytest.raises(asyncio.CancelledError):
        await call
    servers.wait_until(lambda: is_gone(pid), "the end of what was started")


async def test_killed_program_is_reported_as_lost(primary, work_dir):
    client = host_client(primary)
    arguments = {**client.arguments, "bin_dir": str(hanging_binaries(work_dir))}
    call = asyncio.create_task(client.host.call("status", arguments, timeout_s=20))
    pid = await asyncio.to_thread(pid_of, work_dir / "pid")
    os.killpg(session_of(pid), signal.SIGKILL)
    answer = await call
    assert (answer.outcome, answer.done) == (Outcome.LOST, False)
    os.kill(pid, signal.SIGKILL)


async def test_missing_shell_is_reported_as_a_local_fault(primary, work_dir, monkeypatch):
    monkeypatch.setenv("PATH", str(work_dir))
    answer = await LocalHost(NodeName("pg1"), servers.monotonic).call("status", {}, timeout_s=5)
    assert (answer.outcome, answer.exit_status) == (Outcome.OUR_FAULT, None)

"""The host program copes with, or reports, the utilities of BusyBox, uutils and CentOS 7."""

from __future__ import annotations

import fcntl
import os
import shutil
import subprocess
from pathlib import Path

import pytest

from failoverd import host_program
from failoverd.host_program.program import program
from tests.support.installed_program import install

PINS = {"data_dir": "/nowhere", "bin_dir": "/nowhere", "port": "5432", "socket_dir": "/nowhere"}
FLOCK, TIMEOUT, HEAD = map(shutil.which, ("flock", "timeout", "head"))
BUSYBOX_FLOCK = f"""flock() {{
    case $1 in -n) {FLOCK} "$@" ;; *) echo 'BusyBox v1.35.0' >&2; return 1 ;; esac
}}"""


def run(script, shell="sh", **environment):
    """Run a script after the prologue."""
    definitions = (Path(host_program.__file__).parent / "prologue.sh").read_text()
    return subprocess.run(
        [shell, "-s"], input=f"FD_port=5432\n{definitions}\n{script}", text=True,
        env={**os.environ, **environment}, capture_output=True, timeout=60, check=False,
    )  # fmt: skip


def ask(verb, stand_in, **arguments):
    """Run a verb with a shell function in place of a utility, and return the reply's lines."""
    text = program({**PINS, "verb": verb, "nonce": "n", **arguments})
    script = f"{stand_in}\n".encode() + text
    result = subprocess.run(["sh"], input=script, capture_output=True, timeout=60, check=False)
    return result.stdout.decode().splitlines()


@pytest.mark.parametrize("stand_in", ["", BUSYBOX_FLOCK], ids=["util-linux", "busybox"])
def test_lock_is_taken_only_when_it_is_free(tmp_path, stand_in):
    script = f"{stand_in}\nexec 9<{tmp_path}/lock; lock_within 1 9"
    with (tmp_path / "lock").open("w") as holder:
        assert run(script).returncode == 0
        fcntl.flock(holder, fcntl.LOCK_EX)
        assert run(script).returncode == 1


@pytest.mark.parametrize("status", [125, 143], ids=["uutils", "busybox"])
def test_other_exit_status_is_a_timeout_only_after_the_time_limit(tmp_path, status):
    (tmp_path / "pg_isready").write_text("#!/bin/sh\nexec sleep 60\n")
    (tmp_path / "pg_isready").chmod(0o755)
    expired = f'timeout() {{ {TIMEOUT} "$@"; return {status}; }}'
    assert "answer=no_response" in ask("reach", expired, bin_dir=str(tmp_path), seconds="0.3")
    early = f"timeout() {{ return {status}; }}"
    assert "verdict=cannot" in ask("reach", early, bin_dir=str(tmp_path), seconds="30.0")


@pytest.mark.parametrize(
    ("stand_in", "reported"),
    [
        ("", set()),
        (f'head() {{ cat | {HEAD} "$@"; }}', {"head_reads_ahead=yes"}),
        ("sync() { echo 'sync (GNU coreutils) 8.22'; }", {"syncs_everything=yes"}),
        ("sync() { echo 'sync (uutils coreutils) 0.8.0'; }", {"syncs_everything=yes"}),
        ("sync() { echo 'sync (GNU coreutils) 8.30'; }", set()),
    ],
)
def test_readiness_reports_deficient_utilities(tmp_path, stand_in, reported):
    (tmp_path / "PG_VERSION").write_text("15\n")
    reply = ask("readiness", stand_in, data_dir=str(tmp_path), state_dir=str(tmp_path / "state"))
    assert "verdict=seen" in reply
    assert {"head_reads_ahead=yes", "syncs_everything=yes", "container=yes"} & {*reply} == reported


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can create a PID namespace")
def test_readiness_reports_a_server_in_another_pid_namespace(tmp_path):
    (tmp_path / "PG_VERSION").write_text("15\n")
    (tmp_path / "postmaster.pid").write_text("1\n")
    shutil.copy("/bin/sh", tmp_path / "postgres")
    command = ["unshare", "--pid", "--fork", "./postgres", "-c", "echo; read -r _"]
    pipe = subprocess.PIPE
    with subprocess.Popen(command, cwd=tmp_path, stdin=pipe, stdout=pipe) as server:
        assert server.stdout.readline()
        reply = ask("readiness", "", data_dir=str(tmp_path), state_dir=str(tmp_path / "state"))
    assert "container=yes" in reply


def test_bash_keeps_here_documents_off_the_disk(tmp_path):
    # At this compatibility level, bash writes every here-document to a file, as bash 4 does.
    temporary = tmp_path / "tmp"
    temporary.mkdir()
    file = install(tmp_path, PINS)
    os.utime(temporary, (0, 0))
    environment = {"BASH_COMPAT": "44", "TMPDIR": str(temporary)}
    assert run("cat <<END\ntext\nEND", "bash", **environment).stdout.endswith("text\n")
    request = program({**PINS, "verb": "status", "nonce": "n"})
    reply = subprocess.run(
        ["bash", file, "run"], input=request, env=environment, capture_output=True, check=False
    )
    assert reply.stdout.endswith(b"nonce=n\n")
    assert temporary.stat().st_mtime == 0

"""The host program copes with, or reports, the utilities of BusyBox, uutils and CentOS 7."""

import fcntl
import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest

from failoverd import host_program
from failoverd.host_program.program import program, shell_files
from tests.support.installed_program import install

PINS = {"data_dir": "/nowhere", "bin_dir": "/nowhere", "port": "5432", "socket_dir": "/nowhere"}
FLOCK, TIMEOUT, HEAD, BUSYBOX = map(shutil.which, ("flock", "timeout", "head", "busybox"))
needs_busybox = pytest.mark.skipif(not BUSYBOX, reason="BusyBox is not installed")
BUSYBOX_FLOCK = f"""flock() {{
    case $1 in -n) {FLOCK} "$@" ;; *) echo 'BusyBox v1.35.0' >&2; return 1 ;; esac
}}"""


def run(script, shell="sh", **environment):
    """Run a script after the prologue and the portable utilities."""
    definitions = "".join(map(source, ("prologue", "utilities", "try_utilities")))
    return subprocess.run(
        [*shell.split(), "-s"], input=f"FD_port=5432\n{definitions}\n{script}", text=True,
        env={**os.environ, **environment}, capture_output=True, timeout=60, check=False,
    )  # fmt: skip


def replaced(directory, **scripts):
    """Write stand-ins for utilities, and return the shell command that puts them first in PATH."""
    for name, script in scripts.items():
        (directory / name).write_text(f"#!/bin/sh\n{script}\n")
        (directory / name).chmod(0o755)
    return f"PATH={directory}:$PATH"


def ask(verb, **arguments):
    """Run a verb, and return the reply's lines."""
    script = program({**PINS, "verb": verb, "nonce": "n", **arguments})
    result = subprocess.run(["sh"], input=script, capture_output=True, timeout=60, check=False)
    return result.stdout.decode().splitlines()


@pytest.mark.parametrize("stand_in", ["", BUSYBOX_FLOCK], ids=["util-linux", "busybox"])
@pytest.mark.long
def test_lock_is_taken_only_when_it_is_free(tmp_path, stand_in):
    script = f"{stand_in}\nexec 9<{tmp_path}/lock; lock_within 1 9"
    with (tmp_path / "lock").open("w") as holder:
        assert run(script).returncode == 0
        fcntl.flock(holder, fcntl.LOCK_EX)
        assert run(script).returncode == 1


@pytest.mark.parametrize("status", [125, 143], ids=["uutils", "busybox"])
@pytest.mark.long
def test_nonstandard_status_of_timeout_counts_only_after_the_time_limit(tmp_path, status):
    path = replaced(tmp_path, timeout=f'{TIMEOUT} "$@"; exit {status}')
    assert run(f"{path}; portable_timeout -k 1 0.3 sleep 60").returncode == 124
    assert run(f"{path}; portable_timeout -k 1 30 true").returncode == status


@needs_busybox
@pytest.mark.long
def test_busybox_timeout_reports_a_timeout_and_does_not_keep_the_lock(tmp_path):
    (tmp_path / "timeout").symlink_to(BUSYBOX)
    path = replaced(tmp_path)
    assert run(f"{path}; portable_timeout -k 1 0.3 sleep 60").returncode == 124
    lock = f"exec 9<{tmp_path}; flock -n 9"
    assert run(f"{path}; {lock}; portable_timeout -k 1 9 true; {lock}").returncode == 0


@needs_busybox
def test_bytes_are_read_exactly_with_busybox(tmp_path):
    for name in ("head", "dd"):
        (tmp_path / name).symlink_to(BUSYBOX)
    read = "seq 100000 | { read_bytes 588881 >/dev/null; read_bytes 6; echo +; cat; }"
    result = run(f"{replaced(tmp_path)}; is_multi_call() {{ :; }}; {read}")
    assert result.stdout.endswith("=\n\n99999+\n\n100000\n")


@pytest.mark.skipif(not shutil.which("strace"), reason="strace is not installed")
def test_old_coreutils_sync_only_the_named_files(tmp_path):
    path = replaced(tmp_path, sync="echo 'sync (GNU coreutils) 8.22'")
    (tmp_path / "file").write_text("kept")
    trace = f"strace -f -y -e trace=fsync,sync -o {tmp_path}/trace sh"
    assert run(f"{path}; probe_sync; sync {tmp_path}/file {tmp_path}", trace).returncode == 0
    synced = re.findall(r"sync\((?:1<(.*)>)?\)", (tmp_path / "trace").read_text())
    assert synced == [f"{tmp_path}/file", str(tmp_path)]
    assert (tmp_path / "file").read_text() == "kept"
    assert run(f"{path}; probe_sync; sync {tmp_path}/missing").returncode == 1


@pytest.mark.parametrize(
    ("stand_ins", "reported"),
    [
        ({}, []),
        ({"head": f'cat | {HEAD} "$@"'}, ["head_reads_ahead=yes"]),
        ({"sync": "true"}, ["syncs_everything=yes"]),
        ({"sync": "false"}, ["broken_utility=sync"]),
        ({"flock": "true"}, ["broken_utility=flock"]),
        ({"flock": "exit 127"}, ["broken_utility=flock"]),
        ({"timeout": "echo unknown option -k >&2; exit 1"}, ["broken_utility=timeout"]),
        (
            {"timeout": f'{TIMEOUT} "$@"; s=$?; exit $((s == 124 ? 1 : s))'},
            ["broken_utility=timeout"],
        ),
    ],
)
@pytest.mark.long
def test_readiness_tries_the_utilities(tmp_path, stand_ins, reported):
    (tmp_path / "PG_VERSION").write_text("15\n")
    result = run(f"{replaced(tmp_path, **stand_ins)}; FD_data_dir={tmp_path}; say_utilities")
    assert result.stdout.splitlines()[1:] == reported


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can create a PID namespace")
def test_readiness_reports_a_server_in_another_pid_namespace(tmp_path):
    (tmp_path / "PG_VERSION").write_text("15\n")
    (tmp_path / "postmaster.pid").write_text("1\n")
    shutil.copy("/bin/sh", tmp_path / "postgres")
    command = ["unshare", "--pid", "--fork", "./postgres", "-c", "echo; read -r _"]
    pipe = subprocess.PIPE
    with subprocess.Popen(command, cwd=tmp_path, stdin=pipe, stdout=pipe) as server:
        assert server.stdout.readline()
        reply = ask("readiness", data_dir=str(tmp_path), state_dir=str(tmp_path / "state"))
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


def test_bash_writes_here_documents_elsewhere_if_shared_memory_is_full(tmp_path):
    """The mount is private to the command's own namespace."""
    namespace = ["unshare", "--user", "--map-root-user", "--mount", "sh", "-c"]
    fill = "mount -t tmpfs -o size=4k tmpfs /dev/shm && head -c 4096 /dev/zero >/dev/shm/filler"
    if subprocess.run([*namespace, fill], check=False).returncode != 0:
        pytest.skip("this machine does not allow user namespaces")
    request = program({**PINS, "verb": "status", "nonce": "n"})
    script = f"FD_port=1 FD_nonce=n\n{source('prologue')}cat <<END\nnonce=n\nEND\n".encode()
    with install(tmp_path, PINS).open() as file:  # The new mount may hide its path.
        for command, text in (("bash -s", script), (f"bash /dev/fd/{file.fileno()} run", request)):
            reply = subprocess.run(
                [*namespace, f"{fill} && {command}"], input=text, env={"BASH_COMPAT": "44"},
                pass_fds=[file.fileno()], capture_output=True, check=False,
            )  # fmt: skip
            assert reply.stdout.endswith(b"nonce=n\n"), reply.stderr


def source(name):
    return shell_files()[name].read_text()


@pytest.mark.parametrize("shell", ["sh", "bash --posix"])
def test_checkpoint_in_progress_holds_neither_the_lock_nor_the_reply(tmp_path, shell):
    replaced(tmp_path, psql=f"flock -w 10 {tmp_path}/running true; touch {tmp_path}/ended")
    script = f"""{source("follow")}
        may_act() {{ exec 9<{tmp_path} && flock 9; }}
        FD_bin_dir={tmp_path}
        verb_checkpoint"""
    with (tmp_path / "running").open("w") as running:
        fcntl.flock(running, fcntl.LOCK_EX)
        assert "verdict=asked" in run(script, shell).stdout
        assert run(f"flock -n {tmp_path} true").returncode == 0
        assert not (tmp_path / "ended").exists()


def test_no_file_is_created_with_a_special_builtin():
    """A failed redirection of `:` ends the shell, without a reply and whatever follows `||`."""
    scripts = Path(host_program.__file__).parents[1].rglob("*.sh")
    assert [file.name for file in scripts if re.search(r"\s: *>", file.read_text())] == []


def test_locks_work_if_exclusive_ones_need_a_writable_file_as_on_nfs(tmp_path):
    flock = f"""for fd; do :; done
        [ "$1" = -s ] || [ -d /proc/$$/fd/$fd ] || grep -q '^flags.*[12]$' /proc/$$/fdinfo/$fd &&
        exec {FLOCK} "$@" """
    script = f"""{source("rejoin")}{source("rewind_or_copy")}{source("dead_man")}
        {replaced(tmp_path, flock=flock)} WORK={tmp_path} LEASE={tmp_path}
        touch $WORK/lock $LEASE/pgpass
        find_work() {{ :; }}
        read_rejoin() {{ rejoin_runs && echo running; exit; }}
        rejoin_runs || echo idle
        (verb_rejoin_run)
        lock_lease && echo arming"""
    assert run(script).stdout.split()[1:] == ["idle", "running", "arming"]

"""A lab host with its own network, processes, files, host name and System V memory.

failoverd can reach a host only over the network. The harness also inspects it from outside, by
entering its namespaces and by finding its processes in the machine's /proc.
"""

import contextlib
import json
import os
import pwd
import shutil
import signal
import subprocess
import sys
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Self

from tests.lab.harness.machine import ENVIRONMENT, PROGRAMS, Argument, run
from tests.support.waiting import wait_until

MACHINE = Path("/")
HOST_INIT = PROGRAMS / "host_init.py"
UNPRIVILEGED = "failoverd-lab"
UNPRIVILEGED_ID = 61001
ACCOUNTS = {
    "passwd": [f"{UNPRIVILEGED}:x:{UNPRIVILEGED_ID}:{UNPRIVILEGED_ID}::/var/lib/failoverd:/bin/sh"],
    "group": [f"{UNPRIVILEGED}:x:{UNPRIVILEGED_ID}:"],
    "shadow": [f"{UNPRIVILEGED}:!:20000::::::"],
}


@dataclass(frozen=True, slots=True)
class Process:
    pid: int
    """The pid inside the host's PID namespace."""
    outer_pid: int
    parent: int
    """The parent's pid: 0 if started from outside the host, 1 for an orphan or a daemon."""
    state: str
    """As in /proc/PID/stat: R, S, D, T (stopped), Z (zombie)."""
    name: str
    command: str


class Host:
    """A set of namespaces that lives as long as its PID 1. Persistent files go in `directory`."""

    def __init__(
        self,
        name: str,
        address: str,
        directory: Path,
        *,
        read_only: Sequence[Path] = (),
        writable: Mapping[str, Path] | None = None,
        tree: Path = MACHINE,
    ) -> None:
        """Boot the host. `tree` is the root directory that supplies its programs and /etc."""
        self.name = name
        self.address = address
        self.directory = directory
        self._tree = tree
        self._spawned: list[subprocess.Popen[Any]] = []
        (directory / "root").mkdir(parents=True)
        self._enter_as(self._boot(read_only, writable or {}))

    def _boot(self, read_only: Sequence[Path], writable: Mapping[str, Path]) -> int:
        """Start the host's PID 1 and return its pid on the machine."""
        plan = {
            "name": self.name,
            "root": str(self.directory / "root"),
            "tree": str(self._tree),
            "accounts": ACCOUNTS,
            "read_only": [str(path) for path in read_only],
            "writable": [(str(path), target) for target, path in writable.items()],
        }
        self._init = start_init(
            plan, ["--mount", "--uts", "--ipc", "--net", "--pid", "--fork", "--kill-child"]
        )
        (child,) = (
            Path(f"/proc/{self._init.pid}/task/{self._init.pid}/children").read_text().split()
        )
        return int(child)

    def _enter_as(self, init_pid: int) -> None:
        self.init_pid = init_pid
        self._pid_namespace = Path(f"/proc/{init_pid}/ns/pid").stat().st_ino
        self._enter = ["nsenter", "--target", str(init_pid)]
        self._enter += ["--mount", "--uts", "--ipc", "--net", "--pid"]

    def argv(self, command: Sequence[Argument], user: str = "root") -> list[str]:
        """Return a command line that runs `command` inside the host as `user`."""
        words = [*self._enter, "--"]
        if user != "root":
            words += ["setpriv", f"--reuid={user}", f"--regid={user}", "--init-groups", "--"]
        return [*words, *(os.fspath(word) for word in command)]

    @staticmethod
    def environment(user: str) -> dict[str, str]:
        home = "/root" if user == "root" else "/var/lib/failoverd"
        if user != UNPRIVILEGED:
            home = pwd.getpwnam(user).pw_dir
        return {**ENVIRONMENT, "HOME": home, "USER": user, "LOGNAME": user}

    def run(
        self,
        command: Sequence[Argument],
        *,
        user: str = "root",
        check: bool = True,
        input: str | None = None,  # noqa: A002 - as in subprocess.run
        timeout_s: float = 60,
        env: Mapping[str, str] | None = None,
    ) -> subprocess.CompletedProcess[str]:
        environment = {**self.environment(user), **(env or {})}
        argv = self.argv(command, user)
        return run(argv, input=input, check=check, timeout_s=timeout_s, env=environment)

    def spawn(
        self,
        command: Sequence[Argument],
        *,
        user: str = "root",
        env: Mapping[str, str] | None = None,
    ) -> subprocess.Popen[str]:
        """Start a background program with piped standard streams. It ends when the host stops."""
        process = subprocess.Popen(
            self.argv(command, user),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            env={**self.environment(user), **(env or {})},
            cwd="/",
        )
        self.end_on_stop(process)
        return process

    def end_on_stop(self, process: subprocess.Popen[Any]) -> None:
        """End the process and close its pipes when the host stops."""
        self._spawned.append(process)

    def _reap_spawned(self) -> None:
        """Collect the programs that a failed test left, whose warnings would fail a later test."""
        while self._spawned:
            with contextlib.suppress(BrokenPipeError), self._spawned.pop() as process:
                process.kill()

    def run_in_network(self, command: Sequence[Argument], *, input: str | None = None) -> str:  # noqa: A002
        """Run one of the machine's programs in the host's network namespace only."""
        return run(self.argv_in_network(command), input=input).stdout

    def argv_in_network(self, command: Sequence[Argument]) -> list[str]:
        return ["nsenter", "--target", str(self.init_pid), "--net", "--", *map(os.fspath, command)]

    def processes(self, name: str | None = None) -> list[Process]:
        """Return the host's processes except PID 1, or only those whose `comm` is `name`."""
        processes = []
        for entry in os.scandir("/proc"):
            if entry.name.isdecimal() and int(entry.name) != self.init_pid:
                with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                    if name is not None and Path(entry.path, "comm").read_text() != f"{name}\n":
                        continue  # This is much cheaper than reading the status.
                    if (process := self._process(int(entry.name))) is not None:
                        processes.append(process)
        return sorted(processes, key=lambda process: process.pid)

    def _process(self, outer_pid: int) -> Process | None:
        proc = Path(f"/proc/{outer_pid}")
        status = dict(
            line.split(":\t", 1)
            for line in (proc / "status").read_text().splitlines()
            if ":\t" in line
        )
        # A zombie has no namespace link, but NSpid still shows that it is in a nested namespace.
        pids = status["NSpid"].split()
        if len(pids) < 2:
            return None
        if not self._is_ours(outer_pid, int(status["PPid"])):
            return None
        return Process(
            pid=int(pids[-1]),
            outer_pid=outer_pid,
            parent=self._inner_pid(int(status["PPid"])),
            state=status["State"][0],
            name=status["Name"],
            command=(proc / "cmdline").read_text().replace("\0", " ").strip(),
        )

    def _is_ours(self, outer_pid: int, outer_parent: int) -> bool:
        for pid in (outer_pid, outer_parent):
            # PermissionError means the machine's PID 1, which adopted an orphan of another run.
            with contextlib.suppress(FileNotFoundError, ProcessLookupError, PermissionError):
                return Path(f"/proc/{pid}/ns/pid").stat().st_ino == self._pid_namespace
        return False

    def _inner_pid(self, outer_pid: int) -> int:
        if outer_pid == self.init_pid:
            return 1
        # The parent may just have exited, in which case its child lives on under a new parent.
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            if outer_pid and self._is_ours(outer_pid, 0):
                for line in Path(f"/proc/{outer_pid}/status").read_text().splitlines():
                    if line.startswith("NSpid:"):
                        return int(line.split()[-1])
        return 0

    def stop(self) -> None:
        """End every process of the host and free what it held. May be called twice."""
        stop_init(self._init)
        self._reap_spawned()
        shutil.rmtree(self.directory / "root", ignore_errors=True)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()


def start_init(plan: Mapping[str, object], namespaces: Sequence[str]) -> subprocess.Popen[bytes]:
    """Start a process that holds new namespaces until its stdin closes. Return when it is ready."""
    interpreter = os.path.realpath(sys.executable)
    init = subprocess.Popen(
        ["unshare", *namespaces, interpreter, "-I", "-S", HOST_INIT],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        start_new_session=True,
        env=dict(ENVIRONMENT),
        cwd="/",
    )
    assert init.stdin is not None
    init.stdin.write(json.dumps(plan).encode() + b"\n")
    init.stdin.flush()
    assert init.stdout is not None
    if init.stdout.readline() != b"ready\n":
        assert init.stderr is not None
        errors = init.stderr.read().decode()
        stop_init(init)
        raise AssertionError(f"a host of the lab did not start:\n{errors}")
    return init


def stop_init(init: subprocess.Popen[bytes]) -> None:
    if init.stdin is not None and not init.stdin.closed:
        init.stdin.close()
    try:
        init.wait(10)
    except subprocess.TimeoutExpired:
        init.kill()
        init.wait()
    for pipe in (init.stdout, init.stderr):
        if pipe is not None:
            pipe.close()


def signal_all(host: Host, name: str, number: signal.Signals) -> None:
    """Send a signal to every process of that name, ignoring those that have just exited."""
    for process in host.processes(name):
        with contextlib.suppress(ProcessLookupError):
            os.kill(process.outer_pid, number)


def wait_for_processes(host: Host, name: str, states: str, timeout_s: float) -> None:
    """Wait until every process of that name is in one of `states` (none at all is fine)."""
    wait_until(
        lambda: all(process.state in states for process in host.processes(name)),
        timeout_s,
        f"processes {name} of {host.name} in state {states!r}",
        evidence=lambda: "\n".join(map(str, host.processes(name))),
    )


def wait_until_listening(host: Host, port: int) -> None:
    """Wait until the host listens on the TCP port, on any address."""
    listens = ["ss", "--tcp", "--listening", "--numeric", "--no-header", f"sport = :{port}"]
    wait_until(
        lambda: host.run_in_network(listens) != "",
        30,
        f"{host.name} listens on port {port}",
        evidence=lambda: "\n".join(map(str, host.processes())),
    )

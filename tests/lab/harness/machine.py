"""The lab's requirements on the machine, and a helper for running programs there."""

import atexit
import contextlib
import fcntl
import os
import shutil
import subprocess
import tempfile
from collections.abc import Mapping, Sequence
from pathlib import Path

from tests.support.waiting import in_vain

BIN_DIR = "/usr/lib/postgresql/15/bin"
PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
ENVIRONMENT = {"PATH": PATH, "LC_ALL": "C.UTF-8"}
TOOLS = ("ip", "nft", "nsenter", "setpriv", "sshd", "ssh-keygen", "strace", "unshare")
PROGRAMS = Path(__file__).with_name("programs")
"""Scripts that the harness runs as separate processes, mostly on lab hosts."""

Argument = str | os.PathLike[str]


class LabUnavailableError(Exception):
    """This machine cannot run the lab. Lab tests then fail instead of being skipped."""


def require_lab_machine() -> None:
    problems = []
    if os.geteuid() != 0:
        problems.append("it must run as root (namespaces, addresses, packet filters)")
    missing = [tool for tool in TOOLS if shutil.which(tool, path=PATH) is None]
    if missing:
        problems.append(f"programs are missing: {', '.join(missing)}")
    if not Path(BIN_DIR, "postgres").exists():
        problems.append(f"PostgreSQL 15 is missing: no {BIN_DIR}/postgres")
    if problems:
        raise LabUnavailableError(
            f"the lab cannot run here: {'; '.join(problems)}. "
            "`make system-packages` as root installs what it needs on Debian 12."
        )


def own_directory(kind: str) -> Path:
    """Return a temporary directory for this process, and remove those left by killed processes.

    A live process holds a lock on its directory, because /proc does not show other PID namespaces.
    """
    prefix = f"failoverd-lab-{kind}-"
    for held in Path(tempfile.gettempdir()).glob(f"{prefix}*/held"):
        with contextlib.suppress(OSError), held.open() as lock:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            shutil.rmtree(held.parent, ignore_errors=True)
    directory = Path(tempfile.mkdtemp(prefix=prefix))
    lock = os.open(directory / "new", os.O_CREAT)
    fcntl.flock(lock, fcntl.LOCK_EX)
    # The directory gets the name that other processes look for only once it is locked.
    (directory / "new").rename(directory / "held")
    atexit.register(shutil.rmtree, directory, ignore_errors=True)
    return directory


def run(
    argv: Sequence[Argument],
    *,
    input: str | None = None,  # noqa: A002 - as in subprocess.run
    check: bool = True,
    timeout_s: float = 60,
    env: Mapping[str, str] = ENVIRONMENT,
) -> subprocess.CompletedProcess[str]:
    """Run a program to completion. On an unexpected failure, show its output."""
    words = [os.fspath(word) for word in argv]
    try:
        result = subprocess.run(
            words,
            input=input,
            stdin=subprocess.DEVNULL if input is None else None,
            capture_output=True,
            text=True,
            check=False,
            timeout=timeout_s,
            env=dict(env),
            cwd="/",
        )
    except subprocess.TimeoutExpired as error:
        raise in_vain(timeout_s, f"the end of {' '.join(words)}", output_of(error)) from None
    if check and result.returncode != 0:
        raise AssertionError(
            f"{' '.join(result.args)}: exit status {result.returncode}\n"
            f"{result.stdout}{result.stderr}"
        )
    return result


def output_of(error: subprocess.TimeoutExpired) -> str:
    """Return the output before the timeout, which subprocess gives as bytes even in text mode."""
    parts = (error.stdout, error.stderr)
    return "".join(part.decode(errors="replace") for part in parts if isinstance(part, bytes))

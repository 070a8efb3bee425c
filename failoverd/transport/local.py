"""Run local programs with an enforced timeout, and use the local host as a database host."""

import asyncio
import contextlib
import functools
import os
import re
import signal
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from failoverd.core.facts.cluster import Outcome
from failoverd.durable_file import create_directory, write_file
from failoverd.text import shortened, visible
from failoverd.transport.error_outcomes import Failure
from failoverd.transport.host import Host
from failoverd.transport.host_streams import LINES_LIMIT, Exchange, read_answer

KILL_GRACE_S = 1.0
OUTPUT_LIMIT = 4096
"""Maximum characters of output that are reported from an operator's program."""

SHORTEST_SECRET = 3
"""The minimum length of a secret that is masked in a program's output.

Masking a shorter one would replace ordinary letters and make the output unreadable.
"""

ENVIRONMENT = {"PATH": "/usr/sbin:/usr/bin:/sbin:/bin", "LC_ALL": "C.UTF-8", "HOME": "/"}
"""The environment in which the operator's programs run.

The daemon's own environment is not passed on, because it could break fence agents that use the
system's Python.
"""


@dataclass(frozen=True, slots=True)
class FinishedProgram:
    exit_status: int | None
    """The program's exit status, which is negative if a signal ended it.

    It is None if the program timed out or could not be started.
    """
    output: str
    output_file: Path | None = None
    """Where the daemon keeps the output of a program that has failed."""

    @property
    def failure(self) -> str:
        """How the program ended. The daemon's messages are public, so they only name the file."""
        if self.exit_status is None:
            return f"did not finish: {self.output}"
        if self.output_file is not None:
            return f"exited with status {self.exit_status}; its output is in {self.output_file}"
        last_line = self.output.rpartition("\n")[2]
        return f"exited with status {self.exit_status}: {last_line or 'no output'}"


class FailedOutputs:
    """Keeps what each program printed when it last failed, because that may contain a secret."""

    def __init__(self) -> None:
        self._directory: Path | None = None
        self._submit: Callable[[Callable[[], None]], object] = lambda work: work()
        self._latest: dict[Path, str] = {}

    def keep_in(self, directory: Path, submit: Callable[[Callable[[], None]], object]) -> None:
        """Write the files in the background, so that a hanging disk delays no failover."""
        self._directory, self._submit = directory, submit

    def keep(self, argv: Sequence[str], output: str) -> Path | None:
        """Return the file that gets the output, or None in a command that shows it to its user."""
        if self._directory is None or not output:
            return None
        file = self._directory / f"{Path(argv[0]).name}.txt"
        if self._latest.get(file) != output:
            self._latest[file] = output
            self._submit(functools.partial(self._write, file, output))
        return file

    def _write(self, file: Path, output: str) -> None:
        try:
            create_directory(file.parent)
            write_file(file, f"{output}\n")
        except OSError:
            self._latest.pop(file, None)


FAILED_OUTPUTS = FailedOutputs()


async def run_program(
    argv: Sequence[str],
    *,
    timeout_s: float,
    stdin: bytes = b"",
    environment: Mapping[str, str] | None = None,
    hidden: Sequence[str] = (),
) -> FinishedProgram:
    """Run a program that the operator has configured, and return its result.

    The strings listed in `hidden` are secrets, and any argument may be one, so both are masked in
    the output. A timeout or a failure to start is reported as the output rather than raised.
    """
    variables = {**ENVIRONMENT, **(environment or {})}
    try:
        async with (
            asyncio.timeout(timeout_s),
            start_program(argv, environment=variables, with_errors=True) as process,
        ):
            assert process.stdin is not None
            assert process.stdout is not None
            output = await read_answer(stdin, process.stdin, process.stdout, LINES_LIMIT)
            await process.wait()
    except TimeoutError:
        return FinishedProgram(None, f"timed out after {timeout_s:g} s and was killed")
    except (OSError, ValueError) as error:
        return FinishedProgram(None, f"the program could not be run: {error}")
    for secret in sorted([*hidden, *map(_value_of, argv[1:])], key=len, reverse=True):
        if len(secret) >= SHORTEST_SECRET:
            output = output.replace(secret, "***")
    output = shortened(visible(output).strip(), OUTPUT_LIMIT)
    file = FAILED_OUTPUTS.keep(argv, output) if process.returncode else None
    return FinishedProgram(process.returncode, output, file)


def _value_of(argument: str) -> str:
    """Return an argument without the name of its option, as in `--key=VALUE` or `-kVALUE`."""
    return re.sub(r"^(--[\w-]*=?|-\w|\w+=)", "", argument)


@contextlib.asynccontextmanager
async def start_program(
    argv: Sequence[str], *, environment: Mapping[str, str] | None = None, with_errors: bool = False
) -> AsyncIterator[asyncio.subprocess.Process]:
    """Start a program with pipes attached, and kill it if it outlives the `with` block.

    Raises OSError if it cannot be started.
    """
    errors = asyncio.subprocess.STDOUT if with_errors else asyncio.subprocess.DEVNULL
    try:
        process = await asyncio.create_subprocess_exec(
            *argv,
            stdin=asyncio.subprocess.PIPE,
            stdout=asyncio.subprocess.PIPE,
            stderr=errors,
            start_new_session=True,
            env=environment
            and {name: _safe_for_environment(value) for name, value in environment.items()},
        )
    except ValueError as error:  # a NUL byte in an argument
        raise OSError(str(error)) from None
    try:
        yield process
    finally:
        try:
            if process.returncode is None:
                await _kill_session(process)
        finally:
            # A process running as another user may survive the kill and keep our pipes open.
            process._transport.close()  # type: ignore[attr-defined]  # noqa: SLF001


def _safe_for_environment(text: str) -> str:
    """Replace characters that an environment variable cannot hold.

    Some power switches print NUL bytes.
    """
    return text.replace("\0", "\ufffd").encode(errors="replace").decode()


async def _kill_session(process: asyncio.subprocess.Process) -> None:
    """Kill a program and all its children after a timeout or cancellation, and reap it."""
    for pid in _session_pids(process.pid):
        with contextlib.suppress(ProcessLookupError, PermissionError):
            os.kill(pid, signal.SIGKILL)
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(KILL_GRACE_S):
            await process.wait()


def _session_pids(leader: int) -> list[int]:
    """Return the IDs of all processes in a Unix session, by reading /proc/PID/stat.

    The process group would not cover them all, because timeout(1) creates a group of its own.
    """
    pids = [leader]
    for entry in Path("/proc").iterdir():
        with contextlib.suppress(OSError, ValueError, IndexError):
            pid = int(entry.name)
            if int((entry / "stat").read_text().rpartition(") ")[2].split()[3]) == leader:
                pids.append(pid)
    return pids


class LocalHost(Host):
    """A database host that failoverd itself runs on. Commands run as its user, without SSH."""

    async def _run(
        self, words: Sequence[str], text: bytes, exchange: Exchange, *, with_errors: bool
    ) -> tuple[int | None, str]:
        async with start_program(words, with_errors=with_errors) as process:
            assert process.stdin is not None
            assert process.stdout is not None
            output = await exchange(text, process.stdin, process.stdout)
            return await process.wait(), output

    def _why(self, error: Exception) -> Failure:
        """Classify an error. An OS error, such as a failed fork, is a fault on our side."""
        if isinstance(error, TimeoutError):
            return Failure(Outcome.TIMED_OUT, "timed out")
        is_local_fault = isinstance(error, OSError)
        return Failure(Outcome.OUR_FAULT if is_local_fault else Outcome.UNKNOWN, str(error))

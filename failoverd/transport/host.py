"""Call failoverd's shell program (the host program) on a database host.

The program is sent to a shell on standard input. Input data, if any, is sent right after the
program, which reads the data from file descriptor 3.
"""

import abc
import asyncio
import base64
import dataclasses
import enum
import functools
import secrets
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

import asyncssh

from failoverd.core.facts.cluster import BECOME, HOST_PROGRAM, NO_HOST_PROGRAM, Outcome
from failoverd.core.facts.evidence import CommandRun
from failoverd.core.facts.values import Instant, NodeName
from failoverd.host_program.program import program
from failoverd.transport.budget import SLOW_HOST_PATIENCE_S, HostBudget, Lane
from failoverd.transport.error_outcomes import Failure
from failoverd.transport.host_streams import Exchange, read_answer
from failoverd.transport.postgres import Monotonic


class Priority(enum.IntEnum):
    """Which idle connections are closed first if there are too many: the lowest priority."""

    STANDBY = 1
    PRIMARY = 2
    INCIDENT = 3
    """The host's cluster has or may soon have an incident. Its connection is never closed."""


class HostExit(enum.IntEnum):
    """The host program's failure statuses, which match `EXIT_*` in host_program/*/*.sh."""

    WRONG_CLUSTER = 10
    """The data directory has a different system identifier."""
    NOT_DONE = 11
    """The action did not succeed. The reply's verdict and reason say why."""
    NO_DATA_DIR = 12
    """The data directory does not exist, or its location is unknown."""
    ALIVE = 13
    """A server is running, and the action requires that none is."""
    STALE_EPOCH = 14
    """The action was refused because its epoch (incident number) is missing or outdated.

    It is outdated if another daemon has already acted on the host with the same or a higher epoch.
    """
    EXPIRED = 15
    """The action arrived after its expiry time or after a reboot, or had no expiry time."""
    CANNOT = 16
    """The host lacks something that the program needs, such as a tool or a permission."""
    FOREIGN_GUARD = 17
    """The server's standby.signal was not removed, because this failover did not create it.

    Either the server is a genuine standby, or another failover wrote the file to fence it.
    """
    OTHER_MANAGER = 18
    """Another failover tool, such as Patroni or Pacemaker, also manages the server."""
    NO_SEGMENT = 19
    """The WAL segment that the data should be appended to does not exist."""


LATE_S = 20.0
"""How long a call in a lane may go on after its caller has given up. The host then kills it."""

KILLED_WITHIN_S = 2.0
"""How long after that the host may still run the call, because its own limit is rounded up."""

PING_EVERY_S = 1.0

TURN_S = 70.0
"""How long routine work waits for its turn, besides its timeout. It outlasts the longest call."""

OUTPUT_LIMIT = 4096
DIGITS = 18
LONGEST_S = 1e10
"""The largest number of seconds that is accepted in a host's reply. It exceeds any real uptime."""

_LOG_LINE_PREFIX = "line_b64="
_SECRET = ("restore_", "saved_", "secret_")
_DATA = ("pages_b64=",)


@dataclass(frozen=True, slots=True)
class HostAnswer:
    """A reply from the shell program that failoverd runs on a database host.

    `outcome` is OK only if the whole reply arrived, ending with the random token (nonce) sent with
    the call. Otherwise it is unknown what the program did, if anything.
    """

    outcome: Outcome
    exit_status: int | None
    fields: Mapping[str, tuple[str, ...]] = dataclasses.field(repr=False)
    run: CommandRun
    code: str = ""
    """A machine-readable cause of the failure, which is usually empty.

    For example, HOST_KEY means an unverified SSH host key, and BECOME means that sudo refused.
    """
    lacks_data_directory: bool = False
    """Whether the request named a data directory, and the host found none that it can use there."""

    def field(self, name: str) -> str:
        """Return the value of the reply's first `name=value` line, or "" if there is none."""
        return self.fields.get(name, ("",))[0]

    def number(self, name: str) -> int | None:
        """Return a field as a non-negative integer, or None if it is missing or invalid."""
        text = self.field(name)
        return int(text) if text.isdecimal() and len(text) <= DIGITS else None

    def seconds(self, name: str) -> float:
        """Return a field as seconds. Raises ValueError if it is missing or out of range."""
        value = float(self.field(name))
        if not 0 <= value <= LONGEST_S:
            raise ValueError(name)
        return value

    @property
    def timed_out(self) -> bool:
        """Whether the call ran out of time, or the host reports that one of its steps did."""
        return self.outcome is Outcome.TIMED_OUT or "timed_out" in self.fields

    @property
    def done(self) -> bool:
        """Whether the script on the host exited with status 0 and its whole reply arrived."""
        return self.outcome is Outcome.OK and self.exit_status == 0


class Host(abc.ABC):
    """A host on which failoverd can run its shell program, which is sent with every call.

    Every call ends within its timeout, whatever the host does.
    """

    def __init__(self, node: NodeName, monotonic: Monotonic, become: tuple[str, ...] = ()) -> None:
        """Set up the host.

        The parameter `become` is a command prefix that switches users, such as `sudo -n -u
        postgres`.
        """
        self._node = node
        self._monotonic = monotonic
        self._become = become
        self.budget = HostBudget()
        self._in_lane: dict[Lane, asyncio.Task[HostAnswer]] = {}

    async def call_in_turn(
        self,
        verb: str,
        arguments: Mapping[str, str],
        *,
        timeout_s: float,
        lane: Lane = Lane.ROUTINE,
        patience_s: float = 0.0,
    ) -> HostAnswer:
        """Run an operation that may safely end late, after the previous one in its lane.

        If the host has got the request, the caller waits for up to `patience_s`, and for a status
        as long as the host's pace suggests. After a timeout the call goes on and keeps its lane,
        because ending it would cost a new SSH login.
        """
        began, turn = self._monotonic(), self.budget.turns[lane]
        try:
            async with asyncio.timeout(TURN_S if lane is Lane.ROUTINE else timeout_s):
                await turn.acquire()
        except TimeoutError as error:
            call = Call(self._node, verb, arguments, "")
            if lane is Lane.ROUTINE:  # The call in progress may be within its own timeout.
                return call.failed(self._why(error), self._monotonic() - began)
            return self._give_up(lane, call, began)
        if lane is Lane.ROUTINE:
            began = self._monotonic()
        elif lane is Lane.STATUS:
            patience_s = max(patience_s, self.budget.pace.timeout_s(timeout_s))
            if self.budget.is_slow(began):
                patience_s = max(patience_s, SLOW_HOST_PATIENCE_S)
        task = asyncio.create_task(self.call(verb, arguments, timeout_s=timeout_s + LATE_S))
        self._in_lane[lane] = task
        task.add_done_callback(functools.partial(self._end_turn, lane, verb))
        await asyncio.wait({task}, timeout=began + timeout_s - self._monotonic())
        await self._wait_while_up(task, began + patience_s)
        if task.done() and not task.cancelled():
            return task.result()
        return self._give_up(lane, Call(self._node, verb, arguments, ""), began)

    async def _wait_while_up(self, task: asyncio.Task[HostAnswer], until: float) -> None:
        """Wait for a late answer, but not from a host that is lost meanwhile."""
        while (
            not task.done() and self._is_delivered() and (left_s := until - self._monotonic()) > 0
        ):
            self._send_ping()
            await asyncio.wait({task}, timeout=min(left_s, PING_EVERY_S))

    def _give_up(self, lane: Lane, call: Call, began: Instant) -> HostAnswer:
        self.budget.pace.note_timeout()
        if (running := self._in_lane.get(lane)) and self._is_delivered():
            self.budget.overdue.add(lane)
            if not self.budget.is_slow(self._monotonic()):  # A new login would cost it seconds.
                self._note_overdue()
        elif running:
            running.cancel()
        return call.failed(self._why(TimeoutError()), self._monotonic() - began)

    def _end_turn(self, lane: Lane, verb: str, task: asyncio.Task[HostAnswer]) -> None:
        del self._in_lane[lane]
        if _may_still_run(task):
            asyncio.get_running_loop().call_later(KILLED_WITHIN_S, self.budget.turns[lane].release)
        else:
            self.budget.turns[lane].release()
        is_late = lane in self.budget.overdue
        self.budget.overdue.discard(lane)
        if task.cancelled() or task.exception() or task.result().outcome is not Outcome.OK:
            return
        duration_s, now = task.result().run.duration_s, self._monotonic()
        if is_late:
            self.budget.note_late_answer(lane, duration_s, now)
        if verb == "status":
            self.budget.note_probe(duration_s, now)

    def _is_delivered(self) -> bool:
        """Return whether the host has got the calls in progress, so that it is slow, not lost."""
        return True

    def _send_ping(self) -> None:  # noqa: B027  # optional for subclasses
        """Send something that the host's kernel must acknowledge, for `_is_delivered` to see."""

    def _note_overdue(self) -> None:  # noqa: B027  # optional for subclasses
        """Keep actions from waiting for whatever delays the calls in progress."""

    async def call(
        self,
        verb: str,
        arguments: Mapping[str, str],
        *,
        timeout_s: float,
        data: Exchange | None = None,
    ) -> HostAnswer:
        """Run one operation (`verb`) of the host program, and return its reply.

        To stream data, pass `read_stream` or `write_stream` as `data`.
        """
        call = Call(self._node, verb, arguments, secrets.token_hex(16))
        text, began = program(call.sent), self._monotonic()
        # When data follows, the shell must read exactly the program and not one byte more.
        shell = ("-s",) if data is None else ("-c", f'exec 3<&0; eval "$(head -c {len(text)})"')
        # Capture stderr to learn why sudo refuses, except with data, which it would corrupt.
        become = bool(self._become) and data is None
        try:
            async with asyncio.timeout(timeout_s):
                words = self._words(timeout_s, *shell)
                exit_status, output = await self._run(
                    words, text, data or read_answer, with_errors=become
                )
        except (OSError, ValueError, asyncssh.Error) as error:
            return call.failed(self._why(error), self._monotonic() - began)
        return call.answer(exit_status, output, self._monotonic() - began, become=become)

    def _words(self, timeout_s: float, *shell: str) -> tuple[str, ...]:
        """Build the command line that starts a shell on the host.

        timeout(1) runs inside sudo rather than around it, because the login user is not allowed to
        signal a process that sudo runs.
        """
        limit = str(max(1, round(timeout_s + 1)))
        return (*self._become, "timeout", "-k", "2", limit, "sh", *shell)

    def open_ahead(self, timeout_s: float) -> None:  # noqa: B027  # optional for subclasses
        """Open a shell in advance for the next call with this timeout, if that saves time."""

    def end_login_pause(self) -> None:  # noqa: B027  # optional for subclasses
        """Let the next call try a login, although the last ones were refused."""

    def log_in_again(self) -> None:  # noqa: B027  # optional for subclasses
        """Make the next call use a new login. Calls in progress continue."""

    def inherit(self, previous: Host) -> None:  # noqa: B027  # optional for subclasses
        """Take what must outlive a reload from the host that this one replaces."""

    def set_priority(self, priority: Priority) -> None:  # noqa: B027  # optional for subclasses
        """State how important it is that the next call does not have to log in first."""

    @abc.abstractmethod
    async def _run(
        self, words: Sequence[str], text: bytes, exchange: Exchange, *, with_errors: bool
    ) -> tuple[int | None, str]:
        """Run the command. Return its exit status (None if it was cut off) and its output."""

    @abc.abstractmethod
    def _why(self, error: Exception) -> Failure:
        """Classify an error that prevented a reply."""

    async def close(self) -> None:
        """End the calls that nobody waits for."""
        if running := set(self._in_lane.values()):
            for task in running:
                task.cancel()
            await asyncio.wait(running)


def _may_still_run(task: asyncio.Task[HostAnswer]) -> bool:
    """Return whether a call in a lane has used up its time without the host having ended it."""
    if task.cancelled() or task.exception():
        return False
    answer = task.result()
    return answer.timed_out and answer.exit_status is None and answer.run.duration_s >= LATE_S


@dataclass(frozen=True, slots=True)
class Call:
    """One request to run an operation of failoverd's shell program on a database host.

    Arguments that hold secrets are never displayed.
    """

    node: NodeName
    verb: str
    arguments: Mapping[str, str] = dataclasses.field(repr=False)
    nonce: str

    @property
    def sent(self) -> dict[str, str]:
        return {**self.arguments, "verb": self.verb, "nonce": self.nonce}

    @property
    def told(self) -> str:
        shown = (
            f"{key}={_shown_value(key, value)}"
            for key, value in sorted(self.arguments.items())
            if value and not _is_secret(key) and not key.endswith("_seconds")
        )
        return " ".join((self.verb, *shown))

    def answer(
        self, exit_status: int | None, output: str, duration_s: float, *, become: bool = False
    ) -> HostAnswer:
        """Parse the output of the host program into a reply.

        The outcome is OK only if the program exited and its last line repeats this call's random
        token (nonce).

        The parameter `become` is true if the command switched users, for example with sudo. A
        refused switch counts as a misconfiguration.
        """
        lines = output.rstrip("\n").split("\n")
        begin = f"begin={self.nonce}"
        begun = begin in lines
        if begun:  # discard anything the login shell printed before the program began
            lines = lines[lines.index(begin) + 1 :]
        ended = exit_status is not None and exit_status >= 0  # negative means killed by a signal
        if ended and lines[-1:] == [f"nonce={self.nonce}"]:
            outcome = Outcome.OK
        elif become and not begun and exit_status == 1:
            outcome = Outcome.MISCONFIGURED
        else:
            outcome = _CUT_OFF.get(exit_status, Outcome.LOST)
        shown = "\n".join(_readable(line) for line in lines if not _is_hidden(line))
        run = self._run(shown, duration_s, exit_status)
        code = ""
        if outcome is Outcome.MISCONFIGURED and not begun:
            code = HOST_PROGRAM if exit_status == REFUSED else BECOME if become else NO_HOST_PROGRAM
        # Without a path, the same exit status means only that the location is unknown.
        is_refused = outcome is Outcome.OK and exit_status == HostExit.NO_DATA_DIR
        lacks_data_directory = is_refused and bool(self.arguments.get("data_dir"))
        return HostAnswer(outcome, exit_status, _fields(lines), run, code, lacks_data_directory)

    def failed(self, why: Failure, duration_s: float) -> HostAnswer:
        """Return the result of a call that got no reply."""
        run = self._run(why.words, duration_s, None)
        return HostAnswer(why.outcome, None, {}, run, why.code)

    def _run(self, output: str, duration_s: float, exit_status: int | None) -> CommandRun:
        return CommandRun(self.node, self.told, output[:OUTPUT_LIMIT], duration_s, exit_status)


def _readable(line: str) -> str:
    """Decode a base64-encoded server log line for display. Other lines are unchanged."""
    if not line.startswith(_LOG_LINE_PREFIX):
        return line
    try:
        return base64.b64decode(line.removeprefix(_LOG_LINE_PREFIX)).decode(errors="replace")
    except ValueError:
        return line


def _shown_value(key: str, value: str) -> str:
    """Return a value on one line. An operator's command may have a password as an argument."""
    words = value.split("\n")
    return words[0] if key.endswith("_command") else " ".join(words)


def _is_secret(key: str) -> bool:
    return key.startswith(_SECRET)


REFUSED = 126
"""The exit status of an installed host program that refuses a request; see installed.sh."""

_CUT_OFF: Mapping[int | None, Outcome] = {
    124: Outcome.TIMED_OUT,
    137: Outcome.TIMED_OUT,
    REFUSED: Outcome.MISCONFIGURED,
    127: Outcome.MISCONFIGURED,
}
"""Maps the exit statuses of timeout(1) and sh(1) to the outcome of a call that did not finish."""


def _is_hidden(line: str) -> bool:
    return _is_secret(line) or line.startswith(("nonce=", *_DATA))


def _fields(lines: Sequence[str]) -> dict[str, tuple[str, ...]]:
    fields: dict[str, list[str]] = {}
    for line in lines:
        key, equals, value = line.partition("=")
        if equals:
            fields.setdefault(key, []).append(value)
    return {key: tuple(values) for key, values in fields.items()}

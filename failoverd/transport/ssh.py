"""Reach a host over SSH, using a persistent connection, timeouts and verified host keys.

If the connection dies, a command has no exit status and raises nothing. Its outcome is then
unknown, never success. After a timeout, the next call opens a new connection, because a hung sshd
would not answer that call either. Calls in progress keep the old connection until they end, and
one that ends well makes it usable again.

The number of idle connections is limited across all clusters. A call never waits because of that
limit: its connection is opened, and the surplus is closed later. The connections of a cluster with
an incident are exempt from the limit.
"""

import asyncio
import contextlib
import math
import shlex
import socket
from collections.abc import AsyncIterator, Callable, Coroutine, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any

import asyncssh

from failoverd.config.accepted_secrets import ACCEPTED, read_text, ssh_login
from failoverd.config.section import Ssh
from failoverd.core.facts.values import Instant, NodeName
from failoverd.core.readiness.survey import Login
from failoverd.resolver import RESOLVER
from failoverd.transport.addresses import require_address
from failoverd.transport.error_outcomes import Failure, UnknownHostError, ssh_outcome
from failoverd.transport.host import Host, HostAnswer, Priority
from failoverd.transport.host_keys import (
    load_known_hosts,
)
from failoverd.transport.host_streams import Exchange, Reader, Writer, read_answer
from failoverd.transport.postgres import Monotonic
from failoverd.transport.wire import Wire

KEPT_S = 5.0
"""An SSH connection that was used within this many seconds does not count as idle."""

CLOSE_SURPLUS_EVERY_S = 1.0

MOST = 400


@dataclass(frozen=True, slots=True)
class _Refusal:
    """A refused SSH login, and the time until which it is not tried again."""

    error: asyncssh.Error
    paused_until: float
    files: tuple[int, ...]
    """The modification times of the key and the known hosts file that the login used."""


class SshConnectionPool:
    """Limits the number of hosts to which this process keeps an idle SSH connection."""

    def __init__(self, monotonic: Monotonic, most: int = MOST) -> None:
        self._monotonic = monotonic
        self._is_check_scheduled = False
        self._most = most
        self._hosts: dict[SshHost, None] = {}
        """The hosts with an open connection, in the order in which they connected."""
        self.refusals: dict[tuple[object, ...], _Refusal] = {}
        """The last refusal of each login. It is shared by clusters, and survives a reload."""

    def add(self, host: SshHost) -> None:
        """Record that the host has a connection."""
        self._hosts[host] = None
        self._schedule_check()

    def remove(self, host: SshHost) -> None:
        """Record that the host no longer has a connection."""
        self._hosts.pop(host, None)

    def close_surplus(self) -> None:
        """Close the idle connections that exceed the limit.

        Among hosts of the same priority, the newest connection is closed. Hosts are probed in turn,
        so closing the oldest would make every probe log in again.
        """
        now = self._monotonic()
        idle = [host for host in self._hosts if host.is_idle(now)]
        for host in sorted(idle, key=lambda host: -host.priority)[self._most :]:
            self.remove(host)
            host.hang_up()

    def _schedule_check(self) -> None:
        """Close the surplus regularly, for as long as more hosts are connected than the limit."""
        if len(self._hosts) > self._most and not self._is_check_scheduled:
            self._is_check_scheduled = True
            asyncio.get_running_loop().call_later(CLOSE_SURPLUS_EVERY_S, self._check)

    def _check(self) -> None:
        self._is_check_scheduled = False
        self.close_surplus()
        self._schedule_check()


CIPHERS = "^aes128-gcm@openssh.com,aes256-gcm@openssh.com"
"""Ciphers to prefer, because they halve the time needed to copy WAL."""

RENEWED_AFTER_S = 600.0
"""The age at which an SSH connection is replaced, as the host's address or key may have changed.

Connections are replaced only by the periodic readiness checks, which do not run during an incident.
"""

NO_LOGIN_S = 330.0
"""How long an old connection outlives the failure of the login that should replace it."""

SESSIONS_AT_ONCE = 6
"""Sessions per connection. OpenSSH's MaxSessions defaults to 10.

If a host allows fewer than this, more connections are opened.
"""

CLOSE_GRACE_S = 1.0

NEW_FOR_S = 3.0
"""How long a completed login shows that a connection works. It outlasts any short probe."""

PAUSE_AFTER_S = {
    asyncssh.PermissionDenied: 10.0,
    asyncssh.HostKeyNotVerifiable: 2.0,
    UnknownHostError: 2.0,
}
"""How long to wait before the next SSH login, after two in a row have failed with this error.

The wait avoids a lockout. OpenSSH 9.8 and later give the client's address a penalty for each
failure: 5 s for a refused key, and 1 s for disconnecting before the login. Once the penalties add
up to 15 s, sshd rejects every connection from that address, including the operator's. Source:
sshd_config(5), PerSourcePenalties.
"""

KEEPALIVE_S, KEEPALIVES = 5, 2
"""The keepalive interval, and how many missed keepalives end a connection.

SSH keepalives are used during a call. An idle connection uses TCP keepalives (tcp(7)), which wake
neither this daemon nor sshd.
"""


@dataclass(frozen=True, slots=True)
class SshAddress:
    """The host and login details for an SSH connection."""

    host: str
    ssh: Ssh
    become: tuple[str, ...] = ()
    """A prefix for every command, such as `sudo -n -u postgres`."""


def login_of(ssh: Ssh) -> Login:
    """Return the SSH user and public key, which the operator must authorize on the host."""
    try:
        key = asyncssh.read_private_key(str(ssh.key))
        public_key = key.export_public_key().decode().strip()
    except OSError, ValueError, asyncssh.Error:
        public_key = ""  # the login attempt will report what is wrong with the key
    return Login(ssh.user, public_key)


@dataclass(slots=True, eq=False)
class _Line:
    """An SSH connection and the number of calls that are using it."""

    connection: asyncssh.SSHClientConnection
    opened_at: Instant
    key: str = field(default="", repr=False)
    """The private key with which it logged in."""
    calls: int = 0
    dropped: bool = False
    served: bool = False
    """True once a session has run on this connection."""
    is_overdue: bool = False
    """Whether a call is late, so that sshd may be hung. New calls then use another connection."""

    @property
    def usable(self) -> bool:
        return not self.dropped and not self.connection.is_closed()


def _drop(lines: list[_Line]) -> None:
    """Keep new calls off these connections, and close those that are idle."""
    for line in lines:
        line.dropped = True
        if not line.calls:
            line.connection.abort()


WAITS_S = 0.8
"""How long a shell that was opened in advance waits to be used before it exits.

This must stay below 1 s, the margin by which the shell's timeout on the host exceeds the call's.
"""


class _ShellAhead:
    """An SSH shell that is opened in advance, so that the next command starts sooner.

    The shell waits for a program, and exits if it gets none. It is abandoned after `timeout_s` if
    it cannot be opened or does not exit.
    """

    def __init__(
        self,
        open_shell: Callable[[Exchange], Coroutine[Any, Any, tuple[int | None, str]]],
        timeout_s: float,
    ) -> None:
        self._limit = asyncio.get_running_loop().call_later(timeout_s, self.cancel)
        self._request: asyncio.Future[tuple[bytes, Exchange]] = asyncio.Future()
        self._task = asyncio.create_task(open_shell(self._exchange))
        self._task.add_done_callback(_ignore_failure)

    async def _exchange(self, _: bytes, stdin: Writer, stdout: Reader) -> str:
        await asyncio.wait({self._request}, timeout=WAITS_S)
        if self._request.done():
            text, exchange = self._request.result()
            return await exchange(text, stdin, stdout)
        self._request.cancel()
        return await read_answer(b"", stdin, stdout)

    @property
    def waits(self) -> bool:
        return not (self._request.done() or self._task.done() or self._task.cancelling())

    async def use(self, text: bytes, exchange: Exchange) -> tuple[int | None, str]:
        """Run a program in this shell, and return its exit status and output.

        This cancels the shell's own timeout, so the caller must set one.
        """
        self._limit.cancel()
        self._request.set_result((text, exchange))
        return await self._task

    def cancel(self) -> None:
        self._task.cancel()


class SshHost(Host):
    """A host reached over SSH. It connects on first use and reconnects when needed."""

    def __init__(
        self,
        node: NodeName,
        address: SshAddress,
        monotonic: Monotonic,
        pool: SshConnectionPool | None = None,
    ) -> None:
        super().__init__(node, monotonic, address.become)
        self._pool = SshConnectionPool(monotonic) if pool is None else pool
        self._address = address
        self._open: list[_Line] = []
        self._inherited: list[_Line] = []
        """Connections from before a reload, which are used only if a new login is refused."""
        self._max_calls = SESSIONS_AT_ONCE
        """The number of concurrent calls per connection that this host's sshd appears to allow."""
        self._attempt: asyncio.Task[_Line] | None = None
        self._refusals = self._pool.refusals
        self.priority = Priority.STANDBY
        self._used_at = Instant(-math.inf)
        self._was_hung_up = False
        self._refused_since: Instant | None = None
        self._sessions = asyncio.Semaphore(SESSIONS_AT_ONCE)
        self._ahead: dict[tuple[str, ...], _ShellAhead] = {}

    async def call(self, verb: str, arguments: Mapping[str, str], **how: Any) -> HostAnswer:
        if verb == "readiness":
            await self._renew_connections()
        return await super().call(verb, arguments, **how)

    def _why(self, error: Exception) -> Failure:
        return ssh_outcome(error)

    def _is_delivered(self) -> bool:
        return any(Wire(line.connection).is_delivered for line in self._open if line.calls)

    def _send_ping(self) -> None:
        for line in self._open:
            if line.calls and not line.connection.is_closed():
                line.connection.send_debug("")

    def _note_overdue(self) -> None:
        for line in self._open:
            line.is_overdue = bool(line.calls)

    def set_priority(self, priority: Priority) -> None:
        """Set the priority in the pool. For an incident, reopen a connection that it has closed."""
        self.priority = priority
        if priority is Priority.INCIDENT and self._was_hung_up:
            _ = self._begin_attempt()

    def open_ahead(self, timeout_s: float) -> None:
        """Open a shell in advance, so that the next call starts sooner.

        This is skipped if sshd allows too few sessions to spare one.
        """
        words = self._words(timeout_s, "-s")
        is_open = words in self._ahead and self._ahead[words].waits
        if self._max_calls == SESSIONS_AT_ONCE and not is_open:
            shell = partial(self._run_in_new_session, words, b"", with_errors=bool(self._become))
            self._ahead[words] = _ShellAhead(shell, timeout_s)

    async def _run(
        self, words: Sequence[str], text: bytes, exchange: Exchange, *, with_errors: bool
    ) -> tuple[int | None, str]:
        ahead = self._ahead.pop(tuple(words), None)
        if ahead is not None and ahead.waits:
            return await ahead.use(text, exchange)
        return await self._run_in_new_session(words, text, exchange, with_errors=with_errors)

    async def _run_in_new_session(
        self, words: Sequence[str], text: bytes, exchange: Exchange, *, with_errors: bool
    ) -> tuple[int | None, str]:
        """Run a command in a new SSH session.

        If sshd refuses more sessions on this connection, retry on another one. That is safe because
        a refused session has not started anything.
        """
        errors = asyncssh.STDOUT if with_errors else asyncssh.DEVNULL
        # The lanes bound their own calls, which linger and must leave the sessions to actions.
        is_in_lane = asyncio.current_task() in self._in_lane.values()
        async with contextlib.nullcontext() if is_in_lane else self._sessions:
            while True:
                async with self._connected() as line:
                    try:
                        process = await line.connection.create_process(
                            shlex.join(words), encoding=None, stderr=errors
                        )
                    except AttributeError as error:
                        # asyncssh 2.24 raises this if the connection closes as the command starts.
                        if error.name != "session_started":
                            raise
                        raise asyncssh.ConnectionLost("the connection was closed") from error
                    except asyncssh.ChannelOpenError:
                        if line.calls > 1:
                            # The same error ends the requests on a connection that was lost.
                            if not line.connection.is_closed():
                                self._max_calls = min(self._max_calls, line.calls - 1)
                        elif line.served:
                            line.dropped = True  # sshd still counts an earlier session
                        else:
                            raise
                        continue
                    try:
                        output = await exchange(text, process.stdin, process.stdout)
                        await process.wait_closed()
                    finally:
                        process.close()
                    is_replaced = line.is_overdue and self._free_connection() is not None
                    line.served, line.is_overdue = True, False
                    line.dropped = line.dropped or is_replaced or process.exit_status is None
                    return process.exit_status, output

    @contextlib.asynccontextmanager
    async def _connected(self) -> AsyncIterator[_Line]:
        """Yield an open or new connection. After a failure, later calls do not reuse it.

        A call that spent its time on the login leaves the connection to the next one. Otherwise
        every short probe of a distant host would log in again, and none would finish.
        """
        called_at = self._monotonic()
        while (line := self._free_connection()) is None:
            if not (await self._new_connection()).usable:
                raise asyncssh.ConnectionLost("the connection was closed right after login")
        line.calls += 1
        if line.calls == 1:
            line.connection.set_keepalive(KEEPALIVE_S, KEEPALIVES)
        try:
            yield line
        except BaseException as error:
            is_new = line.opened_at > max(called_at, self._monotonic() - NEW_FOR_S)
            was_cut_short = is_new and isinstance(error, asyncio.CancelledError)
            # A reload cancels the calls on a connection that another host has inherited.
            line.dropped = line.dropped or (line in self._open and not was_cut_short)
            raise
        finally:
            line.calls -= 1
            if not line.calls:
                line.is_overdue = False
                line.connection.set_keepalive(0)
            if line.dropped and not line.calls:
                line.connection.abort()
                if self._free_connection() is None and not self._in_use:
                    self._pool.remove(self)
            self._used_at = self._monotonic()

    def log_in_again(self) -> None:
        _drop(self._open)

    def inherit(self, previous: Host) -> None:
        """Keep the old connections, because a scheduled shutdown may forbid a new login."""
        if isinstance(previous, SshHost) and previous.login == self.login:
            lines = previous.give_up_connections()
            self._inherited += lines

    def give_up_connections(self) -> list[_Line]:
        """Forget all connections without closing them, and return them."""
        lines, self._open, self._inherited = self._open + self._inherited, [], []
        return lines

    def end_login_pause(self) -> None:
        if (last := self._refusals.get(self.login)) is not None:
            self._refusals[self.login] = _Refusal(last.error, self._monotonic(), last.files)

    @property
    def login(self) -> tuple[str, int, str, Path, Path]:
        ssh = self._address.ssh
        return self._address.host, ssh.port, ssh.user, ssh.key, ssh.host_keys

    async def _renew_connections(self) -> None:
        """Replace the connections that are old, or were opened with a key that has been replaced.

        The last five minutes before a scheduled shutdown forbid logins, but its switchover needs a
        connection. So the old ones are kept if the new login fails, unless it fails for longer.
        """
        now, key = self._monotonic(), read_text(self._address.ssh.key)
        usable = [line for line in self._open if line.usable]
        outdated = [
            line
            for line in usable
            if now - line.opened_at > RENEWED_AFTER_S or key not in ("", line.key)
        ]
        if usable and len(outdated) == len(usable):
            try:
                await self._new_connection()
            except asyncssh.HostKeyNotVerifiable:
                pass
            except asyncssh.Error, OSError, ValueError:
                self._refused_since = self._refused_since or now
                if now - self._refused_since < NO_LOGIN_S:
                    return
        self._refused_since = None
        _drop(outdated)

    def _free_connection(self) -> _Line | None:
        self._open = [line for line in self._open if line.usable or line.calls]
        prompt = (line for line in self._open if line.usable and not line.is_overdue)
        return next((line for line in prompt if line.calls < self._max_calls), None)

    def is_idle(self, now: Instant) -> bool:
        """Return whether the pool may close this host's connections."""
        is_needed = self._in_use or self.priority is Priority.INCIDENT
        return not is_needed and now - self._used_at >= KEPT_S

    @property
    def _in_use(self) -> bool:
        return self._attempt is not None or any(line.calls for line in self._open)

    def hang_up(self) -> None:
        """Close all connections. The next call opens a new one."""
        lines, self._open, self._was_hung_up = self._open, [], True
        for line in lines:
            line.dropped = True
            line.connection.close()

    async def _new_connection(self) -> _Line:
        """Wait for the connection attempt that all callers share, starting it if needed.

        The attempt continues when a caller gives up, until the connect timeout. Otherwise a host
        with slow logins would never be reached, because each short probe would start over.
        """
        attempt = self._begin_attempt()
        # With asyncio.shield, Python 3.14 would log the error of an attempt that a caller has left.
        await asyncio.wait({attempt})
        return attempt.result()

    def _begin_attempt(self) -> asyncio.Task[_Line]:
        self._was_hung_up = False
        if self._attempt is None:
            self._attempt = asyncio.create_task(self._open_connection(), name=f"ssh {self._node}")
            self._attempt.add_done_callback(_ignore_failure)
        return self._attempt

    async def _open_connection(self) -> _Line:
        """Open the SSH connection, and forget the shared attempt as soon as it ends.

        Otherwise another task could find the finished attempt, await it in a loop and starve the
        event loop.
        """
        try:
            line = await self._connect_or_fall_back()
            _drop(self._inherited)
            self._inherited = []
            self._open.append(line)
            self._used_at = self._monotonic()
            self._pool.add(self)
            return line
        finally:
            self._attempt = None

    async def _connect_or_fall_back(self) -> _Line:
        """Log in. If that is refused, return an inherited connection, which is due for renewal."""
        try:
            return await self._connect_unless_paused()
        except asyncssh.PermissionDenied, asyncssh.ConnectionLost:
            line = next((line for line in self._inherited if line.usable), None)
            if line is None:
                raise
            self._inherited.remove(line)
            line.opened_at = Instant(-math.inf)
            return line

    async def _connect_unless_paused(self) -> _Line:
        """Log in over SSH, unless recent attempts were refused.

        After repeated refusals, the last error is raised again for a few seconds without contacting
        the host, so that sshd does not block this address. A change to the key or the known hosts
        file ends that pause.
        """
        ssh, login = self._address.ssh, self.login
        last, files = self._refusals.get(login), _modification_times(ssh)
        if last is not None and self._monotonic() < last.paused_until and files == last.files:
            raise last.error.with_traceback(None)
        try:
            line = await self._connect()
        except (asyncssh.PermissionDenied, asyncssh.HostKeyNotVerifiable) as error:
            pause_s = 0.0 if last is None else PAUSE_AFTER_S[type(error)]
            self._refusals[login] = _Refusal(error, self._monotonic() + pause_s, files)
            raise
        self._refusals.pop(login, None)
        return line

    async def _connect(self) -> _Line:
        host, ssh = self._address.host, self._address.ssh
        deadline = asyncio.get_running_loop().time() + ssh.connect_timeout
        await require_address(host, ssh.connect_timeout)
        async with asyncio.timeout_at(deadline):
            known_hosts = await asyncio.to_thread(load_known_hosts, ssh.host_keys)
            client = _Client(ssh.key, ssh_login(host, ssh))
            log_in = partial(
                asyncssh.connect,
                host,
                ssh.port,
                username=ssh.user,
                client_keys=[client.first_key()],
                client_factory=lambda: client,
                # Always pass known hosts: with None, asyncssh would not verify the host key.
                known_hosts=known_hosts,
                utf8_decode_errors="replace",  # a banner may be in any encoding
                config=None,
                agent_path=None,
                preferred_auth="publickey",
                encryption_algs=CIPHERS,
                connect_timeout=ssh.connect_timeout,
                login_timeout=ssh.connect_timeout,
            )
            try:
                connection = await known_hosts.verify_during(log_in)
            except asyncssh.HostKeyNotVerifiable as error:
                if not known_hosts.has_matched:
                    raise UnknownHostError(f"{ssh.host_keys} has no entry for {host}") from error
                if known_hosts.address in RESOLVER.fallback(host):
                    RESOLVER.disown(host, known_hosts.address)
                raise
        if not connection.is_closed():
            tcp = connection.get_extra_info("socket")
            tcp.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, KEEPALIVE_S)
            tcp.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, KEEPALIVE_S)
            tcp.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPCNT, KEEPALIVES)
            # TCP sends no keepalives while data is unacknowledged, so limit that time as well.
            silent_ms = (KEEPALIVES + 1) * KEEPALIVE_S * 1000
            tcp.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, silent_ms)
        ACCEPTED.note_accepted(ssh_login(host, ssh), client.offered)
        return _Line(connection, self._monotonic(), client.offered)

    async def close(self) -> None:
        """Close all shells and connections, within about two seconds."""
        await super().close()
        while self._ahead:
            self._ahead.popitem()[1].cancel()
        attempt = self._attempt
        if attempt is not None:
            attempt.cancel()
            await asyncio.wait([attempt], timeout=CLOSE_GRACE_S)
            self._attempt = None  # in case it was cancelled before it started
        lines = self.give_up_connections()
        self._pool.remove(self)
        for line in lines:
            line.dropped = True
            line.connection.abort()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(CLOSE_GRACE_S):
                await asyncio.gather(*(line.connection.wait_closed() for line in lines))


class _Client(asyncssh.SSHClient):
    """Offers the configured key, and then the one that the host last accepted, if that differs."""

    def __init__(self, file: Path, login: str) -> None:
        self._file, self._login = file, login
        self.offered = read_text(file)
        """The text of the last key that was offered."""

    def first_key(self) -> str | asyncssh.SSHKey:
        """Return the configured key's path, or the earlier key if that file is unusable."""
        if ACCEPTED.get(self._login) not in (None, self.offered) and not _imported(self.offered):
            return self._earlier_key() or str(self._file)
        return str(self._file)  # asyncssh finds a certificate beside it.

    def public_key_auth_requested(self) -> asyncssh.SSHKey | None:
        ACCEPTED.note_refused(self._login, self.offered)
        return self._earlier_key()

    def _earlier_key(self) -> asyncssh.SSHKey | None:
        earlier = ACCEPTED.get(self._login)
        if earlier is None or earlier == self.offered:
            return None
        self.offered = earlier
        return _imported(earlier)


def _imported(private_key: str) -> asyncssh.SSHKey | None:
    try:
        return asyncssh.import_private_key(private_key)
    except ValueError:
        return None


def _modification_times(ssh: Ssh) -> tuple[int, ...]:
    """Return when the key and the known hosts file were last written, or () if one is missing."""
    try:
        return ssh.key.stat().st_mtime_ns, ssh.host_keys.stat().st_mtime_ns
    except OSError:
        return ()


def _ignore_failure(attempt: asyncio.Task[Any]) -> None:
    """Mark a task's exception as retrieved, since all of its waiters may have given up."""
    if not attempt.cancelled():
        attempt.exception()

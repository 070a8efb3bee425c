"""A physical replication connection. Every wait has a deadline and can be interrupted.

A timeout frees nothing on the server: a login that waits for a lock stays there without its client.
So a client keeps the socket of an unanswered request, and starts no other login on that server
until the server has closed it or its host has fallen silent.
"""

import contextlib
import errno
import fcntl
import os
import select
import socket
import ssl
import struct
import termios
from collections.abc import Callable
from dataclasses import dataclass

from failoverd import clock
from failoverd.core.facts.encryption import CHANNEL_BINDING
from failoverd.core.facts.values import Lsn
from failoverd.keeper import protocol
from failoverd.keeper.authentication import Authentication, LoginError, binding_to
from failoverd.keeper.control import Source
from failoverd.keeper.protocol import Keepalive, Message, ProtocolError, ServerError, WalData
from failoverd.keeper.wal_format import WalLayout
from failoverd.resolver import RESOLVER

CONNECT_S = 2.0
SILENCE_S = 5.0
"""How long the server may stay silent. An idle server is asked for a reply once a second."""

CUT_S = 2.5
"""The same if its host acknowledges no packets. TCP would by then retry only every few seconds."""

TLS_RECORD_BYTES = 16 * 1024
NO_RULE = "28000"

SENDER_TIMEOUT_S = 10
OPTIONS = f"-c default_transaction_read_only=off -c wal_sender_timeout={SENDER_TIMEOUT_S}s"
"""With these, a read-only session shows a standby, and a lost keeper frees its WAL sender soon."""

SESSION_OPTIONS = "-c lock_timeout=2s"
"""With this, the server ends a query of an ordinary session that its client has given up on."""

LAST_ACK_MS = struct.Struct("56xI")
"""The field `tcpi_last_ack_recv` of `struct tcp_info`. Source: linux/tcp.h."""

Wait = Callable[[int, int, float], bool]
"""Waits for poll events on a descriptor until a deadline, and returns whether they occurred."""

Abandoned = dict[tuple[str, int], socket.socket]
"""The sockets whose answers one client has stopped waiting for, by the server's IP and port."""


@dataclass(frozen=True, slots=True)
class ServerIdentity:
    layout: WalLayout
    flushed: int
    in_recovery: bool


class ReplicationConnection:
    def __init__(self, stream: socket.socket, wait: Wait, abandoned: Abandoned) -> None:
        self._socket, self._wait, self._abandoned = stream, wait, abandoned
        self._is_encrypted = self._is_unanswered = False
        self._reader = protocol.MessageReader()
        self._arrivals = select.poll()
        self._arrivals.register(stream.fileno(), select.POLLIN)

    def close(self) -> None:
        with contextlib.suppress(OSError):
            self._socket.send(protocol.encode(b"X"))
        if self._is_unanswered:
            with contextlib.suppress(OSError):
                self._socket.shutdown(socket.SHUT_WR)
                self._abandoned[self._socket.getpeername()[:2]] = self._socket
                return
        self._socket.close()

    def start_tls(self, source: Source) -> bool:
        """Switch to TLS, and return False if the server does not offer it."""
        self.send(protocol.SSL_REQUEST)
        self._await(select.POLLIN)
        # Read only the answer, so that no later byte is trusted without encryption.
        answer = self._socket.recv(1)
        if answer == b"E":
            raise protocol.fork_failure()
        if not answer:
            raise ConnectionError("the server closed the connection")
        if answer != b"S":
            return False
        stream = self._socket = _tls_context(source).wrap_socket(
            self._socket, server_hostname=source.host, do_handshake_on_connect=False
        )
        self._is_encrypted = True
        while True:
            try:
                stream.do_handshake()
            except ssl.SSLWantReadError:
                self._await(select.POLLIN)
            except ssl.SSLWantWriteError:
                self._await(select.POLLOUT)
            else:
                return True

    @property
    def _certificate(self) -> bytes | None:
        stream = self._socket
        return stream.getpeercert(binary_form=True) if isinstance(stream, ssl.SSLSocket) else None

    def log_in(self, source: Source, application_name: str) -> None:
        parameters = {"user": source.user, "application_name": application_name}
        if source.database:
            parameters |= {"database": source.database, "options": SESSION_OPTIONS}
        else:
            parameters |= {"replication": "on", "options": OPTIONS}
        binding = binding_to(self._certificate) if source.sslmode == CHANNEL_BINDING else b""
        authentication = Authentication(
            source.user, source.password, binding, allows_clear_text=source.allows_clear_text
        )
        self.send(protocol.startup_message(parameters))
        is_logged_in = False
        while (message := self._message()).kind != b"Z":
            if message.kind == b"R":
                is_logged_in = message.body == bytes(4)
                if (reply := authentication.answer(bytes(message.body))) is not None:
                    self.send(protocol.encode(b"p", reply))
        if not is_logged_in:
            raise ProtocolError("the server skipped the authentication")

    def identify(self) -> ServerIdentity:
        in_recovery = self.row("SHOW transaction_read_only", 1)[0] != "off"
        system_identifier, timeline_text, flushed = self.row("IDENTIFY_SYSTEM", 3)
        timeline = protocol.parse_number(timeline_text)
        history = self.row(f"TIMELINE_HISTORY {timeline}", 2)[1] if timeline > 1 else ""
        layout = WalLayout(
            str(protocol.parse_number(system_identifier)),
            protocol.parse_size(self.row("SHOW wal_segment_size", 1)[0], 1 << 20, 1 << 30),
            protocol.parse_size(self.row("SHOW wal_block_size", 1)[0], 1 << 10, 1 << 16),
            protocol.parse_history(history, timeline),
        )
        return ServerIdentity(layout, protocol.parse_position(flushed), in_recovery)

    def claim_name(self, name: str) -> None:
        """Create a temporary slot, which fails while another WAL sender has claimed the name.

        The slot retains no WAL, and lasts until this WAL sender ends or reports an error.
        """
        self.row(f"CREATE_REPLICATION_SLOT {name} TEMPORARY PHYSICAL", 1)

    def await_ready(self) -> None:
        """Skip the rest of a command's answer, after which the server takes another command."""
        while self._message().kind != b"Z":
            pass

    def start_streaming(self, position: int, timeline: int) -> None:
        self._query(f"START_REPLICATION PHYSICAL {Lsn(position)} TIMELINE {timeline}")
        if self._message().kind != b"W":
            raise ProtocolError("the server did not begin to stream")

    def receive(self) -> WalData | Keepalive | None:
        """Return the next message of the stream that `read` has fetched, or None.

        Raises EOFError at the end of a timeline. Another stream can then be started.
        """
        while True:
            if (wal := self._reader.next_wal()) is not None:
                return wal
            if (message := self._reader.next_message()) is None:
                return None
            if _is_answer(message):
                break
        if message.kind == b"d":
            return protocol.parse_keepalive(message.body)
        if message.kind == b"C":
            raise ConnectionError("the server is shutting down")
        if message.kind != b"c":
            raise ProtocolError(f"the stream has a message of type {message.kind!r}")
        self.send(protocol.encode(b"c"))
        self.await_ready()
        raise EOFError

    def send(self, data: bytes) -> None:
        while data:
            try:
                data = data[self._socket.send(data) :]
            except BlockingIOError, ssl.SSLWantWriteError:
                self._await(select.POLLOUT)

    def has_unacknowledged_data(self) -> bool:
        """Return whether the server's host lacks what was sent. Source: tcp(7), SIOCOUTQ."""
        return any(fcntl.ioctl(self._socket, termios.TIOCOUTQ, bytes(4)))

    def _query(self, command: str) -> None:
        self.send(protocol.encode(b"Q", command.encode() + b"\0"))

    def row(self, command: str, columns: int) -> tuple[str, ...]:
        self._query(command)
        row: tuple[str, ...] = ()
        while (message := self._message()).kind != b"Z":
            if message.kind == b"D":
                row = protocol.parse_row(bytes(message.body))
        if len(row) < columns:
            raise ProtocolError(f"{command} returned too few columns")
        return row[:columns]

    def _message(self) -> Message:
        deadline = clock.monotonic() + SILENCE_S
        while (message := self._reader.next_message()) is None or not _is_answer(message):
            if message is None:
                self._is_unanswered = True
                if clock.monotonic() > deadline or not self.read(deadline):
                    raise TimeoutError("the server does not answer")
                self._is_unanswered = False
        return message

    def read(self, deadline: float) -> bool:
        """Fetch all that has arrived, and return False if nothing does until the deadline."""
        stream = self._socket
        if not self._wait(stream.fileno(), select.POLLIN, deadline):
            return False
        space = self._reader.space()
        try:
            count = stream.recv_into(space)
        except BlockingIOError, ssl.SSLWantReadError, ssl.SSLWantWriteError:
            return True
        if not count:
            self._is_unanswered = False
            raise ConnectionError("the server closed the connection")
        if self._is_encrypted:
            count = self._read_more_records(space, count)
        self._reader.commit(count)
        return True

    def _read_more_records(self, space: memoryview, count: int) -> int:
        """Read the other TLS records that have arrived, so that their commits share one flush.

        Only whole records are read, because `poll` cannot see the rest of one. An error is left to
        the next read, so that the messages before it are handled first.
        """
        last = count
        # A read that finds nothing raises an error, which costs much more than the poll.
        while len(space) - count >= TLS_RECORD_BYTES and (
            last == TLS_RECORD_BYTES or (last and self._arrivals.poll(0))
        ):
            try:
                last = self._socket.recv_into(space[count:])
            except OSError:
                break
            count += last
        return count

    def _await(self, events: int) -> None:
        self._is_unanswered = events == select.POLLIN
        if not self._wait(self._socket.fileno(), events, clock.monotonic() + SILENCE_S):
            raise TimeoutError("the server does not answer")
        self._is_unanswered = False


def _is_answer(message: Message) -> bool:
    """Return False for a notice or a changed setting, which may come at any time."""
    if message.kind == b"E":
        raise protocol.parse_error(bytes(message.body))
    return message.kind not in b"NS"


def connect(
    source: Source, application_name: str, wait: Wait, abandoned: Abandoned
) -> ReplicationConnection:
    """Log in to the server. Like libpq, `prefer` tries again without TLS if no rule matches."""
    if source.sslmode == "disable":
        return _connect(source, application_name, wait, abandoned, with_tls=False)
    try:
        return _connect(source, application_name, wait, abandoned, with_tls=True)
    except (ServerError, ssl.SSLError) as error:
        may_help = not isinstance(error, ServerError) or error.sqlstate == NO_RULE
        if source.sslmode != "prefer" or not may_help:
            raise
        try:
            return _connect(source, application_name, wait, abandoned, with_tls=False)
        except ServerError as plain:
            raise (error if plain.sqlstate == NO_RULE else plain) from None


def _connect(
    source: Source, name: str, wait: Wait, abandoned: Abandoned, *, with_tls: bool
) -> ReplicationConnection:
    connection = ReplicationConnection(_open_socket(source, wait, abandoned), wait, abandoned)
    with contextlib.ExitStack() as on_error:
        on_error.callback(connection.close)
        if with_tls and not connection.start_tls(source) and source.sslmode != "prefer":
            raise LoginError(f"the server does not offer TLS, but sslmode is {source.sslmode}")
        try:
            connection.log_in(source, name)
        except protocol.InvalidLength as error:
            raise (protocol.fork_failure() if error.kind == b"E" else error) from None
        on_error.pop_all()
    return connection


def _open_socket(source: Source, wait: Wait, abandoned: Abandoned) -> socket.socket:
    code = errno.EHOSTUNREACH
    for ip in RESOLVER.resolve(source.host, CONNECT_S, source.addresses.split()):
        family, kind, *_, address = socket.getaddrinfo(ip, source.port, type=socket.SOCK_STREAM)[0]
        if (server := (str(address[0]), source.port)) in abandoned:
            _await_end(abandoned[server], wait)
            abandoned.pop(server).close()
        with contextlib.ExitStack() as on_error:
            stream = on_error.enter_context(socket.socket(family, kind | socket.SOCK_NONBLOCK))
            stream.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            # The replies to keepalives tell a stalled server from a lost host (`_await_end`).
            stream.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
            stream.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, 1)
            stream.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, 1)
            code = stream.connect_ex(address)
            if code == errno.EINPROGRESS:
                is_done = wait(stream.fileno(), select.POLLOUT, clock.monotonic() + CONNECT_S)
                code = stream.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
                code = code if is_done else errno.ETIMEDOUT
            if not code:
                on_error.pop_all()
                return stream
    raise OSError(code, os.strerror(code))


def _await_end(stream: socket.socket, wait: Wait) -> None:
    """Wait until the server closes an abandoned socket, or its host has been silent for CUT_S."""
    until = clock.monotonic() + SILENCE_S
    while True:
        info = stream.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, LAST_ACK_MS.size)
        left_s = CUT_S - LAST_ACK_MS.unpack(info)[0] / 1000
        lost_at = clock.monotonic() + left_s
        if left_s <= 0 or wait(stream.fileno(), select.POLLRDHUP, min(lost_at, until)):
            return
        if clock.monotonic() < lost_at:
            raise TimeoutError("the server does not answer")


def _tls_context(source: Source) -> ssl.SSLContext:
    """Build a context for each login, so that renewed certificates are used."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = source.sslmode == "verify-full"
    # As in libpq, `require` with a root certificate means `verify-ca`.
    verifies = source.sslmode.startswith("verify-") or (
        source.sslmode == "require" and source.sslrootcert
    )
    file = source.sslrootcert
    try:
        if not verifies:
            context.verify_mode = ssl.CERT_NONE
        elif file in ("", "system"):
            context.check_hostname = True  # A public authority certifies anyone.
            context.load_default_certs()
        else:
            context.load_verify_locations(file)
        if file := source.sslcert:
            context.load_cert_chain(file, source.sslkey or None, password="")
    except OSError as error:
        raise LoginError(f"cannot load {file} on failoverd's host: {error.strerror}") from None
    return context

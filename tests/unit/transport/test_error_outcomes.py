"""The mapping from errors to outcomes, tested with constructed and real errors."""

import asyncio
import errno
import socket
import ssl
import time

import asyncpg
import asyncssh
import pytest

from failoverd.core.facts.addresses import NO_ADDRESS
from failoverd.core.facts.cluster import HOST_KEY, SILENT, SPOKE, Outcome
from failoverd.core.facts.values import Instant
from failoverd.transport.error_outcomes import LONGEST_WORDS, os_outcome, sql_outcome, ssh_outcome
from failoverd.transport.postgres import SqlAddress, connect


def server_error(sqlstate, message="words", **fields):
    """Return an error as sent by a server."""
    return asyncpg.PostgresError.new({"S": "FATAL", "C": sqlstate, "M": message, **fields})


def dropped(cause=None):
    """Return the error that asyncpg raises when a session ends during a statement."""
    error = asyncpg.ConnectionDoesNotExistError("connection was closed in the middle of operation")
    error.__cause__ = cause
    return error


@pytest.mark.parametrize(
    ("sqlstate", "message", "outcome"),
    [
        ("57P03", "the database system is starting up", Outcome.STARTING_UP),
        ("57P03", "the database system is in recovery mode", Outcome.STARTING_UP),
        ("57P03", "the database system is not yet accepting connections", Outcome.STARTING_UP),
        ("57P03", "das Datenbanksystem startet", Outcome.STARTING_UP),
        ("57P03", "the database system is shutting down", Outcome.SHUTTING_DOWN),
        ("57P01", "terminating connection due to administrator command", Outcome.SHUTTING_DOWN),
        ("57P02", "terminating connection because of crash", Outcome.SHUTTING_DOWN),
        ("53300", "sorry, too many clients already", Outcome.TOO_MANY_CONNECTIONS),
        ("28P01", "password authentication failed", Outcome.MISCONFIGURED),
        ("28000", "no pg_hba.conf entry", Outcome.MISCONFIGURED),
        ("3D000", 'database "x" does not exist', Outcome.MISCONFIGURED),
        ("55000", "database is not accepting connections", Outcome.MISCONFIGURED),
        ("53100", "could not write to file: No space left on device", Outcome.FAILING),
        ("58030", "could not read file", Outcome.FAILING),
        ("58P01", "could not open file", Outcome.FAILING),
        ("XX000", "internal error", Outcome.FAILING),
        ("XX001", "invalid page", Outcome.FAILING),
        ("25006", "cannot execute in a read-only transaction", Outcome.REJECTED),
        ("57014", "canceling statement due to statement timeout", Outcome.REJECTED),
        ("53200", "out of memory", Outcome.REJECTED),
        ("08P01", "unsupported frontend protocol", Outcome.REJECTED),
        ("ZZ999", "of a class that nobody knows", Outcome.REJECTED),
    ],
)
@pytest.mark.parametrize("connecting", [True, False])
def test_server_error_is_classified_by_sqlstate(sqlstate, message, outcome, connecting):
    actual, detail, code = sql_outcome(server_error(sqlstate, message), connecting=connecting)
    assert code == sqlstate
    assert actual is outcome
    assert detail == f"{message} ({sqlstate})"
    assert actual in SPOKE or actual is Outcome.FAILING


def test_vanished_database_directory_is_a_fault_of_the_server():
    detail = "Das Datenbankunterverzeichnis »base/5« fehlt."
    error = server_error("3D000", "Datenbank »postgres« existiert nicht", D=detail)
    assert sql_outcome(error, connecting=True)[0] is Outcome.FAILING


def test_file_permission_error_is_distinguished_from_missing_privilege():
    assert sql_outcome(server_error("42501"), connecting=True)[0] is Outcome.FAILING
    no_connect = server_error("42501", 'permission denied for database "postgres"', F="postinit.c")
    assert sql_outcome(no_connect, connecting=True)[0] is Outcome.MISCONFIGURED
    no_directory = server_error("42501", "Permission denied", F="postinit.c", R="InitPostgres")
    assert sql_outcome(no_directory, connecting=True)[0] is Outcome.FAILING
    in_french = server_error("42501", "n'a pas pu ouvrir le fichier", F="md.c")
    assert sql_outcome(in_french, connecting=False)[0] is Outcome.FAILING
    assert sql_outcome(server_error("42501"), connecting=False)[0] is Outcome.MISCONFIGURED
    for source_file in ("controldata_utils.c", "of_a_later_version.c"):
        unlisted = server_error("42501", "Permission denied", F=source_file)
        assert sql_outcome(unlisted, connecting=False)[0] is Outcome.FAILING
    read_only = server_error("42501", 'could not open file "base/5/1": Read-only file system')
    assert sql_outcome(read_only, connecting=False)[0] is Outcome.FAILING


@pytest.mark.parametrize(
    ("error", "outcome"),
    [
        (dropped(), Outcome.LOST),
        (dropped(ConnectionResetError(errno.ECONNRESET, "reset")), Outcome.LOST),
        (dropped(server_error("57P01", "due to administrator command")), Outcome.SHUTTING_DOWN),
        (dropped(server_error("57P01", "due to unexpected postmaster exit")), Outcome.LOST),
        (dropped(server_error("57P01", "wegen ...", F="be-secure.c")), Outcome.LOST),
        (dropped(server_error("57P01", "aufgrund ...", F="postgres.c")), Outcome.SHUTTING_DOWN),
        (server_error("57P01", "due to unexpected postmaster exit"), Outcome.LOST),
        (dropped(server_error("53100")), Outcome.FAILING),
    ],
)
def test_dropped_session_is_classified_by_its_cause(error, outcome):
    assert sql_outcome(error, connecting=False)[0] is outcome


@pytest.mark.parametrize(
    ("error", "outcome"),
    [
        (TimeoutError(), Outcome.TIMED_OUT),
        (TimeoutError(errno.ETIMEDOUT, "timed out"), Outcome.TIMED_OUT),
        (asyncpg.InterfaceError("connection is closed"), Outcome.LOST),
        (asyncpg.InternalClientError("cannot switch to state 12"), Outcome.LOST),
        (asyncpg.exceptions.ClientConfigurationError("bad sslmode"), Outcome.OUR_FAULT),
        (asyncpg.exceptions.UnsupportedServerFeatureError("GSSAPI"), Outcome.MISCONFIGURED),
        (ConnectionRefusedError(errno.ECONNREFUSED, "refused"), Outcome.REFUSED),
        (OSError(errno.EHOSTUNREACH, "no route to host"), Outcome.HOST_UNREACHABLE),
        (OSError(errno.ENETUNREACH, "network is unreachable"), Outcome.OUR_FAULT),
        (OSError(errno.EMFILE, "too many open files"), Outcome.OUR_FAULT),
        (socket.gaierror(socket.EAI_NONAME, "unknown name"), Outcome.OUR_FAULT),
        (ConnectionResetError(errno.ECONNRESET, "reset"), Outcome.LOST),
        (BrokenPipeError(errno.EPIPE, "broken pipe"), Outcome.LOST),
        (ConnectionError("PostgreSQL server at x rejected SSL upgrade"), Outcome.MISCONFIGURED),
        (ConnectionError("unexpected connection_lost() call"), Outcome.LOST),
        (ssl.SSLCertVerificationError(1, "certificate verify failed"), Outcome.MISCONFIGURED),
        (ssl.SSLEOFError(8, "EOF occurred in violation of protocol"), Outcome.LOST),
        (ssl.SSLError(1, "[X509] no certificate found"), Outcome.OUR_FAULT),
        (FileNotFoundError(errno.ENOENT, "no such file", "/etc/password"), Outcome.OUR_FAULT),
        (PermissionError(errno.EACCES, "permission denied"), Outcome.OUR_FAULT),
        (OSError("of no number"), Outcome.UNKNOWN),
        (RuntimeError("of no kind"), Outcome.UNKNOWN),
    ],
)
def test_client_side_error_is_classified(error, outcome):
    assert sql_outcome(error, connecting=True)[0] is outcome


@pytest.mark.parametrize(
    ("numbers", "outcome"),
    [
        ((111, 111), Outcome.REFUSED),
        ((101, 111), Outcome.REFUSED),
        ((113, 101), Outcome.HOST_UNREACHABLE),
        ((101, 101), Outcome.OUR_FAULT),
    ],
)
def test_most_conclusive_error_wins_for_multiple_addresses(numbers, outcome):
    failures = ", ".join(f"[Errno {number}] Connect call failed ('x', 1)" for number in numbers)
    assert os_outcome(OSError(f"Multiple exceptions: {failures}")) is outcome


def test_local_fault_is_neither_silence_nor_reply():
    assert Outcome.OUR_FAULT not in SILENT | SPOKE


@pytest.mark.parametrize(
    ("error", "outcome"),
    [
        (asyncssh.HostKeyNotVerifiable("untrusted"), Outcome.MISCONFIGURED),
        (asyncssh.PermissionDenied("no"), Outcome.MISCONFIGURED),
        (asyncssh.KeyExchangeFailed("no common algorithm"), Outcome.MISCONFIGURED),
        (asyncssh.KeyImportError("not a key"), Outcome.MISCONFIGURED),
        (asyncssh.ConnectionLost("gone"), Outcome.LOST),
        (asyncssh.ChannelOpenError(1, "too many sessions"), Outcome.LOST),
        (asyncssh.ProtocolError("what?"), Outcome.UNKNOWN),
        (TimeoutError(), Outcome.TIMED_OUT),
        (ConnectionRefusedError(errno.ECONNREFUSED, "refused"), Outcome.REFUSED),
        (OSError(errno.EHOSTUNREACH, "no route to host"), Outcome.HOST_UNREACHABLE),
        (FileNotFoundError(errno.ENOENT, "no such file", "/etc/key"), Outcome.OUR_FAULT),
    ],
)
def test_ssh_error_is_classified(error, outcome):
    actual, detail, code = ssh_outcome(error)
    assert (code == HOST_KEY) is isinstance(error, asyncssh.HostKeyNotVerifiable)
    assert actual is outcome
    assert detail


def address(host, port):
    return SqlAddress(host, port, "failoverd", "postgres", lambda: "secret", sslmode="disable")


async def outcome_of(host, port, timeout_s=5.0):
    look, session = await connect(address(host, port), lambda: Instant(time.monotonic()), timeout_s)
    assert session is None
    return look.outcome


async def test_closed_port_is_refused():
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        assert await outcome_of("127.0.0.1", taken.getsockname()[1]) is Outcome.REFUSED


async def test_name_with_two_closed_ports_is_refused(names):
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        port = taken.getsockname()[1]
        names.records["db.test"] = ["127.0.0.1", "127.0.0.2"]
        assert await outcome_of("db.test", port) is Outcome.REFUSED


@pytest.mark.parametrize("hangs", [False, True])
async def test_name_without_an_address_is_unreachable(names, hangs):
    if hangs:
        names.is_answering.clear()
    look, _ = await connect(address("db.test", 5432), lambda: Instant(time.monotonic()), 0.2)
    assert (look.outcome, look.code) == (Outcome.HOST_UNREACHABLE, NO_ADDRESS)
    assert "db.test" in look.detail


async def test_missing_socket_file_is_refused(tmp_path):
    assert await outcome_of(str(tmp_path), 5432) is Outcome.REFUSED


@pytest.mark.parametrize("name", ["a" * 64, "no..name"])
async def test_invalid_host_name_gives_outcome_instead_of_exception(name):
    assert await outcome_of(name, 5432) is not Outcome.OK


async def test_silent_listener_times_out():
    with socket.socket() as silent:
        silent.bind(("127.0.0.1", 0))
        silent.listen()
        assert await outcome_of(*silent.getsockname(), timeout_s=0.2) is Outcome.TIMED_OUT


async def test_connection_closed_by_server_is_lost():
    server = await asyncio.start_server(lambda _, writer: writer.close(), "127.0.0.1", 0)
    async with server:
        assert await outcome_of(*server.sockets[0].getsockname()) is Outcome.LOST


async def test_missing_password_file_is_local_fault(tmp_path):
    missing = SqlAddress("127.0.0.1", 1, "failoverd", "postgres", (tmp_path / "password").read_text)
    look, _ = await connect(missing, lambda: Instant(time.monotonic()), 5.0)
    assert look.outcome is Outcome.OUR_FAULT


def test_long_error_message_is_truncated():
    detail = ssh_outcome(OSError("no way " * 100_000)).words
    assert detail.startswith("no way no way")
    assert len(detail) < LONGEST_WORDS + 10
    assert "\n" not in detail

"""Classify SQL, SSH and operating system errors by what they reveal about the server.

A well-formed response from PostgreSQL normally shows that the server is alive. The exceptions are
the errors of a failing server: 53100, 58xxx, XX, 42501 for a file that it cannot open, and 3D000
for a database whose directory is gone.

Some errors are faults on our side: an unreadable file or certificate, a lack of file descriptors,
or a local network failure. A node whose name has no address is unreachable instead, because the
name may have disappeared together with the node.

`TimeoutError` is matched first because it is an `OSError`. Source: PostgreSQL documentation,
"PostgreSQL Error Codes".
"""

import errno
import os
import re
import socket
import ssl
from typing import NamedTuple

import asyncpg
import asyncssh

from failoverd.core.facts.addresses import NO_ADDRESS
from failoverd.core.facts.cluster import CANNOT_FORK, HOST_KEY, NO_HOST_KEY, Outcome
from failoverd.core.facts.encryption import UNPROVEN
from failoverd.keeper.authentication import NO_TLS, LoginError
from failoverd.text import shortened
from failoverd.transport.addresses import NoAddressError

CANNOT_CONNECT_NOW = "57P03"


class Failure(NamedTuple):
    """A classified error: its outcome, its message and a machine-readable code."""

    outcome: Outcome
    words: str
    code: str = ""
    """The error's SQLSTATE, or a failure code such as HOST_KEY or NO_ADDRESS."""


_BY_SQLSTATE: tuple[tuple[str, Outcome], ...] = (
    ("53300", Outcome.TOO_MANY_CONNECTIONS),
    ("57P01", Outcome.SHUTTING_DOWN),
    ("57P02", Outcome.SHUTTING_DOWN),
    ("28", Outcome.MISCONFIGURED),
    ("3D000", Outcome.MISCONFIGURED),
    ("42", Outcome.MISCONFIGURED),
    ("55000", Outcome.MISCONFIGURED),
    ("53100", Outcome.FAILING),
    ("58", Outcome.FAILING),
    ("XX", Outcome.FAILING),
)

_BY_ERRNO: dict[int, Outcome] = {
    errno.ECONNREFUSED: Outcome.REFUSED,
    errno.ENOENT: Outcome.REFUSED,  # no such Unix socket
    errno.ECONNRESET: Outcome.LOST,
    errno.ECONNABORTED: Outcome.LOST,
    errno.EPIPE: Outcome.LOST,
    errno.ENOTCONN: Outcome.LOST,
    errno.EHOSTUNREACH: Outcome.HOST_UNREACHABLE,
    errno.EHOSTDOWN: Outcome.HOST_UNREACHABLE,
    errno.ETIMEDOUT: Outcome.TIMED_OUT,
    errno.ENETUNREACH: Outcome.OUR_FAULT,
    errno.ENETDOWN: Outcome.OUR_FAULT,
    errno.EADDRNOTAVAIL: Outcome.OUR_FAULT,
    errno.EAGAIN: Outcome.OUR_FAULT,
    errno.EMFILE: Outcome.OUR_FAULT,
    errno.ENFILE: Outcome.OUR_FAULT,
    errno.ENOMEM: Outcome.OUR_FAULT,
    errno.ENOBUFS: Outcome.OUR_FAULT,
    errno.EACCES: Outcome.OUR_FAULT,
    errno.EPERM: Outcome.OUR_FAULT,
}

_STRONGEST_FIRST = (
    Outcome.REFUSED,
    Outcome.LOST,
    Outcome.TIMED_OUT,
    Outcome.HOST_UNREACHABLE,
    Outcome.UNKNOWN,
    Outcome.OUR_FAULT,
)
"""The order in which errors are preferred when a host name has several addresses and all fail.

For example, a refused connection reveals more about the server than a missing route does.
"""

_SSH_MISCONFIGURED = (
    asyncssh.PermissionDenied,
    asyncssh.KeyExchangeFailed,
    asyncssh.IllegalUserName,
    asyncssh.ProtocolNotSupported,
    asyncssh.KeyImportError,
)


def sql_outcome(error: BaseException, *, connecting: bool) -> Failure:
    """Classify an error from a connection attempt or a statement."""
    match error:
        case _ if connecting and (message := _fork_failure(error)):
            return Failure(Outcome.FAILING, message, CANNOT_FORK)
        case NoAddressError():
            return Failure(Outcome.HOST_UNREACHABLE, str(error), NO_ADDRESS)
        case LoginError():
            return Failure(Outcome.MISCONFIGURED, str(error), UNPROVEN)
        case ConnectionError() if "rejected SSL upgrade" in str(error):
            return Failure(Outcome.MISCONFIGURED, NO_TLS, UNPROVEN)
        case asyncpg.PostgresError():
            outcome = _server_error_outcome(error, connecting=connecting)
            return Failure(outcome, _message(error), error.sqlstate or "")
        case TimeoutError():
            return Failure(Outcome.TIMED_OUT, "timed out")
        case asyncpg.exceptions.ClientConfigurationError():
            return Failure(Outcome.OUR_FAULT, _message(error))
        case asyncpg.exceptions.UnsupportedServerFeatureError():
            return Failure(Outcome.MISCONFIGURED, _message(error))
        case asyncpg.InternalClientError():  # the session was used while it was closing
            return Failure(Outcome.LOST, "the connection was closed")
        case asyncpg.InterfaceError():
            return Failure(Outcome.LOST, _message(error))
        case _:
            return Failure(os_outcome(error), _message(error))


def _fork_failure(error: BaseException) -> str:
    """Return a message if the error means that the postmaster could not fork, or else "".

    Any error in reply to a TLS request counts as a fork failure, because PostgreSQL sends no other
    error at that point. Its text is not available: asyncpg hides it because the server is not
    authenticated yet. Source: src/backend/postmaster/postmaster.c, report_fork_failure_to_client.
    """
    if isinstance(error, ConnectionError) and "error response during SSL exchange" in str(error):
        return (
            "the server sent an error before TLS began, as PostgreSQL does when it cannot fork a"
            " new process"
        )
    for candidate in (error, error.__cause__):
        if isinstance(candidate, asyncpg.PostgresError) and candidate.sqlstate == CANNOT_FORK:
            return _message(candidate).removesuffix(f" ({CANNOT_FORK})")
    return ""


def _server_error_outcome(error: asyncpg.PostgresError, *, connecting: bool) -> Outcome:
    state = error.sqlstate or ""
    if state in ("08000", "08001", "08003", "08006"):
        return _outcome_of_lost_connection(error, connecting=connecting)
    if state == "57P01" and _postmaster_died(error):
        return Outcome.LOST
    if state == CANNOT_CONNECT_NOW:
        # This works only for English messages. An open session or the host is more reliable.
        shutting_down = "shutting down" in str(error)
        return Outcome.SHUTTING_DOWN if shutting_down else Outcome.STARTING_UP
    if state == "42501" and not _lacks_privilege(error, connecting=connecting):
        return Outcome.FAILING
    if state == "3D000" and getattr(error, "detail", None):
        # The catalog has the database, and the detail says that its directory is missing. If it was
        # dropped during this login, the next error has no detail. Source: InitPostgres.
        return Outcome.FAILING
    matches = (outcome for prefix, outcome in _BY_SQLSTATE if state.startswith(prefix))
    return next(matches, Outcome.REJECTED)


def _lacks_privilege(error: asyncpg.PostgresError, *, connecting: bool) -> bool:
    """Return whether error 42501 means a missing privilege, not a file that cannot be opened.

    Messages may be translated, so the two are distinguished by the server's source file. Any file
    can report EACCES or EROFS, but few check privileges. A pooler's error names none. Source:
    errcode_for_file_access in src/backend/utils/error/elog.c.
    """
    source_file = getattr(error, "server_source_filename", None)
    if source_file is None:
        return not connecting and "Read-only file system" not in str(error)
    source_function = getattr(error, "server_source_function", None)
    return source_file in _CHECKS_RIGHTS and source_function not in _OPENS_DATABASE


_OPENS_DATABASE = frozenset({"InitPostgres", "ValidatePgVersion"})
"""The functions of those files that open the database's directory during a login."""

_CHECKS_RIGHTS = frozenset({
    "postinit.c", "miscinit.c", "aclchk.c", "acl.c", "guc.c", "guc_funcs.c", "variable.c",
    "utility.c", "slot.c", "slotfuncs.c", "signalfuncs.c", "genfile.c", "user.c", "walsender.c",
})  # fmt: skip


def _outcome_of_lost_connection(error: asyncpg.PostgresError, *, connecting: bool) -> Outcome:
    """Classify a lost connection (08003 in asyncpg) by the server's last error, if it sent one."""
    cause = error.__cause__
    if isinstance(cause, asyncpg.PostgresError) and cause is not error:
        return _server_error_outcome(cause, connecting=connecting)
    return Outcome.LOST


def _postmaster_died(error: asyncpg.PostgresError) -> bool:
    """Return whether a session ended with 57P01 because its postmaster died.

    Termination by an administrator has the same code but a different source file. Source:
    src/backend/libpq/be-secure.c.
    """
    source_file = getattr(error, "server_source_filename", None)
    return source_file == "be-secure.c" or "postmaster exit" in str(error)


def os_outcome(error: BaseException) -> Outcome:
    """Classify an operating system error."""
    match error:
        case TimeoutError():
            return Outcome.TIMED_OUT
        case socket.gaierror():
            return Outcome.OUR_FAULT
        case ssl.SSLCertVerificationError():
            return Outcome.MISCONFIGURED
        case ssl.SSLEOFError() | ssl.SSLZeroReturnError() | ssl.SSLSyscallError():
            return Outcome.LOST
        case ssl.SSLError():
            alert = "ALERT" in (getattr(error, "reason", None) or "")
            return Outcome.MISCONFIGURED if alert else Outcome.OUR_FAULT
        case OSError(filename=str() | bytes()):
            return Outcome.OUR_FAULT  # a local file; connection errors have no file name
        case OSError(errno=int(number)):
            return _BY_ERRNO.get(number, Outcome.UNKNOWN)
        case ConnectionError():
            return Outcome.MISCONFIGURED if "SSL" in str(error) else Outcome.LOST
        case OSError():
            return _outcome_of_several(error)
        case _:
            return Outcome.UNKNOWN


def _outcome_of_several(error: OSError) -> Outcome:
    """Classify a failure to connect to several addresses, which asyncio reports only as text."""
    numbers = re.findall(r"\[Errno (\d+)\]", str(error))
    outcomes = {_BY_ERRNO.get(int(number), Outcome.UNKNOWN) for number in numbers}
    return next((outcome for outcome in _STRONGEST_FIRST if outcome in outcomes), Outcome.UNKNOWN)


class UnknownHostError(asyncssh.HostKeyNotVerifiable):
    """The known hosts file has no entry for the address, so no key was compared."""


def ssh_outcome(error: BaseException) -> Failure:
    """Classify an SSH connection or command error. The outcome is never OK."""
    match error:
        case NoAddressError():
            return Failure(Outcome.HOST_UNREACHABLE, str(error), NO_ADDRESS)
        case asyncssh.HostKeyNotVerifiable():
            words = f"host key not verifiable: {_message(error)}"
            code = NO_HOST_KEY if isinstance(error, UnknownHostError) else HOST_KEY
            return Failure(Outcome.MISCONFIGURED, words, code)
        case _ if isinstance(error, _SSH_MISCONFIGURED):
            return Failure(Outcome.MISCONFIGURED, f"SSH login failed: {_message(error)}")
        case asyncssh.ConnectionLost() | asyncssh.ChannelOpenError():
            return Failure(Outcome.LOST, _message(error))
        case asyncssh.Error():
            return Failure(Outcome.UNKNOWN, _message(error))
        case TimeoutError():
            return Failure(Outcome.TIMED_OUT, "timed out")
        case _:
            return Failure(os_outcome(error), _message(error))


LONGEST_WORDS = 1000
"""Maximum length of an error message in the log, journal, status and reports."""


_CONNECT_FAILED = re.compile(r"\[Errno (\d+)\] Connect call failed \('([^']*)', (\d+)[^)]*\)")


def _readable_connect_errors(text: str) -> str:
    """Replace asyncio's "[Errno 111] Connect call failed" with "connection refused" and so on."""
    return _CONNECT_FAILED.sub(
        lambda match: f"{os.strerror(int(match[1])).lower()} ({match[2]} port {match[3]})",
        text.removeprefix("Multiple exceptions: "),
    )


def os_error_text(error: BaseException) -> str:
    """Describe an operating system error without its error number."""
    if _CONNECT_FAILED.search(str(error)):
        return _readable_connect_errors(str(error))
    return getattr(error, "strerror", None) or str(error)


def _message(error: BaseException) -> str:
    text = _readable_connect_errors(str(error)) if isinstance(error, OSError) else str(error)
    lines = text.strip().splitlines()
    state = getattr(error, "sqlstate", None)
    name = type(error).__name__
    words = shortened(lines[0], LONGEST_WORDS).replace("\n", " ") if lines else name
    return f"{words} ({state})" if state else words

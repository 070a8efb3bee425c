"""Classify the errors that psql prints when it cannot log in.

psql runs in the C locale, but the server may answer in another language. Of the server's messages,
only the names of files and settings are relied on.
"""

import contextlib
import ipaddress
import re

from failoverd.core.readiness.rehearsal_results import LoginOutcome

_UNREACHABLE = re.compile(
    "timeout expired|Connection refused|Connection timed out|No route to host"
    "|Network is unreachable|could not translate host name"
)
_BUSY = re.compile(
    "max_wal_senders|too many (clients|connections)|connection slots are reserved"
    "|the database system is "
)
_PREFIX = re.compile(r"^(psql: )?(error: )?(connection to server .*? failed: )?(FATAL: +)?")


def login_outcome(error: str) -> LoginOutcome:
    """Return the kind of failure that psql's error output describes."""
    if _BUSY.search(error):
        return LoginOutcome.BUSY
    if _UNREACHABLE.search(error):
        return LoginOutcome.UNREACHABLE
    # With sslmode=prefer, a wrong password is followed by a refusal of the attempt without TLS.
    attempts = [line for line in error.splitlines() if line.strip()]
    has_no_rule = bool(attempts) and all("pg_hba.conf" in line for line in attempts)
    return LoginOutcome.NO_RULE if has_no_rule else LoginOutcome.REFUSED


def login_error(error: str) -> str:
    """Return psql's error output on one line, without its prefixes, hints and repetitions."""
    lines = (line.strip() for line in error.splitlines())
    messages = (_PREFIX.sub("", line) for line in lines if not line.startswith("Is the server"))
    return "; ".join(dict.fromkeys(filter(None, messages)))


def refused_address(output: str) -> str:
    """Return the client address in a pg_hba.conf refusal, or "" if there is none."""
    for line in output.splitlines():
        refusal = line.partition("pg_hba.conf")[2]
        for quoted in re.findall(r'["«»“]\s*([0-9a-fA-F:.]+)\s*["«»”]', refusal):
            with contextlib.suppress(ValueError):
                return str(ipaddress.ip_address(quoted))
    return ""

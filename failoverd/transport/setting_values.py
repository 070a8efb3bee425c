"""Parse pg_settings and pg_file_settings into values that can be compared between servers.

pg_file_settings has values as they were written, such as `1GB` or `yes`. They are converted to the
form that pg_settings uses. Source: PostgreSQL documentation, "Parameter Names and Values".
"""

import hashlib
import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Any

from failoverd.core.readiness.comparison.description import Setting

_FACTORS = {
    "B": 1, "kB": 1 << 10, "MB": 1 << 20, "GB": 1 << 30, "TB": 1 << 40,
    "us": 1, "ms": 10**3, "s": 10**6, "min": 60 * 10**6, "h": 3600 * 10**6, "d": 86400 * 10**6,
}  # fmt: skip
_NUMBER = re.compile(
    r"\s*([-+]?0[xX][0-9a-fA-F]{1,16}|[-+]?(?:[0-9]{1,20}\.?[0-9]*|\.[0-9]+)(?:[eE][-+]?[0-9]{1,2})?)"
    r"\s*([A-Za-z]*)\s*"
)
_BOOLEANS = {
    word[:length]: value
    for value, words in (("on", "true yes on 1"), ("off", "false no off 0"))
    for word in words.split()
    for length in range(2 if word[0] == "o" else 1, len(word) + 1)
}
_SYNONYMS = {
    ("wal_compression", "pglz"): "on",
    ("password_encryption", "on"): "md5",
    **{("timezone", zone): "UTC" for zone in ("etc/utc", "utc", "gmt", "etc/gmt", "uct")},
}
_SESSION_SOURCES = frozenset({"client", "session", "user", "database", "database user", "global"})
_MAY_BE_SECRET = re.compile(r"\.|command|conninfo|passw|secret|token")
"""Matches the names of string settings that may hold a secret.

This includes every extension's settings, whose names contain a dot.
"""


@dataclass(frozen=True, slots=True)
class _Row:
    """A row of pg_settings. `value` is its reset_val, which ignores SET commands."""

    name: str
    value: str | None
    default: str | None
    type: str
    unit: str | None
    context: str
    source: str


@dataclass(frozen=True, slots=True)
class _Entry:
    """A row of pg_file_settings.

    For an extension's setting, whose name contains a dot, `current` holds the value in effect.
    """

    name: str | None
    value: str | None
    is_applied: bool
    has_error: bool
    current: str | None


def running_settings(rows: Iterable[Sequence[Any]]) -> dict[str, Setting]:
    """Parse pg_settings as the monitoring role sees it, without the configuration files."""
    return {
        row.name.lower(): _setting(
            row, None if row.source in _SESSION_SOURCES else row.value or "", None
        )
        for row in (_Row(*values) for values in rows)
    }


def settings_with_files(
    rows: Iterable[Sequence[Any]], file_rows: Iterable[Sequence[Any]], overridden: Iterable[str]
) -> dict[str, Setting]:
    """Combine pg_settings and pg_file_settings into each setting's value now and after a restart.

    `overridden` names the settings that are set for the session's role or database. pg_settings
    hides their server-wide values, so those are taken from the configuration files.
    """
    entries = [_Entry(*values) for values in file_rows]
    # After a syntax error or an unknown name, PostgreSQL does not evaluate the files.
    are_valid = any(e.is_applied for e in entries) or not any(e.has_error for e in entries)
    last = {entry.name.lower(): entry for entry in entries if entry.name and are_valid}
    hidden = {name.lower() for name in overridden}
    settings: dict[str, Setting] = {}
    for row in (_Row(*values) for values in rows):
        name = row.name.lower()
        entry = last.pop(name, None)
        future = _after_restart(row, entry, is_hidden=name in hidden) if are_valid else None
        settings[name] = _setting(row, future if name in hidden else row.value or "", future)
    for name, entry in last.items():
        running = entry.value if name in hidden else entry.current
        settings[name] = Setting(
            _hash(running or ""), _hash(entry.value or ""), is_secret=True, is_custom=True
        )
    return settings


def _after_restart(row: _Row, entry: _Entry | None, *, is_hidden: bool) -> str:
    running = row.value or ""
    if row.source == "command line":
        return running
    if entry is None:
        was_in_file = row.source == "configuration file"
        return (row.default or "") if was_in_file or is_hidden else running
    # PostgreSQL reports an error for a setting that needs a restart only if its value would change.
    if row.source == "override" or (row.context == "postmaster" and not entry.has_error):
        return running
    written = entry.value or ""
    if row.name == "DateStyle" and _words(written) <= _words(running) and not is_hidden:
        return running
    is_case_insensitive = row.name.lower().endswith(("timezone", "client_encoding"))
    return running if is_case_insensitive and written.lower() == running.lower() else written


def _words(text: str) -> set[str]:
    return set(re.findall(r"\w+", text.lower()))


def may_be_secret(name: str, value_type: str) -> bool:
    """Return whether a setting's value must not be shown, because it may contain a secret."""
    return value_type == "string" and bool(_MAY_BE_SECRET.search(name.lower()))


def _setting(row: _Row, running: str | None, after_restart: str | None) -> Setting:
    is_secret = may_be_secret(row.name, row.type)

    def comparable(value: str | None) -> str | None:
        if value is None:
            return None
        if is_secret:
            return _hash(value)
        return canonical(row.name.lower(), value, row.type, row.unit or "")

    return Setting(
        comparable(running),
        comparable(after_restart),
        row.unit or "",
        needs_restart=row.context == "postmaster",
        is_secret=is_secret,
    )


def _hash(value: str) -> str:
    return value and hashlib.sha256(value.encode(errors="backslashreplace")).hexdigest()


def canonical(name: str, value: str, value_type: str, unit: str) -> str:
    """Normalize a setting's value, so that equivalent spellings such as `1GB` and `1024MB` match.

    A value that PostgreSQL would reject is returned unchanged.
    """
    if value_type in ("integer", "real"):
        return _in_base_unit(value, unit, is_integer=value_type == "integer")
    if value_type in ("bool", "enum"):
        value = _BOOLEANS.get(value.lower(), value.lower() if value[:3] != "TLS" else value)
    elif name == "search_path" or name.endswith(("_libraries", "_addresses", "_directories")):
        value = ", ".join(item.strip() for item in value.split(","))
    elif name.startswith("lc_"):
        value = locale_name(value)
    return _SYNONYMS.get((name, value.lower()), value)


def locale_name(name: str) -> str:
    """Spell a locale as `locale -a` does, so that `en_US.UTF-8` becomes `en_US.utf8`."""
    return re.sub(r"\.[^@]*", lambda codeset: codeset[0].lower().replace("-", ""), name)


def _in_base_unit(value: str, unit: str, *, is_integer: bool) -> str:
    match = _NUMBER.fullmatch(value)
    if match is None:
        return value
    digits, suffix = match.groups()
    if "x" in digits.lower():
        number: float = int(digits, 16)
    elif is_integer and re.fullmatch("0[0-7]+", digits):
        number = int(digits, 8)
    else:
        number = float(digits)
    if suffix:
        base = unit.lstrip("0123456789")
        if suffix not in _FACTORS or base not in _FACTORS:
            return value
        number = number * _FACTORS[suffix] / (_FACTORS[base] * int(unit.removesuffix(base) or 1))
    return str(round(number)) if is_integer else f"{number:g}"

"""Parses a server's settings, access rules and installed files from the output of describe.sh.

The result is used to compare each standby with the primary.
"""

import base64
import contextlib
import ipaddress
import itertools
import json
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Any

from cryptography import x509

from failoverd.core.readiness.comparison.description import (
    AccessRule,
    AccessRules,
    Certificate,
    Description,
    Resource,
    Setting,
    Tablespace,
    TlsFiles,
    Trial,
)
from failoverd.core.readiness.comparison.setting_rules import library_name
from failoverd.transport.setting_values import locale_name, settings_with_files

Fields = Mapping[str, Sequence[str]]

_MALFORMED = (ValueError, TypeError, LookupError, AttributeError, OverflowError, RecursionError)
_TEXT_SEARCH_SUFFIXES = {
    "stopwords": "stop", "dictfile": "dict", "afffile": "affix", "synonyms": "syn",
    "rules": "rules",
}  # fmt: skip
"""Maps each option of a text search dictionary to the suffix of the file that it names.

Source: PostgreSQL manual, "Dictionaries".
"""


def parse_description(fields: Fields) -> Description | None:
    """Parse a server's settings, access rules and installed files from its host's reply.

    Returns None if the reply has no settings. Any other part that is missing is left empty.
    """
    settings = _optional(_settings, fields)
    if settings is None:
        return None
    installed = {
        Resource.LIBRARY: _optional(_libraries, fields),
        Resource.TEXT_SEARCH: _optional(lambda f: _names(_json(f, "text_search")), fields),
        Resource.TIME_ZONE: _optional(lambda f: _names(_json(f, "time_zones")), fields),
        Resource.LOCALE: frozenset(map(locale_name, fields.get("locale", ()))) or None,
    }
    database_count = _optional(lambda f: int(f["database_count"][0]), fields) or 0
    return Description(
        settings,
        host_name=next(iter(fields.get("host_name", ())), ""),
        access=_optional(_access_rules, fields),
        user_maps=_optional(_user_maps, fields),
        tls=_optional(_tls_files, fields),
        tablespaces=_optional(_tablespaces, fields),
        installed={kind: names for kind, names in installed.items() if names is not None},
        in_use=frozenset(_in_use(fields)),
        trials=dict(_trials(fields.get("secret_trial", ()))),
        uninspected_databases=max(0, database_count - len(fields.get("secret_in_use", ()))),
        samples=_optional(_samples, fields) or {},
        timed_out=frozenset(fields.get("timed_out", ())),
        limits=_limits(fields),
    )


def _samples(fields: Fields) -> dict[str, tuple[int, int]]:
    samples: dict[str, tuple[int, int]] = {}
    for limit, count, kind in (line.split(" ", 2) for line in fields["sample"]):
        tried, total = samples.get(kind, (0, 0))
        samples[kind] = tried + min(int(limit), int(count)), total + int(count)
    return samples


def _optional[Part](parse: Callable[[Fields], Part], fields: Fields) -> Part | None:
    try:
        return parse(fields)
    except _MALFORMED:
        return None


def _decode(line: str) -> str:
    # Bytes that are not valid UTF-8 are read as Latin-1, so that different bytes stay different.
    raw = bytes.fromhex(line)
    try:
        return raw.decode()
    except UnicodeDecodeError:
        return "".join(
            chr(ord(char) - 0xDC00) if "\udc80" <= char <= "\udcff" else char
            for char in raw.decode(errors="surrogateescape")
        )


def _json(fields: Fields, part: str) -> Any:
    return json.loads(_decode(fields[f"secret_{part}"][0]))


def _text(value: object) -> str:
    if not isinstance(value, str):
        raise TypeError("expected a string")
    return value


def _names(values: Any) -> frozenset[str]:
    return frozenset(_text(value) for value in values if value is not None)


def _settings(fields: Fields) -> dict[str, Setting]:
    part = _json(fields, "settings")
    settings = settings_with_files(part["running"], part["files"] or (), part["overridden"])
    altered = {name.lower() for name in part.get("altered", ())} & settings.keys()
    if limit := settings.get("max_slot_wal_keep_size"):
        own = part.get("own_slot_limit")
        settings["max_slot_wal_keep_size"] = replace(limit, own_value=own)
    return settings | {name: replace(settings[name], is_altered=True) for name in altered}


def _libraries(fields: Fields) -> frozenset[str]:
    return frozenset(map(library_name, _names(_json(fields, "libraries")["installed"])))


def _in_use(fields: Fields) -> Iterator[tuple[Resource, str]]:
    libraries = _optional(lambda f: _names(_json(f, "libraries")["in_use"]), fields) or frozenset()
    locales = _optional(lambda f: _names(_json(f, "locales")), fields) or frozenset()
    for line in fields.get("secret_in_use", ()):
        with contextlib.suppress(*_MALFORMED):
            database = json.loads(_decode(line))
            libraries |= _names(database["library"])
            locales |= _names(database["locale"])
            for option, _, name in (text.partition(" ") for text in database["text_search"]):
                suffix = _TEXT_SEARCH_SUFFIXES.get(option, "")
                # A thesaurus names its file with the same option as an Ispell dictionary.
                for ending in (suffix, "ths") if suffix == "dict" else (suffix,):
                    yield Resource.TEXT_SEARCH, f"{name}.{ending}"
    yield from ((Resource.LIBRARY, library_name(path)) for path in libraries)
    yield from ((Resource.LOCALE, locale_name(name)) for name in locales)


def _trials(lines: Sequence[str]) -> Iterator[tuple[str, Trial]]:
    """Pair each trial with its result. One that was interrupted has none."""
    for question, result in itertools.pairwise(lines):
        if question[:1] != "?" or result.startswith("!canceling statement"):
            continue
        kind, _, name = question[1:].partition(":")
        key = f"{kind}:{library_name(name) if kind == Resource.LIBRARY else name}"
        if result[:1] == "=":
            yield key, Trial(answer=result[1:])
        elif result[:1] == "!":
            yield key, Trial(error=result[1:])


def _access_rules(fields: Fields) -> AccessRules:
    part = _json(fields, "access")
    rules: list[AccessRule] = []
    invalid: list[int] = []
    for line, kind, databases, users, address, netmask, method, options in part["rules"] or ():
        if kind is None:
            invalid.append(int(line or 0))
            continue
        pairs = (_text(option).partition("=") for option in options)
        rules.append(
            AccessRule(
                _text(kind),
                tuple(map(_text, databases)),
                tuple(map(_text, users)),
                _network(address or "", None if netmask is None else _text(netmask)),
                _text(method),
                tuple(sorted((name, value) for name, _, value in pairs)),
            )
        )
    members: dict[str, set[str]] = {}
    for group, role in part["members"] or ():
        members.setdefault(_text(group), set()).add(_text(role))
    return AccessRules(
        tuple(rules),
        tuple(invalid),
        {group: frozenset(roles) for group, roles in members.items()},
        _names(part["replication_roles"]),
    )


def _network(address: str, netmask: str | None) -> str:
    """Return an address and its mask in CIDR notation, or a host name in lower case."""
    if netmask is None:
        return address.lower()
    mask = ipaddress.ip_address(netmask)
    width = int(mask).bit_count()
    if int(mask) != ((1 << width) - 1) << (mask.max_prefixlen - width):
        return f"{address} {netmask}"  # PostgreSQL also allows masks that are not contiguous.
    return str(ipaddress.ip_network(f"{address}/{width}", strict=False))


_IDENT_WORD = re.compile(r'(?:"[^"]*"|[^\s"#])+|#.*')


def _user_maps(fields: Fields) -> frozenset[tuple[str, str, str]]:
    """Parse the user name maps of pg_ident.conf.

    They come from the pg_ident_file_mappings view, or from the file itself before PostgreSQL 15.
    """
    if "secret_user_maps" in fields:
        rows = _json(fields, "user_maps")
    else:
        text = re.sub(r"\\\r?\n", "", _decode(fields["secret_ident_file"][0]))
        rows = [
            [word.replace('"', "") for word in _IDENT_WORD.findall(line) if word[0] != "#"]
            for line in text.split("\n")
        ]
    return frozenset((_text(row[0]), _text(row[1]), _text(row[2])) for row in rows if len(row) >= 3)


def _tablespaces(fields: Fields) -> dict[str, Tablespace]:
    return {
        _text(name): Tablespace(_text(location), bool(exists))
        for name, location, exists in _json(fields, "tablespaces")
    }


def _tls_files(fields: Fields) -> TlsFiles:
    configured = fields["tls_files"][0].split()
    return TlsFiles(
        frozenset(name for name in configured if f"secret_{name}" not in fields),
        _optional(_certificate, fields),
        _optional(lambda f: _names(_json(f, "ssl_ca_file")), fields) or frozenset(),
        _optional(lambda f: _text(_json(f, "ssl_crl_file")), fields) or "",
    )


def _certificate(fields: Fields) -> Certificate:
    try:
        der = base64.b64decode(_json(fields, "ssl_cert_file"))
        certificate = x509.load_der_x509_certificate(der)
        extensions = [extension.value for extension in certificate.extensions]
    except (x509.InvalidVersion, x509.DuplicateExtension, x509.UnsupportedGeneralNameType) as error:
        raise ValueError("unsupported certificate") from error
    alternatives = [
        str(name.value)
        for extension in extensions
        if isinstance(extension, x509.SubjectAlternativeName)
        for name in extension
        if isinstance(name, x509.DNSName | x509.IPAddress)
    ]
    common = certificate.subject.get_attributes_for_oid(x509.NameOID.COMMON_NAME)
    # libpq uses the common name only if there are no alternative names.
    names = alternatives or [str(attribute.value) for attribute in common]
    return Certificate(
        certificate.issuer.rfc4514_string(),
        frozenset(name.lower() for name in names),
        is_self_signed=certificate.issuer == certificate.subject,
    )


_PROCESS_LIMIT = re.compile(r"([a-z ]+?) +(unlimited|[0-9]{1,20}) ")
"""Matches the name and the soft limit in a line of /proc/PID/limits."""


def _limits(fields: Fields) -> dict[str, str] | None:
    matches = filter(None, map(_PROCESS_LIMIT.match, fields.get("limit", ())))
    limits = {match[1].replace(" ", "_"): match[2] for match in matches}
    for name, _, value in (line.partition("=") for line in fields.get("unit_limit", ())):
        limits[name] = value[:40]
    return limits or None

"""Reads a host's pg_hba.conf, and finds the rule that PostgreSQL would apply to a login.

The files are parsed here because `pg_hba_file_rules` needs a running server, which a new standby
lacks. Source: PostgreSQL documentation, "The pg_hba.conf File".
"""

import ipaddress
import posixpath
import re
import shlex
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field

from failoverd.setup.hosts.addresses import resolved
from failoverd.setup.hosts.shell import SetupError, Shell

_TOKEN = re.compile(r'(#.*)|((?:"[^"]*"?|[^\s",#])+)(,?)')
_INCLUDES = ("include", "include_if_exists", "include_dir")
_MAX_DEPTH = 10
_PASSWORD_METHODS = ("scram-sha-256", "md5", "password", "trust")


@dataclass(frozen=True, slots=True)
class Login:
    """One kind of connection."""

    database: str | None
    """The database, or None for physical replication."""
    user: str
    address: str
    """The client's IP address, or "" for the Unix socket."""


@dataclass(frozen=True, slots=True)
class Rule:
    """One rule. The databases and users keep their quotes, which tell names from keywords."""

    type: str
    databases: Sequence[str]
    users: Sequence[str]
    address: str
    method: str
    options: Sequence[str] = field(default=(), repr=False)

    def __str__(self) -> str:
        """Format the rule without its options, which may hold a secret."""
        names = ",".join(self.databases), ",".join(self.users)
        return " ".join(filter(None, [self.type, *names, self.address, self.method]))

    @property
    def logins(self) -> list[Login]:
        """Return the logins for which setup has made this rule. It names one user and address."""
        user, address = _name(self.users[0]), self.address.partition("/")[0]
        databases = (None if token == "replication" else _name(token) for token in self.databases)  # noqa: S105
        return [Login(database, user, address) for database in databases]

    def is_only_for(self, users: Sequence[str], addresses: Sequence[str]) -> bool:
        """Return whether the rule names only some of these users, and one of these addresses."""
        network = _network(self.address)
        is_one_host = network is not None and network.num_addresses == 1
        is_named = is_one_host and any(map(self._matches_address, addresses))
        return is_named and all(_name(token) in users for token in self.users)

    def matches(self, login: Login, *, has_tls: bool) -> bool:
        """Return whether the rule is known to match. Groups and `samenet` are not evaluated."""
        types = ("host", "hostnogssenc", "hostssl" if has_tls else "hostnossl")
        return (
            self.type in (types if login.address else ("local",))
            and any(_matches_database(token, login) for token in self.databases)
            and any(_matches_user(token, login.user) for token in self.users)
            and (not login.address or self._matches_address(login.address))
        )

    def admits(self, *, has_certificate: bool) -> bool:
        """Return whether a client gets in that has its password, and perhaps a certificate."""
        keys = {option.partition("=")[0] for option in self.options}
        if self.method == "cert" or "clientcert" in keys:
            return has_certificate
        is_peer = self.type == "local" and self.method in ("peer", "ident") and "map" not in keys
        return is_peer or self.method in _PASSWORD_METHODS

    def _matches_address(self, address: str) -> bool:
        if self.address in ("all", "samehost", "samenet"):
            return self.address == "all"
        if (network := _network(self.address)) is None:
            return address in resolved({self.address})
        client = _network(address)
        return client is not None and client.network_address in network


def _network(address: str) -> ipaddress.IPv4Network | ipaddress.IPv6Network | None:
    try:
        return ipaddress.ip_network(address, strict=False)
    except ValueError:
        return None


def _name(token: str) -> str:
    return re.sub(r'"((?:[^"]|"")*)"', lambda quoted: quoted[1].replace('""', '"'), token)


def _matches_name(token: str, name: str) -> bool:
    if not (text := _name(token)).startswith("/"):
        return token == "all" or text == name  # noqa: S105
    try:
        return re.search(text[1:], name) is not None
    except re.error:
        return False


def _matches_database(token: str, login: Login) -> bool:
    if login.database is None or token == "replication":  # noqa: S105
        return login.database is None and token == "replication"  # noqa: S105
    return _matches_name(login.user if token == "sameuser" else token, login.database)  # noqa: S105


def _matches_user(token: str, user: str) -> bool:
    return _matches_name(token.removeprefix("+"), user)


def _fields(line: str) -> list[list[str]]:
    """Split a line into its fields, each of which is a comma-separated list."""
    fields: list[list[str]] = []
    continues = False
    for comment, token, comma in _TOKEN.findall(line):
        if comment:
            break
        if not continues:
            fields.append([])
        fields[-1].append(token)
        continues = bool(comma)
    return fields


def _rule(fields: Sequence[Sequence[str]]) -> Rule | None:
    """Return the rule with these fields, or None if some are missing."""
    kind, rest = fields[0][0], [_name(tokens[0]) for tokens in fields[3:]]
    address = rest.pop(0) if rest and kind != "local" else ""
    if rest and "/" not in address and _network(address) and (mask := _network(rest.pop(0))):
        address += f"/{int(mask.network_address).bit_count()}"
    return Rule(kind, fields[1], fields[2], address, rest[0], rest[1:]) if rest else None


def parse_rule(line: str) -> Rule:
    """Parse a rule that setup has made."""
    rule = _rule(_fields(line))
    assert rule is not None, line
    return rule


class HbaFile:
    """The rules of a pg_hba.conf and of the files that it includes. Raises SetupError."""

    def __init__(self, shell: Shell, path: str) -> None:
        self._shell = shell
        self.paths: set[str] = set()
        """The files that were read. It is empty if the host has no such pg_hba.conf."""
        self.rules = list(filter(None, map(_rule, self._lines(path, 0))))

    def first_match(self, login: Login, *, has_tls: bool) -> Rule | None:
        return next((rule for rule in self.rules if rule.matches(login, has_tls=has_tls)), None)

    def _run(self, path: str, script: str) -> str | None:
        """Return the output of a script that reads $path, or None if that does not exist."""
        result = self._shell.run(f'path={shlex.quote(path)}; [ -e "$path" ] || exit 8; {script}')
        if result.status not in (0, 8):
            raise SetupError(f"cannot read {path} on {self._shell.called}: {result.complaint}")
        return None if result.status else result.output

    def _lines(self, path: str, depth: int) -> Iterator[list[list[str]]]:
        """Yield the fields of each line, with includes and `@file` lists expanded."""
        if depth > _MAX_DEPTH or (text := self._run(path, 'cat "$path"')) is None:
            return
        self.paths.add(path)

        def beside(token: str) -> str:
            return posixpath.normpath(posixpath.join(posixpath.dirname(path), _name(token)))

        def expanded(tokens: Sequence[str]) -> Iterator[str]:
            for token in tokens:
                lines = (
                    self._lines(beside(token[1:]), depth + 1) if token[0] == "@" else [[[token]]]
                )
                yield from (name for line in lines for names in line for name in names)

        for fields in filter(None, map(_fields, re.sub(r"\\\r?\n", "", text).split("\n"))):
            if len(fields) == 2 and fields[0][0] in _INCLUDES:
                for file in self._included(fields[0][0], beside(fields[1][0])):
                    yield from self._lines(file, depth + 1)
            else:
                yield [list(expanded(tokens)) or tokens for tokens in fields]

    def _included(self, directive: str, path: str) -> list[str]:
        if directive != "include_dir":
            return [path]
        names = (self._run(path, 'ls "$path"') or "").splitlines()
        return [f"{path}/{name}" for name in sorted(names) if name.endswith(".conf")]

"""Describe the parts of a server and its host that physical replication does not copy.

A part that is None could not be collected. A description holds no secrets: a value that may contain
one is replaced by its hash when it is parsed.
"""

from __future__ import annotations

import enum
from collections.abc import Mapping
from dataclasses import dataclass, field


@dataclass(frozen=True, slots=True)
class Setting:
    """The server-wide value of one setting. Numbers are in the setting's base unit."""

    running: str | None
    """None if a value for the role, the database or the session hides the server's value."""
    after_restart: str | None = None
    """None if the configuration files could not be read."""
    unit: str = ""
    needs_restart: bool = False
    is_secret: bool = False
    """Whether the values are hashes, which must not be shown either. Empty values stay empty."""
    is_custom: bool = False
    """Whether only a configuration file defines the setting, and no loaded library does."""


@dataclass(frozen=True, slots=True)
class AccessRule:
    """One rule of pg_hba.conf."""

    type: str
    databases: tuple[str, ...]
    users: tuple[str, ...]
    address: str
    """A network in CIDR notation, a host name or a keyword. Empty in a `local` rule."""
    method: str
    options: tuple[tuple[str, str], ...] = field(default=(), repr=False)
    """The names and values. Values are hashes, except for the options in PUBLIC_OPTIONS."""


PUBLIC_OPTIONS = frozenset({"map", "clientcert", "clientname"})


@dataclass(frozen=True, slots=True)
class AccessRules:
    """The contents of pg_hba.conf, and the facts about roles that are needed to evaluate it."""

    rules: tuple[AccessRule, ...] = ()
    invalid_lines: tuple[int, ...] = ()
    members: Mapping[str, frozenset[str]] = field(default_factory=dict[str, frozenset[str]])
    """The login roles that each `+group` in the rules stands for."""
    replication_roles: frozenset[str] = frozenset()
    """The roles that have the REPLICATION attribute and are not superusers."""


@dataclass(frozen=True, slots=True)
class Certificate:
    """The properties of a server certificate that a client verifies."""

    issuer: str
    names: frozenset[str]
    is_self_signed: bool


@dataclass(frozen=True, slots=True)
class TlsFiles:
    """The files that the `ssl_*_file` settings name. All fields are empty if TLS is off."""

    unreadable: frozenset[str] = frozenset()
    """The settings whose file is missing or unreadable."""
    certificate: Certificate | None = None
    authorities: frozenset[str] = frozenset()
    """A hash of each certificate in ssl_ca_file."""
    revocations: str = ""
    """A hash of ssl_crl_file."""


@dataclass(frozen=True, slots=True)
class Tablespace:
    location: str
    exists: bool


class Resource(enum.StrEnum):
    """A kind of file that a database refers to by name, and that the host must provide."""

    LIBRARY = "library"
    LOCALE = "locale"
    TEXT_SEARCH = "text_search"


@dataclass(frozen=True, slots=True)
class Description:
    """Everything about one node that is compared with another node."""

    settings: Mapping[str, Setting]
    """The settings by their names in lower case."""
    host_problem: str = ""
    """Why only the running settings were collected. Empty if the host described the server."""
    host_name: str = ""
    access: AccessRules | None = None
    user_maps: frozenset[tuple[str, str, str]] | None = None
    """The lines of pg_ident.conf: map, system user and role."""
    tls: TlsFiles | None = None
    tablespaces: Mapping[str, Tablespace] | None = None
    installed: Mapping[Resource, frozenset[str]] = field(
        default_factory=dict[Resource, frozenset[str]]
    )
    """What the host provides. A kind that could not be listed is missing."""
    in_use: frozenset[tuple[Resource, str]] = frozenset()
    """What the server's settings and, on a primary, its databases refer to."""
    uninspected_databases: int = 0
    """The number of a primary's databases that `in_use` does not cover."""
    limits: Mapping[str, str] | None = None
    """The resource limits of the postmaster and of its systemd unit."""

    def running(self, name: str) -> str:
        """Return the running value of a setting, or "" if it is not known."""
        setting = self.settings.get(name)
        return "" if setting is None else setting.running or ""


@dataclass(frozen=True, slots=True)
class Pair:
    """A primary and a standby to compare, and the names that are specific to a node."""

    primary_name: str
    standby_name: str
    primary: Description
    standby: Description
    addresses: Mapping[str, frozenset[str]] = field(default_factory=dict[str, frozenset[str]])
    """The known IP addresses and host names of every node of the cluster, in lower case."""
    monitoring_roles: frozenset[str] = frozenset()

    def is_name_of(self, node: str, name: str) -> bool:
        """Return whether an IP address or a host name, with or without a domain, is the node's."""
        own = {node.lower(), *self.addresses.get(node, ())}
        short = {known.partition(".")[0] for known in own if known[:1].isalpha()}
        return name.lower() in own or name.lower().partition(".")[0] in short

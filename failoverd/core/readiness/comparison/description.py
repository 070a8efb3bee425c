"""Describe the parts of a server and its host that physical replication does not copy.

A part that is None could not be collected. A description holds no secrets: a value that may contain
one is replaced by its hash when it is parsed.
"""

import enum
from collections.abc import Mapping
from dataclasses import dataclass, field


@dataclass(frozen=True, slots=True)
class Setting:
    """The server-wide value of one setting. Numbers are in the setting's base unit."""

    running: str | None
    """The setting's current server-wide value.

    It is None if failoverd's session cannot see it, because a value for the role, the database or
    the session overrides it.
    """
    after_restart: str | None = None
    """The setting's value after a restart, or None if the configuration files are unreadable."""
    unit: str = ""
    needs_restart: bool = False
    is_secret: bool = False
    """Whether the setting may contain a secret, so that only hashes of its values are stored.

    The hashes must not be shown either. An empty value is stored as it is.
    """
    is_custom: bool = False
    """Whether this is a custom setting, such as `app.region`, that no loaded library defines."""
    is_altered: bool = False
    """Whether it is in postgresql.auto.conf, where `failoverd set` and ALTER SYSTEM write it."""
    own_value: str | None = None
    """The value that failoverd has derived for this host, if any."""


@dataclass(frozen=True, slots=True)
class AccessRule:
    """One rule of pg_hba.conf."""

    type: str
    databases: tuple[str, ...]
    users: tuple[str, ...]
    address: str
    """The rule's client address: a CIDR network, a host name or a keyword. Empty for `local`."""
    method: str
    options: tuple[tuple[str, str], ...] = field(default=(), repr=False)
    """The rule's authentication options, as pairs of name and value.

    A value may be a secret, so it is stored as a hash unless the option is in PUBLIC_OPTIONS.
    """


PUBLIC_OPTIONS = frozenset({"map", "clientcert", "clientname"})


@dataclass(frozen=True, slots=True)
class AccessRules:
    """The contents of pg_hba.conf, and the facts about roles that are needed to evaluate it."""

    rules: tuple[AccessRule, ...] = ()
    invalid_lines: tuple[int, ...] = ()
    members: Mapping[str, frozenset[str]] = field(default_factory=dict[str, frozenset[str]])
    """The login roles that belong to each group that a pg_hba.conf rule names as `+group`."""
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
    """The names of the `ssl_*_file` settings whose file is missing or unreadable."""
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
    """A kind of file that a database may need on its host, such as a library or a locale."""

    LIBRARY = "library"
    LOCALE = "locale"
    TEXT_SEARCH = "text_search"
    TIME_ZONE = "time_zone"


@dataclass(frozen=True, slots=True)
class Trial:
    """What a server answered when it was asked to do something, or the error that it got."""

    answer: str = ""
    error: str = ""


@dataclass(frozen=True, slots=True)
class Description:
    """A node's settings, access rules, files and limits, for comparing it with another node."""

    settings: Mapping[str, Setting]
    """The settings by their names in lower case."""
    host_problem: str = ""
    """Why the node's host could not report its files and limits, or "" if it could.

    If it could not, the description contains only the running settings.
    """
    host_name: str = ""
    access: AccessRules | None = None
    user_maps: frozenset[tuple[str, str, str]] | None = None
    """The lines of pg_ident.conf: map, system user and role."""
    tls: TlsFiles | None = None
    tablespaces: Mapping[str, Tablespace] | None = None
    installed: Mapping[Resource, frozenset[str]] = field(
        default_factory=dict[Resource, frozenset[str]]
    )
    """The libraries, locales and text search files that are installed on the host, by kind.

    A kind that could not be listed has no entry.
    """
    in_use: frozenset[tuple[Resource, str]] = frozenset()
    """The libraries, locales and text search files that the server needs.

    They are those named in its settings, and those that its databases use.
    """
    trials: Mapping[str, Trial] = field(default_factory=dict[str, Trial])
    """The results of the trials by their keys, such as `library:llvmjit`."""
    uninspected_databases: int = 0
    """The number of databases that could not be searched for the files they use."""
    samples: Mapping[str, tuple[int, int]] = field(default_factory=dict[str, tuple[int, int]])
    """For each kind of object of which only some are tried, how many were, and how many exist."""
    timed_out: frozenset[str] = frozenset()
    """The names of the steps that did not finish."""
    limits: Mapping[str, str] | None = None
    """The resource limits of the postmaster and of its systemd unit."""

    def running(self, name: str) -> str:
        """Return the running value of a setting, or "" if it is not known."""
        setting = self.settings.get(name)
        return "" if setting is None else setting.running or ""


@dataclass(frozen=True, slots=True)
class Pair:
    """The descriptions of a primary and a standby that are to be compared.

    It also holds the nodes' addresses and the monitoring roles, which are expected to cause
    differences.
    """

    primary_name: str
    standby_name: str
    primary: Description
    standby: Description
    addresses: Mapping[str, frozenset[str]] = field(default_factory=dict[str, frozenset[str]])
    """The known IP addresses and host names of every node of the cluster, in lower case."""
    monitoring_roles: frozenset[str] = frozenset()

    def is_name_of(self, node: str, name: str) -> bool:
        """Return whether an IP address or a host name belongs to the given node.

        A host name matches with or without its domain.
        """
        own = {node.lower(), *self.addresses.get(node, ())}
        short = {known.partition(".")[0] for known in own if known[:1].isalpha()}
        return name.lower() in own or name.lower().partition(".")[0] in short

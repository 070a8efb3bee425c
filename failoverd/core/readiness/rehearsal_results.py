"""Define the results of rehearsals, in which a host tests failover steps but changes nothing."""

import enum
from collections.abc import Mapping
from dataclasses import dataclass

from failoverd.core.facts.values import NodeName, WallTime


class LoginPurpose(enum.StrEnum):
    """The kind of real connection that a test login simulates."""

    RECONNECT = "reconnect"
    """A standby reconnects to its current upstream with its unchanged `primary_conninfo`."""
    FOLLOW = "follow"
    """A standby connects to another node, changing only the host and port in `primary_conninfo`."""
    STREAM_AS_ROLE = "stream_as_role"
    """A node streams or takes a base backup as the role in the `replication` section."""
    REWIND = "rewind"
    """pg_rewind connects as the role that is configured in the `replication` section."""


class LoginOutcome(enum.StrEnum):
    OK = "ok"
    REFUSED = "refused"
    """The server or libpq rejected the credentials, the certificates or the options."""
    NO_RULE = "no_rule"
    """The server's pg_hba.conf does not admit the connection."""
    NO_PRIVILEGE = "no_privilege"
    """The role may not call the functions that pg_rewind needs."""
    UNREACHABLE = "unreachable"
    OTHER_CLUSTER = "other_cluster"
    BUSY = "busy"
    """The server was starting or stopping, or had no free connection or WAL sender."""


@dataclass(frozen=True, slots=True)
class LoginTrial:
    """The result of one login from a node's host to another server."""

    purpose: LoginPurpose
    server: NodeName | None
    """The node that the test login connected to, or None if that address is not a known node's."""
    outcome: LoginOutcome
    user: str = ""
    database: str = ""
    error: str = ""
    seen_from: str = ""
    """The client address that the server named when its pg_hba.conf rejected the test login."""
    has_stored_password: bool = False
    """Whether its password was in the connection string, or in the file that failoverd writes."""

    @property
    def failed(self) -> bool:
        return self.outcome not in (LoginOutcome.OK, LoginOutcome.BUSY)


@dataclass(frozen=True, slots=True)
class NodeCertificate:
    """A client certificate or CA file that a node uses for its replication logins."""

    file: str
    ends_at: WallTime


class WriteObstacle(enum.StrEnum):
    """Why postgresql.auto.conf cannot be replaced. The host program reports these values."""

    UNREADABLE = "unreadable"
    IMMUTABLE = "immutable"
    MOUNTED = "mounted"
    FAILED = "failed"


@dataclass(frozen=True, slots=True)
class RoleFacts:
    """The settings and files that decide how a server would start, replay WAL and be promoted."""

    next_settings: Mapping[str, str]
    """The recovery settings that the next start would use, as they are written in the files."""
    signal_files: tuple[str, ...] = ()
    """Those of standby.signal and recovery.signal that exist."""
    unusable_directories: tuple[str, ...] = ()
    """The subdirectories of the data directory that are missing or not writable."""
    volatile_directories: tuple[str, ...] = ()
    """The socket directories under /run that nothing is known to create at boot."""


@dataclass(frozen=True, slots=True)
class NodeRehearsal:
    """The results of testing the steps of a failover on one node's host, without changing it."""

    data_dir: str
    in_recovery: bool
    write_obstacle: WriteObstacle | None = None
    write_error: str = ""
    start_tried: bool = True
    """Whether the test of starting PostgreSQL with the node's current files gave a result."""
    start_problems: tuple[str, ...] = ()
    start_timeout: str = ""
    """The systemd unit's `TimeoutStartSec`, if it could interrupt a long crash recovery, or ""."""
    logins: tuple[LoginTrial, ...] | None = None
    """The results of the node's test logins to other servers, or None if they timed out."""
    certificates: tuple[NodeCertificate, ...] = ()
    timed_out: frozenset[str] = frozenset()
    """The names of the steps that did not finish."""
    stricter_tls: tuple[tuple[str, str], ...] = ()
    """The standby's own TLS options, if they demand more than the `replication` section does."""
    is_unverified: bool = False
    """Whether the standby accepts any upstream, although the `replication` role does not."""
    role: RoleFacts | None = None
    """This is None if the host program is from a release that does not report it."""
    archive_problem: str = ""
    """Why a standby's `archive_command` would fail after its promotion, if a reason is known."""
    restore_command_ends: int | None = None
    """The exit status of a primary's `restore_command` for a file that is not in the archive."""
    archive_timeline: int | None = None
    """The newest timeline in the archive, if it is later than this node's."""

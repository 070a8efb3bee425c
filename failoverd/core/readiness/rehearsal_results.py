"""Define the results of rehearsals, in which a host tries steps of a failover harmlessly."""

from __future__ import annotations

import enum
from dataclasses import dataclass

from failoverd.core.facts.cluster import NodeName


class LoginPurpose(enum.StrEnum):
    """The connection that a trial login stands for."""

    RECONNECT = "reconnect"
    """A standby connects to its current upstream again, with its primary_conninfo as it is."""
    FOLLOW = "follow"
    """A standby connects to another node, with only the host and port changed."""
    STREAM_AS_ROLE = "stream_as_role"
    """A node streams or takes a base backup as the role in the `replication` section."""
    REWIND = "rewind"
    """pg_rewind connects as that role."""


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
    """The server had no free connection or WAL sender, so the login proves nothing."""


@dataclass(frozen=True, slots=True)
class LoginTrial:
    """The result of one login from a node's host to another server."""

    purpose: LoginPurpose
    server: NodeName | None
    """The node that was logged in to. None for an upstream whose address is not a node's."""
    outcome: LoginOutcome
    user: str = ""
    database: str = ""
    error: str = ""
    seen_from: str = ""
    """The client's address as the server sees it, if its pg_hba.conf has no rule for it."""

    @property
    def failed(self) -> bool:
        return self.outcome not in (LoginOutcome.OK, LoginOutcome.BUSY)


class WriteObstacle(enum.StrEnum):
    """Why postgresql.auto.conf cannot be replaced. The host program reports these values."""

    UNREADABLE = "unreadable"
    IMMUTABLE = "immutable"
    MOUNTED = "mounted"
    FAILED = "failed"


@dataclass(frozen=True, slots=True)
class NodeRehearsal:
    """What one node's host found when it tried the steps of a failover."""

    data_dir: str
    in_recovery: bool
    write_obstacle: WriteObstacle | None = None
    write_error: str = ""
    start_tried: bool = True
    """Whether the trial run of the postmaster gave a result."""
    start_problems: tuple[str, ...] = ()
    start_timeout: str = ""
    """The systemd unit's time limit for a start, if it also applies to crash recovery."""
    logins: tuple[LoginTrial, ...] | None = None
    """None if the host did not report the logins in time."""

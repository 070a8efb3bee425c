"""List how each action of a failover is rehearsed, and which readiness checks report the result.

Every type of action (effect) needs a row. A test fails if one is missing.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from failoverd.core.state import effects


@dataclass(frozen=True, slots=True)
class Rehearsal:
    """How one failover action is tested in advance, and which readiness checks report on it."""

    how: str
    """A sentence for the documentation that says how this failover action is tested in advance."""
    checks: tuple[str, ...]
    """The names of the readiness checks that report the result."""


_STOP = Rehearsal(
    "The host finds the server's processes, and sudo is asked whether the unit may be stopped.",
    ("ssh_login", "sudo", "identity", "own_unit", "other_manager", "epoch_kept"),
)
_WRITE_SETTINGS = Rehearsal(
    "A copy of `postgresql.auto.conf` is rewritten, and the files are parsed as for a reload.",
    ("settings_writable", "allow_alter_system", "configuration", "local_sql", "epoch_kept"),
)
_START = Rehearsal(
    "A postmaster loads the server's configuration, libraries and TLS files, and exits.",
    ("server_start", "configuration", "sudo", "start_gate"),
)
_READ_WAL = Rehearsal(
    "`pg_waldump` is run to get its version, and the host's `head` is tried on a pipe.",
    ("server_tools", "host_utilities"),
)
_REDIRECT = Rehearsal(
    "Each redirect target is queried, and the path from it to every candidate is tried.",
    ("redirect", "redirect_to_node", "end_to_end"),
)
_DEAD_MAN = Rehearsal(
    "The switch is armed in normal operation, and logind is asked whether it would end it.",
    ("dead_man", "logind"),
)

REHEARSALS: Mapping[type[effects.Effect], Rehearsal] = {
    effects.Fence: Rehearsal(
        f"{_STOP.how} Fence agents are asked for the power state.", (*_STOP.checks, "fence_rungs")
    ),
    effects.Quarantine: _STOP,
    effects.Retire: _STOP,
    effects.KeepDown: Rehearsal(_STOP.how, (*_STOP.checks, "unit_restart")),
    effects.ReadSettings: _WRITE_SETTINGS,
    effects.Freeze: Rehearsal(
        f"{_WRITE_SETTINGS.how} `restore_command` is run for a file that no archive has.",
        (*_WRITE_SETTINGS.checks, "restore_command"),
    ),
    effects.Thaw: _WRITE_SETTINGS,
    effects.SetSynchronous: _WRITE_SETTINGS,
    effects.Salvage: _READ_WAL,
    effects.MeasureLoss: _READ_WAL,
    effects.MeasureDivergence: _READ_WAL,
    effects.Promote: Rehearsal(
        "A trial election is held, and the privilege to promote is looked up.",
        ("failover_possible", "privileges", "equal_settings", "long_readers"),
    ),
    effects.Confirm: Rehearsal(
        "The monitoring role logs in to every standby, and its synchronous standbys are counted.",
        ("sql", "synchronous"),
    ),
    effects.Redirect: _REDIRECT,
    effects.CloseTarget: _REDIRECT,
    effects.Repoint: Rehearsal(
        "Each standby logs in to the other nodes with its own `primary_conninfo`.",
        ("replication_login", "primary_conninfo", "settings_writable", "max_wal_senders"),
    ),
    effects.PreparePrimary: Rehearsal(
        "The server's owner logs in over the Unix socket, and the free slots are counted.",
        ("local_sql", "max_wal_senders", "privileges"),
    ),
    effects.Checkpoint: Rehearsal(
        "The server's owner logs in over the Unix socket, and unarchived WAL is counted.",
        ("local_sql", "archiver"),
    ),
    effects.Rejoin: Rehearsal(
        "Each node logs in to the others as the `replication` role, to stream and to rewind.",
        ("rejoin_login", "rewind", "server_tools", "readable_files", "disk_space", "server_start"),
    ),
    effects.Unguard: Rehearsal(
        "Files are created and removed in the data directory.", ("settings_writable", "identity")
    ),
    effects.Unfence: _START,
    effects.Restart: _START,
    effects.StopAndStart: _START,
    effects.SetGate: Rehearsal(
        "The gate's state is read, and its directory is tested for write access.",
        ("start_gate", "epoch_kept"),
    ),
    effects.ArmDeadMan: _DEAD_MAN,
    effects.DisarmDeadMan: _DEAD_MAN,
}

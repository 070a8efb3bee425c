"""List how each action of a failover is rehearsed, and which readiness checks report the result.

Every type of action (effect) needs a row. A test fails if one is missing.
"""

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
    "failoverd finds the server's processes on the host, and asks sudo whether it may stop the"
    " systemd unit.",
    ("ssh_login", "sudo", "identity", "own_unit", "other_manager", "epoch_kept"),
)
_WRITE_SETTINGS = Rehearsal(
    "failoverd rewrites a copy of `postgresql.auto.conf`, and has the configuration files parsed"
    " as they would be in a reload.",
    ("settings_writable", "allow_alter_system", "configuration", "local_sql", "epoch_kept"),
)
_START = Rehearsal(
    "A trial postmaster loads the server's configuration, libraries and TLS files, and exits.",
    ("server_start", "configuration", "sudo", "start_gate"),
)
_READ_WAL = Rehearsal(
    "failoverd runs `pg_waldump` to get its version, and tests that the host's `head` reads a pipe"
    " correctly.",
    ("server_tools", "host_utilities"),
)
_REDIRECT = Rehearsal(
    "failoverd queries each redirect target, such as HAProxy, and tests the route from it to every"
    " standby that could be promoted.",
    ("redirect", "redirect_to_node", "end_to_end"),
)
_DEAD_MAN = Rehearsal(
    "failoverd arms the dead-man switch in normal operation, and checks that logind would not kill"
    " the switch's process when failoverd's SSH session ends.",
    ("dead_man", "logind"),
)

REHEARSALS: Mapping[type[effects.Effect], Rehearsal] = {
    effects.Fence: Rehearsal(
        f"{_STOP.how} It also asks each fence agent for the power state.",
        (*_STOP.checks, "fence_rungs"),
    ),
    effects.Quarantine: _STOP,
    effects.Retire: _STOP,
    effects.KeepDown: Rehearsal(_STOP.how, (*_STOP.checks, "unit_restart")),
    effects.ReadSettings: _WRITE_SETTINGS,
    effects.Freeze: Rehearsal(
        f"{_WRITE_SETTINGS.how} It also runs `restore_command` for timelines and future WAL, to"
        " see how the command exits.",
        (*_WRITE_SETTINGS.checks, "restore_command"),
    ),
    effects.FreezeKeeper: Rehearsal(
        "The keeper verifies its files and reports its position once a second.", ("keeper",)
    ),
    effects.Thaw: _WRITE_SETTINGS,
    effects.SetSynchronous: _WRITE_SETTINGS,
    effects.MaintainSlots: _WRITE_SETTINGS,
    effects.RetainWal: _WRITE_SETTINGS,
    effects.Refresh: _WRITE_SETTINGS,
    effects.Salvage: _READ_WAL,
    effects.SalvageSlots: Rehearsal(
        "failoverd compares each standby's settings and libraries with what the slots need.",
        ("slot_survival", "local_sql"),
    ),
    effects.MeasureLoss: _READ_WAL,
    effects.MeasureDivergence: _READ_WAL,
    effects.Promote: Rehearsal(
        "failoverd works out which standby it would promote, and checks its privilege to call"
        " `pg_promote` and the files that a promotion needs.",
        ("failover_possible", "privileges", "equal_settings", "long_readers", "other_role"),
    ),
    effects.Confirm: Rehearsal(
        "The monitoring role logs in to every standby, and failoverd counts the synchronous"
        " standbys that each would have as the primary.",
        ("sql", "synchronous"),
    ),
    effects.Redirect: _REDIRECT,
    effects.CloseTarget: _REDIRECT,
    effects.Repoint: Rehearsal(
        "Each standby logs in to the other nodes with its own `primary_conninfo`.",
        ("replication_login", "primary_conninfo", "settings_writable", "max_wal_senders"),
    ),
    effects.PreparePrimary: Rehearsal(
        "The owner of the data directory logs in over the Unix socket, and failoverd counts the"
        " free replication slots.",
        ("local_sql", "max_wal_senders", "privileges"),
    ),
    effects.Checkpoint: Rehearsal(
        "The owner of the data directory logs in over the Unix socket, and failoverd counts the"
        " WAL files that are not archived yet.",
        ("local_sql", "archiver"),
    ),
    effects.Rejoin: Rehearsal(
        "Each node logs in to the others as the `replication` role, both for streaming and for"
        " `pg_rewind`.",
        ("rejoin_login", "rewind", "server_tools", "readable_files", "disk_space", "server_start"),
    ),
    effects.Unguard: Rehearsal(
        "failoverd creates and removes test files in the data directory.",
        ("settings_writable", "identity"),
    ),
    effects.Unfence: _START,
    effects.Restart: _START,
    effects.StopAndStart: _START,
    effects.SetGate: Rehearsal(
        "failoverd reads the state of the start gate, and tests that the gate's directory is"
        " writable.",
        ("start_gate", "epoch_kept"),
    ),
    effects.WriteRecord: Rehearsal(
        "failoverd tests that its state directory on each host is writable, and that the watcher"
        " runs.",
        ("start_gate", "epoch_kept"),
    ),
    effects.ArmDeadMan: _DEAD_MAN,
    effects.DisarmDeadMan: _DEAD_MAN,
}

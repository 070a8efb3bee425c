"""List the steps of the readiness probes that can time out, and what depends on each."""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Step:
    name: str
    """The name under which the host program reports a timeout."""
    activity: str
    checks: tuple[str, ...]
    """The checks that cannot pass without this step."""
    results: tuple[str, ...] = ()
    """The fields that it fills in, or the kinds of difference that it finds."""
    is_vital: bool = False
    """Whether the cluster is degraded without a recent result."""


_LOGINS = ("replication_login", "rejoin_login", "certificate")
_DIFFERENCES = ("breaking_differences", "risky_differences", "other_differences")

# Every check that takes the facts of a server or host also depends on these two.
SERVER = Step("server", "querying the server", ())
HOST = Step(
    "host", "probing the host", ("fence_rungs", "unreplicated_data", "archiver", "restore_command")
)

SIZE = Step("size", "measuring the databases", ("disk_space",), ("databases_bytes",))
KEEPER_LOGIN = Step("keeper_login", "the keeper's trial login", ("keeper",))
DATABASES = Step(
    "databases", "inspecting the databases", ("extensions", "unreplicated_data"),
    ("inventory", "missing_extensions", "inspected_databases", "database_count"),
)  # fmt: skip
GATE = Step("gate", "testing the start gate", ("start_gate",), ("start_gate",))
NEIGHBORS = Step(
    "neighbors", "inspecting the host's other programs", ("needrestart", "responder"),
    ("neighbors",),
)  # fmt: skip
OF_HOST = (
    GATE,
    NEIGHBORS,
    Step("tools", "running PostgreSQL's programs", ("server_tools",), ("tools", "tools_stamp"),
         is_vital=True),
    Step("disk", "reading the data directory", ("disk_space", "readable_files"),
         ("data_free_bytes", "wal_free_bytes", "unreadable", "full_directory",
          "directory_on_spares", "kept_directories"), is_vital=True),
    Step("local_sql", "a query over the Unix socket",
         ("local_sql", "configuration", "restore_command"),
         ("local_sql", "mistake", "mistake_at", "restore_command_ends"), is_vital=True),
    Step("unit", "asking systemd and sudo", ("unit_restart", "own_unit", "sudo"),
         ("unit_loaded", "restart", "shared_unit", "own_unit", "sudo", "sudo_error")),
    Step("logind", "asking logind", ("shared_memory", "logind"),
         ("loses_memory_of", "kills_processes_of")),
    Step("address", "listing the host's addresses", ("node_address",),
         ("address_secondary", "main_address")),
)  # fmt: skip

REHEARSAL = Step(
    "rehearsal", "the rehearsal",
    ("settings_writable", "server_start", "other_role", "archiver", "restore_command", *_LOGINS),
    is_vital=True,
)  # fmt: skip
LOGINS = Step("logins", "the trial logins", _LOGINS, ("logins", "certificates"), is_vital=True)
OF_REHEARSAL = (
    LOGINS,
    Step("archiving", "testing archive_command", ("archiver",), ("archive_problem",)),
    Step("start", "the trial start", ("server_start",),
         ("start_tried", "start_problems", "start_timeout")),
    Step("role", "testing the server's directories", ("other_role", "archiver"), ("role",)),
)  # fmt: skip

COMPARISON = Step("comparison", "the comparison with the primary", _DIFFERENCES, is_vital=True)
DATA = Step("data", "comparing the tables' files", ("breaking_differences",), ("data",))
OF_COMPARISON = (
    DATA,
    Step("objects", "testing what the databases use", _DIFFERENCES,
         ("library", "locale", "collation", "collation_versions", "text_search", "empty_files",
          "file", "host")),
    Step("host_names", "resolving host names", ("breaking_differences",), ("host",)),
    Step("limits", "reading the unit's limits", ("risky_differences",), ("limit",)),
)  # fmt: skip

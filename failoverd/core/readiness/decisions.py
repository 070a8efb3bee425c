"""Decide for each kind of warning whether it degrades the verdict. `concerns` has the rule."""

from failoverd.core.readiness.concerns import caution, hazard, polled

# Hosts.
LAST_KNOWN_ADDRESS = caution(
    "host_name", "The name does not resolve, but its last known address still works."
)
NO_SYSTEMCTL = caution(
    "sudo", "failoverd may not use systemctl, but can still kill the server's processes."
)
SECONDARY_ADDRESS = caution(
    "node_address", "The node's address is not its host's main one, but is not known to move."
)
SLOW_LOGIN = caution("login_shell", "A slow SSH login only delays a failover.")
CLOCK_SKEW = caution("clock", "The host's clock is off, but no decision depends on it.")
CERTIFICATE_EXPIRES = hazard("certificate", "The TLS certificate of {node} expires soon.")
REPLICATION_CERTIFICATE_EXPIRES = hazard(
    "certificate", "A TLS certificate that {node} needs for replication expires soon."
)
NO_REJOIN_TOOLS = hazard("server_tools", "{node} lacks the programs to rejoin.")
ON_SPARE_FILES = hazard("epoch_kept", "A disk of {node} is full.")
UNREADABLE_FILES = hazard("readable_files", "A base backup of {node} would fail.", as_primary=True)
LOW_WAL_SPACE = hazard("disk_space", "{node} has little room for WAL.")
NO_ROOM_FOR_COPY = caution(
    "disk_space",
    "There is no room for a new base backup, which is needed only if a node can neither be rewound"
    " nor catch up.",
)
UNIT_RESTARTS = caution("unit_restart", "A restart by systemd only delays a failover.")
OTHER_RELEASE = caution(
    "host_program", "The host program is from another release, but still works."
)
STALE_PROGRAM = hazard("host_program", "The host program on {node} has outdated settings.")
REMOVES_IPC = hazard("shared_memory", "A logout on {node} can stop PostgreSQL.")
SLOW_SYNC = caution(
    "host_utilities",
    "A `sync` that flushes every file system is slow only during heavy writes, or if a disk hangs.",
)

# Servers.
FALLS_BACK_TO_SSH = caution(
    "privileges", "The role lacks a privilege, so failoverd uses SSH instead, which is only slower."
)
PASSWORD_EXPIRES = hazard("privileges", "A password that the cluster needs expires soon.")
NO_REWIND = caution(
    "rewind", "An old primary could not be rewound, but a new base backup only takes longer."
)
FEW_WAL_SENDERS = hazard(
    "max_wal_senders", "{node} has too few WAL senders or slots.", as_primary=True
)
LOGIN_TRIGGER = caution(
    "settings", "A login event trigger delays failoverd only if it writes while commits hang."
)
UNTESTED_VERSION = caution(
    "settings", "The major version is newer than any on which failoverd was tested."
)
NO_HOT_STANDBY = hazard("hot_standby", "{node} would be unusable as a standby.")
NO_FSYNC = hazard("durability", "A crash of its host can corrupt {node}.")
UNFLUSHED_COMMITS = caution(
    "durability", "`synchronous_commit` is off, which is taken to be your choice."
)
RESTORE_COMMAND_ABORTS = hazard("restore_command", "restore_command can stop {node} as a standby.")
LATER_TIMELINE = hazard("restore_command", "A restore would follow the wrong timeline.")
ARCHIVE_ON_NODE = hazard("restore_command", "The archive would be lost with a node's host.")
SLOW_ARCHIVE = caution("restore_command", "The archive is slow, but a promotion can bypass it.")
NOT_ARCHIVING = hazard("archiver", "The primary's WAL is not being archived.")
COULD_NOT_ARCHIVE = hazard(
    "archiver", "{node} could not archive WAL as the primary.", as_primary=True
)
LONG_READER = caution("long_readers", "A long query only delays a promotion.")
WITHOUT_DAEMON = caution(
    "other_failoverd",
    "The checks ran without the daemon that monitors the node, so there is no verdict.",
)
HARMFUL_SETTING = hazard("settings", "A setting of {node} endangers replication or backups.")
AWKWARD_SETTING = caution(
    "settings",
    "The [table of settings](#settings-that-harm-a-failover) says which ones do not degrade it.",
)

# Replication.
REPLAY_PAUSED = polled("streaming", "Replay is paused.")
LAGGING = caution(
    "lag", "Lag comes and goes with the load, and a failover copies the missing WAL if it can."
)
LOSING_WAL = hazard("slots", "{node} is about to lose WAL that it needs.")
NO_WAL_KEPT = hazard("slots", "{node} may not catch up after a disconnect.")
COUNTS_TWICE = hazard("slots", "A commit that must reach several standbys may reach only {node}.")
SLOT_FILLS_DISK = hazard("slots", "An unused slot is filling the disk of {node}.")
IDLE_SLOT = caution(
    "slots", "An unused slot retains little WAL so far, or belongs to a node in maintenance."
)
AWAITS_UNUSED_SLOT = hazard(
    "logical_slots", "Logical replication from {node} would hang.", as_primary=True
)
REPLACED_SLOT_LIST = caution(
    "logical_slots",
    "The setting names an unused slot, but with `logical_slots: keep`, failoverd omits it.",
)
OTHER_NAME = caution(
    "primary_conninfo", "A standby without its node's name is still recognized by its address."
)
OTHER_NETWORK = caution(
    "primary_conninfo",
    "If a failover would change the network for replication, `replication_login` tests the new"
    " one.",
)
NO_CREDENTIALS = caution(
    "primary_conninfo", "Without a `replication` role, you have chosen to rejoin nodes by hand."
)
COMMITS_WOULD_HANG = hazard(
    "synchronous", "Commits would hang after a failover to {node}.", as_primary=True
)
COMMITS_HANG = polled("synchronous", "Commits hang.")

# Differences and data.
HIGHER_LIMIT = hazard(
    "equal_settings", "The primary could not follow {node} after a failover.", as_primary=True
)
OTHER_COLLATIONS = hazard(
    "collations", "Indexes may be wrong after a failover to {node}.", as_primary=True
)
HARMFUL_DIFFERENCE = hazard(
    "risky_differences", "A failover to {node} would break backups or indexes.", as_primary=True
)
RISKY_DIFFERENCE = caution("risky_differences", "Other differences are not known to do harm.")
UNREPLICATED = caution(
    "unreplicated_data",
    "Unlogged data is taken to be your choice, and planned work keeps it. The check `slot_survival`"
    " decides for logical slots.",
)
SLOT_WOULD_BE_LOST = hazard("slot_survival", "A failover would lose a logical slot.")
SLOT_PARTLY_KEPT = caution(
    "slot_survival",
    "The slot would not survive every fault, but at least one standby keeps it in a switchover"
    " or after a crash.",
)

# Rehearsals.
SETTINGS_UNWRITABLE = hazard("settings_writable", "{node} could not rejoin after a failover.")
WOULD_NOT_START = hazard("server_start", "{node} would not start again.")
START_TIMEOUT = caution(
    "server_start",
    "systemd would abort a long crash recovery, but a standby can take over instead.",
)
CANNOT_RECONNECT = hazard("replication_login", "{node} could not reconnect to the primary.")
CANNOT_FOLLOW = hazard("replication_login", "{node} could not follow a new primary.")
FOLLOWS_AS_ROLE = caution(
    "replication_login",
    "The standby's own login would fail on a new primary, but it can use the `replication` role"
    " instead.",
)
UNVERIFIED_UPSTREAM = hazard("replication_login", "{node} does not verify its upstream.")
CANNOT_REJOIN = hazard("rejoin_login", "{node} could not log in to rejoin.")
LESSER_REJOIN = caution(
    "rejoin_login", "A rejoin works, but with a base backup or less TLS verification."
)
BREAKS_AT_RESTART = hazard("other_role", "A restart or a change of roles would break {node}.")

# The cluster.
READ_ONLY_PRIMARY = polled("one_primary", "The primary is read-only.")
ONLY_NODE = polled("failover_possible", "There is no standby.")
CANNOT_FENCE_HOST = hazard(
    "fence_rungs", "{node} could not be fenced if its host were lost.", as_primary=True
)
SPARE_FENCING_METHOD = caution(
    "fence_rungs", "One method does not work, but another can fence a lost host."
)
NOT_ARMED = polled("dead_man", "The configured protection against a lost host has lapsed.")
UNKNOWN_CLIENT = caution(
    "unknown_walsenders",
    "failoverd would not point an unknown client at a new primary, but that client may find it"
    " by itself.",
)
JOURNAL_STILL_WORKS = caution(
    "state_dir", "The journal was damaged or has little room, but still works."
)
NOT_RELOADED = caution(
    "reload", "The file has changed, but the loaded configuration stays in force."
)
OWN_CERTIFICATE_EXPIRES = hazard(
    "own_certificates", "A TLS certificate that failoverd needs expires soon."
)
API_CERTIFICATE_EXPIRES = caution(
    "own_certificates", "The API's certificate expires soon, but no failover needs it."
)
ONLY_DAEMON = caution(
    "leadership", "No other daemon could take over, but PostgreSQL keeps running without one."
)
UNIT_DISABLED = caution("leadership", "The same holds if the daemon would not start at boot.")
COVERAGE_LAPSED = polled("not_covered", "The configured protection against a lost host has lapsed.")
CONFIRMED_BY_HAND = caution(
    "not_covered",
    "Without such protection, you have chosen to confirm by hand that a lost host is off.",
)
STALLS_BY_HAND = caution(
    "not_covered",
    "You have turned `max_commit_stall` off, so a primary that cannot commit waits for you.",
)
READ_ONLY_DATABASE = hazard("writable_databases", "A database is set read-only.")
BYPASSES_SYNC = hazard("synchronous_commit", "Some commits bypass synchronous replication.")
ACCEPTED_BYPASS = caution(
    "synchronous_commit", "The role or database is listed in `accept_differences`."
)
KEEPER_ON_NODE = hazard("keeper", "The keeper would be lost with a node's host.")
ALL_ON_ONE_HOST = caution(
    "keeper", "Running the keeper and every node on one host is taken to be your choice."
)
KEEPER_UNUSABLE = hazard("keeper", "The keeper could not acknowledge every primary's commits.")
KEEPER_DOWN = polled("keeper", "The keeper is stopped or full, or has set WAL aside.")
KEEPER_LIMITED = caution(
    "keeper",
    "The keeper's free space and speed vary with the load. If it stops with the daemon, a"
    " standby acknowledges commits meanwhile.",
)
UNCERTAIN_ROUTE = caution("end_to_end", "The route is in doubt, but is not known to be wrong.")
UNCERTAIN_REDIRECT = caution(
    "redirect_to_node", "The redirect is in doubt, but is not known to fail."
)
UNTESTED_APPLICATION = caution(
    "application_login",
    "The login cannot be tested from failoverd's host, so it is not known to fail.",
)
NO_GATE = caution(
    "start_gate",
    "A gate from an older release still holds back a replaced primary. A start script of your own"
    " cannot be tested, and a missing gate only warns if you have accepted that.",
)
GATE_INCOMPLETE = polled("start_gate", "A part of an installed gate has gone missing.")
TUNNEL_STOPS_FIRST = caution(
    "start_gate",
    "A shutdown would stop a VPN tunnel too early, but the cluster may not use that tunnel.",
)
NO_SHUTDOWN_UNIT = caution(
    "start_gate",
    "Without the unit that announces a shutdown, a reboot is handled like a lost host.",
)
KILLS_AT_LOGOUT = caution(
    "logind",
    "The switch could not be armed on this node, which `dead_man` reports once the node is the"
    " primary.",
)
MISREPORTING_AGENT = caution(
    "fence_agent", "The agent is wrong only in rare cases, such as a suspended virtual machine."
)
SITE_NOT_SURVIVED = caution(
    "sites",
    "Losing a site would stop the writes, but the placement in sites is taken to be your choice.",
)

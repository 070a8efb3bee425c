"""Define the inputs and the result type of the readiness checks.

Data that could not be collected is missing, and the result of its probe (`Look`) gives the reason.
Missing data never counts as a pass.
"""

import enum
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace

from failoverd.core.diagnosis.memory import Memory
from failoverd.core.facts.addresses import MissingName
from failoverd.core.facts.cluster import NOT_TRIED, ClusterView, Look
from failoverd.core.facts.keeper import KeeperReport
from failoverd.core.facts.unreplicated import Inventory
from failoverd.core.facts.values import NodeName, TargetName, WallTime
from failoverd.core.leadership import LeadershipStatus
from failoverd.core.policy import Policy
from failoverd.core.readiness.comparison.difference import Comparison
from failoverd.core.readiness.concerns import Concern, Weight
from failoverd.core.readiness.end_to_end import EndToEndFindings
from failoverd.core.readiness.fixes import Fix
from failoverd.core.readiness.maintained_setting import MaintainedSetting
from failoverd.core.readiness.neighbors import NO_NEIGHBORS, Neighbors, ResponderReply
from failoverd.core.readiness.recovery_time import FailoverTiming, Objective
from failoverd.core.readiness.rehearsal_results import NodeRehearsal
from failoverd.core.readiness.steps import Step
from failoverd.core.reconcile.site_coverage import SiteLoss
from failoverd.core.state.jobs import TargetReport
from failoverd.text import visible


class Verdict(enum.StrEnum):
    PASS = "pass"  # noqa: S105 - not a password
    WARN = "warn"
    """A failover would succeed now, but something else, such as the later rejoin, could fail."""
    FAIL = "fail"
    """A failover would fail, or would not keep its guarantees."""
    UNKNOWN = "unknown"
    """The check could not run. Another check reports why."""


@dataclass(frozen=True, slots=True)
class Check:
    """The result of one readiness check."""

    verdict: Verdict
    sentence: str
    fixes: tuple[Fix, ...] = ()
    """The commands that fix the problem. All of them are needed, in this order."""
    name: str = ""
    node: str = ""
    """The node that was checked. Empty for a cluster-wide check."""
    is_note: bool = False
    """Whether `failoverd check` prints this result's message even though the check has passed."""
    endangers_cluster: bool = False
    """Whether a standby's failure would also do harm if another standby took over."""
    is_problem: bool = False
    """Whether the cluster's verdict counts this result although it is not a failure."""
    is_overdue: bool = False
    """Whether it counts only because timeouts have left it without a recent result."""
    timed_out: str = ""
    """The activity whose timeout is all that this warning reports."""
    is_downgraded: bool = False
    """Whether it would be a failure if no other standby could take over."""
    concern: Concern | None = None
    """The kind of warning, which decides whether it degrades the verdict."""

    @property
    def fix(self) -> str:
        """Format the fixes for pasting, one per line."""
        return "\n".join(map(str, self.fixes))

    @property
    def failed(self) -> bool:
        return self.verdict is Verdict.FAIL

    @property
    def in_verdict(self) -> bool:
        return self.failed or (self.is_problem and self.verdict is not Verdict.PASS)

    @property
    def hazard(self) -> str:
        """Return the verdict's sentence for a warning that degrades it, or else ""."""
        return self.concern.text.format(node=self.node) if self.concern and self.in_verdict else ""

    @property
    def severity(self) -> tuple[bool, ...]:
        """Return a key by which a worse result is greater."""
        return self.failed, self.in_verdict, self.verdict is Verdict.WARN


def passes(sentence: str) -> Check:
    return Check(Verdict.PASS, sentence)


def warns(concern: Concern, sentence: str, *fixes: Fix) -> Check:
    is_hazard = concern.weight is Weight.HAZARD
    return Check(Verdict.WARN, sentence, fixes, is_problem=is_hazard, concern=concern)


def fails(sentence: str, *fixes: Fix) -> Check:
    return Check(Verdict.FAIL, sentence, fixes)


def not_known(sentence: str) -> Check:
    """Return the result of a check that could not run."""
    return Check(Verdict.UNKNOWN, sentence)


def unfinished(sentence: str) -> Check:
    """Return the result of a check whose probe failed. The verdict waits for the next one."""
    return Check(Verdict.UNKNOWN, sentence, is_problem=True)


def combined(problems: Sequence[Check]) -> Check | None:
    """Return one result that names all of a check's problems, and counts as the worst of them."""
    if not problems:
        return None
    return replace(
        max(problems, key=lambda problem: problem.severity),
        sentence=visible("; ".join(problem.sentence for problem in problems)),
        fixes=tuple(dict.fromkeys(fix for problem in problems for fix in problem.fixes)),
    )


@dataclass(frozen=True, slots=True)
class Reader:
    """The session with the oldest snapshot on a standby."""

    pid: int
    user: str
    application: str
    seconds: float
    superuser: bool = False


@dataclass(frozen=True, slots=True)
class ServerReadiness:
    """A server's settings and our role's privileges, beyond what the regular poll collects."""

    version: int
    settings: Mapping[str, str] = field(default_factory=dict[str, str])
    """Values from `current_setting`, by name. Excludes primary_conninfo and restore_command."""
    privileges: frozenset[str] = frozenset()
    """The required privileges, such as `pg_monitor`, that the monitoring role has."""
    role: str = ""
    started_us: int = 0
    """The start time in microseconds since 1970, which is precise enough to identify a server."""
    reader: Reader | None = None
    other_daemons: tuple[str, ...] = ()
    """The addresses from which other failoverd daemons monitor this server."""
    server_address: str = ""
    """The address at which the server received our connection. Empty for a Unix socket."""
    server_port: int = 0
    databases_bytes: int | None = None
    """The total size of all databases. Collected only from a primary."""
    own_name: str = ""
    """The `application_name` in the server's primary_conninfo."""
    restore_command: str = field(default="", repr=False)
    archiving_fails: str = ""
    """The WAL file that last failed to archive, if nothing has been archived since."""
    has_login_trigger: bool = False
    """Whether an event trigger runs at each login to the database that failoverd uses."""
    held_transactions: Mapping[str, int] = field(default_factory=dict[str, int])
    """The age of the `xmin` of each inactive replication slot that has one."""
    certificate_ends_at: WallTime | None = None
    """When the server's certificate expires, if TLS is used."""
    password_ends: Mapping[str, WallTime] = field(default_factory=dict[str, WallTime])
    """The `VALID UNTIL` of our own role and of each replication role, if they have one."""


@dataclass(frozen=True, slots=True)
class GateStatus:
    """The state of a server's start gate, the script that can keep a primary from starting.

    The defaults apply if the program on the host does not support start gates.
    """

    state: str = ""
    """The state of the start gate: `open`, `closed`, or `none` if it is not installed."""
    is_attached: bool = False
    """Whether the unit or script that starts the server runs the gate."""
    problem: str = ""
    """Why the server's unit or start script does not run the start gate, or "" if it does."""
    lacks_watcher: bool = False
    """Whether systemd starts the server, but does not run the watcher's unit."""
    lacks_shutdown_unit: bool = False
    """Whether systemd starts the server, but would not announce a shutdown of the host."""
    unordered_tunnels: tuple[str, ...] = ()
    """The units of VPN tunnels that a shutdown would stop before its switchover."""
    unknown_tunnels: tuple[str, ...] = ()
    """The tunnel interfaces that carry SSH or replication, and belong to no known unit."""
    shutdown_unit: str = ""
    """The unit that announces a shutdown. It is reported only with `unknown_tunnels`."""
    is_from_other_release: bool = False
    """Whether the script that the unit or the watcher runs is known to be another release's."""


@dataclass(frozen=True, slots=True)
class HostReadiness:
    """A database host's programs, disk space and permissions."""

    user: str
    owns_data: bool
    """Whether the host program runs as the owner of the data directory or as root."""
    major: int
    """The major version in the data directory's PG_VERSION."""
    tools: Mapping[str, str] | None = None
    """The version string of each program, by name. Empty if the program is missing."""
    tools_stamp: str = ""
    """A value that changes whenever the host's PostgreSQL programs or libraries change.

    As long as it stays the same, the programs need not be run again to get their versions.
    """
    data_free_bytes: int | None = None
    wal_free_bytes: int | None = None
    kept_directories: tuple[str, ...] = ()
    """The old data and diverged WAL that rejoins and rebuilds have kept on those disks."""
    local_sql: str = ""
    """Why the data directory's owner could not connect over the Unix socket, or "" if it could."""
    epoch_kept: str = ""
    """Why failoverd cannot write to its state directory on the host, or "" if it can."""
    full_directory: str = ""
    """The state or data directory, if its disk is full and it has too few spare files."""
    directory_on_spares: str = ""
    """The state or data directory, if its disk is full but it has enough spare files."""
    mistake: str = ""
    """The configuration error that makes the server ignore reloads. Empty if there is none."""
    mistake_at: str = ""
    """The location of the error in the server's configuration files, as FILE:LINE."""
    unarchived: int = 0
    """The number of WAL files waiting to be archived."""
    missing_extensions: tuple[str, ...] = ()
    """The extensions in use whose files this host lacks, as DATABASE.EXTENSION."""
    inspected_databases: int = 0
    database_count: int | None = None
    """The number of databases, or None if the host did not report it."""
    inventory: Inventory | None = None
    """The primary's unreplicated objects, such as unlogged tables.

    It is None on a standby, or if the host did not report them.
    """
    unreadable: tuple[str, ...] = ()
    """Files in the data directory that its owner cannot read."""
    restore_command_ends: int | None = None
    """The exit status of a standby's restore_command for a file that is not in the archive."""
    archive_timeline: int | None = None
    """The newest timeline in the archive, if it is later than this node's."""
    is_archiver_late: bool = False
    """Whether a WAL file has been waiting to be archived for minutes."""
    unit: str = ""
    """The systemd unit that runs the server, if any."""
    unit_loaded: bool = True
    restart: str = ""
    """The unit's `Restart=` setting."""
    shared_unit: str = ""
    """The configured systemd unit if it also runs other PostgreSQL servers, or else ""."""
    own_unit: str = ""
    """The systemd unit that runs only this server, suggested if the configured one runs several."""
    sudo_error: str = ""
    """What sudo printed when it refused to stop the unit."""
    loses_memory_of: str = ""
    """The name of the server's OS user if systemd removes its shared memory at logout, or ""."""
    kills_processes_of: str = ""
    """The name of the SSH user if logind kills that user's processes at logout, or ""."""
    in_container: bool = False
    """Whether the server runs in another PID namespace than failoverd's SSH session."""
    head_reads_ahead: bool = False
    """Whether the host's `head -c` reads too much from a pipe, with no other tool to replace it.

    Copying WAL to such a host can fail.
    """
    broken_utilities: tuple[str, ...] = ()
    """The utilities that did not behave as required when they were tried, such as `flock`."""
    syncs_everything: bool = False
    """Whether the host's `sync FILE` flushes every file system instead of only that file."""
    start_gate: GateStatus | None = None
    """The state of the start gate, or None if the host did not report it."""
    sudo: bool | None = None
    """Whether sudo lets failoverd stop the server's systemd unit, or None if sudo is not needed."""
    main_address: str = ""
    """The first address of the node's subnet on its host, if the node's own is a secondary one."""
    address_secondary: bool = False
    """Whether the node's address is a secondary address of its interface, like a virtual IP."""
    neighbors: Neighbors = NO_NEIGHBORS
    program_outdated: bool = False
    """Whether the installed host program is from another release."""
    stale_settings: tuple[str, ...] = ()
    """The arguments for which that program uses its installed value, not the configured one."""
    login_s: float = 0.0
    """The seconds that the network and the login shell add to each SSH command on this host."""
    clock_ahead_s: float = 0.0
    """How far the host's clock is ahead of ours. Negative if it is behind."""
    timed_out: frozenset[str] = frozenset()
    """The names of the steps that did not finish."""


@dataclass(frozen=True, slots=True)
class OwnCertificate:
    file: str
    ends_at: WallTime
    is_needed: bool
    """Whether failoverd needs this certificate in order to act on the cluster.

    If not, its expiry affects only clients of the HTTP API.
    """


@dataclass(frozen=True, slots=True)
class DaemonHostReadiness:
    """Facts about the host that runs the daemon."""

    in_daemon: bool = True
    """False if `failoverd check` runs the checks itself, without a daemon."""
    state_dir: str = ""
    state_dir_fault: str = ""
    """Why the state directory is not writable. Empty if it is."""
    state_free_bytes: int | None = None
    damaged_journal: str = ""
    """The path of a damaged journal that was set aside. Empty if there is none."""
    certificates: tuple[OwnCertificate, ...] = ()
    """The certificates that we present to peers or use to verify them."""
    is_unit_disabled: bool = False
    """Whether the daemon runs in a systemd unit that would not start at boot."""
    not_in_force: str = ""
    """Describes changes to the configuration file that the running daemon has not loaded."""
    reload: str = "failoverd reload"
    """The command that makes the running daemon load the changed configuration file."""
    removed_settings: tuple[MaintainedSetting, ...] = ()
    """The settings that the daemon has maintained, and that its configuration now lacks."""
    setup_roles: frozenset[str] = frozenset()
    """The roles whose access `failoverd setup` maintains. There are none after a manual setup."""
    has_templated_rules: bool = False
    """Whether a template owns pg_hba.conf."""


@dataclass(frozen=True, slots=True)
class Login:
    """The user and key with which failoverd logs in to a database host."""

    user: str
    public_key: str = ""
    """The key in authorized_keys format. Empty if it could not be read."""


@dataclass(frozen=True, slots=True)
class RungTrial:
    """The result of testing a fencing method without fencing anything.

    `works` is None if the method cannot be tested.
    """

    rung: str
    works: bool | None
    sentence: str


@dataclass(slots=True)
class Findings:
    """The input of the readiness checks, collected from each node and from failoverd's host."""

    server_looks: dict[NodeName, Look] = field(default_factory=dict[NodeName, Look])
    servers: dict[NodeName, ServerReadiness] = field(
        default_factory=dict[NodeName, ServerReadiness]
    )
    host_looks: dict[NodeName, Look] = field(default_factory=dict[NodeName, Look])
    hosts: dict[NodeName, HostReadiness] = field(default_factory=dict[NodeName, HostReadiness])
    rungs: dict[NodeName, tuple[RungTrial, ...]] = field(
        default_factory=dict[NodeName, tuple[RungTrial, ...]]
    )
    rehearsals: dict[NodeName, NodeRehearsal] = field(default_factory=dict[NodeName, NodeRehearsal])
    logins: dict[NodeName, Login] = field(default_factory=dict[NodeName, Login])
    """The login for each node that is reached over SSH."""
    run_by: dict[NodeName, Mapping[str, str]] = field(
        default_factory=dict[NodeName, Mapping[str, str]]
    )
    """Each node's arguments for failoverd's host program, such as how to start the server."""
    comparisons: dict[NodeName, Comparison] = field(default_factory=dict[NodeName, Comparison])
    """How each standby differed from the primary when they were last compared."""
    keeper_logins: dict[NodeName, str] = field(default_factory=dict[NodeName, str])
    """Why each node refused a trial of the keeper's login, or "" if it accepted it."""
    missing_names: dict[NodeName, MissingName] = field(default_factory=dict[NodeName, MissingName])
    responder_replies: dict[NodeName, ResponderReply] = field(
        default_factory=dict[NodeName, ResponderReply]
    )
    own: DaemonHostReadiness = field(default_factory=DaemonHostReadiness)


@dataclass(frozen=True, slots=True)
class Survey:
    at: WallTime
    view: ClusterView
    memory: Memory
    policy: Policy
    found: Findings = field(default_factory=Findings)
    targets: Mapping[TargetName, TargetReport] = field(
        default_factory=dict[TargetName, TargetReport]
    )
    end_to_end: EndToEndFindings = field(default_factory=EndToEndFindings)
    dead_man: str | None = None
    """Why the dead-man switch is not armed, or "" if it is.

    It is None if no dead-man switch is configured, or if there is no daemon to arm it.
    """
    dead_man_loss_bytes: int = 0
    """The bytes of WAL that could be lost if the dead-man switch had to stop the primary.

    The switch is armed only if `max_data_loss` allows this much.
    """
    dead_man_pending: bool = False
    """Whether the dead-man switch is not armed yet, but will be within seconds."""
    site_losses: tuple[SiteLoss, ...] = ()
    host_loss_gap: str = ""
    """Why failoverd could not fail over if the primary's host were lost, or "" if it could.

    This is set only if a crash of the primary alone would be handled.
    """
    keeper: KeeperReport | None = None
    keeper_fix: str = ""
    """What makes the keeper stream again, if it does not."""
    given_up_wal: frozenset[str] = frozenset()
    """The keeper's set-aside directories from a restore or an upgrade that an operator chose."""
    release_commits: str = ""
    """The command that allows asynchronous commits despite `synchronous: strict`."""
    fenced: frozenset[NodeName] = frozenset()
    """The nodes that failoverd has fenced and keeps stopped. They must not be started manually."""
    failed_rejoins: Mapping[NodeName, str] = field(default_factory=dict[NodeName, str])
    """The nodes that keep failing to rejoin, each with the last error."""
    retried: frozenset[NodeName] = frozenset()
    """The nodes that are left out, and that failoverd will try to rejoin by itself."""
    is_held: bool = False
    """Whether an operator is restoring or upgrading the primary."""
    preserved: frozenset[NodeName] = frozenset()
    """The standbys that keep their data until an operator has finished a restore or an upgrade."""
    rejoining: frozenset[NodeName] = frozenset()
    rebuilding: frozenset[NodeName] = frozenset()
    failed_rebuilds: Mapping[NodeName, str] = field(default_factory=dict[NodeName, str])
    """The nodes that are out of the cluster because their copy has failed, each with the error."""
    refused_commands: frozenset[str] = frozenset()
    """The command lines for a node that the daemon would refuse now, or that need a lost host."""
    to_do: str = ""
    """The action that `failoverd status` asks for while a failover is blocked, if any."""
    by_hand: str = ""
    """The manual failover command, if the primary has failed and no automatic one will start."""
    obstacles: tuple[str, ...] = ()
    """The reasons why a failover would not start now, or would not succeed."""
    commands: tuple[str, ...] = ()
    """Commands with which an operator can remove what currently prevents a failover."""
    is_paused: bool = False
    shared: LeadershipStatus | None = None
    """The leadership status, or None if this daemon runs alone as far as it knows."""
    means: FailoverTiming = field(default_factory=FailoverTiming)
    objectives: tuple[Objective, ...] = ()
    accepted_differences: tuple[str, ...] = ()
    """The setting `accept_differences`: patterns for node differences that checks should ignore."""
    raised: frozenset[tuple[Concern, str]] = frozenset()
    """The previous run's warnings with their nodes, for thresholds that need hysteresis."""
    awaiting_upgrade: frozenset[NodeName] = frozenset()
    """The nodes on which `setup` has yet to finish a major upgrade."""
    to_add_again: frozenset[NodeName] = frozenset()
    """The nodes whose major upgrade was abandoned."""
    held_back: frozenset[NodeName] = frozenset()
    """The nodes that are not rejoined, because they may have the only copy of some data."""
    silent: frozenset[NodeName] = frozenset()
    """The standbys that receive no WAL, although their WAL receiver may report that it streams."""
    timeouts: Mapping[tuple[NodeName, Step], float | None] = field(
        default_factory=dict[tuple[NodeName, Step], float | None]
    )
    """The steps that have timed out, each with the age in seconds of its kept result, if any."""

    def server_look(self, node: NodeName) -> Look:
        return self.found.server_looks.get(node, NOT_TRIED)

    def host_look(self, node: NodeName) -> Look:
        return self.found.host_looks.get(node, NOT_TRIED)

    def has_firewalld(self, node: NodeName) -> bool:
        host = self.found.hosts.get(node)
        return host is not None and host.neighbors.has_firewalld

    @property
    def primary(self) -> NodeName | None:
        return self.memory.primary

    @property
    def standbys(self) -> tuple[NodeName, ...]:
        """Return all configured nodes except the primary, whether or not they respond."""
        return tuple(name for name in sorted(self.policy.nodes) if name != self.primary)


# Row types of the table of checks. A check is named after its `judge` function, whose docstring
# states when it passes. A judge returns None if the check does not apply.
@dataclass(frozen=True, slots=True)
class OfNode:
    judge: Callable[[Survey, NodeName], Check | None]

    def judged(self, survey: Survey, node: NodeName) -> Check | None:
        return self.judge(survey, node)


@dataclass(frozen=True, slots=True)
class OfServer:
    """A readiness check that runs for each server. Its result is unknown if SQL is unavailable."""

    judge: Callable[[Survey, NodeName, ServerReadiness], Check | None]

    def judged(self, survey: Survey, node: NodeName) -> Check | None:
        server = survey.found.servers.get(node)
        if server is None:
            return not_known("PostgreSQL did not respond")
        return self.judge(survey, node, server)


@dataclass(frozen=True, slots=True)
class OfHost:
    """A readiness check that runs for each host.

    Its result is unknown if the host does not respond.
    """

    judge: Callable[[Survey, NodeName, HostReadiness], Check | None]

    def judged(self, survey: Survey, node: NodeName) -> Check | None:
        host = survey.found.hosts.get(node)
        if host is None:
            return not_known("the node's host did not respond over SSH")
        return self.judge(survey, node, host)


@dataclass(frozen=True, slots=True)
class OfCluster:
    judge: Callable[[Survey], Check | None]


Row = OfNode | OfServer | OfHost | OfCluster

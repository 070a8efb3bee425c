"""Pydantic models that define every key of the configuration file.

The docstring under each key is published in the configuration reference and the JSON Schema.
"""

from pathlib import Path
from typing import Annotated, Any, ClassVar, Literal, Self

from pydantic import (
    AfterValidator,
    Field,
    SerializerFunctionWrapHandler,
    field_validator,
    model_serializer,
    model_validator,
)

from failoverd.config.connection_string import ConnectionStringError, parse_connection_string
from failoverd.config.daemon_section import Daemon
from failoverd.config.redirect_section import Target
from failoverd.config.section import NODE_OVERRIDE, OneOf, Secret, Section, Ssh
from failoverd.config.values import (
    AbsolutePath,
    AuthorityPath,
    DebianCluster,
    Duration,
    Host,
    Line,
    MaybePath,
    Name,
    NameOfNode,
    OptionName,
    Options,
    Port,
    Prefix,
    Priority,
    Size,
    Span,
    Unit,
    Words,
    WrongValueError,
    at_least,
    copy_rate,
    duration,
    matching,
    size,
)
from failoverd.core.facts.dead_man import (
    FIRES_WITHIN_S,
    FROZEN_WITHIN_S,
    LONGEST_TTL_S,
    SHORTEST_TTL_S,
)
from failoverd.core.facts.reserved_names import REPLICATION_ROLE
from failoverd.core.policy import Choice, CooldownMode, Mode, OnCrash, OnSplitBrain, RejoinChoice

Manager = Literal["patroni", "repmgrd", "pg_autoctl", "pacemakerd", "stolon-keeper"]


class Postgres(Section):
    """How PostgreSQL is installed.

    If you omit `bin_dir` or `data_dir`, failoverd detects from the running server whichever of the
    paths, the port and the service you have omitted.
    """

    port: Port = 5432
    """Port on which PostgreSQL listens."""
    bin_dir: AbsolutePath | None = None
    """Directory with the PostgreSQL binaries, such as pg_ctl."""
    data_dir: AbsolutePath | None = None
    """The data directory."""
    service: Unit = ""
    """The systemd unit that runs the server. If empty, pg_ctl and signals are used."""
    debian_cluster: DebianCluster = ""
    """On Debian, the version and name from pg_lsclusters, such as 15/main.

    The unit then defaults to postgresql@15-main, unless `service` is set.
    """
    start_command: Words = ()
    """Command that starts the server on its host, replacing the unit or pg_ctl."""
    stop_command: Words = ()
    """Command that stops the server cleanly. Remaining processes are stopped with signals."""
    command_timeout: Span = duration("10s")
    """Timeout for `start_command` and for `stop_command`."""
    become: Prefix = ()
    """Command prefix for switching to the owner of the data directory.

    Set it, for example to `sudo -n -u postgres`, if the SSH user is not the owner.
    """
    superuser: Line = "postgres"
    """Superuser role that the data directory's owner uses over the Unix socket."""
    socket_dir: AbsolutePath = Path("/var/run/postgresql")
    """Directory of PostgreSQL's Unix socket."""
    server_log: MaybePath = ""
    """Server log file, quoted in reports. If empty, it is detected."""
    unrelated_managers: list[Manager] = []
    """Failover managers that run on the host but do not manage this server.

    Allowed values are patroni, repmgrd, pg_autoctl, pacemakerd and stolon-keeper.
    """
    host_state_dir: MaybePath = ""
    """Directory on the database host for failoverd's state, such as that of the start gate.

    If empty, it is ~/.failoverd of the user that runs failoverd's commands there. Set it if that
    user does not own the data directory, because the start gate looks in the owner's home.
    """


SslMode = Literal["channel-binding", "disable", "prefer", "require", "verify-ca", "verify-full"]


class Sql(Section):
    """The monitoring role. `failoverd grants` prints the SQL that creates it."""

    user: Line = "failoverd"
    """Name of the monitoring role."""
    password_file: AbsolutePath | None = None
    """File that contains only the password. Defaults to /etc/failoverd/password if it exists."""
    password: Secret | None = None
    """Source of the password, as an alternative to `password_file`."""
    database: Line = "postgres"
    """The database to connect to."""
    sslmode: SslMode = "channel-binding"
    """`channel-binding`, or one of libpq's modes (docs/security.md#connections-to-postgresql).

    After an upgrade from 0.5.0, the default acts as `prefer` until `failoverd setup` has run.
    """
    sslrootcert: AbsolutePath | None = None
    """CA certificates for `verify-ca` and `verify-full`.

    If set, `require` also verifies the server's certificate, as `verify-ca` does.
    """
    sslcert: AbsolutePath | None = None
    """Client certificate of the monitoring role. It makes `prefer` and the default `require`."""
    sslkey: AbsolutePath | None = None
    """Private key of `sslcert`, without a passphrase. Only its owner may have access to it."""


class Detection(Section):
    """How failoverd detects that the primary has failed."""

    interval: Span = duration("1s")
    """Polling interval, measured from the start of one round of probes to the next."""
    fresh_interval: Span = duration("10s")
    """How often a new connection is tested in addition to the persistent session.

    A standby is tested at most as often as its host is probed over SSH. While a failure is
    suspected, every round of probes tests a new connection (docs/detection.md#probes).
    """
    timeout: Span = duration("1s")
    """Timeout for each probe."""
    failures: Annotated[int, Field(ge=2, le=1000)] = 3
    """Consecutive failed rounds before a failover, unless the primary is proven to be dead."""
    write_check: bool = True
    """Test writes by committing a WAL message on the primary.

    The test runs periodically and whenever a failure is suspected.
    """
    write_check_interval: Span = duration("10s")
    """Interval between periodic write checks. They write nothing while the primary is idle."""
    fast_path: bool = True
    """Fail over once two rounds prove the primary dead, without waiting for `failures` rounds."""
    busy_limit: Duration = duration("60s")
    """How long a running primary may accept no new session before the verdict says "Needs you".

    That sends a notification and logs an error, but starts no failover. `FailoverdPrimarySuspect`
    does not depend on it.
    """
    recovery_limit: Duration = duration("5min")
    """How long the primary may spend in crash recovery or a shutdown before it counts as failed."""
    half_hung_after: Duration = duration("30s")
    """How long new connections must hang before `failover.on_half_hung` applies."""


class Failover(Section):
    """When to fail over, and how much data loss is acceptable."""

    mode: Annotated[Mode, Field(strict=False)] = Mode.AUTOMATIC
    """`automatic` fails over, `manual` alerts and waits for you, `observe` only reports."""
    max_data_loss: Size = size("16MB")
    """Maximum amount of WAL that a failover may lose. 0 allows no loss.

    See also `max_unseen_writes`, and the exceptions (docs/guarantees.md).
    """
    cooldown: Duration = duration("10min")
    """Minimum time after a failover before another automatic one."""
    max_per_day: Annotated[int, Field(ge=1)] = 3
    """Maximum number of automatic failovers in 24 hours."""
    cooldown_mode: Annotated[CooldownMode, Field(strict=False)] = CooldownMode.PREFER_RESTART
    """What `cooldown` and `max_per_day` do when the primary cannot be restarted.

    `strict` waits for an operator. `prefer_restart` fails over anyway (docs/restarts.md).
    """
    max_unseen_writes: Duration | None = None
    """Longest period of writes that may be lost if the primary keeps running while unreachable.

    If it is set, `max_data_loss` limits only the replication lag at the last contact. Otherwise
    those writes are estimated from the peak WAL rate and count against `max_data_loss`.
    """
    max_commit_stall: Annotated[Duration, at_least(10, "is too short", "10s")] | None = duration(
        "20s"
    )
    """How long applications may be unable to commit, for any cause, before a standby takes over.

    `null` turns this off. So does writing `wait` for `on_half_hung` or `on_unwritable`, unless this
    key is written too (docs/detection.md).
    """
    restart: bool = True
    """Restart crashed servers where that cannot create a second primary (docs/restarts.md)."""
    restart_without_standbys: bool | None = None
    """Restart a crashed primary while a standby is unreachable, in some cases (docs/restarts.md).

    By default, that is done only if the standby could not commit had it been promoted by hand.
    `true` takes that risk of two primaries, and `false` always waits.
    """
    on_crash: Annotated[OnCrash, Field(strict=False)] = OnCrash.FAILOVER
    """Whether to try `failover` or `restart` first if the primary has crashed."""
    across_sites: Literal["manual", "automatic"] = "manual"
    """Whether a failover to another site is `manual`, on your command only, or `automatic`."""
    salvage: bool = True
    """Copy missing WAL from the old primary's disk to the standby before promoting it."""
    salvage_rate: Size = size("0")
    """Maximum compressed bytes per second for copying missing WAL. 0 means unlimited."""
    rto: Duration | None = None
    """Recovery time objective, the longest acceptable outage.

    `failoverd check` fails if a failover could take longer (docs/readiness.md).
    """
    on_clean_stop: Annotated[Choice, Field(strict=False)] = Choice.FAILOVER
    """Whether to `failover` or `wait` if the primary was shut down cleanly and stays down."""
    on_half_hung: Annotated[Choice, Field(strict=False)] = Choice.WAIT
    """Whether to `failover` or `wait` if new connections hang but open sessions work."""
    on_unwritable: Annotated[Choice, Field(strict=False)] = Choice.WAIT
    """Whether to `failover` or `wait` if the primary serves reads but cannot commit writes."""
    on_split_brain: Annotated[OnSplitBrain, Field(strict=False)] = OnSplitBrain.FENCE
    """Whether to `fence` or only `alert` if a former primary accepts writes beside its successor.

    A node that was fenced before, or restored, is stopped with either setting.
    """


class Agent(Section):
    """Powers the host off with a program that follows the standard fence agent interface."""

    name: ClassVar = "agent"

    path: AbsolutePath
    """Path of the fence agent, such as /usr/sbin/fence_ipmilan."""
    options: Options = {}
    """Options for all nodes. Set per-node options (ip, plug) in the node's `agent` section."""
    secrets: dict[OptionName, Secret] = {}
    """Options whose values are secret, such as `password: {file: /etc/failoverd/bmc}`."""
    timeout: Span = duration("20s")
    """Timeout for each of the `off` and `status` actions."""

    @property
    def limit_s(self) -> float:
        return 2 * self.timeout


class OwnCommand(Section):
    """Fences with a custom program. Exit status 0 asserts that the node accepts no writes."""

    name: ClassVar = "command"

    argv: Annotated[Words, Field(min_length=1)]
    """Program and arguments. Environment variables identify the node (docs/fencing.md)."""
    timeout: Span = duration("20s")
    """Time after which the program is killed."""

    @property
    def limit_s(self) -> float:
        return self.timeout


class Stop(Section):
    """Stops the server over SSH and ensures that it can only restart as a standby."""

    name: ClassVar = "stop"
    limit_s: ClassVar = 0.0
    """The time that this fencing method needs in addition to `limits.fence`, which is none."""


class DeadMan(Section):
    """A dead-man switch, which stops the primary from its own host once it is isolated."""

    name: ClassVar = "dead_man"

    ttl: Span = duration("5s")
    """How long the primary may be without contact with failoverd or a standby.

    It is stopped within another 3 s. The range is 3s to 30s.
    """
    standbys: Annotated[list[NameOfNode], Field(min_length=1)] | None = None
    """The standbys whose contact keeps the primary running. Defaults to all reachable standbys."""

    @field_validator("ttl")
    @classmethod
    def _in_bounds(cls, ttl: float) -> float:
        if not SHORTEST_TTL_S <= ttl <= LONGEST_TTL_S:
            raise WrongValueError(
                f"the duration is too {'short' if ttl < SHORTEST_TTL_S else 'long'}",
                "write a duration from 3s to 30s",
            )
        return ttl

    @property
    def limit_s(self) -> float:
        return self.ttl + FIRES_WITHIN_S + FROZEN_WITHIN_S


AnyRung = Stop | Agent | OwnCommand | DeadMan


class Rung(OneOf):
    """One fencing method. Set exactly one of these keys, or write the plain word `stop`."""

    WRONG, NONE = (
        "each entry must be exactly one fencing method",
        "this entry is not a fencing method",
    )
    INSTEAD = "write stop, {agent: {...}}, {command: {...}} or {dead_man: {...}}"

    stop: Stop | None = None
    """Stop the server over SSH, so that it can only restart as a standby. List it first."""
    agent: Agent | None = None
    """Power the host off with a fence agent."""
    command: OwnCommand | None = None
    """Run a custom program."""
    dead_man: DeadMan | None = None
    """Let an isolated primary stop itself. This must be last and requires `stop`."""

    @model_serializer(mode="wrap")
    def _as_written(self, dump: SerializerFunctionWrapHandler) -> Any:
        return "stop" if self.stop is not None else dump(self)

    @model_validator(mode="before")
    @classmethod
    def _from_word(cls, written: Any) -> Any:
        words = written if isinstance(written, list | dict) else [written]
        for word, reason in _REFUSED_RUNGS.items():
            if word in words:
                raise WrongValueError(reason, f"{cls.INSTEAD} instead (docs/fencing.md)")
        if isinstance(written, dict):  # `- dead_man:` with nothing below it
            return {kind: {} if keys is None else keys for kind, keys in written.items()}
        return {"stop": {}} if written == "stop" else written

    @property
    def section(self) -> AnyRung:
        section: AnyRung = next(iter(self.written().values()))
        return section


_REFUSED_RUNGS = {
    "quorum": "quorum is not supported as a fencing method. Cutting the old primary off from its"
    " synchronous standbys only makes its commits hang. A fencing method must prove that the server"
    " has stopped"
}

_LADDER: list[Any] = ["stop", {"dead_man": {}}]


class Fencing(Section):
    """How the old primary is prevented from accepting writes (docs/fencing.md)."""

    require: Literal["proof"] = "proof"
    """No standby is promoted without proof that the old primary is fenced."""
    ladder: Annotated[list[Rung], Field(min_length=1, json_schema_extra={"default": _LADDER})] = (
        Field(default_factory=lambda: [Rung.model_validate(rung) for rung in _LADDER])
    )
    """Fencing methods, tried in order until one succeeds.

    Unless this key is written, the dead-man switch is armed only on a host with the start gate.
    """

    @property
    def dead_man(self) -> DeadMan | None:
        return next((rung.dead_man for rung in self.ladder if rung.dead_man is not None), None)


class Limits(Section):
    """Timeouts after which a step counts as failed and is retried."""

    fence: Span = duration("20s")
    """Timeout for stopping the old primary and verifying that it is stopped."""
    freeze: Span = duration("5s")
    """Timeout for detaching a standby from the old primary.

    It also limits other short actions on a host, such as pointing a standby at the primary.
    """
    promote: Span = duration("60s")
    """Timeout for the promoted standby to leave recovery."""
    stop_fast: Span = duration("5s")
    """How long fencing waits for a clean shutdown before it sends SIGQUIT.

    It counts toward `fence`, and applies only if the server may still respond. A switchover waits
    longer for unlogged data.
    """
    stop_immediate: Span = duration("2s")
    """How long fencing waits after SIGQUIT before it sends SIGKILL. It counts toward `fence`."""
    start: Span = duration("60s")
    """Timeout for a server to respond after failoverd has started or restarted it."""
    confirm: Span = duration("10s")
    """Timeout for committing a test write on the new primary."""
    salvage: Duration = duration("60s")
    """Timeout for copying missing WAL. WAL that is not copied in time counts as lost."""
    slots: Span = duration("30s")
    """Timeout for copying logical slots with their WAL. A slot that takes longer is lost.

    The copy restarts the standby, so the WAL that it must then replay has to fit in this time too,
    at an assumed 40 MB/s.
    """
    redirect: Span = duration("10s")
    """Timeout for redirecting applications. Late targets are retried in the background."""
    rejoin: Span | None = None
    """Timeout for each step of a rejoin or a rebuild: WAL replay, pg_rewind or the copy.

    By default, a step may take any time while it makes progress.
    """
    stall: Annotated[Duration, at_least(2.0, "is too short", "2s")] = duration("10min")
    """How long a WAL replay, pg_rewind or a copy may make no progress before it fails."""


class NodeAgent(Section):
    """Fence agent options that apply only to this node."""

    options: Options = {}
    """Options that identify the node, such as `ip` or `plug`."""
    secrets: dict[OptionName, Secret] = {}
    """Options whose values are secret."""


class Node(Section):
    """One server of the cluster."""

    host: Host
    """Host name or IP address, used for SQL, SSH and replication."""
    replication_host: Host | None = None
    """Address to use in primary_conninfo, if replication uses a separate network."""
    site: Name | None = None
    """A name for the nodes that can fail together. Set it on all nodes or none (docs/sites.md)."""
    priority: Priority = 100
    """Tiebreaker between equally current standbys, where the higher value wins.

    `never` or 0 excludes the node from promotion.
    """
    transport: Literal["ssh", "local"] | None = None
    """Overrides the cluster's `transport` for this node."""
    postgres: Annotated[Postgres, NODE_OVERRIDE] = Postgres()
    """Overrides keys of the cluster's `postgres` section for this node."""
    ssh: Annotated[Ssh, NODE_OVERRIDE] = Ssh()
    """Overrides keys of the cluster's `ssh` section for this node."""
    sql: Annotated[Sql, NODE_OVERRIDE] = Sql()
    """Overrides keys of the cluster's `sql` section for this node."""
    agent: NodeAgent = NodeAgent()


class Replication(Section):
    """How a standby that failoverd configures connects to the primary."""

    user: Annotated[str, Field(pattern=r"^[^\x00-\x1f]*$")] = REPLICATION_ROLE
    """Role with REPLICATION and access to the functions that pg_rewind needs, or "" for none.

    `failoverd grants --replication ROLE` prints the SQL. Switchover and rejoin require this role.
    Unless you write it, its password or `keeper`, it is used only if `password_file` exists.
    After an upgrade from 0.5.0, `failoverd setup` must also have converted the cluster.
    """
    password_file: AbsolutePath | None = Path("/etc/failoverd/replication")
    """File on the daemon's host that contains only the password.

    If you write `user` or `password`, this key has no default.
    """
    password: Secret | None = None
    """Source of the password, as an alternative to `password_file`."""
    database: Line = "postgres"
    """The database that pg_rewind connects to."""
    sslmode: SslMode = "channel-binding"
    """TLS mode for replication connections, with the values of `sql.sslmode`."""
    sslrootcert: AuthorityPath = ""
    """Path of the CA certificates on the database hosts, or `system`."""
    sslcert: MaybePath = ""
    """Path of the role's client certificate on the database hosts, if one is required."""
    sslkey: MaybePath = ""
    """Path of the client certificate's private key on the database hosts."""

    @model_validator(mode="after")
    def _drop_default_password(self) -> Self:
        """Keep the default role's password from being sent for another role."""
        written = self.model_fields_set
        if written & {"user", "password"} and "password_file" not in written:
            vars(self)["password_file"] = None
        return self


class Keeper(Section):
    """Keeps WAL on failoverd's host, which then acknowledges commits like a standby."""

    directory: AbsolutePath | None = None
    """Where the WAL is stored, in a subdirectory for each cluster.

    The default is `wal` in `daemon.state_dir`. A disk of its own can be mounted there.
    """
    max_size: Annotated[Size, at_least(64 << 20, "is too small", "64MB")] = size("8GB")
    """Maximum size of the directory. It fills while the standby is away."""


class PgBackRest(Section):
    """Restores the latest backup from a pgBackRest repository."""

    stanza: Annotated[
        str,
        matching(
            r"[\w.-]+",
            "the value is not a pgBackRest stanza name",
            "write a stanza name such as main",
        ),
    ]
    """The stanza that holds this cluster's backups."""
    options: Words = ()
    """Further options of `pgbackrest restore`, such as `--process-max=4`."""


class Rebuild(Section):
    """How `add`, `rebuild` and `rejoin` make a full copy of the cluster (docs/rebuild.md)."""

    automatic: bool = True
    """With `rejoin: auto`, also rebuild a standby that has fallen behind the primary's oldest WAL.

    Its old data directory is kept.
    """
    max_rate: Annotated[Size, AfterValidator(lambda rate: copy_rate(f"{rate}B"))] = 0
    """Maximum transfer rate of pg_basebackup per second, such as 50MB, or 0 for no limit."""
    pgbackrest: PgBackRest | None = None
    """Restore from pgBackRest, and use pg_basebackup only if that fails."""
    command: Words = ()
    """Command that restores a backup into the empty directory `{data_dir}`.

    It runs on the node's host. If it fails, pg_basebackup is used.
    """

    @model_validator(mode="after")
    def _has_one_restore(self) -> Self:
        if self.pgbackrest is not None and self.command:
            raise WrongValueError(
                "this section has both pgbackrest and command", "write only one of the two keys"
            )
        return self

    @property
    def restore_argv(self) -> tuple[str, ...]:
        """The command that restores a backup, with placeholders. Empty if none is configured."""
        if self.pgbackrest is None:
            return self.command
        stanza, options = f"--stanza={self.pgbackrest.stanza}", self.pgbackrest.options
        into = ("--pg1-path={data_dir}", "{tablespace_map}")
        return ("pgbackrest", stanza, *options, "--type=standby", *into, "restore")


class Switchover(Section):
    """Limits for a planned switchover."""

    max_lag: Size = size("16MB")
    """Maximum receive or replay lag of the standby when a switchover begins."""
    checkpoint: Span = duration("60s")
    """Timeout for the checkpoint before the primary is stopped.

    The switchover is aborted if the checkpoint takes longer. Consumers of WAL get the rest of this
    time to catch up.
    """


class HealthChecks(Section):
    """Patroni-compatible health checks that the daemon serves, with one port per node."""

    listen: Host = "127.0.0.1"
    """Address on which failoverd listens for health checks."""
    ports: Annotated[dict[NameOfNode, Port], Field(min_length=1)]
    """Maps each node to the port on which the load balancer checks it."""


LONGEST_APPLICATION_TIMEOUT_S = 6.0
"""The largest `application.timeout`, which lets `failoverd check` finish within 10 s."""


class Application(Section):
    """A login and query that test the application's access (docs/redirect.md#the-application)."""

    connection: str
    """The application's libpq connection string or URI, without the password."""
    password: Secret | None = None
    """Source of the application's password."""
    query: Annotated[
        str,
        matching(r"\s*[^\s\x00][^\x00]*", "the value is not a query", "write one SQL statement"),
    ] = "select 1"
    """One SQL statement to test with. It runs read-only, and passes if it raises no error."""
    timeout: Span = duration("3s")
    """Timeout for the login and the query together, at most 6s."""

    @field_validator("timeout")
    @classmethod
    def _in_bounds(cls, timeout: float) -> float:
        if timeout > LONGEST_APPLICATION_TIMEOUT_S:
            raise WrongValueError(
                "the duration is too long", "write at most 6s, and use a faster query if necessary"
            )
        return timeout

    @model_validator(mode="after")
    def _check_connection(self) -> Self:
        """Validate the connection string here, so that the error does not quote its text."""
        try:
            parse_connection_string(self.connection)
        except ConnectionStringError as error:
            raise WrongValueError(error.wrong, error.instead) from None
        return self


class Cluster(Section):
    """One primary and its standbys."""

    nodes: Annotated[dict[NameOfNode, Node], Field(min_length=1)]
    """The servers by name. A standby's application_name must match its name here."""
    transport: Literal["ssh", "local"] = "ssh"
    """How host commands run: `ssh`, or `local` if the daemon runs on the database host."""
    postgres: Postgres = Postgres()
    sql: Sql = Sql()
    ssh: Ssh = Ssh()
    detection: Detection = Detection()
    failover: Failover = Failover()
    fencing: Fencing = Fencing()
    limits: Limits = Limits()
    synchronous: Literal["unmanaged", "managed", "strict"] = "managed"
    """Who maintains synchronous_standby_names (docs/data-loss.md).

    With `managed`, commits wait for a standby or the keeper, unless none can keep up. With `strict`
    they wait even then. With `unmanaged`, you set the parameter, or replication is asynchronous.
    While this key is not written, an existing cluster keeps its kind of replication, and a value
    that you have set is left alone (docs/reconfiguring.md#the-kind-of-replication).
    """
    synchronous_count: Annotated[int, Field(ge=1, le=100)] = 1
    """With `synchronous: managed` or `strict`, the number of standbys that each commit waits for.

    The keeper counts as one. With `managed`, the number is lower while fewer are caught up.
    """
    synchronous_from: Literal["any", "other_site"] = "any"
    """With `synchronous: managed` or `strict`, which standbys may acknowledge a commit.

    The values are `any`, and `other_site` for those outside the primary's site (docs/sites.md).
    """
    logical_slots: Literal["report", "keep"] = "keep"
    """Whether to `keep` logical slots, or only `report` what they would survive.

    `keep` maintains slot synchronization on PostgreSQL 17 and later. Before that, it copies the
    slots from the old primary, which restarts the standby (docs/logical-slots.md).
    """
    keeper: Keeper | None = None
    """Lets failoverd's host keep WAL and acknowledge commits (docs/keeper.md).

    If `synchronous` is not written, a keeper runs wherever it can. Otherwise `{}` enables it.
    """
    replication: Replication = Replication()
    rejoin: Annotated[RejoinChoice, Field(strict=False)] = RejoinChoice.AUTO
    """How an old primary or a diverged standby rejoins the cluster.

    With `auto`, it rejoins by itself. With `manual`, it waits for `failoverd rejoin NODE`, unless
    it handed over because its host was shutting down. Both need the `replication` section.
    """
    rejoin_delay: Duration = duration("60s")
    """How long an old primary stays stopped for inspection before it rejoins.

    Unless this key is set, an old primary rejoins at once if the new primary has all its commits.
    The delay grows after each failed attempt.
    """
    rebuild: Rebuild = Rebuild()
    accept_differences: list[Annotated[str, Field(min_length=1)]] = []
    """Differences between the nodes that `failoverd check` ignores (docs/differences.md).

    Each entry is a key as `failoverd diff` or `check` prints it. `*` matches any text.
    """
    switchover: Switchover = Switchover()
    redirect: list[Target] = []
    """Targets that route applications to the primary (docs/redirect.md).

    None is needed if applications use target_session_attrs.
    """
    application: Application | None = None
    """Tests the application's own login, before and after each failover or switchover."""
    health_checks: HealthChecks | None = None
    """Serves /primary, /replica and similar paths to load balancers (docs/load-balancers.md)."""


class Configuration(Section):
    """The top level of the configuration file."""

    clusters: Annotated[dict[Name, Cluster], Field(min_length=1)]
    """The clusters to monitor, by name."""
    daemon: Daemon = Daemon()
    templated: list[Literal["config.yaml", "pg_hba.conf"]] = []
    """The files that your templates own, and that failoverd never edits (docs/automation.md).

    `config.yaml` stands for this file, whatever its name.
    """

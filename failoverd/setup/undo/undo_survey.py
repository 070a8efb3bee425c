"""Inspects the hosts for `setup --undo`: what is installed, and which node is the primary."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from failoverd.config.models import Configuration
from failoverd.config.policy import node_settings
from failoverd.config.replication import with_replication
from failoverd.core.readiness.maintained_setting import RECORDS_DIRECTORY, SettingKind
from failoverd.durable_file import exists
from failoverd.effects.conninfo import EARLIER_PASSFILE, PASSFILE
from failoverd.setup.execution.installed import ROLES, Installed, find_on, installed_on
from failoverd.setup.hosts.findings import Member, not_named
from failoverd.setup.hosts.inspection import look_at
from failoverd.setup.hosts.shell import Logins, SetupError, in_parallel
from failoverd.setup.record.record import Record
from failoverd.setup.record.record_scope import scope_of
from failoverd.setup.steps.standby_slots import LIMIT_RECORD
from failoverd.setup.steps.steps import KEEPER_RULE, Step
from failoverd.setup.steps.synchronous import (
    SETTING,
    clearing_step,
    is_only_the_daemons,
    noted_mode,
)
from failoverd.text import listed, shell_word, sql_literal

_SERVER_ARGUMENTS = ("data_dir", "bin_dir", "socket_dir", "owner", "superuser", "state_dir")


@dataclass(frozen=True, slots=True)
class KnownNode:
    """What this host's configuration and record say about a node."""

    name: str
    cluster: str = ""
    server: Mapping[str, str] = field(default_factory=dict)
    """The server's paths and port, under the names of the steps' arguments."""
    is_managed: bool = False
    """Whether the configuration lets the daemon write synchronous_standby_names."""


def nodes_to_survey(
    record: Record, configuration: Configuration | None, file: Path, named: Sequence[str]
) -> dict[str, KnownNode]:
    """Return the current nodes by their SSH destinations. Removed nodes are no longer ours."""
    nodes: dict[str, KnownNode] = {}
    for entry in record.made:
        if entry.node and not entry.is_role and not entry.node_removed:
            node = nodes.get(entry.target, KnownNode(entry.node))
            server = {n: v for n, v in entry.arguments.items() if n in _SERVER_ARGUMENTS and v}
            cluster = entry.cluster or node.cluster
            nodes[entry.target] = KnownNode(node.name, cluster, {**node.server, **server})
    managed = set(_managed_clusters(configuration) if configuration else ())
    for cluster_name, settings in (configuration.clusters if configuration else {}).items():
        scope = scope_of(file, cluster_name)
        own = Record(record.local, record.folder, scope)
        for name, configured in settings.nodes.items():
            target, postgres = own.target_of(name), node_settings(settings, name).postgres
            # The operator may have reached the host under several names over time.
            for alias in {entry.target for entry in own.on_host_of(name)} - {target}:
                nodes.pop(alias, None)
            target = target or (name if name in named else configured.host)
            server = {
                **nodes.get(target, KnownNode(name)).server, "port": str(postgres.port),
                **({"data_dir": str(postgres.data_dir)} if postgres.data_dir else {}),
                **({"state_dir": postgres.host_state_dir} if postgres.host_state_dir else {}),
            }  # fmt: skip
            if "port" not in postgres.model_fields_set:
                del server["port"]
            nodes[target] = KnownNode(name, scope.cluster, server, cluster_name in managed)
    return nodes or {host: KnownNode(host) for host in named}


def _managed_clusters(configuration: Configuration) -> Iterator[str]:
    """Yield the clusters that write `managed` or `strict`, or that the daemon recorded as such."""
    records = configuration.daemon.state_dir / RECORDS_DIRECTORY
    for name, cluster in configuration.clusters.items():
        is_recorded = exists(records / name / SettingKind.SYNCHRONOUS)
        in_effect = with_replication(cluster, configuration.daemon, is_managed=is_recorded)
        if in_effect.synchronous != "unmanaged":
            yield name


def survey_nodes(logins: Logins, nodes: Mapping[str, KnownNode]) -> Survey:
    """Inspect the nodes' hosts in parallel. Nothing is changed."""
    shells = logins.to_all(list(nodes), directly=False)

    def inspect(target: str) -> Installed | str:
        shell, node = shells[target], nodes[target]
        try:
            if isinstance(shell, SetupError):
                raise shell
            return find_on(look_at(shell, ROLES), node.name, node.server)
        except SetupError as error:
            return str(error).splitlines()[0]

    results = dict(zip(nodes, in_parallel(inspect, list(nodes)), strict=True))
    return Survey(
        {target: host for target, host in results.items() if isinstance(host, Installed)},
        {target: reason for target, reason in results.items() if isinstance(reason, str)},
        {target: node.cluster for target, node in nodes.items()},
        frozenset(node.cluster for node in nodes.values() if node.is_managed),
    )


@dataclass(frozen=True, slots=True)
class Survey:
    """The state of all hosts. Every key is an SSH destination."""

    hosts: Mapping[str, Installed] = field(default_factory=dict)
    failures: Mapping[str, str] = field(default_factory=dict)
    """The reason why each of the other hosts could not be inspected."""
    clusters: Mapping[str, str] = field(default_factory=dict)
    """The cluster to which each host belongs."""
    managed: frozenset[str] = frozenset()
    """The clusters whose synchronous_standby_names the configuration lets the daemon write."""

    @property
    def running(self) -> list[Member]:
        return [host.member for host in self.hosts.values() if host.member.server.sql]

    def _primary_for(self, target: str) -> str | None:
        """Return the only running primary of a host's cluster, unless a standby has left it."""
        cluster = self.clusters.get(target)
        members = [m for m in self.running if self.clusters.get(m.host.target) == cluster]
        primaries = [member for member in members if member.is_primary]
        if len(primaries) != 1:
            return None
        newest = max(member.server.sql["timeline"] for member in members)
        return primaries[0].host.target if primaries[0].server.sql["timeline"] == newest else None

    @property
    def primaries(self) -> list[str]:
        return [target for target in self.hosts if self._primary_for(target) == target]

    @property
    def primary_names(self) -> list[str]:
        return [self.hosts[target].member.name for target in self.primaries]

    @property
    def may_miss_primary(self) -> bool:
        """Return whether a host that could not be inspected may run its cluster's primary."""
        return not all(map(self._primary_for, self.failures))

    @property
    def is_settled(self) -> bool:
        """Return whether every cluster has a primary, and no failover has detached a standby."""
        is_frozen = any(map(_is_frozen, self.running))
        return bool(self.hosts) and all(map(self._primary_for, self.hosts)) and not is_frozen

    def may_be_replaced_primary(self, target: str) -> bool:
        """Return whether a node is not the primary, but might start as one without its gate."""
        if target not in self.hosts:
            return True
        return target not in self.primaries and not self.hosts[target].has_file("standby.signal")

    def refuse_without_primary(self) -> None:
        """Raise SetupError if a running primary may be missed, or the gate to open is unknown."""
        for target, host in self.hosts.items():
            is_candidate = self._primary_for(target) is None and not host.has_file("standby.signal")
            if is_candidate and host.query_error:
                raise SetupError(
                    f"{host.member.name} is running and may be the primary, but {host.query_error}"
                    "\nNothing was removed. Do not start another node. Try again once"
                    f" {host.member.name} accepts connections. For advice: failoverd status"
                )
        for target, host in self.hosts.items():
            if host.is_gate_closed and self._primary_for(target) is None:
                writable = [member.name for member in self.running if member.is_primary]
                problems = [f"\n  {target}: {reason}" for target, reason in self.failures.items()]
                raise SetupError(
                    "cannot tell which node is the primary, and so whose start gate to open."
                    f" Running as a primary: {listed(writable, 'none')}. Nothing was removed."
                    f"{''.join(problems)}\nStart the primary, stop any other, then try again."
                    " If its start is held, see docs/repairs.md."
                )

    def is_gate_still_closed(self, target: str) -> bool:
        """Inspect the host again, and return whether its start gate could hold a start."""
        host = self.hosts[target]
        return installed_on(host.member, host.value("state_dir")).is_gate_closed

    def replicating_as(self, role: str) -> list[str]:
        """Return the standbys that log in as this role, including stopped and unmonitored ones."""
        users = [target for target, host in self.hosts.items() if host.replication_user == role]
        standbys = [standby for m in self.running for standby in m.server.sql["standbys"]]
        return users or sorted({s["address"] for s in standbys if s["user"] == role})

    def steps(self) -> Iterator[tuple[Step, str]]:
        """Yield a setup step for everything that is installed, with its host."""
        for target, host in self.hosts.items():
            roles = host.roles if target in self.primaries else ()
            yield from ((step, target) for step in (*host.steps, *roles))

    def synchronous_steps(self) -> Iterator[tuple[Step, str]]:
        """Yield a step for each synchronous_standby_names that failoverd wrote, primaries first."""
        values = {target: _synchronous_value(host) for target, host in self.hosts.items()}
        marked = {self.clusters.get(t) for t, value in values.items() if is_only_the_daemons(value)}
        marked |= {self.clusters.get(t) for t, h in self.hosts.items() if noted_mode(h.member)}
        for target in sorted(self.hosts, key=lambda target: target not in self.primaries):
            is_managed = self.clusters.get(target) in self.managed | marked
            member = self.hosts[target].member
            if step := clearing_step(member, values[target], is_managed=is_managed):
                yield step, target

    @property
    def other_keepers(self) -> list[str]:
        """Return the addresses of the other hosts whose keeper pg_hba.conf admits."""
        return sorted({
            block.arguments["from"]
            for host in self.hosts.values()
            for block in host.rule_blocks
            if KEEPER_RULE in block.arguments["rules"]
            and block.arguments["from"] != host.member.host.machine.seen_from
        })  # fmt: skip

    def leftovers(self) -> Iterator[tuple[str, str]]:
        """Yield the host and a description of each thing that `--undo` does not remove."""
        for target, host in self.hosts.items():
            for note in (*_files_left(host), *_settings_left(host.member)):
                yield target, note
        for address in not_named(self.running) if self.running else ():
            if not self.failures:
                yield address, "anything on this host, which replicates but is not a known node"


def _synchronous_value(host: Installed) -> str:
    """Return the value in postgresql.auto.conf, or failoverd's if only the reload is missing."""
    active = host.member.server.sql.get("synchronous", "")
    return host.value("synchronous") or (active if is_only_the_daemons(active) else "")


def _is_frozen(member: Member) -> bool:
    return not member.is_primary and member.server.sql["slot"].startswith("failoverd_frozen_")


def _files_left(host: Installed) -> Iterator[str]:
    data_dir = host.member.server.data_dir
    if host.has_file("failoverd.guard"):
        yield (
            f"standby.signal and failoverd.guard in {data_dir}, which keep this former primary"
            " read-only. Its service may be disabled too\n      To bring it back: docs/repairs.md"
        )
    for unit in host.facts.get("masked_unit", ()):
        yield f"the mask of {unit}, which a major upgrade may have set"
    for path in host.facts.get("blocking_drop_in", ()):
        yield f"{path}, which keeps the previous major version from starting"
    if host.value("masked_unit") or host.value("blocking_drop_in"):
        for path in host.facts.get("other_version", ()):
            yield f"{path}, which may hold the data from before a major upgrade"
    for name in filter(host.has_file, (PASSFILE, EARLIER_PASSFILE)):
        yield f"{data_dir}/{name}, the password file for primary_conninfo"
    for old_data in host.facts.get("old_data", ()):
        yield f"{old_data}, which holds WAL or data that a rejoin or a rebuild has saved"
    rules = [rule for rule in host.facts.get("hba", ()) if "failoverd" in rule.partition("#")[0]]
    if rules and not host.rule_blocks:
        yield "\n      ".join([f"these rules in {host.value('hba_file')}:", *rules])
    if host.value("key") and not host.keys:
        yield f"a line for failoverd in the authorized_keys of {host.member.server.owner}"
    if (state_dir := host.value("state_dir")) and not host.value("start-gate"):
        yield f"{state_dir}, which holds the host program's state"


def _settings_left(member: Member) -> Iterator[str]:
    if not (sql := member.server.sql):
        yield "any of failoverd's slots, settings and access rules that this stopped server has"
        return
    if _is_frozen(member):
        yield (
            "an empty primary_conninfo, because a failover detached this standby\n"
            "      To attach it: docs/repairs.md"
        )
    if sql["has_kept_wal"]:
        yield (
            "wal_keep_size = 1GB, which another setup may have set\n"
            "      To reset it: psql -c 'alter system reset wal_keep_size'"
        )
    if sql["own_slot_limit"]:
        yield f"{member.server.data_dir}/{LIMIT_RECORD}, failoverd's record of that setting"
    if sql["slot_limit"]:
        yield (
            "max_slot_wal_keep_size, which failoverd may have set\n"
            "      To reset it: psql -c 'alter system reset max_slot_wal_keep_size'"
        )
    if setting := sql["synchronous"]:
        reset = shell_word(f"alter system set {SETTING} = ''")
        yield (
            f"{SETTING} = '{setting}', so commits wait while those standbys are away\n"
            f"      To clear it: psql -c {reset} -c 'select pg_reload_conf()'"
        )
    for slot in sql["slots"]:
        drop = shell_word(f"select pg_drop_replication_slot({sql_literal(slot['name'])})")
        if slot["active"]:
            yield (
                f"the replication slot {slot['name']}, which is in use and retains WAL while its"
                f" standby is away\n      To drop it once that is gone for good: psql -c {drop}"
            )
        else:
            yield (
                f"the replication slot {slot['name']}, which is unused and may retain WAL\n"
                f"      To drop it: psql -c {drop}"
            )

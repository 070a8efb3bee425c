"""Derives the decision policy and each node's effective settings from the configuration."""

import os
from collections.abc import Collection
from pathlib import Path
from typing import Any

from failoverd.config.certificates import CertificateFile
from failoverd.config.daemon_section import Daemon
from failoverd.config.files import first_line, reveal
from failoverd.config.models import (
    Agent,
    AnyRung,
    Cluster,
    DeadMan,
    Failover,
    Keeper,
    Node,
    OwnCommand,
    Replication,
    Sql,
    Stop,
)
from failoverd.config.section import Section
from failoverd.core.diagnosis.memory import Memory
from failoverd.core.facts.acceptance import is_accepted
from failoverd.core.facts.unreplicated import UnreplicatedKind
from failoverd.core.facts.values import NodeName, TargetName
from failoverd.core.policy import (
    NO_LIMIT_S,
    Choice,
    DeadManPolicy,
    NodePolicy,
    Policy,
    StepLimits,
    TargetPolicy,
)
from failoverd.core.readiness.concerns import acceptance_key
from failoverd.core.readiness.recovery_time import FailoverTiming, RungTiming


def failover_timing(cluster: Cluster) -> FailoverTiming:
    limits = [
        section.timeout for target in cluster.redirect for section in target.written().values()
    ]
    return FailoverTiming(
        rungs=tuple(_rung_timing(rung.section) for rung in cluster.fencing.ladder),
        stop_fast_s=cluster.limits.stop_fast,
        stop_immediate_s=cluster.limits.stop_immediate,
        ways_s=max(limits, default=0.0),
        start_s=cluster.limits.start,
        rto_s=cluster.failover.rto,
    )


def _rung_timing(rung: AnyRung) -> RungTiming:
    match rung:
        case Agent():
            return RungTiming(rung.name, rung.timeout, str(rung.path))
        case OwnCommand(timeout=limit_s) | DeadMan(ttl=limit_s):
            return RungTiming(rung.name, limit_s)
        case Stop():
            return RungTiming(rung.name)


_EXCLUSIVE_KEYS = {"password": "password_file", "password_file": "password"}
"""Pairs of configuration keys of which only one may be set.

If a node sets one of them, it does not inherit the other from its cluster.
"""


def node_settings(cluster: Cluster, name: str) -> Node:
    """Return the node's settings merged over the cluster's. Raises KeyError if it is unknown."""
    node = cluster.nodes[name]
    merged: dict[str, Any] = {
        key: merge_sections(getattr(cluster, key), getattr(node, key))
        for key in ("postgres", "sql", "ssh")
    }
    return node.model_copy(update={"transport": node.transport or cluster.transport, **merged})


def ladder_of(cluster: Cluster, name: str) -> tuple[AnyRung, ...]:
    """Return a node's list of fencing methods, with its own fence agent options merged in."""
    overrides = cluster.nodes[name].agent

    def with_overrides(rung: AnyRung) -> AnyRung:
        if not isinstance(rung, Agent):
            return rung
        options, secrets = rung.options | overrides.options, rung.secrets | overrides.secrets
        return rung.model_copy(update={"options": options, "secrets": secrets})

    return tuple(with_overrides(rung.section) for rung in cluster.fencing.ladder)


def merge_sections[AnySection: Section](section: AnySection, over: AnySection) -> AnySection:
    written = {key: getattr(over, key) for key in over.model_fields_set}
    replaced = {_EXCLUSIVE_KEYS[key] for key in written if key in _EXCLUSIVE_KEYS} - written.keys()
    return section.model_copy(update={**dict.fromkeys(replaced), **written})


def is_left_out(cluster: Cluster, node: str) -> bool:
    """Return whether `data_dir` or `bin_dir` is omitted, which enables auto-detection."""
    written = merge_sections(cluster.postgres, cluster.nodes[node].postgres)
    return written.data_dir is None or written.bin_dir is None


def with_installations(cluster: Cluster, memory: Memory) -> Cluster:
    """Return the cluster's configuration with detected values for omitted `postgres` keys.

    If a node's data directory has moved, `data_dir` is not filled in for that node. Without
    `data_dir`, every action on that node's host is refused.
    """
    detected = {
        name: _with_detected_settings(cluster, NodeName(name), memory)
        for name in cluster.nodes
        if NodeName(name) in memory.installations and is_left_out(cluster, name)
    }
    return (
        cluster.model_copy(update={"nodes": {**cluster.nodes, **detected}}) if detected else cluster
    )


def _with_detected_settings(cluster: Cluster, name: NodeName, memory: Memory) -> Node:
    node, installation = cluster.nodes[name], memory.installations[name]
    detected = {
        "data_dir": None if name in memory.moved else Path(installation.data_dir),
        "bin_dir": Path(installation.bin_dir),
        "port": installation.port,
        "socket_dir": Path(installation.socket_dir),
        "service": installation.service,
        "debian_cluster": installation.debian_cluster,
    }
    written = cluster.postgres.model_fields_set | node.postgres.model_fields_set
    update = {key: value for key, value in detected.items() if key not in written}
    return node.model_copy(update={"postgres": node.postgres.model_copy(update=update)})


def to_policy(cluster: Cluster, daemon: Daemon | None = None) -> Policy:
    """Convert a cluster's configuration to a Policy, in seconds and bytes."""
    failover, is_alone = cluster.failover, daemon and daemon.leadership.kind == "none"
    converted = ("max_data_loss", "max_unseen_writes", "max_commit_stall")
    return Policy(
        **_with_units(cluster.detection),
        **_with_units(failover, but=(*converted, "salvage_rate", "rto", "across_sites")),
        leaves_site=failover.across_sites == "automatic",
        synchronous_from_other_site=cluster.synchronous_from == "other_site",
        own_site=(daemon.site or "") if daemon and is_alone else "",
        nodes={NodeName(node): _node(cluster, node) for node in cluster.nodes},
        max_data_loss_bytes=failover.max_data_loss,
        max_unseen_writes_s=failover.max_unseen_writes,
        max_commit_stall_s=_commit_stall_limit_s(failover),
        power_off_s=sum(
            (
                rung.section.timeout
                for rung in cluster.fencing.ladder
                if isinstance(rung.section, (Agent, OwnCommand))
            ),
            0.0,
        ),
        disk_first=cluster.fencing.ladder[0].stop is not None,
        fences_without_host=any(
            rung.agent is not None or rung.command is not None for rung in cluster.fencing.ladder
        ),
        synchronous_managed=cluster.synchronous != "unmanaged",
        synchronous_strict=cluster.synchronous == "strict",
        keeper=cluster.keeper is not None,
        accepted_subscriptions=tuple(
            key for key in cluster.accept_differences if key.lower().startswith("subscription:")
        ),
        keeps_slots=cluster.logical_slots == "keep",
        synchronous_count=cluster.synchronous_count,
        accepted_losses=frozenset(
            kind.check
            for kind in UnreplicatedKind
            if is_accepted(acceptance_key(kind.check), cluster.accept_differences)
        ),
        dead_man=_dead_man(cluster),
        rejoin=cluster.rejoin,
        rejoin_delay_s=cluster.rejoin_delay,
        quick_rejoin="rejoin_delay" not in cluster.model_fields_set,
        rebuilds_automatically=cluster.rebuild.automatic,
        can_rejoin=bool(cluster.replication.user),
        switchover_max_lag_bytes=cluster.switchover.max_lag,
        limits=StepLimits(
            **_with_units(cluster.limits, but=("stop_fast", "stop_immediate", "rejoin")),
            rejoin_s=cluster.limits.rejoin or NO_LIMIT_S,
            checkpoint_s=cluster.switchover.checkpoint,
            salvage_bytes_s=failover.salvage_rate,
        ),
        targets={
            TargetName(target.called): TargetPolicy(
                closes=target.haproxy is not None,
                pauses=target.pgbouncer is not None,
                site=target.site or "",
                stays_in_site=bool(target.site and target.virtual_ip),
                virtual_ip=target.virtual_ip.address.partition("/")[0] if target.virtual_ip else "",
            )
            for target in cluster.redirect
        },
    )


def _with_units(section: Section, but: Collection[str] = ()) -> dict[str, Any]:
    """Return the section's keys as Policy arguments, adding `_s` to the names of durations."""
    return {
        f"{key}_s" if isinstance(value, float) else key: value
        for key, value in section
        if key not in but
    }


def _commit_stall_limit_s(failover: Failover) -> float | None:
    """Return the limit in effect. The default does not override an operator's written `wait`."""
    written = failover.model_fields_set
    choices = (getattr(failover, key) for key in written & {"on_half_hung", "on_unwritable"})
    is_off = Choice.WAIT in choices and "max_commit_stall" not in written
    return None if is_off else failover.max_commit_stall


def _dead_man(cluster: Cluster) -> DeadManPolicy | None:
    rung = cluster.fencing.dead_man
    if rung is None:
        return None
    named = None if rung.standbys is None else frozenset(NodeName(name) for name in rung.standbys)
    is_default = "ladder" not in cluster.fencing.model_fields_set
    return DeadManPolicy(rung.ttl, named, needs_gate=is_default)


def _node(cluster: Cluster, name: str) -> NodePolicy:
    settings = node_settings(cluster, name)
    priority = cluster.nodes[name].priority
    return NodePolicy(
        host=settings.host,
        port=settings.postgres.port,
        priority=0 if priority == "never" else priority,
        never=priority == "never",
        has_service=bool(settings.postgres.service or settings.postgres.debian_cluster),
        site=settings.site or "",
    )


def keeper_directory(daemon: Daemon, name: str, keeper: Keeper) -> Path:
    """Return the directory in which the keeper of the named cluster stores its WAL."""
    return (keeper.directory or daemon.state_dir / "wal") / name


def certificate_files(daemon: Daemon, cluster: Cluster) -> set[CertificateFile]:
    """Return the configured certificate files whose expiry should be monitored.

    SSH keys do not expire, so for SSH only a certificate next to the key is included.
    """
    files: set[CertificateFile] = set()
    if daemon.tls is not None:
        files.add(CertificateFile(daemon.tls.cert_file, is_needed=False))
        if daemon.tls.client_ca_file is not None:
            files.add(CertificateFile(daemon.tls.client_ca_file, False, has_authorities=True))
    etcd = daemon.leadership
    if etcd.cert_file is not None:
        files.add(CertificateFile(etcd.cert_file, is_needed=True))
    ca_files = {etcd.ca_file}
    for node in cluster.nodes:
        settings = node_settings(cluster, node)
        ca_files.add(settings.sql.sslrootcert)
        if settings.sql.sslcert is not None:
            files.add(CertificateFile(settings.sql.sslcert, is_needed=True))
        if cluster.keeper is not None and (role := cluster.replication).sslmode != "disable":
            # The keeper reads the role's files on this host, but prefers the daemon's CA file.
            if role.sslcert:
                files.add(CertificateFile(Path(role.sslcert), is_needed=True))
            if role.sslrootcert not in ("", "system"):
                ca_files.add(settings.sql.sslrootcert or Path(role.sslrootcert))
        if settings.transport == "ssh":
            files.add(CertificateFile(Path(f"{settings.ssh.key}-cert.pub"), is_needed=True))
    authorities = {CertificateFile(file, True, has_authorities=True) for file in ca_files if file}
    return files | authorities


def password(sql: Sql | Replication) -> str | None:
    """Return the role's password, or None if none is configured. Raises SecretMissing."""
    if sql.password is not None:
        return reveal(sql.password)
    file = password_file(sql)
    return None if file is None else first_line(file)


USUAL_PASSWORD_FILE = Path("/etc/failoverd/password")


def password_file(sql: Sql | Replication) -> Path | None:
    """Return the configured password file, or the monitoring role's default if it exists."""
    if sql.password_file is not None or sql.password is not None or isinstance(sql, Replication):
        return sql.password_file
    return USUAL_PASSWORD_FILE if os.access(USUAL_PASSWORD_FILE, os.F_OK) else None

"""Offers the keeper: measures what it would cost, checks the servers, and edits the YAML text."""

import re
import shlex
import socket
import statistics
import time
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from failoverd.config.document import ConfigurationErrors
from failoverd.config.models import Cluster, Keeper
from failoverd.config.policy import keeper_directory
from failoverd.config.replication import is_synchronous_written
from failoverd.core.facts.encryption import CHANNEL_BINDING
from failoverd.core.facts.keeper import is_keeper
from failoverd.core.failover.sync_setting import is_in_own_format
from failoverd.core.readiness.server_checks import SPARE_SENDERS
from failoverd.observability.documents import Status
from failoverd.setup.editing.config_edit import load_text
from failoverd.setup.editing.yaml_edit import flow, with_additions, without
from failoverd.setup.hosts.findings import Member, known_addresses, streams_from
from failoverd.setup.hosts.inspection import look_at
from failoverd.setup.hosts.shell import SetupError, Shell
from failoverd.setup.planning.standby_login import gets_application_name
from failoverd.setup.steps.synchronous import stays_asynchronous
from failoverd.text import listed, size, typed_size

RESERVE_BYTES = 256 << 20
"""The space that the keeper leaves free on a disk that it shares with the journal."""
SMALLEST_BYTES = 64 << 20
FLUSHES, ROUND_TRIPS = 32, 7

# Like the keeper, this overwrites a file that is already allocated, and flushes after each page.
_MEASURE_DISK = f"""
while [ ! -d "$folder" ]; do folder=$(dirname "$folder"); done
stat -f -c 'free %a %S' "$folder"
file=$(mktemp "$folder/.failoverd-flush.XXXXXX") || exit
write() {{ LC_ALL=C dd if=/dev/zero of="$file" bs=8k count={FLUSHES} "$@" 2>&1; }}
write conv=fsync >/dev/null && write conv=notrunc oflag=dsync
rm -f "$file"
"""


class UnsafeEditError(SetupError):
    """Raised if the operator has to write the settings by hand."""


@dataclass(frozen=True, slots=True)
class Offer:
    """A configuration with its kind of replication, and what the operator should know about it."""

    text: str
    cluster: Cluster
    settings: tuple[str, ...]
    """The added settings, one `key: value` each."""
    explanation: str = ""


def measure_disk(local: Shell, directory: Path) -> tuple[int | None, float | None]:
    """Return the free bytes and the seconds per flush where the directory is, or would be.

    A value that could not be measured is None.
    """
    output = local.run(f"folder={shlex.quote(str(directory))}{_MEASURE_DISK}").output
    free, flushes = re.search(r"free (\d+) (\d+)", output), re.search(r"copied, ([\d.e-]+)", output)
    is_complete = f"{FLUSHES}+0 records out" in output
    return (
        int(free[1]) * int(free[2]) if free else None,
        float(flushes[1]) / FLUSHES if flushes and is_complete else None,
    )


def measure_round_trip_s(host: str, port: int) -> float | None:
    """Return the median time of a TCP handshake with the server, or None if it is unreachable."""
    samples = []
    try:
        with socket.create_connection((host, port), timeout=3) as first:
            family, address = first.family, first.getpeername()
        for _ in range(ROUND_TRIPS):
            with socket.socket(family) as connection:
                connection.settimeout(3)
                began = time.perf_counter()
                connection.connect(address)
                samples.append(time.perf_counter() - began)
    except OSError:
        return None
    return statistics.median(samples)


def latency_sentence(primary: str, round_trip_s: float | None, flush_s: float | None) -> str:
    trip, flush = (
        "not measurable" if seconds is None else f"{seconds * 1000:.2f} ms"
        for seconds in (round_trip_s, flush_s)
    )
    parts = f"a round trip to {primary} ({trip}) and a flush ({flush})"
    if round_trip_s is None or flush_s is None:
        return f"Each commit waits longer, by {parts}."
    return f"Each commit takes about {(round_trip_s + flush_s) * 1000:.2f} ms longer: {parts}."


def max_size_for(free_bytes: int | None) -> int:
    """Return the default `keeper.max_size`, or half the usable space if that is less."""
    if free_bytes is None:
        return Keeper().max_size
    half = max(0, free_bytes - RESERVE_BYTES) // 2
    return min(Keeper().max_size, half - half % (1 << 30 if half >> 30 else SMALLEST_BYTES))


def with_keeper(text: str, name: str, mode: str, max_bytes: int) -> Offer:
    """Return the configuration with the keeper. Raises SetupError.

    `mode` is written as `synchronous` unless the text already lets failoverd manage that setting.
    """
    cluster = load_text(text).clusters[name]
    is_managed = is_synchronous_written(cluster) and cluster.synchronous != "unmanaged"
    keys: dict[str, object] = {} if is_managed else {"synchronous": mode}
    if cluster.keeper is None:
        keys["keeper"] = {"max_size": typed_size(max_bytes)}
    return _with_keys(text, name, keys)


def without_keeper(text: str, name: str, mode: str) -> Offer:
    """Return the configuration with `mode` as its `synchronous`. Raises SetupError."""
    return _with_keys(text, name, {"synchronous": mode})


def _with_keys(text: str, name: str, keys: Mapping[str, object]) -> Offer:
    settings = tuple(f"{key}: {flow(value)}" for key, value in keys.items())
    edited: str | None = text
    for key in keys.keys() & load_text(text).clusters[name].model_fields_set:
        edited = edited and without(edited, ("clusters", name, key))
    edited = edited and with_additions(edited, {"clusters": {name: keys}})
    if edited is None:
        raise UnsafeEditError(
            "the configuration cannot be edited safely, for example because it uses YAML anchors."
            f"\nWrite {listed(settings)} by hand, then run: failoverd setup"
        )
    try:
        return Offer(edited, load_text(edited).clusters[name], settings)
    except ConfigurationErrors as errors:
        raise SetupError("\n".join(f"{error.text}." for error in errors.messages)) from None


def offer_keeper(text: str, name: str, servers: Sequence[Member], local: Shell, mode: str) -> Offer:
    """Measure this host and return the offer. Raises SetupError if the keeper cannot work."""
    configuration, primary = load_text(text), servers[0]
    written = configuration.clusters[name].keeper
    directory = keeper_directory(configuration.daemon, name, written or Keeper())
    free_bytes, flush_s = measure_disk(local, directory)
    max_bytes = written.max_size if written else max_size_for(free_bytes)
    offer = with_keeper(text, name, mode, max(max_bytes, SMALLEST_BYTES))
    cluster = offer.cluster
    if max_bytes < SMALLEST_BYTES:
        raise SetupError(
            f"only {size(free_bytes or 0)} are free for {directory}.\n"
            f"Make room, or mount a disk at {directory.parent}."
        )
    for path, purpose in _tls_files(cluster):
        if local.run(f"test -e {shlex.quote(path)}").status != 0:
            raise SetupError(
                f"this host lacks {path}, with which the keeper {purpose}.\n"
                f"Copy it from {primary.name}, and make it readable for failoverd."
            )
    if problems := list(server_problems(cluster, servers)):
        raise SetupError("\n".join(problems))
    round_trip_s = measure_round_trip_s(cluster.nodes[primary.name].host, primary.server.port)
    warnings = list(commit_warnings(cluster, servers))
    condition = " and a usable standby" if warnings or len(cluster.nodes) == 1 else ""
    lines = [
        f"With the keeper{condition}, losing any one host loses no acknowledged commit"
        " (docs/keeper.md):",
        "  - Commits wait for a standby or for this host. If both are lost, the writes stop.",
        f"  - {latency_sentence(primary.name, round_trip_s, flush_s)}",
        f"  - This host may replicate, and holds up to {size(max_bytes)} of table data in"
        f" {directory}.",
    ]
    current = primary.server.sql["synchronous"]
    if current and not is_in_own_format(current):
        lines.append(f"  - failoverd replaces synchronous_standby_names = '{current}'.")
    lines.append(f"  - The settings are {listed(f'`{text}`' for text in offer.settings)}.")
    return replace(offer, explanation="\n".join([*lines, *warnings]))


def _tls_files(cluster: Cluster) -> Iterator[tuple[str, str]]:
    """Yield each file of the replication role that the keeper reads on this host, and its use."""
    role = cluster.replication
    ignores_authority = role.sslmode in ("disable", "prefer", CHANNEL_BINDING)
    if role.sslrootcert not in ("", "system") and not ignores_authority:
        yield str(cluster.sql.sslrootcert or role.sslrootcert), "verifies the servers"
    if role.sslmode != "disable":
        yield from ((path, "logs in") for path in (role.sslcert, role.sslkey) if path)


def server_problems(cluster: Cluster, servers: Sequence[Member]) -> Iterator[str]:
    """Yield each reason why the servers could not work with the keeper, with its fix."""
    for member in servers:
        # As the primary, a node serves every other node and the keeper.
        sql = member.server.sql
        needed = max(len(cluster.nodes), sql["senders"] + 1)
        if sql["max_wal_senders"] < needed:
            yield (
                f"max_wal_senders is {sql['max_wal_senders']} on {member.name}, which leaves none"
                " for the keeper.\nRun this there, then restart PostgreSQL, standbys first:"
                f" psql -c 'alter system set max_wal_senders = {needed + SPARE_SENDERS}'"
            )
    names = {member.name: _application_name(servers, member) for member in servers[1:]}
    for node, name in names.items():
        if is_keeper(name) or (name and list(names.values()).count(name) > 1):
            yield (
                f"{node} shares its application_name, {name}, with another receiver.\n"
                f"Set application_name={node} in its primary_conninfo, then reload it."
            )


def commit_warnings(cluster: Cluster, servers: Sequence[Member]) -> Iterator[str]:
    """Yield a warning for whatever would make commits wait, or leave them unprotected."""
    primary = servers[0]
    reasons = {
        n: "has `priority: never`" for n, k in cluster.nodes.items() if k.priority == "never"
    }
    for standby in servers[1:]:
        if not streams_from(standby, primary):
            reasons.setdefault(standby.name, f"does not stream from {primary.name}")
        yield from _replay_warnings(cluster, standby, is_candidate=standby.name not in reasons)
    reasons.pop(primary.name, None)
    unusable = listed(f"{node} {reason}" for node, reason in reasons.items())
    if reasons and stays_asynchronous(cluster, cluster.nodes.keys() - {primary.name}):
        yield f"WARNING: {unusable}, so no failover is possible, and commits stay asynchronous."
    elif reasons and len(cluster.nodes) - 1 - len(reasons) < cluster.synchronous_count:
        yield (
            f"WARNING: {unusable}, so commits will depend on the keeper, and a failover may be"
            " impossible. Commits will stall while this host is down."
        )
    if (level := primary.server.sql["synchronous_commit"]) not in ("on", "remote_write"):
        effect = "commits wait for no receiver, and a failover can still lose them"
        if level == "remote_apply":
            effect = "commits will wait until a standby has replayed them, despite the keeper"
        yield (
            f"WARNING: synchronous_commit is {level} on {primary.name}, so {effect}.\n"
            "To change that: failoverd set synchronous_commit=on"
        )


def _replay_warnings(cluster: Cluster, standby: Member, *, is_candidate: bool) -> Iterator[str]:
    sql, effects = standby.server.sql, []
    if is_candidate:
        effects.append("A failover to it must first replay its backlog.")
        effects.append("Commits wait for its replay only with remote_apply.")
    if cluster.sql.user not in sql["passwords"]:
        effects.append("failoverd cannot log in to it until it has replayed the new roles.")
    if effects and sql["apply_delay"]:
        yield (
            f"WARNING: {standby.name} is delayed (recovery_min_apply_delay = {sql['apply_delay']})."
            f" {' '.join(effects)}\nTo end the delay, run there: psql -c"
            " 'alter system set recovery_min_apply_delay = 0' -c 'select pg_reload_conf()'"
        )
    if effects and sql["replay_paused"]:
        yield (
            f"WARNING: replay is paused on {standby.name}. {' '.join(effects)}\n"
            "To resume it, run there: psql -c 'select pg_wal_replay_resume()'"
        )


def why_not_acknowledging(status: Status, primary: Member, *, is_receiver: bool) -> str:
    """Return what keeps the keeper from protecting commits, or "" if the primary shows it does.

    `is_receiver` is false if the keeper's site excludes it, in which case it only has to stream.
    Raises SetupError if waiting would not help.
    """
    report = status.get("keeper")
    if report is None:
        return "the daemon has not started the keeper"
    servers = look_at(primary.host.machine, ()).servers
    sql = next((s.sql for s in servers if s.data_dir == primary.server.data_dir), {})
    if sql.get("keeper_acknowledges" if is_receiver else "keepers"):
        in_force = status["synchronous"]["in_force"]
        return "" if in_force else f"commits on {primary.name} are not known to be synchronous yet"
    if status["mode"] == "observe":
        raise SetupError(
            "The keeper is set up, but acknowledges no commits while failoverd only observes.\n"
            "Remove `mode: observe` from the configuration, then run: failoverd reload"
        )
    if status["paused_by"] is not None:
        raise SetupError(
            "The keeper is set up, but acknowledges no commits until the pause ends.\n"
            "To end it: failoverd resume"
        )
    if not sql.get("keepers"):
        return f"the keeper does not stream from {primary.name} ({report['sentence'].rstrip('.')})"
    return f"synchronous_standby_names on {primary.name} does not name the keeper"


def _application_name(servers: Sequence[Member], standby: Member) -> str:
    """Return the name that the primary sees for a standby after setup, or "" if it is unknown."""
    if gets_application_name(servers[0], standby):
        return standby.name.lower()
    rows, addresses = servers[0].server.sql["standbys"], known_addresses(standby.host)
    seen = next((row["name"] for row in rows if row["address"] in addresses), "")
    return str(standby.server.sql["own_name"] or seen).lower()

"""Checks of each database host: its programs, disks, files, units and clock."""

import re
from dataclasses import replace

from failoverd.core.facts.cluster import Outcome
from failoverd.core.facts.values import NodeName
from failoverd.core.policy import Mode, Policy
from failoverd.core.readiness import decisions
from failoverd.core.readiness.fixes import (
    Fix,
    allow_local_superuser,
    as_postgres,
    as_root,
    here,
    reload_server,
)
from failoverd.core.readiness.slot_limit import oversized_slot_limit
from failoverd.core.readiness.survey import (
    Check,
    HostReadiness,
    OfHost,
    OfNode,
    Row,
    Survey,
    Verdict,
    combined,
    fails,
    not_known,
    passes,
    warns,
)
from failoverd.text import listed, shell_word, size, span

WAL_SPACE_FAIL_BYTES, WAL_SPACE_WARN_BYTES = 128 << 20, 1 << 30
REQUIRED_TOOLS = ("pg_ctl", "pg_controldata", "pg_isready", "psql")
SALVAGING = ("pg_waldump",)
REJOINING = ("pg_rewind", "pg_basebackup")
_MAJOR = re.compile(r"\(PostgreSQL\)\s+(\d+)")


def server_tools(survey: Survey, node: NodeName, host: HostReadiness) -> Check | None:
    """The PostgreSQL programs are installed and match the server's major version.

    Copying missing WAL from an old primary needs `pg_waldump`.
    """
    if host.tools is None:
        return not_known("the programs' versions could not be read")
    for tool in _required_tools(survey.policy):
        version = host.tools.get(tool, "")
        major = _MAJOR.search(version)
        if not version:
            message = f"{tool} is not installed, or not in postgres.bin_dir"
        elif major is None or int(major[1]) != host.major:
            message = (
                f"the data directory is for PostgreSQL {host.major}, but the installed program is"
                f" {version}"
            )
        else:
            continue
        if tool in REJOINING:
            message = f"{message}: this node could not rejoin as a standby after a failover"
            return warns(decisions.NO_REJOIN_TOOLS, message, _install(node, host.major))
        return fails(message, _install(node, host.major))
    return passes(f"the PostgreSQL {host.major} programs are installed")


def _required_tools(policy: Policy) -> tuple[str, ...]:
    salvaging = SALVAGING if policy.salvage else ()
    return (*REQUIRED_TOOLS, *salvaging, *(REJOINING if policy.can_rejoin else ()))


def _install(node: NodeName, major: int) -> Fix:
    note = (
        f"with dnf, install postgresql{major}-server; also set postgres.bin_dir to its bin"
        " directory"
    )
    return as_root(node, f"apt-get install postgresql-{major}", note)


def container(survey: Survey, node: NodeName, host: HostReadiness) -> Check | None:
    """PostgreSQL does not run in a container, which is not supported."""
    if not host.in_container:
        return passes("PostgreSQL does not appear to run in a container on this node")
    return fails(
        "PostgreSQL on this node runs in a container, which failoverd does not support yet: do not"
        " rely on a failover",
        here("failoverd setup", "run this after moving PostgreSQL out of the container"),
    )


_UTILITY_DEFECTS = {
    "flock": "the host's `flock` is missing or does not lock, so failoverd cannot act on this node",
    "timeout": "the host's `timeout` program fails to enforce or to report a time limit, so a"
    " hung server can go undetected",
    "sync": "the host's `sync` cannot write a file to disk, so failoverd cannot act on this node",
}


def host_utilities(survey: Survey, node: NodeName, host: HostReadiness) -> Check | None:
    """The host's `flock`, `timeout`, `head` and `sync` commands work as a failover requires."""
    if host.broken_utilities:
        package = "util-linux" if host.broken_utilities == ("flock",) else "coreutils"
        return fails(
            "; ".join(
                _UTILITY_DEFECTS.get(name, f"the host's `{name}` does not work")
                for name in host.broken_utilities
            ),
            as_root(
                node,
                f"type {' '.join(host.broken_utilities)}",
                f"install the distribution's {package} package, and remove any other version",
            ),
        )
    if host.head_reads_ahead:
        return fails(
            "the host's `head -c` reads more input than requested, so sending WAL to it during a"
            " failover can fail",
            as_root(node, "apk add coreutils", "or install GNU coreutils in another way"),
        )
    if host.syncs_everything:
        return warns(
            decisions.SLOW_SYNC,
            "the host's `sync` flushes every file system instead of one file, so heavy writes or a"
            " hung mount can delay or abort a failover",
            as_root(node, "sync --version", "put GNU sync 8.24 or later into /usr/local/bin"),
        )
    return passes("the host's `flock`, `timeout`, `head` and `sync` behave as a failover needs")


STARTING_OR_STOPPING = (Outcome.STARTING_UP, Outcome.SHUTTING_DOWN)
_SHUTTING_DOWN = re.compile("the database system is shutting down")


def local_sql(survey: Survey, node: NodeName, host: HostReadiness) -> Check | None:
    """The owner of the data directory can connect over the Unix socket."""
    if not host.local_sql:
        return passes("the owner of the data directory can connect over the Unix socket")
    is_refusing = survey.view.report(node).fresh.outcome in STARTING_OR_STOPPING
    if is_refusing or _SHUTTING_DOWN.search(host.local_sql) or node not in survey.found.servers:
        # A server that is starting or stopping refuses all connections. The sql check reports that,
        # but only after its retries.
        return not_known(f"SQL failed both over the network and locally: {host.local_sql}")
    return fails(
        "the owner of the data directory cannot connect over the Unix socket, which a failover"
        f" needs: {host.local_sql}",
        allow_local_superuser(node, survey.found.run_by.get(node, {})),
    )


def epoch_kept(survey: Survey, node: NodeName, host: HostReadiness) -> Check | None:
    """The host's state directory for failoverd is writable, and its disk is not full.

    The host stores the latest failover's number there, so that it can refuse outdated actions.
    A full disk, there or in the data directory, is only a warning while spare files are left.
    """
    if host.epoch_kept:
        return fails(
            "failoverd cannot write to its state directory on the host, so it will not act on this"
            f" node: {host.epoch_kept}",
            as_root(
                node,
                f"install -d -o {host.user} -m 700 ~{host.user}/.failoverd",
                "or set postgres.host_state_dir",
            ),
        )
    if directory := host.full_directory:
        return fails(
            f"the disk of {directory} is full, and failoverd has too few usable spare files there:"
            " it may be unable to fence, disconnect or start this node",
            _free_space(node, directory),
        )
    if directory := host.directory_on_spares:
        return warns(
            decisions.ON_SPARE_FILES,
            f"the disk of {directory} is full: failoverd uses up its spare files there",
            _free_space(node, directory),
        )
    return passes("failoverd can write to its state directory on the host")


def _free_space(node: NodeName, directory: str) -> Fix:
    path = shell_word(directory)
    return as_root(node, f"df -h {path}; df -i {path}", "then free space or inodes on that disk")


def configuration(survey: Survey, node: NodeName, host: HostReadiness) -> Check | None:
    """The server's configuration files have no errors that prevent a reload or restart."""
    if not host.mistake:
        return passes("the server's configuration files have no errors")
    file, _, line = host.mistake_at.rpartition(":")
    return fails(
        "the server's configuration has an error, so it ignores reloads and would fail to restart:"
        f" {host.mistake} ({host.mistake_at})",
        as_postgres(
            node,
            f"sed -i '{line}s/^/# /' {shell_word(file)}"
            f" && {reload_server(survey.found.run_by.get(node, {}))}",
            "this comments the line out; alternatively, correct it",
        ),
    )


def readable_files(survey: Survey, node: NodeName, host: HostReadiness) -> Check | None:
    """The server can read every top-level entry of its data directory."""
    if not host.unreadable:
        return passes("the server can read every top-level entry of its data directory")
    files = " ".join(map(shell_word, host.unreadable))
    return warns(
        decisions.UNREADABLE_FILES,
        f"the server cannot read {files}: while it is the primary, base backups fail and an old"
        " primary may be unable to rejoin",
        as_root(node, f"chown postgres {files}", "or move those files out of the data directory"),
    )


def disk_space(survey: Survey, node: NodeName, host: HostReadiness) -> Check | None:
    """The disks have 1 GB free for WAL, and room for a new base backup.

    Less space is a warning. Less than 128 MB or no free inode, for WAL or for data, is a failure.
    A `max_slot_wal_keep_size` that exceeds the free space is a warning too.
    """
    space, limit = _free_space_result(survey, node, host), oversized_slot_limit(survey, node, host)
    if space.fixes and host.kept_directories:
        space = replace(space, fixes=(_review_kept_data(node, host), *space.fixes))
    if limit is None or space.failed:
        return space
    return combined([space, limit]) if space.verdict is Verdict.WARN else limit


def _review_kept_data(node: NodeName, host: HostReadiness) -> Fix:
    return as_root(
        node,
        f"du -sh {' '.join(map(shell_word, host.kept_directories))}",
        "a rejoin or rebuild kept this old data; remove it if you need no commit from it, and your"
        " archive has its WAL",
    )


def _free_space_result(survey: Survey, node: NodeName, host: HostReadiness) -> Check:
    free = host.wal_free_bytes
    grow = here(f"enlarge the file system of pg_wal on {node}, or remove whatever retains WAL")
    if free is not None and free < WAL_SPACE_FAIL_BYTES:
        return fails(f"{_LOW_WAL_SPACE.format(size(free))}", grow)
    room = host.data_free_bytes
    grow_data = here(f"enlarge the file system of the data directory on {node}")
    if room is not None and room < WAL_SPACE_FAIL_BYTES:
        return fails(
            f"only {size(room)} free in the data directory, which a start or a promotion writes to",
            grow_data,
        )
    # pg_wal grows and shrinks with each checkpoint, which must not make the verdict flap.
    margin = 1.25 if (decisions.LOW_WAL_SPACE, node) in survey.raised else 1
    if free is not None and free < WAL_SPACE_WARN_BYTES * margin:
        return warns(decisions.LOW_WAL_SPACE, f"{_LOW_WAL_SPACE.format(size(free))}", grow)
    primary = None if survey.primary is None else survey.found.servers.get(survey.primary)
    databases_bytes = None if primary is None else primary.databases_bytes
    if (
        survey.policy.can_rejoin
        and databases_bytes is not None
        and room is not None
        and (lacking_bytes := _room_for_copy(databases_bytes) - room) > 0
    ):
        return warns(
            decisions.NO_ROOM_FOR_COPY,
            f"the databases take {size(databases_bytes)}: a new base backup after a failover would"
            f" need {size(lacking_bytes)} more than the {size(room)} that are free",
            grow_data,
        )
    if free is None:
        return not_known("the free space could not be read")
    return passes(f"{size(free)} free for WAL")


def _room_for_copy(databases_bytes: int) -> int:
    """Return the space that a full copy demands (check_room in copy_checks.sh)."""
    return databases_bytes + databases_bytes // 10 + (64 << 20)


_LOW_WAL_SPACE = "only {} free for WAL; PostgreSQL shuts down when the disk is full"


def unit_restart(survey: Survey, node: NodeName, host: HostReadiness) -> Check | None:
    """The systemd unit exists and does not restart the server automatically."""
    if not host.unit:
        return None
    if not host.unit_loaded:
        return fails(
            f"systemd has no unit {host.unit}, so failoverd could not keep PostgreSQL stopped",
            as_root(
                node,
                "systemctl list-units 'postgresql*'",
                "then set postgres.service to the unit that runs PostgreSQL",
            ),
        )
    if host.restart in ("", "no"):
        return passes(f"systemd does not restart {host.unit} automatically")
    folder = shell_word(f"/etc/systemd/system/{host.unit.removesuffix('.service')}.service.d")
    return warns(
        decisions.UNIT_RESTARTS,
        f"{host.unit} has Restart={host.restart}: during a failover, systemd restarts the old"
        " primary read-only, which delays the failover",
        as_root(
            node,
            f"mkdir -p {folder}; printf '[Service]\\nRestart=no\\n' > {folder}/failoverd.conf;"
            " systemctl daemon-reload",
        ),
    )


def host_program(_: Survey, node: NodeName, host: HostReadiness) -> Check | None:
    """The copy of failoverd's program that is installed on the host, if any, is up to date."""
    name = shell_word(node)
    note = f"this updates the host program; to print it instead: failoverd host-program {name}"
    update = here("failoverd setup", note)
    if host.stale_settings:
        keys = listed(_CONFIGURATION_KEYS.get(n, f"postgres.{n}") for n in host.stale_settings)
        message = f"the host program still uses an earlier value of {keys}"
        return warns(decisions.STALE_PROGRAM, message, update)
    if host.program_outdated:
        message = "the host program is from another release: it works, but may lack newer features"
        return warns(decisions.OTHER_RELEASE, message, update)
    return passes("the host program is from this release")


_CONFIGURATION_KEYS = {
    "copy_command": "the restore command in `rebuild`",
    "state_dir": "postgres.host_state_dir",
}


def other_manager(survey: Survey, node: NodeName) -> Check | None:
    """No Patroni, repmgrd, Pacemaker, pg_auto_failover or stolon manages the server."""
    manager = survey.memory.other_managers.get(node, "")
    if not manager:
        return passes("no other failover manager runs on this node")
    if survey.policy.mode is Mode.OBSERVE:
        return passes(f"{manager} runs on this node, and failoverd is in observe mode")
    return fails(
        f"{manager} runs on this node and may also fail over this server, in conflict with"
        " failoverd",
        here(
            f"postgres: {{unrelated_managers: [{manager}]}}",
            "add this if that manager does not manage this server",
        ),
        as_root(
            node,
            f"systemctl disable --now {unit_of(manager)}",
            "this disables that manager; or set failover.mode: observe, so that failoverd only"
            " monitors",
        ),
    )


def unit_of(manager: str) -> str:
    units = {"pacemakerd": "pacemaker", "pg_autoctl": "pgautofailover"}
    return shell_word(units.get(manager, manager))


def own_unit(survey: Survey, node: NodeName, host: HostReadiness) -> Check | None:
    """The configured systemd unit runs only this server."""
    if not host.shared_unit:
        return passes("the server's systemd unit runs no other server") if host.unit else None
    own = host.own_unit or "the unit that runs only this server"
    return fails(
        f"{host.shared_unit} also runs other servers, which a failover would stop too; use {own}"
        " instead",
        here(f"set postgres.service of {node} to {own}"),
    )


def shared_memory(survey: Survey, node: NodeName, host: HostReadiness) -> Check | None:
    """The server keeps its shared memory when its owner logs out."""
    if not host.loses_memory_of:
        return passes("PostgreSQL keeps its shared memory when its operating system user logs out")
    owner = host.loses_memory_of
    return warns(
        decisions.REMOVES_IPC,
        f"systemd removes PostgreSQL's shared memory when {owner}'s last session ends (RemoveIPC),"
        " and PostgreSQL then refuses new connections; failoverd keeps a login open to prevent"
        " this, but only while it is running and connected",
        as_root(node, f"loginctl enable-linger {shell_word(owner)}"),
    )


HOST_ROWS: tuple[Row, ...] = (
    *map(OfHost, (server_tools, local_sql, epoch_kept, configuration, readable_files,
                  disk_space, unit_restart, host_program)),
    OfNode(other_manager),
    *map(OfHost, (own_unit, shared_memory, container, host_utilities)),
)  # fmt: skip
MAX_CLOCK_SKEW_S = 2.0


def clock(_: Survey, node: NodeName, host: HostReadiness) -> Check | None:
    """The host's clock is within 2 s of failoverd's. No decision depends on this."""
    if abs(host.clock_ahead_s) <= MAX_CLOCK_SKEW_S:
        return passes("the host's clock agrees with failoverd's")
    direction = "ahead of" if host.clock_ahead_s > 0 else "behind"
    return warns(
        decisions.CLOCK_SKEW,
        f"the host's clock is {span(abs(host.clock_ahead_s))} {direction} failoverd's: log"
        " timestamps will not match",
        as_root(node, "timedatectl set-ntp true"),
    )

"""Implements `failoverd setup --undo`, and undoes recorded steps for `failoverd remove`."""

from __future__ import annotations

import enum
import shlex
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

import click

from failoverd.config.document import ConfigurationErrors
from failoverd.config.load import load
from failoverd.config.models import Configuration, Daemon
from failoverd.setup.findings import Server
from failoverd.setup.hosts import SetupError, Shell, in_parallel, logged_in, this_machine
from failoverd.setup.plan import REPLICATION
from failoverd.setup.record import Entry, Record, arguments_of
from failoverd.setup.run_steps import look_at
from failoverd.setup.steps import TO_DO, Step
from failoverd.text import listed, sql_literal, they


class Result(enum.StrEnum):
    GONE = "gone"
    LEFT = "left"
    """The change was deliberately not undone. This does not count as a failure."""
    KEPT = "kept"
    """The change should have been undone, but was not."""


@dataclass(frozen=True, slots=True)
class Undone:
    """The result of undoing one change that `failoverd setup` had made."""

    entry: Entry
    result: Result
    reason: str = ""

    def __str__(self) -> str:
        reason = f"\n      {self.reason}" if self.reason else ""
        return f"{self.result}  {label(self.entry)}{reason}"


def label(entry: Entry) -> str:
    """Describe a change that setup made, on one line that begins with the name of its host."""
    arguments = arguments_of(entry)
    title = entry["title"].splitlines()[0].rstrip(":")
    subject = "the rules " if "rules" in arguments else ""
    return f"{entry['node'] or 'this machine'}: {subject}{title}"


def undo_script(entry: Entry, keep_role: str = "") -> str:
    """Return the shell script that undoes a change that setup made.

    That is normally the script that was recorded with the change. For pg_hba.conf and known_hosts,
    whose lines change as nodes are added and removed, this release's script is used instead,
    because an earlier release's may not allow for that. pg_hba.conf rules for the role `keep_role`
    are kept.
    """
    arguments = arguments_of(entry)
    if "rules" in arguments:
        file = entry["title"].splitlines()[0].removeprefix("at the top of ").removesuffix(":")
        arguments |= {"hba_file": file, "keep_role": keep_role}
        return Step("", "", "access_rules", arguments, undoes_partly=True).take_back
    if arguments.keys() == {"path", "text"}:
        return Step("", "", "lines", arguments, undoes_partly=True).take_back
    return entry["take_back"]


def undo_entry(entry: Entry, shells: Sequence[Shell], keep_role: str = "") -> Undone:
    """Undo a change that setup made, trying each of the given hosts until one succeeds."""
    complaints = []
    for shell in shells:
        answer = shell.run(undo_script(entry, keep_role))
        if answer.status == 0:
            return Undone(entry, Result.GONE)
        if answer.status != TO_DO:
            complaints.append(answer.complaint)
    return Undone(entry, Result.KEPT, [*complaints, _CHANGED][0])


_CHANGED = "it has changed since setup created it"


@dataclass(frozen=True, slots=True)
class UndoRequest:
    """The command-line arguments of `failoverd setup --undo`."""

    file: Path
    hosts: tuple[str, ...] = ()
    cluster: str | None = None
    to_print: bool = False


class PartialUndoError(SetupError):
    """Raised when `setup --undo` is limited to some hosts or clusters, which is not supported."""


def undo_setup(
    request: UndoRequest, confirm: Callable[[str], None], end_daemon: Callable[[Shell, Path], None]
) -> int:
    """Undo the changes that setup made. Return 1 if any could not be undone, and 0 otherwise.

    The `end_daemon` callback stops the daemon first. It receives a local shell and the state
    directory, and raises SetupError if the daemon must keep running.
    """
    file, local = request.file, this_machine(request.file.parent)
    record = Record(local, str(file.parent))
    if not record.made:
        raise SetupError(f"nothing to undo: `failoverd setup` has no record in {file.parent}")
    try:
        configuration = load(file, check_files=False)
    except ConfigurationErrors:
        configuration = None
    _refuse_partial_undo(request, record, configuration)
    entries = list(reversed(record.made))
    if request.to_print:
        click.echo("# Stop failoverd first. Then run these commands in order, as root.")
        for entry in entries:
            click.echo(f"\n# On {label(entry)}\n(\n{undo_script(entry)})")
        return 0
    confirm("\n".join(["To be removed, newest first:", *(f"  - {label(e)}" for e in entries), ""]))
    with logged_in() as logins:
        logged = logins.to_all([e["target"] for e in entries if e["target"]], directly=False)
        if not all("daemon_stopped" in entry for entry in entries):
            end_daemon(local, (configuration.daemon if configuration else Daemon()).state_dir)
            record.mark(entries, "daemon_stopped")
        results = list(_undo_all(record, {"": local, **logged}, file, configuration))
    return int(Result.KEPT in results)


def _refuse_partial_undo(
    request: UndoRequest, record: Record, configuration: Configuration | None
) -> None:
    """Raise PartialUndoError if the arguments name only some of the hosts or clusters."""
    clusters = {} if configuration is None else configuration.clusters
    if request.cluster is not None and clusters and list(clusters) != [request.cluster]:
        raise PartialUndoError(
            f"--undo removes everything that setup made, and {request.file} has"
            f" the clusters {listed(clusters)}, not only {request.cluster}. Nothing was removed."
        )
    current = [entry for entry in record.made if entry["node"] and "node_removed" not in entry]
    nodes = {name: entry["node"] for entry in current for name in (entry["target"], entry["node"])}
    nodes |= {node.host: name for c in clusters.values() for name, node in c.nodes.items()}
    if unknown := [host for host in request.hosts if host not in nodes]:
        raise PartialUndoError(f"setup has changed nothing on {listed(unknown)}.")
    named = [nodes[host] for host in request.hosts]
    if named and {entry["node"] for entry in current if not entry["on"]} - set(named):
        commands = "".join(f"\n  failoverd remove {node}" for node in dict.fromkeys(named))
        raise PartialUndoError(
            f"--undo applies to the whole cluster, so nothing was removed. To remove only"
            f" {listed(request.hosts)}:{commands}\nTo remove everything:\n  failoverd setup --undo"
        )


def _undo_all(
    record: Record,
    logins: Mapping[str, Shell | SetupError],
    file: Path,
    configuration: Configuration | None,
) -> Iterator[Result]:
    """Undo every recorded step, newest first, and print and yield the result of each."""
    hosts = {target: s for target, s in logins.items() if target and isinstance(s, Shell)}
    inspected = in_parallel(lambda shell: look_at(shell, ()).servers, list(hosts.values()))
    servers = {
        target: [server for server in on_host if server.sql]
        for target, on_host in zip(hosts, inspected, strict=True)
    }
    clusters = [] if configuration is None else list(configuration.clusters.values())
    role = clusters[0].replication.user if clusters else REPLICATION
    password_files = {str(cluster.replication.password_file) for cluster in clusters}
    users = [t for t, on_host in servers.items() if role in map(_replication_user, on_host)]
    in_use = f"{they(users, 'replicates', 'replicate')} as {role}" if users else ""
    # Try current members first when dropping roles: a removed node may have become an independent
    # primary that has the same roles.
    current = {e["target"] for e in record.made if not e["on"] and "node_removed" not in e}
    members_first = sorted(hosts.values(), key=lambda shell: shell.called not in current)
    for entry in list(reversed(record.made)):
        shell, arguments = logins[entry["target"]], arguments_of(entry)
        path = "" if entry["node"] else arguments.get("path", "")
        if in_use and (entry["title"].startswith(f"the role {role},") or path in password_files):
            undone = Undone(entry, Result.LEFT, in_use)
        elif entry["on"] == "primary" and hosts:
            undone = undo_entry(entry, members_first)
        elif isinstance(shell, SetupError):
            result = Result.LEFT if "node_removed" in entry else Result.KEPT
            undone = Undone(entry, result, str(shell).splitlines()[0])
        else:
            undone = undo_entry(entry, [shell], role if in_use else "")
        if path == str(file) and undone.reason == _CHANGED:
            undone = Undone(entry, Result.LEFT, "the file was edited after setup wrote it")
        click.echo(undone)
        if undone.result is not Result.KEPT:
            record.forget(entry)
        yield undone.result
    if in_use:
        click.echo(f"left  the rules in pg_hba.conf for {role}\n      {in_use}")
    for target, on_host in servers.items():
        for server in on_host:
            for note in _leftovers(server):
                click.echo(f"left  {target}: {note}")


def _replication_user(server: Server) -> str:
    return str(server.sql["replication_user"]) if server.sql["in_recovery"] else ""


def _leftovers(server: Server) -> Iterator[str]:
    """Describe the settings and slots that the daemon may have created, which `--undo` leaves."""
    if limit := server.sql["slot_limit"]:
        yield (
            f"max_slot_wal_keep_size = {limit}, which failoverd sets at a failover\n"
            "      To reset it: psql -c 'alter system reset max_slot_wal_keep_size'"
        )
    for slot in server.sql["slots"]:
        if not slot["active"]:
            statement = f"select pg_drop_replication_slot({sql_literal(slot['name'])})"
            yield (
                f"the replication slot {slot['name']}, which is unused and retains WAL\n"
                f"      To drop it: psql -c {shlex.quote(statement)}"
            )

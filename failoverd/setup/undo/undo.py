"""Implements `failoverd setup --undo`.

The record says what this host has changed, and installed.py finds the rest on the hosts. The order
keeps the primary safe: stop the daemon, let commits stop waiting for its keeper, open the primary's
start gate and stop its watcher, and verify that. Only then end the keeper, which may be extending
the lease, and remove the roles and rules on which the watcher depends.
"""

import shlex
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

import click

from failoverd.config.daemon_section import Daemon
from failoverd.config.document import ConfigurationErrors
from failoverd.config.load import load
from failoverd.config.models import Configuration, Keeper
from failoverd.config.policy import keeper_directory
from failoverd.core.diagnosis.consumer_slots import RETAINING_SLOT
from failoverd.core.readiness.maintained_setting import RECORDS_DIRECTORY
from failoverd.setup.editing.missing_lines import HBA
from failoverd.setup.editing.templates import MARKER, Templates
from failoverd.setup.execution.confirmed_plan import ConfirmedPlan
from failoverd.setup.execution.installed import live_daemons
from failoverd.setup.execution.plan_text import NO_INTERRUPTION, hosts_by_text
from failoverd.setup.health import balancer_text
from failoverd.setup.hosts import keeper_service
from failoverd.setup.hosts.shell import SetupError, Shell, logged_in, this_machine
from failoverd.setup.planning.plan import REPLICATION
from failoverd.setup.record.record import Record
from failoverd.setup.record.record_entry import Entry, entry_of
from failoverd.setup.record.undo_steps import Result, Undone, label, undo_script
from failoverd.setup.steps import steps
from failoverd.setup.steps.step_kinds import Kind
from failoverd.setup.steps.synchronous import SETTING, depends_on_keeper
from failoverd.setup.undo.undo_survey import Survey, nodes_to_survey, survey_nodes
from failoverd.text import listed, they

_STOPS_DAEMON = (
    "A daemon that runs here is stopped and disabled, and its sessions are ended.\n"
    f"Its replication slot {RETAINING_SLOT} is dropped wherever it exists."
)
_GO_BACK = "Fix the error and try again, or go back: systemctl enable --now failoverd"


@dataclass(frozen=True, slots=True)
class UndoRequest:
    """The command-line arguments of `failoverd setup --undo`."""

    file: Path
    hosts: tuple[str, ...] = ()
    cluster: str | None = None
    to_print: bool = False
    verbose: bool = False


class PartialUndoError(SetupError):
    """Raised when `setup --undo` is limited to some hosts or clusters, which is not supported."""


EndDaemon = Callable[[Shell, Path | None], None]
"""Stops the local daemon, or raises SetupError if it must keep running.

It receives a local shell, and the state directory if a journal there may hold unfinished work.
"""


def undo_setup(request: UndoRequest, confirm: Callable[[str], None], end_daemon: EndDaemon) -> int:
    """Remove what setup installed. Return 1 if something could not be removed, and 0 otherwise."""
    file, local = request.file, this_machine(request.file.parent)
    record = Record(local, str(file.parent))
    configuration = _configuration_if_valid(file)
    if not (record.made or configuration or request.hosts):
        raise SetupError(
            f"nothing to undo: `failoverd setup` has no record in {file.parent}.\n"
            "To search the database hosts, name them all: failoverd setup --undo pg1 pg2"
        )
    _refuse_partial_undo(request, record, configuration)
    state_dir = (configuration.daemon if configuration else Daemon()).state_dir
    plan = ConfirmedPlan(confirm, record, verbose=request.verbose)
    with logged_in() as logins:
        logged = logins.to_all([e.target for e in record.made if e.target], directly=False)
        nodes = nodes_to_survey(record, configuration, file, request.hosts)
        survey = survey_nodes(logins, nodes)
        survey.refuse_without_primary()
        undo = _Undo(record, survey, {"": local, **logged}, file, configuration)
        if request.to_print:
            click.echo("\n".join(undo.to_paste()))
            return 0
        _refuse_live_daemons(survey, but_own=True)
        plan.propose(
            (), {}, effect=list(undo.effect()), to_undo=undo.to_remove, after=list(undo.remarks())
        )
        has_stopped = bool(record.made) and all(e.daemon_stopped for e in record.made)
        end_daemon(local, None if has_stopped or survey.is_settled else state_dir)
        if undo.stalling_primaries:
            undo.release_commits(plan)
        record.mark_daemon_stopped()
        # The daemon may have changed the roles while the operator read the list.
        survey = survey_nodes(logins, nodes)
        survey.refuse_without_primary()
        _refuse_live_daemons(survey, but_own=False)
        undo = _Undo(record, survey, undo.shells, file, configuration)
        plan.propose((), {}, to_undo=undo.to_remove)
        is_complete = undo.run(plan)
        after = survey_nodes(logins, nodes)
        if late := [entry_of(step, target) for step, target in after.synchronous_steps()]:
            is_complete &= _clear_again(plan, late, after)
            after = survey_nodes(logins, nodes)
    _list_leftovers([*after.leftovers(), *_keepers_left(survey, local, configuration)])
    if is_complete:
        _list_local_files(local, file.parent, state_dir, verbose=request.verbose)
    _print_verdict(after, is_complete=is_complete, had_health_checks=bool(undo.health_ports))
    return int(not is_complete)


def _configuration_if_valid(file: Path) -> Configuration | None:
    try:
        return load(file, check_files=False)
    except ConfigurationErrors:
        return None


def _list_leftovers(notes: Sequence[tuple[str, str]]) -> None:
    for note, hosts in hosts_by_text(notes).items():
        click.echo(f"left  {hosts}: {note}")


def _print_verdict(after: Survey, *, is_complete: bool, had_health_checks: bool) -> None:
    if had_health_checks:
        click.echo("A load balancer that still uses the health checks refuses all connections.")
    names = after.primary_names
    primaries = f" {they(names, 'is the primary', 'are the primaries')}." if names else ""
    click.echo(
        f"The setup is undone, and failoverd no longer fails over.{primaries}"
        if is_complete
        else "The undo is incomplete. Fix what is marked `kept`, then run the same command again."
    )


def _list_local_files(local: Shell, *directories: Path, verbose: bool) -> None:
    listing = f"find {shlex.join(map(str, directories))} -maxdepth 1 -type f"
    if files := sorted(local.run(listing).output.splitlines()):
        folders = dict.fromkeys(str(Path(file).parent) for file in files)
        what = listed(files) if verbose else f"files in {listed(folders)}"
        click.echo(f"left  this machine: {what}")


def _clear_again(plan: ConfirmedPlan, entries: Sequence[Entry], survey: Survey) -> bool:
    """Clear values of synchronous_standby_names that an unnoticed daemon has written meanwhile.

    That daemon can no longer log in, so ending its sessions is final. Return whether all are gone.
    """
    _end_daemon_sessions(survey)
    results = [plan.undo(e, [survey.hosts[e.target].member.host.machine]) for e in entries]
    for undone in results:
        plan.report(undone)
    return all(undone.result is Result.UNDONE for undone in results)


def _end_daemon_sessions(survey: Survey) -> None:
    for member in survey.running:
        if addresses := list(member.server.sql["daemons"]):
            member.host.machine.run(steps.end_sessions(member, addresses).act)


def _release_retained_wal(survey: Survey) -> None:
    """Drop the slots that only a daemon advances. One that remains is listed as a leftover."""
    slot = f"from pg_replication_slots where slot_name = '{RETAINING_SLOT}'"
    for member in survey.running:
        if any(row["name"] == RETAINING_SLOT for row in member.server.sql["slots"]):
            drop_slot = steps.sql_step(
                member,
                f"drop the replication slot {RETAINING_SLOT}",
                f"select count(*) = 0 {slot}",
                f"select pg_drop_replication_slot(slot_name) {slot};",
            )
            member.host.machine.run(drop_slot.act)


def _keepers_left(
    survey: Survey, local: Shell, configuration: Configuration | None
) -> Iterator[tuple[str, str]]:
    """Yield the host and a description of each directory in which a keeper has stored WAL."""
    daemon = configuration.daemon if configuration else Daemon()
    clusters = configuration.clusters if configuration else {}
    directories = [keeper_directory(daemon, n, c.keeper or Keeper()) for n, c in clusters.items()]
    for directory in directories or [daemon.state_dir / "wal"]:
        path = shlex.quote(str(directory))
        if local.run(f"test -d {path}").status == 0:
            note = f"{directory}, the keeper's WAL, which holds table data"
            yield "this machine", f"{note}\n      To delete it: rm -r {path}"
    for address in survey.other_keepers:
        usual = Daemon().state_dir / "wal"
        yield address, f"the keeper's directory (by default {usual}), which holds table data"


def _refuse_live_daemons(survey: Survey, *, but_own: bool) -> None:
    if live := live_daemons(survey.running, but_own=but_own):
        raise SetupError(
            f"a failoverd at {listed(live)} is still monitoring the cluster. Nothing was removed.\n"
            "Stop it there, then try again: systemctl disable --now failoverd"
        )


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
    current = [entry for entry in record.made if entry.node and not entry.node_removed]
    nodes = {name: entry.node for entry in current for name in (entry.target, entry.node)}
    nodes |= {node.host: name for c in clusters.values() for name, node in c.nodes.items()}
    configured = {name for cluster in clusters.values() for name in cluster.nodes}
    nodes |= {name: name for name in configured}
    if not nodes:
        return  # The named hosts are all that is known about the cluster.
    if unknown := [host for host in request.hosts if host not in nodes]:
        raise PartialUndoError(f"setup has changed nothing on {listed(unknown)}.")
    named = [nodes[host] for host in request.hosts]
    if named and {*configured, *(e.node for e in current if not e.is_role)} - set(named):
        commands = "".join(f"\n  failoverd remove {node}" for node in dict.fromkeys(named))
        raise PartialUndoError(
            f"--undo applies to the whole cluster, so nothing was removed. To remove only"
            f" {listed(request.hosts)}:{commands}\nTo remove everything:\n  failoverd setup --undo"
        )


def _location(entry: Entry) -> tuple[str, ...]:
    """Return where a change was made, which is the same whether it was recorded or found."""
    if entry.is_role:
        return entry.subject
    return entry.target, *(entry.arguments.get(name, "") for name in ("path", "from", "key"))


def _parts_of(entry: Entry, entries: Sequence[Entry]) -> list[Entry]:
    """Return all additions of lines to the entry's file, or else the entry alone."""
    if entry.kind != Kind.LINES:
        return [entry]
    return [e for e in entries if e.kind == Kind.LINES and _location(e) == _location(entry)]


def _merge_lines(entries: Sequence[Entry]) -> Iterator[Entry]:
    """Yield the entries, with one for all the lines that `setup` and `add` put into a file."""
    for entry in entries:
        parts = _parts_of(entry, entries)
        if len(parts) == 1:
            yield entry
        elif entry is parts[-1]:
            text = "\n".join(part.arguments["text"] for part in parts)
            yield replace(entry, arguments={**entry.arguments, "text": text})


class _Undo:
    """Decides what to remove and in which order, and removes it."""

    def __init__(
        self,
        record: Record,
        survey: Survey,
        shells: dict[str, Shell | SetupError],
        file: Path,
        configuration: Configuration | None,
    ) -> None:
        self._record, self._survey, self._file = record, survey, str(file)
        self.shells = shells | {t: host.member.host.machine for t, host in survey.hosts.items()}
        clusters = [] if configuration is None else list(configuration.clusters.values())
        self._role = clusters[0].replication.user if clusters else REPLICATION
        self._password_files = {str(cluster.replication.password_file) for cluster in clusters}
        self._served = [cluster.health_checks for cluster in clusters if cluster.health_checks]
        is_marked = any(host.member.host.has_templated_rules for host in survey.hosts.values())
        templated = configuration.templated if configuration else []
        self._templates = Templates([*templated, *[HBA] * is_marked], file)
        self._in_use = ""
        if users := survey.replicating_as(self._role):
            self._in_use = f"{they(users, 'replicates', 'replicate')} as {self._role}"
        elif survey.failures:
            self._in_use = f"{listed(survey.failures)} may replicate as {self._role}"
        self._found = [entry_of(step, target) for step, target in survey.steps()]
        locations = set(map(_location, self._found))
        recorded = [entry for entry in reversed(record.made) if _location(entry) not in locations]
        self._settings = [entry_of(step, target) for step, target in survey.synchronous_steps()]
        self.entries = sorted([*self._found, *_merge_lines(recorded)], key=self._rank)
        self._primary_gates = [entry for entry in self.entries if self._rank(entry) == 0]
        self._state_dir = (configuration.daemon if configuration else Daemon()).state_dir
        # Without a configuration, the default directory may belong to another daemon.
        records = shlex.quote(str(self._state_dir / RECORDS_DIRECTORY))
        self._forget_settings = f"rm -rf {records}" if configuration else ""
        self._has_lasting_keeper = keeper_service.runs_keeper(record.local, self._state_dir)

    def _rank(self, entry: Entry) -> int:
        if entry.is_gate:
            return 0 if entry.target in self._survey.primaries else 1
        return 4 if not entry.node else 3 if entry.is_role else 2

    @property
    def to_remove(self) -> list[Entry]:
        return [*self._settings, *(e for e in self.entries if not self.reason_to_stay(e))]

    @property
    def stalling_primaries(self) -> list[str]:
        """Return the primaries whose commits depend on a keeper that ends with the daemon."""
        running = [] if self._has_lasting_keeper else self._survey.running
        return [member.name for member in running if depends_on_keeper(member)]

    @property
    def health_ports(self) -> list[int]:
        """Return the ports on which the responders or the daemon answer health checks."""
        hosts = [installed.member.host for installed in self._survey.hosts.values()]
        return sorted(
            {port for section in self._served for port in section.ports.values()}
            | {
                balancer_text.check_on(host, host.health_address).port
                for host in hosts
                if host.health_address and "patroni" not in host.managers
            }
        )

    def effect(self) -> Iterator[str]:
        """Yield the lines that say what applications will notice."""
        if self.health_ports:
            yield balancer_text.undo_warning(self.health_ports, self._survey.primary_names)
            yield "Applications that connect directly stay connected, and no server is restarted."
        else:
            yield NO_INTERRUPTION
        commits = ", and commits become asynchronous" if self._settings else ""
        yield f"A failed primary will no longer be replaced{commits}."
        yield from self._warnings()

    def remarks(self) -> Iterator[str]:
        """Yield what the plan says besides the removals."""
        if not self.to_remove:
            yield "Nothing was found to remove."
        yield _STOPS_DAEMON
        if self._has_lasting_keeper:
            yield "Its keeper is stopped once commits no longer wait for it."

    def _warnings(self) -> Iterator[str]:
        for node in self.stalling_primaries:
            yield (
                f"WARNING: too few standbys stream from {node}, so its commits wait from the"
                f" daemon's stop until {SETTING} is cleared."
            )
        if self._survey.managed and self._survey.may_miss_primary:
            yield (
                f"WARNING: the primary was not reached, so its {SETTING} stays, and its commits"
                " wait whenever the receivers that it names are away."
            )

    def reason_to_stay(self, entry: Entry) -> Undone | None:
        """Return the result for a change that must not or cannot be undone, and otherwise None."""
        if self._templates.owns(entry):
            return Undone(entry, Result.LEFT, "a template owns that file")
        host = self._survey.hosts.get(entry.target)
        if entry.path.endswith(f"/{MARKER}") and host and host.has_marked_rules:
            return Undone(entry, Result.LEFT, "pg_hba.conf looks as if setup had edited it")
        target, shell = entry.target, self.shells[entry.target]
        path = "" if entry.node else entry.path
        is_role = entry.is_role and entry.arguments["role"] == self._role
        if self._in_use and (is_role or path in self._password_files):
            return Undone(entry, Result.LEFT, self._in_use)
        if entry.is_role and self._survey.hosts:
            return None
        if isinstance(shell, SetupError):
            result = Result.LEFT if entry.node_removed else Result.KEPT
            return Undone(entry, result, str(shell).splitlines()[0])
        is_member = not entry.node_removed
        if entry.is_gate and is_member and self._survey.may_be_replaced_primary(target):
            return Undone(
                entry, Result.KEPT,
                f"{entry.node} is not the primary and has no standby.signal, so only the gate"
                " keeps it from starting as a second primary.\n      Make it a standby"
                " (docs/repairs.md), then run: failoverd setup --undo",
            )  # fmt: skip
        return None

    def to_paste(self) -> Iterator[str]:
        yield from (f"# {line}" for text in self.effect() for line in text.splitlines())
        yield "# Stop failoverd first. Then run these commands in order, as root."
        for entry in (*self._settings, *self._primary_gates):
            yield f"\n# On {label(entry)}\n(\n{undo_script(entry)})"
        if self._has_lasting_keeper and not self._survey.may_miss_primary:
            script = keeper_service.ending_script(self._state_dir)
            yield f"\n# On this machine, if that has succeeded: stop the keeper\n(\n{script})"
        for entry in self.entries[len(self._primary_gates) :]:
            stays = self.reason_to_stay(entry)
            if stays and (entry.is_gate or stays.result is Result.LEFT):
                yield "\n# " + str(stays).replace("\n", "\n# ")
            else:
                yield f"\n# On {label(entry)}\n(\n{undo_script(entry, self._kept_role)})"
        if self._forget_settings:
            yield f"\n# On this machine: forget the maintained settings\n{self._forget_settings}"

    @property
    def _kept_role(self) -> str:
        return self._role if self._in_use else ""

    def release_commits(self, plan: ConfirmedPlan) -> list[Result]:
        """Clear synchronous_standby_names. Raises SetupError if a primary keeps its value."""
        results = []
        for entry in self._settings:
            results.append(self._undo(plan, entry))
            if results[-1] is Result.KEPT and entry.target in self._survey.primaries:
                raise SetupError(
                    f"commits on {entry.node} are still synchronous, so nothing else was"
                    f" removed.\n{_GO_BACK}"
                )
        return results

    def _end_keeper(self) -> Result:
        reason = ""
        if self._survey.may_miss_primary:
            reason = "commits may wait for it, because the primary was not reached"
        elif self._record.local.run(keeper_service.ending_script(self._state_dir)).status != 0:
            reason = f"it has not stopped. See: systemctl status {keeper_service.UNIT}"
        result = Result.KEPT if reason else Result.UNDONE
        if self._has_lasting_keeper:
            kept = f"{result}  this machine: the keeper's process\n      {reason}"
            click.echo(kept if reason else "The keeper has stopped.")
        return result

    def run(self, plan: ConfirmedPlan) -> bool:
        """Undo the changes and print the result of each. Return whether none had to be kept."""
        results = self.release_commits(plan)
        results += [self._undo(plan, entry) for entry in self._primary_gates]
        results.append(self._end_keeper())
        _end_daemon_sessions(self._survey)
        _release_retained_wal(self._survey)
        on_hosts = [entry for entry in self.entries if entry.node]
        results += [self._undo(plan, entry) for entry in on_hosts[len(self._primary_gates) :]]
        for target, error in self._survey.failures.items():
            click.echo(f"kept  {target}: whatever is installed there\n      {error}")
            if self._survey.managed or any(self._survey.synchronous_steps()):
                click.echo(f"      If it is promoted, its {SETTING} may make commits wait.")
        are_hosts_done = Result.KEPT not in results and not self._survey.failures
        # Until then, the record and the configuration tell the next run where the cluster is.
        if are_hosts_done:
            self._record.forget(*(entry for entry in self._record.made if entry.node))
            if self._forget_settings:  # A later setup's daemon would report them as removed.
                self._record.local.run(self._forget_settings)
        for entry in self.entries[len(on_hosts) :]:
            if are_hosts_done or entry.path != self._file:
                results.append(self._undo(plan, entry))
                if results[-1] is not Result.KEPT:
                    self._record.forget(*_parts_of(entry, self._record.made))
        if not are_hosts_done and self._record.made:
            click.echo(f"kept  this machine: {self._file} and the record, for the next run")
        return are_hosts_done and Result.KEPT not in results

    def _undo(self, plan: ConfirmedPlan, entry: Entry) -> Result:
        undone = self.reason_to_stay(entry) or plan.undo(
            entry, self._shells_for(entry), self._kept_role
        )
        if undone.was_modified and entry.path == self._file:
            undone = Undone(entry, Result.LEFT, "the file was edited after setup wrote it")
            if entry is not [e for e in self.entries if e.path == self._file][-1]:
                return undone.result  # The file is reported once, with its oldest change.
        plan.report(undone)
        if self._rank(entry) == 0 and self._survey.is_gate_still_closed(entry.target):
            raise SetupError(
                f"the start gate of the primary {entry.node} is still closed, so nothing else"
                f" was removed.\n{_GO_BACK}"
            )
        return undone.result

    def _shells_for(self, entry: Entry) -> list[Shell]:
        """Return the hosts on which to try. A recorded role is dropped on the current primary."""
        targets = [entry.target]
        if entry.is_role and entry not in self._found:
            targets = self._survey.primaries or list(self._survey.hosts) or targets
        return [shell for target in targets if isinstance(shell := self.shells[target], Shell)]

"""Compare the configuration file with the running configuration, for a reload."""

import asyncio
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace
from pathlib import Path

from failoverd.config.document import ConfigurationErrors
from failoverd.config.load import load
from failoverd.config.models import Configuration
from failoverd.core.readiness.survey import DaemonHostReadiness
from failoverd.core.reconcile.thaws import pending_thaws
from failoverd.core.state.jobs import Job
from failoverd.core.state.machine import Machine
from failoverd.core.state.states import Blocked, name_of
from failoverd.observability.node_table import job_state
from failoverd.survey.owners import with_owners


@dataclass(frozen=True, slots=True)
class Changes:
    """The sorted names of the clusters that a reload adds, removes and changes."""

    added: tuple[str, ...]
    removed: tuple[str, ...]
    changed: tuple[str, ...]

    def __str__(self) -> str:
        groups = {"added": self.added, "removed": self.removed, "changed": self.changed}
        parts = [f"clusters {word}: {', '.join(names)}" for word, names in groups.items() if names]
        return "; ".join(parts) or "no cluster has changed"


def changes(before: Configuration, after: Configuration) -> Changes:
    """Return the clusters that differ between two configurations.

    Files that a configuration refers to are not compared, because they are read on each use.
    """
    old, new = before.clusters, after.clusters
    return Changes(
        added=tuple(sorted(new.keys() - old.keys())),
        removed=tuple(sorted(old.keys() - new.keys())),
        changed=tuple(sorted(name for name in new.keys() & old.keys() if new[name] != old[name])),
    )


class ConfigurationFile:
    """Compares the configuration file on disk with the configuration in effect."""

    def __init__(self, path: Path, in_force: Configuration) -> None:
        self._path = path
        self._in_force = in_force
        self._read: tuple[object, Configuration | None] = (self._file_signature(), in_force)
        self._reading = asyncio.Lock()

    def _file_signature(self) -> object:
        try:
            stat = self._path.stat()
        except OSError as error:
            return error.errno
        return stat.st_ino, stat.st_size, stat.st_mtime_ns

    async def compare(self, cluster: str, own: DaemonHostReadiness) -> DaemonHostReadiness:
        """Check whether the configuration file has changes that are not in effect yet.

        `own` holds the results of the readiness probes of the daemon's own host. Return those
        results, with a note added if the settings of this cluster or of the daemon have changed.
        The file is parsed again only when it changes.
        """
        async with self._reading:
            stamp = self._file_signature()
            if stamp != self._read[0]:
                self._read = (stamp, await asyncio.to_thread(self._load))
        on_disk, changed = self._read[1], f"{self._path} has changes that are not in effect yet"
        own = with_owners(own, on_disk or self._in_force, cluster)
        if on_disk is None:
            invalid = f"{self._path} is now invalid: failoverd would fail to restart"
            return replace(own, not_in_force=invalid, reload=f"failoverd -c {self._path} check")
        if on_disk.daemon != self._in_force.daemon:
            return replace(own, not_in_force=changed, reload="systemctl restart failoverd")
        if on_disk.clusters.get(cluster) != self._in_force.clusters.get(cluster):
            return replace(own, not_in_force=changed)
        return own

    def _load(self) -> Configuration | None:
        try:
            return load(self._path)
        except ConfigurationErrors:
            return None


def why_not_removed(removed: tuple[str, ...], machines: Mapping[str, Machine]) -> str | None:
    """Return an error message if a cluster to be removed is in a failover, and otherwise None."""
    for name in removed:
        machine = machines[name]
        in_failover = machine.incident is not None or machine.in_procedure
        if in_failover and not isinstance(machine.state, Blocked):
            return (
                f"clusters.{name} cannot be removed during a failover "
                f"({name_of(machine.state)}): reload when it has finished; nothing was changed"
            )
    return None


def unfinished_jobs(machine: Machine) -> Iterator[str]:
    """Yield the pending actions that would be abandoned if the cluster were no longer monitored."""
    for node, job in sorted(machine.jobs.items()):
        if job.job is not Job.SUPERSEDED:
            yield f"{node} ({job_state(job.job)})"
    for node in sorted(pending_thaws(machine)):
        if node not in machine.jobs:
            yield f"{node} (detached from its primary)"
    if machine.dead_man is not None:
        node = machine.dead_man.node
        yield (
            f"{node} (its dead-man switch may be armed, and disarms itself within minutes; until"
            " then it can stop PostgreSQL if the node is isolated)"
        )

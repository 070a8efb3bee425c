"""Remember which settings this daemon has maintained, so that it notices when one is removed.

Each setting has a file in `state_dir/maintained/CLUSTER`. The file of a removed setting stays until
nothing is left of its effect, or until an operator deletes it to accept what is left. The files are
not in the journal, because each of several daemons has a configuration of its own.
"""

import contextlib
import shutil
import threading
from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import replace
from pathlib import Path

from pydantic import TypeAdapter, ValidationError

from failoverd import clock
from failoverd.api.haproxy_agent import ports_of
from failoverd.config.models import Configuration, HealthChecks
from failoverd.config.policy import to_policy
from failoverd.config.replication import with_replication
from failoverd.core.failover.default_replication import is_new_cluster
from failoverd.core.policy import Mode, Policy
from failoverd.core.readiness.leftovers import ClusterTraps, leftover_of, refusal_text
from failoverd.core.readiness.maintained_setting import (
    RECORDS_DIRECTORY,
    MaintainedSetting,
    SettingKind,
)
from failoverd.core.state.machine import Machine
from failoverd.daemon.maintained_settings import maintained_settings
from failoverd.durable_file import create_directory, write_file
from failoverd.observability import log
from failoverd.text import listed, shell_word

SETTLE_S = 10.0
"""How long after a reload an action of the old configuration may still reach a server."""

_SERVED_WHILE_OBSERVING = (SettingKind.KEEPER, SettingKind.HEALTH_CHECKS)
_FORMAT = TypeAdapter(MaintainedSetting)

Settings = dict[str, list[MaintainedSetting]]
Removals = Mapping[str, list[MaintainedSetting]]
"""The settings that each cluster would lose."""


class SettingRecords:
    """The records of all clusters. Except for `follow` and `inherit`, the methods use the disk."""

    def __init__(self, configuration: Configuration) -> None:
        self._directory = configuration.daemon.state_dir / RECORDS_DIRECTORY
        self._lock = threading.Lock()
        self._inherited: dict[str, list[MaintainedSetting]] = {}
        self._is_managed: dict[str, bool] = {}
        self._unwritten: dict[tuple[str, str], MaintainedSetting] = {}
        """The records that could not be written, by cluster and key. `refresh` retries them."""
        self.update(configuration)

    def update(self, configuration: Configuration, released: Collection[str] = ()) -> None:
        """Record a configuration that has taken effect. It lacks the `released` clusters."""
        with self._lock:
            self._configuration = configuration
            self._current = self._settings_by_cluster(configuration)
            self._settled_at = clock.monotonic() + SETTLE_S
            self._unwritten.clear()
            for name in released:
                shutil.rmtree(self._directory / name, ignore_errors=True)
            for name, cluster in configuration.clusters.items():
                self._record(name, is_observing=cluster.failover.mode is Mode.OBSERVE)
            self.lingering_checks = dict(self._lingering_checks(configuration))
            """The removed health checks that are still answered, because a balancer may poll."""

    def follow(self, cluster: str, machine: Machine) -> None:
        """Note whether failoverd manages the cluster's replication, which its file may not say."""
        self._is_managed[cluster] = machine.manages_sync_standbys and not is_new_cluster(machine)

    def _settings_by_cluster(self, configuration: Configuration) -> Settings:
        return {name: self._settings_of(name, configuration) for name in configuration.clusters}

    def _settings_of(self, name: str, configuration: Configuration) -> list[MaintainedSetting]:
        daemon, is_managed = configuration.daemon, self._is_managed.get(name, False)
        cluster = with_replication(configuration.clusters[name], daemon, is_managed=is_managed)
        return list(maintained_settings(name, cluster, daemon))

    def _record_defaults(self, name: str) -> None:
        """Record the settings that have come into effect without a change of the configuration."""
        cluster = self._configuration.clusters.get(name)
        if cluster is None:
            return
        if (settings := self._settings_of(name, self._configuration)) != self._current[name]:
            self._current[name] = settings
            self._record(name, is_observing=cluster.failover.mode is Mode.OBSERVE)

    def _record(self, cluster: str, *, is_observing: bool) -> None:
        recorded, current = self._read(cluster), self._current[cluster]
        keys = {setting.key for setting in current}
        for setting in current:
            earlier = [old for old in recorded if old.is_continued_by(setting)]
            if earlier or not is_observing or setting.kind in _SERVED_WHILE_OBSERVING:
                if setting not in (replace(old, record="") for old in earlier):
                    self._write(cluster, setting)
                _delete(old for old in earlier if old.key not in keys)

    def _lingering_checks(self, configuration: Configuration) -> Iterator[tuple[str, HealthChecks]]:
        taken: set[int] = set()
        for cluster in configuration.clusters.values():
            taken.update(port for _, port, _ in ports_of(cluster))
            taken.update(cluster.health_checks.ports.values() if cluster.health_checks else ())
        for name, cluster in configuration.clusters.items():
            for old in self._removed(name):
                ports = {
                    n: p for n, p in old.ports.items() if n in cluster.nodes and p not in taken
                }
                if ports:
                    yield name, HealthChecks.model_construct(listen=old.listen, ports=ports)

    def removals(self, configuration: Configuration) -> Removals:
        """Return the recorded settings that are in effect, and that a new configuration lacks."""
        wanted = self._settings_by_cluster(configuration)
        with self._lock:
            for name in self._configuration.clusters:
                self._record_defaults(name)
            return {
                name: [
                    old.without(wanted.get(name, ()))
                    for old in self._read(name)
                    if _is_among(old, current) and not _is_among(old, wanted.get(name, ()))
                ]
                for name, current in self._current.items()
            }

    def inherit(self, cluster: str, settings: Iterable[MaintainedSetting]) -> None:
        """Note another daemon's settings. They are written later, so that no failover waits."""
        for setting in settings:
            self._inherited.setdefault(cluster, []).append(setting)

    def refresh(
        self, cluster: str, machine: Machine, policy: Policy
    ) -> tuple[MaintainedSetting, ...]:
        """Return the cluster's removed settings, after forgetting those that have left nothing."""
        self.follow(cluster, machine)
        with self._lock:
            self._record_defaults(cluster)
            for setting in [s for (name, _), s in self._unwritten.items() if name == cluster]:
                self._write(cluster, setting)
            for setting in self._inherited.pop(cluster, ()):
                if not _is_among(setting, self._read(cluster)):
                    self._write(cluster, setting)
            self._supersede_keeper(cluster, machine, policy)
            removed = self._removed(cluster)
        # The keeper's disk may hang, which must not block a reload.
        gone = [old for old in removed if old.directory and _is_missing(old.directory)]
        with self._lock:
            if clock.monotonic() >= self._settled_at and not machine.in_procedure:
                gone += (
                    s for s in removed if not leftover_of(s, machine.view, machine.memory, policy)
                )
            _delete(old for old in gone if not _is_among(old, self._current.get(cluster, ())))
        return tuple(old for old in removed if old not in gone)

    def _supersede_keeper(self, cluster: str, machine: Machine, policy: Policy) -> None:
        """Record that a removed keeper is no longer needed, so that later lag is not a trap."""
        for old in self._removed(cluster):
            if old.kind is SettingKind.KEEPER and not old.is_superseded:
                leftover = leftover_of(old, machine.view, machine.memory, policy)
                if leftover and not leftover.is_trap:
                    self._write(cluster, replace(old, is_superseded=True, record=""))

    def warn_of_abandoned_clusters(self) -> None:
        """Log what is left of the clusters that were removed while no daemon ran."""
        for directory in sorted(self._directory.glob("*")):
            if directory.name not in self._current and (recorded := self._read(directory.name)):
                names = (old.route or f"`{old.kind}`" for old in recorded)
                log.logger().warning(
                    f"the cluster {directory.name} was removed from the configuration without"
                    f" undoing {listed(names)} (docs/reconfiguring.md). To dismiss this:"
                    f" rm -r {shell_word(str(directory))}"
                )

    def _removed(self, cluster: str) -> list[MaintainedSetting]:
        current = self._current.get(cluster, ())
        return [old.without(current) for old in self._read(cluster) if not _is_among(old, current)]

    def _read(self, cluster: str) -> list[MaintainedSetting]:
        recorded: list[MaintainedSetting] = []
        for file in sorted((self._directory / cluster).glob("*")):
            with contextlib.suppress(OSError, ValidationError):
                setting = _FORMAT.validate_json(file.read_bytes())
                if setting.key == file.name:  # Otherwise it is a draft that a crash has left.
                    recorded.append(replace(setting, record=str(file)))
        return recorded

    def _write(self, cluster: str, setting: MaintainedSetting) -> None:
        file = self._directory / cluster / setting.key
        is_retry = self._unwritten.pop((cluster, setting.key), None) is not None
        try:
            create_directory(file.parent)
            write_file(file, _FORMAT.dump_json(setting, exclude_defaults=True))
        except OSError as error:
            self._unwritten[cluster, setting.key] = setting
            if is_retry:
                return
            log.logger().warning(
                f"{file} cannot be written ({error.strerror}), so a removal of `{setting.kind}`"
                " may go unnoticed",
                cluster=cluster,
            )


def why_not_dropped(
    removals: Removals,
    before: Configuration,
    after: Configuration,
    machines: Mapping[str, Machine],
) -> str | None:
    """Return why a reload must not remove these settings, or None if they leave no trap."""
    clusters: list[ClusterTraps] = []
    for name, settings in sorted(removals.items()):
        if not settings:
            continue
        machine, stays = machines[name], name in after.clusters
        policy = to_policy((after if stays else before).clusters[name])
        leftovers = (leftover_of(old, machine.view, machine.memory, policy) for old in settings)
        if traps := [leftover for leftover in leftovers if leftover and leftover.is_trap]:
            clusters.append(ClusterTraps(name, traps, machine.paused_by is not None, stays))
    has_several = len({*before.clusters, *after.clusters}) > 1
    return refusal_text(clusters, names_clusters=has_several) if clusters else None


def _is_among(setting: MaintainedSetting, others: Iterable[MaintainedSetting]) -> bool:
    return any(map(setting.is_continued_by, others))


def _is_missing(directory: str) -> bool:
    try:
        Path(directory).stat()
    except OSError as error:
        return isinstance(error, FileNotFoundError)
    return False


def _delete(settings: Iterable[MaintainedSetting]) -> None:
    for setting in settings:
        with contextlib.suppress(OSError):
            Path(setting.record).unlink()

"""Adds a node to the configuration file, or removes one, and keeps its comments and layout."""

import re
import tempfile
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import yaml

from failoverd.config.document import ConfigurationErrors, Place, read
from failoverd.config.load import load
from failoverd.config.models import Cluster, Configuration
from failoverd.config.replication import with_existing_role, with_replication
from failoverd.durable_file import exists
from failoverd.setup.editing.missing_lines import CONFIG
from failoverd.setup.editing.templates import NO_TEMPLATES, Templates
from failoverd.setup.editing.yaml_edit import flow, with_additions, with_value, without
from failoverd.setup.hosts.shell import SetupError
from failoverd.setup.steps.steps import Step, edited_file

_DRAFT = re.compile(r"\S*/failoverd-draft-\w+\.yaml")


@dataclass(frozen=True, slots=True)
class ConfigEdit:
    """One cluster of the configuration file, before and after a planned edit."""

    file: Path
    name: str
    before: str
    after: str
    cluster: Cluster
    """The cluster's settings after the edit."""
    subject: str = ""
    """A description of the edit, for the plan."""
    templates: Templates = NO_TEMPLATES
    is_managed: bool | None = None
    """Whether the daemon manages the replication, or None if `cluster` is only what is written."""

    @property
    def has_replication_role(self) -> bool:
        cluster = with_existing_role(self.name, self.cluster, load_text(self.before).daemon)
        return bool(cluster.replication.user)

    def with_replication(self, *, is_managed: bool) -> ConfigEdit:
        """Fill in the `synchronous` and `keeper` that are in effect, also after further edits."""
        cluster = self._cluster_in(self.after, is_managed=is_managed)
        return replace(self, cluster=cluster, is_managed=is_managed)

    def _cluster_in(self, text: str, *, is_managed: bool | None) -> Cluster:
        configuration = load_text(text)
        cluster = configuration.clusters[self.name]
        if is_managed is None:
            return cluster
        return with_replication(cluster, configuration.daemon, is_managed=is_managed)

    def with_node(self, node: str, keys: Mapping[str, Any]) -> ConfigEdit:
        """Plan to add these keys to a node's entry, which may be new. Raises SetupError."""
        text = with_additions(self.after, {"clusters": {self.name: {"nodes": {node: keys}}}})
        edit = self._edited(text, f"Add this under `nodes` by hand:\n  {node}: {flow(keys)}")
        return replace(edit, subject=f"the node {node}")

    def with_value(self, place: Place, value: object) -> ConfigEdit:
        """Plan to change the value of one of the cluster's keys. Raises SetupError."""
        text = with_value(self.after, ("clusters", self.name, *place), value)
        return self._edited(text, f"Set {'.'.join(map(str, place))} to {flow(value)} by hand.")

    def without_node(self, node: str) -> ConfigEdit:
        """Plan to remove a node's entry and every other key that names it. Raises SetupError."""
        text: str | None = self.after
        for place in _keys_naming(self.cluster, node):
            text = text and without(text, ("clusters", self.name, *place))
        edit = self._edited(text, f"Remove {node} from the file by hand.")
        return replace(edit, subject=f"remove the node {node}")

    def _edited(self, text: str | None, by_hand: str) -> ConfigEdit:
        again = "Then run the same command again, without reloading. Nothing was changed."
        if text is None:
            problem = "cannot be edited safely, for example because it uses YAML anchors"
            raise SetupError(f"{self.file} {problem}. {by_hand}\n{again}")
        try:
            cluster = self._cluster_in(text, is_managed=self.is_managed)
        except ConfigurationErrors as errors:
            problems = _DRAFT.sub(lambda _: str(self.file), str(errors))
            raise SetupError(
                f"The configuration would become invalid:\n{problems}\n{by_hand}\n"
                f"Correct the keys above, too. {again}"
            ) from None
        return replace(self, after=text, cluster=cluster)

    @property
    def steps(self) -> list[Step]:
        """Return the setup step that writes the edited configuration file, if there is a change."""
        step = edited_file(f"{self.file}: {self.subject}", str(self.file), self.before, self.after)
        return [] if self.after == self.before else [replace(step, reversible=False)]


def load_text(text: str) -> Configuration:
    """Load a configuration that is not in a file yet. Raises ConfigurationErrors."""
    with tempfile.NamedTemporaryFile(prefix="failoverd-draft-", suffix=".yaml") as draft:
        Path(draft.name).write_bytes(text.encode())
        return load(Path(draft.name), check_files=False)


def read_configuration(file: Path, wanted: str | None) -> ConfigEdit:
    """Read the configuration file, and select the cluster named `wanted` or the only cluster.

    Raises SetupError if the file is missing or invalid, or if the selection is ambiguous.
    """
    try:
        text = file.read_bytes().decode(errors="replace") if exists(file) else None
    except OSError as error:
        raise SetupError(f"cannot read {file}: {error.strerror}. Run this as root.") from None
    if text is None:
        raise SetupError(f"there is no {file} yet. To create it: failoverd setup HOST...")
    try:
        configuration = load(file, check_files=False)
    except ConfigurationErrors as errors:
        raise SetupError(f"{errors}\nFix the file, or move it away, then try again.") from None
    clusters, templates = configuration.clusters, Templates(configuration.templated, file)
    if CONFIG in templates.files:  # It is only compared, so its anchors need not prevent an edit.
        text = yaml.safe_dump(read(file).data, sort_keys=False)
    names = [name for name in clusters if wanted in (None, name)]
    if len(names) != 1:
        choices = ", ".join(clusters)
        raise SetupError(f"{file} has these clusters: {choices}. Choose one: --cluster NAME")
    return ConfigEdit(file, names[0], text, text, clusters[names[0]], templates=templates)


def _keys_naming(cluster: Cluster, node: str) -> Iterator[Place]:
    """Yield the location of each key in the cluster's configuration that refers to the node.

    Some lists and maps must not be empty. If the node is the only entry of one, the location of the
    enclosing section is yielded instead, so that the whole section is removed.
    """
    if node in cluster.nodes:
        yield ("nodes", node)
    if cluster.health_checks is not None and node in (ports := cluster.health_checks.ports):
        yield ("health_checks", "ports", node) if len(ports) > 1 else ("health_checks",)
    for number, target in enumerate(cluster.redirect):
        for kind, section in target.written().items():
            at: Place = ("redirect", number, kind)
            for key in ("servers", "addresses", "interfaces"):
                if node in (by_node := getattr(section, key, {})):
                    yield (*at, key, node) if len(by_node) > 1 else (*at, key)
            if (agent := getattr(section, "agent", None)) is not None and node in agent.ports:
                yield (*at, "agent", "ports", node) if len(agent.ports) > 1 else (*at, "agent")
    for number, rung in enumerate(cluster.fencing.ladder):
        if rung.dead_man is not None and node in (standbys := rung.dead_man.standbys or []):
            at = ("fencing", "ladder", number, "dead_man", "standbys")
            yield (*at, standbys.index(node)) if len(standbys) > 1 else at

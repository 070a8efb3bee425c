"""Drafts the configuration: the existing file, or a new one for the servers."""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from failoverd.config.models import Cluster
from failoverd.core.policy import Mode
from failoverd.setup.editing.config_edit import read_configuration
from failoverd.setup.editing.missing_lines import Lines
from failoverd.setup.hosts.findings import Found
from failoverd.setup.install import keeper
from failoverd.setup.install.answers import Answers
from failoverd.setup.install.discovery import Discovery, configured_name, other_managers
from failoverd.setup.install.other_tools import ImportedNode, hand_over
from failoverd.setup.install.run import Run
from failoverd.setup.planning.plan import cluster_of, configuration_text
from failoverd.setup.planning.replication_tls import tls_notes


@dataclass(frozen=True, slots=True)
class Draft:
    """The configuration file's text and cluster, as setup is going to leave them."""

    file: Path
    text: str
    name: str
    cluster: Cluster
    exists: bool
    newcomers: Sequence[Found] = ()
    """The hosts that are added after the setup."""
    replication_settings: tuple[str, ...] = ()
    """The settings that `text` has gained for `synchronous` and `keeper`."""
    suggested_lines: Sequence[Lines] = ()
    """The settings for `synchronous` and `keeper` that `cluster` has, but a template lacks."""
    stored: str = ""
    """The text before setup changed any of its settings, or "" if it has not."""
    imported: Sequence[ImportedNode] = ()
    """The nodes that the previous failover manager's files describe."""
    drops_mode: bool = False
    """Whether to remove `failover.mode` from an existing file, which makes failovers automatic."""
    recovery_changes: tuple[str, ...] = ()
    """What the options for recovery and the start gate have changed in `text`."""

    def with_replication(self, offer: keeper.Offer) -> Draft:
        return replace(
            self, text=offer.text, cluster=offer.cluster, replication_settings=offer.settings,
            stored=self.text,
        )  # fmt: skip

    @property
    def unconfigured(self) -> list[Found]:
        return [host for host in self.newcomers if not configured_name(host, self.cluster)]

    @property
    def is_held_back(self) -> bool:
        """Return whether an existing file's mode prevents automatic failovers."""
        return self.exists and self.cluster.failover.mode is not Mode.AUTOMATIC


def draft_configuration(run: Run, discovery: Discovery, answers: Answers) -> Draft:
    """Return the existing configuration, or generate a new one for the servers."""
    file, servers = run.options.file, discovery.servers
    if run.existing is None:
        text = _new_text(run, discovery, answers)
        cluster = cluster_of(text)
    else:
        text, cluster = read_configuration(file, run.name).before, run.existing.cluster
    draft = Draft(
        file, text, run.name, cluster, exists=run.existing is not None,
        newcomers=discovery.newcomers, imported=discovery.imported,
    )  # fmt: skip
    # Only the option itself overrides the mode in an existing file.
    activates = run.options.applications == "balancer" and not other_managers(servers)
    is_complete = len(servers) == len(cluster.nodes)
    return replace(draft, drops_mode=activates and is_complete and draft.is_held_back)


def _new_text(run: Run, discovery: Discovery, answers: Answers) -> str:
    dialogue, servers, newcomers = run.dialogue, discovery.servers, discovery.newcomers
    tools = dict.fromkeys([*(node.tool for node in discovery.imported), *other_managers(servers)])
    for tool in tools:
        dialogue.say(f"\n{hand_over(tool)}")
    observe, manual = bool(tools), False
    if not observe and answers.applications not in ("direct", "balancer"):
        # Use manual mode if a standby is still to be added, because the daemon cannot create one in
        # observe mode.
        manual = bool(newcomers) or len(servers) == 1
        observe, mode = not manual, "manual" if manual else "observe"
        dialogue.say(
            f"failoverd will {'fail over only on your command' if manual else 'only observe'} until"
            " applications can be redirected. Set that up (docs/redirect.md), then remove"
            f" `mode: {mode}` from the `failover` section."
        )
    for note in tls_notes(servers):
        dialogue.say(note)
    text = configuration_text(servers, run.record.folder, run.name, observe=observe, manual=manual)
    return answers.templates.completed(text, run.name, newcomers)

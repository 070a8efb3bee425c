"""Holds what is known before `failoverd setup` has logged in to any database host."""

from collections.abc import Sequence
from dataclasses import dataclass

from failoverd.durable_file import exists
from failoverd.setup.editing.config_edit import ConfigEdit, read_configuration
from failoverd.setup.execution.session import DaemonLink
from failoverd.setup.hosts.shell import Shell, this_machine
from failoverd.setup.install.dialogue import Dialogue
from failoverd.setup.install.options import Options
from failoverd.setup.install.other_tools import ImportedNode, read_other
from failoverd.setup.record.record import Record
from failoverd.setup.record.record_scope import scope_of


@dataclass(frozen=True, slots=True)
class Run:
    """One run of `failoverd setup`. Every stage receives it, and none replaces a part of it."""

    options: Options
    dialogue: Dialogue
    daemon: DaemonLink
    record: Record
    name: str
    """The name of the cluster."""
    existing: ConfigEdit | None
    """The cluster's configuration, or None if there is no file yet."""
    imported: Sequence[ImportedNode]
    """The nodes that the previous failover manager's files describe."""

    @property
    def local(self) -> Shell:
        return self.record.local

    @property
    def announces_standbys(self) -> bool:
        """Return whether setup's plan includes the standbys that `failoverd add` then creates.

        In a first setup they are all on hosts without a server, so their changes are known. With an
        existing configuration, `add` may adopt or resume instead, and asks for itself.
        """
        return self.existing is None and not self.options.to_print


def begin_run(options: Options, dialogue: Dialogue, daemon: DaemonLink) -> Run:
    """Read the files on this host, and select the cluster.

    Raises SetupError if a file is invalid or the selection is ambiguous.
    """
    file, existing = options.file, None
    if exists(file):
        existing = read_configuration(file, options.cluster)
        existing.templates.require(options.templated)
    imported = [read_other(path.read_text(errors="replace"), str(path)) for path in options.before]
    name = existing.name if existing else options.cluster or "main"
    daemon.select(name)
    record = Record(this_machine(file.parent), str(file.parent), scope_of(file, name))
    return Run(options, dialogue, daemon, record, name, existing, imported)

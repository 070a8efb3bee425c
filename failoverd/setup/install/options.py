"""Holds the command-line options of `failoverd setup`."""

from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from failoverd.setup.health import balancer


@dataclass(frozen=True, slots=True)
class Options:
    """The command-line options of `failoverd setup`."""

    hosts: tuple[str, ...]
    file: Path
    cluster: str | None = None
    applications: str | None = None
    port: int | None = None
    data_dir: str | None = None
    to_print: bool = False
    """Whether to print the commands for the database hosts instead of running them."""
    yes: bool = False
    verbose: bool = False
    before: tuple[Path, ...] = ()
    """Configuration files of the previous failover manager, which describe its nodes."""
    auto_recovery: bool | None = None
    """False for --no-auto-recovery, True for --auto-recovery, and None without either."""
    start_gate: bool | None = None
    """False for --no-start-gate, True for --start-gate, and None without either."""
    health_port: int | None = None
    """The port for load balancer health checks on each database host, if one was given."""
    keeper: bool | None = None
    """Whether to add the keeper, or None to add it where the default applies."""
    templated: Sequence[str] = ()
    """The files that `--templated` names."""

    @property
    def health_file(self) -> Path:
        return balancer.password_file(self.file)

    @property
    def has_balancer(self) -> bool:
        return self.applications == "balancer" or self.health_port is not None

    @property
    def asks_for_change(self) -> bool:
        """Return whether hosts or options were given that need a running primary."""
        values = self.applications, self.health_port, self.keeper, self.auto_recovery
        return any((*values, self.hosts, self.before))

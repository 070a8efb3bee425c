"""Describes a condition of the cluster: how to cause it, and what the daemon must do about it."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any

from tests.lab.harness.clusters.quick import QuickCluster
from tests.lab.harness.lab import Lab

Act = Callable[[QuickCluster], None]


def nothing(_: object) -> None:
    """Do nothing, for a condition that needs no preparation or ends by itself."""


@dataclass(frozen=True, slots=True)
class Condition:
    name: str
    """The description shown in tried.md, for example `the postmaster is killed`."""
    diagnosis: str
    """The diagnosis that must be reached, as `status` names it."""
    begin: Act
    """Causes the condition. The detection time is measured from its return."""
    end: Act = nothing
    """Ends the condition. The pair must be healthy afterwards, unless `own` is set."""
    fails_over: bool = False
    """Whether pg2 must become the primary. If not, no failover may start for three thresholds."""
    also: frozenset[str] = frozenset()
    """Other diagnoses that are acceptable while the condition lasts."""
    own: bool = False
    """Whether the condition damages the pair, so that it needs a lab of its own."""
    sections: Mapping[str, Any] = field(default_factory=dict)
    """Configuration sections for `Monitor.write_config`. Setting any implies a separate lab."""
    prepare: Callable[[Lab], None] = nothing
    """Runs before the daemon is configured. It requires a separate lab."""
    synchronous: bool = False
    """Whether pg2 is a synchronous standby."""
    serves: bool = True
    """Whether the application must keep committing on pg1, if there is no failover."""
    detail: str = ""
    """A regular expression that the status's `diagnosis_detail` must match."""
    said: str = ""
    """The text to expect in the log instead of the diagnosis."""
    roles_change: bool = False
    """Whether the condition itself promotes or demotes a node, so standby.signal is not checked."""
    stops_primary: bool = False
    """Whether pg1's postmaster ends even without a failover, so that the condition is not harmless.

    Either the condition stops it, or it isolates the host and a dead-man switch must.
    """
    needs_daemon: bool = False
    """Whether the condition acts on the daemon's process, which must therefore be running."""
    is_slow: bool = False
    """Whether `begin` and `end` together take more than a few seconds."""
    note: str = ""
    """A short remark for tried.md."""

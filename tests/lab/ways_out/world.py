"""The true state of a cluster under test: what is lost, what can be repaired, and who writes."""

import random
import shlex
import subprocess
import time
from collections.abc import Callable
from dataclasses import dataclass, field

from failoverd.core.reporting.next_steps import Action
from tests.lab.harness.checks.commits import Commit
from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.harness.faults.power_cuts import COMMAND_LOG
from tests.lab.harness.hosts.powered import PoweredServer

STEADY_S = 2.0
"""Writes count as working once they have been acknowledged for this long."""


@dataclass(frozen=True, slots=True)
class Repair:
    """The way to undo an injected fault, and the step that an operator needs to think of it."""

    node: str | None
    """The node that has the fault, or None for failoverd's host."""
    actions: tuple[Action, ...]
    undo: Callable[[], object]


@dataclass
class World:
    cluster: InstalledCluster
    lost: set[PoweredServer] = field(default_factory=set)
    """The servers whose host or data never comes back."""
    full: set[PoweredServer] = field(default_factory=set)
    """The servers whose data disk is full."""
    repairs: list[Repair] = field(default_factory=list)
    after_ending: list[Callable[[], object]] = field(default_factory=list)
    """The rest of the situation, such as the start of a daemon that was stopped."""
    is_announced: bool = False
    """Whether announced work excuses an outage."""
    began_at: float = field(default_factory=time.time)
    ended_at: float = 0.0
    """When the primary had ended and the daemon was running."""
    draw: random.Random = field(default_factory=random.Random)
    """Chooses the moments at which procedures are interrupted."""
    first_primary: str = "pg1"
    """The primary when the events of a drawn case begin."""
    _notes: list[str] = field(default_factory=list)

    def note(self, text: str) -> None:
        self._notes.append(f"[{time.time() - self.began_at:5.1f} s] {text.rstrip()}")

    def transcript(self) -> str:
        log = self.cluster.monitor.path(COMMAND_LOG)
        background = [f"The background command printed:\n{log.read_text()}"] if log.exists() else []
        return "\n".join([*self._notes, *background, ""])

    def failoverd(self, *words: str) -> None:
        """Run a command that belongs to the situation. It must succeed."""
        result = self.cluster.monitor.failoverd(*words, timeout_s=120)
        self.note(f"(situation) failoverd {' '.join(words)}\n{result.stdout}{result.stderr}")

    def start_failoverd(self, *words: str) -> None:
        """Start a command that belongs to the situation, and leave it running."""
        command = shlex.join(["failoverd", *words])
        self.cluster.monitor.run(["sh", "-c", f"setsid {command} >{COMMAND_LOG} 2>&1 </dev/null &"])
        self.note(f"(situation) {command} &")

    @property
    def standby(self) -> PoweredServer:
        return self.cluster.standbys[0]

    @property
    def commits(self) -> list[Commit]:
        return [*self.cluster.ledger.commits, *self.cluster.second_client.commits]

    @property
    def outage_s(self) -> float:
        """The time without a commit, as far as the daemon can have observed it."""
        return time.time() - max(self.cluster.ledger.commits[-1].at, self.ended_at)

    def has_writes(self) -> bool:
        """Return whether commits have been acknowledged steadily, and since the primary ended."""
        now = time.time()
        recent = self.cluster.ledger.commits_since(max(self.ended_at, now - 2 * STEADY_S))
        return bool(recent) and recent[-1].at > max(now - 0.5, recent[0].at + STEADY_S)

    def able_to_serve(self) -> list[str]:
        """Return the nodes that are on and have a copy of the data that can be started."""
        return [
            server.name
            for server in self.cluster.servers
            if server.is_on and server not in self.lost | self.full and _has_usable_data(server)
        ]

    def writable(self) -> list[str]:
        """Return the nodes that accept connections and are not in recovery."""
        return [server.name for server in self.cluster.servers if _in_recovery(server) is False]


def _in_recovery(server: PoweredServer) -> bool | None:
    """Return whether the server is in recovery, or None if it does not answer."""
    postmaster = server.postmaster if server.is_on else None
    if postmaster is None or postmaster.state in "Tt":
        return None
    try:
        return server.in_recovery
    except AssertionError, subprocess.TimeoutExpired:  # On a failed disk, psql cannot run.
        return None


def _has_usable_data(server: PoweredServer) -> bool:
    """Return whether the server runs, or has a data directory that is not an unfinished copy."""
    return _in_recovery(server) is not None or any(
        not (control_file.parents[1] / "backup_label").exists()
        for control_file in server.data.parent.glob("*/global/pg_control")
    )

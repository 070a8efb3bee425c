"""Records the application's acknowledged commits, and checks that the database kept them."""

from __future__ import annotations

import itertools
import json
import os
import subprocess
from collections.abc import Iterable
from dataclasses import asdict, dataclass
from pathlib import Path

from tests.lab.harness import python_tree
from tests.lab.harness.application import Settings
from tests.lab.harness.host import UNPRIVILEGED, UNPRIVILEGED_ID, Host
from tests.lab.harness.server import (
    APPLICATION_PASSWORD,
    APPLICATION_ROLE,
    DATABASE,
    PORT,
    DatabaseHost,
    tail,
)
from tests.support.waiting import wait_until

APPLICATION = Path(__file__).with_name("application.py")
HOME = "/var/lib/application"
ENOUGH = 1000
"""The minimum number of acknowledged commits for a run to be meaningful."""
IDS_OF_ONE_RUN = 10**9


@dataclass(frozen=True, slots=True)
class Acknowledgement:
    id: int
    at_ns: int
    node: str
    timeline: int


@dataclass(frozen=True, slots=True)
class Stretch:
    """A run of consecutive acknowledgements from one node on one timeline."""

    node: str
    timeline: int
    acknowledged: int


class Lost(tuple[int, ...]):
    """The ids of acknowledged commits that are missing from the table, with a descriptive repr."""

    __slots__ = ()

    def __repr__(self) -> str:
        return f"lost commits: {super().__repr__()}"


@dataclass(frozen=True, slots=True)
class Account:
    acknowledged: int
    lost: Lost
    unexpected: int
    """Rows that were never acknowledged. These are allowed, because a reply can be lost."""
    outage_ms: float
    """The longest gap between two acknowledgements, or from the last one to the end of the run."""
    outages_ms: tuple[float, ...]
    """The gap between each stretch and the next."""
    stretches: tuple[Stretch, ...]
    """The stretches in chronological order."""

    @property
    def timelines(self) -> tuple[int, ...]:
        return tuple(stretch.timeline for stretch in self.stretches)


class Ledger:
    """One run of the test application, with its log of acknowledged commits.

    `directory` is the application's home directory as seen from outside its host.
    """

    def __init__(self, host: Host, directory: Path, number: int, settings: Settings) -> None:
        self.notices_within_s = settings.write_timeout_s + settings.connect_timeout_s
        """How long the application itself may need to give up on a silent server."""
        self._log = directory / Path(settings.log).name
        self._errors = directory / f"errors-{number}.txt"
        with self._errors.open("wb") as errors:
            self._process = subprocess.Popen(
                host.argv([python_tree.PYTHON, APPLICATION], UNPRIVILEGED),
                stdin=subprocess.PIPE,
                stdout=errors,
                stderr=subprocess.STDOUT,
                env={**host.environment(UNPRIVILEGED), **python_tree.ENVIRONMENT},
                cwd="/",
            )
        assert self._process.stdin is not None
        self._process.stdin.write(json.dumps(asdict(settings)).encode() + b"\n")
        self._process.stdin.flush()
        self.wait_for(1, 60)

    @property
    def count(self) -> int:
        """Return the number of acknowledged commits so far."""
        return len(self.acknowledgements())

    def acknowledgements(self) -> list[Acknowledgement]:
        """Return the acknowledgements in chronological order, ignoring an incomplete last line."""
        entries = []
        for line in self._lines():
            words = line.split()
            if words[0] != "stopped":
                entries.append(
                    Acknowledgement(int(words[0]), int(words[1]), words[2], int(words[3]))
                )
        return sorted(entries, key=lambda entry: entry.at_ns)

    def _lines(self) -> list[str]:
        text = self._log.read_text() if self._log.exists() else ""
        return text[: text.rfind("\n") + 1].splitlines()

    def wait_for(self, more: int = ENOUGH, timeout_s: float = 30) -> None:
        """Wait until `more` further commits have been acknowledged."""
        goal = self.count + more
        wait_until(
            lambda: self.count >= goal,
            timeout_s,
            f"{more} more acknowledgements",
            evidence=lambda: f"{self.count} so far\n{tail(self._errors)}",
            interval_s=0.1,
        )

    def wait_for_node(self, node: str, timeout_s: float) -> None:
        """Wait until `node` has acknowledged a commit."""
        wait_until(
            lambda: any(entry.node == node for entry in self.acknowledgements()[-200:]),
            timeout_s,
            f"{node} acknowledges a commit",
            evidence=lambda: f"{self.acknowledgements()[-3:]}\n{tail(self._errors)}",
            interval_s=0.1,
        )

    def stop(self) -> None:
        """Stop the application. This may be called twice."""
        stdin = self._process.stdin
        if stdin is not None and not stdin.closed:
            stdin.close()
        try:
            self._process.wait(10)
        except subprocess.TimeoutExpired:
            self._process.kill()
            self._process.wait()

    def check(self, server: DatabaseHost, *, enough: int = ENOUGH) -> Account:
        """Stop the application and compare its log with the table on `server`.

        Fail if there are fewer than `enough` acknowledgements, or if two primaries accepted writes
        at the same time.
        """
        self.stop()
        log = self.acknowledgements()
        if len(log) < enough:
            raise AssertionError(
                f"{len(log)} acknowledgements are too few ({enough} are needed)\n"
                + tail(self._errors)
            )
        first = log[0].id - log[0].id % IDS_OF_ONE_RUN
        this_run = f"id >= {first} and id < {first + IDS_OF_ONE_RUN}"
        stored = {int(row) for row in server.sql(f"select id from ledger where {this_run}").split()}
        promised = {entry.id for entry in log}
        stretches = _stretches(log)
        if len({(entry.node, entry.timeline) for entry in stretches}) < len(stretches):
            raise AssertionError(f"two primaries took writes at once: {stretches}")
        return Account(
            acknowledged=len(promised),
            lost=Lost(sorted(promised - stored)),
            unexpected=len(stored - promised),
            outage_ms=self._outage_ms(log),
            outages_ms=tuple(
                (later.at_ns - earlier.at_ns) / 1e6
                for earlier, later in itertools.pairwise(log)
                if (earlier.node, earlier.timeline) != (later.node, later.timeline)
            ),
            stretches=stretches,
        )

    def _outage_ms(self, log: list[Acknowledgement]) -> float:
        moments = [entry.at_ns for entry in log]
        moments += [int(line.split()[1]) for line in self._lines() if line.startswith("stopped ")]
        return max(later - earlier for earlier, later in itertools.pairwise(moments)) / 1e6


def _stretches(log: Iterable[Acknowledgement]) -> tuple[Stretch, ...]:
    return tuple(
        Stretch(node, timeline, sum(1 for _ in group))
        for (node, timeline), group in itertools.groupby(
            log, key=lambda entry: (entry.node, entry.timeline)
        )
    )


class ApplicationHost(Host):
    def __init__(self, name: str, address: str, directory: Path) -> None:
        self.home = directory / "home"
        self.home.mkdir(parents=True)
        os.chown(self.home, UNPRIVILEGED_ID, UNPRIVILEGED_ID)
        self.ledgers: list[Ledger] = []
        trees = python_tree.trees()
        super().__init__(name, address, directory, read_only=trees, writable={HOME: self.home})

    def start_ledger(
        self,
        nodes: Iterable[DatabaseHost],
        *,
        rate: float | None = None,
        writers: int = 1,
        connect_timeout_s: float = 0.5,
        write_timeout_s: float = 1.0,
        reconnect_pause_s: float = Settings.reconnect_pause_s,
    ) -> Ledger:
        """Start the application and wait for its first commit.

        `rate` is the total commits per second of all writers, or None for no limit.
        """
        number = len(self.ledgers) + 1
        settings = Settings(
            nodes={node.name: node.address for node in nodes},
            port=PORT,
            database=DATABASE,
            user=APPLICATION_ROLE,
            password=APPLICATION_PASSWORD,
            log=f"{HOME}/acknowledged-{number}.txt",
            first_id=number * IDS_OF_ONE_RUN,
            writers=writers,
            rate=rate,
            connect_timeout_s=connect_timeout_s,
            write_timeout_s=write_timeout_s,
            reconnect_pause_s=reconnect_pause_s,
        )
        ledger = Ledger(self, self.home, number, settings)
        self.ledgers.append(ledger)
        return ledger

    def stop(self) -> None:
        for ledger in self.ledgers:
            ledger.stop()
        super().stop()

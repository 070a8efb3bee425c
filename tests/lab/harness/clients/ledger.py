"""Runs the lab's client, and checks that the database kept the commits that it acknowledged."""

import bisect
import itertools
import json
import subprocess
import time
from collections.abc import Iterable
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any

from tests.lab.harness import python_tree
from tests.lab.harness.checks.commits import Commit, Lost, Stretch, assert_one_primary, stretches_of
from tests.lab.harness.hosts.host import UNPRIVILEGED, Host
from tests.lab.harness.hosts.server import (
    APPLICATION_PASSWORD,
    APPLICATION_ROLE,
    DATABASE,
    PORT,
    DatabaseHost,
    tail,
)
from tests.lab.harness.machine import PROGRAMS
from tests.lab.harness.programs.application import Settings
from tests.support.waiting import wait_until

APPLICATION = PROGRAMS / "application.py"
LOGIN = {
    "port": PORT,
    "database": DATABASE,
    "user": APPLICATION_ROLE,
    "password": APPLICATION_PASSWORD,
}
ENOUGH = 100
"""The minimum number of acknowledged commits for a run to be meaningful."""
IDS_OF_ONE_RUN = 10**9
FIRST_IDS = itertools.count(int(time.time()) * IDS_OF_ONE_RUN, IDS_OF_ONE_RUN)
"""Ids differ between clients, and from those of an earlier process that used the same disks."""


@dataclass(frozen=True, slots=True)
class Account:
    acknowledged: int
    lost: Lost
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
    """One run of the client on `host`, with its log of acknowledged commits.

    `options` are fields of `Settings`.
    """

    def __init__(self, host: Host, nodes: dict[str, str], **options: Any) -> None:
        self.host = host
        self.settings = Settings(nodes, LOGIN, next(FIRST_IDS), **options)
        number = self.settings.first_id // IDS_OF_ONE_RUN
        self._log = host.directory / f"commits-{number}.txt"
        self._errors = host.directory / f"errors-{number}.txt"
        self._commits: list[Commit] = []
        self._offset = 0
        self._stopped_at = 0.0
        command = [python_tree.PYTHON, "-I", APPLICATION]
        if isinstance(host, ApplicationHost):
            argv = host.argv(command, UNPRIVILEGED)
        else:  # A database host does not have the tests' Python.
            argv = host.argv_in_network(command)
        with self._log.open("wb") as log, self._errors.open("wb") as errors:
            # A long run saves its evidence after a Ctrl-C, which its clients must outlive.
            self._process = subprocess.Popen(
                argv, stdin=subprocess.PIPE, stdout=log, stderr=errors, cwd="/",
                env=host.environment(UNPRIVILEGED), start_new_session=self.settings.on_every_node,
            )  # fmt: skip
        self._send(json.dumps(asdict(self.settings)))

    def _send(self, line: str) -> None:
        assert self._process.stdin is not None
        self._process.stdin.write(f"{line}\n".encode())
        self._process.stdin.flush()

    def pause(self) -> None:
        """Begin no further write, but keep the sessions open."""
        self._send("pause")

    def resume(self) -> None:
        self._send("resume")

    @property
    def notices_within_s(self) -> float:
        """How long the client itself may need to give up on a silent server."""
        return self.settings.write_timeout_s + self.settings.connect_timeout_s

    @property
    def commits(self) -> list[Commit]:
        """All acknowledged commits so far, oldest first."""
        is_sound = self._process.poll() in (None, 0)
        assert is_sound, f"the client on {self.host.name} has crashed\n{tail(self._errors)}"
        with self._log.open() as log:
            log.seek(self._offset)
            text = log.read()
        text = text[: text.rfind("\n") + 1]
        self._offset += len(text)
        self._commits += (
            Commit(int(number), float(at), node, int(timeline), float(sent_at))
            for number, at, node, timeline, sent_at in map(str.split, text.splitlines())
        )
        return self._commits

    @property
    def count(self) -> int:
        return len(self.commits)

    def commits_since(self, since: float) -> list[Commit]:
        commits = self.commits
        return commits[bisect.bisect(commits, since, key=lambda commit: commit.at) :]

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
            lambda: any(commit.node == node for commit in self.commits[-200:]),
            timeout_s,
            f"{node} acknowledges a commit",
            evidence=lambda: f"{self.commits[-3:]}\n{tail(self._errors)}",
            interval_s=0.1,
        )

    def stop(self) -> None:
        """Stop the client. This may be called twice."""
        if not self._stopped_at:
            self._stopped_at = time.time()
            self._process.communicate(timeout=60)

    def lost_on(self, server: DatabaseHost, since: float = 0) -> Lost:
        """Return the acknowledged commits that `server` does not have."""
        commits = self.commits_since(since)
        if not commits:
            return Lost()
        ids = [commit.id for commit in commits]
        rows = server.sql(f"select id from ledger where id between {min(ids)} and {max(ids)}")
        stored = set(map(int, rows.split()))
        return Lost(commit for commit in commits if commit.id not in stored)

    def check(self, server: DatabaseHost, *, enough: int = ENOUGH) -> Account:
        """Stop the client and compare its log with the table on `server`.

        Fail if there are fewer than `enough` acknowledgements, or if they show two primaries.
        """
        self.stop()
        commits = self.commits
        assert_one_primary([commits])
        assert len(commits) >= enough, (
            f"{len(commits)} acknowledgements are too few ({enough} are needed)"
        )
        times = [*(commit.at for commit in commits), self._stopped_at]
        return Account(
            acknowledged=len(commits),
            lost=self.lost_on(server),
            outage_ms=1000 * max(later - earlier for earlier, later in itertools.pairwise(times)),
            outages_ms=tuple(
                1000 * (later.at - earlier.at)
                for earlier, later in itertools.pairwise(commits)
                if (earlier.node, earlier.timeline) != (later.node, later.timeline)
            ),
            stretches=stretches_of(commits),
        )


class ApplicationHost(Host):
    """A host for clients. It adds their ledgers to `ledgers`, which the lab checks and stops."""

    reconnect_pause_s = Settings.reconnect_pause_s

    def __init__(self, name: str, address: str, directory: Path, ledgers: list[Ledger]) -> None:
        self._ledgers = ledgers
        super().__init__(name, address, directory, read_only=python_tree.trees())

    def start_ledger(self, nodes: Iterable[Host], **options: Any) -> Ledger:
        """Start a client and wait for its first commit. `options` are fields of `Settings`."""
        options.setdefault("reconnect_pause_s", self.reconnect_pause_s)
        ledger = Ledger(self, {node.name: node.address for node in nodes}, **options)
        self._ledgers.append(ledger)
        ledger.wait_for(1, 120)
        return ledger

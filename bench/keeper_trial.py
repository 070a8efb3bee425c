"""Plays one storm in which the daemon is stopped, killed, paused and upgraded beside the keeper.

The storm passes if no commit is lost, there were never two primaries, all nodes stream at the end,
and there is no needless stop, nor a needless wait of more than 2 s. tests/lab/unattended/waits.py
defines both.
"""

import contextlib
import json
import shutil
import subprocess
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path

from bench.storm_trial import Outcome, Trial
from tests.lab.harness import python_tree
from tests.lab.harness.clients.ledger import LOGIN
from tests.lab.harness.clusters.booted import RECOVERY_S
from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.harness.hosts.server import APPLICATION_ROLE
from tests.lab.harness.programs import sampler
from tests.lab.unattended import waits
from tests.lab.unattended.storms import KEEPER_STORM_S, MONITOR, Damage, Fault, Kind

START, STOP = "systemctl start failoverd", "systemctl stop failoverd"
RESUME = "failoverd resume --yes --no-wait"
COMMANDS = {
    Kind.DAEMON_STOP: (STOP, START),
    Kind.DAEMON_KILL: (f"systemctl kill --kill-whom=main -s KILL failoverd && {STOP}", START),
    Kind.DAEMON_PAUSE: ("failoverd pause --no-wait", RESUME),
    Kind.UPGRADE: ("systemctl reload failoverd-keeper && systemctl restart failoverd", START),
}
"""The commands on the monitor's host that begin and end each fault of the daemon."""


class KeeperTrial(Trial):
    length_s = KEEPER_STORM_S
    _cluster: InstalledCluster

    def __init__(self, cluster: InstalledCluster, faults: Sequence[Fault]) -> None:
        super().__init__(cluster, faults)
        self._samples_file = cluster.lab.directory / "samples.jsonl"
        self._history: list[tuple[float, Damage]] = []
        self._kills: list[tuple[float, str]] = []
        # Commands take seconds. They run one after another, without delaying the other faults.
        self._operator = ThreadPoolExecutor(1)
        self._commands: list[Future[bool]] = []
        self._injections: list[tuple[Kind, Future[bool]]] = []

    def run(self) -> Outcome:
        with self._sampling(), self._operator:
            outcome = super().run()
            ended_at = time.time()
        injected = [kind for kind, command in self._injections if command.result()]
        return self._judge_waits(replace(outcome, daemon_faults=injected), ended_at)

    # Faults

    def _begin(self, fault: Fault) -> None:
        super()._begin(fault)
        if fault.kind is Kind.POSTMASTER_KILL:
            self._kills.append((time.time(), fault.hosts[0]))
        if fault.kind in COMMANDS:
            command = self._operator.submit(self._run, COMMANDS[fault.kind][0])
            self._injections.append((fault.kind, command))

    def _end(self, fault: Fault) -> None:
        if fault.kind in COMMANDS:
            self._commands.append(self._operator.submit(self._run, COMMANDS[fault.kind][1]))

    def _run(self, command: str) -> bool:
        """Run a command on the monitor's host and return whether it succeeded."""
        monitor = self._cluster.monitor
        if not monitor.is_on:
            return False
        self._events.append((time.time(), "OPERATOR", command))
        result = monitor.run(["sh", "-c", command], check=False, timeout_s=RECOVERY_S)
        output = " ".join((result.stdout + result.stderr).split())
        self._events.append((time.time(), "OPERATOR", f"exit status {result.returncode} {output}"))
        return result.returncode == 0

    def _apply(self, before: Damage, damage: Damage) -> None:
        # While the change is under way, either damage may be in effect.
        both = Damage(
            before.without_power | damage.without_power, before.cut_links | damage.cut_links
        )
        self._history.append((time.time(), both))
        super()._apply(before, damage)
        self._history.append((time.time(), damage))

    def _recovers(self) -> bool:
        cluster = self._cluster
        if not all([command.result() for command in self._commands]):  # noqa: C419 - awaits all
            # A pause outlasts the power loss that kept the operator from ending it.
            cluster.wait_until(lambda: self._run(START), RECOVERY_S, "the daemon runs")
            self._run(RESUME)
        return super()._recovers()

    # The verdict

    @contextlib.contextmanager
    def _sampling(self) -> Iterator[None]:
        cluster = self._cluster
        cluster.primary.sql(f"grant pg_read_all_stats to {APPLICATION_ROLE}")
        nodes = {role: host.address for role, host in self._hosts.items() if role != MONITOR}
        settings = {"nodes": nodes, "login": LOGIN, "monitor": cluster.monitor.address}
        command = [python_tree.PYTHON, "-I", sampler.__file__, json.dumps(settings)]
        argv = cluster.second_client.host.argv_in_network(command)
        with (
            self._samples_file.open("wb") as output,
            subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=output) as process,
        ):
            cluster.wait_until(
                lambda: self._samples_file.stat().st_size, 30, "the primary is sampled"
            )
            yield
        assert process.returncode == 0, "the sampler has crashed"

    def _judge_waits(self, outcome: Outcome, ended_at: float) -> Outcome:
        roles = {key: role for role, h in self._hosts.items() for key in (h.name, h.address)}
        samples = [
            waits.Sample(**row | {"replies": {roles[a]: at for a, at in row["replies"].items()}})
            for row in map(json.loads, self._samples_file.read_text().splitlines())
        ]
        commits = [
            commit._replace(node=roles[commit.node])
            for commit in self._cluster.second_client.commits_since(self._began)
        ]
        violations = [
            f"{self._hosts[last.node].name} stopped answering at {last.at - self._began:.1f} s,"
            " while the keeper was usable"
            for last in waits.needless_stops(samples, commits, self._history, self._kills, ended_at)
        ]
        alone_s = waits.keeper_alone_s(samples, self._history)
        outcome = replace(outcome, keeper_alone_s=alone_s, violations=violations)
        wait = waits.longest_needless_wait(samples, commits, self._history)
        if wait is None:
            return replace(outcome, needless_wait_s=0.0)
        receiver = "the keeper" if wait.receiver == MONITOR else self._hosts[wait.receiver].name
        text = (
            f"a commit on {self._hosts[wait.node].name} waited for {wait.seconds:.1f} s, until"
            f" {wait.until - self._began:.1f} s, while {receiver} was usable"
        )
        self._events.append((wait.until, "LONGEST WAIT", text))
        violations += [text] if wait.seconds > waits.LONGEST_WAIT_S else []
        return replace(outcome, needless_wait_s=wait.seconds, violations=violations)

    def _false_figures(self) -> list[str]:
        """Leave failoverd's reports to the other storms."""
        return []

    def save_evidence(self, directory: Path) -> None:
        super().save_evidence(directory)
        shutil.copy(self._samples_file, directory)

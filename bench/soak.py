"""A year in a night: one daemon watches a real pair, with polls as often as it can take.

Faults, switchovers, reloads, restarts and changes of the release come at random. What it takes at
the end is held against what it took at the beginning: memory, open files, threads, the journal, the
event loop's lag, and the time of a failover.

    python -m bench.soak [--minutes 480] [--seed 7]
"""

from __future__ import annotations

import argparse
import os
import random
import signal
import statistics
import subprocess
import sys
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path

import yaml
from prometheus_client.parser import text_string_to_metric_families

from failoverd.demo import narration as watched
from failoverd.demo import pair as pairs
from failoverd.demo import postgres
from failoverd.demo.pair import CLUSTER
from tests.cluster.harness.demo_pair import demo_pair
from tests.support.releases import NoHistoryError, release_before
from tests.support.waiting import wait_until

JOURNAL_MB = 32
QUICK = {
    "detection": {"write_check_interval": "1s", "timeout": "3s"},
    "failover": {"cooldown": "0s", "max_per_day": 100000},
    "rejoin_delay": "0s",
}  # fmt: skip
WELL_S = 300


@dataclass(frozen=True, slots=True)
class Taken:
    """By a daemon that has nothing to do but to watch."""

    memory_mb: float
    files: int
    threads: int
    lag_s: float
    failover_s: float
    journal_mb: float

    def worse_than(self, first: Taken) -> list[str]:
        """What has grown. A busy machine takes its time; nothing else has a reason to grow."""
        bounds = {
            "memory_mb": first.memory_mb * 1.15 + 10,
            "files": first.files + 8,
            "threads": first.threads + 4,
            "lag_s": first.lag_s * 2 + 0.3,
            "failover_s": first.failover_s * 2 + 3,
            "journal_mb": JOURNAL_MB + 8,
        }
        return [
            f"{name}: {getattr(first, name):.3g} at the beginning, {getattr(self, name):.3g} now"
            for name, most in bounds.items()
            if getattr(self, name) > most
        ]


@dataclass(slots=True)
class Soak:
    place: Path
    pair: pairs.Pair
    config: Path
    port: int
    chance: random.Random
    daemon: watched.Daemon = field(init=False)
    failovers: list[float] = field(default_factory=list)

    # What it is put through.

    def start(self, package: Path | None = None) -> None:
        before = os.environ.get("PYTHONPATH")
        try:
            if package is not None:
                os.environ["PYTHONPATH"] = str(package)
            self.daemon = watched.start(self.config, self.port, self.place / "daemon.log")
        finally:
            if package is not None:
                os.environ.pop("PYTHONPATH")
                if before is not None:
                    os.environ["PYTHONPATH"] = before
        self.wait_until_well()

    def restart(self) -> None:
        self.daemon.stop(timeout_s=60)
        assert self.daemon.exit_status == 0, f"it ended with {self.daemon.exit_status}"
        self.start()

    def kill(self) -> None:
        self.daemon.process.kill()
        self.daemon.process.wait()
        self.start()

    def change_release(self) -> None:
        """Back to the release before, a failover by that one, and on to this one again."""
        try:
            package = release_before()
        except NoHistoryError as missing:
            print(f"left out: {missing}", flush=True)
            return
        self.daemon.stop(timeout_s=60)
        # That release cannot read this journal, and any older copy has missed failovers.
        for file in (self.place / "state").glob("journal*"):
            file.unlink()
        self.start(package)
        self.crash()
        self.restart()

    def reload(self) -> None:
        whole = yaml.safe_load(self.config.read_text())
        nodes = whole["clusters"][CLUSTER]["nodes"]
        nodes["pg1"]["priority"] = self.chance.randrange(1, 9)
        self.config.write_text(yaml.safe_dump(whole))
        assert self.failoverd("reload") == 0, self.evidence()

    def switch_over(self) -> None:
        """It may be given up on a busy machine; all is well again afterwards, or else it fails."""
        if self.failoverd("switchover", "--yes"):
            print("the switchover was given up", flush=True)

    def crash(self) -> None:
        self.fail(lambda postmaster, _: os.kill(postmaster, signal.SIGKILL))

    def hang(self) -> None:
        self.fail(lambda _, server: postgres.signal_all(server, signal.SIGSTOP))

    def fail(self, harm: Callable[[int, postgres.Server], None]) -> None:
        name = self.daemon.status()["primary"]
        (server,) = (one for one in self.pair.servers if one.name == name)
        postmaster = postgres.postmaster_pid(server)
        assert postmaster is not None
        began = time.monotonic()
        harm(postmaster, server)
        wait_until(
            lambda: self.daemon.status().get("primary") not in (None, name),
            60, "another one is the primary", evidence=self.evidence,
        )  # fmt: skip
        self.failovers.append(time.monotonic() - began)

    def failoverd(self, *words: str) -> int:
        return subprocess.run(
            [sys.executable, "-m", "failoverd", "-c", str(self.config), *words],
            capture_output=True, stdin=subprocess.DEVNULL, timeout=180, check=False,
        ).returncode  # fmt: skip

    # How it is.

    def is_well(self) -> bool:
        status = self.daemon.status()
        nodes = status.get("nodes", {})
        return (
            status.get("state") == "watching"
            and status["incident"] is None
            and status["outlook"]["obstacles"] == []
            and len(nodes) == len(self.pair.servers)
            and all(one["job"] == "ok" for one in nodes.values())
        )

    def wait_until_well(self) -> None:
        wait_until(self.is_well, WELL_S, "all is well again", evidence=self.evidence)

    def evidence(self) -> str:
        return f"{self.daemon.status()}\n{self.daemon.log.read_text()[-6000:]}"

    def taken(self) -> Taken:
        """After a crash, as calm as it gets, by the middle of some looks."""
        self.failovers.clear()
        for _ in range(2):
            self.crash()
            self.wait_until_well()
        looks = []
        for _ in range(5):
            time.sleep(1)
            looks.append(
                next(
                    one.samples[0].value
                    for one in text_string_to_metric_families(self.daemon.get("/metrics") or "")
                    if one.name == "failoverd_event_loop_lag_seconds"
                )
            )
        process = Path(f"/proc/{self.daemon.process.pid}")
        of_process = dict(
            line.split(":", 1) for line in (process / "status").read_text().splitlines()
        )
        journal = sum(
            file.stat().st_size for file in (self.place / "state").glob("journal.sqlite3*")
        )
        return Taken(
            memory_mb=int(of_process["VmRSS"].split()[0]) / 1024,
            files=len(list((process / "fd").iterdir())),
            threads=int(of_process["Threads"]),
            lag_s=statistics.median(looks),
            failover_s=min(self.failovers),
            journal_mb=journal / (1 << 20),
        )


def soak(minutes: float, seed: int, interval: str) -> list[str]:
    """What has grown. Restarts come in the first third: what follows is one process."""
    chance = random.Random(seed)
    with demo_pair() as (place, pair, config, port):
        for statement in (
            "ALTER SYSTEM RESET synchronous_standby_names;",
            "SELECT pg_reload_conf();",
        ):
            postgres.sql(pair.primary, statement)
        _make_quick(config, pair, interval)
        run = Soak(place, pair, config, port, chance)
        try:
            run.start()
            began = time.monotonic()
            end = began + minutes * 60
            usual = [run.crash, run.hang, run.switch_over, run.reload]
            go_on(run, began + minutes * 20, [*usual, run.restart, run.kill, run.change_release])
            first = run.taken()
            print(f"at the beginning: {first}", flush=True)
            while True:
                go_on(run, min(end, time.monotonic() + 600), usual)
                last = run.taken()
                print(f"after {(time.monotonic() - began) / 60:.0f} minutes: {last}", flush=True)
                if time.monotonic() >= end:
                    return last.worse_than(first)
        finally:
            run.daemon.stop()


def go_on(run: Soak, until: float, acts: list[Callable[[], None]]) -> None:
    """Each of them once, and then at random."""
    due = list(acts)
    while due or time.monotonic() < until:
        act = due.pop() if due else run.chance.choice(acts)
        print(f"{time.strftime('%H:%M:%S')} {act.__name__}", flush=True)
        act()
        run.wait_until_well()


def _make_quick(config: Path, pair: pairs.Pair, interval: str) -> None:
    secret = config.with_name("replication-password")
    secret.touch(mode=0o600)
    secret.write_text(pair.passwords[pairs.REPLICATOR] + "\n")
    whole = yaml.safe_load(config.read_text())
    replication = {"user": pairs.REPLICATOR, "password_file": str(secret)}
    whole["clusters"][CLUSTER] |= {**QUICK, "replication": replication}
    whole["clusters"][CLUSTER]["detection"] |= {"interval": interval, "fresh_interval": interval}
    whole["daemon"]["journal_size"] = f"{JOURNAL_MB}MB"
    config.write_text(yaml.safe_dump(whole))


def main() -> int:
    arguments = argparse.ArgumentParser(description=__doc__)
    arguments.add_argument("--minutes", type=float, default=480)
    arguments.add_argument("--interval", default="100ms", help="between looks [%(default)s]")
    arguments.add_argument("--seed", type=int, default=random.randrange(10000))
    given = arguments.parse_args()
    print(f"seed {given.seed}", flush=True)
    grown = soak(given.minutes, given.seed, given.interval)
    print("\n".join(grown) or "nothing has grown")
    return 1 if grown else 0


if __name__ == "__main__":
    sys.exit(main())

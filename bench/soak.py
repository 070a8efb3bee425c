"""A soak test in which one daemon polls a real pair at a very high rate for hours.

Faults, switchovers, reloads, restarts and upgrades happen at random. The run fails if memory, open
files, threads, journal size, event loop lag or failover time have grown by the end.

    python -m bench.soak [--minutes 480] [--seed 7]
"""

import argparse
import contextlib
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
from tests.support.releases import PREVIOUS, NoHistoryError, release_before
from tests.support.waiting import wait_until

JOURNAL_MB = 32
QUICK = {
    "detection": {"write_check_interval": "1s", "timeout": "3s"},
    "failover": {"cooldown": "0s", "max_per_day": 100000},
    "rejoin_delay": "0s",
}  # fmt: skip
RECOVERY_TIMEOUT_S = 300


@dataclass(frozen=True, slots=True)
class Usage:
    """The resource usage of a daemon that is only monitoring."""

    memory_mb: float
    files: int
    threads: int
    lag_s: float
    failover_s: float
    journal_mb: float

    def worse_than(self, first: Usage) -> list[str]:
        """Describe each figure that has grown past its limit. Timings allow for a busy machine."""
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
            for name, limit in bounds.items()
            if getattr(self, name) > limit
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

    # Actions.

    def start(self, package: Path | None = None) -> None:
        # `python -m` prefers the package in its working directory, even to one in PYTHONPATH.
        with contextlib.chdir(package or Path.cwd()):
            self.daemon = watched.start(self.config, self.port, self.place / "daemon.log")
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
        """Downgrade to the previous release, fail over with it, then upgrade again."""
        try:
            package = release_before()
        except NoHistoryError as missing:
            print(f"skipped: {missing}", flush=True)
            return
        self.daemon.stop(timeout_s=60)
        # That release cannot read this journal, and any older copy has missed failovers.
        for file in (self.place / "state").glob("journal*"):
            file.unlink()
        self.start(package)
        assert f'version="{PREVIOUS.version}"' in (self.daemon.get("/metrics") or "")
        self.crash()
        self.restart()

    def reload(self) -> None:
        document = yaml.safe_load(self.config.read_text())
        nodes = document["clusters"][CLUSTER]["nodes"]
        nodes["pg1"]["priority"] = self.chance.randrange(1, 9)
        self.config.write_text(yaml.safe_dump(document))
        assert self.failoverd("reload") == 0, self.evidence()

    def switch_over(self) -> None:
        """Request a switchover.

        It may be aborted on a busy machine, but the cluster must recover.
        """
        if self.failoverd("switchover", "--yes"):
            print("the switchover was aborted", flush=True)

    def crash(self) -> None:
        self.fail(lambda postmaster, _: os.kill(postmaster, signal.SIGKILL))

    def hang(self) -> None:
        self.fail(lambda _, server: postgres.signal_all(server, signal.SIGSTOP))

    def fail(self, inject: Callable[[int, postgres.Server], None]) -> None:
        name = self.daemon.status()["primary"]
        (server,) = (server for server in self.pair.servers if server.name == name)
        postmaster = postgres.postmaster_pid(server)
        assert postmaster is not None
        began = time.monotonic()
        inject(postmaster, server)
        wait_until(
            lambda: self.daemon.status().get("primary") not in (None, name),
            60, "another one is the primary", evidence=self.evidence,
        )  # fmt: skip
        self.failovers.append(time.monotonic() - began)

    def failoverd(self, *arguments: str) -> int:
        return subprocess.run(
            [sys.executable, "-m", "failoverd", "-c", str(self.config), *arguments],
            capture_output=True, stdin=subprocess.DEVNULL, timeout=180, check=False,
        ).returncode  # fmt: skip

    # Observations.

    def is_well(self) -> bool:
        status = self.daemon.status()
        nodes = status.get("nodes", {})
        return (
            status.get("state") == "watching"
            and status["incident"] is None
            and status["outlook"]["obstacles"] == []
            and len(nodes) == len(self.pair.servers)
            and all(node["job"] == "ok" for node in nodes.values())
        )

    def wait_until_well(self) -> None:
        wait_until(self.is_well, RECOVERY_TIMEOUT_S, "all is well again", evidence=self.evidence)

    def evidence(self) -> str:
        return f"{self.daemon.status()}\n{self.daemon.log.read_text()[-6000:]}"

    def measure_usage(self) -> Usage:
        """Time two crash failovers, then measure the daemon's usage while the cluster is idle."""
        self.failovers.clear()
        for _ in range(2):
            self.crash()
            self.wait_until_well()
        lags_s = []
        for _ in range(5):
            time.sleep(1)
            lags_s.append(
                next(
                    family.samples[0].value
                    for family in text_string_to_metric_families(self.daemon.get("/metrics") or "")
                    if family.name == "failoverd_event_loop_lag_seconds"
                )
            )
        process = Path(f"/proc/{self.daemon.process.pid}")
        process_status = dict(
            line.split(":", 1) for line in (process / "status").read_text().splitlines()
        )
        journal = sum(
            file.stat().st_size for file in (self.place / "state").glob("journal.sqlite3*")
        )
        return Usage(
            memory_mb=int(process_status["VmRSS"].split()[0]) / 1024,
            files=len(list((process / "fd").iterdir())),
            threads=int(process_status["Threads"]),
            lag_s=statistics.median(lags_s),
            failover_s=min(self.failovers),
            journal_mb=journal / (1 << 20),
        )


def soak(minutes: float, seed: int, interval: str) -> list[str]:
    """Run the soak test, and return the measurements that have grown past their limits.

    The daemon is restarted only in the first third of the run, so that the rest measures a single
    process.
    """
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
            run_actions(
                run, began + minutes * 20, [*usual, run.restart, run.kill, run.change_release]
            )
            first = run.measure_usage()
            print(f"at the beginning: {first}", flush=True)
            while True:
                run_actions(run, min(end, time.monotonic() + 600), usual)
                last = run.measure_usage()
                print(f"after {(time.monotonic() - began) / 60:.0f} minutes: {last}", flush=True)
                if time.monotonic() >= end:
                    return last.worse_than(first)
        finally:
            run.daemon.stop()


def run_actions(run: Soak, until: float, actions: list[Callable[[], None]]) -> None:
    """Run each action once, then random ones until the deadline."""
    due = list(actions)
    while due or time.monotonic() < until:
        action = due.pop() if due else run.chance.choice(actions)
        print(f"{time.strftime('%H:%M:%S')} {action.__name__}", flush=True)
        action()
        run.wait_until_well()


def _make_quick(config: Path, pair: pairs.Pair, interval: str) -> None:
    secret = config.with_name("replication-password")
    secret.touch(mode=0o600)
    secret.write_text(pair.passwords[pairs.REPLICATOR] + "\n")
    document = yaml.safe_load(config.read_text())
    replication = {"user": pairs.REPLICATOR, "password_file": str(secret), "sslmode": "disable"}
    document["clusters"][CLUSTER] |= {**QUICK, "replication": replication}
    document["clusters"][CLUSTER]["detection"] |= {"interval": interval, "fresh_interval": interval}
    document["daemon"]["journal_size"] = f"{JOURNAL_MB}MB"
    config.write_text(yaml.safe_dump(document))


def main() -> int:
    arguments = argparse.ArgumentParser(description=__doc__)
    arguments.add_argument("--minutes", type=float, default=480)
    arguments.add_argument("--interval", default="100ms", help="polling interval [%(default)s]")
    arguments.add_argument("--seed", type=int, default=random.randrange(10000))
    options = arguments.parse_args()
    print(f"seed {options.seed}", flush=True)
    grown = soak(options.minutes, options.seed, options.interval)
    print("\n".join(grown) or "nothing has grown")
    return 1 if grown else 0


if __name__ == "__main__":
    sys.exit(main())

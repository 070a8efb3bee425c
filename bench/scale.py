"""Measure the CPU, memory, descriptors and late polls of one daemon with many clusters.

A few real PostgreSQL pairs stand in for many. Each cluster reaches one of them over TCP and SSH at
its own addresses in 127.0.0.0/8. The daemon is pinned to one core. As Prometheus would, a thread
reads all of /metrics every 15 s. A caching proxy (bench/front.py) reduces the load on the servers
unless `--direct` is given.

    python -m bench.scale [--loads 1@1s,200@1s/10s] [--trials 5] [--write docs/performance.md]
"""

import argparse
import compileall
import contextlib
import getpass
import json
import os
import shutil
import signal
import statistics
import subprocess
import sys
import tempfile
import threading
import time
import urllib.error
import urllib.request
from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import asyncssh
import yaml

from bench.page import medians, write
from failoverd.config.load import load as configured
from failoverd.daemon.connections import nodes_of
from failoverd.demo import pair as pairs
from failoverd.demo import postgres, unprivileged
from failoverd.demo.binaries import of_conda_forge
from failoverd.demo.pair import MONITOR, Pair
from failoverd.host_program.program import program
from tests.cluster.harness import servers
from tests.cluster.harness.demo_pair import make_synchronous
from tests.support.monitored import samples

ROOT = Path(__file__).parents[1]
LATE_S = 0.05
SCRAPED_EVERY_S = 15.0
TICKS = os.sysconf("SC_CLK_TCK")
PAGE_KB = os.sysconf("SC_PAGE_SIZE") // 1024


@dataclass(frozen=True, slots=True)
class Testbed:
    """The real servers and the SSH endpoint behind the simulated clusters."""

    place: Path
    pairs: tuple[Pair, ...]
    victim: Pair
    """The pair that is failed over. It has its own cluster and runs the real host program."""
    ssh_port: int


@contextlib.contextmanager
def testbed(count: int, connections: int, *, direct: bool) -> Iterator[Testbed]:
    with contextlib.ExitStack() as stack:
        place = Path(tempfile.mkdtemp(prefix="failoverd-scale-", dir="/tmp"))
        stack.callback(shutil.rmtree, place, ignore_errors=True)
        become = unprivileged.prefixes()[0] if unprivileged.needed() else ()
        port = stack.enter_context(hosts(place))
        running = []
        for number in range(count + 1):
            home = place / f"{number}"
            home.mkdir()
            pair = pairs.lay_out(home, of_conda_forge())
            first, second = (replace(server, become=become) for server in pair.servers)
            pair = replace(pair, servers=(first, second))
            stack.callback(pairs.take_down, pair)
            pairs.bring_up(pair)
            make_synchronous(pair)
            for server in pair.servers:
                host_state_of(server).mkdir()
                if direct and number < count:
                    accept_many_connections(server, connections)
            postgres.sql(pair.primary, f"ALTER ROLE {MONITOR} CONNECTION LIMIT -1;")
            running.append(pair)
        victim = running.pop()
        (place / "real").write_text("\n".join(str(server.port) for server in victim.servers))
        yield Testbed(place, tuple(running), victim, port)


@contextlib.contextmanager
def front(bed: Testbed, load: Load) -> Iterator[None]:
    """Run the caching proxy at the addresses of all clusters."""
    upstreams = [
        {
            "port": server.port,
            "socket": str(server.socket_dir),
            "user": MONITOR,
            "password": pair.password_file.read_text().strip(),
            "addresses": [
                address(number, which) for number in range(first, load.clusters, len(bed.pairs))
            ],
        }
        for first, pair in enumerate(bed.pairs)
        for which, server in enumerate(pair.servers, 1)
    ]
    file = bed.place / "front.json"
    file.write_text(json.dumps(upstreams))
    with helper_process("bench.front", file):
        yield


def address(number: int, which: int) -> str:
    """Return the address of node `which` (1 or 2) of cluster `number`."""
    return f"127.{1 + number // 200}.{1 + number % 200}.{which}"


def host_state_of(server: postgres.Server) -> Path:
    return server.directory / "host-state"


def accept_many_connections(server: postgres.Server, connections: int) -> None:
    """Restart the server listening on all addresses, with a higher connection limit."""
    with (server.data_dir / "postgresql.conf").open("a") as file:
        file.write(f"listen_addresses = '*'\nmax_connections = {connections}\n")
    postgres.stop(server)
    postgres.start(server)


def record(bed: Testbed, file: Path) -> None:
    """Record the host program's output for the verbs that a healthy cluster uses."""
    nonce = "0" * 32
    for name, section in list(configured(file).clusters.items())[: len(bed.pairs)]:
        for node in nodes_of(name, section).values():
            for verb in ("status", "readiness"):
                arguments = {**node.arguments, "address": node.address.host, "verb": verb}
                text = program({**arguments, "nonce": nonce})
                result = subprocess.run(["sh", "-s"], input=text, capture_output=True, check=True)
                output = result.stdout.decode().replace(nonce, "@nonce@")
                (bed.place / f"{verb}-{node.address.port}").write_text(output)


@contextlib.contextmanager
def hosts(place: Path) -> Iterator[int]:
    """Run the simulated hosts' SSH server and yield its port."""
    for name in ("host_key", "client_key"):
        key = asyncssh.generate_private_key("ssh-ed25519")
        key.write_private_key(place / name)
        key.write_public_key(place / f"{name}.pub")
        (place / name).chmod(0o600)
    (port,) = postgres.free_ports(1)
    public = (place / "host_key.pub").read_text()
    (place / "known_hosts").write_text(f"[127.*]:{port} {public}")
    with helper_process("bench.hosts", place, port):
        yield port


@contextlib.contextmanager
def helper_process(module: str, *arguments: object) -> Iterator[None]:
    """Run a module in a child process and wait until it reports that it is ready."""
    command = [sys.executable, "-m", module, *map(str, arguments)]
    with subprocess.Popen(command, cwd=ROOT, stdout=subprocess.PIPE) as process:
        try:
            assert process.stdout is not None
            assert process.stdout.readline() == b"ready\n", f"{module} did not come up"
            yield
        finally:
            process.terminate()


def configuration(bed: Testbed, load: Load, port: int) -> Path:
    """Write a configuration that spreads the simulated clusters over the real pairs of servers.

    The last cluster is the one in which a failover is provoked.
    """
    place = Path(tempfile.mkdtemp(prefix="run-", dir=bed.place))
    clusters = {
        f"c{number:04}": cluster(bed, bed.pairs[number % len(bed.pairs)], number, load)
        for number in range(load.clusters - (load.clusters > 1))
    }
    if load.clusters > 1:
        clusters["victim"] = {
            **cluster(bed, bed.victim, None, load),
            "failover": {"mode": "automatic"},
        }
    daemon = {
        "listen": f"127.0.0.1:{port}",
        "control_socket": str(place / "control.sock"),
        "state_dir": str(place / "state"),
        "log": {"level": "warning"},
    }
    (place / "state").mkdir()
    file = place / "config.yaml"
    file.write_text(yaml.safe_dump({"clusters": clusters, "daemon": daemon}, sort_keys=False))
    return file


def cluster(bed: Testbed, pair: Pair, number: int | None, load: Load) -> dict[str, Any]:
    become = pair.primary.become
    return {
        "nodes": {
            server.name: {
                "host": "127.0.0.1" if number is None else address(number, which),
                "postgres": {
                    "port": server.port,
                    "data_dir": str(server.data_dir),
                    "socket_dir": str(server.socket_dir),
                    "host_state_dir": str(host_state_of(server)),
                },
            }
            for which, server in enumerate(pair.servers, 1)
        },
        "postgres": {
            "bin_dir": str(pair.primary.binaries.directory),
            **({"become": list(become)} if become else {}),
        },
        "sql": {"user": MONITOR, "password_file": str(pair.password_file), "sslmode": "disable"},
        "ssh": {
            "user": getpass.getuser(),
            "port": bed.ssh_port,
            "key_file": str(bed.place / "client_key"),
            "known_hosts": str(bed.place / "known_hosts"),
        },
        "detection": {"interval": load.interval, "fresh_interval": load.fresh_interval},
        "failover": {"mode": "observe"},
    }


@dataclass(frozen=True, slots=True)
class Load:
    """A number of clusters and their polling intervals."""

    clusters: int
    interval: str
    fresh_interval: str

    @classmethod
    def parse(cls, text: str) -> Load:
        """Parse `100@1s/10s`: 100 clusters, polled every second, reconnecting every 10 s."""
        clusters, _, rest = text.partition("@")
        interval, _, fresh = rest.partition("/")
        return cls(int(clusters), interval or "1s", fresh or interval or "1s")

    def __str__(self) -> str:
        return f"{self.clusters} | {self.interval} | {self.fresh_interval}"


@dataclass(frozen=True, slots=True)
class Reading:
    """The daemon's CPU time and poll statistics at one moment."""

    at: float
    cpu_s: float
    below: tuple[tuple[float, float], ...]
    """The histogram of poll delays, as upper bounds with cumulative counts."""

    @property
    def rounds(self) -> float:
        return self.below[-1][1]

    @property
    def late(self) -> float:
        return self.rounds - next(value for bound, value in self.below if bound == LATE_S)


@dataclass(frozen=True, slots=True)
class Span:
    """The daemon's performance between two readings."""

    core: float
    """Share of one core."""
    rounds_a_second: float
    late: float
    """The share of polls that started more than 50 ms late."""
    most_s: float
    """The histogram bucket that contains the 99th percentile of poll delay."""


def span(first: Reading, last: Reading) -> Span:
    counted = [
        (bound, value - old)
        for (bound, value), (_, old) in zip(last.below, first.below, strict=True)
    ]
    rounds, lasted = max(1.0, counted[-1][1]), last.at - first.at
    most_s = next(bound for bound, value in counted if value >= 0.99 * counted[-1][1])
    cpu_s = last.cpu_s - first.cpu_s
    return Span(cpu_s / lasted, rounds / lasted, (last.late - first.late) / rounds, most_s)


@dataclass(slots=True)
class Daemon:
    """A `failoverd run` process, pinned to one core."""

    process: subprocess.Popen[bytes]
    port: int
    log: Path

    def get(self, path: str, timeout_s: float = 60) -> str:
        url = f"http://127.0.0.1:{self.port}{path}"
        with urllib.request.urlopen(url, timeout=timeout_s) as answer:
            return str(answer.read().decode())

    def ready(self) -> bool:
        with contextlib.suppress(OSError, urllib.error.HTTPError):
            return bool(json.loads(self.get("/readyz"))["ok"])
        return False

    def cpu_s(self) -> float:
        """Return the daemon's CPU time, excluding its children."""
        fields = Path(f"/proc/{self.process.pid}/stat").read_text().rpartition(") ")[2].split()
        return sum(map(int, fields[11:13])) / TICKS

    def rss_mb(self) -> float:
        return int(Path(f"/proc/{self.process.pid}/statm").read_text().split()[1]) * PAGE_KB / 1024

    def descriptors(self) -> int:
        return len(list(Path(f"/proc/{self.process.pid}/fd").iterdir()))

    def read(self, *, begins: bool) -> Reading:
        """Take a reading. Only one metric is fetched, to keep the overhead low."""
        cpu_s, at = self.cpu_s(), time.monotonic()
        buckets = [
            (float(sample.labels["le"]), sample.value)
            for sample in samples(self.get(f"/metrics?name[]={LATE}"))
            if sample.name == LATE
        ]
        if begins:
            cpu_s, at = self.cpu_s(), time.monotonic()
        return Reading(at, cpu_s, tuple(buckets))

    def over(self, seconds: float, meanwhile: Callable[[], None] = lambda: None) -> Span:
        first = self.read(begins=True)
        meanwhile()
        time.sleep(seconds)
        return span(first, self.read(begins=False))

    @contextlib.contextmanager
    def scraped(self) -> Iterator[list[float]]:
        """Scrape /metrics periodically, and yield the list of scrape durations."""
        finished, durations_s = threading.Event(), list[float]()

        def scrape() -> None:
            while not finished.is_set():
                began = time.monotonic()
                self.get("/metrics")
                durations_s.append(time.monotonic() - began)
                finished.wait(SCRAPED_EVERY_S)

        thread = threading.Thread(target=scrape)
        thread.start()
        try:
            yield durations_s
        finally:
            finished.set()
            thread.join()


@contextlib.contextmanager
def daemon(file: Path, port: int) -> Iterator[Daemon]:
    log = file.parent / "daemon.log"
    core = str(max(os.sched_getaffinity(0)))
    command = ["taskset", "-c", core, sys.executable, "-c", WITHOUT_RICH, "run", "-c", file]
    with (
        log.open("ab") as output,
        subprocess.Popen(command, stdout=output, stderr=output, start_new_session=True) as process,
    ):
        try:
            yield Daemon(process, port, log)
        finally:
            process.terminate()
            try:
                process.wait(90)
            except subprocess.TimeoutExpired:
                process.kill()


LATE = "failoverd_round_late_seconds_bucket"
WITHOUT_RICH = "import sys; sys.modules['rich'] = None; from failoverd.__main__ import main; main()"
"""Blocks `rich`, which structlog would import here but which installations do not have."""


@dataclass(frozen=True, slots=True)
class Cost:
    load: Load
    begun_s: float | None
    """The time from process start until all clusters are monitored, or None on timeout."""
    calm: Span
    beside: Span | None
    """The performance while one cluster hangs and is failed over."""
    scrape_s: float
    """The longest scrape of all metrics."""
    rss_mb: float
    descriptors: int

    def row(self) -> str:
        calm = self.calm
        beside = "-" if self.beside is None else f"{self.beside.late:.1%}"
        ms = 1000 * calm.core / calm.rounds_a_second
        begun = "not all" if self.begun_s is None else f"{self.begun_s:.1f}"
        return (
            f"| {self.load} | {calm.core:.3f} | {ms:.2f} | {calm.rounds_a_second:.0f} |"
            f" {calm.late:.1%} | {calm.most_s:g} | {beside} | {self.scrape_s:.2f} |"
            f" {self.rss_mb:.0f} | {self.descriptors} | {begun} |"
        )


def measure(bed: Testbed, load: Load, options: argparse.Namespace) -> Cost:
    (port,) = postgres.free_ports(1)
    file = configuration(bed, load, port)
    during_failover = None
    with contextlib.ExitStack() as stack:
        if not options.direct:
            stack.enter_context(front(bed, load))
        record(bed, file)
        began = time.monotonic()
        d = stack.enter_context(daemon(file, port))
        begun_s = watched_after(d, began, options.patience)
        time.sleep(options.settle)
        with d.scraped() as scrapes:
            trials = [(d.over(options.seconds), d.rss_mb()) for _ in range(options.trials)]
        calm = sorted((period for period, _ in trials), key=lambda s: s.core)[len(trials) // 2]
        rss_mb, descriptors = statistics.median(mb for _, mb in trials), d.descriptors()
        if load.clusters > 1:
            during_failover = d.over(15, lambda: inject_hang(bed.victim))
            victim = json.loads(d.get("/api/v1/clusters/victim"))
            print(f"the hung cluster: {victim['sentence']}", flush=True)
    return Cost(
        load, begun_s, calm, during_failover, max(scrapes, default=0.0), rss_mb, descriptors
    )


def watched_after(d: Daemon, began: float, patience_s: float) -> float | None:
    while (waited := time.monotonic() - began) < patience_s:
        if d.ready():
            return time.monotonic() - began
        time.sleep(0.1)
    print(f"not all are watched after {waited:.0f} s: {d.log}", flush=True)
    return None


def inject_hang(pair: Pair) -> None:
    """Suspend the primary, which causes a failover a few seconds later."""
    postgres.signal_all(pair.primary, signal.SIGSTOP)


def reset_pair(pair: Pair) -> None:
    """Restore the pair's original roles for the next run."""
    for server in pair.servers:
        postgres.kill(server)
        for name in ("standby.signal", "failoverd.guard"):
            (server.data_dir / name).unlink(missing_ok=True)
    shutil.rmtree(pair.standby.data_dir)
    shutil.rmtree(host_state_of(pair.standby))
    host_state_of(pair.standby).mkdir()
    shutil.rmtree(host_state_of(pair.primary))
    host_state_of(pair.primary).mkdir()
    servers.start(pair.primary)
    postgres.clone(pair.primary, pair.standby, user=pairs.REPLICATOR, passfile=pair.passfile)
    servers.start(pair.standby)
    postgres.wait_until_streaming(pair.primary, pair.standby)


HEAD = """\
| clusters | interval | fresh interval | CPU (cores) | CPU ms per round | rounds per second \
| late > 50 ms | p99 lateness (s) | late during a failover | scrape time (s) | RSS (MB) \
| descriptors | startup (s) |
|---|---|---|---|---|---|---|---|---|---|---|---|---|"""
PAGE_COLUMNS = {0: "clusters", 3: "cores", 10: "MB"}


def imports() -> list[str]:
    """Return the daemon's import time in milliseconds, by package."""
    code = "import sys; sys.modules['rich'] = None; import failoverd.daemon.service"
    result = subprocess.run(
        [sys.executable, "-X", "importtime", "-c", code], capture_output=True, text=True, check=True
    )
    microseconds: Counter[str] = Counter()
    for line in result.stderr.splitlines():
        own, _, rest = line.removeprefix("import time:").partition("|")
        if own.strip().isdecimal():
            name = rest.rpartition("|")[2].strip()
            microseconds[name.partition(".")[0]] += int(own)
    total_ms = sum(microseconds.values()) / 1000
    slowest = ", ".join(f"{name} {us / 1000:.0f}" for name, us in microseconds.most_common(10))
    return [f"Imports: {total_ms:.0f} ms in all; by package: {slowest}."]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--loads", default="1@1s,200@1s/10s")
    parser.add_argument("--trials", type=int, default=5, help="consecutive periods")
    parser.add_argument("--seconds", type=float, default=SCRAPED_EVERY_S, help="of each period")
    parser.add_argument("--settle", type=float, default=15)
    parser.add_argument("--patience", type=float, default=300)
    parser.add_argument("--pairs", type=int, default=2)
    parser.add_argument("--direct", action="store_true", help="do not use the caching proxy")
    parser.add_argument("--write", type=Path)
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("stopped"))
    loads = [Load.parse(text) for text in options.loads.split(",")]
    max_clusters = max(load.clusters for load in loads)
    compileall.compile_dir(ROOT / "failoverd", quiet=1)  # an installation is precompiled
    rows = [HEAD]
    print(HEAD, flush=True)
    with testbed(
        options.pairs, max_clusters // options.pairs * 2 + 100, direct=options.direct
    ) as bed:
        for before, load in zip([None, *loads], loads, strict=False):
            if before is not None and before.clusters > 1:
                reset_pair(bed.victim)
            rows.append(measure(bed, load, options).row())
            print(rows[-1], flush=True)
            if options.write is not None:
                table = medians(rows, PAGE_COLUMNS)
                trials = f"Trials: {options.trials} consecutive periods of {options.seconds:g} s."
                write(options.write, f"{table}\n\n{trials}", "scale")
    print(*imports(), flush=True)


if __name__ == "__main__":
    main()

"""Measure the write outage for each fault with failoverd, with Patroni, and as a baseline.

The baseline is a script that knows of the fault at once and runs on both hosts: it guards, kills
and promotes without any checks. The three take turns, each trial in a fresh lab, so that machine
load affects them equally and their ratios are comparable. Requires root.

    python -m bench.failover [--trials 5] [--faults crash,hang,stop] [--write docs/performance.md]

Faults that are not run keep their existing rows in the page.
"""

import argparse
import json
import random
import statistics
import tempfile
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path

from bench import patroni
from bench.page import medians, write
from tests.lab.harness.clients.ledger import Ledger
from tests.lab.harness.clusters.quick import QuickCluster
from tests.lab.harness.hosts.server import BIN_DIR, DATA_DIR, DatabaseHost
from tests.lab.harness.lab import Lab
from tests.lab.harness.services.bmc import PASSWORD, Controller, ladder

COMMITS_A_SECOND = 200
SEED = 20260101
PHASE = random.Random(SEED)
SETTLED_S = 6
"""How long to wait for the initial checks after startup to finish."""
CONTROLLER_ADDRESS = "192.0.2.101"


@dataclass(frozen=True, slots=True)
class Fault:
    """A failure of the primary, and the fencing setup to measure it with."""

    means: str
    kind: str
    """The fault's name in the table of worst-case outages in docs/readiness.md."""
    strike: Callable[[Lab, DatabaseHost], None]
    watch: Callable[[Lab], QuickCluster]
    compared: bool = False
    """Whether the baseline and Patroni are measured too."""


def plain(lab: Lab) -> QuickCluster:
    return QuickCluster.build(lab, synchronous=False, rate=COMMITS_A_SECOND, auto_recovery=False)


def with_agent(lab: Lab) -> QuickCluster:
    """Fence with `fence_ipmilan`, which powers the host off through a simulated IPMI controller."""
    lab.monitor  # noqa: B018 - create the monitor first: the hosts must authorize its key

    def prepare(lab: Lab) -> None:
        lab.keep(Controller(lab, lab.servers[0], CONTROLLER_ADDRESS))
        lab.monitor.private_file("bmc", PASSWORD + "\n")

    fencing = ladder(CONTROLLER_ADDRESS)
    return QuickCluster.build(
        lab, rate=COMMITS_A_SECOND, prepare=prepare, fencing=fencing, auto_recovery=False
    )


def with_dead_man(lab: Lab) -> QuickCluster:
    fencing = {"ladder": ["stop", {"dead_man": {"ttl": "5s"}}]}
    cluster = QuickCluster.build(lab, rate=COMMITS_A_SECOND, fencing=fencing, auto_recovery=False)
    cluster.wait_until(lambda: cluster.status()["dead_man"]["armed"], 15, "the dead-man is armed")
    return cluster


def loses_power(lab: Lab, primary: DatabaseHost) -> None:
    lab.link_down(primary)
    primary.kill9_all()


FAULTS: Mapping[str, Fault] = {
    "crash": Fault(
        "SIGKILL to the postmaster", "crash",
        lambda _, primary: primary.kill9_postmaster(), plain, compared=True,
    ),
    "hang": Fault(
        "SIGSTOP to every process of the server", "hang",
        lambda _, primary: primary.sigstop_all(), plain, compared=True,
    ),
    "stop": Fault(
        "`pg_ctl stop -m fast`, and it stays down", "stop",
        lambda _, primary: primary.pg_ctl_stop("fast"), plain,
    ),
    "dead host with a fence agent": Fault(
        "its link is down and its processes are gone; `fence_ipmilan`", "host_lost",
        loses_power, with_agent,
    ),
    "isolated host with the dead-man": Fault(
        "its link is down, and PostgreSQL runs on; TTL 5 s", "isolated",
        lambda lab, primary: lab.link_down(primary), with_dead_man,
    ),
}  # fmt: skip


@dataclass(frozen=True, slots=True)
class Trial:
    outage_s: float
    """The longest time between two acknowledged commits of the application."""
    detected_s: float = 0.0
    """From the fault to the decision to fence."""
    computed_s: float | None = None
    """The worst case that the daemon predicts for this fault, or None if it is not covered."""


def by_daemon(lab: Lab, fault: str) -> Trial:
    cluster = FAULTS[fault].watch(lab)
    computed_s = _computed_s(cluster, FAULTS[fault].kind)
    began = strike(lab, cluster.pg1, fault)
    cluster.ledger.wait_for_node("pg2", 60)  # watch the client first: polling would slow the daemon
    cluster.wait_until_failed_over(60)
    outage_s = _outage_s(cluster.ledger, cluster.pg2, may_lose=False)
    return Trial(outage_s, _fencing_at(cluster) - began, computed_s)


def strike(lab: Lab, primary: DatabaseHost, fault: str) -> float:
    """Inject the fault and return the time at which it began."""
    time.sleep(SETTLED_S + PHASE.random())  # at a random point in the polling cycle
    began = time.time()
    FAULTS[fault].strike(lab, primary)
    return began


def _computed_s(cluster: QuickCluster, kind: str) -> float | None:
    """Return the worst-case outage that `failoverd check` predicts for the healthy pair."""
    cluster.wait_until(
        lambda: cluster.status()["readiness"]["objectives"], 30, "the objectives are computed"
    )
    worst_by_fault = {
        objective["fault"]: objective["worst_s"]
        for objective in cluster.status()["readiness"]["objectives"]
    }
    worst_s = worst_by_fault[kind]
    return None if worst_s is None else float(worst_s)


def _fencing_at(cluster: QuickCluster) -> float:
    """Return the time at which the daemon logged the start of fencing."""
    for line in cluster.daemon.log_text.splitlines():
        if line.startswith("{"):
            entry = json.loads(line)
            if entry.get("state") == "fencing" and entry.get("from_state"):
                return datetime.fromisoformat(entry["timestamp"]).timestamp()
    raise AssertionError("it never fenced")


GUARD_AND_KILL = (
    f"touch {DATA_DIR}/standby.signal; pkill -KILL -x postgres;"
    " while pgrep -x postgres >/dev/null; do sleep 0.005; done"
)
PROMOTE = f"{BIN_DIR}/pg_ctl -D {DATA_DIR} -W promote"


def by_hand(lab: Lab, fault: str) -> Trial:
    pg1, pg2 = lab.pair(synchronous=False)
    ledger = _application(lab, pg1, pg2)
    strike(lab, pg1, fault)
    pg1.run(["sh", "-c", GUARD_AND_KILL], user="postgres")
    pg2.run(["sh", "-c", PROMOTE], user="postgres")
    ledger.wait_for_node("pg2", 30)
    return Trial(_outage_s(ledger, pg2))


def by_patroni(lab: Lab, fault: str) -> Trial:
    pg1, pg2, _ = patroni.managed_pair(lab)
    ledger = _application(lab, pg1, pg2)
    strike(lab, pg1, fault)
    ledger.wait_for_node("pg2", 90)
    return Trial(_outage_s(ledger, pg2))


def _application(lab: Lab, *servers: DatabaseHost) -> Ledger:
    ledger = lab.app.start_ledger(servers, rate=COMMITS_A_SECOND)
    ledger.wait_for(COMMITS_A_SECOND, 60)
    return ledger


def _outage_s(ledger: Ledger, primary: DatabaseHost, *, may_lose: bool = True) -> float:
    ledger.wait_for(COMMITS_A_SECOND, 30)
    account = ledger.check(primary, enough=100)
    assert may_lose or account.lost == (), f"acknowledged and lost: {account.lost}"
    return account.outage_ms / 1000


Method = Callable[[Lab, str], Trial]


def trials(fault: str, count: int, methods: Sequence[Method]) -> Mapping[Method, list[Trial]]:
    """Run `count` trials of each method, alternating between the methods."""
    results: dict[Method, list[Trial]] = {method: [] for method in methods}
    for _ in range(count):
        for method in methods:
            with (
                tempfile.TemporaryDirectory(prefix="failoverd-bench-") as directory,
                Lab.start(Path(directory)) as lab,
            ):
                results[method].append(method(lab, fault))
    return results


def row(fault: str, count: int, *, with_patroni: bool, with_baseline: bool) -> str:
    methods: list[Method] = [by_daemon]
    if FAULTS[fault].compared:
        methods += [by_hand] if with_baseline else []
        methods += [by_patroni] if with_patroni and patroni.is_installed() else []
    results = trials(fault, count, methods)
    ours = results[by_daemon]
    detected = _figures([trial.detected_s for trial in ours])
    outage = _figures(_outages(ours))
    cells = [str(count), detected, outage, _predicted(ours)]
    cells += [_median(results.get(method)) for method in (by_hand, by_patroni)]
    return f"| {fault} | {' | '.join(cells)} |"


def _outages(trials: Sequence[Trial]) -> list[float]:
    return [trial.outage_s for trial in trials]


def _median(trials: Sequence[Trial] | None) -> str:
    return f"{statistics.median(_outages(trials)):.2f}" if trials else "-"


def _predicted(trials: Sequence[Trial]) -> str:
    """Format the predicted worst case and how often a measured outage exceeded it."""
    computed = [trial.computed_s for trial in trials if trial.computed_s is not None]
    if not computed:
        return "not covered"
    late = sum(trial.outage_s > (trial.computed_s or 0.0) for trial in trials)
    return f"{max(computed):.1f}" + (f" (exceeded {late} times)" if late else "")


def _figures(seconds: list[float]) -> str:
    return f"{statistics.median(seconds):.2f} / {max(seconds):.2f}"


HEAD = """\
| fault | trials | detected, median / max | write outage, median / max | worst case, computed \
| baseline | Patroni |
|---|---|---|---|---|---|---|"""
PAGE_COLUMNS = {0: "fault", 1: "trials", 3: "failoverd", 6: "Patroni"}
BEGIN, END = "<!-- failover: begin -->", "<!-- failover: end -->"


def update(page: Path, rows: Sequence[str]) -> None:
    """Update the table in the page, keeping the rows of faults that were not run."""
    kept = page.read_text().partition(BEGIN)[2].partition(END)[0].splitlines()
    measured = medians([HEAD, *rows], PAGE_COLUMNS).splitlines()
    by_fault = {_fault_of(line): line for line in (*kept, *measured)}
    table = [*measured[:2], *(by_fault[fault] for fault in FAULTS if fault in by_fault)]
    write(page, "\n".join(table), "failover")


def _fault_of(line: str) -> str:
    return line.removeprefix("| ").partition(" |")[0]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--trials", type=int, default=5)
    parser.add_argument("--faults", default=",".join(FAULTS))
    parser.add_argument("--without-patroni", action="store_true", help="skip installing Patroni")
    parser.add_argument("--write", type=Path, help="this skips the baseline, which the page omits")
    options = parser.parse_args()
    print(HEAD, flush=True)
    rows = []
    compared = {"with_patroni": not options.without_patroni, "with_baseline": not options.write}
    for fault in options.faults.split(","):
        rows.append(row(fault, options.trials, **compared))
        print(rows[-1], FAULTS[fault].means, flush=True)
    if options.write is not None:
        update(options.write, rows)


if __name__ == "__main__":
    main()

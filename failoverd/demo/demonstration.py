"""Implements `failoverd demo`: start a cluster, inject a fault and show the failover.

Nothing is simulated. The demo runs the production daemon with a configuration file, and observes it
through its HTTP API and log as an operator would.
"""

import contextlib
import json
import shutil
import signal
import sys
import tempfile
import time
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from types import FrameType
from typing import Any

from failoverd.demo import narration as watched
from failoverd.demo import pair as servers
from failoverd.demo import postgres, unprivileged
from failoverd.demo.binaries import find
from failoverd.demo.narration import Daemon, Narration, say
from failoverd.demo.pair import CLUSTER, Fault, Pair
from failoverd.demo.postgres import PostgresFailed, wait_for
from failoverd.demo.writer import Outage, Writer, outage

_READY_LIMIT_S = 60
_FAILOVER_LIMIT_S = 30
_REPORT_LIMIT_S = 10
_WARM_UP_COMMITS = 200
_AFTERMATH_COMMITS = 100
_CUT_OFF_COMMITS = 200


@dataclass(frozen=True, slots=True)
class Result:
    """The results that the demo prints at the end, measured from outside the daemon."""

    outage: Outage | None
    acknowledged: int
    lost: frozenset[int]
    """Row numbers that were acknowledged to the writer but are missing on the new primary."""
    timelines: tuple[int, int | None]
    """The timelines before and after the failover. The second is None without a promotion."""
    incident: Mapping[str, Any]
    """The daemon's record of the failover, or an empty mapping if there was none."""
    report: Path | None

    @property
    def shortcomings(self) -> tuple[str, ...]:
        """Return the reasons why the demo failed, or an empty tuple if it succeeded."""
        outcome = self.incident.get("outcome", "not started")
        checks = (
            (outcome == "succeeded", f"the outcome of the failover is: {outcome}"),
            (self.outage is not None, "the test client could not resume writing"),
            (not self.lost, f"{len(self.lost)} acknowledged commits are lost"),
            (self.report is not None, "no incident report was written"),
        )
        return tuple(problem for passed, problem in checks if not passed)


def show(result: Result) -> bool:
    """Print the summary and return whether the demo succeeded."""
    gap = "-" if result.outage is None else f"{result.outage.milliseconds:.0f} ms"
    incident, (before, after) = result.incident, result.timelines
    primary = incident.get("new_primary") or "-"
    transitions = [entry for entry in incident.get("entries", ()) if entry["kind"] == "transition"]
    states = [
        *(entry["from_state"] for entry in transitions[:1]),
        *(entry["to_state"] for entry in transitions),
    ]
    rows = {
        "outage": f"{gap}, between two acknowledged commits of the test client",
        "acknowledged commits": f"{result.acknowledged}, of which lost: {len(result.lost)}",
        "timeline": f"{before} before, {after or '-'} after",
        "primary now": primary,
        "failover": f"{incident['trigger']}, {incident['outcome']}" if incident else "none",
        "states": " -> ".join(states) or "-",
        "report": result.report or "none",
    }
    say("\nSummary", bold=True)
    for name, value in rows.items():
        say(f"  {name:24}{value}")
    say()
    for sentence in result.shortcomings:
        say(f"The demo failed: {sentence}.", fg="red", bold=True)
    if not result.shortcomings:
        done = f"{primary} is the primary, and no acknowledged commit was lost."
        say(f"Failover done and confirmed: {done}", fg="green")
    return not result.shortcomings


def demonstrate(fault: str, *, keep: bool, directory: Path | None) -> int:
    """Run the demo, and return 0 only if the failover succeeded without losing a commit."""
    if not sys.platform.startswith("linux"):
        print("the demo requires Linux, because it finds processes in /proc", file=sys.stderr)
        return 1
    for number in _STOP_SIGNALS:
        signal.signal(number, _interrupt)
    try:
        binaries = find(directory, say)
        if unprivileged.needed():
            options = ("--fault", fault, "--postgres", str(binaries.directory))
            unprivileged.run_instead("demo", *options, *(("--keep",) if keep else ()))
        return 0 if _run_demo(Fault[fault.upper()], binaries, keep=keep) else 1
    except KeyboardInterrupt:
        say("Interrupted; nothing is left running.", fg="yellow")
        return 128 + signal.SIGINT
    except (PostgresFailed, PermissionError) as failure:
        say(f"The demo failed: {failure}", fg="red", bold=True)
        return 1


_STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


def _interrupt(_: int, __: FrameType | None) -> None:
    """Interrupt on the first signal, and ignore later ones so that the cleanup can finish."""
    for number in _STOP_SIGNALS:
        signal.signal(number, signal.SIG_IGN)
    raise KeyboardInterrupt


def _run_demo(fault: Fault, binaries: postgres.Binaries, *, keep: bool) -> bool:
    """Run the demo and return whether it succeeded.

    Its processes are stopped afterwards, unless `keep` is true.
    """
    # Keep the path short, because a Unix socket path is limited to 107 bytes.
    temp_dir = tempfile.gettempdir()
    parent = temp_dir if len(temp_dir) <= 40 else "/tmp"
    place = Path(tempfile.mkdtemp(prefix="failoverd-demo-", dir=parent))
    with contextlib.ExitStack() as running:
        running.callback(_clean_up, place)
        say(f"PostgreSQL {binaries.version} from {binaries.directory}", dim=True)
        pair = servers.lay_out(place, binaries)
        running.callback(servers.take_down, pair)
        servers.bring_up(pair)
        primary, standby = pair.servers
        say(
            f"{primary.name} (port {primary.port}) is the primary, {standby.name}"
            f" (port {standby.port}) its standby. By default, a commit is acknowledged\n"
            "only when the standby or failoverd's keeper has it, so the failover must not lose any."
        )
        (port,) = postgres.free_ports(1)
        configuration = servers.write_configuration(pair, port)
        daemon = watched.start(configuration, port, place / "daemon.log")
        running.callback(daemon.stop)
        say(f"failoverd run -c {configuration}   (process {daemon.process.pid})")
        writer = Writer(pair)
        running.callback(writer.stop)  # registered first, in case start() is interrupted
        writer.start()
        succeeded = show(_fail_over(fault, pair, Narration(daemon), writer))
        if keep:
            writer.stop()
            running.pop_all()
            _leave_running(pair, daemon)
            return succeeded
    say(f"Nothing is left running; logs and the report stay in {place}", dim=True)
    return succeeded


def _clean_up(place: Path) -> None:
    """Delete the data directories and passwords, keeping logs and reports."""
    for data in (*place.glob("*/data"), place / "state" / "wal"):
        shutil.rmtree(data, ignore_errors=True)
    for name in ("pgpass", "monitor-password", "replication-password"):
        (place / name).unlink(missing_ok=True)


def _fail_over(fault: Fault, pair: Pair, narration: Narration, writer: Writer) -> Result:
    """Wait until the cluster is ready, inject the fault and collect the result."""
    _warm_up(pair, narration, writer)
    timeline = servers.timeline(pair.primary)
    if fault is Fault.DISK:
        _commit_without_standby(pair, narration, writer)
    say()
    fault_at_s = narration.fault_at_s = time.monotonic()
    narration.event("fault", fault.value, fault_at_s, fg="red", bold=True)
    servers.inject(pair, fault)
    _follow(pair, fault_at_s, narration, writer)
    writer.stop()
    try:
        timeline_after: int | None = servers.timeline(pair.standby)
    except PostgresFailed:
        timeline_after = None  # still in recovery
    reports = pair.directory / "state" / "reports"
    with contextlib.suppress(PostgresFailed):
        wait_for(lambda: any(reports.glob("*.md")), "the report", timeout_s=_REPORT_LIMIT_S)
    numbers = frozenset(commit.number for commit in writer.acknowledged)
    return Result(
        outage=outage(writer.acknowledged, fault_at_s),
        acknowledged=len(numbers),
        lost=numbers - servers.committed(pair.standby),
        timelines=(timeline, timeline_after),
        incident=json.loads(
            narration.daemon.get(f"/api/v1/clusters/{CLUSTER}/incidents/1") or "{}"
        ),
        report=next(reports.glob("*.md"), None),
    )


def _warm_up(pair: Pair, narration: Narration, writer: Writer) -> None:
    """Wait until the daemon is ready to fail over and the writer is committing."""
    daemon, status = narration.daemon, dict[str, Any]()

    def ready() -> bool:
        """Return whether the daemon has seen every server alive, and protects every commit."""
        nonlocal status
        narration.tell()
        if daemon.exit_status is not None:
            raise PostgresFailed(
                f"the daemon exited with status {daemon.exit_status}: see {daemon.log}"
            )
        status = daemon.status()
        return (
            status.get("state") == "watching"
            and all(node["calibrated"] for node in status["nodes"].values())
            and status["outlook"]["obstacles"] == []
            and status["synchronous"]["in_force"]
            and servers.is_keeper_synchronous(pair)
        )

    wait_for(ready, f"the daemon is ready ({daemon.log})", timeout_s=_READY_LIMIT_S)
    enough = f"{_WARM_UP_COMMITS} acknowledged commits"
    wait_for(lambda: len(writer.acknowledged) >= _WARM_UP_COMMITS, enough)
    narration.tell()
    say(
        f"The cluster is healthy, with {len(writer.acknowledged)} commits acknowledged so far. "
        f"If the primary died now, failoverd would {status['outlook']['would']}."
    )


def _commit_without_standby(pair: Pair, narration: Narration, writer: Writer) -> None:
    """Cut the standby off, and show that it lacks commits which the keeper has acknowledged."""
    servers.cut_off_standby(pair)
    goal = len(writer.acknowledged) + _CUT_OFF_COMMITS
    wait_for(lambda: len(writer.acknowledged) >= goal, "commits without the standby")
    missing = {commit.number for commit in writer.acknowledged} - servers.committed(pair.standby)
    narration.tell()
    say(
        f"{pair.standby.name} is now cut off, and lacks {len(missing)} commits that the keeper"
        " has acknowledged.",
        fg="yellow",
    )


def _follow(pair: Pair, fault_at_s: float, narration: Narration, writer: Writer) -> None:
    """Print events until the failover is complete and the writer has resumed."""
    daemon, standby = narration.daemon, pair.standby.name
    announced = False

    def finished() -> bool:
        nonlocal announced
        narration.tell()
        if daemon.exit_status is not None:
            return True
        gap = outage(writer.acknowledged, fault_at_s)
        if gap is None:
            return False
        first = gap.first_after
        if not announced:
            announced = True
            text = f"commit {first.number} acknowledged by {first.server}"
            narration.event("writer", text, first.at_s, fg="green")
        on_standby = sum(commit.server == standby for commit in writer.acknowledged)
        settled = {"state": "watching", "primary": standby, "diagnosis": "healthy"}
        return on_standby >= _AFTERMATH_COMMITS and settled.items() <= daemon.status().items()

    with contextlib.suppress(PostgresFailed):  # the summary reports a timeout
        wait_for(finished, "the failover", timeout_s=_FAILOVER_LIMIT_S)
    narration.tell()


def _leave_running(pair: Pair, daemon: Daemon) -> None:
    """Write a script that stops the demo, and print commands for exploring it."""
    stop = pair.directory / "stop"
    data_dirs = " ".join(f"'{server.data_dir}'" for server in pair.servers)
    stop.write_text(
        "#!/bin/sh\n"
        "# Stops the daemon and both servers of this demo, and removes their data.\n"
        f"kill -TERM {daemon.process.pid} 2>/dev/null\n"
        f"for data in {data_dirs}; do\n"
        '  pid=$(head -n 1 "$data/postmaster.pid" 2>/dev/null) || continue\n'
        '  [ "$(readlink "/proc/$pid/cwd")" = "$data" ] && kill -QUIT "$pid"\n'
        "done\n"
        "sleep 1\n"
        f"rm -rf {data_dirs} '{pair.directory}/state/wal'\n"
        f"rm -f '{pair.passfile}' '{pair.password_file}' '{pair.replication_file}'\n"
    )
    stop.chmod(0o755)
    standby = pair.standby
    psql = standby.binaries.directory / "psql"
    say("The daemon and the new primary are left running:", bold=True)
    say(f"  failoverd status -c {pair.directory}/config.yaml")
    say(f"  curl {daemon.url}/metrics")
    say(f"  {psql} -h {standby.socket_dir} -p {standby.port} -U {postgres.SUPERUSER}")
    say(f"  {stop}   # stops everything")

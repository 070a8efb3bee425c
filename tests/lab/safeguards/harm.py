"""Causes a harmless condition of the detection tests on a pair that `failoverd setup` protects.

The database hosts boot with systemd, and have their settings in the data directory, where the
conditions expect them. The daemon runs as a plain process, which some conditions manipulate.
"""

import contextlib
import enum
import os
import random
import time
from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path

import yaml

from tests.lab.detection.catalog import CONDITIONS
from tests.lab.detection.condition import Condition, nothing
from tests.lab.detection.names import NAMES
from tests.lab.detection.pooler import BEHIND_POOLER
from tests.lab.detection.trial import COMMITS_A_SECOND
from tests.lab.harness import python_tree
from tests.lab.harness.checks.claims import assert_claims_are_true
from tests.lab.harness.checks.decision_replay import every_decision_comes_out_the_same
from tests.lab.harness.clusters.installed import wait_for_short_lease
from tests.lab.harness.clusters.quick import QuickCluster, wait_until_it_would_work
from tests.lab.harness.hosts.host import UNPRIVILEGED_ID
from tests.lab.harness.hosts.monitor import CLUSTER, DAEMON_SECTION, LENIENT, merged
from tests.lab.harness.hosts.powered import PgdgServer
from tests.lab.harness.lab import Lab, make_synchronous
from tests.lab.harness.operators.safeguards import SSH_PORT, is_gate_open, postmaster_pid
from tests.lab.safeguards.repairs import REPAIRS

HOST_PROGRAM = "/usr/local/libexec/failoverd-host"
HOLD_S = 12
"""Longer than a renewal (7 s) and a witness's answer (3 s) keep a lease alive together."""
AFTERMATH_S = 2
LAG_RATE, LAG_MEGABYTES = "8mbit", 16
"""The standby needs longer than `HOLD_S` to receive that much at that rate."""
WRITE_WAL = f"""
set synchronous_commit = local;
select count(pg_logical_emit_message(true, 'lag', repeat('x', 1000)))
  from generate_series(1, {LAG_MEGABYTES * 1000});
"""
LAG_BYTES = "select max(pg_current_wal_lsn() - flush_lsn) from pg_stat_replication"
# This is a table of its own, because `Lab.heal` empties the lab's, and conditions call it.
REFUSE_SSH = f"""
add table inet no_ssh
add chain inet no_ssh input {{ type filter hook input priority 0; }}
add rule inet no_ssh input tcp dport {SSH_PORT} reject with tcp reset
"""


class DaemonState(enum.StrEnum):
    RUNNING = "daemon running"
    STOPPED = "daemon stopped"
    WITHOUT_SSH = "without SSH"


@dataclass(frozen=True, slots=True)
class Case:
    condition: Condition
    daemon: DaemonState
    has_lag: bool
    has_keeper: bool = True
    """Whether the pair has the default replication, and so the short lease."""

    def __str__(self) -> str:
        lag, keeper = "with" if self.has_lag else "no", "keeper" if self.has_keeper else "unmanaged"
        return f"{self.condition.name}; {self.daemon}; {lag} lag; {keeper}"


def _allows_keeper(condition: Condition) -> bool:
    """Return False for a condition with its own replication, or with a pooler, which has none."""
    return not condition.synchronous and condition.sections is not BEHIND_POOLER


HARMLESS = tuple(c for c in CONDITIONS if not c.fails_over and not c.stops_primary)
CASES = tuple(
    Case(condition, daemon, has_lag, has_keeper=_allows_keeper(condition))
    for condition in HARMLESS
    for daemon in DaemonState
    if daemon is not DaemonState.STOPPED or not condition.needs_daemon
    for has_lag in (False, True)
)


ABOUT_THE_DAEMONS_ACCESS = ("misconfigured", "partitioned", "blind")
"""The diagnoses of conditions that change nothing for the servers once the daemon has stopped."""


def pairwise_cases() -> list[Case]:
    """Return the cases for the default replication, and then the same ones without the keeper."""
    cases = list(_alternating_cases())
    return [*cases, *(replace(case, has_keeper=False) for case in cases if case.has_keeper)]


def _alternating_cases() -> Iterator[Case]:
    """Yield each condition once in each state of the daemon, alternately with and without lag."""
    for case in CASES:
        condition, daemon = case.condition, case.daemon
        if daemon is DaemonState.STOPPED and condition.diagnosis in ABOUT_THE_DAEMONS_ACCESS:
            continue
        is_odd = HARMLESS.index(condition) % 2 == 1
        if case.has_lag == (is_odd != (daemon is DaemonState.WITHOUT_SSH)):
            yield case


def sample(seed: str) -> tuple[Case, Case]:
    """Return two cases that can run in turn on one ordinary pair, within a minute in total."""
    generator = random.Random(seed)
    cases = [
        case
        for case in CASES
        if case.has_keeper
        and case.condition.prepare is nothing
        and not (case.condition.sections or case.condition.own or case.condition.is_slow)
    ]
    first = generator.choice(cases)
    others = [c for c in cases if c.daemon is first.daemon and c.condition is not first.condition]
    return first, generator.choice(others)


class ProtectedPairs:
    """Provides a pair for each case. Setup is slow, so cases that leave a pair intact share it."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._count = 0
        self._pair: QuickCluster | None = None
        self._preparation: object = None
        self._lab = contextlib.ExitStack()

    @contextlib.contextmanager
    def pair_for(self, case: Case) -> Iterator[QuickCluster]:
        condition = case.condition
        preparation = (
            condition.prepare,
            condition.sections,
            condition.synchronous,
            case.has_keeper,
        )
        if preparation != self._preparation:
            self.stop()
        try:
            if self._pair is None:
                self._count += 1
                directory = self._directory / str(self._count)
                directory.mkdir()
                lab = self._lab.enter_context(Lab.start(directory))
                self._pair, self._preparation = protected_pair(lab, case), preparation
            if case.has_keeper and not (condition.sections or condition.prepare is not nothing):
                wait_for_short_lease(self._pair.pg1, [self._pair.pg2])
            enter_daemon_state(self._pair, case)
            yield self._pair
            if _is_reversible(condition):
                _restore(self._pair, case)
            else:
                self.stop()
        except BaseException as error:
            pair, self._pair = self._pair, None
            with self._lab:
                if pair is not None:
                    error.add_note(pair.lab.evidence())
            raise

    def stop(self) -> None:
        """Stop the current pair, and verify what its daemon reported and decided."""
        pair, self._pair = self._pair, None
        if pair is not None:
            with self._lab:
                assert_claims_are_true(pair.lab)
            every_decision_comes_out_the_same(pair.lab.directory)


def _is_reversible(condition: Condition) -> bool:
    is_ended = condition.end is not nothing or condition.begin is nothing
    is_ended = is_ended or condition.name in REPAIRS
    return is_ended or not (condition.own or condition.sections)


def _restore(cluster: QuickCluster, case: Case) -> None:
    """Give the daemon back, and wait until the same postmaster is protected again."""
    pid = postmaster_pid(cluster.pg1)
    REPAIRS.get(case.condition.name, nothing)(cluster)
    if case.daemon is DaemonState.STOPPED:
        cluster.restart()
    elif case.daemon is DaemonState.WITHOUT_SSH:
        for server in cluster.lab.servers:
            server.run_in_network(["nft", "delete", "table", "inet", "no_ssh"])
    cluster.wait_until(
        lambda: cluster.status().get("diagnosis") == "healthy", 60, "the primary is healthy"
    )
    cluster.pg1.wait_for_sql(f"select ({LAG_BYTES}) < 1e6", "t", timeout_s=60)
    wait_until_it_would_work(cluster.lab)
    _wait_until_protected(cluster, case.condition)
    assert postmaster_pid(cluster.pg1) == pid, f"stopped while the pair recovered: {case}"


def protected_pair(lab: Lab, case: Case) -> QuickCluster:
    """Set a pair up, and wait until its switch is armed."""
    condition, monitor = case.condition, lab.monitor
    pg1 = lab.database_host("pg1", "192.0.2.11", PgdgServer)
    pg2 = lab.database_host("pg2", "192.0.2.12", PgdgServer)
    pg1.initdb_primary()
    pg2.clone_from(pg1, slot="pg2")
    if condition.synchronous:
        make_synchronous(pg1, "pg2")
    for server in lab.servers:  # The watcher asks a standby by the name in the configuration.
        lines = "".join(f"{peer.address} {NAMES[peer.name]}\n" for peer in lab.servers)
        server.run(["tee", "-a", "/etc/hosts"], input=lines)
    condition.prepare(lab)
    _run_setup(lab, case)
    daemon = monitor.start_daemon()
    wait_until_it_would_work(lab)
    cluster = QuickCluster(
        lab, pg1, pg2, daemon, lab.app.start_ledger([pg1, pg2], rate=COMMITS_A_SECOND)
    )
    journal = ["journalctl", "--no-pager", "-n", "30", "-t", "failoverd-watcher"]
    lab.add_evidence(lambda: pg1.run(journal, check=False).stdout + pg1.server_log_text[-3000:])
    _wait_until_protected(cluster, condition)
    return cluster


def _wait_until_protected(cluster: QuickCluster, condition: Condition) -> None:
    # The switch cannot be armed through PgBouncer, which rejects the options of its connection.
    is_manual = condition.sections.get("failover", {}).get("mode") == "manual"
    if condition.sections is not BEHIND_POOLER and not is_manual:
        cluster.wait_until(lambda: cluster.status()["dead_man"]["armed"], 60, "the switch is armed")
    cluster.wait_until(lambda: not is_gate_open(cluster.pg1), 30, "the gate is closed")
    cluster.ledger.wait_for(5, 30)  # Some conditions need the application's session.


def enter_daemon_state(cluster: QuickCluster, case: Case) -> None:
    if case.daemon is DaemonState.STOPPED:
        assert cluster.daemon.stop() == 0
    elif case.daemon is DaemonState.WITHOUT_SSH:
        for server in cluster.lab.servers:
            server.run_in_network(["nft", "-f", "-"], input=REFUSE_SSH)


def _run_setup(lab: Lab, case: Case) -> None:
    """Run setup as root, and hand its files to the daemon's user.

    The lab's monitoring role and its password are kept, since conditions refer to them.
    """
    condition, monitor = case.condition, lab.monitor
    known_hosts = (monitor.etc / "known_hosts").read_text()
    monitor.give_login_to_root(lab.servers)
    for name in ("id_ed25519", "id_ed25519.pub", "known_hosts"):
        (monitor.etc / name).unlink()
    command = [*python_tree.failoverd_command(), "setup", "--yes", "--applications", "direct"]
    command += [*(() if case.has_keeper else ["--no-keeper"]), *(s.name for s in lab.servers)]
    result = monitor.run(command, check=False, timeout_s=300, env=python_tree.ENVIRONMENT)
    (lab.directory / "setup.txt").write_text(result.stdout + result.stderr)
    file = monitor.etc / "config.yaml"
    # Setup exits with 1 if a readiness check fails, which is the purpose of some preparations.
    is_prepared = condition.prepare is not nothing and file.exists()
    assert result.returncode == 0 or is_prepared, result.stdout + result.stderr
    unmanaged = {"synchronous": "unmanaged", "failover": LENIENT}
    sections = merged({} if case.has_keeper else unmanaged, condition.sections)
    if condition.sections is BEHIND_POOLER:  # It has no TLS.
        sections = merged(sections, {"sql": {"sslmode": "disable"}})
    changes = {"clusters": {CLUSTER: sections}, "daemon": DAEMON_SECTION}
    file.write_text(yaml.safe_dump(merged(yaml.safe_load(file.read_text()), changes)))
    with (monitor.etc / "known_hosts").open("a") as trusted:
        trusted.write(known_hosts)
    for directory in (monitor.etc, monitor.state):
        for path in (directory, *directory.rglob("*")):
            os.chown(path, UNPRIVILEGED_ID, UNPRIVILEGED_ID)
    # The installed host program refuses any port but the one that it was installed with.
    for name, node in condition.sections.get("nodes", {}).items():
        if port := node.get("postgres", {}).get("port"):
            server = next(server for server in lab.servers if server.name == name)
            server.run(["sed", "-i", f"s/^PINNED_port=.*/PINNED_port={port}/", HOST_PROGRAM])


def assert_harmless(cluster: QuickCluster, case: Case) -> None:
    """Cause the condition, hold it and end it. Fail if the primary's postmaster has changed."""
    pid = postmaster_pid(cluster.pg1)
    assert pid is not None

    def hold(seconds: float, phase: str) -> None:
        began = time.monotonic()
        while time.monotonic() - began < seconds and Path(f"/proc/{pid}").exists():
            time.sleep(0.1)
        elapsed_s = time.monotonic() - began
        assert postmaster_pid(cluster.pg1) == pid, f"stopped {elapsed_s:.1f} s {phase}: {case}"

    if case.has_lag:
        cluster.lab.network.limit_rate(cluster.pg1, cluster.pg2, LAG_RATE)
        cluster.pg1.sql(WRITE_WAL)
        assert int(cluster.pg1.sql(LAG_BYTES)) > LAG_MEGABYTES * 10**6 / 2
    case.condition.begin(cluster)
    try:
        hold(HOLD_S, "into the condition")
    finally:
        case.condition.end(cluster)
    if case.has_lag:
        cluster.lab.network.remove_rate_limit(cluster.pg1)
    hold(AFTERMATH_S, "after the condition")
    assert case.condition.roles_change or (cluster.pg2.data / "standby.signal").exists(), case

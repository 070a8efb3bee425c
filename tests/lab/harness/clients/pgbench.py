"""A steady pgbench load on a booted cluster."""

import itertools
import re
import threading
from concurrent.futures import ThreadPoolExecutor

from tests.lab.harness.clusters.booted import RECOVERY_S
from tests.lab.harness.hosts.server import APPLICATION_ROLE
from tests.lab.harness.machine import BIN_DIR

IS_BALANCED = """
select (select sum(abalance) from pgbench_accounts) = (select sum(delta) from pgbench_history)
"""


def _initialize(cluster, host, program, names=()):
    """Create pgbench's tables from that host, and return the connection string."""
    hosts = ",".join(names or [server.address for server in cluster.servers])
    target = (
        f"host={hosts} user={APPLICATION_ROLE} dbname=postgres target_session_attrs=read-write"
        " connect_timeout=2 tcp_user_timeout=2000 keepalives_idle=1 keepalives_interval=1"
    )
    cluster.primary.sql(f"grant create on schema public to {APPLICATION_ROLE}")
    host.run([program, "--initialize", "--quiet", target], timeout_s=120)
    return target


def start_pgbench(cluster, names=(), seconds=900):
    """Run pgbench on the monitor. It ends with its connections, so start it again and again."""
    target = _initialize(cluster, cluster.monitor, "pgbench", names)
    cluster.monitor.run([
        "systemd-run", "-p", "Restart=always", "-p", "StartLimitIntervalSec=0",
        "pgbench", "--no-vacuum", "--client=4", "--rate=100", f"--time={seconds}", target,
    ])  # fmt: skip


def wait_for_pgbench(cluster):
    def count():
        return int(cluster.primary.sql("select count(*) from pgbench_history"))

    before = count()
    cluster.wait_until(lambda: count() > before + 300, RECOVERY_S, "pgbench commits")


class CountedPgbench:
    """Runs pgbench again and again on the application's host, and counts the commits of each run.

    A run has one connection, so only its last commit can be in doubt, and that hides no loss.
    """

    def __init__(self, cluster, clients=2):
        self._host = cluster.ledger.host
        self._target = _initialize(cluster, self._host, f"{BIN_DIR}/pgbench")
        run_column = "run text default current_setting('application_name')"
        cluster.primary.sql(f"alter table pgbench_history add {run_column}")
        self._numbers, self._is_stopped = itertools.count(), threading.Event()
        self._acknowledged: dict[str, int] = {}
        self._pool = ThreadPoolExecutor()
        self._loops = [self._pool.submit(self._repeat) for _ in range(clients)]
        cluster.lab.keep(self)

    def _repeat(self):
        while not self._is_stopped.wait(0.2):
            run = f"pgbench{next(self._numbers)}"
            command = [f"{BIN_DIR}/pgbench", "--no-vacuum", "--rate=50", "--time=10"]
            command.append(f"{self._target} application_name={run}")
            output = self._host.run(command, check=False, timeout_s=RECOVERY_S).stdout
            if processed := re.search(r"actually processed: (\d+)", output):
                self._acknowledged[run] = int(processed[1])

    def stop(self):
        self._is_stopped.set()
        self._pool.shutdown()

    def assert_nothing_lost(self, server):
        """Stop, and fail if the server has fewer commits of a run than pgbench has reported."""
        self.stop()
        for loop in self._loops:
            loop.result()
        rows = server.sql("select run, count(*) from pgbench_history group by run").split()
        stored = {run: int(count) for run, count in (row.split("|") for row in rows)}
        unreported = stored.keys() - self._acknowledged.keys()
        assert stored and not unreported, f"pgbench has not reported on the runs {unreported}"
        lost = {run: count - stored.get(run, 0) for run, count in self._acknowledged.items()}
        assert max(lost.values()) <= 0, f"lost commits, by run of pgbench: {lost}"

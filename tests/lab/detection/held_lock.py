"""An idle session that holds a table lock."""

import subprocess

from tests.lab.harness.clusters.quick import QuickCluster
from tests.lab.harness.hosts.server import BIN_DIR, DATABASE, SOCKET_DIR
from tests.support.waiting import wait_until

LOCKED = "locked\n"
PSQL = [f"{BIN_DIR}/psql", "-X", "-q", "-h", SOCKET_DIR, "-d", DATABASE]


class HeldLock:
    """Holds a lock between a condition's `begin` and `end`, which closes psql's input."""

    def __init__(self, table: str) -> None:
        self._table = table
        self._psql: subprocess.Popen[str] | None = None

    def begin(self, cluster: QuickCluster) -> None:
        psql = self._psql = cluster.pg1.spawn(PSQL, user="postgres")
        assert psql.stdin is not None
        assert psql.stdout is not None
        psql.stdin.write(f"begin;\nlock table {self._table};\n\\echo {LOCKED}")
        psql.stdin.flush()
        output = psql.stdout.readline()
        assert output == LOCKED, output

    def end(self, cluster: QuickCluster) -> None:
        psql, self._psql = self._psql, None
        assert psql is not None, "the lock was never held"
        psql.communicate(timeout=10)
        # The watcher of a protected primary runs psql too.
        ours = " ".join(PSQL)
        wait_until(
            lambda: all(process.command != ours for process in cluster.pg1.processes("psql")),
            10,
            "the lock is given up",
        )

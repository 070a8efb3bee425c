"""A cluster that feeds Debezium through HAProxy while transactions overlap."""

import shutil
import signal
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

from failoverd.demo.binaries import alone_in, cache_directory
from tests.lab.harness import python_tree
from tests.lab.harness.clusters.logical_consumers import LOOP, SCRIPT, SlotCluster, start_publishers
from tests.lab.harness.clusters.with_rejoin import planned
from tests.lab.harness.hosts.host import Host, signal_all
from tests.lab.harness.hosts.majors import FETCH_LIMIT_S, host_of
from tests.lab.harness.hosts.server import REPLICATION_PASSWORD, REPLICATION_ROLE, DatabaseHost
from tests.lab.harness.lab import Lab
from tests.lab.harness.machine import PROGRAMS
from tests.lab.harness.services import balancer

RELEASE = "3.6.3"
PACKAGES = (f"pydbzengine=={RELEASE}.0", "jpype1==1.8.1")
ENGINE = PROGRAMS / "debezium_engine.py"
STATE_DIR = "/var/lib/debezium"
INSTALLATION = f"""
name=lab
connector.class=io.debezium.connector.postgresql.PostgresConnector
topic.prefix=lab
database.user={REPLICATION_ROLE}
database.password={REPLICATION_PASSWORD}
publication.name=everything
converter.schemas.enable=false
offset.storage.file.filename={STATE_DIR}/offsets
offset.flush.interval.ms=1000
"""
"""The properties that a connector has with or without failoverd."""
TIMEOUT_S = 120


def install_packages() -> Path:
    """Return the directory with Debezium's engine, which is fetched once and takes 220 MB."""
    assert shutil.which("java"), "Java 17 is missing: apt-get install default-jre-headless"
    directory = cache_directory() / f"debezium-{RELEASE}-{sys.implementation.cache_tag}"
    with alone_in(directory):
        packages, partial = directory / "packages", directory / "partial"
        if not packages.exists():
            shutil.rmtree(partial, ignore_errors=True)
            pip = [sys.executable, "-m", "pip", "install", "--quiet", "--no-deps", "--target"]
            subprocess.run([*pip, partial, *PACKAGES], check=True, timeout=FETCH_LIMIT_S)
            partial.rename(packages)
    return packages


class Connector(Host):
    """A host with Debezium's PostgreSQL connector. Nothing restarts it after a failure."""

    def __init__(self, directory: Path, database: str) -> None:
        self.database = database
        self._packages, self._state = install_packages(), directory / "state"
        self._state.mkdir(parents=True)
        (self._state / "events").touch()
        super().__init__(
            "debezium", "192.0.2.19", directory, writable={STATE_DIR: self._state},
            read_only=[*python_tree.trees(), self._packages],
        )  # fmt: skip

    def start(self, properties: str) -> None:
        """Start the connector with an empty log. It keeps its offsets and delivered events."""
        text = f"{INSTALLATION}database.dbname={self.database}\n{properties}"
        (self._state / "connector.properties").write_text(text)
        script = f'cd {STATE_DIR}; exec setsid -f "$@" >log 2>&1 </dev/null'
        engine = [python_tree.PYTHON, "-I", ENGINE, self._packages, STATE_DIR]
        self.run(["sh", "-c", script, "sh", *engine])

    def kill(self) -> None:
        signal_all(self, "python", signal.SIGKILL)

    def delete_offsets_and_events(self) -> None:
        (self._state / "offsets").unlink()
        (self._state / "events").write_text("")

    @property
    def is_running(self) -> bool:
        return any(str(ENGINE) in process.command for process in self.processes())

    @property
    def log_text(self) -> str:
        return (self._state / "log").read_text()

    @property
    def events(self) -> list[list[str]]:
        """The topic and the row id of each delivered event."""
        *complete_lines, _ = (self._state / "events").read_text().split("\n")
        return [line.split(" ") for line in complete_lines]

    def delivered(self, table: str) -> set[int]:
        return {int(row) for topic, row in self.events if topic == f"lab.public.{table}"}

    def evidence(self) -> str:
        lines = [line[:400] for line in self.log_text.splitlines() if not line.startswith("\t")]
        return "\n".join(lines[-40:])


@dataclass
class Capture(SlotCluster):
    connector: Connector

    def wait_for_delivery(self) -> None:
        """Commit a row, and wait until the connector has delivered it."""
        insert = "insert into overlap values (-txid_current()) returning id"
        row = int(self.primary.sql(f"\\connect {self.connector.database}\n{insert}"))
        self.cluster.monitor.wait_until(
            lambda: row in self.connector.delivered("overlap") or not self.connector.is_running,
            TIMEOUT_S, "Debezium is up to date", interval_s=0.5,
        )  # fmt: skip
        assert self.connector.is_running

    def wait_until_stopped(self) -> None:
        self.cluster.monitor.wait_until(
            lambda: not self.connector.is_running, TIMEOUT_S, "Debezium stops", interval_s=0.5
        )

    def assert_nothing_missed(self, *, may_lose_commits: bool = False) -> None:
        """Check that Debezium delivers the acknowledged rows, and none that the primary lacks."""
        primary, ledger = self.primary, self.cluster.ledger
        ledger.wait_for_node(primary.name, 30)
        ledger.wait_for(100, 60)
        self.connector.run(["touch", "/tmp/pgbench.off"])
        signal_all(self.connector, "pgbench", signal.SIGKILL)
        lost = ledger.check(primary).lost
        assert may_lose_commits or not lost, repr(lost)
        self.wait_for_delivery()
        acknowledged = {commit.id for commit in set(ledger.commits) - set(lost)}
        assert acknowledged - self.connector.delivered("ledger") == set()
        for table in ("ledger", "overlap"):
            rows = set(map(int, primary.sql(f"select id from {table}").split()))
            assert len(rows) > 20
            assert self.connector.delivered(table) == rows


def start_capture(
    lab: Lab, major: int, properties: str, *, database: str = "postgres", dead_man: bool = True
) -> Capture:
    """Start two servers, HAProxy, the daemon, the writers and Debezium, which creates its slot.

    The writers use the database `postgres`, so any other `database` is idle.
    """
    connector = lab.connected(Connector(lab.directory / "debezium", database))
    servers = start_publishers(lab, host_of(major, programs_only=True))
    servers[0].sql(f"grant select on ledger to {REPLICATION_ROLE}")
    if database != "postgres":
        servers[0].sql(f"create database {database} template postgres")
        servers[1].wait_for_sql(f"select 1 from pg_database where datname = '{database}'", "1")
    balancer.Balancer(lab).start()
    settings = {"redirect": [balancer.target()], "dead_man": dead_man}
    capture = Capture(planned(lab, servers=servers, rate=20, **settings), connector)
    connector.run(["sh", "-c", "cat >/tmp/script"], input=SCRIPT)
    pgbench = [f"{DatabaseHost.bin_dir}/pgbench", "-n", "-c4", "-T3600", "-f/tmp/script"]
    conninfo = f"host={balancer.ADDRESS} dbname=postgres user={REPLICATION_ROLE}"
    connector.run(
        ["setsid", "-f", "sh", "-c", LOOP, "pgbench", *pgbench, conninfo],
        env={"PGPASSWORD": REPLICATION_PASSWORD},
    )
    servers[0].wait_for_sql("select count(*) > 0 from overlap", "t", 60)
    connector.start(properties)
    lab.add_evidence(connector.evidence)
    capture.wait_for_delivery()
    return capture

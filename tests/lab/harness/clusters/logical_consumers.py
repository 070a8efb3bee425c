"""A cluster that feeds a subscriber and pg_recvlogical while transactions overlap."""

import re
from dataclasses import dataclass
from typing import Any

from tests.lab.harness.clusters.quick import QuickCluster
from tests.lab.harness.clusters.with_rejoin import planned
from tests.lab.harness.hosts.majors import host_of
from tests.lab.harness.hosts.server import (
    APPLICATION_ROLE,
    REPLICATION_PASSWORD,
    REPLICATION_ROLE,
    DatabaseHost,
    quoted,
)
from tests.lab.harness.lab import Lab

SLOTS = ("feed", "warehouse")
LOGICAL_SLOTS = "select count(*) from pg_replication_slots where slot_type = 'logical'"
CONFIRM = ("confirm-fenced", "pg1", "--reason", "it is off", "--accept-loss", "10GB", "--yes")
# The lab creates its ledger in single-user mode, and such a table cannot be published.
TABLES = f"""
drop table ledger;
create table ledger (id bigint primary key);
create table overlap (id bigint primary key);
grant all on ledger to {APPLICATION_ROLE};
grant all on overlap to {REPLICATION_ROLE};
"""
SCRIPT = r"""\set pause random(200, 1500)
begin;
insert into overlap values (txid_current() * 1000000 + (random() * 999999)::int);
\sleep :pause ms
commit;
"""
# Each of these runs until the file /tmp/NAME.off exists, and again once it is gone.
LOOP = 'exec >>"/tmp/$0.log" 2>&1; while :; do [ -e "/tmp/$0.off" ] || "$@"; sleep 0.3; done'


@dataclass
class SlotCluster:
    """A cluster with logical slots, whatever consumes them."""

    cluster: QuickCluster

    @property
    def primary(self) -> DatabaseHost:
        return self.cluster.server(self.cluster.status()["primary"])

    def survives(self) -> set[str]:
        """Return what `status` says that the slots survive."""
        slots = self.cluster.status().get("logical_slots", {}).values()
        return {each["survives"] for slot in slots for each in slot["standbys"].values()}

    def wait_until_slots_survive(self, event: str) -> None:
        def is_ready() -> bool:
            self.primary.sql("checkpoint")  # The slots advance while transactions are open.
            for standby in set(self.cluster.lab.servers) - {self.primary}:
                standby.reload()  # This wakes the slot synchronization worker.
            return self.survives() == {event}

        self.cluster.monitor.wait_until(is_ready, 120, f"slots survive a {event}", interval_s=1)

    def wait_until_replaced(self, old: DatabaseHost) -> None:
        def is_replaced() -> bool:
            status = self.cluster.status()
            return status.get("primary") not in (None, old.name) and status["state"] == "watching"

        self.cluster.wait_until(is_replaced, 90, f"{old.name} is replaced")

    def cut_power(self) -> None:
        """Lose pg1's host in a cluster that has no dead-man switch."""
        cluster = self.cluster
        cluster.lab.network.link_down(cluster.pg1)
        cluster.pg1.kill9_all()
        cluster.wait_until(
            lambda: cluster.status()["state"] == "blocked", 60, "the failover waits for a fence"
        )

    def confirm_lost_host(self) -> None:
        cluster, monitor = self.cluster, self.cluster.monitor
        cluster.wait_until(
            lambda: not monitor.failoverd(*CONFIRM, check=False).returncode, 60, "confirmed"
        )
        self.wait_until_replaced(cluster.pg1)

    def report(self) -> str:
        return self.cluster.monitor.failoverd("report").stdout


@dataclass
class Feeding(SlotCluster):
    reader: DatabaseHost

    def switch(self, program: str, *, on: bool) -> None:
        self.reader.run(
            ["rm", "-f", f"/tmp/{program}.off"] if on else ["touch", f"/tmp/{program}.off"]
        )
        signal = "TERM" if program == "pgbench" else "INT"  # A background job ignores SIGINT.
        for process in () if on else self.reader.processes(program):
            self.reader.run(["sh", "-c", f"kill -{signal} {process.pid} || :"])

    def switch_consumers(self, *, on: bool) -> None:
        self.reader.sql(f"alter subscription warehouse {'enable' if on else 'disable'}")
        self.switch("pg_recvlogical", on=on)

    def feed_errors(self) -> str:
        return self.reader.run(["cat", "/tmp/pg_recvlogical.log"]).stdout

    def assert_nothing_missed(self, *, may_lose_commits: bool = False) -> None:
        """Check that both consumers get exactly the primary's rows, including some new ones."""
        primary = self.primary
        self.cluster.ledger.wait_for_node(primary.name, 30)
        self.cluster.ledger.wait_for(100, 60)
        self.switch("pgbench", on=False)

        def has_load_ended() -> bool:
            sessions = "select count(*) from pg_stat_activity where application_name = 'pgbench'"
            return primary.sql(sessions) == "0"

        self.cluster.wait_until(has_load_ended, 60, "pgbench has ended")
        account = self.cluster.ledger.check(primary, enough=50)
        assert may_lose_commits or not account.lost, repr(account.lost)
        primary.sql("insert into overlap values (-1)")
        self.reader.wait_for_sql("select count(*) from overlap where id = -1", "1", 90)
        self.cluster.wait_until(
            lambda: "-1" in self._decoded("overlap"), 90, "pg_recvlogical is up to date"
        )
        problems = []
        for table in ("ledger", "overlap"):
            rows, received = (
                set(host.sql(f"select id from {table}").split()) for host in (primary, self.reader)
            )
            assert len(rows) > 5
            for name, got in (("subscriber", received), ("pg_recvlogical", self._decoded(table))):
                if got != rows:
                    missing, extra = (sorted(map(int, ids)) for ids in (rows - got, got - rows))
                    problems.append(f"{name}, {table}: missing {missing[:20]}, extra {extra[:20]}")
        assert not problems, "\n".join([*problems, self.reader.server_log_text[-3000:]])

    def _decoded(self, table: str) -> set[str]:
        text = self.reader.run(["cat", "/tmp/changes"]).stdout
        return set(re.findall(rf"table public\.{table}: INSERT: id\[bigint\]:(-?\d+)", text))


def start_publishers(lab: Lab, kind: type[DatabaseHost], nodes: int = 2) -> list[DatabaseHost]:
    """Start a primary and its standbys, with the publication `everything` for both tables."""
    servers = [lab.database_host(f"pg{n}", f"192.0.2.1{n}", kind) for n in range(1, nodes + 1)]
    servers[0].initdb_primary({"wal_level": "logical", "wal_keep_size": "0"})
    servers[0].sql(f"{TABLES} create publication everything for table ledger, overlap")
    for standby in servers[1:]:
        standby.clone_from(servers[0], slot=standby.name)
    return servers


def feeding(
    lab: Lab, major: int, *, nodes: int = 2, kind: type[DatabaseHost] | None = None, **sections: Any
) -> Feeding:
    """Start servers with only `wal_level = logical`, both consumers, the writers and the daemon."""
    plain = host_of(major, programs_only=True)
    reader, kind = lab.database_host("reader", "192.0.2.19", plain), kind or plain
    lab.servers.remove(reader)
    reader.initdb_primary(
        {"wal_retrieve_retry_interval": "500ms", "wal_receiver_status_interval": "1s"}
    )
    servers = start_publishers(lab, kind, nodes)
    password = REPLICATION_PASSWORD.replace("\\", "\\\\").replace("'", "\\'")
    conninfo = (
        f"host={','.join(server.address for server in servers)} target_session_attrs=read-write"
        f" connect_timeout=2 tcp_user_timeout=5000 keepalives_idle=2 keepalives_interval=1"
        f" dbname=postgres user={REPLICATION_ROLE} password='{password}'"
    )
    option, argument = (", failover", ", failover => true") if major >= 17 else ("", "")
    reader.sql(TABLES)
    reader.sql(
        f"create subscription warehouse connection {quoted(conninfo)} publication everything"
        f" with (copy_data = false{option})"
    )
    servers[0].sql(f"select pg_create_logical_replication_slot('feed', 'test_decoding'{argument})")
    reader.run(["sh", "-c", "cat >/tmp/script"], input=SCRIPT)
    decode = [
        "-S",
        "feed",
        "--start",
        "--no-loop",
        "-F",
        "1",
        "-s",
        "1",
        "-f",
        "/tmp/changes",
        "-d",
    ]
    for program, *words in (
        ["pg_recvlogical", *decode],
        ["pgbench", "-n", "-c", "4", "-T", "3600", "-f", "/tmp/script"],
    ):
        command = ["sh", "-c", LOOP, program, f"{reader.bin_dir}/{program}", *words, conninfo]
        reader.run(["setsid", "-f", *command], user="postgres")
    return Feeding(planned(lab, servers=servers, rate=50, **sections), reader)

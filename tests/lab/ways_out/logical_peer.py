"""A separate server that is both the cluster's publisher and its subscriber.

The peer publishes new rows all the time. The cluster subscribes to them and publishes them again,
and the peer subscribes to that in another database. No table has a key, so a row that arrives twice
shows as a difference instead of stopping the replication.
"""

import contextlib
from collections.abc import Callable

from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.harness.hosts.server import APPLICATION_ROLE, REPLICATION_ROLE, DatabaseHost
from tests.support.waiting import NotYetError, wait_until

DATABASE = "oracle"
CONNECT = f"\\connect {DATABASE}\n"
SUBSCRIPTION = "oracle_orders"
"""The cluster's subscription to the peer."""
SUBSCRIBER_SLOT = "oracle_reader"
"""The cluster's slot for the peer's subscription."""
CATCH_UP_S = 60
"""How long a subscription may take to resume, after the old connection has timed out."""

_SETTINGS = {
    "wal_level": "logical",
    "wal_retrieve_retry_interval": "1s",
    "wal_receiver_timeout": "10s",
    "wal_sender_timeout": "10s",
}
_TABLE = "create table orders (id int); create publication orders for table orders;"
_PUBLISH = """
do $$ begin for id in 1..1000000 loop
  insert into orders values (id);
  commit;
  perform pg_sleep(0.2);
end loop; end $$
"""
_ROWS = "select id from orders order by id"


class LogicalPeer:
    def __init__(self, cluster: InstalledCluster) -> None:
        """Start the peer and both subscriptions, which have PostgreSQL's default options."""
        self._cluster = cluster
        lab = cluster.lab
        self._host = host = lab.connected(
            DatabaseHost("peer", "192.0.2.19", lab.directory / "peer")
        )
        host.initdb_primary(_SETTINGS)
        lab.keep(self)
        host.sql(f"{_TABLE} alter role {REPLICATION_ROLE} password 'publisher'")
        source = f"host={host.address} dbname=postgres user={REPLICATION_ROLE} password=publisher"
        cluster.primary.sql(
            f"{CONNECT}{_TABLE} grant select on orders to {APPLICATION_ROLE};"
            f" alter role {APPLICATION_ROLE} replication; {_subscribe(SUBSCRIPTION, source)}"
        )
        addresses = ",".join(server.address for server in cluster.servers)
        subscribe = _subscribe(SUBSCRIBER_SLOT, _conninfo(addresses))
        host.sql(f"create database {DATABASE};\n{CONNECT}create table orders (id int); {subscribe}")
        host.spawn([f"{host.bin_dir}/psql", "-Xc", _PUBLISH], user="postgres")
        host.wait_for_sql(f"{CONNECT}select count(*) > 0 from orders", "t", CATCH_UP_S)

    def ask_primary(self, query: str) -> str:
        """Query over the network, because a fault can keep psql from running on the primary."""

        def answer() -> list[str]:
            target = _conninfo(self._cluster.primary.address)
            result = self._host.run(
                [f"{self._host.bin_dir}/psql", "-XAtc", query, target], check=False
            )
            if result.returncode:
                raise NotYetError(result.stderr)
            return [result.stdout.strip()]

        return wait_until(answer, CATCH_UP_S, f"the primary answers {query!r}", interval_s=1)[0]

    def differences(self, *, has_slot: bool) -> dict[str, str]:
        """Compare the rows published so far, and describe what the subscription or slot lacks."""
        published = _numbers(self._host.sql(_ROWS))
        applied = _rows_up_to(published[-1], lambda: self.ask_primary(_ROWS))
        differences = {SUBSCRIPTION: _difference(published, applied)}
        if has_slot:
            received = _rows_up_to(applied[-1], lambda: self._host.sql(CONNECT + _ROWS))
            differences[SUBSCRIBER_SLOT] = _difference(applied, received)
        return {name: text for name, text in differences.items() if text}

    def stop(self) -> None:
        (self._cluster.lab.directory / "peer.log").write_text(self._host.server_log_text)


def _conninfo(addresses: str) -> str:
    return (
        f"host={addresses} dbname={DATABASE} user={APPLICATION_ROLE}"
        " target_session_attrs=read-write connect_timeout=3 tcp_user_timeout=10000"
    )


def _subscribe(name: str, conninfo: str) -> str:
    return (
        f"create subscription {name} connection '{conninfo}' publication orders"
        " with (copy_data = false);"
    )


def _numbers(output: str) -> list[int]:
    return [int(line) for line in output.split()]


def _rows_up_to(last: int, read: Callable[[], str]) -> list[int]:
    """Return the rows up to `last` once it has arrived, or those that have if it never does."""
    with contextlib.suppress(AssertionError):
        wait_until(lambda: _numbers(read())[-1] >= last, CATCH_UP_S, "it arrives", interval_s=1)
    return [row for row in _numbers(read()) if row <= last]


def _difference(sent: list[int], received: list[int]) -> str:
    if sent == received:
        return ""
    missing = sorted(set(sent) - set(received))
    surplus = len(received) + len(missing) - len(sent)
    return f"of {len(sent)} rows, it lacks {len(missing)} {missing[:5]} and has {surplus} too many"

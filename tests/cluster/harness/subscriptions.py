"""A publisher for a local server to subscribe to."""

from dataclasses import dataclass

from failoverd.demo import postgres
from failoverd.demo.postgres import Server
from failoverd.text import sql_literal
from tests.cluster.harness.servers import wait_until

TABLE = "create table orders (id int primary key);"
PUBLISHER_SETTINGS = {"wal_level": "logical", "wal_sender_timeout": "0"}


@dataclass(frozen=True)
class Publisher:
    server: Server

    def subscribe(self, subscriber: Server, options: str = "synchronous_commit = off") -> None:
        """Publish the table `orders`, and return once the subscriber has copied it."""
        postgres.sql(self.server, f"{TABLE} create publication orders for table orders;")
        source = sql_literal(f"host=127.0.0.1 port={self.server.port} user=postgres")
        create = f"create subscription s connection {source} publication orders with ({options});"
        postgres.sql(subscriber, f"{TABLE} {create}")
        state = "select srsubstate from pg_subscription_rel;"
        wait_until(lambda: postgres.sql(subscriber, state) == "r", "the table is copied")

    def insert(self, number: int) -> str:
        """Commit a row, and return a position between its start and its commit."""
        insert = f"insert into orders values ({number}) returning pg_current_wal_insert_lsn();"
        return postgres.sql(self.server, insert)

    def would_resend(self, position: str) -> bool:
        """Wait until the subscriber has gone, and return whether it left that row unconfirmed."""
        slot = "from pg_replication_slots where slot_name = 's';"
        wait_until(lambda: postgres.sql(self.server, f"select active {slot}") == "f", "it has gone")
        unconfirmed = f"select confirmed_flush_lsn <= '{position}' {slot}"
        return postgres.sql(self.server, unconfirmed) == "t"

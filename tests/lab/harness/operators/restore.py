"""A mistake on the primary, and the backups from which an operator undoes it."""

import os
from time import sleep

from tests.lab.harness.clusters.booted import CLIENT_SETTINGS, BootedCluster
from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.harness.hosts.server import HOME, DatabaseHost
from tests.lab.harness.lab import Lab
from tests.lab.harness.services.backups import ARCHIVE, PGBACKREST, Archive

RUNS = int(os.environ.get("RUNS", "2"))
HAS_ORDERS = "select count(*) > 0 from orders"
TIMELINE = "select left(pg_walfile_name(pg_current_wal_lsn()), 8)"
WITH_RESPONDER = ("--health-port", "8008")
RESTORE = f"""
cp "$0"/pg_wal/0* {HOME}/archive/
find "$0" -mindepth 1 -delete
cp -a {HOME}/backup/. "$0"/
touch "$0"/recovery.signal
cat >>"$0"/postgresql.auto.conf <<END
restore_command = 'cp {HOME}/archive/%f %p'
recovery_target_time = '$1'
recovery_target_action = 'promote'
END
"""


def archived_cluster(lab: Lab, *, keeper: bool) -> InstalledCluster:
    """Return a cluster from `setup` on whose hosts a plain `pgbackrest` command works."""

    def create(cluster: BootedCluster) -> None:
        cluster.create_cluster()
        Archive.create(lab, cluster.servers)
        for server in cluster.servers:
            server.run(["cp", f"{ARCHIVE}/pgbackrest.conf", "/etc/pgbackrest.conf"])
            server.run(["chmod", "644", "/etc/pgbackrest.conf"])

    cluster = InstalledCluster.build(
        lab, keeper=keeper, create=create, setup_options=WITH_RESPONDER
    )
    cluster.primary.run([PGBACKREST, "backup", "--type=full"], user="postgres", timeout_s=120)
    sleep(2)  # pgBackRest chooses a backup by its end in whole seconds.
    return cluster


def take_base_backup(primary: DatabaseHost) -> None:
    rule = "echo 'local replication postgres peer' >>\"$0\""
    primary.run(["sh", "-c", rule, primary.sql("show hba_file")])
    primary.sql("alter system set wal_keep_size = '64MB'; select pg_reload_conf()")
    script = (
        f"rm -rf archive backup; mkdir archive; {primary.bin_dir}/pg_basebackup -D backup -Nc fast"
    )
    primary.run(["sh", "-ec", f"cd {HOME}; {script}"], user="postgres", timeout_s=120)
    primary.run(["sed", "-i", "$d", primary.sql("show hba_file")])  # The standbys lack that rule.
    primary.sql("select pg_reload_conf()")


def make_mistake(primary: DatabaseHost, standby: DatabaseHost) -> str:
    """Empty the table `orders`, and return a time at which it still had rows."""
    primary.sql("drop table if exists orders; create table orders as select 1 as id")
    before = primary.sql("select clock_timestamp()")
    primary.sql("delete from orders")
    end = primary.sql("select pg_switch_wal()")
    standby.wait_for_sql(f"select pg_last_wal_replay_lsn() >= '{end}'", "t")
    return before


def restore_base_backup(server: DatabaseHost, time: str) -> None:
    """Replace a stopped server's data. It recovers to that time when it is started."""
    server.run(["sh", "-ec", RESTORE, server.data_dir, time], user="postgres")


def stop_clients(cluster: BootedCluster) -> None:
    """Stop the clients that connect directly, and drop their records of commits to be given up."""
    cluster.assert_nothing_lost()
    for client in (cluster.ledger, cluster.second_client):
        client.stop()
        cluster.lab.ledgers.remove(client)


def restart_clients(cluster: BootedCluster) -> None:
    cluster.ledger, cluster.second_client = (
        client.host.start_ledger(cluster.servers, **CLIENT_SETTINGS)
        for client in (cluster.ledger, cluster.second_client)
    )

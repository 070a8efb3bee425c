"""Undoes conditions that the detection tests leave in place, so that cases can share a pair."""

from tests.lab.detection.certificates import with_certificates
from tests.lab.detection.condition import Act
from tests.lab.detection.names import known_by_name
from tests.lab.detection.pooler import start_pooler
from tests.lab.detection.refusing import sql
from tests.lab.detection.writing import WRITE_CHECK
from tests.lab.harness.clusters.quick import QuickCluster


def resolve_names(cluster: QuickCluster) -> None:
    cluster.lab.heal()
    known_by_name(cluster.lab)


def remove_tablespace(cluster: QuickCluster) -> None:
    sql("drop table filling; drop tablespace small")(cluster)
    cluster.pg2.wait_for_sql(
        "select count(*) from pg_tablespace where spcname = 'small'", "0", timeout_s=60
    )
    for server in cluster.lab.servers:
        server.run(["umount", "--lazy", "/small"])


REPAIRS: dict[str, Act] = {
    "the monitoring database does not allow connections": sql(
        "alter database scratch with allow_connections true"
    ),
    "the monitoring database is dropped": sql("create database scratch"),
    "the server's certificate has expired": lambda cluster: with_certificates(cluster.lab),
    "TLS is required but turned off on the server": lambda cluster: with_certificates(cluster.lab),
    "the monitoring role may not write, and policy fails over an unwritable primary": sql(
        f"grant execute on {WRITE_CHECK} to public"
    ),
    "a tablespace is full, but the WAL disk is not": remove_tablespace,
    "the names of the nodes no longer resolve": resolve_names,
    "the name server does not answer": resolve_names,
    "a pooler in front of the primary is killed and stays down": lambda cluster: start_pooler(
        cluster.pg1
    ),
}

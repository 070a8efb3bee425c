"""User-defined objects and settings in the database do not disturb a failover.

tests/cluster/host_program/test_sql.py covers each host verb much faster.
"""

import json

import pytest

from tests.lab.harness.clusters.quick import QuickCluster
from tests.lab.harness.clusters.with_rejoin import planned, wait_until_all_stream
from tests.lab.harness.hosts.monitor import CLUSTER
from tests.lab.harness.hosts.server import APPLICATION_ROLE, DATA_DIR

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.timeout(300)]


def test_user_defined_operator_and_warning_on_every_connection_do_not_prevent_failover(lab):
    servers = lab.trio()
    # This is the default grant of PostgreSQL 13 and 14, which upgraded clusters keep.
    servers[0].sql(
        f"grant create on schema public to public; set role {APPLICATION_ROLE};"
        "create function public.pasted(int, int) returns text language sql as"
        " $$ select concat($1, '-', $2) $$;"
        "create operator public.|| (function = public.pasted, leftarg = int, rightarg = int)"
    )
    # Every connection gets a collation version warning after a glibc upgrade.
    servers[0].sql("update pg_database set datcollversion = '2.31' where datname = 'postgres'")
    cluster = planned(lab, servers=servers)
    cluster.pg1.kill9_postmaster()
    cluster.wait_until_failed_over()
    wait_until_all_stream(cluster)


def test_standby_that_cannot_reload_fails_check_but_is_promoted(lab):
    def prepare(lab):
        pg2 = lab.servers[1]
        pg2.run(["sh", "-c", f"echo 'wal_keep_segments = 5' >>{DATA_DIR}/postgresql.conf"])

    cluster = QuickCluster.build(lab, synchronous=False, prepare=prepare, rate=50)
    document = json.loads(lab.monitor.failoverd("check", "--json", check=False).stdout)
    (failed,) = [
        check for check in document["clusters"][CLUSTER]["checks"] if check["verdict"] == "fail"
    ]
    assert (failed["check"], failed["node"]) == ("configuration", "pg2")
    cluster.pg1.kill9_all()
    cluster.wait_until_failed_over(60)

"""User-defined objects and settings in the database do not disturb a failover.

tests/cluster/host_program/test_sql.py covers each host verb much faster.
"""

from __future__ import annotations

import json

import pytest

from tests.lab.harness.cluster import watched
from tests.lab.harness.monitor import CLUSTER
from tests.lab.harness.planned import planned, wait_until_all_stream
from tests.lab.harness.server import APPLICATION_ROLE, DATA_DIR

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.timeout(300)]


def test_an_operator_of_the_applications_own_is_in_nobodys_way(lab):
    def prepare(lab):
        """Use the default grant of PostgreSQL 13 and 14, which upgraded clusters keep."""
        lab.servers[0].sql(
            f"grant create on schema public to public; set role {APPLICATION_ROLE};"
            "create function public.pasted(int, int) returns text language sql as"
            " $$ select concat($1, '-', $2) $$;"
            "create operator public.|| (function = public.pasted, leftarg = int, rightarg = int)"
        )

    w = watched(lab, prepare=prepare, rate=100)
    w.pg1.kill9_all()
    w.wait_until_failed_over(40)


def test_a_warning_at_each_connection_changes_nothing(lab):
    """Every connection gets a collation version warning after a glibc upgrade."""
    servers = lab.trio()
    servers[0].sql("update pg_database set datcollversion = '2.31' where datname = 'postgres'")
    w = planned(lab, servers=servers)
    w.pg1.kill9_postmaster()
    w.wait_until_failed_over()
    wait_until_all_stream(w)


def test_a_standby_that_ignores_every_reload_is_told_of_and_takes_over(lab):
    def prepare(lab):
        pg2 = lab.servers[1]
        pg2.run(["sh", "-c", f"echo 'wal_keep_segments = 5' >>{DATA_DIR}/postgresql.conf"])

    w = watched(lab, synchronous=False, prepare=prepare, rate=50)
    said = json.loads(lab.monitor.failoverd("check", "--json", check=False).stdout)
    (told,) = [one for one in said["clusters"][CLUSTER]["checks"] if one["verdict"] == "fail"]
    assert (told["check"], told["node"]) == ("configuration", "pg2")
    w.pg1.kill9_all()
    w.wait_until_failed_over(60)

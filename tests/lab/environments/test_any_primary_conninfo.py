"""A standby is repointed to the new primary, however its primary_conninfo is written."""

import functools

import pytest

from tests.lab.harness.clusters.quick import QuickCluster, with_pg3
from tests.lab.harness.hosts import server

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.timeout(240)]
ROLE = server.REPLICATION_ROLE


@pytest.fixture
def latin1(monkeypatch):
    """Create clusters in LATIN1, as initdb does under de_DE.ISO-8859-1."""
    monkeypatch.setattr(server, "LOCALE_OPTIONS", ("--locale=C", "-E", "LATIN1"))
    monkeypatch.setattr(server, "template", functools.cache(server.template.__wrapped__))


def assert_repointed(lab, password, conninfo):
    def prepare(lab):
        with_pg3(lab)
        pg1, pg3 = lab.servers[0], lab.servers[2]
        pg1.sql(f"alter role {ROLE} password {server.quoted(password)}")
        pg3.sql(f"alter system set primary_conninfo = {server.quoted(conninfo)}")
        pg3.sql("select pg_reload_conf()")
        pg3.wait_for_sql("select status from pg_stat_wal_receiver", "streaming")

    cluster = QuickCluster.build(lab, prepare=prepare, synchronous=False, rate=100)
    pg3 = lab.servers[2]
    cluster.pg1.kill9_all()
    cluster.wait_until_failed_over()
    upstream = "select status, sender_host from pg_stat_wal_receiver"
    cluster.wait_until(lambda: pg3.sql(upstream) == "streaming|192.0.2.12", 40, "pg3 follows pg2")


def test_standby_with_uri_conninfo_is_repointed(lab):
    assert_repointed(lab, "pa#ss", f"postgres://{ROLE}:pa#ss@192.0.2.11:5432/?application_name=pg3")


def test_standby_with_non_ascii_password_is_repointed_in_latin1_cluster(lab, latin1):
    assert_repointed(
        lab, "pässwörd", f"host=192.0.2.11 user={ROLE} application_name=pg3 password=pässwörd"
    )
    assert lab.servers[2].sql("show server_encoding") == "LATIN1"

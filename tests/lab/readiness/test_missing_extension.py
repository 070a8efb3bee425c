"""`failoverd check` reports an extension that is not installed on a standby's host."""

import pytest

from tests.lab.harness.clusters.quick import QuickCluster

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.timeout(240)]

FOLDERS = ("/usr/lib/postgresql/15/lib", "/usr/share/postgresql/15/extension")


def only_on_pg1(lab):
    """Create the hstore extension, after hiding its files on pg2."""
    pg1, pg2 = lab.servers
    for number, folder in enumerate(FOLDERS):
        without = f"/opt/without-{number}"
        pg2.run(["cp", "-r", folder, without])
        pg2.run(["sh", "-c", f"rm {without}/hstore*"])
        pg2.run(["mount", "--bind", without, folder])
    pg1.sql("create extension hstore")
    pg1.sql("create table things as select 1 as id, 'colour=>red'::hstore as features")


def test_extension_missing_on_standby_is_reported_by_name(lab):
    cluster = QuickCluster.build(lab, rate=50, prepare=only_on_pg1)
    query = "select features -> 'colour' from things"
    assert cluster.pg1.sql(query) == "red"
    check = lab.monitor.failoverd("check", check=False, timeout_s=100).stdout
    cluster.pg1.kill9_postmaster()
    cluster.wait_until_failed_over()
    with pytest.raises(AssertionError, match="could not access file"):
        cluster.pg2.sql(query)
    assert "hstore" in check, check

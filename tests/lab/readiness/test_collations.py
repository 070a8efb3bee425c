"""A standby with a different collation version is reported, with advice after its promotion.

Both hosts run the same PostgreSQL. A preloaded library makes ICU on pg2 report another version, as
on another release of the operating system.
"""

import pytest

from tests.lab.harness.clusters.quick import QuickCluster, with_pg3
from tests.lab.harness.clusters.with_rejoin import planned
from tests.lab.harness.hosts.server import DATA_DIR, HOME, START_LOG
from tests.lab.harness.machine import run

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.timeout(240)]

ICU_VERSION_100 = (
    "void ucol_getVersion_{}(void *c, unsigned char *v) {{ v[0] = 100; v[1] = v[2] = v[3] = 0; }}"
)
SAME = "select datcollversion = pg_database_collation_actual_version(oid) from pg_database"
DATABASE = "create database app template template0 locale_provider icu icu_locale 'en'"


def on_another_release(lab):
    pg1, pg2 = lab.servers[:2]
    pg1.sql(DATABASE)
    pg2.pg_ctl_stop()
    source = "\n".join(ICU_VERSION_100.format(number) for number in range(60, 100))
    run(["gcc", "-shared", "-fPIC", "-o", pg2.home / "other.so", "-x", "c", "-"], input=source)
    start = [f"{pg2.bin_dir}/pg_ctl", "start", "-w", "-s", "-D", DATA_DIR, "-l", START_LOG]
    pg2.run(["env", f"LD_PRELOAD={HOME}/other.so", *start], user="postgres")
    pg2.wait_until_streaming()
    pg1.wait_for_sql(f"{SAME} where datname = 'app'", "t")
    pg2.wait_for_sql(f"{SAME} where datname = 'app'", "f")


def test_collation_mismatch_is_reported_before_and_after_promotion(lab):
    servers = lab.pair(synchronous=False)
    on_another_release(lab)
    cluster = planned(lab, servers=servers, rate=50)
    check = lab.monitor.failoverd("check", check=False, timeout_s=100).stdout
    cluster.wait_until(lambda: not cluster.status()["outlook"]["candidate"], 20, "pg2 is unfit")
    switchover = "switchover", "--to", "pg2", "--yes"
    assert "--allow-other-collation" in lab.monitor.failoverd(*switchover, check=False).stderr
    lab.monitor.failoverd(*switchover, "--allow-other-collation", check=False, timeout_s=120)
    cluster.wait_until_failed_over()
    assert "collation version of the database app" in check, check
    cluster.wait_until(
        lambda: "REINDEX DATABASE" in lab.monitor.failoverd("report", "--full").stdout,
        60,
        "the report says what to do",
    )


def test_standby_with_matching_collation_is_preferred(lab):
    def prepare(lab):
        on_another_release(lab)
        with_pg3(lab)

    cluster = QuickCluster.build(lab, synchronous=False, rate=50, prepare=prepare)
    cluster.ledger.stop()  # so that both standbys have the same WAL
    cluster.wait_until(
        lambda: cluster.status()["nodes"]["pg3"]["receiver"] == "streaming", 20, "pg3 is seen"
    )
    cluster.pg1.kill9_postmaster()
    cluster.wait_until(
        lambda: cluster.status().get("primary") != "pg1", 60, "a standby is promoted"
    )
    assert cluster.status()["primary"] == "pg3"

"""A crashed primary that can be restarted must not be replaced by a standby with wrong data.

In both cases, `check` has already found the fault, and commits wait for the standby or the keeper.
"""

import os
import shlex

import pytest

from tests.lab.harness.clusters.keeper import WITH_KEEPER, wait_for_receivers
from tests.lab.harness.clusters.with_rejoin import planned
from tests.lab.harness.hosts.server import DATA_DIR, HOME, START_LOG
from tests.lab.harness.machine import run

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.timeout(300)]

# An ICU library of another release: it has another version, and sorts by bytes.
OTHER_ICU = """
void ucol_getVersion_{0}(void *c, unsigned char *v) {{ v[0] = 100; v[1] = v[2] = v[3] = 0; }}
int ucol_strcollUTF8_{0}(void *c, const char *a, int m, const char *b, int n, int *status) {{
    int order = __builtin_memcmp(a, b, m < n ? m : n);
    order = order ? order : m - n;
    return (order > 0) - (order < 0);
}}
"""
USERS = """
create table users (name text collate "en-x-icu" primary key);
insert into users
select case when n % 2 = 0 then upper(md5(n::text)) else md5(n::text) end
  from generate_series(1, 1000) n
"""
FOUND_BY_NAME = """
set enable_hashjoin = off; set enable_mergejoin = off; set enable_seqscan = off;
select count(*) from generate_series(1, 1000) n, lateral (select from users
 where name = case when n % 2 = 0 then upper(md5(n::text)) else md5(n::text) end offset 0) found
"""


def with_unfit_standby(lab, servers):
    cluster = planned(lab, servers=servers, rate=20, **WITH_KEEPER)
    wait_for_receivers(cluster.pg1)
    lab.monitor.failoverd("check", check=False, timeout_s=100)
    cluster.wait_until(lambda: not cluster.status()["outlook"]["candidate"], 20, "pg2 is unfit")
    return cluster


def primary_after_crash(lab, servers):
    cluster = with_unfit_standby(lab, servers)
    cluster.pg1.kill9_postmaster()
    cluster.wait_until(
        lambda: "restarted" in lab.monitor.failoverd("history").stdout, 60, "a restart"
    )
    cluster.ledger.wait_for(20, 60)
    return cluster.primary


def pair_with_short_table(lab):
    pg1, pg2 = lab.pair(synchronous=False)
    pg1.sql("create table invoices as select n, md5(n::text) from generate_series(1, 50000) n")
    pg1.sql("vacuum freeze analyze invoices; checkpoint")
    end = pg1.sql("select pg_current_wal_lsn()")
    pg2.wait_for_sql(f"select pg_last_wal_replay_lsn() >= '{end}'", "t")
    pg2.pg_ctl_stop()
    os.truncate(pg2.data / pg1.sql("select pg_relation_filepath('invoices')"), 100 * 8192)
    pg2.start()
    pg2.wait_until_streaming()
    return pg1, pg2


def test_standby_that_lacks_table_data_is_not_promoted(lab):
    primary = primary_after_crash(lab, pair_with_short_table(lab))
    assert primary.sql("select count(*) from invoices") == "50000"


def test_steps_in_status_promote_that_standby_once_the_primary_is_lost(lab):
    cluster = with_unfit_standby(lab, pair_with_short_table(lab))
    lab.link_down(cluster.pg1)
    cluster.pg1.kill9_postmaster()
    cluster.wait_until(lambda: len(cluster.status()["next_steps"]) == 3, 60, "status has steps")
    _, order, confirmation = cluster.status()["next_steps"]
    assert "table data that pg2 lacks" in order["risk"]

    for step in (order, confirmation):
        words = shlex.split(step["command"])[1:]
        result = lab.monitor.failoverd(*words, "--yes", check=False, timeout_s=120)
        assert result.returncode == 0, result.stdout + result.stderr

    cluster.wait_until_failed_over()
    assert "completed with data loss" in lab.monitor.failoverd("report").stdout
    problems = cluster.status()["verdict"]["problems"]
    assert any(problem["subject"] == "data_loss" for problem in problems)


def test_standby_that_sorts_differently_is_not_promoted(lab):
    pg1, pg2 = lab.pair(synchronous=False)
    pg1.sql(USERS)
    assert pg1.sql(FOUND_BY_NAME) == "1000"
    pg2.pg_ctl_stop()
    source = "".join(OTHER_ICU.format(number) for number in range(60, 100))
    run(["gcc", "-shared", "-fPIC", "-o", pg2.home / "other.so", "-x", "c", "-"], input=source)
    start = [f"{pg2.bin_dir}/pg_ctl", "start", "-w", "-s", "-D", DATA_DIR, "-l", START_LOG]
    pg2.run(["env", f"LD_PRELOAD={HOME}/other.so", *start], user="postgres")
    pg2.wait_until_streaming()

    primary = primary_after_crash(lab, (pg1, pg2))

    found = primary.sql(FOUND_BY_NAME)
    primary.sql("insert into users select name from users on conflict do nothing")
    assert (found, primary.sql("select count(name) from users")) == ("1000", "1000")

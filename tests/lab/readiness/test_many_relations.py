"""The comparison of nodes stays quick on a database with 100,000 relations."""

import time

import pytest

from tests.lab.harness.clusters.with_rejoin import planned, wait_until_all_stream
from tests.lab.harness.operators.check_command import results

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.timeout(900)]

# A sequence is the cheapest relation whose file is not empty.
CREATE = """set synchronous_commit = off;
do $$ begin for n in 1..100000 loop
  execute format('create sequence s%s', n);
  if n % 1000 = 0 then commit; end if;
end loop; end $$"""


def test_check_finds_one_missing_file_among_many(lab):
    pg1, pg2 = lab.pair(synchronous=False)
    for server in (pg1, pg2):
        server.configure({"fsync": "off"})
        server.reload()
    psql = [f"{pg1.bin_dir}/psql", "-Xq", "-h", pg1.socket_dir]
    pg1.run(psql, user="postgres", input=f"{CREATE}; checkpoint", timeout_s=600)
    pg2.wait_for_sql("select to_regclass('s100000') is not null", "t")
    pg2.sql("checkpoint")
    cluster = planned(lab, servers=(pg1, pg2), rate=20)
    file = pg2.data / pg1.sql("select pg_relation_filepath('s777')")
    file.rename(file.with_name("aside"))
    began = time.monotonic()
    checks = results(lab)
    print(f"check took {time.monotonic() - began:.1f} s")  # noqa: T201
    assert time.monotonic() - began < 15
    assert "postgres.public.s777" in checks["breaking_differences", "pg2"]["sentence"]
    assert not checks["other_differences", "pg2"]["note"]

    file.with_name("aside").rename(file)
    pg1.kill9_postmaster()
    cluster.wait_until_failed_over()
    wait_until_all_stream(cluster, 300)

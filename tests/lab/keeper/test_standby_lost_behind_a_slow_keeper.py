"""A bulk load has outrun the keeper's disk and ended. Then only the standby's host is lost."""

import time

import pytest

from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.harness.hosts.control_group import IS_V2

pytestmark = [pytest.mark.lab, pytest.mark.systemd, pytest.mark.campaign, pytest.mark.timeout(500)]

WATCHED_S, KEEPER_BYTES_A_SECOND = 32, 4 << 20
WRITE_100_MB = """
select count(pg_logical_emit_message(true, 'load', repeat('x', 1048576)))
  from generate_series(1, 100)
"""


def limit_data_disk(host, rate: int | None) -> None:
    device = host.data_disk.device
    if IS_V2:
        host._group._file("io.max").write_text(f"{device} wbps={rate or 'max'}")
    else:
        host._group._file("blkio.throttle.write_bps_device").write_text(f"{device} {rate or 0}")


def test_writes_continue_when_the_standby_is_lost_after_a_bulk_load(lab):
    cluster = InstalledCluster.build(lab, keeper=True)
    primary, standby = cluster.servers
    limit_data_disk(cluster.monitor, KEEPER_BYTES_A_SECOND)
    for _ in range(4):
        primary.sql(WRITE_100_MB, timeout_s=90)
    cluster.wait_for_writes(10)

    cluster.power_off(standby)
    began = time.time()
    time.sleep(WATCHED_S)
    is_writing = bool(cluster.ledger.commits_since(began + 1))
    limit_data_disk(cluster.monitor, None)
    assert is_writing, f"no commit for {WATCHED_S} s, although the standby had all of the load"

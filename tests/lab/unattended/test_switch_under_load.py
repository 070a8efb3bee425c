"""The dead-man switch stays armed under heavy writes, as long as the standby keeps up."""

import re
import time

import pytest

from tests.lab.harness.clusters.installed import InstalledCluster

pytestmark = [pytest.mark.lab, pytest.mark.systemd, pytest.mark.campaign, pytest.mark.timeout(400)]


def is_armed(cluster) -> bool:
    return cluster.status()["dead_man"]["armed"]


def wal_position(server) -> int:
    return int(server.sql("select pg_current_wal_lsn() - '0/0'"))


def disarmings(cluster) -> list[str]:
    events = (record["event"] for record in cluster.log_records())
    return [event for event in events if re.search("Disarming|stopped working", event)]


def test_switch_stays_armed_at_20_megabytes_of_wal_per_second(lab):
    cluster = InstalledCluster.build(lab)
    before, began = wal_position(cluster.primary), time.monotonic()
    cluster.write_wal(cluster.primary, 21)
    cluster.assert_holds(lambda: is_armed(cluster), 30, "the switch is armed")
    assert (wal_position(cluster.primary) - before) / (time.monotonic() - began) >= 20e6
    assert disarmings(cluster) == []
    cluster.power_off(cluster.primary)
    cluster.wait_until_recovered()
    cluster.assert_never_two_primaries()


def test_switch_stays_armed_through_a_bulk_load(lab):
    cluster = InstalledCluster.build(lab)
    before = wal_position(cluster.primary)
    cluster.primary.sql(
        "create table bulk as select n, repeat('x', 500) from generate_series(1, 1000000) n;"
        " create index on bulk (n)",
        timeout_s=200,
    )
    assert wal_position(cluster.primary) - before > 500e6
    cluster.assert_holds(lambda: is_armed(cluster), 8, "the switch is armed")
    assert disarmings(cluster) == []

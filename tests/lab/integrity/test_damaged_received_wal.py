"""Damage to received, unreplayed WAL on a standby loses no commit if another disk has that WAL."""

import pytest

from failoverd.core.facts.values import Lsn
from tests.lab.harness.clusters.quick import wait_until_it_would_work
from tests.lab.harness.faults.standby_lag import fill
from tests.lab.harness.lab import make_synchronous

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.timeout(300)]

SEGMENT, PAGE = 16 << 20, 8192


def zero_unreplayed_page(standby):
    replayed = Lsn.parse(standby.sql("select pg_last_wal_replay_lsn()")).bytes
    received = Lsn.parse(standby.sql("select pg_last_wal_receive_lsn()")).bytes
    segment = replayed // SEGMENT + 1
    assert received > (segment + 1) * SEGMENT
    with (standby.data / "pg_wal" / f"{1:08X}{0:08X}{segment:08X}").open("r+b") as file:
        file.seek(SEGMENT // 2)
        file.write(bytes(PAGE))


def writable_primary(lab):
    status = lab.monitor.status()
    primary_name = status["primary"]
    if status["state"] not in ("watching", "blocked") or not status["nodes"][primary_name]["up"]:
        return None
    (server,) = [host for host in lab.servers if host.name == primary_name]
    return server if server.postmaster is not None and not server.in_recovery else None


@pytest.mark.parametrize("standbys", [1, 2])
def test_no_acknowledged_commit_is_lost_to_damaged_wal_on_a_standby(lab, standbys):
    pg1, pg2, *others = lab.trio() if standbys == 2 else lab.pair(synchronous=False)
    make_synchronous(pg1, "pg2")
    lab.monitor.write_config(lab.servers)
    lab.monitor.start_daemon()
    wait_until_it_would_work(lab)
    pg2.sql("select pg_wal_replay_pause()")
    pg2.wait_for_sql("select pg_get_wal_replay_pause_state()", "paused")
    fill(pg1, 40)
    # This commit waits until pg2 has flushed all earlier WAL.
    pg1.sql("insert into ledger select generate_series(1, 100)")
    end = pg1.sql("select pg_current_wal_flush_lsn()")
    for standby in (pg2, *others):
        standby.wait_for_sql(f"select pg_last_wal_receive_lsn() >= '{end}'", "t")
    zero_unreplayed_page(pg2)
    pg1.kill9_all()
    primary = lab.monitor.wait_until(lambda: writable_primary(lab), 150, "a primary accepts writes")
    report = lab.monitor.failoverd("report", check=False).stdout
    assert primary.sql("select count(*) from ledger") == "100", report
    if others:
        assert f"{primary.name} took over" in report

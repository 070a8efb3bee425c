"""A WAL consumer that hangs is named before a switchover, and does not hold up the shutdown."""

import signal

import pytest

from tests.lab.harness.clusters.with_rejoin import planned
from tests.lab.harness.hosts.host import signal_all
from tests.lab.harness.hosts.server import DATABASE, REPLICATION_PASSWORD, REPLICATION_ROLE

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.timeout(300)]

CONSUMERS = {
    "pg_recvlogical": ["--slot", "feed", "--create-slot", "--start", "--file", "/dev/null"],
    "pg_receivewal": ["--directory", "/var/tmp"],
}
OF_CONSUMERS = "select count(*) from pg_stat_replication where application_name like 'pg_rec%' and"


def test_hung_consumers_are_named_and_the_shutdown_stays_clean(lab):
    servers = pg1, pg2 = lab.pair(synchronous=False)
    for host in (pg2, pg1):
        # Without these limits, only failoverd can end the wait for a consumer.
        host.configure({"wal_level": "logical", "wal_sender_timeout": "0"})
        host.pg_ctl_stop()
        host.start()
    pg2.wait_until_streaming()
    cluster = planned(lab, servers=servers, rate=20)
    source = f"host={pg1.address} user={REPLICATION_ROLE} dbname={DATABASE}"
    for program, arguments in CONSUMERS.items():
        command = [f"{pg1.bin_dir}/{program}", "-d", source, *arguments]
        command = ["env", f"PGPASSWORD={REPLICATION_PASSWORD}", *command]
        lab.app.run(["sh", "-c", '"$@" >/dev/null 2>&1 </dev/null &', "sh", *command])
    pg1.wait_for_sql(f"{OF_CONSUMERS} state = 'streaming'", "2")
    plan = lab.monitor.failoverd("switchover", "--dry-run").stdout
    assert "pg_receivewal (from 192.0.2.2)" in plan
    assert "has not responded" not in plan

    for program in CONSUMERS:
        signal_all(lab.app, program, signal.SIGSTOP)
    pg1.wait_for_sql(f"{OF_CONSUMERS} now() - coalesce(reply_time, backend_start) > '13 s'", "2")
    output = lab.monitor.failoverd("switchover", "--yes", timeout_s=150).stdout
    report = lab.monitor.failoverd("report", "--full").stdout
    for program in CONSUMERS:
        assert f"WAL consumer {program} (from 192.0.2.2) has not responded" in output
    assert "which held up the shutdown" in report
    assert "control file state: 'shut down'" in report
    cluster.ledger.wait_for_node("pg2", 30)
    cluster.assert_nothing_lost(pg2, enough=20)

"""An overloaded primary keeps running while it commits and replicates, and stops if isolated."""

import time

import pytest

from tests.lab.harness.clusters.booted import RECOVERY_S
from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.harness.operators.safeguards import (
    assert_one_primary_for,
    postmaster_pid,
    remove_daemon,
)

pytestmark = [pytest.mark.lab, pytest.mark.systemd, pytest.mark.timeout(400)]

BUSY = "do $$ begin loop perform count(*) from generate_series(1, 20000); commit; end loop; end $$"
TABLE = """
create table big (g int, i int, t text); create index on big (g);
alter table big owner to application
"""
BULK = """
delete from big where g = :client_id;
insert into big select :client_id, i, md5(i::text) from generate_series(1, 5000) i;
vacuum (skip_locked) big;
"""
CLIENTS = (
    'cat >/tmp/load.sql; "$0/pgbench" -n -c "$2" -T 300 -f /tmp/load.sql "$1" >/dev/null 2>&1 &'
)
TAKE_EVERY_CONNECTION = """
for n in $(seq 100); do psql -X -d postgres -c 'select pg_sleep(300)' >/dev/null 2>&1 & done
"""
BEATS = """
: >/tmp/beats
(while echo 'insert into beat values (1) returning n;'; do sleep 0.2; done | "$0/psql" -XqAt "$1" |
    while read -r _; do date +%s.%N; done >>/tmp/beats) >/dev/null 2>&1 &
"""


def conninfo(cluster):
    return f"host={cluster.primary.address} user=application dbname=postgres"


def start_sessions(cluster, count, script):
    primary = cluster.primary
    command = ["sh", "-c", CLIENTS, primary.bin_dir, conninfo(cluster), str(count)]
    cluster.ledger.host.run(command, input=script)
    cluster.wait_until(
        lambda: sum(" application postgres " in p.command for p in primary.processes()) >= count,
        RECOVERY_S,
        "the sessions are open",
    )


def start_bulk_writes(cluster, count):
    cluster.primary.sql(TABLE)
    start_sessions(cluster, count, BULK)


def acknowledged_since(cluster, since):
    """Return when the patient client's commits were acknowledged."""
    lines = cluster.second_client.host.run(["cat", "/tmp/beats"]).stdout.split()
    return [at for at in map(float, lines) if at > since]


def keeps_committing(cluster, seconds):
    """Fail if the primary is stopped within that time, or if it acknowledges no commit."""
    primary, since = cluster.servers[0], time.time()
    pid = postmaster_pid(primary)
    cluster.assert_holds(lambda: postmaster_pid(primary) == pid, seconds, "the postmaster runs")
    cluster.wait_until(lambda: acknowledged_since(cluster, since + seconds / 2), 30, "it commits")
    assert not [record for record in cluster.log_records() if record.get("state") == "fencing"]


def assert_nothing_acknowledged_after_promotion(cluster):
    assert_one_primary_for(cluster, 10)
    assert not [at for at, _ in cluster.promotions() if acknowledged_since(cluster, at)]


@pytest.fixture
def cluster(lab):
    """Provide a cluster with a client that keeps its session however slow the primary is."""
    cluster = InstalledCluster.build(lab)
    cluster.primary.sql("create table beat (n int); alter table beat owner to application")
    cluster.second_client.host.run(["sh", "-c", BEATS, cluster.primary.bin_dir, conninfo(cluster)])
    cluster.wait_until(
        lambda: acknowledged_since(cluster, 0), RECOVERY_S, "the patient client commits"
    )
    return cluster


@pytest.mark.campaign
def test_primary_with_70_busy_sessions_survives_on_a_fraction_of_a_core(cluster):
    cluster.primary.limit_cpu(0.5)
    start_sessions(cluster, 70, BUSY)
    for cores in (0.5, 0.25, 0.12, 0.06):
        cluster.primary.limit_cpu(cores)
        keeps_committing(cluster, 15)
    # The watcher may have released the lease by now, which blocks the failover.
    cluster.isolate(cluster.primary)
    cluster.wait_until(
        lambda: cluster.promotions() or cluster.status()["state"] == "blocked",
        RECOVERY_S,
        "it is decided",
    )
    assert_nothing_acknowledged_after_promotion(cluster)


@pytest.mark.campaign
def test_primary_survives_bulk_writes_on_a_tenth_of_a_core(cluster):
    cluster.primary.limit_cpu(0.4)
    start_bulk_writes(cluster, 85)
    keeps_committing(cluster, 20)
    cluster.primary.limit_cpu(0.1)
    keeps_committing(cluster, 60)


@pytest.mark.campaign
@pytest.mark.parametrize("absence", [None, "monitor_off"], ids=["with daemon", "without daemon"])
def test_primary_survives_a_lack_of_memory_disk_speed_and_connections(cluster, absence):
    primary = cluster.primary
    start_bulk_writes(cluster, 20)
    if absence:
        remove_daemon(cluster, absence)
    primary.limit_disks(20)
    keeps_committing(cluster, 20)
    primary.limit_disks(None)
    primary.limit_memory(24)
    keeps_committing(cluster, 20)
    primary.limit_memory(None)
    primary.run(["sh", "-c", TAKE_EVERY_CONNECTION], user="postgres")
    cluster.wait_until(
        lambda: "too many clients" in primary.server_log_text,
        RECOVERY_S,
        "every connection is taken",
    )
    keeps_committing(cluster, 15)


@pytest.mark.campaign
def test_starved_primary_that_is_isolated_is_stopped_before_the_promotion(cluster):
    primary = cluster.primary
    primary.limit_cpu(0.5)
    start_sessions(cluster, 70, BUSY)
    cluster.isolate(primary)
    primary.limit_cpu(0.06)
    cluster.wait_until(cluster.promotions, RECOVERY_S, "the standby is promoted")
    assert_nothing_acknowledged_after_promotion(cluster)

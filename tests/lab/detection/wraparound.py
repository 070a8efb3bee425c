"""A primary that has run out of transaction ids, so that it serves reads but rejects writes.

A forgotten replication slot prevents vacuum from freeing ids, as often happens in practice. Source:
PostgreSQL documentation, "Preventing Transaction ID Wraparound Failures".
"""

import shutil

from tests.lab.harness.clusters.quick import QuickCluster
from tests.lab.harness.hosts.server import BIN_DIR, DATA_DIR, DatabaseHost
from tests.lab.harness.lab import Lab

IDS_LEFT = 20_000
"""The transaction ids that are left at the start. They last for minutes of the test's writes."""
KEPT_BACK = 3_000_000
"""The number of transaction ids before the wraparound that PostgreSQL refuses to assign."""
HALF_OF_ALL = 2**31 - 1
IDS_A_SEGMENT = 2**20
SEGMENT_BYTES = 2**18
"""The size of a pg_xact segment, which stores two bits per id."""
USE_UP = f"""
do $$ begin
    for each in 1 .. {IDS_LEFT * 2} loop
        perform pg_current_xact_id();
        commit;
    end loop;
end $$
"""


def almost_used_up(lab: Lab) -> None:
    """Advance the next transaction id with pg_resetwal, then clone the standby again."""
    primary, standby = lab.servers[:2]
    _forget_a_slot(primary, standby)
    standby.pg_ctl_stop()
    primary.pg_ctl_stop()
    _move_on(primary, _oldest(primary) + HALF_OF_ALL - KEPT_BACK - IDS_LEFT)
    primary.start()
    shutil.rmtree(standby.data)
    standby.clone_from(primary, slot="anew")


def _forget_a_slot(primary: DatabaseHost, standby: DatabaseHost) -> None:
    """Make the standby's slot hold back the oldest xmin."""
    standby.sql("alter system set hot_standby_feedback = on")
    standby.reload()
    primary.wait_for_sql("select xmin is not null from pg_replication_slots", "t")


def _oldest(host: DatabaseHost) -> int:
    output = host.run([f"{BIN_DIR}/pg_controldata", "-D", DATA_DIR], user="postgres").stdout
    (line,) = [line for line in output.splitlines() if "oldestXID:" in line]
    return int(line.split()[-1])


def _move_on(host: DatabaseHost, next_id: int) -> None:
    reset = [f"{BIN_DIR}/pg_resetwal", "-x", str(next_id), "-D", DATA_DIR]
    host.run(reset, user="postgres")
    segment = f"{DATA_DIR}/pg_xact/{next_id // IDS_A_SEGMENT:04X}"
    zeros = ["dd", "if=/dev/zero", f"of={segment}", f"bs={SEGMENT_BYTES}", "count=1", "status=none"]
    host.run(zeros, user="postgres")


def use_up(cluster: QuickCluster) -> None:
    command = [f"{BIN_DIR}/psql", "-X", "-q", "-h", cluster.pg1.socket_dir, "-d", "postgres"]
    result = cluster.pg1.run(command, user="postgres", input=USE_UP, check=False)
    assert "not accepting commands to avoid wraparound" in result.stderr, result.stderr

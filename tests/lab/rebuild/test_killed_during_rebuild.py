"""Kill the daemon at each call and journal write of a rebuild, and verify that it ends well.

Each rebuild is killed at all of its calls, or at all of its writes, in turn.
"""

import pytest

from tests.lab.harness.clusters.quick import QuickCluster
from tests.lab.harness.clusters.with_rejoin import all_stream, planned
from tests.lab.harness.faults.call_gates import ssh_gate
from tests.lab.harness.faults.kill_points import Fate
from tests.lab.harness.faults.repeated_kills import (
    CallKiller,
    Killer,
    WriteKiller,
    wait_through_kills,
)
from tests.lab.harness.operators.rebuild import WORK, rebuild, shell

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.timeout(1800)]

CALLS = [
    ("pg2", "rejoin_status"),
    ("pg1", "rejoin_source"),
    ("pg2", "rejoin_start"),
    ("pg2", "rejoin_status"),
    ("pg2", "rejoin_finish"),
]
"""The host calls of a rebuild of pg2, in order."""
BACKUPS = "received replication command: BASE_BACKUP"


def start(lab):
    servers = pg1, _ = lab.pair(synchronous=False)
    pg1.configure({"log_replication_commands": "on"})
    pg1.reload()
    gates = {server.name: ssh_gate(server) for server in servers}
    return planned(lab, servers=servers, rate=20, dead_man=False), gates


def rebuild_through_kills(cluster: QuickCluster, killer: Killer, *options: str) -> None:
    """Rebuild pg2, and assert that it was copied exactly once and that nothing is left behind."""
    backups = cluster.pg1.server_log_text.count(BACKUPS)
    # A command that dies with the daemon may not have been journaled, and is then given again.
    for _ in range(3):
        wait_through_kills(cluster, killer, lambda: all_stream(cluster), "everything streams")
        was_accepted = rebuild(cluster, "pg2", "--no-wait", *options).returncode == 0
        wait_through_kills(cluster, killer, lambda: all_stream(cluster), "the rebuild has ended")
        if was_accepted or cluster.pg1.server_log_text.count(BACKUPS) > backups:
            break
    assert cluster.pg1.server_log_text.count(BACKUPS) == backups + 1
    assert cluster.status()["nodes"]["pg2"]["last_rebuild"]["succeeded"]
    kept = shell(cluster.pg2, f"ls {WORK} || :").split()
    assert [name.partition("-")[0] for name in kept] == ([] if "--in-place" in options else ["old"])
    assert [file.name for file in cluster.pg2.data.glob("failoverd*")] == []
    assert (cluster.status()["primary"], cluster.pg1.timeline, cluster.pg2.in_recovery) == (
        "pg1",
        1,
        True,
    )
    newest = cluster.pg1.sql("select max(id) from ledger")
    cluster.pg2.wait_for_sql(f"select count(*) from ledger where id = {newest}", "1")
    shell(cluster.pg2, f"rm -rf {WORK}")


def test_daemon_killed_at_each_call_finishes_the_rebuild(lab):
    cluster, gates = start(lab)
    for fate, *options in [
        (Fate.BEFORE,),
        (Fate.ALONE,),
        (Fate.AFTER,),
        (Fate.AFTER, "--in-place"),
    ]:
        killer = CallKiller(cluster, [(gates[node], verb) for node, verb in CALLS], fate)
        rebuild_through_kills(cluster, killer, *options)
        assert [verb for _, verb in killer.calls] == [], "these calls were never made"
    made = {(node, verb) for node, gate in gates.items() for verb in gate.seen}
    assert {call for call in made if call[1].startswith("rejoin")} == set(CALLS)
    cluster.assert_nothing_lost(cluster.pg1, enough=100)


def test_daemon_killed_at_each_journal_write_finishes_the_rebuild(lab):
    cluster, _ = start(lab)
    for moment in ("before", "after"):
        killer = WriteKiller(cluster, moment)
        rebuild_through_kills(cluster, killer)
        assert {
            "watching pg2:rejoining",
            "watching Rejoining pg2:rejoining:begun",
            "watching Rejoined",
        } <= set(killer.writes)
    cluster.assert_nothing_lost(cluster.pg1, enough=100)

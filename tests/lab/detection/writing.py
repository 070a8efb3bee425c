"""Conditions in which reads work but writes fail or hang."""

from tests.lab.detection.condition import Condition
from tests.lab.detection.recovery import lose_a_backend
from tests.lab.detection.storage import (
    fill_tables,
    freeze_wal,
    freeze_wal_until_blocked,
    thaw_wal,
    turn_wal_read_only,
    wal_on_a_disk_that_can_fail,
    wal_on_a_small_disk,
    wal_on_ext4,
    write_much,
)
from tests.lab.detection.wraparound import almost_used_up, use_up
from tests.lab.harness.clusters.quick import QuickCluster

UNWRITABLE_FAILS_OVER = {"failover": {"on_unwritable": "failover"}}
WRITE_CHECK = "function pg_logical_emit_message(boolean, text, text)"
ANY_LOSS = {"failover": {"max_data_loss": "1GB"}}
"""A load that fills a disk can produce more lag than the default max_data_loss allows."""


def start_standby(cluster: QuickCluster) -> None:
    cluster.pg2.start()
    cluster.pg2.wait_until_streaming()


WRITING = (
    Condition(
        "the synchronous standby is gone, and commits wait",
        "sync_blocked",
        lambda cluster: cluster.pg2.pg_ctl_stop("fast"),
        start_standby,
        synchronous=True,
        own=True,
        serves=False,
    ),
    Condition(
        "the WAL storage hangs",
        "unwritable",
        freeze_wal,
        thaw_wal,
        own=True,
        prepare=wal_on_ext4,
        serves=False,
        also=frozenset({"busy", "unclear", "half_hung"}),
    ),
    Condition(
        "the monitoring role may not write, and policy fails over an unwritable primary",
        "misconfigured",
        lambda cluster: cluster.pg1.sql(f"revoke execute on {WRITE_CHECK} from public"),
        sections=UNWRITABLE_FAILS_OVER,
        note="on_unwritable: failover",
    ),
    Condition(
        "every transaction id is used up",
        "unwritable",
        use_up,
        own=True,
        prepare=almost_used_up,
        serves=False,
        note="a forgotten replication slot holds vacuum back",
    ),
    Condition(
        "a tablespace is full, but the WAL disk is not",
        "healthy",
        fill_tables,
        own=True,
    ),
    Condition(
        "only new connections hang",
        "half_hung",
        lambda cluster: cluster.pg1.sigstop_postmaster(),
        lambda cluster: cluster.pg1.sigcont_all(),
        note="only the postmaster is suspended",
    ),
    Condition(
        "the WAL disk is full",
        "crashed",
        write_much,
        own=True,
        prepare=wal_on_a_small_disk,
        sections=ANY_LOSS,
        fails_over=True,
        note="max_data_loss: 1GB",
    ),
    Condition(
        "the WAL disk returns I/O errors",
        "crashed",
        write_much,
        own=True,
        prepare=wal_on_a_disk_that_can_fail,
        sections=ANY_LOSS,
        fails_over=True,
        note="max_data_loss: 1GB",
    ),
    Condition(
        "the WAL file system turns read-only",
        "crashed",
        turn_wal_read_only,
        own=True,
        prepare=wal_on_ext4,
        fails_over=True,
    ),
    Condition(
        "the WAL storage hangs, and policy fails over",
        "unwritable",
        freeze_wal_until_blocked,
        own=True,
        prepare=wal_on_ext4,
        sections={**UNWRITABLE_FAILS_OVER, "dead_man": False},
        fails_over=True,
        note="on_unwritable: failover; fenced once the storage is back",
    ),
    Condition(
        "the WAL storage hangs for longer than its limit",
        "stalled",
        freeze_wal_until_blocked,
        own=True,
        prepare=wal_on_ext4,
        sections={"failover": {"max_commit_stall": "10s"}, "dead_man": False},
        fails_over=True,
        note="max_commit_stall: 10s; fenced once the storage is back",
    ),
    Condition(
        "crash recovery lasts longer than its limit",
        "recovering",
        lose_a_backend,
        sections={"detection": {"recovery_limit": "5s"}},
        fails_over=True,
        note="recovery_limit: 5s",
    ),
    Condition(
        "only new connections hang, and policy fails over",
        "half_hung",
        lambda cluster: cluster.pg1.sigstop_postmaster(),
        sections={"failover": {"on_half_hung": "failover"}, "detection": {"half_hung_after": "5s"}},
        fails_over=True,
        note="on_half_hung: failover, half_hung_after: 5s",
    ),
)

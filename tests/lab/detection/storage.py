"""Puts the WAL on a separate file system, and injects storage faults there."""

from tests.lab.detection.again import Again, Pause
from tests.lab.harness.clusters.quick import QuickCluster
from tests.lab.harness.hosts.server import DATA_DIR, DatabaseHost
from tests.lab.harness.lab import Lab
from tests.lab.harness.machine import run

MUCH_WAL = (
    "create table if not exists churn (id bigint);"
    " insert into churn select generate_series(1, {rows})"
)
MOVE = f"""
set -e
chown postgres:postgres /wal
mkdir /wal/pg_wal
chown postgres:postgres /wal/pg_wal
cp -a {DATA_DIR}/pg_wal/. /wal/pg_wal/
rm -rf {DATA_DIR}/pg_wal
ln -s /wal/pg_wal {DATA_DIR}/pg_wal
"""


def _moved(lab: Lab, mount: str) -> None:
    primary, standby = lab.servers[:2]
    primary.pg_ctl_stop()
    primary.run(["sh", "-c", f"mkdir /wal; {mount}\n{MOVE}"])
    primary.start()
    standby.wait_until_streaming()


def wal_on_a_small_disk(lab: Lab) -> None:
    _moved(lab, "mount -t tmpfs -o size=160m tmpfs /wal")


def wal_on_ext4(lab: Lab) -> None:
    _on_loop_device(lab, "truncate -s 300M /var/wal.img; mkfs.ext4 -q -F /var/wal.img", "/var")


def wal_on_a_disk_that_can_fail(lab: Lab) -> None:
    """Put the WAL on a sparse image that is larger than the file system that holds it."""
    below = "mkdir /below; mount -t tmpfs -o size=90m tmpfs /below; truncate -s 400M /below/wal.img"
    _on_loop_device(lab, f"{below}; mkfs.ext4 -q -F /below/wal.img", "/below")


def _on_loop_device(lab: Lab, image: str, folder: str) -> None:
    """Mount the image on a loop device, which is released when the host stops."""
    device = run(["losetup", "--find"]).stdout.strip()
    number = device.removeprefix("/dev/loop")
    _moved(
        lab,
        f"set -e; {image}; mknod {device} b 7 {number}; losetup {device} {folder}/wal.img;"
        f" mount -o errors=remount-ro {device} /wal; losetup -d {device}",
    )


def write_much(cluster: QuickCluster, rows: int = 3_000_000) -> None:
    """Write WAL until the server fails, which also ends the session."""
    command = ["psql", "-X", "-q", "-h", cluster.pg1.socket_dir, "-d", "postgres"]
    cluster.pg1.run(
        [*command, "-c", MUCH_WAL.format(rows=rows)], user="postgres", check=False, timeout_s=60
    )


def freeze_wal(cluster: QuickCluster) -> None:
    """Make every write to the WAL hang, like stalled storage. Cached data stays readable."""
    cluster.pg1.run(["fsfreeze", "--freeze", "/wal"])


def thaw_wal(cluster: QuickCluster) -> None:
    cluster.pg1.run(["fsfreeze", "--unfreeze", "/wal"])


def thaw_once_fenced_in_vain(cluster: QuickCluster, pause: Pause) -> None:
    """Unfreeze the storage once the fence has failed, since blocked processes cannot be killed."""
    # Read the log, because only the trial's own thread may request the status.
    if (
        '"no_fence_proof"' in cluster.daemon.log_text
        or '"state": "blocked"' in cluster.daemon.log_text
    ):
        cluster.pg1.run(["fsfreeze", "--unfreeze", "/wal"], check=False)
    pause(0.1)


THAW_ONCE_FENCED_IN_VAIN = Again(thaw_once_fenced_in_vain)


def freeze_wal_until_blocked(cluster: QuickCluster) -> None:
    freeze_wal(cluster)
    THAW_ONCE_FENCED_IN_VAIN.begin(cluster)


def turn_wal_read_only(cluster: QuickCluster) -> None:
    """Trigger an ext4 error, which remounts the file system read-only."""
    device = cluster.pg1.run(["sh", "-c", "df --output=source /wal | tail -1"]).stdout.strip()
    trigger(device.removeprefix("/dev/"))
    write_much(cluster, 1000)


def trigger(device: str) -> None:
    with open(f"/sys/fs/ext4/{device}/trigger_fs_error", "w") as file:  # noqa: PTH123
        file.write("the lab's error\n")


def small_tablespace(host: DatabaseHost) -> None:
    host.run(
        ["sh", "-c", "mkdir /small; mount -t tmpfs -o size=20m tmpfs /small;"
         " mkdir /small/space; chown postgres:postgres /small /small/space"],
    )  # fmt: skip


def fill_tables(cluster: QuickCluster) -> None:
    small_tablespace(cluster.pg1)
    small_tablespace(cluster.pg2)
    cluster.pg1.sql("create tablespace small location '/small/space'")
    cluster.pg1.sql("create table filling (t text) tablespace small")
    command = ["psql", "-X", "-q", "-h", cluster.pg1.socket_dir, "-d", "postgres", "-c"]
    filling = "insert into filling select repeat('x', 1000) from generate_series(1, 100000)"
    result = cluster.pg1.run([*command, filling], user="postgres", check=False)
    assert "No space left on device" in result.stderr, result.stderr

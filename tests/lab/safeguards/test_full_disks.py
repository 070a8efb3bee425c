"""One file system of one host is full, as after a flood of logs (rule 32).

The home of `postgres`, and with it failoverd's state directory, is on the root disk. That is the
usual layout when only the data directory is a separate mount.
"""

import itertools

import pytest

from tests.lab.harness.clusters.booted import RECOVERY_S, BootedCluster
from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.harness.hosts.powered import DebianServer, PoweredServer

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.timeout(500)]

STATE = "/var/lib/postgresql/.failoverd"
STATE_ON_ROOT_DISK = f"""
install -d -o postgres -g postgres -m 700 /var/postgres-home {STATE}
mount --bind /var/postgres-home {STATE}
"""
MUCH_WAL = (
    "select count(pg_logical_emit_message(true, 'x', repeat('x', 1000000)))"
    " from generate_series(1, 500)"
)


def create(cluster: BootedCluster) -> None:
    cluster.create_cluster()
    for server in cluster.servers:
        server.run(["sh", "-ec", STATE_ON_ROOT_DISK])


def build(lab, file_system: str, standbys: int = 1) -> InstalledCluster:
    return InstalledCluster.build(
        lab, standbys=standbys, kind=DebianServer.on(file_system), create=create
    )


def use_up(server: PoweredServer, directory: str) -> None:
    """Take the last kilobytes, which `Disk.fill` leaves."""
    server.run(["sh", "-c", f"cat /dev/zero >>{directory}/rest"], check=False)


def fill_root_disk(server: PoweredServer) -> None:
    server.system_disk.fill()
    use_up(server, "/var/postgres-home")


@pytest.mark.parametrize(("file_system", "standbys"), [("xfs", 1), ("ext4", 1), ("xfs", 2)])
def test_lost_primary_is_replaced_although_a_standbys_root_disk_is_full(lab, file_system, standbys):
    cluster = build(lab, file_system, standbys)
    primary, standby = cluster.servers[0], cluster.servers[-1]

    fill_root_disk(standby)
    cluster.wait_until_recovered()  # Every standby still streams.
    warning = f"{standby.name}: epoch_kept"
    cluster.wait_until(
        lambda: warning in cluster.monitor.failoverd_output("check"),
        RECOVERY_S,
        "`check` names the disk",
    )
    cluster.power_off(primary)

    cluster.wait_for_writes(40)
    cluster.assert_never_two_primaries()


def test_primary_with_a_full_root_disk_restarts_while_its_standby_is_down(lab):
    """PostgreSQL itself needs nothing from that disk to start."""
    cluster = build(lab, "xfs")
    primary, standby = cluster.servers
    cluster.monitor.failoverd("maintenance", "on", standby.name, "--yes")
    standby.systemctl("stop", standby.service)

    fill_root_disk(primary)
    primary.run(["systemctl", "restart", primary.service], check=False, timeout_s=60)

    cluster.wait_for_writes(20)


def test_switchovers_work_with_full_root_disks(lab):
    cluster = build(lab, "xfs")
    for server in cluster.servers:
        fill_root_disk(server)

    for successor in reversed(cluster.servers):
        cluster.monitor.failoverd("switchover", "--yes", timeout_s=120)
        cluster.wait_until_protected()
        assert cluster.primary is successor
    cluster.assert_never_two_primaries()
    cluster.assert_nothing_lost()


def test_crashed_primary_is_replaced_with_full_directories_in_memory(lab):
    cluster = build(lab, "xfs")
    primary, standby = cluster.servers
    for host, directory in itertools.product(cluster.hosts, ("/dev/shm", "/tmp", "/run")):
        host.run(["mount", "-o", "remount,size=32m", directory])
        use_up(host, directory)

    cluster.kill_postmasters(primary)

    cluster.wait_until(lambda: cluster.primary is standby, 40, "the standby takes over")
    cluster.wait_for_writes(20)
    cluster.assert_never_two_primaries()


def test_lost_primary_is_replaced_although_another_standbys_data_disk_is_full(lab):
    cluster = build(lab, "xfs", standbys=2)
    primary, _, full = cluster.servers

    full.data_disk.fill()
    use_up(full, "/var/lib/postgresql")
    cluster.power_off(primary)

    cluster.wait_for_writes(40)
    cluster.assert_never_two_primaries()


def test_primary_with_a_full_data_disk_is_replaced_and_rejoins_once_it_has_room(lab):
    cluster = InstalledCluster.build(
        lab, kind=DebianServer.on("xfs"), settings={"rejoin": "manual"}
    )
    primary, standby = cluster.servers
    primary.data_disk.fill()
    use_up(primary, "/var/lib/postgresql")
    primary.run(["psql", "-X", "-c", MUCH_WAL], user="postgres", check=False)
    cluster.wait_until(lambda: cluster.primary is standby, 60, "the standby takes over")
    start_conf = primary.path("/etc/postgresql/15/main/start.conf")
    cluster.wait_until(
        lambda: "\ndisabled" in start_conf.read_text(),
        RECOVERY_S,
        "the old primary is kept stopped",
    )

    primary.data_disk.make_room()
    primary.system_disk.fill()
    use_up(primary, "/etc")
    cluster.monitor.failoverd("rejoin", primary.name, "--yes", timeout_s=120)

    cluster.wait_until_recovered()
    cluster.assert_never_two_primaries()


def test_takeover_is_not_promised_on_a_full_disk_without_spares(lab):
    cluster = build(lab, "xfs")
    standby = cluster.servers[1]

    def is_reported() -> bool:
        standby.run(["sh", "-c", f"rm -f {STATE}/spares/*"])
        fill_root_disk(standby)
        return cluster.status()["coverage"]["host_loss"]["action"] == "wait"

    cluster.wait_until(is_reported, RECOVERY_S, "`status` promises no takeover")
    assert f"the disk of {STATE} on {standby.name} is full" in cluster.monitor.failoverd_output(
        "status"
    )

"""A powered host is as harsh as a real one: it loses unsynced writes, and its limits bind."""

import subprocess
import sys
import time
from pathlib import Path

import pytest

from tests.lab.harness.clusters.booted import RECOVERY_S, BootedCluster
from tests.lab.harness.hosts.powered import DebianServer, Shutdown, cut_power
from tests.lab.harness.hosts.server import HOME
from tests.lab.harness.machine import run
from tests.lab.harness.python_tree import CHECKOUT
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.lab, pytest.mark.systemd]
on_both = pytest.mark.parametrize("file_system", ["xfs", "ext4"])
DIRECTORIES = ("/etc", "/etc/ssh", HOME)
ABANDONED_HOST = """
import pathlib, sys
from tests.lab.harness.hosts.powered import DebianServer
host = DebianServer("pg1", "192.0.2.11", pathlib.Path(sys.argv[1]))
host.data_disk.freeze()
print(host.init_pid, flush=True)
input()
"""


def boot(lab, file_system="xfs"):
    kind = DebianServer.on(file_system)
    return lab.connected(kind("pg1", "192.0.2.11", lab.directory / "pg1"))


def shell(host, script, *arguments):
    return host.run(["sh", "-ec", script, *arguments]).stdout


def contents(host, path):
    return shell(host, 'cat "$0" 2>/dev/null || echo missing', path)


def run_as_unit(host, *command):
    """Run a command within the host's limits. Return its duration, or None if it failed."""
    start = time.monotonic()
    result = host.run(["systemd-run", "--quiet", "--wait", *command], check=False)
    return time.monotonic() - start if result.returncode == 0 else None


def loop_devices(directory):
    return [line for line in run(["losetup", "-a"]).stdout.splitlines() if str(directory) in line]


@on_both
def test_power_cut_loses_only_unsynced_writes(lab, file_system):
    host = boot(lab, file_system)
    for directory in DIRECTORIES:
        shell(host, 'echo kept >"$0/synced"; sync "$0/synced" "$0"', directory)
    for directory in (*DIRECTORIES, "/var/log"):
        shell(host, 'echo more >>"$0/synced"; echo lost >"$0/unsynced"', directory)
    host.power_off(lab.network)
    host.power_on(lab.network)
    for directory in DIRECTORIES:
        assert contents(host, f"{directory}/synced") == "kept\n"
        assert contents(host, f"{directory}/unsynced") in ("missing\n", "")
    assert contents(host, "/var/log/unsynced") == "lost\n"
    assert len(loop_devices(lab.directory)) == 2


@pytest.mark.campaign
@pytest.mark.parametrize(("keep_metadata", "expected"), [(True, ""), (False, "old\n")])
def test_unsynced_replacement_is_empty_or_undone(lab, keep_metadata, expected):
    host = boot(lab)
    shell(host, "echo old >/etc/file; sync -f /etc; echo new >/etc/new; mv /etc/new /etc/file")
    shell(host, 'echo commit >"$0/wal"; sync "$0/wal"', HOME)
    cut_power(lab.network, host, keep_metadata=keep_metadata)
    assert host.path("/etc/file").read_text() == expected


@pytest.mark.campaign
def test_orderly_shutdown_loses_nothing(lab):
    host = boot(lab)
    host.run(["sh", "-c", "echo kept >/etc/file; systemctl poweroff"], check=False)
    wait_until(lambda: host.has_halted, 60, "the host has shut down")
    with host.path("/etc/hostname").open():  # This keeps the old file system alive.
        host.power_off(lab.network)
    assert host.path("/etc/file").read_text() == "kept\n"


@pytest.mark.campaign
def test_scheduled_shutdown_refuses_logins_and_every_shutdown_ends_sessions(lab):
    cluster = BootedCluster(lab, 0, DebianServer)
    cluster.start_sshds()
    (host,) = cluster.servers
    host.let_in("postgres", cluster.monitor.public_key)
    cluster.sync()
    options = ["-i/etc/failoverd/id_ed25519", "-oUserKnownHostsFile=/etc/failoverd/known_hosts"]
    ssh = ["ssh", *options, f"postgres@{host.address}"]

    def can_log_in():
        return cluster.monitor.run([*ssh, "true"], check=False).returncode == 0

    cluster.begin_shutdown(host, Shutdown.SCHEDULED)
    cluster.wait_until(lambda: not can_log_in(), 10, "logins are refused")
    host.run_shutdown_command("shutdown -c")
    for way in Shutdown:
        if way is Shutdown.SCHEDULED:
            continue
        cluster.wait_until(can_log_in, 30, "logins work")
        cluster.wait_until(
            lambda: host.show("ActiveState", "lab.target") == "active", RECOVERY_S, "it has booted"
        )
        boot_id = contents(host, "/proc/sys/kernel/random/boot_id")
        with cluster.monitor.spawn([*ssh, "grep ^0: /proc/self/cgroup; sleep 600"]) as session:
            assert "/session-" in session.stdout.readline()
            cluster.reboot(host, way)
            assert session.wait(10) == 255
        is_same_boot = contents(host, "/proc/sys/kernel/random/boot_id") == boot_id
        assert is_same_boot == (way is Shutdown.SOFT)
    cluster.wait_until(can_log_in, 30, "logins work")


@pytest.mark.campaign
@on_both
def test_image_of_a_running_host_restores_that_moment(lab, tmp_path, file_system):
    host = boot(lab, file_system)
    for directory in DIRECTORIES:
        shell(host, 'echo before >"$0/file"', directory)
    host.save_disks(tmp_path / "image")
    for directory in DIRECTORIES:
        shell(host, 'echo after >"$0/file"; sync "$0/file"', directory)
    host.power_off(lab.network)
    host.restore_disks(tmp_path / "image")
    host.power_on(lab.network)
    assert {contents(host, f"{directory}/file") for directory in DIRECTORIES} == {"before\n"}


@pytest.mark.campaign
@on_both
def test_frozen_disk_blocks_writes_until_the_power_cut(lab, file_system):
    host = boot(lab, file_system)
    host.data_disk.freeze()
    with host.spawn(["touch", f"{HOME}/file"]):
        wait_until(lambda: [p for p in host.processes("touch") if p.state == "D"], 20, "it waits")
        shell(host, "touch /etc/file")
        host.power_off(lab.network)
    assert not (host.home / "file").exists()


@pytest.mark.campaign
@on_both
def test_full_disk_refuses_writes(lab, file_system):
    host = boot(lab, file_system)
    write = ["dd", "if=/dev/zero", f"of={HOME}/file", "bs=1M", "count=2"]
    host.data_disk.fill()
    assert "No space left" in host.run(write, check=False).stderr
    host.data_disk.make_room()
    host.run(write)


@pytest.mark.campaign
@on_both
def test_limits_bind_until_they_are_lifted(lab, file_system):
    host = boot(lab, file_system)
    compute = ["perl", "-e", "1 while (times)[0] < 0.3"]
    host.limit_cpu(0.1)
    assert run_as_unit(host, *compute) > 2
    host.limit_cpu(None)

    write = ["dd", "if=/dev/zero", f"of={HOME}/file", "bs=8k", "count=30", "oflag=dsync"]
    host.limit_disks(10)
    slow_s = run_as_unit(host, *write)
    host.limit_disks(None)
    assert slow_s > 2
    assert run_as_unit(host, *write) < slow_s / 2

    allocate = ["dd", "if=/dev/zero", "of=/dev/null", "bs=200M", "count=1"]
    host.limit_memory(50)
    assert run_as_unit(host, *allocate) is None
    host.limit_memory(None)
    assert run_as_unit(host, *allocate) is not None


@pytest.mark.campaign
def test_killed_test_leaves_no_host_mount_or_loop_device(tmp_path):
    command = [sys.executable, "-c", ABANDONED_HOST, tmp_path / "pg1"]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen(command, cwd=CHECKOUT, **pipes) as test:
        init_pid = int(test.stdout.readline())
        sequence_files = [
            Path("/sys/block", Path(line.split(":")[0]).name, "diskseq")
            for line in loop_devices(tmp_path)
        ]
        attachments = {file: file.read_text() for file in sequence_files}
        assert len(attachments) == 2
        test.kill()
    wait_until(
        lambda: all(file.read_text() != number for file, number in attachments.items()),
        30,
        "the loop devices are free",
    )
    assert str(tmp_path) not in Path("/proc/self/mounts").read_text()
    wait_until(lambda: not Path(f"/proc/{init_pid}").exists(), 30, "the host has ended")
    assert not list(Path("/sys/fs/cgroup").rglob(f"lab-{test.pid}-pg1"))

"""`setup` does what is possible while a node is away, and rebuilds a host that was replaced."""

from __future__ import annotations

import re

import pytest

from tests.lab.harness.clusters.booted import RECOVERY_S
from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.harness.hosts.powered import DebianServer
from tests.lab.unattended.shutdowns import wait_until_booted

pytestmark = [pytest.mark.lab, pytest.mark.systemd, pytest.mark.campaign, pytest.mark.timeout(900)]

# The commands that `status` offers for a node. `add HOST` is the hint for a further node.
ADVICE = re.compile(
    r"failoverd ((?:accept|setup|remove|rebuild|add(?! HOST))\b[^\n#]*)$", re.MULTILINE
)


def replace_with_an_empty_host(cluster, old):
    """Boot a host that has only PostgreSQL's packages, and to which root can log in."""
    lab, monitor = cluster.lab, cluster.monitor
    new = lab.connected(DebianServer(old.name, old.address, lab.directory / f"new-{old.name}"))
    cluster.servers[cluster.servers.index(old)] = new
    new.start_sshd(monitor.run(["ssh-keygen", "-yf", "/root/.ssh/id_ed25519"]).stdout)
    monitor.run(["ssh-keygen", "-R", old.address, "-f", "/root/.ssh/known_hosts"])
    monitor.run(["tee", "-a", "/root/.ssh/known_hosts"], input=new.known_hosts_line)
    return new


def assert_skips(monitor, node):
    result = monitor.failoverd("setup", "--yes", check=False, timeout_s=300)
    output = result.stdout + result.stderr
    assert f"{node} is skipped" in output, output
    assert result.returncode == 1, output
    return output


@pytest.mark.parametrize(("lost", "survivor"), [("pg1", "pg2"), ("pg2", "pg1")])
def test_advice_of_status_makes_the_new_host_a_standby(lab, lost, survivor):
    cluster = InstalledCluster.build(lab, keeper=True)
    monitor, old = cluster.monitor, next(s for s in cluster.servers if s.name == lost)
    cluster.power_off(old)
    cluster.wait_until(lambda: cluster.primary.name == survivor, RECOVERY_S, "the other one serves")
    cluster.wait_until(lambda: not cluster.status()["nodes"][lost]["up"], 60, "the loss is seen")
    cluster.wait_until(lambda: cluster.status()["state"] == "watching", 60, "the failover is over")
    assert_skips(monitor, lost)
    replace_with_an_empty_host(cluster, old)
    cluster.wait_until(
        lambda: "host key" in monitor.failoverd_output("status"), RECOVERY_S, "the host is seen"
    )
    assert f"failoverd accept {lost}" in assert_skips(monitor, lost)
    assert cluster.status()["nodes"][lost]["changed"], "`--yes` has trusted the new host key"

    def streams():
        return cluster.status()["nodes"].get(lost, {}).get("receiver") == "streaming"

    taken: list[str] = []

    def new_advice():
        offered = map(str.strip, ADVICE.findall(monitor.failoverd_output("status")))
        return next((command for command in offered if command not in taken), None)

    while not streams():
        command = cluster.wait_until(
            lambda: streams() or new_advice(),
            60,
            f"status offers a step after {taken}",
            interval_s=2,
        )
        if command is True:
            break
        taken.append(command)
        result = monitor.failoverd(*command.split(), "--yes", check=False, timeout_s=300)
        assert result.returncode == 0, f"status advised {taken}:\n{result.stdout}{result.stderr}"
    cluster.wait_until_protected()
    cluster.assert_nothing_lost()


def test_setup_finishes_a_rotation_although_commits_hang(lab):
    cluster = InstalledCluster.build(lab, keeper=True)
    old, monitor = cluster.primary, cluster.monitor
    monitor.run(["sh", "-c", "echo rotated0123456789abcdef >/etc/failoverd/replication; sync"])
    cluster.reboot(monitor)  # The daemon forgets the earlier password, so the keeper is locked out.
    wait_until_booted(cluster, monitor)
    cluster.wait_until(lambda: cluster.status()["dead_man"]["armed"], 120, "the switch is armed")
    cluster.shut_down(old)
    cluster.wait_until(
        lambda: cluster.promotions() and cluster.status()["commits_hang"], 90, "commits hang"
    )

    assert_skips(monitor, old.name)
    cluster.wait_for_writes(60)
    cluster.power_on(old)
    cluster.wait_until_protected(180)
    cluster.assert_never_two_primaries()
    cluster.assert_nothing_lost()

"""A file that names only the nodes gives the same cluster as the one that `setup` writes."""

import pytest
import yaml

from tests.lab.harness.clusters.booted import RECOVERY_S
from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.harness.hosts.monitor import CLUSTER, CONFIG
from tests.lab.harness.hosts.powered import DebianServer

pytestmark = [pytest.mark.lab, pytest.mark.systemd, pytest.mark.campaign, pytest.mark.timeout(600)]


def test_missing_gate_fails_check_until_setup_installs_it_with_the_switch(lab):
    cluster = InstalledCluster(lab, 1, DebianServer)
    cluster.create_cluster()
    cluster.prepare_login()
    monitor, primary = cluster.monitor, cluster.servers[0]
    nodes = {server.name: {"host": server.address} for server in cluster.servers}
    text = yaml.safe_dump({"clusters": {CLUSTER: {"nodes": nodes}}})
    monitor.run(["sh", "-c", f"cat >{CONFIG}; chmod 644 {CONFIG}"], input=text)
    cluster.repeat_setup("--no-start-gate")

    monitor.run(["tee", CONFIG], input=text)
    monitor.systemctl("restart", "failoverd")
    cluster.wait_until(
        lambda: cluster.status()["dead_man"]["why"] == "pg1 has no start gate",
        RECOVERY_S,
        "the switch waits for the gate",
    )
    check = monitor.failoverd("check", check=False, timeout_s=100)
    assert (check.returncode, "FAIL  main/pg1: start_gate" in check.stdout) == (1, True), check
    assert cluster.status()["outlook"]["obstacles"] == []
    assert cluster.status()["dead_man"]["phase"] is None

    cluster.repeat_setup()
    section = yaml.safe_load((monitor.etc / "config.yaml").read_text())["clusters"][CLUSTER]
    assert section.keys() == {"nodes", "synchronous", "keeper"}
    cluster.start_clients()
    cluster.wait_until_protected()
    cluster.wait_until(lambda: cluster.status()["synchronous"]["in_force"], 60, "it is in force")
    cluster.power_off(primary)
    cluster.wait_for_writes()
    cluster.power_on(primary)
    cluster.wait_until_protected()
    assert cluster.primary is not primary
    cluster.assert_nothing_lost()
    cluster.assert_never_two_primaries()

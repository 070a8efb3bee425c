"""One daemon with several clusters: signals, and reloads that affect only changed clusters."""

import json
import os
import re
import signal
import subprocess
import sys

import pytest
import yaml

from failoverd.demo import narration as watched
from failoverd.demo import postgres
from failoverd.demo.pair import CLUSTER
from failoverd.demo.postgres import free_ports, wait_for
from tests.cluster.harness.demo_pair import demo_daemon
from tests.support.monitored import samples
from tests.support.waiting import wait_until

pytestmark = pytest.mark.long

HELD = "failoverd_probe_duration_seconds_count"


def offline_cluster(ports, **sections):
    """Return the configuration of a cluster whose servers are not running."""
    nodes = {
        f"pg{n}": {"host": "127.0.0.1", "postgres": {"port": port}} for n, port in enumerate(ports)
    }
    postgres = {"bin_dir": "/nonexistent", "data_dir": "/nonexistent"}
    return {"transport": "local", "nodes": nodes, "postgres": postgres, **sections}


@pytest.fixture
def two_offline(tmp_path):
    port, *servers = free_ports(5)
    config = tmp_path / "config.yaml"
    config.write_text(
        yaml.safe_dump(
            {
                "clusters": {
                    "one": offline_cluster(servers[:2]),
                    "two": offline_cluster(servers[2:]),
                },
                "daemon": {
                    "listen": f"127.0.0.1:{port}",
                    "state_dir": str(tmp_path / "state"),
                    "control_socket": str(tmp_path / "control.sock"),
                },
            }
        )
    )
    log = tmp_path / "daemon.log"
    daemon = watched.start(config, port, log)
    try:
        wait_for(lambda: daemon.get("/healthz") is not None, "it runs")
        yield Running(None, daemon, config)
    finally:
        daemon.stop()
    assert daemon.exit_status == 0


@pytest.mark.campaign
def test_sigusr1_with_several_clusters_is_refused_with_the_command_to_use(two_offline):
    daemon = two_offline.daemon
    daemon.process.send_signal(signal.SIGUSR1)
    wait_for(lambda: "failoverd failover --cluster NAME" in two_offline.log, "it is refused")
    assert daemon.exit_status is None
    assert daemon.get("/readyz") is None


@pytest.mark.campaign
def test_command_in_a_problem_works_when_pasted(two_offline):
    two_offline.failoverd("pause", "--cluster", "two", "--no-wait")
    wait_for(lambda: two_offline.known()["two"]["state"] == "paused", "it is paused")
    (command,) = re.findall(r"until `failoverd (.*?)`", two_offline.failoverd("status").stdout)
    result = two_offline.failoverd(*command.split(), "--yes", "--no-wait")
    assert result.returncode == 0, result.stderr
    assert two_offline.known()["two"]["state"] != "paused"


class Running:
    """A running daemon that watches one real pair and any number of offline clusters."""

    def __init__(self, pair, daemon, config) -> None:
        self.pair = pair
        self.daemon = daemon
        self.config = config

    def failoverd(self, *arguments):
        return subprocess.run(
            [sys.executable, "-m", "failoverd", "-c", str(self.config), *arguments],
            capture_output=True, text=True, stdin=subprocess.DEVNULL, timeout=60, check=False,
        )  # fmt: skip

    def reload(self, **clusters):
        """Add or replace the given clusters and reload. A value of None removes the cluster."""
        before = self.config.read_text()
        document = yaml.safe_load(before)
        wanted = document["clusters"] | clusters
        document["clusters"] = {name: item for name, item in wanted.items() if item is not None}
        self.config.write_text(yaml.safe_dump(document))
        result = self.failoverd("reload")
        if result.returncode:
            self.config.write_text(before)
        return result

    def known(self):
        body = wait_until(lambda: self.daemon.get("/api/v1/clusters"), 30, "it answers")
        return {item["cluster"]: item for item in json.loads(body)["clusters"]}

    def of_metrics(self):
        """Return the names of the clusters that have any metric series."""
        served = samples(self.daemon.get("/metrics"))
        return {item.labels["cluster"] for item in served if "cluster" in item.labels}

    def rounds(self, cluster):
        """Return the number of probes over the persistent session, by node."""
        return {
            item.labels["node"]: item.value
            for item in samples(self.daemon.get("/metrics"))
            if item.name == HELD
            and item.labels["cluster"] == cluster
            and item.labels["kind"] == "held"
        }

    def sessions(self):
        """Return the backend PID of the daemon's persistent session on each server."""
        query = (
            "select pid from pg_stat_activity"
            f" where application_name = 'failoverd/{CLUSTER}' order by backend_start limit 1;"
        )
        return [postgres.sql(server, query) for server in self.pair.servers]

    @property
    def log(self):
        return self.daemon.log.read_text()


@pytest.fixture
def running():
    with demo_daemon() as (daemon, pair, config):
        yield Running(pair, daemon, config)


@pytest.mark.campaign
@pytest.mark.timeout(240)
@pytest.mark.campaign
def test_reload_adds_changes_and_removes_clusters_without_disturbing_the_others(running):
    reload_beside_healthy_cluster(running)
    reload_during_failover(running)


def reload_beside_healthy_cluster(running):
    ports, others = free_ports(2), free_ports(2)
    before = running.sessions()
    assert (
        running.reload(added=offline_cluster(ports), changed=offline_cluster(others)).returncode
        == 0
    )
    wait_for(lambda: set(running.known()) == {CLUSTER, "added", "changed"}, "both are watched")
    wait_for(lambda: running.of_metrics() == set(running.known()), "both have series")
    assert running.failoverd("pause", "--cluster", "added").returncode == 0

    slower = offline_cluster(others, detection={"interval": "2s"})
    rounds = running.rounds(CLUSTER)
    assert running.reload(added=None, changed=slower).returncode == 0
    assert set(running.known()) == {CLUSTER, "changed"}
    assert running.of_metrics() == {CLUSTER, "changed"}
    assert running.daemon.get("/api/v1/clusters/added") is None
    refused = running.failoverd("resume", "--cluster", "added")
    assert refused.returncode != 0
    wait_for(
        lambda: all(running.rounds(CLUSTER)[node] > seen for node, seen in rounds.items()),
        "the rounds go on",
    )
    assert running.sessions() == before, "its sessions must stay open"

    # A cluster that is added again keeps its previous state.
    assert running.reload(added=offline_cluster(ports)).returncode == 0
    wait_for(lambda: running.known()["added"]["state"] == "paused", "it is paused as it was")
    assert running.daemon.exit_status is None


def reload_during_failover(running):
    """Check that a cluster cannot be removed until its failover has finished."""
    ports = free_ports(2)
    assert running.reload(added=None, changed=None, other=offline_cluster(ports)).returncode == 0
    primary, standby = running.pair.servers
    startup_pid = int(
        postgres.sql(standby, "select pid from pg_stat_activity where backend_type = 'startup';")
    )
    os.kill(startup_pid, signal.SIGSTOP)  # keeps the promotion from completing
    try:
        os.kill(postgres.postmaster_pid(primary), signal.SIGKILL)
        wait_for(lambda: running.known()[CLUSTER]["state"] == "promoting", "it is to promote")
        refused = running.reload(**{CLUSTER: None})
        assert refused.returncode == 1
        assert f"clusters.{CLUSTER} cannot be removed during a failover" in refused.stderr
        assert set(running.known()) == {CLUSTER, "other"}, "nothing was changed"
        changed = offline_cluster(ports, detection={"interval": "2s"})
        assert running.reload(other=changed, third=offline_cluster(free_ports(2))).returncode == 0
        assert set(running.known()) == {CLUSTER, "other", "third"}
        assert running.known()[CLUSTER]["state"] == "promoting"
        assert running.reload(other=None).returncode == 0
        assert running.of_metrics() == {CLUSTER, "third"}
        assert running.known()[CLUSTER]["state"] == "promoting"
    finally:
        os.kill(startup_pid, signal.SIGCONT)
    wait_for(lambda: running.known()[CLUSTER]["timeline"] == 2, "it is promoted", timeout_s=60)
    wait_for(lambda: running.known()[CLUSTER]["state"] == "watching", "it is done", timeout_s=60)
    assert running.reload(**{CLUSTER: None}).returncode == 0
    assert set(running.known()) == {"third"}
    assert "pending actions were not carried out: pg1 (fenced)" in running.log

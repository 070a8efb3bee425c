"""failoverd does not act on a node whose identity has changed until an operator accepts it."""

import pytest
import yaml

from tests.lab.harness import python_tree
from tests.lab.harness.clusters.quick import wait_until_it_would_work, would_work
from tests.lab.harness.hosts.server import DATA_DIR
from tests.lab.harness.hosts.service_monitor import ServiceMonitor
from tests.lab.harness.operators.newcomer import Newcomer

pytestmark = [pytest.mark.lab, pytest.mark.timeout(200)]

ELSEWHERE = DATA_DIR + ".new"


def remove_paths_from_config(monitor):
    file = monitor.etc / "config.yaml"
    written = yaml.safe_load(file.read_text())
    for key in ("bin_dir", "data_dir"):
        del written["clusters"]["main"]["postgres"][key]
    file.write_text(yaml.safe_dump(written))


def move_data(host):
    host.pg_ctl_stop()
    host.run(["mv", DATA_DIR, ELSEWHERE])
    start = f"exec {host.bin_dir}/pg_ctl -w -s -D {ELSEWHERE} -l $HOME/start.log start </dev/null"
    host.run(["sh", "-c", f"{start} >/dev/null 2>&1"], user="postgres")


def replace_host_key(host):
    host.run(["kill", *(str(process.pid) for process in host.processes("sshd"))])
    for half in ("", ".pub"):
        (host.ssh / f"ssh_host_ed25519_key{half}").unlink()
    host.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", "/etc/ssh/ssh_host_ed25519_key"])
    host.run_sshd()


@pytest.mark.campaign
def test_reinstalled_standby_is_unused_until_accepted(lab):
    _, pg2 = lab.pair(synchronous=False)
    monitor = lab.monitor
    monitor.write_config(lab.servers)
    remove_paths_from_config(monitor)
    monitor.start_daemon()
    wait_until_it_would_work(lab)
    move_data(pg2)
    replace_host_key(pg2)
    monitor.wait_until(
        lambda: "host_key" in monitor.status()["nodes"]["pg2"]["changed"],
        60,
        "the change is detected",
    )
    assert "failoverd accept pg2" in monitor.failoverd("status").stdout
    assert "fix: failoverd accept pg2" in monitor.failoverd("check", check=False).stdout
    refused = monitor.failoverd("accept", "pg1", "--yes", check=False)
    assert (refused.returncode, refused.stderr) == (
        1,
        "refused: the identity of pg1 has not changed (its SSH host key, data directory and"
        " system identifier), so there is nothing to accept\n",
    )
    output = monitor.run(
        [*python_tree.failoverd_command(), "accept", "pg2", "--yes"], env=python_tree.ENVIRONMENT
    ).stdout
    assert "SHA256:" in output
    assert f"its data directory has changed from {DATA_DIR} to {ELSEWHERE}" in output
    monitor.wait_until(
        lambda: (node := monitor.status()["nodes"]["pg2"])["calibrated"] and node["host"] == "ok",
        60,
        "the host probe finds the server",
    )
    wait_until_it_would_work(lab)


@pytest.mark.campaign
def test_setup_regenerates_host_program_after_accept(lab):
    operator = Newcomer(lab, ServiceMonitor)
    assert operator.types("failoverd setup pg1 pg2 --applications direct --yes").returncode == 0
    operator.sees(lambda: would_work(lab), "a failover would work")
    move_data(operator.host("pg2"))
    operator.sees(lambda: lab.monitor.status()["nodes"]["pg2"]["changed"], "the change is detected")
    assert operator.types("failoverd accept pg2 --yes").returncode == 0
    refused = operator.types("failoverd check").stdout
    assert "fix: failoverd setup " in refused, refused
    result = operator.types("failoverd setup --yes --verbose")
    assert "done  pg2: /opt/failoverd/failoverd-host" in result.stdout, result
    operator.sees(
        lambda: (
            (node := lab.monitor.status()["nodes"]["pg2"])["host"] == "ok" and node["calibrated"]
        ),
        "the host probe finds the server",
    )
    assert operator.types("failoverd check").returncode == 0

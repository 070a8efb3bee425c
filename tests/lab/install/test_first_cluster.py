"""The README's first cluster, on hosts that really boot, mostly from the Debian package."""

import subprocess
import sys
import time

import pytest
import yaml

from tests.lab.harness.checks.figures import ClientRecords, false_figures, reports_since
from tests.lab.harness.clients.pgbench import IS_BALANCED, start_pgbench, wait_for_pgbench
from tests.lab.harness.clusters.booted import RECOVERY_S
from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.harness.faults.host_names import name_servers, publish_names
from tests.lab.harness.hosts.monitor import merged
from tests.lab.harness.hosts.package import (
    INSTALLED_FROM,
    PackagedCluster,
    PackagedDebian13Cluster,
    debian_package,
    install,
    remove_python,
    rpm_package,
)
from tests.lab.harness.machine import PROGRAMS
from tests.lab.harness.operators.safeguards import postmaster_pid
from tests.support.certificates import issue, written

pytestmark = [pytest.mark.lab, pytest.mark.systemd, pytest.mark.campaign, pytest.mark.timeout(900)]

DIRECT, YES = "1", "y"
SESSION_LIFETIME_S = 5
RECOVERS_WITHIN_S = 45
WEBHOOK_PORT = 8443
DEBIAN_CA_FILE = "/etc/ssl/certs/ca-certificates.crt"
RED_HAT_CA_FILE = "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem"


def first_cluster(lab, kind=PackagedCluster):
    cluster = kind.before_setup(lab)
    set_up(cluster, ["pg1", "pg2"])
    return cluster


def set_up(cluster, names, **client_settings):
    cluster.monitor.run(
        ["script", "-qefc", f"failoverd setup {' '.join(names)}", "/dev/null"],
        input=f"{DIRECT}\n{YES}\n",
        timeout_s=300,
    )
    cluster.start_clients(**client_settings)
    cluster.wait_until_protected()


def wait_until_a_lost_host_is_covered(cluster):
    promise = f"its host were lost, {cluster.standbys[0].name} would take over."
    cluster.wait_until(
        lambda: promise in cluster.monitor.failoverd_output("status"),
        RECOVERY_S,
        "a lost host is covered",
    )


def assert_report_agrees_with_the_clients(cluster, cut_at):
    cluster.assert_nothing_lost()
    (report,) = reports_since(cluster, cut_at)
    records = ClientRecords([client.commits for client in cluster.clients], [])
    # The count of diverged commits includes those of pgbench, which keeps no record.
    assert list(false_figures([{**report, "divergences": []}], records)) == []


def test_first_cluster_recovers_from_a_plain_kill_and_then_from_a_deleted_machine(lab):
    """No command is typed after setup. Like a pool, every client replaces its sessions in time."""
    cluster = InstalledCluster(lab, 1, InstalledCluster.server_kind)  # This needs no package.
    cluster.create_cluster(with_standbys=False)
    cluster.prepare_login()
    pg1, pg2 = cluster.servers
    names = name_servers(cluster)
    set_up(cluster, names, session_lifetime_s=SESSION_LIFETIME_S)
    start_pgbench(cluster, names, SESSION_LIFETIME_S)
    wait_for_pgbench(cluster)
    wait_until_a_lost_host_is_covered(cluster)

    pg1.run(["sh", "-c", f"kill $(head -1 {pg1.sql('show data_directory')}/postmaster.pid)"])
    cluster.wait_until(
        lambda: cluster.primary is pg2, SESSION_LIFETIME_S + RECOVERS_WITHIN_S, "pg2 takes over"
    )
    assert "received smart shutdown request" in pg1.server_log_text
    wait_for_pgbench(cluster)
    cluster.wait_until_protected()
    cluster.assert_nothing_lost()
    wait_until_a_lost_host_is_covered(cluster)

    cluster.power_off(pg2)
    publish_names(cluster, [pg1])
    cluster.wait_until(lambda: cluster.primary is pg1, RECOVERS_WITHIN_S, "pg1 takes over")
    wait_for_pgbench(cluster)
    assert pg1.sql(IS_BALANCED) == "t"
    cluster.assert_never_two_primaries()
    cluster.assert_nothing_lost()


@pytest.mark.parametrize(
    "kind", [PackagedCluster, PackagedDebian13Cluster], ids=["debian-12", "debian-13"]
)
def test_first_cluster_survives_a_power_cut_under_pgbench(lab, kind):
    cluster = first_cluster(lab, kind)
    pg1, pg2 = cluster.servers
    start_pgbench(cluster)
    wait_for_pgbench(cluster)
    wait_until_a_lost_host_is_covered(cluster)

    cut_at = time.time()
    cluster.power_off(pg1)
    cluster.wait_until_recovered()
    assert cluster.primary is pg2
    wait_for_pgbench(cluster)
    assert pg2.sql(IS_BALANCED) == "t"

    cluster.power_on(pg1)
    cluster.wait_until_protected(240)
    assert cluster.primary is pg2
    cluster.assert_never_two_primaries()
    assert pg1.sql(IS_BALANCED) == "t"
    assert_report_agrees_with_the_clients(cluster, cut_at)


def add_https_webhook(monitor, directory):
    """Return the file of the received bodies, and the CA certificate that the receiver needs."""
    authority, bodies = issue("lab authority"), directory / "bodies"
    written(directory, "authority", authority)
    identity = written(directory, "receiver", issue("receiver", authority))
    bodies.touch()
    receiver = [sys.executable, PROGRAMS / "https_receiver.py", str(WEBHOOK_PORT), identity, bodies]
    monitor.end_on_stop(subprocess.Popen(monitor.argv_in_network(receiver)))

    file, webhook = monitor.etc / "config.yaml", {"url": f"https://127.0.0.1:{WEBHOOK_PORT}/"}
    document = merged(
        yaml.safe_load(file.read_text()), {"daemon": {"notify": [{"webhook": webhook}]}}
    )
    file.write_text(yaml.safe_dump(document, sort_keys=False))
    monitor.systemctl("restart", "failoverd")
    return bodies, (directory / "authority.crt").read_text()


@pytest.mark.parametrize(
    ("kind", "package", "ca_file"),
    [
        pytest.param(PackagedCluster, debian_package, DEBIAN_CA_FILE, id="debian-12"),
        pytest.param(PackagedDebian13Cluster, debian_package, DEBIAN_CA_FILE, id="debian-13"),
        pytest.param(PackagedCluster, rpm_package, RED_HAT_CA_FILE, id="rpm"),
    ],
)
def test_host_without_python_fails_over_and_trusts_only_the_systems_authorities(
    lab, tmp_path, kind, package, ca_file
):
    cluster = kind(lab, 1, kind.server_kind)
    monitor, (pg1, pg2) = cluster.monitor, cluster.servers
    cluster.create_cluster(with_standbys=False)
    cluster.prepare_login()
    remove_python(monitor)
    install(monitor, package())
    set_up(cluster, ["pg1", "pg2"])
    bodies, authority = add_https_webhook(monitor, tmp_path)
    cluster.wait_until_protected()
    wait_until_a_lost_host_is_covered(cluster)

    cluster.power_off(pg1)
    cluster.wait_until(
        lambda: "CERTIFICATE_VERIFY_FAILED" in monitor.log_text, RECOVERY_S, "a delivery has failed"
    )
    assert bodies.read_text() == ""
    monitor.run(["sh", "-ec", 'mkdir -p "${0%/*}"; cat >>"$0"', ca_file], input=authority)
    cluster.wait_until(
        lambda: '"succeeded"' in bodies.read_text(), RECOVERY_S, "the webhook reports the failover"
    )
    cluster.wait_until_recovered()
    assert cluster.primary is pg2
    cluster.assert_never_two_primaries()
    cluster.assert_nothing_lost()


def test_without_the_package_a_replaced_primary_stays_fenced_and_a_primary_restarts(lab):
    cluster = first_cluster(lab)
    pg1, pg2 = cluster.servers
    wait_until_a_lost_host_is_covered(cluster)
    cluster.power_off(pg1)
    cluster.wait_until_recovered()
    cluster.wait_until(
        lambda: cluster.status()["state"] == "watching", RECOVERY_S, "the failover has ended"
    )
    assert cluster.primary is pg2

    cluster.monitor.run(["dpkg", "--remove", "failoverd"], timeout_s=180)
    cluster.power_on(pg1)
    pg1.wait_for_systemd()
    cluster.wait_until(
        lambda: "not starting" in pg1.run(["journalctl", "-u", pg1.service]).stdout,
        RECOVERY_S,
        "the gate has refused the start at boot",
    )
    assert postmaster_pid(pg1) is None
    cluster.wait_for_writes()

    # A primary starts without failoverd only if its peers are standbys, so let pg1 rejoin first.
    cluster.monitor.run(["dpkg", "--install", INSTALLED_FROM], timeout_s=180)
    cluster.monitor.systemctl("start", "failoverd")
    cluster.wait_until_protected(240)
    cluster.monitor.run(["dpkg", "--remove", "failoverd"], timeout_s=180)
    old_pid = postmaster_pid(pg2)
    pg2.systemctl("restart", pg2.service)
    cluster.wait_until_recovered()
    assert cluster.primary is pg2
    assert postmaster_pid(pg2) != old_pid
    cluster.assert_never_two_primaries()

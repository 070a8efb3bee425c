"""A year on one cluster under load: whenever `status` says that a standby would take over, it does.

Each month has some growth, one chore and one fault. No clock is advanced, so `failoverd ack` stands
in for the weeks in which a cooldown would have ended. The operator pastes the fixes of `check`
once, after the setup, and otherwise only does the chores.
"""

import os
import signal
import time

import pytest

from tests.lab.harness.clients.pgbench import IS_BALANCED, start_pgbench, wait_for_pgbench
from tests.lab.harness.clusters.booted import RECOVERY_S
from tests.lab.harness.hosts import neighbors
from tests.lab.harness.hosts.powered import Shutdown
from tests.lab.unattended.scenarios import measure
from tests.lab.unattended.year import AgingCluster, PredictableServer

pytestmark = [pytest.mark.lab, pytest.mark.systemd, pytest.mark.campaign, pytest.mark.timeout(3600)]

FIRST_SIZE_BYTES = 100 << 20
TAKES_OVER_WITHIN_S = 30
WRITE_64_MB = """
select count(pg_logical_emit_message(true, 'load', repeat('x', 1 << 20)))
from generate_series(1, 64);
checkpoint
"""


def strike_once_covered(cluster, kind, fault):
    """Cause the fault as soon as `status` names a successor for it, and expect that node."""

    def promised_successor():
        coverage = cluster.status()["coverage"][kind]
        return coverage["action"] == "failover" and coverage["node"]

    old = cluster.primary
    successor = cluster.server(
        cluster.wait_until(promised_successor, RECOVERY_S, f"a {kind} is covered")
    )
    fault(old)
    cluster.wait_until(
        lambda: cluster.primary is successor, TAKES_OVER_WITHIN_S, "the standby has taken over"
    )


def crash(cluster):
    strike_once_covered(cluster, "crash", cluster.kill_postmasters)


def hang(cluster):
    strike_once_covered(cluster, "crash", lambda primary: primary.sigstop_all())


def immediate_shutdown(cluster):
    def stop(primary):
        os.kill(primary.postmaster.outer_pid, signal.SIGQUIT)

    strike_once_covered(cluster, "crash", stop)


def power_cut(cluster):
    strike_once_covered(cluster, "host_loss", cluster.power_off)


def partition(cluster):
    strike_once_covered(cluster, "host_loss", cluster.isolate)


def reboot(cluster):
    strike_once_covered(cluster, "host_loss", lambda host: cluster.shut_down(host, Shutdown.REBOOT))


def long_absence_of_the_standby(cluster):
    """Write more WAL than the primary's disk has room for."""
    primary = cluster.primary
    free = primary.run(["df", "--output=avail", "--block-size=M", primary.data_dir]).stdout
    cluster.power_off(*cluster.standbys)
    for _ in range(int(free.split()[-1].removesuffix("M")) // 64 + 2):
        primary.sql(WRITE_64_MB, timeout_s=90)
    cluster.wait_for_writes(20)
    assert cluster.primary is primary

    # The standby is rebuilt by itself, and the operator is asked to remove its old data.
    cluster.power_on(*cluster.hosts)
    cluster.wait_until_protected(300)
    (standby,) = cluster.standbys
    standby.run(["sh", "-c", f"rm -r {standby.data_dir}.failoverd/old-*"])
    cluster.monitor.failoverd("check", timeout_s=120)


def nothing(cluster):
    pass


MONTHS = (
    (nothing, crash),
    (AgingCluster.upgrade_packages, power_cut),
    (AgingCluster.replace_certificates, reboot),
    (nothing, hang),
    (AgingCluster.replace_secrets, power_cut),
    (nothing, partition),
    (AgingCluster.upgrade_packages, crash),
    (nothing, immediate_shutdown),
    (AgingCluster.replace_secrets, reboot),
    (AgingCluster.replace_certificates, power_cut),
    (AgingCluster.upgrade_packages, partition),
    (AgingCluster.remove_kept_data, long_absence_of_the_standby),
)


def wait_until_well(cluster):
    cluster.wait_until_protected(240)
    cluster.wait_until_well(90)


def new_cluster(lab):
    cluster = AgingCluster.build(
        lab,
        kind=PredictableServer,
        keeper=True,
        setup_options=["--health-port", "8008"],
        create=AgingCluster.create_with_tls,
    )
    cluster.secure_monitor()
    for host in cluster.hosts:
        neighbors.install_unattended_upgrades(host)
    cluster.wait_until_protected()
    assert neighbors.paste_fixes(cluster, neighbors.check_output(cluster), "needrestart")
    cluster.monitor.failoverd("check", timeout_s=120)
    start_pgbench(cluster, seconds=2400)
    cluster.grow_to(FIRST_SIZE_BYTES)
    return cluster


def test_standby_takes_over_whenever_status_says_so(lab):
    cluster = new_cluster(lab)
    first_bytes = cluster.data_bytes
    for month, (chore, fault) in enumerate(MONTHS, start=1):
        wait_until_well(cluster)
        primary = cluster.primary
        cluster.grow_to(first_bytes * 10 ** (month / len(MONTHS)))
        chore(cluster)
        wait_for_pgbench(cluster)
        assert cluster.primary is primary, f"{chore.__name__} caused a failover"
        cluster.command_over_tls("ack")

        since = time.time()
        fault(cluster)
        cluster.wait_for_writes()
        outcome = measure(cluster, since)
        print(f"month {month}: {cluster.data_bytes >> 20} MB, {fault.__name__}: {outcome}")  # noqa: T201
        cluster.assert_never_two_primaries()
        cluster.assert_nothing_lost()
        cluster.heal()
        cluster.power_on(*cluster.hosts)

    wait_until_well(cluster)
    power_cut(cluster)
    cluster.assert_never_two_primaries()
    cluster.assert_nothing_lost()
    assert cluster.primary.sql(IS_BALANCED) == "t"
    assert cluster.data_bytes >= 10 * first_bytes
    commits = len(cluster.ledger.commits) + len(cluster.second_client.commits)
    print(f"{commits} commits, none lost; {first_bytes >> 20} to {cluster.data_bytes >> 20} MB")  # noqa: T201

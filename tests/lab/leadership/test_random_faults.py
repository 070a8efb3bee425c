"""Random faults hit the daemons and etcd members during a failover."""

import random
import signal
import time

import pytest

from tests.lab.harness.clusters.several_daemons import LEASE_S, several

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.timeout(300)]
FAULTS = ("kill", "pause", "cut", "blind", "member killed", "member paused", "store killed")
SEEDS = (2, 8, 10)
"""Together, these draw every fault."""


@pytest.mark.timeout(400)
@pytest.mark.parametrize("seed", SEEDS)
def test_failover_finishes_despite_random_daemon_and_etcd_faults(lab, seed):
    """Inject three faults at random times after the crash, then repair everything."""
    rng = random.Random(seed)
    cluster = several(lab, standbys=2)
    faults = [(rng.choice(FAULTS), rng.uniform(0.0, 1.5)) for _ in range(3)]
    cluster.crash()
    for fault, after_s in faults:
        time.sleep(after_s)
        leading = [monitor for monitor in cluster.monitors if cluster.leads(monitor)]
        inject(
            cluster,
            fault,
            (leading or [rng.choice(cluster.monitors)])[0],
            rng.choice(cluster.members),
        )
    time.sleep(rng.uniform(0.0, LEASE_S + 3))
    lab.heal()
    for member in cluster.members:
        member.wake()
        if not member.runs:
            member.begin(cluster.members)
    for monitor in cluster.monitors:
        daemon = cluster.daemon_of(monitor)
        if daemon.exit_status is None:
            daemon.signal(signal.SIGCONT)
        else:
            monitor.start_daemon()
    cluster.wait_until(lambda: len(cluster.writable()) == 1, 90, "a standby is promoted")
    leader = cluster.leader()
    cluster.wait_until(
        lambda: (s := leader.status()).get("state") == "watching"
        and s["primary"] == cluster.writable()[0].name,
        60, "it is over",
    )  # fmt: skip
    cluster.assert_failed_over_without_loss()


def inject(cluster, fault, monitor, member):
    daemon = cluster.daemon_of(monitor)
    alive = daemon.exit_status is None
    if fault == "kill":
        daemon.kill()
    elif fault == "pause" and alive:
        daemon.signal(signal.SIGSTOP)
    elif fault == "cut":
        for etcd_member in cluster.members:
            cluster.lab.part(monitor, etcd_member)
    elif fault == "blind":
        for server in cluster.servers:
            cluster.lab.part(monitor, server)
    elif fault == "member killed":
        member.kill()
    elif fault == "member paused":
        member.pause()
    elif fault == "store killed":
        for etcd_member in cluster.members:
            etcd_member.kill()

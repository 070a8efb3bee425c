"""`failoverd restart --run COMMAND --reboot` patches and reboots every database host.

`REBOOT_RUNS=20` repeats the manual's command in one lab.
"""

import os
import sys
import time

import pytest

from tests.lab.harness.clusters.booted import RECOVERY_S
from tests.lab.harness.hosts.powered import DebianServer, PgdgServer
from tests.lab.harness.operators.reboot import RESTART, Reboots
from tests.lab.harness.services.pooler import PooledClients
from tests.support.written import block

RUNS = int(os.environ.get("REBOOT_RUNS", "2"))
pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.timeout(600 + 120 * RUNS)]

APT_GET = '#!/bin/sh\necho "$@" >>/etc/patches\n'


@pytest.mark.parametrize(
    ("kind", "keeper"), [(DebianServer, False), (PgdgServer, True)], ids=["debian", "keeper"]
)
def test_documented_command_reboots_all_hosts_without_a_client_error(lab, kind, keeper):
    reboots = Reboots(lab, kind=kind, keeper=keeper)
    cluster, stalls_s = reboots.cluster, []
    for server in cluster.servers:
        server.run(["sh", "-c", "cat >$0; chmod 755 $0", "/usr/local/bin/apt-get"], input=APT_GET)
    for run in range(1, RUNS + 1):
        began, (successor,) = time.monotonic(), cluster.standbys
        with PooledClients(lab) as clients:
            status, output = reboots.run(block("reboot.md", "--reboot", __file__).strip())
            assert status == 0
            clients.wait_for_commits(successor)
        stalls_s.append(clients.longest_stall_s)
        sys.stdout.write(
            f"Run {run}: {time.monotonic() - began:.0f} s, {len(clients.times())} commits,"
            f" longest stall {stalls_s[-1]:.2f} s\n"
        )
        clients.assert_nothing_lost(successor)
        assert clients.errors == []
        assert output.startswith("Applications ")
        assert "No failover would" not in output
        assert output.endswith("It is safe to do that now.\n")
        assert (len(cluster.promotions()), reboots.counts) == (run, {"pg1": run, "pg2": run})
    for server in cluster.servers:
        assert server.path("/etc/patches").read_text().count("dist-upgrade") == RUNS
    cluster.assert_nothing_lost()
    cluster.assert_never_two_primaries()
    assert max(stalls_s) < 2


def test_same_command_continues_after_each_failure(lab):
    reboots = Reboots(lab)
    cluster, (pg1, pg2) = reboots.cluster, reboots.cluster.servers
    command = "failoverd restart --run 'test -e /etc/works' --reboot"

    def assert_stops(why: str, options: str = "") -> None:
        status, output = reboots.run(command + options)
        assert (status, why in output) == (1, True)
        assert options in output, "the command that resumes it keeps the options"

    pooler = pg1.spawn(["sh", "-c", "cp /bin/cat /tmp/pgbouncer; exec /tmp/pgbouncer"])
    assert_stops("pg1 also runs PgBouncer")
    pooler.communicate()

    with PooledClients(lab) as clients:
        assert_stops("the --run command failed on pg2")
        assert not reboots.counts
        for server in cluster.servers:
            server.run(["touch", "/etc/works"])

        reboots.hosts_return = False
        assert_stops("not back from a reboot within 8 s", " --reboot-timeout 8s")
        assert cluster.status()["nodes"]["pg2"]["maintenance"] is None
        cluster.power_on(pg2)
        cluster.wait_until_protected()

        reboots.start(command)
        reboots.cycle_power_until(lambda: not pg1.is_on or reboots.has_ended, "pg1 is down")
        reboots.lose_terminal()
        earlier = cluster.status()["rolling_restart"]["id"]
        reboots.start(command)
        cluster.wait_until(
            lambda: cluster.status()["rolling_restart"]["id"] != earlier,
            RECOVERY_S,
            "it has taken over",
        )
        reboots.hosts_return = True
        assert reboots.finish()[0] == 0
    clients.assert_nothing_lost(pg2)
    assert clients.errors == []
    assert (len(cluster.promotions()), reboots.counts) == (1, {"pg1": 1, "pg2": 1})


def test_primary_that_crashes_while_its_only_standby_reboots_loses_nothing(lab):
    reboots = Reboots(lab)
    cluster, (pg1, pg2) = reboots.cluster, reboots.cluster.servers
    reboots.hosts_return = False
    reboots.start(RESTART)
    reboots.cycle_power_until(lambda: not pg2.is_on, "pg2 is down")
    cluster.kill_postmasters(pg1)
    reboots.hosts_return = True
    if reboots.finish()[0] != 0:
        cluster.wait_until_protected()
        assert reboots.run()[0] == 0
    assert reboots.counts == {"pg1": 1, "pg2": 1}
    cluster.assert_nothing_lost()
    cluster.assert_never_two_primaries()


def test_long_command_needs_no_second_login_and_notices_a_lost_host(lab):
    reboots = Reboots(lab)
    cluster, (pg1, _) = reboots.cluster, reboots.cluster.servers
    reboots.start("failoverd restart --run 'touch /etc/begun; sleep 55' --reboot")
    reboots.cycle_power_until(
        lambda: reboots.step == "pg2 program" or reboots.has_ended, "it has logged in"
    )
    cluster.monitor.run(["sh", "-c", "mv ~root/.ssh/id_ed25519 /tmp"])
    reboots.cycle_power_until(
        lambda: pg1.path("/etc/begun").exists() or reboots.has_ended, "it runs on pg1"
    )
    assert not reboots.has_ended, reboots.finish()
    reboots.hosts_return = False
    cluster.power_off(pg1)
    assert "failed on pg1" in reboots.finish()[1]

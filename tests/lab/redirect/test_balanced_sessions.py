"""With the configuration that `setup` prints, HAProxy keeps the sessions of a working primary."""

import contextlib
import time

import pytest

from failoverd.config.models import Cluster
from failoverd.setup.health.balancer_text import Check, haproxy_section
from failoverd.setup.health.health_responder import ACCOUNT
from tests.lab.harness.clients.health_checks import PORT, PrintedProxy, send_checks, status_of
from tests.lab.harness.clusters.booted import RECOVERY_S
from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.harness.hosts.powered import DebianServer
from tests.lab.harness.hosts.server import APPLICATION_ROLE

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.timeout(600)]

BALANCER = ("--applications", "balancer")
SERVICE = "failoverd-health.service"


@contextlib.contextmanager
def session_kept(cluster, proxy):
    """Fail if a session through HAProxy ends. Yield a function that checks it on the way."""
    ledger = cluster.lab.app.start_ledger(
        [proxy], rate=20, connect_timeout_s=10, write_timeout_s=60
    )
    query = f"select pid from pg_stat_activity where usename = '{APPLICATION_ROLE}'"
    backend = cluster.servers[0].sql(query)

    def check():
        ledger.wait_for(50, 60)
        assert "pg1 is DOWN" not in proxy.log_text
        assert cluster.servers[0].sql(query) == backend

    yield check
    check()
    ledger.stop()


def installed_files(server):
    find = ["find", "/etc/systemd", "/usr/local/libexec", "-name", "failoverd-health*"]
    paths = server.run(find).stdout.split()
    return {path.rpartition("failoverd-health")[2] for path in paths}


def test_session_survives_packet_loss_a_killed_responder_and_a_starved_host(lab):
    cluster = InstalledCluster(lab, 1, DebianServer)
    cluster.create_cluster()
    cluster.run_setup(*BALANCER)
    cluster.monitor.systemctl("stop", "failoverd")
    proxy, pg1 = PrintedProxy(lab, cluster.setup_output), cluster.servers[0]
    with session_kept(cluster, proxy) as check:
        client_side = ["ss", "--tcp", "--numeric", "--options", "sport = :5432"]
        cluster.wait_until(
            lambda: "keepalive" in proxy.run_in_network(client_side), 10, "keepalives"
        )
        for seconds in (1, 2, 2):
            with lab.network.blackout([pg1]):
                time.sleep(seconds)
            check()
        for host in (pg1, proxy):
            lab.link_down(host)
            time.sleep(2)
            lab.link_up(host)
            check()

        pg1.systemctl("kill", "--signal=KILL", SERVICE)
        check()

        # Forty busy backends share a tenth of a core with the responder, across several renewals.
        pg1.limit_cpu(0.1)
        busy = [
            "psql",
            "-Xc",
            "set statement_timeout = '60s'",
            "-c",
            "do 'begin loop end loop; end'",
        ]
        for client in [pg1.spawn(busy, user="postgres") for _ in range(40)]:
            assert "statement timeout" in client.communicate(timeout=200)[0]
        pg1.limit_cpu(None)


def test_session_lasts_while_a_shutdown_waits_for_a_service_that_needs_postgresql(lab):
    cluster = InstalledCluster(lab, 1, DebianServer)
    cluster.create_cluster()
    cluster.run_setup(*BALANCER)
    cluster.monitor.systemctl("stop", "failoverd")
    proxy, pg1 = PrintedProxy(lab, cluster.setup_output), cluster.servers[0]
    unit = (
        f"[Unit]\nAfter={pg1.service.removesuffix('.service')}.service\n"
        "[Service]\nExecStart=sleep infinity\nExecStop=sleep 80\n"
    )
    pg1.run(["tee", "/etc/systemd/system/worker.service"], input=unit)
    pg1.systemctl("start", "worker")
    with session_kept(cluster, proxy):
        pg1.run(["systemctl", "poweroff"], check=False)
        cluster.wait_until(
            lambda: pg1.show("SubState", "worker") == "stop", RECOVERY_S, "the shutdown has begun"
        )
        checks = send_checks(proxy, pg1.address, "/primary", count=10, per_s=2)
        assert {status for status, _ in checks} == {200}
    pg1.run(["systemctl", "kill", "worker"], check=False)
    cluster.wait_until(lambda: pg1.has_halted, RECOVERY_S, "pg1 has shut down")
    cluster.power_off(pg1)
    cluster.power_on(pg1)
    cluster.wait_until(
        lambda: status_of(proxy, pg1, "/primary") == 200, RECOVERY_S, "pg1 passes after its boot"
    )


def test_session_survives_an_upgrade_of_the_responder_and_the_removal_of_python(lab):
    cluster = InstalledCluster(lab, 1, DebianServer)
    cluster.create_cluster()
    monitor, (pg1, pg2) = cluster.monitor, cluster.servers
    cluster.run_setup(*BALANCER)
    per_request, resident = {"", ".socket", "@.service"}, {"", ".py", ".socket", ".service"}
    assert installed_files(pg1) == installed_files(pg2) == resident

    section = Cluster.model_validate(cluster._cluster_section)
    proxy = PrintedProxy(lab, haproxy_section("main", section, {"pg1": Check(PORT)}) + "\n")
    with session_kept(cluster, proxy) as check:
        # A later release has another program.
        old_pid = pg1.show("MainPID", SERVICE)
        pg1.run(["sh", "-c", "echo >>/usr/local/libexec/failoverd-health.py"])
        cluster.repeat_setup(*BALANCER)
        check()
        assert pg1.show("MainPID", SERVICE) not in (old_pid, "0")

        pg1.run(["rm", "/usr/bin/python3"])
        pg1.systemctl("restart", SERVICE)
        assert [status_of(proxy, pg1, path) for path in ("/primary", "/replica")] == [200, 503]
        check()

        cluster.repeat_setup(*BALANCER)
        assert (installed_files(pg1), installed_files(pg2)) == (per_request, resident)
        assert f"{pg1.address}:5432 check port 8008 inter 1s" in cluster.setup_output
        assert f"{pg2.address}:5432 check port 8008\n" in cluster.setup_output

    monitor.failoverd("setup", "--undo", "--yes", timeout_s=300)
    for server in cluster.servers:
        assert installed_files(server) == set()
        assert server.run(["id", ACCOUNT], check=False).returncode != 0
        assert "failoverd-health" not in server.systemctl("list-units", "--failed")

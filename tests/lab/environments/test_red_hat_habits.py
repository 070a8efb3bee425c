"""Health checks on hosts like those of RHEL 8: with Python 3.6, and set up under a strict umask."""

import re

import pytest

from tests.lab.harness.clients.health_checks import PORT, status_of
from tests.lab.harness.clusters.booted import RECOVERY_S
from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.harness.hosts.powered import PgdgServer
from tests.support.old_python import needs_python_3_6, python_3_6

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.timeout(600)]

BALANCER = ("--health-port", str(PORT))


@needs_python_3_6
def test_responder_under_platform_python_follows_a_failover(lab):
    cluster = InstalledCluster(lab, 1, PgdgServer)
    cluster.create_cluster()
    monitor, (pg1, pg2), python = cluster.monitor, cluster.servers, python_3_6()
    for server in cluster.servers:
        server.run(["rm", "/usr/bin/python3"])
        server.run(["chmod", "o+x", *map(str, python.parents)])
        server.run(["ln", "-s", str(python), "/usr/libexec/platform-python"])
    cluster.run_setup(*BALANCER)
    cluster.start_clients()
    cluster.wait_until_protected()

    def passing(path):
        return [server for server in cluster.servers if status_of(monitor, server, path) == 200]

    assert (passing("/primary"), passing("/replica?lag=1GB")) == ([pg1], [pg2])
    cluster.kill_postmasters(pg1)
    cluster.wait_until(
        lambda: passing("/primary") == [pg2], RECOVERY_S, "only pg2 passes as the primary"
    )
    cluster.wait_until(lambda: passing("/replica") == [pg1], RECOVERY_S, "pg1 passes as a standby")
    for server in cluster.servers:
        pid = server.show("MainPID", "failoverd-health.service")
        assert server.run(["readlink", f"/proc/{pid}/exe"]).stdout == f"{python}\n"
        assert server.show("NRestarts", "failoverd-health.service") == "0"


def test_setup_names_a_drop_in_directory_that_only_root_can_enter(lab):
    cluster = InstalledCluster(lab, 1, PgdgServer)
    cluster.create_cluster()
    monitor, pg1 = cluster.monitor, cluster.servers[0]
    directory = f"/etc/systemd/system/{pg1.service.removesuffix('.service')}.service.d"

    def follow_advice():
        with pytest.raises(AssertionError, match="so it changed nothing"):
            cluster.repeat_setup(*BALANCER)
        for command in re.findall(r"(?m)To allow it: (.*)$", cluster.setup_output):
            pg1.run(["sh", "-c", command])
        cluster.repeat_setup(*BALANCER)
        cluster.wait_until(lambda: status_of(monitor, pg1, "/primary") == 200, 30, "pg1 passes")
        cluster.wait_until(
            lambda: monitor.failoverd("check", check=False).returncode == 0,
            RECOVERY_S,
            "all is well",
        )

    pg1.run(["install", "-d", "-m", "750", directory])
    cluster.prepare_login()
    follow_advice()

    # Now the server's owner can enter it, but the responder's user cannot.
    pg1.run(["install", "-d", "-m", "750", "-g", "postgres", directory])
    answer = pg1.run(["curl", "-s", f"http://{pg1.address}:{PORT}/primary"]).stdout
    assert "other users may not enter the directory" in answer
    follow_advice()

    pg1.run(["chgrp", "root", directory])
    follow_advice()

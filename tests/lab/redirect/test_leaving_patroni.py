"""The manual's procedure for replacing a real Patroni behind an HAProxy that is never touched."""

import re

import pytest
import yaml

from bench import patroni
from bench.patroni_cluster import PatroniCluster
from tests.lab.harness.clients.health_checks import PatroniStyleProxy, status_of
from tests.lab.harness.clusters.booted import RECOVERY_S
from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.harness.hosts.monitor import CLUSTER
from tests.support.written import block
from tests.systemd.machine import INTERPRETER

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.timeout(900)]

PATRONICTL = (
    f"LD_LIBRARY_PATH=/opt/python/lib PYTHONPATH=/opt/patroni {INTERPRETER}"
    " -c 'from patroni.ctl import ctl; ctl()'"
)
SLOTS = "select slot_name from pg_replication_slots"


class MovingCluster(PatroniCluster, InstalledCluster):
    """A cluster that begins under Patroni, and on which `failoverd setup` can be run."""


def manual(words, **instead):
    return block("migrate.md", words, __file__, **instead).strip()


def type_on(host, commands):
    """Run commands as root in a shell that continues after a failure, as a terminal does."""
    result = host.run(["sh", "-c", f"cd /root; {commands}"], check=False, timeout_s=300)
    return result.returncode, result.stdout + result.stderr


def succeed_on(host, commands):
    status, output = type_on(host, commands)
    assert status == 0, output


def set_up_beside_patroni(monitor, command):
    """Run `setup`, and assert that the only failed check is the one that the manual announces."""
    status, output = type_on(monitor, f"{command} --yes")
    assert (status, re.findall(r"^FAIL +\S+ (\w+)", output, re.MULTILINE)) == (
        1, ["failover_possible"],
    ), output  # fmt: skip
    assert "Setup is complete." in output
    assert "must run this line first" not in output
    return output


@pytest.mark.parametrize("synchronous", [False, True], ids=["asynchronous", "synchronous_mode"])
def test_haproxy_follows_a_crash_after_patroni_has_been_replaced(lab, synchronous):
    if not patroni.is_installed():
        pytest.skip("Patroni cannot be installed here")
    cluster = MovingCluster.build(lab, synchronous=synchronous)
    monitor, (pg1, pg2), proxy = cluster.monitor, cluster.servers, PatroniStyleProxy(lab)

    def wait_for_pools(primary, *replicas):
        expected = {"primary": {primary}, "replicas": set(replicas)}
        cluster.wait_until(
            lambda: proxy.pools() == expected, RECOVERY_S, f"HAProxy's pools are {expected}"
        )

    wait_for_pools("pg1", "pg2")
    writer = lab.application_host("writer", "192.0.2.4")
    ledger = writer.start_ledger([proxy], rate=10, connect_timeout_s=2)

    # Step 1. Naming a host that a file also describes must make no difference.
    cluster.prepare_login()
    for server in cluster.servers:
        text = server.path("/etc/patroni.yaml").read_text()
        text = text.replace(f"listen: {server.address}:8008", "listen: 0.0.0.0:8008")
        monitor.run(["sh", "-c", f"cat >/root/{server.name}.yml"], input=text)
    output = set_up_beside_patroni(monitor, f"{manual('--from')} pg1")
    assert output.count("Inspecting") == 2
    assert "postgres.service" in output

    # Steps 2 and 3.
    file = monitor.etc / "config.yaml"
    document = yaml.safe_load(file.read_text())
    section = document["clusters"][CLUSTER]
    section |= yaml.safe_load(manual("service:")) | {"rejoin_delay": "1s"}
    file.write_text(yaml.safe_dump(document))
    succeed_on(pg1, manual("pause", patronictl=PATRONICTL))
    assert "shutdown-sessions" in set_up_beside_patroni(monitor, manual("--from"))
    assert type_on(pg1, "systemctl is-enabled failoverd-health.socket")[1] == "disabled\n"

    # Step 4.
    cluster.wait_until(
        lambda: pg2.sql(SLOTS), RECOVERY_S, "Patroni has created a slot on the standby"
    )
    paths = {"/usr/pgsql-15/bin": pg1.bin_dir, "/var/lib/pgsql/15/data": pg1.data_dir}
    for server in (pg2, pg1):
        succeed_on(server, manual("disable --now patroni", **paths))
        succeed_on(server, manual("pg_drop_replication_slot"))
        path = "/primary" if server is pg1 else "/replica"
        cluster.wait_until(
            lambda s=server, p=path: status_of(proxy, s, p) == 200,
            RECOVERY_S,
            "the responder answers",
        )
        wait_for_pools("pg1", "pg2")
    assert (pg1.sql(SLOTS), pg2.sql(SLOTS)) == ("pg2", "")
    assert "0.0.0.0:8008" in type_on(pg1, "ss -Hltn")[1]

    # Step 5.
    status, output = type_on(monitor, f"{manual('--from')} --yes")
    (lab.directory / "last-setup.txt").write_text(output)
    assert (status, "remove `mode: observe`" in output) == (0, True), output
    assert (cluster.status()["synchronous"]["mode"], cluster.has_keeper) == ("managed", True)
    InstalledCluster.wait_until_protected(cluster)
    status, output = type_on(monitor, "failoverd check")
    assert status == 0, output
    assert "start_gate" not in output
    cluster.wait_until_protected()
    assert cluster.promotions() == []

    # Patroni's last synchronous_standby_names is still in postgresql.conf.
    pg2.systemctl("stop", pg2.service)
    cluster.wait_for_writes(30)
    pg2.systemctl("start", pg2.service)
    InstalledCluster.wait_until_protected(cluster)
    wait_for_pools("pg1", "pg2")

    timeline = cluster.status()["timeline"]
    cluster.kill_postmasters(pg1)
    cluster.wait_until(
        lambda: ledger.commits[-1].timeline > timeline, RECOVERY_S, "the client writes again"
    )
    wait_for_pools("pg2", "pg1")
    assert ledger.check(pg2, enough=50).lost == ()
    cluster.assert_never_two_primaries()

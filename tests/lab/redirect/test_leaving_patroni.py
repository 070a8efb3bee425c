"""The manual's procedure for replacing a real Patroni behind an HAProxy that is never touched."""

from __future__ import annotations

import pytest
import yaml

from bench import patroni
from bench.patroni_site import PatroniSite
from tests.lab.harness.booted_cluster import FailoverdSite
from tests.lab.harness.cluster import would_work
from tests.lab.harness.health_checks import PatroniStyleProxy
from tests.lab.harness.ledger import ApplicationHost
from tests.lab.harness.monitor import CLUSTER
from tests.support.written import block
from tests.systemd.machine import INTERPRETER

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.timeout(900)]

PATRONICTL = (
    f"LD_LIBRARY_PATH=/opt/python/lib PYTHONPATH=/opt/patroni {INTERPRETER}"
    " -c 'from patroni.ctl import ctl; ctl()' -c /etc/patroni.yaml"
)


class MovingSite(PatroniSite, FailoverdSite):
    """A cluster that begins under Patroni, and on which `failoverd setup` can be run."""


def test_haproxy_follows_a_crash_after_patroni_has_been_replaced(lab):
    if not patroni.is_installed():
        pytest.skip("Patroni cannot be installed here")
    site = MovingSite.build(lab)
    monitor, (pg1, pg2), proxy = site.monitor, site.servers, PatroniStyleProxy(lab)

    def wait_for_pools(primary, *replicas):
        expected = {"primary": {primary}, "replicas": set(replicas)}
        site.wait(lambda: proxy.pools() == expected, f"HAProxy's pools are {expected}")

    def failoverd(*words):
        result = monitor.failoverd(*words, check=False, timeout_s=300)
        assert result.returncode == 0, result.stdout + result.stderr

    wait_for_pools("pg1", "pg2")
    writer = lab.connected(ApplicationHost("writer", "192.0.2.4", lab.directory / "writer"))
    ledger = writer.start_ledger([proxy], rate=20, connect_timeout_s=2)

    for server in site.servers:
        text = server.path("/etc/patroni.yaml").read_text()
        monitor.path(f"/root/{server.name}.yml").write_text(text)
    site.run_setup("--from", "/root/pg1.yml", "--from", "/root/pg2.yml", lists_hosts=False)
    site.reconfigure({"postgres": {"service": pg1.service}})
    pg1.run(["sh", "-c", f"{PATRONICTL} pause --wait"], timeout_s=120)
    failoverd("setup", "--health-port", "8008", "--yes")
    names = {"postgresql@15-main": pg1.service, "/usr/lib/postgresql/15/bin": pg1.bin_dir}
    for server in (pg2, pg1):
        commands = block("load-balancers.md", "disable --now patroni", __file__, **names)
        server.run(["sh", "-ec", commands], timeout_s=120)
        wait_for_pools("pg1", "pg2")
    file = monitor.etc / "config.yaml"
    document = yaml.safe_load(file.read_text())
    assert document["clusters"][CLUSTER].pop("failover") == {"mode": "observe"}
    file.write_text(yaml.safe_dump(document))
    failoverd("reload")
    site.wait(lambda: would_work(lab), "a failover would work")
    failoverd("check")

    timeline = site.status()["timeline"]
    site.kill_postmasters(pg1)
    site.wait(lambda: ledger.acknowledgements()[-1].timeline > timeline, "the client writes again")
    site.wait(lambda: proxy.pools()["primary"] == {"pg2"}, "HAProxy sends writes only to pg2")
    site.assert_never_two_primaries()

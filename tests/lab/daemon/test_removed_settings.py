"""A removed setting refuses the reload, or degrades the verdict, until the printed commands ran."""

import pytest
import yaml

from tests.lab.harness.clusters.logical_consumers import start_publishers
from tests.lab.harness.clusters.redirected import all_lead_to
from tests.lab.harness.clusters.several_daemons import several
from tests.lab.harness.clusters.with_rejoin import planned
from tests.lab.harness.hosts.majors import host_of
from tests.lab.harness.hosts.monitor import CLUSTER, merged
from tests.lab.harness.hosts.server import DATABASE, PORT
from tests.lab.harness.lab import MONITOR_ADDRESS
from tests.lab.harness.operators.removed_settings import (
    drop_keys,
    has_leftover,
    paste,
    refused_steps,
    reported_fixes,
    wait_until_well,
    write_key,
    write_unmanaged,
)
from tests.lab.harness.services import balancer, name_server, pooler

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.timeout(400)]

NAMES, SLOTS = "show synchronous_standby_names", "show synchronized_standby_slots"
STRICT = {"synchronous": "strict"}
VIRTUAL_IP = "192.0.2.100"
RIGHTS = "Defaults !use_pty\npostgres ALL=(root) NOPASSWD: /usr/sbin/ip addr *, /usr/bin/arping *\n"


def restart(lab):
    lab.monitor.daemons[-1].stop()
    lab.monitor.start_daemon()


def test_standby_that_was_down_is_reported_when_it_returns_with_the_setting(lab):
    cluster = planned(lab, trio=True, rate=20, synchronous="strict")
    monitor, (pg1, _, pg3) = lab.monitor, lab.servers
    cluster.wait_until(
        lambda: all(server.sql(NAMES) for server in lab.servers), 30, "all have the setting"
    )
    pg3.pg_ctl_stop()
    cluster.wait_until(lambda: "pg3" not in pg1.sql(NAMES), 30, "pg3 is left out")
    write_unmanaged(monitor)
    paste(refused_steps(monitor), monitor, lab.servers)
    assert (pg1.sql(NAMES), cluster.status()["paused_by"]) == ("", None)

    pg3.start()
    (fix,) = reported_fixes(monitor)
    paste([fix], monitor, [pg3])
    wait_until_well(monitor)


def test_logical_slots_stop_waiting_for_the_standby(lab):
    pg1, _ = servers = start_publishers(lab, host_of(18, programs_only=True))
    pg1.sql("select pg_create_logical_replication_slot('feed', 'test_decoding', failover => true)")
    cluster, monitor = planned(lab, servers=servers, rate=20), lab.monitor
    pg1.wait_for_sql(SLOTS, "pg2")
    complete = write_key(monitor, "logical_slots", "report")
    paste(refused_steps(monitor), monitor, servers)
    assert pg1.sql(SLOTS) == ""

    (monitor.etc / "config.yaml").write_text(complete)
    monitor.failoverd("reload")
    pg1.wait_for_sql(SLOTS, "pg2")
    write_key(monitor, "logical_slots", "report")
    restart(lab)
    paste(reported_fixes(monitor), monitor, servers)
    cluster.wait_until(
        lambda: "removed_settings" not in monitor.failoverd("check").stdout, 30, "it is undone"
    )
    assert pg1.sql(SLOTS) == ""


def test_health_checks_answer_until_the_operator_releases_them(lab):
    checks = {"listen": MONITOR_ADDRESS, "ports": {"pg1": 8001, "pg2": 8002}}
    cluster, monitor = planned(lab, rate=20, health_checks=checks), lab.monitor

    def passes():
        curl = ["curl", "-sf", "-m", "2", "--noproxy", "*", f"{MONITOR_ADDRESS}:8001/primary"]
        return lab.app.run(curl, check=False).returncode == 0

    complete = drop_keys(monitor, "health_checks")
    refused_steps(monitor)
    assert passes()
    restart(lab)
    fixes = reported_fixes(monitor)
    cluster.wait_until(passes, 10, "the check is still answered")
    paste(fixes, monitor, ())
    assert not passes()
    wait_until_well(monitor)

    (monitor.etc / "config.yaml").write_text(complete)
    monitor.failoverd("reload")
    cluster.wait_until(passes, 10, "the check is answered again")
    drop_keys(monitor, "health_checks")
    paste(refused_steps(monitor), monitor, ())
    assert not passes()


def test_routes_stay_until_the_printed_commands_remove_them(lab):
    monitor, (pg1, _) = lab.monitor, lab.pair(synchronous=False)
    for server in lab.servers:
        server.run(["sh", "-c", "umask 337; cat >/etc/sudoers.d/failoverd"], input=RIGHTS)
    proxy, bouncer = balancer.Balancer(lab), pooler.Pooler(lab)
    proxy.start()
    bouncer.start()
    name_server.NameServer(lab)
    monitor.private_file("tsig", f"{name_server.SECRET}\n")
    virtual_ip = {"virtual_ip": {"address": f"{VIRTUAL_IP}/24", "interface": "eth0"}}
    targets = [balancer.target(), pooler.target(lab), name_server.TARGET, virtual_ip]
    cluster = planned(lab, servers=lab.servers, rate=20, redirect=targets)

    def answers(address):
        ready = [f"{pg1.bin_dir}/pg_isready", "-h", address, "-p", str(PORT), "-t", "2"]
        return lab.app.run(ready, check=False).returncode == 0

    def routes():
        dig = ["dig", "+short", f"@{name_server.ADDRESS}", "primary.db.test"]
        return {
            "haproxy": answers(balancer.ADDRESS),
            "pgbouncer": f"{DATABASE}|{pg1.address}|" in bouncer.console("SHOW DATABASES"),
            "dns": bool(lab.app.run(dig).stdout),
            "virtual_ip": answers(VIRTUAL_IP),
        }

    def undo(lines):
        assert name_server.SECRET not in "".join(lines)
        paste(lines, monitor, [*lab.servers, bouncer], {"PGPASSWORD": pooler.ADMIN_PASSWORD})
        assert routes() == dict.fromkeys(routes_in_use, False)
        wait_until_well(monitor)

    cluster.wait_until(lambda: all_lead_to(lab, "pg1"), 30, "every target points at pg1")
    routes_in_use = routes()
    assert all(routes_in_use.values()), routes_in_use
    complete = drop_keys(monitor, "redirect")
    undo(refused_steps(monitor))

    (monitor.etc / "config.yaml").write_text(complete)
    monitor.failoverd("reload")
    cluster.wait_until(lambda: all_lead_to(lab, "pg1"), 30, "every target points at pg1 again")
    assert not has_leftover(monitor)
    drop_keys(monitor, "redirect")
    restart(lab)
    fixes = reported_fixes(monitor)
    assert routes() == routes_in_use
    undo(fixes)


def test_daemon_that_takes_over_without_the_leaders_setting_reports_it(lab):
    cluster = several(lab)
    leader = cluster.leader()
    file = leader.etc / "config.yaml"
    changed = merged(yaml.safe_load(file.read_text()), {"clusters": {CLUSTER: STRICT}})
    file.write_text(yaml.safe_dump(changed))
    leader.failoverd("reload")
    cluster.pg2.wait_for_sql(NAMES, 'ANY 1 ("pg1")')
    cluster.daemon_of(leader).stop()

    successor = cluster.leader(cluster.others(leader))
    fixes = reported_fixes(successor)
    assert cluster.pg2.sql(NAMES) == 'ANY 1 ("pg1")'
    paste(fixes, successor, cluster.servers)
    wait_until_well(successor)

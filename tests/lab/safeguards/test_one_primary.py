"""No sequence of ordinary events leaves two primaries, or a switch that only seems armed."""

import time

import pytest

from tests.lab.harness.clusters.booted import RECOVERY_S
from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.harness.operators.safeguards import (
    assert_one_primary_for,
    is_armed,
    kill_watcher,
    override_gate,
    primary_unharmed,
    refuse_ssh,
    request_restart,
    watcher_unit,
    watchers,
)

pytestmark = [pytest.mark.lab, pytest.mark.systemd, pytest.mark.campaign, pytest.mark.timeout(500)]

HEALTH_PORT = 8008
# The function names its table without a schema, so it fails under `search_path = pg_catalog`.
DDL_AUDIT = """
create table ddl_log (tag text);
grant insert on ddl_log to public;
create function log_ddl() returns event_trigger language plpgsql
  as $$ begin insert into ddl_log values (tg_tag); end $$;
create event trigger log_ddl on ddl_command_end execute function log_ddl();
"""


def passes_primary_check(cluster, server) -> bool:
    curl = ["curl", "-s", "-m", "8", "-o", "/dev/null", "-w", "%{http_code}"]
    url = f"{server.address}:{HEALTH_PORT}/primary"
    return cluster.monitor.run([*curl, url], check=False).stdout == "200"


def test_killed_watcher_is_restarted_and_still_fences(lab):
    cluster = InstalledCluster.build(lab)
    primary = cluster.primary
    killed = {process.pid for process in watchers(primary)}
    with primary_unharmed(cluster, then_s=10):
        kill_watcher(primary)
        cluster.wait_until(
            lambda: {p.pid for p in watchers(primary)} - killed, 5, "a new watcher runs"
        )
    cluster.wait_until_protected()
    cluster.isolate(primary)
    cluster.wait_until_recovered(30)
    assert_one_primary_for(cluster, 5)


def test_partition_after_the_watcher_was_killed_without_ssh_leaves_one_primary(lab):
    cluster = InstalledCluster.build(lab)
    primary = cluster.primary
    with primary_unharmed(cluster, then_s=20):
        # An operator locks the host by stopping sshd and ending all login sessions.
        primary.systemctl("stop", "ssh")
        kill_watcher(primary)
        primary.run(["loginctl", "kill-user", "--signal=KILL", "postgres"], check=False)
    cluster.isolate(primary)
    assert_one_primary_for(cluster, 35)


def test_switch_is_not_reported_armed_while_its_watcher_is_stopped(lab):
    cluster = InstalledCluster.build(lab)
    primary = cluster.primary
    with primary_unharmed(cluster, then_s=20):
        refuse_ssh(cluster, primary)  # The daemon cannot start another watcher.
        primary.systemctl("stop", watcher_unit(primary))
    assert (watchers(primary), is_armed(cluster)) == ([], False)
    cluster.isolate(primary)
    assert_one_primary_for(cluster, 35)


def test_partition_after_an_override_leaves_one_primary_despite_an_event_trigger(lab):
    cluster = InstalledCluster.build(lab)
    primary = cluster.primary
    primary.sql(DDL_AUDIT)
    cluster.power_off(cluster.monitor)
    request_restart(cluster, primary)
    override = override_gate(primary)
    assert override.returncode == 0, override.stdout + override.stderr
    cluster.wait_until_recovered(30)

    cluster.isolate(primary)
    cluster.power_on(cluster.monitor)
    assert_one_primary_for(cluster, 45)


def test_standby_promoted_by_hand_never_passes_the_primary_check(lab):
    cluster = InstalledCluster.build(lab, setup_options=["--health-port", str(HEALTH_PORT)])
    primary, (standby,) = cluster.primary, cluster.standbys
    cluster.wait_until(lambda: passes_primary_check(cluster, primary), 15, "the primary passes")
    lab.allow_two_primaries("the standby is promoted by hand")
    standby.sql("select pg_promote()")
    deadline = time.monotonic() + 20
    while time.monotonic() < deadline:
        assert [s.name for s in cluster.servers if passes_primary_check(cluster, s)] == [
            primary.name
        ]
        time.sleep(0.5)

    assert standby.postmaster is None


def test_primary_that_was_replaced_during_a_pause_stays_down_when_its_successor_is_isolated(lab):
    cluster = InstalledCluster.build(lab)
    old, (new,) = cluster.primary, cluster.standbys
    cluster.monitor.failoverd("pause")
    cluster.power_off(old)
    new.sql("select pg_promote()")
    cluster.wait_until(
        lambda: "was promoted" in cluster.monitor.failoverd_output("status"),
        RECOVERY_S,
        "status says so",
    )
    cluster.power_on(old)
    cluster.wait_until(
        lambda: cluster.status()["diagnosis"] == "crashed",
        RECOVERY_S,
        "the gate holds the old primary",
    )
    cluster.isolate(new)
    time.sleep(15)
    assert old.postmaster is None
    cluster.assert_never_two_primaries()

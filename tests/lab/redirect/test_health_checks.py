"""Load balancers that were configured for Patroni, on hosts that really boot."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from failoverd.setup.health.health_responder import ACCOUNT, MAX_CONNECTIONS_PER_SOURCE
from tests.lab.harness.clients.health_checks import (
    DAEMON_PORTS,
    PatroniStyleProxy,
    send_checks,
    status_of,
)
from tests.lab.harness.clusters.booted import RECOVERY_S
from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.harness.hosts.powered import DebianServer, PgdgServer
from tests.lab.harness.lab import MONITOR_ADDRESS
from tests.support.written import block

pytestmark = [pytest.mark.lab, pytest.mark.timeout(900)]

SETUP = block("load-balancers.md", "--applications", __file__).strip()
NO_WAITING = {"failover": {"cooldown": "0s"}, "rejoin_delay": "1s"}


def pretend_old_systemd(host):
    """Report the systemd of CentOS 7, so that each request to this host starts a service."""
    old = '#!/bin/sh\n[ "$1" != --version ] || exec echo systemd 219\nexec /usr/bin/systemctl "$@"'
    host.run(["install", "-D", "-m", "755", "/dev/stdin", "/usr/local/bin/systemctl"], input=old)


def install_responder(cluster):
    result = cluster.monitor.run(["sh", "-c", f"{SETUP} --yes"], check=False, timeout_s=300)
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout


@pytest.mark.campaign
def test_responder_answers_without_the_daemon_and_is_removed_by_undo(lab):
    cluster = InstalledCluster(lab, 1, DebianServer)
    cluster.create_cluster()
    cluster.run_setup("--health-port", "8008")
    monitor, (pg1, pg2) = cluster.monitor, cluster.servers
    assert "Everything is already set up." in install_responder(cluster)
    assert {monitor.fetch(path)[0] for path in ("/master", "/leader", "/sync")} == {404}
    monitor.systemctl("stop", "failoverd")
    paths = ("/primary", "/replica?lag=5s", "/async")
    assert [status_of(monitor, pg1, path) for path in paths] == [200, 503, 503]
    assert [status_of(monitor, pg2, path) for path in paths] == [503, 200, 200]

    # It listens only on the node's address, and has no privileges.
    listeners = pg1.run(["ss", "-Hltn", "sport = 8008"]).stdout.splitlines()
    assert [line.split()[3] for line in listeners] == [f"{pg1.address}:8008"]
    pid = pg1.show("MainPID", "failoverd-health.service")
    process = pg1.run(["cat", f"/proc/{pid}/status"]).stdout
    assert "Name:\tpython3" in process
    assert f"Uid:\t{pg1.run(['id', '-u', ACCOUNT]).stdout.strip()}\t" in process
    assert "CapBnd:\t0000000000000000" in process
    role = f"select rolsuper or rolreplication from pg_roles where rolname = '{ACCOUNT}'"
    assert pg1.sql(role) == "f"
    assert pg1.sql(f"select has_table_privilege('{ACCOUNT}', 'ledger', 'select, insert')") == "f"
    cluster.wait_until(
        lambda: pg1.run(["pgrep", "-u", ACCOUNT]).stdout.split() == [pid],
        RECOVERY_S,
        "no script runs",
    )

    # The server refuses the responder's connection, as it does when all slots are in use.
    pg1.sql(f"alter role {ACCOUNT} connection limit 0")
    pg2.wait_for_sql(f"select rolconnlimit from pg_roles where rolname = '{ACCOUNT}'", "0")
    for server in cluster.servers:
        server.run(["rm", "/run/failoverd-health/role"])
        server.systemctl("stop", "failoverd-health.service")
    assert [status_of(monitor, pg1, path) for path in ("/primary", "/replica")] == [200, 503]
    assert [status_of(monitor, pg2, path) for path in ("/primary", "/replica")] == [503, 200]

    monitor.systemctl("start", "failoverd")
    undone = monitor.failoverd("setup", "--undo", "--yes", timeout_s=300)
    assert "kept" not in undone.stdout
    assert status_of(monitor, pg1, "/primary") == 0
    assert pg1.run(["id", ACCOUNT], check=False).returncode != 0
    assert (
        pg1.run(["find", "/etc", "/usr/local/libexec", "-name", "failoverd-health*"]).stdout == ""
    )
    assert pg1.sql(f"select count(*) from pg_roles where rolname = '{ACCOUNT}'") == "0"


@pytest.mark.campaign
def test_answer_for_a_balancer_ends_in_a_passing_check_that_notices_a_lost_stream(lab):
    cluster = InstalledCluster(lab, 1, DebianServer)
    cluster.create_cluster()
    monitor, (pg1, pg2) = cluster.monitor, cluster.servers
    pg1.sql("revoke connect on database postgres from public")
    pretend_old_systemd(pg2)
    cluster.prepare_login()
    terminal = ["script", "-qefc", "failoverd setup pg1 pg2", "/dev/null"]
    done = monitor.run(terminal, input="4\ny\ny\n", check=False, timeout_s=300)
    (lab.directory / "setup.txt").write_text(done.stdout)
    assert (done.returncode, "on-marked-down shutdown-sessions" in done.stdout) == (0, True), done
    assert len([line for line in done.stdout.splitlines() if line[:4] != "    "]) <= 50, done.stdout

    streaming = "/replica?replication_state=streaming"
    assert [status_of(monitor, pg1, "/primary"), status_of(monitor, pg2, streaming)] == [200, 200]
    assert "Runtime" not in pg2.systemctl("cat", "failoverd-health@.service")
    assert pg2.run(["cat", "/run/failoverd-health/role"]).stdout.split()[1] == "replica"
    stalled = f"exec 3<>/dev/tcp/{pg2.address}/8008; printf GET >&3; cat <&3"
    pg1.run(["bash", "-c", stalled], timeout_s=30)

    cluster.reconfigure({"failover": {"mode": "manual"}})
    assert "remove `mode: manual`" in install_responder(cluster)

    pg1.sql("alter role replicator nologin")
    pg1.sql("select pg_terminate_backend(pid) from pg_stat_replication")
    cluster.wait_until(
        lambda: status_of(monitor, pg2, streaming) == 503, 45, "the check fails on pg2"
    )
    assert status_of(monitor, pg2, "/replica") == 200
    assert "kept" not in monitor.failoverd("setup", "--undo", "--yes", timeout_s=300).stdout


@pytest.mark.campaign
def test_locked_catalog_leaves_one_login_of_either_kind_of_responder(lab):
    cluster = InstalledCluster(lab, 1, DebianServer)
    cluster.create_cluster()
    monitor, (pg1, pg2) = cluster.monitor, cluster.servers
    pretend_old_systemd(pg2)
    cluster.run_setup("--health-port", "8008")
    monitor.systemctl("stop", "failoverd")
    waiting = ["pgrep", "-f", f"^postgres: .*{ACCOUNT} .* waiting"]

    def statuses():
        return [status_of(monitor, host, "/health") for host in (pg1, pg2)]

    with ThreadPoolExecutor() as pool:
        lock = "set lock_timeout = 0; begin; lock pg_class; select pg_switch_wal(), pg_sleep(600)"
        holder = pool.submit(pg1.run, ["su", "postgres", "-c", f"psql -c '{lock}'"],
                             check=False, timeout_s=600)  # fmt: skip
        try:
            cluster.wait_until(lambda: statuses() == [503, 503], 60, "both checks fail")
            assert [statuses() for _ in range(5)] == [[503, 503]] * 5
            assert [len(host.run(waiting).stdout.split()) for host in (pg1, pg2)] == [1, 1]
        finally:
            backend = pg1.run(["pgrep", "-f", r"^postgres: .*postgres \[local\] SELECT"]).stdout
            pg1.run(["kill", "-INT", *backend.split()])
        holder.result()
    cluster.wait_until(lambda: statuses() == [200, 200], 5, "both checks pass")


@pytest.mark.campaign
def test_flood_leaves_other_balancers_and_postgresql_unaffected(lab):
    cluster = InstalledCluster(lab, 1, PgdgServer)
    cluster.create_cluster()
    cluster.run_setup("--health-port", "8008")
    pg1, pg2 = cluster.servers
    sessions = f"select count(*) from pg_stat_activity where usename = '{ACCOUNT}'"
    assert status_of(cluster.monitor, pg1, "/primary") == 200
    # A repeated request is always answered. Distinct ones each need the script, which is rationed.
    for path, expected in (("/primary", {200}), ("/primary?n={}", {0, 200})):
        with ThreadPoolExecutor() as pool:
            flood = pool.submit(send_checks, pg2, pg1.address, path, count=8000, threads=100)
            statuses, most_sessions = [], 0
            while not flood.done():
                checks = ("/primary", f"/health?n={len(statuses)}")
                statuses += [status_of(cluster.monitor, pg1, check) for check in checks]
                most_sessions = max(most_sessions, int(pg1.sql(sessions)))
        assert {status for status, _ in flood.result()} == expected
        assert set(statuses) == {200}
        assert most_sessions <= 2 * MAX_CONNECTIONS_PER_SOURCE
    cluster.wait_until(
        lambda: status_of(pg2, pg1, "/primary") == 200,
        RECOVERY_S,
        "the flood's source is served again",
    )
    assert "failoverd-health" not in pg1.systemctl("list-units", "--failed")

    # A client that never finishes its request is disconnected.
    slow = f"exec 3<>/dev/tcp/{pg1.address}/8008; printf GET >&3; cat <&3"
    pg2.run(["bash", "-c", slow], timeout_s=30)

    # A primary that was started without its unit has bypassed the start gate.
    cluster.monitor.systemctl("stop", "failoverd")
    pg1.systemctl("stop", pg1.service)
    pg1.run(
        [f"{pg1.bin_dir}/pg_ctl", "start", "-w", "-D", pg1.data_dir, "-l", "/dev/null"],
        user="postgres",
    )
    assert [status_of(pg2, pg1, path) for path in ("/health", "/primary")] == [200, 503]


@pytest.mark.campaign
@pytest.mark.parametrize("served_by", ["hosts", "daemon"])
def test_haproxy_follows_lag_a_switchover_a_crash_and_a_lost_host(lab, served_by):
    on_daemon = {"health_checks": {"listen": MONITOR_ADDRESS, "ports": DAEMON_PORTS}}
    cluster = InstalledCluster.build(
        lab, settings=NO_WAITING | (on_daemon if served_by == "daemon" else {})
    )
    if served_by == "hosts":
        install_responder(cluster)
    proxy, (pg1, pg2) = PatroniStyleProxy(lab, asks_daemon=served_by == "daemon"), cluster.servers

    def wait_for_pools(primary, *replicas):
        expected = {"primary": {primary.name}, "replicas": {node.name for node in replicas}}
        cluster.wait_until(
            lambda: proxy.pools() == expected, RECOVERY_S, f"HAProxy's pools are {expected}"
        )

    def wait_for_writes(timeline):
        cluster.wait_until(
            lambda: ledger.commits[-1].timeline == timeline,
            RECOVERY_S,
            f"HAProxy's client writes on timeline {timeline}",
        )

    wait_for_pools(pg1, pg2)
    writer = lab.application_host("writer", "192.0.2.4")
    ledger = writer.start_ledger([proxy], rate=100, writers=4, connect_timeout_s=2)

    pg2.sql("select pg_wal_replay_pause()")
    pg1.sql("select pg_logical_emit_message(true, 'load', repeat('x', 20000000)::bytea)")
    wait_for_pools(pg1)
    pg2.sql("select pg_wal_replay_resume()")
    wait_for_pools(pg1, pg2)

    cluster.wait_until_protected()
    cluster.monitor.failoverd("switchover", "--yes", timeout_s=120)
    wait_for_writes(2)
    wait_for_pools(pg2, pg1)

    cluster.wait_until_protected()
    cluster.kill_postmasters(pg2)
    wait_for_writes(3)
    wait_for_pools(pg1, pg2)

    cluster.wait_until_protected()
    cluster.power_off(pg1)
    wait_for_writes(4)
    wait_for_pools(pg2)

    if served_by == "hosts":
        # The replaced primary boots while no daemon could fence it.
        cluster.monitor.systemctl("stop", "failoverd")
        cluster.power_on(pg1)
        cluster.wait_until(
            lambda: status_of(proxy, pg1, "/primary") == 503, RECOVERY_S, "pg1's responder answers"
        )
        checks = send_checks(proxy, pg1.address, "/primary", count=30, per_s=3)
        assert {status for status, _ in checks} == {503}
        assert proxy.pools() == {"primary": {"pg2"}, "replicas": set()}
        cluster.monitor.systemctl("start", "failoverd")
    else:
        cluster.power_on(pg1)
    wait_for_pools(pg2, pg1)
    assert ledger.check(pg2).timelines == (1, 2, 3, 4)
    cluster.assert_never_two_primaries()

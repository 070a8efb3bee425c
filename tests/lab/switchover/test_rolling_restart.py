"""`failoverd restart` on real hosts, while an application keeps committing."""

import shlex
import sys

import pytest

from failoverd.core.state.rolling_restart import PROGRAM_LEASE_S
from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.harness.clusters.redirected import Way, coming_by
from tests.lab.harness.clusters.with_rejoin import planned, wait_until_all_stream
from tests.lab.harness.hosts.powered import DebianServer, PgdgServer
from tests.lab.harness.hosts.server import APPLICATION_PASSWORD, APPLICATION_ROLE, HOME
from tests.lab.harness.lab import make_synchronous
from tests.lab.harness.operators.rolling_restart import (
    ROLLS_WITHIN_S,
    gaps,
    let_root_log_in,
    refusal,
    restart,
    restart_in_background,
    rolling,
    set_everywhere,
    signal_command,
    start_times,
    values,
)
from tests.lab.harness.services.pooler import ADDRESS, Pooler, target

pytestmark = [pytest.mark.lab, pytest.mark.timeout(600)]

FAILS_LATE = {"listen_addresses": "2001:db8::1"}
"""A setting with which a start fails, although a trial start finds no problem."""


def patient_ledger(cluster):
    """Replace the application by one that waits for a slow commit, so that only real gaps count."""
    cluster.ledger.stop()
    cluster.ledger = cluster.lab.app.start_ledger(
        cluster.lab.servers, rate=100, connect_timeout_s=20, write_timeout_s=60
    )
    cluster.ledger.wait_for(20)
    return cluster.ledger


def assert_protected(cluster):
    """Assert that the rolling restart has left nothing behind that prevents a failover."""
    wait_until_all_stream(cluster)
    cluster.wait_until(
        lambda: cluster.status()["coverage"]["crash"]["action"] == "failover",
        60,
        "it can fail over",
    )
    status = cluster.status()
    assert status["paused_by"] is None
    assert [name for name, node in status["nodes"].items() if node["maintenance"]] == []


@pytest.mark.campaign
def test_max_connections_is_raised_by_a_switchover_and_lowered_in_place(lab):
    cluster = planned(lab, synchronous="managed")
    pg1, pg2 = servers = lab.servers
    assert (
        "No node needs a restart to apply a changed setting"
        in restart(cluster, "--if-pending").stdout
    )

    ledger = patient_ledger(cluster)
    set_everywhere(servers, max_connections="150")
    output = restart(cluster, "--if-pending").stdout
    assert "1. Restart the standby pg2 (for max_connections).\n2. Switch over to pg2" in output
    assert "Restarted pg2 and pg1. pg2 is the primary." in output
    assert values(servers, "max_connections") == {"150"}
    ledger.wait_for(20)
    account = ledger.check(pg2, enough=40)
    assert (account.lost, account.timelines, gaps(ledger)) == ((), (1, 2), 1)

    ledger = patient_ledger(cluster)
    set_everywhere(servers, max_connections="80")
    output = restart(cluster).stdout
    assert "1. Restart the primary pg2 in place" in output
    assert values(servers, "max_connections") == {"80"}
    started = start_times(servers)
    assert started["pg2"] < started["pg1"]
    ledger.wait_for(20)
    in_place = ledger.check(pg2, enough=40)
    assert (in_place.lost, in_place.timelines, gaps(ledger)) == ((), (2,), 1)
    sys.stdout.write(f"gaps: {account.outage_ms:.0f} ms, in place {in_place.outage_ms:.0f} ms\n")

    assert_protected(cluster)
    cluster.wait_until(
        lambda: cluster.status()["dead_man"]["armed"], 60, "the dead-man switch is armed again"
    )
    pg2.wait_for_sql("show synchronous_standby_names", 'ANY 1 ("pg1")')
    assert cluster.failovers_begun() == 1
    assert pg1.in_recovery


@pytest.mark.campaign
def test_restart_that_would_do_harm_is_refused_before_anything_stops(lab):
    cluster = planned(lab, rate=5)
    pg1, pg2 = servers = lab.servers
    assert "there is no node 'pg9'" in refusal(cluster, "pg9")

    make_synchronous(pg1, "pg2")
    cluster.wait_until(
        lambda: cluster.status()["nodes"]["pg2"]["sync_state"] == "sync", 30, "it is seen"
    )
    assert "commits on pg1 wait for pg2" in refusal(cluster)
    make_synchronous(pg1, "")
    pg2.sql("alter system set synchronous_standby_names = 'pg1'; select pg_reload_conf()")
    cluster.wait_until(
        lambda: cluster.status()["nodes"]["pg2"]["sync_state"] == "async", 30, "it is seen"
    )
    assert "commits on pg2 would hang while pg1 is down" in refusal(cluster, "pg1")
    pg2.sql("alter system reset synchronous_standby_names; select pg_reload_conf()")

    pg2.configure({"max_connections": "150"})
    assert "max_connections would be 100 on pg1 but 150 on its primary pg2" in refusal(cluster)
    set_everywhere(servers, max_connections="150", max_wal_senders="8")
    assert "one for those that you lower" in refusal(cluster)
    set_everywhere(servers, max_connections="100", max_wal_senders="10")

    rules = (pg2.data / "pg_hba.conf").read_text()
    (pg2.data / "pg_hba.conf").write_text(f"{rules}host all\n")
    assert "pg2 cannot be restarted: pg_hba.conf has an error in line" in refusal(cluster)
    (pg2.data / "pg_hba.conf").write_text(rules)
    pg2.configure({"shared_preload_libraries": "no_such_library"})
    assert "pg2 cannot be restarted: it would not start again" in refusal(cluster)
    pg2.configure({"shared_preload_libraries": ""})
    pg1.configure({"shared_bufers": "1GB"})
    assert 'unrecognized configuration parameter "shared_bufers"' in refusal(cluster)


@pytest.mark.campaign
def test_standby_that_does_not_start_stops_the_restart_which_then_resumes(lab):
    cluster = planned(lab, trio=True, rate=20)
    pg1, pg2, pg3 = servers = lab.servers
    make_synchronous(pg1, "ANY 1 (pg2, pg3)")
    ledger = patient_ledger(cluster)
    before = start_times(servers)
    addresses = pg3.sql("show listen_addresses")
    pg3.configure(FAILS_LATE)
    failed = restart(cluster, check=False)
    assert failed.returncode == 1
    assert "stopped at pg3" in failed.stderr
    assert "could not create any TCP/IP sockets" in failed.stderr
    assert "To resume it: failoverd restart" in failed.stderr
    assert "The rolling restart stopped at pg3" in lab.monitor.failoverd("status").stdout
    restarted = start_times([pg1, pg2])
    assert (restarted["pg1"] == before["pg1"], restarted["pg2"] > before["pg2"]) == (True, True)
    assert (cluster.status()["coverage"]["crash"]["action"], gaps(ledger)) == ("failover", 0)

    pg3.configure({"listen_addresses": addresses})
    assert "Already restarted: pg2." in restart(cluster).stdout
    after = start_times(servers)
    assert (after["pg2"] == restarted["pg2"], after["pg1"] > after["pg3"]) == (True, True)
    assert_protected(cluster)
    primary = next(server for server in servers if not server.in_recovery)
    assert (ledger.check(primary, enough=40).lost, gaps(ledger)) == ((), 1)


@pytest.mark.campaign
def test_primary_that_does_not_start_in_place_is_replaced(lab):
    cluster = planned(lab)
    cluster.pg1.configure({"max_connections": "80", **FAILS_LATE})
    failed = restart(cluster, "pg1", check=False)
    assert (failed.returncode, "TCP/IP sockets" in failed.stderr) == (1, True)
    cluster.wait_until_failed_over(60)
    cluster.assert_nothing_lost(cluster.pg2, enough=50)


@pytest.mark.campaign
def test_only_server_of_a_cluster_is_restarted_in_place(lab):
    pg1 = lab.database_host("pg1", "192.0.2.11")
    pg1.initdb_primary()
    monitor = lab.monitor
    monitor.write_config([pg1])
    monitor.start_daemon()
    monitor.wait_for_state("watching", 60)
    pg1.configure({"max_connections": "150"})
    monitor.failoverd("restart", "--if-pending", "--yes", timeout_s=ROLLS_WITHIN_S)
    assert (pg1.sql("show max_connections"), pg1.in_recovery) == ("150", False)


@pytest.mark.campaign
def test_clients_of_pgbouncer_see_no_error_while_the_primary_restarts_in_place(lab):
    poolers = []

    def prepare(lab):
        poolers.append(Pooler(lab))
        poolers[0].start()

    lab.monitor  # noqa: B018 - create the monitor first, because the hosts authorize its key
    way = Way("pooler", ADDRESS)
    cluster = coming_by(lab, way, [target(lab)], prepare=prepare, synchronous="managed")
    # The application's prepared statements would not survive a new server connection.
    cluster.ledger.stop()
    inserts = 'n=0; until test -e /tmp/end; do echo "insert into ledger values (-$((n += 1)));"'
    login = f"PGPASSWORD={shlex.quote(APPLICATION_PASSWORD)} psql -qX -v ON_ERROR_STOP=1"
    psql = f"{login} -h {ADDRESS} -U {APPLICATION_ROLE} postgres"
    client = lab.app.spawn(["sh", "-c", f"{inserts}; sleep 0.05; done | {psql}"])
    cluster.pg1.wait_for_sql("select count(*) > 0 from ledger where id < 0", "t")
    set_everywhere(lab.servers, max_connections="80")
    restart(cluster)
    assert values(lab.servers, "max_connections") == {"80"}
    lab.app.run(["touch", "/tmp/end"])
    assert (client.communicate(timeout=60)[0], client.returncode) == ("", 0)
    assert "no longer points at" not in cluster.daemon.log_text
    assert not poolers[0].paused


def run_program(cluster, program, *words):
    command = restart_in_background(cluster, "--run", program, *words, user="root")
    output, _ = command.communicate(timeout=ROLLS_WITHIN_S)
    return command.returncode, output


@pytest.mark.campaign
def test_program_runs_over_the_operators_login_and_resumes_after_a_failure(lab):
    cluster = planned(lab, rate=20)
    pg1, pg2 = servers = lab.servers
    program = (
        f'echo "$FAILOVERD_NODE as $(id -un)" | tee -a {HOME}/ran; test ! -e {HOME}/broken &&'
        f" echo 'max_connections = 150' >>{pg1.data_dir}/postgresql.conf # the password is hunter2"
    )
    status, output = run_program(cluster, program)
    assert (status, "refused: cannot log in to" in output, rolling(cluster)) == (1, True, {})

    let_root_log_in(cluster)
    before = start_times(servers)
    (pg2.home / "broken").touch()
    status, output = run_program(cluster, program)
    assert (status, "the --run command failed on pg2: exit status 1" in output) == (1, True), output
    assert (start_times(servers), (pg1.home / "ran").exists()) == (before, False)
    assert_protected(cluster)

    (pg2.home / "broken").unlink()
    ledger = patient_ledger(cluster)
    status, output = run_program(cluster, program)
    assert (status, "Resuming" in output, "  pg1: pg1 as root\n" in output) == (0, True, True), (
        output
    )
    assert (pg1.home / "ran").read_text() == "pg1 as root\n"
    # The program raised max_connections. Had the old primary started before that, its lower value
    # would have kept it from following the new primary.
    assert values(servers, "max_connections") == {"150"}
    assert (ledger.check(pg2, enough=40).lost, gaps(ledger)) == ((), 1)
    assert "hunter2" not in cluster.daemon.log_text + (lab.monitor.state / "audit.log").read_text()
    assert_protected(cluster)


@pytest.mark.campaign
@pytest.mark.parametrize(("signal", "node"), [("INT", "pg2"), ("KILL", "pg1")])
def test_command_that_dies_during_its_program_leaves_failover_on(lab, signal, node):
    cluster = planned(lab, rate=5)
    let_root_log_in(cluster)
    host = cluster.pg1 if node == "pg1" else cluster.pg2
    (host.home / "slow").touch()
    program = f"touch {HOME}/began; while test -e {HOME}/slow; do sleep 0.2; done"
    command = restart_in_background(cluster, "--run", program, user="root")
    cluster.wait_until((host.home / "began").exists, ROLLS_WITHIN_S, f"the program runs on {node}")
    assert f"Running the --run command on {node}" in lab.monitor.failoverd("status").stdout
    signal_command(cluster, command, signal)
    within_s = 20 if signal == "INT" else PROGRAM_LEASE_S + 30
    cluster.wait_until(
        lambda: rolling(cluster)["step"] == "stopped", within_s, "the rolling restart has stopped"
    )
    (host.home / "slow").unlink()
    command.communicate(timeout=60)
    assert_protected(cluster)
    status, output = run_program(cluster, program)
    assert (status, cluster.status()["primary"]) == (0, "pg2"), output
    assert cluster.failovers_begun() == 1


@pytest.mark.campaign
def test_long_running_program_survives_a_restart_of_the_daemon(lab):
    cluster = planned(lab, rate=5)
    let_root_log_in(cluster)
    program = f"touch {HOME}/began; sleep {PROGRAM_LEASE_S + 10:g}"
    command = restart_in_background(cluster, "pg2", "--run", program, user="root")
    cluster.wait_until((cluster.pg2.home / "began").exists, 60, "the program runs")
    cluster.daemon.kill()
    cluster.restart()
    output, _ = command.communicate(timeout=ROLLS_WITHIN_S)
    assert (command.returncode, "Restarted pg2. pg1 is the primary" in output) == (0, True), output


@pytest.mark.campaign
@pytest.mark.systemd
@pytest.mark.parametrize("kind", [DebianServer, PgdgServer], ids=["debian", "pgdg"])
def test_cluster_from_setup_restarts_behind_closed_start_gates(lab, kind):
    """The daemon has only the restricted key.

    The --run program restarts the unit, like an upgrade.
    """
    cluster = InstalledCluster.build(lab, kind=kind)
    first = cluster.primary
    program = f"systemctl restart {first.service} && echo upgraded"
    words = ("restart", "--yes")
    output = cluster.monitor.failoverd(*words, "--run", program, timeout_s=ROLLS_WITHIN_S).stdout
    assert ("pg1: upgraded" in output, "pg2: upgraded" in output) == (True, True)
    cluster.wait_until_protected()
    second = cluster.primary
    assert second is not first

    for server in cluster.servers:
        server.sql("alter system set max_connections = 80")
    cluster.monitor.failoverd(*words, "--if-pending", timeout_s=ROLLS_WITHIN_S)
    cluster.wait_until_protected()
    assert (cluster.primary, len(cluster.promotions())) == (second, 1)
    assert values(cluster.servers, "max_connections") == {"80"}
    assert {node["start_gate"] for node in cluster.status()["nodes"].values()} == {"closed"}
    for server in cluster.servers:
        assert server.run(["systemctl", "is-active", server.service]).stdout == "active\n"
    cluster.assert_never_two_primaries()
    assert cluster.lost_commits(cluster.ledger) == ()

"""The commands shown in the documentation work when pasted on real servers."""

import re

import pytest

from tests.lab.harness.clusters.quick import QuickCluster, would_work
from tests.lab.harness.clusters.with_rejoin import REPLICATION, planned, wait_until_all_stream
from tests.lab.harness.hosts.server import DATA_DIR, REPLICATION_PASSWORD, REPLICATION_ROLE
from tests.lab.harness.hosts.service_monitor import ServiceMonitor
from tests.lab.harness.machine import BIN_DIR
from tests.support.written import block

pytestmark = [pytest.mark.lab, pytest.mark.timeout(240)]


def paste(host, commands, *, user="root", **environment):
    """Run the commands and return their output, through a file that servers may keep open."""
    script = f"cd; (set -e\n{commands}) >typed.log 2>&1; status=$?; cat typed.log; exit $status"
    return host.run(["sh", "-c", script], user=user, timeout_s=120, env=environment).stdout


class InstalledMonitor(ServiceMonitor):
    """A monitor with the documented credential drop-in, started by the documented commands."""

    def _install(self):
        super()._install()
        lines = block("manual-setup.md", "LoadCredential=replication", __file__)
        (self._root / "etc/systemd/system/failoverd.service.d/override.conf").write_text(lines)

    def start_daemon(self, *_, **__):
        self.run(["install", "-d", "-o", "failoverd", "-g", "failoverd", "/var/lib/failoverd"])
        output = paste(self, block("manual-setup.md", "systemctl enable --now failoverd", __file__))
        assert "main" in output
        return super().start_daemon()


@pytest.mark.systemd
@pytest.mark.campaign
def test_documented_start_drill_and_log_search_commands_work(lab):
    monitor = lab.watched_from(InstalledMonitor)
    pg1, pg2 = lab.pair(synchronous=False)
    monitor.private_file("replication", REPLICATION_PASSWORD + "\n")
    monitor.write_config(lab.servers, replication=REPLICATION, rejoin_delay="0s")
    daemon = monitor.start_daemon()
    monitor.wait_until(lambda: would_work(lab), 15, "a failover would work")
    cluster = QuickCluster(lab, pg1, pg2, daemon, lab.app.start_ledger([pg1, pg2], rate=100))
    cluster.ledger.wait_for(50, 30)

    yes = {"failoverd drill": "failoverd drill --yes"}  # there is no terminal for the prompt
    output = paste(monitor, block("switchover.md", "failoverd drill", __file__, **yes))
    assert "pg1" in output.splitlines()[-1]
    wait_until_all_stream(cluster)
    paste(pg1, block("switchover.md", "kill -9", __file__))
    cluster.wait_until_failed_over()
    wait_until_all_stream(cluster)
    paste(monitor, block("switchover.md", "failoverd ack", __file__))
    assert "pg1 crashed, pg2 took over" in paste(monitor, "cat drill-*.md\n")
    number = str(monitor.status()["epoch"])
    searched = block(
        "monitoring.md", "journalctl", __file__, **{"INCIDENT=7": f"INCIDENT={number}"}
    )
    for line in searched.splitlines():
        assert "-- No entries --" not in paste(monitor, f"{line}\n")
    cluster.assert_nothing_lost(pg2, enough=100)


@pytest.mark.campaign
def test_documented_commands_inspect_and_rewind_old_primary(lab):
    cluster = QuickCluster.build(lab, synchronous=False, rate=100, rejoin="manual")
    cluster.pg1.kill9_all()
    cluster.wait_until_failed_over()
    passwords = f"*:*:*:{REPLICATION_ROLE}:{REPLICATION_PASSWORD}\n"
    cluster.pg1.run(["sh", "-c", "umask 077; cat >~/.pgpass"], user="postgres", input=passwords)

    def by_hand(host, words, **replacements):
        commands = block("repairs.md", words, __file__, **replacements)
        path = f"{BIN_DIR}:/usr/bin:/bin"
        return paste(host, commands, user="postgres", PGDATA=DATA_DIR, PATH=path)

    query = {"SELECT ... FROM ... WHERE ...": "SELECT 'rows', count(*) FROM ledger"}
    assert "rows" in by_hand(cluster.pg1, "restore_command", **query)
    by_hand(cluster.pg2, "psql -c CHECKPOINT")
    by_hand(cluster.pg1, "pg_rewind --no-ensure-shutdown", NEW=cluster.pg2.address, THIS="pg1")
    cluster.wait_until(
        lambda: cluster.status()["nodes"]["pg1"]["receiver"] == "streaming",
        30,
        "pg1 streams from pg2",
    )
    assert cluster.pg1.in_recovery
    cluster.wait_until(lambda: would_work(lab), 30, "a failover back would work")
    cluster.assert_nothing_lost(cluster.pg2, enough=100)


@pytest.mark.campaign
def test_lost_commits_can_be_queried_after_the_automatic_rejoin(lab):
    cluster = planned(lab, rate=20, failover={"salvage": False})
    lab.part(cluster.pg1, cluster.pg2)
    cluster.pg1.sql("create table never_seen as select generate_series(1, 1000) n")
    cluster.pg1.kill9_postmaster()
    lab.heal()
    cluster.wait_until_failed_over()
    wait_until_all_stream(cluster)
    report = lab.monitor.failoverd("report", "--full").stdout
    kept = re.search(r"Its old data directory is kept in (\S+);", report)[1]

    query = {"SELECT ... FROM ... WHERE ...": "SELECT count(*) FROM never_seen"}
    commands = block("repairs.md", "restore_command", __file__, **query)
    path = f"{BIN_DIR}:/usr/bin:/bin"
    assert " 1000" in paste(cluster.pg1, commands, user="postgres", PGDATA=kept, PATH=path)
    assert cluster.pg1.sql("select to_regclass('never_seen') is null") == "t"
    wait_until_all_stream(cluster)

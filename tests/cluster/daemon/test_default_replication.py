"""The real daemon on a configuration that writes neither `synchronous` nor `keeper`."""

import contextlib
import os
import shutil
import subprocess
import sys

import pytest
import yaml

from failoverd.cli.check_direct import was_managed
from failoverd.config.load import load
from failoverd.demo import narration, postgres
from failoverd.demo import pair as pairs
from tests.cluster.harness.demo_pair import demo_pair, make_synchronous, reconfigure
from tests.support.releases import package_before
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.long, pytest.mark.timeout(300)]


class Cluster:
    def __init__(self, place, pair, config, port):
        self.pair, self.config, self._port, self._log = pair, config, port, place / "daemon.log"
        self.daemon = None

    def start(self, package=None):
        """Start or restart the daemon, and wait until a failover would work."""
        self.launch(package)
        return self.until(lambda s: s["outlook"]["obstacles"] == [], "a failover would work")

    def launch(self, package=None):
        self.stop()
        if package is None:
            self.daemon = narration.start(self.config, self._port, self._log)
        else:
            with self._log.open("ab") as log:
                process = subprocess.Popen(
                    [sys.executable, "-P", "-m", "failoverd", "run", "-c", self.config],
                    stdout=log, stderr=log, env={**os.environ, "PYTHONPATH": str(package)},
                )  # fmt: skip
            self.daemon = narration.Daemon(process, f"http://127.0.0.1:{self._port}", self._log)

    def stop(self):
        if self.daemon is not None:
            self.daemon.stop()

    def until(self, holds, what):
        return wait_until(
            lambda: (status := self.daemon.status()) and holds(status) and status,
            60,
            what,
            evidence=lambda: f"{self.daemon.status().get('headline')}\n{self._log.read_text()}",
        )

    def until_protected(self):
        return self.until(lambda s: "would lose no commit" in s["headline"][1], "protected")

    def failoverd(self, *words):
        command = [sys.executable, "-m", "failoverd", "-c", self.config, *words]
        result = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
        return result.stdout + result.stderr

    def setting(self, server=None):
        return postgres.sql(server or self.pair.primary, "show synchronous_standby_names")

    def commit(self, number, server=None):
        """Commit a row. This raises an error if the commit waits for too long."""
        postgres.sql(server or self.pair.primary, f"insert into {pairs.TABLE} values ({number})")

    def fail_over(self):
        """Crash the primary, and check that commits go on and that none is lost."""
        self.commit(100)
        pairs.inject(self.pair, pairs.Fault.CRASH)
        self.until(lambda s: (s["primary"], s["state"]) == ("pg2", "watching"), "pg2 took over")
        self.commit(101, self.pair.standby)
        assert {100, 101} <= pairs.committed(self.pair.standby)

    def lose_standby_for_a_commit(self):
        postgres.stop(self.pair.standby, "fast")
        self.commit(1)
        postgres.start(self.pair.standby)
        self.until(lambda s: s["nodes"]["pg2"]["sync_state"] == "quorum", "pg2 is back")
        self.until_protected()


@pytest.fixture
def cluster():
    with demo_pair(by_default=True) as parts, contextlib.ExitStack() as stack:
        running = Cluster(*parts)
        stack.callback(running.stop)
        yield running


@pytest.mark.campaign
def test_cluster_of_0_5_0_stays_asynchronous_until_its_file_converts_it(cluster):
    package = package_before()
    assert "lose" not in cluster.start(package)["headline"][1]
    for _ in range(2):
        cluster.start()
        assert "reloaded" in cluster.failoverd("reload").lower()
        status = cluster.until(lambda s: s["verdict"]["level"] == "well", "all is well")
        assert status["headline"][1].endswith("A failover can lose commits.")
        assert (cluster.setting(), status["keeper"]) == ("", None)
    assert "failoverd setup" in cluster.failoverd("status")
    reconfigure(cluster.config, synchronous="managed", keeper={"max_size": "1GB"})
    cluster.failoverd("reload")
    cluster.until_protected()
    wait_until(lambda: pairs.is_keeper_synchronous(cluster.pair), 30, "the keeper acknowledges")
    assert "failoverd setup" not in cluster.failoverd("status")


@pytest.mark.campaign
def test_check_without_a_daemon_expects_no_keeper_of_an_unconverted_cluster(cluster):
    cluster.pair.replication_file.write_text("wrong\n")
    assert "keeper cannot log in" in cluster.failoverd("check")
    cluster.start(package_before())
    cluster.stop()
    assert "keeper" not in cluster.failoverd("check")


@pytest.mark.campaign
@pytest.mark.parametrize("mode", ["managed", "strict"])
def test_written_value_of_0_5_0_gets_no_keeper_and_stalls_nothing(cluster, mode):
    reconfigure(cluster.config, synchronous=mode)
    cluster.start(package_before())
    cluster.until(lambda s: s["synchronous"]["in_force"], "commits wait for pg2")
    cluster.start()
    cluster.commit(1)
    assert cluster.until_protected()["keeper"] is None
    assert cluster.setting() == 'ANY 1 ("pg2")'


@pytest.mark.campaign
def test_operators_value_replaces_the_default_and_outlasts_a_restart(cluster):
    cluster.start()
    wait_until(lambda: pairs.is_keeper_synchronous(cluster.pair), 30, "the keeper acknowledges")
    make_synchronous(cluster.pair)
    cluster.until(lambda s: s["synchronous"]["mode"] == "unmanaged", "failoverd leaves it")
    senders = "select string_agg(application_name, ',') from pg_stat_replication"
    wait_until(lambda: postgres.sql(cluster.pair.primary, senders) == "pg2", 30, "the keeper ends")
    cluster.start()
    assert cluster.until_protected()["keeper"] is None
    assert (cluster.setting(), cluster.setting(cluster.pair.standby)) == ("pg2", "")


@pytest.mark.campaign
def test_operators_value_is_kept_from_the_first_start(cluster):
    make_synchronous(cluster.pair)
    cluster.start()
    cluster.until(lambda s: s["verdict"]["level"] == "well", "all is well")
    assert (cluster.setting(), cluster.setting(cluster.pair.standby)) == ("pg2", "")
    assert "leaves synchronous_standby_names to you" in cluster.failoverd("status")
    cluster.fail_over()


@pytest.mark.campaign
def test_standby_alone_acknowledges_without_a_replication_role(cluster):
    reconfigure(cluster.config, replication=None)
    cluster.start()
    assert cluster.until_protected()["keeper"] is None
    cluster.lose_standby_for_a_commit()
    cluster.fail_over()


@pytest.mark.campaign
def test_daemon_without_its_journal_recognizes_its_value_and_falls_back(cluster):
    reconfigure(cluster.config, replication=None)
    cluster.start()
    cluster.until_protected()
    cluster.stop()
    postgres.stop(cluster.pair.standby, "fast")
    shutil.rmtree(cluster.config.parent / "state")
    cluster.launch()
    wait_until(lambda: cluster.setting() == "", 30, "commits are asynchronous")
    cluster.commit(1)


@pytest.mark.campaign
def test_keeper_that_cannot_log_in_stalls_nothing_and_its_fix_is_named(cluster):
    cluster.pair.replication_file.write_text("wrong\n")
    cluster.start()
    status = cluster.until(lambda s: s["keeper"]["stopped"], "the keeper's problem is known")
    assert status["keeper"]["fix"] in cluster.failoverd("status")
    assert "failoverd setup" in cluster.failoverd("check")
    cluster.lose_standby_for_a_commit()
    cluster.fail_over()


@pytest.mark.campaign
def test_role_that_may_not_change_the_setting_stalls_nothing_and_its_fix_is_named(cluster):
    grant = "alter system on parameter synchronous_standby_names"
    postgres.sql(cluster.pair.primary, f"revoke {grant} from {pairs.MONITOR}")
    postgres.sql(cluster.pair.primary, f"alter role {pairs.REPLICATOR} noreplication")
    cluster.start()
    cluster.until_protected()
    assert f"grant {grant}" in cluster.failoverd("check").lower()
    postgres.stop(cluster.pair.standby, "fast")
    cluster.commit(1)


@pytest.mark.campaign
def test_reload_to_unmanaged_is_refused_while_commits_would_wait_for_ever(cluster):
    cluster.start()
    cluster.until_protected()
    reconfigure(cluster.config, synchronous="unmanaged")
    assert "nobody maintains synchronous_standby_names" in cluster.failoverd("reload")
    assert cluster.daemon.status()["synchronous"]["mode"] == "managed"


@pytest.mark.campaign
def test_journal_tells_a_command_without_a_daemon_that_the_default_was_in_effect(cluster):
    configuration = load(cluster.config)
    assert not was_managed(pairs.CLUSTER, configuration)
    cluster.start()
    cluster.stop()
    assert was_managed(pairs.CLUSTER, configuration)


@pytest.mark.campaign
def test_only_node_commits_without_waiting(cluster):
    nodes = yaml.safe_load(cluster.config.read_text())["clusters"][pairs.CLUSTER]["nodes"]
    reconfigure(cluster.config, nodes={"pg1": nodes["pg1"]})
    postgres.stop(cluster.pair.standby, "fast")
    cluster.launch()
    status = cluster.until(lambda s: s["keeper"]["state"] == "streaming", "the keeper streams")
    assert status["synchronous"]["mode"] == "managed"
    cluster.stop()
    cluster.commit(1)


@pytest.mark.campaign
def test_keeper_without_a_usable_directory_stalls_nothing(cluster):
    (cluster.config.parent / "state" / "wal").touch()
    cluster.start()
    assert cluster.until(lambda s: s["keeper"]["stopped"], "it has failed")["keeper"]["fix"]
    cluster.lose_standby_for_a_commit()
    cluster.fail_over()


@pytest.mark.campaign
@pytest.mark.parametrize("is_new", [True, False], ids=["new", "of_0_5_0"])
def test_daemon_with_an_empty_journal_follows_the_record_in_etcd(cluster, store, is_new):
    document = yaml.safe_load(cluster.config.read_text())
    document["daemon"]["leadership"] = {"kind": "etcd", "endpoints": [store.url], "ttl": "10s"}
    cluster.config.write_text(yaml.safe_dump(document))
    cluster.start(None if is_new else package_before())
    cluster.until(lambda s: s["synchronous"]["in_force"] is is_new, "it has settled")
    cluster.stop()
    for file in (cluster.config.parent / "state").glob("journal.sqlite3*"):
        file.unlink()
    cluster.launch()
    status = cluster.until(
        lambda s: s["leadership"]["leads"] and s["verdict"]["level"] == "well", "it leads"
    )
    assert status["keeper"] is None
    expected = ("managed", 'ANY 1 ("pg2", "failoverd_no_standby")') if is_new else ("unmanaged", "")
    assert (status["synchronous"]["mode"], cluster.setting()) == expected

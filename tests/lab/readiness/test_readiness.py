"""Readiness checks find faults on real hosts before a failover would run into them."""

import json
import shutil
import subprocess

import pytest
import yaml

from tests.lab.harness import python_tree
from tests.lab.harness.clusters.quick import QuickCluster
from tests.lab.harness.hosts.monitor import CLUSTER
from tests.lab.harness.hosts.server import HOME, DatabaseHost
from tests.support.waiting import NotYetError, wait_until

pytestmark = [pytest.mark.lab, pytest.mark.timeout(240)]

NOT_COMPARED = {"reload", "dead_man", "login_shell"}
"""Only a daemon has the first two checks, and the third measures a time."""


class Checks:
    def __init__(self, lab) -> None:
        self.lab = lab

    def results(self, *words):
        process = self.lab.monitor.failoverd("check", "--json", *words, check=False, timeout_s=100)
        document = json.loads(process.stdout)["clusters"][CLUSTER]
        assert (process.returncode == 0) is document["ready"], process.stdout
        return {(result["check"], result["node"]): result for result in document["checks"]}

    def verdict(self, check, node, *words):
        return self.results(*words)[check, node]["verdict"]

    def becomes(self, verdict, check, node, *words):
        self.lab.monitor.wait_until(
            lambda: self.verdict(check, node, *words) == verdict, 60, f"{check} is {verdict}"
        )
        return self.results(*words)[check, node]


@pytest.mark.campaign
def test_check_has_the_same_results_with_and_without_the_daemon(lab):
    cluster = QuickCluster.build(lab, synchronous=False, rate=20)
    cluster.pg2.run(["install", "-d", "-o", "root", "-m", "755", f"{HOME}/.failoverd"])

    def verdicts(*options):
        results = Checks(lab).results(*options).items()
        return {(*key, result["verdict"]) for key, result in results if key[0] not in NOT_COMPARED}

    def agree():
        direct = verdicts("--direct")
        if differences := direct ^ verdicts():
            raise NotYetError(str(sorted(differences, key=str)))
        return direct

    assert ("epoch_kept", "pg2", "fail") in wait_until(agree, 60, "the results agree")


@pytest.mark.campaign
def test_host_faults_fail_checks_until_fixed(lab):
    cluster = QuickCluster.build(lab, synchronous=False, rate=20, dead_man=False)
    checks = Checks(lab)
    failed = [result for result in checks.results().values() if result["verdict"] == "fail"]
    assert failed == []
    lab.monitor.wait_until(
        lambda: lab.monitor.metric("failoverd_ready") == 1, 15, "the daemon says ready"
    )

    # The SSH key is no longer authorized. The daemon's existing connection stays open.
    keys = cluster.pg2.home / ".ssh" / "authorized_keys"
    keys.write_text("")
    result = checks.becomes("fail", "ssh_login", "pg2", "--direct")
    assert lab.monitor.public_key.strip() in result["fix"]
    assert checks.verdict("fence_rungs", "pg2", "--direct") == "unknown"
    cluster.pg2.run(["sh", "-ec", result["fix"]])
    assert "host program" in checks.becomes("fail", "ssh_login", "pg2", "--direct")["sentence"]
    keys.write_text(lab.monitor.public_key)
    checks.becomes("pass", "ssh_login", "pg2", "--direct")

    # Another machine has taken the address, or the host was reinstalled.
    known_hosts = lab.monitor.etc / "known_hosts"
    hosts = known_hosts.read_text()
    another = cluster.pg1.known_hosts_line.replace(cluster.pg1.address, cluster.pg2.address)
    known_hosts.write_text(cluster.pg1.known_hosts_line + another)
    result = checks.becomes("fail", "ssh_host_key", "pg2", "--direct")
    assert result["fix"].startswith("failoverd accept pg2")
    known_hosts.write_text(hosts)
    checks.becomes("pass", "ssh_host_key", "pg2", "--direct")

    # The host's state directory is not writable, so it cannot store a failover's epoch.
    state = f"{HOME}/.failoverd"
    cluster.pg1.run(["install", "-d", "-o", "root", "-m", "755", state])
    result = checks.becomes("fail", "epoch_kept", "pg1")
    cluster.pg1.run(["sh", "-ec", result["fix"]])
    checks.becomes("pass", "epoch_kept", "pg1")


class WithFailoverd(DatabaseHost):
    """A database host on which failoverd is installed too."""

    read_only = python_tree.trees()

    def run_failoverd(self, lab, mode: str) -> subprocess.Popen[str]:
        """Start failoverd as `postgres`, with the monitor's configuration, key and password."""
        directory = f"{HOME}/failoverd"
        self.run(["install", "-d", "-m", "700", directory], user="postgres")
        for file in lab.monitor.etc.iterdir():
            text = file.read_text().replace("/etc/failoverd", directory)
            text = text.replace("/var/lib/failoverd", directory).replace(
                "/run/failoverd", directory
            )
            if file.name == "config.yaml":
                document = yaml.safe_load(text)
                document["clusters"][CLUSTER]["failover"] = {"mode": mode}
                text = yaml.safe_dump(document)
            write = ["sh", "-ec", "umask 077; cat >$0", f"{directory}/{file.name}"]
            self.run(write, user="postgres", input=text)
        command = [*python_tree.failoverd_command(), "run", "-c", f"{directory}/config.yaml"]
        variables = [f"{key}={value}" for key, value in python_tree.ENVIRONMENT.items()]
        quiet = ["env", *variables, "sh", "-c", f'exec "$@" >{directory}/log 2>&1', "sh"]
        return self.spawn([*quiet, *command], user="postgres")

    def ends_failoverd(self, running: subprocess.Popen[str]) -> None:
        self.run(["pkill", "-f", "failoverd run"])
        running.communicate(timeout=30)


@pytest.mark.campaign
def test_other_failoverd_and_other_manager_on_database_host_are_reported(lab):
    cluster = QuickCluster.build(
        lab, synchronous=False, rate=20, kind=WithFailoverd, dead_man=False
    )
    checks = Checks(lab)
    assert checks.verdict("other_failoverd", "pg2") == "pass"
    other = cluster.pg1.run_failoverd(lab, "automatic")
    for node in ("pg1", "pg2"):
        result = checks.becomes("fail", "other_failoverd", node)
        assert (
            f"another failoverd monitors this node from {cluster.pg1.address}" in result["sentence"]
        )
        assert "set its failover.mode to observe" in result["fix"]
    assert lab.monitor.metric("failoverd_ready") == 0
    assert lab.monitor.metric("failoverd_ready_check", check="other_failoverd") == 0
    cluster.pg1.ends_failoverd(other)
    checks.becomes("pass", "other_failoverd", "pg1")
    other = cluster.pg1.run_failoverd(lab, "observe")
    named = "application_name = 'failoverd observes/main'"
    watching = f"select count(*) > 0 from pg_stat_activity where {named}"
    for server in (cluster.pg1, cluster.pg2):
        server.wait_for_sql(watching, "t", 30)
    assert checks.verdict("other_failoverd", "pg1") == "pass"
    cluster.pg1.ends_failoverd(other)

    cluster.pg2.run(["cp", shutil.which("sleep") or "/bin/sleep", "/opt/repmgrd"])
    manager = cluster.pg2.spawn(["/opt/repmgrd", "600"])
    result = checks.becomes("fail", "other_manager", "pg2")
    assert result["sentence"].startswith("repmgrd runs on this node")
    assert "systemctl disable --now repmgrd   # on pg2 as root" in result["fix"]
    cluster.pg2.run(["pkill", "-x", "repmgrd"])
    manager.communicate(timeout=10)
    checks.becomes("pass", "other_manager", "pg2")
    lab.monitor.wait_until(lambda: lab.monitor.metric("failoverd_ready") == 1, 30, "it is ready")

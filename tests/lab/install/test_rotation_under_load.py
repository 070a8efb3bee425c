"""Secrets are rotated as docs/security.md says, while the daemon runs and applications write."""

import re
import shlex
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
import yaml

from tests.lab.harness.clusters.booted import RECOVERY_S
from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.harness.hosts.monitor import LISTEN_ADDRESS, LISTEN_PORT
from tests.lab.unattended.year import ROOT, AgingCluster
from tests.support.written import block

pytestmark = [pytest.mark.lab, pytest.mark.systemd, pytest.mark.campaign, pytest.mark.timeout(900)]

ETC, OLD = "/etc/failoverd", "/root/old"
ROLES = {
    "password": "failoverd", "replication": "failoverd_replication", "health": "failoverd_health",
}  # fmt: skip
SENDERS = (
    "select string_agg(application_name || pid, ' ' order by pid) from pg_stat_replication"
    " where state = 'streaming'"
)
VERIFIER = "select rolpassword from pg_authid where rolname = 'failoverd_replication'"
REFUSAL = 'password authentication failed for user "failoverd_replication"'
KEYS = "/var/lib/postgresql/.ssh/authorized_keys"
ACCEPTED = "/run/failoverd/control.sock.secrets"
NOTIFIED = "/var/lib/failoverd/notified"


def use_own_role(cluster):
    """Let the standby rejoin, so that it streams as the role that setup created."""
    cluster.wait_until_protected()
    for node in ("pg2", "pg1"):
        cluster.monitor.failoverd("switchover", "--yes", "--to", node, timeout_s=120)
        cluster.wait_until_protected()
    assert "user=failoverd_replication" in cluster.servers[1].sql("show primary_conninfo")


def record_notifications(cluster):
    file = cluster.monitor.etc / "config.yaml"
    document = yaml.safe_load(file.read_text())
    argv = ["/bin/sh", "-c", f"cat >>{NOTIFIED}"]
    document.setdefault("daemon", {})["notify"] = [{"command": {"argv": argv}}]
    file.write_text(yaml.safe_dump(document, sort_keys=False))


def output_of(cluster, *words):
    result = cluster.monitor.failoverd(*words, check=False, timeout_s=200)
    return result.stdout + result.stderr


def wait_until_well(cluster):
    cluster.wait_until_protected()
    cluster.wait_until(lambda: cluster.status()["verdict"]["level"] == "well", 90, "all is well")
    # The end of a problem is notified only after it has stayed away for a while.
    cluster.wait_until(lambda: last_notified_level(cluster) == "well", 90, "that was notified")


def last_notified_level(cluster):
    notifications = cluster.monitor.run(["cat", NOTIFIED], check=False).stdout
    return ["well", *re.findall(r'"kind": "verdict".*?"level": "(\w+)"', notifications)][-1]


def is_covered(status):
    return bool(status) and all(
        status["coverage"][fault]["action"] in ("failover", "restart")
        for fault in ("crash", "host_loss")
    )


def undisturbed(cluster, during, work):
    """Do the work, and fail on a page or a lost connection. Return the seconds without protection.

    Every sample in which the daemon does not answer, or would not replace the primary, counts.
    """
    senders, primary = cluster.primary.sql(SENDERS), cluster.primary
    cluster.monitor.run(["sh", "-c", f"rm -f {NOTIFIED}"])
    unprotected_s, seen, sampled_at = 0.0, set(), time.monotonic()
    with ThreadPoolExecutor(1) as pool, cluster.commits_flowing(during, longest_wait_s=5):
        running, calm_since = pool.submit(work), time.monotonic()
        # A refused login can take `fresh_interval` to show.
        while not running.done() or time.monotonic() - calm_since < 12:
            status, now = cluster.status(), time.monotonic()
            if not is_covered(status):
                unprotected_s += now - sampled_at
                assert unprotected_s < 60, status
            if status:
                seen |= {status["state"], status["verdict"]["level"]}
            if not (running.done() and is_covered(status)):
                calm_since = now
            sampled_at = now
            time.sleep(0.1)
        running.result()
    print(f"{during}: {unprotected_s:.1f} s without protection, seen: {sorted(seen)}")  # noqa: T201
    assert seen.isdisjoint({"suspect", "blocked", "critical"})
    assert cluster.monitor.run(["cat", NOTIFIED], check=False).stdout == ""
    assert primary.sql(SENDERS) == senders
    assert cluster.primary is primary
    return unprotected_s


def logs_in(cluster, role_file, folder):
    """Return whether the primary accepts the password that a folder on the monitor holds."""
    password = cluster.monitor.run(["cat", f"{folder}/{role_file}"]).stdout.strip()
    script = f"read -r PGPASSWORD; export PGPASSWORD; psql -Xw -h 127.0.0.1 -U {ROLES[role_file]}"
    result = cluster.primary.run(
        ["sh", "-c", f"{script} -d postgres -c ''"], input=f"{password}\n", check=False
    )
    assert result.returncode == 0 or "password authentication failed" in result.stderr
    return result.returncode == 0


def key_is_accepted(cluster, server, folder):
    options = f"-F none -oBatchMode=yes -oIdentitiesOnly=yes -oUserKnownHostsFile={ETC}/known_hosts"
    copy = f"install -m 600 {folder}/id_ed25519 /root/tried"
    script = f"{copy} && ssh -n {options} -i /root/tried postgres@{server.address} true"
    result = cluster.monitor.run(["sh", "-c", script], check=False)
    assert result.returncode != 255 or "Permission denied" in result.stderr, result.stderr
    return result.returncode != 255


def token_is_accepted(cluster, folder):
    url = ["--url", f"https://{LISTEN_ADDRESS}:{LISTEN_PORT}", "--ca-file", ROOT]
    output = output_of(cluster, *url, "--token-file", f"{folder}/token", "resume")
    return "token" not in output.lower()


def assert_only_new_secrets_work(cluster, files):
    for name in files:
        assert (logs_in(cluster, name, OLD), logs_in(cluster, name, ETC)) == (False, True), name
    for server in cluster.servers:
        accepted = [key_is_accepted(cluster, server, folder) for folder in (OLD, ETC)]
        assert accepted == [False, True], server.name


def assert_finished(cluster):
    record = (cluster.monitor.etc / "setup.json").read_text()
    for option in ("--print", "--yes"):
        output = output_of(cluster, "setup", option)
        assert "Everything is already set up." in output, output
    assert ": secrets: " not in output, output
    assert "responder:" not in output, output
    assert (cluster.monitor.etc / "setup.json").read_text() == record


def replace_atomically(cluster, *names):
    """Replace files as configuration management does, which also removes systemd's bind mounts."""
    for name in names:
        new = "ssh-keygen -q -t ed25519 -N '' -f new" if name == "id_ed25519" else (
            "openssl rand -hex 16 >new"
        )  # fmt: skip
        script = f"cd {ETC} && {new} && chown failoverd new && chmod 400 new && mv new {name}"
        cluster.monitor.run(["sh", "-c", f"{script} && rm -f new.pub"])


def test_documented_rotation_disturbs_nothing_and_revokes_every_old_secret(lab):
    cluster = AgingCluster.build(
        lab,
        keeper=True,
        setup_options=["--health-port", "8008"],
        create=AgingCluster.create_with_tls,
    )
    (pg1, pg2), monitor = cluster.servers, cluster.monitor
    record_notifications(cluster)
    cluster.secure_monitor()
    use_own_role(cluster)
    wait_until_well(cluster)
    cluster.write_wal(pg1, 0.5)
    monitor.run(["cp", "-a", ETC, OLD])
    responders = [server.show("MainPID", "failoverd-health") for server in cluster.servers]

    def rotate():
        commands = block("security.md", "openssl rand", __file__)
        print(monitor.run(["sh", "-ec", commands], timeout_s=200).stdout)  # noqa: T201

    # The promise is 10 s, and a loaded machine starts the daemon slowly.
    assert undisturbed(cluster, "the rotation", rotate) < 20
    assert undisturbed(cluster, "new certificates", cluster.replace_certificates) < 10
    assert responders == [server.show("MainPID", "failoverd-health") for server in cluster.servers]
    assert_only_new_secrets_work(cluster, ROLES)
    assert (token_is_accepted(cluster, OLD), token_is_accepted(cluster, ETC)) == (False, True)
    assert_finished(cluster)
    logs = monitor.log_text + pg1.server_log_text + pg2.server_log_text
    assert [n for n in ROLES if (monitor.etc / n).read_text().strip() in logs] == []

    cluster.stop_wal_load()
    pg1.sql("select pg_terminate_backend(pid) from pg_stat_replication")
    wait_until_well(cluster)
    cluster.power_off(pg1)
    cluster.wait_until_recovered()
    cluster.power_on(pg1)
    cluster.wait_until_protected()
    assert cluster.primary is pg2
    cluster.assert_nothing_lost()


def test_unfinished_rotation_survives_a_restart_a_failover_and_an_absent_node(lab):
    cluster = InstalledCluster.build(lab, keeper=True)
    (pg1, pg2), monitor = cluster.servers, cluster.monitor
    record_notifications(cluster)
    use_own_role(cluster)
    monitor.systemctl("restart", "failoverd")
    wait_until_well(cluster)
    monitor.run(["cp", "-a", ETC, OLD])
    files = ("password", "replication", "id_ed25519")

    def replace_and_check():
        replace_atomically(cluster, *files)
        output = output_of(cluster, "check")
        assert sorted(re.findall(rf"secrets: {ETC}/(\S+) has been", output)) == sorted(files)
        assert "_login:" not in output, output
        printed = monitor.failoverd("setup", "--print", "--yes", timeout_s=90).stdout
        assert "ALTER ROLE" in printed
        assert "revoke this host's earlier SSH key" in printed
        assert logs_in(cluster, "password", OLD)

    assert undisturbed(cluster, "the wait for setup", replace_and_check) < 3
    undisturbed(cluster, "a restart", lambda: monitor.systemctl("restart", "failoverd"))

    cluster.power_off(pg1)
    cluster.wait_until_recovered()
    output = output_of(cluster, "setup", "--yes", "pg2")
    assert "pg1 keeps the earlier secrets" in output, output
    assert "gone for good" not in output
    assert not logs_in(cluster, "replication", OLD)
    cluster.power_on(pg1)
    cluster.wait_until_protected()
    assert "id_ed25519 has been replaced" in output_of(cluster, "check")

    # Another daemon may share this host's address.
    monitor.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-C", "failoverd", "-f", "/root/b"])
    other = monitor.run(["cat", "/root/b.pub"]).stdout
    options = pg1.run(["grep", "-m1", "failoverd-host", KEYS]).stdout.partition(" ssh-")[0]
    pg1.run(["tee", "--append", KEYS], input=f"{options} {other}")
    monitor.failoverd("setup", "--yes", check=False, timeout_s=200)
    assert other in pg1.run(["cat", KEYS]).stdout
    assert_only_new_secrets_work(cluster, files[:2])
    assert_finished(cluster)
    assert cluster.primary is pg2
    cluster.assert_nothing_lost()


def test_reboot_forgets_the_earlier_secrets_and_setup_finishes_the_rotation(lab):
    cluster = InstalledCluster.build(lab)
    pg1, monitor = cluster.servers[0], cluster.monitor
    use_own_role(cluster)
    monitor.run(["cp", "-a", ETC, OLD])
    postmaster, switchovers = pg1.postmaster.pid, cluster.promotions()
    # The second line of a key file is the same in every key, and the fourth is not.
    secrets = monitor.run(["sh", "-c", f"cd {ETC}; cat password replication; sed -n 4p id_ed25519"])

    def copies(*folders):
        grep = ["grep", "-rlF", "-D", "skip", "-f", "-", *folders]
        return monitor.run(grep, input=secrets.stdout, check=False).stdout.split()

    replace_atomically(cluster, "password", "replication", "id_ed25519")
    monitor.systemctl("stop", "failoverd")
    assert copies("/var/lib/failoverd/", "/run/failoverd") == [ACCEPTED]
    assert monitor.run(["stat", "-c", "%a", ACCEPTED]).stdout == "600\n"
    monitor.systemctl("start", "failoverd")
    cluster.wait_until_protected()

    cluster.sync()
    with cluster.commits_flowing("the reboot and setup", longest_wait_s=5):
        cluster.power_off(monitor)
        cluster.power_on(monitor)
        cluster.wait_until(
            lambda: cluster.status()["diagnosis"] == "misconfigured", RECOVERY_S, "it is locked out"
        )
        assert copies("/var/lib/failoverd/", "/run/failoverd") == []
        monitor.failoverd("setup", "--yes", timeout_s=200)
        wait_until_well(cluster)
    assert_only_new_secrets_work(cluster, ["password", "replication"])
    assert_finished(cluster)
    assert (pg1.postmaster.pid, cluster.promotions()) == (postmaster, switchovers)


def test_dead_man_switch_spares_a_primary_whose_daemon_dies_in_a_rotation(lab):
    cluster = InstalledCluster.build(lab)
    (pg1, pg2), monitor = cluster.servers, cluster.monitor
    use_own_role(cluster)
    monitor.run(["cp", "-a", ETC, OLD])
    verifier, postmaster = pg1.sql(VERIFIER), pg1.postmaster.pid
    replace_atomically(cluster, "replication", "id_ed25519")
    (passfile,) = pg1.run(
        ["find", "/var/lib/postgresql/.failoverd", "-name", "pgpass"]
    ).stdout.split()
    drop_in = "/etc/systemd/system/failoverd.service.d/slow.conf"
    monitor.run(["tee", drop_in], input="[Service]\nRestartSec=1h\n")
    monitor.systemctl("daemon-reload")

    with ThreadPoolExecutor(1) as pool:
        setup = pool.submit(monitor.failoverd, "setup", "--yes", check=False, timeout_s=200)
        wait = f"until [ -s {shlex.quote(passfile)}.other ]; do sleep 0.05; done"
        pg1.run(["sh", "-c", wait], timeout_s=120)  # That is the last step before ALTER ROLE.
        monitor.run(["systemctl", "kill", "--signal=KILL", "failoverd"])
        cluster.wait_until(
            lambda: pg1.sql(VERIFIER) != verifier, RECOVERY_S, "the role has the new password"
        )
        old = monitor.run(["cat", f"{OLD}/replication"]).stdout
        assert pg1.run(["cat", passfile]).stdout.endswith(old)
        # The watcher may have logged in to pg2 before the password changed.
        cluster.wait_until(
            lambda: pg2.sql(VERIFIER) != verifier, RECOVERY_S, "pg2 has the new password"
        )
        pg2.sql("select pg_terminate_backend(pid) from pg_stat_replication")
        with cluster.commits_flowing("the daemon's absence", longest_wait_s=5):
            # The watcher asks twice a second, and would stop the primary after 8 s.
            cluster.wait_until(
                lambda: pg2.server_log_text.count(REFUSAL) > 30, 60, "the watcher goes on"
            )
        assert pg1.postmaster.pid == postmaster
        monitor.systemctl("restart", "failoverd")
        setup.result()
    monitor.failoverd("setup", "--yes", timeout_s=200)
    wait_until_well(cluster)
    assert_only_new_secrets_work(cluster, ["replication"])
    assert_finished(cluster)

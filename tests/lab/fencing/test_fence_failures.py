"""A failed fence blocks the failover, and the status gives the reason and the next step."""

import contextlib
import re
import shutil
import signal
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import Any

import pytest

from tests.lab.harness.clusters.quick import FIRST_FAILOVER, QuickCluster
from tests.lab.harness.faults.last_candidate_lost import old_primary_takes_writes_again
from tests.lab.harness.hosts.host import UNPRIVILEGED
from tests.lab.harness.hosts.server import BIN_DIR, DATA_DIR, DatabaseHost
from tests.lab.harness.lab import Lab

pytestmark = [pytest.mark.lab, pytest.mark.timeout(240)]

BECOME = "sudo -n -u postgres"
OWN_BIN_DIR = "/var/lib/postgresql/bin"


@dataclass(frozen=True)
class Failure:
    happens: Callable[[QuickCluster], object]
    why: str
    sections: dict[str, Any] = field(default_factory=dict)
    prepare: Callable[[Lab], object] = lambda _: None


def stop_sshd(cluster: QuickCluster) -> None:
    cluster.pg1.run(["pkill", "-x", "sshd"])


def links_to_programs(lab: Lab) -> None:
    for host in lab.servers:
        host.run(["ln", "-s", BIN_DIR, OWN_BIN_DIR])


def remove_programs(cluster: QuickCluster) -> None:
    cluster.pg1.run(["rm", OWN_BIN_DIR])


@contextlib.contextmanager
def daemon_suspended(cluster: QuickCluster) -> Iterator[None]:
    """Suspend the daemon, which would otherwise react to the crash before the setup is complete."""
    cluster.daemon.signal(signal.SIGSTOP)
    yield
    cluster.daemon.signal(signal.SIGCONT)


def replace_with_another_cluster(cluster: QuickCluster) -> None:
    with daemon_suspended(cluster):
        cluster.pg1.kill9_all()
        cluster.pg1.run(["mv", DATA_DIR, f"{DATA_DIR}.old"])
        cluster.pg1.run([f"{BIN_DIR}/initdb", "--no-sync", "-D", DATA_DIR], user="postgres")


def remove_data_directory(cluster: QuickCluster) -> None:
    with daemon_suspended(cluster):
        cluster.pg1.kill9_all()
        cluster.pg1.run(["mv", DATA_DIR, f"{DATA_DIR}.old"])


SPARES = f"{DATA_DIR}/pgsql_tmp.failoverd-spares"


def data_on_a_small_disk(lab: Lab) -> None:
    pg1: DatabaseHost = lab.servers[0]
    pg1.pg_ctl_stop()
    pg1.run(["mv", DATA_DIR, f"{DATA_DIR}.moved"])
    pg1.run(["install", "-d", "-o", "postgres", "-g", "postgres", "-m", "700", DATA_DIR])
    size = "size=96m,nr_inodes=3000,mode=700,uid=postgres,gid=postgres"
    pg1.run(["mount", "-t", "tmpfs", "-o", size, "data", DATA_DIR])
    pg1.run(["sh", "-c", f"cp -a {DATA_DIR}.moved/. {DATA_DIR}/"], user="postgres")
    pg1.start()


def fill_disk(cluster: QuickCluster) -> None:
    cluster.pg1.run(["sh", "-c", f"cat /dev/zero >{DATA_DIR}/base/full 2>/dev/null || true"])


def use_up_inodes(cluster: QuickCluster) -> None:
    fill_disk(cluster)
    script = f"n=0; while true >{DATA_DIR}/base/full.$n; do n=$((n + 1)); done 2>/dev/null"
    cluster.pg1.run(["bash", "-c", f"({script}) 2>/dev/null || true"])


def use_up_inodes_and_spares(cluster: QuickCluster) -> None:
    """A file takes the place of their directory, so that no probe can replace them."""
    cluster.pg1.run(["sh", "-c", f"rm -rf {SPARES}; touch {SPARES}"])
    use_up_inodes(cluster)


def wait_for_spares(cluster: QuickCluster) -> None:
    cluster.wait_until(
        lambda: cluster.pg1.run(["test", "-s", f"{SPARES}/1"], check=False).returncode == 0,
        30,
        "spares",
    )


def another_user_who_may_sudo(lab: Lab) -> None:
    for host in lab.servers:
        host.let_in(UNPRIVILEGED, lab.monitor.public_key)
        host.may_sudo(f"{UNPRIVILEGED} ALL=(postgres) NOPASSWD: ALL")


def sudo_refuses(cluster: QuickCluster) -> None:
    cluster.pg1.may_sudo("")


FAILURES = {
    "sshd refuses": Failure(stop_sshd, "the node's host did not respond (connection refused)"),
    "PostgreSQL's programs are gone": Failure(
        remove_programs,
        f"pg_controldata: timeout: failed to run command '{OWN_BIN_DIR}/pg_controldata'",
        {"postgres": {"bin_dir": OWN_BIN_DIR}},
        links_to_programs,
    ),
    "its data directory is gone": Failure(
        remove_data_directory, f"no data directory at {DATA_DIR}"
    ),
    "its disk is full, and its spare files are gone": Failure(
        use_up_inodes_and_spares,
        f"{DATA_DIR}/standby.signal cannot be written, because its disk is full, so nothing was",
        prepare=data_on_a_small_disk,
    ),
    "sudo refuses": Failure(
        sudo_refuses,
        "failoverd has no access to the node's host: sudo: a password is required",
        {"postgres": {"become": BECOME}, "ssh": {"user": UNPRIVILEGED}},
        another_user_who_may_sudo,
    ),
}
IN_CI, *OTHERS = FAILURES


@pytest.mark.parametrize(
    "name", [IN_CI, *(pytest.param(name, marks=pytest.mark.campaign) for name in OTHERS)]
)
def test_failed_fence_blocks_with_reason_and_manual_commands(lab, name):
    failure = FAILURES[name]
    cluster = QuickCluster.build(
        lab, rate=50, prepare=failure.prepare, dead_man=False, **failure.sections
    )
    failure.happens(cluster)
    cluster.pg1.kill9_all()
    lab.monitor.wait_for_state("blocked", 90)
    # An interrupted probe reports a different reason first. Each retry leaves the blocked state.
    status = cluster.wait_until(
        lambda: failure.why in ((s := cluster.status())["blocked"] or {}).get("why", "") and s,
        60,
        f"the failover is blocked because {failure.why}",
    )
    assert status["blocked"]["reason"] == "no_fence_proof"
    assert f"touch {DATA_DIR}/standby.signal" in status["blocked"]["advice"]
    become = failure.sections.get("postgres", {}).get("become", "")
    bin_dir = failure.sections.get("postgres", {}).get("bin_dir", BIN_DIR)
    stop_command = f"{become} {bin_dir}/pg_ctl -D {DATA_DIR} stop -m immediate".strip()
    assert f"; {stop_command})" in status["blocked"]["advice"]
    assert "failoverd confirm-fenced pg1" in status["blocked"]["advice"]
    assert cluster.pg2.in_recovery
    cluster.wait_until(
        lambda: lab.monitor.metric("failoverd_blocked", reason="no_fence_proof") == 1,
        60,
        "the metrics show the block",
    )


@pytest.mark.campaign
def test_primary_with_full_disk_is_fenced(lab):
    """A full disk is a common cause of crashes, so the fence needs no free block or inode."""
    cluster = QuickCluster.build(lab, rate=50, prepare=data_on_a_small_disk)
    wait_for_spares(cluster)
    use_up_inodes(cluster)
    cluster.pg1.kill9_all()
    cluster.wait_until_failed_over()
    marker = cluster.pg1.run(["cat", f"{DATA_DIR}/failoverd.guard"]).stdout
    assert marker.startswith(f"epoch={FIRST_FAILOVER}\nincident={FIRST_FAILOVER}\n")
    cluster.pg1.run(["sh", "-c", f"rm {DATA_DIR}/base/full*"])
    cluster.pg1.start()
    assert cluster.pg1.in_recovery


@pytest.mark.campaign
def test_fence_works_through_become_command(lab):
    become = {"postgres": {"become": BECOME}, "ssh": {"user": UNPRIVILEGED}}
    cluster = QuickCluster.build(lab, rate=50, prepare=another_user_who_may_sudo, **become)
    assert cluster.status()["nodes"]["pg1"]["calibrated"]
    cluster.pg1.kill9_postmaster()
    cluster.wait_until_failed_over()
    owner = cluster.pg1.run(["stat", "-c", "%U", f"{DATA_DIR}/failoverd.guard"]).stdout
    assert owner == "postgres\n"


def test_different_cluster_in_data_directory_is_not_fenced(lab):
    cluster = QuickCluster.build(lab, rate=50)
    replace_with_another_cluster(cluster)
    cluster.wait_until(
        lambda: cluster.status()["diagnosis"] == "misconfigured", 30, "the other cluster is seen"
    )
    before = cluster.status()["consecutive_failures"]
    cluster.wait_until(
        lambda: cluster.status()["consecutive_failures"] >= before + 5,
        30,
        "five more probes have failed",
    )
    assert cluster.failovers_begun() == 0
    assert cluster.pg2.in_recovery
    assert not (cluster.pg1.data / "standby.signal").exists()


@pytest.mark.campaign
def test_fence_command_gets_documented_environment_and_proves_fence(lab):
    environment_file = "/var/lib/failoverd/told"
    text = f"#!/bin/sh\nenv | grep ^FAILOVERD_ | sort >{environment_file}\necho its socket is off\n"
    lab.monitor.private_file("off", text, mode=0o700)
    rung = {"command": {"argv": ["/etc/failoverd/off", "pdu7"], "timeout": "5s"}}
    cluster = QuickCluster.build(lab, rate=50, fencing={"ladder": ["stop", rung]})
    lab.link_down(cluster.pg1)
    cluster.pg1.kill9_all()
    cluster.wait_until_failed_over(40)
    names = [line.split("=")[0] for line in (lab.monitor.state / "told").read_text().splitlines()]
    assert names == [
        "FAILOVERD_ATTEMPT", "FAILOVERD_DATA_DIR", "FAILOVERD_EPOCH", "FAILOVERD_HOST",
        "FAILOVERD_NODE", "FAILOVERD_PORT", "FAILOVERD_SYSTEM_IDENTIFIER",
    ]  # fmt: skip
    report = lab.monitor.failoverd("report", "--full").stdout
    assert "pg1 is off according to /etc/failoverd/off" in report
    assert "pdu7" not in report  # An argument may be a secret.
    assert "its socket is off" in report
    lab.heal()
    cluster.wait_until(
        lambda: cluster.status()["nodes"]["pg1"]["job"] == "quarantined", 30, "pg1 is quarantined"
    )
    assert (cluster.pg1.data / "standby.signal").exists()


@pytest.mark.campaign
def test_failing_fence_command_blocks_and_its_output_is_reported(lab):
    lab.monitor.private_file("off", "#!/bin/sh\necho no route to pdu7 >&2\nexit 3\n", mode=0o700)
    rung = {"command": {"argv": ["/etc/failoverd/off"]}}
    cluster = QuickCluster.build(lab, rate=50, fencing={"ladder": ["stop", rung]}, dead_man=False)
    lab.link_down(cluster.pg1)
    status = lab.monitor.wait_for_state("blocked", 60)
    failure = "command: the command /etc/failoverd/off exited with status 3; its output is in "
    assert failure in status["blocked"]["why"]
    assert "pdu7" not in str(status)
    file = re.search(r"\S+/output/off.txt", status["blocked"]["why"])[0]
    assert lab.monitor.run(["cat", file]).stdout == "no route to pdu7\n"
    assert cluster.pg2.in_recovery


@pytest.mark.campaign
def test_old_primary_is_restarted_if_no_candidate_remains(lab):
    cluster = QuickCluster.build(lab, rate=50, dead_man=False)
    old_primary_takes_writes_again(lab, cluster, cluster.pg1.kill9_all)
    # A probe can see the server before the start's reply has arrived.
    cluster.wait_until(
        lambda: "was restarted as the primary" in cluster.daemon.log_text,
        30,
        "the restart is logged",
    )


@pytest.mark.campaign
def test_unfence_abandons_failover_without_fence_proof(lab):
    cluster = QuickCluster.build(lab, rate=50, dead_man=False)
    lab.drop(lab.monitor, cluster.pg1, 22)
    cluster.pg1.kill9_all()
    cluster.wait_until(lambda: cluster.status()["blocked"], 90, "the failover is blocked")
    # The command comes first, because the failover would continue as soon as the host answers.
    lab.monitor.failoverd("unfence", "pg1", "--yes", "--no-wait")
    lab.heal()
    cluster.wait_until(
        lambda: (s := cluster.status())["state"] == "watching" and s["diagnosis"] == "healthy",
        60,
        "pg1 is watched again",
    )
    assert cluster.status()["primary"] == "pg1"
    assert f"{UNPRIVILEGED} requested that pg1 be restarted" in cluster.daemon.log_text
    assert cluster.pg2.in_recovery
    cluster.ledger.wait_for(50)
    cluster.assert_nothing_lost(cluster.pg1, enough=50)


@pytest.mark.parametrize(
    "program", ["patroni", pytest.param("pacemakerd", marks=pytest.mark.campaign)]
)
@pytest.mark.campaign
def test_other_failover_manager_forces_observe_mode(lab, program):
    def prepare(lab):
        lab.servers[1].run(["cp", shutil.which("sleep") or "/bin/sleep", f"/opt/{program}"])
        running.append(lab.servers[1].spawn([f"/opt/{program}", "600"]))

    running: list[Any] = []
    pg1, pg2 = lab.pair(synchronous=False)
    prepare(lab)
    lab.monitor.write_config(lab.servers)
    lab.monitor.start_daemon()
    obstacle = f"{program} also manages pg2, so failoverd only monitors"
    lab.monitor.wait_until(
        lambda: obstacle in lab.monitor.status().get("outlook", {}).get("obstacles", []),
        20,
        "it has found the other manager",
    )
    assert lab.monitor.status()["mode"] == "observe"
    refused = lab.monitor.failoverd("failover", "--yes", check=False)
    assert obstacle in refused.stderr
    pg1.kill9_all()
    lab.monitor.wait_until(lambda: lab.monitor.status()["would"] != "", 30, "it would have acted")
    assert pg2.in_recovery
    assert not (pg1.data / "standby.signal").exists()
    pg2.run(["pkill", "-x", program])
    running[0].communicate(timeout=10)

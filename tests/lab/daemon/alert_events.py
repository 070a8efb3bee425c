"""The faults and the planned work whose notifications docs/monitoring.md lists.

Each event begins and ends with a healthy cluster, so that one cluster can go through many.
"""

import re
from collections.abc import Callable
from dataclasses import dataclass, field

from tests.lab.harness.checks.metrics_recording import Recording, recorded
from tests.lab.harness.clusters.booted import RECOVERY_S
from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.harness.hosts.powered import PoweredHost, PoweredServer
from tests.support.written import ROOT

LASTING_S = 7 * 60
"""How long a fault lasts in a replay. Only `FailoverdPaused` waits for longer."""
MUCH_WAL = (
    "select count(pg_logical_emit_message(true, 'x', repeat('x', 1000000)))"
    " from generate_series(1, 100)"
)


def first_step(alert: str) -> list[str]:
    """Return the first command in the alert's runbook."""
    runbook = (ROOT / "docs" / "recovery.md").read_text().partition(f"### {alert}\n")[2]
    return re.findall(r"`((?:failoverd|systemctl) [^`]+)`", runbook.partition("\n#")[0])[0].split()


@dataclass
class Stage:
    """A cluster during one event."""

    cluster: InstalledCluster
    recording: Recording
    expected: dict[str, tuple[float, tuple[str, ...]]] = field(default_factory=dict)
    """For each alert, when its cause began, and the words that name the host and the cause."""
    _since_s: float = 0.0

    def begin_next_cause(self) -> None:
        self._since_s = self.recording.length_s

    def run(self, command: str) -> None:
        self.cluster.monitor.failoverd(*command.split(), timeout_s=240)

    def wait_for_problem(self, kind: str) -> None:
        def is_seen() -> bool:
            return kind in (
                problem["kind"] for problem in self.cluster.status()["verdict"]["problems"]
            )

        self.cluster.wait_until(is_seen, RECOVERY_S, f"the verdict has the problem {kind}")

    def wait_until_well(self) -> None:
        self.cluster.wait_until_protected(240)
        self.cluster.wait_until_well(RECOVERY_S)

    def lasts(self, seconds: float = LASTING_S) -> None:
        """Let the present state last, with the results that the periodic checks would have."""
        self.cluster.monitor.failoverd("check", check=False, timeout_s=120)
        self.recording.hold(seconds)

    def expect(self, alert: str, *words: str, shown: str) -> None:
        """Note what the alert must say, and run its runbook's first step, which must show that."""
        self.expected[alert] = self._since_s, words

        def is_shown() -> bool:
            result = self.cluster.monitor.run(first_step(alert), check=False, timeout_s=120)
            outputs.append(result.stdout + result.stderr)
            return re.search(shown, outputs[-1]) is not None

        outputs: list[str] = []
        try:
            self.cluster.wait_until(is_shown, 20, f"the first step for {alert} shows {shown}")
        finally:
            print(alert, *outputs[-1:], sep="\n")  # noqa: T201


def fill(host: PoweredHost, directory: str) -> None:
    host.data_disk.fill()
    host.run(["sh", "-c", f"cat /dev/zero >>{directory}/rest"], check=False)


def make_room(stage: Stage, server: PoweredServer) -> None:
    server.data_disk.make_room()
    stage.cluster.monitor.failoverd("ack", check=False)  # failoverd may have given up starting it.


def wait_until_replaced(stage: Stage, old: PoweredServer, diagnosis: str) -> None:
    stage.cluster.wait_until(
        lambda: stage.cluster.primary is not old, RECOVERY_S, "a standby has taken over"
    )
    shown = f"{old.name} (was )?{diagnosis}, {stage.cluster.primary.name} took over"
    stage.expect("FailoverdFailoverHappened", old.name, diagnosis, shown=shown)


def lose(stage: Stage, standby: PoweredServer) -> None:
    stage.cluster.power_off(standby)
    is_up = lambda: stage.cluster.monitor.metric("failoverd_node_up", node=standby.name)  # noqa: E731
    stage.cluster.wait_until(lambda: is_up() == 0, RECOVERY_S, f"{standby.name} is seen to be down")


# Faults


def crash(stage: Stage) -> None:
    old = stage.cluster.primary
    stage.cluster.kill_postmasters(old)
    wait_until_replaced(stage, old, "crashed")


def lost_primary(stage: Stage) -> None:
    old = stage.cluster.primary
    stage.cluster.power_off(old)
    wait_until_replaced(stage, old, "unreachable")
    stage.expect("FailoverdNoStandby", old.name, "down", shown=f"{old.name} is (down|out of)")
    stage.lasts()
    stage.cluster.power_on(old)


def lost_standby(stage: Stage) -> None:
    (standby,) = stage.cluster.standbys
    lose(stage, standby)
    stage.expect("FailoverdNoStandby", standby.name, "down", shown=f"{standby.name} is down")
    stage.lasts()
    stage.cluster.power_on(standby)


def two_lost_standbys(stage: Stage) -> None:
    first, second = stage.cluster.standbys
    lose(stage, first)
    stage.expect("FailoverdStandbyDown", first.name, "down", shown=f"{first.name} is down")
    stage.lasts()
    stage.begin_next_cause()
    lose(stage, second)
    names = first.name, second.name
    stage.expect("FailoverdNoStandby", *names, "down", shown=f"{second.name}[^.]* (is|are) down")
    stage.lasts()
    # In the other order, the warning would end while it is inhibited, which is not reported.
    stage.cluster.power_on(second)
    stage.cluster.wait_until_protected()
    stage.lasts()
    stage.cluster.power_on(first)


def full_primary(stage: Stage) -> None:
    old = stage.cluster.primary
    fill(old, "/var/lib/postgresql")
    stage.wait_for_problem("disk_full")
    stage.expect("FailoverdDiskFull", old.name, "disk", shown=f"disk of the primary {old.name}")
    stage.lasts()
    stage.begin_next_cause()
    write = ["psql", "-X", "-c", MUCH_WAL]
    stage.cluster.wait_until(
        lambda: old.run(write, user="postgres", check=False).returncode, RECOVERY_S, "it stops"
    )
    wait_until_replaced(stage, old, "crashed")
    stage.lasts()
    make_room(stage, old)


def full_standby(stage: Stage) -> None:
    (standby,) = stage.cluster.standbys
    fill(standby, "/var/lib/postgresql")
    stage.wait_for_problem("disk_full")
    stage.expect("FailoverdDiskFull", standby.name, "disk", shown=f"disk of {standby.name}")
    stage.lasts()

    def has_stopped() -> bool:
        stage.cluster.primary.sql(MUCH_WAL)
        return stage.cluster.status()["nodes"][standby.name]["receiver"] != "streaming"

    stage.cluster.wait_until(has_stopped, RECOVERY_S, "the standby cannot store more WAL")
    stage.lasts()
    make_room(stage, standby)


def fill_own_disk(stage: Stage) -> None:
    def is_keeper_full() -> bool:
        stage.cluster.primary.sql("select pg_switch_wal()")
        return stage.cluster.status()["keeper"]["state"] == "full"

    fill(stage.cluster.monitor, "/var/lib")
    stage.wait_for_problem("disk_full")
    stage.expect(
        "FailoverdDiskFull", "own host", "monitor", "space", shown=r"failoverd's \w+ is full"
    )
    stage.cluster.wait_until(is_keeper_full, RECOVERY_S, "the keeper is full")


def full_own_disk(stage: Stage) -> None:
    fill_own_disk(stage)
    stage.lasts()
    stage.cluster.monitor.data_disk.make_room()


def waiting_commits(stage: Stage) -> None:
    primary, (standby,) = stage.cluster.primary, stage.cluster.standbys
    stage.cluster.reconfigure({"synchronous": "strict"})
    stage.wait_until_well()
    stage.begin_next_cause()
    lose(stage, standby)
    stage.wait_for_problem("writes_down")
    stage.expect("FailoverdCommitsHang", primary.name, standby.name, shown="failoverd relax")
    stage.lasts()
    stage.cluster.power_on(standby)
    stage.wait_until_well()
    stage.cluster.reconfigure({"synchronous": "managed"})


def pause(stage: Stage) -> None:
    stage.run("pause")
    stage.expect("FailoverdPaused", "paused", "monitor", shown="paused by root")
    stage.lasts(3720)
    stage.run("resume --yes")


def crash_during_pause(stage: Stage) -> None:
    primary = stage.cluster.primary
    stage.run("pause --for 1h")
    stage.cluster.kill_postmasters(primary)
    stage.wait_for_problem("writes_down")
    stage.expect(
        "FailoverdWritesDown", primary.name, "crashed", shown=f"(?s){primary.name}.*\n1\\. "
    )
    stage.lasts()
    primary.systemctl("restart", primary.service)
    stage.cluster.wait_for_writes()
    stage.run("resume --yes")


def stopped_daemon(stage: Stage) -> None:
    stage.cluster.monitor.systemctl("stop", "failoverd")
    stage.expect("FailoverdAbsent", "monitor", "metrics", shown=r"inactive \(dead\)")
    stage.recording.hold(LASTING_S)
    stage.cluster.monitor.systemctl("start", "failoverd")


# Planned work


def switchover(stage: Stage) -> None:
    stage.run("switchover --yes")


def maintenance(stage: Stage) -> None:
    (standby,) = stage.cluster.standbys
    stage.run(f"maintenance on {standby.name} --for 1h --yes")
    standby.systemctl("stop", standby.service)
    stage.lasts()
    standby.systemctl("start", standby.service)
    stage.cluster.wait_until_recovered()
    stage.run(f"maintenance off {standby.name}")


def timed_pause(stage: Stage) -> None:
    stage.run("pause --for 1h")
    stage.lasts()
    stage.run("resume --yes")


def rolling_restart(stage: Stage) -> None:
    stage.run("restart --yes")


def reboots(stage: Stage) -> None:
    cluster = stage.cluster
    for host in (*cluster.standbys, cluster.primary):
        cluster.shut_down(host)
        stage.lasts()
        cluster.power_on(host)
        stage.wait_until_well()
    cluster.shut_down(cluster.monitor)
    stage.recording.hold(60)
    cluster.power_on(cluster.monitor)


def add(stage: Stage) -> None:
    address = stage.cluster.boot_empty_host()
    stage.cluster.sync()  # The new host's sshd must survive a power cut.
    stage.run(f"add {address} --name pg3 --yes")
    stage.recording.hold_last_with('node_up{cluster="main",node="pg3"} 0', LASTING_S)


def remove(stage: Stage) -> None:
    stage.run("remove pg3 --yes")
    stage.cluster.power_off(stage.cluster.server("pg3"))


def reload(stage: Stage) -> None:
    stage.run("reload")


def daemon_restart(stage: Stage) -> None:
    stage.cluster.monitor.systemctl("restart", "failoverd")


Event = Callable[[Stage], None]


def play(cluster: InstalledCluster, event: Event) -> Stage:
    """Record the event until the cluster is healthy again. Then end the cooldown, if any."""
    cluster.wait_until(
        lambda: cluster.status()["verdict"]["level"] == "well", RECOVERY_S, "all is well"
    )
    with recorded(cluster.monitor) as recording:
        stage = Stage(cluster, recording)
        event(stage)
        stage.wait_until_well()
    cluster.monitor.failoverd("ack", check=False)
    return stage

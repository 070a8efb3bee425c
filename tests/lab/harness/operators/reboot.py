"""Run `failoverd restart --reboot` on hosts that really boot, behind PgBouncer."""

import os
import subprocess
import sys
from collections import Counter
from collections.abc import Callable
from typing import Any

from tests.lab.harness.clusters.booted import RECOVERY_S
from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.harness.faults.power_cuts import COMMAND_LOG
from tests.lab.harness.lab import Lab
from tests.lab.harness.services.pooler import Pooler, target

RESTART = "failoverd restart --run 'echo patched >>/etc/patches' --reboot"


class Reboots:
    """A cluster from `failoverd setup`, whose hosts are powered on again when they have halted."""

    def __init__(self, lab: Lab, **options: Any) -> None:
        self.cluster = cluster = InstalledCluster.build(lab, **options)
        cluster.monitor.run(["sh", "-c", "ssh-keygen -yf $0 >$0.pub", "/etc/failoverd/id_ed25519"])
        self.pooler = Pooler(lab, monitor=cluster.monitor)
        self.pooler.start()
        entry = target(lab, cluster.monitor)
        owner = (cluster.monitor.etc / "password").stat()
        os.chown(cluster.monitor.etc / "pooler", owner.st_uid, owner.st_gid)
        cluster.reconfigure({"redirect": [entry]})
        cluster.wait_until(
            lambda: cluster.primary.address in self.pooler.databases,
            RECOVERY_S,
            "PgBouncer is set up",
        )
        cluster.wait_until(
            lambda: not cluster.status()["targets"]["pgbouncer"]["owed"],
            RECOVERY_S,
            "it is reloaded",
        )
        cluster.wait_until_protected()
        cluster.sync()
        self.counts: Counter[str] = Counter()
        """How often each host has shut down for a reboot."""
        self.hosts_return = True
        self.timeout_s = 240
        self._command: subprocess.Popen[str] | None = None

    @property
    def step(self) -> str:
        """The current node and step, such as "pg2 rebooting", or "" if unknown."""
        rolling = self.cluster.status().get("rolling_restart")
        return " ".join([*rolling["remaining"][:1], rolling["step"]]) if rolling else ""

    def cycle_power_until(self, condition: Callable[[], object], what: str) -> None:
        def check() -> object:
            for server in self.cluster.servers:
                if server.is_on and server.has_halted:
                    self.counts[server.name] += 1
                    self.cluster.power_off(server)
                if self.hosts_return:
                    self.cluster.power_on(server)
            return condition()

        self.cluster.wait_until(check, self.timeout_s, what)

    def start(self, command: str = RESTART) -> None:
        script = f"echo $$ >/run/command.pid; exec {command} --yes >{COMMAND_LOG} 2>&1"
        self._command = self.cluster.monitor.spawn(["sh", "-c", script])

    @property
    def has_ended(self) -> bool:
        return self._command.poll() is not None

    def finish(self) -> tuple[int, str]:
        """Wait for the command, and return its exit status and output."""
        self.cycle_power_until(lambda: self.has_ended, "the command has ended")
        self._command.communicate()
        output = self.cluster.monitor.path(COMMAND_LOG).read_text()
        sys.stdout.write(f"{output}\n")
        return self._command.returncode, output

    def run(self, command: str = RESTART) -> tuple[int, str]:
        self.start(command)
        return self.finish()

    def lose_terminal(self) -> None:
        self.cluster.monitor.run(["sh", "-c", "kill -KILL $(cat /run/command.pid)"])
        self.finish()

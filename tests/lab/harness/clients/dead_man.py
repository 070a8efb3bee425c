"""Direct calls to a host's dead-man switch."""

import contextlib
import os
import secrets
import signal
import threading
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from failoverd.core.facts.dead_man import RENEWAL_SLACK_S
from failoverd.host_program.program import program
from tests.lab.harness.hosts.host import UNPRIVILEGED
from tests.lab.harness.hosts.server import (
    BIN_DIR,
    DATA_DIR,
    MONITOR_ROLE,
    PORT,
    REPLICATION_PASSWORD,
    REPLICATION_ROLE,
    SOCKET_DIR,
    DatabaseHost,
)
from tests.support.waiting import NotYetError, wait_until

TTL_S = 2.0
GRANT_S = TTL_S + RENEWAL_SLACK_S
"""How long a renewal lets the server run."""


def uptime_s() -> float:
    """Return the uptime, which all lab hosts share."""
    return float(Path("/proc/uptime").read_text().split()[0])


@dataclass
class Answer:
    exit_status: int
    fields: dict[str, str]

    @property
    def verdict(self) -> str:
        return self.fields.get("verdict", "")

    def number(self, name: str) -> float:
        return float(self.fields[name])


class DeadMan:
    """Calls the dead-man verbs as the daemon does, on the host or over SSH from the monitor."""

    def __init__(self, lab, host: DatabaseHost, *, ssh: bool = False) -> None:
        self.lab, self.host, self.ssh = lab, host, ssh
        self.identifier = host.sql("select system_identifier from pg_control_system()")
        self.boot_id = Path("/proc/sys/kernel/random/boot_id").read_text().strip()
        self.arming = self._suspended = ""
        self.renewed_s = 0.0

    def call(self, verb: str, **more: str) -> Answer:
        arguments = {
            "verb": verb, "nonce": secrets.token_hex(8), "data_dir": DATA_DIR, "bin_dir": BIN_DIR,
            "port": str(PORT), "socket_dir": SOCKET_DIR, "system_identifier": self.identifier,
            "boot_id": self.boot_id, "expires": str(int((uptime_s() + 5) * 100)),
            "epoch": "7", "incident": "7", **more,
        }  # fmt: skip
        text = program(arguments).decode()
        if self.ssh:
            words = ["ssh", "-o", "UserKnownHostsFile=/etc/failoverd/known_hosts"]
            words += ["-i", "/etc/failoverd/id_ed25519", f"postgres@{self.host.address}"]
            result = self.lab.monitor.run(
                [*words, "timeout -k 2 9 sh -s"], user=UNPRIVILEGED, input=text, check=False
            )
        else:
            result = self.host.run(["sh", "-s"], user="postgres", input=text, check=False)
        fields = dict(line.partition("=")[::2] for line in result.stdout.splitlines())
        assert fields.get("nonce") == arguments["nonce"], result.stdout + result.stderr
        return Answer(result.returncode, fields)

    def arm(self, **arguments: Any) -> None:
        """Arm the switch. Like the daemon, try again if a busy host has given up."""

        def is_armed() -> bool:
            answer = self.try_to_arm(**arguments)
            if answer.verdict in ("not_armed", "expired", "busy"):
                raise NotYetError(str(answer))
            assert answer.verdict == "armed", answer
            return True

        wait_until(is_armed, 30, "the switch is armed")

    def try_to_arm(self, *, ttl_s: float = TTL_S, hold_s: float = 60.0, **more: str) -> Answer:
        sent_s = uptime_s()
        times = {"ttl": str(int(ttl_s * 100)), "hold": str(int(hold_s * 100))}
        record = {
            "timeline": "1", "role": MONITOR_ROLE, "witnesses": "pg2",
            "peers": f"pg2 host=192.0.2.12 user={REPLICATION_ROLE}",
            "secret_passfile": f"*:*:*:*:{REPLICATION_PASSWORD}",
        }  # fmt: skip
        answer = self.call("dead_man_arm", sent=str(int(sent_s * 100)), **times, **record, **more)
        if answer.verdict == "armed":
            self.arming, self.renewed_s = answer.fields["arming"], sent_s
        return answer

    def renew(self, *, age_s: float = 0.0, **more: str) -> Answer:
        sent_s = uptime_s() - age_s
        arguments = {"arming": self.arming, "sent": str(int(sent_s * 100))}
        answer = self.call("dead_man_renew", **{**arguments, **more})
        if answer.verdict == "renewed":
            self.renewed_s = sent_s
        return answer

    def disarm(self, **more: str) -> Answer:
        return self.call("dead_man_disarm", arming=self.arming, **more)

    def status(self) -> Answer:
        return self.call("dead_man_status")

    @contextlib.contextmanager
    def renewing(self) -> Iterator[list[Answer]]:
        """Renew in the background and yield the replies, without those that expired under load."""
        ended, answers = threading.Event(), [self.renew()]

        def renew() -> None:
            while not ended.wait(0.4):
                answer = self.renew()
                if answer.verdict != "expired":
                    answers.append(answer)

        thread = threading.Thread(target=renew)
        thread.start()
        try:
            yield answers
        finally:
            ended.set()
            thread.join()

    def watcher(self):
        """Return the watcher process, or None if it has exited."""
        status = self.status()
        pid = (
            status.fields["watcher_pid"] if status.fields["watching"] == "yes" else self._suspended
        )
        return next((p for p in self.host.processes("sh") if str(p.pid) == pid), None)

    def signal(self, number: signal.Signals) -> None:
        watcher = self.watcher()
        self._suspended = str(watcher.pid) if number == signal.SIGSTOP else ""
        os.kill(watcher.outer_pid, number)

    def wait_until_fired(self, timeout_s: float = 20) -> float:
        """Wait until the switch has stopped the server, and return the uptime by which it had."""
        wait_until(lambda: is_down(self.host), timeout_s, "it has fired", evidence=self.evidence)
        stopped_s = uptime_s()
        self.wait_for_verdict("fired")
        return stopped_s

    def wait_for_verdict(self, verdict: str, timeout_s: float = 20) -> None:
        what = f"the switch is {verdict}"
        wait_until(
            lambda: self.status().verdict == verdict, timeout_s, what, evidence=self.evidence
        )

    def wait_until_past(self, instant_s: float) -> None:
        wait_until(lambda: uptime_s() > instant_s, 20, "that much time has passed")

    def evidence(self) -> str:
        return f"{self.status()}\n" + "\n".join(map(str, self.host.processes()))


def is_up(host: DatabaseHost) -> bool:
    return host.postmaster is not None and host.sql("select pg_is_in_recovery()") == "f"


def is_down(host: DatabaseHost) -> bool:
    return not [process for process in host.processes("postgres") if process.state != "Z"]

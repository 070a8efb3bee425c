"""The host that runs failoverd. It has only the addresses, SSH key and password of the others."""

import json
import os
import shlex
import signal
import subprocess
import sys
from collections.abc import Callable, Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any

import yaml

from failoverd.config.models import Cluster
from failoverd.config.policy import to_policy
from failoverd.core.readiness.recovery_checks import WITHOUT_GATE
from failoverd.core.readiness.recovery_time import unseen_writes_to_allow_s
from failoverd.setup.install.recovery_option import BY_OPERATOR
from tests.lab.harness import python_tree
from tests.lab.harness.hosts.host import UNPRIVILEGED, UNPRIVILEGED_ID, Host
from tests.lab.harness.hosts.server import (
    DATA_DIR,
    MONITOR_PASSWORD,
    MONITOR_ROLE,
    PORT,
    SERVER_LOG,
    SOCKET_DIR,
    DatabaseHost,
    tail,
)
from tests.lab.harness.machine import ENVIRONMENT, PROGRAMS, run
from tests.support.metrics import samples
from tests.support.waiting import NotYetError, in_vain, wait_until

CLUSTER = "main"
CONFIG = "/etc/failoverd/config.yaml"
CONTROL_SOCKET = "/run/failoverd/control.sock"
STATE_DIR = "/var/lib/failoverd"
LISTEN_ADDRESS, LISTEN_PORT = "127.0.0.1", 9187
DAEMON_SECTION = {
    "listen": f"{LISTEN_ADDRESS}:{LISTEN_PORT}",
    "control_socket": CONTROL_SOCKET,
    "state_dir": STATE_DIR,
    "log": {"format": "json", "level": "info"},
}
FETCH = PROGRAMS / "fetch.py"
# This runs inside any wrapper, so it records failoverd's pid rather than strace's.
RECORD_PID = 'echo $$ >/run/failoverd/daemon.pid; exec "$@"'
STILL_ARMING = ("about to", "just now")
"""What the status says before the first attempt to arm the dead-man switch has ended."""
LENIENT = {"max_data_loss": "128MB", "max_unseen_writes": "10s", "restart_without_standbys": True}
"""The `failover` keys with which even a busy asynchronous cluster recovers without an operator."""


class Unanswered(dict[str, Any]):
    """An empty document that stands in for a reply that the daemon did not give."""

    def __missing__(self, key: str) -> Any:
        raise NotYetError(f"the daemon does not answer: its {key!r} is not known")


class Daemon:
    """One process of `failoverd run`, and its log."""

    def __init__(self, process: subprocess.Popen[bytes], host: Host, log: Path) -> None:
        self._process = process
        self.log = log
        pid_file = host.directory / "run" / "daemon.pid"
        wait_until(
            lambda: pid_file.exists() and pid_file.read_text().endswith("\n"),
            30,
            "failoverd is started",
            evidence=self.tail,
        )
        self.pid = int(pid_file.read_text())
        """The pid inside the monitor's PID namespace."""
        # Listing the processes is too slow to suspend the daemon at a given step of a failover.
        self._outer_pids = [p.outer_pid for p in host.processes() if p.pid == self.pid]

    @property
    def exit_status(self) -> int | None:
        """Return the exit status: None while it runs, and -9 after SIGKILL."""
        return self._process.poll()

    @property
    def log_text(self) -> str:
        return self.log.read_text(errors="replace")

    def tail(self, lines: int = 60) -> str:
        return tail(self.log, lines)

    def signal(self, number: signal.Signals) -> None:
        """Send a signal to failoverd itself. It must be alive."""
        alive = [pid for pid in self._outer_pids if Path(f"/proc/{pid}").exists()]
        is_running = alive and self.exit_status is None
        assert is_running, f"failoverd has ended ({self.exit_status})\n{self.tail()}"
        os.kill(alive[0], number)
        if number is signal.SIGSTOP:
            stat = Path(f"/proc/{alive[0]}/stat")
            wait_until(
                lambda: stat.read_text().rpartition(") ")[2][0] in "Tt",
                20,
                "failoverd is suspended",
            )
        if number is signal.SIGCONT:
            # nsenter stops itself when the program that it waits for is stopped.
            self._process.send_signal(number)

    def wait(self, timeout_s: float = 30) -> int:
        """Wait for the daemon to exit and return its exit status."""
        try:
            return self._process.wait(timeout_s)
        except subprocess.TimeoutExpired:
            raise in_vain(timeout_s, "failoverd has ended", self.tail()) from None

    def stop(self, timeout_s: float = 30) -> int:
        """Send SIGTERM and return the exit status."""
        self.signal(signal.SIGTERM)
        return self.wait(timeout_s)

    def kill(self) -> None:
        """Send SIGKILL if the daemon is still running, and wait until it has exited."""
        if self.exit_status is None:
            self.signal(signal.SIGKILL)
            self.wait(10)


class Monitor(Host):
    def __init__(self, name: str, address: str, directory: Path) -> None:
        self.etc, self.state = directory / "etc", directory / "state"
        writable = {
            "/etc/failoverd": self.etc,
            STATE_DIR: self.state,
            "/run/failoverd": directory / "run",
        }
        for path in (*writable.values(), directory / "log"):
            path.mkdir(parents=True)
            path.chmod(0o750)
            os.chown(path, UNPRIVILEGED_ID, UNPRIVILEGED_ID)
        self._daemons: list[Daemon] = []
        self._fetcher: subprocess.Popen[str] | None = None
        self._fetch = FETCH
        self.daemon_command = python_tree.failoverd_command()
        """The program that `start_daemon` runs."""
        super().__init__(name, address, directory, read_only=python_tree.trees(), writable=writable)
        run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-C", name, "-f", self._key])
        self._private("password", MONITOR_PASSWORD + "\n")
        self._private("known_hosts", "")
        os.chown(self._key, UNPRIVILEGED_ID, UNPRIVILEGED_ID)

    @property
    def _key(self) -> Path:
        return self.etc / "id_ed25519"

    @property
    def public_key(self) -> str:
        return self._key.with_suffix(".pub").read_text()

    def _private(self, name: str, text: str) -> None:
        path = self.etc / name
        path.touch(mode=0o600)
        path.write_text(text)
        os.chown(path, UNPRIVILEGED_ID, UNPRIVILEGED_ID)

    def private_file(self, name: str, text: str, *, mode: int = 0o600) -> None:
        """Write /etc/failoverd/NAME, accessible only to the daemon's user by default."""
        self._private(name, text)
        (self.etc / name).chmod(mode)

    def trust(self, host: DatabaseHost) -> None:
        """Put the host's key into known_hosts."""
        known_hosts = self.etc / "known_hosts"
        known_hosts.write_text(known_hosts.read_text() + host.known_hosts_line)

    def give_login_to_root(self, servers: Iterable[DatabaseHost]) -> None:
        """Copy the SSH key and known hosts to root, who can then log in to the servers by name."""
        files = {name: (self.etc / name).read_text() for name in ("id_ed25519", "known_hosts")}
        files["config"] = "".join(f"Host {s.name}\n  HostName {s.address}\n" for s in servers)
        script = "umask 077; mkdir -p /root/.ssh; cat >/root/.ssh/$0"
        for name, text in files.items():
            self.run(["sh", "-ec", script, name], input=text)

    # Configuration

    @property
    def daemons(self) -> list[Daemon]:
        """Return all daemons started on this host, oldest first."""
        return self._daemons

    def write_config(
        self,
        servers: Iterable[DatabaseHost],
        /,
        *,
        daemon: Mapping[str, Any] | None = None,
        file: str = "config.yaml",
        more: Mapping[str, Iterable[DatabaseHost]] | None = None,
        auto_recovery: bool = True,
        dead_man: bool = True,
        **cluster: Any,
    ) -> str:
        """Write the configuration file and return its path on the monitor's host.

        Each keyword is a section that is merged into the cluster's defaults, for example
        `failover={"cooldown": "0s"}`. `daemon` is merged into the daemon section in the same way.
        The servers' own replication is left `unmanaged`, unless `synchronous=None` omits that key.
        `more` maps the names of additional clusters to their servers; they get the same sections.

        The cluster then gets what it needs to recover by itself without synchronous replication
        and start gates. `dead_man=False` omits the dead-man switch, and `auto_recovery=False`
        writes the settings of `setup --no-auto-recovery` instead.
        """
        clusters = {}
        for name, nodes in {CLUSTER: servers, **(more or {})}.items():
            section = merged(_cluster(nodes), cluster)
            section["accept_differences"] = [*section.get("accept_differences", ()), WITHOUT_GATE]
            clusters[name] = (
                _unattended(section, dead_man=dead_man) if auto_recovery else _attended(section)
            )
        document = {"clusters": clusters, "daemon": merged(DAEMON_SECTION, daemon or {})}
        self._private(file, yaml.safe_dump(document, sort_keys=False))
        return f"/etc/failoverd/{file}"

    # The daemon

    def start_daemon(
        self, config: str = CONFIG, *, wrapper: Sequence[str] = (), words: Sequence[str] = ()
    ) -> Daemon:
        """Start `failoverd run`, optionally under a `wrapper` such as `strace -f -o FILE`."""
        (self.directory / "run" / "daemon.pid").unlink(missing_ok=True)
        log = self.directory / "log" / f"daemon-{len(self._daemons) + 1}.log"
        command = [*wrapper, "sh", "-c", RECORD_PID, "sh"]
        command += [*self.daemon_command, "run", "-c", config, *words]
        with log.open("wb") as output:
            process = subprocess.Popen(
                self.argv(command, UNPRIVILEGED),
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=subprocess.STDOUT,
                env={**self.environment(UNPRIVILEGED), **python_tree.ENVIRONMENT},
                cwd="/",
            )
        try:
            daemon = Daemon(process, self, log)
        except BaseException:
            process.kill()
            process.wait()
            raise
        self._daemons.append(daemon)
        return daemon

    def failoverd(
        self,
        *words: str,
        check: bool = True,
        timeout_s: float = 60,
        config: str = CONFIG,
        package: Path | None = None,
    ) -> subprocess.CompletedProcess[str]:
        """Run a CLI command as the daemon's user. `package` selects another release."""
        environment = {**python_tree.ENVIRONMENT, "FAILOVERD_CONFIG": config}
        if package is not None:
            # Python ignores a directory that it cannot read, and might then run today's code.
            self.run(["test", "-r", f"{package}/failoverd/__init__.py"], user=UNPRIVILEGED)
            environment["PYTHONPATH"] = str(package)
        command = [*python_tree.failoverd_command(), *words]
        return self.run(
            command, user=UNPRIVILEGED, check=check, timeout_s=timeout_s, env=environment
        )

    def failoverd_in_terminal(self, *words: str, typed: str) -> subprocess.CompletedProcess[str]:
        """Run a CLI command in a pseudo-terminal, and answer its prompt with `typed`."""
        environment = {**python_tree.ENVIRONMENT, "FAILOVERD_CONFIG": CONFIG, "SHELL": "/bin/sh"}
        command = shlex.join([*python_tree.failoverd_command(), *words])
        return self.run(
            ["script", "-qefc", command, "/dev/null"],
            user=UNPRIVILEGED, check=False, timeout_s=120, env=environment, input=f"{typed}\n",
        )  # fmt: skip

    def ssh(self, host: DatabaseHost, *words: str) -> subprocess.CompletedProcess[str]:
        """Run a command on `host` as `postgres`, using the daemon's SSH key."""
        options = ["-o", "BatchMode=yes", "-o", "UserKnownHostsFile=/etc/failoverd/known_hosts"]
        command = ["ssh", *options, "-i", "/etc/failoverd/id_ed25519", f"postgres@{host.address}"]
        return self.run([*command, *words], user=UNPRIVILEGED, check=False)

    # The daemon's HTTP API

    def fetch(self, path: str) -> tuple[int, str]:
        """Return the status (0 for no reply) and body of `GET path`, sent from this host."""
        fetcher = self._fetcher
        if fetcher is None or fetcher.poll() is not None:
            command = ["nsenter", "--target", str(self.init_pid), "--net", "--", sys.executable]
            command += ["-I", "-S", str(self._fetch), LISTEN_ADDRESS, str(LISTEN_PORT), "10"]
            fetcher = self._fetcher = subprocess.Popen(
                command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True,
                env=dict(ENVIRONMENT),
            )  # fmt: skip
        assert fetcher.stdin is not None
        assert fetcher.stdout is not None
        fetcher.stdin.write(path + "\n")
        fetcher.stdin.flush()
        answer = json.loads(fetcher.stdout.readline())
        return answer["status"], answer["body"]

    def fetch_with(self, program: Path = FETCH) -> None:
        """Use another client program, with the same line protocol, for further requests."""
        fetcher, self._fetcher, self._fetch = self._fetcher, None, program
        if fetcher is not None:
            fetcher.communicate()

    def get(self, path: str) -> Any:
        """Return the JSON document at `path`."""
        return json.loads(self._body(path))

    def _body(self, path: str) -> str:
        status, body = self.fetch(path)
        if status == 0:
            raise NotYetError(f"GET {path}: {body}\n{self.evidence()}")
        assert status == 200, f"GET {path}: {status} {body}\n{self.evidence()}"
        return body

    def status(self, cluster: str = CLUSTER) -> dict[str, Any]:
        """Return the cluster's status document. It is empty if the daemon does not respond."""
        status, body = self.fetch(f"/api/v1/clusters/{cluster}")
        document = json.loads(body) if status == 200 else None
        return document if isinstance(document, dict) else Unanswered()

    def metrics(self) -> str:
        return self._body("/metrics")

    def metric(self, name: str, **labels: str) -> float | None:
        """Return the first sample with that name and at least those labels, or None."""
        for sample in samples(self.metrics()):
            if sample.name == name and labels.items() <= sample.labels.items():
                return float(sample.value)
        return None

    # Waiting

    def wait_until[Found](
        self,
        predicate: Callable[[], Found],
        timeout_s: float,
        what: str,
        *,
        interval_s: float = 0.05,
    ) -> Found:
        """Return the predicate's first true result. On timeout, show the status and the log."""
        return wait_until(predicate, timeout_s, what, evidence=self.evidence, interval_s=interval_s)

    def wait_ready(self, timeout_s: float = 60) -> None:
        """Wait until `/readyz` returns 200."""

        def ready() -> bool:
            daemon = self._daemons[-1]
            ended = daemon.exit_status
            assert ended is None, f"failoverd ended with {ended}\n{daemon.tail()}"
            return self.fetch("/readyz")[0] == 200

        self.wait_until(ready, timeout_s, "failoverd is ready")

    def wait_for_dead_man(self, cluster: str = CLUSTER) -> None:
        """Wait until the dead-man switch is armed, unless there is none or it cannot be armed."""

        def is_settled() -> bool:
            switch = self.status(cluster)["dead_man"]
            return not switch or not any(words in switch["why"] for words in STILL_ARMING)

        self.wait_until(is_settled, 60, "the daemon has tried to arm the dead-man switch")

    def wait_for_state(self, state: str, timeout_s: float) -> dict[str, Any]:
        """Wait until the cluster is in `state`, and return the status document."""
        self.wait_until(
            lambda: self.status().get("state") == state, timeout_s, f"the cluster is {state}"
        )
        return self.status()

    def evidence(self) -> str:
        """Return the status and the end of each daemon's log, to show when a test fails."""
        logs = [daemon.tail() for daemon in self._daemons]
        return "\n".join(["--- status", json.dumps(self.status(), indent=1), *logs])

    def stop(self) -> None:
        fetcher, self._fetcher = self._fetcher, None
        super().stop()
        for daemon in self._daemons:
            daemon.wait(10)
        if fetcher is not None:
            fetcher.communicate()


def _cluster(nodes: Iterable[DatabaseHost]) -> dict[str, Any]:
    nodes = list(nodes)
    return {
        "nodes": {node.name: {"host": node.address} for node in nodes},
        "postgres": {
            "port": PORT,
            "bin_dir": nodes[0].bin_dir,
            "data_dir": DATA_DIR,
            "socket_dir": SOCKET_DIR,
            "server_log": SERVER_LOG,
        },
        "sql": {
            "user": MONITOR_ROLE,
            "password_file": "/etc/failoverd/password",
            "sslmode": "disable",
        },
        "replication": {"sslmode": "prefer"},  # These servers have no TLS.
        "ssh": {
            "user": "postgres",
            "key_file": "/etc/failoverd/id_ed25519",
            "known_hosts": "/etc/failoverd/known_hosts",
        },
        "synchronous": "unmanaged",
    }


def _unattended(section: Mapping[str, Any], *, dead_man: bool) -> dict[str, Any]:
    """Return a cluster's section with `LENIENT` limits, and a switch that needs no start gate."""
    cluster = Cluster.model_validate(section)
    failover = {**LENIENT, "max_unseen_writes": f"{unseen_writes_to_allow_s(to_policy(cluster))}s"}
    if not cluster.failover.max_data_loss:
        del failover["max_unseen_writes"]
    ladder = section.get("fencing", {}).get("ladder", ["stop"])
    candidates = sum(node.priority != "never" for node in cluster.nodes.values())
    can_arm = "stop" in ladder and (candidates > 1 or len(cluster.nodes) == 1)
    if dead_man and can_arm and not any("dead_man" in rung for rung in ladder):
        ladder = [*ladder, {"dead_man": {}}]
    failover |= section.get("failover", {})
    return merged({**section, "failover": failover}, {"fencing": {"ladder": ladder}})


def _attended(section: Mapping[str, Any]) -> dict[str, Any]:
    result = dict(section)
    for (name, key), value in BY_OPERATOR.items():
        result[name] = {key: value, **result.get(name, {})}
    return result


def merged(below: Mapping[str, Any], above: Mapping[str, Any]) -> dict[str, Any]:
    """Merge `above` into `below` recursively. Other values replace, and None removes the key."""
    result = dict(below)
    for key, value in above.items():
        old = result.get(key)
        if value is None and key in result:
            del result[key]
        elif isinstance(old, Mapping) and isinstance(value, Mapping):
            result[key] = merged(old, value)
        else:
            result[key] = value
    return result

"""Runs the example of deploy/ansible with the real Ansible, against hosts that really boot.

Every host has a user `deploy` with sudo. The only administrator's key is in the control node's SSH
agent, and the secrets are in an encrypted vault.
"""

import functools
import json
import os
import re
import shutil
import subprocess
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import yaml

from tests.lab.harness.hosts.package import PackagedCluster
from tests.lab.harness.hosts.powered import PoweredHost
from tests.lab.harness.hosts.server import SSHD
from tests.lab.harness.machine import ENVIRONMENT, PATH, run
from tests.lab.harness.python_tree import CHECKOUT

SECRETS = {
    "password": "m0nitor 'sec\"ret",
    "replication": "repl1-s3cret",
    "health": "he4lth-s3cret",
}
ADD_USER = """
useradd --create-home --shell /bin/sh deploy
install -d -o deploy -m 700 /home/deploy/.ssh
cat >/home/deploy/.ssh/authorized_keys
echo 'deploy ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/deploy
"""
START_SSHD = """
rm -f /etc/ssh/ssh_host_*
ssh-keygen -q -t ed25519 -N '' -f /etc/ssh/ssh_host_ed25519_key
cat >/etc/ssh/sshd_config
systemctl start ssh systemd-user-sessions
"""
FINGERPRINT = """
find /etc /root/.ssh /usr/local/bin /usr/local/libexec /usr/bin/failoverd /var/cache/failoverd.* \
  /var/lib/dpkg/status /var/lib/postgresql/.ssh ! -type d -printf '%p %i %C@\\n' 2>/dev/null
systemctl show -p Id -p InvocationID -p ExecReload failoverd failoverd-keeper failoverd-health
"""
SERVER_FINGERPRINT = """
select pg_postmaster_start_time(), pg_is_in_recovery(),
       (select md5(string_agg(rolname || rolpassword, '' order by rolname)) from pg_authid)
"""
RECAP = re.compile(r"^monitor +: ok=\d+ +changed=(\d+)", re.MULTILINE)
REPORT = re.compile(
    r'^(?:TASK \[|changed: |fatal: |failed: |\[ERROR\]| +"(?:msg|stderr)": "[^"]).*', re.MULTILINE
)


@functools.cache
def ansible_programs() -> Path:
    """Return the directory of the pinned Ansible, or of the one that ANSIBLE_BIN names."""
    if other := os.environ.get("ANSIBLE_BIN"):
        return Path(other)
    run(["make", "-C", CHECKOUT, ".cache/ansible/ready"], env=os.environ, timeout_s=600)
    return CHECKOUT / ".cache/ansible/bin"


@dataclass(frozen=True)
class Play:
    status: int
    output: str

    @property
    def changes(self) -> int:
        """The number of tasks that reported a change. The play must have succeeded."""
        assert self.status == 0, self.summary
        return int(RECAP.findall(self.output)[-1])

    @property
    def summary(self) -> str:
        return "\n".join(line[:1500] for line in REPORT.findall(self.output)[-14:]) or self.output


class ControlNode:
    """A copy of deploy/ansible, in which a test edits `inventory` and `variables`."""

    def __init__(self, cluster: PackagedCluster, package: Path) -> None:
        self._cluster = cluster
        self._home = cluster.lab.directory / "control"
        self._runs = 0
        self.project = self._home / "ansible"
        shutil.copytree(CHECKOUT / "deploy/ansible", self.project)
        shutil.copy(package, self.project / f"failoverd{package.suffix}")
        self.inventory = yaml.safe_load((self.project / "inventory.yml").read_text())
        self.nodes: dict[str, Any] = self.inventory["postgres"]["hosts"]
        self.variables: dict[str, Any] = self.inventory["failoverd"]["vars"]
        self.secrets = set(SECRETS.values())
        """The texts that must appear in no output and no log."""
        # By default, Ansible polls its workers a thousand times a second.
        (self._home / ".ansible.cfg").write_text("[defaults]\ninternal_poll_interval = 0.05\n")
        self._prepare_hosts()
        self._create_vault()

    def _prepare_hosts(self) -> None:
        cluster, key = self._cluster, self._home / "id_ed25519"
        run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", key])
        for file in cluster.monitor.etc.iterdir() if not cluster.setup_output else ():
            file.unlink()
        cluster.monitor.run(
            ["sh", "-ec", START_SSHD], input=f"{SSHD}Subsystem sftp internal-sftp\n"
        )
        known_hosts = ""
        for host in cluster.hosts:
            host.run(["sh", "-ec", ADD_USER], input=key.with_suffix(".pub").read_text())
            public = host.run(["cat", "/etc/ssh/ssh_host_ed25519_key.pub"]).stdout
            known_hosts += f"{host.address} {public}"
        (self._home / "known_hosts").write_text(known_hosts)
        cluster.sync()

    def admit(self, host: PoweredHost) -> None:
        """Prepare a host that replaces another, as its provisioning would."""
        host.run(["sh", "-ec", ADD_USER], input=(self._home / "id_ed25519.pub").read_text())
        file = self._home / "known_hosts"
        run(["ssh-keygen", "-R", host.address, "-f", file])
        public = host.run(["cat", "/etc/ssh/ssh_host_ed25519_key.pub"]).stdout
        file.write_text(f"{file.read_text()}{host.address} {public}")

    def _create_vault(self) -> None:
        (self._home / "vault-password").write_text("lab\n")
        vault = self.project / "group_vars/failoverd/vault.yml"
        vault.parent.mkdir(parents=True)
        vault.write_text(json.dumps({f"vault_failoverd_{k}": v for k, v in SECRETS.items()}))
        result = self._run(f"ansible-vault encrypt {vault}")
        assert result.status == 0, result.output

    def play(self, command: str) -> Play:
        """Run a command in the project, and fail if its most verbose output shows a secret."""
        (self.project / "inventory.yml").write_text(yaml.safe_dump(self.inventory))
        began, result = time.monotonic(), self._run(command)
        self._runs += 1
        (self._home / f"run-{self._runs}.log").write_text(result.output)
        print(f"run {self._runs}, {time.monotonic() - began:.0f} s: {command.strip()}")  # noqa: T201
        self._assert_no_secret_in(result.output)
        return result

    def _run(self, command: str) -> Play:
        home = self._home
        environment = {
            **ENVIRONMENT,
            "PATH": f"{ansible_programs()}:{PATH}",
            "HOME": str(home),
            "ANSIBLE_HOME": str(home / "state"),
            "ANSIBLE_VAULT_PASSWORD_FILE": str(home / "vault-password"),
            "ANSIBLE_VERBOSITY": "3",
            "ANSIBLE_DIFF_ALWAYS": "true",
            "ANSIBLE_SSH_ARGS": (
                f"-F none -o UserKnownHostsFile={home}/known_hosts"
                " -o ControlMaster=auto -o ControlPersist=60s"
            ),
            # The path of a Unix socket is short, and each run has its own /mnt.
            "ANSIBLE_SSH_CONTROL_PATH_DIR": "/mnt",
            "ANSIBLE_PYTHON_INTERPRETER": "/usr/bin/python3",
        }
        # The agent and the shared connections end with the PID namespace.
        script = f"""
            mount -t tmpfs tmpfs /mnt
            eval "$(ssh-agent -s -a /mnt/agent)" >/dev/null
            ssh-add -q {home}/id_ed25519
            {command}
        """
        words = ["unshare", "--pid", "--mount-proc", "--fork", "--kill-child", "sh", "-ec", script]
        result = subprocess.run(
            self._cluster.lab.app.argv_in_network(words), cwd=self.project, env=environment,
            stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True,
            timeout=900, check=False,
        )  # fmt: skip
        return Play(result.returncode, result.stdout)

    def _assert_no_secret_in(self, text: str) -> None:
        # Quoting can split a secret at a space or a quotation mark.
        words = {max(re.split(r"[\s'\"]", secret), key=len) for secret in self.secrets}
        assert [
            line[:300] for line in text.splitlines() if any(word in line for word in words)
        ] == []

    def assert_logs_have_no_secret(self) -> None:
        """Search the journals, which have the arguments of every sudo command and every module."""
        cluster = self._cluster
        for host in self._running_hosts():
            journal = host.run(["journalctl", "--no-pager", "--all", "-o", "json"]).stdout
            assert "COMMAND=" in journal
            self._assert_no_secret_in(journal)
        for log in (
            cluster.monitor.log_text,
            *(server.server_log_text for server in cluster.servers),
        ):
            self._assert_no_secret_in(log)

    def _running_hosts(self) -> list[PoweredHost]:
        return [host for host in self._cluster.hosts if host.is_on]

    def fingerprint(self) -> set[str]:
        """Return lines that differ if a file, a password, a reload or a restart does."""
        lines = set()
        for host in self._running_hosts():
            text = host.run(["sh", "-c", FINGERPRINT], check=False).stdout
            if host is not self._cluster.monitor and host.postmaster:
                text += host.sql(SERVER_FINGERPRINT)
            lines |= {f"{host.name}: {line}" for line in text.splitlines()}
        return lines

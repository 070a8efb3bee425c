"""A host with Debian's Barman, which streams WAL from whichever server is the primary."""

import shutil
from collections.abc import Sequence
from typing import Self

from tests.lab.harness.hosts.host import Host, wait_until_listening
from tests.lab.harness.hosts.server import DatabaseHost, quoted, tail
from tests.lab.harness.lab import Lab
from tests.lab.harness.services.backups import BACKUP_ADDRESS, wait_for_all_wal
from tests.support.waiting import wait_until
from tests.support.written import block

HOME = "/var/lib/barman"
RULES = "".join(f"host {db} barman {BACKUP_ADDRESS}/32 trust\n" for db in ("all", "replication"))
RESTORE_COMMAND = "barman-wal-restore -U barman backup main %f %p"
CREATE_KEY = """
umask 077; mkdir -p ~/.ssh; cd ~/.ssh
ssh-keygen -q -t ed25519 -N '' -f id_ed25519
echo 'StrictHostKeyChecking accept-new' >config
cat id_ed25519.pub
"""
START_SSHD = f"""
chown barman: {HOME}; install -d -o barman /var/log/barman; usermod -p '*' barman
ln -s {HOME}/barman.log /var/log/barman/barman.log
ssh-keygen -q -t ed25519 -N '' -f /etc/ssh/lab_key
/usr/sbin/sshd -f /dev/null -h /etc/ssh/lab_key
"""
IS_STREAMING = (
    "select count(*) from pg_stat_replication"
    " where application_name = 'barman_receive_wal' and state = 'streaming'"
)


class Barman(Host):
    """Barman with the server `main`. Its cron job runs only while a test waits for Barman."""

    def __init__(self, lab: Lab, like: DatabaseHost) -> None:
        self._storage = lab.directory / "backup/storage"
        self._storage.mkdir(parents=True)
        super().__init__(
            "backup", BACKUP_ADDRESS, self._storage.parent, writable={HOME: self._storage},
            read_only=like.read_only, tree=like.tree,
        )  # fmt: skip

    @classmethod
    def create(cls, lab: Lab, servers: Sequence[DatabaseHost], test_file: str) -> Self:
        """Configure Barman as docs/backups.md does. The first server is the primary."""
        barman = lab.connected(cls(lab, servers[0]))
        lab.add_evidence(lambda: tail(barman._storage / "barman.log", 25))
        barman.run(["sh", "-ec", START_SSHD])
        wait_until_listening(barman, 22)
        settings = block("backups.md", "streaming_conninfo", test_file)
        settings += f"\npath_prefix = {servers[0].bin_dir}\nimmediate_checkpoint = true\n"
        barman.run(["tee", "/etc/barman.d/main.conf"], input=settings)
        own_key = barman.run(["sh", "-ec", CREATE_KEY], user="barman").stdout
        servers[0].sql("create role barman login superuser")
        for server in servers:
            key = server.run(["sh", "-ec", CREATE_KEY], user="postgres").stdout
            _append(barman, "barman", ".ssh/authorized_keys", key)
            _append(server, "postgres", ".ssh/authorized_keys", own_key)
            _append(barman, "root", "/etc/hosts", f"\n{server.address} {server.name}\n")
            _append(server, "root", "/etc/hosts", f"\n{barman.address} {barman.name}\n")
            _append(server, "postgres", server.sql("show hba_file"), RULES)
            setting = f"restore_command = {quoted(RESTORE_COMMAND)}\n"
            _append(server, "postgres", server.sql("show config_file"), setting)
            server.sql("select pg_reload_conf()")
        _append(barman, "root", "/etc/hosts", f"{barman.address} {barman.name}\n")
        barman.wait_until_streaming(servers[0])
        return barman

    def barman(self, *words: str) -> str:
        return self.run(["barman", *words], user="barman", timeout_s=120).stdout

    def wait_until_streaming(self, primary: DatabaseHost) -> None:
        def is_streaming() -> bool:
            if primary.sql(IS_STREAMING) == "1":
                return True
            self.barman("cron")
            return False

        wait_until(is_streaming, 60, f"Barman streams from {primary.name}", interval_s=2)

    def wait_until_complete(self, primary: DatabaseHost) -> None:
        """Wait until Barman has archived all WAL that the primary has written, without a gap."""

        def archived_files() -> set[str]:
            self.run(["barman", "archive-wal", "main"], user="barman", check=False)
            return {path.name for path in self._storage.glob("main/wals/**/0*") if path.is_file()}

        self.wait_until_streaming(primary)
        wait_for_all_wal(primary, archived_files, "Barman", 60)

    def stop(self) -> None:
        super().stop()
        shutil.rmtree(self._storage / "main", ignore_errors=True)


def _append(host: Host, user: str, file: str, text: str) -> None:
    host.run(["sh", "-ec", 'cd; umask 077; cat >>"$0"', file], user=user, input=text)

"""Remembers the password or SSH key that each server last accepted from the daemon.

An operator replaces a secret's file first, and `failoverd setup` changes the servers later. Until a
server accepts the new secret, the daemon logs in to it with the earlier one. That also covers a
node that was down during the rotation. Only the daemon remembers anything.

The secrets must not reach the disk or a backup, because their files may be encrypted or on a tmpfs.
They are kept in the runtime directory, which survives a restart of the daemon but not a reboot.
"""

import contextlib
import json
import stat
import threading
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path

from failoverd.config.models import Cluster, Replication, Sql
from failoverd.config.policy import merge_sections, node_settings, password_file
from failoverd.config.section import Ssh
from failoverd.durable_file import write_file


def accepted_file(control_socket: Path) -> Path:
    """Name the file after the daemon's socket, because several daemons may share a directory."""
    return control_socket.with_name(f"{control_socket.name}.secrets")


def ssh_login(host: str, ssh: Ssh) -> str:
    return f"the SSH login {ssh.user}@{host}:{ssh.port}"


def sql_login(host: str, port: int, sql: Sql) -> str:
    """Name a login, or return "" if its password is given as `password`, which is never stored."""
    return "" if sql.password else f"the SQL login {sql.user}@{host}:{port}"


def replication_login(cluster: str, role: Replication) -> str:
    """Name a cluster's replication login, or return "" unless it has a `password_file`."""
    return f"the replication login {role.user} of {cluster}" if role.password_file else ""


class AcceptedSecrets:
    """The last accepted secret of each login. It stays empty until `keep_in` is called."""

    def __init__(self) -> None:
        self._file: Path | None = None
        self._warn: Callable[[str], object] = lambda _: None
        self._accepted: Mapping[str, str] = {}
        self._saved: Mapping[str, str] = self._accepted
        self._refused: dict[str, str] = {}
        self._saving = threading.Lock()

    def keep_in(self, file: Path, warn: Callable[[str], object]) -> None:
        """Load what an earlier process stored in the file, and store changes there.

        Nothing is remembered in a directory such as /tmp, where others could plant the file.
        """
        with contextlib.suppress(OSError):  # The daemon creates a missing directory.
            if file.parent.stat().st_mode & (stat.S_IWGRP | stat.S_IWOTH):
                warn(
                    f"others can write to {file.parent}, so a replaced secret takes effect at once;"
                    " set daemon.control_socket to a path in a private directory"
                )
                return
        self._file, self._warn = file, warn
        self._accepted = self._saved = read_accepted(file)

    def get(self, login: str) -> str | None:
        return self._accepted.get(login)

    def candidates(self, login: str, configured: str | None) -> list[str]:
        """Return the secrets to try, in order. `configured` is None if its file is unreadable.

        A new secret that was refused comes last, so that it does not fill the server's log.
        """
        secrets = list(dict.fromkeys(filter(None, (configured, self.get(login)))))
        return sorted(secrets, key=lambda secret: secret == self._refused.get(login))

    def note_refused(self, login: str, secret: str) -> None:
        accepted = self.get(login)
        if accepted not in (None, secret) and login not in self._refused:
            self._warn(
                f"the new secret for {login} is not valid yet, so failoverd keeps using the earlier"
                " one; to finish the rotation, run: failoverd setup"
            )
        if accepted is not None:
            self._refused[login] = secret

    def note_accepted(self, login: str, secret: str) -> None:
        if self._file is None or not login:
            return
        if secret != self.get(login):
            self._accepted = {**self._accepted, login: secret}
            self._refused.pop(login, None)
        if self._saved is not self._accepted:
            threading.Thread(target=self._save, args=[self._file]).start()

    def _save(self, file: Path) -> None:
        """Write the file if it is outdated. A failed write is repeated with the next login."""
        while self._saved is not self._accepted and self._saving.acquire(blocking=False):
            try:
                accepted = self._accepted
                write_file(file, json.dumps(accepted))
                self._saved = accepted
            except OSError:
                return
            finally:
                self._saving.release()


ACCEPTED = AcceptedSecrets()


def read_text(file: Path) -> str:
    """Return the file's text, or "" if it cannot be read."""
    try:
        return file.read_text()
    except OSError, UnicodeDecodeError:
        return ""


def read_accepted(file: Path, read: Callable[[Path], str] = read_text) -> dict[str, str]:
    """Return the secrets that a daemon has stored, or nothing if they cannot be read."""
    try:
        stored = json.loads(read(file))
    except ValueError:
        return {}
    entries = stored.items() if isinstance(stored, dict) else ()
    return {login: secret for login, secret in entries if isinstance(secret, str)}


@dataclass(frozen=True, slots=True)
class ReplacedSecret:
    """A file whose secret is not the one that a server last accepted from the daemon."""

    file: Path
    where: str
    """The node or redirect target, or "" for the whole cluster."""


def replaced_secrets(
    name: str, cluster: Cluster, stored_in: Path, read: Callable[[Path], str] = read_text
) -> Iterator[ReplacedSecret]:
    """Compare the cluster's secret files with what the daemon has stored. That needs root."""
    accepted = read_accepted(stored_in, read)
    for login, file, where in _logins(name, cluster):
        if file is not None and login in accepted:
            text = read(file)  # A key is the whole file, and a password its first line.
            if accepted[login] not in (text, text.partition("\n")[0]):
                yield ReplacedSecret(file, where)


def _logins(name: str, cluster: Cluster) -> Iterator[tuple[str, Path | None, str]]:
    role = cluster.replication
    yield replication_login(name, role), role.password_file, ""
    for node in cluster.nodes:
        settings = node_settings(cluster, node)
        login = sql_login(settings.host, settings.postgres.port, settings.sql)
        yield login, password_file(settings.sql), node
        if settings.transport == "ssh":
            yield ssh_login(settings.host, settings.ssh), settings.ssh.key, node
    for target in cluster.redirect:
        if target.pgbouncer is not None and target.pgbouncer.transport != "local":
            ssh = merge_sections(cluster.ssh, target.pgbouncer.ssh)
            yield ssh_login(target.pgbouncer.host, ssh), ssh.key, target.called

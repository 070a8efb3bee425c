"""A pgBackRest archive on shared storage, and a backup server that streams WAL through a slot."""

import shutil
from collections.abc import Callable, Collection, Sequence
from typing import Self

from failoverd.core.facts.values import Lsn
from tests.lab.harness.hosts.host import Host
from tests.lab.harness.hosts.server import (
    DATA_DIR,
    REPLICATION_PASSWORD,
    REPLICATION_ROLE,
    SHARED,
    SOCKET_DIR,
    DatabaseHost,
    give_to_postgres,
    quoted,
    tail,
)
from tests.lab.harness.hosts.systemd_host import SystemdHost
from tests.lab.harness.lab import Lab
from tests.support.waiting import NotYetError, wait_until

SEGMENT_BYTES = 16 * 2**20
ARCHIVE = f"{SHARED}/archive"
PGBACKREST = f"{ARCHIVE}/pgbackrest"
ARCHIVE_SETTINGS = {
    "archive_mode": "on",
    "archive_command": f"{PGBACKREST} archive-push %p",
    "restore_command": f'{PGBACKREST} archive-get %f "%p"',
}
PGBACKREST_WITH_FAULTS = f"""\
#!/bin/sh
waited=0
while [ -e {ARCHIVE}/delay ] && [ "$waited" -lt "$(cat {ARCHIVE}/delay)" ]; do
    sleep 1
    waited=$((waited + 1))
done
[ ! -e {ARCHIVE}/disconnected ] || set -- --repo1-path={ARCHIVE}/unmounted "$@"
exec pgbackrest --config={ARCHIVE}/pgbackrest.conf --stanza=main "$@"
"""
PGBACKREST_SETTINGS = f"""\
[global]
repo1-path={ARCHIVE}/repository
repo1-bundle=y
repo1-retention-full=9
log-level-file=off
compress-type=lz4
start-fast=y
[main]
pg1-path={DATA_DIR}
pg1-socket-path={SOCKET_DIR}
"""
BACKUP_ADDRESS = "192.0.2.4"
# Like Barman's cron job, this starts the receiver again whenever it has ended.
RECEIVE = """
setsid sh -c 'while :; do "$@"; sleep 1; done' sh "$@" >>/backup/log 2>&1 </dev/null &
echo $! >/backup/pid
"""


class Archive:
    """A pgBackRest repository that every database host of the lab can reach."""

    def __init__(self, lab: Lab) -> None:
        self._directory = lab.directory / "shared/archive"
        self.repository = self._directory / "repository"
        self.repository.mkdir(parents=True)
        give_to_postgres(self.repository)
        (self._directory / "pgbackrest.conf").write_text(PGBACKREST_SETTINGS)
        (self._directory / "pgbackrest").write_text(PGBACKREST_WITH_FAULTS)
        (self._directory / "pgbackrest").chmod(0o755)

    @classmethod
    def create(cls, lab: Lab, servers: Sequence[DatabaseHost]) -> Self:
        """Make running servers use a new archive. The first is the primary.

        This restarts them, so call it before a daemon runs.
        """
        archive = cls(lab)
        archive.pgbackrest(servers[0], "stanza-create")
        lines = "".join(f"{name} = {quoted(value)}\n" for name, value in ARCHIVE_SETTINGS.items())
        for server in servers:
            file = server.sql("show config_file")
            server.run(["sh", "-c", 'cat >>"$0" && sync "$0"', file], input=lines)
            if isinstance(server, SystemdHost):
                server.systemctl("stop", server.service)
            else:
                server.pg_ctl_stop()
            server.start()
        for standby in servers[1:]:
            standby.wait_until_streaming()
        return archive

    def pgbackrest(self, server: DatabaseHost, *words: str) -> str:
        return server.run([PGBACKREST, *words], user="postgres", timeout_s=600).stdout

    def back_up(self, primary: DatabaseHost) -> None:
        self.pgbackrest(primary, "backup", "--type=full")

    def restore(self, host: DatabaseHost, timeout_s: float = 120) -> None:
        """Restore the latest backup and all WAL on an empty host, as a primary without archive."""
        host.run(["mkdir", "-p", "-m", "700", DATA_DIR], user="postgres")
        self.pgbackrest(host, "restore", "--archive-mode=off")
        if not (host.data / "postgresql.conf").exists():  # Debian keeps it outside the backup.
            (host.data / "pg_hba.conf").write_text("local all all peer\n")
            host.configure({"unix_socket_directories": SOCKET_DIR, "hot_standby": "off"})
        host.start()
        host.wait_for_sql("select pg_is_in_recovery()", "f", timeout_s)

    def files(self) -> set[str]:
        """Return the names of the archived WAL and history files."""
        paths = self.repository.glob("archive/main/*/**/0*")
        return {p.name.partition("-")[0] for p in paths if p.suffix in (".lz4", ".bz2", ".history")}

    def wait_until_complete(self, primary: DatabaseHost, timeout_s: float = 60) -> None:
        """Wait until the archive has all WAL that the primary has written, without a gap."""
        wait_for_all_wal(primary, self.files, "the archive", timeout_s)

    def slow_down(self, seconds: int) -> None:
        """Delay every call by that long, or until `repair`."""
        (self._directory / "delay").write_text(f"{seconds}\n")

    def work_in_parallel(self) -> None:
        """Transfer several files at once, with a compression that is slow for random data."""
        options = "bz2\narchive-async=y\nprocess-max=2\nspool-path=/tmp/spool"
        settings = PGBACKREST_SETTINGS.replace("lz4", options)
        (self._directory / "pgbackrest.conf").write_text(settings)

    def disconnect(self) -> None:
        """Make every call fail at once, as if the storage were not mounted."""
        (self._directory / "disconnected").touch()

    def repair(self) -> None:
        for fault in ("delay", "disconnected"):
            (self._directory / fault).unlink(missing_ok=True)


class BackupServer(Host):
    """A host whose pg_receivewal streams from whichever server is the primary."""

    slot = "backup"

    def __init__(self, lab: Lab, servers: Sequence[DatabaseHost]) -> None:
        self._servers = servers
        self._storage = lab.directory / "backup/storage"
        (self._storage / "wal").mkdir(parents=True)
        super().__init__(
            "backup", BACKUP_ADDRESS, self._storage.parent, writable={"/backup": self._storage},
            read_only=servers[0].read_only, tree=servers[0].tree,
        )  # fmt: skip

    @classmethod
    def create(cls, lab: Lab, servers: Sequence[DatabaseHost]) -> Self:
        """Create the slot on the first server, which is the primary, and stream through it."""
        backup_server = lab.connected(cls(lab, servers))
        lab.add_evidence(lambda: tail(backup_server._storage / "log", 10))
        servers[0].sql(f"select pg_create_physical_replication_slot('{cls.slot}', true)")
        backup_server.start_receiver()
        backup_server.wait_until_streaming(servers[0])
        return backup_server

    def start_receiver(self) -> None:
        conninfo = (
            f"host={','.join(server.address for server in self._servers)} user={REPLICATION_ROLE}"
            " target_session_attrs=read-write connect_timeout=2 tcp_user_timeout=5000"
            " application_name=barman_receive_wal"
        )
        receiver = [f"{self._servers[0].bin_dir}/pg_receivewal", "--no-loop", "-D", "/backup/wal"]
        receiver += ["--slot", self.slot, "--status-interval=1", "-d", conninfo]
        self.run(["sh", "-c", RECEIVE, "sh", *receiver], env={"PGPASSWORD": REPLICATION_PASSWORD})

    def stop_receiver(self) -> None:
        self.run(["sh", "-c", 'kill -TERM "-$(cat /backup/pid)"'])
        wait_until(lambda: not self.processes("pg_receivewal"), 20, "the receiver has ended")

    def wait_until_streaming(self, primary: DatabaseHost, timeout_s: float = 60) -> None:
        state = (
            "select state from pg_stat_replication join pg_replication_slots on pid = active_pid"
            f" where slot_name = '{self.slot}'"
        )
        primary.wait_for_sql(state, "streaming", timeout_s)

    def files(self) -> set[str]:
        """Return the names of the received WAL and history files."""
        return {path.name for path in (self._storage / "wal").iterdir()}

    def wait_until_complete(self, primary: DatabaseHost, timeout_s: float = 60) -> None:
        """Wait until this host has all WAL that the primary has written, without a gap."""
        wait_for_all_wal(primary, self.files, "the backup server", timeout_s)

    @property
    def log_text(self) -> str:
        return (self._storage / "log").read_text(errors="replace")

    def stop(self) -> None:
        super().stop()
        shutil.rmtree(self._storage / "wal", ignore_errors=True)


def wait_for_all_wal(
    primary: DatabaseHost, files: Callable[[], Collection[str]], place: str, timeout_s: float
) -> None:
    """Complete the current segment, and wait for every file that a recovery up to it would read."""
    primary.sql("select pg_logical_emit_message(false, 'lab', '')")
    last = primary.sql("select pg_walfile_name(pg_switch_wal())")
    starts = _first_segments(primary, int(last[:8], 16))

    def is_complete() -> bool:
        names = {*files()}
        first = min(_segment_number(name) for name in {last, *names} if "." not in name)
        needed = {f"{timeline:08X}.history" for timeline in starts if starts[timeline] > first}
        for number in range(first, _segment_number(last) + 1):
            timeline = max(timeline for timeline, start in starts.items() if start <= number)
            needed.add(f"{timeline:08X}{number // 256:08X}{number % 256:08X}")
        if missing := needed - names:
            raise NotYetError(f"missing: {sorted(missing)}")
        return True

    wait_until(is_complete, timeout_s, f"{place} has all WAL", interval_s=0.2)


def _first_segments(primary: DatabaseHost, timeline: int) -> dict[int, int]:
    """Return the number of the first segment of this timeline and of each of its ancestors."""
    history = primary.sql(f"select pg_read_file('pg_wal/{timeline:08X}.history', 0, 99999, true)")
    forks = [line.split() for line in history.splitlines() if line]
    timelines = [*(int(fork[0]) for fork in forks), timeline]
    starts = [0, *((Lsn.parse(fork[1]) - Lsn(0)) // SEGMENT_BYTES for fork in forks)]
    return dict(zip(timelines, starts, strict=True))


def _segment_number(name: str) -> int:
    return int(name[8:16], 16) * 256 + int(name[16:24], 16)

"""A cluster like one in production: large, busy, archived, and streamed to a backup server.

    production = Production.build(lab)      # prepared by `failoverd setup`
    production.dirty_buffers()
    production.cluster.power_off(production.cluster.primary)

The data is built once and cached as a disk image, which every server starts from. Tests get the
reduced scale unless LAB_SCALE is `full`, which needs 12 GB of memory.
"""

import hashlib
import os
import pwd
import subprocess
import tempfile
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Self

from failoverd.demo.binaries import alone_in, cache_directory
from tests.lab.harness import python_tree
from tests.lab.harness.clusters.booted import HBA, RECOVERY_S, BootedCluster
from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.harness.hosts.host import UNPRIVILEGED
from tests.lab.harness.hosts.powered import PgdgServer
from tests.lab.harness.hosts.server import (
    APPLICATION_ROLE,
    HOME,
    MONITOR_ROLE,
    REPLICATION_PASSWORD,
    REPLICATION_ROLE,
    ROLES,
    SETTINGS,
    quoted,
)
from tests.lab.harness.lab import Lab
from tests.lab.harness.machine import PROGRAMS, run
from tests.lab.harness.services.backups import ARCHIVE_SETTINGS, Archive, BackupServer
from tests.support.waiting import wait_until


@dataclass(frozen=True, slots=True)
class Scale:
    databases: int
    relations: int
    """The tables and indexes of all databases together, without the catalogs."""
    dirty_mb: int
    """The size of the one large table, all of whose pages `dirty_buffers` changes."""
    sessions: int

    @property
    def max_connections(self) -> int:
        return self.sessions + 100

    @property
    def rows(self) -> int:
        return self.dirty_mb * PAGES_PER_MB * ROWS_PER_PAGE


FULL = Scale(databases=50, relations=50_000, dirty_mb=1024, sessions=300)
"""The small relations and their catalogs add another gigabyte to the large table."""
SMALL = Scale(databases=3, relations=300, dirty_mb=16, sessions=12)
SCALES = {"full": FULL, "small": SMALL}

PAGES_PER_MB, ROWS_PER_PAGE = 128, 7
CACHE = cache_directory() / "production"
FILE_SYSTEM = "ext4"
TABLESPACE = f"{HOME}/tablespace"
SESSIONS = PROGRAMS / "sessions.py"
COUNT_SESSIONS = (
    f"select count(*) from pg_stat_activity where usename = '{APPLICATION_ROLE}'"
    " and datname ~ '^tenant_'"
)
FILL = rf"""
drop owned by {MONITOR_ROLE};
drop role {MONITOR_ROLE};
create tablespace second location '{TABLESPACE}';
create extension pg_buffercache;
begin;
create table orders (id int, version int, note char(950)) with (fillfactor = 90);
copy orders (id, version, note) from program 'seq {{rows}} | sed "s/.*/&,0,order &/"' (format csv, freeze);
alter table orders add primary key (id) using index tablespace second;
commit;
vacuum analyze;
create database tenant_0 owner {APPLICATION_ROLE};
\connect tenant_0
set role {APPLICATION_ROLE};
select format('create table table_%s (id int primary key, version int)', n),
       format('insert into table_%s values (1, 0)', n) from generate_series(0, {{tables}} - 1) n \gexec
reset role;
select 'vacuum (freeze, analyze) ' || oid::regclass from pg_class
 where relkind = 'r' and relnamespace = 'pg_catalog'::regnamespace \gexec
\connect postgres
select format('create database tenant_%s template tenant_0 strategy file_copy tablespace %s',
              n, case n % 10 when 1 then 'second' else 'pg_default' end)
  from generate_series(1, {{databases}} - 1) n \gexec
"""  # noqa: E501
# A sequential scan would use a small ring of buffers, and write each page out at once. The pauses
# keep the WAL rate under 8 MB/s. A standby that lags far behind would disarm the dead-man switch.
BATCH_ROWS = 16 * PAGES_PER_MB * ROWS_PER_PAGE
DIRTY = f"""
set enable_seqscan = off;
set jit = off;
do $$ begin for start in 1..{{rows}} by {BATCH_ROWS} loop
  update orders set version = version + 1
   where id = any (array(select generate_series(start, start + {BATCH_ROWS - 1}, {ROWS_PER_PAGE})));
  perform pg_sleep_until(now() + interval '125 ms');
  commit;
end loop; end $$;
select count(*) / {PAGES_PER_MB} from pg_buffercache where isdirty;
"""


def data_image(scale: Scale) -> Path:
    """Return the cached image of a data disk whose server was shut down cleanly."""
    tables = scale.relations // scale.databases // 2
    script = FILL.format(rows=scale.rows, tables=tables, databases=scale.databases)
    recipe = repr((script, ROLES, pwd.getpwnam("postgres")))
    image = CACHE / hashlib.sha256(recipe.encode()).hexdigest()[:12] / "data.img"
    with alone_in(image.parent):
        if not image.exists():
            unfinished = image.with_suffix(".new")
            _build_image(script, unfinished)
            run(["sync", unfinished], timeout_s=600)
            unfinished.rename(image)
    return image


def _build_image(script: str, image: Path) -> None:
    with (
        tempfile.TemporaryDirectory(prefix="failoverd-image-") as directory,
        PgdgServer.on(FILE_SYSTEM)("image", "", Path(directory, "image")) as server,
    ):
        server.create_data_directory()
        server.run(["mkdir", TABLESPACE], user="postgres")
        start = ["start", "-w", "-l", "/tmp/server.log"]
        server.pg_ctl(*start, "-o", "-F -c wal_level=minimal -c max_wal_senders=0")
        server.sql(script, timeout_s=900)
        server.pg_ctl_stop(timeout_s=300)
        # A standby can only start from a checkpoint that was written with `wal_level = replica`.
        server.pg_ctl(*start)
        server.pg_ctl_stop()
        with server.data_disk.frozen():
            server.data_disk.save(image)


class Production:
    cluster: Any
    archive: Archive
    backup_server: BackupServer

    def __init__(self, scale: Scale) -> None:
        self.scale = scale
        self._sessions: subprocess.Popen[str] | None = None

    @classmethod
    def build(
        cls, lab: Lab, scale: Scale | None = None, manager: Any = InstalledCluster, **options: Any
    ) -> Self:
        """Return a protected cluster with all its sessions. `options` go to `manager.build`."""
        production = cls(scale or SCALES[os.environ.get("LAB_SCALE", "small")])
        if production.scale == FULL:
            lab.hold(alone_in(CACHE))  # Two such clusters would exhaust the machine's memory.
        kind = options.pop("kind", manager.server_kind).on(FILE_SYSTEM)
        kind.data_image = data_image(production.scale)
        production.cluster = manager.build(lab, kind=kind, create=production._create, **options)
        lab.keep(production)
        production.start_sessions()
        return production

    def _create(self, cluster: BootedCluster) -> None:
        primary = cluster.servers[0]
        settings = {
            **SETTINGS,
            **ARCHIVE_SETTINGS,
            "max_connections": str(self.scale.max_connections),
            "shared_buffers": f"{self.scale.dirty_mb * 5 // 4 + 32}MB",
            "checkpoint_timeout": "30min",
            "max_wal_size": "2GB",
            "wal_compression": "lz4",
        }
        password = REPLICATION_PASSWORD.replace("'", r"\'")
        upstream = f"host={primary.address} user={REPLICATION_ROLE} password='{password}'"
        cluster.start_sshds()
        self.archive = Archive(cluster.lab)
        for server in cluster.servers:
            (server.data / "pg_hba.conf").write_text(HBA)
            server.configure({**settings, **server.log_settings, "cluster_name": server.name})
            if server is not primary:
                conninfo = f"{upstream} application_name={server.name}".replace("\\", "\\\\")
                line = f"primary_conninfo = {quoted(conninfo)}\n"
                (server.data / "postgresql.auto.conf").write_text(line)
                server.run(["touch", f"{server.data_dir}/standby.signal"], user="postgres")
            server.start()
            server.finish_installation()
            if server is primary:
                self.archive.pgbackrest(primary, "stanza-create")
            else:
                server.wait_until_streaming()
        self.backup_server = BackupServer.create(cluster.lab, cluster.servers)
        cluster.sync()

    def start_sessions(self) -> None:
        counts = map(str, (self.scale.sessions, self.scale.databases))
        command = [python_tree.PYTHON, "-I", SESSIONS, APPLICATION_ROLE, *counts]
        command += [server.address for server in self.cluster.servers]
        self._sessions = self.cluster.lab.app.spawn(command, user=UNPRIVILEGED)
        self.wait_for_sessions()

    def wait_for_sessions(self) -> None:
        """Wait until every session is connected to the current primary."""
        wait_until(
            lambda: int(self.cluster.primary.sql(COUNT_SESSIONS)) >= self.scale.sessions,
            RECOVERY_S, "all sessions are connected", interval_s=0.5,
        )  # fmt: skip

    def stop_sessions(self) -> None:
        sessions, self._sessions = self._sessions, None
        if sessions is not None:
            sessions.communicate(timeout=60)

    stop = stop_sessions

    def dirty_buffers(self) -> None:
        """Change every page of the large table, and wait until the standbys have replayed that."""
        cluster, statement = self.cluster, DIRTY.format(rows=self.scale.rows)
        # A checkpoint that is in progress cleans some pages again.
        cluster.wait_until(
            lambda: int(cluster.primary.sql(statement, timeout_s=300)) >= self.scale.dirty_mb,
            RECOVERY_S,
            f"{self.scale.dirty_mb} MB of buffers are dirty",
        )
        position = cluster.primary.sql("select pg_current_wal_lsn()")
        for standby in set(cluster.standbys) & set(cluster.surviving):
            has_replayed = f"select pg_last_wal_replay_lsn() >= '{position}'"
            standby.wait_for_sql(has_replayed, "t", RECOVERY_S)

"""Test the same guarantees on varied installations. A seed draws one value of each dimension.

    make installations SEEDS=20 FIRST=1 SECONDS=3600            # with a time limit
    make installations ONLY='layout=wal-elsewhere fault=hang'   # defaults for the rest

The first value of each dimension is the lab's default. Add a value for anything that breaks
failoverd on a user's machine. A failing installation is reduced by resetting its values to the
default one by one, and the smallest one that still fails is reported. This requires root.
"""

import argparse
import contextlib
import functools
import itertools
import json
import random
import shutil
import signal
import sys
import tempfile
import time
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from failoverd.core.readiness.difference_checks import NOT_IN_ELECTION
from tests.lab.harness.clusters.quick import QuickCluster, wait_until_it_would_work
from tests.lab.harness.clusters.with_rejoin import REPLICATION, all_stream
from tests.lab.harness.faults.standby_differences import KINDS, begin_trial
from tests.lab.harness.hosts.host import UNPRIVILEGED, signal_all
from tests.lab.harness.hosts.majors import BEFORE_ITS_RELEASE, OF_THE_LAB
from tests.lab.harness.hosts.monitor import CLUSTER, merged
from tests.lab.harness.hosts.server import (
    APPLICATION_ROLE,
    DATA_DIR,
    HOME,
    PORT,
    REPLICATION_PASSWORD,
    REPLICATION_ROLE,
    SOCKET_DIR,
    SSHD,
    DatabaseHost,
    quoted,
)
from tests.lab.harness.hosts.userlands import USERLANDS
from tests.lab.harness.lab import Lab
from tests.lab.harness.machine import own_directory, run
from tests.lab.harness.network import NETWORK
from tests.support.waiting import wait_until

EACH_S = 60.0
"""The timeout for a failover or a rejoin. It is generous because speed is not being tested."""


@dataclass(frozen=True, slots=True)
class Value:
    settings: Mapping[str, str] = field(default_factory=dict[str, str])
    """PostgreSQL settings for every server, from its first start."""
    at_first: Callable[[DatabaseHost], None] | None = None
    """Runs on the primary before any standby exists."""
    prepare: Callable[[DatabaseHost], None] | None = None
    """Runs on every host, primary first, once all standbys stream.

    They must stream again after it.
    """
    sections: Mapping[str, Any] = field(default_factory=dict[str, Any])
    """Sections of failoverd's configuration."""
    found_out: bool = False
    """Whether the configuration omits the servers' paths and ports, so they must be discovered."""
    of_node: Callable[[DatabaseHost], Mapping[str, Any]] | None = None
    """Returns the configuration section of the given node."""
    slots: bool = True
    standbys: int = 1
    in_a_row: bool = False
    """Whether the standbys are cascaded, each following the previous one."""
    major: int = OF_THE_LAB
    strike: Callable[[QuickCluster], None] | None = None
    """Injects the fault. Its effects on other nodes are repaired after the failover."""


def as_root(script: str) -> Callable[[DatabaseHost], None]:
    return lambda host: (host.run(["sh", "-ec", script]), None)[1]


def stopped(script: str) -> Callable[[DatabaseHost], None]:
    """Return a function that runs the script as root while the host's server is stopped."""

    def prepare(host: DatabaseHost) -> None:
        host.pg_ctl_stop()
        host.run(["sh", "-ec", script])
        host.start()

    return prepare


def altered(name: str, value: str) -> Callable[[DatabaseHost], None]:
    def prepare(host: DatabaseHost) -> None:
        host.sql(f"alter system set {name} = '{value}'")
        host.sql("select pg_reload_conf()")

    return prepare


def sshd(lines: str) -> Callable[[DatabaseHost], None]:
    def prepare(host: DatabaseHost) -> None:
        signal_all(host, "sshd", signal.SIGKILL)
        wait_until(lambda: not host.processes("sshd"), 20, "its sshd has ended")
        (host.ssh / "sshd_config").write_text(f"{SSHD}{lines}\n")
        host.run_sshd()

    return prepare


@functools.cache
def german() -> Path:
    """Build the German locale once, since that takes seconds."""
    place = own_directory("german")
    # Its warnings make localedef exit with status 1.
    run(["localedef", "-i", "de_DE", "-f", "UTF-8", place / "de_DE.UTF-8"], check=False)
    return place / "de_DE.UTF-8"


def speaks_german(host: DatabaseHost) -> None:
    shutil.copytree(german(), host.home / "de_DE.UTF-8")
    script = f"cp -r /usr/lib/locale /opt/; mv {HOME}/de_DE.UTF-8 /opt/locale/"
    host.run(["sh", "-ec", f"{script}; mount --bind /opt/locale /usr/lib/locale"])


def in_german(host: DatabaseHost) -> None:
    speaks_german(host)
    altered("lc_messages", "de_DE.UTF-8")(host)


def with_a_german_shell(host: DatabaseHost) -> None:
    """Set a German locale in the login shell, so that programs print decimal commas."""
    speaks_german(host)
    host.run(["sh", "-c", f"echo 'export LC_ALL=de_DE.UTF-8 LANGUAGE=de' >>{HOME}/.bashrc"])


def another_logs_in(host: DatabaseHost) -> None:
    """Allow SSH logins only as another user, who can become the server's owner with sudo."""
    keys = host.home / ".ssh" / "authorized_keys"
    host.let_in(UNPRIVILEGED, keys.read_text())
    keys.unlink()
    host.may_sudo(f"{UNPRIVILEGED} ALL=(postgres) NOPASSWD: ALL")
    # sudo resolves the host name
    host.run(["sh", "-c", f"echo 127.0.1.1 {host.name} >>/etc/hosts"])


def is_lost(cluster: QuickCluster) -> None:
    """Simulate a power loss on pg1."""
    cluster.lab.link_down(cluster.pg1)
    cluster.pg1.kill9_all()


AFTER_A_POWER_CUT = f"""
rm -rf {SOCKET_DIR}/*; cd {DATA_DIR}
install -o postgres -m 600 /dev/null {SOCKET_DIR}/.s.PGSQL.{PORT}.lock
truncate -c -s 0 postmaster.pid current_logfiles; truncate -s 50 postmaster.opts
"""


def loses_power(cluster: QuickCluster) -> None:
    """Lose pg1, and leave its runtime directory empty and the files that it never synced torn."""
    is_lost(cluster)
    cluster.pg1.run(["sh", "-ec", AFTER_A_POWER_CUT])


def loses_a_standby_too(cluster: QuickCluster) -> None:
    for host in cluster.lab.servers[2:]:
        host.kill9_all()
    cluster.pg1.kill9_postmaster()


def mend(cluster: QuickCluster) -> None:
    """Repair the network. The daemon restarts a crashed standby by itself."""
    cluster.lab.heal()


def is_switched_over(cluster: QuickCluster) -> None:
    """Switch over, retrying if that is refused or aborted, which machine load can cause."""
    outputs = ["nothing yet"]

    def succeeded() -> bool:
        answer = cluster.monitor.failoverd("switchover", "--yes", check=False, timeout_s=120)
        outputs.append(answer.stdout + answer.stderr)
        return answer.returncode == 0

    wait_until(
        succeeded, 2 * EACH_S, "it is switched over", evidence=lambda: outputs[-1], interval_s=5
    )


ELSEWHERE = "192.0.2.100"
LISTENER = (
    f"import socket, time; s = socket.create_server(('{ELSEWHERE}', {PORT})); time.sleep(9999)"
)


def own_network_address(host: DatabaseHost) -> str:
    return host.address.replace("192.0.2.", "198.51.100.")


def listen_on(host: DatabaseHost, *more: str) -> None:
    """Set listen_addresses for the next start. PostgreSQL skips addresses that the host lacks."""
    own = [host.address, own_network_address(host), *more]
    host.configure({"listen_addresses": ",".join(own)})


def beside_another_listener(host: DatabaseHost) -> None:
    """Bind PostgreSQL to the host's address, and another program to the same port elsewhere."""
    listen_on(host)
    host.run_in_network(["ip", "addr", "add", f"{ELSEWHERE}/32", "dev", "lo"])
    listen = f'setsid python3 -c "{LISTENER}" >/dev/null 2>&1 </dev/null &'
    stopped(listen)(host)


def slow_to_start(host: DatabaseHost) -> None:
    """Make the server resolve a listen address through an unreachable name server at startup."""
    listen_on(host, "slow.example")
    asks = "nameserver 192.0.2.250\noptions timeout:3 attempts:1\n"
    stopped(f"rm -f /etc/resolv.conf; printf '{asks}' >/etc/resolv.conf")(host)


def replicate_by_own_network(host: DatabaseHost) -> None:
    """Add a replication network, and let pg_hba.conf allow replication only from there."""
    own = own_network_address(host)
    host.run_in_network(["ip", "addr", "add", f"{own}/24", "dev", "eth0"])
    rules = host.data / "pg_hba.conf"
    line = f"host replication {REPLICATION_ROLE} {NETWORK}"
    assert line in rules.read_text()
    replacement = f"host all,replication {REPLICATION_ROLE} 198.51.100.0/24"
    rules.write_text(rules.read_text().replace(line, replacement))
    if host.in_recovery:
        conninfo = host.sql("show primary_conninfo").replace("192.0.2.", "198.51.100.")
        host.sql(f"alter system set primary_conninfo = {quoted(conninfo)}")
    host.reload()


def leave_roots_file(host: DatabaseHost) -> None:
    """Leave an unreadable file on the first primary only, since it breaks copying from a node."""
    if not host.in_recovery:
        file = f"{DATA_DIR}/postgresql.conf"
        host.run(["sh", "-c", f"umask 077; cp {file} {file}.bak"])


def encrypted_only(host: DatabaseHost) -> None:
    """Give the server its own certificate, and require TLS for every role but the application's."""
    make = "openssl req -new -x509 -nodes -subj /CN=pg -keyout server.key -out server.crt 2>&1"
    host.run(["sh", "-c", f"cd {DATA_DIR}; umask 077; {make}"], user="postgres")
    rules = host.data / "pg_hba.conf"
    without = f"host all {APPLICATION_ROLE} {NETWORK} scram-sha-256\n"
    rules.write_text(rules.read_text().replace("\nhost ", "\nhostssl ") + without)
    altered("ssl", "on")(host)


def of_small_segments(host: DatabaseHost) -> None:
    """Switch to 1 MB segments that start high enough to leave room for thousands of older ones."""
    words = [f"{host.bin_dir}/pg_resetwal", "--wal-segsize=1", "-l", "000000010000000100000000"]
    host.pg_ctl_stop()
    host.run([*words, DATA_DIR], user="postgres")
    host.start()


def with_a_tablespace(host: DatabaseHost) -> None:
    """Create a tablespace next to the data directory, with a populated table."""
    place = f"{HOME}/space"
    host.run(["install", "-d", "-o", "postgres", "-g", "postgres", "-m", "700", place])
    host.sql(f"create tablespace space location '{place}'")
    host.sql("create table there tablespace space as select * from generate_series(1, 100000)")


def used_much(host: DatabaseHost) -> None:
    """Open many sessions. Add old WAL only on the first primary, or pg_rewind would copy it."""
    if not host.in_recovery:
        host.run(["sh", "-ec", OLDER_WAL])
    host.run(["sh", "-ec", MANY_SESSIONS, host.bin_dir])


WAL_ELSEWHERE = f"""
mkdir /opt/wal; cp -a {DATA_DIR}/pg_wal/. /opt/wal/; chown postgres: /opt/wal; chmod 700 /opt/wal
rm -r {DATA_DIR}/pg_wal; ln -s /opt/wal {DATA_DIR}/pg_wal; mkdir -m 700 /opt/wal/lost+found
"""
GROUP_MAY_READ = f"find {DATA_DIR}/ -type d -exec chmod g+rx {{}} +; chmod -R g+r {DATA_DIR}/"
SESSIONS, WAL_FILES = 200, 3000
OLDER_WAL = f"""
cd {DATA_DIR}/pg_wal
files=$(for one in $(seq {WAL_FILES}); do printf '0000000100000000%08X ' $one; done)
truncate -s 1M $files; chown postgres: $files; chmod 600 $files
cd archive_status; touch $(printf '%s.done ' $files); chown postgres: ./*
"""
MANY_SESSIONS = f"""
cd /var/tmp; echo 'select pg_sleep(5)' >waits
as_owner="setpriv --reuid=postgres --regid=postgres --init-groups"
(while sleep 1; do
    $as_owner $0/pgbench -h {SOCKET_DIR} -p {PORT} -n -f waits -T 9999 -c {SESSIONS}
done) >/dev/null 2>&1 </dev/null &
"""
VARIABLES = f"""
cat >>{HOME}/.bashrc <<'END'
export PGHOST=192.0.2.250 PGPORT=6432 PGUSER=shop PGDATABASE=shop PGDATA=/srv/other PGAPPNAME=shop
export PGSSLMODE=verify-full PGSSLROOTCERT=/nowhere PGSSLCERT=/nowhere PGCONNECT_TIMEOUT=1
export PGOPTIONS='-c search_path=shop' PGTARGETSESSIONATTRS=read-write PGDATESTYLE=German
export TMPDIR=/nowhere CDPATH=/usr POSIXLY_CORRECT=1 GREP_OPTIONS=-v COLUMNS=20 TZ=Asia/Kathmandu
END
printf '\\\\timing on\\n\\\\pset null NULL\\n\\\\x\\n' >{HOME}/.psqlrc
"""
ARCHIVED = {
    "archive_mode": "on",
    "archive_command": f"mkdir -p {HOME}/archive && test ! -f {HOME}/archive/%f"
    f" && cp %p {HOME}/archive/%f",
    "restore_command": f"cp {HOME}/archive/%f %p",
}
CAREFUL = {
    "default_transaction_isolation": "serializable",
    "standard_conforming_strings": "off",
    "client_min_messages": "debug1",
    "lock_timeout": "1s",
    "idle_in_transaction_session_timeout": "1s",
}
NOT_SINCE = {"standard_conforming_strings": 19}
"""The major version from which each setting can no longer be changed."""
TIGHT = {
    "max_connections": "20",
    "max_wal_senders": "4",
    "max_replication_slots": "3",
    "max_worker_processes": "2",
    "wal_keep_size": "0",
}
OTHER_FORMATS = {
    "datestyle": "SQL, DMY",
    "intervalstyle": "sql_standard",
    "timezone": "Asia/Kathmandu",
    "log_timezone": "America/St_Johns",
    "extra_float_digits": "-15",
    "bytea_output": "escape",
    "log_destination": "csvlog",
}
TUNED = {
    "update_process_title": "off",
    "restart_after_crash": "off",
    "wal_recycle": "off",
    "wal_init_zero": "off",
    "wal_compression": "on",
    "wal_level": "logical",
    "hot_standby_feedback": "on",
    "max_standby_streaming_delay": "-1",
    "synchronous_commit": "remote_apply",
    "track_commit_timestamp": "on",
    "log_statement": "all",
}
EXPLAINED = {
    "shared_preload_libraries": "pg_stat_statements,auto_explain",
    "auto_explain.log_min_duration": "0",
    "auto_explain.log_level": "warning",
}
RUNTIME_FILES = {
    "external_pid_file": f"{SOCKET_DIR}/main.pid",
    "unix_socket_group": "postgres",
    "shared_preload_libraries": "pg_stat_statements,pg_prewarm",
    "archive_cleanup_command": "false",
}
PATRONI = """
printf 'scope: other\\npostgresql:\\n  data_dir: /srv/other\\n' >/etc/other.yml
printf '#!/bin/sh\\nwhile sleep 9; do :; done\\n' >/var/tmp/patroni
chmod 755 /var/tmp/patroni; /var/tmp/patroni /etc/other.yml >/dev/null 2>&1 </dev/null &
"""
PACEMAKER = """
mkdir -p /var/lib/pacemaker/cib
echo '<cib><primitive id="vip" class="ocf" type="IPaddr2"/></cib>' >/var/lib/pacemaker/cib/cib.xml
printf '#!/bin/sh\\nwhile sleep 9; do :; done\\n' >/var/tmp/pacemakerd
chmod 755 /var/tmp/pacemakerd; /var/tmp/pacemakerd >/dev/null 2>&1 </dev/null &
"""
PLAIN = Value()
DIMENSIONS: Mapping[str, Mapping[str, Value]] = {
    "fault": {
        "crash": Value(strike=lambda cluster: cluster.pg1.kill9_postmaster()),
        "all-killed": Value(strike=lambda cluster: cluster.pg1.kill9_all()),
        "hang": Value(strike=lambda cluster: cluster.pg1.sigstop_all()),
        "clean-stop": Value(strike=lambda cluster: cluster.pg1.pg_ctl_stop()),
        "switchover": Value(strike=is_switched_over),
        "standby-lost-too": Value(strike=loses_a_standby_too),
        "cut-off": Value(strike=lambda cluster: cluster.lab.link_down(cluster.pg1)),
        "lost-host": Value(strike=is_lost),
        "power-cut": Value(strike=loses_power),
    },
    "major": {str(major): Value(major=major) for major in (OF_THE_LAB, 13, 14, 16, 17, 18, 19)},
    "standbys": {
        "one": PLAIN,
        "two": Value(standbys=2),
        "two-in-a-row": Value(standbys=2, in_a_row=True),
    },
    "network": {
        "one": PLAIN,
        "one-for-replication": Value(
            prepare=replicate_by_own_network,
            of_node=lambda host: {"replication_host": own_network_address(host)},
        ),
    },
    "synchronous": {
        "no": PLAIN,
        "any-1": Value(prepare=altered("synchronous_standby_names", "ANY 1 (*)")),
        "managed": Value(sections={"synchronous": "managed"}),
    },
    "settings": {
        "plain": PLAIN,
        "careful": Value(settings=CAREFUL),
        "little-wal": Value(settings={"max_wal_size": "64MB", "min_wal_size": "32MB"}),
        "other-formats": Value(settings=OTHER_FORMATS),
        "tight": Value(settings=TIGHT),
        "delayed": Value(settings={"recovery_min_apply_delay": "2s"}),
        "tuned": Value(settings=TUNED),
        "explained": Value(settings=EXPLAINED),
        "no-log": Value(settings={"logging_collector": "off", "log_min_messages": "panic"}),
    },
    "language": {
        "english": PLAIN,
        "german": Value(prepare=in_german),
        "german-shell": Value(prepare=with_a_german_shell),
    },
    "layout": {
        "plain": PLAIN,
        "wal-elsewhere": Value(prepare=stopped(WAL_ELSEWHERE)),
        "group-may-read": Value(prepare=stopped(GROUP_MAY_READ)),
        "parent-of-roots": Value(prepare=as_root(f"cd {DATA_DIR}/..; chown root: .; chmod 755 .")),
        "roots-file": Value(prepare=leave_roots_file),
        "tablespace": Value(at_first=with_a_tablespace),
    },
    "slots": {"each": PLAIN, "none": Value(settings={"wal_keep_size": "1GB"}, slots=False)},
    "archive": {"none": PLAIN, "its-own": Value(settings=ARCHIVED)},
    "sshd": {
        "plain": PLAIN,
        "one-session": Value(prepare=sshd("MaxSessions 1")),
        "banner": Value(prepare=sshd("Banner /etc/ssh/sshd_config")),
        "variables": Value(prepare=as_root(VARIABLES)),
        "noisy-shell": Value(prepare=as_root(f"echo 'echo Welcome; date >&2' >>{HOME}/.bashrc")),
    },
    "login": {
        "owner": PLAIN,
        "another-with-sudo": Value(
            prepare=another_logs_in,
            sections={
                "postgres": {"become": "sudo -n -u postgres"},
                "ssh": {"user": UNPRIVILEGED},
            },
        ),
    },
    "others": {
        "nobody": PLAIN,
        "patroni-of-another": Value(prepare=as_root(PATRONI)),
        "pacemaker-for-an-address": Value(prepare=as_root(PACEMAKER)),
        "another-on-its-port": Value(prepare=beside_another_listener),
    },
    "encryption": {
        "at-will": PLAIN,
        "demanded": Value(prepare=encrypted_only, sections={"sql": {"sslmode": "prefer"}}),
    },
    "host": {
        "plain": PLAIN,
        "hidden-processes": Value(prepare=as_root("mount -o remount,hidepid=2 /proc")),
        "bash-for-sh": Value(prepare=as_root("mount --bind /bin/bash /bin/dash")),
    },
    "use": {
        "light": PLAIN,
        "heavy": Value(
            settings={"max_connections": str(SESSIONS + 50), "wal_keep_size": "4GB"},
            at_first=of_small_segments,
            prepare=used_much,
        ),
    },
    "start": {
        "quick": PLAIN,
        "slow": Value(prepare=slow_to_start),
        "with-runtime-files": Value(settings=RUNTIME_FILES),
    },
    "userland": {name: Value(sections=userland.sections) for name, userland in USERLANDS.items()},
    "configuration": {"whole": PLAIN, "short": Value(found_out=True)},
    # This selects the kind of difference. The values of the other dimensions seed the random choice
    # within that kind.
    "difference": dict.fromkeys(("none", *KINDS), PLAIN),
}
Installation = Mapping[str, str]
"""The name of the chosen value for each dimension."""
OURS: Installation = {dimension: next(iter(values)) for dimension, values in DIMENSIONS.items()}


def draw(seed: int) -> Installation:
    drawn = random.Random(seed)
    return {dimension: drawn.choice(list(values)) for dimension, values in DIMENSIONS.items()}


def exactly(words: Sequence[str]) -> Installation:
    """Return the installation given as `DIMENSION=VALUE` words, with defaults for the rest."""
    chosen = dict(word.split("=", 1) for word in words)
    for dimension, value in chosen.items():
        values = DIMENSIONS.get(dimension, {})
        assert value in values, f"{dimension}={value}: there is {', '.join(values or DIMENSIONS)}"
    return {**OURS, **chosen}


def described(installation: Installation) -> str:
    """Return the values that differ from the defaults, in the syntax of `ONLY`."""
    chosen = [f"{name}={value}" for name, value in installation.items() if value != OURS[name]]
    return " ".join(chosen) or "as in our lab"


def pairs(installation: Installation) -> set[tuple[tuple[str, str], ...]]:
    return set(itertools.combinations(installation.items(), 2))


@functools.cache
def covering_seeds() -> tuple[int, ...]:
    """Return a few seeds that together draw every pair of values, the most productive first."""
    drawn = {seed: pairs(draw(seed)) for seed in range(1, 1001)}
    missing, seeds = set[tuple[tuple[str, str], ...]]().union(*drawn.values()), list[int]()
    while missing:
        seeds.append(max(drawn, key=lambda seed: len(drawn[seed] & missing)))
        missing -= drawn[seeds[-1]]
    return tuple(seeds)


PLACES = ("port", "bin_dir", "data_dir", "socket_dir", "server_log")


def set_up(lab: Lab, installation: Installation) -> QuickCluster:
    values = [DIMENSIONS[dimension][value] for dimension, value in installation.items()]
    major = max(values, key=lambda value: value.major != OF_THE_LAB).major
    settings = {
        name: text
        for value in values
        for name, text in value.settings.items()
        if major < NOT_SINCE.get(name, major + 1)
    }
    slots = all(value.slots for value in values)
    kind = USERLANDS[installation["userland"]].host(major)
    pg1 = lab.database_host("pg1", "192.0.2.11", kind)
    pg1.initdb_primary(settings)
    for value in values:
        if value.at_first is not None:
            value.at_first(pg1)
    for number in range(max(value.standbys for value in values)):
        upstream = lab.servers[-1] if any(value.in_a_row for value in values) else pg1
        standby = lab.database_host(f"pg{number + 2}", f"192.0.2.{number + 12}", kind)
        standby.clone_from(upstream, slot=standby.name if slots else None)
    for value in values:
        for host in lab.servers if value.prepare else ():
            assert value.prepare is not None
            value.prepare(host)
    for standby in lab.servers[1:]:
        standby.wait_until_streaming()
    sections: Mapping[str, Any] = {
        "replication": REPLICATION,
        "rejoin_delay": "0s",
        "failover": {"cooldown": "0s"},
    }
    for value in values:
        sections = merged(sections, value.sections)
        if value.of_node is not None:
            nodes = {host.name: value.of_node(host) for host in lab.servers}
            sections = merged(sections, {"nodes": nodes})
    lab.monitor.private_file("replication", REPLICATION_PASSWORD + "\n")
    if any(value.found_out for value in values):
        sections = merged({"postgres": dict.fromkeys(PLACES)}, sections)
    lab.monitor.write_config(lab.servers, **sections)
    daemon = lab.monitor.start_daemon()
    wait_until_it_would_work(lab)
    ledger = lab.app.start_ledger(lab.servers, rate=50, write_timeout_s=5)
    ledger.wait_for(50, 60)
    return QuickCluster(lab, pg1, lab.servers[1], daemon, ledger)


def failing(cluster: QuickCluster, ignored: Collection[str] = ()) -> list[str]:
    document = json.loads(
        cluster.monitor.failoverd("check", "--json", check=False, timeout_s=100).stdout
    )
    checks = document["clusters"][CLUSTER]["checks"]
    return [
        f"{check['check']} of {check['node']}: {check['sentence']}"
        for check in checks
        if check["verdict"] == "fail" and check["check"] not in ignored
    ]


def nothing_fails(cluster: QuickCluster, ignored: Collection[str] = ()) -> None:
    """Wait until no check fails. Some checks are only refreshed periodically."""
    failures = ["not asked yet"]

    def passes() -> bool:
        failures[:] = failing(cluster, ignored)
        return not failures

    wait_until(passes, EACH_S, "check passes", evidence=lambda: "\n".join(failures), interval_s=2)


CURRENT_MARKER = """
select 'failoverd_armed_' || split_part(application_name, ' ', 2) from pg_stat_activity
 where starts_with(application_name, 'failoverd_wa')
"""


def left_behind(cluster: QuickCluster) -> list[str]:
    """Return the slots and files that a completed failover should have cleaned up."""
    markers = cluster.server(cluster.status()["primary"]).sql(CURRENT_MARKER).split()
    names = ", ".join(
        f"'{name}'" for name in (*(host.name for host in cluster.lab.servers), *markers)
    )
    slots = f"select slot_name from pg_replication_slots where slot_name not in ({names})"
    log = cluster.daemon.log_text
    return [
        f"{host.name}: {name}"
        for host in cluster.lab.servers
        for name in [*host.sql(slots).split(), *unreported_files(host, log)]
    ]


def unreported_files(host: DatabaseHost, daemon_log: str) -> list[str]:
    """Return failoverd's files on the host, except the data that it has reported as kept.

    A rejoin keeps diverged WAL and replaced data in its work directory, and logs their paths.
    """
    # A server without another log keeps writing to ours, and the spare files are meant to stay.
    find = ["find", f"{HOME}/15/", "-maxdepth", "2", "-name", "*failoverd*", "!", "-name", "*.log"]
    find += ["!", "-name", "*.failoverd-spares"]
    unreported = []
    for path in host.run(find).stdout.split():
        entries = host.run(["find", path, "-mindepth", "1", "-maxdepth", "1"]).stdout.split()
        unreported += [entry for entry in entries if not is_kept(entry, daemon_log)]
        unreported += [] if entries else [path]
    return unreported


def is_kept(path: str, daemon_log: str) -> bool:
    return Path(path).name.startswith(("wal-", "old-")) and path in daemon_log


GIVEN_UP, GIVEN_UP_S = "could not rejoin", 10.0


def wait_until_all_are_back(cluster: QuickCluster) -> None:
    """Wait until all nodes stream, but fail early if failoverd has given up on a rejoin."""
    hopeful_at = [time.monotonic()]

    def back() -> bool:
        nodes = cluster.status()["nodes"].values()
        given_up = [node["job_detail"] for node in nodes if GIVEN_UP in node["job_detail"]]
        if not given_up:
            hopeful_at.append(time.monotonic())
        assert time.monotonic() < hopeful_at[-1] + GIVEN_UP_S, "; ".join(given_up)
        return all_stream(cluster)

    cluster.wait_until(back, 2 * EACH_S, "everything streams again")


def holds(lab: Lab, installation: Installation) -> None:
    """Assert that failoverd's guarantees hold in the installation."""
    installation = USERLANDS[installation["userland"]].adjusted(installation)
    cluster = set_up(lab, installation)
    nothing_fails(cluster)
    trial = None
    if installation["difference"] in KINDS:
        trial = begin_trial(cluster, installation["difference"], described(installation))
        tell(f"  pg2 has {trial.deviation.description}: {trial.warning or 'no warning'}")
        nothing_fails(cluster)
    strike = DIMENSIONS["fault"][installation["fault"]].strike
    assert strike is not None
    strike(cluster)
    cluster.wait_until(
        lambda: cluster.status().get("primary") != "pg1", EACH_S, "a standby is promoted"
    )
    mend(cluster)
    wait_until_all_are_back(cluster)
    cluster.ledger.wait_for(50, EACH_S)
    if trial is not None:
        trial.assert_application_works(cluster, cluster.server(cluster.status()["primary"]))
    for _ in range(2):  # Switch over to the other node and back.
        is_switched_over(cluster)
        wait_until_all_are_back(cluster)
        cluster.ledger.wait_for(50, EACH_S)
    # A difference that was harmless in one direction may be a failure in the other.
    nothing_fails(cluster, NOT_IN_ELECTION if trial is not None and not trial.warning else ())
    # The switch may still be arming, or dropping the markers of an earlier lease.
    wait_until(
        lambda: not left_behind(cluster),
        EACH_S,
        "nothing is left behind",
        evidence=lambda: ", ".join(left_behind(cluster)),
        interval_s=1,
    )
    account = cluster.ledger.check(cluster.server(cluster.status()["primary"]), enough=200)
    out_of_reach = (
        installation["fault"] in ("cut-off", "lost-host", "power-cut")
        and installation["synchronous"] == "no"
    )
    assert out_of_reach or not account.lost, repr(account.lost)
    writable = [host.name for host in lab.servers if not host.in_recovery]
    assert writable == [cluster.status()["primary"]], f"two primaries: {', '.join(writable)}"


class TimeIsOverError(Exception):
    """The time limit was reached, so the result of the current trial is unknown."""


@contextlib.contextmanager
def ended_by(until: float) -> Iterator[None]:
    """Raise TimeIsOverError in the block at the monotonic time `until`."""

    def over(*_: object) -> None:
        raise TimeIsOverError

    signal.signal(signal.SIGALRM, over)
    signal.setitimer(signal.ITIMER_REAL, max(0.001, until - time.monotonic()))
    try:
        yield
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)


def fault_of(
    installation: Installation,
    logs: Path,
    until: float,
    check: Callable[[Lab, Installation], None] = holds,
) -> str:
    """Return why the installation fails, or an empty string. The evidence is saved in `logs`."""
    logs.mkdir(parents=True, exist_ok=True)
    directory = Path(tempfile.mkdtemp(dir=logs))
    with Lab.start(directory) as lab:
        try:
            try:
                with ended_by(until):
                    check(lab, installation)
            finally:  # This must come before any other failure, which may be retried.
                lab.assert_never_two_primaries()
        except AssertionError as error:
            (directory / "why.txt").write_text(f"{error}\n{lab.evidence()}")
            lab.stop()  # The failure is returned, so leaving the lab must not raise it again.
            return f"{str(error).strip().splitlines()[0]} ({directory}/why.txt)"
    return ""


def fails_so(reason: str, logs: Path, until: float, installation: Installation) -> bool:
    """Return whether the installation fails for `reason`. Return False if time runs out."""
    if time.monotonic() >= until:
        return False
    with contextlib.suppress(TimeIsOverError):
        return reason in fault_of(installation, logs, until)
    return False


def smallest(installation: Installation, fails: Callable[[Installation], bool]) -> Installation:
    """Return the installation with every value reset that is not needed to make it fail."""
    for dimension, plain in OURS.items():
        if installation[dimension] != plain and fails({**installation, dimension: plain}):
            installation = {**installation, dimension: plain}
    return installation


def wanted(arguments: argparse.Namespace) -> Iterator[tuple[str, Installation]]:
    if arguments.only:
        yield "", exactly(arguments.only)
        return
    seeds: Sequence[int] = covering_seeds()
    if arguments.seeds or arguments.first:
        first = arguments.first or 1
        seeds = range(first, first + (arguments.seeds or 1))
    for seed in seeds:
        drawn = draw(seed)
        if arguments.at_hand and USERLANDS[drawn["userland"]].is_slow_to_fetch:
            drawn = {**drawn, "userland": OURS["userland"]}
        if not (arguments.at_hand and int(drawn["major"]) in BEFORE_ITS_RELEASE):
            yield f"seed {seed}: ", drawn


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("only", nargs="*", metavar="DIMENSION=VALUE")
    parser.add_argument("--first", type=int, default=0)
    parser.add_argument("--seeds", type=int, default=0, help="0: those that cover every pair")
    parser.add_argument("--seconds", type=float, default=7200.0, help="at most, for all of them")
    parser.add_argument("--at-hand", action="store_true", help="nothing that takes minutes to get")
    parser.add_argument("--logs", type=Path, default=Path(tempfile.gettempdir(), "installations"))
    arguments = parser.parse_args()
    until, longest_s = time.monotonic() + arguments.seconds, 0.0
    held = broken = 0
    for name, installation in wanted(arguments):
        since = time.monotonic()
        if since + longest_s > until:
            break
        try:
            why = lasting_fault(installation, arguments.logs, until)
        except TimeIsOverError:
            tell(f"no time was left for {name}{described(installation)}")
            break
        took_s = time.monotonic() - since
        tell(f"{'FAILS' if why else 'holds'} in {took_s:.0f} s  {name}{described(installation)}")
        if not why:
            held, longest_s = held + 1, max(longest_s, took_s)
            continue
        broken += 1
        tell(f"  {why}")
        so = functools.partial(fails_so, why.partition(" (")[0], arguments.logs, until)
        least = smallest(installation, so)
        tell(f"  again: make installations ONLY='{described(least)}'")
    tell(f"{held} installations hold, {broken} do not")
    return 1 if broken else 0


def lasting_fault(installation: Installation, logs: Path, until: float) -> str:
    """Like `fault_of`, but retry once after a timeout, which machine load can cause."""
    why = fault_of(installation, logs, until)
    if why.startswith("not within"):
        tell(f"  once more, since {why}")
        why = fault_of(installation, logs, until)
    return why


def tell(line: str) -> None:
    print(line, flush=True)  # noqa: T201


if __name__ == "__main__":
    sys.exit(main())

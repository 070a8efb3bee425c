"""Make one standby differ from the primary in one random way.

Either `failoverd check` warns of the difference by name, or the failover and the application's
session must work in spite of it. A line that merely notes the difference does not count.
"""

import contextlib
import json
import random
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any

from tests.lab.harness.clusters.quick import QuickCluster
from tests.lab.harness.hosts.monitor import CLUSTER
from tests.lab.harness.hosts.server import (
    APPLICATION_PASSWORD,
    APPLICATION_ROLE,
    DATA_DIR,
    DATABASE,
    HOME,
    DatabaseHost,
    quoted,
)
from tests.lab.harness.machine import BIN_DIR
from tests.lab.harness.network import NETWORK
from tests.support.waiting import NotYetError, wait_until


@dataclass(frozen=True, slots=True)
class Deviation:
    """A difference that has been made on pg2."""

    description: str
    noun: str
    """The text that `failoverd check` must print if it reports this difference."""
    undo: Callable[[], object]
    before_failover: Callable[[], object] = lambda: None


def _restart(host: DatabaseHost) -> None:
    if host.postmaster is not None:
        host.pg_ctl_stop()
    host.start()
    host.wait_until_streaming(15)


def _reload(host: DatabaseHost) -> None:
    before = host.sql("select pg_conf_load_time()")
    host.reload()
    wait_until(lambda: host.sql("select pg_conf_load_time()") != before, 30, "it has reloaded")


def _as_owner(host: DatabaseHost, script: str) -> None:
    host.run(["sh", "-ec", f"cd {DATA_DIR}; umask 077; {script}"], user="postgres")


def _edit(host: DatabaseHost, name: str, change: Callable[[str], str]) -> Callable[[], object]:
    """Change a file in the data directory, and return a function that restores it."""
    file = host.data / name
    before = file.read_text()
    file.write_text(change(before))
    return lambda: file.write_text(before)


TEXT_VALUES = {
    "DateStyle": "SQL, DMY", "TimeZone": "Asia/Tokyo", "search_path": "pg_catalog",
    "default_text_search_config": "pg_catalog.german", "log_line_prefix": "%p ",
    "client_encoding": "LATIN1", "archive_command": "true", "restore_command": "false",
    "shared_preload_libraries": "auto_explain", "session_preload_libraries": "auto_explain",
    "temp_tablespaces": "pg_default", "log_timezone": "CET", "lc_monetary": "C",
}  # fmt: skip
CHANGEABLE = """
set lc_messages = 'C'; -- The names of categories are translated.
select json_agg(s order by name) from pg_settings s
 where context <> 'internal' and name <> 'port' and source in ('default', 'configuration file')
   and coalesce(sourcefile, '') not like '%auto.conf'
"""


def _other_value(setting: Mapping[str, Any], drawn: random.Random) -> str:
    now = setting["reset_val"]
    if setting["vartype"] == "string":
        return TEXT_VALUES[setting["name"]]
    if setting["vartype"] in ("bool", "enum"):
        values = setting["enumvals"] or ["on", "off"]
        return str(drawn.choice([value for value in values if value != now] or [now]))
    number, least, most = (float(setting[key]) for key in ("reset_val", "min_val", "max_val"))
    choices = [min(most, max(least, value)) for value in (least, number / 2, number * 2, 1, 50)]
    value = drawn.choice([value for value in choices if value != number] or [number])
    return str(int(value)) if setting["vartype"] == "integer" else str(value)


def _change_setting(
    cluster: QuickCluster,
    drawn: random.Random,
    wanted: Callable[[Mapping[str, Any]], bool],
    *,
    now: bool,
) -> Deviation:
    """Change a random setting of pg2. Values with which it cannot run are drawn again."""
    settings = [
        setting
        for setting in json.loads(cluster.pg2.sql(CHANGEABLE))
        if (setting["vartype"] != "string" or setting["name"] in TEXT_VALUES) and wanted(setting)
    ]
    while True:
        setting = drawn.choice(settings)
        name, value = setting["name"], _other_value(setting, drawn)
        deviation = _set(
            cluster.pg2, name, value, restart=setting["context"] == "postmaster", now=now
        )
        if deviation is not None:
            return deviation


def _set(
    host: DatabaseHost, name: str, value: str, *, restart: bool, now: bool
) -> Deviation | None:
    line = f"{name} = {quoted(value)}"
    apply = _restart if restart else _reload
    restore = _edit(host, "postgresql.conf", lambda text: f"{text}\n{line}\n")

    def undo() -> None:
        restore()
        apply(host)

    try:
        apply(host)
        assert not host.sql("select name from pg_file_settings where error is not null")
    except AssertionError, NotYetError:
        restore()
        _restart(host)
        return None
    if now:
        return Deviation(line, name.lower(), undo)
    undo()
    _edit(host, "postgresql.conf", lambda text: f"{text}\n{line}\n")
    return Deviation(f"{line}, not loaded yet", name.lower(), undo, lambda: apply(host))


def any_setting(cluster: QuickCluster, drawn: random.Random) -> Deviation:
    return _change_setting(cluster, drawn, lambda _: True, now=drawn.random() < 0.75)


def client_setting(cluster: QuickCluster, drawn: random.Random) -> Deviation:
    """Change a setting of those categories that an application is most likely to notice."""
    categories = (
        "Client Connection",
        "Connections and Auth",
        "Version and Platform",
        "Replication",
    )
    return _change_setting(
        cluster, drawn, lambda s: s["category"].startswith(categories), now=drawn.random() < 0.75
    )


def access_rule(cluster: QuickCluster, drawn: random.Random) -> Deviation:
    """Put a random rule first in pg_hba.conf. It may or may not match the application."""
    kind = drawn.choice(["host", "host", "hostnossl", "hostssl"])
    database = drawn.choice(["all", DATABASE, "template1", "sameuser"])
    user = drawn.choice([APPLICATION_ROLE, f"+{APPLICATION_ROLE}", "somebody"])
    address = drawn.choice(
        [NETWORK, f"{cluster.lab.app.address}/32", "all", "samenet", "10.0.0.0/8"]
    )
    method = drawn.choice(["reject", "ident", "md5", "trust", "password"])
    rule = f"{kind} {database} {user} {address} {method}"
    restore = _edit(cluster.pg2, "pg_hba.conf", lambda text: f"{rule}\n{text}")
    _reload(cluster.pg2)
    return Deviation(rule, rule, lambda: (restore(), _reload(cluster.pg2)))


def _library(cluster: QuickCluster) -> Deviation:
    folder = cluster.pg1.sql("select setting from pg_config where name = 'PKGLIBDIR'")
    for host in set(cluster.lab.servers) - {cluster.pg2}:
        _as_owner(host, f"cp {folder}/passwordcheck.so {HOME}/needed.so")
    role = f"alter role {APPLICATION_ROLE}"
    cluster.pg1.sql(f"{role} set session_preload_libraries = '{HOME}/needed'")
    return Deviation("a missing library", "needed", lambda: cluster.pg1.sql(f"{role} reset all"))


def _locale(cluster: QuickCluster) -> Deviation:
    cluster.pg2.run(["mount", "-t", "tmpfs", "none", "/usr/lib/locale"])
    return Deviation(
        "no locales", "locale", lambda: cluster.pg2.run(["umount", "-l", "/usr/lib/locale"])
    )


def _tablespace(cluster: QuickCluster) -> Deviation:
    for host in cluster.lab.servers:
        _as_owner(host, f"mkdir -p {HOME}/extra")
    cluster.pg1.sql(f"create tablespace extra location '{HOME}/extra'")
    cluster.pg2.wait_for_sql("select count(*) from pg_tablespace where spcname = 'extra'", "1")
    _as_owner(cluster.pg2, f"mv {HOME}/extra {HOME}/unmounted")

    def undo() -> None:
        _as_owner(cluster.pg2, f"mv {HOME}/unmounted {HOME}/extra")
        cluster.pg1.sql("drop tablespace extra")

    return Deviation("a missing tablespace directory", "tablespace extra", undo)


def _tls_key(cluster: QuickCluster) -> Deviation:
    make = "openssl req -new -x509 -nodes -subj /CN=pg -keyout server.key -out server.crt 2>&1"
    for host in cluster.lab.servers:
        if host.sql("show ssl") == "off":
            _as_owner(host, make)
            host.configure({"ssl": "on"})
            _reload(host)
    _as_owner(cluster.pg2, "mv server.key moved.key")
    return Deviation(
        "a missing TLS key",
        "ssl_key_file",
        lambda: _as_owner(cluster.pg2, "mv moved.key server.key"),
    )


def missing_file(cluster: QuickCluster, drawn: random.Random) -> Deviation:
    kinds = [_library, _tablespace]
    kinds += [_locale] if _succeeds(cluster.pg2, "command -v locale && ls /usr/lib/locale") else []
    kinds += [_tls_key] if _succeeds(cluster.pg2, "command -v openssl") else []
    return drawn.choice(kinds)(cluster)


def _succeeds(host: DatabaseHost, script: str) -> bool:
    return host.run(["sh", "-c", script], check=False).returncode == 0


LIMITS = (
    ("nproc", "processes", 60), ("nofile", "open_files", 1024), ("fsize", "file_size", 64 << 20),
    ("cpu", "cpu_time", 600), ("as", "address_space", 4 << 30), ("memlock", "locked_memory", 0),
)  # fmt: skip


def limit(cluster: QuickCluster, drawn: random.Random) -> Deviation:
    if not _succeeds(cluster.pg2, "command -v prlimit"):
        return any_setting(cluster, drawn)
    option, name, value = drawn.choice(LIMITS)
    _as_owner(cluster.pg2, f"prlimit --pid $(head -n 1 postmaster.pid) --{option}={value}:")
    return Deviation(f"the limit {name} = {value}", name, lambda: _restart(cluster.pg2))


KINDS: Mapping[str, Callable[[QuickCluster, random.Random], Deviation]] = {
    "any-setting": any_setting,
    "client-setting": client_setting,
    "access-rule": access_rule,
    "missing-file": missing_file,
    "limit": limit,
}


def complaints(cluster: QuickCluster) -> list[str]:
    """Return the warnings and failures of `check`, once it has compared pg2 with the primary."""
    checks: list[dict[str, str]] = []

    def has_compared() -> bool:
        output = cluster.monitor.failoverd("check", "--json", check=False, timeout_s=100).stdout
        checks[:] = json.loads(output)["clusters"][CLUSTER]["checks"]
        return all(c["verdict"] != "unknown" for c in checks if "differences" in c["check"])

    # If pg2 is never compared, the results of the other checks may explain why.
    with contextlib.suppress(AssertionError):
        wait_until(has_compared, 30, "pg2 is compared")
    return [
        f"{check['verdict']} {check['node']}: {check['check']}: {check['sentence']}"
        for check in checks
        if check["verdict"] in ("warn", "fail")
    ]


def warning_of(cluster: QuickCluster, deviation: Deviation) -> str:
    """Return the warning or failure of `check` that names the difference, or an empty string."""
    naming = (line for line in complaints(cluster) if deviation.noun.lower() in line.lower())
    return next((line for line in naming if " pg2: " in line), "")


SESSION = r"""
begin; insert into ledger values (-1); rollback;
select '01/02/2003'::date, to_timestamp(0), interval '1 day', 'a\b', 1 / 3::float8, 'a'::bytea,
       to_tsvector('houses'), '{NULL}'::text[], null = null, current_schema, 1::money, chr(233),
       current_setting('transaction_isolation'), pg_sleep(0.1)
"""


def application_session(cluster: QuickCluster, host: DatabaseHost) -> str:
    """Log in as the application, write, and return results that depend on many settings."""
    psql = [f"{BIN_DIR}/psql", "-XAtq", "-v", "ON_ERROR_STOP=1", "-h", host.address]
    script = '"$@" | od -c'  # The client encoding may make the output invalid UTF-8.
    result = cluster.lab.app.run(
        ["sh", "-c", script, "sh", *psql, "-U", APPLICATION_ROLE, DATABASE],
        env={"PGPASSWORD": APPLICATION_PASSWORD},
        input=SESSION,
    )
    errors = [line for line in result.stderr.splitlines() if "ERROR" in line or "FATAL" in line]
    return "\n".join([result.stdout, *errors])


@dataclass(frozen=True, slots=True)
class Trial:
    """A difference, and whether `check` warned of it."""

    deviation: Deviation
    warning: str
    session: str
    """What the application's session returned on the old primary."""

    def assert_application_works(self, cluster: QuickCluster, primary: DatabaseHost) -> None:
        session = application_session(cluster, primary)
        assert session == self.session, (
            f"check did not warn of {self.deviation.description}, which affects the application"
            f"\n{self.session}\n{session}"
        )


def begin_trial(cluster: QuickCluster, kind: str, seed: str) -> Trial:
    """Make a difference. Undo it if `check` warns of it, as an operator would."""
    session = application_session(cluster, cluster.pg1)
    assert "FATAL" not in session, session
    deviation = KINDS[kind](cluster, random.Random(seed))
    warning = warning_of(cluster, deviation)
    if warning:
        deviation.undo()
    else:
        deviation.before_failover()
    return Trial(deviation, warning, session)

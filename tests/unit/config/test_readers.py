"""The `readers` section of a redirect target: its defaults, and conflicts with writes."""

import pytest

from failoverd.config.load import load
from failoverd.core.routing.read_pool import ReadPolicy
from failoverd.daemon.connections import read_targets
from tests.support.config_errors import told
from tests.support.config_files import SHORT, write

HAPROXY = "haproxy: {socket: /run/h.sock, backend: pg, server: one, readers: %s}"
PGBOUNCER = (
    "pgbouncer: {host: 192.0.2.6, transport: local, file: /etc/pgbouncer/f.ini,"
    " databases: {app: pool_size=9, app_ro: dbname=shop}, readers: %s}"
)
DNS = (
    "dns: {server: 192.0.2.53, zone: example.com, record: db,"
    " key: {name: k, secret: {file: /etc/tsig}}, readers: %s}"
)


def configured(tmp_path, target, text=SHORT):
    return write(tmp_path, f"{text}    redirect:\n      - {target}\n")


def read_side(tmp_path, target):
    cluster = load(configured(tmp_path, target), check_files=False).clusters["main"]
    return list(read_targets(cluster).values())


def test_target_without_readers_has_no_read_side(tmp_path):
    assert read_side(tmp_path, "haproxy: {socket: /run/h.sock, backend: pg}") == []


def test_haproxy_read_backend_has_one_server_per_node(tmp_path):
    ((target, policy),) = read_side(tmp_path, HAPROXY % "{}")
    assert (target.config.backend, list(target.servers)) == ("pg_read", ["pg1", "pg2"])
    assert policy == ReadPolicy(5.0, falls_back=True)


def test_pgbouncer_read_databases_keep_the_real_database_name(tmp_path):
    ((target, policy),) = read_side(tmp_path, PGBOUNCER % "{max_lag: 1min, fallback: none}")
    assert str(target.config.file) == "/etc/pgbouncer/f-read.ini"
    assert target.read_lines({"pg2", "pg1"}).splitlines()[2:] == [
        "app_read = host=192.0.2.11,192.0.2.12 port=5432 dbname=app pool_size=9",
        "app_ro_read = host=192.0.2.11,192.0.2.12 port=5432 dbname=shop",
    ]
    assert policy == ReadPolicy(60.0, falls_back=False)


@pytest.mark.parametrize(
    "target",
    [
        HAPROXY % "{backend: pg}",
        PGBOUNCER % "{file: /etc/pgbouncer/f.ini}",
        PGBOUNCER % "{suffix: _ro}",
        DNS % "{record: DB}",
    ],
)
def test_readers_that_would_overwrite_the_route_for_writes_are_refused(tmp_path, target):
    (message,) = told(configured(tmp_path, target), check_files=False)
    assert "for reads as for writes" in message


def test_pgbouncer_readers_are_refused_if_the_nodes_use_different_ports(tmp_path):
    text = SHORT.replace("192.0.2.12", "192.0.2.12, postgres: {port: 5433}")
    (message,) = told(configured(tmp_path, PGBOUNCER % "{}", text), check_files=False)
    assert "requires all nodes to use the same port" in message

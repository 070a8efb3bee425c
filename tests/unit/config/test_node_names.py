"""Node names with capitals and dots."""

import pytest

from failoverd.config.load import load
from tests.support.config_errors import told
from tests.support.config_files import SHORT, write


def named(tmp_path, first, second, more=""):
    return write(tmp_path, SHORT.replace("pg1", first).replace("pg2", second) + more)


def test_name_is_kept_as_written_wherever_a_node_is_named(tmp_path):
    more = """\
    fencing: {ladder: [stop, {dead_man: {standbys: [DB1.example.com, 192.0.2.12]}}]}
    redirect:
      - haproxy: {socket: /run/haproxy.sock, backend: pg, servers: {DB1.example.com: one}}
"""
    file = named(tmp_path, "DB1.example.com", "192.0.2.12", more)
    cluster = load(file, check_files=False).clusters["main"]
    assert list(cluster.nodes) == ["DB1.example.com", "192.0.2.12"]


@pytest.mark.parametrize("name", [".", "..", ".a", "-a", "a b", "a/b", "a'b", "a$b", "ä", "a" * 64])
def test_name_that_would_need_quoting_or_be_truncated_is_refused(tmp_path, name):
    messages = told(named(tmp_path, f'"{name}"', "pg2"), check_files=False)
    assert "is not a valid node name" in messages[0]


def test_names_that_differ_only_in_case_are_refused(tmp_path):
    (message,) = told(named(tmp_path, "db1", "DB1"), check_files=False)
    assert message.startswith(
        "config.yaml:5:7: clusters.main.nodes.DB1: this node name differs from db1 only in"
    )


def test_names_with_the_same_slot_are_refused_if_failoverd_creates_slots(tmp_path):
    load(named(tmp_path, "db.a", "DB-A", '    replication: {user: ""}\n'), check_files=False)
    file = named(tmp_path, "db.a", "DB-A")
    (message,) = told(file, check_files=False)
    assert "DB-A: this node would share the replication slot db_a with db.a" in message

"""`synchronous: strict` and `keeper` are refused where they could not work."""

import pytest

from tests.support.config_errors import told
from tests.support.config_files import SHORT, write

NO_ROLE = '    replication: {user: ""}\n'
ROLE = "    replication: {user: copier}\n"
KEEPER = "    keeper: {}\n"
STRICT = "    synchronous: strict\n"
UNMANAGED = "    synchronous: unmanaged\n"
ETCD = "daemon: {leadership: {kind: etcd, endpoints: ['http://127.0.0.1:2379']}}\n"


def problems(tmp_path, text):
    return "\n".join(told(write(tmp_path, text)))


@pytest.mark.parametrize(
    ("lines", "fix"),
    [
        (UNMANAGED + ROLE + KEEPER, "write synchronous: strict or managed"),
        (STRICT + NO_ROLE + KEEPER, "write replication:"),
        (NO_ROLE + KEEPER, "write replication:"),
        (STRICT + ROLE + KEEPER + "    failover: {salvage: false}\n", "salvage: true"),
        (STRICT + ROLE + KEEPER + ETCD, "does not work with several daemons"),
        (STRICT + ROLE + "    keeper: {max_size: 16MB}\n", "write at least 64MB"),
        (STRICT + "    synchronous_count: 2\n", "commits would wait for ever"),
    ],
)
def test_unworkable_combination_is_refused_with_its_fix(tmp_path, lines, fix):
    assert fix in problems(tmp_path, SHORT + lines)


def test_node_cannot_have_the_keepers_name(tmp_path):
    text = SHORT.replace("pg2", "failoverd_keeper_1") + STRICT + ROLE + KEEPER
    assert "reserved for the keeper" in problems(tmp_path, text)

"""A daemon may lead only with the published list of nodes, or with a later edit of that list."""

import pytest

from failoverd.daemon.leadership.node_list import KnownNodeList, next_node_list, read_node_list
from failoverd.journal.codec import RecordError
from failoverd.transport.etcd import KeyValue

PAIR = {"pg1": "192.0.2.11", "pg2": "192.0.2.12"}
TRIO = {**PAIR, "pg3": "192.0.2.13"}
FIRST = next_node_list(None, PAIR)
SECOND = next_node_list(FIRST, TRIO)


def test_daemon_that_missed_a_change_is_outdated(tmp_path):
    known = KnownNodeList(tmp_path, "main")
    known.keep(FIRST)
    assert "pg1, pg2 and pg3 (at 192.0.2.13)" in known.why_outdated(SECOND, PAIR)
    assert known.why_outdated(SECOND, TRIO) == ""


def test_list_edited_while_all_daemons_were_stopped_is_accepted(tmp_path):
    KnownNodeList(tmp_path, "main").keep(SECOND)
    assert KnownNodeList(tmp_path, "main").why_outdated(SECOND, PAIR) == ""


def test_daemon_that_missed_the_replacement_of_a_host_is_outdated(tmp_path):
    known = KnownNodeList(tmp_path, "main")
    known.keep(SECOND)
    replaced = next_node_list(next_node_list(SECOND, PAIR), {**PAIR, "pg3": "192.0.2.99"})
    assert "192.0.2.99" in known.why_outdated(replaced, TRIO)


def test_daemons_may_reach_the_first_nodes_by_other_addresses(tmp_path):
    own = {**TRIO, "pg1": "pg1.example.com"}
    assert KnownNodeList(tmp_path, "main").why_outdated(SECOND, own) == ""


@pytest.mark.parametrize("text", ["", "[]", '{"number": 1, "nodes": {}}', '{"nodes": {"a": 1}}'])
def test_invalid_list_in_etcd_is_an_error(text):
    with pytest.raises(RecordError):
        read_node_list(KeyValue(value=text, created=1, changed=1, lease=0))

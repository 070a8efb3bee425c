"""`setup` lets standbys log in to synchronize slots, but only where a logical slot can exist."""

import pytest

from failoverd.setup.planning.plan import _hba_rules, configuration_text
from tests.support.inspected_hosts import cluster_of, pair


@pytest.mark.parametrize(
    ("facts", "key", "role", "is_admitted"),
    [
        ({}, "", "replicator", True),
        ({"version": 160000}, "", "replicator", False),
        ({"allows_logical_slots": False}, "", "replicator", False),
        ({}, "    logical_slots: report\n", "replicator", False),
        ({}, "", "postgres", False),
    ],
)
def test_standby_may_log_in_to_synchronize_slots(facts, key, role, is_admitted):
    usual = {"version": 170000, "allows_logical_slots": True, "scram_replicators": ["replicator"]}
    servers = pair({**usual, **facts}, {**usual, **facts, "replication_user": role})
    text = configuration_text(servers, "/etc/failoverd", "main", observe=False)
    rules = _hba_rules(cluster_of(text + key), servers[0], servers)
    assert any(f' "postgres" "{role}" ' in rule for rule in rules) == is_admitted

"""Without space on a disk that recovery needs, all is not well and no takeover is promised."""

from dataclasses import replace

import pytest

from failoverd.core.facts.keeper import KeeperState
from failoverd.core.state.events import Observed
from failoverd.observability.status_document import status_document
from tests.support.strict_pair import FULL, MB, StrictPair, keeper
from tests.support.unattended import healthy_cluster


def status_with(**of_view):
    cluster = healthy_cluster()
    cluster.happens(Observed(replace(cluster.machine.view, **of_view)))
    return status_document("main", cluster.machine, cluster.now, cluster.policy)


def status_with_host(node, **of_facts):
    nodes = dict(healthy_cluster().machine.view.nodes)
    host = nodes[node].host
    nodes[node] = replace(nodes[node], host=replace(host, facts=replace(host.facts, **of_facts)))
    return status_with(nodes=nodes)


def actions(status):
    return {response["action"] for response in status["coverage"].values()}


def test_journal_with_space_is_well_and_predicts_a_takeover():
    status = status_with()
    assert (status["verdict"]["level"], actions(status)) == ("well", {"failover"})


@pytest.mark.parametrize("fault", [{"is_journal_disk_full": True}, {"journal_failing": "no space"}])
def test_journal_without_space_is_critical_and_predicts_no_takeover(fault):
    status = status_with(**fault)
    assert (status["verdict"]["level"], actions(status)) == ("critical", {"wait"})
    assert "would take over" not in " ".join(status["headline"])


@pytest.mark.parametrize("node", ["pg1", "pg2"])
def test_full_directory_without_spares_is_named_and_predicts_no_takeover(node):
    status = status_with_host(node, full_directory="/home/.failoverd")
    assert actions(status) == {"wait"}
    assert f"the disk of /home/.failoverd on {node} is full" in " ".join(status["headline"])


def test_full_data_disk_rules_out_a_takeover_only_on_the_candidate():
    candidate = status_with()["coverage"]["crash"]["node"]
    assert actions(status_with_host(candidate, free_bytes=MB)) == {"wait"}
    assert actions(status_with_host(candidate, free_bytes=1000 * MB)) == {"failover"}
    assert actions(status_with_host("pg1", free_bytes=MB)) == {"failover"}


@pytest.mark.parametrize("report", [FULL, keeper(KeeperState.STREAMING, room_bytes=0)])
def test_keeper_without_space_is_not_well_and_predicts_waiting_commits(report):
    pair = StrictPair().runs(8)
    assert pair.status["coverage"]["crash"]["action"] == "failover"
    status = pair.runs(2, report).status
    assert status["verdict"]["level"] == "degraded"
    assert "keeper" in status["headline"][0]
    assert actions(status) == {"wait"}
    assert "the keeper has no space" in status["headline"][1]


def test_keeper_with_room_for_a_segment_is_well():
    status = StrictPair().runs(8, keeper(room_bytes=16 * MB)).status
    assert status["verdict"]["level"] == "well"

"""Only one daemon on a machine may manage a cluster. A clone is a different cluster."""

import uuid

import pytest

from failoverd.daemon.single_instance import WatchedAlready, WatchedClusters


def test_second_daemon_is_refused_for_same_cluster_but_not_for_its_clone():
    identifier = uuid.uuid4().hex
    first, second = WatchedClusters(), WatchedClusters()
    try:
        first.hold("main", identifier, "pg1:5432")
        second.hold("copy", identifier, "staging1:5432")
        with pytest.raises(WatchedAlready, match="already manages main"):
            second.hold("main", identifier, "pg1:5432")
    finally:
        first.close()
        second.close()

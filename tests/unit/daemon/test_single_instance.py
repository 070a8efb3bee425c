"""One daemon a cluster on this machine, and a copied cluster is another one."""

from __future__ import annotations

import uuid

import pytest

from failoverd.daemon.single_instance import WatchedAlready, WatchedClusters


def test_a_cluster_is_watched_once_and_its_copy_elsewhere_as_well():
    identifier = uuid.uuid4().hex
    first, second = WatchedClusters(), WatchedClusters()
    try:
        first.hold("main", identifier, "pg1:5432")
        second.hold("copy", identifier, "staging1:5432")
        with pytest.raises(WatchedAlready, match="watches main already"):
            second.hold("main", identifier, "pg1:5432")
    finally:
        first.close()
        second.close()

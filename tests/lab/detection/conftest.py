import contextlib
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.lab.detection.condition import Condition
from tests.lab.detection.trial import COMMITS_A_SECOND
from tests.lab.harness.checks.decision_replay import every_decision_comes_out_the_same
from tests.lab.harness.clusters.quick import QuickCluster, would_work
from tests.lab.harness.hosts.monitor import merged
from tests.lab.harness.lab import Lab, make_synchronous

EVERY_ROUND = {"detection": {"fresh_interval": "1s"}}
"""Some conditions show only in a new login, and the trials time their diagnosis."""


class Pairs:
    """Provides monitored pairs of servers. Conditions that leave their pair intact share one."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._made = 0
        self._labs = contextlib.ExitStack()
        self._shared: QuickCluster | None = None

    def of(self, condition: Condition) -> QuickCluster:
        if condition.own or condition.sections:
            return self._new(condition)
        if self._shared is None:
            self._shared = self._new(None)
        if condition.synchronous:
            make_synchronous(self._shared.pg1, "pg2")
        return self._shared

    def settle(self, cluster: QuickCluster, condition: Condition) -> None:
        """Wait until the shared pair is healthy again, or stop a pair that is not shared."""
        cluster.lab.assert_never_two_primaries()
        if cluster is not self._shared:
            cluster.lab.stop()
            return
        if condition.synchronous:
            make_synchronous(cluster.pg1, "")
        lab = cluster.lab
        cluster.wait_until(
            lambda: cluster.status().get("diagnosis") == "healthy", 60, "the primary is well again"
        )
        # A failover would work before the standby reconnects, but the next condition may need it.
        cluster.pg2.wait_until_streaming()
        lab.monitor.wait_for_state("watching", 30)
        lab.monitor.wait_until(lambda: would_work(lab), 60, "a failover would work again")
        cluster.ledger.wait_for(5, 30)

    def spoil(self) -> None:
        """Discard all pairs after a failure, so that the next condition gets a new one."""
        self._shared = None
        self._labs.close()

    def _new(self, condition: Condition | None) -> QuickCluster:
        self._made += 1
        directory = self._directory / str(self._made)
        directory.mkdir(parents=True)
        lab = self._labs.enter_context(Lab.start(directory))
        return QuickCluster.build(
            lab,
            synchronous=condition.synchronous if condition else False,
            prepare=condition.prepare if condition else None,
            rate=COMMITS_A_SECOND,
            **merged(EVERY_ROUND, condition.sections if condition else {}),
        )

    def stop(self) -> None:
        self._labs.close()
        every_decision_comes_out_the_same(self._directory)


@pytest.fixture(scope="module")
def pairs(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Pairs]:
    running = Pairs(tmp_path_factory.mktemp("pairs"))
    yield running
    running.stop()

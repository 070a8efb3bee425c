"""A journal that fuzz tests can corrupt."""

import pytest

from tests.sim.scenarios.catalog import CRASH, plan
from tests.sim.simulation import Simulation


@pytest.fixture(scope="module")
def journaled() -> list[str]:
    """Return each encoded machine that a simulated failover writes to the journal."""
    records: list[str] = []
    simulation = Simulation(plan(CRASH))
    simulation.kernel.run_until(1.0)
    daemon = simulation.daemons[0]
    for _ in range(400):
        simulation.kernel.run_until(simulation.kernel.now + 0.02)
        if daemon.journal is not None and (not records or records[-1] != daemon.journal):
            records.append(daemon.journal)
    simulation.close()
    assert len(records) > 8
    return records

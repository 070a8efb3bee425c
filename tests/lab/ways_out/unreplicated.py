"""An oracle for the data that replication does not carry (core/facts/unreplicated.py)."""

from __future__ import annotations

import subprocess
from collections.abc import Callable, Iterator

from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.ways_out.world import World

DATABASE = "\\connect oracle\n"
_SLOT = "select count(*) = 1 from pg_replication_slots where slot_name = '{}'"
OBJECTS = {
    "public.staging": "select count(*) = 1000 from staging",
    "public.tickets": "select last_value = 42 from tickets",
    "oracle_changes": _SLOT.format("oracle_changes"),
    "oracle_backup": _SLOT.format("oracle_backup"),
}
"""Each object's name in a report, with a query for whether it is intact."""
_UNLOGGED = """
create unlogged table staging as select generate_series(1, 1000) as id;
create unlogged sequence tickets;
select setval('tickets', 42);
"""
_SLOTS = """
select pg_create_logical_replication_slot('oracle_changes', 'pgoutput');
select pg_create_physical_replication_slot('oracle_backup', true);
"""
REPORT_S = 60


def _command(*words: str) -> Callable[[InstalledCluster], object]:
    return lambda cluster: cluster.monitor.failoverd(*words, "--yes", check=False, timeout_s=240)


PLANNED_WORK: dict[str, Callable[[InstalledCluster], object]] = {
    "switchover": _command("switchover"),
    "drill": _command("drill"),
    "restart": _command("restart"),
    "reboot": lambda cluster: cluster.reboot(cluster.primary),
}


class DataOracle:
    """A database with one object of each kind, on a cluster that is otherwise healthy."""

    def __init__(self, world: World, work: str) -> None:
        """Create the objects, and do the planned work. The slots need a rolling restart first."""
        self._world, self._cluster = world, world.cluster
        cluster = world.cluster
        cluster.primary.sql(f"create database oracle;\n{DATABASE}{_UNLOGGED}")
        world.failoverd("set", "wal_level=logical", "--restart", "--yes")
        cluster.primary.sql(DATABASE + _SLOTS)
        cluster.wait_until_protected()
        PLANNED_WORK[work](cluster)
        cluster.wait_until_recovered()
        cluster.wait_until_protected()
        self.lost_by_planned_work = self._missing()
        self._timeline = cluster.status()["timeline"]
        world.note(f"After the {work}, these objects are missing: {self.lost_by_planned_work}")

    def _missing(self) -> list[str]:
        primary = self._cluster.primary
        return [name for name, query in OBJECTS.items() if primary.sql(DATABASE + query) != "t"]

    def complaints(self, *, was_planned: bool) -> Iterator[str]:
        """Yield what is wrong once writes are back. `was_planned` means that nothing has failed."""
        try:
            self._cluster.wait_until(lambda: not self._unnamed(), REPORT_S, "each loss is named")
            missing = self._missing()
        except (AssertionError, subprocess.TimeoutExpired) as error:
            yield str(error)
            return
        self._world.note(f"At the end, these objects are missing: {missing}")
        if missing and was_planned:
            yield f"a clean stop has lost {missing}"

    def _unnamed(self) -> list[str]:
        """Return the missing objects that no report names. A crash alone needs no report."""
        monitor, status = self._cluster.monitor, self._cluster.status()
        if status["timeline"] == self._timeline:
            return []
        numbers = ([], *([str(number)] for number in range(1, status["epoch"] + 1)))
        reports = [monitor.failoverd("report", *number, check=False).stdout for number in numbers]
        honest = [r for r in reports if "succeeded" not in r.partition("\n")[0]]
        return [name for name in self._missing() if not any(name in report for report in honest)]

"""Lasting defects of a standby that streams normally (rule 38)."""

from tests.sim.faults.fault import Fault, Injector, Stage
from tests.sim.model.postgres import Host


def _lacks_table_data(s: Stage, f: Fault, host: Host) -> None:
    s.world.has_unfit_standby = host.server.lacks_table_data = True


def _other_collation(s: Stage, f: Fault, host: Host) -> None:
    s.world.has_unfit_standby = True
    host.server.collation += 1


def _stays_read_only(s: Stage, f: Fault, host: Host) -> None:
    host.server.stays_read_only = True


UNFIT: dict[str, Injector] = {
    "lacks table data": _lacks_table_data,
    "other collation": _other_collation,
}
READ_ONLY: dict[str, Injector] = {"stays read-only": _stays_read_only}

"""Gives real effects the simulated keeper's process and the files in its directory."""

import errno
from pathlib import Path
from typing import TYPE_CHECKING

from failoverd.core.facts.keeper import KeeperReport
from failoverd.core.facts.values import Lsn
from failoverd.keeper.wal_format import WalLayout
from tests.sim.model.keeper import Directory
from tests.sim.model.postgres import position_of
from tests.sim.model.wal_verbs import PAGE_BYTES, SEGMENT_BYTES, wal_bytes

if TYPE_CHECKING:
    from tests.sim.model.daemon import Daemon


class SimulatedKeeper:
    """Takes the place of transport.keeper.KeeperProcess, and of the readers in keeper/store.py."""

    directory = Path("keeper")

    def __init__(self, d: Daemon) -> None:
        self._d = d

    @property
    def report(self) -> KeeperReport | None:
        return self._d.world.keeper.report

    async def detach(self, timeout_s: float) -> KeeperReport | None:
        return await self._d.loop.run(self._d.world.keeper.detach(timeout_s))

    def read_identity(self, directory: Path) -> tuple[str, WalLayout] | None:
        kept = self._read_directory()
        if kept is None:
            return None
        return kept.name, WalLayout(kept.system, SEGMENT_BYTES, PAGE_BYTES, ((kept.timeline, 0),))

    def read_wal(self, directory: Path, layout: WalLayout, position: int, length: int) -> bytes:
        kept = self._read_directory()
        if kept is None or position_of(Lsn(position)) < kept.start:
            return b""
        return wal_bytes(kept.wal, Lsn(position), length)

    def _read_directory(self) -> Directory | None:
        keeper = self._d.world.keeper
        if keeper.hung_since is not None:
            raise OSError(errno.EIO, "the disk does not respond")
        return keeper.directory

"""Tracks whether the disk of the journal is full, which no write shows while its reserve lasts."""

import asyncio
import contextlib
import os
from pathlib import Path

from failoverd.journal.pruning import LEFT_ON_DISK_BYTES

EVERY_S = 2.0


class DiskSpace:
    is_full = False

    async def watch(self, directory: Path) -> None:
        """Measure the free space until cancelled. A disk that hangs keeps its last result."""
        while True:
            with contextlib.suppress(OSError):  # The next journal write reports it.
                disk = await asyncio.to_thread(os.statvfs, directory)
                lacks_inodes = disk.f_files > 0 and disk.f_favail == 0
                self.is_full = lacks_inodes or disk.f_bavail * disk.f_frsize < LEFT_ON_DISK_BYTES
            await asyncio.sleep(EVERY_S)

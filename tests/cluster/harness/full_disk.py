"""A small XFS or ext4 on a loop device, which can be filled to its last block and inode."""

import contextlib
import errno
import itertools
import os
import shutil
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

SIZE_BYTES = 320 * 2**20
FORMAT = {"xfs": ["mkfs.xfs", "-q"], "ext4": ["mkfs.ext4", "-q", "-b", "4096", "-N", "4096"]}


@dataclass(frozen=True)
class SmallDisk:
    place: Path

    def fill(self) -> None:
        """Take every block and inode, including those that ext4 reserves for root."""
        filler = self.place / "filler"
        filler.mkdir(exist_ok=True)
        with (filler / "blocks").open("ab") as file:
            self._take_blocks(file.fileno())
            with _until_full():
                for number in itertools.count():
                    (filler / str(number)).touch()
            self._take_blocks(file.fileno())

    def make_room(self) -> None:
        shutil.rmtree(self.place / "filler")
        subprocess.run(["sync", "--file-system", self.place], check=True)

    @staticmethod
    def _take_blocks(descriptor: int) -> None:
        for step in (2**24, 2**20, 2**16, 2**12):
            with _until_full():
                while True:
                    os.posix_fallocate(descriptor, os.fstat(descriptor).st_size, step)


@contextlib.contextmanager
def _until_full() -> Iterator[None]:
    try:
        yield
    except OSError as error:
        if error.errno != errno.ENOSPC:
            raise


@contextlib.contextmanager
def small_disk(place: Path, file_system: str, size_bytes: int = SIZE_BYTES) -> Iterator[SmallDisk]:
    """Mount a new file system at `place`, which is created with the owner of its parent."""
    command = FORMAT[file_system]
    if os.geteuid() != 0 or not shutil.which(command[0]):
        pytest.skip(f"a loop device needs root and {command[0]}")
    image, parent = place.with_suffix(".img"), place.parent.stat()
    place.mkdir()
    with image.open("wb") as empty:
        empty.truncate(size_bytes)
    subprocess.run([*command, image], check=True)
    if subprocess.run(["mount", "-o", "loop", image, place], check=False).returncode != 0:
        pytest.skip("this machine has no loop devices")
    try:
        os.chown(place, parent.st_uid, parent.st_gid)
        yield SmallDisk(place)
    finally:
        subprocess.run(["umount", "--lazy", place], check=True)

"""A host's disk: a file system on a loop device, which loses unsynced writes in a power cut."""

import contextlib
import errno
import fcntl
import os
import shutil
import struct
import time
import unittest
from collections.abc import Iterator
from pathlib import Path

from tests.lab.harness.machine import PATH, run

SIZE_BYTES = 8 * 2**30
"""The image is sparse, so only the blocks in use take memory."""
FORMAT = {
    "xfs": ["mkfs.xfs", "-q", "-l", "size=64m"],
    "ext4": ["mkfs.ext4", "-q", "-m", "0", "-E", "lazy_itable_init=1,lazy_journal_init=1"],
}
MOUNT_OPTIONS = {"xfs": "nouuid", "ext4": "noinit_itable,errors=remount-ro"}
# From linux/fs.h and linux/ext4.h. XFS uses the same number and flags for its shutdown.
FREEZE, THAW, SHUTDOWN = 0xC0045877, 0xC0045878, 0x8004587D
FLUSH_LOG, DO_NOT_FLUSH_LOG = 1, 2


class NoLoopDevicesError(unittest.SkipTest):
    """This machine has no loop devices. pytest skips the test and prints the reason."""


def require_loop_devices() -> None:
    missing = [words[0] for words in FORMAT.values() if not shutil.which(words[0], path=PATH)]
    assert not missing, f"programs are missing: {', '.join(missing)}: make system-packages"
    result = run(["losetup", "--find"], check=False)
    if result.returncode != 0 or not Path(result.stdout.strip()).is_block_device():
        raise NoLoopDevicesError(
            f"hosts that can lose power need loop devices, and there are none: {result.stderr}"
        )


def unmount(place: Path) -> None:
    """Unmount in every mount namespace, including those of hosts that have started since.

    Such a namespace has a copy of the mount, which only the removal of the directory detaches.
    """
    run(["umount", "--lazy", place])
    place.rmdir()
    place.mkdir()


class Disk:
    """A new file system that is mounted at `place`, with its image next to that directory."""

    def __init__(
        self, place: Path, file_system: str, image: Path | None = None, *, preallocates: bool = True
    ) -> None:
        """Create an empty file system, or a copy of `image`.

        `preallocates` leaves XFS's speculative preallocation on, which can double a growing file.
        """
        self.place, self.file_system = place, file_system
        self._options = f"loop,discard,{MOUNT_OPTIONS[file_system]}"
        if file_system == "xfs" and not preallocates:
            self._options += ",allocsize=1m"
        self._image = place.with_suffix(".img")
        self._is_frozen = self._has_failed = False
        place.mkdir()
        if image:
            run(["cp", "--sparse=always", image, self._image], timeout_s=600)
        else:
            with self._image.open("wb") as empty:
                empty.truncate(SIZE_BYTES)
            run([*FORMAT[file_system], self._image])
            run(["fallocate", "--dig-holes", self._image])
        self._mount()

    def _mount(self) -> None:
        """Mount the image on a loop device that the kernel frees after the last unmount."""
        run(["mount", "-t", self.file_system, "-o", self._options, self._image, self.place])
        number = self.place.stat().st_dev
        self.device = f"{os.major(number)}:{os.minor(number)}"

    def _is_attached(self) -> bool:
        try:
            image = Path("/sys/dev/block", self.device, "loop/backing_file").read_text()
        except OSError:
            return False
        return image.rstrip("\n") == str(self._image.resolve())

    @contextlib.contextmanager
    def _opened(self) -> Iterator[int]:
        """Open the file system. Fail if it is another one, to spare the machine's own disk."""
        descriptor = os.open(self.place, os.O_RDONLY | os.O_DIRECTORY)
        try:
            number = os.fstat(descriptor).st_dev
            is_ours = f"{os.major(number)}:{os.minor(number)}" == self.device
            assert is_ours, f"{self.place} is not mounted"
            assert self._is_attached(), f"{self.place} is not on the lab's loop device"
            yield descriptor
        finally:
            os.close(descriptor)

    def _control(self, request: int) -> None:
        with self._opened() as descriptor:
            fcntl.ioctl(descriptor, request)

    def sync(self) -> None:
        with self._opened():
            run(["sync", "--file-system", self.place])

    def freeze(self) -> None:
        """Write out everything, and then block every write until `thaw` or a power cut."""
        if not self._is_frozen:
            self._control(FREEZE)
            self._is_frozen = True

    def thaw(self) -> None:
        if self._is_frozen:
            self._control(THAW)
            self._is_frozen = False

    @contextlib.contextmanager
    def frozen(self) -> Iterator[None]:
        was_frozen = self._is_frozen
        self.freeze()
        try:
            yield
        finally:
            if not was_frozen:
                self.thaw()

    def fill(self, *, leave_mb: int = 0) -> None:
        """Take the free space with a file that the host does not see. It needs no memory."""
        with self._opened(), (self.place / "filler").open("ab") as filler:
            step = 2**30
            while step >= 4096:
                try:
                    if leave_mb and shutil.disk_usage(self.place).free - step < leave_mb * 2**20:
                        step //= 2
                    else:
                        os.posix_fallocate(filler.fileno(), os.fstat(filler.fileno()).st_size, step)
                except OSError as error:
                    if error.errno != errno.ENOSPC:
                        raise
                    step //= 2
            os.fsync(filler.fileno())

    def make_room(self) -> None:
        """Undo `fill`."""
        os.truncate(self.place / "filler", 0)
        self.sync()

    def cause_error(self) -> None:
        """Make ext4 find an error, after which it refuses all writes."""
        assert self.file_system == "ext4"
        with self._opened():
            name = Path("/sys/dev/block", self.device).resolve().name
            Path("/sys/fs/ext4", name, "trigger_fs_error").write_text("the lab's error\n")

    def fail(self) -> None:
        """Return an I/O error for every access until `remount`, like a detached cloud volume."""
        self.cut_power(keep_metadata=False)
        self._has_failed = True

    def cut_power(self, *, keep_metadata: bool) -> None:
        """Stop the file system without writing any file's data. `remount` must follow."""
        if self._has_failed:
            return  # XFS opens nothing any more.
        flags = FLUSH_LOG if keep_metadata and not self._is_frozen else DO_NOT_FLUSH_LOG
        with self._opened() as descriptor:
            fcntl.ioctl(descriptor, SHUTDOWN, struct.pack("I", flags))
            # A process that waits for a frozen disk cannot be killed. The thaw needs this
            # descriptor, because XFS opens nothing after a shutdown.
            if self._is_frozen:
                fcntl.ioctl(descriptor, THAW)
                self._is_frozen = False

    def save(self, target: Path) -> None:
        """Copy the image. The disk must be frozen."""
        assert self._is_frozen
        run(["cp", "--sparse=always", self._image, target], timeout_s=600)

    def remount(self, image: Path | None = None) -> None:
        """Mount the disk again, which replays its journal. `image` replaces its contents."""
        unmount(self.place)
        self._has_failed = False
        deadline = time.monotonic() + 1
        while self._is_attached() and time.monotonic() < deadline:
            time.sleep(0.005)
        # While an open file keeps the old file system alive, its image cannot be mounted again.
        if image or self._is_attached():
            copy = self._image.with_suffix(".new")
            run(["cp", "--sparse=always", image or self._image, copy], timeout_s=600)
            copy.replace(self._image)
        self._mount()

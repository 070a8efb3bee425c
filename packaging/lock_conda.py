"""Pins the conda-forge packages of the demo's PostgreSQL, and of the Python in our packages.

With --check, it writes nothing, and fails if that Python or one of its libraries has a newer build.
"""

import asyncio
import sys
from collections.abc import Callable
from pathlib import Path

import rattler

from failoverd.demo.binaries import CHANNEL, LOCK, WANTED

OLDEST = {"__unix": "0", "__linux": "4.18", "__glibc": "2.28"}
"""The oldest kernel and glibc that the packages must support."""
MACHINE = "linux-64"

PYTHON_LOCK, PYTHON = Path(__file__).with_name("python.lock"), "python 3.15.* *_cp315"
BUNDLED = {
    "python", "bzip2", "libexpat", "libffi", "liblzma", "libmpdec", "libsqlite", "libzlib",
    "openssl", "zstd",
}  # fmt: skip
"""Python's other dependencies serve modules that bundle_python.py omits, or come from the host."""


async def newest(wanted: str, is_kept: Callable[[str], bool] = bool) -> list[str]:
    """Return the lines of a lock file for the newest solution."""
    machine = [
        rattler.GenericVirtualPackage(
            rattler.PackageName(name), rattler.Version(version), rattler.BuildString("0")
        )
        for name, version in OLDEST.items()
    ]
    packages = await rattler.solve(
        [CHANNEL], [wanted], platforms=[MACHINE, "noarch"], virtual_packages=machine
    )
    lines = [
        f"{package.sha256.hex()}  {package.subdir}/{package.file_name}\n"
        for package in packages
        if is_kept(package.name.normalized)
    ]
    return sorted(lines, key=lambda line: line.split()[1])


async def main() -> None:
    python = await newest(PYTHON, BUNDLED.__contains__)
    if sys.argv[1:] != ["--check"]:
        PYTHON_LOCK.write_text("".join(python))
        LOCK.write_text("".join(await newest(WANTED)))
    elif newer := [line.split()[1] for line in python if line not in PYTHON_LOCK.read_text()]:
        sys.exit(f"conda-forge has newer builds: {', '.join(newer)}\nTo pin them: make lock")


asyncio.run(main())

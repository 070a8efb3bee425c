"""Updates the lock file of the PostgreSQL packages that the demo and the tests download."""

import asyncio

import rattler

from failoverd.demo.binaries import CHANNEL, LOCK, WANTED

OLDEST = {"__unix": "0", "__linux": "4.18", "__glibc": "2.28"}
"""The oldest kernel and glibc that the packages must support."""
MACHINE = "linux-64"


async def main() -> None:
    machine = [
        rattler.GenericVirtualPackage(
            rattler.PackageName(name), rattler.Version(version), rattler.BuildString("0")
        )
        for name, version in OLDEST.items()
    ]
    packages = await rattler.solve(
        [CHANNEL], [WANTED], platforms=[MACHINE, "noarch"], virtual_packages=machine
    )
    lines = [
        f"{package.sha256.hex()}  {package.subdir}/{package.file_name}\n" for package in packages
    ]
    LOCK.write_text("".join(sorted(lines, key=lambda line: line.split()[1])))


asyncio.run(main())

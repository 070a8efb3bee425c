"""Finds the PostgreSQL binaries on this machine, or downloads them from conda-forge.

A download happens once and is kept in the user's cache. `postgresql.lock` pins each package by
hash. A platform that is not in the lock file gets conda-forge's current packages.
"""

import asyncio
import contextlib
import fcntl
import hashlib
import os
import re
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path

lazy import rattler

from failoverd.demo.postgres import Binaries, PostgresFailed, run
from failoverd.durable_file import exists

LOCK = Path(__file__).with_name("postgresql.lock")
CHANNEL, WANTED = "conda-forge", "postgresql 18.*"
_REQUIRED_PROGRAMS = (
    "postgres",
    "initdb",
    "pg_ctl",
    "pg_basebackup",
    "pg_controldata",
    "pg_isready",
    "psql",
)
_OLDEST_MAJOR = 13
_SYSTEM_GLOBS = ("usr/lib/postgresql/*/bin", "usr/pgsql-*/bin", "usr/local/pgsql/bin")
_FETCH_LIMIT_S = 300


def complete_in(directory: Path) -> Binaries | None:
    """Return the binaries in a directory, or None if they are incomplete or too old."""
    if not all(os.access(directory / program, os.X_OK) for program in _REQUIRED_PROGRAMS):
        return None
    try:
        output = run([directory / "postgres", "--version"], timeout_s=10)
    except PostgresFailed:
        return None
    match = re.search(r"(\d+)(\.\d+|devel|beta\d+|rc\d+)?", output)
    if match is None or int(match[1]) < _OLDEST_MAJOR:
        return None
    return Binaries(directory.resolve(), f"{match[1]}{match[2] or ''}")


def of_this_machine() -> tuple[Binaries, ...]:
    """Return the PostgreSQL installations on this host, one per major version, newest first."""
    on_path = shutil.which("postgres")
    directories = [Path(on_path).resolve().parent] if on_path else []
    directories += [path for glob in _SYSTEM_GLOBS for path in Path("/").glob(glob)]
    by_major: dict[int, Binaries] = {}
    for directory in directories:
        binaries = complete_in(directory)
        if binaries is not None:
            by_major.setdefault(binaries.major, binaries)
    return tuple(by_major[major] for major in sorted(by_major, reverse=True))


def find(directory: Path | None = None, tell: Callable[[str], None] = print) -> Binaries:
    """Return the binaries in `directory`, or else the newest installed or downloaded ones."""
    if directory is None:
        return next(iter(of_this_machine()), None) or of_conda_forge(tell)
    binaries = complete_in(directory)
    if binaries is None:
        raise PostgresFailed(
            f"{directory} does not contain PostgreSQL {_OLDEST_MAJOR} or later with all of "
            + ", ".join(_REQUIRED_PROGRAMS)
        )
    return binaries


def of_conda_forge(tell: Callable[[str], None] = print) -> Binaries:
    """Return the PostgreSQL binaries from conda-forge, downloading them if necessary.

    Raises PostgresFailed.
    """
    pinned = hashlib.sha256(LOCK.read_bytes()).hexdigest()[:8]
    place = cache_directory() / f"postgresql-{pinned}"
    complete_marker = place / "whole"
    try:
        if not exists(complete_marker):
            with alone_in(place.parent):
                if not exists(complete_marker):
                    tell(f"Fetching PostgreSQL from conda-forge, once (45 MB), into {place}")
                    shutil.rmtree(place, ignore_errors=True)
                    asyncio.run(fetch(place))
                    complete_marker.touch()
    except ImportError:
        raise _not_available(
            "downloading PostgreSQL requires py-rattler: pip install 'failoverd[demo]'"
        ) from None
    except Exception as error:  # py-rattler's exceptions have no common base class
        reason = (str(error) or type(error).__name__).splitlines()[-1]
        raise _not_available(f"the download from conda-forge failed: {reason}") from error
    binaries = complete_in(place / "bin")
    if binaries is None:
        raise _not_available(
            f"the PostgreSQL downloaded from conda-forge does not run: see {place}/bin"
        )
    return binaries


def _not_available(reason: str) -> PostgresFailed:
    return PostgresFailed(
        f"PostgreSQL {_OLDEST_MAJOR} or later is not installed, and {reason}. Install your "
        "distribution's package (postgresql), or pass its bin directory with --postgres DIR"
    )


def cache_directory() -> Path:
    """Return the directory in which downloaded PostgreSQL binaries are cached.

    For root it is world-readable, because PostgreSQL runs as another user.
    """
    if os.geteuid() == 0:
        return Path("/var/cache/failoverd")
    return Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache", "failoverd")


@contextlib.contextmanager
def alone_in(cache: Path) -> Iterator[None]:
    """Lock the cache against other processes, and make new files world-readable."""
    previous_umask = os.umask(0o022)
    try:
        cache.mkdir(parents=True, exist_ok=True)
        with (cache / "lock").open("w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            yield
    finally:
        os.umask(previous_umask)


async def fetch(place: Path, wanted: str = "") -> None:
    """Install PostgreSQL's conda-forge packages into a new directory.

    The versions come from the lock file, unless the parameter `wanted` specifies others. The
    installation cannot be moved afterwards.
    """
    async with asyncio.timeout(_FETCH_LIMIT_S):
        records = [] if wanted else pinned_records(LOCK)
        if not records:
            virtual_packages = rattler.VirtualPackage.detect()
            records = await rattler.solve(
                [CHANNEL], [wanted or WANTED], virtual_packages=virtual_packages
            )
        packages = place.with_name(f"{place.name}.packages")  # kept if the download fails
        await rattler.install(records, place, cache_dir=packages, show_progress=False)
        shutil.rmtree(packages, ignore_errors=True)


def pinned_records(lock: Path) -> list[rattler.RepoDataRecord]:
    """Return the lock file's packages for this platform, or [] if it is not listed."""
    channel, platform = rattler.Channel(CHANNEL).base_url, str(rattler.Subdir.current())
    records = []
    for line in lock.read_text().splitlines():
        digest, path = line.split()
        subdir, file = path.split("/")
        name, version, build = file.removesuffix(".conda").rsplit("-", 2)
        package = rattler.PackageRecord(
            name, version, rattler.BuildString(build), 0, subdir, sha256=bytes.fromhex(digest)
        )
        if subdir in (platform, "noarch"):
            records.append(rattler.RepoDataRecord(package, file, f"{channel}{path}", channel))
    return records if any(record.subdir == platform for record in records) else []

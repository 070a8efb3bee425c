"""Puts the Python of python.lock into the directory ROOT/PREFIX, to be installed as PREFIX.

Usage: bundle_python.py ROOT PREFIX

PREFIX is written into the binaries. OpenSSL then reads its configuration and its CA certificates
from PREFIX/ssl, and never from a directory of the build, which any user could create.
"""

import asyncio
import shutil
import sys
import tempfile
from pathlib import Path

import rattler

from failoverd.demo.binaries import pinned_records

LOCK = Path(__file__).with_name("python.lock")
OMITTED = shutil.ignore_patterns(
    # These serve only to build, test or install Python programs.
    "__pycache__", "config-3.*", "*.orig", "site-packages", "ensurepip", "venv", "pydoc_data",
    "test", "_test*", "_ctypes_test.*", "_xxtestfuzz.*", "xx*",
    # These need Tk, ncurses, libedit or libuuid. The module `uuid` works without its extension.
    "tkinter", "_tkinter.*", "idlelib", "turtle*", "curses", "_curses*", "readline.*", "_uuid.*",
)  # fmt: skip


def copy_needed_files(environment: Path, bundle: Path) -> None:
    """Copy the interpreter, the standard library, the shared libraries and their licences."""
    interpreter = (environment / "bin/python").resolve()
    library = f"lib/{interpreter.name}"
    shutil.copytree(environment / library, bundle / library, ignore=OMITTED)
    (bundle / "bin").mkdir()
    shutil.copy(interpreter, bundle / "bin/python")
    for file in environment.glob("lib/*.so.*"):
        shutil.copy(file, bundle / "lib", follow_symlinks=False)
    for file in environment.glob("conda-meta/*.json"):
        record = rattler.PrefixRecord.from_path(file)
        licences = Path(record.extracted_package_dir, "info/licenses")
        if record.name.normalized != "libsqlite":  # SQLite is in the public domain.
            shutil.copytree(licences, bundle / "licences" / record.name.normalized)
    shutil.copy(LOCK, bundle)


def main(root: str, prefix: str) -> None:
    records = pinned_records(LOCK)
    if not records:
        sys.exit(
            "build: the packages are only for x86-64.\n"
            "To install from source, see docs/manual-setup.md."
        )
    with tempfile.TemporaryDirectory() as environment:
        asyncio.run(
            rattler.install(
                records, environment, alternative_target_prefix=prefix, show_progress=False
            )
        )
        copy_needed_files(Path(environment), Path(root + prefix))


main(*sys.argv[1:])

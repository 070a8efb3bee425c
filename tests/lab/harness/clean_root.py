"""A minimal Debian 12 root directory, built by debootstrap and cached between runs."""

from __future__ import annotations

import shutil
from pathlib import Path

from failoverd.demo.binaries import alone_in
from tests.lab.harness.machine import run

CACHE = Path(__file__).resolve().parents[3] / ".cache"
SUITE = "bookworm"
INCLUDED = ("python3", "systemd", "systemd-sysv", "dbus")
"""Packages that every installed Debian has but the minbase variant lacks."""


def clean_root() -> Path:
    """Return the root directory. The first call builds it from apt's mirror in about a minute."""
    root = CACHE / f"{SUITE}-root"
    with alone_in(CACHE):
        if not root.exists():
            making = CACHE / f"{SUITE}-root.new"
            shutil.rmtree(making, ignore_errors=True)
            command = ["debootstrap", "--variant=minbase", f"--include={','.join(INCLUDED)}"]
            run([*command, SUITE, making, _mirror()], timeout_s=900)
            making.rename(root)
    return root


def _mirror() -> str:
    targets = run(["apt-get", "indextargets", "--format", "$(RELEASE) $(SITE)"]).stdout
    sites = [line.split()[1] for line in targets.splitlines() if line.split()[:1] == [SUITE]]
    assert sites, f"apt knows no mirror of {SUITE}"
    return sites[0]

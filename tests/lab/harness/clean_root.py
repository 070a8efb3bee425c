"""Debian 12 and nothing else: a root directory made by debootstrap, kept for the next time."""

from __future__ import annotations

import shutil
from pathlib import Path

from failoverd.demo.binaries import alone_in
from tests.lab.harness.machine import run

CACHE = Path(__file__).resolve().parents[3] / ".cache"
SUITE = "bookworm"
INCLUDED = ("python3", "systemd", "systemd-sysv", "dbus")
"""What any installed Debian has, of which a container's smallest root is short."""


def clean_root() -> Path:
    """Made at the first call, in a minute; from the mirror that this machine's apt uses."""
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

"""Database hosts with other majors of PostgreSQL.

Most are another release of Debian, with its shell and its sshd too; a major that no release has is
the machine's own with the programs of conda-forge. Those take seconds to fetch, a release minutes.
"""

from __future__ import annotations

import asyncio
import functools
import shutil
from pathlib import Path

from failoverd.demo.binaries import alone_in, cache_directory, fetch
from tests.lab.harness.machine import run
from tests.lab.harness.server import DatabaseHost

RELEASES = {13: "bullseye", 17: "trixie", 18: "forky", 19: "sid"}
OF_THE_LAB = 15
MAJORS = (13, 14, OF_THE_LAB, 16, 17, 18, 19)
BEFORE_ITS_RELEASE = {19: "experimental"}
"""Where Debian has a major that its release has not taken yet."""
KEPT = Path(__file__).parents[3] / ".cache" / "lab"
"""A tree takes a minute or two to fetch, and 300 MB."""
PACKAGES = "openssh-server,iproute2,sudo,python3-minimal"
FETCH_LIMIT_S = 900
SCRIPT = "sid"
"""By which debootstrap makes each of them; Debian 12's does not know the names of later ones."""
ADD = """
mount -t proc proc /proc
cat >/etc/apt/apt.conf.d/machine
printf 'deb %s %s main\\n' "$1" "$2" >>/etc/apt/sources.list
printf '#!/bin/sh\\nexit 101\\n' >/usr/sbin/policy-rc.d  # it starts no server
chmod 755 /usr/sbin/policy-rc.d
export DEBIAN_FRONTEND=noninteractive
apt-get -qq update
apt-get -qq install --no-install-recommends "$3" "libpq5/$2"
"""


def tree_of(major: int) -> Path:
    """Fetched once, from where the machine's own packages come from."""
    tree = KEPT / f"postgresql-{major}"
    with alone_in(KEPT):
        if not tree.is_dir():
            make_tree(major, tree)
    return tree


def make_tree(major: int, tree: Path) -> None:
    assert shutil.which("debootstrap"), "debootstrap is missing: make system-packages"
    made = tree.with_name(f"{tree.name}.new")
    shutil.rmtree(made, ignore_errors=True)  # of one that was ended
    package, later = f"postgresql-{major}", BEFORE_ITS_RELEASE.get(major)
    included = PACKAGES if later else f"{package},{PACKAGES}"
    alone = ["unshare", "--mount"]  # what is mounted there ends with it, however it ends
    command = [*alone, "debootstrap", "--variant=minbase", f"--include={included}"]
    run([*command, RELEASES[major], made, mirror(), SCRIPT], timeout_s=FETCH_LIMIT_S)
    if later:
        inside = [*alone, "chroot", made, "sh", "-ec", ADD, "sh", mirror(), later, package]
        as_here = run(["apt-config", "dump", "Acquire"]).stdout
        run(inside, input=as_here, timeout_s=FETCH_LIMIT_S)
    made.chmod(0o755)
    made.rename(tree)


def programs_of_conda(major: int) -> Path:
    """Fetched once, to where they stay: they know their own place."""
    place = cache_directory() / f"another-postgresql-{major}"
    whole = place / "whole"
    with alone_in(place.parent):
        if whole.exists():
            return place
        shutil.rmtree(place, ignore_errors=True)
        try:
            asyncio.run(fetch(place, f"postgresql {major}.*"))
        except Exception as error:  # each of py-rattler's is a kind of its own
            why = str(error) or type(error).__name__
            said = f"PostgreSQL {major} can't be fetched from conda-forge: {why}"
            raise AssertionError(said) from error
        whole.touch()
    return place


def mirror() -> str:
    wanted = ["Created-By: Packages", "Component: main", "Origin: Debian", "Label: Debian"]
    sites = run(["apt-get", "indextargets", "--format", "$(SITE)", *wanted]).stdout.split()
    assert sites, "apt knows no mirror of Debian: see /etc/apt/sources.list.d"
    return sites[0]


@functools.cache
def host_of(major: int, *, programs_only: bool = False) -> type[DatabaseHost]:
    """A kind of host; the paths are those of every database host but for the programs'.

    `programs_only`: all else is the machine's own, where conda-forge has that major.
    """
    if major == OF_THE_LAB:
        return DatabaseHost
    if major in BEFORE_ITS_RELEASE or (major in RELEASES and not programs_only):
        its = {"tree": tree_of(major), "bin_dir": f"/usr/lib/postgresql/{major}/bin"}
    else:
        place = programs_of_conda(major)
        its = {"read_only": (place,), "bin_dir": str(place / "bin")}
    return type(f"HostOf{major}", (DatabaseHost,), its)

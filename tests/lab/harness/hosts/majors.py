"""Database hosts with other major versions of PostgreSQL.

Most use another Debian release, including its shell and sshd, which takes minutes to fetch. A
version that no release has uses this machine's system with programs from conda-forge, which take
seconds.
"""

import asyncio
import functools
import shutil
from pathlib import Path

from failoverd.core.facts.versions import NEWEST_MAJOR, OLDEST_MAJOR
from failoverd.demo.binaries import alone_in, cache_directory, fetch
from tests.lab.harness.hosts.server import APPLICATION_ROLE, DatabaseHost
from tests.lab.harness.machine import run

RELEASES = {13: "bullseye", 17: "trixie", 18: "forky", 19: "sid"}
OF_THE_LAB = 15
MAJORS = tuple(range(OLDEST_MAJOR, NEWEST_MAJOR + 1))
BEFORE_ITS_RELEASE = {19: "experimental"}
"""For each PostgreSQL version that no Debian release has yet, the suite that provides it."""
KEPT = Path(__file__).parents[4] / ".cache" / "lab"
"""The cache of root directories. Each takes a minute or two to fetch, and 300 MB."""
PACKAGES = "openssh-server,iproute2,sudo,python3-minimal"
FETCH_LIMIT_S = 900
SCRIPT = "sid"
"""The debootstrap script for all releases, since Debian 12 does not know the newer names."""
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
    """Return a root directory with that version, fetched once from this machine's apt mirror."""
    package = f"postgresql-{major}"
    return debian_tree(package, RELEASES[major], package, BEFORE_ITS_RELEASE.get(major))


def debian_tree(name: str, release: str, package: str, later: str | None = None) -> Path:
    """Return a cached root directory of a Debian release, with packages separated by commas.

    If `later` names another suite, the one package is taken from there.
    """
    tree = KEPT / name
    with alone_in(KEPT):
        if not tree.is_dir():
            make_tree(tree, release, package, later)
    return tree


def make_tree(tree: Path, release: str, package: str, later: str | None) -> None:
    assert shutil.which("debootstrap"), "debootstrap is missing: make system-packages"
    made = tree.with_name(f"{tree.name}.new")
    shutil.rmtree(made, ignore_errors=True)  # left by an interrupted run
    included = PACKAGES if later else f"{package},{PACKAGES}"
    alone = ["unshare", "--mount"]  # its mounts vanish however it exits
    command = [*alone, "debootstrap", "--variant=minbase", f"--include={included}"]
    run([*command, release, made, mirror(), SCRIPT], timeout_s=FETCH_LIMIT_S)
    if later:
        inside = [*alone, "chroot", made, "sh", "-ec", ADD, "sh", mirror(), later, package]
        as_here = run(["apt-config", "dump", "Acquire"]).stdout
        run(inside, input=as_here, timeout_s=FETCH_LIMIT_S)
    made.chmod(0o755)
    made.rename(tree)


def programs_of_conda(major: int) -> Path:
    return from_conda(f"postgresql-{major}", f"postgresql {major}.*", f"PostgreSQL {major}")


def prepare_for_pg_upgrade(primary: DatabaseHost) -> None:
    """Recreate the lab's table. pg_upgrade cannot keep its system OID from single-user mode."""
    primary.sql(
        "drop table ledger; create table ledger (id bigint primary key);"
        f" alter table ledger owner to {APPLICATION_ROLE}"
    )
    # Debian's 15.20 gives each column an option that conda-forge's older 17.10 cannot restore.
    primary.sql("update pg_attribute set attoptions = null where attoptions::text ~ 'pg_attver='")


def from_conda(name: str, wanted: str, title: str = "") -> Path:
    """Return a conda-forge installation, fetched once to its final path, which it embeds."""
    place = cache_directory() / f"another-{name}"
    whole = place / "whole"
    with alone_in(place.parent):
        if whole.exists():
            return place
        shutil.rmtree(place, ignore_errors=True)
        try:
            asyncio.run(fetch(place, wanted))
        except Exception as error:  # py-rattler's errors have no common base class
            why = str(error) or type(error).__name__
            message = f"{title or name} can't be fetched from conda-forge: {why}"
            raise AssertionError(message) from error
        whole.touch()
    return place


def mirror() -> str:
    wanted = ["Created-By: Packages", "Component: main", "Origin: Debian", "Label: Debian"]
    sites = run(["apt-get", "indextargets", "--format", "$(SITE)", *wanted]).stdout.split()
    assert sites, "apt knows no mirror of Debian: see /etc/apt/sources.list.d"
    return sites[0]


@functools.cache
def host_of(major: int, *, programs_only: bool = False) -> type[DatabaseHost]:
    """Return a host class for that version. Only its program path differs from the default.

    With `programs_only`, use this machine's system and conda-forge's programs where possible.
    """
    if major == OF_THE_LAB:
        return DatabaseHost
    if major in BEFORE_ITS_RELEASE or (major in RELEASES and not programs_only):
        attributes = {"tree": tree_of(major), "bin_dir": f"/usr/lib/postgresql/{major}/bin"}
    else:
        place = programs_of_conda(major)
        attributes = {"read_only": (place,), "bin_dir": str(place / "bin")}
    return type(f"HostOf{major}", (DatabaseHost,), attributes)

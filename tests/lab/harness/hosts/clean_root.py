"""Debian root directories for hosts that boot, built by debootstrap and cached between runs."""

import pwd
import shutil
from pathlib import Path

from failoverd.demo.binaries import alone_in
from tests.lab.harness.hosts.majors import (
    BEFORE_ITS_RELEASE,
    FETCH_LIMIT_S,
    RELEASES,
    SCRIPT,
    mirror,
)
from tests.lab.harness.machine import run

CACHE = Path(__file__).resolve().parents[4] / ".cache" / "roots"
DEBIAN_12, DEBIAN_13 = "bookworm", "trixie"
INCLUDED = ("python3", "systemd", "systemd-sysv", "dbus")
"""Packages that every installed Debian has but the minbase variant lacks."""
OWN_MOUNTS = ("unshare", "--mount")
ADD_SERVER = """
mount -t proc proc /proc
cat >/etc/apt/apt.conf.d/machine
groupadd --system --gid "$2" postgres
useradd --system --uid "$1" --gid "$2" --home-dir /var/lib/postgresql --shell /bin/bash postgres
mkdir /etc/postgresql-common
echo 'create_main_cluster = false' >/etc/postgresql-common/createcluster.conf
export DEBIAN_FRONTEND=noninteractive
apt-get -qq update
apt-get -qq install --no-install-recommends -o Dpkg::Options::=--force-confold \\
    postgresql openssh-server libpam-systemd sudo iproute2 procps
apt-get clean
"""
ADD_PACKAGES = """
mount -t proc proc /proc
export DEBIAN_FRONTEND=noninteractive
apt-get -qq update
apt-get -qq install --no-install-recommends -o Dpkg::Options::=--force-confold "$@"
apt-get clean
"""


def clean_root(suite: str) -> Path:
    """Return a minimal system. The first call builds it from apt's mirror in about a minute."""
    root = CACHE / suite
    with alone_in(CACHE):
        if not root.exists():
            making = _scratch_for(root)
            command = ["debootstrap", "--variant=minbase", f"--include={','.join(INCLUDED)}"]
            run([*OWN_MOUNTS, *command, suite, making, mirror(), SCRIPT], timeout_s=FETCH_LIMIT_S)
            making.rename(root)
    return root


def server_root(suite: str) -> Path:
    """Return a system with the release's PostgreSQL and sshd, but without a cluster.

    `postgres` has the same ids as on this machine, where the harness creates files for it.
    """
    clean = clean_root(suite)
    account = pwd.getpwnam("postgres")
    ids = (str(account.pw_uid), str(account.pw_gid))
    root = CACHE / "-".join((suite, "server", *ids))
    with alone_in(CACHE):
        if not root.exists():
            making = _scratch_for(root)
            run(["cp", "-a", clean, making], timeout_s=FETCH_LIMIT_S)
            run(
                [*OWN_MOUNTS, "chroot", making, "sh", "-ec", ADD_SERVER, "sh", *ids],
                input=run(["apt-config", "dump", "Acquire"]).stdout,
                timeout_s=FETCH_LIMIT_S,
            )
            making.rename(root)
    return root


def upgrade_root(old: int, new: int) -> Path:
    """Return Debian 13 with two newer major versions of PostgreSQL, from later suites."""
    base = server_root(DEBIAN_13)
    root = base.with_name(f"{base.name}-{old}-{new}")
    suites = {major: BEFORE_ITS_RELEASE.get(major, RELEASES[major]) for major in (old, new)}
    sources = {RELEASES[old], RELEASES[new], *suites.values()}
    packages = [f"postgresql-{major}" for major in suites] + [f"libpq5/{suites[new]}"]
    with alone_in(CACHE):
        if not root.exists():
            making = _scratch_for(root)
            run(["cp", "-a", base, making], timeout_s=FETCH_LIMIT_S)
            lines = "".join(f"deb {mirror()} {suite} main\n" for suite in sorted(sources))
            (making / "etc/apt/sources.list.d/newer.list").write_text(lines)
            command = [*OWN_MOUNTS, "chroot", making, "sh", "-ec", ADD_PACKAGES, "sh", *packages]
            run(command, timeout_s=FETCH_LIMIT_S)
            making.rename(root)
    return root


def _scratch_for(root: Path) -> Path:
    making = root.with_name(f"{root.name}.new")
    shutil.rmtree(making, ignore_errors=True)  # left by an interrupted run
    return making

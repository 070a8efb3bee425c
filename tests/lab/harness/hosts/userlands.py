"""Database hosts whose shell, utilities or login settings differ from Debian 12's.

Real programs are used where Debian or conda-forge has them. The rest are the stand-ins below, each
of which imitates one known difference.
"""

import functools
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from tests.lab.harness.hosts.majors import (
    BEFORE_ITS_RELEASE,
    OF_THE_LAB,
    debian_tree,
    from_conda,
    host_of,
    programs_of_conda,
)
from tests.lab.harness.hosts.pgdg import MAJOR, PGDG_DATA, UNIT, PgdgHost
from tests.lab.harness.hosts.server import DATA_DIR, HOME, PORT, DatabaseHost
from tests.lab.harness.machine import Argument

ORIGINALS = "/var/lib/originals"
"""The directory of the real programs that the stand-ins call, and of the lab's own `setpriv`."""
FULL_SYNCS = "/var/tmp/full-syncs"
"""The file in which the stand-in for an old `sync` logs each user who flushed all file systems."""

_WRITABLE = f"""
mkdir -p {ORIGINALS} /run/usr/upper /run/usr/work; cp /usr/bin/setpriv /usr/bin/flock {ORIGINALS}
mount -t overlay overlay -o lowerdir=/usr,upperdir=/run/usr/upper,workdir=/run/usr/work /usr
stand_in() {{
    rm -f /usr/bin/$1; printf '#!/bin/sh\\n%s\\n' "$2" >/usr/bin/$1; chmod 755 /usr/bin/$1
}}
"""
# Debian builds BusyBox without flock. BusyBox's own has no -w.
_BUSYBOX = f"""
stand_in flock 'case $1 in -w | --help) echo BusyBox >&2; exit 1 ;; esac
    exec {ORIGINALS}/flock "$@"'
rm -f /usr/bin/b2sum /usr/bin/cksum /usr/bin/ss /usr/bin/zstd
for applet in $(busybox --list); do
    case $applet in mount | umount) continue ;; esac
    for file in /usr/bin/$applet /usr/sbin/$applet; do
        [ ! -e "$file" ] || busybox ln -sf /usr/bin/busybox "$file"
    done
done
sed -i 's,:/bin/bash$,:/bin/sh,' /etc/passwd
"""
_UUTILS = """
cp /usr/bin/ln /run/ln
for file in /usr/lib/cargo/bin/coreutils/*; do /run/ln -sf "$file" /usr/bin/; done
"""
# Ubuntu 26.04 has sudo-rs and uutils, and keeps the GNU programs under names such as gnutimeout.
_UBUNTU = f"""
ln -sf /usr/lib/cargo/bin/sudo /usr/bin/; ln -sf /usr/lib/cargo/bin/visudo /usr/sbin/
for name in sync timeout; do cp /usr/bin/$name /usr/bin/gnu$name; done
{_UUTILS}"""
# coreutils 8.22 ignores the arguments of sync, and util-linux 2.23 has no setpriv --init-groups.
_CENTOS_7 = f"""
ln -sf "$1" /usr/bin/sh; ln -sf "$1" /usr/bin/bash; rm -f /usr/bin/b2sum /usr/bin/zstd
install -m 666 /dev/null {FULL_SYNCS}
stand_in sync 'case $1 in --version) echo "sync (GNU coreutils) 8.22" ;;
    -*) exit 1 ;; *) id -un >>{FULL_SYNCS} ;; esac'
stand_in setpriv 'case $* in *--init-groups*) exit 1 ;; esac; exec {ORIGINALS}/setpriv "$@"'
"""
_NO_SUDO = "rm -rf /usr/bin/sudo /usr/sbin/visudo /etc/sudoers.d"


def _at_login(commands: str) -> str:
    files = f"/root/.bashrc {HOME}/.bashrc"
    return f"for file in {files}; do printf '%s\\n' '{commands}' >>$file; chmod 644 $file; done"


def _this_machine(major: int) -> type[DatabaseHost]:
    return host_of(major, programs_only=True)


@functools.cache
def _with_rust_programs(major: int) -> type[DatabaseHost]:
    """Return a host with Debian's next release, which also has an sshd with penalties."""
    tree = debian_tree("rust-userland", "forky", "rust-coreutils,sudo-rs,openssl")
    place = programs_of_conda(major)
    attributes = {"tree": tree, "read_only": (place,), "bin_dir": str(place / "bin")}
    return type("RustHost", (DatabaseHost,), attributes)


# The real pg_createcluster writes the configuration. The lab's own settings and rules are added
# from the data directory, where the other dimensions edit them.
_DEBIAN_CLUSTER = f"""
[ ! -e /etc/postgresql/13 ] || exit 0
{_WRITABLE}
ln -s "${{1%/bin}}" /usr/lib/postgresql/13; rm -rf /etc/postgresql/15; mkdir -p /var/log/postgresql
pg_createcluster 13 main -p {PORT} -d /var/tmp/unused -- -N >/dev/null; rm -r /var/tmp/unused
cd /etc/postgresql/13/main; grep -q '^stats_temp_directory = ./var/run/' postgresql.conf
sed -i "s,/var/tmp/unused,{DATA_DIR},; /^hba_file/s,/etc/postgresql/13/main,{DATA_DIR}," \\
    postgresql.conf
echo "include '{DATA_DIR}/postgresql.conf'" >>postgresql.conf
"""


def _with_debians_defaults(major: int) -> type[DatabaseHost]:
    class DebianClusterHost(_this_machine(major)):
        def start(self) -> None:
            self.down_at = None
            self.run(["sh", "-ec", _DEBIAN_CLUSTER, "sh", self.bin_dir])
            start = 'pg_ctlcluster 13 main start >"$HOME/pg_ctl.log" 2>&1 </dev/null'
            self.run(["sh", "-c", f'{start} || ! cat "$HOME/pg_ctl.log"'], user="postgres")

    return DebianClusterHost


@dataclass(frozen=True, slots=True)
class Userland:
    script: str = ""
    """Runs as root on each new host, before its sshd starts. /usr is writable for it."""
    base: Callable[[int], type[DatabaseHost]] = _this_machine
    """Returns the host class to start from, for a major version of PostgreSQL."""
    shell: str = ""
    """A conda-forge version of bash, whose path the script gets as $1."""
    is_slow_to_fetch: bool = False
    sections: Mapping[str, Any] = field(default_factory=dict[str, Any])
    """Sections that a configuration needs if `failoverd setup` does not write it."""
    requires: Mapping[str, str] = field(default_factory=dict[str, str])
    """The values that this userland requires in other dimensions (see installations.py)."""

    def adjusted(self, installation: Mapping[str, str]) -> Mapping[str, str]:
        """Return the nearest installation that this userland can run."""
        major = int(installation["major"])
        # These hosts get PostgreSQL from conda-forge, which has only released versions.
        while self.base is _with_rust_programs and major in BEFORE_ITS_RELEASE:
            major -= 1
        return {**installation, "major": str(major), **self.requires}

    def host(self, major: int = OF_THE_LAB) -> type[DatabaseHost]:
        """Return a host class with this userland."""
        base, script = self.base(major), self.script
        if not script:
            return base
        shells = [from_conda(f"bash-{self.shell}", f"bash {self.shell}.*")] if self.shell else []

        class HostWithUserland(base):
            read_only = (*base.read_only, *shells)
            setpriv = "setpriv"

            def __init__(self, name: str, address: str, directory: Path) -> None:
                super().__init__(name, address, directory)
                paths = [place / "bin/bash" for place in shells]
                self.run(["sh", "-ec", _WRITABLE + script, "sh", *paths])
                self.setpriv = f"{ORIGINALS}/setpriv"

            def argv(self, command: Sequence[Argument], user: str = "root") -> list[str]:
                words = super().argv(command, user)
                return [self.setpriv if word == "setpriv" else word for word in words]

        return HostWithUserland


# The value `heavy` of the dimension `use` needs util-linux's setpriv.
USERLANDS: Mapping[str, Userland] = {
    "debian": Userland(),
    "busybox": Userland(_BUSYBOX, requires={"use": "light"}),
    "uutils": Userland(_UUTILS, _with_rust_programs, is_slow_to_fetch=True),
    "sudo-rs": Userland(
        _UBUNTU,
        _with_rust_programs,
        is_slow_to_fetch=True,
        requires={"login": "another-with-sudo"},
    ),
    "no-sudo": Userland(_NO_SUDO, requires={"login": "owner"}),
    "bash-4": Userland(_CENTOS_7, shell="4.4", requires={"use": "light"}),
    "strict-umask": Userland(_at_login("umask 077")),
    "noisy-login": Userland(_at_login('echo "Welcome, a=b"; date >&2; printf "no newline"')),
    "debian-13-main": Userland(
        base=_with_debians_defaults,
        sections={"postgres": {"debian_cluster": "13/main"}},
        requires={"major": "13"},
    ),
    # systemd owns this host's sshd and /proc, and its server is stopped through the unit.
    "pgdg": Userland(
        base=lambda _: PgdgHost,
        is_slow_to_fetch=True,
        sections={
            "postgres": {"data_dir": PGDG_DATA, "server_log": PgdgHost.server_log, "service": UNIT}
        },
        requires={"major": str(MAJOR), "sshd": "plain", "host": "plain", "login": "owner"},
    ),
}

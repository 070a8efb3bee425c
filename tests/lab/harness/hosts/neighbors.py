"""Installs and runs the programs that distributions put beside PostgreSQL, on a booted host.

    install_unattended_upgrades(host)     # once
    restarted = upgrade_unattended(host)  # each time, it returns the units that were restarted

The packages are only downloaded on this machine. The host's own dpkg installs them, so their
services, apt hooks and firewall rules exist only in the host's overlay and network namespace.
"""

import re
import shutil
from pathlib import Path

from failoverd.demo.binaries import alone_in
from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.harness.hosts.majors import FETCH_LIMIT_S, KEPT
from tests.lab.harness.hosts.powered import DebianServer, PoweredHost, PoweredMonitor
from tests.lab.harness.machine import run
from tests.lab.harness.network import PREFIX_LENGTH
from tests.lab.harness.operators.newcomer import Fix, fixes
from tests.support.waiting import wait_until

PACKAGES, REPOSITORY = "/root/packages", "/srv/security"
UPGRADE_LOG = "/var/log/unattended-upgrades/unattended-upgrades-dpkg.log"
AS_ON_UBUNTU = {
    # Ubuntu's apt hook chooses this mode with an option that Debian's needrestart lacks.
    "/etc/needrestart/conf.d/automatic.conf": "$nrconf{restart} = 'a';\n",
    "/etc/apt/apt.conf.d/zz-lab": (
        'APT::Periodic::Enable "1";\nAPT::Periodic::Unattended-Upgrade "always";\n'
    ),
    "/etc/apt/sources.list": f"deb [trusted=yes] file:{REPOSITORY} ./\n",
}
# Each version of the package has a new copy of the C library, which every process maps. The
# repository has the labels of Debian's security archive, which unattended-upgrades accepts.
PUBLISH = f"""
version=$(($(dpkg-query --show --showformat '${{Version}}' lab-libc 2>/dev/null || echo 0) + 1))
rm -rf {REPOSITORY}
mkdir -p {REPOSITORY}/tree/DEBIAN
cd {REPOSITORY}
library=$(echo /lib/*-linux-gnu/libc.so.6)
[ "$version" = 1 ] || install -D "$library" "tree$library"
cat >tree/DEBIAN/control <<END
Package: lab-libc
Version: $version
Architecture: all
Replaces: libc6
Maintainer: lab <lab@example.com>
Description: a rebuilt C library
END
dpkg-deb -Znone --build tree lab-libc.deb
describe() {{ echo "$(sha256sum <$1 | cut -c -64) $(stat -c %s $1)"; }}
set -- $(describe lab-libc.deb)
cp tree/DEBIAN/control Packages
printf 'Filename: ./lab-libc.deb\\nSHA256: %s\\nSize: %s\\n' "$@" >>Packages
cat >Release <<END
Origin: Debian
Label: Debian-Security
Codename: $(. /etc/os-release && echo "$VERSION_CODENAME")-security
Date: $(date -Ru)
SHA256:
 $(describe Packages) Packages
END
apt-get -qq update
"""
RESTART_COMMAND = re.compile(r"Restarting services\.\.\.\s+(?:/etc/\S+\s+)*systemctl restart (.*)")
NETWORK_FILE = "/etc/systemd/network/10-eth0.network"


class NetworkAdmin:
    """A mixin for hosts whose services may configure the host's own network namespace."""

    container_options: tuple[str, ...] = ("--capability=CAP_NET_ADMIN",)


class NetworkAdminServer(NetworkAdmin, DebianServer):
    pass


class NetworkAdminMonitor(NetworkAdmin, PoweredMonitor):
    pass


def _downloaded(*names: str) -> Path:
    """Return a directory with these packages, and those dependencies that this machine lacks."""
    place = KEPT / "-".join(("packages", *names))
    with alone_in(KEPT):
        if not place.is_dir():
            work = place.with_suffix(".new")
            (work / "partial").mkdir(parents=True, exist_ok=True)
            command = ["apt-get", "install", "-qq", "--download-only", "--no-install-recommends"]
            command += ["-o", f"Dir::Cache::Archives={work}", "-o", "Debug::NoLocking=1"]
            run([*command, "-o", "APT::Sandbox::User=root", *names], timeout_s=FETCH_LIMIT_S)
            work.rename(place)
    return place


def _install(host: PoweredHost, *names: str) -> None:
    shutil.copytree(_downloaded(*names), host.path(PACKAGES))
    script = f"dpkg --force-unsafe-io --install {PACKAGES}/*.deb; rm -r {PACKAGES}"
    host.run(["sh", "-ec", script], env={"DEBIAN_FRONTEND": "noninteractive"}, timeout_s=300)
    host.systemctl("daemon-reload")


def install_unattended_upgrades(host: PoweredHost) -> None:
    """Install unattended-upgrades, and needrestart in automatic mode. Nothing is restarted yet."""
    _install(host, "needrestart", "unattended-upgrades")
    unwanted = "sources.list.d/* apt.conf.d/*packagekit apt.conf.d/*appstream"
    host.run(["sh", "-ec", f"cd /etc/apt; rm -f {unwanted}"])
    for path, text in AS_ON_UBUNTU.items():
        host.run(["tee", path], input=text)
    host.run(["sh", "-ec", f"{PUBLISH}dpkg --install lab-libc.deb"], timeout_s=120)
    host.sync()


def upgrade_unattended(host: PoweredHost) -> set[str]:
    """Publish a new C library, run the daily upgrade, and return the units that it restarted."""
    host.run(["sh", "-ec", PUBLISH], timeout_s=120)
    log = host.path(UPGRADE_LOG)
    log.unlink(missing_ok=True)
    # needrestart makes systemd execute itself again, which would disconnect a waiting systemctl.
    host.systemctl("start", "--no-block", "apt-daily-upgrade")
    query = ["systemctl", "show", "-p", "Job", "apt-daily-upgrade"]
    wait_until(
        lambda: host.run(query, check=False).stdout.strip() == "Job=",
        300,
        f"the upgrade of {host.name} has ended",
        interval_s=0.5,
    )
    journal = ["journalctl", "--no-pager", "-n", "30", "-u", "apt-daily-upgrade"]
    output = log.read_text() if log.exists() else host.run(journal).stdout
    assert "Setting up lab-libc" in output, output
    command = RESTART_COMMAND.search(output)
    assert command, output
    return {unit.removesuffix(".service") for unit in command[1].split()}


def start_firewalld(host: NetworkAdminServer | NetworkAdminMonitor) -> None:
    """Install and enable firewalld, whose default zone admits only SSH."""
    _install(host, "firewalld")
    host.systemctl("enable", "--now", "firewalld")
    wait_until(
        lambda: host.run(["firewall-cmd", "--state"], check=False).returncode == 0,
        60,
        f"firewalld runs on {host.name}",
        evidence=lambda: host.run(["journalctl", "--no-pager", "-u", "firewalld"]).stdout,
    )
    host.sync()


def start_networkd(host: NetworkAdminServer) -> None:
    """Let systemd-networkd manage the host's address. Its file has the mode that Netplan uses."""
    text = f"[Match]\nName=eth0\n[Network]\nAddress={host.address}/{PREFIX_LENGTH}\n"
    host.run(["tee", NETWORK_FILE], input=f"{text}LinkLocalAddressing=no\nIPv6AcceptRA=no\n")
    host.run(["chgrp", "systemd-network", NETWORK_FILE])
    host.run(["chmod", "640", NETWORK_FILE])
    # networkd cannot take over the lab's address, or write this setting in a container.
    host.run_in_network(["ip", "addr", "flush", "dev", "eth0"])
    host.run_in_network(["sysctl", "-w", "net.ipv4.conf.eth0.promote_secondaries=1"])
    host.systemctl("enable", "--now", "systemd-networkd")
    wait_for_networkd(host)
    host.sync()


def wait_for_networkd(host: PoweredHost) -> None:
    status = ["networkctl", "--no-pager", "status", "eth0"]
    journal = ["journalctl", "--no-pager", "-n", "30", "-u", "systemd-networkd"]
    wait_until(
        lambda: "routable (configured)" in host.run(status, check=False).stdout,
        20,
        f"systemd-networkd has configured {host.name}",
        evidence=lambda: host.run(status, check=False).stdout + host.run(journal).stdout,
        interval_s=0.3,
    )


def check_output(cluster: InstalledCluster) -> str:
    result = cluster.monitor.failoverd("check", check=False, timeout_s=120)
    return result.stdout + result.stderr


def paste_fixes(cluster: InstalledCluster, output: str, containing: str) -> list[Fix]:
    """Run the fixes in the output of `check` that contain this text, each where it says."""
    printed = dict.fromkeys([*fixes(output, "FAIL"), *fixes(output, "warn")])
    pasted = [fix for fix in printed if containing in fix.words]
    for fix in pasted:
        host = cluster.server(fix.host) if fix.host else cluster.monitor
        host.run(["sh", "-ec", fix.words], user=fix.user)
        host.sync()
    return pasted

"""The Debian package on a minimal Debian, the RPM under Debian's rpm, and the other installs."""

import json
import os
import re
import shutil
import subprocess
import sys
import venv
from pathlib import Path

import pytest

from failoverd import __version__
from tests.lab.harness.clusters.quick import QuickCluster
from tests.lab.harness.hosts.clean_root import DEBIAN_12, DEBIAN_13, clean_root
from tests.lab.harness.hosts.package import (
    INSTALLERS,
    debian_package,
    debian_package_of,
    rpm_package,
    rpm_package_of,
)
from tests.lab.harness.hosts.service_monitor import ServiceMonitor
from tests.lab.harness.python_tree import CHECKOUT
from tests.support.releases import PREVIOUS
from tests.support.selinux import is_unconfined, programs_of
from tests.support.written import block

pytestmark = [pytest.mark.lab, pytest.mark.systemd, pytest.mark.campaign, pytest.mark.timeout(900)]

PYTHON = "usr/lib/failoverd/python"


@pytest.fixture(scope="module")
def built():
    return debian_package().parent


class PackagedMonitor(ServiceMonitor):
    shown = {}  # noqa: RUF012 - mount nothing from this machine
    suite = DEBIAN_12

    @property
    def lower(self):
        return str(clean_root(self.suite))

    def _install_failoverd(self):
        """Leave that to the package."""

    def dpkg(self, *words):
        return self.run(["dpkg", *words], timeout_s=180).stdout

    def bring(self, package: Path) -> str:
        inside = self._root / "root/dist" / package.name
        inside.parent.mkdir(exist_ok=True)
        inside.write_bytes(package.read_bytes())
        return f"/root/dist/{package.name}"


class Debian13Monitor(PackagedMonitor):
    suite = DEBIAN_13


def newer(package, to):
    """Return a copy of the package with a higher version."""
    subprocess.run(["dpkg-deb", "-R", package, to / "tree"], check=True)
    control = to / "tree/DEBIAN/control"
    control.write_text(
        control.read_text().replace(f"Version: {__version__}", f"Version: {__version__}+1")
    )
    subprocess.run(
        ["dpkg-deb", "--root-owner-group", "-Znone", "--build", to / "tree", to / "newer.deb"],
        check=True, capture_output=True,
    )  # fmt: skip
    return to / "newer.deb"


@pytest.mark.parametrize("kind", [PackagedMonitor, Debian13Monitor], ids=["debian-12", "debian-13"])
def test_debian_package_installs_fails_over_upgrades_and_purges(lab, built, tmp_path, kind):
    """Only root can read the secrets here, so the daemon depends on the unit's credentials."""
    (package,) = built.glob("*.deb")
    monitor = lab.watched_from(kind)
    monitor.bring(package)
    # The lab has no route to a mirror, from which apt would fetch the recommended packages.
    monitor.run(["tee", "/etc/apt/apt.conf.d/lab"], input='APT::Install-Recommends "false";\n')
    monitor.run(["apt-get", "purge", "--yes", "^(lib)?python3"], timeout_s=180)
    install = block("install.md", "apt-get install", __file__)
    monitor.run(["sh", "-ec", f"cd /root\n{install}"], timeout_s=180)
    assert monitor.failoverd("--version").stdout == f"failoverd, version {__version__}\n"
    assert monitor.run(["getent", "group", "failoverd"]).stdout
    assert monitor.run(["test", "-r", "/usr/share/failoverd/config.yaml"]).returncode == 0
    cluster = QuickCluster.build(lab)
    exposure = monitor.run(["systemd-analyze", "security", "--threshold=20", "failoverd"])
    assert "OK" in exposure.stdout
    monitor.systemctl("reload", "failoverd")

    monitor.stall()
    cluster.pg1.kill9_all()
    cluster.wait_until_failed_over(90)
    assert monitor.show("NRestarts") == "1"
    cluster.ledger.wait_for()
    cluster.assert_nothing_lost(cluster.pg2, enough=100)

    incidents = monitor.failoverd("history").stdout
    before = monitor.show("MainPID")
    monitor.dpkg("-i", monitor.bring(newer(package, tmp_path)))
    assert monitor.show("ActiveState") == "active"
    assert monitor.show("MainPID") != before
    lab.monitor.wait_ready()
    assert monitor.failoverd("history").stdout == incidents

    monitor.systemctl("stop", "failoverd-keeper")  # as `setup --undo` does
    removal = monitor.run(["dpkg", "--remove", "failoverd"], timeout_s=180)
    assert "failoverd setup --undo" in removal.stdout
    assert "Failed" not in removal.stderr
    assert monitor.run(["test", "-e", "/var/lib/failoverd/journal.sqlite3"]).returncode == 0
    assert monitor.run(["test", "-e", "/usr/lib/failoverd"], check=False).returncode == 1
    secrets = "/run/failoverd-second/control.sock.secrets"  # as an instance unit leaves them
    monitor.run(["install", "-D", "/dev/null", secrets])
    monitor.dpkg("--purge", "failoverd")
    assert monitor.run(["test", "-e", secrets], check=False).returncode == 1
    assert monitor.run(["ls", "-A", "/etc/failoverd"]).stdout == ""
    assert monitor.run(["test", "-e", "/var/lib/failoverd"], check=False).returncode == 1


class RpmMonitor(PackagedMonitor):
    """Runs on a copy of this machine's system, which has rpm but an empty RPM database."""

    @property
    def lower(self):
        return "/"

    def rpm(self, *words):
        result = self.run(["rpm", *words], timeout_s=300)
        assert "scriptlet failed" not in result.stderr, result.stderr
        return result.stdout

    def exists(self, path):
        return self.run(["test", "-e", path], check=False).returncode == 0


def output_of(*command):
    return subprocess.run(command, capture_output=True, text=True, check=True).stdout


@pytest.fixture(scope="module")
def tree(built, tmp_path_factory):
    """The files of the Debian package. The RPM is built from the same ones."""
    (package,) = built.glob("*.deb")
    directory = tmp_path_factory.mktemp("tree")
    output_of("dpkg-deb", "-x", package, directory)
    return directory


def test_rpm_installs_fails_over_upgrades_and_keeps_data_on_removal(lab, built, tree, tmp_path):
    (package,) = built.glob("*.rpm")
    monitor = lab.watched_from(RpmMonitor)
    monitor.rpm("--install", "--nodeps", monitor.bring(package))
    assert monitor.failoverd("--version").stdout == f"failoverd, version {__version__}\n"
    assert monitor.show("ActiveState") == "inactive"
    assert monitor.rpm("--verify", "--nodeps", "failoverd") == ""
    cluster = QuickCluster.build(lab)
    monitor.systemctl("enable", "failoverd")
    cluster.pg1.kill9_all()
    cluster.wait_until_failed_over(90)

    dropped = f"{PYTHON}/lib/python3.15/site-packages/failoverd/demo"
    assert monitor.exists(f"/{dropped}/__pycache__")
    shutil.copytree(tree, tmp_path / "tree", symlinks=True)
    (tmp_path / "tree" / dropped).rename(tmp_path / "dropped")
    output_of(CHECKOUT / "packaging/rpm/build", tmp_path / "tree", f"{__version__}.1", tmp_path)
    (upgrade,) = tmp_path.glob("*.rpm")
    incidents, old_pid = monitor.failoverd("history").stdout, monitor.show("MainPID")
    # The daemon reads its secrets while the files are unpacked, before any scriptlet could help it.
    monitor.rpm("--reinstall", "--nodeps", "--noscripts", monitor.bring(package))
    assert monitor.run(["stat", "-c", "%G", "/etc/failoverd"]).stdout == "failoverd\n"
    monitor.rpm("--upgrade", "--nodeps", monitor.bring(upgrade))
    assert (monitor.show("ActiveState"), monitor.show("UnitFileState")) == ("active", "enabled")
    assert monitor.show("MainPID") != old_pid
    assert not monitor.exists(f"/{dropped}")
    lab.monitor.wait_ready()
    assert monitor.failoverd("history").stdout == incidents
    owners = monitor.run(["stat", "-c", "%U:%G %a", "/etc/failoverd", "/var/lib/failoverd"]).stdout
    assert owners == "root:failoverd 750\nfailoverd:failoverd 700\n"

    assert "failoverd setup --undo" in monitor.rpm("--erase", "failoverd")
    assert monitor.show("ActiveState") == "inactive"
    assert monitor.run(["find", "/etc/systemd", "-lname", "*failoverd*"]).stdout == ""
    assert not monitor.exists("/usr/lib/failoverd")
    assert monitor.exists("/etc/failoverd/config.yaml")
    assert monitor.exists("/var/lib/failoverd/journal.sqlite3")


def test_rpm_has_the_same_files_as_the_debian_package(built, tree):
    (package,) = built.glob("*.rpm")
    listing = output_of("rpm", "-qp", "--qf", "[%{FILEMODES:perms} %{FILENAMES}\n]", package)
    in_rpm = {line.partition(" /")[2] for line in listing.splitlines() if line[0] != "d"}
    in_deb = {
        re.sub("^lib/", "usr/lib/", path).replace("zsh/vendor-completions", "zsh/site-functions")
        for path in output_of("find", tree, "!", "-type", "d", "-printf", "%P\n").splitlines()
    }
    assert in_rpm == in_deb
    assert "usr/share/doc/failoverd/docs/install.md" in in_rpm


def test_no_unit_starts_a_program_whose_selinux_label_would_confine_it(tree):
    units = "".join(unit.read_text() for unit in tree.glob("lib/systemd/system/*.service"))
    started = set()
    for program in programs_of(units):
        file = (tree / Path("/usr/bin", program).relative_to("/")).resolve()
        started.add(f"/{file.relative_to(tree.resolve())}")
    assert "/usr/bin/failoverd" in started
    assert [path for path in started if not is_unconfined(path)] == []


def test_bundled_programs_need_only_each_other_and_libraries_of_rhel_8(tree):
    bundled = {file.name for file in tree.glob(f"{PYTHON}/lib/*.so.*")}
    files = [tree / PYTHON / "bin/python", *tree.rglob("*.so"), *tree.rglob("*.so.*")]
    headers = output_of("objdump", "--private-headers", *files)
    assert max(int(minor) for minor in re.findall(r"GLIBC_2\.(\d+)", headers)) <= 28
    needed = {
        name.partition(".")[0] for name in {*re.findall(r"NEEDED +(lib\S+)", headers)} - bundled
    }
    of_glibc = {"libc", "libdl", "libm", "libpthread", "librt", "libutil"}
    assert needed <= {*of_glibc, "libgcc_s", "libstdc++"}


def test_bundled_python_imports_its_extensions_and_all_of_failoverd(tree):
    program = """
import failoverd, importlib, pkgutil, sys
names = [module.name for module in pkgutil.walk_packages(failoverd.__path__, "failoverd.")]
names += [module.name for module in pkgutil.iter_modules(p for p in sys.path if "dynload" in p)]
assert "_ssl" in names
for name in names:
    if not name.endswith("__main__"):
        importlib.import_module(name)
"""
    command = [tree / "usr/lib/failoverd/bin/python", "-IBv", "-c", program]
    log = subprocess.run(command, capture_output=True, text=True, check=True).stderr
    assert re.findall(r"(?m)^# code object from .*\.py$", log) == [], "bytecode is missing or stale"


def test_bundled_openssl_reads_only_a_directory_of_the_package(tree):
    program = "import ssl; print(ssl.get_default_verify_paths().openssl_cafile)"
    output = output_of(tree / "usr/lib/failoverd/bin/python", "-IB", "-c", program)
    assert output == f"/{PYTHON}/ssl/cert.pem\n"
    assert output_of("find", tree, "!", "-type", "l", "-perm", "/022") == ""
    assert (tree / PYTHON / "licences/openssl/LICENSE.txt").exists()


def test_no_package_depends_on_python():
    assert "python" not in output_of("dpkg-deb", "--field", debian_package(), "Depends")
    assert "python" not in output_of("rpm", "--query", "--requires", "--package", rpm_package())


def test_build_without_rpmbuild_makes_the_debian_package_and_says_so(tmp_path):
    for program in Path("/usr/bin").iterdir():
        if not program.name.startswith("rpm"):
            (tmp_path / program.name).symlink_to(program)
    result = subprocess.run(
        [CHECKOUT / "packaging/build", tmp_path / "dist"],
        env={**os.environ, "PYTHON": sys.executable, "PATH": str(tmp_path)},
        capture_output=True, text=True, timeout=600, check=True,
    )  # fmt: skip
    assert "skipping the RPM because rpmbuild is not installed" in result.stderr
    assert {path.suffix for path in (tmp_path / "dist").iterdir()} == {".deb", ".gz", ".whl"}
    (package,) = (tmp_path / "dist").glob("*.deb")
    assert (
        output_of("dpkg-deb", "--field", package, "Recommends")
        == "ca-certificates, openssh-client\n"
    )


IN_A_COPY_OF_THIS_MACHINE = """
mount -t tmpfs tmpfs "$0"
cd "$0"
mkdir upper work root
mount -t overlay overlay -o "lowerdir=/,upperdir=$0/upper,workdir=$0/work" root
for name in proc dev sys; do mount --rbind "/$name" "root/$name"; done
exec chroot root sh -ec "$1"
"""


def in_a_copy_of_this_machine(place, commands):
    result = subprocess.run(
        ["unshare", "--mount", "sh", "-ec", IN_A_COPY_OF_THIS_MACHINE, place, commands],
        capture_output=True, text=True, timeout=600, check=False,
    )  # fmt: skip
    assert result.returncode == 0, result.stderr
    return result.stdout


@pytest.mark.parametrize(
    ("package_of", "package"),
    [(debian_package_of, debian_package), (rpm_package_of, rpm_package)],
    ids=["deb", "rpm"],
)
def test_upgrade_and_downgrade_leave_nothing_of_the_other_python(tmp_path, package_of, package):
    old, new = package_of(PREVIOUS.commit), package()
    commands = ""
    for file in (old, new, old):
        commands += f"""
            {" ".join(INSTALLERS[file.suffix])} {file} 2>&1 | grep -iE 'error|warning|fail[^o]' || :
            failoverd --version >/dev/null
            echo $(ls /usr/lib/failoverd)"""
    lines = in_a_copy_of_this_machine(tmp_path, commands).splitlines()
    assert lines == ["bin lib pyvenv.cfg", "bin python", "bin lib pyvenv.cfg"]


def test_documented_virtualenv_install_works(tmp_path):
    commands = block("manual-setup.md", "python3.15 -m venv --clear /opt/failoverd", __file__)
    after = "failoverd --version; getent group failoverd; systemd-analyze verify failoverd.service"
    output = in_a_copy_of_this_machine(tmp_path, f"cd {CHECKOUT}\n{commands}{after}")
    assert f"failoverd, version {__version__}\nfailoverd:x:" in output
    assert not Path("/opt/failoverd/bin").exists()


def test_containerfile_steps_install_daemon_for_unprivileged_user(tmp_path):
    """Run the steps without a container engine, on this machine's system instead of the image."""
    text = (CHECKOUT / "packaging/Containerfile").read_text().replace("\\\n", " ")
    steps = [line.partition(" ")[::2] for line in text.splitlines() if line[:1].isupper()]
    directives = dict(steps)
    assert set(directives) == {
        "FROM", "COPY", "RUN", "ENV", "USER", "VOLUME", "EXPOSE", "STOPSIGNAL", "ENTRYPOINT", "CMD",
    }  # fmt: skip
    (entry,), (command,) = json.loads(directives["ENTRYPOINT"]), json.loads(directives["CMD"])
    as_user = f"setpriv --reuid={directives['USER']} --regid={directives['USER']} --clear-groups"
    lines = [f"mkdir /source; cp -r {CHECKOUT}/[!.]* /source"]
    lines += [step for kind, step in steps if kind == "RUN"]
    lines += [f"export {directives['ENV']}", f"test -d {directives['VOLUME']}"]
    lines += [f"{as_user} test -w {directives['VOLUME']}", f"{as_user} {entry} --version"]
    lines += [f"{as_user} {entry} {command} 2>&1 || echo ended with $?"]
    out = in_a_copy_of_this_machine(tmp_path, "\n".join(lines))
    assert f"failoverd, version {__version__}\n" in out
    assert "/etc/failoverd/config.yaml" in out
    assert out.endswith("ended with 78\n")


@pytest.mark.parametrize("installer", ["uv", "pipx"])
def test_wheel_installs_with_uv_and_pipx(built, tmp_path, installer):
    (wheel,) = built.glob("*.whl")
    venv.create(tmp_path / "tools", with_pip=True)
    tools = tmp_path / "tools/bin"
    environment = {
        "PATH": f"{tools}:/usr/bin:/bin", "HOME": str(tmp_path),
        "UV_TOOL_BIN_DIR": str(tmp_path / "bin"), "UV_PYTHON": sys.executable,
        "UV_SYSTEM_CERTS": "1",
        "PIPX_HOME": str(tmp_path / "pipx"), "PIPX_BIN_DIR": str(tmp_path / "bin"),
        **{name: value for name, value in os.environ.items() if name.startswith(("PIP_", "UV_"))},
    }  # fmt: skip

    def run(*command):
        result = subprocess.run(
            command, env=environment, capture_output=True, text=True, timeout=300, check=False
        )
        assert result.returncode == 0, result.stderr
        return result.stdout

    run(str(tools / "pip"), "install", "--quiet", installer)
    run(*(["uv", "tool", "install"] if installer == "uv" else ["pipx", "install"]), str(wheel))
    output = run(str(tmp_path / "bin/failoverd"), "--version")
    assert output == f"failoverd, version {__version__}\n"
    missing = subprocess.run(
        [tmp_path / "bin/failoverd", "-c", tmp_path / "none.yaml", "check"],
        env=environment, capture_output=True, text=True, timeout=60, check=False,
    )  # fmt: skip
    assert missing.returncode == 78, missing.stderr

"""The fixes that grant access to a host grant no more than failoverd needs."""

import json
import os
import shlex
import shutil
import subprocess

import pytest

from failoverd.core.facts.cluster import Outcome
from failoverd.core.readiness.fixes import allow_become, allow_systemctl
from tests.support import readiness
from tests.support.scripted_failover import PG1

PATH = f"{os.environ['PATH']}:/usr/sbin"
needs_sudo = pytest.mark.skipif(not shutil.which("cvtsudoers"), reason="sudo is not installed")


def fix_of(check_name, change):
    checks = readiness.checks_of(change(readiness.healthy()), check_name)
    (fix,) = next(check for check in checks if check.node == PG1).fixes
    return fix


def paste_sudoers(fix, directory):
    """Run the fix with `directory` in place of /etc/sudoers.d."""
    assert "/etc/sudoers.d/" in fix.command
    command = fix.command.replace("/etc/sudoers.d/", f"{directory}/")
    subprocess.run(["sh", "-ec", command], check=True)


def granted(file):
    """Return each user and command of a sudoers file, as sudo's own parser reads them."""
    subprocess.run(["visudo", "-cqf", file], env={"PATH": PATH}, check=True)
    parsed = json.loads(subprocess.check_output(["cvtsudoers", "-f", "json", file]))
    return {
        (user["username"], command["command"])
        for rule in parsed["User_Specs"]
        for user in rule["User_List"]
        for spec in rule["Cmnd_Specs"]
        for command in spec["Commands"]
    }


@needs_sudo
def test_sudo_fix_allows_six_exact_commands(tmp_path):
    unit = "postgresql@15-main.service"
    paste_sudoers(fix_of("sudo", readiness.of_host(PG1, sudo=False, unit=unit)), tmp_path)
    (file,) = tmp_path.iterdir()
    assert granted(file) == {
        ("postgres", f"/usr/bin/systemctl {verb} {unit}")
        for verb in ("start", "stop", "mask", "unmask", "disable", "enable")
    }
    assert "." not in file.name
    assert file.stat().st_mode & 0o777 == 0o440


@needs_sudo
def test_sudo_fixes_escape_names_and_do_not_overwrite_each_other(tmp_path):
    user = "CORP\\db admin"
    paste_sudoers(allow_become(PG1, user), tmp_path)
    paste_sudoers(allow_systemctl(PG1, user, "pg:a"), tmp_path)
    paste_sudoers(allow_systemctl(PG1, user, "pg-b"), tmp_path)
    rules = set().union(*map(granted, tmp_path.iterdir()))
    assert len(rules) == 13
    assert {(user, "ALL"), (user, "/usr/bin/systemctl stop pg:a")} <= rules


@pytest.mark.parametrize("is_installed", [True, False])
def test_key_fix_restricts_the_key_even_without_the_host_program(tmp_path, is_installed):
    rejected = readiness.known_as(readiness.no_host(PG1, Outcome.MISCONFIGURED, "no login"))
    *su, script = shlex.split(fix_of("ssh_login", rejected).command)
    assert su == ["su", "postgres", "-s", "/bin/sh", "-c"]
    program = tmp_path / "usr/local/libexec/failoverd-host"
    if is_installed:
        program.parent.mkdir(parents=True)
        program.touch()
    script = script.replace("/usr/", f"{tmp_path}/usr/").replace("/opt/", f"{tmp_path}/opt/")
    subprocess.run(["sh", "-ec", script], env={"HOME": str(tmp_path), "PATH": PATH}, check=True)
    options = f'restrict,command="{program}"'
    assert (tmp_path / ".ssh/authorized_keys").read_text() == f"{options} ssh-ed25519 AAAA\n"

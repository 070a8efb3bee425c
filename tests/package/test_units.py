"""The units that the package ships and that `setup` writes work on Red Hat's distributions."""

import re
import shutil
import subprocess
from dataclasses import replace
from pathlib import Path

import pytest

from failoverd import setup
from failoverd.config.models import Postgres
from failoverd.setup.health.health_responder import responder_step
from failoverd.setup.hosts.findings import Found, Member, Server
from failoverd.setup.hosts.shell import Shell
from failoverd.setup.steps.start_gate import StartGate
from tests.support.selinux import is_unconfined, programs_of
from tests.support.written import PAGES, ROOT

SERVER = Server("/data", owner="postgres", home="/var/lib/pgsql", unit="postgresql")
INSPECTION = (Path(setup.__file__).parent / "hosts" / "inspect_host.sh").read_text()
HOST_PROGRAMS = re.findall(r"(?m)^\tprogram=(\S+/failoverd-host)$", INSPECTION)
"""The paths that `setup` chooses from. The one in $HOME is for logins other than root's."""


@pytest.mark.parametrize("python", ["/usr/libexec/platform-python", ""])
def test_units_of_setup_start_no_program_that_selinux_would_confine(python):
    started = set()
    for program in HOST_PROGRAMS:
        login = Shell("pg1", user="postgres" if "$HOME" in program else "root")
        host = Found(login, "pg1", (), program.replace("$HOME", SERVER.home), has_systemd=True)
        gate = StartGate(Member("pg1", replace(host, python=python), SERVER), Postgres())
        for step in (gate.step(), responder_step(gate, "8008")):
            units = (text for name, text in step.arguments.items() if name.endswith("_text"))
            started |= programs_of("\n".join(units))
    assert {Path(path).name for path in started} >= {"failoverd-start-gate", "failoverd-health"}
    assert [path for path in started if not is_unconfined(path)] == []


def test_units_in_the_manual_start_no_program_that_selinux_would_confine():
    started = programs_of("".join(page.read_text() for page in PAGES))
    assert started
    assert [path for path in started if not is_unconfined(path)] == []


@pytest.mark.skipif(not shutil.which("systemctl"), reason="systemctl is not installed")
def test_advice_on_signals_uses_the_option_that_old_and_new_systemctl_accept():
    """RHEL 8 knows only --kill-who. Later versions take it as an abbreviation of --kill-whom."""
    files = (*PAGES, *ROOT.glob("systemd/*.service"), ROOT / "packaging/failoverd.8")
    options = {name for file in files for name in re.findall(r"--kill-\w+", file.read_text())}
    assert options == {"--kill-who"}
    subprocess.run(["systemctl", "--kill-who=main", "--version"], capture_output=True, check=True)

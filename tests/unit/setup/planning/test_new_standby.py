"""The step that prepares an empty host leaves its unit and its directories usable."""

import getpass
import shutil
import subprocess

import pytest

from failoverd.setup.steps.step_kinds import Kind
from failoverd.setup.steps.steps import Step


def prepare(data_dir, functions, unit=""):
    """Run the step with these shell functions in place of the host's programs."""
    arguments = {
        "owner": getpass.getuser(), "data_dir": str(data_dir), "private": str(data_dir),
        "shared": "", "content": "", "unit": unit, "debian_cluster": "",
    }  # fmt: skip
    definitions = Step("pg2", "", Kind.NEW_STANDBY, arguments).act.removesuffix("act\n")
    script = f"{definitions}{functions}\nact"
    result = subprocess.run(["sh", "-c", script], capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stderr
    return result.stdout


@pytest.mark.skipif(not shutil.which("systemctl"), reason="systemctl is not installed")
@pytest.mark.parametrize("masked_in", [["etc"], ["run"], ["etc", "run"]], ids=" ".join)
def test_unit_is_enabled_however_it_was_masked(tmp_path, masked_in):
    for place in ("usr/lib", "etc", "run"):
        (tmp_path / place / "systemd/system").mkdir(parents=True)
    unit = "[Service]\nExecStart=/bin/true\n[Install]\nWantedBy=multi-user.target\n"
    (tmp_path / "usr/lib/systemd/system/pg.service").write_text(unit)
    for place in masked_in:
        (tmp_path / place / "systemd/system/pg.service").symlink_to("/dev/null")
    functions = f'systemctl() {{ command systemctl --root={tmp_path} "$@"; }}\nsync() {{ :; }}'
    prepare(tmp_path / "data", functions, "pg")
    assert list(tmp_path.glob("*/systemd/system/pg.service")) == []
    assert (tmp_path / "etc/systemd/system/multi-user.target.wants/pg.service").is_symlink()


@pytest.mark.parametrize(("label", "is_reset"), [("postgresql_db_t", False), ("var_t", True)])
def test_selinux_label_that_the_operator_gave_the_directory_is_kept(tmp_path, label, is_reset):
    functions = f'stat() {{ echo system_u:object_r:{label}:s0; }}\nrestorecon() {{ echo "$1"; }}'
    assert prepare(tmp_path, functions) == f"{tmp_path}\n" * is_reset

"""The durable write in shell, under strace where the order of system calls matters."""

import os
import re
import shutil
import stat
import subprocess

import pytest

from failoverd.host_program.program import utilities_for

NOBODY = "setpriv --reuid=65534 --regid=65534 --clear-groups --"


def run(script, *prefix):
    command = [*prefix, "sh", "-uc", utilities_for(script) + script]
    return subprocess.run(command, capture_output=True, text=True, check=False)


@pytest.mark.skipif(not shutil.which("strace"), reason="strace is not installed")
@pytest.mark.parametrize("prefix", ["", "write_as env"])
@pytest.mark.parametrize("choice", ["", "SYNC=dd;"])
@pytest.mark.long
def test_content_is_synced_before_the_rename_and_the_directory_after_it(tmp_path, prefix, choice):
    script = f"{choice} echo new | {prefix} replace_file {tmp_path}/file"
    trace = run(script, "strace", "-fqqy", "-e", "trace=/sync|rename", "-e", "signal=none").stderr
    calls = re.findall(rf"(sync|rename)\w*\(.*?{tmp_path}([\w/.]*)", trace)
    assert calls == [("sync", "/file.new"), ("rename", "/file.new"), ("sync", "")], trace


def test_replaced_file_keeps_its_mode_and_a_new_one_is_private(tmp_path):
    (tmp_path / "old").write_text("old\n")
    (tmp_path / "old").chmod(0o444)
    for name in ("old", "new"):
        assert run(f"echo text | replace_file {tmp_path}/{name}").returncode == 0
    files = {f.name: (f.read_text(), stat.S_IMODE(f.stat().st_mode)) for f in tmp_path.iterdir()}
    assert files == {"old": ("text\n", 0o444), "new": ("text\n", 0o600)}


def test_failed_write_leaves_the_old_file_and_no_draft(tmp_path):
    (tmp_path / "file").write_text("old\n")
    script = f"trap '' XFSZ; ulimit -f 1; head -c 9999 /dev/zero | replace_file {tmp_path}/file"
    assert run(script).returncode != 0
    assert {file.name: file.read_text() for file in tmp_path.iterdir()} == {"file": "old\n"}


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can switch users")
def test_write_as_another_user_has_only_that_users_rights(tmp_path):
    (tmp_path / "file").write_text("old\n")
    assert run(f"echo new | write_as '{NOBODY}' replace_file {tmp_path}/file").returncode != 0
    assert (tmp_path / "file").read_text() == "old\n"

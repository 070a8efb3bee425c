"""The durable write in Python."""

import re
import shutil
import subprocess
import sys

import pytest

from failoverd.durable_file import write_file


@pytest.mark.skipif(not shutil.which("strace"), reason="strace is not installed")
def test_new_directory_content_and_name_are_synced_in_that_order(tmp_path):
    program = (
        f"from failoverd.durable_file import *; folder = Path('{tmp_path}/folder');"
        " create_directory(folder); write_file(folder / 'file', 'text')"
    )
    command = ["strace", "-qqy", "-e", "trace=/sync|rename", sys.executable, "-c", program]
    trace = subprocess.run(command, capture_output=True, text=True, check=True).stderr
    assert re.findall(rf"(sync|rename)\w*\(.*?{tmp_path}([\w/.]*)", trace) == [
        ("sync", ""),
        ("sync", "/folder/file.new"),
        ("rename", "/folder/file.new"),
        ("sync", "/folder"),
    ]


def test_file_can_keep_its_mode(tmp_path):
    file = tmp_path / "file"
    file.touch(0o640)
    before = file.stat()
    write_file(file, b"\xff", like=before)
    assert (file.read_bytes(), file.stat().st_mode) == (b"\xff", before.st_mode)

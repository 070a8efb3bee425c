"""The durable write in Python."""

import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

import failoverd
from failoverd.durable_file import exists, write_file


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


def test_file_that_cannot_be_examined_does_not_count_as_missing(tmp_path):
    file, loop = tmp_path / "file", tmp_path / "loop"
    file.touch()
    loop.symlink_to(loop)  # Unlike a missing permission, this also stops root.
    assert [exists(path) for path in (file, tmp_path / "none", file / "x")] == [True, False, False]
    with pytest.raises(OSError, match="loop"):
        exists(loop)


def test_product_does_not_use_the_exists_method_of_paths():
    files = Path(failoverd.__file__).parent.rglob("*.py")
    assert [file.name for file in files if ".exists()" in file.read_text()] == []

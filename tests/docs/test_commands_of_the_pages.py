"""Every command block in the documentation is run, here or by the test that its marker names."""

import os
import re
import subprocess
import sys

import pytest

from failoverd.cli.main import cli
from failoverd.config.load import load
from tests.support.written import BY, FENCED, PAGES, ROOT, UNMARKED, blocks

BLOCKS = {block.where: block.text for block in blocks("run")}
NOT_RUN = {
    "dnf install": "there is no dnf on Debian; the RPM is installed with rpm in tests/lab/install",
    "make demo": "tests/cluster/test_demo.py runs what it runs",
    "make test": "it is what runs the tests",
    "make package": "packaging/build, which tests/lab/install/test_package.py runs",
    "failoverd relax": "tests/lab/integrity/test_keeper_readiness.py runs it",
    "ssh-keygen": "tests/lab/install/test_newcomer.py creates its credentials in the same way",
    "< failoverd-host.pg1": "tests/lab/install/test_installed_program.py installs it directly",
}
"""Text that identifies each block that no test runs, and the reason."""
CONFIG = """\
clusters:
  main:
    nodes:
      pg1: {host: 192.0.2.11}
      pg2: {host: 192.0.2.12}
    postgres: {bin_dir: /usr/lib/postgresql/17/bin, data_dir: /var/lib/postgresql/17/main}
    sql: {password_file: PLACE/password}
    ssh: {key_file: PLACE/key, known_hosts: PLACE/known_hosts}
daemon: {state_dir: PLACE/state, control_socket: PLACE/control.sock}
"""


def test_some_blocks_are_marked_to_run():
    assert len(BLOCKS) >= 2


@pytest.mark.parametrize("where", BLOCKS)
def test_marked_block_runs_without_error(where, tmp_path):
    for name in ("password", "key", "known_hosts"):
        (tmp_path / name).touch(mode=0o600)
        (tmp_path / name).write_text("x\n")
    (tmp_path / "config.yaml").write_text(CONFIG.replace("PLACE", str(tmp_path)))
    bin_dir = tmp_path / "bin"
    bin_dir.mkdir()
    command = bin_dir / "failoverd"
    command.write_text(f'#!/bin/sh\nexec {sys.executable} -m failoverd "$@"\n')
    command.chmod(0o755)
    environment = {
        "PATH": f"{bin_dir}:{os.environ['PATH']}",
        "PYTHONPATH": str(ROOT),
        "FAILOVERD_CONFIG": str(tmp_path / "config.yaml"),
    }
    result = subprocess.run(
        ["sh", "-e", "-c", BLOCKS[where]],
        cwd=tmp_path, env=environment, capture_output=True, text=True, timeout=110, check=False,
    )  # fmt: skip
    assert (result.returncode, result.stderr) == (0, "")


OF_ONE_VERSION = re.compile(
    r"(?:postgresql|pgsql|pg)[-/@]1\d\b|\b1\d[-/ ]main\b|--(?:pg-)?version[ =]1\d\b"
)
PLACEHOLDER = re.compile(r"(?:[-/@]|--version )VERSION\b")


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.name)
def test_examples_work_with_every_postgresql_version(page):
    """A value that is introduced by "such as" only illustrates a format."""
    text = page.read_text()
    lines = [line for line in text.splitlines() if "such as" not in line]
    assert [line for line in lines if OF_ONE_VERSION.search(line)] == []
    assert "`VERSION`" in text or not PLACEHOLDER.search(text), "say what VERSION stands for"


def test_minimal_configuration_is_valid(tmp_path):
    page = (ROOT / "docs" / "manual-setup.md").read_text()
    (shown,) = re.findall(r"^```yaml\n(clusters:.*?)^```", page, re.MULTILINE | re.DOTALL)
    (tmp_path / "config.yaml").write_text(shown)
    assert list(load(tmp_path / "config.yaml", check_files=False).clusters) == ["main"]


def test_only_known_markers_are_used():
    marks = {match[1] for page in PAGES for match in FENCED.finditer(page.read_text())}
    assert marks == {"run", "lab"}


def test_quick_start_is_in_readme_and_uses_existing_commands():
    path = list(blocks("lab"))
    assert {block.where.partition(":")[0] for block in path} == {"README.md"}
    assert [block.how for block in path if block.how] == ["answers", "pg1"]
    named = set(re.findall(r"^failoverd (\w+)", "".join(b.text for b in path), re.MULTILINE))
    assert named >= {"setup", "status", "report", "explain"}
    assert named <= set(cli.commands)


def test_every_unmarked_block_has_a_reason_not_to_run():
    for page in PAGES:
        for match in UNMARKED.finditer(page.read_text()):
            assert any(words in match[1] for words in NOT_RUN), f"{page.name}: {match[1]}"


def test_file_named_by_marker_runs_blocks_of_that_page():
    for page in PAGES:
        for match in BY.finditer(page.read_text()):
            source = (ROOT / match[1]).read_text()
            assert re.search(rf'block\(\s*"{page.name}"', source), (
                f"{match[1]}: none of {page.name}"
            )


def test_documented_make_targets_exist():
    targets = set(re.findall(r"^([a-z-]+):", (ROOT / "Makefile").read_text(), re.MULTILINE))
    for page in PAGES:
        text = page.read_text()
        commands = re.findall(r"^make ([a-z][a-z -]*)", text, re.MULTILINE)
        commands += re.findall(r"`make ([a-z][a-z -]*)", text)
        for command in commands:
            assert set(command.split()) <= targets, f"{page.name}: make {command}"


def targets_listed_by(*arguments):
    output = subprocess.check_output(["make", "--silent", *arguments], cwd=ROOT, text=True)
    return re.findall(r"^  (\S+)", output, re.MULTILINE)


def test_make_lists_at_most_15_targets_and_the_three_levels_first():
    listed = targets_listed_by()
    assert listed[:3] == ["test", "ci", "qualify"]
    assert "help-all" in listed
    assert len(listed) <= 15


def test_make_help_all_lists_every_target():
    targets = re.findall(r"^([a-z-]+):", (ROOT / "Makefile").read_text(), re.MULTILINE)
    assert [target for target in targets_listed_by("help-all") if "%" not in target] == targets

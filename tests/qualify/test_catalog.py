"""No target, variant or file of tests is forgotten by both CI and `make qualify`."""

import re
import subprocess
from pathlib import Path

import pytest

from tests.qualify import catalog
from tests.support.written import blocks

ROOT = Path(__file__).parents[2]
RECIPES = dict(
    re.findall(r"^([a-z%-]+):(?!=).*\n((?:\t.*\n)*)", (ROOT / "Makefile").read_text(), re.MULTILINE)
)
TOOLS = {
    "help", "demo", "docs", "clean", "system-packages", "qualify", "qualify-report", "release",
    "package", "audit", "lock", "help-all",
}  # fmt: skip
ONLY_PYTEST = {
    "unit", "test", "unattended", "safeguards", "harm", "year", "lab-%", "keeper", "slots", "sites",
    "alerts", "redirect", "detection", "page", "ansible", "lab-long", "every-step", "package-test",
}  # fmt: skip
"""Collection finds the tests of these targets."""
OF_THE_MACHINE = {"CI", "PATH", "PGBOUNCER", "PYENV_ROOT", "QUALIFY_DIRECTORY", "XDG_STATE_HOME"}


def test_every_target_is_in_ci_or_qualify_or_is_a_benchmark_or_tool():
    in_ci = {"ci", *" ".join(re.findall(r"\$\(MAKE\) (.*)", RECIPES["ci"])).split()}
    campaigns = {target for targets in catalog.CAMPAIGNS.values() for target in targets}
    benchmarks = {target for target in RECIPES if target.partition("-")[0] == "bench"}
    listed = campaigns | ONLY_PYTEST | TOOLS
    assert RECIPES.keys() - in_ci - benchmarks - listed == set(), "add it to catalog.py, or here"
    assert listed - RECIPES.keys() == set()


def test_targets_that_are_left_to_collection_run_no_campaign():
    modules = {m for name in ONLY_PYTEST for m in re.findall(r"python -m (\S+)", RECIPES[name])}
    assert modules == {"tests.lab.detection.page"}  # It only writes a page.


def test_markers_are_those_that_ci_selects_from_all_tests():
    command = ["make", "--dry-run", "--old-file=.venv/ready", "ci"]
    commands = subprocess.check_output(command, cwd=ROOT, env=catalog.environment(), text=True)
    runs = re.findall(r"/pytest (?:.*\\\n)*.*", commands)
    assert [run.partition(" -m ")[2] for run in runs] == [
        f"'{markers}' tests" for markers in catalog.CI_MARKERS
    ]


def test_every_variable_that_tests_read_is_a_variant_or_is_unset():
    reading = re.compile(r"""(?:environ\.get\(|getenv\(|environ\[)"(\w+)"(?!\] = )""")
    read = {name for f in (ROOT / "tests").rglob("*.py") for name in reading.findall(f.read_text())}
    assert read - OF_THE_MACHINE == {*catalog.VARIANTS, *catalog.TUNING_VARIABLES}


def test_files_and_tests_that_get_special_treatment_exist():
    names = set()
    for file in (ROOT / "tests").rglob("*.py"):
        tests = re.findall(r"^def (test_\w+)", file.read_text(), re.MULTILINE)
        names |= {file.name, *(f"{file.name}::{test}" for test in tests)}
    estimated = {key for key in catalog.TEST_ESTIMATES_S if key.endswith(".py")}
    special = {*catalog.PREPARATIONS, *catalog.NEED_IDLE_MACHINE, *catalog.OTHER_PAGES, *estimated}
    assert special - names == set()
    assert all((ROOT / page).exists() for pages in catalog.OTHER_PAGES.values() for page in pages)
    assert all((ROOT / file).exists() for file in catalog.VARIANTS.values())


@pytest.mark.long
def test_every_campaign_names_the_file_that_it_runs():
    files = {file for source in catalog.CAMPAIGNS for unit in source() for file in unit.job.files}
    assert [file for file in files if not (ROOT / file).is_file()] == []


def test_newcomers_fingerprint_covers_every_page_with_a_lab_block():
    pages = {block.where.partition(":")[0] for block in blocks("lab")}
    assert pages == {Path(page).name for page in catalog.OTHER_PAGES["test_newcomer.py"]}

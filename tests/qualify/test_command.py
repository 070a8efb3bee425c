"""`make qualify` on a toy checkout, with real processes."""

import json
import os
import signal
import subprocess
import sys
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from tests.qualify import catalog
from tests.qualify.collection import files_collected_only_by_name
from tests.qualify.command import main
from tests.qualify.fingerprint import Revision
from tests.qualify.record import Outcome, Record, Result, Tree
from tests.qualify.schedule import Selection, batches, select, take_next
from tests.qualify.units import Job, Suite, Unit
from tests.support.waiting import wait_until

pytestmark = pytest.mark.long

ROOT = Path(__file__).parents[2]
TOY_TESTS = """
import os, pytest
campaign = pytest.mark.campaign
attempts = []

@pytest.fixture
def failing_teardown():
    yield
    raise OSError("in teardown")

def test_in_ci(): pass
@campaign
def test_passes(): pass
@campaign
def test_fails(): raise OSError("lost commits")
@campaign
def test_teardown(failing_teardown): pass
@campaign
def test_skipped(): pytest.skip("no disk")
@campaign
@pytest.mark.xfail(reason="a bug")
def test_xfail(): assert False
@campaign
def test_flaky():
    attempts.append(1)
    assert len(attempts) == 2, "too slow"
@campaign
def test_exits(): os._exit(0)
"""
SHARED_LAB = """
import os, pathlib, pytest
pytestmark = [pytest.mark.campaign, pytest.mark.lab]
ending = pathlib.Path("../ending")

@pytest.fixture(scope="module")
def lab():
    yield
    assert ending.read_text() != "two primaries"

def test_first(lab): pass
def test_second(lab): ending.read_text() == "cut short" and os._exit(0)
"""
HANGS_ONCE = """
[ -e ../pid ] && exec echo done
trap 'echo done; exit 0' INT
setsid sleep 60 &
echo $! >../pid.new && mv ../pid.new ../pid
wait
"""
"""When it is interrupted, it claims success and leaves a process in another session."""
RUN_SCRIPTS = """
import sys
from tests.qualify.command import main
from tests.qualify.units import Job, Suite, Unit
units = [
    Unit(name, Job("toy", ("sh", "-c", script), success_pattern="done"), 0)
    for name, script in (("quick", "echo done"), ("hangs", sys.argv[1]))
]
sys.exit(main(Suite(lambda: units, {}), ["--directory=../record", "--grace=0.05", "--labs=1"]))
"""


def commit():
    identity = "-c user.name=test -c user.email=test@localhost"
    script = f"git add . && git {identity} commit -q --allow-empty --no-gpg-sign -m Test"
    subprocess.run(["sh", "-c", f"git init -q && {script}"], check=True)


@pytest.fixture
def checkout(tmp_path, monkeypatch):
    (tmp_path / "checkout").mkdir()
    monkeypatch.chdir(tmp_path / "checkout")
    monkeypatch.setenv("PYTHONPATH", str(ROOT))
    commit()


def commit_change(path, text="changed\n"):
    Path(path).parent.mkdir(parents=True, exist_ok=True)
    with Path(path).open("a") as file:
        file.write(text)
    commit()


def script(name, text="echo done", estimate_s=0, **options):
    return Unit(name, Job("toy", ("sh", "-c", text), success_pattern="done", **options), estimate_s)


def qualify(units, *arguments):
    suite = Suite(lambda: units, dict(os.environ))
    return main(suite, ["--directory=../record", "--grace=0.05", *arguments])


def recorded(*fields):
    lines = Path("../record/results.jsonl").read_text().splitlines()
    return [tuple(json.loads(line)[field] for field in ("unit", *fields)) for line in lines]


def is_orphan_gone():
    return not Path("/proc", Path("../pid").read_text().strip()).exists()


def record_of(directory, *results):
    record = Record(directory)
    for name, outcome, day in results:
        time = f"2000-01-0{day}T00:00:00Z"
        record.append(Result(name, outcome, f"commit{day}", time, 5, False, "", ""))
    return record


def test_only_a_test_that_ran_and_passed_counts_as_passed(checkout, monkeypatch, capsys):
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    Path("tests").mkdir()
    Path("tests/test_toy.py").write_text(TOY_TESTS)
    Path("pytest.ini").write_text("[pytest]\nmarkers = campaign\n")
    Path(".gitignore").write_text("__pycache__\n")
    commit()
    again = ["-p", "pytest_rerunfailures", "--reruns=1", "--rerun-except=OSError"]
    assert qualify(list(catalog.omitted_tests({})), "--", *again) == 1
    results = recorded("outcome", "was_retried", "reason")
    assert [(name.partition("::test_")[2], *rest) for name, *rest in results] == [
        ("passes", "passed", False, ""),
        ("fails", "failed", False, "OSError: lost commits"),
        ("teardown", "failed", False, "OSError: in teardown"),
        ("skipped", "skipped", False, "no disk"),
        ("xfail", "skipped", False, "expected to fail: a bug"),
        ("flaky", "passed", True, "AssertionError: too slow"),
        ("exits", "failed", False, "pytest ended with exit status 0, without confirming this test"),
    ]
    output = capsys.readouterr().out
    assert "second attempt:\n  tests/test_toy.py::test_flaky\n" in output
    assert ": 2 passed, 3 failed, 2 skipped, 0 not run." in output
    assert "lost commits" in Path("../record", recorded("log")[1][1]).read_text()


def test_pass_in_a_shared_lab_counts_only_after_its_final_checks(checkout, monkeypatch):
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    Path("tests").mkdir()
    Path("tests/test_toy.py").write_text(SHARED_LAB)
    Path("pytest.ini").write_text("[pytest]\nmarkers =\n campaign\n lab\n")
    Path(".gitignore").write_text("__pycache__\n")
    commit()
    units = list(catalog.omitted_tests({}))
    for ending in ("cut short", "two primaries", "clean"):
        Path("../ending").write_text(ending)
        commit()
        qualify(units)
    assert [outcome for _, outcome in recorded("outcome")] == 4 * ["failed"] + 2 * ["passed"]


def test_file_with_tests_and_another_name_is_found(tmp_path):
    for name, text in {"test_a": TOY_TESTS, "by_name": TOY_TESTS, "helper": "x = 1"}.items():
        (tmp_path / f"{name}.py").write_text(text)
    assert files_collected_only_by_name(tmp_path) == [str(tmp_path / "by_name.py")]


def test_campaign_passes_only_if_it_succeeds_and_says_that_it_did_its_work(checkout):
    units = [
        script("good"),
        script("bad", "echo done; exit 3"),
        script("idle", "true"),
        script("partial", "echo skipped: no history; echo done"),
    ]
    assert qualify(units) == 1
    assert dict(recorded("outcome")) == {
        "good": "passed", "bad": "failed", "idle": "failed", "partial": "skipped",
    }  # fmt: skip
    statuses = [qualify(units, "--only", word) for word in ("good", "partial", "nothing")]
    assert statuses == [0, 1, 2]
    assert len(recorded()) == 4


def test_results_count_only_for_their_product_and_a_repeated_failure_is_listed(checkout, capsys):
    units = [script("flaky", "[ -e ../tried ] && echo done; touch ../tried")]
    assert [qualify(units), qualify(units), qualify(units, "--select=failed")] == [1, 1, 0]
    assert "second attempt:\n  flaky\n" in capsys.readouterr().out
    assert qualify([*units, script("new")], "--summary") == 0
    output = capsys.readouterr().out
    assert ": 1 passed, 0 failed, 0 skipped, 1 not run.\nOf those that passed, 1 failed" in output
    commit_change("failoverd/cli.py")
    assert (qualify(units, "--report"), qualify(units, "--summary")) == (1, 0)
    output = capsys.readouterr().out
    assert ": 0 passed, 0 failed, 0 skipped, 1 not run.\n" in output
    assert "any commit: 1 passed" in output
    assert "Nothing was run on commit" in output


def toy_test():
    """Return the unit of a committed file of tests, with a script in place of pytest."""
    (unit,) = catalog.units_of_tests({"tests/test_toy.py::test_one": ""})
    return script("toy", files=unit.job.files)


@pytest.mark.parametrize(
    ("path", "stands"),
    [
        ("CHANGELOG.md", True),
        ("docs/performance.md", True),
        ("tests/test_other.py", True),
        ("tests/support/helper.py", True),
        ("failoverd/host_program/verbs/stop.sh", False),
        ("failoverd/tests/notes.md", False),
        ("requirements.lock", False),
        ("unknown/file", False),
        ("tests/test_toy.py", False),
        ("docs/named.md", False),
        ("docs/marked.md", False),
    ],
)
def test_pass_stands_until_the_product_or_its_own_files_change(checkout, capsys, path, stands):
    Path("docs").mkdir()
    Path("docs/named.md").touch()
    Path("docs/marked.md").write_text("<!-- run by tests/test_toy.py -->\n")
    commit_change("tests/test_toy.py", 'block("named.md")  # See docs/performance.md.\n')
    assert qualify([toy_test()]) == 0
    assert " itself: 1 passed" in capsys.readouterr().out
    commit_change(path)
    assert qualify([toy_test()], "--report") == (0 if stands else 1)
    assert "Nothing was run on commit" in capsys.readouterr().out
    assert qualify([toy_test()]) == 0
    assert len(recorded()) == (1 if stands else 2)


def test_change_of_a_files_mode_or_of_the_command_voids_a_pass(checkout):
    commit_change("packaging/build")
    assert qualify([script("good")]) == 0
    assert qualify([script("good", "echo done twice")], "--report") == 0  # It is the same commit.
    commit()
    assert qualify([script("good", "echo done twice")], "--report") == 1
    assert qualify([script("good")], "--report") == 0
    Path("packaging/build").chmod(0o755)
    commit()
    assert qualify([script("good")], "--report") == 1


def test_later_failure_overrules_a_pass_with_the_same_fingerprint(checkout):
    units = [script("good")]
    assert qualify(units) == 0
    record = Record(Path("../record"))
    (result,) = record.results(units[0])
    record.append(replace(result, outcome=Outcome.FAILED, commit="another"))
    assert qualify(units, "--report") == 1


def test_failure_is_repeated_on_a_new_commit_and_stays_listed(checkout, capsys):
    units = [script("repaired", "[ -e tests/helper.py ] && echo done")]
    assert qualify(units) == 1
    commit_change("tests/helper.py")
    assert qualify(units) == 0
    assert "Of those that passed, 1 failed at an earlier attempt." in capsys.readouterr().out


def test_failure_stays_open_until_the_unit_passes(checkout, capsys):
    units = [script("bad", "[ -e failoverd/fix.py ] && echo done"), script("never run")]
    assert qualify(units, "--only=bad") == 1
    commit_change("failoverd/fix.py")
    assert qualify(units, "--report", "--select=failed") == 1
    assert qualify(units, "--select=failed") == 0
    assert qualify(units, "--report", "--select=failed") == 0
    assert capsys.readouterr().out.endswith("No unit has an open failure.\n")
    assert qualify(units, "--report", "--select=failed", "--only=misspelled") == 2


def behaving(text):
    """Return a unit whose script can change without a change of its fingerprint."""
    Path("../behavior").write_text(text)
    return [script("storm", ". ../behavior")]


def test_skip_does_not_close_a_failure(checkout):
    assert qualify(behaving("exit 1")) == 1
    units = behaving("echo 'skipped: no loop devices'")
    assert qualify(units, "--select=failed") == 1
    assert qualify(units, "--report", "--select=failed") == 1


@pytest.mark.parametrize(("here", "elsewhere"), [("echo done", "exit 1"), ("exit 1", "echo done")])
def test_failure_is_open_whatever_another_commit_gives(checkout, here, elsewhere):
    commit_change("failoverd/a.py")
    qualify(behaving(here))
    commit_change("failoverd/a.py")
    qualify(units := behaving(elsewhere))
    subprocess.run(["git", "checkout", "-q", "HEAD~1"], check=True)
    assert qualify(units, "--report", "--select=failed") == 1
    assert qualify(behaving("echo done"), "--select=failed") == 0


def test_empty_record_is_not_taken_for_one_without_failures(checkout):
    assert qualify([script("storm")], "--report", "--select=failed") == 2


def test_campaign_that_hangs_fails_and_lets_the_next_run_reach_the_others(checkout, monkeypatch):
    monkeypatch.setattr("tests.qualify.process.SLACK_S", 0.0)
    units = [script("hangs", "sleep 60", estimate_s=0.1, needs_idle_machine=True), script("other")]
    qualify(units, "--minutes=0.03")
    assert recorded("outcome") == [("hangs", "failed")]
    qualify(units)
    assert qualify(units, "--report", "--only=other") == 0


def test_result_without_a_fingerprint_counts_only_on_its_commit_and_has_an_age(checkout, capsys):
    Path("../record").mkdir()
    with Path("../record/results.jsonl").open("w") as file:
        for name, age_days in (("newer", 1), ("older", 3)):
            time = datetime.now(UTC) - timedelta(days=age_days)
            fields = {
                "unit": name, "outcome": "passed", "commit": Tree.read().commit,
                "time": f"{time:%Y-%m-%dT%H:%M:%SZ}", "duration_s": 5, "was_retried": False,
                "reason": "", "log": "",
            }  # fmt: skip
            print(json.dumps(fields), file=file)
    units = [script("newer"), script("older")]
    assert qualify(units, "--report") == 0
    commit()
    assert qualify(units, "--report") == 1
    assert capsys.readouterr().out.endswith("is 3.0 days old: older\n")


def test_nothing_is_recorded_for_a_tree_that_is_or_becomes_dirty(checkout, capsys):
    assert qualify([script("edits", "touch new; echo done")]) == 1
    assert "the checkout has changed: ?? new" in capsys.readouterr().out
    assert qualify([script("good")]) == 2
    assert not Path("../record/results.jsonl").exists()


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGKILL], ids=lambda number: number.name)
def test_interrupted_unit_leaves_nothing_behind_and_runs_next_time(checkout, number):
    command = [sys.executable, "-S", "-c", RUN_SCRIPTS, HANGS_ONCE]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as process:
        wait_until(Path("../pid").exists, 30, "the unit starts", interval_s=0.01)
        process.send_signal(number)
    assert process.returncode != 0
    wait_until(is_orphan_gone, 30, "the unit's processes end", interval_s=0.01)
    assert recorded("outcome") == [("quick", "passed")]
    assert qualify([script("quick"), script("hangs", HANGS_ONCE)]) == 0
    assert recorded("outcome") == [("quick", "passed"), ("hangs", "passed")]


def test_budget_stops_a_unit_that_ignores_sigint_and_starts_none_that_is_too_long(checkout, capsys):
    units = [script("long", "touch ../long", 60), script("deaf", "trap '' INT; sleep 600")]
    assert qualify(units, "--minutes=0.008") == 1
    assert ": 0 passed, 0 failed, 0 skipped, 2 not run." in capsys.readouterr().out
    assert not Path("../long").exists()


def test_torn_line_is_no_result_and_spoils_no_other(tmp_path):
    record_of(tmp_path, ("a", Outcome.PASSED, 1), ("b", Outcome.PASSED, 1))
    file = tmp_path / "results.jsonl"
    file.write_bytes(file.read_bytes()[:-9])
    record_of(tmp_path, ("c", Outcome.PASSED, 1))
    assert [name for name in "abc" if Record(tmp_path).latest(script(name))] == ["a", "c"]


def test_units_of_one_job_stay_together_and_the_oldest_start_first(tmp_path):
    days = {"a1": 3, "a2": 3, "b1": 2, "c1": 1}
    record = record_of(tmp_path, *((name, Outcome.PASSED, day) for name, day in days.items()))
    units = [script(name, name[0]) for name in ("a1", "b1", "a2", "c1", "b2", "b3")]
    order = [[unit.name for unit in batch] for batch in batches(units, record)]
    assert order == [["b2", "b3"], ["c1"], ["b1"], ["a1", "a2"]]


def test_unit_that_needs_an_idle_machine_runs_alone(tmp_path):
    alone, shared, record = script("a", needs_idle_machine=True), script("b"), Record(tmp_path)
    queue = [[alone], [shared]]
    assert take_next(queue, [alone.job], record, 1) is None
    assert take_next(queue, [shared.job], record, 1) == [shared]
    assert take_next(queue, [shared.job], record, 1) is None
    assert take_next(queue, [], record, 1) == [alone]


def test_selections_take_new_skipped_and_cited_units(tmp_path):
    tests = dict.fromkeys(["tests/test_a.py::test_one[x]", "tests/test_a.py::test_one_more"], "")
    cited, other = catalog.units_of_tests(tests)
    (variant, _) = catalog.units_of_tests(tests, "KEEPER")
    record = record_of(tmp_path, (cited.name, Outcome.SKIPPED, 1), (other.name, Outcome.FAILED, 1))
    page = tmp_path / "page.md"
    page.write_text("[test](../tests/test_a.py#test_one)")
    for selection, expected in {
        Selection.NEW: [variant],
        Selection.SKIPPED: [cited],
        Selection.CITED: [cited, variant],
    }.items():
        assert (
            select(
                [cited, other, variant],
                selection,
                record,
                Revision(Tree.read().commit),
                [str(page)],
            )
            == expected
        )

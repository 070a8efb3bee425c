"""A pytest plugin that lists tests, or runs some and writes each outcome as a line of JSON."""

import json
import time
from collections.abc import Generator, Sequence
from pathlib import Path
from typing import Any

import pytest

from tests.qualify.record import Outcome


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--qualify-output", type=Path, help="the file for the lines of JSON")
    parser.addoption("--qualify-tests", type=Path, help="a JSON list of the tests to run")


@pytest.hookimpl(tryfirst=True)
def pytest_sessionfinish(session: pytest.Session) -> None:
    """Tear down an interrupted test while pytest still holds the lock on its temporary directory.

    Otherwise another pytest could remove that directory, and the lab's disks would stay mounted.
    """
    session._setupstate.teardown_exact(None)  # pytest has no public way.


def pytest_configure(config: pytest.Config) -> None:
    config.pluginmanager.register(Reporter(config))


class Reporter:
    def __init__(self, config: pytest.Config) -> None:
        self._config = config
        self._reports: list[pytest.TestReport] = []
        self._unconfirmed: list[dict[str, object]] = []

    def _write(self, **fields: Any) -> None:
        with self._config.option.qualify_output.open("a") as output:
            output.write(json.dumps(fields) + "\n")

    def _print_failure(self, report: pytest.TestReport | pytest.CollectReport) -> None:
        """Print it at once, since pytest's own summary may be hours away."""
        terminal = self._config.pluginmanager.get_plugin("terminalreporter")
        terminal.write_line(f"\n{report.longreprtext}")
        for title, text in report.sections:
            terminal.write_line(f"--- {title}\n{text}")
        terminal.flush()

    def pytest_collectreport(self, report: pytest.CollectReport) -> None:
        if report.failed:
            self._print_failure(report)
        elif report.skipped and self._config.option.collectonly:
            # The tests of a skipped module are unknown, so the module stands for them.
            self._write(node_id=report.nodeid, xdist_group="")

    def pytest_collection_modifyitems(self, items: list[pytest.Item]) -> None:
        if file := self._config.option.qualify_tests:
            wanted = set(json.loads(file.read_text()))
            items[:] = [item for item in items if item.nodeid in wanted]

    def pytest_collection_finish(self, session: pytest.Session) -> None:
        for item in session.items if self._config.option.collectonly else ():
            mark = item.get_closest_marker("xdist_group")
            self._write(node_id=item.nodeid, xdist_group=mark.args[0] if mark else "")

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self._reports.append(report)
        if not (report.passed or report.skipped):
            self._print_failure(report)

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_protocol(
        self, item: pytest.Function, nextitem: pytest.Item | None
    ) -> Generator[None, object, object]:
        """Write the outcome after the last teardown. An interrupted test has none.

        A lab that several tests share makes its final checks only after the last of them.
        """
        self._reports.clear()
        began = time.monotonic()
        result = yield
        reruns = [report for report in self._reports if str(report.outcome) == "rerun"]
        outcome, reason = outcome_of(self._reports)
        fields: dict[str, object] = {
            "node_id": item.nodeid,
            "outcome": outcome,
            "duration_s": time.monotonic() - began,
            "was_retried": bool(reruns),
            "reason": reason or (message_of(reruns[0]) if reruns else ""),
        }
        if outcome is Outcome.PASSED and shares_lab(item):
            self._unconfirmed.append(fields)
        else:
            self._write(**fields)
        if nextitem is None:
            is_refuted = any(report.failed for report in self._reports if report.when == "teardown")
            for fields in self._unconfirmed:
                self._write(
                    **fields | ({"outcome": outcome, "reason": reason} if is_refuted else {})
                )
        return result


def shares_lab(item: pytest.Function) -> bool:
    fixtures = item._fixtureinfo.name2fixturedefs.values()  # pytest has no public way.
    is_shared = any(definitions[-1].scope == "module" for definitions in fixtures)
    return is_shared and item.get_closest_marker("lab") is not None


def outcome_of(reports: Sequence[pytest.TestReport]) -> tuple[Outcome, str]:
    for report in reports:
        if report.failed:
            return Outcome.FAILED, message_of(report)
    for report in reports:
        if hasattr(report, "wasxfail"):
            return Outcome.SKIPPED, f"expected to fail: {report.wasxfail}"
        if report.skipped and isinstance(report.longrepr, tuple):
            return Outcome.SKIPPED, report.longrepr[2].removeprefix("Skipped: ")
    if any(report.when == "call" and report.passed for report in reports):
        return Outcome.PASSED, ""
    return Outcome.FAILED, "the test was not called"


def message_of(report: pytest.TestReport) -> str:
    crash = getattr(report.longrepr, "reprcrash", None)
    message: str = crash.message if crash else report.longreprtext
    return message.strip().partition("\n")[0][:300]

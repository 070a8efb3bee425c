"""Runs one batch, and turns what it writes into results."""

import json
import re
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path

from tests.qualify.fingerprint import Revision
from tests.qualify.record import Outcome, Result
from tests.qualify.schedule import Batch
from tests.qualify.units import Unit

SUPERVISOR = Path(__file__).with_name("supervisor.py")
SCRATCH = "{scratch}"
"""Stands for an empty directory in a campaign's command. It is kept unless the campaign passes."""
SLACK_S = 600.0
"""How much longer than twice its usual duration a campaign may take before it counts as hung."""
SKIPPED = re.compile(r"^skipped: (.*)", re.MULTILINE)
RETRIED = re.compile(r"^ *once more, since (.*)", re.MULTILINE)
"""These two match what a campaign prints if it omits or repeats a part of its work."""


class Process:
    def __init__(
        self,
        batch: Batch,
        revision: Revision,
        directory: Path,
        environment: Mapping[str, str],
        pytest_options: Sequence[str],
        grace_s: float,
    ) -> None:
        self.job = batch[0].job
        self.has_ended = False
        self._units = {unit.node_id: unit for unit in batch}
        self._results: dict[str, Result] = {}
        self._revision, self._began = revision, time.monotonic()
        (directory / "logs").mkdir(parents=True, exist_ok=True)
        title = re.sub(r"\W+", "-", batch[0].name.partition("::")[0])[-60:]
        prefix = f"{time.strftime('%Y%m%d-%H%M', time.gmtime())}-{title}-"
        self._folder = Path(tempfile.mkdtemp(prefix=prefix, dir=directory / "logs"))
        self._log, self._outcomes = self._folder / "output.log", self._folder / "outcomes.jsonl"
        self._log_name = str(self._log.relative_to(directory))
        command = [word.replace(SCRATCH, f"{self._folder}/scratch") for word in self.job.command]
        if self.job.success_pattern is None:
            tests = self._folder / "tests.json"
            tests.write_text(json.dumps(list(self._units)))
            command += [f"--qualify-tests={tests}", f"--qualify-output={self._outcomes}"]
            command += pytest_options
        with self._log.open("wb") as log:
            self._supervisor = subprocess.Popen(
                [sys.executable, "-I", "-S", SUPERVISOR, str(grace_s), *command],
                stdin=subprocess.PIPE,
                stdout=log,
                stderr=log,
                env={**environment, **dict(self.job.environment)},
                start_new_session=True,
            )

    def interrupt(self) -> None:
        assert self._supervisor.stdin
        self._supervisor.stdin.close()

    def wait(self) -> None:
        self._supervisor.wait()

    def new_results(self) -> list[Result]:
        """Return the results that have become known since the last call."""
        status = self._supervisor.poll()
        self.has_ended = status is not None
        if self.job.success_pattern is None:
            return list(self._test_results(status))
        return [] if status is None else [self._campaign_result(status, self.job.success_pattern)]

    def failure_if_hung(self, expected_s: Callable[[Unit], float]) -> Result | None:
        """Return a failure if a campaign has long been overdue. Tests have their own timeouts.

        Without a result, it would start first in every run, and could keep all others out.
        """
        took_s = time.monotonic() - self._began
        if self.job.success_pattern is None or took_s < 2 * expected_s(self._units[""]) + SLACK_S:
            return None
        return self._result("", Outcome.FAILED, took_s, "it was still running when the time was up")

    def _test_results(self, status: int | None) -> Iterator[Result]:
        lines = self._outcomes.read_text().split("\n")[:-1] if self._outcomes.exists() else []
        for line in lines[len(self._results) :]:
            yield self._result(**json.loads(line))
        if status is None:
            return
        unexplained = [node_id for node_id in self._units if node_id not in self._results]
        if status and all(r.outcome is not Outcome.FAILED for r in self._results.values()):
            unexplained = unexplained or list(self._units)[-1:]
        for node_id in unexplained:
            reason = f"pytest ended with exit status {status}, without confirming this test"
            yield self._result(node_id, Outcome.FAILED, 0, reason)

    def _campaign_result(self, status: int, success_pattern: str) -> Result:
        output = self._log.read_text(errors="replace")
        retry = RETRIED.search(output)
        if status:
            last_line = output.strip().rpartition("\n")[2][:300]
            outcome, reason = Outcome.FAILED, f"exit status {status}: {last_line}"
        elif skip := SKIPPED.search(output):
            outcome, reason = Outcome.SKIPPED, skip[1]
        elif not re.search(success_pattern, output, re.MULTILINE):
            outcome, reason = Outcome.FAILED, f"its output does not match '{success_pattern}'"
        else:
            outcome, reason = Outcome.PASSED, retry[1] if retry else ""
            shutil.rmtree(self._folder / "scratch", ignore_errors=True)
        duration_s = time.monotonic() - self._began
        return self._result("", outcome, duration_s, reason, was_retried=bool(retry))

    def _result(
        self,
        node_id: str,
        outcome: str,
        duration_s: float,
        reason: str,
        *,
        was_retried: bool = False,
    ) -> Result:
        self._results[node_id] = Result(
            unit=self._units[node_id].name,
            outcome=Outcome(outcome),
            commit=self._revision.commit,
            time=time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime()),
            duration_s=round(duration_s, 1),
            was_retried=was_retried,
            reason=reason,
            log=self._log_name,
            fingerprint=self._revision.fingerprint(self._units[node_id]),
        )
        return self._results[node_id]

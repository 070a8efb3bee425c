"""`report` and `failover` wait briefly for the new primary to name the emptied tables."""

from types import SimpleNamespace

import pytest
from click.testing import CliRunner

from failoverd.cli import context, waiting
from failoverd.cli.main import cli
from tests.support.waiting_commands import healthy_status

ROW = {"id": 1, "outcome": "succeeded", "began": "", "awaits_names": True}


@pytest.mark.parametrize(
    ("job", "named_after_s", "report"),
    [("equipping", 3, "table"), ("equipping", 60, "file"), ("ok", 3, "file")],
)
@pytest.mark.long
def test_report_waits_only_while_names_can_come(job, named_after_s, report, monkeypatch):
    slept = []

    def ask(_daemon, _method, where, *_):
        is_named = sum(slept) >= named_after_s
        row = {**ROW, "awaits_names": not is_named}
        status = {**healthy_status(nodes={"pg2": {"job": job}}), "last_incident": row}
        answers = {"clusters": {"clusters": [status]}, "incidents": {"incidents": [row]}}
        answers["1?format=markdown"] = "table" if is_named else "file"
        return 200, answers.get(where.rpartition("/")[2], status)

    monkeypatch.setattr(context, "ask", ask)
    time = SimpleNamespace(sleep=slept.append, monotonic=lambda: sum(slept))
    monkeypatch.setattr(waiting, "time", time)
    assert CliRunner().invoke(cli, ["report"]).output == f"{report}\n"

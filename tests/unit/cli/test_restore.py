"""What `failoverd adopt` prints after a restore."""

from types import SimpleNamespace

import click
import pytest

from failoverd.cli import restore
from failoverd.observability.incident_summary import summary
from failoverd.observability.status_document import status_document
from tests.support.scripted_failover import failover
from tests.support.waiting_commands import healthy_status


def test_result_of_adopt_omits_the_loss_of_an_earlier_failover(monkeypatch, capsys):
    story = failover()
    entries = [(now.wall, entry) for *_, entry, now in story.steps if entry is not None]
    last = summary("main", 1, entries)
    status = status_document("main", story.machine, story.now, story.policy, last)
    assert status["details"][-1].startswith("Failed over")
    monkeypatch.setattr(restore, "VERDICT_S", 0.0)
    monkeypatch.setattr("failoverd.clock.wall", lambda: story.now.wall)
    restore._print_verdict(SimpleNamespace(status=lambda: status), [])
    lines = capsys.readouterr().out.splitlines()
    assert lines[1:] == [*status["details"][:-1], status["headline"][0]]


@pytest.mark.parametrize("node", ["pg1", "pg2"])
def test_adopt_asks_before_it_gives_up_the_running_primarys_commits(node):
    def decline(question):
        raise click.Abort(question)

    choice = {"adoptable": {node: ""}, "other_history": ["pg2"], "sentence": "They differ."}
    with pytest.raises(click.Abort) as asked:
        restore.adopt_restored(
            SimpleNamespace(confirm=decline), healthy_status(restore=choice), node
        )
    loss = "pg1 is stopped first, and every commit that only pg1 has is given up."
    assert (loss in str(asked.value).splitlines()) is (node == "pg2")

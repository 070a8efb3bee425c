"""An offer has a default, which its prompt shows. A plan is never confirmed by default."""

import io

import pytest

from failoverd.setup.hosts.shell import SetupError
from failoverd.setup.install.dialogue import Dialogue
from failoverd.setup.install.options import Options


class Terminal(io.StringIO):
    def isatty(self):
        return True


def test_plan_is_declined_without_waiting_once_the_input_has_ended(tmp_path, monkeypatch, capsys):
    monkeypatch.setattr("sys.stdin", Terminal(""))
    confirmed = []
    dialogue = Dialogue(Options((), tmp_path), confirmed.append)
    assert dialogue.ask("Include them?", default=True)
    with pytest.raises(SetupError, match="Nothing was done"):
        dialogue.confirm("the plan")
    assert confirmed == []
    assert capsys.readouterr().out.endswith("the plan\n")


def test_offer_prints_only_its_question_and_its_default(tmp_path, monkeypatch, capsys):
    monkeypatch.setattr("sys.stdin", Terminal("\n\n"))
    dialogue = Dialogue(Options((), tmp_path), print)
    assert [dialogue.ask("Add it?", default=default) for default in (True, False)] == [True, False]
    assert capsys.readouterr().out.split() == ["Add", "it?", "[Y/n]:", "Add", "it?", "[y/N]:"]

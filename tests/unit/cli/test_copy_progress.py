"""Without --verbose, `setup` and `add` name only the first phase of a copy, and slow ones."""

from types import SimpleNamespace

import pytest

from failoverd.cli import copy_progress


@pytest.mark.parametrize(
    ("verbose", "expected"), [(True, "first. quick. slow. last."), (False, "first. slow.")]
)
def test_quick_phases_are_named_only_if_verbose(verbose, expected, monkeypatch, capsys):
    display = copy_progress._Display(verbose=verbose)
    for at, phase in enumerate(["first", "quick", *["slow"] * 20, "last"]):
        monkeypatch.setattr(copy_progress, "time", SimpleNamespace(monotonic=lambda at=at: at))
        display.show({"job_detail": phase})
    assert capsys.readouterr().out.split() == expected.split()

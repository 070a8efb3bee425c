"""Without --verbose, `setup` and `add` name only the first phase of a copy, and slow ones."""

from types import SimpleNamespace

import pytest

from failoverd.cli import copy_progress, waiting


@pytest.mark.parametrize(
    ("verbose", "expected"), [(True, "first quick slow last"), (False, "first slow")]
)
def test_quick_phases_are_named_only_if_verbose(verbose, expected, monkeypatch, capsys):
    display = copy_progress._Display(verbose=verbose)
    for at, phase in enumerate(["first", "quick", *["slow"] * 20, "last"]):
        monkeypatch.setattr(waiting, "time", SimpleNamespace(monotonic=lambda at=at: at))
        display.show({"job_detail": phase, "progress": None})
    assert capsys.readouterr().out.split() == expected.split()


def test_phase_is_named_once_while_its_amounts_change(capsys):
    display = copy_progress._Display(verbose=True)
    for done in (1024, 2048):
        progress = {"phase": "copying", "done_bytes": done, "total_bytes": 4096}
        progress |= {"rate_bytes_s": 0, "remaining_s": None}
        progress["activity"], detail = "pg2 is being copied", f"pg2 has {done} bytes so far"
        display.show({"job_detail": detail, "progress": progress})
    lines = capsys.readouterr().out.splitlines()
    assert [line for line in lines if "pg2" in line] == ["pg2 is being copied."]


def test_copy_is_not_followed_for_ever_while_its_host_refuses(monkeypatch, capsys):
    node = {"job": "rejoining", "stands_by": False, "host": "refused", "job_detail": ""}
    status = {"nodes": {"pg2": {**node, "progress": None}}}
    seconds = iter(range(1000))
    monkeypatch.setattr(copy_progress, "polls", lambda *_: ((status, at) for at in seconds))
    with pytest.raises(SystemExit) as ended:
        copy_progress.follow_copy(SimpleNamespace(wait=True, timeout_s=0.0), "pg2")
    assert (ended.value.code, next(seconds)) == (4, 302)
    assert "does not respond" in capsys.readouterr().out

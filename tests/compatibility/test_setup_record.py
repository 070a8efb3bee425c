"""This release undoes the setup.json of every release, and the previous one undoes this one's."""

import getpass
import gzip
import json
from dataclasses import replace
from pathlib import Path

import pytest

from failoverd.setup.record.record import Record
from failoverd.setup.record.record_entry import decode_entry, encode_entry, entry_of
from failoverd.setup.record.undo_steps import undo_script
from failoverd.setup.undo.undo import _Undo
from failoverd.setup.undo.undo_survey import Survey
from tests.compatibility import setup_record
from tests.compatibility.setup_record import LOCAL, ORIGINAL_FILES, all_steps
from tests.support.releases import run_previous_release

pytestmark = pytest.mark.long

RECORDED = json.loads(
    gzip.decompress(Path(__file__).with_name("setup_records.json.gz").read_bytes())
)
"""The files that `setup_record.py write` has left with each release. 0.1.0 had no `setup`."""


def restore(release, folder):
    (folder / "all").mkdir()
    for name, text in RECORDED[release].items():
        own = text.replace("RECORDED_FOLDER", str(folder))
        if name == "setup.json":  # Only this record is undone, which needs a real user.
            own = own.replace("RECORDED_OWNER", getpass.getuser())
        (folder / name).write_text(own)


def files_in(folder):
    return {file.name: file.read_text() for file in folder.iterdir() if file.is_file()}


def overwrite(folder, **fields):
    file = folder / "setup.json"
    file.write_text(json.dumps([entry | fields for entry in json.loads(file.read_text())]))


@pytest.mark.parametrize("release", RECORDED)
@pytest.mark.sampled(4)
def test_record_of_an_earlier_release_is_recognized_and_undone(release, tmp_path):
    restore(release, tmp_path)
    stored = json.loads((tmp_path / "all/setup.json").read_text())
    assert not release.startswith("0.2.0") or not any("kind" in entry for entry in stored)
    record, plan = Record(LOCAL, f"{tmp_path}/all"), list(all_steps(tmp_path))
    assert len(record.made) == len(stored) == sum(map(record.has, plan))
    record.save(record.made)
    assert Record(LOCAL, record.folder).made == record.made
    setup_record.undo(tmp_path)
    assert files_in(tmp_path) == ORIGINAL_FILES


def test_previous_release_undoes_this_record(tmp_path):
    setup_record.write(tmp_path)
    assert "top secret" not in (tmp_path / "setup.json").read_text()
    run_previous_release(setup_record, "undo", tmp_path)
    assert files_in(tmp_path) == ORIGINAL_FILES


@pytest.mark.campaign
def test_edit_during_a_downgrade_is_followed_after_the_upgrade(tmp_path):
    setup_record.write(tmp_path)
    run_previous_release(setup_record, "follow", tmp_path)
    setup_record.follow(tmp_path)
    setup_record.undo(tmp_path)
    assert files_in(tmp_path) == ORIGINAL_FILES


def test_unknown_kind_of_a_later_release_is_undone_by_its_own_script(tmp_path):
    setup_record.write(tmp_path)
    overwrite(tmp_path, kind="later")
    setup_record.undo(tmp_path)
    assert files_in(tmp_path) == ORIGINAL_FILES


def test_entry_is_read_as_it_was_written(tmp_path):
    for step in all_steps(tmp_path):
        entry = replace(entry_of(step, "me@pg1"), cluster="a.yaml:main", node_removed=True)
        assert decode_entry(encode_entry(entry)) == entry


def test_undo_is_the_same_with_every_title_reworded(tmp_path):
    def decisions():
        record, survey = Record(LOCAL, f"{tmp_path}/all"), Survey(failures={"pg2": "no route"})
        assert all(map(record.has, all_steps(tmp_path)))
        assert record.has_made("pg1", "/opt/failoverd-host")
        undo = _Undo(record, survey, {"": LOCAL}, tmp_path / "config", None)
        staying = [entry.kind for entry in undo.entries if entry not in undo.to_remove]
        assert staying == ["start_gate", "role"]
        return [undo_script(entry) for entry in undo.to_remove]

    setup_record.write(tmp_path)
    before = decisions()
    for folder in (tmp_path, tmp_path / "all"):
        overwrite(folder, title="something")
    assert decisions() == before
    setup_record.undo(tmp_path)
    assert files_in(tmp_path) == ORIGINAL_FILES

"""The queue on disk is bounded, private and in order."""

import stat

from failoverd.daemon.notifications import spool


def test_spool_is_bounded_and_private(tmp_path, monkeypatch):
    monkeypatch.setattr(spool, "LONGEST", 3)
    queue = spool.Spool(tmp_path)
    dropped = [queue.add("hook", number, 0.0, {"n": number}) for number in range(5)]
    assert dropped == [0, 0, 0, 1, 1]
    assert queue.first("hook").document == {"n": 2}
    assert stat.S_IMODE((tmp_path / "hook").stat().st_mode) == 0o700
    for file in (tmp_path / "hook").iterdir():
        assert stat.S_IMODE(file.stat().st_mode) == 0o600


def test_notification_that_the_disk_refuses_keeps_its_place_in_the_queue(tmp_path):
    queue, delivered = spool.Spool(tmp_path), []
    (tmp_path / "hook").touch()
    queue.add("hook", 1, 0.0, {"n": 1})
    assert queue.waiting("hook") == 1
    (tmp_path / "hook").unlink()
    queue.add("hook", 2, 0.0, {"n": 2})
    while waiting := queue.first("hook"):
        delivered.append(waiting.document["n"])
        queue.remove(waiting.file)
    assert delivered == [1, 2]


def test_truncated_spool_file_is_skipped(tmp_path):
    queue = spool.Spool(tmp_path)
    queue.add("hook", 1, 0.0, {"n": 1})
    (tmp_path / "hook" / f"{1:020d}.json").write_text('{"doc')
    queue.add("hook", 2, 0.0, {"n": 2})
    assert queue.first("hook").document == {"n": 2}

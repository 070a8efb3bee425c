"""The progress bar of a copy."""

from failoverd.observability.progress import progress_bar

HALF = {"phase": "copying", "done_bytes": 1 << 30, "total_bytes": 2 << 30}


def test_bar_shows_rate_and_remaining_time_once_they_are_known():
    bar = "[############------------]  50%  1 GB of 2 GB"
    assert progress_bar({**HALF, "rate_bytes_s": 0, "remaining_s": None}) == bar
    known = {**HALF, "rate_bytes_s": 4 << 20, "remaining_s": 256.0}
    assert progress_bar(known) == f"{bar}, 4 MB/s, 4 min left"

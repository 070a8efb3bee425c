"""Formats the progress of a base backup or rewind as one line, for terminals and the web page."""

from failoverd.observability.documents import ProgressStatus
from failoverd.text import size, span

BAR_WIDTH = 24


def progress_bar(progress: ProgressStatus) -> str:
    """Return a line such as `[######------]  50%  2.5 GB of 5 GB, 80 MB/s, 32 s left`."""
    done, total = progress["done_bytes"], progress["total_bytes"]
    share = min(1.0, done / total) if total else 0.0
    bar = ("#" * int(share * BAR_WIDTH)).ljust(BAR_WIDTH, "-")
    line = f"[{bar}] {int(share * 100):3d}%  {size(done)} of {size(total)}"
    if progress["remaining_s"] is None:
        return line
    return (
        f"{line}, {size(progress['rate_bytes_s'])}/s, {span(round(progress['remaining_s']))} left"
    )

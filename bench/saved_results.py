"""Names the directory in which a resumable benchmark keeps its results."""

import hashlib
from collections.abc import Iterable
from pathlib import Path

from tests.lab.harness.python_tree import CHECKOUT


def results_directory(benchmark: str, sources: Iterable[str] = ("failoverd/**/*",)) -> Path:
    """Return a directory that depends on these sources, so that a change is measured afresh."""
    digest = hashlib.sha256()
    for file in sorted(file for pattern in sources for file in CHECKOUT.glob(pattern)):
        if file.suffix in (".py", ".sh"):
            digest.update(file.read_bytes())
    return CHECKOUT / ".cache" / benchmark / digest.hexdigest()[:12]

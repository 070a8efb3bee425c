"""The previous release can start from this release's journal, so an upgrade can be undone."""

from __future__ import annotations

import asyncio
import subprocess
import sys
from dataclasses import replace

from failoverd.journal.store import Journal
from tests.support.journal_records import all_upkeep, keep
from tests.support.releases import package_before
from tests.support.scripted_failover import failover

READ_JOURNAL = """
import sys
from pathlib import Path
from failoverd import __version__
from failoverd.journal.store import Journal
journal = Journal.open(Path(sys.argv[1]))
machine = journal.latest("main")
print(__version__, machine.memory.primary, type(machine.state).__name__, journal.incidents("main"))
journal.close()
"""


async def write_failover(journal):
    await keep(journal, failover())
    await all_upkeep(journal)
    journal.close()


def test_previous_release_reads_current_journal(tmp_path):
    package = package_before()
    journal = Journal(tmp_path)
    asyncio.run(write_failover(journal))
    result = subprocess.run(
        [sys.executable, "-c", READ_JOURNAL, str(tmp_path)],
        env={"PYTHONPATH": str(package)}, cwd=tmp_path, capture_output=True, text=True, check=False,
    )  # fmt: skip
    assert result.stdout == "0.1.0 pg2 Watching (1,)\n", result.stderr
    again = Journal(tmp_path)
    assert again.latest("main") == replace(failover().machine, view=again.latest("main").view)
    again.close()

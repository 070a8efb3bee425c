"""A server is started on its own data directory, whatever that is called, or has moved to.

pg_ctl would put what `-D` and `-l` say between double quotes of a shell.
"""

import pytest

from failoverd.demo import postgres
from tests.cluster.harness.servers import ask_about


@pytest.mark.long
@pytest.mark.parametrize(
    "name", ["with blank", "o'brien", "ümlaut", "back\\slash", "$HOME", 'quo"te', "`id`"]
)
async def test_it_starts(primary, name):
    postgres.stop(primary)
    place = primary.data_dir.parent / name
    primary.data_dir.rename(place)
    asked = ask_about(primary)
    try:
        facts = await asked.call("status", data_dir=str(place), system_identifier="")
        assert facts.done, facts.run.output
        right = {
            "data_dir": str(place),
            "system_identifier": facts.field("system_identifier"),
            "boot_id": facts.field("boot_id"),
            "expires": str(int((float(facts.field("uptime")) + 30) * 100)),
            "epoch": "7",
            "incident": "7",
        }
        answer = await asked.call("start", **right)
        assert answer.field("verdict") == "started", answer.run.output
        stopped = await asked.call("stop", mode="fast", **right)
        assert stopped.field("verdict") == "stopped", stopped.run.output
    finally:
        place.rename(primary.data_dir)

"""Starting a server whose data directory was moved to a path with special characters.

pg_ctl passes the values of `-D` and `-l` to a shell inside double quotes.
"""

import pytest

from failoverd.demo import postgres
from tests.cluster.harness.servers import host_client


@pytest.mark.long
@pytest.mark.parametrize(
    "name", ["with blank", "o'brien", "ümlaut", "back\\slash", "$HOME", 'quo"te', "`id`"]
)
@pytest.mark.sampled(4)
async def test_server_starts_and_stops_with_special_characters_in_its_path(primary, name):
    postgres.stop(primary)
    place = primary.data_dir.parent / name
    primary.data_dir.rename(place)
    client = host_client(primary)
    try:
        facts = await client.call("status", data_dir=str(place), system_identifier="")
        assert facts.done, facts.run.output
        arguments = {
            "data_dir": str(place),
            "system_identifier": facts.field("system_identifier"),
            "boot_id": facts.field("boot_id"),
            "expires": str(int((float(facts.field("uptime")) + 30) * 100)),
            "epoch": "7",
            "incident": "7",
        }
        answer = await client.call("start", **arguments)
        assert answer.field("verdict") == "started", answer.run.output
        stopped = await client.call("stop", mode="fast", **arguments)
        assert stopped.field("verdict") == "stopped", stopped.run.output
    finally:
        place.rename(primary.data_dir)

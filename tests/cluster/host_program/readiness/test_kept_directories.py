"""The readiness probe lists the old data that rejoins and rebuilds have kept."""

import pytest

from failoverd import clock
from failoverd.survey.probes import look_at_host_readiness
from tests.cluster.harness import servers

pytestmark = pytest.mark.long


async def test_old_data_and_saved_wal_are_listed_but_not_a_copy_in_progress(primary):
    beside = primary.data_dir.with_suffix(".failoverd")
    kept = [beside / "old-3", beside / "wal-4", primary.data_dir / "pgsql_tmp.failoverd/old-5"]
    for directory in (*kept, beside / "new"):
        directory.mkdir(parents=True)
    client = servers.host_client(primary)
    look, readiness = await look_at_host_readiness(
        client.host, client.arguments, clock.monotonic, clock.wall, 60, None
    )
    assert readiness is not None, look
    assert readiness.kept_directories == tuple(map(str, kept))

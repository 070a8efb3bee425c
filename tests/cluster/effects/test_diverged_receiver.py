"""A diverged old primary that connects to its successor acknowledges none of its commits."""

import pytest

from failoverd.core.facts.derived import Derived
from failoverd.core.facts.values import Epoch
from failoverd.core.state.effects import Refresh
from failoverd.core.state.results import Refreshed
from failoverd.demo import postgres
from failoverd.effects.perform import perform
from tests.cluster.harness import servers
from tests.cluster.harness.effect_context import effect_context
from tests.cluster.harness.salvage import flushed, received, write
from tests.cluster.harness.waiting_commits import await_waiters, require, session
from tests.support.builders import PG2

pytestmark = pytest.mark.long

SEGMENT = "select pg_walfile_name(pg_current_wal_insert_lsn())"


@pytest.mark.parametrize("binaries", servers.each_major())
@pytest.mark.campaign
async def test_commits_still_wait_after_the_old_primary_has_connected(
    installations, binaries, work_dir, running
):
    installation = installations(binaries)
    old = running(servers.start_primary(installation, work_dir, **servers.RETRIES_SOON))
    new = running(servers.start_standby(installation, work_dir, old))
    conninfo = postgres.sql(new, "show primary_conninfo").replace(str(old.port), str(new.port))
    write(old)  # At the first byte of a segment, there would be nothing to stream.
    servers.wait_until(lambda: received(new) >= flushed(old), "the standby has caught up")
    postgres.sql(new, "select pg_promote()")
    write(old, 4)
    postgres.sql(old, f"alter system set primary_conninfo = $${conninfo} application_name=old$$")
    postgres.stop(old, "immediate")
    require(new, "old")

    effect = Refresh(PG2, Epoch(1), Derived.WAL_SEGMENT, 0)
    assert isinstance(await perform(effect, effect_context(new, old)), Refreshed)
    segment = postgres.sql(new, SEGMENT)
    assert isinstance(await perform(effect, effect_context(new, old)), Refreshed)
    assert postgres.sql(new, SEGMENT) == segment

    (old.data_dir / "standby.signal").touch()
    servers.start(old)
    servers.wait_until(
        lambda: old.log.read_text().count("forked off current database system") > 3,
        "the old primary has tried to follow",
    )
    postgres.stop(old)
    with session(new, "create table after_the_failover ()"):
        await_waiters(new, timeout_s=5)

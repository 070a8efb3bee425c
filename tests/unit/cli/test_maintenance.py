"""`failoverd maintenance on NODE` reports when the node may be stopped."""

from __future__ import annotations

import pytest
from click.testing import CliRunner

from failoverd.cli import context
from failoverd.cli.main import cli
from tests.support.builders import PG2, healthy, sender, streaming
from tests.support.dead_man import armed
from tests.support.unblocking import Cluster


@pytest.mark.parametrize(
    ("synchronous_standby_names", "commits_would_hang"), [("pg2", True), ("", False)]
)
def test_hanging_commits_are_reported_without_waiting_for_dead_man_switch(
    synchronous_standby_names, commits_would_hang, monkeypatch
):
    """Disarming the switch would not make it safe to stop the only synchronous standby."""
    sync_state = "sync" if synchronous_standby_names else "async"
    primary = healthy(sync=synchronous_standby_names, senders=(sender(PG2, sync_state),))
    cluster = Cluster(armed().sees(primary, streaming()), primary, streaming())
    assert cluster.status["dead_man"]["armed"]
    waits = []

    def follow(*_):
        waits.append(cluster.status["nodes"][PG2]["maintenance"]["wait"])
        return cluster.status

    monkeypatch.setattr(context, "ask", cluster.asked)
    monkeypatch.setattr(context.Context, "follow", follow)
    result = CliRunner().invoke(cli, ["maintenance", "on", "pg2", "--for", "1h"])
    assert PG2 in cluster.daemon.machine.dead_man.standbys
    if commits_would_hang:
        assert (result.exit_code, waits) == (1, [])
        assert "(synchronous_standby_names = 'pg2') and would hang" in result.output
    else:
        assert waits == ["the dead-man switch on pg1 still relies on pg2"]
        assert "would hang" not in result.output

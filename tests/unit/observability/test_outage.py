"""The reported outage has bounds that include blocked time and commits that hang."""

from __future__ import annotations

from dataclasses import replace

from failoverd.core.facts.cluster import GateState
from failoverd.core.state.effects import Redirect
from failoverd.core.state.events import OperatorAcknowledges, OperatorFailover, Trigger
from failoverd.core.state.states import Blocked
from failoverd.observability.headline import outage_text
from failoverd.observability.history import Incidents
from failoverd.observability.incident_summary import summary
from tests.support.builders import PAIR, PG1, cut_off, dead, healthy, sender
from tests.support.failover_stages import CONFIRMED, NOTHING
from tests.support.reported import reported

NO_RESTARTS = replace(PAIR, restart=False)


def summary_of(cluster):
    number = cluster.machine.epoch
    return summary("main", number, [(r.at, r.entry) for r in cluster.happened[number]])


def crashed(cluster, rounds=2):
    for _ in range(rounds):
        cluster.sees(dead(), cut_off())
    return cluster


def test_outage_begins_between_the_last_good_probe_and_the_first_failed_one():
    row = summary_of(crashed(reported(NO_RESTARTS, GateState.NONE)).promotes_pg2())
    assert (row["outage_min_s"], row["outage_s"]) == (1.0, 1.0)
    assert outage_text(row) == "1.0 to 2.0 s"


def test_unreachable_primary_may_have_served_until_it_was_fenced():
    cluster = crashed(reported(NO_RESTARTS, GateState.NONE)).promotes_pg2()
    records = cluster.happened[cluster.machine.epoch]
    row = summary("main", 1, [(r.at, replace(r.entry, diagnosis="unreachable")) for r in records])
    assert outage_text(row) == "at most 2.0 s"


def test_outage_includes_the_time_blocked_by_the_cooldown():
    cluster = reported(NO_RESTARTS, GateState.NONE)
    cluster.machine = replace(cluster.machine, last_confirmed=cluster.now.wall)
    assert isinstance(crashed(cluster, 12).state, Blocked)
    crashed(cluster.told(OperatorAcknowledges("ann"))).promotes_pg2()
    assert outage_text(summary_of(cluster)) == "13.0 to 14.0 s"


def test_outage_of_a_healthy_primary_begins_when_it_is_stopped():
    order = OperatorFailover(Trigger.COMMAND, "ann", accept_loss_bytes=1 << 30)
    cluster = reported(NO_RESTARTS, GateState.NONE).told(order)
    cluster.sees(dead(), cut_off(), after=2)
    assert outage_text(summary_of(cluster.promotes_pg2())) == "at most 2.0 s"


async def test_outage_lasts_until_commits_no_longer_hang(tmp_path):
    async def reported_outage(name):
        journal = await cluster.written_to(tmp_path / name)
        row = Incidents(journal).latest("main")
        journal.close()
        return outage_text(row)

    cluster = crashed(reported(NO_RESTARTS, GateState.NONE))
    cluster.promotes_pg2(replace(CONFIRMED, sync_blocked=True)).answered(Redirect, NOTHING)
    cluster.sees(dead(), healthy(timeline=2, sync="pg1"), after=5)
    assert await reported_outage("hanging") == "at least 1.0 s"
    resumed = healthy(timeline=2, sync="pg1", senders=(sender(PG1, "sync"),))
    cluster.sees(dead(), resumed, after=5)
    assert await reported_outage("resumed") == "at most 12.0 s"

"""A smart shutdown, which answers failoverd's open session while it refuses every new one."""

from dataclasses import replace

import pytest

from failoverd.core.diagnosis.outage import accepts_no_writes
from failoverd.core.facts.cluster import Outcome
from failoverd.core.facts.dead_man import Phase
from failoverd.core.facts.unreplicated import Inventory, Unreplicated, UnreplicatedKind
from failoverd.core.failover.preview import preview_failover
from failoverd.core.policy import Choice
from failoverd.core.reporting.advice import expectation
from failoverd.core.state.events import Observed
from failoverd.core.state.states import Fencing, Suspect
from tests.support.builders import PG2, PG3, says
from tests.support.lease import UNATTENDED_TRIO, leased_cluster, primary, witness
from tests.support.smart_shutdown import shutting_down
from tests.support.ways_out import way_out_of

IN_USE = shutting_down(application_sessions=2, has_watcher=True)


@pytest.mark.long
def test_limit_applies_while_applications_stay_connected():
    cluster = leased_cluster()
    began_at = cluster.sees(IN_USE, witness()).at
    while isinstance(cluster.state, Suspect) and cluster.at < began_at + 1000:
        assert cluster.machine.dead_man.can_prove
        cluster.sees(IN_USE, witness())
    assert isinstance(cluster.state, Fencing)
    assert 0 <= cluster.at - began_at - cluster.policy.recovery_limit_s <= 1


def advice_of(cluster):
    machine, policy = cluster.machine, cluster.policy
    preview = preview_failover(machine, cluster.now, policy)
    return expectation(machine, preview, cluster.now, policy), way_out_of(cluster).command


def test_advice_announces_no_promotion_that_would_lose_unlogged_rows():
    cluster = leased_cluster()
    rows = Inventory((Unreplicated(UnreplicatedKind.UNLOGGED_TABLE, "public.staging", "shop"),))
    cluster.happens(Observed(cluster.machine.view, inventory=rows))
    advice, _ = advice_of(cluster.sees(IN_USE, witness()).sees(IN_USE, witness()))
    assert advice.startswith("There will be no automatic failover, because it would lose the rows")


def test_advice_gives_the_time_left_and_the_command():
    cluster = leased_cluster()
    for _ in range(201):
        cluster.sees(IN_USE, witness())
    assert advice_of(cluster) == (
        "2 sessions are still open. If the shutdown lasts for another 100 s, pg2 will be promoted.",
        "failoverd failover",
    )
    cluster.policy = replace(cluster.policy, on_clean_stop=Choice.WAIT)
    assert "no automatic failover, because failover.on_clean_stop is wait" in advice_of(cluster)[0]


def test_full_server_is_not_promised_a_failover():
    cluster = leased_cluster().sees(says(Outcome.TOO_MANY_CONNECTIONS), witness())
    forecast = "There will be no automatic failover as long as pg1 is running."
    assert advice_of(cluster) == (forecast, "")


def test_writes_count_as_down_only_after_the_last_application_has_left():
    cluster = leased_cluster()
    machine = cluster.sees(IN_USE, witness()).machine
    assert not accepts_no_writes(machine.diagnosis, machine.memory)
    machine = cluster.sees(shutting_down(has_watcher=True), witness()).machine
    assert accepts_no_writes(machine.diagnosis, machine.memory)
    assert machine.memory.drained_since > machine.memory.shutting_down_since


def test_switch_stays_armed_if_the_watcher_ends_its_session():
    cluster = leased_cluster()
    for has_watcher in (True, True, False, False, False, False):
        cluster.sees(shutting_down(has_watcher=has_watcher), witness())
    assert cluster.machine.dead_man.can_prove


def test_switch_is_disarmed_if_an_older_watcher_holds_the_shutdown_open():
    cluster = leased_cluster()
    for _ in range(5):
        cluster.sees(shutting_down(has_watcher=True), witness())
    assert cluster.machine.dead_man.phase is Phase.DISARMING


def test_standby_that_is_shutting_down_is_not_promised_to_take_over():
    cluster = leased_cluster().sees(primary(), shutting_down(witness(), application_sessions=1))
    preview = preview_failover(cluster.machine, cluster.now, cluster.policy)
    assert preview.candidate is None
    assert "pg2 is shutting down" in preview.obstacles[0]


def test_standby_that_refuses_logins_is_no_longer_a_witness():
    cluster = leased_cluster(UNATTENDED_TRIO)
    for _ in range(4):
        cluster.sees(primary(PG2, PG3), witness(), shutting_down(witness(), application_sessions=1))
    assert cluster.machine.dead_man.standbys == {PG2}

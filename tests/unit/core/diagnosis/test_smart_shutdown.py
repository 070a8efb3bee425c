"""A smart shutdown, which answers failoverd's open session while it refuses every new one."""

from __future__ import annotations

from failoverd.core.diagnosis.outage import accepts_no_writes
from failoverd.core.facts.dead_man import Phase
from failoverd.core.state.states import Fencing, Suspect
from tests.support.builders import PG2, PG3
from tests.support.lease import UNATTENDED_TRIO, leased_cluster, primary, witness
from tests.support.smart_shutdown import shutting_down

IN_USE = shutting_down(application_sessions=2, has_watcher=True)


def test_limit_applies_while_applications_stay_connected():
    cluster = leased_cluster()
    began_at = cluster.sees(IN_USE, witness()).at
    while isinstance(cluster.state, Suspect) and cluster.at < began_at + 1000:
        assert cluster.machine.dead_man.can_prove
        cluster.sees(IN_USE, witness())
    assert isinstance(cluster.state, Fencing)
    assert 0 <= cluster.at - began_at - cluster.policy.recovery_limit_s <= 1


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


def test_standby_that_refuses_logins_is_no_longer_a_witness():
    cluster = leased_cluster(UNATTENDED_TRIO)
    for _ in range(4):
        cluster.sees(primary(PG2, PG3), witness(), shutting_down(witness(), application_sessions=1))
    assert cluster.machine.dead_man.standbys == {PG2}

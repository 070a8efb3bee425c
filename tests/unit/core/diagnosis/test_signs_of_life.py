"""What counts as a failed round of probes, and what as a sign of the primary's life."""

from dataclasses import replace

from failoverd.core.diagnosis.observation import observe
from failoverd.core.facts.cluster import ClusterView, Outcome
from failoverd.core.facts.values import Instant
from tests.support.builders import (
    HOSTS,
    PAIR,
    PG1,
    PG2,
    TRIO,
    cut_off,
    gone,
    hung,
    says,
    streaming,
    view,
    watching,
)


def rounds(daemon):
    return daemon.machine.memory.failed_rounds


def test_failed_round_is_counted_once_if_observed_twice():
    daemon = watching().sees(hung(), streaming(age=20))
    primary = daemon.machine.view.report(PG1)
    again = ClusterView({PG1: primary, PG2: streaming(age=21)(PG2, daemon.at + 0.5)})
    memory = observe(daemon.machine.memory, again, PAIR)
    assert rounds(daemon) == 1
    assert memory.failed_rounds == 1


def test_round_with_fault_on_daemon_side_is_not_counted():
    daemon = watching()
    faulty = replace(hung()(PG1, daemon.at + 1), our_fault=True)
    seen = ClusterView({PG1: faulty, PG2: streaming()(PG2, daemon.at + 1)})
    assert observe(daemon.machine.memory, seen, PAIR).failed_rounds == 0
    network_down = replace(view(hung(), streaming(), at=daemon.at + 1), our_network_down=True)
    assert observe(daemon.machine.memory, network_down, PAIR).failed_rounds == 0


def test_error_reply_from_server_resets_failed_rounds():
    for outcome in (Outcome.TOO_MANY_CONNECTIONS, Outcome.STARTING_UP, Outcome.MISCONFIGURED):
        daemon = watching().sees(hung(), streaming(age=20)).sees(says(outcome), streaming())
        assert rounds(daemon) == 0
        assert daemon.machine.memory.doubt is None


def test_reply_reporting_server_failure_counts_as_failed_round():
    daemon = watching().sees(says(Outcome.FAILING), streaming(age=20))
    assert rounds(daemon) == 1


def test_message_received_by_standby_during_round_resets_failed_rounds():
    daemon = watching()
    for _ in range(5):
        daemon.sees(hung(), streaming(age=0.0))
        daemon.at += 0.5
        seen = ClusterView(
            {PG1: daemon.machine.view.report(PG1), PG2: streaming(age=0.1)(PG2, daemon.at)}
        )
        daemon.machine = replace(daemon.machine, memory=observe(daemon.machine.memory, seen, PAIR))
        assert rounds(daemon) == 0
        daemon.at += 0.5


def test_walreceiver_without_recent_message_is_not_a_sign_of_life():
    daemon = watching()
    for age in (21.0, 22.0, 23.0):
        daemon.sees(hung(), streaming(age=age))
    assert rounds(daemon) == 3


def test_message_received_by_cascading_standby_is_not_a_sign_of_life():
    daemon = watching(TRIO)
    cascading = streaming(age=0.0, upstream=HOSTS[PG2])
    for _ in range(3):
        daemon.sees(hung(), streaming(age=20), cascading)
    assert rounds(daemon) == 3


def test_advancing_receive_lsn_is_a_sign_of_life_but_replay_lsn_is_not():
    receiving = watching()
    replaying = watching()
    for n in range(1, 5):
        receiving.sees(hung(), streaming(lag=-n, age=20.0 + n))
        replaying.sees(hung(), cut_off(lag=-n))
    assert rounds(receiving) < 3
    assert rounds(replaying) == 4


def test_socket_reply_from_earlier_round_is_not_a_sign_of_life():
    daemon = watching().sees(hung(socket=Outcome.OK), streaming(age=20))
    stale = daemon.machine.view.report(PG1).host
    for _ in range(3):
        daemon.at += 1
        primary = replace(gone()(PG1, daemon.at), host=stale)
        seen = ClusterView({PG1: primary, PG2: cut_off()(PG2, daemon.at)})
        daemon.machine = replace(daemon.machine, memory=observe(daemon.machine.memory, seen, PAIR))
    assert rounds(daemon) == 3


def test_probe_from_before_promotion_is_not_counted_against_primary():
    memory = replace(watching().machine.memory, primary_since=Instant(500.0))
    assert observe(memory, view(hung(), cut_off(), at=499), PAIR).failed_rounds == 0

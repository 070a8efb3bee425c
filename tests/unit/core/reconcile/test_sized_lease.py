"""The length of a synchronous primary's lease, and what no longer disarms it (rule 21)."""

from dataclasses import replace

import pytest

from failoverd.core.diagnosis.diagnosis import Diagnosis, past_threshold
from failoverd.core.facts.cluster import Outcome, SyncBypass
from failoverd.core.facts.dead_man import SHORT_GRANT_S, SLOW_TTL_S, TTL_S, Phase
from failoverd.core.facts.sync_guarantee import SyncGuarantee
from failoverd.core.facts.values import Instant
from failoverd.core.reconcile.dead_man import update_dead_man
from failoverd.core.reconcile.dead_man_lease import sized_grant_s
from failoverd.core.reconcile.keeper import keeper_order
from failoverd.core.state.effects import Fence
from failoverd.core.state.events import DeadManLost, Observed
from failoverd.core.state.results import StillAlive
from tests.support.builders import PG1, PG2, WORDS, gone
from tests.support.lease import fencing_cluster, leased_cluster, witness

PROMISE = SyncGuarantee("pg2", frozenset({"pg2"}), in_force=True)


def sized(machine, promise=PROMISE, **changes):
    arming = replace(machine.dead_man, **{"is_sized": True, **changes})
    return replace(machine, dead_man=arming, memory=replace(machine.memory, promise=promise))


def grant_s(machine, *, is_prompt=True):
    return sized_grant_s(machine.dead_man, machine, is_prompt=is_prompt)


def after_poll(cluster, machine, **report):
    nodes = {**machine.view.nodes, PG1: replace(machine.view.report(PG1), **report)}
    machine = replace(machine, view=replace(machine.view, nodes=nodes))
    return update_dead_man(machine, Observed(machine.view), cluster.now, cluster.policy)


def with_silent_stream(machine, seconds):
    report = machine.view.report(PG2)
    server = replace(report.server, receiver=replace(report.server.receiver, message_age_s=seconds))
    nodes = {**machine.view.nodes, PG2: replace(report, server=server)}
    return replace(machine, view=replace(machine.view, nodes=nodes))


def test_lease_is_short_only_for_a_prompt_primary_with_the_default_ttl():
    machine = leased_cluster().machine
    assert grant_s(sized(machine)) == SHORT_GRANT_S
    assert grant_s(sized(machine), is_prompt=False) == 7
    assert grant_s(sized(machine, ttl_s=12.0)) == 14


@pytest.mark.parametrize(
    "changes",
    [
        {"is_sized": False},
        {"phase": Phase.LOST},
        {"promise": None},
        {"promise": replace(PROMISE, void=True)},
        {"promise": replace(PROMISE, bypasses=(SyncBypass("", "", "off"),))},
    ],
)
def test_renewal_is_a_full_one_unless_commits_and_watcher_allow_another(changes):
    assert grant_s(sized(leased_cluster().machine, **changes)) is None


def test_overloaded_primary_keeps_a_longer_lease_until_it_is_prompt():
    cluster = leased_cluster()
    machine = after_poll(cluster, sized(cluster.machine), is_overloaded=True, is_slow=True)
    assert (machine.dead_man.phase, machine.dead_man.ttl_s) == (Phase.ARMED, SLOW_TTL_S)
    machine = after_poll(cluster, machine, is_overloaded=False)
    assert (machine.dead_man.phase, machine.dead_man.ttl_s) == (Phase.ARMED, SLOW_TTL_S)
    machine = after_poll(cluster, machine, is_slow=False)
    assert machine.dead_man.ttl_s == SLOW_TTL_S, "an earlier request to arm may still arrive"
    later = machine.dead_man.since + SLOW_TTL_S + 1
    machine = after_poll(cluster, with_silent_stream(machine, 10.0), began_at=later)
    assert machine.dead_man.phase is Phase.ARMED, "a new arming would fail during a cut"
    machine = after_poll(cluster, with_silent_stream(machine, 0.0), began_at=later)
    assert (machine.dead_man.phase, machine.dead_man.ttl_s) == (Phase.ASKED, TTL_S)


@pytest.mark.parametrize(
    ("is_watcher_sized", "seen_after_s", "phase"),
    [(False, 1, Phase.LOST), (False, -1, Phase.ARMED), (True, 1, Phase.ARMED)],
)
def test_sized_lease_is_lost_once_an_older_watcher_resumes_it(
    is_watcher_sized, seen_after_s, phase
):
    cluster = leased_cluster()
    host, at = cluster.machine.primary_report.host, cluster.machine.dead_man.since + seen_after_s
    facts = replace(host.facts, dead_man="armed", has_sized_watcher=is_watcher_sized)
    host = replace(host, facts=facts, look=replace(host.look, began_at=at))
    assert after_poll(cluster, sized(cluster.machine), host=host).dead_man.phase is phase


def test_overload_that_the_renewals_see_lengthens_the_lease_beyond_the_next_prompt_poll():
    cluster = leased_cluster()
    machine = with_silent_stream(sized(cluster.machine, since=Instant(0.0)), 0.0)
    event = DeadManLost(machine.dead_man.name, "it is slow", is_overloaded=True)
    machine = update_dead_man(machine, event, cluster.now, cluster.policy)
    assert (machine.dead_man.phase, machine.dead_man.ttl_s) == (Phase.ARMED, SLOW_TTL_S)
    machine = after_poll(cluster, machine, began_at=cluster.now.monotonic + 1)
    assert (machine.dead_man.phase, machine.dead_man.ttl_s) == (Phase.ARMED, SLOW_TTL_S)


def test_asynchronous_lease_is_not_lengthened():
    cluster = leased_cluster()
    machine = after_poll(cluster, sized(cluster.machine, promise=None), is_overloaded=True)
    assert machine.dead_man.ttl_s == TTL_S


def test_last_round_is_cut_short_only_if_no_commit_and_no_power_is_at_stake():
    cluster = leased_cluster()
    for _ in range(2):
        cluster.sees(gone(), witness(receiver=None, reach=Outcome.TIMED_OUT))
    memory, policy = replace(cluster.machine.memory, promise=PROMISE), cluster.policy
    at = Instant(memory.doubt.began_at + 1.25)
    assert past_threshold(Diagnosis.UNREACHABLE, memory, policy, at)
    assert not past_threshold(Diagnosis.UNREACHABLE, memory, policy, Instant(at - 0.01))
    assert not past_threshold(Diagnosis.HUNG, memory, policy, at)
    assert not past_threshold(Diagnosis.UNREACHABLE, replace(memory, promise=None), policy, at)
    with_agent = replace(policy, fences_without_host=True)
    assert not past_threshold(Diagnosis.UNREACHABLE, memory, with_agent, at)


def test_keeper_is_detached_with_the_witnesses_until_the_failover_is_undone():
    cluster = fencing_cluster()
    assert keeper_order(cluster.machine) is None
    assert keeper_order(cluster.answered(Fence, StillAlive(WORDS)).machine).node == PG1

"""A site decides which standby is promoted, and never how much is lost (rule 29)."""

from dataclasses import replace

import pytest

from failoverd.cli.status import status_screen
from failoverd.core.commands.operator_commands import command_refusal
from failoverd.core.facts.cluster import Outcome
from failoverd.core.facts.evidence import Frozen, WalEnd, WalLoss
from failoverd.core.facts.keeper import KEEPER
from failoverd.core.facts.values import Lsn, Timeline
from failoverd.core.failover.sync_setting import sync_setting
from failoverd.core.reconcile.site_coverage import site_losses
from failoverd.core.reporting.event_sentences import event_text
from failoverd.core.state.effects import (
    Fence,
    Freeze,
    Promote,
    Quarantine,
    ReadSettings,
    Rejoin,
    Salvage,
)
from failoverd.core.state.events import (
    OperatorRebuilds,
    OperatorSwitchover,
    OperatorVouches,
    Replied,
)
from failoverd.core.state.jobs import Job, NodeJob
from failoverd.core.state.results import Fenced, FrozenAt, NotSalvaged, Salvaged, SettingsRead
from failoverd.core.state.states import Blocked, Electing, Reverting
from failoverd.core.timers import wake_at
from failoverd.observability.status_document import status_document
from tests.support.builders import (
    FAILED,
    HERE,
    OWN,
    PG1,
    PG2,
    PG3,
    WORDS,
    crashed,
    cut_off,
    dead,
    gone,
    healthy,
    proof,
    sender,
    streaming,
    watching,
)
from tests.support.sites import OTHER_SITE, SYNCHRONOUS, copying_from_remote, sites
from tests.support.ways_out import way_out_of


@pytest.mark.parametrize("leaves_site", [False, True])
def test_local_standby_is_promoted_with_the_wal_of_the_remote_one(leaves_site):
    copied = Salvaged(WalLoss(0, True, ""), WORDS, WalEnd(Timeline(1), Lsn(HERE - 50), Lsn(HERE)))
    daemon = copying_from_remote(sites(leaves_site=leaves_site)).answered(Salvage, copied)
    assert daemon.asked(Promote)[0].candidate == PG2


@pytest.mark.parametrize(("leaves_site", "promoted"), [(False, PG2), (True, PG3)])
def test_remote_standby_wins_if_its_wal_cannot_be_copied_and_it_may(leaves_site, promoted):
    daemon = copying_from_remote(sites(leaves_site=leaves_site))
    while daemon.asked(Salvage):
        daemon.answered(Salvage, NotSalvaged(WORDS))
    assert daemon.asked(Promote)[0].candidate == promoted


def test_local_standby_is_not_promoted_without_the_commits_of_the_remote_one():
    daemon = watching(sites(**OTHER_SITE), primary=SYNCHRONOUS)
    daemon.machine = replace(
        copying_from_remote(daemon.policy).machine,
        memory=replace(
            crashed(daemon.policy).machine.memory, promise=daemon.machine.memory.promise
        ),
    )
    assert isinstance(daemon.answered(Salvage, NotSalvaged(WORDS)).state, Reverting)


@pytest.mark.parametrize(
    ("remote_site", "remote", "local_at", "is_awaited"),
    [
        ("west", cut_off(), HERE, False),
        ("east", cut_off(), HERE, True),
        ("west", cut_off(-100), HERE, True),
        ("west", cut_off(), HERE - 100, True),
        ("west", gone(), HERE, True),
    ],
    ids=["equal", "local", "ahead of the disk", "ahead of the local one", "unknown"],
)
def test_election_waits_for_a_remote_standby_only_if_it_could_matter(
    remote_site, remote, local_at, is_awaited
):
    daemon = crashed(sites("east", "east", remote_site))
    read = next(effect for effect in daemon.asked(ReadSettings) if effect.node == PG3)
    daemon.happens(Replied(daemon.machine.visit, read, SettingsRead(OWN, WORDS)))
    daemon.sees(dead(), cut_off(), remote, 0.05)
    end = WalEnd(Timeline(1), Lsn(HERE - 50), Lsn(HERE))
    stopped = replace(proof(daemon.at, epoch=daemon.machine.epoch), wal_end=end)
    daemon.answered(Fence, Fenced(stopped))
    frozen = FrozenAt(Frozen(PG2, Lsn(local_at), Timeline(0), OWN), WORDS)
    for effect, result in ((ReadSettings, SettingsRead(OWN, WORDS)), (Freeze, frozen)):
        asked = next(other for other in daemon.asked(effect) if other.node == PG2)
        daemon.happens(Replied(daemon.machine.visit, asked, result))
    assert isinstance(daemon.state, Electing) is is_awaited


@pytest.mark.parametrize(("remote_site", "is_due"), [("west", True), ("east", False)])
def test_election_is_due_with_the_fence_if_only_a_remote_standby_is_not_frozen(remote_site, is_due):
    daemon = crashed(sites("east", "east", remote_site))
    frozen = FrozenAt(Frozen(PG2, Lsn(HERE), Timeline(0), OWN), WORDS)
    read = SettingsRead(OWN, WORDS)
    for node, effect, result in (
        (PG2, ReadSettings, read),
        (PG3, ReadSettings, read),
        (PG2, Freeze, frozen),
    ):
        asked = next(other for other in daemon.asked(effect) if other.node == node)
        daemon.happens(Replied(daemon.machine.visit, asked, result))
    end = WalEnd(Timeline(1), Lsn(HERE - 50), Lsn(HERE))
    stopped = replace(proof(daemon.at, epoch=daemon.machine.epoch), wal_end=end)
    daemon.answered(Fence, Fenced(stopped))
    assert isinstance(daemon.state, Electing)
    assert (wake_at(daemon.machine, daemon.now, daemon.policy) == daemon.at) is is_due


def test_failover_does_not_leave_the_site_by_itself():
    state = crashed(sites("east", "west", "west", restart=False)).state
    assert "pg2 is in site west, and failover.across_sites is manual" in getattr(state, "why", "")


@pytest.mark.parametrize(
    ("strict", "available", "expected"),
    [
        (False, [PG2, PG3], 'ANY 1 ("pg3")'),
        (False, [PG2], 'ANY 1 ("pg2")'),
        (True, [PG2, KEEPER], 'ANY 1 ("pg3")'),
    ],
)
def test_only_managed_falls_back_to_the_primarys_site(strict, available, expected):
    policy = sites(**OTHER_SITE, synchronous_strict=strict, own_site="east")
    assert sync_setting(watching(policy).machine, policy, PG1, available) == expected


def lost_east():
    daemon = watching(sites(**OTHER_SITE), primary=SYNCHRONOUS)
    for _ in range(6):
        daemon.sees(gone(), gone(), cut_off(reach=Outcome.TIMED_OUT))
    assert isinstance(daemon.state, Blocked)
    return daemon


def test_one_command_confirms_every_node_of_a_lost_site():
    daemon = lost_east()
    command = way_out_of(daemon).command
    assert command == "failoverd confirm-fenced --site east --reason 'checked by hand'"
    daemon.told(OperatorVouches("root", "", "it is off", site="east")).wakes(0.01)
    daemon.froze({PG3: HERE})
    assert daemon.asked(Salvage)[0].candidate == PG3
    assert daemon.machine.jobs[PG2].job is Job.OWED_GUARD


@pytest.mark.parametrize(
    ("site", "refusal"),
    [("east", "site east is not off: pg2 responds"), ("south", "there is no node in site 'south'")],
)
def test_site_that_responds_or_is_unknown_is_not_confirmed(site, refusal):
    daemon = lost_east().sees(gone(), cut_off(), cut_off())
    command = OperatorVouches("root", "", "it is off", site=site)
    assert command_refusal(daemon.machine, command, daemon.policy).startswith(refusal)


def test_switchover_to_a_site_promotes_a_standby_there():
    daemon = watching(sites(can_rejoin=True)).told(OperatorSwitchover("root", site="west"))
    assert daemon.machine.incident.wanted == PG3


def test_switchover_to_the_site_of_the_primary_is_refused():
    daemon, command = watching(sites(can_rejoin=True)), OperatorSwitchover("root", site="east")
    assert "already in site east" in command_refusal(daemon.machine, command, daemon.policy)


def test_site_that_is_down_is_not_described_as_a_future_loss():
    daemon = watching(sites()).sees(healthy(), streaming(), gone())
    losses = site_losses(daemon.machine, daemon.now, daemon.policy)
    assert losses[-1].sentence.startswith("Site west does not respond. Without it, pg1 would")


def test_operator_is_not_told_to_power_off_a_node_that_was_confirmed_off():
    machine = watching(sites()).machine
    failed = replace(FAILED, advice="power off its host")
    reply = Replied(machine.visit, Quarantine(PG2, machine.epoch), failed)
    assert "power off" in event_text(reply, machine)
    confirmed = machine.with_job(PG2, NodeJob(Job.OWED_GUARD, machine.epoch, told=True))
    assert "power off" not in event_text(reply, confirmed)


@pytest.mark.parametrize(("names", "source"), [(("east", "west", "west"), PG2), ((), None)])
def test_rebuild_copies_within_the_site_if_it_can(names, source):
    daemon = watching(sites(*names, can_rejoin=True)).told(OperatorRebuilds("root", PG3))
    assert daemon.asked(Rejoin)[0].rebuild.source == source


@pytest.mark.parametrize(
    ("changes", "line"),
    [
        ({}, "If site east were lost, pg3 could take over on your command, with every synchronous"),
        ({}, "If site west were lost, pg1 would continue.\n"),
        ({"synchronous_strict": True}, "If site west were lost, commits on pg1 would wait."),
        ({"own_site": "west"}, "commits on pg1 would wait. failoverd would be lost too."),
        ({"own_site": "east"}, "If site east were lost, no standby would take over. failoverd"),
    ],
)
def test_status_says_what_the_loss_of_each_site_would_mean(changes, line):
    daemon = watching(sites(**OTHER_SITE, **changes), primary=SYNCHRONOUS)
    status = status_document("main", daemon.machine, daemon.now, daemon.policy)
    assert line in f"{status_screen(status)}\n"


def test_fallback_to_the_primarys_site_degrades_the_verdict():
    local = healthy(sync='ANY 1 ("pg2")', senders=(sender(PG2, "quorum"),))
    daemon = watching(sites(**OTHER_SITE), primary=local).sees(local, streaming(), gone())
    status = status_document("main", daemon.machine, daemon.now, daemon.policy)
    assert "Commits do not wait for another site." in status["headline"][0]

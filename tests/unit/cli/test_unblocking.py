"""For every blocked state, `failoverd status` shows a command that unblocks it."""

from dataclasses import replace
from datetime import UTC, datetime

import pytest

from failoverd import clock
from failoverd.cli.status import status_screen
from failoverd.core.commands.operator_commands import command_refusal
from failoverd.core.facts.cluster import Guard, Outcome
from failoverd.core.facts.evidence import WalEnd
from failoverd.core.facts.values import Lsn, Timeline
from failoverd.core.policy import Mode
from failoverd.core.reporting.step_plan import PATIENCE_S
from failoverd.core.reporting.step_report import report_step
from failoverd.core.state.effects import Confirm, Fence, Promote, Salvage, Thaw, Unfence
from failoverd.core.state.events import Observed, OperatorAdopts, OperatorPause, Replied
from failoverd.core.state.probe_results import with_view
from failoverd.core.state.results import NotSalvaged, Thawed, Unfenced
from failoverd.core.state.states import Blocked, BlockReason, Fencing, Paused, Reverting
from failoverd.core.transitions import REVERTS
from failoverd.daemon.notifications.notices import verdict_notice
from failoverd.observability.status_document import status_document
from tests.support.builders import (
    FAILED,
    HERE,
    PAIR,
    PAIR_WITHOUT_RESTARTS,
    PG1,
    PG2,
    WORDS,
    Daemon,
    cut_off,
    dead,
    frozen_elsewhere,
    gone,
    healthy,
    streaming,
    view,
    watching,
)
from tests.support.failover_stages import NEW_PRIMARY, QUIET, confirming, promoting, salvaging
from tests.support.salvage import MEGABYTE
from tests.support.unattended import on_host
from tests.support.unblocking import Cluster
from tests.support.ways_out import ALONE, lasting, way_out_of


def host_gone(written=0):
    """The primary's host stops responding, and there is no other way to fence it."""
    daemon = watching().sees(healthy(HERE + written), streaming())
    while not isinstance(daemon.state, Fencing):
        daemon.sees(gone(), QUIET)
    return Cluster(daemon.answered(Fence, FAILED), gone(), cut_off())


def busy_host_gone():
    """The primary was writing 20 MB/s, so the possible loss exceeds `max_data_loss`."""
    daemon = watching().sees(healthy(HERE + 20 * MEGABYTE), streaming(-20 * MEGABYTE))
    while not isinstance(daemon.state, Blocked):
        daemon.sees(gone(), QUIET)
    return Cluster(daemon, gone(), cut_off())


def crashed_where(**changes):
    """The primary crashes after these changes to the machine and its memory."""
    daemon = watching(PAIR_WITHOUT_RESTARTS)
    memory = replace(daemon.machine.memory, **changes.pop("memory", {}))
    daemon.machine = replace(daemon.machine, memory=memory, **changes)
    return seen(dead(), cut_off(), daemon)


def seen(pg1, pg2, daemon=None):
    return Cluster((daemon or watching()).sees(pg1, pg2).sees(pg1, pg2), pg1, pg2)


def lacks_much():
    """The standby lacks 48 MB of the WAL on the primary's disk."""
    end = WalEnd(Timeline(1), Lsn(HERE), Lsn(HERE + 48 * MEGABYTE))
    disk = NotSalvaged(WORDS, end)
    daemon = salvaging().answered(Salvage, disk)
    daemon.answered(Unfence, Unfenced(WORDS)).answered(Thaw, Thawed(WORDS))
    daemon.policy = PAIR_WITHOUT_RESTARTS
    return Cluster(daemon, dead(), cut_off(), disk)


def not_promoted(pg2):
    daemon = promoting().answered(Promote, FAILED).sees(dead(), pg2, after=0.5)
    return Cluster(daemon, dead(), pg2)


def not_confirmed(pg2):
    daemon = confirming().answered(Confirm, FAILED).sees(dead(), pg2, after=0.5)
    return Cluster(daemon, dead(), pg2)


WALL = watching().now.wall
BLOCKED = {
    BlockReason.NO_FENCE_PROOF: [host_gone],
    BlockReason.NO_CANDIDATE: [
        lambda: seen(dead(), gone()),
        lambda: seen(dead(), frozen_elsewhere),
        busy_host_gone,
    ],
    BlockReason.LOSS_TOO_LARGE: [lacks_much],
    BlockReason.COOLDOWN: [lambda: crashed_where(last_confirmed=WALL)],
    BlockReason.TOO_MANY_FAILOVERS: [lambda: crashed_where(failovers=(WALL,) * 9)],
    BlockReason.NEVER_SEEN_HEALTHY: [lambda: crashed_where(memory={"seen_healthy": False})],
    BlockReason.SPLIT_BRAIN: [lambda: seen(healthy(), NEW_PRIMARY)],
    BlockReason.DEMOTED: [lambda: seen(streaming(), streaming())],
    BlockReason.PROMOTION_PENDING: [lambda: not_promoted(cut_off()), lambda: not_promoted(gone())],
    BlockReason.UNCONFIRMED: [lambda: not_confirmed(NEW_PRIMARY), lambda: not_confirmed(gone())],
}
"""For each reason, the situations that need different commands."""


def loses_patience(cluster):
    """Show the same nodes later. There are no steps while a replay may still end the block."""
    daemon = cluster.daemon
    daemon.at += PATIENCE_S + 1
    later = Observed(view(cluster.pg1, cluster.pg2, at=daemon.at))
    daemon.machine = with_view(daemon.machine, later, daemon.policy)


@pytest.mark.parametrize("reason", BlockReason)
@pytest.mark.long
def test_command_shown_by_status_unblocks_the_cluster(reason):
    for scene in BLOCKED[reason]:
        cluster, typed = scene(), []
        assert cluster.daemon.state.reason is reason
        while isinstance(cluster.daemon.state, Blocked):
            if not cluster.blocked["command"]:
                loses_patience(cluster)
            typed.append(cluster.blocked["command"])
            assert typed[-1] in status_screen(cluster.status)
            assert len(typed) < 3, typed
            assert "refused" not in cluster.types(typed[-1])[0]
            cluster.goes_on()
        assert cluster.daemon.machine.primary_report.writable, typed


def test_adopt_is_refused_while_another_node_accepts_writes():
    """Otherwise applications would be redirected to one of two primaries."""
    daemon = not_confirmed(NEW_PRIMARY).daemon
    adopt = OperatorAdopts("me", PG2)
    assert command_refusal(daemon.machine, adopt, daemon.policy) is None
    both = Observed(view(healthy(), NEW_PRIMARY, at=daemon.at + 1))
    machine = with_view(daemon.machine, both, daemon.policy)
    assert "pg1 also accepts writes" in (command_refusal(machine, adopt, daemon.policy) or "")


def waits(cluster, minutes):
    """Let time pass while every retry of the fence fails."""
    daemon = cluster.daemon
    for _ in range(2 * minutes):
        daemon.sees(gone(), cut_off(), after=30)
        if isinstance(daemon.state, Fencing):
            daemon.answered(Fence, FAILED)
    return cluster


def accepted(cluster):
    """Return the `--accept-loss` size in the suggested command."""
    return cluster.blocked["command"].partition("--accept-loss ")[2].partition(" ")[0]


def test_suggested_size_does_not_grow_while_old_primary_is_unreachable():
    cluster = host_gone(written=MEGABYTE)
    assert accepted(cluster) == accepted(waits(cluster, 12)) == "16MB"


def test_estimated_loss_stops_growing_once_primary_is_seen_dead():
    cluster = crashed_where()
    cluster.daemon.answered(Fence, FAILED)
    for _ in range(20):
        if isinstance(cluster.daemon.state, Fencing):
            cluster.daemon.answered(Fence, FAILED)
        cluster.daemon.sees(dead(), cut_off(), after=30)
    cluster.daemon.answered(Fence, FAILED)
    assert accepted(cluster) == "16MB"


def test_suggested_command_still_works_an_hour_later():
    cluster = host_gone(written=MEGABYTE)
    shown = cluster.blocked["command"]
    waits(cluster, 60)
    assert cluster.types(shown)[1] == 0
    cluster.goes_on()
    assert cluster.daemon.machine.memory.primary == PG2


CONFIRM = 'failoverd confirm-fenced pg1 --reason "the rack"'


def test_insufficient_accept_loss_is_refused_with_a_working_command():
    cluster = waits(host_gone(written=MEGABYTE), 5)
    output, status = cluster.types(f"{CONFIRM} --accept-loss 1MB")
    assert status == 1
    assert isinstance(cluster.daemon.state, Blocked)
    assert cluster.types(output.partition("To accept the loss: ")[2])[1] == 0
    cluster.goes_on()
    assert cluster.daemon.machine.memory.primary == PG2


def test_failover_command_shows_the_steps_of_a_failover_that_is_blocked():
    cluster = waits(host_gone(written=MEGABYTE), 5)
    command = cluster.blocked["command"]
    assert command in cluster.types("failoverd failover")[0]


@pytest.mark.long
def test_off_since_excludes_later_time_from_estimated_loss(monkeypatch):
    cluster = host_gone(written=MEGABYTE)
    daemon, went_off = cluster.daemon, datetime.fromtimestamp(cluster.daemon.now.wall, UTC)
    waits(cluster, 60)
    monkeypatch.setattr(clock, "now", lambda: daemon.now)
    assert "To accept the loss" in cluster.types(CONFIRM)[0]
    assert cluster.types(f"{CONFIRM} --off-since {went_off.isoformat()}")[1] == 0
    cluster.goes_on()
    assert daemon.machine.memory.primary == PG2


def test_no_command_is_suggested_when_it_would_be_refused():
    daemon = host_gone().daemon
    follower = status_document("main", daemon.machine, daemon.now, daemon.policy, leads=False)
    assert (follower["blocked"]["command"], follower["blocked"]["advice"]) == ("", "")
    observing = seen(dead(), gone())
    observing.daemon.policy = replace(observing.daemon.policy, mode=Mode.OBSERVE)
    assert observing.blocked["command"] == ""
    assert observing.daemon.told(OperatorPause("ann")).state == Paused("ann")
    assert observing.blocked is None


def test_advice_after_a_failed_fence_precedes_confirm_fenced_whatever_its_words():
    daemon, advice = host_gone().daemon, "see failoverd status and power it off"
    daemon.machine = replace(daemon.machine, state=replace(daemon.state, advice=advice))
    assert (
        Cluster(daemon, gone(), cut_off())
        .blocked["advice"]
        .startswith("see failoverd status and power it off. Promote pg2: failoverd confirm-fenced")
    )


def test_advice_after_a_failed_restart_still_asks_to_keep_the_node_off():
    daemon = host_gone().daemon
    last_attempt = Reverting(PG1, restart=True, then=None, why="ann asked", attempt=REVERTS)
    daemon.machine = replace(daemon.machine, state=last_attempt)
    daemon.sees(gone(), cut_off())
    advice = Cluster(daemon, gone(), cut_off()).blocked["advice"]
    assert advice.startswith("Make sure that pg1 is off and stays off. Promote pg2: failoverd conf")


def test_unblocking_command_is_in_notification_and_journal_entry():
    daemon = watching()
    while not isinstance(daemon.state, Fencing):
        daemon.sees(gone(), QUIET)
    before, event = daemon.machine, Replied(daemon.machine.visit, daemon.asked(Fence)[0], FAILED)
    after = daemon.happens(event).machine
    entry = report_step(before, event, after, daemon.policy).entry
    command = way_out_of(daemon).command
    assert command.startswith("failoverd confirm-fenced pg1 --accept-loss 16MB")
    assert command in entry.sentence
    status = status_document("main", after, daemon.now, daemon.policy)
    notification = verdict_notice(status, after, daemon.now.wall)
    assert (notification["kind"], notification["incident"]) == ("blocked", 1)
    assert command in notification["advice"]


@pytest.mark.parametrize("command", ["failover", "confirm-fenced pg1"])
def test_overrule_synchronous_requires_a_reason_and_applies_to_the_incident(command):
    daemon = watching(PAIR, primary=healthy(sync="pg9"))
    cluster = Cluster(daemon, gone(), cut_off(reach=Outcome.TIMED_OUT))
    cluster.goes_on()
    line = f"failoverd {command} --overrule-synchronous"
    assert cluster.types(line)[1] == 2
    cluster.types(f"{line} --reason 'pg9 was scrapped'")
    incident = daemon.machine.incident
    is_promoted = daemon.machine.memory.primary == PG2
    assert is_promoted == command.startswith("confirm-fenced")
    assert is_promoted or incident.overrule_synchronous


def test_confirmation_without_a_journal_follows_the_failover():
    standby = on_host(ALONE, guard=Guard.FOREIGN)
    cluster = Cluster(lasting(Daemon(), gone(), standby), gone(), standby)
    _, exit_status = cluster.types(way_out_of(cluster.daemon).command)
    assert (exit_status, cluster.daemon.machine.memory.primary) == (0, PG2)

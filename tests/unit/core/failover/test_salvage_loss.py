"""Data loss is measured from the switch point, and later from the old primary's disk."""

import pytest

from failoverd.core.facts.divergence import Divergence
from failoverd.core.facts.evidence import WalLoss
from failoverd.core.facts.values import Epoch, Lsn, Timeline
from failoverd.core.failover.salvage import GONE, exact_loss
from failoverd.core.reporting.step_report import report_step
from failoverd.core.state.effects import (
    Confirm,
    MeasureDivergence,
    MeasureLoss,
    Promote,
    Redirect,
    Salvage,
)
from failoverd.core.state.jobs import LossToMeasure
from failoverd.core.state.results import (
    Confirmed,
    DivergenceMeasured,
    EffectFailed,
    LossMeasured,
    NotConfigured,
    Promoted,
)
from failoverd.core.state.states import Confirming, Watching
from failoverd.observability.status_document import status_document
from tests.support.builders import HERE, PG1, PG2, WORDS, dead, healthy
from tests.support.salvage import END, UNREADABLE, WHOLE, replied, salvaging, unreachable


def test_exact_loss_compares_switch_point_with_wal_end():
    estimate = WalLoss(0, True, "nothing")
    assert exact_loss(estimate, END, Lsn(HERE)).lost_bytes == 0
    short = exact_loss(estimate, END, Lsn(HERE - 100))
    assert (short.lost_bytes, short.proven) == (100, True)
    assert exact_loss(estimate, None, Lsn(1)) is estimate
    assert exact_loss(estimate, END, None) is estimate


def test_early_switch_point_is_journaled_as_loss():
    daemon = salvaging().answered(Salvage, WHOLE).answered(Promote, Promoted(WORDS))
    assert isinstance(daemon.state, Confirming)
    before = daemon.machine
    early = Confirmed(Timeline(2), Lsn(HERE), False, (), "", WORDS, switch_point=Lsn(HERE - 8))
    asked = daemon.asked(Confirm)[0]
    event = replied(daemon, asked, early)
    entry = report_step(before, event, daemon.happens(event).machine, daemon.policy).entry
    assert entry.loss.lost_bytes == 8


def failed_over_at_a_loss():
    daemon = salvaging(lag=4096).answered(Salvage, UNREADABLE).answered(Promote, Promoted(WORDS))
    confirmed = Confirmed(
        Timeline(2), Lsn(HERE), False, (), "", WORDS, switch_point=Lsn(HERE - 4096)
    )
    daemon.answered(Confirm, confirmed).answered(Redirect, NotConfigured(WORDS))
    assert isinstance(daemon.state, Watching)
    return daemon


def test_loss_is_measured_when_old_primarys_host_returns():
    daemon = failed_over_at_a_loss()
    new = healthy(HERE + 100, timeline=2)
    daemon.sees(unreachable, new)
    assert daemon.asked(MeasureLoss) == []
    daemon.sees(dead(), new)
    (ask,) = daemon.asked(MeasureLoss)
    assert ask.boot_id == "boot"
    assert (ask.node, ask.timeline, ask.switch_point) == (PG1, Timeline(1), Lsn(HERE - 4096))


def test_measured_loss_is_recorded_once_under_its_incident():
    daemon = failed_over_at_a_loss().sees(dead(), healthy(HERE + 100, timeline=2))
    (ask,) = daemon.asked(MeasureLoss)
    before = daemon.machine
    event = replied(daemon, ask, LossMeasured(WalLoss(4096, True, "4096 bytes"), WORDS))
    entry = report_step(before, event, daemon.happens(event).machine, daemon.policy).entry
    assert entry.of_incident == ask.incident
    assert (entry.loss.lost_bytes, entry.loss.proven) == (4096, True)
    assert daemon.asked(MeasureLoss) == []
    assert daemon.sees(dead(), healthy(HERE + 100, timeline=2)).asked(MeasureLoss) == []


def test_loss_measurement_is_retried_unless_wal_is_gone():
    new = healthy(HERE + 100, timeline=2)
    daemon = failed_over_at_a_loss().sees(dead(), new)
    daemon.answered(MeasureLoss, EffectFailed("unread", WORDS))
    assert daemon.asked(MeasureLoss) == []
    assert daemon.sees(dead(), new, after=11).asked(MeasureLoss)
    daemon.answered(MeasureLoss, EffectFailed(GONE, WORDS)).sees(dead(), new, after=60)
    assert daemon.asked(MeasureLoss) == []


@pytest.mark.parametrize("restarts", [False, True])
def test_writes_of_a_second_primary_are_not_charged_to_the_failover(restarts):
    new = healthy(HERE + 100, timeline=2)
    daemon = failed_over_at_a_loss().sees(unreachable, new)
    daemon = daemon.restarted() if restarts else daemon
    assert daemon.sees(healthy(), new).sees(healthy(), new).machine.split_brain
    counted = Divergence(PG1, PG2, Timeline(1), Lsn(HERE), 19, 22_000, True, False, ())
    measure = MeasureDivergence(PG1, PG2, Timeline(1), Timeline(2), 0)
    daemon.happens(replied(daemon, measure, DivergenceMeasured(counted, WORDS)))
    for _ in range(3):
        assert daemon.sees(dead(), new).asked(MeasureLoss) == []
    assert daemon.machine.losses_to_measure == ()
    status = status_document("main", daemon.machine, daemon.now, daemon.policy, None)
    (problem,) = (p for p in status["verdict"]["problems"] if p["subject"] == "data_loss")
    assert problem["sentence"] == "Data of pg1 was lost."
    assert problem["detail"].startswith("pg1 accepted writes beside pg2")


def test_proven_loss_is_not_measured_again():
    daemon = salvaging().answered(Salvage, WHOLE).answered(Promote, Promoted(WORDS))
    confirmed = Confirmed(Timeline(2), Lsn(HERE), False, (), "", WORDS, switch_point=Lsn(HERE))
    daemon.answered(Confirm, confirmed)
    assert daemon.machine.unmeasured is None


def test_losses_of_two_failovers_are_measured_independently():
    machine = failed_over_at_a_loss().machine
    later = LossToMeasure(PG2, Epoch(machine.epoch + 1), Timeline(2), Lsn(HERE))
    daemon = failed_over_at_a_loss()
    daemon.machine = machine.with_losses_to_measure((*machine.losses_to_measure, later))
    daemon.sees(dead(), healthy(HERE + 100, timeline=2))
    assert [ask.node for ask in daemon.asked(MeasureLoss)] == [PG1, PG2]
    daemon.answered(MeasureLoss, LossMeasured(WalLoss(0, True, "nothing"), WORDS))
    assert daemon.machine.losses_to_measure == (later,)

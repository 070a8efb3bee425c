"""What people are told about an estimated loss, and which `--accept-loss` is suggested for it."""

import random
from dataclasses import replace

import pytest

from failoverd.core.commands.operator_commands import command_refusal
from failoverd.core.facts.cluster import Outcome
from failoverd.core.facts.evidence import ProofKind
from failoverd.core.facts.loss_statement import NOT_KNOWN
from failoverd.core.facts.values import Lsn
from failoverd.core.failover.loss_estimate import size_to_accept, wal_loss
from failoverd.core.reporting.bypassed_commits import stated_loss
from failoverd.core.state.events import OperatorFailover, OperatorVouches, Trigger
from failoverd.core.state.states import Blocked, BlockReason
from failoverd.text import size
from tests.support.builders import HERE, PAIR, PG1, Daemon, cut_off, gone, healthy, proof, streaming
from tests.support.salvage import MEGABYTE

SEGMENT = 16 * MEGABYTE


def after_writing(amounts, policy=PAIR):
    """Return a daemon that saw the primary write each amount in a second, and the WAL's end."""
    daemon, end = Daemon(policy).sees(healthy(HERE), streaming()), HERE
    for amount in amounts:
        end += amount
        daemon.sees(healthy(end), streaming(HERE - end))
    return daemon, end


def loss_after(amounts, lag_bytes, unseen_s):
    """Return the loss that decisions use, and the one that is reported."""
    daemon, end = after_writing(amounts)
    off = proof(daemon.at + unseen_s, kind=ProofKind.POWERED_OFF)
    loss = wal_loss(Lsn(end - lag_bytes), daemon.machine.memory, off)
    return loss, stated_loss(daemon.machine, loss)


@pytest.mark.parametrize("seed", range(60))
def test_stated_loss_is_within_a_factor_of_four_or_unknown(seed):
    rng = random.Random(seed)
    rate, unseen_s = int(10 ** rng.uniform(3, 7.5)), rng.uniform(1, 600)
    amounts = [rate] * rng.randint(31, 60)
    bursts = rng.sample(range(len(amounts)), rng.choice([0, 1, 6, 15]))
    for second in bursts:
        amounts[second] += rng.choice([rate, 5 * rate, SEGMENT])
    lag_bytes = rng.choice([0, amounts[-1], sum(amounts)])
    bound, stated = loss_after(amounts, lag_bytes, unseen_s)
    real = lag_bytes + rate * unseen_s
    assert bound.lost_bytes >= 0.99 * (lag_bytes + max(amounts[-30:]) * 0.7 * unseen_s)
    assert not stated.proven
    if stated.sentence.startswith(NOT_KNOWN):
        assert bursts
        assert stated.lost_bytes == lag_bytes
    else:
        assert 0.99 * real <= stated.lost_bytes <= 4 * real
        assert size(stated.lost_bytes) in stated.sentence
    assert lag_bytes <= size_to_accept(bound) <= max(SEGMENT, 2 * (lag_bytes + 10 * rate))


@pytest.mark.parametrize("quiet_s", [0, 20, 120, 400])
@pytest.mark.long
def test_wal_switches_are_not_stated_as_a_loss_but_still_count_for_decisions(quiet_s):
    bound, stated = loss_after([10_000] * 30 + [SEGMENT] * 6 + [10_000] * quiet_s, 0, 15)
    assert bound.lost_bytes >= 0.99 * 15 * SEGMENT * 0.5 ** (quiet_s / 59)
    assert (stated.sentence.startswith(NOT_KNOWN), stated.lost_bytes) == (True, 0)


def test_known_lag_is_stated_although_the_rest_is_unknown():
    bound, stated = loss_after([10_000] * 30 + [200 * MEGABYTE], 200 * MEGABYTE, 40)
    assert "lacks at least 200 MB" in stated.sentence
    assert size_to_accept(bound) == 256 * MEGABYTE


@pytest.mark.parametrize(
    "command", [OperatorFailover(Trigger.COMMAND, "ann"), OperatorVouches("ann", PG1, "it is off")]
)
def test_only_the_suggested_size_covers_an_estimate_however_long_it_has_grown(command):
    daemon, end = after_writing([5 * MEGABYTE] * 5, replace(PAIR, salvage=False))
    quiet = streaming(HERE - end, age=20, reach=Outcome.TIMED_OUT)
    for _ in range(20):
        daemon.sees(gone(), quiet)
    assert isinstance(daemon.state, Blocked)
    assert daemon.state.reason is BlockReason.NO_CANDIDATE

    def refusal(accepted):
        accepting = replace(command, accept_loss_bytes=accepted)
        return command_refusal(daemon.machine, accepting, daemon.policy)

    for waited_s in (60, 600, 3600):
        daemon.sees(gone(), cut_off(HERE - end, reach=Outcome.TIMED_OUT), after=waited_s)
        assert "--accept-loss 64MB" in refusal(None)
        assert refusal(63 * MEGABYTE) is not None
        assert refusal(64 * MEGABYTE) is None

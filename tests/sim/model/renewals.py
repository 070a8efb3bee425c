"""Renews the dead-man switch in virtual time, as daemon/dead_man_renewal.py does.

The rules for what a renewal claims and proves are the production code in core/facts/dead_man.py.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from failoverd.core.facts.cluster import Instant
from failoverd.core.facts.dead_man import (
    DeadMan,
    HostClockReading,
    after_answer,
    after_request,
    provable_dead_man,
    renewals_of,
    sent_by_host_clock,
)
from failoverd.core.reconcile.dead_man import arming_to_renew
from failoverd.core.state.events import DeadManLost
from failoverd.daemon.dead_man_renewal import RENEW_EVERY_S, RENEW_LIMIT_S
from failoverd.effects.context import ACT_LIFETIME_S
from tests.sim.model.connections import CallResult, call
from tests.sim.model.host_request import NOT_DONE, STALE_EPOCH, Act
from tests.sim.model.kernel import Steps

if TYPE_CHECKING:
    from tests.sim.model.daemon import Daemon


class Renewals:
    """The renewals of one daemon process. A restarted daemon knows nothing of them."""

    def __init__(self) -> None:
        self.kept: DeadMan | None = None

    def counted_on(self, d: Daemon) -> DeadMan | None:
        return provable_dead_man(self._known(d), d.machine.dead_man)

    def _known(self, d: Daemon) -> DeadMan | None:
        found = renewals_of(self.kept, d.machine.dead_man)
        self.kept = self.kept if found is None else found
        return found

    def run(self, d: Daemon) -> Steps:
        while True:
            beat = d.world.now + RENEW_EVERY_S
            if (
                d.may_act
                and arming_to_renew(d.machine) is not None
                and (kept := self._known(d)) is not None
            ):
                yield from self._renew(d, kept)
            yield max(0.001, beat - d.world.now)

    def _renew(self, d: Daemon, kept: DeadMan) -> Steps:
        claimed, node = kept.latest, kept.arming.node
        self.kept = after_request(kept)
        asked_at = Instant(d.monotonic())
        expires = sent_by_host_clock(
            claimed.uptime_s, claimed.answered_at, Instant(asked_at + ACT_LIFETIME_S)
        )
        act = Act(
            "dead_man_renew", owner=d.owner, epoch=kept.arming.epoch, boot=claimed.boot_id,
            expires=expires / 100, arming=kept.arming.name, sent=int(claimed.uptime_s * 100) / 100,
        )  # fmt: skip
        heard: CallResult = yield from call(d.world, d.name, node, act, RENEW_LIMIT_S)
        answered_at = Instant(d.monotonic())
        present = self.kept
        if present is None or present.arming.name != kept.arming.name:
            return
        answer = heard.answer
        if answer is None:
            return
        if heard.done and answer.fields["armed_for"] == kept.arming.armed_for:
            uptime_s = answer.fields["uptime"]
            assert isinstance(uptime_s, float)
            latest = HostClockReading(claimed.boot_id, uptime_s, asked_at, answered_at)
            self.kept = after_answer(present, claimed, latest)
        elif answer.status in (NOT_DONE, STALE_EPOCH):
            d.happens(DeadManLost(kept.arming.name, answer.reason))

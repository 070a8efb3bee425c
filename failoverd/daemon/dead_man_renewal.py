"""Renews the dead-man switch on the primary's host once a second, in a separate task.

The switch is a process that kills PostgreSQL if the primary becomes isolated. A renewal makes no
decision, so it does not wait for a poll and is not journaled.

Each renewal carries the time of the host's last reply, and the switch counts its timeout from that
time. If the host's replies stop reaching the daemon, further renewals therefore do not postpone the
kill, however late they arrive.
"""

from __future__ import annotations

import asyncio
import enum
from collections.abc import Callable

from failoverd import clock
from failoverd.core.facts.cluster import Instant, Outcome
from failoverd.core.facts.dead_man import (
    Arming,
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
from failoverd.daemon.poll_schedule import sleep_until_beat
from failoverd.daemon.polling import WatchedCluster
from failoverd.effects.context import (
    ACT_LIFETIME_S,
    Node,
    failure_text,
    host_clock_reading,
)
from failoverd.effects.dead_man import centiseconds, server_run
from failoverd.transport.host import HostAnswer, HostExit

RENEW_EVERY_S = 1.0
RENEW_LIMIT_S = 2.0


class RenewalResult(enum.StrEnum):
    """The outcome of one attempt to renew the dead-man switch."""

    ACKNOWLEDGED = "acknowledged"
    UNANSWERED = "unanswered"
    REFUSED = "refused"


class DeadManRenewal:
    """Renews the dead-man switch of one cluster."""

    def __init__(
        self,
        watched: WatchedCluster,
        on_lost: Callable[[DeadManLost], None],
        on_result: Callable[[RenewalResult, str], None],
    ) -> None:
        self._watched = watched
        self._on_lost = on_lost
        self._on_result = on_result
        self._state: DeadMan | None = None

    @property
    def dead_man(self) -> DeadMan | None:
        """Return the dead-man switch, provided that this process armed it and it is still armed."""
        arming = self._watched.machine.dead_man
        return provable_dead_man(self._state_for(arming), arming)

    async def run(self) -> None:
        """Keep renewing the dead-man switch until the task is cancelled."""
        while True:
            watched = self._watched
            if watched.machine.dead_man is None:
                await sleep_until_beat(RENEW_EVERY_S)
                continue
            next_renewal_at = clock.monotonic() + RENEW_EVERY_S
            may_act = watched.leadership.may_act()
            state = self._state_for(arming_to_renew(watched.machine) if may_act else None)
            if state is not None and state.arming.node in watched.nodes:
                await self._renew(state)
            await asyncio.sleep(max(0.0, next_renewal_at - clock.monotonic()))

    def _state_for(self, arming: Arming | None) -> DeadMan | None:
        state = renewals_of(self._state, arming)
        self._state = self._state if state is None else state
        return state

    async def _renew(self, state: DeadMan) -> None:
        claimed, node = state.latest, self._watched.nodes[state.arming.node]
        self._state = after_request(state)
        asked_at = clock.boottime()
        answer = await node.host.call(
            "dead_man_renew", self._arguments(state, node, asked_at), timeout_s=RENEW_LIMIT_S
        )
        answered_at = clock.boottime()
        if self._state.arming.name == state.arming.name:
            latest = host_clock_reading(answer, asked_at, answered_at)
            self._handle_answer(self._state, claimed, answer, latest)

    def _arguments(self, state: DeadMan, node: Node, now: Instant) -> dict[str, str]:
        """Build the arguments of the host command that renews the dead-man switch.

        They include the time at which the request expires, estimated conservatively on the host's
        own clock.
        """
        claimed, epoch = state.latest, str(state.arming.epoch)
        expires_at = Instant(now + ACT_LIFETIME_S)
        expires = sent_by_host_clock(claimed.uptime_s, claimed.answered_at, expires_at)
        return {
            **node.arguments,
            "system_identifier": self._watched.machine.memory.system_identifier or "",
            "owner": self._watched.leadership.owner,
            "epoch": epoch,
            "arming": state.arming.name,
            "boot_id": claimed.boot_id,
            "expires": str(expires),
            "sent": centiseconds(claimed.uptime_s),
        }

    def _handle_answer(
        self,
        state: DeadMan,
        claimed: HostClockReading,
        answer: HostAnswer,
        latest: HostClockReading | None,
    ) -> None:
        if answer.done and latest is not None and server_run(answer) == state.arming.armed_for:
            self._state = after_answer(state, claimed, latest)
            self._on_result(RenewalResult.ACKNOWLEDGED, "")
        elif answer.outcome is Outcome.OK and answer.exit_status in _SWITCH_LOST_STATUSES:
            self._on_result(RenewalResult.REFUSED, failure_text(answer))
            self._on_lost(DeadManLost(state.arming.name, failure_text(answer)))
        else:
            self._on_result(RenewalResult.UNANSWERED, failure_text(answer))


_SWITCH_LOST_STATUSES = (HostExit.NOT_DONE, HostExit.STALE_EPOCH)
"""Exit statuses meaning that the switch is no longer running or belongs to another daemon."""

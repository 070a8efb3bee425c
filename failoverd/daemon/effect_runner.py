"""Runs effects, the actions that the state machine requests, such as fencing or promotion.

Each effect delivers exactly one result, unless it is cancelled.
"""

import asyncio
from collections.abc import Callable, Collection
from dataclasses import replace

from failoverd import clock
from failoverd.config.redirect_section import PgBouncer
from failoverd.core.facts.evidence import Evidence
from failoverd.core.facts.values import Instant
from failoverd.core.state.effect_traits import Starts, effect_queue, traits_of
from failoverd.core.state.effects import (
    CloseTarget,
    Effect,
    Promote,
    Redirect,
    Salvage,
    SalvageSlots,
    node_of,
)
from failoverd.core.state.events import Progressed, Replied
from failoverd.core.state.results import EffectFailed, Result
from failoverd.daemon.journaled_machine import EffectsToStart
from failoverd.effects.context import JUST_NOW_S, EffectContext
from failoverd.effects.perform import perform
from failoverd.effects.rolling_restart import longest_restart_s
from failoverd.effects.salvage import immediate_result

EFFECT_GRACE_S = 15.0
REQUESTS_PER_REDIRECT = 3
"""A redirect probes its target, changes it and probes it again."""


class EffectRunner:
    """Runs the actions (effects) that one cluster's state machine requests.

    Effects that share a queue, such as changes to one standby's settings, run one at a time.
    """

    def __init__(
        self, context: Callable[[], EffectContext], emit: Callable[[Replied | Progressed], None]
    ) -> None:
        self._context = context
        self._emit = emit
        self._queue_locks: dict[str, asyncio.Lock] = {}
        self._tasks: dict[asyncio.Task[None], tuple[int, Effect]] = {}
        self._ahead: dict[Effect, tuple[Instant, asyncio.Task[Result]]] = {}
        """Actions that were started before the state machine requested them, with start times."""

    def begin_ahead(self, group: asyncio.TaskGroup, likely: Collection[Effect]) -> None:
        """Start actions that the state machine will probably request soon, to save time.

        Their results are kept until it does request them. An action whose result has expired
        meanwhile runs again.
        """
        self._cancel_ahead(but=[effect for effect in likely if not self._has_expired(effect)])
        new = [effect for effect in likely if effect not in self._ahead]
        for effect in new:
            task = group.create_task(perform(effect, self._context()))
            self._ahead[effect] = (clock.monotonic(), task)
        if new:
            # The new tasks must start first, or they would take the shells.
            asyncio.get_running_loop().call_soon(self._open_shells)

    def _has_expired(self, effect: Effect) -> bool:
        if effect not in self._ahead:
            return False
        began, task = self._ahead[effect]
        return task.done() and clock.monotonic() - began > JUST_NOW_S

    def _open_shells(self) -> None:
        """Open a shell on every host in advance, so that a failover can start sooner.

        The failover uses these shells to stop the primary and to detach the standbys.
        """
        context = self._context()
        for name, node in context.nodes.items():
            is_primary = name == context.memory.primary
            limit_s = context.limits.fence_s if is_primary else context.limits.freeze_s
            node.host.open_ahead(limit_s + context.distance_allowance_s(name))

    def _cancel_ahead(self, but: Collection[Effect] = ()) -> None:
        """Cancel actions that were started in advance, so no failover or reload waits for them."""
        for effect in self._ahead.keys() - set(but):
            _, task = self._ahead.pop(effect)
            task.cancel()

    def _take_ahead(self, effect: Effect) -> asyncio.Task[Result] | None:
        if effect not in self._ahead:
            return None
        began, task = self._ahead.pop(effect)
        if clock.monotonic() - began <= JUST_NOW_S:
            return task
        task.cancel()
        return None

    def known(self, effect: Effect) -> Result | None:
        """Return an action's result if it is available without waiting, and otherwise None.

        The result of an action that was started in advance is returned only once.
        """
        if isinstance(effect, Salvage):
            return immediate_result(effect, self._context())
        if effect not in self._ahead or not self._ahead[effect][1].done():
            return None
        task = self._take_ahead(effect)
        return None if task is None else task.result()

    def begin(self, group: asyncio.TaskGroup, request: EffectsToStart) -> None:
        for effect in request.effects:
            early = self._take_ahead(effect)
            task = group.create_task(self._perform(request.visit, effect, early))
            self._tasks[task] = (request.visit, effect)
            task.add_done_callback(self._tasks.pop)

    def end_salvage(self) -> None:
        """Stop copying WAL from the old primary, because the failover has moved on without it."""
        for task, (_, effect) in self._tasks.items():
            if isinstance(effect, Salvage):
                task.cancel()

    def end(self) -> list[tuple[int, Effect]]:
        """Cancel all running actions, and return those that will now never deliver a result."""
        self._cancel_ahead()
        cut_off = [key for task, key in self._tasks.items() if not task.done()]
        for task in self._tasks:
            task.cancel()
        return cut_off

    async def _perform(
        self, visit: int, effect: Effect, early: asyncio.Task[Result] | None
    ) -> None:
        queue = effect_queue(effect)
        lock = (
            asyncio.Lock() if queue is None else self._queue_locks.setdefault(queue, asyncio.Lock())
        )
        async with lock:
            emit = self._emit
            context = replace(
                self._context(), progress=lambda done, of: emit(Progressed(visit, done, of))
            )
            longest_s = _longest_s(effect, context)
            try:
                async with asyncio.timeout(longest_s):
                    result = await (perform(effect, context) if early is None else early)
            except TimeoutError:
                sentence = (
                    f"no answer from {node_of(effect)} in {longest_s:.0f} s, so the outcome of the"
                    " action is unknown"
                )
                result = EffectFailed("timed_out", Evidence(sentence))
            emit(Replied(visit, effect, result))


def _longest_s(effect: Effect, context: EffectContext) -> float:
    starts, limits = traits_of(effect).starts, context.limits
    if starts is Starts.AFTER_STOP:
        extra_s = limits.slots_s + limits.start_s if isinstance(effect, SalvageSlots) else 0.0
        return longest_restart_s(node_of(effect), context) + extra_s + 2 * EFFECT_GRACE_S
    rungs_s = sum(rung.limit_s for rung in context.nodes[node_of(effect)].rungs)
    starts_s = limits.start_s if starts is Starts.AND_WAITS else 0.0
    archive_s = limits.salvage_s if isinstance(effect, Promote) else 0.0
    steps = (limits.fence_s, limits.salvage_s, limits.promote_s + starts_s + archive_s)
    longest_s = max(*steps, limits.confirm_s, limits.checkpoint_s) + rungs_s
    return max(longest_s, _target_s(effect, context)) + EFFECT_GRACE_S


def _target_s(effect: Effect, context: EffectContext) -> float:
    """Return the time that the settings of a redirect target allow an action on it."""
    if not isinstance(effect, (Redirect, CloseTarget)) or effect.target not in context.targets:
        return 0.0
    config = context.targets[effect.target].config
    pause_s = config.pause_timeout if isinstance(config, PgBouncer) else 0.0
    return REQUESTS_PER_REDIRECT * config.timeout + pause_s

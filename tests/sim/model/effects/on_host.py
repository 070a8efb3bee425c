"""Simulates probing a host and acting on it (see effects/context.py)."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from failoverd.core.facts.cluster import (
    Evidence,
    HostFacts,
    NodeName,
    Outcome,
    SavedSettings,
    Timeline,
    WalEnd,
)
from failoverd.core.state.effects import StopMode
from failoverd.core.state.results import EffectFailed
from tests.sim.model.connections import CallResult, call, session_outcome, with_seen_at
from tests.sim.model.host_request import EXPIRED, Act, Answer
from tests.sim.model.kernel import Steps
from tests.sim.model.postgres import lsn

if TYPE_CHECKING:
    from tests.sim.model.daemon import Daemon

ACT_LIFETIME_S = 2.0
JUST_NOW_S = 0.5
LOOK_LIMIT_S = 5.0
LAST_LOOK_S = 0.25


def failed(reason: str, sentence: str) -> EffectFailed:
    return EffectFailed(reason, Evidence(sentence))


def look_at(d: Daemon, node: NodeName, timeout_s: float = LOOK_LIMIT_S) -> Steps:
    asked_at = d.monotonic()
    heard: CallResult = yield from call(d.world, d.name, node, Act("status"), timeout_s)
    if not heard.done or heard.answer is None:
        return heard, None
    return heard, with_seen_at(heard.answer, asked_at).facts


def wal_end(answer: Answer) -> WalEnd:
    """Return the end of the WAL that a host reported."""
    wal, timeline = answer.fields["wal"], answer.fields["timeline"]
    assert isinstance(wal, tuple)
    assert isinstance(timeline, int)
    return WalEnd(Timeline(timeline), lsn(len(wal) - 1), lsn(len(wal)))


def just_seen(d: Daemon, node: NodeName) -> HostFacts | None:
    host = d.machine.view.report(node).host
    if not host.look.ok or host.facts is None:
        return None
    return host.facts if d.monotonic() - host.facts.seen_at <= JUST_NOW_S else None


def act_on(
    d: Daemon,
    node: NodeName,
    verb: str,
    seen: HostFacts,
    epoch: int,
    timeout_s: float,
    *,
    mode: StopMode | None = None,
    saved: SavedSettings | None = None,
    marker: int = 0,
    carried: tuple[int, ...] = (),
    automatic: bool = False,
    **arguments: Any,
) -> Steps:
    act = Act(
        verb,
        d.machine.memory.system_identifier or "",
        d.owner,
        epoch,
        seen.boot_id,
        seen.uptime_s + ACT_LIFETIME_S,
        mode,
        saved,
        marker,
        carried,
        automatic=automatic,
        by=d.name,
        **arguments,
    )
    if not d.may_act:
        return CallResult(Outcome.NOT_TRIED)
    # The invariants check that a daemon whose leadership has ended sends no action.
    d.world.happened("acts", act)
    return (yield from call(d.world, d.name, node, act, timeout_s))


def act_now(
    d: Daemon,
    node: NodeName,
    verb: str,
    epoch: int,
    saved: SavedSettings | None = None,
    *,
    timeout_s: float | None = None,
    **arguments: Any,
) -> Steps:
    limit = timeout_s or d.policy.limits.freeze_s
    seen = just_seen(d, node)
    if seen is not None:
        heard: CallResult = yield from act_on(
            d, node, verb, seen, epoch, limit, saved=saved, **arguments
        )
        if heard.answer is None or heard.answer.status != EXPIRED:
            return heard
    heard, seen = yield from look_at(d, node)
    if seen is None:
        return heard
    return (yield from act_on(d, node, verb, seen, epoch, limit, saved=saved, **arguments))


def serves(d: Daemon, node: NodeName) -> Steps:
    """Return whether the node answers SQL and is not in recovery."""
    outcome = session_outcome(d, node)
    yield LAST_LOOK_S if outcome is Outcome.TIMED_OUT else 0.004
    return outcome is Outcome.OK and not d.world.server(node).recovery

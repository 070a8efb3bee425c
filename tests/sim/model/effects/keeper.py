"""Simulates freezing the keeper and copying its WAL to a standby."""

from __future__ import annotations

from typing import TYPE_CHECKING

from failoverd.core.facts.cluster import Evidence, WalLoss
from failoverd.core.state.effects import FreezeKeeper, Salvage
from failoverd.core.state.results import KeeperFrozen, NotSalvaged, Salvaged
from tests.sim.model.effects.on_host import act_on, failed, look_at
from tests.sim.model.kernel import Steps
from tests.sim.model.postgres import position_of

if TYPE_CHECKING:
    from tests.sim.model.daemon import Daemon


def freeze_keeper(d: Daemon, effect: FreezeKeeper) -> Steps:
    assert d.world.keeper is not None
    report = yield from d.world.keeper.detach(d.policy.limits.freeze_s)
    if report is None or report.wal is None:
        return failed("not_frozen", "it does not respond, or its directory is empty")
    return KeeperFrozen(report.wal, Evidence("frozen"))


def salvage_from_keeper(d: Daemon, effect: Salvage) -> Steps:
    """Append the keeper's WAL to what is on the candidate's disk."""
    keeper, node, end = d.world.keeper, effect.candidate, effect.known_end
    assert keeper is not None
    assert end is not None
    _, seen = yield from look_at(d, node)
    if seen is None:
        return NotSalvaged(Evidence("its host does not answer"), end, True)
    saved = Salvaged(WalLoss(0, True, "nothing"), Evidence(f"{node} has the keeper's WAL"), end)
    directory, begin, until = keeper.directory, len(d.world.server(node).wal), position_of(end.end)
    if directory is None or directory.timeline != end.timeline or keeper.hung_since is not None:
        return NotSalvaged(Evidence("the keeper's directory cannot be read"))
    if begin >= until:
        return saved
    if begin < directory.start or len(directory.wal) < until:
        return NotSalvaged(Evidence("a segment is missing"), end)
    wal, limit = tuple(directory.wal[:until]), d.policy.limits.freeze_s
    heard = yield from act_on(d, node, "carry", seen, effect.epoch, limit, carried=wal)
    return saved if heard.done else NotSalvaged(Evidence(heard.why), end, heard.answer is None)

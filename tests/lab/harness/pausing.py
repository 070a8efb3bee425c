"""Pause or resume PgBouncer's clients as a switchover does, and print the result.

This runs as a separate program on the monitor's host and reads the daemon's configuration.
"""

from __future__ import annotations

import asyncio
import sys
from pathlib import Path

from failoverd.clock import monotonic
from failoverd.config.load import load
from failoverd.core.diagnosis.memory import Memory
from failoverd.core.facts.cluster import ClusterView, Epoch, NodeName, SystemIdentifier, TargetName
from failoverd.core.policy import StepLimits
from failoverd.core.state.effects import CloseTarget, Redirect
from failoverd.daemon.connections import nodes_of, redirect_targets
from failoverd.effects.context import EffectContext
from failoverd.effects.redirect.redirect import close_target, redirect


async def main(file: str, action: str) -> None:
    cluster = load(Path(file)).clusters["main"]
    targets = redirect_targets(cluster)
    context = EffectContext(
        nodes=nodes_of("main", cluster),
        memory=Memory(primary=NodeName("pg1"), system_identifier=SystemIdentifier("7")),
        view=ClusterView({}),
        limits=StepLimits(),
        monotonic=monotonic,
        boottime=monotonic,
        poll_timeout_s=1.0,
        targets=targets,
    )
    name, primary = TargetName("pgbouncer"), NodeName("pg1")
    if action == "close":
        result = await close_target(CloseTarget(primary, name, Epoch(0)), context)
    else:
        result = await redirect(Redirect(primary, name), context)
    for target in targets.values():
        await target.disconnect()
    sys.stdout.write(f"{type(result).__name__} {result.evidence.sentence}\n")


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))

"""What the readiness checks find when they compare the standbys with the primary (rule 38)."""

from dataclasses import replace

from failoverd.core.diagnosis.memory import Memory
from failoverd.core.state.events import Observed
from tests.sim.model.world import World


def with_comparisons(event: Observed, memory: Memory, world: World) -> Observed:
    """Add the findings that have changed. A comparison needs an answer from both servers."""
    if not world.has_unfit_standby or not memory.primary or not event.view.server(memory.primary):
        return event
    primary = world.server(memory.primary)
    compared = {report.name for report in event.view.others(primary.name) if report.is_standby}
    lacking = memory.lacking_data - compared
    lacking |= {name for name in compared if world.server(name).lacks_table_data}
    collations = memory.other_collations - compared - {primary.name}
    collations |= {name for name in compared if world.server(name).collation != primary.collation}
    return replace(
        event,
        lacking_data=None if lacking == memory.lacking_data else lacking,
        other_collations=None if collations == memory.other_collations else collations,
    )
